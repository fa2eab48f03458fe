//! Encodes a `TxnResponse`, including nested transactions.
//!
//! As in etcd, each operation's response has a header that holds only the revision. Old Kubernetes
//! API servers read that revision. The exception is a nested transaction, whose header is present
//! but all zero.

use api::{ResponseOp, TxnResponse};

use super::kv::{delete_range_body, put_body, range_body};
use super::{Header, Responder};
use crate::etcd::protobuf::writer;

/// Size estimate for a response without key-values. Its length fits in one byte.
const SMALL_SIZE_BYTES: usize = 64;

/// Writes an `etcdserverpb.TxnResponse`.
pub fn encode_txn(out: &mut Vec<u8>, responder: &Responder, response: &TxnResponse) {
    txn_body(out, &responder.at(response.revision), response);
}

fn txn_body(out: &mut Vec<u8>, header: &Header, response: &TxnResponse) {
    header.encode(out);
    writer::boolean(out, 2, response.succeeded);
    for op in &response.responses {
        let guess = size_guess_bytes(op);
        writer::message(out, 3, guess, |out| response_op(out, guess, op));
    }
}

fn size_guess_bytes(op: &ResponseOp) -> usize {
    SMALL_SIZE_BYTES
        + match op {
            ResponseOp::Range(range) => range.kvs.size_bytes(),
            ResponseOp::Put(put) => put.prev_kv.size_bytes(),
            ResponseOp::DeleteRange(delete) => delete.prev_kvs.size_bytes(),
            ResponseOp::Txn(txn) => txn.responses.len() * SMALL_SIZE_BYTES,
        }
}

fn response_op(out: &mut Vec<u8>, guess: usize, op: &ResponseOp) {
    match op {
        ResponseOp::Range(range) => writer::message(out, 1, guess, |out| {
            range_body(out, &Header::inner(range.revision), range);
        }),
        ResponseOp::Put(put) => writer::message(out, 2, guess, |out| {
            put_body(out, &Header::inner(put.revision), put);
        }),
        ResponseOp::DeleteRange(delete) => writer::message(out, 3, guess, |out| {
            delete_range_body(out, &Header::inner(delete.revision), delete);
        }),
        ResponseOp::Txn(txn) => writer::message(out, 4, guess, |out| {
            txn_body(out, &Header::default(), txn);
        }),
    }
}
