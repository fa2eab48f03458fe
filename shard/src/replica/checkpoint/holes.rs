//! Free pages whose space was given back to the file system: the page file is smaller by them than its
//! length says.
//!
//! Invariants: runs are disjoint; a page that is written again is in none. Known since the start of the
//! process only: a store at rest gives its free space back once more, and so do operators.

use std::collections::BTreeMap;

/// See the file's head.
#[derive(Debug, Default)]
pub(crate) struct Holes {
    /// Pages of each run, by its first.
    runs: BTreeMap<u64, u64>,
    pages: u64,
}

impl Holes {
    /// Pages without space.
    pub fn pages(&self) -> u64 {
        self.pages
    }

    /// Whether all of a run is without space already.
    pub fn has(&self, first: u64, pages: u64) -> bool {
        let before = self.runs.range(..=first).next_back();
        before.is_some_and(|(hole, hole_pages)| first + pages <= hole + hole_pages)
    }

    /// The space of a run was given back.
    pub fn add(&mut self, first: u64, pages: u64) {
        assert!(0 < pages);
        self.remove(first, pages);
        self.runs.insert(first, pages);
        self.pages += pages;
    }

    /// The file ends there: what lay behind is no part of it any more.
    pub fn cut(&mut self, page_count: u64) {
        self.remove(page_count, u64::MAX - page_count);
    }

    /// Pages are written: they take space again.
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
        // Over the end of one, all of another, the beginning of a third.
        holes.remove(12, 30);
        assert_eq!(holes.runs.iter().collect::<Vec<_>>(), [(&10, &2), (&42, &8)]);
        assert_eq!(holes.pages(), 10);
        // Given back again, with what lies around.
        holes.add(5, 100);
        assert_eq!((holes.pages(), holes.runs.len()), (100, 1));
        holes.cut(30);
        assert_eq!(holes.runs.iter().collect::<Vec<_>>(), [(&5, &25)]);
        holes.remove(0, 200);
        assert_eq!(holes.pages(), 0);
        holes.cut(0);
    }
}
