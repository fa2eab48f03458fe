//! The pages that an interval has freed, and the entries of the *pending list* in which its checkpoint
//! names them.
//!
//! An entry joins adjacent runs, from the lowest on, for as long as the next whole run fits in it. The
//! number of entries decides how many pages the list takes, so it must be known as the interval ends. The
//! entries themselves are made later, in slices.
//!
//! Invariant: the entries are part of the page format.

use super::layout::{PAGE_CONTENT_BYTES, PageRef};
use super::limits::BITMAP_PAGES;
use super::page_set::PageSet;

/// Most pages that one entry of a pending list names.
pub(super) const PENDING_RUN_PAGES_MAX: u64 = 1 << 16;

/// Entries of one page of a pending list, after the reference to the next page.
pub(super) const PENDING_ENTRIES: usize = (PAGE_CONTENT_BYTES - size_of::<PageRef>()) / 8;

// A run that needs several entries includes all pages of some bitmap.
const _: () = assert!(2 * BITMAP_PAGES <= PENDING_RUN_PAGES_MAX);

/// Contiguous pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Extent {
    pub first: u64,
    pub pages: u64,
}

impl Extent {
    pub fn end(self) -> u64 {
        self.first + self.pages
    }
}

/// Freed pages and runs.
#[derive(Debug, Default)]
pub(super) struct Pending {
    pages: PageSet,
    /// The pages that were freed as part of a run, and not as its first. No entry begins at one.
    inner: PageSet,
    /// The number of groups of adjacent pages.
    groups: usize,
}

impl Pending {
    #[inline]
    pub fn pages(&self) -> &PageSet {
        &self.pages
    }

    pub fn size_bytes(&self) -> usize {
        self.pages.size_bytes() + self.inner.size_bytes()
    }

    #[inline]
    pub fn push(&mut self, Extent { first, pages }: Extent) {
        assert!(self.pages.insert(first, pages), "a page is freed once");
        self.inner.insert(first + 1, pages - 1);
        let neighbours = [first - 1, first + pages].map(|page| usize::from(self.pages.has(page)));
        self.groups = self.groups + 1 - neighbours[0] - neighbours[1];
    }

    /// The first entry at or after `from`, which must not be inside of one.
    fn entry_from(&self, from: u64) -> Option<Extent> {
        let first = self.pages.next(from)?;
        let mut end = self.pages.run_end(first, first + PENDING_RUN_PAGES_MAX);
        while self.inner.has(end) {
            end -= 1;
        }
        Some(Extent { first, pages: end - first })
    }

    /// The number of entries. This visits only the groups that may need several.
    pub fn entries_count(&self) -> usize {
        let (mut count, mut end) = (self.groups, 0);
        for (slot, part) in self.pages.parts() {
            let page = slot as u64 * BITMAP_PAGES;
            if part.count == BITMAP_PAGES && end <= page {
                (count, end) = (count - 1, self.pages.run_start(page));
                while let Some(entry) = self.entry_from(end).filter(|entry| entry.first == end) {
                    (count, end) = (count + 1, entry.end());
                }
            }
        }
        count
    }
}

/// Makes the entries of an interval that has ended.
#[derive(Debug)]
pub(super) struct Entries {
    freed: Pending,
    /// The next of its entries.
    next: Option<Extent>,
    /// The pages that allocating the list has freed, highest first. They join those entries as whole runs do.
    late: Vec<u64>,
    pub list: Vec<Extent>,
}

impl Entries {
    pub fn new(freed: Pending, late: &Pending) -> Entries {
        let pages = late.pages.runs().flat_map(|(first, pages)| first..first + pages);
        let mut late: Vec<_> = pages.collect();
        late.reverse();
        let list = Vec::with_capacity(freed.entries_count() + late.len());
        Entries { next: freed.entry_from(0), freed, late, list }
    }

    /// Adds the next run to the list. Returns false if there is none.
    pub fn advance(&mut self) -> bool {
        let next = self.next;
        let run = match self.late.pop_if(|page| next.is_none_or(|next| *page < next.first)) {
            Some(first) => Extent { first, pages: 1 },
            None => {
                let Some(run) = next else { return false };
                self.next = self.freed.entry_from(run.end());
                run
            }
        };
        match self.list.last_mut() {
            Some(last)
                if last.end() == run.first && last.pages + run.pages <= PENDING_RUN_PAGES_MAX =>
            {
                last.pages += run.pages
            }
            _ => self.list.push(run),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use api::random::Random;

    use super::*;

    /// The definition of the entries.
    fn join(extents: &mut Vec<Extent>) {
        extents.sort();
        extents.dedup_by(|next, last| {
            let joins =
                last.end() == next.first && last.pages + next.pages <= PENDING_RUN_PAGES_MAX;
            last.pages += if joins { next.pages } else { 0 };
            joins
        });
    }

    #[test]
    fn the_entries_are_those_of_joining_the_sorted_runs() {
        let mut split_groups = 0;
        for seed in 0..60 {
            let mut random = Random::new(seed);
            let (mut runs, mut late_runs, mut first) = (Vec::new(), Vec::new(), 2);
            let (gap_odds, pages_max) = [(2, 3), (60, 4_097), (300, 4_097)][seed as usize % 3];
            for _ in 0..600 {
                let pages = [1, 1 + random.below(pages_max)][random.below(2) as usize];
                match random.below(gap_odds) {
                    0 => {}
                    1 | 2 if pages == 1 => late_runs.push(Extent { first, pages }),
                    _ => runs.insert(
                        random.below(runs.len() as u64 + 1) as usize,
                        Extent { first, pages },
                    ),
                }
                first += pages;
            }
            let [freed, late] = [&runs, &late_runs].map(|runs| {
                let mut pending = Pending::default();
                runs.iter().for_each(|run| pending.push(*run));
                pending
            });
            join(&mut runs);
            assert_eq!(freed.entries_count(), runs.len(), "seed {seed}");
            split_groups += runs.len() - freed.groups;
            runs.extend(late_runs);
            join(&mut runs);
            let mut entries = Entries::new(freed, &late);
            while entries.advance() {}
            assert_eq!(entries.list, runs, "seed {seed}");
        }
        assert!(100 < split_groups, "{split_groups}");
    }
}
