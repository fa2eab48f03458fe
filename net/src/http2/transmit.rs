//! The sending half of an HTTP/2 connection: the interface through which the application sends gRPC
//! messages, statuses and plain HTTP responses.
//!
//! Response bytes go straight into the output buffer if the flow-control windows allow it.
//! Otherwise they wait in their stream as *pending* bytes.
//!
//! Invariants:
//! - The bytes of a stream are sent in order, and its status follows them.
//! - `pending_total` is the sum of the pending bytes of all streams.
//!
//! Source: RFC 9113, sections 5.2 and 6.9; gRPC over HTTP/2, "Responses".

mod unary;

use std::collections::VecDeque;

use bytes::Bytes;

use super::StreamId;
use super::flow_control::{FrameBudget, ReceiveWindow};
use super::frame::{self, ErrorCode, FrameHeader, HEADER_SIZE_BYTES, flag, kind};
use super::limits::{
    DATA_SIZE_BYTES_MAX, DEFAULT_WINDOW_BYTES, FRAME_SIZE_BYTES_MAX, Limits,
    RECYCLED_BUFFER_BYTES_MAX, WINDOW_BYTES_MAX,
};
use super::response::ResponseHeaders;
use super::stream::{AppState, Ending, Exchange, Streams};
use crate::grpc::framing::{PREFIX_SIZE_BYTES, message_prefix, patch_prefix};
use crate::grpc::status;
use crate::http1::HttpFields;

/// The sending half of a connection.
pub struct Transmit {
    pub(super) limits: Limits,
    pub(super) output: Vec<u8>,
    pub(super) streams: Streams,
    pub(super) budget: FrameBudget,
    pub(super) headers: ResponseHeaders,
    /// Streams for which `congested` returned true and that wait for a `writable` callback.
    pub(super) blocked: VecDeque<StreamId>,
    /// Streams whose partial message waits for a grant from the core's input budget.
    pub(super) awaiting_grant: VecDeque<StreamId>,
    /// Streams whose messages are held back until the client has read some responses.
    pub(super) held_back: VecDeque<StreamId>,
    /// The connection's receive window.
    pub(super) receive_window: ReceiveWindow,
    /// Grants that have ended but have not been released to the core's input budget yet.
    pub(super) release_due_bytes: usize,
    /// Since the client's last ping, the server has sent a response or the client has shown that it
    /// is reading one.
    pub(super) sent_since_ping: bool,
    /// Pending bytes were framed since this was last cleared.
    pub(super) progressed: bool,
    window: i64,
    peer_initial_window: i64,
    peer_frame_size_bytes_max: usize,
    ready: VecDeque<StreamId>,
    pending_total: usize,
    /// The part of `pending_total` that is shared with other streams.
    pub(super) shared_total: usize,
    tail: Option<Tail>,
    is_memory_low: bool,
}

/// The DATA frame at the end of the output.
#[derive(Clone, Copy)]
struct Tail {
    stream: StreamId,
    begin: usize,
    end: usize,
}

impl Transmit {
    pub(super) fn new(limits: Limits) -> Transmit {
        let window = i64::from(limits.connection_window_bytes_min);
        Transmit {
            limits,
            output: Vec::new(),
            streams: Streams::default(),
            budget: FrameBudget::new(),
            headers: ResponseHeaders::new(),
            blocked: VecDeque::new(),
            awaiting_grant: VecDeque::new(),
            held_back: VecDeque::new(),
            receive_window: ReceiveWindow::new(DEFAULT_WINDOW_BYTES, window),
            release_due_bytes: 0,
            sent_since_ping: false,
            progressed: false,
            window: DEFAULT_WINDOW_BYTES,
            peer_initial_window: DEFAULT_WINDOW_BYTES,
            peer_frame_size_bytes_max: FRAME_SIZE_BYTES_MAX,
            ready: VecDeque::new(),
            pending_total: 0,
            shared_total: 0,
            tail: None,
            is_memory_low: false,
        }
    }

