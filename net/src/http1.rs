//! A sans-IO HTTP/1.1 server connection, which serves the JSON gateway, health probes and other
//! plain HTTP requests.
//!
//! To drive it:
//! 1. While [`Http1::wants_input`], pass the bytes from the socket to [`Http1::feed`].
//! 2. Take requests with [`Http1::next_request`].
//! 3. Respond to each, now or later, with [`Http1::respond`] or in chunks. A request may ask for an
//!    [`Http1::upgrade`] to WebSocket instead.
//! 4. Write the bytes in [`Http1::output`]. Close the socket when the output is empty and
//!    [`Http1::is_finished`].
//!
//! Invariants:
//! - One request is in progress at a time, so responses are sent in request order.
//! - The request head is limited to 64 KiB, and the body to a configurable size.
//! - If the end of a request is ambiguous, the connection is closed.
//!
//! Source: RFC 9112; RFC 9110, section 10.1.1 (Expect).

mod cors;
mod websocket;

use std::fmt::Write as _;

pub use cors::Cors;
use websocket::{BETWEEN_MESSAGES, Payload, UpgradeRequest};

use crate::forwarded::ForwardedHosts;
use crate::grpc::metadata::{GATEWAY_TOKEN_FIELDS, KEYSPACE_FIELDS, KeyspaceField};
use crate::http2::HttpFields;

/// The protocol of a connection, as detected from its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// More bytes are needed to decide.
    NeedMore,
    /// The HTTP/2 preface.
    Http2,
    /// A request line of HTTP/1.
    Http1,
    /// Neither.
    Unknown,
}

/// Detects the protocol from the first bytes of a connection.
pub fn sniff(bytes: &[u8]) -> Protocol {
    let common = bytes.len().min(PREFACE.len());
    if bytes[..common] == PREFACE[..common] {
        return if common == PREFACE.len() { Protocol::Http2 } else { Protocol::NeedMore };
    }
    let verb = bytes.iter().take_while(|byte| byte.is_ascii_uppercase()).count();
    match bytes.get(verb) {
        Some(b' ') if 0 < verb && verb <= VERB_SIZE_BYTES_MAX => Protocol::Http1,
        None if verb <= VERB_SIZE_BYTES_MAX => Protocol::NeedMore,
        _ => Protocol::Unknown,
    }
}

/// A complete request, borrowed from the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// `GET`, `HEAD`, `POST` or another.
    pub verb: &'a str,
    /// The path, without the query; still percent-encoded.
    pub path: &'a str,
    /// The query string without the `?`; empty if there is none.
    pub query: &'a str,
    /// The host and port from an absolute URL, or else from `Host`; empty if there is neither.
    pub host: &'a str,
    /// The host names of keyspaces in its other headers.
    pub forwarded: &'a ForwardedHosts,
    /// The `Origin` field; empty when there is none.
    pub origin: &'a str,
    /// Whether it has `Sec-Fetch-Site`, which browsers send only to https URLs and to loopback.
    pub has_fetch_site: bool,
    /// The auth token from `authorization`, a gateway token header or the WebSocket subprotocol;
    /// empty if there is none.
    pub authorization: &'a str,
    /// The `grpc-timeout` field; empty when there is none.
    pub timeout: &'a str,
    /// As [`crate::grpc::Metadata::keyspace`].
    pub keyspace: Option<&'a [u8]>,
    /// The complete body.
    pub body: &'a [u8],
    /// Whether the connection stays open after the response.
    pub keep_alive: bool,
    /// Whether the client asks for an [`Http1::upgrade`]. The server may send an ordinary response
    /// instead.
    pub wants_websocket: bool,
}

