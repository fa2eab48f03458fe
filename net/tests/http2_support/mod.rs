//! Shared helpers for the HTTP/2 tests: a test application that records its callbacks, builders for
//! raw frames, and a parser for the server's output.
#![allow(dead_code)]

use std::collections::BTreeMap;
use std::io::Read;

use api::status::Code;
use flate2::Compression;
use flate2::bufread::GzEncoder;
use net::grpc::Metadata;
use net::http2::frame::{FrameHeader, HEADER_SIZE_BYTES, PREFACE, flag, kind, setting};
use net::http2::hpack::{Decoder, encode};
use net::http2::{
    Application, Connection, HttpRequest, InputBudget, InputPurpose, StreamId, Transmit, Work,
};

/// Responds to the first message at once with eight bytes and OK, before the client's END_STREAM.
pub const PUT: u32 = 1;
/// Reads the request as a size, and responds with a message of that size after END_STREAM. An odd
/// size is sent in pieces, obeying `congested`.
pub const RANGE: u32 = 2;
/// Reads each request as a count, and responds with that many small messages, obeying `congested`.
pub const WATCH: u32 = 3;
/// Does not respond; the test does.
pub const LATER: u32 = 4;
/// Responds to each message with its size and checksum, and with OK after END_STREAM.
pub const DIGEST: u32 = 5;

pub const PATHS: [(&str, u32); 5] = [
    ("/etcdserverpb.KV/Put", PUT),
    ("/etcdserverpb.KV/Range", RANGE),
    ("/etcdserverpb.Watch/Watch", WATCH),
    ("/etcdserverpb.KV/Txn", LATER),
    ("/etcdserverpb.KV/Digest", DIGEST),
];

#[derive(Default)]
pub struct Watch {
    pub due: u32,
    pub sent: u32,
    pub half_closed: bool,
}

/// The application of the tests.
pub struct Echo {
    /// Everything that happened, one line each.
    pub log: Vec<String>,
    pub watches: BTreeMap<StreamId, Watch>,
    pub range_sizes: BTreeMap<StreamId, usize>,
    /// Responses that are being sent in pieces: the total size and the bytes sent so far.
    pub pieces: BTreeMap<StreamId, (usize, usize)>,
    /// Streams of [`LATER`] that wait for the test.
    pub waiting: Vec<StreamId>,
    pub gone: usize,
    pub messages: usize,
    pub budget: InputBudget,
    /// The value that the `aborted` callback returns.
    pub work: Work,
    pub records: bool,
    pub stopped: usize,
    /// A message that inflates to at least this size interrupts `feed`.
    pub inflated_bytes_max: usize,
}

impl Default for Echo {
    fn default() -> Echo {
        Echo {
            log: Vec::new(),
            watches: BTreeMap::new(),
            range_sizes: BTreeMap::new(),
            pieces: BTreeMap::new(),
            waiting: Vec::new(),
            gone: 0,
            messages: 0,
            budget: InputBudget::new(64 << 20),
            work: Work::Cancelled,
            records: true,
            stopped: 0,
            inflated_bytes_max: usize::MAX,
        }
    }
}

pub fn digest(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

/// Returns the contents of a [`RANGE`] response.
pub fn blob(size_bytes: usize) -> Vec<u8> {
    (0..size_bytes).map(|place| (place / 7 + place) as u8).collect()
}

impl Echo {
    fn record(&mut self, line: impl FnOnce() -> String) {
        if self.records {
            self.log.push(line());
        }
    }

    fn continue_watch(&mut self, transmit: &mut Transmit, stream: StreamId) {
        let Some(watch) = self.watches.get_mut(&stream) else { return };
        while watch.sent < watch.due {
            if transmit.congested(stream) {
                self.stopped += 1;
                return;
            }
            watch.sent += 1;
            let number = watch.sent;
            transmit.send(stream, |out| out.extend_from_slice(&number.to_be_bytes()));
        }
        if watch.half_closed {
            self.watches.remove(&stream);
            transmit.finish(stream, Code::Ok, "");
        }
    }
}

impl Echo {
    fn continue_range(&mut self, transmit: &mut Transmit, stream: StreamId) {
        let Some((size_bytes, sent)) = self.pieces.get_mut(&stream) else { return };
        let bytes = blob(*size_bytes);
        while *sent < *size_bytes {
            if transmit.congested(stream) {
                self.stopped += 1;
                return;
            }
            let end = (*sent + PIECE_BYTES).min(*size_bytes);
            let piece = &bytes[*sent..end];
            assert!(transmit.continue_message(stream, |out| out.extend_from_slice(piece)));
            *sent = end;
        }
        self.pieces.remove(&stream);
        transmit.finish(stream, Code::Ok, "");
    }
}

/// The piece size of a response that is sent in pieces.
pub const PIECE_BYTES: usize = 20_000;

fn number(body: &[u8]) -> u32 {
    body.first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes))
}

