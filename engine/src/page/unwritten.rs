//! Finds the pages whose bytes in the file belong to no checkpoint, and so may be left from deleted data.
//! They are the free pages, and those that the open interval has allocated but not written.

use super::limits::RUN_SIZE_BYTES_MAX;
use super::map::{PAGE_SIZE_BYTES, PageNumber};
use super::store::Store;

/// The most pages that one search examines.
const EXAMINED_PAGES_MAX: u64 = 8_192;
const RUN_PAGES_MAX: u64 = RUN_SIZE_BYTES_MAX.div_ceil(PAGE_SIZE_BYTES) as u64;

impl Store {
    /// Returns up to `runs_max` runs of such pages from `from` on, as (first page, count), and the page at
    /// which to continue. Erase them before the next page is written. Panics unless
    /// [`Store::may_end_interval`].
    pub fn unwritten_runs(&self, from: u64, runs_max: usize) -> (Vec<(u64, u64)>, u64) {
        assert!(self.may_end_interval(), "a meta page may still refer to a free page");
        // Since the last search, an overflow run may have been allocated across `from`.
        let mut before = (from.saturating_sub(RUN_PAGES_MAX)..from).rev();
        let across = before.find(|page| 0 < self.unwritten_at(*page));
        let mut page = across.filter(|at| from < at + self.unwritten_at(*at)).unwrap_or(from);
        let (mut runs, end) = (Vec::new(), self.pages().min(from + EXAMINED_PAGES_MAX));
        while page < end {
            let pages = self.unwritten_at(page);
            let is_full = runs.len() == runs_max;
            match runs.last_mut() {
                _ if pages == 0 => {}
                Some((first, count)) if *first + *count == page => *count += pages,
                _ if is_full => break,
                _ => runs.push((page, pages)),
            }
            page += pages.max(1);
        }
        (runs, page)
    }

    /// The length of the free page, or of the unwritten page or overflow run, that begins at `page`.
    fn unwritten_at(&self, page: u64) -> u64 {
        let page = PageNumber(page);
        match self.image(page).filter(|_| self.is_dirty(page)) {
            Some(image) => (image.len() / PAGE_SIZE_BYTES) as u64,
            None => self.is_free(page).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::heap::HeapPages;

    #[test]
    fn a_search_that_begins_inside_an_unwritten_overflow_run_finds_all_of_it() {
        let mut store = Store::create(Box::new(HeapPages::new()), 1);
        let first = store.write_run(&[7; 5 * PAGE_SIZE_BYTES]).first().0;
        let (runs, next) = store.unwritten_runs(first + 2, 1);
        assert_eq!((runs, next), (vec![(first, 5)], first + 5));
    }
}
