//! Fuzzes the server and client sides of corestone's own binary client protocol.
//!
//! Input: a byte that selects how the stream is split into reads, then a list of frames. A frame is
//! an opcode, flags, a request id and a length-prefixed body. The upper half of the flags is the
//! header's shard field. The target adds the size and the checksums.
//! With opcode 255, the body is sent as raw bytes, without a frame around it.
//!
//! Invariants:
//! - Each side decodes the same messages however the bytes are split.
//! - A decoded request is unchanged by encoding and decoding it again.

use api::status::TOO_MANY_OPS;
use api::wire::{
    Answer, ClientHello, ClientRequest, ClientSession, ClusterRequest, CoordinationRequest,
    FeedOutcome, Flow, KeyspaceReply, KeyspaceRequest, Message, Outbox, RangeStreamRequest,
    Request, ServerIdentity, ServerLimits, WireApplication, WireSession, decode_extended_reply,
    decode_fence_reply,
};

use crate::golden;
use crate::input::{Input, chunks, field, seal_frame};

pub fn run(data: &[u8]) -> bool {
    let mut input = Input(data);
    let pattern = input.byte();
    let bytes = frames(input);
    let ((served, is_open), received) = (serve(&bytes, 0, true), receive(&bytes, 0));
    assert_eq!(served, serve(&bytes, pattern, false).0);
    assert_eq!(received, receive(&bytes, pattern));
    is_open || received.1
}

fn frames(mut input: Input<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    while !input.is_empty() {
        let (opcode, flags, id, body) = (input.byte(), input.byte(), input.byte(), input.field());
        let start = bytes.len();
        if opcode == u8::MAX {
            bytes.extend(body);
            continue;
        }
        bytes.extend([0; 16]);
        bytes.extend((32 + body.len() as u32).to_le_bytes());
        bytes.extend([opcode, flags & 0xf, flags >> 4, 0]);
        bytes.extend(u64::from(id).to_le_bytes());
        bytes.extend(body);
        seal_frame(&mut bytes[start..]);
    }
    bytes
}

/// Feeds `bytes` to a server and returns a description of each request, and whether the
/// connection is still open.
fn serve(bytes: &[u8], pattern: u8, checks_round_trip: bool) -> (Vec<String>, bool) {
    let limits = ServerLimits { watches_max: 2, ..ServerLimits::default() };
    let mut session = WireSession::new(ServerIdentity::default(), limits)
        .with_failover(1)
        .with_streams()
        .with_repeats()
        .with_coordination();
    let mut recorder = Recorder { requests: Vec::new(), checks_round_trip };
    let mut is_open = false;
    for chunk in chunks(bytes, pattern) {
        is_open = session.feed(chunk, &mut recorder) != FeedOutcome::Closed;
    }
    (recorder.requests, is_open)
}

/// Feeds `bytes` to a client with 64 open requests and returns a description of each message,
/// and whether all were valid.
fn receive(bytes: &[u8], pattern: u8) -> (Vec<String>, bool) {
    let mut client = ClientSession::new(&ClientHello::default());
    for _ in 0..64 {
        client.ping();
    }
    let mut messages = Vec::new();
    let mut record = |message: Message<'_>| match message {
        Message::Response { opcode, body, .. } => {
            messages.push(format!("{:?}", Answer::decode(opcode, body)));
            messages.push(format!("{:?}", KeyspaceReply::decode(opcode, body)));
            messages.push(format!("{:?}", decode_extended_reply(body)));
            messages.push(format!("{:?}", decode_fence_reply(body)));
        }
        other => messages.push(format!("{other:?}")),
    };
    let outcome = chunks(bytes, pattern).try_for_each(|chunk| client.feed(chunk, &mut record));
    messages.push(format!("{outcome:?}"));
    (messages, outcome.is_ok())
}

/// An application that records requests, keeps watches open and fails everything else.
struct Recorder {
    requests: Vec<String>,
    checks_round_trip: bool,
}

impl Recorder {
    fn record(&mut self, request: &(impl ClientRequest + std::fmt::Debug)) {
        let description = format!("{request:?}");
        if self.checks_round_trip && request.opcode().opens_request() {
            let mut client =
                ClientSession::new(&ClientHello { features: u64::MAX, ..ClientHello::default() });
            if client.request(request).is_ok() {
                assert_eq!(serve(client.output(), 0, false).0, [description.as_str()]);
            }
        }
        self.requests.push(description);
    }
}

impl WireApplication for Recorder {
    fn on_request(&mut self, outbox: &mut Outbox, id: u64, request: Request<'_>) -> Flow {
        self.record(&request);
        if outbox.watch_credit_bytes(id).is_none() {
            outbox.error(id, &TOO_MANY_OPS);
        }
        Flow::Continue
    }

    fn on_cluster_request(&mut self, out: &mut Outbox, id: u64, it: ClusterRequest<'_>) -> Flow {
        self.record(&it);
        out.error(id, &TOO_MANY_OPS);
        Flow::Continue
    }

    fn on_keyspace_request(&mut self, out: &mut Outbox, id: u64, it: KeyspaceRequest<'_>) -> Flow {
        self.record(&it);
        out.error(id, &TOO_MANY_OPS);
        Flow::Continue
    }

    fn on_range_stream(&mut self, out: &mut Outbox, id: u64, it: RangeStreamRequest<'_>) -> Flow {
        self.record(&it);
        out.error(id, &TOO_MANY_OPS);
        Flow::Continue
    }

    fn on_coordination_request(
        &mut self,
        out: &mut Outbox,
        id: u64,
        it: CoordinationRequest<'_>,
    ) -> Flow {
        match it {
            CoordinationRequest::Txn(extended) => self.record(&extended),
            CoordinationRequest::List(list) => self.record(&list),
            CoordinationRequest::Fence(step) => self.record(&step),
        }
        out.error(id, &TOO_MANY_OPS);
        Flow::Continue
    }

    fn on_watch_credit(&mut self, _: &mut Outbox, watch_id: u64, credit_bytes: i64) {
        self.requests.push(format!("watch {watch_id} has {credit_bytes} bytes of credit"));
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let frame =
        |bytes: &[u8]| [vec![bytes[20], bytes[21], bytes[24]], field(&bytes[32..])].concat();
    let mut seeds = Vec::new();
    for text in golden::texts("api/testdata") {
        // Each frame follows the hello of its direction, both alone and in the whole exchange.
        let (mut hello, mut exchange) = (Vec::new(), Vec::new());
        for (name, bytes) in golden::lines(&text) {
            if name.starts_with("Hello") {
                hello = [vec![5], frame(&bytes)].concat();
                exchange.clone_from(&hello);
            } else {
                exchange.extend(frame(&bytes));
                seeds.push(exchange.clone());
                // These refer to an earlier request, and are invalid alone.
                if !["Cancel", "WatchCredit", "WatchProgress", "WatchCancel"].contains(&name) {
                    seeds.push([hello.clone(), frame(&bytes)].concat());
                }
            }
        }
    }
    seeds
}