/// A server connection.
#[derive(Debug, Default)]
pub struct Http1 {
    input: Vec<u8>,
    /// Bytes at the start of `input` that have been parsed.
    read_bytes: usize,
    /// Unparsed bytes of a large head that have been searched for its end without success.
    scanned_bytes: usize,
    output: Vec<u8>,
    stage: Stage,
    /// The status with which the connection was ended, until it is taken.
    refusal: Option<u16>,
    head: Head,
    body: Vec<u8>,
    /// When the first bytes of the incomplete request arrived.
    begun_ms: Option<u64>,
    /// Headers for the next response only.
    extra_headers: Vec<(&'static str, String)>,
    cors: Cors,
    /// The CORS headers for the current request.
    cors_fields: HttpFields,
    /// The bytes that the chunk in progress still lacks.
    chunk_left_bytes: usize,
    /// WebSocket: a part of a message has been sent.
    is_mid_message: bool,
    body_limit: Option<BodyLimit>,
    /// The connection has been upgraded to WebSocket.
    is_upgraded: bool,
}

/// A body size limit that replaces [`BODY_SIZE_BYTES_MAX`].
#[derive(Debug)]
pub struct BodyLimit {
    /// The largest body accepted.
    pub size_bytes_max: usize,
    /// The status and JSON body of the response to a larger request.
    pub refusal: (u16, Vec<u8>),
}

/// The state of the current request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// Waiting for the head.
    #[default]
    Head,
    /// Waiting for `left` more bytes of the body.
    Body { left: usize },
    /// Waiting for a chunk's size line.
    ChunkSize,
    /// Waiting for `left` more bytes of a chunk, then for its line ending.
    Chunk { left: usize },
    /// Reading the trailers after the last chunk, of which `size_bytes` have arrived.
    ChunkTrailers { size_bytes: usize },
    /// The request is complete, and the caller has not taken it yet.
    Complete,
    /// The caller has taken the request and has not responded yet.
    Taken,
    /// A chunked response is being sent.
    Responding,
    /// WebSocket: waiting for a frame, which may continue a fragmented message.
    Frame { is_continued: bool },
    /// WebSocket: waiting for the rest of a frame's payload.
    Payload(Payload),
    /// WebSocket: a message is complete, and the caller has not taken it yet.
    Message,
    /// No more input is read. The remaining output must still be written.
    Closed,
}

/// The parts of a request head that the server uses.
#[derive(Debug, Default)]
struct Head {
    verb: String,
    path: String,
    query: String,
    host: String,
    forwarded: ForwardedHosts,
    origin: String,
    has_fetch_site: bool,
    authorization: String,
    timeout: String,
    keyspace: KeyspaceField,
    keep_alive: bool,
    is_http_1_0: bool,
    offer: Option<UpgradeRequest>,
}

/// How the end of a body is marked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    Size(usize),
    Chunked,
}

/// The preface of HTTP/2 (RFC 9113 section 3.4).
const PREFACE: &[u8] = crate::http2::frame::PREFACE;
/// Longest method name that is detected as HTTP/1.
const VERB_SIZE_BYTES_MAX: usize = 16;
/// Size limit for a request head and for the trailers of a chunked body. Exceeding it gives status
/// 431.
pub const HEAD_SIZE_BYTES_MAX: usize = 64 << 10;
/// A head up to this size is parsed whenever input arrives. A larger one is parsed only once it is
/// complete, because each attempt starts from the beginning.
const HEAD_SIZE_BYTES_EAGER: usize = 4 << 10;
/// Limit on the number of request headers. Exceeding it gives status 431.
pub const HEAD_FIELDS_MAX: usize = 256;
/// Default size limit for a request body. Exceeding it gives status 413.
pub const BODY_SIZE_BYTES_MAX: usize = 2 << 20;
/// The end of a head whose lines end in CRLF.
const HEAD_END: &[u8] = b"\n\r\n";
/// Size limit for a chunk's size line.
const CHUNK_LINE_SIZE_BYTES_MAX: usize = 256;
/// Backpressure: reading stops once this much input is unparsed or this much output is unsent.
pub const AHEAD_SIZE_BYTES_MAX: usize = 64 << 10;
/// Time limit for receiving a whole request. Exceeding it closes the connection.
pub const REQUEST_MS_MAX: u64 = 30_000;