impl Application for Echo {
    fn route(&mut self, path: &[u8]) -> u32 {
        PATHS.iter().find(|(known, _)| known.as_bytes() == path).map_or(0, |(_, method)| *method)
    }

    fn has_service(&mut self, service: &[u8]) -> bool {
        matches!(service, b"etcdserverpb.KV" | b"etcdserverpb.Watch")
    }

    fn open(&mut self, _: &mut Transmit, id: StreamId, method: u32, metadata: &Metadata<'_>) {
        self.record(|| {
            let token = String::from_utf8_lossy(metadata.token);
            let (leader, timeout) = (metadata.has_leader, metadata.timeout_us);
            let version = metadata.client_minor.map(|minor| format!(" 3.{minor}"));
            let version = version.unwrap_or_default();
            format!("open {} {method} {leader} {token} {timeout:?}{version}", id.0)
        });
        if method == WATCH {
            self.watches.insert(id, Watch::default());
        }
    }

    fn message(&mut self, transmit: &mut Transmit, id: StreamId, method: u32, body: &[u8]) {
        self.messages += 1;
        self.record(|| format!("message {} {} {:x}", id.0, body.len(), digest(body)));
        match method {
            PUT => {
                let response = digest(body);
                transmit.send_unary(id, |out| out.extend_from_slice(&response.to_be_bytes()));
            }
            RANGE => {
                self.range_sizes.insert(id, number(body) as usize);
            }
            WATCH => {
                self.watches.get_mut(&id).unwrap().due += number(body);
                self.continue_watch(transmit, id);
            }
            LATER => self.waiting.push(id),
            DIGEST => {
                let response = [(body.len() as u64).to_be_bytes(), digest(body).to_be_bytes()];
                transmit.send(id, |out| out.extend_from_slice(&response.concat()));
            }
            _ => unreachable!(),
        }
    }

    fn half_close(&mut self, transmit: &mut Transmit, id: StreamId, method: u32) {
        self.record(|| format!("half_close {}", id.0));
        match method {
            RANGE => {
                let size_bytes = self.range_sizes.remove(&id).unwrap_or(0);
                if size_bytes % 2 == 1 {
                    if transmit.begin_message(id, size_bytes) {
                        self.pieces.insert(id, (size_bytes, 0));
                        self.continue_range(transmit, id);
                    }
                    return;
                }
                transmit.send(id, |out| out.extend_from_slice(&blob(size_bytes)));
                transmit.finish(id, Code::Ok, "");
            }
            WATCH => {
                self.watches.get_mut(&id).unwrap().half_closed = true;
                self.continue_watch(transmit, id);
            }
            DIGEST => transmit.finish(id, Code::Ok, ""),
            _ => {}
        }
    }

    fn aborted(&mut self, id: StreamId, _: u32) -> Work {
        self.record(|| format!("gone {}", id.0));
        self.watches.remove(&id);
        self.range_sizes.remove(&id);
        self.pieces.remove(&id);
        self.gone += 1;
        self.work
    }

    fn writable(&mut self, transmit: &mut Transmit, id: StreamId, method: u32) {
        match method {
            RANGE => self.continue_range(transmit, id),
            WATCH => self.continue_watch(transmit, id),
            _ => unreachable!(),
        }
    }