    /// Sends one gRPC message. `encode` must append the message to the buffer and leave the rest of
    /// it alone. Does nothing if the stream is closed or finished.
    pub fn send(&mut self, stream: StreamId, encode: impl FnOnce(&mut Vec<u8>)) {
        let Some(slot) = self.open_slot(stream) else { return };
        if !self.streams[slot].headers_sent {
            self.streams[slot].headers_sent = true;
            self.headers.write_headers(stream, &mut self.output);
        }
        let size_bytes = if self.sends_directly(slot) {
            self.send_directly(slot, encode)
        } else {
            let pending = self.streams[slot].pending.appendable();
            let begin = pending.len();
            append_message(pending, encode);
            let size_bytes = pending.len() - begin;
            self.pending_total += size_bytes;
            self.enqueue(slot);
            size_bytes
        };
        self.on_sent(slot, size_bytes);
    }

    /// Like [`Transmit::send`], for the message `head` followed by `tail`. The tail is not copied
    /// until the client has window for it, so many streams can share one buffer.
    pub fn send_shared(&mut self, stream: StreamId, head: &[u8], tail: Bytes) {
        let Some(slot) = self.open_slot(stream) else { return };
        if !self.streams[slot].headers_sent {
            self.streams[slot].headers_sent = true;
            self.headers.write_headers(stream, &mut self.output);
        }
        let size_bytes = head.len() + tail.len();
        self.pending_total += PREFIX_SIZE_BYTES + size_bytes;
        self.shared_total += tail.len();
        let pending = &mut self.streams[slot].pending;
        pending.appendable().extend_from_slice(&message_prefix(size_bytes));
        pending.appendable().extend_from_slice(head);
        pending.push_shared(tail);
        self.enqueue(slot);
        self.on_sent(slot, PREFIX_SIZE_BYTES + size_bytes);
    }

    /// Bookkeeping after a message has been framed or queued. `size_bytes` includes its prefix.
    #[inline]
    fn on_sent(&mut self, slot: usize, size_bytes: usize) {
        self.budget.refill_for_sent(1);
        self.sent_since_ping = true;
        if self.limits.response_size_bytes_max < size_bytes - PREFIX_SIZE_BYTES {
            self.refuse_response(slot, size_bytes);
        }
        self.pump();
    }

    /// Starts a gRPC message of `size_bytes`, to be sent in pieces with
    /// [`Transmit::continue_message`]. Returns false if no pieces may follow, because the stream is
    /// closed or finished or the message is too large.
    pub fn begin_message(&mut self, stream: StreamId, size_bytes: usize) -> bool {
        let Some(slot) = self.open_slot(stream) else { return false };
        assert!(self.streams[slot].message_left_bytes == 0, "the previous message is complete");
        if !self.streams[slot].headers_sent {
            self.streams[slot].headers_sent = true;
            self.headers.write_headers(stream, &mut self.output);
        }
        self.budget.refill_for_sent(1);
        self.sent_since_ping = true;
        if self.limits.response_size_bytes_max < size_bytes {
            self.refuse_response(slot, PREFIX_SIZE_BYTES + size_bytes);
            return false;
        }
        self.streams[slot].message_left_bytes = size_bytes;
        let pending = self.streams[slot].pending.appendable();
        pending.extend_from_slice(&message_prefix(size_bytes));
        self.pending_total += PREFIX_SIZE_BYTES;
        self.enqueue(slot);
        self.pump();
        true
    }

    /// Sends the next piece of the current message, which `encode` appends. Check
    /// [`Transmit::congested`] first. Returns false if the stream is closed.
    pub fn continue_message(
        &mut self,
        stream: StreamId,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        let Some(slot) = self.open_slot(stream) else { return false };
        let pending = self.streams[slot].pending.appendable();
        let begin = pending.len();
        encode(pending);
        assert!(begin <= pending.len(), "encode only appends");
        let size_bytes = pending.len() - begin;
        assert!(
            size_bytes <= self.streams[slot].message_left_bytes,
            "the pieces fit the declared size"
        );
        self.streams[slot].message_left_bytes -= size_bytes;
        self.pending_total += size_bytes;
        self.sent_since_ping = true;
        self.enqueue(slot);
        self.pump();
        true
    }

