//! Lets a job wait for one page: the next committed entry, a step of compaction, or the load of the leases.
//! The job registers the page here, and asks before it tries again. Nothing has to notify it.
//!
//! Invariant: a wait ends when its page has been fetched or repaired, and otherwise after [`RETRY_US`].
//!
//! Requests, of which thousands can wait at once, are kept by their page instead (`parked.rs`).

use std::collections::BTreeMap;
use std::ops::Range;

/// A job tries again after this long, because a full queue may have dropped its fetch.
const RETRY_US: u64 = 50_000;

/// What is waiting for a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// A read, which may fail.
    Read,
    /// The apply loop, which cannot continue without the page.
    Apply,
}

#[derive(Debug, Default)]
pub(crate) struct PageWaits {
    /// When the wait for each page ends at the latest.
    until_us: BTreeMap<u64, u64>,
}

impl PageWaits {
    /// Begins a wait for `page`, and returns when it ends at the latest.
    pub fn begin(&mut self, page: u64, now_us: u64) -> u64 {
        self.until_us.retain(|_, until_us| now_us < *until_us);
        // A second job must not prolong the wait of the first.
        *self.until_us.entry(page).or_insert(now_us + RETRY_US)
    }

    /// When the wait for `page` ends at the latest, or `None` if it has ended.
    #[inline]
    pub fn end_us(&self, page: u64, now_us: u64) -> Option<u64> {
        self.until_us.get(&page).copied().filter(|until_us| now_us < *until_us)
    }

    /// Ends the waits for these pages.
    pub fn on_arrived(&mut self, pages: &Range<u64>) {
        self.until_us.retain(|page, _| !pages.contains(page));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_with_its_page_or_its_time_whichever_job_has_joined_it() {
        let mut waits = PageWaits::default();
        assert_eq!([waits.begin(7, 0), waits.begin(9, 0), waits.begin(9, 10)], [RETRY_US; 3]);
        waits.on_arrived(&(5..8));
        assert_eq!([7, 9].map(|page| waits.end_us(page, 20)), [None, Some(RETRY_US)]);
        assert_eq!(waits.end_us(9, RETRY_US), None);
    }
}
