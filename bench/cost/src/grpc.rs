//! The minimum of HTTP/2 and gRPC that the simulated client needs, framed as tonic does.

use std::collections::BTreeMap;

use net::etcd::protobuf::reader::{Fields, Value};
use net::http2::hpack::encode;

use crate::client::Received;

#[derive(Default)]
pub(crate) struct Http2 {
    calls: u32,
    output: Vec<u8>,
    received: Vec<u8>,
    /// The bytes of DATA frames since the last window update.
    window_used: u32,
    /// The streams whose messages are decoded, by ID.
    decoded: BTreeMap<u32, Stream>,
}

struct Stream {
    decode: fn(&[u8]) -> Received,
    /// The beginning of the next message.
    received: Vec<u8>,
}

impl Http2 {
    /// Creates a connection with its preface queued.
    pub fn new() -> Http2 {
        let mut output = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        push_frame(&mut output, SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &WINDOW_STEP].concat());
        push_frame(&mut output, WINDOW_UPDATE, 0, 0, &WINDOW_STEP);
        Http2 { output, ..Http2::default() }
    }

    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Queues a unary call, and returns its stream.
    pub fn call(&mut self, path: &[u8], request: &[u8]) -> u32 {
        let stream = self.open(path, request);
        push_frame(&mut self.output, DATA, END_STREAM, stream, &[]);
        stream
    }

    pub fn list(&mut self, request: &[u8]) {
        let stream = self.call(b"/etcdserverpb.KV/Range", request);
        self.decoded.insert(stream, Stream { decode: decode_list, received: Vec::new() });
    }

    pub fn watch(&mut self, request: &[u8]) {
        let stream = self.open(b"/etcdserverpb.Watch/Watch", request);
        self.decoded.insert(stream, Stream { decode: decode_watch, received: Vec::new() });
    }

    fn open(&mut self, path: &[u8], request: &[u8]) -> u32 {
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
        push_frame(&mut self.output, HEADERS, END_HEADERS, stream, &block);
        let mut message = vec![0];
        message.extend_from_slice(&(request.len() as u32).to_be_bytes());
        message.extend_from_slice(request);
        push_frame(&mut self.output, DATA, 0, stream, &message);
        stream
    }

    pub fn feed(&mut self, bytes: &[u8], on_received: &mut impl FnMut(Received)) {
        self.received.extend_from_slice(bytes);
        let mut unread = &self.received[..];
        while let Some((header, rest)) = unread.split_first_chunk::<9>() {
            let [size @ .., kind, flags, _, _, _, _] = *header;
            let size = u32::from_be_bytes([0, size[0], size[1], size[2]]);
            let Some((payload, rest)) = rest.split_at_checked(size as usize) else { break };
            let id = u32::from_be_bytes([header[5], header[6], header[7], header[8]]);
            match (kind, flags) {
                (DATA, _) => {
                    self.window_used += size;
                    if let Some(stream) = self.decoded.get_mut(&id) {
                        stream.feed(payload, on_received);
                    }
                }
                (HEADERS, _) if flags & END_STREAM != 0 => {
                    self.decoded.remove(&id);
                    on_received(Received::Response);
                }
                (SETTINGS, 0) => push_frame(&mut self.output, SETTINGS, ACK, 0, &[]),
                (PING, 0) => push_frame(&mut self.output, PING, ACK, 0, payload),
                (RESET | GO_AWAY, _) => panic!("a call was refused"),
                _ => {}
            }
            unread = rest;
        }
        self.received.drain(..self.received.len() - unread.len());
        if u32::from_be_bytes(WINDOW_STEP) / 2 < self.window_used {
            let used = std::mem::take(&mut self.window_used);
            push_frame(&mut self.output, WINDOW_UPDATE, 0, 0, &used.to_be_bytes());
        }
    }
}

impl Stream {
    fn feed(&mut self, bytes: &[u8], on_received: &mut impl FnMut(Received)) {
        self.received.extend_from_slice(bytes);
        while let Some(([_, size @ ..], rest)) = self.received.split_first_chunk::<5>() {
            let Some(message) = rest.get(..u32::from_be_bytes(*size) as usize) else { break };
            on_received((self.decode)(message));
            self.received.drain(..5 + message.len());
        }
    }
}

fn decode_list(response: &[u8]) -> Received {
    let header = fields(response, RESPONSE_HEADER).next().and_then(|header| header.bytes().ok());
    let revision = header.and_then(|header| fields(header, HEADER_REVISION).next()?.uint64().ok());
    let keys = fields(response, RANGE_KVS).count() as u64;
    Received::List { keys, revision: revision.expect("a response has a revision") }
}

fn decode_watch(response: &[u8]) -> Received {
    match fields(response, WATCH_CREATED).next() {
        Some(_) => Received::Response,
        None => Received::Events(fields(response, WATCH_EVENTS).count() as u64),
    }
}

/// The values of one field of a protobuf message.
fn fields(message: &[u8], number: u32) -> impl Iterator<Item = Value<'_>> {
    let mut fields = Fields::new(message);
    let all = std::iter::from_fn(move || fields.next_field().expect("the shard sends protobuf"));
    all.filter_map(move |(found, value)| (found == number).then_some(value))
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
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];

/// A window so large that flow control never delays a response.
const WINDOW_STEP: [u8; 4] = [0x7f, 0, 0, 0];

/// Field numbers in etcd's responses.
const RESPONSE_HEADER: u32 = 1;
const HEADER_REVISION: u32 = 3;
const RANGE_KVS: u32 = 2;
const WATCH_CREATED: u32 = 3;
const WATCH_EVENTS: u32 = 11;
