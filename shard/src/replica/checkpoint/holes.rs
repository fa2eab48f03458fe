//! Tracks the holes punched in the page file, so that the file's size on disk can be reported. The
//! page file holds the store's B+trees, and each hole is a range of consecutive free pages.
//!
//! The list of holes is kept only in memory. After a restart, the same holes are punched again when
//! the store is idle or is defragmented.
//!
//! Invariants:
//! - The recorded holes do not overlap.
//! - Once a page is written again, it no longer counts as part of a hole.

use std::collections::BTreeMap;

/// The runs of free pages that take no disk space.
#[derive(Debug, Default)]
pub(crate) struct Holes {
    /// The length of each run, by its first page.
    runs: BTreeMap<u64, u64>,
    pages: u64,
}

impl Holes {
    /// The number of pages in holes.
    pub fn pages(&self) -> u64 {
        self.pages
    }

    /// Whether the whole run is already a hole.
    pub fn has(&self, first: u64, pages: u64) -> bool {
        let before = self.runs.range(..=first).next_back();
        before.is_some_and(|(hole, hole_pages)| first + pages <= hole + hole_pages)
    }

    /// Records a punched run.
    pub fn add(&mut self, first: u64, pages: u64) {
        assert!(0 < pages);
        self.remove(first, pages);
        self.runs.insert(first, pages);
        self.pages += pages;
    }

    /// Records that the file was truncated to `page_count` pages.
    pub fn cut(&mut self, page_count: u64) {
        self.remove(page_count, u64::MAX - page_count);
    }

    /// Records that a run was written and takes disk space again.
    pub fn remove(&mut self, first: u64, pages: u64) {
        let end = first + pages;
        while let Some((hole, hole_pages)) = self.runs.range(..end).next_back()
            && first < hole + hole_pages
        {
            let (hole, hole_end) = (*hole, hole + hole_pages);
            self.runs.remove(&hole);
            self.pages -= hole_end.min(end) - hole.max(first);
            if end < hole_end {
                self.runs.insert(end, hole_end - end);
            }
            if hole < first {
                self.runs.insert(hole, first - hole);
            }
        }
        assert!(self.runs.is_empty() == (self.pages == 0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_that_is_written_is_in_no_hole() {
        let mut holes = Holes::default();
        holes.add(10, 20);
        holes.add(40, 10);
        assert_eq!(holes.pages(), 30);
        holes.remove(15, 5);
        assert_eq!((holes.pages(), holes.runs.len()), (25, 3));
        // This covers the end of one run, all of a second and the start of a third.
        holes.remove(12, 30);
        assert_eq!(holes.runs.iter().collect::<Vec<_>>(), [(&10, &2), (&42, &8)]);
        assert_eq!(holes.pages(), 10);
        // Punch it again, together with its neighbours.
        holes.add(5, 100);
        assert_eq!((holes.pages(), holes.runs.len()), (100, 1));
        holes.cut(30);
        assert_eq!(holes.runs.iter().collect::<Vec<_>>(), [(&5, &25)]);
        holes.remove(0, 200);
        assert_eq!(holes.pages(), 0);
        holes.cut(0);
    }
}
