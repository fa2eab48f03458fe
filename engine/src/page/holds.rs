//! Keeps pages from being evicted for a reader that needs more of them at once than may be resident.
//! Without this, each fetch for such a reader could displace another page that it needs.
//!
//! Invariant: a page is held for as long as any [`Hold`] on it exists.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use super::fetches::Fetch;
use super::map::PageNumber;

/// One reader's claim on some pages. Dropping it lets them be evicted again.
#[derive(Debug, Default)]
pub struct Hold(Vec<Arc<()>>);

impl Hold {
    /// The number of pages. One that was added twice counts twice.
    pub fn pages(&self) -> usize {
        self.0.len()
    }

    /// Lets go of all pages but the `count` that were added last.
    pub fn keep_newest(&mut self, count: usize) {
        self.0.drain(..self.0.len().saturating_sub(count));
    }
}

#[derive(Debug, Default)]
pub(super) struct Holds {
    pages: BTreeMap<PageNumber, Weak<()>>,
    /// The size of `pages` at which the entries without a holder are next removed.
    sweep_at: usize,
}

impl Holds {
    pub fn add(&mut self, run: Fetch, hold: &mut Hold) {
        if self.sweep_at <= self.pages.len() {
            self.pages.retain(|_, holders| 0 < holders.strong_count());
            self.sweep_at = 2 * self.pages.len() + 64;
        }
        for page in run.pages() {
            let holders = self.pages.entry(PageNumber(page)).or_default();
            let share = holders.upgrade().unwrap_or_default();
            *holders = Arc::downgrade(&share);
            hold.0.push(share);
        }
    }

    pub fn has(&self, page: PageNumber) -> bool {
        self.pages.get(&page).is_some_and(|holders| 0 < holders.strong_count())
    }
}
