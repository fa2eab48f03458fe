//! The simulated client of the `step` benchmark: one connection, held in memory. It encodes calls
//! for gRPC or the binary protocol, and counts the responses.

use api::wire::{ClientHello, ClientRequest, ClientSession, Message, Request};
use api::{
    Compare, CompareResult, CompareTarget, Operand, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use net::etcd::protobuf::writer::{bytes, message, uint64};
use net::http2::hpack::encode;

/// The client side of one connection.
pub struct Client {
    protocol: Protocol,
    output: Vec<u8>,
    /// The number of requests in flight.
    pub outstanding: usize,
}

enum Protocol {
    Binary(Box<ClientSession>),
    Grpc(Http2),
}

/// The minimum of HTTP/2 that unary calls need, framed as tonic does.
#[derive(Default)]
struct Http2 {
    calls: u32,
    received: Vec<u8>,
    /// The bytes of DATA frames since the last window update.
    window_used: u32,
}

impl Client {
    /// Creates a client with its handshake queued.
    pub fn new(is_grpc: bool) -> Client {
        let mut output = Vec::new();
        let protocol = if is_grpc {
            output.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
            push_frame(&mut output, SETTINGS, 0, 0, &[]);
            push_frame(&mut output, WINDOW_UPDATE, 0, 0, &WINDOW_STEP);
            Protocol::Grpc(Http2::default())
        } else {
            Protocol::Binary(Box::new(ClientSession::new(&ClientHello::default())))
        };
        Client { protocol, output, outstanding: 0 }
    }

    /// Takes the bytes that are ready to send.
    pub fn take_output(&mut self) -> Vec<u8> {
        if let Protocol::Binary(session) = &mut self.protocol {
            return session.take_output(Vec::new());
        }
        std::mem::take(&mut self.output)
    }

    /// Queues a request of the binary protocol, which may name a shard.
    pub fn request_to(&mut self, shard: Option<u16>, request: &impl ClientRequest) {
        let Protocol::Binary(session) = &mut self.protocol else {
            panic!("only the binary protocol names shards");
        };
        self.outstanding += 1;
        session.request_to(shard, request).expect("a small request fits");
    }

    /// Queues one put.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.outstanding += 1;
        match &mut self.protocol {
            Protocol::Binary(session) => {
                let put = PutRequest { key, value, ..PutRequest::default() };
                session.request(&Request::Put(put)).expect("a small request fits");
            }
            Protocol::Grpc(http) => {
                http.call(b"/etcdserverpb.KV/Put", &put_message(key, value), &mut self.output);
            }
        }
    }

    /// Queues one linearizable get.
    pub fn get(&mut self, key: &[u8]) {
        self.outstanding += 1;
        match &mut self.protocol {
            Protocol::Binary(session) => {
                let range = RangeRequest { key, ..RangeRequest::default() };
                session.request(&Request::Range(range)).expect("a small request fits");
            }
            Protocol::Grpc(http) => {
                http.call(b"/etcdserverpb.KV/Range", &range_message(key), &mut self.output);
            }
        }
    }

    /// Queues a transaction of the shape that Kubernetes sends: it compares the key's revision, and
    /// then puts or gets the key. Any revision above 1 passes, so that the client need not track them.
    pub fn swap(&mut self, key: &[u8], value: &[u8]) {
        self.outstanding += 1;
        match &mut self.protocol {
            Protocol::Binary(session) => {
                let (result, target) = (CompareResult::Greater, CompareTarget::Mod);
                let operand = Operand::ModRevision(1);
                let txn = TxnRequest {
                    compare: vec![Compare { result, target, key, range_end: b"", operand }],
                    success: vec![RequestOp::Put(PutRequest { key, value, ..Default::default() })],
                    failure: vec![RequestOp::Range(RangeRequest { key, ..Default::default() })],
                };
                session.request(&Request::Txn(txn)).expect("a small request fits");
            }
            Protocol::Grpc(http) => {
                let mut txn = Vec::new();
                message(&mut txn, 1, 0, |compare| {
                    uint64(compare, 1, RESULT_GREATER);
                    uint64(compare, 2, TARGET_MOD);
                    bytes(compare, 3, key);
                    uint64(compare, 6, 1);
                });
                message(&mut txn, 2, 0, |op| bytes(op, 2, &put_message(key, value)));
                message(&mut txn, 3, 0, |op| bytes(op, 1, &range_message(key)));
                http.call(b"/etcdserverpb.KV/Txn", &txn, &mut self.output);
            }
        }
    }

    /// Consumes received bytes and returns the number of calls that they complete.
    pub fn take_responses(&mut self, bytes: &[u8]) -> u64 {
        let mut responses = 0;
        match &mut self.protocol {
            Protocol::Binary(session) => {
                let fed = session.feed(bytes, &mut |message| match message {
                    Message::Response { .. } => responses += 1,
                    Message::Error { message, .. } => panic!("a call was refused: {message}"),
                    _ => {}
                });
                fed.expect("the shard speaks the protocol");
            }
            Protocol::Grpc(http) => responses = http.take_responses(bytes, &mut self.output),
        }
        self.outstanding -= responses as usize;
        responses
    }
}

