//! Collects the earliest of many key versions that arrive in any order, in bounded memory, and
//! returns them in the order of their positions.
//!
//! The versions are packed into *chunks*, each for a range of positions. A chunk is sorted only when
//! it is taken, so no call takes long. When the window is full, it drops its last chunk.
//!
//! Invariant: the window holds every version offered to it that lies before its *cut*.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::mvcc::budget::WorkBudget;
use crate::mvcc::version::{POSITION_SIZE_BYTES, Position};

/// A chunk is split above this size.
const CHUNK_BYTES_MAX: usize = 16 << 10;
/// A chunk's capacity is a multiple of this fraction of its largest size. With few sizes, the allocator
/// finds a free block at once.
const GROWTH_SHARE: usize = 8;
/// A packed version begins with its position and the size of its payload.
const HEAD_BYTES: usize = POSITION_SIZE_BYTES + 1;
/// In place of a payload's size, this says that four bytes with the size follow.
const LONG_PAYLOAD: u8 = u8::MAX;
/// Versions that are sorted for one work unit.
const SORTED_PER_UNIT: usize = 16;

/// Versions, each with a few bytes of payload.
#[derive(Clone, Debug)]
pub(super) struct Window {
    size_bytes_max: usize,
    /// By the first position of their ranges.
    chunks: BTreeMap<Position, Vec<u8>>,
    size_bytes: usize,
    /// Versions from here on were dropped.
    cut: Option<Position>,
}

impl Window {
    pub(super) fn new(size_bytes_max: usize) -> Window {
        Window { size_bytes_max, chunks: BTreeMap::new(), size_bytes: 0, cut: None }
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub(super) fn size_bytes_max(&self) -> usize {
        self.size_bytes_max
    }

    /// The first position that the window has no capacity for.
    pub(super) fn cut(&self) -> Option<Position> {
        self.cut
    }

    /// Adds a version, unless it lies beyond the cut.
    pub(super) fn offer(&mut self, at: Position, payload: &[u8], budget: &mut WorkBudget) {
        if self.cut.is_some_and(|cut| cut <= at) {
            return;
        }
        self.insert(at, payload, budget);
        while self.size_bytes_max < self.size_bytes && 1 < self.chunks.len() {
            let (first, dropped) = self.chunks.pop_last().expect("there are several chunks");
            self.size_bytes -= dropped.capacity();
            self.cut = Some(first);
        }
    }

    /// Adds a version and drops none, even if the window is full.
    pub(super) fn insert(&mut self, at: Position, payload: &[u8], budget: &mut WorkBudget) {
        if self.chunks.is_empty() {
            self.chunks.insert(Position::default(), Vec::new());
        }
        let chunk_bytes_max = CHUNK_BYTES_MAX.min(self.size_bytes_max / 4);
        let growth_bytes = (chunk_bytes_max / GROWTH_SHARE).max(1);
        let (_, chunk) = self.chunks.range_mut(..=at).next_back().expect("the first begins at 0");
        self.size_bytes -= chunk.capacity();
        let (was_empty, needed) = (chunk.is_empty(), packed_size_bytes(payload));
        if chunk.capacity() - chunk.len() < needed {
            chunk
                .reserve_exact((chunk.len() + needed).next_multiple_of(growth_bytes) - chunk.len());
        }
        pack(chunk, at, payload);
        let is_full = chunk_bytes_max < chunk.len() && !was_empty;
        let later = is_full.then(|| split(chunk, growth_bytes, budget));
        self.size_bytes += chunk.capacity();
        if let Some((first, later)) = later {
            self.size_bytes += later.capacity();
            self.chunks.insert(first, later);
        }
    }

    /// Removes the earliest chunk and passes its versions to `sink`, in order. Returns false if the
    /// window is empty. Nothing may be added until it is.
    pub(super) fn take_chunk(
        &mut self,
        budget: &mut WorkBudget,
        sink: impl FnMut(Position, &[u8]),
    ) -> bool {
        let Some((_, chunk)) = self.chunks.pop_first() else { return false };
        self.size_bytes -= chunk.capacity();
        visit_in_order(&chunk, budget, sink);
        true
    }

    /// Like [`Window::take_chunk`], but keeps the chunk. It reads the chunk after `last`, and sets
    /// `last` to it.
    pub(super) fn read_chunk(
        &self,
        last: &mut Option<Position>,
        budget: &mut WorkBudget,
        sink: impl FnMut(Position, &[u8]),
    ) -> bool {
        let later = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let Some((first, chunk)) = self.chunks.range(later).next() else { return false };
        *last = Some(*first);
        visit_in_order(chunk, budget, sink);
        true
    }
}

fn visit_in_order(chunk: &[u8], budget: &mut WorkBudget, mut sink: impl FnMut(Position, &[u8])) {
    let mut versions = unpack(chunk, budget);
    versions.sort_unstable_by_key(sort_key);
    versions.into_iter().for_each(|(at, payload)| sink(at, payload));
}

/// A version's position as one number, which is faster to compare.
fn sort_key((at, _): &(Position, &[u8])) -> i128 {
    i128::from(at.main) << 64 | i128::from(at.sub)
}

fn packed_size_bytes(payload: &[u8]) -> usize {
    let is_long = usize::from(LONG_PAYLOAD) <= payload.len();
    HEAD_BYTES + usize::from(is_long) * size_of::<u32>() + payload.len()
}

fn pack(chunk: &mut Vec<u8>, at: Position, payload: &[u8]) {
    chunk.extend_from_slice(&at.to_key());
    let short_size = u8::try_from(payload.len()).unwrap_or(LONG_PAYLOAD);
    chunk.push(short_size);
    if short_size == LONG_PAYLOAD {
        chunk.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    }
    chunk.extend_from_slice(payload);
}

/// Lists a chunk's versions, and spends the work of ordering them.
fn unpack<'c>(mut chunk: &'c [u8], budget: &mut WorkBudget) -> Vec<(Position, &'c [u8])> {
    let mut versions = Vec::new();
    while let Some(([at @ .., short_size], mut rest)) = chunk.split_first_chunk::<HEAD_BYTES>() {
        let mut size = usize::from(*short_size);
        if *short_size == LONG_PAYLOAD {
            let (long_size, after) = rest.split_first_chunk().expect("the size was packed");
            (size, rest) = (u32::from_le_bytes(*long_size) as usize, after);
        }
        if versions.is_empty() {
            versions.reserve(chunk.len() / (HEAD_BYTES + size) + 1);
        }
        versions.push((Position::from_key(at), &rest[..size]));
        chunk = &rest[size..];
    }
    budget.spend((versions.len() / SORTED_PER_UNIT) as u32);
    versions
}

