//! Splits the input of an HTTP/2 connection into frames and handles each one. DATA frames are
//! passed on to the `data` module.
//!
//! Invariants:
//! - Frames are handled whole and in order, however the input was split.
//! - Every header block goes through the HPACK decoder, even if its stream is refused or closed.
//! - Frames that are cheap to send and do no useful work are rate-limited by a per-connection token
//!   bucket (`FrameBudget`).
//! - When a send window grows, everything that waited for it resumes at once.
//!
//! Source: RFC 9113, sections 3.4, 4, 5 and 6.

use api::status::Code;

use super::{
    CONNECTION, Connection, DRAIN_PING, Drain, OpenBlock, Outcome, Stage, check_padding,
    protocol_error,
};
use crate::http2::application::Application;
use crate::http2::flow_control::ReceiveWindow;
use crate::http2::frame::{
    self, ConnectionError, ErrorCode, FrameHeader, HEADER_SIZE_BYTES, PREFACE, StreamId, flag,
    kind, setting,
};
use crate::http2::limits::{
    COST_CHEAP, COST_HEADER_LIST, COST_HEADER_PIECE_SMALL, COST_REFUSED, COST_RESET, COST_SETTINGS,
    COST_SETTINGS_STREAMS_FULL_RATE, FRAME_SIZE_BYTES_MAX, HEADER_BLOCK_SIZE_BYTES_MAX,
    HEADER_LIST_SIZE_BYTES_MAX, HEADER_PIECE_SIZE_BYTES_SMALL, HEADER_TABLE_SIZE_BYTES_MAX,
    REFUSAL_SIZE_BYTES_FREE, SETTINGS_ENTRIES_MAX, WINDOW_BYTES_MAX, WINDOW_INCREMENT_BYTES_SMALL,
};
use crate::http2::request::RequestKind;
use crate::http2::stream::AppState;
use crate::http2::stream_cost::reset_cost;

impl Connection {
    /// Processes frames and returns the input that is left if the application interrupts.
    pub(super) fn feed_frames<'a>(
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
        self.partial_frame.reserve_exact(missing);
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
        let metadata = self.request.metadata();
        let (token_size_bytes, timeout_us) = (metadata.token.len(), metadata.timeout_us);
        if !self.stream_reservation.grow(&self.transmit.streams, token_size_bytes, app) {
            return self.refuse_stream(id, COST_CHEAP);
        }
        let window_bytes = i64::from(self.transmit.limits.stream_window_bytes);
        let send_window = self.transmit.peer_initial_window();
        let slot = self.transmit.streams.insert(id, token_size_bytes);
        let stream = &mut self.transmit.streams[slot];
        stream.opened_ms = self.clock.now_ms();
        stream.timeout_ms = timeout_us.map(|it| it / 1_000);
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
            self.transmit.refuse(slot, 200, Code::ResourceExhausted, &text);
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

    /// Resets a stream that the application has not seen.
    fn reset_unseen(&mut self, slot: usize, code: ErrorCode) -> Outcome {
        let id = self.transmit.streams[slot].id;
        frame::write_reset(id, code, &mut self.transmit.output);
        self.transmit.streams.remove(slot);
        self.transmit.budget.spend(COST_RESET)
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
        let stream = &self.transmit.streams[slot];
        let cost = reset_cost(stream, self.clock.since(stream.opened_ms));
        self.discard(slot, app);
        self.transmit.budget.spend(cost)?;
        // Dropping the stream's pending output may have unblocked other streams.
        self.resume(app)
    }

    fn idle_error(&self, stream: StreamId) -> Outcome {
        assert!(stream == CONNECTION || self.last_stream < stream);
        protocol_error("a frame for an idle stream")
    }

    fn on_settings(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        app: &mut impl Application,
    ) -> Outcome {
        if header.stream != CONNECTION {
            return protocol_error("SETTINGS on a stream");
        }
        if header.has(flag::ACK) {
            if self.stage == Stage::Settings {
                return protocol_error("the first frame is not SETTINGS");
            }
            return check_size(payload, 0);
        }
        if !payload.len().is_multiple_of(6) {
            return Err(ConnectionError::new(ErrorCode::FrameSize, "truncated SETTINGS"));
        }
        if SETTINGS_ENTRIES_MAX * 6 < payload.len() {
            return Err(ConnectionError::new(ErrorCode::EnhanceYourCalm, "too many settings"));
        }
        let streams = self.stream_count();
        let at_full_rate = streams.min(COST_SETTINGS_STREAMS_FULL_RATE);
        let cost = COST_SETTINGS + 10 * (at_full_rate / 8 + (streams - at_full_rate) / 64) as i32;
        self.transmit.budget.spend(cost)?;
        let mut window_bytes = None;
        for entry in payload.chunks_exact(6) {
            let &[a, b, c, d, e, f] = entry else { unreachable!("chunks of six") };
            let (identifier, value) =
                (u16::from_be_bytes([a, b]), u32::from_be_bytes([c, d, e, f]));
            if identifier == setting::INITIAL_WINDOW_SIZE {
                check_window(i64::from(value) <= WINDOW_BYTES_MAX)?;
                window_bytes = Some(i64::from(value));
            } else {
                self.on_setting(identifier, value)?;
            }
        }
        // Changing the initial window visits every stream, so apply only the last of several
        // values.
        if let Some(window_bytes) = window_bytes {
            check_window(self.transmit.set_peer_initial_window(window_bytes))?;
        }
        if self.stage == Stage::Settings {
            self.stage = Stage::Running;
        }
        frame::write(kind::SETTINGS, flag::ACK, CONNECTION, &[], &mut self.transmit.output);
        self.resume(app)?;
        if window_bytes.is_some() {
            for slot in self.transmit.streams.in_order() {
                if self.transmit.streams[slot].app_state == AppState::Open {
                    self.credit_stream(slot);
                }
            }
        }
        Ok(())
    }

