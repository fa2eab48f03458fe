//! Converts requests to etcd's messages, and etcd's messages to responses.
//!
//! Invariant: the enumerations in the `api` crate list their variants in the order of etcd's numbers.

use api::wire::{LeaseTimeToLive, MemberStatus, Outbox, WireResponse, WireResponseHeader};
use api::{Event, EventList, EventType, KeyValue, Member, Operand, RequestOp, ResponseOp};
use bytes::Bytes;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use pb::compare::TargetUnion;
use pb::request_op::Request;
use pb::response_op::Response;
use prost::{DecodeError, Message};

pub(in crate::ctl) fn range_request(range: &api::RangeRequest<'_>) -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::copy_from_slice(range.key),
        range_end: Bytes::copy_from_slice(range.range_end),
        limit: range.limit,
        revision: range.revision,
        sort_order: range.sort_order as i32,
        sort_target: range.sort_target as i32,
        serializable: range.serializable,
        keys_only: range.keys_only,
        count_only: range.count_only,
        min_mod_revision: range.min_mod_revision,
        max_mod_revision: range.max_mod_revision,
        min_create_revision: range.min_create_revision,
        max_create_revision: range.max_create_revision,
    }
}

pub(super) fn put_request(put: &api::PutRequest<'_>) -> pb::PutRequest {
    let api::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = *put;
    let [key, value] = [key, value].map(Bytes::copy_from_slice);
    pb::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease }
}

pub(super) fn delete_request(delete: &api::DeleteRangeRequest<'_>) -> pb::DeleteRangeRequest {
    let [key, range_end] = [delete.key, delete.range_end].map(Bytes::copy_from_slice);
    pb::DeleteRangeRequest { key, range_end, prev_kv: delete.prev_kv }
}

pub(super) fn txn_request(txn: &api::TxnRequest<'_>) -> pb::TxnRequest {
    let compare = |compare: &api::Compare<'_>| pb::Compare {
        result: compare.result as i32,
        target: compare.target as i32,
        key: Bytes::copy_from_slice(compare.key),
        range_end: Bytes::copy_from_slice(compare.range_end),
        target_union: match compare.operand {
            Operand::Missing => None,
            Operand::Version(it) => Some(TargetUnion::Version(it)),
            Operand::CreateRevision(it) => Some(TargetUnion::CreateRevision(it)),
            Operand::ModRevision(it) => Some(TargetUnion::ModRevision(it)),
            Operand::Value(it) => Some(TargetUnion::Value(Bytes::copy_from_slice(it))),
            Operand::Lease(it) => Some(TargetUnion::Lease(it)),
        },
    };
    let op = |op: &RequestOp<'_>| pb::RequestOp {
        request: Some(match op {
            RequestOp::Range(it) => Request::RequestRange(range_request(it)),
            RequestOp::Put(it) => Request::RequestPut(put_request(it)),
            RequestOp::DeleteRange(it) => Request::RequestDeleteRange(delete_request(it)),
            RequestOp::Txn(it) => Request::RequestTxn(txn_request(it)),
        }),
    };
    pb::TxnRequest {
        compare: txn.compare.iter().map(compare).collect(),
        success: txn.success.iter().map(op).collect(),
        failure: txn.failure.iter().map(op).collect(),
    }
}

