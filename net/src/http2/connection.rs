//! The state and lifecycle of an HTTP/2 server connection: its public interface, backpressure,
//! graceful shutdown and teardown.
//!
//! The submodules handle incoming frames (`frames`), request data (`data`) and time (`timers`).
//! [`Transmit`] is the sending half.
//!
//! Invariants:
//! - After a connection error, no more input is processed and the application has had an `aborted`
//!   callback for every open stream.
//! - `closed` returns every reservation to the core's input budget.
//!
//! Source: RFC 9113, sections 5 and 6.8.

use super::StreamId;
use super::application::{Application, InputPurpose, Work};
use super::flow_control::ReceiveWindow;
use super::frame::{
    self, ConnectionError, ErrorCode, FrameHeader, HEADER_SIZE_BYTES, PREFACE, flag, kind, setting,
};
use super::hpack::Decoder;
use super::limits::{
    COST_CHEAP, COST_HEADER_LIST, COST_HEADER_PIECE_SMALL, COST_REFUSED, COST_RESET,
    FRAME_SIZE_BYTES_MAX, HEADER_BLOCK_SIZE_BYTES_MAX, HEADER_LIST_SIZE_BYTES_MAX,
    HEADER_PIECE_SIZE_BYTES_SMALL, HEADER_TABLE_SIZE_BYTES_MAX, Limits, REFUSAL_SIZE_BYTES_FREE,
};
use super::request::{RequestHead, RequestKind, TAG_ROUTE_MIN};
use super::stream::AppState;
use super::timers::Clock;
use super::transmit::Transmit;
use crate::grpc::status;

/// An HTTP/2 server connection.
pub struct Connection {
    pub(super) transmit: Transmit,
    pub(super) stage: Stage,
    pub(super) drain: Drain,
    pub(super) clock: Clock,
    /// Bytes of DATA credited since the connection was last idle for a second.
    pub(super) credited_bytes: i64,
    /// Input budget reserved for an enlarged connection window.
    pub(super) window_reserved_bytes: usize,
    /// Input budget reserved for streams beyond the free allowance.
    pub(super) streams_reserved_bytes: usize,
    /// The highest stream ID that the client has opened.
    pub(super) last_stream: StreamId,
    /// The stream ID in the final GOAWAY of a drain: the last stream that is served.
    drained_last: StreamId,
    /// The header block whose CONTINUATION frames are still arriving.
    pub(super) block: Option<OpenBlock>,
    block_bytes: Vec<u8>,
    decoder: Decoder,
    request: RequestHead,
    /// The start of an incomplete frame or preface.
    partial_frame: Vec<u8>,
    /// The application asked for the current `feed` call to stop early.
    pub(super) is_interrupted: bool,
}

/// The lifecycle of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// Waiting for the client's preface.
    Preface,
    /// Waiting for the client's first SETTINGS frame.
    Settings,
    Running,
    /// The remaining output must be written, and then the transport closed.
    Finished,
    /// The transport must be closed at once.
    Aborted,
}

/// The progress of a graceful shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Drain {
    NotStarted,
    /// The first GOAWAY has been sent. Streams that the client opened before receiving it are still
    /// accepted.
    Announced,
    /// The second GOAWAY has been sent. It names the last stream that is served.
    Final,
}

/// A header block that continues in CONTINUATION frames.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenBlock {
    stream: StreamId,
    flags: u8,
}

/// The payload of the ping whose acknowledgement ends the first phase of a drain.
pub(super) const DRAIN_PING: [u8; 8] = *b"draining";
/// The payload of keep-alive pings.
pub(super) const KEEP_ALIVE_PING: [u8; 8] = *b"stillup?";
/// The stream ID of frames that concern the whole connection.
pub(super) const CONNECTION: StreamId = StreamId(0);
/// No stream has a higher identifier.
const STREAM_ID_MAX: StreamId = StreamId(0x7fff_ffff);

/// An error here ends the connection.
pub(super) type Outcome = Result<(), ConnectionError>;

