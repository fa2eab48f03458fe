//! The client side of an HTTP/2 connection, without I/O, for simulated gRPC clients. It panics if
//! the member violates the protocol.
//!
//! Invariants:
//! - The client never sends DATA beyond the member's flow-control windows, and asserts that the
//!   member respects the client's.
//! - Frames are appended to the output whole.
//!
//! Source: RFC 9113 sections 3.4, 5.1, 5.2 and 6.

use std::collections::BTreeMap;

use net::http2::StreamId;
use net::http2::frame::{self, ErrorCode, FrameHeader, HEADER_SIZE_BYTES, flag, kind, setting};
use net::http2::hpack::Decoder;
use net::http2::limits::{
    DEFAULT_WINDOW_BYTES, FRAME_SIZE_BYTES_MAX, HEADER_TABLE_SIZE_BYTES_MAX, WINDOW_BYTES_MAX,
};

use super::headers::CallHeaders;

/// How a client uses HTTP/2.
#[derive(Clone, Debug)]
pub struct Http2Options {
    /// The client stores header fields in the member's dynamic table.
    pub uses_table: bool,
    /// The client lets the member store header fields in the client's dynamic table.
    pub allows_table: bool,
    /// The receive window of each stream. A small one makes the member wait.
    pub window_bytes: u32,
    /// The receive window of the connection.
    pub connection_window_bytes: i64,
    /// The client sends window updates only in [`Http2::tick`].
    pub is_slow: bool,
}

/// An event on a stream or on the connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// Bytes of a response.
    Data(u32, Vec<u8>),
    /// A header block, and whether it is the stream's last.
    Fields(u32, Vec<(String, String)>, bool),
    /// The member reset the stream with this error code.
    Reset(u32, u32),
    /// The member accepts no more streams.
    GoAway,
}

#[derive(Debug)]
struct Stream {
    /// The remaining send window.
    window_bytes: i64,
    /// Bytes waiting for the send window.
    unsent: Vec<u8>,
    /// The stream ends after `unsent`.
    is_last: bool,
    /// The last DATA frame has been sent.
    is_closed: bool,
    /// The remaining receive window. The next field counts bytes received and not yet returned by a
    /// window update.
    credit_bytes: i64,
    consumed_bytes: i64,
    /// Its reader has stopped, so it gets no window updates.
    is_paused: bool,
}

/// The client side of one HTTP/2 connection.
pub struct Http2 {
    options: Http2Options,
    headers: CallHeaders,
    decoder: Decoder,
    output: Vec<u8>,
    inbound: Vec<u8>,
    /// An unfinished header block: its stream, its flags and its bytes so far.
    block: Option<(u32, u8, Vec<u8>)>,
    streams: BTreeMap<u32, Stream>,
    next_stream: u32,
    /// The initial send window of a new stream, from the member's settings.
    window_bytes_initial: i64,
    /// The remaining send window of the connection.
    window_bytes: i64,
    frame_size_bytes_max: usize,
    credit_bytes: i64,
    consumed_bytes: i64,
    is_established: bool,
}

impl Http2 {
    /// A new connection, with the preface and the settings already in its output.
    pub fn new(options: Http2Options) -> Http2 {
        let table = if options.allows_table { HEADER_TABLE_SIZE_BYTES_MAX } else { 0 };
        let mut output = frame::PREFACE.to_vec();
        let settings = [
            (setting::HEADER_TABLE_SIZE, table as u32),
            (setting::ENABLE_PUSH, 0),
            (setting::INITIAL_WINDOW_SIZE, options.window_bytes),
        ];
        frame::write_settings(&settings, &mut output);
        let more = options.connection_window_bytes - DEFAULT_WINDOW_BYTES;
        if 0 < more {
            frame::write_window_update(StreamId(0), more, &mut output);
        }
        Http2 {
            headers: CallHeaders::new(options.uses_table),
            decoder: Decoder::new(table, 1),
            credit_bytes: options.connection_window_bytes,
            options,
            output,
            inbound: Vec::new(),
            block: None,
            streams: BTreeMap::new(),
            next_stream: 1,
            window_bytes_initial: DEFAULT_WINDOW_BYTES,
            window_bytes: DEFAULT_WINDOW_BYTES,
            frame_size_bytes_max: FRAME_SIZE_BYTES_MAX,
            consumed_bytes: 0,
            is_established: false,
        }
    }

    /// Whether the member's settings have arrived.
    pub fn is_established(&self) -> bool {
        self.is_established
    }

