//! A sans-IO HTTP/2 client for gRPC calls. Each stream carries a value of the caller's type `T`.
//!
//! Invariants:
//! - The client stays within the server's windows, frame size and stream limit. Data that does not
//!   fit waits in its stream.
//! - The client consumes all input at once, so it renews its own windows as data arrives.
//! - Every header block is decoded, even for a canceled stream, to keep HPACK's table in step.
//! - Each stream's `T` is handed back exactly once.
//!
//! Source: RFC 9113.

use std::collections::VecDeque;

use net::grpc::status::{INTERNAL, UNAVAILABLE};
use net::http2::StreamId;
use net::http2::frame::{self, ErrorCode, FrameHeader, HEADER_SIZE_BYTES, flag, kind, setting};

use super::headers::{RequestHeaders, ResponseHeaders, no_status};
use crate::client::calls::IdMap;
use crate::client::error::{CallError, printable};
use crate::client::records::Records;

/// The protocol's default frame size. etcd's client accepts no more, so neither does this one.
const FRAME_SIZE_BYTES: usize = 16_384;
const DEFAULT_WINDOW_BYTES: i64 = 65_535;
/// The largest stream window to which etcd's client grows.
const STREAM_WINDOW_BYTES: i64 = 16 << 20;
const CONNECTION_WINDOW_BYTES: i64 = 1 << 30;
const WINDOW_BYTES_MAX: i64 = 0x7fff_ffff;
const STREAM_ID_MAX: u32 = 0x7fff_ffff;
const HEADER_BLOCK_SIZE_BYTES_MAX: usize = 1 << 20;
/// The most open streams, if the server allows more.
const STREAMS_MAX: usize = 1 << 20;
/// The error code of RST_STREAM for a stream that is no longer wanted.
const CANCEL: u32 = 8;

/// Receives what arrives on streams.
pub(super) trait Receiver<T> {
    /// The next bytes of a response. An error cancels the stream.
    fn on_data(&mut self, stream: &mut T, bytes: &[u8]) -> Result<(), CallError>;

    /// The stream has ended.
    fn on_end(&mut self, stream: T, outcome: Result<(), CallError>);
}

struct Stream<T> {
    state: T,
    send_window: i64,
    /// Bytes received since the last WINDOW_UPDATE.
    received_bytes: i64,
    /// Request data that waits for a window.
    unsent: VecDeque<u8>,
    /// Whether the request ends with the last byte of `unsent`.
    is_request_complete: bool,
}

pub(super) struct Http2<T> {
    pub headers: RequestHeaders,
    response_headers: ResponseHeaders,
    output: Vec<u8>,
    frames: Records,
    streams: IdMap<Stream<T>>,
    /// The streams with unsent data, oldest first.
    blocked: VecDeque<u64>,
    next_id: u32,
    send_window: i64,
    received_bytes: i64,
    /// The server's SETTINGS_INITIAL_WINDOW_SIZE.
    initial_window: i64,
    /// The server's stream limit; `None` until its first SETTINGS frame.
    streams_max: Option<usize>,
    /// A HEADERS frame and its block so far, while CONTINUATION frames are due.
    continued: Option<(FrameHeader, Vec<u8>)>,
    refusal: Option<String>,
}

fn stream_id(id: u64) -> StreamId {
    StreamId(id as u32)
}

impl<T> Http2<T> {
    pub fn new(headers: RequestHeaders) -> Http2<T> {
        let mut output = frame::PREFACE.to_vec();
        let window = (setting::INITIAL_WINDOW_SIZE, STREAM_WINDOW_BYTES as u32);
        frame::write_settings(&[(setting::ENABLE_PUSH, 0), window], &mut output);
        let increment = CONNECTION_WINDOW_BYTES - DEFAULT_WINDOW_BYTES;
        frame::write_window_update(StreamId(0), increment, &mut output);
        Http2 {
            headers,
            response_headers: ResponseHeaders::new(),
            output,
            frames: Records::default(),
            streams: IdMap::default(),
            blocked: VecDeque::new(),
            next_id: 1,
            send_window: DEFAULT_WINDOW_BYTES,
            received_bytes: 0,
            initial_window: DEFAULT_WINDOW_BYTES,
            streams_max: None,
            continued: None,
            refusal: None,
        }
    }

    pub fn is_open(&self) -> bool {
        self.streams_max.is_some()
    }

    /// Why no stream may be opened any more.
    pub fn refusal(&self) -> Option<&str> {
        self.refusal.as_deref()
    }

