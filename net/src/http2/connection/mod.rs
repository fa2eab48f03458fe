//! The state and lifecycle of an HTTP/2 server connection: its public interface, backpressure,
//! graceful shutdown and teardown.
//!
//! The submodules handle incoming frames (`frames`), request data (`data`), time (`timers`) and
//! streams that are not read (`unread`). [`Transmit`] is the sending half.
//!
//! Invariants:
//! - After a connection error, no more input is processed and the application has had an `aborted`
//!   callback for every open stream.
//! - `closed` releases all memory that the connection reserved from `InputBudget`, the allowance
//!   that the connections of a thread share.
//!
//! Source: RFC 9113, sections 5 and 6.8.

mod data;
mod frames;
mod timers;
mod unread;

use self::timers::Clock;
pub use self::unread::UnreadStream;
use super::application::{Application, Work};
use super::frame::{self, ConnectionError, ErrorCode, FrameHeader, StreamId, flag, kind, setting};
use super::hpack::Decoder;
use super::limits::{COST_RESET, HEADER_LIST_SIZE_BYTES_MAX, HEADER_TABLE_SIZE_BYTES_MAX, Limits};
use super::request::{RequestHead, TAG_ROUTE_MIN};
use super::stream::AppState;
use super::stream_cost::StreamReservation;
use super::transmit::Transmit;

/// An HTTP/2 server connection.
pub struct Connection {
    transmit: Transmit,
    stage: Stage,
    drain: Drain,
    clock: Clock,
    /// Bytes of DATA credited since the connection was last idle for a second.
    credited_bytes: i64,
    /// Input budget reserved for an enlarged connection window.
    window_reserved_bytes: usize,
    /// Input budget reserved for streams beyond the free allowance.
    stream_reservation: StreamReservation,
    /// The highest stream ID that the client has opened.
    last_stream: StreamId,
    /// The stream ID in the final GOAWAY of a drain: the last stream that is served.
    drained_last: StreamId,
    /// The header block whose CONTINUATION frames are still arriving.
    block: Option<OpenBlock>,
    block_bytes: Vec<u8>,
    decoder: Decoder,
    request: RequestHead,
    /// The start of an incomplete frame or preface.
    partial_frame: Vec<u8>,
    /// The application asked for the current `feed` call to stop early.
    is_interrupted: bool,
}

/// The lifecycle of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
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
enum Drain {
    NotStarted,
    /// The first GOAWAY has been sent. Streams that the client opened before receiving it are still
    /// accepted.
    Announced,
    /// The second GOAWAY has been sent. It names the last stream that is served.
    Final,
}

/// A header block that continues in CONTINUATION frames.
#[derive(Clone, Copy, Debug)]
struct OpenBlock {
    stream: StreamId,
    flags: u8,
}

/// The payload of the ping whose acknowledgement ends the first phase of a drain.
const DRAIN_PING: [u8; 8] = *b"draining";
/// The payload of keep-alive pings.
const KEEP_ALIVE_PING: [u8; 8] = *b"stillup?";
/// The stream ID of frames that concern the whole connection.
const CONNECTION: StreamId = StreamId(0);
/// No stream has a higher identifier.
const STREAM_ID_MAX: StreamId = StreamId(0x7fff_ffff);

