//! Checks that converting a response in pieces gives the same JSON as converting it at once.

use api::{KeyValue, KvList, RangeResponse, ResponseOp, TxnResponse};
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message as _;

use super::*;
use crate::etcd::encode::{self, Ids, Responder};
use crate::etcd::json::{write_response, write_stream_response};
use crate::etcd::proto::{etcdserverpb as pb, mvccpb};

const RESPONDER: Responder = Responder { ids: Ids::new(u64::MAX, 7), raft_term: 3 };
/// How far a piece may exceed the requested size: by one name and number, or one short string.
const OVERSHOOT_BYTES_MAX: usize = 80;

fn kv_list() -> impl Strategy<Value = KvList> {
    let bytes = || prop_oneof![vec(any::<u8>(), 0..5), vec(any::<u8>(), 200..400)];
    vec((bytes(), bytes(), 0_i64..3, any::<i64>()), 0..4).prop_map(|kvs| {
        let mut list = KvList::default();
        for (key, value, version, lease) in &kvs {
            let (version, lease) = (*version, *lease);
            list.push(KeyValue {
                key,
                value,
                create_revision: 2,
                mod_revision: 300,
                version,
                lease,
            });
        }
        list
    })
}

fn txn_response() -> impl Strategy<Value = TxnResponse> {
    let range = || {
        (kv_list(), any::<bool>(), 0_i64..3).prop_map(|(kvs, more, count)| {
            ResponseOp::Range(RangeResponse { revision: 9, kvs, more, count })
        })
    };
    let txn = |(succeeded, responses)| TxnResponse { revision: 9, succeeded, responses };
    let inner = (any::<bool>(), vec(range(), 0..3)).prop_map(txn).prop_map(ResponseOp::Txn);
    (any::<bool>(), vec(prop_oneof![range(), inner], 0..4)).prop_map(txn)
}

fn concatenated(mut json: JsonPieces, piece_bytes: usize) -> String {
    let mut out = Vec::new();
    while !json.is_finished() {
        let begin = out.len();
        json.write_some(&mut out, piece_bytes).unwrap();
        assert!((1..=piece_bytes + OVERSHOOT_BYTES_MAX).contains(&(out.len() - begin)));
    }
    String::from_utf8(out).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None,
        ..ProptestConfig::default() })]

    #[test]
    fn a_transaction_that_is_encoded_in_pieces(txn in txn_response(), piece_bytes in 1_usize..600) {
        let (mut message, mut whole) = (Vec::new(), Vec::new());
        encode::encode_txn(&mut message, &RESPONDER, &txn);
        write_response(&mut whole, Method::Txn, &message).unwrap();
        let json = JsonPieces::of_pieces(Method::Txn, ResponsePieces::of_txn(&RESPONDER, txn));
        prop_assert_eq!(json.size_bytes(), None);
        prop_assert_eq!(concatenated(json, piece_bytes), String::from_utf8(whole).unwrap());
    }

    #[test]
    fn a_line_of_a_stream(kvs in kv_list(), reason in "[a\"\n]{0,9}", piece_bytes in 1_usize..600) {
        let events = kvs.iter().map(|kv| mvccpb::Event {
            r#type: kv.version as i32 % 2,
            kv: Some(kv.into()),
            prev_kv: Some(mvccpb::KeyValue::default()),
        });
        let response =
            pb::WatchResponse { cancel_reason: reason, events: events.collect(), ..Default::default() };
        let (message, mut whole) = (response.encode_to_vec(), Vec::new());
        write_stream_response(&mut whole, Method::Watch, &message).unwrap();
        let json = JsonPieces::of_message(Method::Watch, message);
        prop_assert_eq!(json.size_bytes(), Some(whole.len()));
        prop_assert_eq!(concatenated(json, piece_bytes), String::from_utf8(whole).unwrap());
    }
}