    /// Opens a stream and returns its number.
    pub fn open(&mut self, path: &str, metadata: &[(&'static str, String)]) -> u32 {
        let id = self.next_stream;
        self.next_stream += 2;
        let mut block = Vec::new();
        self.headers.write(path, metadata, &mut block);
        frame::write(kind::HEADERS, flag::END_HEADERS, StreamId(id), &block, &mut self.output);
        let stream = Stream {
            window_bytes: self.window_bytes_initial,
            unsent: Vec::new(),
            is_last: false,
            is_closed: false,
            credit_bytes: i64::from(self.options.window_bytes),
            consumed_bytes: 0,
            is_paused: false,
        };
        self.streams.insert(id, stream);
        id
    }

    /// Sends bytes on a stream, as far as the windows allow, and queues the rest.
    pub fn send(&mut self, id: u32, bytes: &[u8], is_last: bool) {
        let stream = self.streams.get_mut(&id).expect("streams in use are there");
        assert!(!stream.is_last, "nothing comes after the last");
        stream.unsent.extend_from_slice(bytes);
        stream.is_last = is_last;
        self.pump(id);
    }

    /// Stops or resumes reading a stream. The connection is still read, as by a proxy.
    pub fn set_paused(&mut self, id: u32, is_paused: bool) {
        self.streams.entry(id).and_modify(|stream| stream.is_paused = is_paused);
    }

    /// Cancels a stream.
    pub fn reset(&mut self, id: u32) {
        if self.streams.remove(&id).is_some() {
            // The error code CANCEL. `ErrorCode` lacks it because the server never sends it.
            let code = 8_u32.to_be_bytes();
            frame::write(kind::RST_STREAM, 0, StreamId(id), &code, &mut self.output);
        }
    }

    /// Sends the window updates that are due.
    pub fn tick(&mut self) {
        self.send_window_updates();
    }

    /// Takes the bytes to send.
    pub fn take_output(&mut self) -> Vec<u8> {
        if !self.options.is_slow {
            self.send_window_updates();
        }
        std::mem::take(&mut self.output)
    }

    /// Sends a window update for each window that is at least half consumed. Doing this after every
    /// frame would hide a member that overruns its window.
    fn send_window_updates(&mut self) {
        let output = &mut self.output;
        let mut portion = |id: u32, taken_bytes: &mut i64, window_bytes: i64| {
            if 2 * *taken_bytes < window_bytes {
                return 0;
            }
            frame::write_window_update(StreamId(id), *taken_bytes, output);
            std::mem::take(taken_bytes)
        };
        let window_bytes = self.options.connection_window_bytes;
        self.credit_bytes += portion(0, &mut self.consumed_bytes, window_bytes);
        for (id, stream) in self.streams.iter_mut().filter(|(_, stream)| !stream.is_paused) {
            let window_bytes = i64::from(self.options.window_bytes);
            stream.credit_bytes += portion(*id, &mut stream.consumed_bytes, window_bytes);
        }
    }

    /// Processes bytes received from the member.
    pub fn feed(&mut self, bytes: &[u8], on_event: &mut dyn FnMut(Event)) {
        let mut inbound = std::mem::take(&mut self.inbound);
        inbound.extend_from_slice(bytes);
        let mut rest = inbound.as_slice();
        while let Some(head) = rest.first_chunk::<HEADER_SIZE_BYTES>() {
            let header = FrameHeader::decode(head);
            assert!(header.size_bytes <= FRAME_SIZE_BYTES_MAX, "a frame too large: {header:?}");
            let end = HEADER_SIZE_BYTES + header.size_bytes;
            let Some(payload) = rest.get(HEADER_SIZE_BYTES..end) else { break };
            self.on_frame(header, payload, on_event);
            rest = &rest[end..];
        }
        self.inbound = rest.to_vec();
    }

    fn on_frame(&mut self, header: FrameHeader, payload: &[u8], on_event: &mut dyn FnMut(Event)) {
        let id = header.stream.0;
        let is_block = self.block.is_some();
        assert_eq!(
            is_block,
            header.kind == kind::CONTINUATION,
            "header blocks are not interleaved: {header:?}"
        );
        assert!(self.is_established || header.kind == kind::SETTINGS, "settings first: {header:?}");
        assert!(id < self.next_stream, "a stream that was never opened: {header:?}");
        match header.kind {
            kind::DATA => self.on_data(header, payload, on_event),
            kind::HEADERS => {
                assert!(!header.has(flag::PADDED) && !header.has(flag::PRIORITY));
                self.on_block(id, header.flags, Vec::new(), header.flags, payload, on_event);
            }
            kind::CONTINUATION => {
                let (of, flags, block) = self.block.take().expect("checked above");
                assert_eq!(of, id, "header blocks are not interleaved");
                self.on_block(id, flags, block, header.flags, payload, on_event);
            }
            kind::RST_STREAM => {
                let code = u32::from_be_bytes(payload.try_into().expect("four bytes"));
                assert_ne!(
                    code,
                    ErrorCode::Protocol as u32,
                    "the member reports a protocol error on stream {id}"
                );
                if self.streams.remove(&id).is_some() {
                    on_event(Event::Reset(id, code));
                }
            }
            kind::SETTINGS => self.on_settings(header, payload),
            kind::PING if header.has(flag::ACK) => {}
            kind::PING => {
                frame::write(kind::PING, flag::ACK, StreamId(0), payload, &mut self.output);
            }
            kind::GOAWAY => {
                let code = u32::from_be_bytes(payload[4..8].try_into().expect("four bytes"));
                let text = String::from_utf8_lossy(&payload[8..]);
                assert_eq!(code, ErrorCode::NoError as u32, "GOAWAY with an error: {text}");
                on_event(Event::GoAway);
            }
            kind::WINDOW_UPDATE => self.on_window(id, payload),
            other => panic!("no server sends frames of type {other}"),
        }
    }

    fn on_data(&mut self, header: FrameHeader, payload: &[u8], on_event: &mut dyn FnMut(Event)) {
        assert!(!header.has(flag::END_STREAM), "a response ends with trailers");
        let (id, size_bytes) = (header.stream.0, payload.len() as i64);
        self.credit_bytes -= size_bytes;
        assert!(0 <= self.credit_bytes, "more than the connection's window");
        self.consumed_bytes += size_bytes;
        // DATA may still arrive for a while on a stream that was canceled.
        let Some(stream) = self.streams.get_mut(&id) else { return };
        stream.credit_bytes -= size_bytes;
        assert!(0 <= stream.credit_bytes, "more than the window of stream {id}");
        stream.consumed_bytes += size_bytes;
        on_event(Event::Data(id, payload.to_vec()));
    }

    /// Processes a fragment of a header block. `flags` are those of the block's first frame, and
    /// `now` those of this frame.
    fn on_block(
        &mut self,
        id: u32,
        flags: u8,
        mut block: Vec<u8>,
        now: u8,
        payload: &[u8],
        on_event: &mut dyn FnMut(Event),
    ) {
        block.extend_from_slice(payload);
        if now & flag::END_HEADERS == 0 {
            self.block = Some((id, flags, block));
            return;
        }
        let mut fields = Vec::new();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("fields are text");
        let decoded = self.decoder.decode(&block, |name, value, _| {
            fields.push((text(name), text(value)));
        });
        decoded.expect("a member's header blocks decode");
        let is_last = flags & flag::END_STREAM != 0;
        let known = match is_last {
            // The member will not read the rest of the request, so reset the stream.
            true => self.streams.remove(&id).is_some_and(|stream| {
                if !stream.is_closed {
                    let code = (ErrorCode::NoError as u32).to_be_bytes();
                    frame::write(kind::RST_STREAM, 0, StreamId(id), &code, &mut self.output);
                }
                true
            }),
            false => self.streams.contains_key(&id),
        };
        if known {
            on_event(Event::Fields(id, fields, is_last));
        }
    }

    fn on_settings(&mut self, header: FrameHeader, payload: &[u8]) {
        if header.has(flag::ACK) {
            assert!(payload.is_empty());
            return;
        }
        for entry in payload.chunks(6) {
            let [a, b, c, d, e, f] = *entry else { panic!("settings are six bytes each") };
            let (name, value) = (u16::from_be_bytes([a, b]), u32::from_be_bytes([c, d, e, f]));
            match name {
                setting::INITIAL_WINDOW_SIZE => {
                    let more = i64::from(value) - self.window_bytes_initial;
                    self.window_bytes_initial += more;
                    self.streams.values_mut().for_each(|stream| stream.window_bytes += more);
                }
                setting::MAX_FRAME_SIZE => self.frame_size_bytes_max = value as usize,
                _ => {}
            }
        }
        self.is_established = true;
        frame::write(kind::SETTINGS, flag::ACK, StreamId(0), &[], &mut self.output);
        self.pump_all();
    }

    fn on_window(&mut self, id: u32, payload: &[u8]) {
        let more = i64::from(u32::from_be_bytes(payload.try_into().expect("four bytes")));
        assert!(0 < more && more <= WINDOW_BYTES_MAX);
        if id == 0 {
            self.window_bytes += more;
            assert!(self.window_bytes <= WINDOW_BYTES_MAX);
            self.pump_all();
        } else if let Some(stream) = self.streams.get_mut(&id) {
            stream.window_bytes += more;
            assert!(stream.window_bytes <= WINDOW_BYTES_MAX);
            self.pump(id);
        }
    }

    fn pump_all(&mut self) {
        let waiting = self.streams.iter().filter(|(_, stream)| !stream.unsent.is_empty());
        let waiting: Vec<u32> = waiting.map(|(id, _)| *id).collect();
        for id in waiting {
            self.pump(id);
        }
    }

    /// Sends as much of a stream's queued data as the windows allow.
    fn pump(&mut self, id: u32) {
        let Some(stream) = self.streams.get_mut(&id) else { return };
        while !stream.is_closed {
            let capacity = self.window_bytes.min(stream.window_bytes).max(0) as usize;
            let size = stream.unsent.len().min(capacity).min(self.frame_size_bytes_max);
            let ends = stream.is_last && size == stream.unsent.len();
            if size == 0 && !ends {
                return;
            }
            let flags = if ends { flag::END_STREAM } else { 0 };
            let piece: Vec<u8> = stream.unsent.drain(..size).collect();
            frame::write(kind::DATA, flags, StreamId(id), &piece, &mut self.output);
            stream.window_bytes -= size as i64;
            self.window_bytes -= size as i64;
            stream.is_closed = ends;
        }
    }
}