impl Http2 {
    fn call(&mut self, path: &[u8], request: &[u8], output: &mut Vec<u8>) {
        let stream = 2 * self.calls + 1;
        let mut block = vec![0x83, 0x86];
        encode::literal(4, path, &mut block);
        if self.calls == 0 {
            encode::literal_indexed(1, b"127.0.0.1:2379", &mut block);
            encode::literal_indexed_new(b"te", b"trailers", &mut block);
            encode::literal_indexed(31, b"application/grpc", &mut block);
            encode::literal_indexed(58, b"tonic/0.14", &mut block);
        } else {
            [65, 64, 63, 62].iter().for_each(|index| encode::indexed(*index, &mut block));
        }
        self.calls += 1;
        push_frame(output, HEADERS, END_HEADERS, stream, &block);
        let mut message = vec![0];
        message.extend_from_slice(&(request.len() as u32).to_be_bytes());
        message.extend_from_slice(request);
        push_frame(output, DATA, 0, stream, &message);
        push_frame(output, DATA, END_STREAM, stream, &[]);
    }

    fn take_responses(&mut self, bytes: &[u8], output: &mut Vec<u8>) -> u64 {
        self.received.extend_from_slice(bytes);
        let (mut at, mut responses) = (0, 0);
        while let Some((header, rest)) = self.received[at..].split_first_chunk::<9>() {
            let size = u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize;
            let Some(payload) = rest.get(..size) else { break };
            match (header[3], header[4]) {
                (DATA, _) => self.window_used += size as u32,
                (HEADERS, flags) => responses += u64::from(flags & END_STREAM != 0),
                (SETTINGS | PING, 0) => push_frame(
                    output,
                    header[3],
                    ACK,
                    0,
                    match header[3] {
                        PING => payload,
                        _ => &[],
                    },
                ),
                (RESET | GO_AWAY, _) => panic!("a call was refused"),
                _ => {}
            }
            at += header.len() + size;
        }
        self.received.drain(..at);
        if u32::from_be_bytes(WINDOW_STEP) / 2 < self.window_used {
            let used = std::mem::take(&mut self.window_used);
            push_frame(output, WINDOW_UPDATE, 0, 0, &used.to_be_bytes());
        }
        responses
    }
}

fn range_message(key: &[u8]) -> Vec<u8> {
    let mut range = Vec::new();
    bytes(&mut range, 1, key);
    range
}

fn put_message(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut put = Vec::new();
    bytes(&mut put, 1, key);
    bytes(&mut put, 2, value);
    put
}

fn push_frame(bytes: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    bytes.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    bytes.extend_from_slice(&[kind, flags]);
    bytes.extend_from_slice(&stream.to_be_bytes());
    bytes.extend_from_slice(payload);
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GO_AWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// A window increment so large that flow control never delays a response.
const WINDOW_STEP: [u8; 4] = [0x7f, 0, 0, 0];

/// Values of the protobuf enumerations in a comparison.
const RESULT_GREATER: u64 = 1;
const TARGET_MOD: u64 = 2;
