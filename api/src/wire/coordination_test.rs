//! Tests of the feature for coordination: extended transactions, listings and fences.

use super::*;
use crate::{
    Computed, ExtendedOp, ExtendedResponse, ExtendedTxn, Fence, FenceRequest, KeyValue, KvList,
    ListRequest, PutResponse, RangeResponse, ResponseOp, TxnResponse,
};

const FENCE: Fence<'static> = Fence { name: b"l/", create_revision: 3, lease: 4 };
const STEPS: [FenceRequest<'static>; 4] = [
    FenceRequest::Begin { name: b"l/" },
    FenceRequest::Verify { key: b"l/4", create_revision: 3 },
    FenceRequest::Raise { fence: FENCE, point: 9 },
    FenceRequest::Remove { prefix: b"l" },
];
const LIST: ListRequest<'static> = ListRequest {
    prefix: b"a/",
    delimiter: b"/",
    start: b"a/b",
    end: b"a/y",
    limit: 2,
    revision: 5,
    serializable: false,
    keys_only: true,
};

fn extended() -> ExtendedTxn<'static> {
    let mut extended = ExtendedTxn::from(ExtendedOp::add_within("n", -1, 0..=9));
    extended.push(true, ExtendedOp::append("q/", "v", 7));
    extended.push(true, ExtendedOp::put_with_ttl("t", "w", 5));
    extended.push(false, ExtendedOp::add("m", 1));
    extended.fence = Some(FENCE);
    extended
}

fn applied() -> ExtendedResponse {
    let put = ResponseOp::Put(PutResponse { revision: 7, ..PutResponse::default() });
    let txn = TxnResponse { revision: 7, succeeded: true, responses: vec![put; 3] };
    let key = crate::extended::appended_key(b"q/", 7, 0);
    let computed = vec![Computed::Sum(8), Computed::Key(key), Computed::Lease { id: 6, ttl_s: 5 }];
    ExtendedResponse::new(txn, computed)
}

fn listed() -> RangeResponse {
    let mut kvs = KvList::default();
    kvs.push(KeyValue { key: b"a/b/", ..KeyValue::default() });
    kvs.push(KeyValue {
        key: b"a/c",
        create_revision: 2,
        mod_revision: 2,
        version: 1,
        ..KeyValue::default()
    });
    RangeResponse { revision: 7, kvs, more: true, count: 2 }
}

struct Member;

impl WireApplication for Member {
    fn on_request(&mut self, _: &mut Outbox, _: u64, request: Request<'_>) -> Flow {
        panic!("unexpected {request:?}")
    }

    fn on_watch_credit(&mut self, _: &mut Outbox, _: u64, _: i64) {}

    fn on_coordination_request(
        &mut self,
        outbox: &mut Outbox,
        id: u64,
        request: CoordinationRequest<'_>,
    ) -> Flow {
        match request {
            CoordinationRequest::Txn(txn) => {
                assert_eq!(txn, extended());
                outbox.respond(id, 8, WireResponse::Extended(&applied()));
            }
            CoordinationRequest::List(list) => {
                assert_eq!(list, LIST);
                outbox.send_range((Opcode::ListReply, id), 8, &mut listed());
            }
            CoordinationRequest::Fence(step) => {
                assert_eq!(step, STEPS[id as usize - 3]);
                outbox.respond(id, 8, WireResponse::Fence { revision: 7, number: id });
            }
        }
        Flow::Continue
    }
}

fn sessions(features: u64) -> (ClientSession, WireSession) {
    let server = WireSession::new(ServerIdentity::default(), ServerLimits::default());
    let client = ClientSession::new(&ClientHello { features, ..ClientHello::default() });
    (client, server.with_failover(9).with_coordination())
}

/// The bytes of one of each message, for the golden file.
pub(super) fn checked_conversation() -> Vec<u8> {
    let (mut client, mut server) = sessions(FEATURE_FAILOVER | FEATURE_COORDINATION);
    client.request(&extended()).unwrap();
    client.request(&LIST).unwrap();
    for step in STEPS {
        client.request(&step).unwrap();
    }
    let sent = client.take_output(Vec::new());
    assert_eq!(server.feed(&sent, &mut Member), FeedOutcome::Drained);
    let (received, mut checked) = (server.outbox().take_output(Vec::new()), 0);
    let mut on_message = |message: Message<'_>| {
        let Message::Response { request_id, opcode, body } = message else { return };
        checked += 1;
        match opcode {
            Opcode::ExtendedTxnReply => {
                assert_eq!(decode_extended_reply(body).unwrap().1, applied())
            }
            Opcode::FenceReply => assert_eq!(decode_fence_reply(body).unwrap().1, request_id),
            _ => assert_eq!(Answer::decode(opcode, body).unwrap().1, Answer::Range(listed())),
        }
    };
    client.feed(&received, &mut on_message).unwrap();
    assert_eq!(checked, 6);
    [sent, received].concat()
}

#[test]
fn a_request_without_the_feature_ends_the_connection() {
    let (mut client, mut server) = sessions(FEATURE_FAILOVER);
    client.request(&extended()).unwrap();
    assert_eq!(server.feed(&client.take_output(Vec::new()), &mut Member), FeedOutcome::Closed);
}

#[test]
fn a_fence_needs_a_name() {
    let nameless = Fence { name: b"", ..FENCE };
    let (mut extended, mut body) = (extended(), Vec::new());
    extended.fence = Some(nameless);
    ClientRequest::encode(&extended, &mut body);
    assert!(CoordinationRequest::decode(Opcode::ExtendedTxn, &body).is_err());
    for step in
        [FenceRequest::Begin { name: b"" }, FenceRequest::Raise { fence: nameless, point: 1 }]
    {
        body.clear();
        step.encode(&mut body);
        assert_eq!(FenceRequest::decode(&body), None);
    }
}
