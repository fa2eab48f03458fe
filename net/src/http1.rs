//! A sans-IO HTTP/1.1 server for what curl, probes and the JSON gateway ask on the client port.
//!
//! How to drive one: `feed` what the socket gave while [`Http1::wants_input`]; take requests with
//! [`Http1::next_request`] until there is none; answer each, at once or later, with
//! [`Http1::respond`] or in chunks; write what is in [`Http1::output`]; close when
//! [`Http1::is_finished`] and that is empty. A request may ask for [`Http1::upgrade`] to WebSocket.
//!
//! Invariants: one request is open at a time, so that answers leave in the order of their
//! requests; a head has at most 64 KiB, a body has its bound, and what cannot be told apart from
//! the next request ends the connection.
//! Source: RFC 9112 (syntax, framing), RFC 9110 section 10.1.1 (Expect).

mod websocket;

use std::fmt::Write as _;

use websocket::{BETWEEN_MESSAGES, Payload, UpgradeRequest};

use crate::grpc::metadata::GATEWAY_TOKEN_FIELDS;

/// What the first bytes of a connection are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Too few bytes to tell.
    NeedMore,
    /// The HTTP/2 preface.
    Http2,
    /// A request line of HTTP/1.
    Http1,
    /// Neither.
    Unknown,
}

/// Tells the protocol by the first bytes of a connection.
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

/// A request, borrowed from the connection until it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request<'a> {
    /// `GET`, `HEAD`, `POST` or another.
    pub verb: &'a str,
    /// The path, without the query; still percent-encoded.
    pub path: &'a str,
    /// What follows the question mark; empty when nothing does.
    pub query: &'a str,
    /// The `authorization` field, or what a gateway takes for it; empty when there is none.
    pub authorization: &'a str,
    /// The `grpc-timeout` field; empty when there is none.
    pub timeout: &'a str,
    /// The body in full.
    pub body: &'a [u8],
    /// Whether the connection goes on after the answer.
    pub keep_alive: bool,
    /// Whether it asks for [`Http1::upgrade`]; it may be answered as any other all the same.
    pub wants_websocket: bool,
}

/// A server connection.
#[derive(Debug, Default)]
pub struct Http1 {
    input: Vec<u8>,
    /// Bytes at the front of `input` that were read.
    read_bytes: usize,
    /// Bytes behind them in which a large head has no end.
    scanned_bytes: usize,
    output: Vec<u8>,
    stage: Stage,
    head: Head,
    body: Vec<u8>,
    now_ms: u64,
    /// When the request that is coming in began to.
    begun_ms: Option<u64>,
    /// Goes into the next answer's head.
    extra_headers: Vec<(&'static str, String)>,
    /// Of every answer.
    fields: HttpFields,
    body_limit: Option<BodyLimit>,
    /// It speaks WebSocket.
    is_upgraded: bool,
}

/// Another bound of bodies than [`BODY_SIZE_BYTES_MAX`].
#[derive(Debug)]
pub struct BodyLimit {
    /// The largest body.
    pub size_bytes_max: usize,
    /// Status and JSON that answer a larger one.
    pub refusal: (u16, Vec<u8>),
}

/// Header fields, by name and value.
pub type HttpFields = &'static [(&'static str, &'static str)];

/// Where the connection is in its current request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The head is awaited.
    #[default]
    Head,
    /// So many bytes of the body are awaited.
    Body { left: usize },
    /// A chunk's size line is awaited.
    ChunkSize,
    /// So many bytes of a chunk are awaited, then its line end.
    Chunk { left: usize },
    /// Fields behind the last chunk, up to an empty line; so many bytes of them came.
    ChunkTrailers { size_bytes: usize },
    /// The request is whole and waits to be taken.
    Complete,
    /// It was taken and waits for its answer.
    Taken,
    /// Its answer is being sent in chunks.
    Responding,
    /// Of WebSocket: a frame is awaited, maybe one that goes on with a message.
    Frame { is_continued: bool },
    /// The rest of one is.
    Payload(Payload),
    /// A message is whole and waits to be taken.
    Message,
    /// Nothing more is read; what is left in the output is to be written.
    Closed,
}

/// What is kept of a request's head.
#[derive(Debug, Default)]
struct Head {
    verb: String,
    path: String,
    query: String,
    authorization: String,
    timeout: String,
    keep_alive: bool,
    is_http_1_0: bool,
    offer: Option<UpgradeRequest>,
}

/// How a request's body ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    Size(usize),
    Chunked,
}

