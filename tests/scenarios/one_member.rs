//! Tests one simulated member with fixed sequences of operations: writes, reads, leases, crashes,
//! restarts and clean stops.

use api::wire::{Answer, Request};
use api::{KvList, PutRequest, RangeRequest};
use shard::Shard;
use shard::config::Config;
use shard::effect::{Effect, Effects};
use shard::input::{ConnectionId, CoreId, Input, ListenerKind};
use sim::clients::binary::SimClient;
use sim::member::{SimMember, Storage, config};

fn started(storage: Storage) -> (SimMember, SimClient) {
    let mut member = SimMember::start(config(), storage, 1_000_000).expect("the member starts");
    assert!(member.is_serving);
    let client = SimClient::connect(&mut member);
    (member, client)
}

fn put(client: &mut SimClient, member: &mut SimMember, key: &[u8], value: &[u8]) -> i64 {
    let request = Request::Put(PutRequest { key, value, ..PutRequest::default() });
    let (header, _) = client.call(member, &request).expect("the put succeeds");
    header.revision
}

fn get(client: &mut SimClient, member: &mut SimMember, key: &[u8]) -> KvList {
    let request = Request::Range(RangeRequest { key, ..RangeRequest::default() });
    match client.call(member, &request).expect("the range succeeds") {
        (_, Answer::Range(range)) => range.kvs,
        other => panic!("not a range: {other:?}"),
    }
}

#[test]
fn a_put_is_read_back() {
    let (mut member, mut client) = started(Storage::default());
    assert_eq!(put(&mut client, &mut member, b"a", b"1"), 2);
    assert_eq!(put(&mut client, &mut member, b"a", b"2"), 3);
    let kvs = get(&mut client, &mut member, b"a");
    let kv = kvs.first().expect("the key is there");
    assert_eq!((kv.value, kv.create_revision, kv.mod_revision, kv.version), (&b"2"[..], 2, 3, 2));
    assert!(get(&mut client, &mut member, b"b").is_empty());
    assert_eq!(member.warnings, Vec::<String>::new());
}

#[test]
fn nothing_is_acknowledged_before_its_sync() {
    let (mut member, mut client) = started(Storage::default());
    member.hold_disk(true);
    let request = Request::Put(PutRequest { key: b"a", value: b"1", ..PutRequest::default() });
    let id = client.send(&request);
    client.exchange(&mut member);
    assert_eq!(client.outcome(id), None);
    member.hold_disk(false);
    client.exchange(&mut member);
    assert!(client.outcome(id).expect("acknowledged now").is_ok());
}

#[test]
fn acknowledged_writes_survive_kills_and_power_cuts() {
    let mut storage = Storage::default();
    let mut revision = 1;
    for life in 0..12 {
        let (mut member, mut client) = started(storage);
        for key in 0..life {
            let kvs = get(&mut client, &mut member, format!("life-{key}-99").as_bytes());
            assert_eq!(kvs.len(), 1, "life {life} lost what life {key} put");
        }
        for n in 0..100 {
            let key = format!("life-{life}-{n}");
            let value = vec![life as u8; 300 + 17 * n];
            let new = put(&mut client, &mut member, key.as_bytes(), &value);
            assert!(revision < new, "revisions never go back");
            revision = new;
        }
        assert_eq!(member.warnings, Vec::<String>::new());
        storage = if life % 2 == 0 {
            member.kill()
        } else {
            let mut coin = life;
            member.lose_power(|| {
                coin = coin * 1_103_515_245 + 12_345;
                coin & 0x1_0000 != 0
            })
        };
    }
}

#[test]
fn a_clean_stop_completes_pending_requests() {
    let (mut member, mut client) = started(Storage::default());
    let request = Request::Put(PutRequest { key: b"a", value: b"1", ..PutRequest::default() });
    let id = client.send(&request);
    client.flush(&mut member);
    member.step();
    member.shut_down();
    member.settle();
    client.fetch(&mut member);
    assert!(client.outcome(id).expect("completed before the stop").is_ok());
    member.advance(5_000_000);
    assert!(member.is_stopped);
    let (mut member, mut client) = started(member.kill());
    assert_eq!(get(&mut client, &mut member, b"a").len(), 1);
}

#[test]
fn a_clean_stop_waits_for_the_cores_that_serve_clients() {
    let config = Config { cores: 3, ..config() };
    let mut owner = SimMember::start(config.clone(), Storage::default(), 0).unwrap();
    owner.settle();
    owner.shut_down();
    for core in [1, 2].map(CoreId) {
        owner.advance(100_000);
        assert!(!owner.is_stopped, "clients of {core:?} may still send requests");
        let mut other = Shard::without_groups(config.clone().on_core(core));
        let mut fx = Effects::default();
        other.step(0, &mut vec![Input::ShutdownRequested], &mut fx);
        for effect in fx.list {
            if let Effect::Forward { messages, .. } = effect {
                messages.into_iter().for_each(|it| owner.receive_from_core(core, it));
            }
        }
    }
    owner.settle();
    assert!(owner.is_stopped);
}

