//! Encodes the responses of the KV service, except transactions.
//!
//! For range, put and delete, the `ResponseHeader` is built from the revision in the response being
//! encoded. For `RangeStream` the caller supplies the header, because the range is read at one
//! fixed revision but returned in several messages.

use api::{DeleteRangeResponse, KeyValue, KvList, PutResponse, RangeResponse};

use super::{Header, Responder};
use crate::etcd::protobuf::writer;

const VALUE_FIELD: u32 = 5;
const LEASE_FIELD: u32 = 6;

/// Size of what [`key_value`] writes.
#[inline]
pub(super) fn key_value_field_size_bytes(field: u32, kv: &KeyValue<'_>) -> usize {
    writer::length_delimited_size_bytes(field, kv.message_size_bytes())
}

/// Writes a `mvccpb.KeyValue` as a field.
#[inline]
pub(super) fn key_value(out: &mut Vec<u8>, field: u32, kv: &KeyValue<'_>) {
    writer::message_head(out, field, kv.message_size_bytes());
    encode_key_value(out, kv);
}

/// Writes a `mvccpb.KeyValue`.
#[inline]
pub fn encode_key_value(out: &mut Vec<u8>, kv: &KeyValue<'_>) {
    fields_before_value(out, kv);
    writer::bytes(out, VALUE_FIELD, kv.value);
    writer::int64(out, LEASE_FIELD, kv.lease);
}

#[inline(always)]
fn fields_before_value(out: &mut Vec<u8>, kv: &KeyValue<'_>) {
    writer::bytes(out, 1, kv.key);
    writer::int64(out, 2, kv.create_revision);
    writer::int64(out, 3, kv.mod_revision);
    writer::int64(out, 4, kv.version);
}

/// Continues what [`key_value`] writes, after `sent_bytes` of a value that is not empty. It stops within the
/// value when `out` has `size_bytes_max`. Returns how much of the value is then written.
pub(super) fn key_value_in_part(
    out: &mut Vec<u8>,
    (field, kv): (u32, &KeyValue<'_>),
    sent_bytes: usize,
    size_bytes_max: usize,
) -> usize {
    if sent_bytes == 0 {
        writer::message_head(out, field, kv.message_size_bytes());
        fields_before_value(out, kv);
        writer::message_head(out, VALUE_FIELD, kv.value.len());
    }
    let free_bytes = size_bytes_max.saturating_sub(out.len()).max(1);
    let end = kv.value.len().min(sent_bytes + free_bytes);
    out.extend_from_slice(&kv.value[sent_bytes..end]);
    if end == kv.value.len() {
        writer::int64(out, LEASE_FIELD, kv.lease);
    }
    end
}

fn key_values(out: &mut Vec<u8>, field: u32, kvs: &KvList) {
    out.reserve(kvs.size_bytes());
    for kv in kvs.iter() {
        key_value(out, field, &kv);
    }
}

pub(super) fn range_body(out: &mut Vec<u8>, header: &Header, response: &RangeResponse) {
    header.encode(out);
    key_values(out, 2, &response.kvs);
    writer::boolean(out, 3, response.more);
    writer::int64(out, 4, response.count);
}

pub(super) fn put_body(out: &mut Vec<u8>, header: &Header, response: &PutResponse) {
    assert!(response.prev_kv.len() <= 1);
    header.encode(out);
    key_values(out, 2, &response.prev_kv);
}

pub(super) fn delete_range_body(
    out: &mut Vec<u8>,
    header: &Header,
    response: &DeleteRangeResponse,
) {
    header.encode(out);
    writer::int64(out, 2, response.deleted);
    key_values(out, 3, &response.prev_kvs);
}

/// Writes an `etcdserverpb.RangeResponse`.
pub fn encode_range(out: &mut Vec<u8>, responder: &Responder, response: &RangeResponse) {
    range_body(out, &responder.at(response.revision), response);
}

/// Writes an `etcdserverpb.RangeStreamResponse`. Only the last piece has a `header`, a count and
/// `more`; the other pieces hold only key-values.
pub fn encode_range_stream(out: &mut Vec<u8>, header: Option<&Header>, piece: &RangeResponse) {
    writer::message(out, 1, piece.kvs.size_bytes(), |out| match header {
        Some(header) => range_body(out, header, piece),
        None => key_values(out, 2, &piece.kvs),
    });
}

/// Writes an `etcdserverpb.PutResponse`.
pub fn encode_put(out: &mut Vec<u8>, responder: &Responder, response: &PutResponse) {
    put_body(out, &responder.at(response.revision), response);
}

/// Writes an `etcdserverpb.DeleteRangeResponse`.
pub fn encode_delete_range(
    out: &mut Vec<u8>,
    responder: &Responder,
    response: &DeleteRangeResponse,
) {
    delete_range_body(out, &responder.at(response.revision), response);
}

/// Writes an `etcdserverpb.CompactionResponse`; its revision is the current one.
pub fn encode_compaction(out: &mut Vec<u8>, header: &Header) {
    header.encode(out);
}
