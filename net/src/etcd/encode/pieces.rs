//! Encodes a large protobuf response piece by piece, so that the caller can produce it only as fast
//! as the client reads it.
//!
//! Protobuf puts each length before the data, so all sizes are computed up front. The small fields
//! are also encoded then. A key-value is encoded only when the caller requests the piece that
//! contains it.
//!
//! Invariants:
//! - The concatenated pieces equal the response encoded all at once.
//! - The size of the whole response is known before the first piece is requested.

use std::collections::VecDeque;

use api::{
    DeleteRangeResponse, ExtendedResponse, KvList, KvQueue, RangeResponse, ResponseOp, TxnResponse,
};

use super::coordination::{extended_tail, list_tail};
use super::kv::{delete_range_body, key_value, key_value_field_size_bytes, put_body};
use super::{Header, Responder};
use crate::etcd::protobuf::writer;

/// The part of a response that has not been encoded yet.
#[derive(Debug, Default)]
pub struct ResponsePieces {
    parts: VecDeque<Part>,
    size_bytes: usize,
}

#[derive(Debug)]
enum Part {
    Bytes(Vec<u8>),
    /// Key-values, each to be written as field number `field`.
    KeyValues {
        field: u32,
        queue: KvQueue,
    },
}

impl ResponsePieces {
    /// An `etcdserverpb.RangeResponse`.
    pub fn of_range(responder: &Responder, response: RangeResponse) -> ResponsePieces {
        range(&responder.at(response.revision), response)
    }

    /// An `etcdserverpb.DeleteRangeResponse`.
    pub fn of_delete_range(responder: &Responder, response: DeleteRangeResponse) -> ResponsePieces {
        delete_range(&responder.at(response.revision), response)
    }

    /// An `etcdserverpb.TxnResponse`.
    pub fn of_txn(responder: &Responder, response: TxnResponse) -> ResponsePieces {
        txn(&responder.at(response.revision), response)
    }

    /// A `corestonepb.ExtendedTxnResponse`.
    pub fn of_extended(responder: &Responder, response: ExtendedResponse) -> ResponsePieces {
        let mut pieces = ResponsePieces::of_txn(responder, response.txn);
        pieces.bytes(|out| extended_tail(out, &response.computed));
        pieces
    }

    /// A `corestonepb.ListResponse`.
    pub fn of_list(responder: &Responder, response: RangeResponse) -> ResponsePieces {
        let mut tail = Vec::new();
        list_tail(&mut tail, &response);
        let mut pieces = ResponsePieces::of_range(responder, response);
        pieces.bytes(|out| *out = tail);
        pieces
    }

    /// Bytes that are left.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Appends the fields that fit in `size_bytes_max`, or else one field. Always makes progress
    /// unless the message is complete.
    pub fn encode_some(&mut self, out: &mut Vec<u8>, size_bytes_max: usize) {
        let begin = out.len();
        let fits = |out: &[u8], size_bytes: usize| {
            out.len() == begin || out.len() - begin + size_bytes <= size_bytes_max
        };
        while let Some(part) = self.parts.front_mut() {
            let is_complete = match part {
                Part::Bytes(bytes) if fits(out, bytes.len()) => {
                    out.extend_from_slice(bytes);
                    true
                }
                Part::Bytes(_) => false,
                Part::KeyValues { field, queue } => queue.pop_while(|kv| {
                    let is_taken = fits(out, key_value_field_size_bytes(*field, &kv));
                    if is_taken {
                        key_value(out, *field, &kv);
                    }
                    is_taken
                }),
            };
            if !is_complete {
                break;
            }
            self.parts.pop_front();
        }
        let encoded = out.len() - begin;
        assert!(encoded <= self.size_bytes, "sizes were computed before");
        self.size_bytes -= encoded;
        assert!(self.parts.is_empty() == (self.size_bytes == 0));
    }

    fn bytes(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::new();
        write(&mut bytes);
        if !bytes.is_empty() {
            self.size_bytes += bytes.len();
            self.parts.push_back(Part::Bytes(bytes));
        }
    }

    fn key_values(&mut self, field: u32, list: KvList) {
        if !list.is_empty() {
            self.size_bytes +=
                list.len() * writer::key_size_bytes(field) + list.messages_size_bytes();
            self.parts.push_back(Part::KeyValues { field, queue: list.into() });
        }
    }

    /// Appends `message` as an embedded message.
    fn message(&mut self, field: u32, mut message: ResponsePieces) {
        self.bytes(|out| writer::message_head(out, field, message.size_bytes));
        self.size_bytes += message.size_bytes;
        self.parts.append(&mut message.parts);
    }
}

fn range(header: &Header, response: RangeResponse) -> ResponsePieces {
    let mut pieces = ResponsePieces::default();
    pieces.bytes(|out| header.encode(out));
    pieces.key_values(2, response.kvs);
    pieces.bytes(|out| {
        writer::boolean(out, 3, response.more);
        writer::int64(out, 4, response.count);
    });
    pieces
}

fn delete_range(header: &Header, mut response: DeleteRangeResponse) -> ResponsePieces {
    let list = std::mem::take(&mut response.prev_kvs);
    let mut pieces = ResponsePieces::default();
    pieces.bytes(|out| delete_range_body(out, header, &response));
    pieces.key_values(3, list);
    pieces
}

fn txn(header: &Header, response: TxnResponse) -> ResponsePieces {
    let mut pieces = ResponsePieces::default();
    pieces.bytes(|out| {
        header.encode(out);
        writer::boolean(out, 2, response.succeeded);
    });
    for op in response.responses {
        pieces.message(3, response_op(op));
    }
    pieces
}

fn response_op(op: ResponseOp) -> ResponsePieces {
    let mut pieces = ResponsePieces::default();
    match op {
        ResponseOp::Range(response) => {
            let header = Header::inner(response.revision);
            pieces.message(1, range(&header, response));
        }
        ResponseOp::Put(response) => {
            let mut put = ResponsePieces::default();
            put.bytes(|out| put_body(out, &Header::inner(response.revision), &response));
            pieces.message(2, put);
        }
        ResponseOp::DeleteRange(response) => {
            let header = Header::inner(response.revision);
            pieces.message(3, delete_range(&header, response));
        }
        ResponseOp::Txn(response) => pieces.message(4, txn(&Header::default(), response)),
    }
    pieces
}
