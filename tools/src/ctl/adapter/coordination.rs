//! Converts extended transactions and listings to the messages of corestone's Coordination service,
//! and the results back.

use api::{Computation, Computed, ExtendedResponse, ExtendedTxn, ListRequest, TxnResponse};
use bytes::Bytes;
use net::etcd::proto::corestonepb as pb;
use net::etcd::proto::etcdserverpb::RequestOp;
use net::etcd::proto::etcdserverpb::request_op::Request as Plain;
use pb::extended_op::Request;

pub(super) fn list_request(list: &ListRequest<'_>) -> pb::ListRequest {
    let ListRequest { prefix, delimiter, start, end, limit, revision, serializable, keys_only } =
        *list;
    let [prefix, delimiter, start, end] =
        [prefix, delimiter, start, end].map(Bytes::copy_from_slice);
    pb::ListRequest { prefix, delimiter, start, end, limit, revision, serializable, keys_only }
}

pub(super) fn txn_request(extended: &ExtendedTxn<'_>) -> pb::ExtendedTxnRequest {
    let placeholders = super::convert::txn_request(extended.placeholders());
    let branch = |succeeded, ops: Vec<RequestOp>| {
        let mut ops: Vec<_> = ops.into_iter().map(plain_op).collect();
        for (position, put, computation) in extended.computed(succeeded) {
            ops[position].request = Some(computed_op(put, computation));
        }
        ops
    };
    pb::ExtendedTxnRequest {
        compare: placeholders.compare,
        success: branch(true, placeholders.success),
        failure: branch(false, placeholders.failure),
    }
}

fn plain_op(op: RequestOp) -> pb::ExtendedOp {
    let request = op.request.map(|request| match request {
        Plain::RequestRange(it) => Request::RequestRange(it),
        Plain::RequestPut(it) => Request::RequestPut(it),
        Plain::RequestDeleteRange(it) => Request::RequestDeleteRange(it),
        Plain::RequestTxn(it) => Request::RequestTxn(it),
    });
    pb::ExtendedOp { request }
}

fn computed_op(put: &api::PutRequest<'_>, computation: Computation<'_>) -> Request {
    let [key, value] = [put.key, put.value].map(Bytes::copy_from_slice);
    match computation {
        Computation::Add { delta, min, max } => {
            Request::RequestAdd(pb::AddRequest { key, delta, min: Some(min), max: Some(max) })
        }
        Computation::Append => {
            Request::RequestAppend(pb::AppendRequest { prefix: key, value, lease: put.lease })
        }
        Computation::Claim(search) => {
            let [prefix, start] = [search.prefix, search.start].map(Bytes::copy_from_slice);
            let (limit, lease) = (search.limit.into(), put.lease);
            Request::RequestClaim(pb::ClaimRequest {
                prefix,
                marks: key,
                limit,
                lease,
                value,
                start,
            })
        }
        Computation::Grant { ttl_s: ttl } => {
            Request::RequestPutWithTtl(pb::PutWithTtlRequest { key, value, ttl, if_absent: false })
        }
    }
}

/// Adds the results of `response` to those that it has in common with etcd's transaction.
pub(super) fn txn_response(
    txn: TxnResponse,
    response: pb::ExtendedTxnResponse,
) -> ExtendedResponse {
    let computed = response.computed.into_iter().map(|it| match it {
        pb::Computed { value: Some(sum), .. } => Computed::Sum(sum),
        pb::Computed { lease: 0, key, .. } => Computed::Key(key.into()),
        pb::Computed { lease: id, ttl, .. } => Computed::Lease { id, ttl_s: ttl },
    });
    ExtendedResponse::new(txn, computed.collect())
}
