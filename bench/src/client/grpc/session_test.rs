//! Tests the gRPC session against scripted HTTP/2 frames, for behaviour that real servers rarely
//! show.

use std::task::{Poll, Waker};

use net::etcd::proto::etcdserverpb::{RangeResponse, ResponseHeader};
use net::etcd::proto::mvccpb::KeyValue;
use net::grpc::framing::message_prefix;
use net::http2::StreamId;
use net::http2::frame::{self, FrameHeader, flag, kind, setting};
use net::http2::hpack::{Decoder, encode as hpack};
use prost::Message;

use super::*;
use crate::client::model::{List, Page};

struct Script {
    session: GrpcSession,
    calls: Calls,
}

impl Script {
    fn new(settings: &[(u16, u32)]) -> Script {
        let session = GrpcSession::new(&"host:1".parse().unwrap(), false);
        let mut script = Script { session, calls: Calls::default() };
        assert!(script.session.take_output(Vec::new()).starts_with(frame::PREFACE));
        assert_eq!((script.session.is_open(), script.session.capacity()), (false, 0));
        script.settings(settings);
        assert_eq!(script.sent(), [(kind::SETTINGS, flag::ACK, 0, Vec::new())]);
        script
    }

    fn feed(&mut self, bytes: &[u8]) -> Result<(), CallError> {
        self.session.feed(bytes, Instant::now(), &mut self.calls)
    }

    fn receive(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.feed(&framed(kind, flags, stream, payload)).unwrap();
    }

    fn settings(&mut self, settings: &[(u16, u32)]) {
        let mut bytes = Vec::new();
        frame::write_settings(settings, &mut bytes);
        self.feed(&bytes).unwrap();
    }

    fn start(&mut self, request: Request<'_>) -> CallId {
        let call = self.calls.begin();
        self.session.start(&request, call).unwrap();
        call
    }

    fn put(&mut self, value_bytes: usize) -> CallId {
        self.start(Request::Put { key: b"k", value: &vec![7; value_bytes], lease: 0 })
    }

    fn result(&mut self, call: CallId) -> Result<Reply, CallError> {
        let Poll::Ready(result) = self.calls.poll(call, Waker::noop()) else { panic!("pending") };
        result
    }

    /// The kind, flags, stream and payload of each frame sent since the last call.
    fn sent(&mut self) -> Vec<(u8, u8, u32, Vec<u8>)> {
        let output = self.session.take_output(Vec::new());
        let (mut rest, mut frames) = (&output[..], Vec::new());
        while let Some((header, behind)) = rest.split_first_chunk() {
            let FrameHeader { size_bytes, kind, flags, stream } = FrameHeader::decode(header);
            assert!(size_bytes <= 16_384);
            frames.push((kind, flags, stream.0, behind[..size_bytes].to_vec()));
            rest = &behind[size_bytes..];
        }
        frames
    }

    /// The size of the data sent since the last call, and whether it ended a stream.
    fn sent_data(&mut self) -> (usize, bool) {
        let data = self.sent().into_iter().filter(|frame| frame.0 == kind::DATA);
        data.fold((0, false), |(size, _), frame| {
            (size + frame.3.len(), frame.1 == flag::END_STREAM)
        })
    }
}

fn framed(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    frame::write(kind, flags, StreamId(stream), payload, &mut bytes);
    bytes
}

fn block(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in fields {
        hpack::literal_indexed_new(name.as_bytes(), value.as_bytes(), &mut block);
    }
    block
}

const LAST: u8 = flag::END_HEADERS | flag::END_STREAM;

fn list_message() -> Vec<u8> {
    let kv = |key: &'static str| KeyValue {
        key: key.into(),
        value: vec![1; 200].into(),
        ..KeyValue::default()
    };
    let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
    let response = RangeResponse { header, kvs: vec![kv("a"), kv("bc")], more: true, count: 300 };
    [&message_prefix(response.encoded_len())[..], &response.encode_to_vec()].concat()
}