/// The preface of HTTP/2 (RFC 9113 section 3.4).
const PREFACE: &[u8] = crate::http2::frame::PREFACE;
/// Longest method token that is taken for HTTP/1.
const VERB_SIZE_BYTES_MAX: usize = 16;
/// Largest request head, and largest trailers of a chunked body. Over it: 431.
pub const HEAD_SIZE_BYTES_MAX: usize = 64 << 10;
/// So much of a head is parsed as it comes; a larger one when it is whole, since each try begins anew.
const HEAD_SIZE_BYTES_EAGER: usize = 4 << 10;
/// Header fields of a request. Over it: 431.
pub const HEAD_FIELDS_MAX: usize = 256;
/// Largest request body where no other bound is set. Over it: 413.
pub const BODY_SIZE_BYTES_MAX: usize = 2 << 20;
/// What a head ends with, if its lines end as they should.
const HEAD_END: &[u8] = b"\n\r\n";
/// Longest line with the size of a chunk.
const CHUNK_LINE_SIZE_BYTES_MAX: usize = 256;
/// Bytes taken ahead of what is answered, and unsent output, above which no more is read.
pub const AHEAD_SIZE_BYTES_MAX: usize = 64 << 10;
/// A request begun must be whole by then. Over it: the connection closes.
pub const REQUEST_MS_MAX: u64 = 30_000;

impl Http1 {
    /// A connection just accepted.
    pub fn new() -> Http1 {
        Http1::default()
    }

    /// The same, with these fields in the head of every answer.
    pub fn with_fields(fields: HttpFields) -> Http1 {
        Http1 { fields, ..Http1::default() }
    }

    /// Sets another bound of bodies.
    pub fn set_body_limit(&mut self, bound: BodyLimit) {
        self.body_limit = Some(bound);
    }

    fn body_size_bytes_max(&self) -> usize {
        self.body_limit.as_ref().map_or(BODY_SIZE_BYTES_MAX, |bound| bound.size_bytes_max)
    }

    /// Takes bytes as they came from the transport, cut anywhere.
    pub fn feed(&mut self, bytes: &[u8]) {
        if self.stage != Stage::Closed {
            self.input.extend_from_slice(bytes);
            self.advance();
        }
    }

    /// Hands in the time (monotonic, any origin), at least each second.
    pub fn tick(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        let is_coming = !matches!(
            self.stage,
            Stage::Complete | Stage::Taken | Stage::Responding | Stage::Message
        );
        let is_begun =
            !matches!(self.stage, Stage::Head | BETWEEN_MESSAGES) || !self.unread().is_empty();
        if !is_coming || !is_begun {
            self.begun_ms = None;
            return;
        }
        let begun_ms = *self.begun_ms.get_or_insert(now_ms);
        if self.stage != Stage::Closed && REQUEST_MS_MAX <= now_ms.saturating_sub(begun_ms) {
            self.refuse(408);
        }
    }

