//! Encodes a simulated gRPC client's requests to the Coordination service, and decodes its responses.
//!
//! A transaction that has a method of its own is sent with that.

use api::{Computed, KvList};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb as pb;
use net::etcd::proto::etcdserverpb::request_op::Request as EtcdOp;
use pb::extended_op::Request as OneOp;
use prost::Message;

use super::request;
use super::response::{self, decode, kvs, revision};
use crate::model::{
    ComputedPut, Extended, List, Op, OpResponse, RangeResponse, Relation, Response, Value,
};

pub(super) fn extended_message(Extended { txn, fence }: &Extended) -> (Method, Vec<u8>) {
    assert_eq!(*fence, None, "gRPC has no fences");
    if let ([Op::Computed(put)], []) = (&txn.success[..], &txn.failure[..]) {
        match (computed_put(put), &txn.compare[..]) {
            (OneOp::RequestAdd(add), []) => return (Method::Add, add.encode_to_vec()),
            (OneOp::RequestAppend(append), []) => return (Method::Append, append.encode_to_vec()),
            (OneOp::RequestClaim(claim), []) => return (Method::Claim, claim.encode_to_vec()),
            (OneOp::RequestPutWithTtl(put), []) => {
                return (Method::PutWithTtl, put.encode_to_vec());
            }
            (OneOp::RequestPutWithTtl(put), [it])
                if put.key == it.key
                    && it.relation == Relation::Equal
                    && it.value == Value::Create(0) =>
            {
                let put = pb::PutWithTtlRequest { if_absent: true, ..put };
                return (Method::PutWithTtl, put.encode_to_vec());
            }
            _ => {}
        }
    }
    let txn = pb::ExtendedTxnRequest {
        compare: txn.compare.iter().map(request::compare).collect(),
        success: txn.success.iter().map(op).collect(),
        failure: txn.failure.iter().map(op).collect(),
    };
    (Method::ExtendedTxn, txn.encode_to_vec())
}

fn op(op: &Op) -> pb::ExtendedOp {
    let request = match op {
        Op::Computed(put) => Some(computed_put(put)),
        op => request::op(op).request.map(|op| match op {
            EtcdOp::RequestRange(one) => OneOp::RequestRange(one),
            EtcdOp::RequestPut(one) => OneOp::RequestPut(one),
            EtcdOp::RequestDeleteRange(one) => OneOp::RequestDeleteRange(one),
            EtcdOp::RequestTxn(one) => OneOp::RequestTxn(one),
        }),
    };
    pb::ExtendedOp { request }
}

fn computed_put(put: &ComputedPut) -> OneOp {
    match put.clone() {
        ComputedPut::Add { key, delta, min, max } => {
            OneOp::RequestAdd(pb::AddRequest { key: key.into(), delta, min, max })
        }
        ComputedPut::Append { prefix, value, lease } => {
            let (prefix, value) = (prefix.into(), value.into());
            OneOp::RequestAppend(pb::AppendRequest { prefix, value, lease })
        }
        ComputedPut::Claim { prefix, marks, limit, value, lease } => {
            let [prefix, marks, value, start] = [prefix, marks, value, Vec::new()].map(Into::into);
            OneOp::RequestClaim(pb::ClaimRequest {
                prefix,
                marks,
                limit: limit.into(),
                lease,
                value,
                start,
            })
        }
        ComputedPut::WithTtl { key, value, ttl_s: ttl } => {
            let (key, value) = (key.into(), value.into());
            OneOp::RequestPutWithTtl(pb::PutWithTtlRequest { key, value, ttl, if_absent: false })
        }
    }
}

pub(super) fn list_message(list: &List) -> Vec<u8> {
    let list = pb::ListRequest {
        prefix: list.prefix.clone().into(),
        delimiter: list.delimiter.clone().into(),
        start: list.start.clone().into(),
        end: list.end.clone().into(),
        limit: list.limit,
        revision: list.revision,
        serializable: list.is_serializable,
        keys_only: list.is_keys_only,
    };
    list.encode_to_vec()
}

pub(super) fn extended_response(method: Method, message: &[u8]) -> (i64, Response) {
    let (header, computed) = match method {
        Method::Add => {
            let pb::AddResponse { header, value } = decode(message);
            (header, Some(Computed::Sum(value.expect("even a sum of 0 is present"))))
        }
        Method::Append => {
            let pb::AppendResponse { header, key } = decode(message);
            (header, Some(Computed::Key(key.to_vec())))
        }
        Method::Claim => {
            let jobs: pb::ClaimResponse = decode(message);
            let range =
                RangeResponse { kvs: kvs(&jobs.kvs), is_more: jobs.more, count: jobs.count };
            let revision = revision(&jobs.header);
            let responses = vec![OpResponse::Range { revision, range }];
            let computed = vec![Computed::Key(jobs.next.to_vec())];
            return (revision, Response::Extended { is_success: true, responses, computed });
        }
        Method::PutWithTtl => {
            let pb::PutWithTtlResponse { header, lease: id, ttl: ttl_s, written } = decode(message);
            assert_eq!(written, Some(id != 0), "only a key that was written has a lease");
            (header, (id != 0).then_some(Computed::Lease { id, ttl_s }))
        }
        _ => {
            let decoded: pb::ExtendedTxnResponse = decode(message);
            let responses = decoded.responses.into_iter().map(response::op).collect();
            let (is_success, computed) =
                (decoded.succeeded, decoded.computed.iter().map(result).collect());
            return (
                revision(&decoded.header),
                Response::Extended { is_success, responses, computed },
            );
        }
    };
    let (revision, is_success) = (revision(&header), computed.is_some());
    let put = is_success.then(|| OpResponse::Put { revision, previous: KvList::default() });
    let (responses, computed) = (put.into_iter().collect(), computed.into_iter().collect());
    (revision, Response::Extended { is_success, responses, computed })
}

fn result(decoded: &pb::Computed) -> Computed {
    match (decoded.value, &decoded.key[..], decoded.lease) {
        (Some(sum), [], 0) => Computed::Sum(sum),
        (None, key, 0) => Computed::Key(key.to_vec()),
        (None, [], id) => Computed::Lease { id, ttl_s: decoded.ttl },
        _ => panic!("{decoded:?} has several results"),
    }
}

pub(super) fn list_response(message: &[u8]) -> (i64, Response) {
    let decoded: pb::ListResponse = decode(message);
    let listed =
        RangeResponse { kvs: kvs(&decoded.kvs), is_more: decoded.more, count: decoded.count };
    let last = listed.kvs.iter().last().filter(|_| listed.is_more);
    assert_eq!(decoded.next, last.map(|kv| api::list::next_start(&kv)).unwrap_or_default());
    (revision(&decoded.header), Response::Range(listed))
}
