//! Tests how a binary-protocol connection selects a keyspace and addresses its shards.
//!
//! The fixture is one core that runs no Raft group, so it forwards every call. The test plays the
//! other cores: it publishes catalogs, sees which group each call is for, and responds.

use std::sync::Arc;

use api::keyspace::{GroupKey, KeyspaceOptions, KeyspaceRecord, shard_of};
use api::routing::{CROSS_SHARD_TXN, WRONG_SHARD};
use api::status::KEYSPACE_NOT_FOUND;
use api::status::{Code, Status};
use api::wire::{
    self, ClientHello, ClientRequest, ClientSession, KeyspaceReply, KeyspaceRequest, Password,
    Request, ShardMap, WatchCreateRequest,
};
use api::{DeleteRangeRequest, Event, EventList, EventType, PutRequest, RangeRequest, RequestOp};
use shard::Shard;
use shard::call::{
    AuthResponse, Call, Claim, LeaderState, Login, Message, Origin, Outcome, PutAck, WatchBatch,
    WatchDelivery, WatchNotice, WatchNoticeKind,
};
use shard::catalog::Catalog;
use shard::config::Config;
use shard::effect::{Effect, Effects};
use shard::input::{ConnectionId, ConnectionName, CoreId, Input, ListenerKind};
use shard::metrics::Scalar;

const CORE: CoreId = CoreId(9);
/// Longer than a request waits for an unknown keyspace.
const LONG_US: u64 = 2_000_000;

/// `wide` has three shards, on cores 1 to 3. `one` has one, on core 4.
fn keyspace(name: &str, created_index: u64) -> Arc<KeyspaceRecord> {
    let (first_slot, shards) = if name == "wide" { (1, 3) } else { (4, 1) };
    Arc::new(KeyspaceRecord {
        name: name.to_owned(),
        options: KeyspaceOptions { shards, ..KeyspaceOptions::default() },
        created_index,
        first_slot,
        initial_members: vec![1],
        root_password_hash: None,
    })
}

fn wide(shard: u16) -> GroupKey {
    keyspace("wide", 5).group(shard).key()
}

/// A key of a shard of `wide`.
fn key_of(shard: u16) -> Vec<u8> {
    (0..=u8::MAX).map(|byte| vec![byte]).find(|key| shard_of(key, 3) == shard).unwrap()
}

fn put(key: &[u8]) -> Request<'_> {
    Request::Put(PutRequest { key, ..PutRequest::default() })
}

fn txn<'a>(keys: &[&'a [u8]]) -> Request<'a> {
    let put = |&key| RequestOp::Put(PutRequest { key, ..PutRequest::default() });
    Request::Txn(api::TxnRequest { success: keys.iter().map(put).collect(), ..Default::default() })
}

fn select(name: &str) -> KeyspaceRequest<'_> {
    KeyspaceRequest::Select { name, id: 0 }
}

fn watch_all() -> Request<'static> {
    let everything = WatchCreateRequest { key: b"\0", range_end: b"\0", ..Default::default() };
    Request::WatchCreate(everything)
}

/// What the client has received.
#[derive(Debug, PartialEq, Eq)]
enum Received {
    Keyspace(u64, KeyspaceReply),
    Error(u64, u32, String),
    /// Any other message about this request or watch.
    Other(u64),
}

fn error(id: u64, status: &Status) -> Received {
    Received::Error(id, status.code as u32, status.message.to_string())
}

struct Fixture {
    shard: Shard,
    now_us: u64,
    connection: ConnectionId,
    client: ClientSession,
    is_paused: bool,
    received: Vec<Received>,
    calls: Vec<(Origin, Call)>,
    /// The cores that the connection was sent to. Each sends it back with a new ID.
    moves: Vec<CoreId>,
}

