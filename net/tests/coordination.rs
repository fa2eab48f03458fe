//! The hand-written codec of the Coordination service agrees with the generated types.

use api::{
    Compare, CompareTarget, Computed, ExtendedOp, ExtendedResponse, ExtendedTxn, KeyValue, KvList,
    ListRequest, Operand, PutRequest, PutResponse, RangeResponse, RequestOp, ResponseOp,
    TxnResponse, status,
};
use net::etcd::encode::{Responder, ResponsePieces};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{self as pb, extended_op::Request};
use net::etcd::proto::etcdserverpb;
use net::etcd::{check, decode, encode};
use prost::Message;

fn txn_of(success: Vec<Request>, failure: Vec<Request>) -> Vec<u8> {
    let [success, failure] = [success, failure]
        .map(|ops| ops.into_iter().map(|op| pb::ExtendedOp { request: Some(op) }).collect());
    pb::ExtendedTxnRequest { compare: Vec::new(), success, failure }.encode_to_vec()
}

fn add(min: Option<i64>, max: Option<i64>) -> Request {
    Request::RequestAdd(pb::AddRequest { key: "k".into(), delta: -2, min, max })
}

fn append() -> Request {
    Request::RequestAppend(pb::AppendRequest { prefix: "k".into(), value: "v".into(), lease: 3 })
}

fn put() -> Request {
    Request::RequestPut(etcdserverpb::PutRequest { key: "k".into(), ..Default::default() })
}

fn with_ttl(if_absent: bool) -> pb::PutWithTtlRequest {
    pb::PutWithTtlRequest { key: "t".into(), value: "v".into(), ttl: 5, if_absent }
}

#[test]
fn requests_are_decoded() {
    let mut expected = ExtendedTxn::from(ExtendedOp::add_within("k", -2, 0..=i64::MAX));
    expected.push(true, ExtendedOp::append("k", "v", 3));
    expected.push(false, RequestOp::Put(PutRequest { key: b"k", ..Default::default() }).into());
    expected.push(false, ExtendedOp::put_with_ttl("t", "v", 5));
    let failure = vec![put(), Request::RequestPutWithTtl(with_ttl(false))];
    let message = txn_of(vec![add(Some(0), None), append()], failure);
    assert_eq!(decode::decode_extended_txn(&message, 2), Ok(expected));

    let mut expected = ExtendedTxn::from(ExtendedOp::put_with_ttl("t", "v", 5));
    let (target, operand) = (CompareTarget::Create, Operand::CreateRevision(0));
    expected.push_compare(Compare { key: b"t", target, operand, ..Compare::default() });
    assert_eq!(decode::decode_put_with_ttl(&with_ttl(true).encode_to_vec()), Ok(expected));

    let [prefix, delimiter, start, end] = ["p", "d", "s", "e"].map(Into::into);
    let (limit, revision, serializable, keys_only) = (1, 2, true, true);
    let list =
        pb::ListRequest { prefix, delimiter, start, end, limit, revision, serializable, keys_only };
    let (prefix, delimiter, start, end) = (b"p", b"d", b"s", b"e");
    let expected =
        ListRequest { prefix, delimiter, start, end, limit, revision, serializable, keys_only };
    assert_eq!(decode::decode_list(&list.encode_to_vec()), Ok(expected));
}

#[test]
fn invalid_transactions_are_refused() {
    let checked = |ops| {
        let message = txn_of(Vec::new(), ops);
        let decoded = decode::decode_extended_txn(&message, 3);
        decoded.and_then(|it| check::check_extended(&it, 3)).map_err(|status| status.message)
    };
    assert_eq!(checked(vec![append(), append(), put()]), Ok(()));
    assert_eq!(checked(vec![append(); 4]), Err(status::TOO_MANY_OPS.message));
    assert_eq!(checked(vec![add(None, None), put()]), Err(status::DUPLICATE_KEY.message));
    assert_eq!(
        checked(vec![Request::RequestAppend(Default::default())]),
        Err(status::EMPTY_KEY.message)
    );
    assert!(checked(vec![add(Some(1), Some(0))]).unwrap_err().contains("lower bound"));
    assert!(
        checked(vec![Request::RequestPutWithTtl(with_ttl(true))])
            .unwrap_err()
            .contains("if_absent")
    );
}

fn whole(mut pieces: ResponsePieces) -> Vec<u8> {
    let mut out = Vec::new();
    while 0 < pieces.size_bytes() {
        pieces.encode_some(&mut out, 1);
    }
    out
}

#[test]
fn responses_are_encoded() {
    let responder = &Responder::default();
    let response = |succeeded, computed: Vec<_>| {
        let responses = vec![ResponseOp::Put(PutResponse::default()); computed.len()];
        ExtendedResponse::new(TxnResponse { revision: 7, succeeded, responses }, computed)
    };
    let encoded = |method, response: &ExtendedResponse| {
        let mut out = Vec::new();
        encode::encode_extended(&mut out, responder, method, response);
        bytes::Bytes::from(out)
    };
    let header = Some(responder.at(7).into());
    let added = encoded(Method::Add, &response(true, vec![Computed::Sum(0)]));
    assert_eq!(added, pb::AddResponse { header, value: Some(0) }.encode_to_vec());
    let absent = encoded(Method::PutWithTtl, &response(false, Vec::new()));
    let expected = pb::PutWithTtlResponse { header, written: Some(false), ..Default::default() };
    assert_eq!(absent, expected.encode_to_vec());

    let (long, lease) = (vec![b'k'; 200], Computed::Lease { id: 4, ttl_s: 5 });
    let all = response(true, vec![Computed::Sum(-1), Computed::Key(long.clone()), lease]);
    let message = encoded(Method::ExtendedTxn, &all);
    assert_eq!(message, whole(ResponsePieces::of_extended(responder, all)));
    let expected = [
        pb::Computed { value: Some(-1), ..Default::default() },
        pb::Computed { key: long.into(), ..Default::default() },
        pb::Computed { lease: 4, ttl: 5, ..Default::default() },
    ];
    assert_eq!(pb::ExtendedTxnResponse::decode(message).unwrap().computed, expected);
}

#[test]
fn a_page_names_the_start_of_the_next() {
    for (key, version, more, next) in
        [("a/", 0, true, "a0"), ("a", 1, true, "a\0"), ("a", 1, false, "")]
    {
        let (responder, mut kvs, mut out) = (&Responder::default(), KvList::default(), Vec::new());
        kvs.push(KeyValue { key: key.as_bytes(), version, ..KeyValue::default() });
        let page = RangeResponse { revision: 7, kvs, more, count: 1 };
        encode::encode_list(&mut out, responder, &page);
        assert_eq!(out, whole(ResponsePieces::of_list(responder, page)));
        assert_eq!(pb::ListResponse::decode(&out[..]).unwrap().next, next);
    }
}

#[test]
fn an_operation_with_two_requests_is_refused() {
    let op = |request| pb::ExtendedOp { request: Some(request) }.encode_to_vec();
    for both in [[op(append()), op(append())], [op(put()), op(append())], [op(append()), op(put())]]
    {
        let both = both.concat();
        let message = [&[0x12, both.len() as u8], &both[..]].concat();
        let refusal = decode::decode_extended_txn(&message, 2).unwrap_err();
        assert_eq!(refusal.code, status::Code::InvalidArgument);
    }
}
