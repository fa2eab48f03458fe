//! Tests the simulated gRPC client against the real server code in a single simulated member
//! (`SimMember`).

use api::{EventType, KvList};
use shard::input::{ConnectionId, ListenerKind};

use super::*;
use crate::member::{SimMember, Storage, config};
use crate::model::{Delete, Put, Range, Response};

struct Fixture {
    member: SimMember,
    connection: ConnectionId,
    session: Session,
    received: Vec<Incoming>,
}

impl Fixture {
    fn new(options: GrpcOptions) -> Fixture {
        let storage = Storage::default();
        let mut member = SimMember::start(config(), storage, 1_000_000).expect("it starts");
        member.settle();
        let connection = member.connect(ListenerKind::Client);
        let mut fixture =
            Fixture { member, connection, session: Session::new(options), received: Vec::new() };
        fixture.exchange();
        assert!(fixture.session.is_established());
        fixture
    }

    /// Moves bytes both ways, in small pieces, until neither side has any to send.
    fn exchange(&mut self) {
        loop {
            self.session.tick();
            let bytes = self.session.take_output();
            let is_quiet = bytes.is_empty();
            for piece in bytes.chunks(7_777) {
                self.member.receive(self.connection, piece.to_vec());
            }
            self.member.settle();
            let bytes = self.member.take_sent(self.connection);
            for piece in bytes.chunks(10_000) {
                self.session.feed(piece, &mut |incoming| self.received.push(incoming));
            }
            if is_quiet && bytes.is_empty() {
                return;
            }
        }
    }

    fn call(&mut self, request: &Request) -> Result<(i64, Response), Failure> {
        let asked = self.session.call(request, None);
        self.exchange();
        match self.received.pop().expect("the member responds") {
            Incoming::Done { id, revision, response } if id == asked => Ok((revision, response)),
            Incoming::Failed { id, failure } if id == asked => Err(failure),
            other => panic!("sent {request:?}, received {other:?}"),
        }
    }
}

fn option_samples() -> Vec<GrpcOptions> {
    let mut random = Random::new(1);
    let mut drawn: Vec<GrpcOptions> =
        (0..6).map(|_| GrpcOptions::draw(&mut random, false)).collect();
    drawn.extend((0..2).map(|_| GrpcOptions::draw(&mut random, true)));
    drawn
}

fn put(key: &str, size_bytes: usize) -> Request {
    let value = vec![b'v'; size_bytes];
    Request::Put(Put { key: key.into(), value, wants_previous: true, ..Put::default() })
}

#[test]
fn calls_succeed_with_all_options_and_window_sizes() {
    for options in option_samples() {
        let mut fixture = Fixture::new(options);
        let revision = fixture.call(&put("a", 200_000)).expect("it fits").0;
        let result = fixture.call(&put("a", 3)).expect("it fits");
        assert_eq!(result.0, revision + 1);
        let Response::Put { previous } = &result.1 else { panic!("{result:?}") };
        let previous = previous.first().expect("it was requested");
        assert_eq!((previous.value.len(), previous.mod_revision), (200_000, revision));
        let range = Range { revision, ..Range::key(b"a") };
        let (_, response) = fixture.call(&Request::Range(range)).expect("it is kept");
        let Response::Range(range) = response else { panic!("{response:?}") };
        assert_eq!((range.count, range.kvs.first().expect("one").value.len()), (1, 200_000));
        let delete = Delete { key: b"b".to_vec(), ..Delete::default() };
        let (_, response) = fixture.call(&Request::Delete(delete)).expect("nothing to do is done");
        assert_eq!(response, Response::Delete { deleted: 0, previous: KvList::default() });
        let failure = fixture.call(&put("", 1)).expect_err("a key is missing");
        assert_eq!((failure.code, &*failure.message), (3, "etcdserver: key is not provided"));
    }
}

#[test]
fn renewals_complete_in_order_on_one_stream_or_many() {
    for options in option_samples() {
        let mut fixture = Fixture::new(options);
        fixture.call(&Request::LeaseGrant { id: 5, ttl_s: 60 }).expect("the id is free");
        let ids = [5, 6, 5].map(|id| fixture.session.call(&Request::LeaseKeepAlive { id }, None));
        fixture.exchange();
        let result: Vec<_> =
            fixture.received.drain(..).map(|incoming| format!("{incoming:?}")).collect();
        for (id, ttl_s) in ids.iter().zip([60, 0, 60]) {
            let is_it = |line: &&String| {
                line.contains(&format!("id: {id},")) && line.contains(&format!("ttl_s: {ttl_s} }}"))
            };
            assert!(result.iter().any(|line| is_it(&line)), "{id} of {result:?}");
        }
    }
}

#[test]
fn a_watch_receives_events_and_progress() {
    for options in option_samples() {
        let mut fixture = Fixture::new(options);
        fixture.session.watch(&WatchSpec::everything(), 0);
        fixture.exchange();
        let Some(Incoming::Watch(WatchMessage::Created(from))) = fixture.received.pop() else {
            panic!("no watch")
        };
        let id = fixture.session.call(&put("a", 50_000), None);
        fixture.exchange();
        let mut received = None;
        let mut is_done = false;
        for incoming in fixture.received.drain(..) {
            match incoming {
                Incoming::Watch(WatchMessage::Events(revision, events)) => {
                    received = Some((revision, events))
                }
                Incoming::Done { id: of, .. } => is_done = of == id,
                other => panic!("received {other:?}"),
            }
        }
        let (revision, events) = received.expect("the watch receives the change");
        assert!(is_done);
        let event = events.event(0);
        assert_eq!((revision, events.len(), event.kv.mod_revision), (from + 1, 1, from + 1));
        assert_eq!((event.event_type, event.kv.value.len()), (EventType::Put, 50_000));
        fixture.session.request_progress();
        fixture.exchange();
        let incoming = fixture.received.pop();
        assert!(
            matches!(incoming, Some(Incoming::Watch(WatchMessage::Progress(at))) if at == from + 1),
            "{incoming:?}"
        );
    }
}

#[test]
fn an_abandoned_call_gets_no_result() {
    let mut fixture = Fixture::new(option_samples().remove(0));
    let id = fixture.session.call(&put("a", 10), None);
    assert!(fixture.session.abandon(id) && !fixture.session.abandon(id));
    fixture.exchange();
    assert!(fixture.received.is_empty(), "{:?}", fixture.received);
    fixture.call(&put("a", 10)).expect("the connection goes on");
}

#[test]
fn messages_of_failures_are_decoded() {
    assert_eq!(decode_percents("a%20b%C3%A9%2"), "a b\u{e9}%2");
}