impl Fixture {
    /// A connection to a member with both keyspaces. Its hello is sent with its first requests.
    fn new(name: Option<ConnectionName>) -> Fixture {
        let config = Config { cores: CORE.0 + 1, ..sim::member::config() }.on_core(CORE);
        let connection = ConnectionId(1);
        let mut fixture = Fixture {
            shard: Shard::without_groups(config),
            now_us: 0,
            connection,
            client: ClientSession::new(&ClientHello::default()),
            is_paused: false,
            received: Vec::new(),
            calls: Vec::new(),
            moves: Vec::new(),
        };
        fixture
            .deliver(Message::Leader(LeaderState { has_leader: true, ..LeaderState::default() }));
        fixture.publish(10, vec![keyspace("one", 6), keyspace("wide", 5)]);
        let accepted = Input::Accepted { connection, listener: ListenerKind::Binary };
        let named = name.map(|name| Input::Named { connection, name });
        fixture.step([accepted].into_iter().chain(named).collect());
        fixture
    }

    fn selected(name: &str) -> Fixture {
        let mut fixture = Fixture::new(None);
        fixture.send(None, &select(name));
        assert!(matches!(fixture.take_received()[..], [Received::Keyspace(1, _)]));
        fixture
    }

    fn step(&mut self, mut inputs: Vec<Input>) {
        loop {
            let mut fx = Effects::default();
            self.shard.step(self.now_us, &mut inputs, &mut fx);
            for effect in fx.list {
                inputs.extend(self.perform(effect));
            }
            if inputs.is_empty() {
                return;
            }
        }
    }

    fn perform(&mut self, effect: Effect) -> Option<Input> {
        match effect {
            Effect::Transmit { bytes, .. } => {
                let mut record = |message: wire::Message<'_>| self.received.extend(decode(message));
                self.client.feed(&bytes, &mut record).unwrap();
            }
            Effect::Forward { messages, .. } => {
                for message in messages {
                    let Message::Call(origin, call) = message else { continue };
                    assert_eq!(origin.connection, self.connection);
                    self.calls.push((origin, call));
                }
            }
            Effect::MoveSession { to, session, .. } => {
                self.moves.push(to);
                self.connection.0 += 1;
                return Some(Input::SessionMoved { connection: self.connection, session });
            }
            Effect::PauseReceive { .. } => self.is_paused = true,
            Effect::ResumeReceive { .. } => self.is_paused = false,
            _ => {}
        }
        None
    }

    fn deliver(&mut self, message: Message) {
        self.step(vec![Input::Forwarded { from: CoreId(0), messages: vec![message] }]);
    }

    fn publish(&mut self, index: u64, keyspaces: Vec<Arc<KeyspaceRecord>>) {
        self.deliver(Message::Catalog(Arc::new(Catalog {
            index,
            keyspaces,
            ..Catalog::default()
        })));
    }

    fn advance(&mut self, us: u64) {
        self.now_us += us;
        self.step(Vec::new());
    }

    fn queue(&mut self, shard: Option<u16>, request: &impl ClientRequest) -> u64 {
        self.client.request_to(shard, request).unwrap()
    }

    fn flush(&mut self) {
        let bytes = self.client.take_output(Vec::new());
        self.step(vec![Input::Received { connection: self.connection, bytes }]);
    }

    fn send(&mut self, shard: Option<u16>, request: &impl ClientRequest) -> u64 {
        let id = self.queue(shard, request);
        self.flush();
        id
    }

    /// Sends a request, and returns the one call that it makes.
    fn call(&mut self, shard: Option<u16>, request: &impl ClientRequest) -> (Origin, Call) {
        self.send(shard, request);
        self.take_call()
    }

    fn take_call(&mut self) -> (Origin, Call) {
        assert_eq!(self.calls.len(), 1, "{:?} {:?}", self.calls, self.received);
        self.calls.remove(0)
    }

    /// Sends a request that must make no call, and returns its error.
    fn refusal(&mut self, shard: Option<u16>, request: &impl ClientRequest) -> (u32, String) {
        let id = self.send(shard, request);
        assert!(self.calls.is_empty(), "{:?}", self.calls);
        match &self.take_received()[..] {
            [Received::Error(of, code, text)] if *of == id => (*code, text.clone()),
            other => panic!("{other:?}"),
        }
    }

    fn take_received(&mut self) -> Vec<Received> {
        std::mem::take(&mut self.received)
    }

