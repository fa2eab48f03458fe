//! The output of the commands that read, write and watch keys.

use corestone_client::{
    DeleteRangeResponse, EventType, KeyValue, PutResponse, RangeResponse, ResponseHeader,
    ResponseOp, TxnResponse, WatchMessage,
};
use net::etcd::encode::{self, Responder, WatchHead};

use super::Text;
use crate::ctl::json::{self, Header};
use crate::ctl::printer::Format::{Fields, Json, Protobuf, Simple};
use crate::ctl::printer::Output;

pub(in crate::ctl) const PUT: &Output<PutResponse> = &[
    (Simple, simple_put),
    (Json, |out, put| out.json(&json::Put::of(Header::of(&out.header), put))),
    (Fields, |out, put| put_fields(out, out.header, put)),
    (Protobuf, |out, put| encoded(out, encode::encode_put, put)),
];

pub(in crate::ctl) const GET: &Output<RangeResponse> = &[
    (Simple, simple_range),
    (Json, json_range),
    (Fields, |out, range| range_fields(out, out.header, range)),
    (Protobuf, |out, range| encoded(out, encode::encode_range, range)),
];

pub(in crate::ctl) const LS: &Output<RangeResponse> = &[
    (Simple, |out, page| page.kvs.iter().for_each(|kv| out.line(out.style.key_text(kv.key)))),
    (Json, json_range),
];

pub(in crate::ctl) const DEL: &Output<DeleteRangeResponse> = &[
    (Simple, simple_delete),
    (Json, |out, delete| out.json(&json::Delete::of(Header::of(&out.header), delete))),
    (Fields, |out, delete| delete_fields(out, out.header, delete)),
    (Protobuf, |out, delete| encoded(out, encode::encode_delete_range, delete)),
];

pub(in crate::ctl) const TXN: &Output<TxnResponse> = &[
    (Simple, |out, txn| simple_txn(out, txn, simple_op)),
    (Json, |out, txn| out.json(&json::Txn::of(Header::of(&out.header), txn))),
    (Fields, |out, txn| txn_fields(out, out.header, txn)),
    (Protobuf, |out, txn| encoded(out, encode::encode_txn, txn)),
];

pub(in crate::ctl) const WATCH: &Output<WatchMessage> = &[
    (Simple, |out, message| {
        if message.is_progress() {
            out.line(format!("progress notify: {}", message.revision));
        }
        for event in message.events.iter() {
            out.line(name_of(event.event_type));
            simple_kvs(out, event.prev_kv.into_iter().chain([event.kv]));
        }
    }),
    (Json, |out, message| out.json(&json::Watch::of(Header::of(&out.header), message))),
    (Fields, |out, message| {
        out.header_fields();
        for event in message.events.iter() {
            out.field("Type", name_of(event.event_type));
            kv_fields(out, "Prev", event.prev_kv);
            kv_fields(out, "", [event.kv]);
        }
    }),
    (Protobuf, |out, message| {
        let header = out.responder().at(message.revision);
        encode::encode_watch(&mut out.bytes, &header, &WatchHead::default());
        encode::encode_events(&mut out.bytes, message.events.iter());
    }),
];

pub(in crate::ctl) fn name_of(event_type: EventType) -> &'static str {
    match event_type {
        EventType::Put => "PUT",
        EventType::Delete => "DELETE",
    }
}

fn simple_put(out: &mut Text, put: &PutResponse) {
    out.line("OK");
    simple_kvs(out, put.prev_kv.iter());
}

fn simple_range(out: &mut Text, range: &RangeResponse) {
    simple_kvs(out, range.kvs.iter());
}

fn simple_delete(out: &mut Text, delete: &DeleteRangeResponse) {
    out.line(delete.deleted.to_string());
    simple_kvs(out, delete.prev_kvs.iter());
}

pub(in crate::ctl) fn simple_txn(
    out: &mut Text,
    txn: &TxnResponse,
    mut show_op: impl FnMut(&mut Text, &ResponseOp),
) {
    out.line(if txn.succeeded { "SUCCESS" } else { "FAILURE" });
    for op in &txn.responses {
        out.line("");
        show_op(out, op);
    }
}

pub(in crate::ctl) fn simple_op(out: &mut Text, op: &ResponseOp) {
    match op {
        ResponseOp::Range(range) => simple_range(out, range),
        ResponseOp::Put(put) => simple_put(out, put),
        ResponseOp::DeleteRange(delete) => simple_delete(out, delete),
        ResponseOp::Txn(txn) => simple_txn(out, txn, simple_op),
    }
}

fn simple_kvs<'a>(out: &mut Text, kvs: impl Iterator<Item = KeyValue<'a>>) {
    let style = out.style;
    for bytes in kvs.flat_map(|kv| [kv.key, kv.value].into_iter().skip(style.values_only.into())) {
        if style.hex { out.line(style.key_text(bytes)) } else { out.raw_line(bytes) }
    }
}

fn json_range(out: &mut Text, range: &RangeResponse) {
    out.json(&json::Range::of(Header::of(&out.header), range));
}

fn put_fields(out: &mut Text, header: ResponseHeader, put: &PutResponse) {
    out.fields_of(header, true);
    kv_fields(out, "Prev", put.prev_kv.iter());
}

fn range_fields(out: &mut Text, header: ResponseHeader, range: &RangeResponse) {
    out.fields_of(header, true);
    kv_fields(out, "", range.kvs.iter());
    out.field("More", range.more);
    out.field("Count", range.count);
}

fn delete_fields(out: &mut Text, header: ResponseHeader, delete: &DeleteRangeResponse) {
    out.fields_of(header, true);
    out.field("Deleted", delete.deleted);
    kv_fields(out, "Prev", delete.prev_kvs.iter());
}

/// Each nested response gets its own header, with only a revision.
fn txn_fields(out: &mut Text, header: ResponseHeader, txn: &TxnResponse) {
    out.fields_of(header, true);
    out.field("Succeeded", txn.succeeded);
    let at = |revision| ResponseHeader { revision, ..ResponseHeader::default() };
    for op in &txn.responses {
        match op {
            ResponseOp::Range(range) => range_fields(out, at(range.revision), range),
            ResponseOp::Put(put) => put_fields(out, at(put.revision), put),
            ResponseOp::DeleteRange(delete) => delete_fields(out, at(delete.revision), delete),
            ResponseOp::Txn(txn) => txn_fields(out, at(0), txn),
        }
    }
}

fn kv_fields<'a>(out: &mut Text, prefix: &str, kvs: impl IntoIterator<Item = KeyValue<'a>>) {
    for kv in kvs {
        out.quoted(&format!("{prefix}Key"), kv.key);
        out.field(&format!("{prefix}CreateRevision"), kv.create_revision);
        out.field(&format!("{prefix}ModRevision"), kv.mod_revision);
        out.field(&format!("{prefix}Version"), kv.version);
        out.quoted(&format!("{prefix}Value"), kv.value);
        out.lease_id(&format!("{prefix}Lease"), kv.lease);
    }
}

fn encoded<T>(out: &mut Text, encode: fn(&mut Vec<u8>, &Responder, &T), response: &T) {
    let responder = out.responder();
    encode(&mut out.bytes, &responder, response);
}