    /// How many more streams may be open.
    pub fn capacity(&self) -> usize {
        self.streams_max.unwrap_or(0).saturating_sub(self.streams.len())
    }

    pub fn take_output(&mut self, empty: Vec<u8>) -> Vec<u8> {
        std::mem::replace(&mut self.output, empty)
    }

    pub fn state(&mut self, id: u64) -> Option<&mut T> {
        self.streams.get_mut(&id).map(|stream| &mut stream.state)
    }

    /// Opens a stream and returns its ID. The caller has checked `capacity` and `refusal`.
    pub fn open(&mut self, path: &str, state: T) -> u64 {
        let stream = StreamId(self.next_id);
        self.next_id += 2;
        if STREAM_ID_MAX < self.next_id {
            self.refusal = Some("the connection has used all its stream IDs".to_owned());
        }
        let start = self.begin_frame();
        self.headers.write(path, &mut self.output);
        if self.output.len() - start - HEADER_SIZE_BYTES <= FRAME_SIZE_BYTES {
            self.end_frame(start, kind::HEADERS, flag::END_HEADERS, stream);
        } else {
            let whole = self.output.split_off(start);
            let pieces = whole[HEADER_SIZE_BYTES..].chunks(FRAME_SIZE_BYTES);
            let last = pieces.len() - 1;
            for (number, piece) in pieces.enumerate() {
                let kind = if number == 0 { kind::HEADERS } else { kind::CONTINUATION };
                let flags = if number == last { flag::END_HEADERS } else { 0 };
                frame::write(kind, flags, stream, piece, &mut self.output);
            }
        }
        let opened = Stream {
            state,
            send_window: self.initial_window,
            received_bytes: 0,
            unsent: VecDeque::new(),
            is_request_complete: false,
        };
        self.streams.insert(stream.0.into(), opened);
        stream.0.into()
    }

    /// Sends the bytes that `write` appends, on an open stream. `is_last` ends the request.
    #[inline]
    pub fn send(&mut self, id: u64, is_last: bool, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.begin_frame();
        write(&mut self.output);
        self.frame_data(id, is_last, start);
    }

    /// Frames the data behind the header reserved at `start`, in place if one frame may carry it.
    fn frame_data(&mut self, id: u64, is_last: bool, start: usize) {
        let stream = self.streams.get_mut(&id).expect("the caller sends on an open stream");
        stream.is_request_complete = is_last;
        let data = &self.output[start + HEADER_SIZE_BYTES..];
        let size = data.len() as i64;
        let allowed = stream.send_window.min(self.send_window).min(FRAME_SIZE_BYTES as i64);
        if size <= allowed.max(0) && stream.unsent.is_empty() {
            stream.send_window -= size;
            self.send_window -= size;
            let flags = if is_last { flag::END_STREAM } else { 0 };
            return self.end_frame(start, kind::DATA, flags, stream_id(id));
        }
        let was_blocked = !stream.unsent.is_empty();
        stream.unsent.extend(data);
        self.output.truncate(start);
        if !was_blocked && !stream.flush(id, &mut self.send_window, &mut self.output) {
            self.blocked.push_back(id);
        }
    }

    /// Cancels a stream and returns its value, unless it has ended.
    pub fn cancel(&mut self, id: u64) -> Option<T> {
        let stream = self.streams.remove(&id)?;
        frame::write(kind::RST_STREAM, 0, stream_id(id), &CANCEL.to_be_bytes(), &mut self.output);
        Some(stream.state)
    }

    /// Forgets every stream, and returns their values.
    pub fn take_streams(&mut self) -> impl Iterator<Item = T> {
        self.streams.drain().map(|(_, stream)| stream.state)
    }

    fn begin_frame(&mut self) -> usize {
        self.output.extend_from_slice(&[0; HEADER_SIZE_BYTES]);
        self.output.len() - HEADER_SIZE_BYTES
    }

    fn end_frame(&mut self, start: usize, kind: u8, flags: u8, stream: StreamId) {
        let size_bytes = self.output.len() - start - HEADER_SIZE_BYTES;
        let header = FrameHeader { size_bytes, kind, flags, stream };
        self.output[start..][..HEADER_SIZE_BYTES].copy_from_slice(&header.encode());
    }

    /// Processes received bytes. After an error the connection is unusable.
    pub fn feed(&mut self, bytes: &[u8], to: &mut impl Receiver<T>) -> Result<(), CallError> {
        let mut frames = std::mem::take(&mut self.frames);
        frames.feed(bytes, frame_size, |frame| {
            let (header, payload) = frame.split_first_chunk().expect("a frame has a header");
            self.on_frame(FrameHeader::decode(header), payload, to)
        })?;
        self.frames = frames;
        self.flush_blocked();
        Ok(())
    }