    fn acknowledge(&mut self, origin: Origin) {
        self.deliver(Message::Put(PutAck { origin, raft_term: 1, revision: 2 }));
    }

    fn notify(&mut self, origin: Origin, kind: WatchNoticeKind) {
        self.deliver(Message::Watch(WatchNotice {
            origin,
            watch_id: 0,
            raft_term: 1,
            revision: 2,
            kind,
        }));
    }
}

fn decode(message: wire::Message<'_>) -> Option<Received> {
    use wire::Message::*;
    Some(match message {
        Hello(_) | Reconnect { .. } | GoAway { .. } => return None,
        Response { request_id, opcode, body } => match KeyspaceReply::decode(opcode, body) {
            Ok((_, reply)) => Received::Keyspace(request_id, reply),
            Err(_) => Received::Other(request_id),
        },
        Error { request_id, code, message } | Settled { request_id, code, message, .. } => {
            Received::Error(request_id, code, message.into())
        }
        WatchCreated { watch_id, .. }
        | WatchEvents { watch_id, .. }
        | WatchProgressed { watch_id, .. }
        | WatchCanceled { watch_id, .. } => Received::Other(watch_id),
    })
}

#[test]
fn requests_behind_a_selection_move_with_it_and_go_to_their_shards() {
    let mut fixture = Fixture::new(None);
    fixture.queue(Some(2), &select("wide"));
    let ids = [1, 2, 0].map(|shard| fixture.queue(Some(shard), &put(&key_of(shard))));
    fixture.flush();
    let map = ShardMap { id: keyspace("wide", 5).group(0).group(), cores: vec![1, 2, 3] };
    assert_eq!(fixture.take_received(), [Received::Keyspace(1, KeyspaceReply::Select(map))]);
    assert_eq!(fixture.moves, [CoreId(3)]);
    let origins: Vec<_> = fixture.calls.drain(..).map(|(origin, _)| origin).collect();
    assert_eq!(origins.iter().map(|it| it.group).collect::<Vec<_>>(), [1, 2, 0].map(wide));
    origins.into_iter().rev().for_each(|origin| fixture.acknowledge(origin));
    assert_eq!(fixture.take_received(), [ids[2], ids[1], ids[0]].map(Received::Other));
}

#[test]
fn no_request_reaches_the_wrong_shard() {
    let mut fixture = Fixture::selected("wide");
    let (own, key) = (&key_of(0)[..], &key_of(1)[..]);
    for request in [
        put(key),
        txn(&[key]),
        Request::Range(RangeRequest { key, ..Default::default() }),
        Request::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
        Request::WatchCreate(WatchCreateRequest { key, ..Default::default() }),
    ] {
        assert_eq!(fixture.refusal(Some(0), &request).1, WRONG_SHARD.message);
        assert!(fixture.refusal(None, &request).1.contains("names no shard"));
        assert_eq!(fixture.refusal(Some(3), &request).0, Code::InvalidArgument as u32);
        assert_eq!(fixture.call(Some(1), &request).0.group, wide(1));
    }
    assert_eq!(fixture.refusal(Some(0), &txn(&[own, key])).1, CROSS_SHARD_TXN.message);
    assert!(fixture.refusal(None, &watch_all()).1.contains("names no shard"));

    // One shard alone is shard 0 of its connection, and still refuses the keys of the others.
    let mut fixture = Fixture::selected("wide/1");
    assert_eq!(fixture.refusal(None, &put(own)).1, WRONG_SHARD.message);
    assert_eq!(fixture.call(None, &put(key)).0.group, wide(1));
}

