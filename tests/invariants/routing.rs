//! Tests how requests of etcd's API reach their keyspace and shard: the `corestone-keyspace` header,
//! dedicated ports, TLS server names, and connections that move to the keyspace's core.

use api::keyspace::shard_of;
use api::routing::{CROSS_SHARD_TXN, WRONG_SHARD};
use api::status::KEYSPACE_NOT_FOUND;
use api::status::{Code, Status};
use net::etcd::method::Method;
use net::etcd::proto::{etcdserverpb as pb, v3lockpb};
use net::grpc::framing::{PREFIX_SIZE_BYTES, decode_prefix, message_prefix};
use prost::Message;
use shard::config::Config;
use shard::input::{ConnectionId, ConnectionName, CoreId, ListenerKind};
use shard::keyspace::Keyspace;
use shard::metrics::Scalar;
use sim::clients::grpc::http2::{Event, Http2, Http2Options};
use sim::member::{SimMember, Storage, config};

use super::hosting_member::{HostingMember, OWN_HOST};

/// Longer than a request waits for its keyspace.
const LONG_US: u64 = 1_500_000;

/// A member with the keyspaces `a` and `b` on core 1, and `wide` with a shard on cores 1 and 2.
pub fn member() -> HostingMember {
    let mut member = HostingMember::start();
    [("a", 1), ("b", 1), ("wide", 2)]
        .iter()
        .for_each(|(name, shards)| member.create(name, *shards));
    member.publish(&[1, 2]);
    member
}

pub struct Grpc {
    pub connection: ConnectionId,
    http2: Http2,
    events: Vec<Event>,
}

impl Grpc {
    pub fn connect(member: &mut HostingMember, core: u16, names: &[ConnectionName]) -> Grpc {
        let http2 = Http2::new(Http2Options {
            uses_table: true,
            allows_table: true,
            window_bytes: 1 << 20,
            connection_window_bytes: 1 << 30,
            is_slow: false,
        });
        let mut grpc = Grpc { connection: member.connect(core, names), http2, events: Vec::new() };
        grpc.exchange(member);
        grpc
    }

    pub fn exchange(&mut self, member: &mut HostingMember) {
        loop {
            let asked = self.http2.take_output();
            let received = member.exchange(self.connection, &[&asked]);
            self.http2.feed(&received, &mut |event| self.events.push(event));
            if asked.is_empty() && received.is_empty() {
                return;
            }
        }
    }

    /// Exchanges bytes without running the member. Returns the number received.
    pub fn poll(&mut self, member: &mut HostingMember) -> usize {
        let received = member.take_sent(self.connection);
        self.http2.feed(&received, &mut |event| self.events.push(event));
        if !member.is_paused(self.connection) {
            member.deliver(self.connection, &[&self.http2.take_output()]);
        }
        received.len()
    }

    /// Queues a request with one header for each name in `keyspaces`, which spaces separate.
    pub fn begin(&mut self, keyspaces: &str, method: Method, request: &impl Message) -> u32 {
        let header = |name: &str| ("corestone-keyspace", name.to_owned());
        let headers: Vec<_> = keyspaces.split_whitespace().map(header).collect();
        let (stream, body) = (self.http2.open(method.path(), &headers), request.encode_to_vec());
        let bytes = [&message_prefix(body.len())[..], &body].concat();
        self.http2.send(stream, &bytes, method != Method::Watch);
        stream
    }

    pub fn messages<M: Message + Default>(&self, stream: u32) -> Vec<M> {
        let data = self.events.iter().filter_map(|event| match event {
            Event::Data(id, bytes) if *id == stream => Some(&bytes[..]),
            _ => None,
        });
        let bytes = data.collect::<Vec<_>>().concat();
        let (mut rest, mut messages) = (&bytes[..], Vec::new());
        while let Some(prefix) = decode_prefix(rest) {
            let (message, behind) = rest.split_at(PREFIX_SIZE_BYTES + prefix.size_bytes);
            messages.push(M::decode(&message[PREFIX_SIZE_BYTES..]).unwrap());
            rest = behind;
        }
        messages
    }