    fn flush_blocked(&mut self) {
        let mut slot = 0;
        while let Some(&id) = self.blocked.get(slot).filter(|_| 0 < self.send_window) {
            let stream = self.streams.get_mut(&id);
            if stream.is_none_or(|stream| stream.flush(id, &mut self.send_window, &mut self.output))
            {
                self.blocked.remove(slot);
            } else {
                slot += 1;
            }
        }
    }

    fn on_frame(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        to: &mut impl Receiver<T>,
    ) -> Result<(), CallError> {
        if !self.is_open() && !matches!(header.kind, kind::SETTINGS | kind::GOAWAY) {
            return Err(CallError::Malformed("the first frame is not SETTINGS"));
        }
        if self.continued.is_some() != (header.kind == kind::CONTINUATION) {
            return Err(CallError::Malformed("a misplaced or missing CONTINUATION frame"));
        }
        let id = u64::from(header.stream.0);
        match header.kind {
            kind::DATA => self.on_data(header, content(header, payload)?, to),
            kind::HEADERS if header.has(flag::END_HEADERS) => {
                self.on_header_block(header, content(header, payload)?, to)?;
            }
            kind::HEADERS => self.continued = Some((header, content(header, payload)?.to_vec())),
            kind::CONTINUATION => self.on_continuation(header, payload, to)?,
            kind::RST_STREAM => {
                let code = word(payload, 0)?;
                if let Some(stream) = self.streams.remove(&id) {
                    let is_refused = code == ErrorCode::RefusedStream as u32;
                    let status = if is_refused { UNAVAILABLE } else { INTERNAL };
                    let message = format!("the server reset the stream with HTTP/2 error {code}");
                    to.on_end(stream.state, Err(CallError::status(status, &message)));
                }
            }
            kind::SETTINGS if !header.has(flag::ACK) => self.on_settings(payload)?,
            kind::PING if !header.has(flag::ACK) => {
                frame::write(kind::PING, flag::ACK, StreamId(0), payload, &mut self.output);
            }
            kind::GOAWAY => self.on_goaway(payload, to)?,
            kind::WINDOW_UPDATE => {
                let window = match self.streams.get_mut(&id) {
                    Some(stream) => &mut stream.send_window,
                    None if id == 0 => &mut self.send_window,
                    None => return Ok(()),
                };
                *window += i64::from(word(payload, 0)?) & WINDOW_BYTES_MAX;
                if WINDOW_BYTES_MAX < *window {
                    return Err(CallError::Malformed("a flow-control window overflows"));
                }
            }
            kind::PUSH_PROMISE => return Err(CallError::Malformed("server push is disabled")),
            _ => {}
        }
        Ok(())
    }

    fn on_data(&mut self, header: FrameHeader, data: &[u8], to: &mut impl Receiver<T>) {
        let output = &mut self.output;
        let mut renew = |received: &mut i64, stream, window: i64| {
            *received += header.size_bytes as i64;
            if window / 4 <= *received {
                frame::write_window_update(stream, std::mem::take(received), output);
            }
        };
        renew(&mut self.received_bytes, StreamId(0), CONNECTION_WINDOW_BYTES);
        let id = u64::from(header.stream.0);
        let Some(stream) = self.streams.get_mut(&id) else { return };
        renew(&mut stream.received_bytes, header.stream, STREAM_WINDOW_BYTES);
        let error = match to.on_data(&mut stream.state, data) {
            Err(error) => error,
            Ok(()) if header.has(flag::END_STREAM) => no_status(),
            Ok(()) => return,
        };
        if let Some(state) = self.cancel(id) {
            to.on_end(state, Err(error));
        }
    }

    fn on_continuation(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        to: &mut impl Receiver<T>,
    ) -> Result<(), CallError> {
        let (first, mut block) = self.continued.take().expect("the caller has checked");
        block.extend_from_slice(payload);
        if first.stream != header.stream || HEADER_BLOCK_SIZE_BYTES_MAX < block.len() {
            return Err(CallError::Malformed("a header block is interrupted or exceeds 1 MiB"));
        }
        if header.has(flag::END_HEADERS) {
            return self.on_header_block(first, &block, to);
        }
        self.continued = Some((first, block));
        Ok(())
    }