/// Sends the server's response to a call of `method`.
pub(super) fn respond(
    outbox: &mut Outbox,
    request_id: u64,
    method: Method,
    bytes: Bytes,
) -> Result<(), DecodeError> {
    // Every response begins like this one, and most of those about members continue like a list.
    let WireResponseHeader { revision, raft_term } =
        header(pb::CompactionResponse::decode(bytes.clone())?.header);
    let list = |bytes| pb::MemberListResponse::decode(bytes).map(|it| members(it.members));
    let mut send = |response: WireResponse<'_>| outbox.respond(request_id, raft_term, response);
    match method {
        // A listing's response begins like a range's, and an extended transaction's like etcd's.
        Method::Range | Method::List => send(WireResponse::Range(&range(Message::decode(bytes)?))),
        Method::Put => send(WireResponse::Put(&put(Message::decode(bytes)?))),
        Method::DeleteRange => send(WireResponse::DeleteRange(&delete(Message::decode(bytes)?))),
        Method::Txn => send(WireResponse::Txn(&txn(Message::decode(bytes)?))),
        Method::ExtendedTxn => {
            let (common, all) = (txn(Message::decode(bytes.clone())?), Message::decode(bytes)?);
            send(WireResponse::Extended(&super::coordination::txn_response(common, all)));
        }
        Method::Compact => send(WireResponse::Compact { revision }),
        Method::LeaseRevoke => send(WireResponse::LeaseRevoke { revision }),
        Method::LeaseGrant => {
            let pb::LeaseGrantResponse { id, ttl, .. } = Message::decode(bytes)?;
            send(WireResponse::LeaseGrant { revision, id, ttl_s: ttl });
        }
        Method::LeaseKeepAlive => {
            let pb::LeaseKeepAliveResponse { id, ttl, .. } = Message::decode(bytes)?;
            send(WireResponse::LeaseKeepAlive { revision, id, ttl_s: ttl });
        }
        Method::LeaseTimeToLive => {
            let it = pb::LeaseTimeToLiveResponse::decode(bytes)?;
            let (keys, granted_ttl_s) =
                (it.keys.into_iter().map(Vec::from).collect(), it.granted_ttl);
            let lease = &LeaseTimeToLive { id: it.id, ttl_s: it.ttl, granted_ttl_s, keys };
            send(WireResponse::LeaseTimeToLive { revision, lease });
        }
        Method::LeaseLeases => {
            let leases = pb::LeaseLeasesResponse::decode(bytes)?.leases;
            let ids: Vec<_> = leases.iter().map(|lease| lease.id).collect();
            send(WireResponse::Leases { revision, ids: &ids });
        }
        Method::Status => {
            send(WireResponse::Status { revision, status: &status(Message::decode(bytes)?) });
        }
        Method::MemberAdd => {
            let added = pb::MemberAddResponse::decode(bytes)?;
            let id = added.member.map_or(0, |member| member.id);
            send(WireResponse::MemberAdd { id, members: &members(added.members) });
        }
        Method::MemberList => send(WireResponse::MemberList { members: &list(bytes)? }),
        Method::MemberRemove => send(WireResponse::MemberRemove { members: &list(bytes)? }),
        Method::MemberUpdate => send(WireResponse::MemberUpdate { members: &list(bytes)? }),
        Method::MemberPromote => send(WireResponse::MemberPromote { members: &list(bytes)? }),
        Method::MoveLeader => send(WireResponse::MoveLeader),
        _ => unreachable!("no request is forwarded as {method:?}"),
    }
    Ok(())
}

pub(super) fn header(header: Option<pb::ResponseHeader>) -> WireResponseHeader {
    let pb::ResponseHeader { revision, raft_term, .. } = header.unwrap_or_default();
    WireResponseHeader { revision, raft_term }
}

pub(super) fn events(response: &pb::WatchResponse) -> EventList {
    let events = response.events.iter().map(|event| Event {
        event_type: if event.r#type == 0 { EventType::Put } else { EventType::Delete },
        kv: event.kv.as_ref().map(KeyValue::from).unwrap_or_default(),
        prev_kv: event.prev_kv.as_ref().map(KeyValue::from),
    });
    events.collect()
}

pub(in crate::ctl) fn range(it: pb::RangeResponse) -> api::RangeResponse {
    let kvs = it.kvs.iter().map(KeyValue::from).collect();
    api::RangeResponse { revision: header(it.header).revision, kvs, more: it.more, count: it.count }
}

fn put(it: pb::PutResponse) -> api::PutResponse {
    let prev_kv = it.prev_kv.iter().map(KeyValue::from).collect();
    api::PutResponse { revision: header(it.header).revision, prev_kv }
}

fn delete(it: pb::DeleteRangeResponse) -> api::DeleteRangeResponse {
    let prev_kvs = it.prev_kvs.iter().map(KeyValue::from).collect();
    api::DeleteRangeResponse { revision: header(it.header).revision, deleted: it.deleted, prev_kvs }
}

fn txn(it: pb::TxnResponse) -> api::TxnResponse {
    let responses = it.responses.into_iter().filter_map(|op| op.response).map(|op| match op {
        Response::ResponseRange(it) => ResponseOp::Range(range(it)),
        Response::ResponsePut(it) => ResponseOp::Put(put(it)),
        Response::ResponseDeleteRange(it) => ResponseOp::DeleteRange(delete(it)),
        Response::ResponseTxn(it) => ResponseOp::Txn(txn(it)),
    });
    let revision = header(it.header).revision;
    api::TxnResponse { revision, succeeded: it.succeeded, responses: responses.collect() }
}

fn status(it: pb::StatusResponse) -> MemberStatus {
    MemberStatus {
        version: it.version,
        storage_version: it.storage_version,
        db_size_bytes: it.db_size,
        db_size_in_use_bytes: it.db_size_in_use,
        db_size_quota_bytes: it.db_size_quota,
        leader: it.leader,
        raft_index: it.raft_index,
        raft_applied_index: it.raft_applied_index,
        is_learner: it.is_learner,
        errors: it.errors,
    }
}

pub(in crate::ctl) fn members(members: Vec<pb::Member>) -> Vec<Member> {
    let convert = |pb::Member { id, name, peer_urls, client_urls, is_learner }| Member {
        id,
        name,
        peer_urls,
        client_urls,
        binary_urls: Vec::new(),
        is_learner,
    };
    members.into_iter().map(convert).collect()
}