    /// How a stream has ended, if it has.
    pub fn end(&self, stream: u32) -> Option<Result<(), Status>> {
        let fields = self.events.iter().find_map(|event| match event {
            Event::Fields(id, fields, true) if *id == stream => Some(fields),
            _ => None,
        })?;
        let field = |name| fields.iter().find(|(it, _)| it == name).map(|(_, value)| value.clone());
        Some(match Code::from_u32(field("grpc-status").unwrap().parse().unwrap()).unwrap() {
            Code::Ok => Ok(()),
            code => Err(Status::new(code, field("grpc-message").unwrap())),
        })
    }

    #[track_caller]
    fn call<M: Message + Default>(
        &mut self,
        member: &mut HostingMember,
        (keyspace, method): (&str, Method),
        request: &impl Message,
    ) -> Result<M, Status> {
        let stream = self.begin(keyspace, method, request);
        self.exchange(member);
        self.end(stream).expect("the call has ended").map(|()| self.messages(stream).remove(0))
    }

    #[track_caller]
    pub fn put(
        &mut self,
        member: &mut HostingMember,
        keyspace: &str,
        key: &str,
    ) -> Result<(), Status> {
        self.call::<pb::PutResponse>(member, (keyspace, Method::Put), &put(key, 1)).map(drop)
    }

    fn keys(&mut self, member: &mut HostingMember, keyspace: &str) -> Vec<String> {
        let all =
            pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let range: pb::RangeResponse = self.call(member, (keyspace, Method::Range), &all).unwrap();
        range.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect()
    }
}

pub fn put(key: &str, size_bytes: usize) -> pb::PutRequest {
    let (key, value) = (key.to_owned().into(), vec![7; size_bytes].into());
    pb::PutRequest { key, value, ..Default::default() }
}

pub fn watch(key: &'static str) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

fn lock(name: &str) -> v3lockpb::LockRequest {
    v3lockpb::LockRequest { name: name.to_owned().into(), lease: 0 }
}

/// An HTTP/1 request, which is a POST if it has a body.
pub fn http(path: &str, keyspace: &str, body: &str) -> Vec<u8> {
    let (verb, size_bytes) = (if body.is_empty() { "GET" } else { "POST" }, body.len());
    let fields =
        format!("Host: m\r\nCorestone-Keyspace: {keyspace}\r\nContent-Length: {size_bytes}");
    format!("{verb} {path} HTTP/1.1\r\n{fields}\r\n\r\n{body}").into_bytes()
}

/// The body of a gateway request for the key `k`.
pub const KEY_K: &str = r#"{"key":"aw=="}"#;

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap()
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, part: &str) {
    let status = result.unwrap_err();
    assert!(status.code == code && status.message.contains(part), "{status}");
}

#[test]
fn each_stream_of_a_connection_reaches_its_own_keyspace() {
    let member = &mut member();
    let mut client = Grpc::connect(member, 2, &[]);
    for (keyspace, key) in [("", "0"), ("a", "1"), ("b", "2"), ("default", "3"), ("a/0", "4")] {
        client.put(member, keyspace, key).unwrap();
    }
    assert_eq!(client.keys(member, ""), ["0", "3"]);
    assert_eq!(client.keys(member, "a"), ["1", "4"]);
    assert_eq!(client.keys(member, "b"), ["2"]);
    assert_eq!(member.core_of(client.connection), 2, "its first call was for the default keyspace");
    assert_eq!(member.metric(Scalar::CrossCoreCalls)[2], 8);
}

