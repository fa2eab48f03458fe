//! Holds the responses that take several frames, so that other messages can pass between their frames
//! and the client can cancel the rest.
//!
//! Each frame is made when it is taken, so it is still in the CPU's cache when it is sent.

use std::collections::VecDeque;

use super::frame::push_piece;
use super::limits::FRAME_HEADER_SIZE_BYTES;
use super::opcode::Opcode;
use crate::{KvList, KvQueue};

/// The responses, oldest first.
#[derive(Debug, Default)]
pub(super) struct LongResponses {
    queue: VecDeque<LongResponse>,
    size_bytes: usize,
    /// The capacity of the encoded buffers that holds no data.
    unused_bytes: usize,
}

/// The unsent part of the body is `encoded[offset..]`, followed by `kvs`.
#[derive(Debug)]
struct LongResponse {
    opcode: Opcode,
    request_id: u64,
    encoded: Vec<u8>,
    offset: usize,
    kvs: KvQueue,
    /// Its part of [`LongResponses::size_bytes`].
    size_bytes: usize,
}

impl LongResponses {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    /// The size of the responses. Each counts in full until its last frame is taken.
    #[inline]
    pub(super) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The memory that holds the responses.
    #[inline]
    pub(super) fn capacity_bytes(&self) -> usize {
        self.size_bytes + self.unused_bytes
    }

    /// Takes an unfinished frame from the end of `output`, where it begins at `start`. Only the shorter
    /// of the two parts is copied. The body continues with `kvs`.
    #[cold]
    pub(super) fn push(
        &mut self,
        (opcode, request_id): (Opcode, u64),
        output: &mut Vec<u8>,
        start: usize,
        kvs: KvList,
    ) {
        let (encoded, start) = if start < output.len() - start {
            let earlier = output[..start].to_vec();
            (std::mem::replace(output, earlier), start)
        } else {
            (output.split_off(start), 0)
        };
        let (offset, kvs) = (start + FRAME_HEADER_SIZE_BYTES, KvQueue::from(kvs));
        let size_bytes = encoded.len() + kvs.size_bytes();
        self.size_bytes += size_bytes;
        self.unused_bytes += encoded.capacity() - encoded.len();
        self.queue.push_back(LongResponse { opcode, request_id, encoded, offset, kvs, size_bytes });
    }

    /// Appends frames of the oldest response to `output`, which together take at most `size_bytes`.
    #[inline(never)]
    pub(super) fn pop_frames(&mut self, size_bytes: usize, output: &mut Vec<u8>) {
        let Some(oldest) = self.queue.front_mut() else { return };
        let end = output.len() + size_bytes;
        output.reserve_exact(size_bytes.min(oldest.unsent_bytes() + 4 * FRAME_HEADER_SIZE_BYTES));
        while output.len() + FRAME_HEADER_SIZE_BYTES < end && 0 < oldest.unsent_bytes() {
            oldest.pop_frame(end - output.len() - FRAME_HEADER_SIZE_BYTES, output);
        }
        if oldest.unsent_bytes() == 0 {
            self.remove_at(0);
        }
    }

    /// Drops the rest of a response. Returns whether there was any.
    pub(super) fn remove(&mut self, request_id: u64) -> bool {
        let position = self.queue.iter().position(|it| it.request_id == request_id);
        position.map(|position| self.remove_at(position)).is_some()
    }

    fn remove_at(&mut self, position: usize) {
        let removed = self.queue.remove(position).expect("the caller has found the response");
        self.size_bytes -= removed.size_bytes;
        self.unused_bytes -= removed.encoded.capacity() - removed.encoded.len();
    }
}

impl LongResponse {
    fn unsent_bytes(&self) -> usize {
        self.encoded.len() - self.offset + self.kvs.size_bytes()
    }

    fn pop_frame(&mut self, body_bytes_max: usize, output: &mut Vec<u8>) {
        let is_encoded = self.offset < self.encoded.len();
        let next = if is_encoded { &self.encoded[self.offset..] } else { self.kvs.next_bytes() };
        let size_bytes = next.len().min(body_bytes_max);
        let has_more = size_bytes < self.unsent_bytes();
        push_piece(output, self.opcode, self.request_id, &next[..size_bytes], has_more);
        match is_encoded {
            true => self.offset += size_bytes,
            false => self.kvs.skip_bytes(size_bytes),
        }
    }
}
