//! Translates the benchmark's requests into those of the binary protocol.

use api::keyspace::shard_of;
use api::wire::{self, ClientSession, ClusterRequest, Password, RequestTooLarge};
use api::{
    Compare, CompareTarget, DeleteRangeRequest, ExtendedOp, ExtendedTxn, Operand, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use net::grpc::status::INVALID_ARGUMENT;

use crate::client::error::CallError;
use crate::client::model::{Consistency, List, Request};

impl From<RequestTooLarge> for CallError {
    fn from(_: RequestTooLarge) -> CallError {
        CallError::status(INVALID_ARGUMENT, "the request exceeds the server's --max-request-bytes")
    }
}

/// Queues a request and returns its ID.
pub(super) fn request(
    request: &Request<'_>,
    shards: Option<u16>,
    wire: &mut ClientSession,
) -> Result<u64, CallError> {
    let put = |key, value, lease| PutRequest { key, value, lease, ..PutRequest::default() };
    let delete = |key, range_end| DeleteRangeRequest { key, range_end, prev_kv: false };
    let translated = match *request {
        Request::Put { key, value, lease } => {
            let shard = shards.map(|shards| shard_of(key, shards));
            return Ok(wire.request_to(shard, &wire::Request::Put(put(key, value, lease)))?);
        }
        Request::Get { key, consistency } => range(&List { key, consistency, ..List::default() }),
        Request::List(list) => range(list),
        Request::Swap { key, expected, value, lease } => {
            wire::Request::Txn(guarded(key, expected, RequestOp::Put(put(key, value, lease))))
        }
        Request::DeleteIf { key, expected } => {
            wire::Request::Txn(guarded(key, expected, RequestOp::DeleteRange(delete(key, &[]))))
        }
        Request::Delete { key, range_end } => wire::Request::DeleteRange(delete(key, range_end)),
        Request::Take { key, range_end } => {
            wire::Request::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: true })
        }
        Request::Add { key, delta } => {
            return Ok(wire.request(&ExtendedTxn::from(ExtendedOp::add(key, delta)))?);
        }
        Request::Append { prefix, value } => {
            return Ok(wire.request(&ExtendedTxn::from(ExtendedOp::append(prefix, value, 0)))?);
        }
        Request::LeaseGrant { id, ttl_s } => wire::Request::LeaseGrant { id, ttl_s },
        Request::LeaseKeepAlive { id } => wire::Request::LeaseKeepAlive { id },
        Request::LeaseRevoke { id } => wire::Request::LeaseRevoke { id },
        Request::Compact { revision, physical } => wire::Request::Compact { revision, physical },
        Request::Status => wire::Request::Status,
        Request::Authenticate { name, password } => {
            wire::Request::Authenticate { name, password: Password(password) }
        }
        Request::Members => {
            return Ok(wire.request(&ClusterRequest::MemberList { is_linearizable: false })?);
        }
        Request::Lock { .. } | Request::Unlock { .. } => {
            return Err(CallError::Unsupported("locks"));
        }
        Request::ListStream(_) => return Err(CallError::Unsupported("RangeStream")),
        Request::Create { key, value, lease } => wire::Request::Txn(TxnRequest {
            failure: Vec::new(),
            ..guarded(key, 0, RequestOp::Put(put(key, value, lease)))
        }),
        Request::Snapshot { .. } => return Err(CallError::Unsupported("backups")),
        Request::Encoded { .. } => return Err(CallError::Unsupported("protobuf calls")),
    };
    Ok(wire.request(&translated)?)
}

fn range<'a>(list: &List<'a>) -> wire::Request<'a> {
    wire::Request::Range(RangeRequest {
        key: list.key,
        range_end: list.range_end,
        limit: list.limit,
        revision: list.revision,
        serializable: list.consistency == Consistency::Serializable,
        keys_only: list.keys_only,
        count_only: list.count_only,
        ..RangeRequest::default()
    })
}

fn guarded<'a>(key: &'a [u8], expected: i64, operation: RequestOp<'a>) -> TxnRequest<'a> {
    let (target, operand) = (CompareTarget::Mod, Operand::ModRevision(expected));
    TxnRequest {
        compare: vec![Compare { target, key, operand, ..Compare::default() }],
        success: vec![operation],
        failure: vec![RequestOp::Range(RangeRequest { key, ..RangeRequest::default() })],
    }
}