impl Connection {
    /// Creates the state of a newly accepted connection, with the server's SETTINGS already in the
    /// output.
    pub fn new(limits: Limits) -> Connection {
        limits.verify();
        let settings = [
            // There are only 2^31 stream IDs, and some clients cannot parse a larger limit.
            (setting::MAX_CONCURRENT_STREAMS, limits.streams_max.min(STREAM_ID_MAX.0)),
            (setting::INITIAL_WINDOW_SIZE, limits.stream_window_bytes),
            (setting::MAX_HEADER_LIST_SIZE, HEADER_LIST_SIZE_BYTES_MAX as u32),
        ];
        let mut transmit = Transmit::new(limits);
        frame::write_settings(&settings, &mut transmit.output);
        let mut connection = Connection {
            transmit,
            stage: Stage::Preface,
            drain: Drain::NotStarted,
            clock: Clock::default(),
            credited_bytes: 0,
            window_reserved_bytes: 0,
            streams_reserved_bytes: 0,
            last_stream: CONNECTION,
            drained_last: CONNECTION,
            block: None,
            block_bytes: Vec::new(),
            decoder: Decoder::new(HEADER_TABLE_SIZE_BYTES_MAX, TAG_ROUTE_MIN),
            request: RequestHead::default(),
            partial_frame: Vec::new(),
            is_interrupted: false,
        };
        connection.write_credit();
        connection
    }

    /// Processes received bytes, which may be split anywhere. Input after the end of the connection
    /// is ignored.
    ///
    /// Returns the number of trailing bytes that were not processed and must be fed again later.
    /// That is 0 unless [`Application::inflated`] asked to stop.
    pub fn feed(&mut self, bytes: &[u8], app: &mut impl Application) -> usize {
        if bytes.is_empty() || self.is_closed() {
            return 0;
        }
        self.clock.on_input();
        self.is_interrupted = false;
        match self.feed_frames(bytes, app) {
            Ok(left) => left.len(),
            Err(error) => {
                self.fail(error, app);
                0
            }
        }
    }

