//! Tests client connections to one member, mostly over HTTP/2: many streams, large responses, flow
//! control, and how streams and connections end.

use api::PutRequest;
use api::wire::{Request, WatchCreateRequest};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use net::grpc::framing::{PREFIX_SIZE_BYTES, decode_prefix, message_prefix};
use net::http2::StreamId;
use net::http2::frame::{self, kind};
use prost::Message;
use shard::input::{ConnectionId, ListenerKind};
use sim::clients::binary::{SimClient, WatchUpdate};
use sim::clients::grpc::http2::{Event, Http2, Http2Options};
use sim::member::{SimMember, Storage, config};

/// One member and one connection to it.
struct Fixture {
    member: SimMember,
    connection: ConnectionId,
    http2: Http2,
    events: Vec<Event>,
}

/// A member that holds `values` values of 100,000 bytes each, and a connection to it.
fn fixture(values: usize) -> Fixture {
    let mut member =
        SimMember::start(config(), Storage::default(), 1_000_000).expect("the member starts");
    let mut client = SimClient::connect(&mut member);
    for number in 0..values {
        let (key, value) = (format!("key-{number:04}"), [7; 100_000]);
        let put = PutRequest { key: key.as_bytes(), value: &value, ..PutRequest::default() };
        client.call(&mut member, &Request::Put(put)).expect("it is written");
    }
    let options = Http2Options {
        uses_table: true,
        allows_table: true,
        window_bytes: 1 << 20,
        connection_window_bytes: 1 << 30,
        // Only `tick` sends window updates.
        is_slow: true,
    };
    let connection = member.connect(ListenerKind::Client);
    let mut fixture =
        Fixture { member, connection, http2: Http2::new(options), events: Vec::new() };
    fixture.exchange();
    fixture
}

impl Fixture {
    /// Moves bytes both ways until neither side has any to send.
    fn exchange(&mut self) {
        loop {
            let asked = self.http2.take_output();
            let is_quiet = asked.is_empty();
            self.member.receive(self.connection, asked);
            self.member.settle();
            let received = self.member.take_sent(self.connection);
            self.http2.feed(&received, &mut |event| self.events.push(event));
            if is_quiet && received.is_empty() {
                return;
            }
        }
    }

    fn open(&mut self, method: Method) -> u32 {
        self.http2.open(method.path(), &[])
    }

    fn send(&mut self, stream: u32, message: &impl Message, is_last: bool) {
        let body = message.encode_to_vec();
        let bytes = [&message_prefix(body.len())[..], &body].concat();
        self.http2.send(stream, &bytes, is_last);
    }

    /// The messages received on a stream.
    fn messages<M: Message + Default>(&self, stream: u32) -> Vec<M> {
        let data = self.events.iter().filter_map(|event| match event {
            Event::Data(id, bytes) if *id == stream => Some(&bytes[..]),
            _ => None,
        });
        let bytes = data.collect::<Vec<_>>().concat();
        let (mut rest, mut messages) = (&bytes[..], Vec::new());
        while let Some(prefix) = decode_prefix(rest) {
            let end = PREFIX_SIZE_BYTES + prefix.size_bytes;
            let Some(body) = rest.get(PREFIX_SIZE_BYTES..end) else { break };
            messages.push(M::decode(body).expect("the member's messages decode"));
            rest = &rest[end..];
        }
        messages
    }

    /// The gRPC status of a stream, if it has ended.
    fn status(&self, stream: u32) -> Option<&str> {
        self.events.iter().find_map(|event| match event {
            Event::Fields(id, fields, true) if *id == stream => {
                fields.iter().find(|(name, _)| name == "grpc-status").map(|(_, code)| &**code)
            }
            _ => None,
        })
    }

    fn put(&mut self) -> u32 {
        let stream = self.open(Method::Put);
        let put = pb::PutRequest { key: b"key".to_vec().into(), ..pb::PutRequest::default() };
        self.send(stream, &put, true);
        self.exchange();
        stream
    }
}

fn watch(request: pb::watch_request::RequestUnion) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(request) }
}

fn create() -> pb::WatchRequest {
    let create =
        pb::WatchCreateRequest { key: b"key".to_vec().into(), ..pb::WatchCreateRequest::default() };
    watch(pb::watch_request::RequestUnion::CreateRequest(create))
}

fn cancel(watch_id: i64) -> pb::WatchRequest {
    let cancel = pb::WatchCancelRequest { watch_id };
    watch(pb::watch_request::RequestUnion::CancelRequest(cancel))
}

fn everything() -> pb::RangeRequest {
    let (key, range_end) = (vec![0].into(), vec![0].into());
    pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() }
}

#[test]
fn five_thousand_watch_streams_do_not_block_calls() {
    let mut fixture = fixture(0);
    let streams: Vec<u32> = (0..5_000).map(|_| fixture.open(Method::Watch)).collect();
    for &stream in &streams {
        fixture.send(stream, &create(), false);
    }
    fixture.exchange();
    let put = fixture.put();
    assert_eq!(fixture.status(put), Some("0"));
    let received: Vec<pb::WatchResponse> = fixture.messages(streams[4_999]);
    assert!(received[0].created && received[1].events.len() == 1, "{received:?}");
}

