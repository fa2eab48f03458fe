//! Tests one gRPC connection that carries the calls of many clients, as behind a proxy. Some of the
//! clients stop reading.

use std::collections::BTreeMap;

use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use net::etcd::proto::v3lockpb::LockRequest;
use net::grpc::framing::{PREFIX_SIZE_BYTES, decode_prefix, message_prefix};
use net::http2::frame::ErrorCode;
use prost::Message;
use shard::input::{ConnectionId, ListenerKind};
use sim::clients::grpc::http2::{Event, Http2, Http2Options};
use sim::member::{SimMember, Storage, config};
use sim::random::Random;

const MIB: usize = 1 << 20;
const LISTED_KEYS: usize = 20;
const EVENTS: usize = 40;
const HOLDER_LEASE: i64 = 1_000;
const OK: End = End::Status(0);
const UNAVAILABLE: End = End::Status(14);
const RESET: End = End::Reset(ErrorCode::Internal as u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Status(u32),
    Reset(u32),
}

#[derive(Default)]
struct Call {
    received: Vec<u8>,
    end: Option<End>,
}

/// A member, and the one connection to it.
struct Proxy {
    member: SimMember,
    connection: ConnectionId,
    http2: Http2,
    calls: BTreeMap<u32, Call>,
}

impl Proxy {
    fn start(memory_bytes: usize, window_bytes: u32, connection_window_bytes: i64) -> Proxy {
        let mut config = config();
        config.clients.response_memory_bytes = memory_bytes;
        let mut member = SimMember::start(config, Storage::default(), 0).unwrap();
        let connection = member.connect(ListenerKind::Client);
        let http2 = Http2::new(Http2Options {
            uses_table: true,
            allows_table: true,
            window_bytes,
            connection_window_bytes,
            is_slow: false,
        });
        Proxy { member, connection, http2, calls: BTreeMap::new() }
    }

    fn begin(&mut self, method: Method, request: &impl Message) -> u32 {
        let id = self.http2.open(method.path(), &[]);
        let bytes = [&message_prefix(request.encoded_len())[..], &request.encode_to_vec()].concat();
        self.http2.send(id, &bytes, method != Method::Watch);
        self.calls.insert(id, Call::default());
        id
    }

    /// Runs both sides until neither has anything to send.
    fn exchange(&mut self) {
        loop {
            let output = self.http2.take_output();
            let has_sent = !output.is_empty();
            self.member.receive(self.connection, output);
            self.member.settle();
            assert!(self.member.is_connected(self.connection), "{:?}", self.member.warnings);
            let input = self.member.take_sent(self.connection);
            if input.is_empty() && !has_sent {
                return;
            }
            self.http2.feed(&input, &mut |event| match event {
                Event::Data(id, bytes) => self.calls.entry(id).or_default().received.extend(bytes),
                Event::Fields(id, fields, true) => {
                    let (_, code) = fields.iter().find(|(name, _)| name == "grpc-status").unwrap();
                    self.calls.entry(id).or_default().end =
                        Some(End::Status(code.parse().unwrap()));
                }
                Event::Reset(id, code) => {
                    self.calls.entry(id).or_default().end = Some(End::Reset(code))
                }
                Event::Fields(..) => {}
                Event::GoAway => panic!("the member ends the connection"),
            });
        }
    }

    fn pass_tick(&mut self) {
        self.member.advance(250_000);
        self.exchange();
    }

    /// Makes a call that must succeed at once.
    fn call<R: Message + Default>(&mut self, method: Method, request: &impl Message) -> R {
        let id = self.begin(method, request);
        self.exchange();
        // A write may wait for a checkpoint.
        if self.calls[&id].end.is_none() {
            self.pass_tick();
        }
        assert_eq!(self.calls[&id].end, Some(OK), "{method:?}");
        self.take_messages(id).remove(0)
    }

    /// Returns the put's revision.
    fn put(&mut self, key: String, size_bytes: usize) -> i64 {
        let put = pb::PutRequest {
            key: key.into(),
            value: vec![7; size_bytes].into(),
            ..Default::default()
        };
        self.call::<pb::PutResponse>(Method::Put, &put).header.unwrap().revision
    }

    fn begin_lock(&mut self, name: String, lease: i64) -> u32 {
        self.begin(Method::Lock, &LockRequest { name: name.into(), lease })
    }