    /// Processes frames and returns the input that is left if the application interrupts.
    fn feed_frames<'a>(
        &mut self,
        mut bytes: &'a [u8],
        app: &mut impl Application,
    ) -> Result<&'a [u8], ConnectionError> {
        while !bytes.is_empty() && !self.is_closed() && !self.is_interrupted {
            if self.stage == Stage::Preface || !self.partial_frame.is_empty() {
                bytes = self.extend_partial_frame(bytes, app)?;
                continue;
            }
            let Some((header, behind)) = bytes.split_first_chunk() else {
                self.partial_frame.extend_from_slice(bytes);
                return Ok(&[]);
            };
            let header = FrameHeader::decode(header);
            check_frame_size(header)?;
            let Some((payload, behind)) = behind.split_at_checked(header.size_bytes) else {
                self.partial_frame.extend_from_slice(bytes);
                return Ok(&[]);
            };
            bytes = behind;
            self.on_frame(header, payload, app)?;
            // Run this after each frame, so that the result does not depend on how the input was
            // split.
            self.finish_input(app);
        }
        Ok(bytes)
    }

    /// Adds input to the buffered preface, frame header or frame, and processes it once it is
    /// complete. Returns the rest of the input.
    #[cold]
    fn extend_partial_frame<'a>(
        &mut self,
        bytes: &'a [u8],
        app: &mut impl Application,
    ) -> Result<&'a [u8], ConnectionError> {
        let missing = self.partial_frame_size_bytes()? - self.partial_frame.len();
        let (more, behind) = bytes.split_at(missing.min(bytes.len()));
        self.partial_frame.extend_from_slice(more);
        if self.partial_frame.len() < self.partial_frame_size_bytes()? {
            return Ok(behind);
        }
        let mut unit = std::mem::take(&mut self.partial_frame);
        let outcome = if self.stage == Stage::Preface {
            assert!(unit[..] == PREFACE[..]);
            self.stage = Stage::Settings;
            Ok(())
        } else {
            // Process the buffer like a frame that arrived in one piece.
            self.feed_frames(&unit, app).map(|_nothing| ())
        };
        unit.clear();
        self.partial_frame = unit;
        outcome.map(|()| behind)
    }

    /// The size that `partial_frame` must reach: that of the preface, of a frame header, or of the
    /// whole frame once its header is complete.
    fn partial_frame_size_bytes(&self) -> Result<usize, ConnectionError> {
        if self.stage == Stage::Preface {
            if !PREFACE.starts_with(&self.partial_frame) {
                return Err(ConnectionError::new(ErrorCode::Protocol, "not the HTTP/2 preface"));
            }
            return Ok(PREFACE.len());
        }
        let Some(header) = self.partial_frame.first_chunk() else { return Ok(HEADER_SIZE_BYTES) };
        let header = FrameHeader::decode(header);
        check_frame_size(header)?;
        Ok(HEADER_SIZE_BYTES + header.size_bytes)
    }

    fn on_frame(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        app: &mut impl Application,
    ) -> Outcome {
        if self.block.is_some() && header.kind != kind::CONTINUATION {
            return protocol_error("a header block is interrupted");
        }
        if self.stage == Stage::Settings && header.kind != kind::SETTINGS {
            return protocol_error("the first frame is not SETTINGS");
        }
        match header.kind {
            kind::DATA => self.on_data(header, payload, app),
            kind::HEADERS => self.on_headers(header, payload, app),
            kind::CONTINUATION => self.on_continuation(header, payload, app),
            kind::RST_STREAM => self.on_reset(header, payload, app),
            kind::SETTINGS => self.on_settings(header, payload, app),
            kind::PING => self.on_ping(header, payload),
            kind::GOAWAY => self.on_goaway(header, payload),
            kind::WINDOW_UPDATE => self.on_window_update(header, payload, app),
            kind::PRIORITY => self.on_priority(header, payload),
            kind::PUSH_PROMISE => protocol_error("PUSH_PROMISE from a client"),
            _ => self.transmit.budget.spend(COST_CHEAP),
        }
    }

    fn on_headers(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        app: &mut impl Application,
    ) -> Outcome {
        if header.stream.0.is_multiple_of(2) {
            return protocol_error("HEADERS on an even stream ID");
        }
        let mut block = check_padding(header, payload)?;
        if header.has(flag::PRIORITY) {
            let too_short = ConnectionError::new(ErrorCode::FrameSize, "truncated priority");
            block = block.get(5..).ok_or(too_short)?;
        }
        if header.has(flag::END_HEADERS) {
            return self.on_block(header.stream, header.flags, block, app);
        }
        self.charge_header_fragment(block)?;
        self.clock.on_block_begun();
        self.block = Some(OpenBlock { stream: header.stream, flags: header.flags });
        self.block_bytes.clear();
        self.block_bytes.extend_from_slice(block);
        Ok(())
    }

    fn on_continuation(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        app: &mut impl Application,
    ) -> Outcome {
        let Some(open) = self.block.filter(|open| open.stream == header.stream) else {
            return protocol_error("CONTINUATION without a header block");
        };
        if HEADER_BLOCK_SIZE_BYTES_MAX < self.block_bytes.len() + payload.len() {
            let text = "header block too large";
            return Err(ConnectionError::new(ErrorCode::EnhanceYourCalm, text));
        }
        self.charge_header_fragment(payload)?;
        self.block_bytes.extend_from_slice(payload);
        if !header.has(flag::END_HEADERS) {
            return Ok(());
        }
        self.block = None;
        let block = std::mem::take(&mut self.block_bytes);
        let outcome = self.on_block(open.stream, open.flags, &block, app);
        if block.capacity() <= FRAME_SIZE_BYTES_MAX {
            self.block_bytes = block;
        }
        outcome
    }

    fn charge_header_fragment(&mut self, piece: &[u8]) -> Outcome {
        let is_small = piece.len() < HEADER_PIECE_SIZE_BYTES_SMALL;
        self.transmit.budget.spend(if is_small { COST_HEADER_PIECE_SMALL } else { COST_CHEAP })
    }

    /// Handles a complete header block: a request, trailers, or headers for a closed stream. The
    /// last must be decoded too, to keep the HPACK table in step.
    fn on_block(
        &mut self,
        id: StreamId,
        flags: u8,
        block: &[u8],
        app: &mut impl Application,
    ) -> Outcome {
        let list_size_bytes = self.request.read(block, &mut self.decoder, app)?;
        let ends = flags & flag::END_STREAM != 0;
        if self.last_stream < id {
            return self.on_request(id, ends, list_size_bytes, app);
        }
        match self.transmit.streams.find(id) {
            Some(slot) if self.transmit.streams[slot].peer_closed => {
                self.reset(slot, ErrorCode::StreamClosed, app)
            }
            Some(slot) if !ends || self.request.has_pseudo() => {
                self.reset(slot, ErrorCode::Protocol, app)
            }
            Some(slot) => {
                self.transmit.streams[slot].peer_closed = true;
                self.on_peer_end(slot, app)
            }
            None => self.transmit.budget.spend(COST_RESET),
        }
    }

    fn on_request(
        &mut self,
        id: StreamId,
        ends: bool,
        list_size_bytes: usize,
        app: &mut impl Application,
    ) -> Outcome {
        self.last_stream = id;
        let is_over_limit = self.transmit.limits.streams_max as usize <= self.stream_count();
        if self.drain == Drain::Final || is_over_limit {
            return self.refuse_stream(id, COST_REFUSED);
        }
        let token_size_bytes = self.request.metadata().token.len();
        if !self.reserve_stream(token_size_bytes, app) {
            return self.refuse_stream(id, COST_CHEAP);
        }
        let window_bytes = i64::from(self.transmit.limits.stream_window_bytes);
        let send_window = self.transmit.peer_initial_window();
        let slot = self.transmit.streams.insert(id, token_size_bytes);
        let stream = &mut self.transmit.streams[slot];
        stream.opened_ms = self.clock.now_ms();
        stream.receive_window = ReceiveWindow::new(window_bytes, window_bytes);
        stream.send_window = send_window;
        stream.peer_closed = ends;
        stream.method = self.request.method;
        stream.encoding = self.request.encoding;
        if HEADER_LIST_SIZE_BYTES_MAX < list_size_bytes {
            let text = format!(
                "received header list larger than max ({list_size_bytes} vs. \
                 {HEADER_LIST_SIZE_BYTES_MAX})"
            );
            self.transmit.refuse(slot, 200, status::RESOURCE_EXHAUSTED, &text);
            return self.transmit.budget.spend(COST_HEADER_LIST);
        }
        match self.request.kind(app) {
            RequestKind::Call => {
                let metadata = self.request.metadata();
                app.open(&mut self.transmit, id, self.request.method, &metadata);
            }
            RequestKind::Plain(exchange) => {
                self.transmit.streams[slot].exchange = exchange;
                let request = self.request.as_plain();
                app.http_request(&mut self.transmit, id, &request);
            }
            RequestKind::Malformed => return self.reset_unseen(slot, ErrorCode::Protocol),
            RequestKind::Refused(http_status, status, text) => {
                self.transmit.refuse(slot, http_status, status, &text);
                // The error text echoes the request's headers, which HPACK lets the client repeat
                // almost for free.
                return self.transmit.budget.spend((text.len() / REFUSAL_SIZE_BYTES_FREE) as i32);
            }
        }
        if ends && self.transmit.is_still_open(slot, id) {
            return self.on_peer_end(slot, app);
        }
        Ok(())
    }

    /// Refuses a stream that the application has not seen, so the client may safely retry it.
    fn refuse_stream(&mut self, id: StreamId, cost: i32) -> Outcome {
        frame::write_reset(id, ErrorCode::RefusedStream, &mut self.transmit.output);
        self.transmit.budget.spend(cost)
    }

    fn on_reset(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        app: &mut impl Application,
    ) -> Outcome {
        check_size(payload, 4)?;
        if header.stream == CONNECTION || self.last_stream < header.stream {
            return self.idle_error(header.stream);
        }
        let Some(slot) = self.transmit.streams.find(header.stream) else {
            return self.transmit.budget.spend(COST_CHEAP);
        };
        let cost = self.reset_cost(slot);
        self.discard(slot, app);
        self.transmit.budget.spend(cost)?;
        // Dropping the stream's pending output may have unblocked other streams.
        self.resume(app)
    }

    /// Cleans up a stream that either side reset, and notifies the application.
    pub(super) fn discard(&mut self, slot: usize, app: &mut impl Application) {
        let stream = &mut self.transmit.streams[slot];
        stream.local_closed = true;
        stream.peer_closed = true;
        if stream.app_state == AppState::Open {
            stream.app_state = AppState::Finished;
            stream.lingers = app.aborted(stream.id, stream.method) == Work::Lingers;
        }
        self.transmit.detach(slot);
        self.transmit.maybe_remove(slot);
    }

    /// Resets a stream because of a stream error.
    pub(super) fn reset(
        &mut self,
        slot: usize,
        code: ErrorCode,
        app: &mut impl Application,
    ) -> Outcome {
        let id = self.transmit.streams[slot].id;
        frame::write_reset(id, code, &mut self.transmit.output);
        self.discard(slot, app);
        self.transmit.budget.spend(COST_RESET)?;
        self.resume(app)
    }

    /// Resets a stream that the application has not seen.
    fn reset_unseen(&mut self, slot: usize, code: ErrorCode) -> Outcome {
        let id = self.transmit.streams[slot].id;
        frame::write_reset(id, code, &mut self.transmit.output);
        self.transmit.streams.remove(slot);
        self.transmit.budget.spend(COST_RESET)
    }

    pub(super) fn idle_error(&self, stream: StreamId) -> Outcome {
        assert!(stream == CONNECTION || self.last_stream < stream);
        protocol_error("a frame for an idle stream")
    }

    /// Call this after taking output. It frames pending bytes, delivers held-back messages and
    /// calls [`Application::writable`].
    pub fn flushed(&mut self, app: &mut impl Application) {
        self.clock.on_flushed(self.transmit.output.is_empty());
        if self.is_closed() {
            return;
        }
        if let Err(error) = self.resume(app) {
            self.fail(error, app);
        }
        self.finish_input(app);
    }

    /// Resumes everything that was waiting for buffer space or for a flow-control window.
    pub(super) fn resume(&mut self, app: &mut impl Application) -> Outcome {
        self.transmit.pump();
        if self.transmit.held_back.is_empty() && self.transmit.blocked.is_empty() {
            return Ok(());
        }
        self.deliver_held_back(app)?;
        self.wake_blocked(app);
        Ok(())
    }

    /// Calls `writable` once for each blocked stream that can accept output again.
    fn wake_blocked(&mut self, app: &mut impl Application) {
        for _ in 0..self.transmit.blocked.len() {
            if self.transmit.is_full() {
                return;
            }
            let Some(id) = self.transmit.blocked.pop_front() else { return };
            let slot = self.transmit.streams.find(id).expect("a removed stream is in no queue");
            let stream = &mut self.transmit.streams[slot];
            if self.transmit.limits.stream_pending_bytes_max / 2 <= stream.pending.size_bytes() {
                self.transmit.blocked.push_back(id);
                continue;
            }
            stream.blocked = false;
            let method = stream.method;
            if stream.app_state == AppState::Open {
                app.writable(&mut self.transmit, id, method);
            }
        }
    }

    /// Updates reservations and completes a drain. Runs after every frame, tick and flush.
    #[inline]
    pub(super) fn finish_input(&mut self, app: &mut impl Application) {
        // All three are usually 0, so test them with a single branch.
        let owed = self.transmit.release_due_bytes
            | self.streams_reserved_bytes
            | self.transmit.awaiting_grant.len();
        if owed != 0 || self.drain == Drain::Final {
            self.update_reservations(app);
        }
    }

    fn update_reservations(&mut self, app: &mut impl Application) {
        if 0 < self.transmit.release_due_bytes {
            app.release_input(std::mem::take(&mut self.transmit.release_due_bytes));
        }
        self.release_streams(app);
        self.request_grants(app);
        if self.drain == Drain::Final && self.stream_count() == 0 && !self.is_closed() {
            self.stage = Stage::Finished;
        }
    }

    /// Returns used connection window to the client. If the client keeps using the window up, tries
    /// to enlarge it from the core's input budget.
    #[inline]
    pub(super) fn credit_connection(&mut self, app: &mut impl Application) {
        let credit_bytes = self.write_credit();
        if 0 < credit_bytes {
            self.maybe_widen_window(credit_bytes, app);
        }
    }

    fn maybe_widen_window(&mut self, credit_bytes: i64, app: &mut impl Application) {
        self.credited_bytes += credit_bytes;
        let base_bytes = self.transmit.receive_window.base_bytes();
        let base_bytes_max = i64::from(self.transmit.limits.connection_window_bytes_max);
        let wider_bytes = (2 * base_bytes).min(base_bytes_max);
        if base_bytes < wider_bytes && 4 * base_bytes < self.credited_bytes {
            let more_bytes = (wider_bytes - base_bytes) as usize;
            if app.reserve_input(more_bytes, InputPurpose::Window) {
                self.window_reserved_bytes += more_bytes;
                self.transmit.receive_window.set_base(wider_bytes);
                self.write_credit();
            }
        }
    }

    #[inline]
    pub(super) fn write_credit(&mut self) -> i64 {
        let credit_bytes = self.transmit.receive_window.take_credit();
        if 0 < credit_bytes {
            frame::write_window_update(CONNECTION, credit_bytes, &mut self.transmit.output);
        }
        credit_bytes
    }

    /// The bytes to send. Once the transport has written the previous output, the caller takes all
    /// of them (with `std::mem::take`) or some from the front, and then calls
    /// [`Connection::flushed`].
    pub fn output(&mut self) -> &mut Vec<u8> {
        self.transmit.freeze_output();
        &mut self.transmit.output
    }

    /// Bytes of responses that have not been sent, whether framed or not.
    pub fn unsent_bytes(&self) -> usize {
        self.transmit.output.len() + self.transmit.pending_bytes_total()
    }

    /// The part of [`Connection::unsent_bytes`] that is not shared with other connections.
    pub fn buffered_bytes(&self) -> usize {
        self.unsent_bytes() - self.transmit.shared_total
    }

    /// The sending half, for responses that are sent outside a callback.
    pub fn transmit(&mut self) -> &mut Transmit {
        &mut self.transmit
    }

    /// Whether to read from the transport.
    pub fn wants_input(&self) -> bool {
        // Responses stop at `output_bytes_max`, but input such as keep-alives must still be read
        // then. Output beyond that limit is triggered by the client's own frames, so stop reading
        // at twice the limit.
        !self.is_closed() && self.transmit.output.len() < 2 * self.transmit.limits.output_bytes_max
    }

    /// Starts a graceful shutdown. The server sends one GOAWAY now and a second once the client has
    /// seen the first. The connection finishes when the streams opened by then have ended.
    pub fn drain(&mut self) {
        if self.drain != Drain::NotStarted || self.is_closed() {
            return;
        }
        if self.stage != Stage::Running {
            self.finish_drain();
            self.stage = Stage::Finished;
            return;
        }
        self.drain = Drain::Announced;
        self.clock.on_drain();
        let error = ConnectionError::new(ErrorCode::NoError, "");
        frame::write_goaway(STREAM_ID_MAX, error, &mut self.transmit.output);
        frame::write(kind::PING, 0, CONNECTION, &DRAIN_PING, &mut self.transmit.output);
    }

    /// Sends the second GOAWAY of a drain.
    pub(super) fn finish_drain(&mut self) {
        if self.drain != Drain::Final {
            self.drain = Drain::Final;
            self.drained_last = self.last_stream;
            let error = ConnectionError::new(ErrorCode::NoError, "");
            frame::write_goaway(self.last_stream, error, &mut self.transmit.output);
        }
    }

    /// Whether to write the remaining output and then close the transport.
    pub fn is_finished(&self) -> bool {
        self.is_closed() || (self.drain == Drain::Final && self.stream_count() == 0)
    }

    /// Whether to close the transport at once, because the client has stopped reading or
    /// responding.
    pub fn is_aborted(&self) -> bool {
        self.stage == Stage::Aborted
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.stage, Stage::Finished | Stage::Aborted)
    }

    /// The number of open streams, including lingering ones.
    pub fn stream_count(&self) -> usize {
        self.transmit.streams.count()
    }

    /// Buffered bytes of messages that are incomplete or held back.
    pub fn held_bytes(&self) -> usize {
        self.transmit.receive_window.held_bytes() as usize
    }

    /// Sends a GOAWAY with `error` and ends the connection.
    pub(super) fn fail(&mut self, error: ConnectionError, app: &mut impl Application) {
        if self.is_closed() {
            return;
        }
        if self.stage != Stage::Preface {
            let is_drained = self.drain == Drain::Final;
            let last = if is_drained { self.drained_last } else { self.last_stream };
            frame::write_goaway(last, error, &mut self.transmit.output);
        }
        self.stage = Stage::Finished;
        self.closed(app);
    }

    /// Call this when the transport has closed. It aborts every unfinished stream and releases all
    /// reservations.
    pub fn closed(&mut self, app: &mut impl Application) {
        if !self.is_closed() {
            self.stage = Stage::Aborted;
        }
        self.transmit.clear_queues();
        for slot in self.transmit.streams.in_order() {
            let stream = &self.transmit.streams[slot];
            if stream.app_state == AppState::Open {
                app.aborted(stream.id, stream.method);
            }
            self.transmit.detach(slot);
            self.transmit.streams.remove(slot);
        }
        let release_bytes = std::mem::take(&mut self.transmit.release_due_bytes)
            + std::mem::take(&mut self.window_reserved_bytes)
            + std::mem::take(&mut self.streams_reserved_bytes);
        if 0 < release_bytes {
            app.release_input(release_bytes);
        }
        assert!(self.held_bytes() == 0 && self.transmit.pending_bytes_total() == 0);
    }
}