/// An error here ends the connection.
type Outcome = Result<(), ConnectionError>;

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
            stream_reservation: StreamReservation::default(),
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

    /// Cleans up a stream that either side reset, and notifies the application.
    fn discard(&mut self, slot: usize, app: &mut impl Application) {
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
    fn reset(&mut self, slot: usize, code: ErrorCode, app: &mut impl Application) -> Outcome {
        let id = self.transmit.streams[slot].id;
        frame::write_reset(id, code, &mut self.transmit.output);
        self.discard(slot, app);
        self.transmit.budget.spend(COST_RESET)?;
        self.resume(app)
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
    fn resume(&mut self, app: &mut impl Application) -> Outcome {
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
            if self.transmit.has_backlog(slot, self.transmit.limits.stream_pending_bytes_max / 2) {
                let stream = &mut self.transmit.streams[slot];
                if 0 < stream.send_window {
                    self.transmit.blocked.push_back(id);
                } else {
                    // It may stay unread for hours, and must not make each flush dearer.
                    (stream.blocked, stream.awaits_window) = (false, true);
                }
                continue;
            }
            let stream = &mut self.transmit.streams[slot];
            stream.blocked = false;
            let (method, sends_pieces) = (stream.method, 0 < stream.message_left_bytes);
            if stream.app_state == AppState::Open {
                app.writable(&mut self.transmit, id, method);
            }
            if sends_pieces && !self.transmit.accepts_pieces() {
                // The other streams stay first in line, so large messages take turns.
                return;
            }
        }
    }

    /// Updates reservations and completes a drain. Runs after every frame, tick and flush.
    #[inline]
    fn finish_input(&mut self, app: &mut impl Application) {
        // All three are usually 0, so test them with a single branch.
        let owed = self.transmit.release_due_bytes
            | self.stream_reservation.size_bytes()
            | self.transmit.awaiting_grant.len();
        if owed != 0 || self.drain == Drain::Final {
            self.update_reservations(app);
        }
    }

    fn update_reservations(&mut self, app: &mut impl Application) {
        if 0 < self.transmit.release_due_bytes {
            app.release_input(std::mem::take(&mut self.transmit.release_due_bytes));
        }
        self.stream_reservation.shrink(&self.transmit.streams, app);
        self.request_grants(app);
        if self.drain == Drain::Final && self.stream_count() == 0 && !self.is_closed() {
            self.stage = Stage::Finished;
        }
    }

    #[inline]
    fn write_credit(&mut self) -> i64 {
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

    /// The memory that holds [`Connection::unsent_bytes`], without what other connections share.
    pub fn output_capacity_bytes(&self) -> usize {
        self.transmit.output.capacity() + self.transmit.pending_capacity_total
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
        !self.is_closed()
            && !self.transmit.budget.is_spent()
            && self.transmit.output.len() < 2 * self.transmit.limits.output_bytes_max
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
    fn finish_drain(&mut self) {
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

    fn is_closed(&self) -> bool {
        matches!(self.stage, Stage::Finished | Stage::Aborted)
    }

    /// The number of open streams, including lingering ones.
    pub fn stream_count(&self) -> usize {
        self.transmit.streams.count()
    }

    /// The input budget that is reserved for the connection window. It is not allocated.
    pub fn window_reserved_bytes(&self) -> usize {
        self.window_reserved_bytes
    }

    /// The memory that the connection has allocated without a reservation, other than for output.
    #[inline]
    pub fn unreserved_bytes(&self) -> usize {
        let Transmit { streams, receive_window, .. } = &self.transmit;
        streams.used_bytes().saturating_sub(self.stream_reservation.size_bytes())
            + streams.spare_bytes()
            + receive_window.ungranted_bytes() as usize
            + self.block_bytes.capacity()
            + self.partial_frame.capacity()
            + self.decoder.heap_bytes()
            + self.request.heap_bytes()
    }

    /// Whether a large message waits for [`Connection::request_grants`] to succeed.
    #[inline]
    pub fn awaits_grant(&self) -> bool {
        !self.transmit.awaiting_grant.is_empty()
    }

    /// Frees the slots that are kept for reuse, if no stream is open. Returns whether it did.
    pub fn free_idle_slots(&mut self) -> bool {
        let is_idle = self.stream_count() == 0;
        if is_idle {
            self.transmit.streams = Default::default();
        }
        is_idle
    }

    /// Buffered bytes of messages that are incomplete or held back.
    pub fn held_bytes(&self) -> usize {
        self.transmit.receive_window.held_bytes() as usize
    }

    /// Sends a GOAWAY with `error` and ends the connection.
    fn fail(&mut self, error: ConnectionError, app: &mut impl Application) {
        if self.is_closed() {
            return;
        }
        if self.stage != Stage::Preface {
            let is_drained = self.drain == Drain::Final;
            let last = if is_drained { self.drained_last } else { self.last_stream };
            frame::write_goaway(last, error, &mut self.transmit.output);
            app.ended(error.text);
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
            + std::mem::take(&mut self.stream_reservation).size_bytes();
        if 0 < release_bytes {
            app.release_input(release_bytes);
        }
        assert!(self.held_bytes() == 0 && self.transmit.pending_bytes_total() == 0);
        assert!(self.transmit.unread_bytes() == 0);
    }
}

/// Returns a connection error with the code PROTOCOL_ERROR.
fn protocol_error(text: &'static str) -> Outcome {
    Err(ConnectionError::new(ErrorCode::Protocol, text))
}

/// The payload of HEADERS or DATA without its padding.
fn check_padding(header: FrameHeader, payload: &[u8]) -> Result<&[u8], ConnectionError> {
    if !header.has(flag::PADDED) {
        return Ok(payload);
    }
    let cut_short = ConnectionError::new(ErrorCode::FrameSize, "truncated padding");
    let (&padding, rest) = payload.split_first().ok_or(cut_short)?;
    let too_long = ConnectionError::new(ErrorCode::Protocol, "padding longer than the frame");
    let size_bytes = rest.len().checked_sub(usize::from(padding)).ok_or(too_long)?;
    Ok(&rest[..size_bytes])
}