    fn http_request(&mut self, transmit: &mut Transmit, id: StreamId, request: &HttpRequest<'_>) {
        let [verb, path] = [request.verb, request.path].map(String::from_utf8_lossy);
        self.record(|| format!("http {} {verb} {path}", id.0));
        match path.as_ref() {
            "/version" => transmit.respond(id, 200, "application/json", b"{\"etcdserver\":\"x\"}"),
            "/large" => transmit.respond(id, 200, "text/plain", &blob(300_000)),
            "/echo" => transmit.begin_body(id, 200, "text/plain"),
            _ => transmit.respond(id, 404, "text/plain", b"404 page not found\n"),
        }
    }

    fn http_body(&mut self, transmit: &mut Transmit, id: StreamId, piece: &[u8], ends: bool) {
        transmit.send_body(id, piece);
        if ends {
            transmit.end_body(id);
        }
    }

    fn reserve_input(&mut self, size_bytes: usize, purpose: InputPurpose) -> bool {
        self.budget.reserve(size_bytes, purpose)
    }

    fn release_input(&mut self, size_bytes: usize) {
        self.budget.release(size_bytes);
    }

    fn inflated(&mut self, size_bytes: usize) -> bool {
        self.inflated_bytes_max <= size_bytes
    }
}

/// A frame.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let stream = StreamId(stream);
    let header = FrameHeader { size_bytes: payload.len(), kind, flags, stream };
    [&header.encode()[..], payload].concat()
}

/// Settings with which responses wait only for the connection's window.
pub const OPEN_STREAMS: &[(u16, u32)] = &[(setting::INITIAL_WINDOW_SIZE, 1 << 30)];

/// Preface and SETTINGS.
pub fn hello(settings: &[(u16, u32)]) -> Vec<u8> {
    let mut payload = Vec::new();
    for (identifier, value) in settings {
        payload.extend(identifier.to_be_bytes());
        payload.extend(value.to_be_bytes());
    }
    [&PREFACE[..], &frame(kind::SETTINGS, 0, 0, &payload)].concat()
}

/// Encodes the header block of a call as literals, followed by the fields in `more`.
pub fn call_block(path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let fields = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "h")];
    let grpc = [("content-type", "application/grpc"), ("te", "trailers")];
    block(fields.iter().chain(&grpc).chain(more))
}

/// A header block of literals.
pub fn block<'a>(fields: impl IntoIterator<Item = &'a (&'a str, &'a str)>) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in fields {
        encode::literal_new(name.as_bytes(), value.as_bytes(), &mut block);
    }
    block
}

pub fn headers(stream: u32, block: &[u8]) -> Vec<u8> {
    frame(kind::HEADERS, flag::END_HEADERS, stream, block)
}

/// A gRPC message with its prefix.
pub fn message(body: &[u8]) -> Vec<u8> {
    [&[0][..], &(body.len() as u32).to_be_bytes(), body].concat()
}

/// A gzip-compressed gRPC message with its prefix.
pub fn gzip_message(body: &[u8]) -> Vec<u8> {
    let mut coded = Vec::new();
    GzEncoder::new(body, Compression::default()).read_to_end(&mut coded).unwrap();
    let mut message = message(&coded);
    message[0] = 1;
    message
}

/// Encodes a unary call as tonic does, with END_STREAM in a separate empty frame.
pub fn call(stream: u32, path: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = headers(stream, &call_block(path, &[]));
    let message = message(body);
    for piece in message.chunks(16_384) {
        bytes.extend(frame(kind::DATA, 0, stream, piece));
    }
    bytes.extend(frame(kind::DATA, flag::END_STREAM, stream, &[]));
    bytes
}

/// A frame that the server sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: Vec<u8>,
}

/// Splits the server's output into frames.
pub fn parse(mut bytes: &[u8]) -> Vec<Sent> {
    let mut frames = Vec::new();
    while let Some((header, behind)) = bytes.split_first_chunk::<HEADER_SIZE_BYTES>() {
        let header = FrameHeader::decode(header);
        let (payload, behind) = behind.split_at(header.size_bytes);
        let (kind, flags, stream) = (header.kind, header.flags, header.stream.0);
        frames.push(Sent { kind, flags, stream, payload: payload.to_vec() });
        bytes = behind;
    }
    assert!(bytes.is_empty(), "output is whole frames");
    frames
}