#[test]
fn a_half_closed_watch_stream_ends_with_its_last_watch() {
    let mut fixture = fixture(0);
    let [done, alive, empty] = [0; 3].map(|_| fixture.open(Method::Watch));
    fixture.send(done, &create(), false);
    fixture.send(alive, &create(), false);
    fixture.send(alive, &create(), false);
    fixture.exchange();
    // This is how jetcd closes a watcher.
    fixture.send(done, &cancel(0), true);
    fixture.send(alive, &cancel(0), true);
    fixture.http2.send(empty, &[], true);
    fixture.exchange();
    assert_eq!(
        [done, alive, empty].map(|stream| fixture.status(stream)),
        [Some("0"), None, Some("0")]
    );
    let received: Vec<pb::WatchResponse> = fixture.messages(done);
    assert!(received.last().is_some_and(|last| last.canceled), "{received:?}");
    // As in etcd, a watch continues after its client has half-closed the stream.
    fixture.put();
    let received: Vec<pb::WatchResponse> = fixture.messages(alive);
    assert!(received.last().is_some_and(|last| last.events.len() == 1), "{received:?}");
}

#[test]
fn a_connection_closes_only_after_its_last_response_byte() {
    let mut fixture = fixture(50);
    fixture.http2.tick();
    let list = fixture.open(Method::Range);
    fixture.send(list, &everything(), true);
    fixture.exchange();
    // The client sends GOAWAY, and opens its window for all remaining bytes at once.
    let mut bytes = Vec::new();
    frame::write(kind::GOAWAY, 0, StreamId(0), &[0; 8], &mut bytes);
    frame::write_window_update(StreamId(list), 1 << 24, &mut bytes);
    fixture.member.receive(fixture.connection, bytes);
    fixture.member.settle();
    let received = fixture.member.take_sent(fixture.connection);
    assert!(!fixture.member.is_connected(fixture.connection));
    let size_bytes: usize =
        frames(&received).filter(|(of, _)| *of == kind::DATA).map(|it| it.1).sum();
    assert!(50 * 100_000 - (1 << 20) < size_bytes, "{size_bytes} came of the last four megabytes");
    assert!(frames(&received).any(|(of, _)| of == kind::HEADERS), "no trailers");
}

/// Type and size of each frame.
fn frames(mut bytes: &[u8]) -> impl Iterator<Item = (u8, usize)> {
    std::iter::from_fn(move || {
        let (head, behind) = bytes.split_first_chunk()?;
        let header = frame::FrameHeader::decode(head);
        bytes = &behind[header.size_bytes..];
        Some((header.kind, header.size_bytes))
    })
}

#[test]
fn a_large_response_is_sent_over_several_steps() {
    let mut fixture = fixture(10);
    let stream = fixture.open(Method::Range);
    fixture.send(stream, &everything(), true);
    fixture.member.receive(fixture.connection, fixture.http2.take_output());
    for _ in 0..20 {
        fixture.member.step();
        let sent = fixture.member.take_sent(fixture.connection);
        assert!(sent.len() < 2 * shard::limits::STEP_OUTPUT_BYTES_MAX, "{} bytes", sent.len());
        fixture.http2.feed(&sent, &mut |event| fixture.events.push(event));
    }
    assert_eq!(fixture.status(stream), Some("0"));
    assert_eq!(fixture.messages::<pb::RangeResponse>(stream)[0].kvs.len(), 10);
}

#[test]
fn an_unread_range_stream_blocks_no_other_call() {
    let mut fixture = fixture(120);
    let list = fixture.open(Method::RangeStream);
    fixture.send(list, &everything(), true);
    fixture.exchange();
    assert_eq!(fixture.status(list), None, "twelve megabytes do not fit into its window");
    let put = fixture.put();
    assert_eq!(fixture.status(put), Some("0"));
    while fixture.status(list).is_none() {
        fixture.http2.tick();
        fixture.exchange();
    }
    let received: Vec<pb::RangeStreamResponse> = fixture.messages(list);
    let parts: Vec<_> =
        received.into_iter().map(|message| message.range_response.unwrap()).collect();
    assert_eq!(parts.iter().map(|part| part.kvs.len()).sum::<usize>(), 120);
    let headers = parts.iter().map(|part| (part.header.is_some(), part.count));
    let last = parts.len() - 1;
    assert!(
        headers
            .enumerate()
            .all(|(place, it)| it == (place == last, 120 * i64::from(place == last)))
    );
}

/// The cancellation arrives before the stopping member has created the watch.
#[test]
fn a_watch_can_be_canceled_while_its_member_stops() {
    let mut member =
        SimMember::start(config(), Storage::default(), 1_000_000).expect("the member starts");
    let mut client = SimClient::connect(&mut member);
    let create = WatchCreateRequest { key: b"key", ..WatchCreateRequest::default() };
    let watch = client.send(&Request::WatchCreate(create));
    client.flush(&mut member);
    member.shut_down();
    client.cancel(watch);
    client.exchange(&mut member);
    let updates: Vec<_> = client.watch_updates.iter().map(|(_, update)| update).collect();
    assert!(
        matches!(updates[..], [WatchUpdate::Created(_), WatchUpdate::Canceled(..)]),
        "{updates:?}"
    );
}