impl Http1 {
    /// Creates the state of a newly accepted connection.
    pub fn new() -> Http1 {
        Http1::default()
    }

    /// Creates a connection whose responses have CORS headers if `cors` allows the request's origin.
    pub fn with_cors(cors: Cors) -> Http1 {
        Http1 { cors, ..Http1::default() }
    }

    /// Leaves the CORS headers out of the response to the current request.
    pub fn omit_cors(&mut self) {
        self.cors_fields = HttpFields::default();
    }

    /// Replaces the default body size limit.
    pub fn set_body_limit(&mut self, bound: BodyLimit) {
        self.body_limit = Some(bound);
    }

    fn body_size_bytes_max(&self) -> usize {
        self.body_limit.as_ref().map_or(BODY_SIZE_BYTES_MAX, |bound| bound.size_bytes_max)
    }

    /// Takes received bytes, which may be split anywhere.
    pub fn feed(&mut self, bytes: &[u8]) {
        if self.stage != Stage::Closed {
            self.input.extend_from_slice(bytes);
            self.advance();
        }
    }

    /// Advances the time, which is monotonic with any origin. Call this at least once per second.
    pub fn tick(&mut self, now_ms: u64) {
        let is_receiving = !matches!(
            self.stage,
            Stage::Complete | Stage::Taken | Stage::Responding | Stage::Message
        );
        let has_started =
            !matches!(self.stage, Stage::Head | BETWEEN_MESSAGES) || !self.unread().is_empty();
        if !is_receiving || !has_started {
            self.begun_ms = None;
            return;
        }
        let begun_ms = *self.begun_ms.get_or_insert(now_ms);
        if self.stage != Stage::Closed && REQUEST_MS_MAX <= now_ms.saturating_sub(begun_ms) {
            self.refuse(408);
        }
    }

    /// Whether the last tick has found a request incomplete, which later ticks will time out.
    pub fn has_timer(&self) -> bool {
        self.begun_ms.is_some()
    }

