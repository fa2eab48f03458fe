//! The answer to a call that has one message, written in one go.
//!
//! Invariant: the peer gets the bytes that [`Transmit::send`] and [`Transmit::finish`] make one after
//! the other; where anything is in the way of the answer, they do the work.
//! Source: as for sending in general.

use super::Transmit;
use crate::grpc::framing::{PREFIX_SIZE_BYTES, message_prefix, patch_prefix};
use crate::grpc::status;
use crate::http2::StreamId;
use crate::http2::frame::{self, FrameHeader, HEADER_SIZE_BYTES, kind};
use crate::http2::response::{HEADERS_FLAGS, INDEXED_HEADERS, INDEXED_TRAILERS, TRAILERS_FLAGS};
use crate::http2::stream::AppState;

/// The frame of the headers.
const HEADERS_SIZE_BYTES: usize = HEADER_SIZE_BYTES + INDEXED_HEADERS.len();
/// What stands between it and the message: the head of the DATA frame, and the message's prefix.
const BETWEEN_SIZE_BYTES: usize = HEADER_SIZE_BYTES + PREFIX_SIZE_BYTES;

impl Transmit {
    /// Sends the one message of an answer, which `encode` appends, and ends the call with status OK:
    /// the same as `send` and `finish`.
    pub fn send_unary(&mut self, stream: StreamId, encode: impl FnOnce(&mut Vec<u8>)) {
        let Some(slot) = self.open_slot(stream).filter(|slot| self.can_use_fast_path(*slot)) else {
            self.send(stream, encode);
            return self.finish(stream, status::OK, "");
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
        let places = &mut self.output[between..between + BETWEEN_SIZE_BYTES];
        places[..HEADER_SIZE_BYTES].copy_from_slice(&header.encode());
        places[HEADER_SIZE_BYTES..]
            .copy_from_slice(&message_prefix(size_bytes - PREFIX_SIZE_BYTES));
        let out = &mut self.output;
        frame::write_short(kind::HEADERS, TRAILERS_FLAGS, stream, INDEXED_TRAILERS, out);
        self.consume_window(slot, size_bytes);
        // For the message, and for the call.
        self.budget.refill_for_sent(2);
        self.sent_since_ping = true;
        self.end_unary(slot);
    }

    /// Whether nothing is in the way of an answer: none of it went out, no other stream waits for its
    /// turn, and the peer has what headers and trailers refer to.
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

    /// Whether a message, its prefix counted, is allowed and leaves in one frame.
    #[inline]
    fn fits(&self, slot: usize, size_bytes: usize) -> bool {
        size_bytes <= self.frame_size_bytes_max()
            && size_bytes <= self.allowed_bytes(slot)
            && size_bytes - PREFIX_SIZE_BYTES <= self.limits.response_size_bytes_max
    }

    /// An answer turned out to be long: its message, at `begin`, goes on as others do.
    #[cold]
    fn send_unary_in_frames(&mut self, slot: usize, begin: usize) {
        let stream = self.streams[slot].id;
        self.streams[slot].headers_sent = true;
        let size_bytes = self.output.len() - begin;
        patch_prefix(&mut self.output[begin..]);
        self.frame_message(slot, begin, true);
        self.on_sent(slot, size_bytes);
        self.finish(stream, status::OK, "");
    }

    /// All of an answer is out. Mostly the peer has ended its side, and the stream goes at once.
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

/// The headers of an answer, and room for what stands between them and its message.
#[inline]
fn response_prefix(stream: StreamId) -> [u8; HEADERS_SIZE_BYTES + BETWEEN_SIZE_BYTES] {
    let size_bytes = INDEXED_HEADERS.len();
    let header = FrameHeader { size_bytes, kind: kind::HEADERS, flags: HEADERS_FLAGS, stream };
    let mut front = [0; HEADERS_SIZE_BYTES + BETWEEN_SIZE_BYTES];
    front[..HEADER_SIZE_BYTES].copy_from_slice(&header.encode());
    front[HEADER_SIZE_BYTES..HEADERS_SIZE_BYTES].copy_from_slice(&INDEXED_HEADERS);
    front
}