    /// Ends a call with a gRPC status, which follows all messages sent before. Without any message,
    /// the response is trailers-only. Does nothing if the stream is already finished. For an
    /// aborted stream, this reports that its lingering work is done.
    pub fn finish(&mut self, stream: StreamId, status: u32, message: &str) {
        let Some(slot) = self.streams.find(stream) else { return };
        if self.streams[slot].lingers {
            self.streams[slot].lingers = false;
            return self.maybe_remove(slot);
        }
        if self.streams[slot].app_state == AppState::Finished {
            return;
        }
        self.finish_open(slot, status, message);
    }

    /// Sends a complete response to a plain HTTP request. Does nothing if the stream is closed or
    /// finished.
    pub fn respond(&mut self, stream: StreamId, status: u16, content_type: &str, body: &[u8]) {
        let Some(slot) = self.open_slot(stream) else { return };
        assert!(self.streams[slot].exchange != Exchange::Call, "calls end with finish");
        self.streams[slot].app_state = AppState::Finished;
        self.streams[slot].headers_sent = true;
        self.budget.refill_for_sent(1);
        let ends = body.is_empty() || self.streams[slot].exchange == Exchange::PlainHead;
        let out = &mut self.output;
        self.headers.write_plain(stream, status, content_type, Some(body.len()), ends, out);
        self.sent_since_ping = true;
        if ends {
            return self.on_local_end(slot);
        }
        self.streams[slot].pending.appendable().extend_from_slice(body);
        self.streams[slot].ending = Some(Ending::Data);
        self.pending_total += body.len();
        self.enqueue(slot);
        self.pump();
    }

    /// Starts a plain HTTP response of unknown size.
    pub fn begin_body(&mut self, stream: StreamId, status: u16, content_type: &str) {
        let Some(slot) = self.open_slot(stream) else { return };
        assert!(self.streams[slot].exchange != Exchange::Call && !self.streams[slot].headers_sent);
        self.streams[slot].headers_sent = true;
        self.budget.refill_for_sent(1);
        self.sent_since_ping = true;
        self.headers.write_plain(stream, status, content_type, None, false, &mut self.output);
    }

    /// Sends part of the body that [`Transmit::begin_body`] started.
    pub fn send_body(&mut self, stream: StreamId, bytes: &[u8]) {
        let Some(slot) = self.open_slot(stream) else { return };
        assert!(self.streams[slot].headers_sent, "a body follows its headers");
        if self.streams[slot].exchange == Exchange::PlainHead {
            return;
        }
        self.streams[slot].pending.appendable().extend_from_slice(bytes);
        self.pending_total += bytes.len();
        self.budget.refill_for_sent(1);
        self.sent_since_ping = true;
        self.enqueue(slot);
        self.pump();
    }

    /// Ends the body that [`Transmit::begin_body`] started.
    pub fn end_body(&mut self, stream: StreamId) {
        let Some(slot) = self.open_slot(stream) else { return };
        assert!(self.streams[slot].headers_sent, "a body follows its headers");
        self.streams[slot].app_state = AppState::Finished;
        self.streams[slot].ending = Some(Ending::Data);
        if self.streams[slot].pending.is_empty() {
            self.end(slot);
        }
    }

    /// Whether to stop producing for this stream until `Application::writable`.
    pub fn congested(&mut self, stream: StreamId) -> bool {
        let Some(slot) = self.open_slot(stream) else { return false };
        let pending_bytes = self.streams[slot].pending.size_bytes();
        if pending_bytes < self.limits.stream_pending_bytes_max && !self.is_full() {
            return false;
        }
        if !self.streams[slot].blocked {
            self.streams[slot].blocked = true;
            self.blocked.push_back(stream);
        }
        true
    }

    /// Bytes of this stream that wait for flow-control window or for space in the output buffer.
    pub fn pending_bytes(&self, stream: StreamId) -> usize {
        self.streams.find(stream).map_or(0, |slot| self.streams[slot].pending.size_bytes())
    }

    /// The pending bytes of all streams together.
    pub fn pending_bytes_total(&self) -> usize {
        self.pending_total
    }

    /// Whether the stream can still be sent on: known, not reset, not finished.
    pub fn is_open(&self, stream: StreamId) -> bool {
        self.open_slot(stream).is_some()
    }

