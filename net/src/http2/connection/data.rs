//! Reassembles gRPC messages from DATA frames and delivers them to the application.
//!
//! All connections of a thread share one memory budget for incomplete requests. A large message
//! must reserve its full size from that budget, and the reservation is called a *grant*. The
//! receive windows grow by the grant, so that the client can send the rest of the message.
//!
//! Invariants:
//! - A message that arrives whole in one frame is delivered without copying.
//! - A message that has to be buffered counts against both its stream's and the connection's
//!   window.
//! - The messages of a stream are delivered in order.
//! - No message is delivered while the responses that wait for the connection are at their size
//!   limit. Those that wait for a stream's own window do not count.
//!
//! Source: RFC 9113, sections 5.2 and 6.1; gRPC over HTTP/2, "Length-Prefixed-Message". The error
//! texts are grpc-go's.

use api::status::Code;

use super::{CONNECTION, Connection, Outcome, check_padding, protocol_error};
use crate::grpc::compression::{self, INFLATED_RATIO_MAX, InflateError};
use crate::grpc::framing::{PREFIX_SIZE_BYTES, Prefix, decode_prefix};
use crate::http2::application::{Application, Work};
use crate::http2::flow_control::InputPurpose;
use crate::http2::frame::{self, ConnectionError, ErrorCode, FrameHeader, StreamId, flag};
use crate::http2::limits::{
    COST_CHEAP, COST_DATA_EMPTY, INFLATED_RATIO_FREE, INFLATED_SIZE_BYTES_FREE,
};
use crate::http2::stream::{AppState, Encoding, Exchange};

impl Connection {
    pub(super) fn on_data(
        &mut self,
        header: FrameHeader,
        payload: &[u8],
        app: &mut impl Application,
    ) -> Outcome {
        if header.stream == CONNECTION || self.last_stream < header.stream {
            return protocol_error("DATA on an idle stream");
        }
        // Padding and data for closed streams count too. Otherwise the connection window would
        // leak.
        if !self.transmit.receive_window.consume(payload.len() as i64) {
            let text = "more DATA than the connection's window";
            return Err(ConnectionError::new(ErrorCode::FlowControl, text));
        }
        let data = check_padding(header, payload)?;
        let ends = header.has(flag::END_STREAM);
        if data.is_empty() && !ends {
            self.transmit.budget.spend(COST_DATA_EMPTY)?;
        }
        match self.transmit.streams.find(header.stream) {
            Some(slot) => self.on_stream_data(slot, payload.len(), data, ends, app)?,
            None if data.is_empty() => self.transmit.budget.spend(COST_CHEAP)?,
            None => {}
        }
        self.credit_connection(app);
        Ok(())
    }

    fn on_stream_data(
        &mut self,
        slot: usize,
        payload_size_bytes: usize,
        data: &[u8],
        ends: bool,
        app: &mut impl Application,
    ) -> Outcome {
        let stream = &mut self.transmit.streams[slot];
        if stream.peer_closed {
            // A lingering stream was reset, so data that was already in flight is not an error.
            let lingers = stream.lingers;
            return if lingers { Ok(()) } else { self.reset(slot, ErrorCode::StreamClosed, app) };
        }
        if !stream.receive_window.consume(payload_size_bytes as i64) {
            return self.reset(slot, ErrorCode::FlowControl, app);
        }
        stream.peer_closed = ends;
        let id = stream.id;
        match (stream.app_state, stream.exchange) {
            (AppState::Open, Exchange::Call) => self.deliver(slot, data, app)?,
            (AppState::Open, Exchange::Plain | Exchange::PlainHead) => {
                app.http_body(&mut self.transmit, id, data, ends);
                if let Some(slot) = self.transmit.open_slot(id) {
                    self.credit_stream(slot);
                }
                return Ok(());
            }
            (AppState::Finished, _) => {
                self.transmit.maybe_stop_upload(slot);
                self.transmit.maybe_remove(slot);
                return Ok(());
            }
        }
        if !self.transmit.is_still_open(slot, id) {
            return Ok(());
        }
        if ends {
            return self.on_peer_end(slot, app);
        }
        self.credit_stream(slot);
        Ok(())
    }

