//! Tests that a watch with `fragment` receives a revision that is larger than the memory for
//! responses, and that nothing comes between the fragments on its stream.

use api::wire::Request;
use api::{DeleteRangeRequest, PutRequest};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::watch_request::RequestUnion;
use net::etcd::proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use shard::metrics::Scalar;
use sim::clients::binary::WatchUpdate;
use sim::member::keep_resident;

use super::group::Group;
use super::slow_reader::SlowReader;

type Stream = SlowReader<WatchResponse>;

/// Enough for a range tombstone. With their values, the keys take twice the memory for responses.
const KEYS: usize = 4_200;
const VALUE_BYTES: usize = 4_000;
const MEMORY_BYTES: usize = 8 << 20;
const LEASE: i64 = 7;
/// The revision that deletes all keys.
const LARGE: i64 = KEYS as i64 + 2;
const DELETE: Request<'static> =
    Request::DeleteRange(DeleteRangeRequest { key: b"k", range_end: b"l", prev_kv: false });

fn key_of(number: usize) -> Vec<u8> {
    format!("k{number:04}").into_bytes()
}

fn call(group: &mut Group, request: &Request<'_>) {
    let mut client = group.connect(0);
    group.call(0, &mut client, request).unwrap();
}

fn put(group: &mut Group, key: &[u8]) {
    call(group, &Request::Put(PutRequest { key, ..PutRequest::default() }));
}

fn filled() -> Group {
    let mut group = Group::serving_with(1, |config| {
        config.clients.response_memory_bytes = MEMORY_BYTES;
        config.clients.max_request_bytes = 64 << 10;
    });
    call(&mut group, &Request::LeaseGrant { id: LEASE, ttl_s: 3_600 });
    let (mut client, value) = (group.connect(0), &[7; VALUE_BYTES]);
    for key in (0..KEYS).map(key_of) {
        let put = PutRequest { key: &key, value, lease: LEASE, ..PutRequest::default() };
        group.call(0, &mut client, &Request::Put(put)).unwrap();
    }
    group
}

fn request(request: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(request) }
}

/// A watch on the keys from `key` on, which starts at the large revision.
fn create(watch_id: i64, key: &'static str, fragment: bool) -> WatchRequest {
    request(RequestUnion::CreateRequest(WatchCreateRequest {
        key: key.into(),
        range_end: "z".into(),
        start_revision: LARGE,
        prev_kv: true,
        watch_id,
        fragment,
        ..WatchCreateRequest::default()
    }))
}

fn cancel(watch_id: i64) -> WatchRequest {
    request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }))
}

fn open(group: &mut Group) -> Stream {
    Stream::open(group, 0, Method::Watch, &create(1, "k", true))
}

/// Reads the rest of a stream, and joins its fragments. Those of a canceled watch are dropped.
fn joined(group: &mut Group, mut stream: Stream) -> Vec<WatchResponse> {
    while stream.read(group) {
        assert!(group.member(0).metric(Scalar::MemoryResponses) < MEMORY_BYTES as u64);
    }
    let mut all: Vec<WatchResponse> = Vec::new();
    for mut response in stream.responses {
        if let Some(begun) = all.pop_if(|last| last.fragment) {
            assert_eq!(response.watch_id, begun.watch_id, "it came between two fragments");
            assert_eq!(response.events.is_empty(), response.canceled);
            if !response.canceled {
                response.events.splice(..0, begun.events);
            }
        }
        all.push(response);
    }
    all
}

/// Describes what one watch has received.
fn received(responses: &[WatchResponse], watch_id: i64) -> Vec<String> {
    let describe = |response: &WatchResponse| match &response.events[..] {
        [] if response.created => "created".to_owned(),
        [] if response.canceled => format!("canceled at {}", response.compact_revision),
        [] => "progress".to_owned(),
        [event] => event.kv.as_ref().unwrap().key.escape_ascii().to_string(),
        events => {
            let deleted = events.iter().map(|event| event.prev_kv.as_ref().unwrap());
            let deleted = deleted.map(|kv| (kv.key.to_vec(), kv.value.len()));
            assert!(deleted.eq((0..KEYS).map(|number| (key_of(number), VALUE_BYTES))));
            assert!(!response.fragment);
            "all".to_owned()
        }
    };
    responses.iter().filter(|response| response.watch_id == watch_id).map(describe).collect()
}

