//! The state of an HTTP/2 stream, its queue of unsent response bytes, and the table of a
//! connection's streams.
//!
//! Invariants:
//! - Each stream occupies one slot of the table. Once the stream is removed, looking up its ID
//!   finds nothing.
//! - A freed slot may keep its buffers for the next stream, but only if they are small.
//! - Iteration over all streams is in the order of their IDs or slots, so it is deterministic.
//!
//! Source: RFC 9113, section 5.1.

use std::collections::VecDeque;

use api::status::Code;
use bytes::{Buf, Bytes};

use super::flow_control::ReceiveWindow;
use super::frame::StreamId;
use super::limits::{
    BUFFERED_STREAMS_MAX, RECYCLED_BUFFER_BYTES_MAX, RECYCLED_STREAMS_MAX, STREAM_SIZE_BYTES,
};
use super::stream_map::SlotIndex;

/// The state of a stream as the application sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AppState {
    /// The application gets callbacks and may send.
    #[default]
    Open,
    /// The application has finished the stream or has had the `aborted` callback.
    Finished,
}

/// How a response ends once its pending bytes have been framed.
#[derive(Debug, PartialEq, Eq)]
pub enum Ending {
    /// Trailers with a gRPC status.
    Status { status: Code, message: String },
    /// An empty DATA frame.
    Data,
}

/// Compression of a call's request messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    /// Compressed messages are an error.
    #[default]
    Identity,
    /// Messages with the compressed flag are gzip.
    Gzip,
}

/// What sort of request a stream carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Exchange {
    /// gRPC messages.
    #[default]
    Call,
    /// A plain HTTP request.
    Plain,
    /// A plain HEAD request, whose response has no body.
    PlainHead,
}

/// One stream.
#[derive(Debug, Default)]
pub struct Stream {
    pub id: StreamId,
    pub method: u32,
    /// The time of the last tick before the stream was opened.
    pub opened_ms: u64,
    /// The call's `grpc-timeout`.
    pub timeout_ms: Option<u64>,
    /// Size of the auth token that the application stores for the stream.
    pub token_size_bytes: usize,
    pub exchange: Exchange,
    pub app_state: AppState,
    /// The stream was aborted, but the application is still working on it until it calls `finish`.
    pub lingers: bool,
    /// The peer sent END_STREAM.
    pub peer_closed: bool,
    /// We sent END_STREAM, or the stream was reset by either side.
    pub local_closed: bool,
    pub encoding: Encoding,
    pub receive_window: ReceiveWindow,
    /// Bytes of messages not yet given to the application.
    pub message: Vec<u8>,
    /// The grant for the partial message: its reservation from the core's input budget.
    pub reserved_bytes: usize,
    /// The stream is in `Transmit::awaiting_grant`.
    pub wants_grant: bool,
    /// When the partial message last grew or got its grant. Set only while there is one.
    pub grown_ms: u64,
    /// The stream is in `Transmit::held_back`.
    pub held_back: bool,
    pub send_window: i64,
    /// The sum of the changes of `send_window` that the client has made, from any origin.
    pub widened_bytes: i64,
    /// Bytes still to come of a message that is sent in pieces.
    pub message_left_bytes: usize,
    pub pending: Pending,
    pub ending: Option<Ending>,
    pub headers_sent: bool,
    /// The stream is in `Transmit::ready`.
    pub queued: bool,
    /// The stream is in `Transmit::blocked`.
    pub blocked: bool,
    /// The stream has left `Transmit::blocked`, and returns there when its window opens.
    pub awaits_window: bool,
    /// The stream is congested while it has any pending bytes.
    pub is_paced: bool,
}

impl Stream {
    /// Whether both sides have closed the stream and no work lingers.
    pub fn is_closed(&self) -> bool {
        self.local_closed && self.peer_closed && !self.lingers
    }

    /// The pending bytes, if they wait for the stream's own window.
    #[inline]
    pub fn unread_bytes(&self) -> usize {
        if 0 < self.send_window { 0 } else { self.pending.size_bytes() }
    }

    /// Whether the stream has buffered request bytes or a grant, or is queued for a grant or for
    /// delivery.
    pub fn holds_message(&self) -> bool {
        !self.message.is_empty() || 0 < self.reserved_bytes || self.wants_grant || self.held_back
    }

    /// Whether the stream has buffered data in either direction or is in one of the connection's
    /// queues.
    pub fn is_waiting(&self) -> bool {
        let is_sending = !self.pending.is_empty() || self.queued || self.ending.is_some();
        is_sending || self.blocked || self.holds_message()
    }