#[test]
fn a_port_or_server_name_binds_a_client_that_never_selects() {
    let mut fixture = Fixture::new(Some(ConnectionName::Server("wide.keyspace.example".into())));
    assert!(fixture.refusal(None, &put(&key_of(0))).1.contains("names no shard"));

    let mut fixture = Fixture::new(Some(ConnectionName::Port("one".into())));
    let (origin, _) = fixture.call(None, &put(b"k"));
    assert_eq!(
        (origin.group, &fixture.moves[..]),
        (keyspace("one", 6).group(0).key(), &[CoreId(4)][..])
    );
    fixture.publish(11, Vec::new());
    assert_eq!(fixture.take_received(), [error(1, &KEYSPACE_NOT_FOUND)]);
    fixture.publish(12, vec![keyspace("one", 12)]);
    fixture.acknowledge(origin);
    let (origin, _) = fixture.call(None, &put(b"k"));
    assert_eq!(origin.group, keyspace("one", 12).group(0).key());
    fixture.acknowledge(origin);
    assert_eq!(fixture.take_received(), [Received::Other(2)]);
    assert!(fixture.refusal(None, &select("default")).1.contains("dedicated to another"));
}

#[test]
fn requests_wait_for_an_unknown_keyspace_and_never_reach_the_default_one() {
    for is_named_by_port in [false, true] {
        let start = || {
            let port = is_named_by_port.then(|| ConnectionName::Port("late".into()));
            let mut fixture = Fixture::new(port);
            if !is_named_by_port {
                fixture.queue(None, &select("late"));
            }
            let id = fixture.send(None, &put(b"k"));
            fixture.publish(11, Vec::new());
            assert!(fixture.is_paused && fixture.calls.is_empty() && fixture.received.is_empty());
            (fixture, id)
        };
        let (mut fixture, _) = start();
        fixture.publish(12, vec![keyspace("late", 12)]);
        assert_eq!(fixture.take_call().0.group, keyspace("late", 12).group(0).key());
        assert!(!fixture.is_paused);

        let (mut fixture, id) = start();
        fixture.advance(LONG_US);
        let (received, code) = (fixture.take_received(), KEYSPACE_NOT_FOUND.code as u32);
        let remedy = if is_named_by_port { "keyspace create" } else { "keyspace list" };
        let is_refusal = |(it, id): (&Received, u64)| matches!(it, Received::Error(of, with, text) if (*of, *with) == (id, code) && text.contains(remedy));
        assert_eq!(received.len() as u64, id);
        assert!(received.iter().zip(1..).all(is_refusal), "{received:?}");
        assert!(!fixture.is_paused && fixture.calls.is_empty());
    }
    let mut fixture = Fixture::new(None);
    let invalid = fixture.refusal(None, &select("No Name"));
    assert_eq!(fixture.refusal(None, &put(b"k")), invalid);
    let beyond = fixture.refusal(Some(3), &select("wide"));
    assert_eq!(fixture.refusal(Some(0), &put(&key_of(0))), beyond);
    fixture.send(None, &select("default"));
    assert_eq!(fixture.call(None, &put(b"k")).0.group, GroupKey::OWN);
}

#[test]
fn an_id_distinguishes_a_dropped_keyspace_from_one_that_is_still_to_come() {
    let created_at = |index| KeyspaceRequest::Select {
        name: "one",
        id: keyspace("one", index).group(0).group(),
    };
    let mut fixture = Fixture::new(None);
    assert_eq!(fixture.refusal(None, &created_at(3)).1, KEYSPACE_NOT_FOUND.message);
    fixture.send(None, &created_at(20));
    fixture.advance(LONG_US);
    let unavailable = Code::Unavailable as u32;
    assert!(
        matches!(fixture.take_received()[..], [Received::Error(2, it, _)] if it == unavailable)
    );
    fixture.send(None, &created_at(20));
    fixture.publish(20, vec![keyspace("one", 20)]);
    assert!(matches!(fixture.take_received()[..], [Received::Keyspace(3, _)]));
}

