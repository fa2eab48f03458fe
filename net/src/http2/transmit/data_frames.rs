//! Packs response bytes into DATA frames, within the client's flow-control windows and frame size.
//! Streams take turns in round-robin order, and wait for their turn in the `ready` queue.
//!
//! Invariants:
//! - A stream joins the queue only if it has unsent bytes, has space in its send window, and is not
//!   already queued.
//! - The output buffer holds only complete frames.
//! - Until the caller asks for the output buffer, the buffer's last DATA frame may be extended with
//!   another message of the same stream.
//!
//! Source: RFC 9113, sections 5.2 and 6.9.

use super::{Tail, Transmit, append_message};
use crate::http2::frame::{FrameHeader, HEADER_SIZE_BYTES, kind};
use crate::http2::limits::{
    DATA_SIZE_BYTES_MAX, FRAME_SIZE_BYTES_MAX, RECYCLED_BUFFER_BYTES_MAX, WINDOW_BYTES_MAX,
};

impl Transmit {
    /// Whether a message may be encoded straight into the output.
    #[inline]
    pub(super) fn sends_directly(&self, slot: usize) -> bool {
        let stream = &self.streams[slot];
        stream.pending.is_empty()
            && 0 < stream.send_window.min(self.window)
            && self.output.len() < self.limits.output_bytes_max
    }

    /// Encodes a message into the output. If the last frame there is a DATA frame of the same
    /// stream, the message is appended to that frame, because h2 clients close a connection on
    /// which many small DATA frames wait unread. Whatever exceeds the frame size or a window
    /// becomes pending.
    pub(super) fn send_directly(
        &mut self,
        slot: usize,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> usize {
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
    pub(super) fn frame_message(&mut self, slot: usize, begin: usize, has_header_space: bool) {
        let size_bytes = self.output.len() - begin;
        let first = size_bytes.min(self.frame_size_bytes_max()).min(self.allowed_bytes(slot));
        assert!(0 < first);
        if first < size_bytes {
            let rest = &self.output[begin + first..];
            self.streams[slot].pending.appendable().extend_from_slice(rest);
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
            self.on_pending(slot, size_bytes - first);
        }
    }

    /// The smaller of the stream's and the connection's send window. Both must be positive.
    #[inline]
    pub(super) fn allowed_bytes(&self, slot: usize) -> usize {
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
    pub(super) fn consume_window(&mut self, slot: usize, added_bytes: usize) {
        self.streams[slot].send_window -= added_bytes as i64;
        self.window -= added_bytes as i64;
    }

    #[inline]
    pub(super) fn frame_size_bytes_max(&self) -> usize {
        self.peer_frame_size_bytes_max.min(DATA_SIZE_BYTES_MAX)
    }

    /// Counts bytes that were appended to the stream's pending ones.
    pub(super) fn on_pending(&mut self, slot: usize, size_bytes: usize) {
        self.pending_total += size_bytes;
        self.streams[slot].pending.recount(&mut self.pending_capacity_total);
        if 0 < self.streams[slot].send_window {
            self.sendable_total += size_bytes;
            self.enqueue(slot);
        }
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
    pub(in crate::http2) fn pump(&mut self) {
        if !self.ready.is_empty() {
            self.frame_pending();
        }
    }

    /// The size of the output at which no more pending bytes are framed.
    pub(super) fn framed_bytes_max(&self) -> usize {
        if self.is_memory_low { FRAME_SIZE_BYTES_MAX } else { self.limits.output_bytes_max }
    }

    fn frame_pending(&mut self) {
        let output_bytes_max = self.framed_bytes_max();
        if 0 < self.window && self.output.len() < output_bytes_max {
            self.is_contended = false;
        }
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
            pending.take(size_bytes, &mut self.output);
            pending.recount(&mut self.pending_capacity_total);
            self.pending_total -= size_bytes;
            self.close_frame(slot, begin, size_bytes);
            self.sendable_total -= size_bytes + self.streams[slot].unread_bytes();
            self.progressed = true;
            if self.streams[slot].pending.is_empty() {
                self.end(slot);
            } else {
                self.is_contended |= self.streams[slot].message_left_bytes == 0;
                self.enqueue(slot);
            }
        }
    }

    /// The initial send window of a new stream.
    pub(in crate::http2) fn peer_initial_window(&self) -> i64 {
        self.peer_initial_window
    }

    /// Adds to the connection's send window. Returns false on overflow.
    pub(in crate::http2) fn widen(&mut self, increment_bytes: i64) -> bool {
        self.window += increment_bytes;
        self.window <= WINDOW_BYTES_MAX
    }

    /// Adds to a stream's send window. Returns false on overflow.
    pub(in crate::http2) fn widen_stream(&mut self, slot: usize, increment_bytes: i64) -> bool {
        let stream = &mut self.streams[slot];
        self.sendable_total += stream.unread_bytes();
        stream.send_window += increment_bytes;
        stream.widened_bytes += increment_bytes;
        self.sendable_total -= stream.unread_bytes();
        if WINDOW_BYTES_MAX < stream.send_window {
            return false;
        }
        if 0 < stream.send_window && std::mem::take(&mut stream.awaits_window) {
            self.block(slot);
        }
        self.enqueue(slot);
        true
    }

    /// Applies a new initial window size. Every stream's window changes by the difference and may
    /// become negative (RFC 9113, section 6.9.2). Returns false if one overflows.
    pub(in crate::http2) fn set_peer_initial_window(&mut self, window_bytes: i64) -> bool {
        assert!(0 <= window_bytes && window_bytes <= WINDOW_BYTES_MAX);
        let difference = window_bytes - self.peer_initial_window;
        self.peer_initial_window = window_bytes;
        self.streams.in_order().into_iter().all(|slot| self.widen_stream(slot, difference))
    }

    /// Applies the client's maximum frame size.
    pub(in crate::http2) fn set_peer_frame_size(&mut self, size_bytes: usize) {
        assert!(FRAME_SIZE_BYTES_MAX <= size_bytes);
        self.peer_frame_size_bytes_max = size_bytes;
    }

    /// Stops the last frame from growing, because the caller may now take the output.
    pub(in crate::http2) fn freeze_output(&mut self) {
        self.tail = None;
    }
}