/// A server connection with its application, driven by raw bytes.
pub struct Server {
    pub connection: Connection,
    pub app: Echo,
    pub decoder: Decoder,
    pub sent: Vec<Sent>,
}

impl Server {
    pub fn new() -> Server {
        Server::with(net::http2::Limits::default())
    }

    pub fn with(limits: net::http2::Limits) -> Server {
        Server {
            connection: Connection::new(limits),
            app: Echo::default(),
            decoder: Decoder::new(4096, 1 << 30),
            sent: Vec::new(),
        }
    }

    /// Feeds `bytes` and takes the output.
    pub fn feed(&mut self, bytes: &[u8]) -> &mut Server {
        self.connection.feed(bytes, &mut self.app);
        self.take()
    }

    /// Feeds without taking the output.
    pub fn feed_only(&mut self, bytes: &[u8]) -> &mut Server {
        self.connection.feed(bytes, &mut self.app);
        self
    }

    /// Takes the output until there is none.
    pub fn take(&mut self) -> &mut Server {
        loop {
            let output = std::mem::take(self.connection.output());
            if output.is_empty() {
                return self;
            }
            self.sent.extend(parse(&output));
            self.connection.flushed(&mut self.app);
        }
    }

    pub fn tick(&mut self, now_ms: u64) -> &mut Server {
        self.connection.tick(now_ms, &mut self.app);
        self.take()
    }

    /// Code and text of the GOAWAY that ended the connection, if one did.
    pub fn goaway(&self) -> Option<(u32, String)> {
        let frame = self.sent.iter().rfind(|frame| frame.kind == kind::GOAWAY)?;
        let code = u32::from_be_bytes(frame.payload[4..8].try_into().unwrap());
        Some((code, String::from_utf8(frame.payload[8..].to_vec()).unwrap()))
    }

    /// Codes of the resets of a stream.
    pub fn resets(&self, stream: u32) -> Vec<u32> {
        let is_reset = |frame: &&Sent| frame.kind == kind::RST_STREAM && frame.stream == stream;
        let code = |frame: &Sent| u32::from_be_bytes(frame.payload[..4].try_into().unwrap());
        self.sent.iter().filter(is_reset).map(code).collect()
    }

    pub fn count(&self, kind: u8) -> usize {
        self.sent.iter().filter(|frame| frame.kind == kind).count()
    }

    /// Bytes of all DATA of a stream.
    pub fn data(&self, stream: u32) -> Vec<u8> {
        let is_data = |frame: &&Sent| frame.kind == kind::DATA && frame.stream == stream;
        self.sent.iter().filter(is_data).flat_map(|frame| frame.payload.clone()).collect()
    }

    /// Decodes all header fields sent so far, by stream. Call this only once, because decoding
    /// changes the HPACK table.
    pub fn fields(&mut self) -> BTreeMap<u32, Vec<(String, String)>> {
        let mut fields: BTreeMap<u32, Vec<(String, String)>> = BTreeMap::new();
        for frame in self.sent.iter().filter(|frame| frame.kind == kind::HEADERS) {
            let of_stream = fields.entry(frame.stream).or_default();
            let decoded = self.decoder.decode(&frame.payload, |name, value, _| {
                let [name, value] = [name, value].map(|text| String::from_utf8(text.to_vec()));
                of_stream.push((name.unwrap(), value.unwrap()));
            });
            decoded.unwrap();
        }
        fields
    }

    /// Returns the `:status`, `grpc-status` and `grpc-message` of a stream's response.
    pub fn status(&mut self, stream: u32) -> (String, String, String) {
        let fields = self.fields().remove(&stream).unwrap_or_default();
        let value = |name: &str| {
            let found = fields.iter().find(|(other, _)| other == name);
            found.map(|(_, value)| value.clone()).unwrap_or_default()
        };
        (value(":status"), value("grpc-status"), value("grpc-message"))
    }
}
