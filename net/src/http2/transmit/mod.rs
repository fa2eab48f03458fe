//! The sending half of an HTTP/2 connection: the interface through which the application sends gRPC
//! messages, statuses and plain HTTP responses.
//!
//! Response bytes go straight into the output buffer if the flow-control windows allow it.
//! Otherwise they wait in their stream as *pending* bytes.
//!
//! Invariants:
//! - The bytes of a stream are sent in order, and its status follows them.
//! - `pending_total` is the sum of the pending bytes of all streams, and `sendable_total` that of the
//!   streams whose send windows are positive.
//!
//! Source: RFC 9113, sections 5.2 and 6.9; gRPC over HTTP/2, "Responses".

mod close;
mod data_frames;
mod pieces;
mod unary;

use std::collections::VecDeque;

use api::status::Code;
use bytes::Bytes;

use super::flow_control::{FrameBudget, ReceiveWindow};
use super::frame::StreamId;
use super::limits::{DEFAULT_WINDOW_BYTES, FRAME_SIZE_BYTES_MAX, Limits};
use super::response::{HttpFields, ResponseHeaders};
use super::stream::{AppState, Ending, Exchange, Streams};
use crate::grpc::framing::{PREFIX_SIZE_BYTES, message_prefix, patch_prefix};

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
    /// The connection's send window.
    window: i64,
    peer_initial_window: i64,
    peer_frame_size_bytes_max: usize,
    /// Streams that have pending bytes and window, in round-robin order.
    ready: VecDeque<StreamId>,
    /// When pending bytes were last framed, a stream that sends whole messages had a backlog.
    is_contended: bool,
    pending_total: usize,
    /// The part of `pending_total` that waits for the connection, and not for a stream's own window.
    sendable_total: usize,
    /// The memory that holds the pending bytes, without the buffers that streams share.
    pub(super) pending_capacity_total: usize,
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
            is_contended: false,
            pending_total: 0,
            sendable_total: 0,
            pending_capacity_total: 0,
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
            self.on_pending(slot, size_bytes);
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
        let pending = &mut self.streams[slot].pending;
        pending.appendable().extend_from_slice(&message_prefix(size_bytes));
        pending.appendable().extend_from_slice(head);
        pending.push_shared(tail);
        self.on_pending(slot, PREFIX_SIZE_BYTES + size_bytes);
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

    /// Ends a call with a gRPC status, which follows all messages sent before. Without any message,
    /// the response is trailers-only. Does nothing if the stream is already finished. For an
    /// aborted stream, this reports that its lingering work is done.
    pub fn finish(&mut self, stream: StreamId, status: Code, message: &str) {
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
        self.on_pending(slot, body.len());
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
        self.on_pending(slot, bytes.len());
        self.budget.refill_for_sent(1);
        self.sent_since_ping = true;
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

    /// Makes a stream congested while it has any pending bytes, so that a client which stops reading
    /// leaves at most one message in it.
    pub fn pace(&mut self, stream: StreamId) {
        if let Some(slot) = self.open_slot(stream) {
            self.streams[slot].is_paced = true;
        }
    }

    /// Whether to stop producing for this stream until `Application::writable`.
    pub fn congested(&mut self, stream: StreamId) -> bool {
        let Some(slot) = self.open_slot(stream) else { return false };
        if !self.has_backlog(slot, self.limits.stream_pending_bytes_max) && !self.is_full() {
            return false;
        }
        self.block(slot);
        true
    }

    /// Queues the stream for a `writable` callback.
    fn block(&mut self, slot: usize) {
        let stream = &mut self.streams[slot];
        if !std::mem::replace(&mut stream.blocked, true) {
            self.blocked.push_back(stream.id);
        }
    }

    /// Whether the stream has `size_bytes` pending, or any in the middle of a message that is sent
    /// in pieces. Beside another stream's backlog, such a message needs one too, or it would get only
    /// one frame of each output buffer.
    #[inline]
    pub(super) fn has_backlog(&self, slot: usize, size_bytes: usize) -> bool {
        let stream = &self.streams[slot];
        let is_unbuffered = 0 < stream.message_left_bytes && !self.is_contended;
        let size_bytes = if is_unbuffered || stream.is_paced { 1 } else { size_bytes };
        size_bytes <= stream.pending.size_bytes()
    }

    /// Bytes of this stream that wait for flow-control window or for space in the output buffer.
    pub fn pending_bytes(&self, stream: StreamId) -> usize {
        self.streams.find(stream).map_or(0, |slot| self.streams[slot].pending.size_bytes())
    }

    /// The pending bytes of all streams together.
    pub fn pending_bytes_total(&self) -> usize {
        self.pending_total
    }

    /// The part of them that waits for the streams' own windows.
    pub(super) fn unread_bytes(&self) -> usize {
        self.pending_total - self.sendable_total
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

    /// Sets the headers that are added to the following plain HTTP responses.
    pub fn set_plain_fields(&mut self, fields: HttpFields) {
        self.headers.plain_fields = fields;
    }

    /// Whether so much output waits for the connection that no more requests are delivered.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.limits.pending_bytes_max <= self.sendable_total + self.output.len()
    }

    /// The bytes of further responses that would make the connection full, if they could not be sent.
    pub fn free_bytes(&self) -> usize {
        self.limits.pending_bytes_max.saturating_sub(self.sendable_total + self.output.len())
    }

    /// Ends an open stream with a gRPC status. The caller has already set `lingers` if needed.
    pub(super) fn finish_open(&mut self, slot: usize, status: Code, message: &str) {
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

    /// Drops the unsent part of an oversized response and fails the call.
    fn refuse_response(&mut self, slot: usize, size_bytes: usize) {
        let stream = self.streams[slot].id;
        let size_bytes = size_bytes - PREFIX_SIZE_BYTES;
        let size_bytes_max = self.limits.response_size_bytes_max;
        let text =
            format!("trying to send message larger than max ({size_bytes} vs. {size_bytes_max})");
        self.drop_pending(slot);
        self.finish(stream, Code::ResourceExhausted, &text);
    }
}

/// Appends a message with its gRPC prefix.
fn append_message(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
    let begin = out.len();
    out.extend_from_slice(&[0; PREFIX_SIZE_BYTES]);
    encode(out);
    assert!(begin + PREFIX_SIZE_BYTES <= out.len(), "encode only appends");
    patch_prefix(&mut out[begin..]);
}
