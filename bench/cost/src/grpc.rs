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
    /// The open streams, by ID.
    streams: BTreeMap<u32, Stream>,
    /// The headers that each call has besides the usual ones.
    pub metadata: BTreeMap<&'static str, Vec<u8>>,
}

/// Interprets one message of a response.
pub(crate) type Decode = fn(&[u8]) -> Received;

#[derive(Default)]
struct Stream {
    decode: Option<Decode>,
    /// It has one request, so its end is the response.
    is_call: bool,
    has_data: bool,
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

    /// Queues a call with one request, and returns its stream.
    pub fn call(&mut self, path: &[u8], request: &[u8], decode: Option<Decode>) -> u32 {
        let stream = self.open(path, decode);
        self.streams.entry(stream).and_modify(|it| it.is_call = true);
        self.send(stream, request);
        push_frame(&mut self.output, DATA, END_STREAM, stream, &[]);
        stream
    }

    pub fn reset(&mut self, stream: u32) {
        self.streams.remove(&stream);
        push_frame(&mut self.output, RESET, 0, stream, &CANCEL);
    }

    pub fn open(&mut self, path: &[u8], decode: Option<Decode>) -> u32 {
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
        for (name, value) in &self.metadata {
            encode::literal_new(name.as_bytes(), value, &mut block);
        }
        self.calls += 1;
        push_frame(&mut self.output, HEADERS, END_HEADERS, stream, &block);
        self.streams.insert(stream, Stream { decode, ..Stream::default() });
        stream
    }

    /// Queues a message. It does not wait for window, so the caller bounds its messages in flight.
    pub fn send(&mut self, stream: u32, request: &[u8]) {
        let mut message = vec![0];
        message.extend_from_slice(&(request.len() as u32).to_be_bytes());
        message.extend_from_slice(request);
        for piece in message.chunks(FRAME_BYTES_MAX) {
            push_frame(&mut self.output, DATA, 0, stream, piece);
        }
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
                    if let Some(stream) = self.streams.get_mut(&id) {
                        stream.feed(payload, on_received);
                    }
                }
                (HEADERS, _) if flags & END_STREAM != 0 => {
                    if let Some(stream) = self.streams.remove(&id) {
                        let trailers = payload.escape_ascii();
                        assert!(stream.has_data, "a call was refused: {trailers}");
                        on_received(if stream.is_call {
                            Received::Response
                        } else {
                            Received::Canceled
                        });
                    }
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
        self.has_data = true;
        let Some(decode) = self.decode else { return };
        self.received.extend_from_slice(bytes);
        let mut unread = &self.received[..];
        while let Some(([_, size @ ..], rest)) = unread.split_first_chunk::<5>()
            && let Some((message, rest)) = rest.split_at_checked(u32::from_be_bytes(*size) as usize)
        {
            on_received(decode(message));
            unread = rest;
        }
        self.received.drain(..self.received.len() - unread.len());
    }
}

pub(crate) fn decode_list(response: &[u8]) -> Received {
    let header = fields(response, RESPONSE_HEADER).next().and_then(|header| header.bytes().ok());
    let revision = header.and_then(|header| fields(header, HEADER_REVISION).next()?.uint64().ok());
    let keys = fields(response, RANGE_KVS).count() as u64;
    Received::List { keys, revision: revision.expect("a response has a revision") }
}

/// Counts the values of a repeated field as listed keys.
pub(crate) fn decode_items<const FIELD: u32>(response: &[u8]) -> Received {
    Received::List { keys: fields(response, FIELD).count() as u64, revision: 0 }
}

pub(crate) fn decode_watch(response: &[u8]) -> Received {
    let has = |field| fields(response, field).next().is_some();
    match (has(WATCH_CREATED), has(WATCH_CANCELED)) {
        (true, true) => panic!("a watch was refused: {}", response.escape_ascii()),
        (true, false) => Received::Response,
        (false, true) => Received::Canceled,
        (false, false) => Received::Events(fields(response, WATCH_EVENTS).count() as u64),
    }
}

pub(crate) fn decode_renewal(response: &[u8]) -> Received {
    assert!(fields(response, RENEWAL_TTL).next().is_some(), "a lease has expired");
    Received::Response
}

pub(crate) fn decode_login(response: &[u8]) -> Received {
    let token = fields(response, LOGIN_TOKEN).next().and_then(|token| token.bytes().ok());
    Received::Token(token.expect("a login returns a token").to_vec())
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
const CANCEL: [u8; 4] = [0, 0, 0, 8];
const FRAME_BYTES_MAX: usize = 16 << 10;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];

/// A window so large that flow control never delays a response.
const WINDOW_STEP: [u8; 4] = [0x7f, 0, 0, 0];

/// Field numbers in etcd's responses.
const RESPONSE_HEADER: u32 = 1;
const HEADER_REVISION: u32 = 3;
const RANGE_KVS: u32 = 2;
const WATCH_CREATED: u32 = 3;
const WATCH_CANCELED: u32 = 4;
const WATCH_EVENTS: u32 = 11;
const RENEWAL_TTL: u32 = 3;
const LOGIN_TOKEN: u32 = 2;