    /// While memory is low, at most one frame of pending bytes is copied to the output ahead of the
    /// transport. Otherwise many clients that open their windows at once would each get a copy of a
    /// shared buffer.
    pub fn set_memory_low(&mut self, is_low: bool) {
        self.is_memory_low = is_low;
    }

    /// Sets the headers that are added to every plain HTTP response.
    pub fn set_plain_fields(&mut self, fields: HttpFields) {
        self.headers.plain_fields = fields;
    }

    /// Whether so much output is unsent that no more requests are delivered.
    pub fn is_full(&self) -> bool {
        self.limits.pending_bytes_max <= self.pending_total + self.output.len()
    }

    /// Ends an open stream with a gRPC status. The caller has already set `lingers` if needed.
    pub(super) fn finish_open(&mut self, slot: usize, status: u32, message: &str) {
        assert!(self.streams[slot].app_state == AppState::Open);
        assert!(self.streams[slot].message_left_bytes == 0, "the last message is complete");
        self.streams[slot].app_state = AppState::Finished;
        self.budget.refill_for_sent(1);
        self.abandon_message(slot);
        if self.streams[slot].pending.is_empty() {
            self.write_status(slot, status, message);
        } else {
            let message = message.to_owned();
            self.streams[slot].ending = Some(Ending::Status { status, message });
        }
    }

    #[inline]
    pub(super) fn open_slot(&self, stream: StreamId) -> Option<usize> {
        let slot = self.streams.find(stream)?;
        (self.streams[slot].app_state == AppState::Open).then_some(slot)
    }

    /// Whether `stream` still occupies `slot` and is open. The application may have ended it during
    /// a callback.
    #[inline]
    pub(super) fn is_still_open(&self, slot: usize, stream: StreamId) -> bool {
        let found = self.streams.get(slot);
        found.is_some_and(|found| found.id == stream && found.app_state == AppState::Open)
    }

    /// Whether a message may be encoded straight into the output.
    #[inline]
    fn sends_directly(&self, slot: usize) -> bool {
        let stream = &self.streams[slot];
        stream.pending.is_empty()
            && 0 < stream.send_window.min(self.window)
            && self.output.len() < self.limits.output_bytes_max
    }

    /// Encodes a message into the output. If the last frame there is a DATA frame of the same
    /// stream, the message is appended to that frame, because h2 clients close a connection on
    /// which many small DATA frames wait unread. Whatever exceeds the frame size or a window
    /// becomes pending.
    fn send_directly(&mut self, slot: usize, encode: impl FnOnce(&mut Vec<u8>)) -> usize {
        let stream = self.streams[slot].id;
        let end = self.output.len();
        let tail = self.tail.filter(|tail| tail.stream == stream && tail.end == end);
        if tail.is_none() {
            self.output.extend_from_slice(&[0; HEADER_SIZE_BYTES]);
        }
        let begin = self.output.len();
        append_message(&mut self.output, encode);
        let size_bytes = self.output.len() - begin;
        if let Some(tail) = tail {
            let joined = end - tail.begin - HEADER_SIZE_BYTES;
            let fits = joined + size_bytes <= self.frame_size_bytes_max();
            if fits && size_bytes <= self.allowed_bytes(slot) {
                self.close_frame(slot, tail.begin, size_bytes);
                return size_bytes;
            }
        }
        self.frame_message(slot, begin, tail.is_none());
        size_bytes
    }

    /// Frames as much of the message at the end of the output as the frame size and the windows
    /// allow. The rest becomes pending. `has_header_space` means that space for the frame header
    /// precedes the message.
    fn frame_message(&mut self, slot: usize, begin: usize, has_header_space: bool) {
        let size_bytes = self.output.len() - begin;
        let first = size_bytes.min(self.frame_size_bytes_max()).min(self.allowed_bytes(slot));
        assert!(0 < first);
        if first < size_bytes {
            let rest = &self.output[begin + first..];
            self.streams[slot].pending.appendable().extend_from_slice(rest);
            self.pending_total += size_bytes - first;
            self.output.truncate(begin + first);
            if RECYCLED_BUFFER_BYTES_MAX + self.output.len() < size_bytes - first {
                // The message would otherwise take its memory twice. A copy frees the large buffer
                // as a whole, so that the next large message can reuse it.
                self.output = self.output.clone();
            }
        }
        let frame_begin = if has_header_space {
            begin - HEADER_SIZE_BYTES
        } else {
            self.output.extend_from_slice(&[0; HEADER_SIZE_BYTES]);
            self.output.copy_within(begin..begin + first, begin + HEADER_SIZE_BYTES);
            begin
        };
        self.close_frame(slot, frame_begin, first);
        if first < size_bytes {
            self.enqueue(slot);
        }
    }