    /// The next request, when it is whole and the one before it is answered.
    pub fn next_request(&mut self) -> Option<Request<'_>> {
        if self.stage != Stage::Complete {
            return None;
        }
        self.stage = Stage::Taken;
        Some(Request {
            verb: &self.head.verb,
            path: &self.head.path,
            query: &self.head.query,
            authorization: &self.head.authorization,
            timeout: &self.head.timeout,
            body: &self.body,
            keep_alive: self.head.keep_alive,
            wants_websocket: self.head.offer.is_some(),
        })
    }

    /// Answers the request taken last, in full.
    pub fn respond(&mut self, status: u16, content_type: &str, body: &[u8]) {
        if self.is_upgraded {
            self.send_text(body);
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

    /// Begins an answer whose size is not known; [`Http1::send_chunk`] goes on with it.
    pub fn begin_chunks(&mut self, status: u16, content_type: &str) {
        if self.is_upgraded {
            return;
        }
        if self.stage != Stage::Taken {
            assert!(self.stage == Stage::Closed, "a request was taken");
            return;
        }
        // HTTP/1.0 has no chunks: there the end of the connection ends the body.
        self.head.keep_alive &= !self.head.is_http_1_0;
        self.write_head(status, content_type, Framing::Chunked);
        self.stage = Stage::Responding;
    }

    /// A piece of the body; an empty one is nothing.
    pub fn send_chunk(&mut self, bytes: &[u8]) {
        if self.is_upgraded {
            return self.send_text(bytes);
        }
        if self.stage != Stage::Responding || bytes.is_empty() || self.head.verb == "HEAD" {
            return;
        }
        if self.head.is_http_1_0 {
            return self.output.extend_from_slice(bytes);
        }
        self.output.extend_from_slice(format!("{:x}\r\n", bytes.len()).as_bytes());
        self.output.extend_from_slice(bytes);
        self.output.extend_from_slice(b"\r\n");
    }

    /// The end of an answer in chunks.
    pub fn end_chunks(&mut self) {
        if self.is_upgraded {
            return self.close_socket(200);
        }
        if self.stage != Stage::Responding {
            return;
        }
        if !self.head.is_http_1_0 && self.head.verb != "HEAD" {
            self.output.extend_from_slice(b"0\r\n\r\n");
        }
        self.finish_request();
    }

    /// Bytes to send; the caller takes them.
    pub fn output(&mut self) -> &mut Vec<u8> {
        &mut self.output
    }

    /// Bytes of answers that were not taken yet.
    pub fn unsent_bytes(&self) -> usize {
        self.output.len()
    }

    /// Whether an answer in chunks should pause until output was taken.
    pub fn is_congested(&self) -> bool {
        AHEAD_SIZE_BYTES_MAX <= self.output.len()
    }

    /// Whether to read from the transport.
    pub fn wants_input(&self) -> bool {
        self.stage != Stage::Closed
            && !self.is_congested()
            && self.unread().len() < AHEAD_SIZE_BYTES_MAX
    }

    /// Write what is left, then close.
    pub fn is_finished(&self) -> bool {
        self.stage == Stage::Closed
    }

    /// No further requests than the one that is open.
    pub fn drain(&mut self) {
        match self.stage {
            Stage::Taken | Stage::Complete | Stage::Responding => self.head.keep_alive = false,
            _ if self.is_upgraded => {}
            _ => self.stage = Stage::Closed,
        }
    }

    /// The open request is answered: on with the next, or the end.
    fn finish_request(&mut self) {
        self.body.clear();
        if AHEAD_SIZE_BYTES_MAX < self.body.capacity() {
            self.body = Vec::new();
        }
        self.stage = if self.head.keep_alive { Stage::Head } else { Stage::Closed };
        self.advance();
    }

    /// Reads on until the request is whole or more input is needed.
    fn advance(&mut self) {
        self.parse_input();
        // What was read is cut off only when it outweighs the rest: each byte moves once at most,
        // however many small pieces the input has.
        if self.input.len() <= 2 * self.read_bytes {
            self.input.drain(..self.read_bytes);
            self.read_bytes = 0;
        }
    }

    /// What came and was not read.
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

    /// Bytes of requests that are held.
    pub fn held_size_bytes(&self) -> usize {
        self.unread().len() + self.body.len()
    }

    /// Ends the connection with an error of the request.
    pub fn refuse(&mut self, status: u16) {
        if self.is_upgraded {
            return self.close_socket(status);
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

    /// Whether it is worth a try to parse a head.
    fn may_have_head(&mut self) -> bool {
        let unread = &self.input[self.read_bytes..];
        if unread.len() <= HEAD_SIZE_BYTES_EAGER || HEAD_SIZE_BYTES_MAX <= unread.len() {
            self.scanned_bytes = 0;
            return true;
        }
        // The end may have begun before what is new.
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

    /// A header more for the next answer.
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
        outcome.expect("a string takes everything");
        for (name, value) in self.fields {
            write!(head, "{name}: {value}\r\n").expect("a string takes everything");
        }
        if !content_type.is_empty() {
            head.push_str("Content-Type: ");
            head.push_str(content_type);
            head.push_str("\r\n");
        }
        for (name, value) in self.extra_headers.drain(..) {
            write!(head, "{name}: {value}\r\n").expect("a string takes everything");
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
    /// Takes over what is needed of a request's head; returns how its body ends.
    fn fill(&mut self, request: &httparse::Request<'_, '_>) -> Result<Framing, u16> {
        let (verb, target) = (request.method.unwrap_or(""), request.path.unwrap_or(""));
        self.is_http_1_0 = request.version == Some(0);
        let (place, query) = target.split_once('?').unwrap_or((target, ""));
        // One with the server's name in front: what a proxy took for the path must be it here too.
        let path = match place.split_once("://") {
            Some((_, behind)) if !place.starts_with('/') => {
                behind.find('/').map_or("/", |slash| &behind[slash..])
            }
            _ => place,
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
            (&mut self.authorization, offered.unwrap_or(authorization)),
            (&mut self.timeout, named("grpc-timeout")?),
        ] {
            text.clear();
            text.push_str(value);
        }
        let says = |word| field_contains(request.headers, "connection", word);
        self.keep_alive = if self.is_http_1_0 { says("keep-alive") } else { !says("close") };
        if !self.is_http_1_0 && field(request.headers, "host")?.is_none() {
            return Err(400);
        }
        match (field(request.headers, "transfer-encoding")?, content_length(request.headers)?) {
            // Two ways to frame one body are how requests are smuggled.
            (Some(_), Some(_)) => Err(400),
            (Some(coding), None) if coding.eq_ignore_ascii_case("chunked") => Ok(Framing::Chunked),
            (Some(_), None) => Err(501),
            (None, size_bytes) => Ok(Framing::Size(size_bytes.unwrap_or(0))),
        }
    }
}

/// The value of a field that may stand once; None without it.
fn field<'a>(fields: &[httparse::Header<'a>], name: &str) -> Result<Option<&'a str>, u16> {
    let mut found = fields.iter().filter(|field| field.name.eq_ignore_ascii_case(name));
    let Some(first) = found.next() else { return Ok(None) };
    if found.next().is_some() {
        return Err(400);
    }
    let value = std::str::from_utf8(first.value).map_err(|_| 400_u16)?;
    Ok(Some(value.trim()))
}

/// Whether a field that is a list has `word` in it. Its lines are one list (RFC 9110 section 5.3).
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