#[test]
fn a_drop_ends_every_request_and_watch_exactly_once() {
    let mut fixture = Fixture::selected("wide");
    let (written, _) = fixture.call(Some(0), &put(&key_of(0)));
    let (renewed, _) = fixture.call(Some(1), &Request::LeaseKeepAlive { id: 7 });
    fixture.call(Some(2), &KeyspaceRequest::Leader);
    let (requested, _) = fixture.call(Some(1), &watch_all());
    let (created, _) = fixture.call(Some(2), &watch_all());
    fixture.notify(created, WatchNoticeKind::Created);
    fixture.publish(11, vec![keyspace("wide", 5)]);
    assert_eq!(fixture.take_received(), [Received::Other(6)]);

    fixture.publish(13, vec![keyspace("wide", 13)]);
    assert_eq!(fixture.take_received(), [2, 3, 4, 5, 6].map(|id| error(id, &KEYSPACE_NOT_FOUND)));
    assert_eq!(fixture.shard.metrics().value(Scalar::WatchStreams), 0);
    fixture.acknowledge(written);
    let outcome = Outcome::LeaseKeepAlive { revision: 1, id: 7, ttl_s: 5 };
    fixture.deliver(Message::response(renewed, 1, outcome));
    fixture.notify(requested, WatchNoticeKind::Created);
    fixture.notify(created, WatchNoticeKind::Canceled);
    assert_eq!(fixture.refusal(Some(0), &put(&key_of(0))).1, KEYSPACE_NOT_FOUND.message);
}

#[test]
fn a_login_holds_for_one_shard_until_the_next_selection() {
    let mut fixture = Fixture::selected("wide");
    let (origin, _) =
        fixture.call(Some(1), &Request::Authenticate { name: "ann", password: Password("pw") });
    let login = Arc::new(Login { name: "ann".into(), password_hash: "hash".into() });
    let outcome =
        Outcome::Auth(AuthResponse::LoggedIn { revision: 1, login: login.clone(), proof: None });
    fixture.deliver(Message::response(origin, 1, outcome));
    let claim_of = |fixture: &mut Fixture, shard| {
        let (origin, call) = fixture.call(Some(shard), &put(&key_of(shard)));
        fixture.acknowledge(origin);
        call.split_claim().0
    };
    assert_eq!(claim_of(&mut fixture, 0), Claim::Anonymous);
    assert_eq!(claim_of(&mut fixture, 1), Claim::LoggedIn(login));
    fixture.send(None, &select("wide"));
    assert_eq!(claim_of(&mut fixture, 1), Claim::Anonymous);
}

#[test]
fn credit_cancellation_and_closing_reach_the_right_shard() {
    let mut fixture = Fixture::selected("wide");
    let (first, _) = fixture.call(Some(1), &watch_all());
    let (second, _) = fixture.call(Some(2), &watch_all());
    let (read, _) = fixture.call(Some(0), &Request::Leases);
    fixture.call(Some(0), &Request::Leases);
    fixture.notify(first, WatchNoticeKind::Created);
    let mut events = EventList::default();
    events.push(Event { event_type: EventType::Put, kv: Default::default(), prev_kv: None });
    let delivery = WatchDelivery {
        origin: first,
        watch_id: 0,
        slots_start: 0,
        slots_count: 1,
        size_bytes: 50_000,
        prev_kv: false,
        fragment: false,
        is_shared: false,
    };
    let (events, slots, deliveries) = (Arc::new(events), vec![0], vec![delivery]);
    let batch = WatchBatch { events, slots, deliveries, ..WatchBatch::default() };
    fixture.deliver(Message::Events(Box::new(batch)));
    fixture.client.watch_credit(first.stream, 100);
    fixture.client.watch_progress(first.stream);
    fixture.client.watch_cancel(first.stream);
    fixture.flush();
    fixture.notify(first, WatchNoticeKind::Canceled);
    fixture.step(vec![Input::Closed { connection: fixture.connection }]);
    let expected = [
        // The watch began without credit.
        (first, Call::WatchCredit { size_bytes: shard::limits::WATCH_CREDIT_BYTES }),
        (first, Call::WatchCredit { size_bytes: 50_000 }),
        (first, Call::WatchProgress(shard::call::ProgressRequest::OnceSynced)),
        (first, Call::WatchCancel { watch_id: 0 }),
        (first, Call::WatchStreamClosed),
        (second, Call::WatchStreamClosed),
        (Origin { stream: 0, ..read }, Call::AbandonAll),
    ];
    assert_eq!(format!("{:?}", fixture.calls), format!("{expected:?}"));
    assert_eq!([read, first, second].map(|origin| origin.group), [0, 1, 2].map(wide));
}