    /// Keeps an empty buffer for the next message, unless it is large or the connection has many
    /// streams.
    pub fn recycle_message(&mut self, message: Vec<u8>) {
        assert!(message.is_empty() && self.message.is_empty());
        if !self.pending.frees_buffers && message.capacity() <= RECYCLED_BUFFER_BYTES_MAX {
            self.message = message;
        }
    }

    /// Resets every field but keeps the capacity of small buffers.
    fn recycle(&mut self) {
        // List every field, so that adding one without resetting it does not compile.
        let Stream {
            id,
            method,
            opened_ms,
            timeout_ms,
            token_size_bytes,
            exchange,
            app_state,
            lingers,
            peer_closed,
            local_closed,
            encoding,
            receive_window,
            message,
            reserved_bytes,
            wants_grant,
            grown_ms: _,
            held_back,
            send_window,
            widened_bytes: _,
            message_left_bytes,
            pending,
            ending,
            headers_sent,
            queued,
            blocked,
            awaits_window,
            is_paced,
        } = self;
        message.clear();
        if pending.frees_buffers || RECYCLED_BUFFER_BYTES_MAX < message.capacity() {
            *message = Vec::new();
        }
        pending.clear();
        *ending = None;
        (*id, *method, *opened_ms, *timeout_ms, *token_size_bytes) = Default::default();
        (*receive_window, *send_window) = Default::default();
        (*reserved_bytes, *message_left_bytes) = Default::default();
        (*exchange, *app_state, *encoding) = Default::default();
        (*lingers, *peer_closed, *local_closed) = Default::default();
        (*wants_grant, *held_back, *headers_sent) = Default::default();
        (*queued, *blocked, *awaits_window, *is_paced) = Default::default();
    }
}

/// A queue of response bytes that wait for flow-control window. Taking bytes from the front does
/// not move the rest.
#[derive(Debug, Default)]
pub struct Pending {
    /// Data that precedes `bytes`, if any.
    segments: Option<Box<Segments>>,
    bytes: Vec<u8>,
    taken: usize,
    /// Free the buffer whenever it is empty, because the connection has many streams.
    frees_buffers: bool,
    /// This queue's part of the total that [`Pending::recount`] maintains.
    counted_bytes: usize,
}

/// Buffers that are shared with other streams, and the stream's own bytes between them.
#[derive(Debug, Default)]
struct Segments {
    /// Each buffer with its capacity, which is 0 for a shared one.
    queue: VecDeque<(Bytes, usize)>,
    size_bytes: usize,
    capacity_bytes: usize,
}

impl Pending {
    /// Bytes waiting.
    pub fn size_bytes(&self) -> usize {
        let segments_bytes = self.segments.as_ref().map_or(0, |segments| segments.size_bytes);
        segments_bytes + self.bytes.len() - self.taken
    }

    /// Updates this queue's part of `total_bytes`, after a change. That part is the capacity of its own
    /// buffers. [`Streams::spare_bytes`] counts the buffer of an empty queue.
    #[inline]
    pub fn recount(&mut self, total_bytes: &mut usize) {
        let segments_bytes = self.segments.as_ref().map_or(0, |segments| segments.capacity_bytes);
        let own_bytes = if self.bytes.is_empty() { 0 } else { self.bytes.capacity() };
        *total_bytes -= std::mem::replace(&mut self.counted_bytes, segments_bytes + own_bytes);
        *total_bytes += self.counted_bytes;
    }

    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.bytes.len() == self.taken && self.segments.is_none()
    }

    /// Appends a buffer without copying it.
    pub fn push_shared(&mut self, shared: Bytes) {
        assert!(!shared.is_empty());
        let segments = self.segments.get_or_insert_default();
        let capacity_bytes = self.bytes.capacity();
        let own =
            Bytes::from(std::mem::take(&mut self.bytes)).slice(std::mem::take(&mut self.taken)..);
        segments.size_bytes += own.len() + shared.len();
        segments.capacity_bytes += capacity_bytes;
        segments.queue.extend([(own, capacity_bytes), (shared, 0)]);
    }

    /// The buffer to append to.
    pub fn appendable(&mut self) -> &mut Vec<u8> {
        // Drop the taken bytes only once they are at least half of the buffer, so that the cost of
        // moving bytes stays linear.
        if self.bytes.len() <= 2 * self.taken {
            self.bytes.drain(..self.taken);
            self.taken = 0;
        }
        &mut self.bytes
    }

    /// Moves `size_bytes` from the front to `out`.
    pub fn take(&mut self, mut size_bytes: usize, out: &mut Vec<u8>) {
        while let Some(segments) = self.segments.as_mut().filter(|_| 0 < size_bytes) {
            let (front, capacity_bytes) =
                segments.queue.front_mut().expect("an empty queue is dropped");
            let count = size_bytes.min(front.len());
            out.extend_from_slice(&front[..count]);
            front.advance(count);
            size_bytes -= count;
            segments.size_bytes -= count;
            if front.is_empty() {
                segments.capacity_bytes -= *capacity_bytes;
                segments.queue.pop_front();
            }
            if segments.queue.is_empty() {
                self.segments = None;
            }
        }
        let end = self.taken + size_bytes;
        assert!(end <= self.bytes.len());
        out.extend_from_slice(&self.bytes[self.taken..end]);
        self.taken = end;
        if self.is_empty() {
            self.clear();
        } else if RECYCLED_BUFFER_BYTES_MAX < self.taken && self.bytes.len() <= 2 * self.taken {
            // A peer that leaves the last byte of a large message unread must not keep all of it
            // in memory.
            self.bytes = self.bytes[std::mem::take(&mut self.taken)..].to_vec();
        }
    }

    /// Drops what waits.
    pub fn clear(&mut self) {
        (self.segments, self.taken) = (None, 0);
        if self.frees_buffers || RECYCLED_BUFFER_BYTES_MAX < self.bytes.capacity() {
            self.bytes = Vec::new();
        } else {
            self.bytes.clear();
        }
    }
}

