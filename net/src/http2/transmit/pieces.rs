//! Sends a large gRPC message in pieces, which the application encodes only when they can be sent.
//!
//! A piece is normally encoded straight into the output buffer, as one DATA frame. The first piece
//! that finds no window or no space there becomes pending, and the stream is congested until that
//! piece has been framed. Nearly all of a message is therefore written only once.
//!
//! Invariants:
//! - The pieces of a message add up to the size that was declared for it.
//! - A stream that waits in the middle of a message has pending bytes, or is about to be woken.
//!
//! Source: gRPC over HTTP/2, "Responses".

use super::Transmit;
use crate::grpc::framing::{PREFIX_SIZE_BYTES, message_prefix};
use crate::http2::frame::{HEADER_SIZE_BYTES, StreamId};
use crate::http2::limits::PIECES_OUTPUT_BYTES_MAX;

impl Transmit {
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
        self.on_pending(slot, PREFIX_SIZE_BYTES);
        self.pump();
        true
    }

    /// The size up to which a piece is sent without being copied.
    pub fn piece_size_bytes(&self) -> usize {
        self.frame_size_bytes_max()
    }

    /// Sends the next piece of the current message, which `encode` appends. Check
    /// [`Transmit::congested`] first. Returns false if the stream is closed.
    pub fn continue_message(
        &mut self,
        stream: StreamId,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> bool {
        let Some(slot) = self.open_slot(stream) else { return false };
        let size_bytes = if self.sends_directly(slot) && self.accepts_pieces() {
            self.frame_piece(slot, encode)
        } else {
            let size_bytes = append_piece(self.streams[slot].pending.appendable(), encode);
            self.on_pending(slot, size_bytes);
            size_bytes
        };
        assert!(
            size_bytes <= self.streams[slot].message_left_bytes,
            "the pieces fit the declared size"
        );
        self.streams[slot].message_left_bytes -= size_bytes;
        self.sent_since_ping = true;
        if self.accepts_pieces() {
            self.pump();
        }
        true
    }

    /// Whether the connection's window and the output buffer allow another piece.
    pub(in crate::http2) fn accepts_pieces(&self) -> bool {
        0 < self.window && self.output.len() < self.pieces_output_bytes_max()
    }

    fn pieces_output_bytes_max(&self) -> usize {
        self.framed_bytes_max().min(PIECES_OUTPUT_BYTES_MAX)
    }

    /// Encodes a piece into the output, and returns its size.
    fn frame_piece(&mut self, slot: usize, encode: impl FnOnce(&mut Vec<u8>)) -> usize {
        let frame_bytes = HEADER_SIZE_BYTES + self.frame_size_bytes_max();
        if self.output.capacity() - self.output.len() < frame_bytes {
            // Growing by doubling would copy the earlier pieces again.
            let free_bytes = self.pieces_output_bytes_max() - self.output.len();
            let due_bytes = self.streams[slot].message_left_bytes.min(self.allowed_bytes(slot));
            self.output.reserve(free_bytes.min(due_bytes) + frame_bytes);
        }
        self.output.extend_from_slice(&[0; HEADER_SIZE_BYTES]);
        let begin = self.output.len();
        let size_bytes = append_piece(&mut self.output, encode);
        self.frame_message(slot, begin, true);
        self.progressed = true;
        size_bytes
    }
}

/// Appends a piece, and returns its size.
fn append_piece(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) -> usize {
    let begin = out.len();
    encode(out);
    assert!(begin < out.len(), "encode appends a piece");
    out.len() - begin
}