#[test]
fn a_request_waits_for_both_windows() {
    let mut script = Script::new(&[(setting::INITIAL_WINDOW_SIZE, 10)]);
    script.put(100_000);
    assert_eq!(script.sent_data(), (10, false));
    script.settings(&[(setting::INITIAL_WINDOW_SIZE, 0)]);
    script.receive(kind::WINDOW_UPDATE, 0, 1, &15_u32.to_be_bytes());
    assert_eq!(script.sent_data(), (5, false), "the smaller setting made the window negative");
    script.settings(&[(setting::INITIAL_WINDOW_SIZE, 1 << 20)]);
    assert_eq!(script.sent_data(), (65_535 - 15, false));
    script.put(1);
    assert_eq!(script.sent_data(), (0, false));
    script.receive(kind::WINDOW_UPDATE, 0, 0, &(1_u32 << 20).to_be_bytes());
    assert_eq!(script.sent_data(), (100_012 - 65_535 + 11, true));
}

#[test]
fn padding_priority_continuation_and_any_split_give_the_same_page() {
    let message = list_message();
    let trailers = block(&[("grpc-status", "0")]);
    let head = [&[2, 0, 0, 0, 0, 9][..], &block(&[(":status", "200")]), &[0, 0]].concat();
    let input = [
        framed(kind::HEADERS, flag::END_HEADERS | flag::PADDED | flag::PRIORITY, 1, &head),
        framed(kind::DATA, flag::PADDED, 1, &[&[3], &message[..3], &[0; 3]].concat()),
        framed(0xee, 0, 0, b"an unknown kind"),
        framed(kind::DATA, 0, 1, &message[3..100]),
        framed(kind::DATA, 0, 1, &message[100..]),
        framed(kind::HEADERS, flag::END_STREAM, 1, &trailers[..4]),
        framed(kind::CONTINUATION, flag::END_HEADERS, 1, &trailers[4..]),
    ]
    .concat();
    let page =
        Page { revision: 9, keys: 2, count: 300, bytes: 403, more: true, last_key: b"bc".into() };
    for piece_size in 1..=input.len() {
        let mut script = Script::new(&[]);
        let call = script.start(Request::List(&List::default()));
        input.chunks(piece_size).for_each(|piece| script.feed(piece).unwrap());
        assert_eq!(script.result(call), Ok(Reply::Page(Box::new(page.clone()))));
    }
}

#[test]
fn a_truncated_response_fails_although_its_status_is_ok() {
    let message = list_message();
    for size in 0..message.len() {
        for request in [Request::List(&List::default()), Request::Unlock { key: b"k" }] {
            let mut script = Script::new(&[]);
            let call = script.start(request);
            script.receive(kind::DATA, 0, 1, &message[..size]);
            script.receive(kind::HEADERS, LAST, 1, &block(&[("grpc-status", "0")]));
            assert!(matches!(script.result(call), Err(CallError::Malformed(_))), "{size}");
        }
    }
}

#[test]
fn a_long_response_renews_its_window() {
    let mut script = Script::new(&[]);
    script.start(Request::Snapshot { is_verified: false });
    script.sent();
    // Messages with one field of 16,376 bytes fill a frame each.
    let message = [&message_prefix(16_379)[..], &[0x1a, 0xf8, 0x7f], &[0; 16_376]].concat();
    (0..256).for_each(|_| script.receive(kind::DATA, 0, 1, &message));
    assert_eq!(script.sent(), [(kind::WINDOW_UPDATE, 0, 1, (4_u32 << 20).to_be_bytes().into())]);
}

#[test]
fn a_canceled_streams_headers_still_enter_the_table() {
    let mut script = Script::new(&[(setting::MAX_CONCURRENT_STREAMS, 2)]);
    let (first, second) = (script.put(1), script.put(1));
    assert_eq!(script.session.capacity(), 0);
    script.sent();
    assert!(script.calls.abandon(first));
    script.session.cancel(1, &mut script.calls);
    assert_eq!(script.sent(), [(kind::RST_STREAM, 0, 1, vec![0, 0, 0, 8])]);
    assert_eq!((script.session.capacity(), script.calls.unfinished()), (1, 1));
    let status = block(&[("grpc-status", "5"), ("grpc-message", "caf%C3%A9%1B 100%")]);
    script.receive(kind::HEADERS, LAST, 1, &status);
    script.receive(kind::HEADERS, LAST, 3, &[0x80 | 63, 0x80 | 62]);
    assert_eq!(script.result(second).unwrap_err().to_string(), "café\\u{1b} 100% (NotFound)");
}

