//! Closes HTTP/2 streams: writes the frame that ends a response, and removes finished streams from
//! the connection.
//!
//! Invariants:
//! - A removed stream has no buffered bytes and no memory reserved for it.
//! - A removed stream is taken out of all of the connection's queues except `ready`, where streams
//!   wait for their turn to send. Its stale entry in `ready` is skipped.
//!
//! Source: RFC 9113, sections 5.1 and 8.1.

use api::status::Code;

use super::Transmit;
use crate::http2::frame::{self, ErrorCode, flag, kind};
use crate::http2::stream::{AppState, Ending};

/// A `ready` queue shorter than this is never searched for stale entries.
const READY_CLEANUP_LEN_MIN: usize = 64;

impl Transmit {
    /// Ends the response, if the application has finished it, now that its last pending byte is
    /// framed.
    pub(super) fn end(&mut self, slot: usize) {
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

    pub(super) fn write_status(&mut self, slot: usize, status: Code, message: &str) {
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
    pub(in crate::http2) fn refuse(
        &mut self,
        slot: usize,
        http_status: u16,
        status: Code,
        message: &str,
    ) {
        let stream = self.streams[slot].id;
        assert!(!self.streams[slot].headers_sent);
        self.streams[slot].app_state = AppState::Finished;
        let out = &mut self.output;
        self.headers.write_trailers_only(stream, http_status, status, message, out);
        self.on_local_end(slot);
    }

    /// Records that END_STREAM was sent. The stream then waits for the client's END_STREAM: a reset
    /// now would cancel the call on a client that is still sending.
    pub(super) fn on_local_end(&mut self, slot: usize) {
        self.streams[slot].local_closed = true;
        self.maybe_stop_upload(slot);
        self.maybe_remove(slot);
    }

    /// Resets a stream whose client keeps sending after the response has ended (RFC 9113, section
    /// 8.1). This waits until half the window is used, by which time a short request has ended.
    #[inline]
    pub(in crate::http2) fn maybe_stop_upload(&mut self, slot: usize) {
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
    pub(in crate::http2) fn maybe_remove(&mut self, slot: usize) {
        if self.streams[slot].is_closed() {
            self.detach(slot);
            self.streams.remove(slot);
        }
    }

    /// Drops the stream's buffered data and removes it from every queue. Usually there is nothing
    /// to do.
    #[inline]
    pub(in crate::http2) fn detach(&mut self, slot: usize) {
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
    pub(in crate::http2) fn clear_queues(&mut self) {
        self.blocked.clear();
        self.awaiting_grant.clear();
        self.held_back.clear();
        self.ready.clear();
    }

    /// Drops the stream's buffered request bytes and its grant.
    #[inline]
    pub(in crate::http2) fn abandon_message(&mut self, slot: usize) {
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
    pub(in crate::http2) fn take_message(&mut self, slot: usize) -> Vec<u8> {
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

    pub(super) fn drop_pending(&mut self, slot: usize) {
        let stream = &mut self.streams[slot];
        self.pending_total -= stream.pending.size_bytes();
        self.sendable_total -= stream.pending.size_bytes() - stream.unread_bytes();
        stream.pending.clear();
        stream.pending.recount(&mut self.pending_capacity_total);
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
}