    /// The smaller of the stream's and the connection's send window. Both must be positive.
    #[inline]
    fn allowed_bytes(&self, slot: usize) -> usize {
        self.streams[slot].send_window.min(self.window) as usize
    }

    /// Writes the header of the DATA frame that spans from `begin` to the end of the output, and
    /// deducts `added_bytes` from the windows.
    #[inline]
    fn close_frame(&mut self, slot: usize, begin: usize, added_bytes: usize) {
        let stream = self.streams[slot].id;
        let size_bytes = self.output.len() - begin - HEADER_SIZE_BYTES;
        assert!(size_bytes <= self.frame_size_bytes_max());
        let header = FrameHeader { size_bytes, kind: kind::DATA, flags: 0, stream };
        self.output[begin..begin + HEADER_SIZE_BYTES].copy_from_slice(&header.encode());
        self.consume_window(slot, added_bytes);
        self.tail = Some(Tail { stream, begin, end: self.output.len() });
    }

    /// Deducts sent bytes from the stream's and the connection's send window.
    #[inline]
    fn consume_window(&mut self, slot: usize, added_bytes: usize) {
        self.streams[slot].send_window -= added_bytes as i64;
        self.window -= added_bytes as i64;
    }

    #[inline]
    fn frame_size_bytes_max(&self) -> usize {
        self.peer_frame_size_bytes_max.min(DATA_SIZE_BYTES_MAX)
    }

    /// Drops the unsent part of an oversized response and fails the call.
    fn refuse_response(&mut self, slot: usize, size_bytes: usize) {
        let stream = self.streams[slot].id;
        let size_bytes = size_bytes - PREFIX_SIZE_BYTES;
        let size_bytes_max = self.limits.response_size_bytes_max;
        let text =
            format!("trying to send message larger than max ({size_bytes} vs. {size_bytes_max})");
        self.drop_pending(slot);
        self.finish(stream, status::RESOURCE_EXHAUSTED, &text);
    }

    /// Adds the stream to `ready` if it has pending bytes and window.
    fn enqueue(&mut self, slot: usize) {
        let stream = &mut self.streams[slot];
        if !stream.queued && !stream.pending.is_empty() && 0 < stream.send_window {
            stream.queued = true;
            self.ready.push_back(stream.id);
        }
    }

    /// Frames pending bytes round-robin, one frame per stream, as far as the windows and the output
    /// limit allow.
    #[inline]
    pub(super) fn pump(&mut self) {
        if !self.ready.is_empty() {
            self.frame_pending();
        }
    }

    fn frame_pending(&mut self) {
        let output_bytes_max =
            if self.is_memory_low { FRAME_SIZE_BYTES_MAX } else { self.limits.output_bytes_max };
        while 0 < self.window && self.output.len() < output_bytes_max {
            let Some(id) = self.ready.pop_front() else { return };
            // The queue may hold stale entries for streams that were reset or dropped their pending
            // bytes.
            let Some(slot) = self.streams.find(id) else { continue };
            if !std::mem::take(&mut self.streams[slot].queued) {
                continue;
            }
            let allowed = self.streams[slot].send_window.min(self.window);
            if allowed <= 0 {
                continue;
            }
            let size_bytes = self.streams[slot].pending.size_bytes();
            let size_bytes = size_bytes.min(allowed as usize).min(self.frame_size_bytes_max());
            let begin = self.output.len();
            self.output.extend_from_slice(&[0; HEADER_SIZE_BYTES]);
            let pending = &mut self.streams[slot].pending;
            let shared_bytes = pending.shared_bytes();
            pending.take(size_bytes, &mut self.output);
            self.shared_total -= shared_bytes - pending.shared_bytes();
            self.pending_total -= size_bytes;
            self.close_frame(slot, begin, size_bytes);
            self.progressed = true;
            if self.streams[slot].pending.is_empty() {
                self.end(slot);
            } else {
                self.enqueue(slot);
            }
        }
    }