    /// Returns the next request once it is complete and the previous response has ended.
    pub fn next_request(&mut self) -> Option<Request<'_>> {
        if self.stage != Stage::Complete {
            return None;
        }
        self.stage = Stage::Taken;
        Some(Request {
            verb: &self.head.verb,
            path: &self.head.path,
            query: &self.head.query,
            host: &self.head.host,
            forwarded: &self.head.forwarded,
            origin: &self.head.origin,
            has_fetch_site: self.head.has_fetch_site,
            authorization: &self.head.authorization,
            timeout: &self.head.timeout,
            keyspace: self.head.keyspace.get(),
            body: &self.body,
            keep_alive: self.head.keep_alive,
            wants_websocket: self.head.offer.is_some(),
        })
    }

    /// Sends a complete response to the current request.
    pub fn respond(&mut self, status: u16, content_type: &str, body: &[u8]) {
        if self.is_upgraded {
            self.send_text(body, true);
            return self.end_chunks();
        }
        if self.stage != Stage::Taken {
            assert!(self.stage == Stage::Closed, "a request was taken");
            return;
        }
        self.write_head(status, content_type, Framing::Size(body.len()));
        if self.head.verb != "HEAD" {
            self.output.extend_from_slice(body);
        }
        self.finish_request();
    }

    /// Starts a response of unknown size. [`Http1::send_piece`] sends its body.
    pub fn begin_chunks(&mut self, status: u16, content_type: &str) {
        if self.is_upgraded {
            return;
        }
        if self.stage != Stage::Taken {
            assert!(self.stage == Stage::Closed, "a request was taken");
            return;
        }
        // HTTP/1.0 has no chunked encoding, so closing the connection ends the body.
        self.head.keep_alive &= !self.head.is_http_1_0;
        self.write_head(status, content_type, Framing::Chunked);
        self.stage = Stage::Responding;
    }

    /// Starts a chunk that the following calls of [`Http1::send_piece`] must fill exactly.
    pub fn begin_chunk(&mut self, size_bytes: usize) {
        assert!(!self.is_upgraded && self.chunk_left_bytes == 0, "the previous chunk is complete");
        if !self.sends_body() {
            return;
        }
        self.chunk_left_bytes = size_bytes;
        if self.is_chunking() && 0 < size_bytes {
            self.output.extend_from_slice(format!("{size_bytes:x}\r\n").as_bytes());
        }
    }

    /// Sends a piece of a message: as a WebSocket fragment, as part of the chunk in progress, or
    /// else as a chunk of its own.
    pub fn send_piece(&mut self, bytes: &[u8], is_last: bool) {
        if self.is_upgraded {
            return self.send_text(bytes, is_last);
        }
        if !self.sends_body() || bytes.is_empty() {
            return;
        }
        if self.chunk_left_bytes == 0 {
            self.begin_chunk(bytes.len());
        }
        let left_bytes = self.chunk_left_bytes.checked_sub(bytes.len());
        self.chunk_left_bytes = left_bytes.expect("the pieces fit their chunk");
        assert!(!is_last || self.chunk_left_bytes == 0, "the pieces fill their chunk");
        self.output.extend_from_slice(bytes);
        if self.is_chunking() && self.chunk_left_bytes == 0 {
            self.output.extend_from_slice(b"\r\n");
        }
    }

    /// Whether a response is in progress whose body goes to the client.
    fn sends_body(&self) -> bool {
        self.stage == Stage::Responding && self.head.verb != "HEAD"
    }

    /// Whether a body is being sent in the chunked encoding.
    fn is_chunking(&self) -> bool {
        self.sends_body() && !self.head.is_http_1_0
    }

    /// Ends a chunked response.
    pub fn end_chunks(&mut self) {
        if self.is_upgraded {
            return self.close_socket(200);
        }
        if self.stage != Stage::Responding {
            return;
        }
        if self.is_chunking() {
            self.output.extend_from_slice(b"0\r\n\r\n");
        }
        self.finish_request();
    }

    /// Bytes to send; the caller takes them.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Bytes of output that the caller has not taken yet.
    pub fn unsent_bytes(&self) -> usize {
        self.output.len()
    }

    /// The memory that holds the output which the caller has not taken yet.
    pub fn output_capacity_bytes(&self) -> usize {
        self.output.capacity()
    }

    /// Whether a chunked response should pause until the output has been taken.
    pub fn is_congested(&self) -> bool {
        AHEAD_SIZE_BYTES_MAX <= self.output.len()
    }

    /// Whether to read from the transport.
    pub fn wants_input(&self) -> bool {
        self.stage != Stage::Closed
            && !self.is_congested()
            && self.unread().len() < AHEAD_SIZE_BYTES_MAX
    }

    /// Whether to write the remaining output and then close the connection.
    pub fn is_finished(&self) -> bool {
        self.stage == Stage::Closed
    }

    /// Returns the status, once, if the connection has ended with an error.
    pub fn take_refusal(&mut self) -> Option<u16> {
        self.refusal.take()
    }

    /// Closes the connection after the current request.
    pub fn drain(&mut self) {
        match self.stage {
            Stage::Taken | Stage::Complete | Stage::Responding => self.head.keep_alive = false,
            _ if self.is_upgraded => {}
            _ => self.stage = Stage::Closed,
        }
    }

    /// After a response, moves on to the next request or closes the connection.
    fn finish_request(&mut self) {
        self.body = Vec::new();
        self.stage = if self.head.keep_alive { Stage::Head } else { Stage::Closed };
        self.advance();
    }

    /// Parses input until the request is complete or more input is needed.
    fn advance(&mut self) {
        self.parse_input();
        // Drop the parsed input only once it is at least half of the buffer. That keeps the cost of
        // moving bytes linear, however small the pieces are.
        if self.input.len() <= 2 * self.read_bytes {
            self.input.drain(..self.read_bytes);
            self.read_bytes = 0;
        }
        if self.input.is_empty() && HEAD_SIZE_BYTES_EAGER < self.input.capacity() {
            self.input = Vec::new();
        }
    }

    /// The input that has not been parsed yet.
    fn unread(&self) -> &[u8] {
        &self.input[self.read_bytes..]
    }

    fn parse_input(&mut self) {
        loop {
            let before = (self.stage, self.read_bytes);
            let outcome = match self.stage {
                Stage::Head => self.read_head(),
                Stage::Body { left } => self.read_body(left),
                Stage::ChunkSize => self.read_chunk_size(),
                Stage::Chunk { left } => self.read_chunk(left),
                Stage::ChunkTrailers { size_bytes } => self.read_trailers(size_bytes),
                Stage::Frame { is_continued } => self.read_frame(is_continued),
                Stage::Payload(payload) => self.read_payload(payload),
                Stage::Complete
                | Stage::Taken
                | Stage::Responding
                | Stage::Message
                | Stage::Closed => {
                    return;
                }
            };
            if let Err(status) = outcome {
                return self.refuse(status);
            }
            if before == (self.stage, self.read_bytes) {
                return;
            }
        }
    }

    /// Bytes of buffered request data.
    pub fn held_size_bytes(&self) -> usize {
        self.unread().len() + self.body.len()
    }

    /// The memory of the last head and of the buffers, other than for request data and output.
    pub fn overhead_bytes(&self) -> usize {
        let Head { verb, path, query, host, origin, authorization, timeout, .. } = &self.head;
        let head = [verb, path, query, host, origin, authorization, timeout].map(String::capacity);
        head.iter().sum::<usize>() + self.input.capacity() - self.unread().len()
    }

    /// The keyspace field of the latest request, whose body may be incomplete.
    pub fn keyspace(&self) -> Option<&[u8]> {
        self.head.keyspace.get()
    }

    /// Takes the body of the current request, so that a long response does not keep it in memory.
    pub fn take_body(&mut self) -> Vec<u8> {
        assert!(self.stage == Stage::Taken, "a request was taken");
        std::mem::take(&mut self.body)
    }

    /// Responds with the error `status` and closes the connection.
    pub fn refuse(&mut self, status: u16) {
        self.refusal = Some(status);
        if self.is_upgraded {
            return self.close_socket(status);
        }
        if self.stage == Stage::Responding {
            // An error cannot be sent in the middle of a response.
            return self.stop_reading();
        }
        self.head.keep_alive = false;
        let (status, content_type, text) = match self.body_limit.take_if(|_| status == 413) {
            Some(BodyLimit { refusal: (status, json), .. }) => (status, "application/json", json),
            None => {
                let text = format!("{status} {}\n", reason(status));
                (status, "text/plain; charset=utf-8", text.into_bytes())
            }
        };
        self.write_head(status, content_type, Framing::Size(text.len()));
        self.output.extend_from_slice(&text);
        self.stop_reading();
    }

    fn stop_reading(&mut self) {
        self.input = Vec::new();
        self.read_bytes = 0;
        self.body = Vec::new();
        self.stage = Stage::Closed;
    }

    fn read_head(&mut self) -> Result<(), u16> {
        // Empty lines before a request are ignored (RFC 9112 section 2.2).
        let blank = self.unread().iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
        self.read_bytes += blank;
        if !self.may_have_head() {
            return Ok(());
        }
        let mut fields = [httparse::EMPTY_HEADER; HEAD_FIELDS_MAX];
        let mut request = httparse::Request::new(&mut fields);
        let unread = &self.input[self.read_bytes..];
        let seen = &unread[..unread.len().min(HEAD_SIZE_BYTES_MAX)];
        let parsed = request.parse(seen).map_err(|error| -> u16 {
            match error {
                httparse::Error::TooManyHeaders => 431,
                httparse::Error::Version => 505,
                _ => 400,
            }
        })?;
        let httparse::Status::Complete(size_bytes) = parsed else {
            return if unread.len() < HEAD_SIZE_BYTES_MAX { Ok(()) } else { Err(431) };
        };
        let origin = request.headers.iter().find(|field| field.name.eq_ignore_ascii_case("origin"));
        let origin = origin.map_or(&[][..], |field| field.value.trim_ascii());
        self.cors_fields = self.cors.fields_for(origin);
        self.head.origin.replace_range(.., &String::from_utf8_lossy(origin));
        self.head.has_fetch_site = !origin.is_empty()
            && request.headers.iter().any(|it| it.name.eq_ignore_ascii_case("sec-fetch-site"));
        let framing = self.head.fill(&request)?;
        let expects_continue = field_contains(request.headers, "expect", "100-continue");
        let body_size_bytes_max = self.body_size_bytes_max();
        self.read_bytes += size_bytes;
        self.body.clear();
        self.stage = match framing {
            Framing::Size(size_bytes) if body_size_bytes_max < size_bytes => return Err(413),
            Framing::Size(0) => Stage::Complete,
            Framing::Size(left) => Stage::Body { left },
            Framing::Chunked => Stage::ChunkSize,
        };
        if expects_continue && self.stage != Stage::Complete && self.unread().is_empty() {
            self.output.extend_from_slice(b"HTTP/1.1 100 Continue\r\n\r\n");
        }
        Ok(())
    }

    /// Whether the input may hold a complete head, so that parsing is worth trying.
    fn may_have_head(&mut self) -> bool {
        let unread = &self.input[self.read_bytes..];
        if unread.len() <= HEAD_SIZE_BYTES_EAGER || HEAD_SIZE_BYTES_MAX <= unread.len() {
            self.scanned_bytes = 0;
            return true;
        }
        // The end marker may start in the bytes that were already searched.
        let new = &unread[self.scanned_bytes.saturating_sub(HEAD_END.len() - 1)..];
        let has_end =
            new.windows(HEAD_END.len()).any(|bytes| bytes == HEAD_END || bytes[1..] == *b"\n\n");
        self.scanned_bytes = if has_end { 0 } else { unread.len() };
        has_end
    }

    fn read_body(&mut self, left: usize) -> Result<(), u16> {
        let left = left - self.read_into_body(left);
        self.stage = if left == 0 { Stage::Complete } else { Stage::Body { left } };
        Ok(())
    }

    /// Moves at most `left` bytes into the body; returns how many there were.
    fn read_into_body(&mut self, left: usize) -> usize {
        let count = left.min(self.unread().len());
        let end = self.read_bytes + count;
        self.body.extend_from_slice(&self.input[self.read_bytes..end]);
        self.read_bytes = end;
        count
    }

    fn read_chunk_size(&mut self) -> Result<(), u16> {
        let unread = self.unread();
        let seen = &unread[..unread.len().min(CHUNK_LINE_SIZE_BYTES_MAX)];
        let Ok(parsed) = httparse::parse_chunk_size(seen) else { return Err(400) };
        let httparse::Status::Complete((line_size_bytes, size_bytes)) = parsed else {
            return if seen.len() < CHUNK_LINE_SIZE_BYTES_MAX { Ok(()) } else { Err(400) };
        };
        let body_size_bytes = (self.body.len() as u64).saturating_add(size_bytes);
        if (self.body_size_bytes_max() as u64) < body_size_bytes {
            return Err(413);
        }
        self.read_bytes += line_size_bytes;
        self.stage = match size_bytes as usize {
            0 => Stage::ChunkTrailers { size_bytes: 0 },
            left => Stage::Chunk { left },
        };
        Ok(())
    }

    fn read_chunk(&mut self, left: usize) -> Result<(), u16> {
        let count = self.read_into_body(left);
        self.stage = Stage::Chunk { left: left - count };
        if count < left || self.unread().len() < 2 {
            return Ok(());
        }
        if !self.unread().starts_with(b"\r\n") {
            return Err(400);
        }
        self.read_bytes += 2;
        self.stage = Stage::ChunkSize;
        Ok(())
    }

    fn read_trailers(&mut self, size_bytes: usize) -> Result<(), u16> {
        let unread = self.unread();
        let size_bytes_left = HEAD_SIZE_BYTES_MAX - size_bytes;
        let seen = &unread[..unread.len().min(size_bytes_left)];
        let Some(end) = seen.iter().position(|&byte| byte == b'\n') else {
            return if seen.len() < size_bytes_left { Ok(()) } else { Err(431) };
        };
        let is_last = matches!(&seen[..end], b"" | b"\r");
        let line_size_bytes = end + 1;
        self.read_bytes += line_size_bytes;
        self.stage = match is_last {
            true => Stage::Complete,
            false => Stage::ChunkTrailers { size_bytes: size_bytes + line_size_bytes },
        };
        Ok(())
    }

    /// Adds a header to the next response.
    pub fn set_header(&mut self, name: &'static str, value: String) {
        self.extra_headers.push((name, value));
    }

    fn write_head(&mut self, status: u16, content_type: &str, framing: Framing) {
        let mut head = format!("HTTP/1.1 {status} {}\r\n", reason(status));
        let outcome = match framing {
            Framing::Size(size_bytes) => write!(head, "Content-Length: {size_bytes}\r\n"),
            Framing::Chunked if self.head.is_http_1_0 => Ok(()),
            Framing::Chunked => write!(head, "Transfer-Encoding: chunked\r\n"),
        };
        outcome.expect("writing to a String cannot fail");
        for (name, value) in std::mem::take(&mut self.cors_fields).iter() {
            write!(head, "{name}: {value}\r\n").expect("writing to a String cannot fail");
        }
        if !content_type.is_empty() {
            head.push_str("Content-Type: ");
            head.push_str(content_type);
            head.push_str("\r\n");
        }
        for (name, value) in self.extra_headers.drain(..) {
            write!(head, "{name}: {value}\r\n").expect("writing to a String cannot fail");
        }
        if !self.head.keep_alive {
            head.push_str("Connection: close\r\n");
        } else if self.head.is_http_1_0 {
            head.push_str("Connection: keep-alive\r\n");
        }
        head.push_str("\r\n");
        self.output.extend_from_slice(head.as_bytes());
    }
}

