//! Encodes a large protobuf response piece by piece, so that the caller can produce it only as fast
//! as the client reads it.
//!
//! Protobuf puts each length before the data, so all sizes are computed up front. The small fields
//! are also encoded then. A key-value is encoded only when the caller requests the piece that
//! contains it. A value that is larger than a piece is split, so that the caller need not copy its rest.
//!
//! Invariants:
//! - The concatenated pieces equal the response encoded all at once.
//! - The size of the whole response is known before the first piece is requested.

use std::collections::VecDeque;

use api::{
    DeleteRangeResponse, ExtendedResponse, KvList, KvQueue, LeaseIds, LeaseKeys, RangeResponse,
    ResponseOp, TxnResponse,
};

use super::coordination::{claim_tail, extended_tail, list_tail};
use super::kv::{
    delete_range_body, key_value, key_value_field_size_bytes, key_value_in_part, put_body,
};
use super::lease::{self, LeaseTimeToLive, encode_lease_time_to_live};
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
        /// How much of the first one's value is in earlier pieces.
        sent_bytes: usize,
    },
    /// Leases, from the one at this position on.
    LeaseIds(LeaseIds, usize),
    /// A lease's keys, from the one at this offset on.
    LeaseKeys(LeaseKeys, usize),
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

    /// A `corestonepb.ClaimResponse`.
    pub fn of_claim(responder: &Responder, mut response: ExtendedResponse) -> ResponsePieces {
        let Some(ResponseOp::Range(jobs)) = response.txn.responses.pop() else {
            panic!("a claim responds like a range")
        };
        let mut pieces = ResponsePieces::of_range(responder, jobs);
        pieces.bytes(|out| claim_tail(out, &response.computed));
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

    /// An `etcdserverpb.LeaseLeasesResponse`.
    pub fn of_lease_ids(header: &Header, ids: LeaseIds) -> ResponsePieces {
        let mut pieces = ResponsePieces::default();
        pieces.bytes(|out| header.encode(out));
        let size_bytes = ids.size().items * lease::STATUS_HEAD_BYTES + ids.varints_size_bytes();
        pieces.part(size_bytes, Part::LeaseIds(ids, 0));
        pieces
    }

    /// An `etcdserverpb.LeaseTimeToLiveResponse`.
    pub fn of_lease_keys(
        header: &Header,
        lease: &LeaseTimeToLive,
        keys: LeaseKeys,
    ) -> ResponsePieces {
        let mut pieces = ResponsePieces::default();
        pieces.bytes(|out| encode_lease_time_to_live(out, header, lease, []));
        let heads_bytes = keys.size().items * writer::key_size_bytes(lease::KEYS_FIELD);
        pieces.part(heads_bytes + keys.delimited_size_bytes(), Part::LeaseKeys(keys, 0));
        pieces
    }

    /// Bytes that are left.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Appends the fields that fit in `size_bytes_max`, or else one field or a part of a key's value. Always
    /// makes progress unless the message is complete.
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
                Part::KeyValues { field, queue, sent_bytes } => queue.pop_while(|kv| {
                    if out.len() == begin && (0 < *sent_bytes || size_bytes_max < kv.value.len()) {
                        let end = begin + size_bytes_max;
                        *sent_bytes = key_value_in_part(out, (*field, &kv), *sent_bytes, end)
                            % kv.value.len();
                        return *sent_bytes == 0;
                    }
                    let is_taken = fits(out, key_value_field_size_bytes(*field, &kv));
                    if is_taken {
                        key_value(out, *field, &kv);
                    }
                    is_taken
                }),
                Part::LeaseIds(ids, next) => {
                    while let Some(&id) = ids.as_slice().get(*next)
                        && fits(out, lease::STATUS_BYTES_MAX)
                    {
                        lease::lease_status(out, id);
                        *next += 1;
                    }
                    *next == ids.as_slice().len()
                }
                Part::LeaseKeys(keys, offset) => {
                    let field = lease::KEYS_FIELD;
                    while let Some((key, next)) = keys.key_at(*offset)
                        && fits(out, writer::length_delimited_size_bytes(field, key.len()))
                    {
                        writer::bytes_element(out, field, key);
                        *offset = next;
                    }
                    keys.key_at(*offset).is_none()
                }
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
        self.part(bytes.len(), Part::Bytes(bytes));
    }

    fn key_values(&mut self, field: u32, list: KvList) {
        if !list.is_empty() {
            let size_bytes =
                list.len() * writer::key_size_bytes(field) + list.messages_size_bytes();
            self.part(size_bytes, Part::KeyValues { field, queue: list.into(), sent_bytes: 0 });
        }
    }

    fn part(&mut self, size_bytes: usize, part: Part) {
        if 0 < size_bytes {
            self.size_bytes += size_bytes;
            self.parts.push_back(part);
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