/// The streams of a connection.
#[derive(Default)]
pub struct Streams {
    slots: Vec<Stream>,
    free: Vec<usize>,
    index: SlotIndex,
    /// Total size of the auth tokens of all open streams.
    tokens_size_bytes: usize,
}

impl Streams {
    /// Streams in the table.
    pub fn count(&self) -> usize {
        self.index.count()
    }

    /// The memory that all slots and tokens may take without another reservation. Free slots count in
    /// full, because a new stream takes one without asking.
    pub fn size_bytes(&self) -> usize {
        self.slots.len() * STREAM_SIZE_BYTES + self.tokens_size_bytes
    }

    /// The part of that memory which they take now.
    pub fn used_bytes(&self) -> usize {
        self.size_bytes() - self.free.len() * (STREAM_SIZE_BYTES - size_of::<Stream>())
    }

    /// The memory of the empty buffers that are kept for reuse.
    #[inline]
    pub fn spare_bytes(&self) -> usize {
        let spare = |buffer: &Vec<u8>| if buffer.is_empty() { buffer.capacity() } else { 0 };
        let buffered = self.slots.iter().take(BUFFERED_STREAMS_MAX);
        buffered.map(|stream| spare(&stream.message) + spare(&stream.pending.bytes)).sum()
    }

    /// How much one more stream adds to `size_bytes`, excluding its token.
    pub fn next_size_bytes(&self) -> usize {
        if self.free.is_empty() { STREAM_SIZE_BYTES } else { 0 }
    }

    /// The slot of a stream.
    #[inline]
    pub fn find(&self, id: StreamId) -> Option<usize> {
        self.index.get(id.0)
    }

    /// Returns the stream in `slot`, or `None` if the table has shrunk since.
    #[inline]
    pub fn get(&self, slot: usize) -> Option<&Stream> {
        self.slots.get(slot)
    }

    /// Adds a stream in its initial state and returns its slot.
    pub fn insert(&mut self, id: StreamId, token_size_bytes: usize) -> usize {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Stream::default());
            let slot = self.slots.len() - 1;
            self.slots[slot].pending.frees_buffers = BUFFERED_STREAMS_MAX <= slot;
            slot
        });
        assert!(self.slots[slot].id == StreamId(0));
        self.slots[slot].id = id;
        self.slots[slot].token_size_bytes = token_size_bytes;
        self.tokens_size_bytes += token_size_bytes;
        self.index.insert(id.0, slot);
        slot
    }

    /// Removes a stream.
    pub fn remove(&mut self, slot: usize) {
        let removed = self.index.remove(self.slots[slot].id.0);
        assert!(removed == Some(slot));
        self.tokens_size_bytes -= self.slots[slot].token_size_bytes;
        self.slots[slot].recycle();
        self.free.push(slot);
        if self.index.count() == 0 && RECYCLED_STREAMS_MAX < self.slots.len() {
            self.slots.truncate(RECYCLED_STREAMS_MAX);
            self.slots.shrink_to_fit();
            self.free = (0..RECYCLED_STREAMS_MAX).collect();
            self.index = SlotIndex::default();
        }
    }

    /// The streams, in the order of their slots.
    pub fn iter(&self) -> impl Iterator<Item = &Stream> {
        self.slots.iter().filter(|stream| stream.id != StreamId(0))
    }

    /// Slots in use, in the order of their streams' identifiers.
    pub fn in_order(&self) -> Vec<usize> {
        let mut slots: Vec<usize> = self.index.iter().map(|(_, slot)| slot).collect();
        slots.sort_unstable_by_key(|&slot| self.slots[slot].id);
        slots
    }
}