#[test]
fn a_large_revision_of_any_kind_arrives_live_and_from_a_cold_store() {
    let deletions: [fn(&mut Group); 3] = [
        |group| call(group, &DELETE),
        |group| call(group, &Request::LeaseRevoke { id: LEASE }),
        |group| {
            let txn = r#"{"success":[{"request_delete_range":{"key":"aw==","range_end":"bA=="}},
                {"request_put":{"key":"YQ=="}}]}"#;
            group.http_post(0, "/v3/kv/txn", txn);
        },
    ];
    for delete in deletions {
        let mut group = filled();
        let live = open(&mut group);
        delete(&mut group);
        put(&mut group, b"x");
        assert_eq!(received(&joined(&mut group, live), 1), ["created", "all", "x"]);

        group.advance(5_000_000);
        keep_resident(&mut group.configs[0], 256);
        group.restart_cold(0);
        group.run_until("it serves", |group| group.member(0).is_serving);
        let late = open(&mut group);
        assert_eq!(received(&joined(&mut group, late), 1), ["created", "all", "x"]);
    }
}

#[test]
fn the_other_watches_of_a_stream_wait_for_the_last_fragment() {
    let mut group = filled();
    let mut stream = open(&mut group);
    for watch in
        [create(2, "k", true), create(3, "k", false), create(4, "x", false), create(5, "y", false)]
    {
        stream.call.send(&watch);
    }
    stream.read(&mut group);
    let other = Stream::open(&mut group, 0, Method::Watch, &create(1, "x", false));
    call(&mut group, &DELETE);
    put(&mut group, b"x");
    assert_eq!(received(&joined(&mut group, other), 1), ["created", "x"]);
    stream.call.send(&cancel(5));
    stream.call.send(&create(6, "x", true));
    stream.call.send(&request(RequestUnion::ProgressRequest(WatchProgressRequest {})));

    let all = joined(&mut group, stream);
    assert_eq!([1, 2].map(|id| received(&all, id)), [["created", "all", "x"]; 2]);
    assert_eq!(received(&all, 3), ["created", &format!("canceled at {}", LARGE + 1)]);
    assert_eq!([4, 6].map(|id| received(&all, id)), [["created", "x"]; 2]);
    assert_eq!(received(&all, 5), ["created", "canceled at 0"]);
    assert!(received(&all, -1).is_empty());
}

#[test]
fn a_watch_that_ends_between_fragments_frees_its_stream() {
    let mut group = filled();
    call(&mut group, &DELETE);
    put(&mut group, b"x");
    let mut check = |compact_revision: i64, end: fn(&mut Group, &mut Stream)| {
        let mut stream = open(&mut group);
        stream.call.send(&request(RequestUnion::CreateRequest(WatchCreateRequest {
            key: "x".into(),
            start_revision: LARGE + 1,
            watch_id: 2,
            ..WatchCreateRequest::default()
        })));
        stream.read(&mut group);
        end(&mut group, &mut stream);
        let all = joined(&mut group, stream);
        assert_eq!(received(&all, 1), ["created", &format!("canceled at {compact_revision}")]);
        assert_eq!(received(&all, 2), ["created", "x"]);
    };
    check(0, |_, stream| stream.call.send(&cancel(1)));
    // Each of these is refused, which makes more notices than may wait.
    check(LARGE + 1, |_, stream| (0..5_000).for_each(|_| stream.call.send(&create(1, "k", true))));
    check(LARGE + 1, |group, _| {
        call(group, &Request::Compact { revision: LARGE + 1, physical: true })
    });
}

#[test]
fn the_gateway_marks_the_fragments_too() {
    let mut group = filled();
    call(&mut group, &DELETE);
    let watch = format!(
        r#"{{"create_request":{{"key":"aw==","range_end":"bA==","start_revision":{LARGE},
            "prev_kv":true,"fragment":true}}}}"#
    );
    let text = group.http_post(0, "/v3/watch", &watch);
    assert_eq!(text.matches(r#""DELETE""#).count(), KEYS);
    let responses = text.split(r#"{"result":"#).skip(2);
    let flags: Vec<_> = responses.map(|it| it.contains(r#""fragment":true"#)).collect();
    assert!(matches!(&flags[..], [true, rest @ .., false] if !rest.contains(&false)), "{flags:?}");
}

#[test]
fn a_watch_of_the_binary_protocol_gets_a_large_revision_as_one_message() {
    let mut group = filled();
    let mut client = super::repeats::connect(&mut group, 0);
    let create = api::wire::WatchCreateRequest {
        key: b"k",
        range_end: b"l",
        credit_bytes: 64 << 10,
        prev_kv: true,
        ..Default::default()
    };
    group.send(0, &mut client, &Request::WatchCreate(create));
    call(&mut group, &DELETE);
    for _ in 0..1_000 {
        client.exchange(group.member(0));
        group.advance(1_000);
        assert!(group.member(0).metric(Scalar::MemoryResponses) < MEMORY_BYTES as u64);
    }
    let deleted = (0..KEYS).map(|number| (true, key_of(number), LARGE)).collect();
    assert!(
        matches!(&client.watch_updates[..], [_, (_, events)] if *events == WatchUpdate::Events(deleted))
    );
}
