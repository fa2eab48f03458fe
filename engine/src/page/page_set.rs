//! A set of pages, as one bit for each. It keeps pages in order without sorting them, and its parts match
//! the freelist's bitmaps, so that a whole set can be freed word by word.
//!
//! Invariant: a part has no word after that of its last page, so a small store's sets are small.

use super::limits::BITMAP_PAGES;

/// A set of page numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct PageSet {
    parts: Vec<Part>,
    count: u64,
}

/// The bits of [`BITMAP_PAGES`] pages.
#[derive(Clone, Debug, Default)]
pub(super) struct Part {
    pub words: Vec<u64>,
    pub count: u64,
}

/// The part of a page, its word in that part, and its bit in that word.
#[inline]
fn locate(page: u64) -> (usize, usize, u64) {
    ((page / BITMAP_PAGES) as usize, (page % BITMAP_PAGES / 64) as usize, page % 64)
}

const _: () = assert!(BITMAP_PAGES.is_multiple_of(64));

impl PageSet {
    /// The number of pages.
    #[inline]
    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn size_bytes(&self) -> usize {
        self.parts.iter().map(|part| size_of::<Part>() + 8 * part.words.capacity()).sum()
    }

    /// The parts that have pages, each with the number of its bitmap.
    pub fn parts(&self) -> impl Iterator<Item = (usize, &Part)> {
        self.parts.iter().enumerate().filter(|(_, part)| 0 < part.count)
    }

    /// The word that has the bit of `page`.
    #[inline]
    fn word(&self, page: u64) -> u64 {
        let (part, slot, _) = locate(page);
        self.parts.get(part).and_then(|part| part.words.get(slot)).copied().unwrap_or(0)
    }

    #[inline]
    pub fn has(&self, page: u64) -> bool {
        self.word(page) >> (page % 64) & 1 == 1
    }

    /// Adds `pages` pages from `first`. Returns false if the set had any of them.
    #[inline]
    pub fn insert(&mut self, first: u64, pages: u64) -> bool {
        let (mut next, end, before) = (first, first + pages, self.count);
        while next < end {
            let (part, slot, bit) = locate(next);
            if self.parts.len() <= part {
                self.parts.resize_with(part + 1, Part::default);
            }
            let part = &mut self.parts[part];
            if part.words.len() <= slot {
                part.words.resize(slot + 1, 0);
            }
            let bits = (end - next).min(64 - bit);
            let (word, mask) = (&mut part.words[slot], !0 >> (64 - bits) << bit);
            let added = if *word & mask == 0 { bits } else { (!*word & mask).count_ones().into() };
            *word |= mask;
            (part.count, self.count, next) = (part.count + added, self.count + added, next + bits);
        }
        self.count == before + pages
    }

    /// The first page at or after `from`. This reads at most the words of two parts.
    pub fn next(&self, from: u64) -> Option<u64> {
        let (first_part, mut first_slot, bit) = locate(from);
        let mut mask = !0 << bit;
        for (number, part) in self.parts.iter().enumerate().skip(first_part) {
            for (slot, word) in part.words.iter().enumerate().skip(first_slot) {
                let word = word & std::mem::replace(&mut mask, !0);
                if word != 0 {
                    let bit = 64 * slot as u64 + u64::from(word.trailing_zeros());
                    return Some(number as u64 * BITMAP_PAGES + bit);
                }
            }
            (first_slot, mask) = (0, !0);
        }
        None
    }

    /// The first page at or after `from` that the set lacks, or `limit` if that is lower.
    pub fn run_end(&self, from: u64, limit: u64) -> u64 {
        let mut end = from;
        while end < limit {
            let pages = (self.word(end) >> (end % 64)).trailing_ones();
            end += u64::from(pages);
            if pages == 0 || !end.is_multiple_of(64) {
                break;
            }
        }
        end.min(limit)
    }

    /// The first of the adjacent pages that end before `end`.
    pub fn run_start(&self, end: u64) -> u64 {
        let mut start = end;
        while let Some(last) = start.checked_sub(1) {
            let pages = (self.word(last) << (63 - last % 64)).leading_ones();
            start -= u64::from(pages);
            if pages == 0 || !start.is_multiple_of(64) {
                break;
            }
        }
        start
    }

    /// The runs of adjacent pages, each as its first page and its length.
    pub fn runs(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut end = 0;
        std::iter::from_fn(move || {
            let first = self.next(end)?;
            end = self.run_end(first, u64::MAX);
            Some((first, end - first))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use api::random::Random;

    use super::*;

    #[test]
    fn it_is_a_set() {
        let (mut set, mut model, mut random) =
            (PageSet::default(), BTreeSet::new(), Random::new(1));
        for _ in 0..300 {
            // The pages lie around the boundaries between parts, and one part stays empty.
            let mut page =
                || [1, 4][random.below(2) as usize] * BITMAP_PAGES - 900 + random.below(1_800);
            let (first, probe) = (page(), page());
            let pages = [1, 1, 1, 3, 130][random.below(5) as usize];
            let added = (first..first + pages).filter(|page| model.insert(*page)).count() as u64;
            assert_eq!(set.insert(first, pages), added == pages);
            assert_eq!((set.count(), set.has(probe)), (model.len() as u64, model.contains(&probe)));
            assert_eq!(set.next(probe), model.range(probe..).next().copied());
            let end = (probe..).find(|page| !model.contains(page)).unwrap();
            assert_eq!(set.run_end(probe, probe + 100), end.min(probe + 100));
            let start = (0..=probe).rfind(|page| !model.contains(&(page - 1))).unwrap();
            assert_eq!(set.run_start(probe), start);
        }
        assert!(set.runs().flat_map(|(first, pages)| first..first + pages).eq(model));
    }
}
