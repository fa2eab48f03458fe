//! Encodes the responses of the Coordination service. Those of a transaction and a listing are etcd's, with a
//! *tail* of further fields.

use api::list::next_start;
use api::{Computed, ExtendedResponse, RangeResponse, ResponseOp};

use super::{Responder, encode_range, encode_txn};
use crate::etcd::method::Method;
use crate::etcd::protobuf::writer;

/// The key of a varint field whose number has one byte.
const fn varint_key(field: u8) -> u8 {
    field << 3
}

/// Writes the response of a `method` that writes.
pub fn encode_extended(
    out: &mut Vec<u8>,
    responder: &Responder,
    method: Method,
    response: &ExtendedResponse,
) {
    if method == Method::ExtendedTxn {
        encode_txn(out, responder, &response.txn);
        return extended_tail(out, &response.computed);
    }
    if let (Method::Claim, [ResponseOp::Range(jobs)]) = (method, &response.txn.responses[..]) {
        encode_range(out, responder, jobs);
        return claim_tail(out, &response.computed);
    }
    responder.at(response.txn.revision).encode(out);
    response.computed.iter().for_each(|computed| computed_fields(out, computed));
    if method == Method::PutWithTtl {
        // An optional field is written even if it is 0.
        out.extend([varint_key(6), response.txn.succeeded.into()]);
    }
}

pub(super) fn claim_tail(out: &mut Vec<u8>, all: &[Computed]) {
    if let [Computed::Key(next)] = all {
        writer::bytes(out, 5, next);
    }
}

pub(super) fn extended_tail(out: &mut Vec<u8>, all: &[Computed]) {
    for computed in all {
        writer::message(out, 4, 0, |out| computed_fields(out, computed));
    }
}

fn computed_fields(out: &mut Vec<u8>, computed: &Computed) {
    match computed {
        Computed::Sum(sum) => {
            out.push(varint_key(2));
            writer::varint(out, sum.cast_unsigned());
        }
        Computed::Key(key) => writer::bytes(out, 3, key),
        Computed::Lease { id, ttl_s } => {
            writer::int64(out, 4, *id);
            writer::int64(out, 5, *ttl_s);
        }
    }
}

/// Writes a `corestonepb.ListResponse`.
pub fn encode_list(out: &mut Vec<u8>, responder: &Responder, response: &RangeResponse) {
    encode_range(out, responder, response);
    list_tail(out, response);
}

pub(super) fn list_tail(out: &mut Vec<u8>, response: &RangeResponse) {
    if response.more
        && let Some(last) = response.kvs.iter().last()
    {
        writer::bytes(out, 5, &next_start(&last));
    }
}