    fn grant(&mut self, id: i64) {
        self.call::<pb::LeaseGrantResponse>(
            Method::LeaseGrant,
            &pb::LeaseGrantRequest { id, ttl: 3_600 },
        );
    }

    fn take_messages<R: Message + Default>(&mut self, id: u32) -> Vec<R> {
        let received = &mut self.calls.entry(id).or_default().received;
        let (mut messages, mut rest) = (Vec::new(), &received[..]);
        while let Some(prefix) = decode_prefix(rest)
            && let Some((message, after)) =
                rest[PREFIX_SIZE_BYTES..].split_at_checked(prefix.size_bytes)
        {
            messages.push(R::decode(message).unwrap());
            rest = after;
        }
        received.drain(..received.len() - rest.len());
        messages
    }
}

/// One client of the proxy. It repeats its call as etcd's client would.
#[derive(Debug)]
struct Reader {
    number: i64,
    method: Method,
    is_paused: bool,
    stream: u32,
    /// The revisions of a watch's events.
    revisions: Vec<i64>,
    is_served: bool,
}

impl Reader {
    fn begin(&mut self, proxy: &mut Proxy) {
        self.stream = match self.method {
            Method::Watch => {
                let create = pb::WatchCreateRequest {
                    key: "event".into(),
                    start_revision: self.revisions.last().map_or(1, |last| last + 1),
                    // Such watches do not share their events.
                    fragment: self.number % 2 == 0,
                    ..Default::default()
                };
                let request_union = Some(RequestUnion::CreateRequest(create));
                proxy.begin(Method::Watch, &pb::WatchRequest { request_union })
            }
            Method::Snapshot => proxy.begin(Method::Snapshot, &pb::SnapshotRequest::default()),
            Method::Lock => proxy.begin_lock(format!("lock{}", self.number), self.number),
            list => {
                let (key, range_end) = ("key".into(), "kez".into());
                proxy.begin(list, &pb::RangeRequest { key, range_end, ..Default::default() })
            }
        };
        proxy.http2.set_paused(self.stream, self.is_paused);
    }

    /// Takes what has arrived. `events` are the revisions that a watch must get.
    fn read(&mut self, proxy: &mut Proxy, events: &[i64]) {
        if self.method == Method::Watch {
            let responses = proxy.take_messages::<pb::WatchResponse>(self.stream);
            let received = responses.into_iter().flat_map(|response| response.events);
            self.revisions.extend(received.map(|event| event.kv.unwrap().mod_revision));
            assert!(events.starts_with(&self.revisions), "{self:?}");
            self.is_served = self.revisions == events;
        }
        match proxy.calls[&self.stream].end {
            None => {}
            Some(OK) => {
                let count = match self.method {
                    Method::Range => {
                        proxy.take_messages::<pb::RangeResponse>(self.stream)[0].kvs.len()
                    }
                    Method::RangeStream => {
                        let chunks = proxy.take_messages::<pb::RangeStreamResponse>(self.stream);
                        chunks.into_iter().map(|it| it.range_response.unwrap().kvs.len()).sum()
                    }
                    _ => LISTED_KEYS,
                };
                assert_eq!(count, LISTED_KEYS, "{self:?}");
                self.is_served = true;
            }
            Some(RESET | UNAVAILABLE) => self.begin(proxy),
            Some(end) => panic!("{self:?} has ended with {end:?}"),
        }
    }
}

/// Lets time pass until the readers that are not paused have all that they asked for.
fn serve(proxy: &mut Proxy, readers: &mut [Reader], events: &[i64], ticks_max: usize) {
    let is_waiting = |reader: &Reader| !reader.is_paused && !reader.is_served;
    for _ in 0..ticks_max {
        proxy.pass_tick();
        for reader in readers.iter_mut().filter(|reader| is_waiting(reader)) {
            reader.read(proxy, events);
        }
    }
    assert!(!readers.iter().any(is_waiting), "{:?}", readers.iter().find(|it| is_waiting(it)));
}