impl Head {
    /// Copies the needed parts of a parsed head and returns how the body is framed.
    fn fill(&mut self, request: &httparse::Request<'_, '_>) -> Result<Framing, u16> {
        let (verb, target) = (request.method.unwrap_or(""), request.path.unwrap_or(""));
        self.is_http_1_0 = request.version == Some(0);
        let (resource, query) = target.split_once('?').unwrap_or((target, ""));
        // Parse an absolute URL as a proxy does, so that both agree on the path.
        let (authority, path) = match resource.split_once("://") {
            Some((_, behind)) if !resource.starts_with('/') => {
                behind.find('/').map_or((behind, "/"), |slash| behind.split_at(slash))
            }
            _ => ("", resource),
        };
        let host_field = field(request.headers, "host")?;
        let host = match authority.rsplit('@').next() {
            None | Some("") => host_field.unwrap_or_default(),
            Some(host) => host,
        };
        let named = |name: &str| field(request.headers, name).map(Option::unwrap_or_default);
        let mut authorization = named("authorization")?;
        for name in GATEWAY_TOKEN_FIELDS.into_iter().rev() {
            authorization =
                Some(named(name)?).filter(|value| !value.is_empty()).unwrap_or(authorization);
        }
        self.offer = UpgradeRequest::of(request);
        let offered = self.offer.as_ref().and_then(|offer| offer.token.as_deref());
        for (text, value) in [
            (&mut self.verb, verb),
            (&mut self.path, path),
            (&mut self.query, query),
            (&mut self.host, host),
            (&mut self.authorization, offered.unwrap_or(authorization)),
            (&mut self.timeout, named("grpc-timeout")?),
        ] {
            text.clear();
            text.push_str(value);
        }
        self.keyspace.clear();
        self.forwarded.clear();
        if let Some(replaced) = host_field.filter(|field| *field != host) {
            self.forwarded.add(replaced.as_bytes());
        }
        for field in request.headers.iter() {
            if KEYSPACE_FIELDS.iter().any(|name| field.name.eq_ignore_ascii_case(name)) {
                self.keyspace.add(field.value.trim_ascii());
            } else if ForwardedHosts::is_field(field.name.as_bytes()) {
                self.forwarded.add(field.value);
            }
        }
        let has_option = |word| field_contains(request.headers, "connection", word);
        self.keep_alive =
            if self.is_http_1_0 { has_option("keep-alive") } else { !has_option("close") };
        if !self.is_http_1_0 && host_field.is_none() {
            return Err(400);
        }
        match (field(request.headers, "transfer-encoding")?, content_length(request.headers)?) {
            // Accepting both framings at once would allow request smuggling.
            (Some(_), Some(_)) => Err(400),
            (Some(coding), None) if coding.eq_ignore_ascii_case("chunked") => Ok(Framing::Chunked),
            (Some(_), None) => Err(501),
            (None, size_bytes) => Ok(Framing::Size(size_bytes.unwrap_or(0))),
        }
    }
}

