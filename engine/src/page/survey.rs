//! The *survey*: one pass over the page file, in file order, that learns which pages the kernel has
//! in memory. If the store fits in memory, the survey also fetches the pages in use that are missing.
//!
//! After a restart, the kernel may still hold any part of the file. The survey brings those pages
//! under the memory budget. It is also the only way for a pager to become *complete* again, which
//! lets entries be applied without checking their pages first.
//!
//! Invariant: a survey makes the pager complete only if no page in use was missing, evicted or
//! unreadable since the survey began.

use super::fetches::{Fetch, Priority};
use super::map::PageNumber;
use super::pager::LONG_FETCH_PAGES;
use super::store::Store;

/// The pages that one step probes.
const PAGES_PER_STEP: u64 = 2_048;

/// A survey in progress.
#[derive(Debug)]
pub struct Survey {
    next: u64,
    /// Later pages are written after the survey began, which makes them resident.
    end: u64,
    /// The pager's count of losses at the start.
    losses: u64,
    has_gaps: bool,
    /// The runs that the last step asked for. A reader may have asked first, with its own priority.
    requested: Vec<Fetch>,
}

impl Survey {
    /// Begins a survey of the store's newest durable checkpoint.
    pub fn new(store: &Store) -> Survey {
        let losses = store.pager().losses();
        Survey { next: 2, end: store.durable_pages, losses, has_gaps: false, requested: Vec::new() }
    }

    /// Whether all pages in use fit in memory, with a tenth to spare.
    pub fn fits(store: &Store) -> bool {
        Survey::fits_beside(store, 0)
    }

    pub(super) fn fits_beside(store: &Store, other_pages: u64) -> bool {
        store.pages_in_use() + store.pages_in_use() / 10 + other_pages <= store.pager().capacity()
    }

    /// The first page that has not been probed.
    pub fn next_page(&self) -> u64 {
        self.next
    }

    /// Probes the next pages, and returns how many of them it has queued fetches for. Returns
    /// `None` when the survey has ended. With `spans_gaps`, a fetch goes on over pages that are not needed.
    pub fn step(&mut self, store: &mut Store, spans_gaps: bool) -> Option<u64> {
        let pager = store.pager();
        let is_unneeded = |page: &PageNumber| store.pages() <= page.0 || store.is_free(*page);
        let pages = self.requested.iter().flat_map(|run| run.pages()).map(PageNumber);
        let mut absent = pages.filter(|page| !pager.is_resident(*page) && !is_unneeded(page));
        if pager.has_background_fetches() || absent.clone().any(|page| !pager.needs_fetch(page)) {
            return Some(0);
        }
        self.has_gaps |= absent.next().is_some();
        self.requested.clear();
        // The store may have gone back to a smaller checkpoint.
        let end = self.end.min(store.durable_pages).min(self.next + PAGES_PER_STEP);
        if end <= self.next {
            if !self.has_gaps {
                store.pager_mut().set_complete_at(self.losses);
            }
            return None;
        }
        let window = Fetch { first: PageNumber(self.next), count: (end - self.next) as u32 };
        self.next = end;
        let mut missing: Vec<Fetch> = Vec::new();
        store.pager().probe_each(window, |page, is_cached| {
            if is_cached || store.is_free(page) {
                return;
            }
            let continues = |run: &Fetch| {
                (spans_gaps || run.pages().end == page.0)
                    && page.0 < run.first.0 + u64::from(LONG_FETCH_PAGES)
            };
            match missing.last_mut() {
                Some(run) if continues(run) => run.count = (page.0 + 1 - run.first.0) as u32,
                _ => missing.push(Fetch { first: page, count: 1 }),
            }
        });
        if !Survey::fits(store) {
            self.has_gaps |= !missing.is_empty();
            return Some(0);
        }
        missing.iter().for_each(|run| store.pager().request(*run, Priority::Background));
        self.requested = missing;
        Some(self.requested.iter().map(|run| u64::from(run.count)).sum())
    }
}