    /// Delivers the messages that `data` completes and buffers the rest.
    fn deliver(&mut self, slot: usize, data: &[u8], app: &mut impl Application) -> Outcome {
        let id = self.transmit.streams[slot].id;
        if self.transmit.streams[slot].message.is_empty() {
            // Most calls end with an empty frame that carries END_STREAM.
            if data.is_empty() {
                return Ok(());
            }
            let used = self.deliver_messages(slot, data, app)?;
            return if used < data.len() { self.buffer_message(id, &data[used..]) } else { Ok(()) };
        }
        self.buffer_message(id, data)?;
        self.deliver_buffered(id, app)
    }

    /// Delivers the complete messages in a stream's buffer.
    fn deliver_buffered(&mut self, id: StreamId, app: &mut impl Application) -> Outcome {
        let Some(slot) = self.transmit.open_slot(id) else { return Ok(()) };
        let stream = &self.transmit.streams[slot];
        if stream.held_back || !self.is_ready(&stream.message) {
            return Ok(());
        }
        let mut message = self.transmit.take_message(slot);
        let used = self.deliver_messages(slot, &message, app)?;
        if !self.transmit.is_still_open(slot, id) {
            return Ok(());
        }
        if used < message.len() {
            return self.buffer_message(id, &message[used..]);
        }
        message.clear();
        self.transmit.streams[slot].recycle_message(message);
        Ok(())
    }

    /// Whether `buffered` starts with a message that can be delivered or refused.
    fn is_ready(&self, buffered: &[u8]) -> bool {
        let Some(prefix) = decode_prefix(buffered) else { return false };
        PREFIX_SIZE_BYTES + prefix.size_bytes <= buffered.len()
            || 1 < prefix.flag
            || self.transmit.limits.message_size_bytes_max < prefix.size_bytes
    }

    /// Buffers the bytes of a message that is incomplete or held back.
    fn buffer_message(&mut self, id: StreamId, data: &[u8]) -> Outcome {
        if data.is_empty() {
            return Ok(());
        }
        let Some(slot) = self.transmit.open_slot(id) else { return Ok(()) };
        let stream = &mut self.transmit.streams[slot];
        let is_granted = 0 < stream.reserved_bytes;
        if is_granted && stream.message.capacity() < stream.reserved_bytes {
            stream.message.reserve_exact(stream.reserved_bytes - stream.message.len());
        }
        stream.message.extend_from_slice(data);
        stream.grown_ms = self.clock.now_ms();
        if is_granted {
            stream.receive_window.hold_granted(data.len());
            self.transmit.receive_window.hold_granted(data.len());
        } else {
            stream.receive_window.hold(data.len());
            self.transmit.receive_window.hold(data.len());
        }
        self.clock.on_message_bytes(data.len());
        self.maybe_want_grant(slot);
        Ok(())
    }

    /// Queues the stream for a grant if partial messages fill half of its window or of the
    /// connection's.
    fn maybe_want_grant(&mut self, slot: usize) {
        let is_strained = self.transmit.receive_window.is_strained();
        let stream = &mut self.transmit.streams[slot];
        let wants = is_strained || stream.receive_window.is_strained();
        let is_waiting = stream.wants_grant || stream.held_back || 0 < stream.reserved_bytes;
        if wants && !is_waiting && PREFIX_SIZE_BYTES <= stream.message.len() {
            stream.wants_grant = true;
            self.transmit.awaiting_grant.push_back(stream.id);
        }
    }

    /// Requests grants for the queued streams in order, until one is refused.
    pub fn request_grants(&mut self, app: &mut impl Application) {
        while let Some(&id) = self.transmit.awaiting_grant.front() {
            let slot = self.transmit.streams.find(id).expect("a removed stream is in no queue");
            let stream = &mut self.transmit.streams[slot];
            let prefix = decode_prefix(&stream.message)
                .expect("a stream that awaits a grant has a whole prefix");
            let size_bytes = PREFIX_SIZE_BYTES + prefix.size_bytes;
            if !app.reserve_input(size_bytes, InputPurpose::Message) {
                return self.shed_ungranted(app);
            }
            self.transmit.awaiting_grant.pop_front();
            stream.wants_grant = false;
            stream.reserved_bytes = size_bytes;
            stream.grown_ms = self.clock.now_ms();
            let held_bytes = stream.message.len();
            stream.receive_window.grant(size_bytes, held_bytes);
            self.transmit.receive_window.grant(size_bytes, held_bytes);
            self.clock.on_progress();
            self.credit_stream(slot);
            self.write_credit();
        }
    }

