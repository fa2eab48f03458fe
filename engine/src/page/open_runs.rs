//! Chooses the numbers of new pages, so that pages which are written together, or die together, lie
//! together in the file. A checkpoint then takes few disk requests.
//!
//! Each new page belongs to a *stream*. A stream takes adjacent free pages from the freelist, its *open
//! run*, and uses them in order. Without a [`RunRule`], every page gets the lowest free number.
//!
//! Invariants:
//! - The choice depends only on the sequence of calls.
//! - No run is open when an interval ends, so a store that opens a checkpoint chooses the same pages.
//!
//! Source: `docs/design/storage.md` and `docs/format/cluster-version.md`.

use std::ops::Range;

use super::freelist::Freelist;
use super::map::PageNumber;

/// The pages of the longest open run: 256 KiB, the largest request of most cloud volumes.
const OPEN_RUN_PAGES_MAX: u64 = 64;
/// An open run has at most this fraction of the pages of a usual interval.
const INTERVAL_SHARE: u64 = 8;
/// A stream first looks for this fraction of a whole run, and takes more if more follows.
const WANTED_SHARE: u64 = 4;
/// To find adjacent pages, it passes over fewer free pages than this fraction of the pages in use.
const SKIPPED_SHARE: u64 = 4;

/// The kinds of new pages. Those of one kind have similar lifetimes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// Copies, splits and branches. They live until the next change that reaches them.
    Edits,
    /// The leaves of the history tree. Compaction frees them in the order of their writing.
    History,
    /// The leaves of new packed values. They live until a sweep rewrites their window.
    Values,
    /// The leaves that a sweep writes.
    Swept,
    /// Overflow runs.
    Overflow,
}

const STREAMS: usize = Stream::Overflow as usize + 1;

/// From which size on a store allocates in runs, and how long they are. Part of the log's meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunRule {
    /// A store with fewer pages in use is *small*.
    used_pages_min: u64,
    pages_max: u64,
}

impl RunRule {
    /// The rule of a group whose usual interval has `interval_pages` pages.
    pub fn new(interval_pages: u64) -> RunRule {
        let pages_max = (interval_pages / INTERVAL_SHARE).clamp(2, OPEN_RUN_PAGES_MAX);
        RunRule { used_pages_min: interval_pages, pages_max }
    }
}

/// The open run of each stream.
#[derive(Debug, Default)]
pub(super) struct OpenRuns {
    rule: Option<RunRule>,
    /// The pages that the freelist counts as used, and that no tree has yet.
    runs: [Range<u64>; STREAMS],
    /// Their number.
    pages: u64,
    /// The pages that each stream has taken since the store was opened.
    taken: [u64; STREAMS],
}

impl OpenRuns {
    /// Changes the rule. Without one, the pages of the open runs are free again.
    pub fn set_rule(&mut self, rule: Option<RunRule>, freelist: &mut Freelist) {
        self.rule = rule;
        if rule.is_none() {
            self.close_all(freelist);
        }
    }

    /// Whether there is a rule, and the store is not small.
    #[inline]
    pub fn are_used(&self, freelist: &Freelist) -> bool {
        self.rule.is_some_and(|rule| rule.used_pages_min <= freelist.pages_in_use() - self.pages)
    }

    /// Takes `pages` adjacent pages for `stream`.
    #[inline]
    pub fn take(&mut self, stream: Stream, pages: u32, freelist: &mut Freelist) -> PageNumber {
        let (slot, count) = (stream as usize, u64::from(pages));
        self.taken[slot] += count;
        if self.runs[slot].end - self.runs[slot].start < count {
            match self.rule.filter(|rule| count < rule.pages_max && self.are_used(freelist)) {
                Some(rule) => self.open(slot, count..rule.pages_max, freelist),
                None => return freelist.take_run(pages),
            }
        }
        let first = self.runs[slot].start;
        (self.runs[slot].start, self.pages) = (first + count, self.pages - count);
        PageNumber(first)
    }

    /// Opens a run of `lengths.start` to `lengths.end` pages. It accepts shorter runs only while too many
    /// free pages lie before the longer ones, which bounds the free part of the file.
    #[inline(never)]
    fn open(&mut self, slot: usize, lengths: Range<u64>, freelist: &mut Freelist) {
        self.close(slot, freelist);
        let skipped_max = (freelist.pages_in_use() - self.pages) / SKIPPED_SHARE;
        let mut wanted = lengths.start.max(lengths.end / WANTED_SHARE);
        let run = loop {
            let skipped_max = if wanted == lengths.start { u64::MAX } else { skipped_max };
            match freelist.take_up_to(wanted..lengths.end, skipped_max) {
                Some(run) => break run,
                None => wanted = lengths.start.max(wanted / 2),
            }
        };
        self.pages += run.end - run.start;
        self.runs[slot] = run;
    }

    fn close(&mut self, slot: usize, freelist: &mut Freelist) {
        let rest = std::mem::take(&mut self.runs[slot]);
        if !rest.is_empty() {
            self.pages -= rest.end - rest.start;
            freelist.free_now(PageNumber(rest.start), (rest.end - rest.start) as u32);
        }
    }

    /// Returns the unused pages of all runs to the freelist.
    pub fn close_all(&mut self, freelist: &mut Freelist) {
        (0..STREAMS).for_each(|slot| self.close(slot, freelist));
    }

    /// Forgets the runs, because the freelist was replaced by that of a checkpoint.
    pub fn forget(&mut self) {
        (self.runs, self.pages) = Default::default();
    }

    /// The number of pages in open runs.
    #[inline]
    pub fn pages(&self) -> u64 {
        self.pages
    }

    /// The runs that have a page left.
    pub fn runs(&self) -> impl Iterator<Item = &Range<u64>> {
        self.runs.iter().filter(|run| !run.is_empty())
    }

    pub fn taken(&self, stream: Stream) -> u64 {
        self.taken[stream as usize]
    }
}