fn draw_readers(random: &mut Random) -> Vec<Reader> {
    let methods = [Method::Watch, Method::Watch, Method::Range, Method::RangeStream, Method::Lock];
    let paused_permille = *random.pick(&[300, 700, 900]);
    let draw = |number| Reader {
        number,
        // A member serves four backups at a time, on whichever connections.
        method: if number <= 3 { Method::Snapshot } else { *random.pick(&methods) },
        is_paused: random.chance(paused_permille),
        stream: 0,
        revisions: Vec::new(),
        is_served: false,
    };
    (1..=28).map(draw).collect()
}

/// Returns the methods of the streams that were reset.
fn run(seed: u64, is_memory_scarce: bool) -> Vec<Method> {
    println!("seed {seed}");
    let mut random = Random::new(seed);
    let memory_bytes = if is_memory_scarce { 8 * MIB } else { 256 * MIB };
    let windows = (*random.pick(&[65_535, 500_000]), *random.pick(&[65_535, 1 << 30]));
    let mut proxy = Proxy::start(memory_bytes, windows.0, windows.1);
    (0..LISTED_KEYS).for_each(|number| _ = proxy.put(format!("key{number}"), 60_000));
    proxy.grant(HOLDER_LEASE);
    let mut readers = draw_readers(&mut random);
    for reader in &mut readers {
        if reader.method == Method::Lock {
            proxy.grant(reader.number);
            proxy.begin_lock(format!("lock{}", reader.number), HOLDER_LEASE);
            proxy.exchange();
        }
        reader.begin(&mut proxy);
    }
    let put_event = |_| proxy.put("event".to_owned(), *random.pick(&[100, 10_000, 150_000]));
    let events: Vec<_> = (0..EVENTS).map(put_event).collect();
    let revoke = pb::LeaseRevokeRequest { id: HOLDER_LEASE };
    proxy.call::<pb::LeaseRevokeResponse>(Method::LeaseRevoke, &revoke);
    // While memory is scarce, each few seconds free the memory of some paused readers.
    serve(&mut proxy, &mut readers, &events, if is_memory_scarce { 80 } else { 2 });
    // This outlasts every timeout of a connection.
    (0..520).for_each(|_| proxy.pass_tick());
    proxy.put("later".to_owned(), 1);

    let is_reset = |reader: &&Reader| proxy.calls[&reader.stream].end == Some(RESET);
    let reset: Vec<_> = readers
        .iter()
        .filter(is_reset)
        .inspect(|it| assert!(it.is_paused))
        .map(|it| it.method)
        .collect();
    assert_eq!(proxy.calls.values().filter(|call| call.end == Some(RESET)).count(), reset.len());
    for reader in &mut readers {
        reader.is_paused = false;
        proxy.http2.set_paused(reader.stream, false);
    }
    serve(&mut proxy, &mut readers, &events, 12);
    reset
}

#[test]
fn unread_streams_stop_only_themselves() {
    for seed in 0..4 {
        assert_eq!(run(seed, false), []);
    }
}

#[test]
fn unread_streams_give_up_scarce_memory_and_their_clients_resume() {
    let reset: Vec<_> = (4..10).flat_map(|seed| run(seed, true)).collect();
    for method in [Method::Watch, Method::Range, Method::RangeStream, Method::Snapshot] {
        assert!(reset.contains(&method), "no seed resets a {method:?}");
    }
}

/// Tiny responses are never refused, so only ending their streams bounds them.
#[test]
fn unread_streams_that_overdraw_the_pool_end_before_their_connection() {
    const VALUE_BYTES: usize = 3_900;
    let mut proxy = Proxy::start(MIB, 100, 1 << 30);
    proxy.put("key".to_owned(), VALUE_BYTES);
    let get = pb::RangeRequest { key: "key".into(), ..Default::default() };
    for _ in 0..20 {
        for _ in 0..1_000 {
            let id = proxy.begin(Method::Range, &get);
            proxy.http2.set_paused(id, true);
        }
        proxy.exchange();
        let unread = proxy.calls.values().filter(|call| call.end.is_none()).count();
        assert!(unread * VALUE_BYTES < 66 * MIB, "{unread} responses are held");
    }
    assert!(proxy.member.now_us() < shard::limits::STALLED_CLIENT_US_MAX, "no stream has stalled");
    assert_eq!(proxy.calls[&3].end, Some(RESET));
    assert_eq!(proxy.call::<pb::RangeResponse>(Method::Range, &get).kvs.len(), 1);
}
