//! Decides when a store reads its file in long requests: after it has been opened, or after the kernel has
//! dropped much of it. A cloud volume limits requests, and takes little longer for 256 KiB than for a page.
//!
//! A long fetch also brings pages that no one has asked for. Those in use would be loaded by the survey
//! anyway. The free ones only take memory, and are evicted first.
//!
//! Invariants:
//! - Fetches are long only while all pages in use fit in memory beside those free pages.
//! - A reader waits for a long fetch only if reading page by page would take more requests than the whole file.
//! - Long fetches end once the file has been read twice, because the kernel is then dropping what they bring.
//!
//! Source: docs/design/memory.md.

use super::fetches::Fetch;
use super::map::PageNumber;
use super::pager::LONG_FETCH_PAGES;
use super::store::Store;
use super::survey::Survey;

/// The entries of a replay are taken to miss one page for this many bytes.
const LOG_BYTES_PER_MISS: u64 = 1 << 10;

/// What a store has missed and fetched on its way to the end of one survey.
#[derive(Debug, Default)]
pub struct ColdStart {
    /// Much of the store is probably missing.
    is_cold: bool,
    misses: u64,
    fetched_pages: u64,
    free_pages: u64,
}

impl ColdStart {
    /// For a store that has just been opened, and so is cold. The default is for a store that has lost
    /// pages, which counts as cold only after many misses.
    pub fn after_opening() -> ColdStart {
        ColdStart { is_cold: true, ..ColdStart::default() }
    }

    /// Whether fetches may be long now. A reader's fetch must also pay, which [`ColdStart::review`] decides.
    pub fn reads_long(&self, store: &Store) -> bool {
        self.is_cold
            && self.fetched_pages < 2 * store.durable_pages
            && Survey::fits_beside(store, self.free_pages)
    }

    /// Decides on the readers' fetches, after `misses` more misses and with `log_bytes` left to apply.
    pub fn review(&mut self, store: &mut Store, misses: u64, log_bytes: u64) {
        self.misses += misses;
        let (end, expected) = (store.durable_pages, self.misses + log_bytes / LOG_BYTES_PER_MISS);
        let requests = end / u64::from(LONG_FETCH_PAGES);
        self.is_cold |= requests < self.misses;
        let pays = requests <= expected && self.reads_long(store);
        store.pager_mut().fetch_long_before(if pays { end } else { 0 });
    }

    /// Call this when the pager has recorded a successful fetch.
    pub fn on_fetched(&mut self, store: &mut Store, run: Fetch) {
        self.fetched_pages += u64::from(run.count);
        for page in (run.first.0..run.pages().end.min(store.pages())).map(PageNumber) {
            if store.is_free(page) {
                store.pager_mut().on_freed(page, 1);
                self.free_pages += 1;
            }
        }
    }

    /// Returns to fetching only what is needed.
    pub fn end(self, store: &mut Store) {
        store.pager_mut().fetch_long_before(0);
    }
}
