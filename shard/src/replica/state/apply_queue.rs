//! Holds the log entries that are committed and not yet applied, and tracks the page that the next
//! one waits for.
//!
//! Invariant: the entries are in the order of the log.
//!
//! Source: docs/design/memory.md.

use std::collections::VecDeque;
use std::ops::Range;

use engine::command::Operation;
use engine::engine::Engine;
use engine::page::map::PageError;
use raft::Entry;

use super::look_ahead::LookAhead;

#[derive(Debug, Default)]
pub(crate) struct ApplyQueue {
    entries: VecDeque<Entry>,
    current: Option<(Operation, u64)>,
    /// Set from an entry's miss until applying advances.
    wait: Option<Wait>,
    ahead: LookAhead,
}

#[derive(Clone, Copy, Debug)]
struct Wait {
    index: u64,
    page: u64,
    since_us: u64,
}

impl ApplyQueue {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    #[inline]
    pub fn front(&self) -> Option<&Entry> {
        self.entries.front()
    }

    /// The encoded commands of the entries.
    #[inline]
    pub fn commands(&self) -> impl Iterator<Item = &[u8]> {
        self.entries.iter().map(|entry| &entry.data[..])
    }

    /// Takes the entries that Raft has committed.
    #[inline]
    pub fn append(&mut self, committed: &mut Vec<Entry>) {
        for entry in committed.drain(..) {
            self.entries.push_back(entry);
        }
    }

    /// Removes the next entry, which holds `operation`, in order to apply it.
    #[inline]
    pub fn begin_next(&mut self, operation: Option<Operation>, now_us: u64) -> Option<Entry> {
        self.current = operation.map(|operation| (operation, now_us));
        self.entries.pop_front()
    }

    /// The operation of the entry that is being applied, and when its first step began.
    #[inline]
    pub fn current(&self) -> Option<(Operation, u64)> {
        self.current
    }

    /// Makes an entry that could not be applied the next one again.
    pub fn put_back(&mut self, entry: Entry) {
        self.entries.push_front(entry);
    }

    /// Drops the entries that a snapshot at `index` contains.
    pub fn discard_through(&mut self, index: u64) {
        self.entries.retain(|entry| index < entry.index.0);
    }

    /// Drops all entries, because a snapshot replaces the log.
    pub fn discard_all(&mut self) {
        self.entries.clear();
    }

    pub fn release_spare_memory(&mut self) {
        self.entries.shrink_to_fit();
    }

    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    /// The page that the entry after `applied_index` has missed, if it has.
    #[inline]
    pub fn awaited_page(&self, applied_index: u64) -> Option<u64> {
        self.wait.filter(|wait| wait.index == applied_index + 1).map(|wait| wait.page)
    }

    /// Records that the entry after `applied_index` needs a page. Returns since when it has.
    pub fn on_miss(&mut self, applied_index: u64, error: &PageError, now_us: u64) -> u64 {
        let (index, page) = (applied_index + 1, error.page.0);
        let known = self.wait.filter(|wait| (wait.index, wait.page) == (index, page));
        let since_us = known.map_or(now_us, |wait| wait.since_us);
        self.wait = Some(Wait { index, page, since_us });
        if known.is_some() {
            self.ahead.forget_before(index);
        }
        since_us
    }

    /// Applying has advanced.
    #[inline]
    pub fn on_progress(&mut self) {
        self.wait = None;
    }

    /// Looks further ahead in the later entries that have missed one of `pages`.
    pub fn resume(&mut self, pages: Range<u64>) {
        self.ahead.resume(pages);
    }

    /// Forgets which pages are awaited, because the store went back to a checkpoint.
    pub fn forget_waits(&mut self) {
        (self.wait, self.ahead) = (None, LookAhead::default());
    }

    /// Requests the pages of the queued entries. Returns true if work is left for another step.
    pub fn look_ahead(&mut self, engine: &Engine) -> bool {
        self.ahead.run(engine, &self.entries)
    }

    /// Like [`ApplyQueue::look_ahead`], for the entries of a replay.
    pub fn look_ahead_in(&mut self, engine: &Engine, entries: &VecDeque<Entry>) -> bool {
        self.ahead.run(engine, entries)
    }
}
