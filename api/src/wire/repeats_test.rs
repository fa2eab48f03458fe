//! Tests of the feature for repeats: stamps, proofs, epochs and the fragments of a watch.

use super::*;
use crate::status::WRITE_FORGOTTEN;
use crate::{Event, EventList, EventType, KeyValue, LoginProof, PutRequest, Stamp};

const STAMP: Stamp = Stamp { writer: 1, epoch: 2, sequence: 4, floor: 3, is_repeat: true };
const HEADER: WireResponseHeader = WireResponseHeader { revision: 7, raft_term: 8 };
const REPORT: ShardReport = ShardReport { condition: Condition::NoLeader, epoch: 5 };
const WINDOW_BYTES: i64 = 10;

/// Refuses each stamped write, and keeps the watch's credit.
#[derive(Default)]
struct Member {
    credit_bytes: i64,
}

impl WireApplication for Member {
    fn on_request(&mut self, outbox: &mut Outbox, id: u64, request: Request<'_>) -> Flow {
        match request {
            Request::Authenticate { .. } => {
                assert_eq!(outbox.request_proof(), Some(LoginProof([3; 32])));
                outbox.respond_to_login(id, HEADER, Some(&LoginProof([4; 32])));
            }
            Request::WatchCreate(_) => outbox.watch_created(id, HEADER),
            _ => {
                assert_eq!(outbox.request_stamp(), Some(&STAMP));
                outbox.settle(id, 6, &WRITE_FORGOTTEN);
            }
        }
        Flow::Continue
    }

    fn on_watch_credit(&mut self, _: &mut Outbox, _: u64, credit_bytes: i64) {
        self.credit_bytes = credit_bytes;
    }

    fn on_failover_request(&mut self, outbox: &mut Outbox, id: u64, _: FailoverRequest) -> Flow {
        outbox.respond_with_conditions(id, [REPORT].into_iter());
        Flow::Continue
    }
}

fn sessions(features: u64) -> (ClientSession, WireSession) {
    let server = WireSession::new(ServerIdentity::default(), ServerLimits::default());
    let client = ClientSession::new(&ClientHello { features, ..ClientHello::default() });
    (client, server.with_failover(9).with_repeats())
}

fn put() -> Request<'static> {
    Request::Put(PutRequest { key: b"k", value: b"v", ..PutRequest::default() })
}

fn events(keys: &[&[u8]]) -> EventList {
    let mut events = EventList::default();
    for key in keys {
        let kv = KeyValue { key, mod_revision: 7, ..KeyValue::default() };
        events.push(Event { event_type: EventType::Delete, kv, prev_kv: None });
    }
    events
}

/// The bytes of one of each message, for the golden file.
pub(super) fn checked_conversation() -> Vec<u8> {
    let ((mut client, mut server), mut member) =
        (sessions(FEATURE_FAILOVER | FEATURE_REPEATS), Member::default());
    client.request(&FailoverRequest::Conditions).unwrap();
    let login = Request::Authenticate { name: "ann", password: Password("pw") };
    client.request_with(None, &login, Some([3; 32])).unwrap();
    client.request_with(None, &put(), Some(STAMP.encode())).unwrap();
    let create = WatchCreateRequest {
        key: b"a",
        range_end: b"z",
        credit_bytes: WINDOW_BYTES,
        ..Default::default()
    };
    let watch = client.request(&Request::WatchCreate(create)).unwrap();
    let sent = client.take_output(Vec::new());
    assert_eq!(server.feed(&sent, &mut member), FeedOutcome::Drained);
    let mut received = server.outbox().take_output(Vec::new());
    server.outbox().note_receiving();
    let _ = server.outbox().watch_events(watch, &EventsMessage::fragment(HEADER, &events(&[b"a"])));
    received.extend(server.outbox().take_output(Vec::new()));
    let mut checked = 0;
    let mut on_message = |message: Message<'_>| {
        checked += 1;
        match message {
            Message::Response { opcode: Opcode::ConditionsReply, body, .. } => {
                assert_eq!(ShardReport::decode_all(body, true), [REPORT]);
            }
            Message::Response { body, .. } => assert_eq!(body[16..], [4; 32]),
            Message::Settled { epoch, message, .. } => {
                assert_eq!((epoch, message), (6, &*WRITE_FORGOTTEN.message))
            }
            Message::WatchEvents { events: joined, .. } => {
                assert_eq!(joined, events(&[b"a", b"b"]))
            }
            other => assert!(matches!(other, Message::Hello(_) | Message::WatchCreated { .. })),
        }
    };
    client.feed(&received, &mut on_message).unwrap();
    // The fragment has used up the window, and only its credit lets the revision end.
    assert_eq!(server.feed(&client.take_output(Vec::new()), &mut member), FeedOutcome::Drained);
    let _ = server.outbox().watch_events(watch, &EventsMessage::new(HEADER, &events(&[b"b"])));
    let last = server.outbox().take_output(Vec::new());
    client.feed(&last, &mut on_message).unwrap();
    assert_eq!(checked, 6);
    let cost_bytes = events_cost_bytes(&events(&[b"a", b"b"]));
    client.watch_credit(watch, cost_bytes);
    assert_eq!(server.feed(&client.take_output(Vec::new()), &mut member), FeedOutcome::Drained);
    assert_eq!(member.credit_bytes, WINDOW_BYTES);
    [sent, received, last].concat()
}

#[test]
fn a_trailer_that_is_misplaced_or_invalid_ends_the_connection() {
    let both = FEATURE_FAILOVER | FEATURE_REPEATS;
    let cases = [
        (FEATURE_FAILOVER, put(), STAMP.encode()),
        (FEATURE_REPEATS, put(), STAMP.encode()),
        (both, Request::Leases, STAMP.encode()),
        (both, put(), [0xff; 32]),
    ];
    for (features, request, trailer) in cases {
        let (mut client, mut server) = sessions(features);
        client.request_with(None, &request, Some(trailer)).unwrap();
        let fed = server.feed(&client.take_output(Vec::new()), &mut Member::default());
        assert_eq!(fed, FeedOutcome::Closed, "{request:?}");
    }
}