/// Returns the value of a header that may appear at most once, or `None` if it is absent.
fn field<'a>(fields: &[httparse::Header<'a>], name: &str) -> Result<Option<&'a str>, u16> {
    let mut found = fields.iter().filter(|field| field.name.eq_ignore_ascii_case(name));
    let Some(first) = found.next() else { return Ok(None) };
    if found.next().is_some() {
        return Err(400);
    }
    let value = std::str::from_utf8(first.value).map_err(|_| 400_u16)?;
    Ok(Some(value.trim()))
}

/// Whether a comma-separated header contains `word`. Repeated headers form one list (RFC 9110,
/// section 5.3).
fn field_contains(fields: &[httparse::Header<'_>], name: &str, word: &str) -> bool {
    let lines = fields.iter().filter(|field| field.name.eq_ignore_ascii_case(name));
    let mut options = lines.flat_map(|line| line.value.split(|byte| *byte == b','));
    options.any(|option| option.trim_ascii().eq_ignore_ascii_case(word.as_bytes()))
}

fn content_length(fields: &[httparse::Header<'_>]) -> Result<Option<usize>, u16> {
    let Some(value) = field(fields, "content-length")? else { return Ok(None) };
    if value.is_empty() || !value.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(400);
    }
    value.parse().map(Some).map_err(|_| 413)
}

fn reason(status: u16) -> &'static str {
    match status {
        200 => "OK",
        204 => "No Content",
        302 => "Found",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        408 => "Request Timeout",
        409 => "Conflict",
        412 => "Precondition Failed",
        413 => "Request Entity Too Large",
        415 => "Unsupported Media Type",
        421 => "Misdirected Request",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        499 => "Client Closed Request",
        500 => "Internal Server Error",
        501 => "Not Implemented",
        503 => "Service Unavailable",
        504 => "Gateway Timeout",
        505 => "HTTP Version Not Supported",
        _ => "Status",
    }
}

#[cfg(test)]
#[path = "http1_test.rs"]
mod tests;
