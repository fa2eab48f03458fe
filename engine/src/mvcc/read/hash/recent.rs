//! Joins the digests of the *recent* versions: those written after the compact revision.
//!
//! History gives their order, but a put's value is stored with the key's next event, or in the keys
//! tree. Each put therefore leaves a *gap*, which is filled when the pass meets its value. The
//! digests between two gaps are joined. A key has at most one gap at a time, so the memory depends on
//! the number of keys, however often each was written. If keys are written again in the same order, a
//! *run* of adjacent gaps is filled at once, with one digest.
//!
//! Invariant: the digest so far, followed by the chunks, covers the events that were added, in order.

use std::collections::VecDeque;
use std::hint::select_unpredictable;
use std::ops::Range;

use super::digest::Digest;
use super::encoder::{BATCH, Encoded, Encoder};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::version::Position;

/// The most slots in a chunk, which bounds the work of joining it.
const CHUNK_SLOTS_MAX: usize = 256;
/// A chunk drops its filled slots when they are this fraction of it.
const FILLED_SHARE: usize = 4;
/// Slots that are joined for one work unit.
const SLOTS_PER_UNIT: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct Recent {
    digest: Digest,
    /// The positions of this pass. A full window ends them before `end`.
    range: Range<Position>,
    end: Position,
    chunks: VecDeque<Chunk>,
    /// The capacity of all chunks.
    slots: usize,
    /// The gaps that are not filled.
    gaps: usize,
    size_bytes_max: usize,
}

#[derive(Clone, Debug)]
struct Chunk {
    first: Position,
    /// The versions before the first slot.
    head: Digest,
    slots: Vec<Slot>,
    filled: usize,
}

/// The place of one put. Its position is stored as two fields, because a `Position` would add eight bytes
/// of padding.
#[derive(Clone, Copy, Debug)]
struct Slot {
    main: i64,
    sub: u32,
    is_gap: bool,
    /// The digest of the put and of the versions after it, up to the next slot. While the slot is a gap,
    /// it covers only those later versions.
    digest: Digest,
}

impl Recent {
    pub(super) fn new(range: Range<Position>, size_bytes_max: usize) -> Recent {
        let (digest, end, chunks) = (Digest::EMPTY, range.end, VecDeque::new());
        Recent { digest, range, end, chunks, slots: 0, gaps: 0, size_bytes_max }
    }

    /// The digest of the finished passes.
    pub(super) fn digest(&self) -> Digest {
        self.digest
    }

    /// The positions of this pass. It is empty after the last.
    pub(super) fn range(&self) -> &Range<Position> {
        &self.range
    }

    /// Whether some versions are left for another pass.
    pub(super) fn is_cut(&self) -> bool {
        self.range.end < self.end
    }

    pub(super) fn gaps(&self) -> usize {
        self.gaps
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.slots * size_of::<Slot>() + self.chunks.capacity() * size_of::<Chunk>()
    }

    /// Adds the next event, which is a put. If that fills the window, it is the last of this pass.
    pub(super) fn add_gap(&mut self, at: Position) {
        if self.chunks.back().is_none_or(|last| last.slots.len() == CHUNK_SLOTS_MAX) {
            // Only the first chunk grows gradually, so that a small hash holds little memory.
            let slots = Vec::with_capacity(self.chunks.back().map_or(0, |_| CHUNK_SLOTS_MAX));
            self.slots += slots.capacity();
            self.chunks.push_back(Chunk { first: at, head: Digest::EMPTY, slots, filled: 0 });
        }
        let last = self.chunks.back_mut().expect("a chunk was added");
        self.slots -= last.slots.capacity();
        last.slots.push(Slot { main: at.main, sub: at.sub, is_gap: true, digest: Digest::EMPTY });
        self.slots += last.slots.capacity();
        self.gaps += 1;
        if last.slots.len() == last.slots.capacity() && last.is_sparse() {
            last.join_filled();
        }
        if self.size_bytes_max < self.size_bytes() {
            self.range.end = at.successor();
        }
    }

    /// Adds the next event, which is a deletion.
    pub(super) fn add_deletion(&mut self, digest: Digest) {
        let last = match self.chunks.back_mut() {
            Some(Chunk { head, slots, .. }) => slots.last_mut().map_or(head, |it| &mut it.digest),
            None => &mut self.digest,
        };
        *last = last.then(digest);
    }