    /// Prevents a deadlock in which messages without a grant use up the connection window that a
    /// message with a grant needs. Refuses the most recently queued streams, which clients may
    /// retry.
    fn shed_ungranted(&mut self, app: &mut impl Application) {
        while self.transmit.receive_window.is_blocked() {
            let Some(&id) = self.transmit.awaiting_grant.back() else { return };
            let slot = self.transmit.streams.find(id).expect("a removed stream is in no queue");
            frame::write_reset(id, ErrorCode::RefusedStream, &mut self.transmit.output);
            self.discard(slot, app);
            self.write_credit();
        }
    }

    /// Returns used connection window to the client. If the client keeps using the window up, tries
    /// to enlarge it from the core's input budget.
    #[inline]
    fn credit_connection(&mut self, app: &mut impl Application) {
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

    /// Returns used stream window to the client, unless that leaves too many responses unread. Holding
    /// back the stream's messages instead would use up the window of the connection.
    #[inline]
    pub(super) fn credit_stream(&mut self, slot: usize) {
        let stream = &mut self.transmit.streams[slot];
        if stream.peer_closed
            || !stream.receive_window.may_owe_credit()
            || self.transmit.limits.pending_bytes_max <= stream.unread_bytes()
        {
            return;
        }
        let credit_bytes = stream.receive_window.take_credit();
        if 0 < credit_bytes {
            frame::write_window_update(stream.id, credit_bytes, &mut self.transmit.output);
        }
    }

    /// Delivers the complete messages at the start of `bytes` and returns the number of bytes
    /// consumed. If the stream ends meanwhile, all bytes count as consumed.
    fn deliver_messages(
        &mut self,
        slot: usize,
        bytes: &[u8],
        app: &mut impl Application,
    ) -> Result<usize, ConnectionError> {
        let id = self.transmit.streams[slot].id;
        let mut used = 0;
        while let Some(prefix) = decode_prefix(&bytes[used..]) {
            // The application may have finished the stream in the previous callback.
            if !self.transmit.is_still_open(slot, id) {
                return Ok(bytes.len());
            }
            let size_bytes_max = self.transmit.limits.message_size_bytes_max;
            let is_plain = prefix.flag == 0 && prefix.size_bytes <= size_bytes_max;
            if !is_plain && let Some((status, text)) = self.check_prefix(slot, prefix) {
                self.fail_call(slot, status, &text, app);
                return Ok(bytes.len());
            }
            let begin = used + PREFIX_SIZE_BYTES;
            let Some(body) = bytes.get(begin..begin + prefix.size_bytes) else { break };
            if self.transmit.is_full() {
                self.hold_back(slot);
                break;
            }
            self.clock.on_progress();
            let method = self.transmit.streams[slot].method;
            used = begin + prefix.size_bytes;
            if prefix.flag == 0 {
                app.message(&mut self.transmit, id, method, body);
            } else if !self.deliver_compressed(slot, body, app)? {
                return Ok(bytes.len());
            }
        }
        Ok(used)
    }

    /// Inflates and delivers a message. Returns false if that failed and ended the call.
    fn deliver_compressed(
        &mut self,
        slot: usize,
        body: &[u8],
        app: &mut impl Application,
    ) -> Result<bool, ConnectionError> {
        let size_bytes_max = self.transmit.limits.message_size_bytes_max;
        let stream = &self.transmit.streams[slot];
        let (id, method) = (stream.id, stream.method);
        let inflated = compression::inflate_gzip(body, size_bytes_max);
        // A malformed message was inflated to an unknown size, so charge for the worst case.
        let worst_bytes = size_bytes_max.min(body.len() * INFLATED_RATIO_MAX);
        let plain_bytes = inflated.as_ref().map_or(worst_bytes, Vec::len);
        let surplus_bytes = plain_bytes.saturating_sub(body.len() * INFLATED_RATIO_FREE);
        self.transmit.budget.spend((surplus_bytes / INFLATED_SIZE_BYTES_FREE) as i32)?;
        self.is_interrupted |= app.inflated(plain_bytes);
        let error = match inflated {
            Ok(plain) => {
                app.message(&mut self.transmit, id, method, &plain);
                return Ok(true);
            }
            Err(error) => error,
        };
        let (status, text) = match error {
            InflateError::TooLarge => (
                Code::ResourceExhausted,
                format!(
                    "grpc: received message after decompression larger than max {size_bytes_max}"
                ),
            ),
            InflateError::Malformed(fault) => (
                Code::Internal,
                format!("grpc: failed to decompress the received message: {fault}"),
            ),
        };
        self.fail_call(slot, status, &text, app);
        Ok(false)
    }

    /// Returns the error for a message whose prefix is invalid. Kept out of line, so that the hot
    /// path has no formatting code.
    #[cold]
    fn check_prefix(&self, slot: usize, prefix: Prefix) -> Option<(Code, String)> {
        let size_bytes_max = self.transmit.limits.message_size_bytes_max;
        let is_gzip = self.transmit.streams[slot].encoding == Encoding::Gzip;
        if 1 < prefix.flag {
            let text = format!("grpc: received unexpected payload format {}", prefix.flag);
            return Some((Code::Internal, text));
        }
        if size_bytes_max < prefix.size_bytes {
            let text = format!(
                "grpc: received message larger than max ({} vs. {size_bytes_max})",
                prefix.size_bytes
            );
            return Some((Code::ResourceExhausted, text));
        }
        if prefix.flag == 1 && !is_gzip {
            let text = "grpc: compressed flag set with identity or empty encoding";
            return Some((Code::Internal, text.to_owned()));
        }
        None
    }

    /// Holds back the stream's messages until the client has read some responses.
    fn hold_back(&mut self, slot: usize) {
        let stream = &mut self.transmit.streams[slot];
        assert!(!stream.held_back);
        stream.held_back = true;
        self.transmit.held_back.push_back(stream.id);
    }

    /// Delivers held-back messages in the order in which their streams were queued.
    pub(super) fn deliver_held_back(&mut self, app: &mut impl Application) -> Outcome {
        while !self.transmit.is_full() {
            let Some(id) = self.transmit.held_back.pop_front() else { return Ok(()) };
            let slot = self.transmit.streams.find(id).expect("a removed stream is in no queue");
            self.transmit.streams[slot].held_back = false;
            self.deliver_buffered(id, app)?;
            let Some(slot) = self.transmit.open_slot(id) else { continue };
            if self.transmit.streams[slot].peer_closed {
                self.on_peer_end(slot, app)?;
            } else {
                self.maybe_want_grant(slot);
                self.credit_stream(slot);
            }
            self.credit_connection(app);
        }
        Ok(())
    }

    /// Handles the client's END_STREAM once all earlier messages have been delivered.
    pub(super) fn on_peer_end(&mut self, slot: usize, app: &mut impl Application) -> Outcome {
        let stream = &self.transmit.streams[slot];
        assert!(stream.peer_closed);
        if stream.app_state == AppState::Finished {
            self.transmit.maybe_remove(slot);
        } else if stream.exchange != Exchange::Call {
            // The request has no body, or ends with trailers.
            let id = stream.id;
            app.http_body(&mut self.transmit, id, &[], true);
        } else if stream.held_back {
            // The held-back messages come first; `deliver_held_back` calls this function again.
        } else if !stream.message.is_empty() {
            self.fail_call(slot, Code::Internal, "unexpected EOF", app);
        } else {
            let (id, method) = (stream.id, stream.method);
            app.half_close(&mut self.transmit, id, method);
        }
        Ok(())
    }

    /// Fails a call: the client gets `status`, and the application gets an `aborted` callback.
    pub(super) fn fail_call(
        &mut self,
        slot: usize,
        status: Code,
        text: &str,
        app: &mut impl Application,
    ) {
        let stream = &mut self.transmit.streams[slot];
        assert!(stream.app_state == AppState::Open);
        if 0 < stream.message_left_bytes {
            // Part of a response message has been sent, and a status cannot follow half a message.
            return self.give_up(slot, app);
        }
        stream.lingers = app.aborted(stream.id, stream.method) == Work::Lingers;
        self.transmit.finish_open(slot, status, text);
    }
}