    fn on_setting(&mut self, identifier: u16, value: u32) -> Outcome {
        match identifier {
            setting::HEADER_TABLE_SIZE if (value as usize) < HEADER_TABLE_SIZE_BYTES_MAX => {
                self.transmit.headers.forbid_table();
            }
            setting::ENABLE_PUSH if 1 < value => {
                return protocol_error("ENABLE_PUSH is neither 0 nor 1");
            }
            setting::MAX_FRAME_SIZE => {
                if !(FRAME_SIZE_BYTES_MAX..1 << 24).contains(&(value as usize)) {
                    return protocol_error("MAX_FRAME_SIZE out of bounds");
                }
                self.transmit.set_peer_frame_size(value as usize);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_ping(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        check_size(payload, 8)?;
        if header.stream != CONNECTION {
            return protocol_error("PING on a stream");
        }
        if header.has(flag::ACK) {
            if self.drain == Drain::Announced && payload == DRAIN_PING {
                self.finish_drain();
            }
            return Ok(());
        }
        self.transmit.budget.spend(COST_CHEAP)?;
        frame::write(kind::PING, flag::ACK, CONNECTION, payload, &mut self.transmit.output);
        self.check_ping_interval()
    }

    fn on_goaway(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        if header.stream != CONNECTION {
            return protocol_error("GOAWAY on a stream");
        }
        if payload.len() < 8 {
            return Err(ConnectionError::new(ErrorCode::FrameSize, "truncated GOAWAY"));
        }
        self.transmit.budget.spend(COST_CHEAP)?;
        // The client opens no more streams. Those that are open are served until they end.
        self.finish_drain();
        Ok(())
    }

    fn on_window_update(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        app: &mut impl Application,
    ) -> Outcome {
        check_size(payload, 4)?;
        let increment = payload.iter().fold(0, |value, &byte| value << 8 | u32::from(byte));
        let increment_bytes = i64::from(increment & 0x7fff_ffff);
        if self.last_stream < header.stream {
            return self.idle_error(header.stream);
        }
        if increment_bytes < WINDOW_INCREMENT_BYTES_SMALL {
            self.transmit.budget.spend(COST_CHEAP)?;
        } else {
            self.transmit.sent_since_ping = true;
        }
        if header.stream == CONNECTION {
            if increment_bytes == 0 {
                return protocol_error("WINDOW_UPDATE of 0");
            }
            if !self.transmit.widen(increment_bytes) {
                let text = "connection window too large";
                return Err(ConnectionError::new(ErrorCode::FlowControl, text));
            }
        } else if let Some(slot) = self.transmit.streams.find(header.stream) {
            if increment_bytes == 0 {
                return self.reset(slot, ErrorCode::Protocol, app);
            }
            if !self.transmit.widen_stream(slot, increment_bytes) {
                return self.reset(slot, ErrorCode::FlowControl, app);
            }
            self.resume(app)?;
            // Its receive window may have been withheld while it was unread.
            if self.transmit.is_still_open(slot, header.stream) {
                self.credit_stream(slot);
            }
            return Ok(());
        }
        self.resume(app)
    }

    fn on_priority(&mut self, header: FrameHeader, payload: &[u8]) -> Outcome {
        if header.stream == CONNECTION {
            return protocol_error("PRIORITY on stream 0");
        }
        check_size(payload, 5)?;
        self.transmit.budget.spend(COST_CHEAP)
    }
}

fn check_window(is_valid: bool) -> Outcome {
    let error = ConnectionError::new(ErrorCode::FlowControl, "initial window too large");
    if is_valid { Ok(()) } else { Err(error) }
}

/// Refuses an oversized frame as soon as its header has arrived.
#[inline]
fn check_frame_size(header: FrameHeader) -> Outcome {
    if FRAME_SIZE_BYTES_MAX < header.size_bytes {
        return Err(ConnectionError::new(ErrorCode::FrameSize, "frame too large"));
    }
    Ok(())
}

fn check_size(payload: &[u8], size_bytes: usize) -> Outcome {
    if payload.len() == size_bytes {
        return Ok(());
    }
    Err(ConnectionError::new(ErrorCode::FrameSize, "a frame of the wrong size"))
}
