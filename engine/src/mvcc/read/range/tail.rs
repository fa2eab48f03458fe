//! Lets a range read in descending key order skip the keys that its limit excludes. It scans *windows*
//! from the end of its range to the start, each twice as large as the last, until it has a row more than
//! its limit. For example, a limit of 10 scans the last 11 keys. If a filter rejects some of them, the 22
//! keys before those follow. Each window is an ordinary forward scan, which reads ahead, and whose rows
//! are sorted.
//!
//! Invariant: the windows adjoin. Where one begins affects only the work, never the result.

use std::mem::take;

use super::span::Span;
use super::{OwnedRange, Phase, RangeRead};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::page::map::PageError;
use crate::tree::Summary;

/// The work units of finding a window's start in one tree.
const SEARCH_UNITS: u32 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Tail {
    /// The window that is being scanned. Until its start is chosen, that is the start of the range.
    pub(super) window: Span,
    /// The keys that the window is to have.
    keys: u64,
}

impl Tail {
    pub(super) fn of(request: &OwnedRange) -> Tail {
        Tail { window: request.span(), keys: request.limit + 1 }
    }

    pub(super) fn size_bytes(&self) -> usize {
        size_of::<Tail>() + self.window.size_bytes()
    }

    /// The start of the next window: the highest key from which one of the trees has `keys` keys up to
    /// the window's end. Returns `None` if no tree has more than that left in the range.
    fn find_start<'s>(
        &self,
        trees: &'s Trees,
        revision: i64,
        budget: &mut WorkBudget,
    ) -> Result<Option<&'s [u8]>, PageError> {
        // A key that is deleted now counts only if it may have been live at the revision.
        let skips_tombstones = trees.last_deletion <= revision;
        let measure = |sum: Summary| if skips_tombstones { sum.weight } else { sum.entries };
        let (store, mut start) = (&trees.store, None);
        for tree in trees.key_trees(revision) {
            budget.spend(SEARCH_UNITS);
            let before_end = measure(tree.range_summary(store, &[], self.window.end.as_deref())?);
            let before_range = measure(tree.range_summary(store, &[], Some(&self.window.start))?);
            let mut cursor = tree.cursor(store);
            let rank = before_end.saturating_sub(self.keys);
            if before_range < rank && cursor.seek_rank(rank, measure)? {
                start = start.max(Some(cursor.key()?));
            }
        }
        Ok(start)
    }
}

impl RangeRead {
    /// Chooses the start of the next window, and moves the scan there.
    pub(super) fn choose_window(
        &mut self,
        trees: &Trees,
        budget: &mut WorkBudget,
    ) -> Result<(), PageError> {
        let tail = self.tail.as_mut().expect("only a read of the last keys has this phase");
        if let Some(start) = tail.find_start(trees, self.at, budget)? {
            tail.window.start = start.to_vec();
        }
        self.scan.start_at(&tail.window.start);
        self.phase = Phase::Gather;
        Ok(())
    }

    /// What follows when the scan has reached its end.
    pub(super) fn phase_after_window(&mut self) -> Phase {
        let OwnedRange { key, limit, .. } = &self.request;
        match &mut self.tail {
            Some(tail) if *key < tail.window.start && self.kept <= *limit => {
                tail.window = Span { start: key.clone(), end: Some(take(&mut tail.window.start)) };
                tail.keys = tail.keys.saturating_mul(2);
                Phase::TailChoice
            }
            Some(_) => Phase::CountChoice,
            None => self.phase_after_scan(),
        }
    }
}