    /// Ends the response, if the application has finished it, now that its last pending byte is
    /// framed.
    fn end(&mut self, slot: usize) {
        match self.streams[slot].ending.take() {
            None => {}
            Some(Ending::Status { status, message }) => self.write_status(slot, status, &message),
            Some(Ending::Data) => {
                let stream = self.streams[slot].id;
                frame::write(kind::DATA, flag::END_STREAM, stream, &[], &mut self.output);
                self.on_local_end(slot);
            }
        }
    }

    fn write_status(&mut self, slot: usize, status: u32, message: &str) {
        let stream = self.streams[slot].id;
        let out = &mut self.output;
        if self.streams[slot].headers_sent {
            self.headers.write_trailers(stream, status, message, out);
        } else {
            self.headers.write_trailers_only(stream, 200, status, message, out);
        }
        self.sent_since_ping = true;
        self.on_local_end(slot);
    }

    /// Refuses a request that the application has not seen.
    pub(super) fn refuse(&mut self, slot: usize, http_status: u16, status: u32, message: &str) {
        let stream = self.streams[slot].id;
        assert!(!self.streams[slot].headers_sent);
        self.streams[slot].app_state = AppState::Finished;
        let out = &mut self.output;
        self.headers.write_trailers_only(stream, http_status, status, message, out);
        self.on_local_end(slot);
    }

    /// Records that END_STREAM was sent. The stream then waits for the client's END_STREAM: a reset
    /// now would cancel the call on a client that is still sending.
    fn on_local_end(&mut self, slot: usize) {
        self.streams[slot].local_closed = true;
        self.maybe_stop_upload(slot);
        self.maybe_remove(slot);
    }

    /// Resets a stream whose client keeps sending after the response has ended (RFC 9113, section
    /// 8.1). This waits until half the window is used, by which time a short request has ended.
    #[inline]
    pub(super) fn maybe_stop_upload(&mut self, slot: usize) {
        let stream = &mut self.streams[slot];
        if !stream.local_closed || stream.peer_closed {
            return;
        }
        let window = &stream.receive_window;
        if window.available_bytes() < window.base_bytes() / 2 {
            stream.peer_closed = true;
            frame::write_reset(stream.id, ErrorCode::NoError, &mut self.output);
        }
    }

    /// Removes the stream if both sides have closed it and no work lingers.
    pub(super) fn maybe_remove(&mut self, slot: usize) {
        if self.streams[slot].is_closed() {
            self.detach(slot);
            self.streams.remove(slot);
        }
    }

    /// Drops the stream's buffered data and removes it from every queue. Usually there is nothing
    /// to do.
    #[inline]
    pub(super) fn detach(&mut self, slot: usize) {
        let stream = &self.streams[slot];
        if stream.is_waiting() {
            return self.detach_waiting(slot);
        }
        assert!(stream.receive_window.held_bytes() == 0);
    }

    fn detach_waiting(&mut self, slot: usize) {
        self.drop_pending(slot);
        self.abandon_message(slot);
        let stream = &mut self.streams[slot];
        stream.ending = None;
        if std::mem::take(&mut stream.blocked) {
            let id = stream.id;
            self.blocked.retain(|&other| other != id);
        }
    }

    /// Empties every queue before all streams are removed, which avoids a linear search per stream.
    pub(super) fn clear_queues(&mut self) {
        self.blocked.clear();
        self.awaiting_grant.clear();
        self.held_back.clear();
        self.ready.clear();
    }

    /// Drops the stream's buffered request bytes and its grant.
    #[inline]
    pub(super) fn abandon_message(&mut self, slot: usize) {
        let stream = &self.streams[slot];
        if stream.holds_message() {
            return self.abandon_held_message(slot);
        }
        assert!(stream.receive_window.held_bytes() == 0);
    }

