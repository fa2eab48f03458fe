//! Lets a log entry wait for a page between two of its changes, so that applying it never blocks on
//! the disk.
//!
//! A change of the trees cannot be interrupted or undone. While checks are on, each change is
//! therefore preceded by a *check*, which reads the pages that the change needs without blocking.
//! The change itself may block, which happens only if its check has overlooked a page.
//!
//! Invariants:
//! - A check changes nothing, so the entry continues from the same point after a wait.
//! - A repeated check pins its pages until it succeeds, so it succeeds however small the cache is.
//!
//! Source: `docs/design/memory.md`.

use std::cell::Cell;

use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::page::fetches::Priority;
use crate::page::map::PageError;
use crate::page::pager::OnMiss;

/// After a miss, a run of changes requests the pages of this many coming changes.
pub(crate) const LOOK_AHEAD_CHANGES: usize = 128;
/// The next look-ahead follows only after this many more changes, which bounds the repeated work.
const LOOK_AHEAD_STRIDE: usize = 16;
/// A scan that keeps missing pages releases its pins after this much work.
const PINNED_SCAN_UNITS: u32 = 1_000;

/// Why a write stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteError {
    /// A check could not read this page. The write can continue when the page is there.
    Waiting(PageError),
    /// This page is corrupt, and a change may be half made.
    Corruption(PageError),
}

impl From<PageError> for WriteError {
    fn from(corruption: PageError) -> WriteError {
        WriteError::Corruption(corruption)
    }
}

/// The state of the checks of the entry that is being applied.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    /// Whether changes are checked.
    pub(crate) are_on: bool,
    /// Whether the last checked entry collected events. The next ones probably will too.
    pub(crate) had_events: bool,
    /// Whether a check has failed since the last one that succeeded.
    is_retry: Cell<bool>,
    /// The work of the scans since pins were last released.
    scanned_units: Cell<u32>,
}

impl Checks {
    #[inline]
    pub(crate) fn is_retry(&self) -> bool {
        self.is_retry.get()
    }
}

/// Decides when a run of changes looks ahead.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LookAheadPace {
    next_at: usize,
}

impl LookAheadPace {
    /// Whether to look ahead at a miss that follows `done` changes.
    pub(crate) fn is_due(&mut self, done: usize) -> bool {
        let is_due = self.next_at <= done;
        if is_due {
            self.next_at = done + LOOK_AHEAD_STRIDE;
        }
        is_due
    }
}

impl Trees {
    /// Runs the check of the next change, if checks are on.
    #[inline(always)]
    pub(crate) fn check(
        &self,
        check: impl FnOnce() -> Result<(), PageError>,
    ) -> Result<(), WriteError> {
        if self.checks.are_on {
            self.read_or_wait(check)?;
            // The pins can go already, because no page is evicted between this check and its
            // change.
            self.release_pins();
        }
        Ok(())
    }

    /// Runs a read between two changes. It does not block if checks are on.
    #[inline(always)]
    pub(crate) fn read_or_wait<T>(
        &self,
        read: impl FnOnce() -> Result<T, PageError>,
    ) -> Result<T, WriteError> {
        let before = self.checks.are_on.then(|| {
            self.store.pager().replace_on_miss(match self.checks.is_retry() {
                true => OnMiss::FetchAndPin,
                false => OnMiss::Fetch(Priority::Apply),
            })
        });
        let result = read();
        let Some(before) = before else { return Ok(result?) };
        self.store.pager().replace_on_miss(before);
        result.map_err(|error| {
            self.checks.is_retry.set(true);
            WriteError::Waiting(error)
        })
    }

    /// Like [`Trees::read_or_wait`], for a scan of any length that keeps its position after a miss.
    #[inline(always)]
    pub(crate) fn scan_or_wait<T>(
        &self,
        budget: &mut WorkBudget,
        scan: impl FnOnce(&mut WorkBudget) -> Result<T, PageError>,
    ) -> Result<T, WriteError> {
        let units = budget.units_left();
        let result = self.read_or_wait(|| scan(budget));
        if result.is_err() {
            let scanned = self.checks.scanned_units.get() + (units - budget.units_left());
            self.checks.scanned_units.set(scanned);
            if PINNED_SCAN_UNITS <= scanned {
                self.release_pins();
            }
        }
        result
    }

    /// Requests the pages of coming changes. Their own checks will report any error.
    pub(crate) fn request_pages(&self, read: impl FnOnce() -> Result<(), PageError>) {
        self.store.pager().with(OnMiss::Fetch(Priority::Apply), read).ok();
    }

    /// Records that the entry has advanced, so that it no longer needs the pinned pages.
    pub(crate) fn release_pins(&self) {
        if self.checks.is_retry.take() {
            self.checks.scanned_units.set(0);
            self.store.pager().unpin_all();
        }
    }
}