#[test]
fn an_idle_keyspace_frees_its_memory_while_its_watch_is_refreshed() {
    let member = &mut member();
    let log_bytes = member.hosted_gauge(1, Scalar::MemoryLog);
    let mut client = Grpc::connect(member, 1, &[]);
    let watched = client.begin("a", Method::Watch, &watch("quiet"));
    for _ in 0..20 {
        client.call::<pb::PutResponse>(member, ("a", Method::Put), &put("k", 100_000)).unwrap();
    }
    member.run_for(LONG_US);
    let busy_bytes = log_bytes();
    let progress = pb::watch_request::RequestUnion::ProgressRequest(Default::default());
    let body = pb::WatchRequest { request_union: Some(progress) }.encode_to_vec();
    for _ in 0..30 {
        client.http2.send(watched, &[&message_prefix(body.len())[..], &body].concat(), false);
        client.exchange(member);
        member.run_for(5_000_000);
    }
    assert_eq!(client.messages::<pb::WatchResponse>(watched).len(), 31);
    assert!(log_bytes() < busy_bytes / 2, "{} of {busy_bytes}", log_bytes());
}

#[test]
fn a_watch_gets_its_credit_from_its_own_keyspace() {
    let member = &mut member();
    let mut client = Grpc::connect(member, 2, &[]);
    let [other, watched] =
        ["", "a"].map(|keyspace| client.begin(keyspace, Method::Watch, &watch("k")));
    let count = 3 * shard::limits::WATCH_CREDIT_BYTES / 100_000;
    for _ in 0..count {
        client.call::<pb::PutResponse>(member, ("a", Method::Put), &put("k", 100_000)).unwrap();
    }
    let events = |stream| -> usize {
        client.messages::<pb::WatchResponse>(stream).iter().map(|it| it.events.len()).sum()
    };
    assert_eq!((events(watched), events(other)), (count, 0));
}

#[test]
fn a_lock_is_queued_and_given_up_in_its_own_keyspace() {
    let member = &mut member();
    let mut client = Grpc::connect(member, 2, &[]);
    let [first, elsewhere] = ["a", "b"].map(|name| client.begin(name, Method::Lock, &lock("l")));
    client.exchange(member);
    let second = client.begin("a", Method::Lock, &lock("l"));
    client.exchange(member);
    assert_eq!(
        [first, elsewhere, second].map(|it| client.end(it)),
        [Some(Ok(())), Some(Ok(())), None]
    );
    assert_eq!(client.keys(member, "a").len(), 2);
    client.http2.reset(second);
    client.exchange(member);
    assert_eq!(["", "a", "b"].map(|name| client.keys(member, name).len()), [0, 1, 1]);
}

#[test]
fn a_bad_name_is_refused_and_never_selects_the_default_keyspace() {
    let member = &mut member();
    let mut client = Grpc::connect(member, 2, &[]);
    for name in ["A", "a/", "a/x", "/0", "a b", &"a".repeat(200)] {
        assert_refused(client.put(member, name, "k"), Code::InvalidArgument, "keyspace name");
    }
    for name in ["wide/2", "a/1", "default/1"] {
        assert_refused(client.put(member, name, "k"), Code::InvalidArgument, "only the shards");
    }
    assert_refused(client.put(member, "wide", "k"), Code::FailedPrecondition, "is sharded");
    let unknown = client.begin("c", Method::Put, &put("k", 1));
    assert_eq!(client.keys(member, "a"), [""; 0], "other streams do not wait");
    member.run_for(LONG_US);
    assert_eq!(client.keys(member, ""), [""; 0]);
    assert_eq!(client.end(unknown), Some(Err(KEYSPACE_NOT_FOUND)));
    assert_eq!(member.metric(Scalar::MemoryRequests), [0; 3]);
}

#[test]
fn a_core_without_a_catalog_does_not_deny_a_keyspace() {
    let member = &mut HostingMember::start();
    let mut client = Grpc::connect(member, 2, &[]);
    let stream = client.begin("a", Method::Put, &put("k", 1));
    client.exchange(member);
    member.run_for(LONG_US);
    client.exchange(member);
    assert_refused(client.end(stream).unwrap(), Code::Unavailable, "out of date");
}