    fn abandon_held_message(&mut self, slot: usize) {
        let mut message = self.take_message(slot);
        message.clear();
        self.streams[slot].recycle_message(message);
        let stream = &mut self.streams[slot];
        if std::mem::take(&mut stream.held_back) {
            let id = stream.id;
            self.held_back.retain(|&other| other != id);
        }
    }

    /// Takes the stream's buffered request bytes and ends its grant.
    pub(super) fn take_message(&mut self, slot: usize) -> Vec<u8> {
        let stream = &mut self.streams[slot];
        let held_bytes = stream.message.len();
        let reserved_bytes = std::mem::take(&mut stream.reserved_bytes);
        if 0 < reserved_bytes {
            stream.receive_window.revoke(reserved_bytes, held_bytes);
            self.receive_window.revoke(reserved_bytes, held_bytes);
            self.release_due_bytes += reserved_bytes;
        } else if 0 < held_bytes {
            stream.receive_window.unhold(held_bytes);
            self.receive_window.unhold(held_bytes);
        }
        assert!(stream.receive_window.held_bytes() == 0);
        if std::mem::take(&mut stream.wants_grant) {
            let id = stream.id;
            self.awaiting_grant.retain(|&other| other != id);
        }
        std::mem::take(&mut stream.message)
    }

    fn drop_pending(&mut self, slot: usize) {
        let stream = &mut self.streams[slot];
        self.pending_total -= stream.pending.size_bytes();
        self.shared_total -= stream.pending.shared_bytes();
        stream.pending.clear();
        // Thousands of streams may be reset at once, so stale entries are removed from the queue in
        // batches.
        if std::mem::take(&mut stream.queued)
            && 2 * self.streams.count() + READY_CLEANUP_LEN_MIN < self.ready.len()
        {
            self.ready.retain(|id| {
                let slot = self.streams.find(*id);
                slot.is_some_and(|slot| self.streams[slot].queued)
            });
        }
    }

    /// The initial send window of a new stream.
    pub(super) fn peer_initial_window(&self) -> i64 {
        self.peer_initial_window
    }

    /// Adds to the connection's send window. Returns false on overflow.
    pub(super) fn widen(&mut self, increment_bytes: i64) -> bool {
        self.window += increment_bytes;
        self.window <= WINDOW_BYTES_MAX
    }

    /// Adds to a stream's send window. Returns false on overflow.
    pub(super) fn widen_stream(&mut self, slot: usize, increment_bytes: i64) -> bool {
        self.streams[slot].send_window += increment_bytes;
        if WINDOW_BYTES_MAX < self.streams[slot].send_window {
            return false;
        }
        self.enqueue(slot);
        true
    }

    /// Applies a new initial window size. Every stream's window changes by the difference and may
    /// become negative (RFC 9113, section 6.9.2). Returns false if one overflows.
    pub(super) fn set_peer_initial_window(&mut self, window_bytes: i64) -> bool {
        assert!(0 <= window_bytes && window_bytes <= WINDOW_BYTES_MAX);
        let difference = window_bytes - self.peer_initial_window;
        self.peer_initial_window = window_bytes;
        self.streams.in_order().into_iter().all(|slot| self.widen_stream(slot, difference))
    }

    /// Applies the client's maximum frame size.
    pub(super) fn set_peer_frame_size(&mut self, size_bytes: usize) {
        assert!(FRAME_SIZE_BYTES_MAX <= size_bytes);
        self.peer_frame_size_bytes_max = size_bytes;
    }

    /// Stops the last frame from growing, because the caller may now take the output.
    pub(super) fn freeze_output(&mut self) {
        self.tail = None;
    }
}

/// A `ready` queue shorter than this is never searched for stale entries.
const READY_CLEANUP_LEN_MIN: usize = 64;

/// Appends a message with its gRPC prefix.
fn append_message(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
    let begin = out.len();
    out.extend_from_slice(&[0; PREFIX_SIZE_BYTES]);
    encode(out);
    assert!(begin + PREFIX_SIZE_BYTES <= out.len(), "encode only appends");
    patch_prefix(&mut out[begin..]);
}
