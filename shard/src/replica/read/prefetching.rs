//! Hands out a batch of reads in order, and prefetches their keys a few at a time. A get otherwise
//! spends a third of its time waiting for memory.

use engine::engine::Engine;
use engine::page::map::PageMap;
use engine::tree::PREFETCH_KEYS_MAX;

use super::queue::Read;
use crate::call::Call;

pub(super) struct Prefetching {
    reads: std::vec::IntoIter<Read>,
    taken: usize,
}

impl Prefetching {
    pub fn new(reads: Vec<Read>) -> Prefetching {
        Prefetching { reads: reads.into_iter(), taken: 0 }
    }

    /// `will_run` is false if the read will only be postponed.
    #[inline]
    pub fn next<M: PageMap>(&mut self, engine: &Engine<M>, will_run: bool) -> Option<Read> {
        if will_run && self.taken.is_multiple_of(PREFETCH_KEYS_MAX) && 1 < self.reads.len() {
            let next = self.reads.as_slice().iter().take(PREFETCH_KEYS_MAX);
            engine.prefetch_keys(next.filter_map(|read| match &read.call {
                Call::Range(range) => Some(range.request().key),
                _ => None,
            }));
        }
        self.taken += 1;
        self.reads.next()
    }
}