impl std::ops::Index<usize> for Streams {
    type Output = Stream;
    fn index(&self, slot: usize) -> &Stream {
        &self.slots[slot]
    }
}

impl std::ops::IndexMut<usize> for Streams {
    fn index_mut(&mut self, slot: usize) -> &mut Stream {
        &mut self.slots[slot]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_reused_and_found_only_while_in_use() {
        let mut streams = Streams::default();
        let first = streams.insert(StreamId(1), 0);
        let second = streams.insert(StreamId(3), 0);
        streams[first].message.extend_from_slice(b"abc");
        streams.remove(first);
        assert_eq!(streams.find(StreamId(1)), None);
        assert_eq!(streams.find(StreamId(0)), None, "a free slot is not found under ID 0");
        let third = streams.insert(StreamId(5), 0);
        assert_eq!(third, first);
        assert!(streams[third].message.is_empty());
        assert_eq!(streams.in_order(), [second, third]);
        assert_eq!(streams.count(), 2);
    }

    #[test]
    fn many_slots_are_given_back_when_the_last_stream_ends() {
        let mut streams = Streams::default();
        let count = RECYCLED_STREAMS_MAX + 10;
        let slots: Vec<_> =
            (0..count as u32).map(|n| streams.insert(StreamId(2 * n + 1), 0)).collect();
        for slot in slots {
            streams.remove(slot);
        }
        assert_eq!(streams.slots.capacity(), RECYCLED_STREAMS_MAX);
        assert_eq!(streams.free.capacity(), RECYCLED_STREAMS_MAX);
        let slot = streams.insert(StreamId(9999), 0);
        assert!(slot < RECYCLED_STREAMS_MAX);
    }

    #[test]
    fn a_free_slot_uses_only_its_own_size() {
        let mut streams = Streams::default();
        let slots = [1, 3, 5].map(|id| streams.insert(StreamId(id), 10));
        assert_eq!(streams.used_bytes(), 3 * (STREAM_SIZE_BYTES + 10));
        slots.into_iter().for_each(|slot| streams.remove(slot));
        assert_eq!(streams.used_bytes(), 3 * size_of::<Stream>());
    }

    #[test]
    fn pending_bytes_leave_in_order() {
        let mut pending = Pending::default();
        let mut out = Vec::new();
        for round in 0..100u8 {
            pending.appendable().extend_from_slice(&[round; 7]);
            if round % 3 != 0 {
                pending.take(5, &mut out);
            }
        }
        let rest = pending.size_bytes();
        pending.take(rest, &mut out);
        let expected: Vec<u8> = (0..100u8).flat_map(|round| [round; 7]).collect();
        assert_eq!(out, expected);
        assert!(pending.is_empty());
    }

    #[test]
    fn shared_buffers_leave_in_order_with_the_bytes_around_them() {
        for step in [1, 3, 100] {
            let (mut pending, mut out) = (Pending::default(), Vec::new());
            pending.appendable().extend_from_slice(b"ab");
            pending.take(1, &mut out);
            pending.push_shared(Bytes::from_static(b"CDE"));
            pending.push_shared(Bytes::from_static(b"FG"));
            pending.appendable().extend_from_slice(b"hi");
            assert_eq!(pending.size_bytes(), 8);
            while !pending.is_empty() {
                pending.take(step.min(pending.size_bytes()), &mut out);
            }
            assert_eq!(out, b"abCDEFGhi");
        }
    }

    #[test]
    fn own_buffers_count_with_their_capacity_and_shared_ones_not_at_all() {
        let (mut pending, mut out, mut total_bytes) = (Pending::default(), Vec::new(), 7);
        let mut count = |pending: &mut Pending| {
            pending.recount(&mut total_bytes);
            total_bytes
        };
        pending.appendable().reserve_exact(1_000);
        pending.appendable().extend_from_slice(b"ab");
        assert_eq!(count(&mut pending), 1_007);
        pending.push_shared(Bytes::from_static(b"CDE"));
        for expected in [1_007, 7, 7] {
            pending.take(1, &mut out);
            assert_eq!(count(&mut pending), expected);
        }
    }

    #[test]
    fn the_bytes_that_left_of_a_large_message_are_freed() {
        let (mut pending, mut out) = (Pending::default(), Vec::new());
        let message: Vec<u8> = (0..1 << 20).map(|n: u32| (n % 251) as u8).collect();
        pending.appendable().extend_from_slice(&message);
        while !pending.is_empty() {
            pending.take(16 << 10, &mut out);
            let allowed_bytes = 2 * pending.size_bytes() + RECYCLED_BUFFER_BYTES_MAX;
            assert!(pending.bytes.capacity() <= allowed_bytes);
        }
        assert!(out == message);
    }
}
