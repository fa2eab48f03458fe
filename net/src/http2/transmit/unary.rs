//! The fast path for unary gRPC responses: writes the headers, the message and the trailers in one
//! call.
//!
//! Invariants:
//! - The client receives the same bytes as from [`Transmit::send`] followed by
//!   [`Transmit::finish`]. Those two are used whenever the fast path does not apply.

use api::status::Code;

use super::Transmit;
use crate::grpc::framing::{PREFIX_SIZE_BYTES, message_prefix, patch_prefix};
use crate::http2::frame::{self, FrameHeader, HEADER_SIZE_BYTES, StreamId, kind};
use crate::http2::response::{HEADERS_FLAGS, INDEXED_HEADERS, INDEXED_TRAILERS, TRAILERS_FLAGS};
use crate::http2::stream::AppState;

/// Size of the response's HEADERS frame.
const HEADERS_SIZE_BYTES: usize = HEADER_SIZE_BYTES + INDEXED_HEADERS.len();
/// Size of the DATA frame header and the gRPC prefix, which lie between the HEADERS frame and the
/// message.
const BETWEEN_SIZE_BYTES: usize = HEADER_SIZE_BYTES + PREFIX_SIZE_BYTES;

impl Transmit {
    /// Sends the single message that `encode` appends and ends the call with status OK. Equivalent
    /// to `send` followed by `finish`.
    pub fn send_unary(&mut self, stream: StreamId, encode: impl FnOnce(&mut Vec<u8>)) {
        let Some(slot) = self.open_slot(stream).filter(|slot| self.can_use_fast_path(*slot)) else {
            self.send(stream, encode);
            return self.finish(stream, Code::Ok, "");
        };
        let between = self.output.len() + HEADERS_SIZE_BYTES;
        self.output.extend_from_slice(&response_prefix(stream));
        encode(&mut self.output);
        assert!(between + BETWEEN_SIZE_BYTES <= self.output.len(), "encode only appends");
        let begin = between + HEADER_SIZE_BYTES;
        let size_bytes = self.output.len() - begin;
        if !self.fits(slot, size_bytes) {
            return self.send_unary_in_frames(slot, begin);
        }
        let header = FrameHeader { size_bytes, kind: kind::DATA, flags: 0, stream };
        let reserved = &mut self.output[between..between + BETWEEN_SIZE_BYTES];
        reserved[..HEADER_SIZE_BYTES].copy_from_slice(&header.encode());
        reserved[HEADER_SIZE_BYTES..]
            .copy_from_slice(&message_prefix(size_bytes - PREFIX_SIZE_BYTES));
        let out = &mut self.output;
        frame::write_short(kind::HEADERS, TRAILERS_FLAGS, stream, INDEXED_TRAILERS, out);
        self.consume_window(slot, size_bytes);
        // One for the message and one for the status.
        self.budget.refill_for_sent(2);
        self.sent_since_ping = true;
        self.end_unary(slot);
    }

    /// Whether the fast path applies: nothing has been sent on the stream, no other stream is
    /// waiting to send, and the client's HPACK table has the header and trailer fields.
    #[inline]
    fn can_use_fast_path(&self, slot: usize) -> bool {
        let stream = &self.streams[slot];
        !stream.headers_sent
            && !stream.blocked
            && !stream.holds_message()
            && self.ready.is_empty()
            && self.headers.are_indexed()
            && 0 < stream.send_window.min(self.window)
            && self.output.len() + HEADERS_SIZE_BYTES < self.limits.output_bytes_max
    }

    /// Whether a message of `size_bytes`, including its prefix, is within the size limit and can be
    /// sent now in one frame.
    #[inline]
    fn fits(&self, slot: usize, size_bytes: usize) -> bool {
        size_bytes <= self.frame_size_bytes_max()
            && size_bytes <= self.allowed_bytes(slot)
            && size_bytes - PREFIX_SIZE_BYTES <= self.limits.response_size_bytes_max
    }

    /// Falls back to the general path for the already encoded message at `begin`, which does not
    /// fit in one frame.
    #[cold]
    fn send_unary_in_frames(&mut self, slot: usize, begin: usize) {
        let stream = self.streams[slot].id;
        self.streams[slot].headers_sent = true;
        let size_bytes = self.output.len() - begin;
        patch_prefix(&mut self.output[begin..]);
        self.frame_message(slot, begin, true);
        self.on_sent(slot, size_bytes);
        self.finish(stream, Code::Ok, "");
    }

    /// Closes the server's side of the stream. Usually the client has closed its side, and the
    /// stream is removed at once.
    #[inline]
    fn end_unary(&mut self, slot: usize) {
        let stream = &mut self.streams[slot];
        assert!(stream.pending.is_empty() && stream.receive_window.held_bytes() == 0);
        if stream.peer_closed {
            return self.streams.remove(slot);
        }
        (stream.app_state, stream.headers_sent) = (AppState::Finished, true);
        self.on_local_end(slot);
    }
}

/// Returns the HEADERS frame, followed by space for the DATA frame header and the gRPC prefix.
#[inline]
fn response_prefix(stream: StreamId) -> [u8; HEADERS_SIZE_BYTES + BETWEEN_SIZE_BYTES] {
    let size_bytes = INDEXED_HEADERS.len();
    let header = FrameHeader { size_bytes, kind: kind::HEADERS, flags: HEADERS_FLAGS, stream };
    let mut prefix = [0; HEADERS_SIZE_BYTES + BETWEEN_SIZE_BYTES];
    prefix[..HEADER_SIZE_BYTES].copy_from_slice(&header.encode());
    prefix[HEADER_SIZE_BYTES..HEADERS_SIZE_BYTES].copy_from_slice(&INDEXED_HEADERS);
    prefix
}