#[test]
fn requests_wait_for_a_keyspace_that_is_about_to_appear() {
    let member = &mut member();
    let (mut client, gateway) = (Grpc::connect(member, 2, &[]), member.connect(2, &[]));
    let watched = client.begin("c", Method::Watch, &watch("k"));
    let [kept, reset] = ["1", "2"].map(|key| client.begin("c", Method::Put, &put(key, 1)));
    client.exchange(member);
    client.http2.reset(reset);
    client.exchange(member);
    assert_eq!(member.exchange(gateway, &[&http("/v3/kv/put", "c", KEY_K)]), b"");
    member.create("c", 1);
    // The connections reach core 1 before its catalog does, which is no sign of a drop.
    member.publish(&[2]);
    assert_eq!([client.connection, gateway].map(|it| member.core_of(it)), [1, 1]);
    member.publish(&[1]);
    assert_eq!(client.keys(member, "c"), ["1", "k"]);
    assert_eq!((client.end(kept), client.end(watched)), (Some(Ok(())), None));
    assert!(text(member.exchange(gateway, &[])).starts_with("HTTP/1.1 200"));
    assert_eq!(member.metric(Scalar::MemoryRequests), [0; 3]);
}

#[test]
fn a_drop_ends_the_streams_of_its_keyspace_and_no_others() {
    let member = &mut member();
    let (mut client, gateway) = (Grpc::connect(member, 2, &[]), member.connect(2, &[]));
    let [other, watched] = ["b", "a"].map(|name| client.begin(name, Method::Watch, &watch("k")));
    client.call::<v3lockpb::LockResponse>(member, ("a", Method::Lock), &lock("l")).unwrap();
    let queued = client.begin("a", Method::Lock, &lock("l"));
    client.exchange(member);
    let request = http("/v3/watch", "a", &format!(r#"{{"create_request":{KEY_K}}}"#));
    assert!(text(member.exchange(gateway, &[&request])).contains(r#""created":true"#));
    member.drop_keyspace("a");
    member.create("a", 1);
    member.publish(&[1, 2]);
    assert_eq!(client.keys(member, "a"), [""; 0], "the name now stands for a new keyspace");
    let ended = Some(Err(KEYSPACE_NOT_FOUND));
    assert_eq!([watched, queued, other].map(|it| client.end(it)), [ended.clone(), ended, None]);
    assert!(text(member.exchange(gateway, &[])).contains(&*KEYSPACE_NOT_FOUND.message));
    assert_eq!(member.metric(Scalar::WatchStreams), [0, 1, 0]);
}

#[test]
fn a_connection_moves_before_its_first_call_with_all_that_it_holds() {
    let member = &mut member();
    let mut client = Grpc::connect(member, 2, &[]);
    // This message is incomplete when the connection moves, and has a reservation.
    let large = client.http2.open(Method::Put.path(), &[("corestone-keyspace", "a".to_owned())]);
    let body = put("large", 1_400_000).encode_to_vec();
    client.http2.send(large, &[&message_prefix(body.len()), &body[..1_300_000]].concat(), false);
    client.exchange(member);
    member.run_for(300_000);
    // Core 0 counts for all cores, which report in steps of 8 KiB.
    assert!(1_390_000 < member.metric(Scalar::MemoryRequests)[0]);
    let opened = client.begin("a", Method::Watch, &watch("k"));
    client.exchange(member);
    client.http2.send(large, &body[1_300_000..], true);
    client.exchange(member);
    client.put(member, "a", "k").unwrap();
    assert_eq!(
        (client.end(large), client.messages::<pb::WatchResponse>(opened).len()),
        (Some(Ok(())), 2)
    );
    assert_eq!(member.metric(Scalar::CrossCoreCalls)[2], 0);
    for scalar in [Scalar::MovedConnections, Scalar::Connections] {
        assert_eq!(member.metric(scalar), [0, 1, 0], "{scalar:?}");
    }
    let idle = Grpc::connect(member, 2, &[]);
    member.disconnect(client.connection);
    member.run_for(LONG_US);
    assert_eq!(member.core_of(idle.connection), 2);
    assert_eq!(member.metric(Scalar::MemoryRequests), [0; 3]);
    assert_eq!(member.metric(Scalar::WatchStreams), [0; 3]);
}

#[test]
fn pipelined_requests_move_with_their_connection() {
    let member = &mut member();
    let gateway = member.connect(2, &[]);
    let (put, range) = (http("/v3/kv/put", "a", KEY_K), http("/v3/kv/range", "a", KEY_K));
    let responses = text(member.exchange(gateway, &[&put, &range, &http("/health", "a", "")]));
    assert_eq!(responses.matches("HTTP/1.1 200").count(), 3, "{responses}");
    assert!(responses.contains(r#""count":"1""#), "{responses}");
    assert_eq!((member.core_of(gateway), member.metric(Scalar::CrossCoreCalls)[2]), (1, 0));
    for (keyspace, status) in [("c", 404), ("wide", 400), ("wide/1", 200), ("", 400)] {
        let response = text(member.exchange(gateway, &[&http("/health", keyspace, "")]));
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{keyspace}: {response}");
    }
}

#[test]
fn a_connection_that_cannot_move_has_its_calls_forwarded() {
    let member = &mut member();
    member.refuses_moves = true;
    let mut client = Grpc::connect(member, 2, &[]);
    client.put(member, "a", "k").unwrap();
    assert_eq!(client.keys(member, "a"), ["k"]);
    assert_eq!(member.metric(Scalar::CrossCoreCalls)[2], 2);
    assert_eq!(member.metric(Scalar::MovedConnections), [0; 3]);
}

#[test]
fn a_server_name_or_a_port_chooses_the_keyspace_of_its_connection() {
    let member = &mut member();
    let server = |name: &str| ConnectionName::Server(name.to_owned());
    let mut named = Grpc::connect(member, 2, &[server("a.keyspace.example.com")]);
    named.put(member, "", "1").unwrap();
    named.put(member, "b", "2").unwrap();
    for host in ["a", "a.example.com", "a.keyspace", "a.b.keyspace.example.com", OWN_HOST] {
        Grpc::connect(member, 2, &[server(host)]).put(member, "", "3").unwrap();
    }
    let port = ConnectionName::Port("a".to_owned());
    let mut dedicated = Grpc::connect(member, 2, std::slice::from_ref(&port));
    dedicated.put(member, "", "4").unwrap();
    dedicated.put(member, "a", "5").unwrap();
    let mut both = Grpc::connect(member, 2, &[port, server("b.keyspace.example.com")]);
    let refused = [dedicated.put(member, "default", "6"), both.put(member, "", "7")];
    refused.into_iter().for_each(|it| assert_refused(it, Code::FailedPrecondition, "dedicated"));
    let keys = ["default", "a", "b"].map(|name| named.keys(member, name).concat());
    assert_eq!(keys, ["3", "145", "2"]);
    member.drop_keyspace("a");
    member.publish(&[1, 2]);
    let late = named.begin("", Method::Put, &put("8", 1));
    named.exchange(member);
    member.run_for(LONG_US);
    assert_eq!(named.keys(member, "default"), ["3"]);
    assert_eq!(named.end(late), Some(Err(KEYSPACE_NOT_FOUND)));
}

#[test]
fn a_keyspace_with_its_own_core_is_served_only_on_its_own_port() {
    for (core, own, other, remedy) in [
        (0, "default", "events", "--listen-keyspace-urls"),
        (1, "events", "default", "--listen-client-urls"),
    ] {
        let keyspaces = vec![Keyspace::default_of(1), Keyspace::named("events", 1)];
        let config = Config { cores: 2, keyspaces, ..config() }.on_core(CoreId(core));
        let mut member = SimMember::start(config, Storage::default(), 1_000_000).unwrap();
        if core != 0 {
            // An open keyspace serves only once it knows that the default one is open too.
            member.receive_from_core(CoreId(0), shard::call::Message::Catalog(Default::default()));
        }
        let connection = member.connect(ListenerKind::Client);
        for (keyspace, expected) in [(own, "HTTP/1.1 200"), (other, remedy)] {
            member.receive(connection, http("/v3/kv/put", keyspace, KEY_K));
            member.settle();
            let response = text(member.take_sent(connection));
            assert!(response.contains(expected), "{keyspace} on core {core}: {response}");
        }
    }
}

#[test]
fn a_slow_request_is_logged_with_its_keyspace() {
    let member = &mut member();
    let (mut client, gateway) = (Grpc::connect(member, 2, &[]), member.connect(2, &[]));
    member.log.clear();
    client.keys(member, "wide/1");
    client.keys(member, "");
    member.exchange(gateway, &[&http("/v3/kv/range", "a", KEY_K)]);
    assert_eq!(member.log, ["request stats: wide", "request stats: a"]);
}

#[test]
fn a_shard_admits_only_its_own_keys() {
    let member = &mut member();
    let mut client = Grpc::connect(member, 1, &[]);
    let in_shard =
        |shard| (0..).map(|n| format!("{{{n}}}")).find(|it| shard_of(it.as_bytes(), 2) == shard);
    let [own, other] = [1, 0].map(|shard| in_shard(shard).unwrap());
    client.put(member, "wide/1", &own).unwrap();
    client.put(member, "wide/0", &other).unwrap();
    assert_eq!(member.core_of(client.connection), 2);
    assert_eq!(client.put(member, "wide/1", &other), Err(WRONG_SHARD));
    assert_eq!(client.keys(member, "wide/1"), [own.as_str()]);
    let stray = pb::RangeRequest { key: other.clone().into(), ..Default::default() };
    for method in [Method::Range, Method::RangeStream, Method::DeleteRange] {
        let result = client.call::<pb::RangeResponse>(member, ("wide/1", method), &stray);
        assert_eq!(result, Err(WRONG_SHARD), "{method:?}");
    }
    for (keys, expected) in [
        ([&own, &format!("{own}2")], Ok(())),
        ([&other, &format!("{other}2")], Err(WRONG_SHARD)),
        ([&own, &other], Err(CROSS_SHARD_TXN)),
    ] {
        let put = |key: &String| Some(pb::request_op::Request::RequestPut(put(key, 1)));
        let success = keys.map(|key| pb::RequestOp { request: put(key) }).into();
        let txn = pb::TxnRequest { success, ..Default::default() };
        let result = client.call::<pb::TxnResponse>(member, ("wide/1", Method::Txn), &txn);
        assert_eq!(result.map(drop), expected, "{keys:?}");
    }
    for (name, expected) in
        [(&*own, Ok(())), (&other, Err(WRONG_SHARD)), ("l", Err(CROSS_SHARD_TXN))]
    {
        let result =
            client.call::<v3lockpb::LockResponse>(member, ("wide/1", Method::Lock), &lock(name));
        assert_eq!(result.map(drop), expected, "{name}");
    }
}

#[test]
fn a_range_stream_crosses_cores_and_ends_with_its_keyspace() {
    let member = &mut member();
    let mut grpc = Grpc::connect(member, 2, &[]);
    // The first call keeps the connection on its core.
    grpc.keys(member, "wide/1");
    let keys: Vec<_> = ('a'..='t').map(String::from).collect();
    for key in &keys {
        grpc.call::<pb::PutResponse>(member, ("a", Method::Put), &put(key, 100_000)).unwrap();
    }
    let all = pb::RangeRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    let whole = grpc.begin("a", Method::RangeStream, &all);
    grpc.exchange(member);
    assert_eq!((grpc.end(whole), member.core_of(grpc.connection)), (Some(Ok(())), 2));
    let chunks = grpc.messages::<pb::RangeStreamResponse>(whole).into_iter();
    let rows = chunks.flat_map(|chunk| chunk.range_response.unwrap().kvs);
    assert_eq!(rows.map(|kv| kv.key).collect::<Vec<_>>(), keys);

    let unread = grpc.begin("a", Method::RangeStream, &all);
    grpc.poll(member);
    member.run_for(10_000);
    member.drop_keyspace("a");
    member.publish(&[1, 2]);
    grpc.exchange(member);
    assert!(!grpc.messages::<pb::RangeStreamResponse>(unread).is_empty());
    assert_eq!(grpc.end(unread), Some(Err(KEYSPACE_NOT_FOUND)));
}