/// Returns a connection error with the code PROTOCOL_ERROR.
pub(super) fn protocol_error(text: &'static str) -> Outcome {
    Err(ConnectionError::new(ErrorCode::Protocol, text))
}

/// Refuses an oversized frame as soon as its header has arrived.
#[inline]
fn check_frame_size(header: FrameHeader) -> Outcome {
    if FRAME_SIZE_BYTES_MAX < header.size_bytes {
        return Err(ConnectionError::new(ErrorCode::FrameSize, "frame too large"));
    }
    Ok(())
}

pub(super) fn check_size(payload: &[u8], size_bytes: usize) -> Outcome {
    if payload.len() == size_bytes {
        return Ok(());
    }
    Err(ConnectionError::new(ErrorCode::FrameSize, "a frame of the wrong size"))
}

/// The payload of HEADERS or DATA without its padding.
pub(super) fn check_padding(header: FrameHeader, payload: &[u8]) -> Result<&[u8], ConnectionError> {
    if !header.has(flag::PADDED) {
        return Ok(payload);
    }
    let cut_short = ConnectionError::new(ErrorCode::FrameSize, "truncated padding");
    let (&padding, rest) = payload.split_first().ok_or(cut_short)?;
    let too_long = ConnectionError::new(ErrorCode::Protocol, "padding longer than the frame");
    let size_bytes = rest.len().checked_sub(usize::from(padding)).ok_or(too_long)?;
    Ok(&rest[..size_bytes])
}
