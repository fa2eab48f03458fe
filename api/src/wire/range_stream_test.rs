//! Tests of the messages of a streamed range, and of a long range that is framed as it is sent.

use super::*;
use crate::{KeyValue, MemoryBudget, RangeRequest, RangeResponse};

/// Sends a chunk at once, and keeps the credit that it is given.
#[derive(Default)]
struct Member(i64);

impl WireApplication for Member {
    fn on_request(&mut self, _: &mut Outbox, _: u64, _: Request<'_>) -> Flow {
        Flow::Continue
    }

    fn on_watch_credit(&mut self, _: &mut Outbox, _: u64, _: i64) {}

    fn on_range_stream(&mut self, out: &mut Outbox, id: u64, it: RangeStreamRequest<'_>) -> Flow {
        assert_eq!(it, request());
        out.send_range((Opcode::RangeChunk, id), 3, &mut part(b"a", 0));
        Flow::Continue
    }

    fn on_range_credit(&mut self, _: u64, granted_bytes: i64) {
        self.0 += granted_bytes;
    }
}

fn request() -> RangeStreamRequest<'static> {
    let range = RangeRequest { key: b"a", range_end: b"z", ..RangeRequest::default() };
    RangeStreamRequest { range, credit_bytes: 10 }
}

fn part(key: &[u8], count: i64) -> RangeResponse {
    let kvs = [KeyValue { key, value: b"v", ..KeyValue::default() }].into_iter().collect();
    RangeResponse { revision: 7, kvs, more: count == 0, count }
}

fn sessions(features: u64) -> (ClientSession, WireSession) {
    let hello = ClientHello { features, frame_size_bytes_max: 70_000, ..ClientHello::default() };
    let server = WireSession::new(ServerIdentity::default(), ServerLimits::default());
    (ClientSession::new(&hello), server.with_failover(9).with_streams())
}

/// Returns the server's bytes, and the responses in them.
fn receive(client: &mut ClientSession, outbox: &mut Outbox) -> (Vec<u8>, Vec<Answer>) {
    let (mut bytes, mut responses) = (Vec::new(), Vec::new());
    while outbox.has_output() {
        bytes.extend(outbox.take_output(Vec::new()));
    }
    let mut on_message = |message: Message<'_>| {
        if let Message::Response { opcode, body, .. } = message {
            responses.push(Answer::decode(opcode, body).unwrap().1);
        }
    };
    client.feed(&bytes, &mut on_message).unwrap();
    assert!(outbox.is_idle());
    (bytes, responses)
}

/// The bytes of one of each message, for the golden file.
pub(super) fn checked_conversation() -> Vec<u8> {
    let (mut client, mut server) = sessions(FEATURE_FAILOVER | FEATURE_STREAMS);
    let id = client.request(&request()).unwrap();
    client.range_credit(id, 42);
    let (sent, mut member) = (client.take_output(Vec::new()), Member::default());
    assert_eq!((server.feed(&sent, &mut member), member.0), (FeedOutcome::Drained, 42));
    server.outbox().send_range((Opcode::RangeStreamReply, id), 3, &mut part(b"b", 2));
    let (received, responses) = receive(&mut client, server.outbox());
    assert_eq!(responses, [part(b"a", 0), part(b"b", 2)].map(Answer::Range));
    [sent, received].concat()
}

#[test]
fn a_stream_needs_both_features_and_a_valid_credit() {
    for (features, credit_bytes) in [(FEATURE_FAILOVER, 0), (FEATURE_STREAMS, 0), (u64::MAX, -1)] {
        let (mut client, mut server) = sessions(features);
        client.request(&RangeStreamRequest { credit_bytes, ..request() }).unwrap();
        assert_eq!(server.feed(client.output(), &mut Member::default()), FeedOutcome::Closed);
    }
}

#[test]
fn a_long_range_arrives_whole_wherever_its_frames_and_blocks_end() {
    let (memory, value) = (MemoryBudget::new(64 << 20, 0), vec![7; 300_000]);
    let near_a_frame = (69_800..70_100).map(|size| (1, size));
    for (count, size) in near_a_frame.chain([(9_000, 24), (500, 1_000), (3, 300_000)]) {
        let mut range = RangeResponse::default();
        for version in 0..count {
            let kv = KeyValue { version, value: &value[..size], ..KeyValue::default() };
            range.kvs.push_in(kv, &memory);
        }
        let (mut client, mut server) = sessions(FEATURE_FAILOVER);
        let id = client.request(&Request::Range(request().range)).unwrap();
        assert_eq!(server.feed(client.output(), &mut Member::default()), FeedOutcome::Drained);
        server.outbox().send_range((Opcode::RangeReply, id), 3, &mut range.clone());
        assert!(receive(&mut client, server.outbox()).1 == [Answer::Range(range)], "{size}");
    }
}