    fn on_header_block(
        &mut self,
        header: FrameHeader,
        block: &[u8],
        to: &mut impl Receiver<T>,
    ) -> Result<(), CallError> {
        let is_last = header.has(flag::END_STREAM);
        let Some(outcome) = self.response_headers.read(block, is_last)? else { return Ok(()) };
        let Some(stream) = self.streams.remove(&header.stream.0.into()) else { return Ok(()) };
        if !(is_last && stream.is_request_complete && stream.unsent.is_empty()) {
            let code = CANCEL.to_be_bytes();
            frame::write(kind::RST_STREAM, 0, header.stream, &code, &mut self.output);
        }
        to.on_end(stream.state, outcome);
        Ok(())
    }

    fn on_settings(&mut self, payload: &[u8]) -> Result<(), CallError> {
        let (settings, []) = payload.as_chunks::<6>() else {
            return Err(CallError::Malformed("a SETTINGS frame has the wrong size"));
        };
        self.streams_max.get_or_insert(STREAMS_MAX);
        for entry in settings {
            let value = word(entry, 2)?;
            match u16::from_be_bytes([entry[0], entry[1]]) {
                setting::HEADER_TABLE_SIZE => self.headers.set_table_size(value as usize),
                setting::MAX_CONCURRENT_STREAMS => {
                    self.streams_max = Some(STREAMS_MAX.min(value as usize));
                }
                setting::INITIAL_WINDOW_SIZE => {
                    let change = i64::from(value) - self.initial_window;
                    self.initial_window = value.into();
                    self.streams.values_mut().for_each(|stream| stream.send_window += change);
                }
                _ => {}
            }
        }
        frame::write(kind::SETTINGS, flag::ACK, StreamId(0), &[], &mut self.output);
        Ok(())
    }

    fn on_goaway(&mut self, payload: &[u8], to: &mut impl Receiver<T>) -> Result<(), CallError> {
        let (last, code) = (word(payload, 0)? & STREAM_ID_MAX, word(payload, 4)?);
        let text = printable(&String::from_utf8_lossy(&payload[8..]));
        let detail = format!("GOAWAY with HTTP/2 error {code} {text}");
        let reason = format!("the server is closing the connection ({})", detail.trim_end());
        for (_, stream) in self.streams.extract_if(|id, _| u64::from(last) < *id) {
            to.on_end(stream.state, Err(CallError::Broken(reason.clone())));
        }
        self.refusal = Some(reason);
        Ok(())
    }
}

impl<T> Stream<T> {
    /// Sends as much unsent data as the windows allow. Returns whether none is left.
    fn flush(&mut self, id: u64, connection_window: &mut i64, output: &mut Vec<u8>) -> bool {
        while !self.unsent.is_empty() {
            let allowed = self.send_window.min(*connection_window).min(FRAME_SIZE_BYTES as i64);
            let (front, _) = self.unsent.as_slices();
            let size = front.len().min(allowed.max(0) as usize);
            if size == 0 {
                return false;
            }
            let is_last = self.is_request_complete && size == self.unsent.len();
            let flags = if is_last { flag::END_STREAM } else { 0 };
            frame::write(kind::DATA, flags, stream_id(id), &front[..size], output);
            self.unsent.drain(..size);
            self.send_window -= size as i64;
            *connection_window -= size as i64;
        }
        true
    }
}

fn frame_size(start: &[u8]) -> Result<Option<usize>, CallError> {
    match start.first_chunk().map(|header| FrameHeader::decode(header).size_bytes) {
        Some(size) if FRAME_SIZE_BYTES < size => {
            Err(CallError::Malformed("a frame exceeds 16 KiB"))
        }
        size => Ok(size.map(|size| HEADER_SIZE_BYTES + size)),
    }
}

/// The payload of a DATA or HEADERS frame without its padding and priority.
fn content(header: FrameHeader, payload: &[u8]) -> Result<&[u8], CallError> {
    let is_padded = header.has(flag::PADDED);
    let has_priority = header.kind == kind::HEADERS && header.has(flag::PRIORITY);
    let start = usize::from(is_padded) + if has_priority { 5 } else { 0 };
    let padding = payload.first().filter(|_| is_padded).map_or(0, |size| usize::from(*size));
    let content = payload.len().checked_sub(padding).and_then(|end| payload.get(start..end));
    content.ok_or(CallError::Malformed("a frame is shorter than its padding"))
}

fn word(payload: &[u8], offset: usize) -> Result<u32, CallError> {
    let bytes = payload.get(offset..).and_then(|rest| rest.first_chunk());
    bytes
        .map(|bytes| u32::from_be_bytes(*bytes))
        .ok_or(CallError::Malformed("a frame is too short"))
}