    /// Fills the gaps of the encoder's batch. With `frees_memory`, chunks then drop their filled slots.
    /// That is worth its time only while more gaps will be added.
    pub(super) fn fill(&mut self, encoder: &Encoder, frees_memory: bool) {
        let (chunks, batch) = (self.chunks.make_contiguous(), encoder.batch());
        let (mut filled_chunks, mut done) = ([0; BATCH], 0);
        while let Some(first) = batch.get(done) {
            let index = chunks.partition_point(|chunk| chunk.first <= first.at) - 1;
            let chunk = &mut chunks[index];
            let slot = chunk.slots.partition_point(|slot| slot.position() < first.at);
            let count = chunk.run_length(slot, &batch[done..]);
            if count == 1 && slot + 1 < chunk.slots.len() {
                break;
            }
            chunk.fill(slot, &batch[done..done + count], encoder.digest(done..done + count));
            filled_chunks[done..done + count].fill(index);
            done += count;
        }
        if let scattered @ [_, ..] = &batch[done..] {
            let in_chunks = search(scattered, &[&*chunks; BATCH], |chunk| chunk.first);
            let lists = in_chunks.map(|index| &chunks[index].slots[..]);
            let in_slots = search(scattered, &lists, Slot::position);
            for ((put, index), slot) in (done..batch.len()).zip(in_chunks).zip(in_slots) {
                chunks[index].fill(slot, &batch[put..put + 1], encoder.digest(put..put + 1));
                filled_chunks[put] = index;
            }
        }
        self.gaps -= batch.len();
        for &index in &filled_chunks[..batch.len()] {
            if frees_memory && index + 1 < chunks.len() && chunks[index].is_sparse() {
                let chunk = &mut chunks[index];
                self.slots -= chunk.slots.capacity();
                chunk.join_filled();
                // Shrinking in place would leave the allocator remnants that no new chunk fits in.
                chunk.slots = chunk.slots.to_vec();
                self.slots += chunk.slots.capacity();
            }
        }
    }

    /// Adds the first chunk to the digest. Returns false if there is none.
    pub(super) fn join_chunk(&mut self, budget: &mut WorkBudget) -> bool {
        assert!(self.gaps == 0, "what an event put is the newest version, or was replaced");
        let Some(Chunk { head, slots, .. }) = self.chunks.pop_front() else { return false };
        self.digest = slots.iter().fold(self.digest.then(head), |all, slot| all.then(slot.digest));
        self.slots -= slots.capacity();
        budget.spend(1 + (slots.len() / SLOTS_PER_UNIT) as u32);
        true
    }

    /// Moves on to the versions that did not fit.
    pub(super) fn end_pass(&mut self) {
        assert!(self.chunks.is_empty());
        (self.range, self.chunks) = (self.range.end..self.end, VecDeque::new());
    }
}

/// For each version of a batch, finds the last item of its list that is not after it. The binary
/// searches take their steps together.
#[inline]
fn search<T>(
    batch: &[Encoded],
    lists: &[&[T]; BATCH],
    position: impl Fn(&T) -> Position,
) -> [usize; BATCH] {
    let longest = lists.iter().fold(0, |longest, list| list.len().max(longest));
    let (mut found, mut step) = ([0; BATCH], longest.next_power_of_two() / 2);
    while 0 < step {
        for ((Encoded { at, .. }, list), found) in batch.iter().zip(lists).zip(&mut found) {
            let probe = (*found + step).min(list.len() - 1);
            let Position { main, sub } = position(&list[probe]);
            // This equals `position <= at`, written as arithmetic because that comparison would compile
            // to a branch.
            let is_reached = main < at.main + i64::from(sub <= at.sub);
            *found = select_unpredictable(is_reached, probe, *found);
        }
        step /= 2;
    }
    found
}

impl Slot {
    fn position(&self) -> Position {
        Position { main: self.main, sub: self.sub }
    }
}

impl Chunk {
    /// How many of `puts` follow each other from `slot` on, with nothing between their bytes.
    fn run_length(&self, slot: usize, puts: &[Encoded]) -> usize {
        let neighbours = self.slots[slot..].windows(2).zip(puts.windows(2));
        let joined = neighbours.take_while(|(slots, puts)| {
            slots[1].position() == puts[1].at
                && slots[0].digest == Digest::EMPTY
                && puts[0].rest == Digest::EMPTY
        });
        1 + joined.count()
    }

    /// Fills the gaps of a run that begins at `slot`. Its last slot gets the digest.
    #[inline]
    fn fill(&mut self, slot: usize, puts: &[Encoded], digest: Digest) {
        let slots = &mut self.slots[slot..slot + puts.len()];
        for (slot, put) in slots.iter_mut().zip(puts) {
            assert!(slot.is_gap && slot.position() == put.at, "a version is stored once");
            slot.is_gap = false;
        }
        let last = &mut slots[puts.len() - 1].digest;
        *last = digest.then(*last);
        self.filled += puts.len();
    }

    fn is_sparse(&self) -> bool {
        self.slots.len() <= self.filled * FILLED_SHARE
    }

    /// Joins each filled slot to what precedes it.
    fn join_filled(&mut self) {
        let mut gaps = 0;
        for index in 0..self.slots.len() {
            let slot = self.slots[index];
            if slot.is_gap {
                self.slots[gaps] = slot;
                gaps += 1;
            } else if slot.digest != Digest::EMPTY {
                let last = self.slots[..gaps].last_mut();
                let last = last.map_or(&mut self.head, |gap| &mut gap.digest);
                *last = last.then(slot.digest);
            }
        }
        self.slots.truncate(gaps);
        self.filled = 0;
    }
}
