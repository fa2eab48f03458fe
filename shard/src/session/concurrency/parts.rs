//! Helpers for etcd's Lock and Election services. They build the key-value requests from which
//! those RPCs are composed, and the response messages for the client.

use api::status::{Code, Status};
use api::{
    Compare, CompareTarget, KeyValue, Operand, RangeRequest, ResponseOp, SortOrder, SortTarget,
};
use net::etcd::encode::message_bytes;
use net::etcd::proto::{etcdserverpb, mvccpb, v3electionpb};

use crate::session::Context;

/// A read of the oldest key in a range.
pub(super) fn oldest_of<'a>(prefix: &'a [u8], end: &'a [u8]) -> RangeRequest<'a> {
    RangeRequest {
        key: prefix,
        range_end: end,
        limit: 1,
        sort_order: SortOrder::Ascend,
        sort_target: SortTarget::Create,
        ..RangeRequest::default()
    }
}

/// A comparison that holds if `key` was created at `revision`. Revision 0 means that it does not
/// exist.
pub(super) fn is_created(key: &[u8], revision: i64) -> Compare<'_> {
    let operand = Operand::CreateRevision(revision);
    Compare { target: CompareTarget::Create, key, operand, ..Compare::default() }
}

/// The first key-value of a range result in a transaction. Other results have none.
pub(super) fn first_of(response: &ResponseOp) -> Option<KeyValue<'_>> {
    match response {
        ResponseOp::Range(range) => range.kvs.first(),
        _ => None,
    }
}

/// Replaces the code with `Unknown`. etcd runs recipes through an internal client, which loses the
/// code.
pub(super) fn with_unknown_code(status: Status) -> Status {
    Status { code: Code::Unknown, ..status }
}

pub(super) fn header(revision: i64, context: &Context) -> Option<etcdserverpb::ResponseHeader> {
    Some(context.responder(context.raft_term).at(revision).into())
}

/// Encodes the `LeaderResponse` for the leader's key.
pub(super) fn leader_message(leader: KeyValue<'_>, revision: i64, context: &Context) -> Vec<u8> {
    let kv = mvccpb::KeyValue {
        key: leader.key.to_vec().into(),
        value: leader.value.to_vec().into(),
        create_revision: leader.create_revision,
        mod_revision: leader.mod_revision,
        version: leader.version,
        lease: leader.lease,
    };
    message_bytes(&v3electionpb::LeaderResponse { header: header(revision, context), kv: Some(kv) })
}
