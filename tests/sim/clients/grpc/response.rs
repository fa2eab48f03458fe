//! Decodes etcd's protobuf responses for a simulated gRPC client, into the types of
//! `model::response`.
//!
//! A message that does not decode, lacks its header or has the wrong type is a server bug, so the
//! decoder panics.

use api::{Event, EventType, KvList};
use basics::backup_file::kv;
use net::etcd::method::Method;
use net::etcd::proto::{etcdserverpb as pb, mvccpb};
use pb::response_op::Response as OneOp;
use prost::Message;

use super::coordination;
use crate::model::{OpResponse, RangeResponse, Response};

/// Decodes the response to `method` into its header revision and its body.
pub fn response_of(method: Method, message: &[u8]) -> (i64, Response) {
    match method {
        Method::Range => {
            let decoded: pb::RangeResponse = decode(message);
            (revision(&decoded.header), Response::Range(range(decoded)))
        }
        Method::RangeStream => {
            let decoded: pb::RangeStreamResponse = decode(message);
            let merged = decoded.range_response.expect("a stream has at least one chunk");
            (revision(&merged.header), Response::Range(range(merged)))
        }
        Method::Put => {
            let decoded: pb::PutResponse = decode(message);
            (revision(&decoded.header), Response::Put { previous: kvs(&decoded.prev_kv) })
        }
        Method::DeleteRange => {
            let decoded: pb::DeleteRangeResponse = decode(message);
            let previous = kvs(&decoded.prev_kvs);
            (revision(&decoded.header), Response::Delete { deleted: decoded.deleted, previous })
        }
        Method::Txn => {
            let decoded: pb::TxnResponse = decode(message);
            let responses = decoded.responses.into_iter().map(op).collect();
            (revision(&decoded.header), Response::Txn { is_success: decoded.succeeded, responses })
        }
        Method::Compact => {
            let decoded: pb::CompactionResponse = decode(message);
            (revision(&decoded.header), Response::Compact)
        }
        Method::Add | Method::Append | Method::Claim | Method::PutWithTtl | Method::ExtendedTxn => {
            coordination::extended_response(method, message)
        }
        Method::List => coordination::list_response(message),
        lease => lease_response(lease, message),
    }
}

fn lease_response(method: Method, message: &[u8]) -> (i64, Response) {
    match method {
        Method::LeaseGrant => {
            let decoded: pb::LeaseGrantResponse = decode(message);
            assert_eq!(decoded.error, "", "never set");
            (revision(&decoded.header), Response::LeaseGrant { id: decoded.id, ttl_s: decoded.ttl })
        }
        Method::LeaseRevoke => {
            let decoded: pb::LeaseRevokeResponse = decode(message);
            (revision(&decoded.header), Response::LeaseRevoke)
        }
        Method::LeaseKeepAlive => {
            let decoded: pb::LeaseKeepAliveResponse = decode(message);
            (
                revision(&decoded.header),
                Response::LeaseKeepAlive { id: decoded.id, ttl_s: decoded.ttl },
            )
        }
        Method::LeaseTimeToLive => {
            let decoded: pb::LeaseTimeToLiveResponse = decode(message);
            let (id, ttl_s, granted_ttl_s) = (decoded.id, decoded.ttl, decoded.granted_ttl);
            (revision(&decoded.header), Response::LeaseTimeToLive { id, ttl_s, granted_ttl_s })
        }
        Method::LeaseLeases => {
            let decoded: pb::LeaseLeasesResponse = decode(message);
            let ids = decoded.leases.iter().map(|lease| lease.id).collect();
            (revision(&decoded.header), Response::Leases(ids))
        }
        other => panic!("{other:?} is never called"),
    }
}

/// Decodes a message of a watch stream.
pub fn watch(message: &[u8]) -> pb::WatchResponse {
    decode(message)
}

/// The revision in a response header.
pub fn revision(header: &Option<pb::ResponseHeader>) -> i64 {
    let header = header.as_ref().expect("every response has a header");
    assert_ne!(
        (header.cluster_id, header.member_id),
        (0, 0),
        "the header names a cluster and a member"
    );
    header.revision
}

/// Converts a watch event.
pub fn event(event: &mvccpb::Event) -> Event<'_> {
    let event_type = match event.r#type() {
        mvccpb::event::EventType::Put => EventType::Put,
        mvccpb::event::EventType::Delete => EventType::Delete,
    };
    let kv = kv(event.kv.as_ref().expect("an event is about a key"));
    Event { event_type, kv, prev_kv: event.prev_kv.as_ref().map(self::kv) }
}

pub(super) fn decode<M: Message + Default>(message: &[u8]) -> M {
    M::decode(message).expect("members' messages decode")
}

/// Packs decoded key-values.
pub fn kvs<'a>(decoded: impl IntoIterator<Item = &'a mvccpb::KeyValue>) -> KvList {
    decoded.into_iter().map(kv).collect()
}

fn range(decoded: pb::RangeResponse) -> RangeResponse {
    RangeResponse { kvs: kvs(&decoded.kvs), is_more: decoded.more, count: decoded.count }
}

/// The header of an operation within a transaction has a revision but no cluster or member ID.
fn op_revision(header: &Option<pb::ResponseHeader>) -> i64 {
    header.as_ref().expect("every response has a header").revision
}

pub(super) fn op(decoded: pb::ResponseOp) -> OpResponse {
    match decoded.response.expect("the response is set") {
        OneOp::ResponseRange(decoded) => {
            OpResponse::Range { revision: op_revision(&decoded.header), range: range(decoded) }
        }
        OneOp::ResponsePut(decoded) => {
            let revision = op_revision(&decoded.header);
            OpResponse::Put { revision, previous: kvs(&decoded.prev_kv) }
        }
        OneOp::ResponseDeleteRange(decoded) => OpResponse::Delete {
            revision: op_revision(&decoded.header),
            deleted: decoded.deleted,
            previous: kvs(&decoded.prev_kvs),
        },
        OneOp::ResponseTxn(decoded) => OpResponse::Txn {
            is_success: decoded.succeeded,
            responses: decoded.responses.into_iter().map(op).collect(),
        },
    }
}
