//! Tests a member with very many connections: no step serves all of them, other calls pass their
//! events, and their timeouts fire on time although idle ones are rarely visited.

use std::sync::Arc;

use api::wire::{Request, WatchCreateRequest};
use api::{Event, EventList, EventType, KeyValue, PutRequest};
use net::etcd::method::Method;
use net::grpc::framing::message_prefix;
use net::http1::REQUEST_MS_MAX;
use prost::Message as _;
use shard::call::{Message, Origin, WatchBatch, WatchDelivery, WatchNotice, WatchNoticeKind};
use shard::input::{ConnectionId, CoreId, ListenerKind};
use shard::metrics::Scalar;
use sim::clients::binary::SimClient;
use sim::clients::grpc::http2::{self, Http2, Http2Options};
use sim::member::{SimMember, Storage, config};

use super::group::Group;

const CROWD: usize = 2_000;
const TICK_US: u64 = 250_000;
/// Both are about the key `k`.
const WATCH: (&str, &str) = ("watch", r#"{"create_request":{"key":"aw==","watch_id":7}}"#);
const GET: (&str, &str) = ("kv/range", r#"{"key":"aw==","serializable":true}"#);

fn start() -> SimMember {
    SimMember::start(config(), Storage::default(), 1_000_000).expect("the member starts")
}

fn http2() -> Http2 {
    Http2::new(Http2Options {
        uses_table: true,
        allows_table: true,
        window_bytes: 1 << 20,
        connection_window_bytes: 1 << 30,
        is_slow: false,
    })
}

/// Queues a request to the gateway on a new connection.
fn post(member: &mut SimMember, (path, body): (&str, &str), fields: &str) -> ConnectionId {
    let (connection, size) = (member.connect(ListenerKind::Client), body.len());
    let head = format!("POST /v3/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {size}");
    member.receive(connection, format!("{head}\r\n{fields}\r\n{body}").into_bytes());
    connection
}

fn text(member: &mut SimMember, connection: ConnectionId) -> String {
    String::from_utf8(member.take_sent(connection)).unwrap()
}

fn pass(member: &mut SimMember, us: u64) {
    (0..us / (TICK_US / 5)).for_each(|_| member.advance(TICK_US / 5));
}

/// Connections that each have a watch, and have been idle for a second.
fn watchers(member: &mut SimMember, count: usize) -> Vec<ConnectionId> {
    let connections: Vec<_> = (0..count).map(|_| post(member, WATCH, "")).collect();
    member.settle();
    for connection in &connections {
        assert!(text(member, *connection).contains(r#""created":true"#));
    }
    pass(member, 1_000_000);
    connections
}

/// Runs a step, and returns how many of the connections it has sent to.
fn served_in_step(member: &mut SimMember, connections: &[ConnectionId]) -> usize {
    member.step();
    connections.iter().filter(|it| !member.take_sent(**it).is_empty()).count()
}

#[test]
fn an_event_for_a_crowd_is_sent_over_many_steps_and_a_get_passes_it() {
    let mut member = start();
    let crowd = watchers(&mut member, CROWD);
    post(&mut member, ("kv/put", r#"{"key":"aw==","value":"dg=="}"#), "");
    let mut served = 0;
    for _ in 0..200 {
        let get = post(&mut member, GET, "");
        let count = served_in_step(&mut member, &crowd);
        assert!(count <= 128, "{count}");
        assert!(text(&mut member, get).contains("200 OK"));
        served += count;
    }
    assert_eq!(served, CROWD);
}

#[test]
fn a_response_passes_events_from_another_core_and_a_notice_does_not() {
    const BATCHES: i64 = 10;
    const DELIVERIES: usize = 1_000;
    let mut member = start();
    let connection = watchers(&mut member, 1)[0];
    let origin = Origin { core: CoreId(0), group: Default::default(), connection, stream: 1 };
    for revision in 1..=BATCHES {
        let kv = KeyValue { key: b"k", mod_revision: revision, ..KeyValue::default() };
        let event = Event { event_type: EventType::Put, kv, prev_kv: None };
        let delivery = WatchDelivery {
            origin,
            watch_id: 7,
            slots_start: 0,
            slots_count: 1,
            size_bytes: 0,
            prev_kv: false,
            fragment: false,
            is_shared: false,
        };
        let batch = WatchBatch {
            header_revision: revision,
            events: Arc::new(EventList::from_iter([event])),
            slots: vec![0],
            deliveries: vec![delivery; DELIVERIES],
            ..WatchBatch::default()
        };
        member.receive_from_core(CoreId(1), Message::Events(Box::new(batch)));
        let kind = WatchNoticeKind::Progress;
        let notice = WatchNotice { origin, watch_id: 7, raft_term: 0, revision, kind };
        member.receive_from_core(CoreId(1), Message::Watch(notice));
    }
    let get = post(&mut member, GET, "");
    member.step();
    assert!(text(&mut member, get).contains("200 OK"));
    assert!(member.metric(Scalar::Events) <= BATCHES as u64 * DELIVERIES as u64 / 2);
    member.settle();
    let lines = text(&mut member, connection);
    let mut lines = lines.lines().filter(|line| line.starts_with('{'));
    for revision in 1..=BATCHES {
        let rest = format!(r#""revision":"{revision}"}},"watch_id":"7""#);
        for number in 0..=DELIVERIES {
            let line = lines.next().unwrap();
            assert!(line.contains(&rest), "{line}");
            assert_eq!(line.contains("events"), number < DELIVERIES, "{line}");
        }
    }
    assert_eq!(lines.next(), None);
}

#[test]
fn a_crowd_is_released_over_several_steps() {
    let mut member = start();
    watchers(&mut member, CROWD).into_iter().for_each(|connection| member.disconnect(connection));
    member.step();
    assert!(CROWD as u64 / 2 < member.metric(Scalar::Connections));
    member.settle();
    assert_eq!(member.metric(Scalar::Connections), 0);
}

#[test]
fn the_watches_of_one_binary_connection_are_released_over_several_steps() {
    let mut member = start();
    let mut client = SimClient::connect(&mut member);
    for _ in 0..CROWD {
        let watch = WatchCreateRequest { key: b"k", ..WatchCreateRequest::default() };
        client.send(&Request::WatchCreate(watch));
    }
    client.exchange(&mut member);
    assert_eq!(member.metric(Scalar::WatchStreams), CROWD as u64);
    member.disconnect(client.connection);
    member.step();
    assert!(CROWD as u64 / 2 < member.metric(Scalar::WatchStreams));
    member.settle();
    let put = Request::Put(PutRequest { key: b"k", ..PutRequest::default() });
    SimClient::connect(&mut member).call(&mut member, &put).unwrap();
    assert_eq!((member.metric(Scalar::WatchStreams), member.metric(Scalar::Connections)), (0, 1));
}

#[test]
fn the_streams_of_one_grpc_connection_begin_and_end_over_several_steps() {
    let (mut member, mut http2) = (start(), http2());
    let connection = member.connect(ListenerKind::Client);
    let body = super::routing::watch("k").encode_to_vec();
    let mut open = |member: &mut SimMember, fields: &[(&'static str, String)]| {
        for _ in 0..CROWD {
            let stream = http2.open(Method::Watch.path(), fields);
            http2.send(stream, &[&message_prefix(body.len())[..], &body].concat(), false);
        }
        member.receive(connection, http2.take_output());
        member.step();
        assert!((1..CROWD as u64 / 2).contains(&member.metric(Scalar::WatchStreams)));
        member.settle();
        assert_eq!(member.metric(Scalar::WatchStreams), CROWD as u64);
        http2.feed(&member.take_sent(connection), &mut |_| {});
    };
    let end = |member: &mut SimMember| {
        for _ in 0..100_000 {
            let before = member.metric(Scalar::WatchStreams);
            member.step();
            match member.metric(Scalar::WatchStreams) {
                0 => return assert!(before <= 256),
                after => assert!(before - after <= 256),
            }
        }
        panic!("the streams do not end");
    };
    open(&mut member, &[("grpc-timeout", "100m".to_owned())]);
    end(&mut member);
    member.settle();
    open(&mut member, &[]);
    member.disconnect(connection);
    end(&mut member);
}

#[test]
fn a_shutdown_ends_the_streams_of_a_crowd_over_several_steps() {
    let mut member = start();
    let crowd = watchers(&mut member, CROWD);
    member.shut_down();
    member.settle();
    let mut ended = 0;
    // Each step takes a little time, so these pass the second after which streams end.
    member.advance(998_000);
    while ended < CROWD {
        assert!(!member.is_stopped, "{ended}");
        let count = served_in_step(&mut member, &crowd);
        assert!(count <= 256, "{count}");
        ended += count;
    }
}

#[test]
fn the_timeouts_of_idle_connections_fire_within_a_tick() {
    let mut member = start();
    watchers(&mut member, 500);
    let (slow, begun_us) = (post(&mut member, GET, ""), member.now_us());
    let late = post(&mut member, WATCH, "Grpc-Timeout: 12S\r\n");
    let wait_for = |member: &mut SimMember, connection, wanted: &str, due_us: u64| {
        while !text(member, connection).contains(wanted) {
            assert!(member.now_us() < due_us + 3 * TICK_US, "{wanted}");
            member.advance(TICK_US / 5);
        }
        assert!(due_us <= member.now_us(), "{wanted}");
    };
    wait_for(&mut member, late, "deadline", begun_us + 12_000_000);
    member.receive(slow, b"POST /v3".to_vec());
    let due_us = member.now_us() + 1_000 * REQUEST_MS_MAX;
    wait_for(&mut member, slow, "408", due_us);
}

#[test]
fn idle_streams_that_require_a_leader_end_soon_after_its_loss() {
    let mut group = Group::serving(3);
    let slot = group.follower();
    let mut http2 = http2();
    let connection = group.member(slot).connect(ListenerKind::Client);
    http2.open(Method::Watch.path(), &[("hasleader", "true".to_owned())]);
    let mut has_ended = |group: &mut Group| {
        let (member, mut has_ended) = (group.member(slot), false);
        member.receive(connection, http2.take_output());
        http2.feed(&member.take_sent(connection), &mut |event| {
            has_ended |= matches!(event, http2::Event::Fields(_, _, true));
        });
        group.advance(TICK_US / 5);
        has_ended
    };
    assert!(!(0..30).any(|_| has_ended(&mut group)));
    group.isolate(slot, true);
    while group.member(slot).raft_status().leader.is_some() {
        assert!(!has_ended(&mut group));
    }
    let due_us = group.member(slot).now_us() + 3 * config().raft.election_timeout_us;
    while !has_ended(&mut group) {
        assert!(group.member(slot).now_us() < due_us + 2 * TICK_US);
    }
}
