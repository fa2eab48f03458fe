//! Serves a `RangeStream`: a range read that leaves the replica with each chunk of rows, and comes back
//! when its client is ready for the next.
//!
//! Invariants:
//! - Until its first chunk is full, a stream is an ordinary range. A short one pins nothing.
//! - All chunks are of one revision. If that is removed despite its pin, the stream fails.
//! - The caller is authenticated and counted once, and authorized for every chunk.
//! - A chunk waits for memory, and a full one leaves the reserve to small responses.
//! - A stream that waits for response memory holds none: in the replica, its cursor counts as a call.

use std::sync::Arc;

use api::{LARGE_RESPONSE_BYTES_MIN, MemoryBudget, ResponseSize};
use engine::mvcc::read::range::RangeRead;

use super::execute::Executor;
use super::work::{Running, Work};
use crate::call::{Origin, Outcome, RangeChunk, RangeCursor, Unavailable};
use crate::memory::Pool;
use crate::metrics::{Metrics, Series};
use crate::replica::access::authorize_range;
use crate::replica::compaction::pins::Pin;
use crate::replica::state::identity::Identity;

/// A chunk with several rows is below this size, so the budget never refuses it as a large list.
pub(super) const CHUNK_LIMIT_BYTES: usize = LARGE_RESPONSE_BYTES_MIN;
/// The least that a full chunk counts for. It is one item, because its client cannot request less.
pub(super) const FULL_CHUNK: ResponseSize = ResponseSize { bytes: CHUNK_LIMIT_BYTES, items: 1 };

/// Identifies a replica's store until its next outage, which puts in doubt what was read from it.
#[derive(Clone, Debug, Default)]
pub(super) struct StoreMark(Arc<()>);

/// What a range holds from its first chunk to its end.
#[derive(Debug)]
pub(super) struct Stream {
    _pin: Option<Pin>,
    store: StoreMark,
}

/// What a [`RangeCursor`] holds.
struct Paused {
    read: Box<RangeRead>,
    stream: Box<Stream>,
    identity: Identity,
    /// How long the range has taken, without the waits for its client.
    spent_us: u64,
}

impl Executor<'_> {
    /// Responds with the full chunk of a range, whose memory has been admitted.
    #[inline(never)]
    pub(super) fn send_chunk(&mut self, mut running: Running) {
        running.charge_work();
        let Running { origin, identity, work, mut call_charge, mut charge, started_us, .. } =
            running;
        let Work::Range { mut read, stream } = work else {
            unreachable!("only a range has chunks")
        };
        let (now_us, store_bytes) = (self.cx.step.now_us(), self.cx.engine.in_use_size_bytes());
        let stream = stream.unwrap_or_else(|| {
            let pin = self.pins.add_for_stream(read.revision(), store_bytes, now_us);
            Box::new(Stream { _pin: pin, store: self.queue.store_mark.clone() })
        });
        let (revision, kvs) = (read.revision(), read.take_full_chunk());
        call_charge.move_to(&self.queue.memory);
        charge.resize(kvs.size_bytes());
        let state = Box::new(Paused { read, stream, identity, spent_us: now_us - started_us });
        let chunk = RangeChunk {
            revision,
            kvs,
            cursor: Box::new(RangeCursor { state, charge: call_charge }),
        };
        self.queue.finish(self.cx, origin, Outcome::RangeChunk(Box::new(chunk)), charge);
    }

    /// Queues a stream's next chunk. It takes turns with the long reads, after the short ones.
    #[inline(never)]
    pub(super) fn continue_stream(
        &mut self,
        origin: Origin,
        RangeCursor { state, mut charge }: RangeCursor,
        deadline_us: u64,
        metrics: &mut Metrics,
    ) {
        let Paused { read, stream, identity, spent_us } =
            *state.downcast().expect("only `send_chunk` makes cursors");
        let refusal = match Arc::ptr_eq(&stream.store.0, &self.queue.store_mark.0) {
            true => {
                let current = self.cx.grants.current(self.cx.rules(), &identity);
                let check = |current| authorize_range(self.cx, &current, read.key_range());
                current.and_then(check).err().map(Outcome::Refused)
            }
            false => Some(Outcome::Failed(Unavailable::TimedOut)),
        };
        if let Some(refusal) = refusal {
            metrics.observe_work(Series::range(false), spent_us);
            return self.finish(origin, refusal);
        }
        charge.move_to(self.cx.memory.budget(Pool::Calls));
        let work = Work::Range { read, stream: Some(stream) };
        let started_us = self.cx.step.now_us() - spent_us;
        let running = Running::new((origin, identity, charge), work, started_us, deadline_us);
        self.queue.running.push_back(running);
    }
}

/// The memory that a full chunk and its cursor need.
pub(super) fn chunk_size(read: &RangeRead) -> ResponseSize {
    let bytes = read.gathered_size().bytes + read.state_size_bytes();
    ResponseSize { bytes: bytes.max(FULL_CHUNK.bytes), ..FULL_CHUNK }
}

/// Whether a stream is about to read a chunk that it could not keep.
#[inline]
pub(super) fn lacks_memory(running: &Running, memory: &MemoryBudget) -> bool {
    matches!(running.work, Work::Range { stream: Some(_), .. })
        && running.charge.size_bytes() == 0
        && memory.limit_bytes() <= memory.used_bytes()
}