#[test]
fn a_lease_expires_with_its_keys() {
    let (mut member, mut client) = started(Storage::default());
    let granted = client.call(&mut member, &Request::LeaseGrant { id: 0, ttl_s: 5 });
    let Ok((_, Answer::LeaseGrant { id, ttl_s: 5 })) = granted else {
        panic!("not granted: {granted:?}");
    };
    let request = PutRequest { key: b"k", value: b"v", lease: id, ..PutRequest::default() };
    client.call(&mut member, &Request::Put(request)).expect("the put succeeds");
    member.advance(3_000_000);
    let kept = client.call(&mut member, &Request::LeaseKeepAlive { id });
    assert!(matches!(kept, Ok((_, Answer::LeaseKeepAlive { ttl_s: 5, .. }))), "{kept:?}");
    member.advance(4_000_000);
    assert_eq!(get(&mut client, &mut member, b"k").len(), 1);
    for _ in 0..20 {
        member.advance(100_000);
    }
    assert!(get(&mut client, &mut member, b"k").is_empty());
    let kept = client.call(&mut member, &Request::LeaseKeepAlive { id });
    assert!(matches!(kept, Ok((_, Answer::LeaseKeepAlive { ttl_s: 0, .. }))), "{kept:?}");
}

/// The client has sent part of a message, which holds memory from the budget shared by all clients,
/// and has more output waiting than the unsent-bytes limit.
#[test]
fn a_websocket_that_neither_sends_nor_reads_is_closed() {
    let (mut member, mut client) = started(Storage::default());
    let socket = websocket(&mut member, "/v3/watch", WATCH_OF_A);
    member.receive(socket, text_frame_header(WATCH_OF_A));
    member.settle();
    member.stall(socket);
    put(&mut client, &mut member, b"a", &vec![7; shard::limits::UNSENT_BYTES_MAX]);
    (0..20).for_each(|_| member.advance(1_000_000));
    assert!(member.is_connected(socket));
    (0..40).for_each(|_| member.advance(1_000_000));
    assert!(!member.is_connected(socket));
}

/// The waiter retries with the same key on another member at once, so a late deletion of the key
/// would leave the lock with two holders.
#[test]
fn a_gateway_lock_waiter_keeps_its_key_at_a_stop() {
    let (mut member, mut client) = started(Storage::default());
    let [_, waiter] = [1, 2].map(|id| {
        client.call(&mut member, &Request::LeaseGrant { id, ttl_s: 60 }).unwrap();
        let body = format!(r#"{{"name":"YQ==","lease":{id}}}"#);
        let head = "POST /v3/lock/lock HTTP/1.1\r\nHost: m\r\nContent-Length";
        let connection = member.connect(ListenerKind::Client);
        member.receive(connection, format!("{head}: {}\r\n\r\n{body}", body.len()).into_bytes());
        member.settle();
        connection
    });
    assert!(member.take_sent(waiter).is_empty());
    member.shut_down();
    (0..20).for_each(|_| member.advance(100_000));
    let response = String::from_utf8(member.take_sent(waiter)).unwrap();
    let (mut member, mut client) = started(member.kill());
    assert_eq!(get(&mut client, &mut member, b"a/2").len(), 1);
    assert!(
        response.starts_with("HTTP/1.1 503") && response.contains("server stopped"),
        "{response}"
    );
}

#[test]
fn websockets_are_notified_of_a_stop_and_start_no_new_call() {
    let (mut member, _client) = started(Storage::default());
    let silent = websocket(&mut member, "/v3/kv/put", "");
    let watching = websocket(&mut member, "/v3/watch", WATCH_OF_A);
    let is_notified = |member: &mut SimMember, socket| {
        let sent = member.take_sent(socket);
        let has_close_frame = sent.ends_with(&[0x88, 2, 0x03, 0xe8]);
        String::from_utf8_lossy(&sent).contains("server stopped") && has_close_frame
    };
    member.shut_down();
    member.settle();
    assert!(is_notified(&mut member, silent));
    assert!(member.is_connected(watching), "what runs has a second");
    (0..11).for_each(|_| member.advance(100_000));
    assert!(is_notified(&mut member, watching));
}

/// Opens a WebSocket to `path` and sends `message`, unless it is empty.
fn websocket(member: &mut SimMember, path: &str, message: &str) -> ConnectionId {
    let socket = member.connect(ListenerKind::Client);
    let handshake = format!(
        "GET {path} HTTP/1.1\r\nHost: m\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\
        Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    );
    member.receive(socket, handshake.into_bytes());
    if !message.is_empty() {
        member.receive(socket, [text_frame_header(message), message.into()].concat());
    }
    member.settle();
    socket
}

/// The frame header for a short text message, with a zero mask.
fn text_frame_header(message: &str) -> Vec<u8> {
    vec![0x81, 0x80 | message.len() as u8, 0, 0, 0, 0]
}

const WATCH_OF_A: &str = r#"{"create_request":{"key":"YQ=="}}"#;