/// Moves the later half of a chunk's versions into a new chunk, and returns it with its first
/// position.
fn split(chunk: &mut Vec<u8>, growth_bytes: usize, budget: &mut WorkBudget) -> (Position, Vec<u8>) {
    let whole = std::mem::take(chunk);
    let mut versions = unpack(&whole, budget);
    let middle = versions.len() / 2;
    versions.select_nth_unstable_by_key(middle, sort_key);
    let (earlier, later) = versions.split_at(middle);
    let packed = |versions: &[(Position, &[u8])]| {
        let sizes = versions.iter().map(|(_, payload)| packed_size_bytes(payload));
        let mut half = Vec::with_capacity(sizes.sum::<usize>().next_multiple_of(growth_bytes));
        versions.iter().for_each(|(at, payload)| pack(&mut half, *at, payload));
        half
    };
    *chunk = packed(earlier);
    (later[0].0, packed(later))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_window_keeps_exactly_the_versions_before_its_cut() {
        const VERSIONS: i64 = 10_000;
        let payload = |main: i64| vec![main as u8; if main % 500 == 0 { 255 } else { 19 }];
        for stride in [1, 3_571, VERSIONS - 1] {
            let (mut window, budget) = (Window::new(200_000), &mut WorkBudget::unlimited());
            for main in (0..VERSIONS).map(|number| number * stride % VERSIONS) {
                window.offer(Position::first_of(main), &payload(main), budget);
                assert!(window.size_bytes() <= 200_000);
            }
            let cut = window.cut().expect("not all fit").main;
            assert!(150_000 < cut as usize * (HEAD_BYTES + 19), "only {cut} versions fit");
            let mut taken = Vec::new();
            while window.take_chunk(budget, |at, bytes| taken.push((at.main, bytes.to_vec()))) {}
            assert!(taken.into_iter().eq((0..cut).map(|main| (main, payload(main)))));
            assert_eq!(window.size_bytes(), 0);
        }
    }
}