#[test]
fn goaway_fails_only_the_later_streams() {
    let mut script = Script::new(&[]);
    let (kept, reset, lost) = (script.put(1), script.put(1), script.put(1));
    script.sent();
    script.receive(kind::GOAWAY, 0, 0, b"\0\0\0\x03\0\0\0\0bye");
    assert!(script.result(lost).unwrap_err().is_broken());
    assert!(script.session.refusal().unwrap().contains("bye"));
    script.receive(kind::PING, 0, 0, b"12345678");
    assert_eq!(script.sent(), [(kind::PING, flag::ACK, 0, b"12345678".into())]);
    script.receive(kind::RST_STREAM, 0, 3, &[0, 0, 0, 7]);
    assert!(script.result(reset).unwrap_err().is_unavailable());
    script.receive(kind::DATA, 0, 1, &list_message());
    script.receive(kind::HEADERS, LAST, 1, &block(&[("grpc-status", "0")]));
    assert_eq!(script.result(kept), Ok(Reply::Number(9)));
}

#[test]
fn request_headers_survive_new_tokens_and_table_sizes() {
    let mut script = Script::new(&[]);
    let mut server = Decoder::new(4096, 1);
    for (table_size, token_size) in [(4096, 20), (4096, 40_000), (0, 20), (100, 20), (9000, 30)] {
        let token = vec![b't'; token_size];
        script.settings(&[(setting::HEADER_TABLE_SIZE, table_size)]);
        script.session.set_token(&token);
        for (round, path) in ["/a", "/b", "/a", "/b", "/a"].into_iter().enumerate() {
            script.start(Request::Encoded { path, message: b"" });
            let mut frames = script.sent();
            frames.retain(|frame| matches!(frame.0, kind::HEADERS | kind::CONTINUATION));
            assert_eq!(
                frames.iter().position(|f| f.1 == flag::END_HEADERS),
                Some(frames.len() - 1)
            );
            let block: Vec<u8> = frames.into_iter().flat_map(|frame| frame.3).collect();
            let mut values = Vec::new();
            server.decode(&block, |_, value, _| values.push(value.to_vec())).unwrap();
            assert_eq!([&values[2], &values[3], &values[7]], [path.as_bytes(), b"host:1", &token]);
            if 2 <= round && 4096 <= table_size && token_size < 100 {
                assert_eq!(block.len(), values.len(), "a repeated field takes one byte");
            }
        }
    }
}

#[test]
fn protocol_violations_end_the_connection() {
    let unfinished = framed(kind::HEADERS, 0, 1, &[]);
    for input in [
        b"HTTP/1.1 400 Bad Request\r\n".to_vec(),
        framed(kind::DATA, flag::PADDED, 1, &[9, 0]),
        framed(kind::DATA, flag::PADDED, 1, &[]),
        framed(kind::HEADERS, LAST, 1, &[0xff]),
        framed(kind::CONTINUATION, 0, 1, &[]),
        [unfinished.clone(), framed(kind::DATA, 0, 1, &[])].concat(),
        [unfinished, framed(kind::CONTINUATION, 0, 3, &[])].concat(),
        framed(kind::SETTINGS, 0, 0, &[0; 5]),
        framed(kind::GOAWAY, 0, 0, &[0; 7]),
        framed(kind::WINDOW_UPDATE, 0, 0, &[0x7f, 0xff, 0xff, 0xff]),
        framed(kind::PUSH_PROMISE, 0, 1, &[0; 4]),
    ] {
        let mut script = Script::new(&[]);
        script.put(1);
        assert!(matches!(script.feed(&input), Err(CallError::Malformed(_))), "{input:?}");
    }
}
