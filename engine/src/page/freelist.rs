//! The page allocator: tracks which pages are free, and chooses the next page to use.
//!
//! A freed page that a checkpoint still refers to is *pending*: it cannot be reused yet. Free pages
//! are recorded on disk in copy-on-write bitmap pages, with one bit per page (1 is free). A
//! checkpoint's meta page refers to index pages, which list the bitmap pages.
//!
//! Invariants:
//! - A page is in exactly one state: used, free or pending.
//! - A pending page becomes free at the second checkpoint after it was freed.
//! - Of the free pages that fit a request, the lowest are allocated first.
//! - Allocation is deterministic: the same sequence of calls yields the same pages.

use std::ops::Range;

use super::layout::{PAGE_CONTENT_BYTES, PageRef};
use super::limits::{BITMAP_PAGES, INDEX_BITMAPS, META_INDEXES_MAX, PAGES_MAX, RUN_PAGES_MAX};
use super::map::PageNumber;
use super::page_set::{PageSet, Part};
use super::pending::{Entries, Extent, PENDING_ENTRIES, Pending};

/// Words of a bitmap page.
pub(super) const BITMAP_WORDS: usize = PAGE_CONTENT_BYTES / 8;

/// The free bits of [`BITMAP_PAGES`] pages.
#[derive(Debug)]
pub(super) struct Bitmap {
    /// The page in the last checkpoint or, once touched, its new number.
    pub reference: PageRef,
    /// Whether it has a number of this interval.
    pub touched: bool,
    pub words: Box<[u64; BITMAP_WORDS]>,
    pub free: u64,
    /// No bit is set in a word before this one.
    word_hint: usize,
    /// No run of free pages is longer than this.
    run_hint: u64,
}

/// An index page.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Index {
    pub reference: PageRef,
    pub touched: bool,
}

/// The free and pending pages of a store.
///
/// The search hints, here and in each bitmap, skip only pages that cannot be allocated. They never
/// affect which page is chosen.
#[derive(Debug, Default)]
pub(super) struct Freelist {
    pub page_count: u64,
    pub free: u64,
    pub bitmaps: Vec<Bitmap>,
    pub indexes: Vec<Index>,
    /// Freed in this interval.
    pub pending: Pending,
    /// Freed in the last interval.
    pub pending_before: PageSet,
    /// Pages that hold `pending_before` in the last checkpoint.
    pub list_pages: Vec<PageNumber>,
    /// No bitmap before this one has a free page.
    pub bitmap_hint: usize,
}

impl Bitmap {
    /// A bitmap in which all pages are used.
    fn new() -> Bitmap {
        Bitmap::with_words(PageRef::NONE, Box::new([0; BITMAP_WORDS]))
    }

    /// A bitmap loaded from a checkpoint.
    pub fn with_words(reference: PageRef, words: Box<[u64; BITMAP_WORDS]>) -> Bitmap {
        let free = words.iter().map(|word| word.count_ones() as u64).sum();
        Bitmap { reference, touched: false, words, free, word_hint: 0, run_hint: BITMAP_PAGES }
    }

    fn take_lowest(&mut self) -> u64 {
        assert!(0 < self.free);
        while self.words[self.word_hint] == 0 {
            self.word_hint += 1;
        }
        let word = &mut self.words[self.word_hint];
        let bit = word.trailing_zeros() as u64;
        *word &= *word - 1;
        self.free -= 1;
        self.word_hint as u64 * 64 + bit
    }

    /// The lowest run of `pages` free bits.
    fn lowest_run(&mut self, pages: u64) -> Option<u64> {
        if self.free < pages || self.run_hint < pages {
            return None;
        }
        let start = self.run_from(self.word_hint as u64 * 64, pages);
        if start.is_none() {
            self.run_hint = pages - 1;
        }
        start
    }

    /// The lowest run of `pages` free bits at or after bit `from`. It takes a word at a time, however many
    /// shorter runs that has.
    fn run_from(&self, from: u64, pages: u64) -> Option<u64> {
        // The free bits just before the word.
        let (mut before, mut mask) = (0, !0 << (from % 64));
        for (slot, word) in self.words.iter().enumerate().skip((from / 64) as usize) {
            let (first, word) = (slot as u64 * 64, word & std::mem::replace(&mut mask, !0));
            if word == 0 {
                before = 0;
                continue;
            }
            if pages <= before + u64::from(word.trailing_ones()) {
                return Some(first - before);
            }
            // The bits at which `length` free ones begin.
            let (mut starts, mut length) = (if pages < 64 { word } else { 0 }, 1);
            while length < pages && starts != 0 {
                let added = length.min(pages - length);
                (starts, length) = (starts & starts >> added, length + added);
            }
            if starts != 0 {
                return Some(first + u64::from(starts.trailing_zeros()));
            }
            before = u64::from(word.leading_ones()) + if word == !0 { before } else { 0 };
        }
        None
    }

    /// The first bit at or after `from` that is `free`.
    fn next_bit(&self, from: u64, free: bool) -> Option<u64> {
        if BITMAP_PAGES <= from {
            return None;
        }
        let flip = if free { 0 } else { !0 };
        let mut slot = (from / 64) as usize;
        let mut word = (self.words[slot] ^ flip) & (!0 << (from % 64));
        while word == 0 {
            slot += 1;
            word = self.words.get(slot)? ^ flip;
        }
        Some(slot as u64 * 64 + word.trailing_zeros() as u64)
    }

    /// Sets `pages` bits from `start` to `free`. All of them must have the opposite value.
    fn flip(&mut self, start: u64, pages: u64, free: bool) {
        assert!(start + pages <= BITMAP_PAGES);
        for bit in start..start + pages {
            let mask = 1 << (bit % 64);
            let word = &mut self.words[(bit / 64) as usize];
            assert!((*word & mask != 0) != free, "a page is freed once and taken once");
            *word ^= mask;
        }
        if free {
            self.free += pages;
            self.word_hint = self.word_hint.min((start / 64) as usize);
            self.run_hint = BITMAP_PAGES;
        } else {
            self.free -= pages;
        }
    }

    /// Frees the pages of a set's part.
    fn release(&mut self, part: &Part) {
        let mut were_free = 0;
        for (word, freed) in self.words.iter_mut().zip(&part.words) {
            were_free |= *word & freed;
            *word |= freed;
        }
        assert!(self.touched && were_free == 0, "a page is freed once");
        (self.free, self.word_hint, self.run_hint) = (self.free + part.count, 0, BITMAP_PAGES);
    }
}

impl Freelist {
    /// The freelist of a file that has only the two meta pages.
    pub fn new() -> Freelist {
        let mut freelist = Freelist::default();
        freelist.take_at_end(2);
        freelist
    }

    /// Takes one page.
    pub fn take_one(&mut self) -> PageNumber {
        loop {
            while self.bitmap_hint < self.bitmaps.len() && self.bitmaps[self.bitmap_hint].free == 0
            {
                self.bitmap_hint += 1;
            }
            let slot = self.bitmap_hint;
            if self.bitmaps.len() <= slot {
                return self.take_at_end(1);
            }
            if !self.bitmaps[slot].touched {
                // Touching allocates a page, possibly the one just found, so search again.
                self.touch(slot);
                continue;
            }
            self.free -= 1;
            return PageNumber(slot as u64 * BITMAP_PAGES + self.bitmaps[slot].take_lowest());
        }
    }

    /// Takes `pages` contiguous pages. A run of free pages is used only if it lies within one
    /// bitmap page. If there is no such run, the pages come from the end of the file.
    pub fn take_run(&mut self, pages: u32) -> PageNumber {
        assert!(1 <= pages);
        assert!(pages <= RUN_PAGES_MAX);
        if pages == 1 {
            return self.take_one();
        }
        let run = self.take_up_to(pages.into()..pages.into(), u64::MAX);
        PageNumber(run.expect("the search has no limit").start)
    }

    /// Takes the lowest run of `lengths.start` free pages within one bitmap page, and the free pages that
    /// follow it there, up to `lengths.end` in all. If there is no such run, it takes `lengths.end` pages from
    /// the end of the file. It gives up once the bitmaps that it has passed have `skipped_max` free pages.
    pub fn take_up_to(&mut self, lengths: Range<u64>, skipped_max: u64) -> Option<Range<u64>> {
        let (mut slot, mut skipped) = (self.bitmap_hint, 0);
        while let Some(bitmap) = self.bitmaps.get_mut(slot) {
            match bitmap.lowest_run(lengths.start) {
                Some(start) if bitmap.touched => {
                    let end = bitmap.next_bit(start, false).unwrap_or(BITMAP_PAGES);
                    let pages = lengths.end.min(end - start);
                    bitmap.flip(start, pages, false);
                    self.free -= pages;
                    let first = slot as u64 * BITMAP_PAGES + start;
                    return Some(first..first + pages);
                }
                // Touching allocates a page, possibly one of this run, so search again.
                Some(_) => self.touch(slot),
                None => {
                    (slot, skipped) = (slot + 1, skipped + bitmap.free);
                    if 0 < skipped && skipped_max <= skipped {
                        return None;
                    }
                }
            }
        }
        let first = self.take_at_end(lengths.end).0;
        Some(first..first + lengths.end)
    }

    fn take_at_end(&mut self, pages: u64) -> PageNumber {
        let first = self.page_count;
        self.page_count += pages;
        assert!(self.page_count <= PAGES_MAX, "the quota keeps the file below its limit");
        while (self.bitmaps.len() as u64) * BITMAP_PAGES < self.page_count {
            self.bitmaps.push(Bitmap::new());
        }
        while self.indexes.len() * INDEX_BITMAPS < self.bitmaps.len() {
            self.indexes.push(Index::default());
        }
        assert!(self.indexes.len() <= META_INDEXES_MAX);
        PageNumber(first)
    }

    /// Gives a bitmap page and its index page numbers of this interval.
    ///
    /// Both are copy-on-write, so they move before the first change to the bitmap in an interval.
    /// Allocating their new numbers may touch further bitmaps, but each page moves at most once per
    /// interval. So `end_interval` need not repeat until the bitmaps stop changing: it has only the
    /// pages of the pending list left to allocate.
    fn touch(&mut self, slot: usize) {
        if self.bitmaps[slot].touched {
            return;
        }
        self.bitmaps[slot].touched = true;
        let index = slot / INDEX_BITMAPS;
        if !self.indexes[index].touched {
            self.indexes[index].touched = true;
            let before = self.indexes[index].reference;
            self.free_later_if_any(before);
            self.indexes[index].reference = PageRef::new(self.take_one(), Default::default());
        }
        let before = self.bitmaps[slot].reference;
        self.free_later_if_any(before);
        self.bitmaps[slot].reference = PageRef::new(self.take_one(), Default::default());
    }

    fn free_later_if_any(&mut self, reference: PageRef) {
        if !reference.is_none() {
            self.free_later(reference.page(), 1);
        }
    }

    /// Frees pages that a checkpoint still refers to. They become pending.
    pub fn free_later(&mut self, first: PageNumber, pages: u32) {
        assert!(2 <= first.0 && first.0 + pages as u64 <= self.page_count);
        self.pending.push(Extent { first: first.0, pages: pages as u64 });
    }

    /// Frees pages allocated in this interval. They can be reused at once.
    pub fn free_now(&mut self, first: PageNumber, pages: u32) {
        assert!(2 <= first.0 && first.0 + pages as u64 <= self.page_count);
        let extent = Extent { first: first.0, pages: pages as u64 };
        for part in parts(extent) {
            self.touch((part.first / BITMAP_PAGES) as usize);
        }
        for part in parts(extent) {
            let slot = (part.first / BITMAP_PAGES) as usize;
            assert!(self.bitmaps[slot].touched);
            self.bitmaps[slot].flip(part.first % BITMAP_PAGES, part.pages, true);
            self.free += part.pages;
            self.bitmap_hint = self.bitmap_hint.min(slot);
        }
    }

    /// Ends the interval. Pages freed in the previous interval become free, but only after this
    /// interval's last allocation, because the older meta page still refers to them.
    ///
    /// Returns the entries that are to be written to `list_pages`.
    pub fn end_interval(&mut self) -> Entries {
        for page in std::mem::take(&mut self.list_pages) {
            self.free_later(page, 1);
        }
        let released = std::mem::take(&mut self.pending_before);
        released.parts().for_each(|(slot, _)| self.touch(slot));
        let freed = std::mem::take(&mut self.pending);
        let count = freed.entries_count();
        // Taking a page may move a bitmap, whose old page then needs an entry too.
        while self.list_pages.len() * PENDING_ENTRIES
            < count + self.pending.pages().count() as usize
        {
            let page = self.take_one();
            self.list_pages.push(page);
        }
        for (slot, part) in released.parts() {
            self.bitmaps[slot].release(part);
            self.bitmap_hint = self.bitmap_hint.min(slot);
        }
        self.free += released.count();
        let late = std::mem::take(&mut self.pending);
        self.pending_before = freed.pages().clone();
        for (first, pages) in late.pages().runs() {
            assert!(self.pending_before.insert(first, pages), "a page is freed once");
        }
        Entries::new(freed, &late)
    }

    /// Whether a page of the file can be allocated now.
    pub fn is_free(&self, page: PageNumber) -> bool {
        let (bitmap, bit) =
            (&self.bitmaps[(page.0 / BITMAP_PAGES) as usize], page.0 % BITMAP_PAGES);
        bitmap.words[(bit / 64) as usize] & (1 << (bit % 64)) != 0
    }

    /// The number of pages that were freed but cannot be reused yet.
    pub fn pages_pending(&self) -> u64 {
        self.pending.pages().count() + self.pending_before.count()
    }

    /// The number of pages that are neither free nor pending.
    #[inline]
    pub fn pages_in_use(&self) -> u64 {
        self.page_count - (self.free + self.pages_pending())
    }

    /// Pages of the freelist that have a number of this interval.
    pub fn pages_touched(&self) -> u64 {
        let bitmaps = self.bitmaps.iter().filter(|bitmap| bitmap.touched).count();
        let indexes = self.indexes.iter().filter(|index| index.touched).count();
        (bitmaps + indexes) as u64
    }

    /// Visits the free pages, the pending pages and the freelist's own pages.
    pub fn for_each_page(&self, visit: &mut dyn FnMut(PageNumber, u64)) {
        for (slot, bitmap) in self.bitmaps.iter().enumerate() {
            let mut bit = 0;
            while let Some(start) = bitmap.next_bit(bit, true) {
                let end = bitmap.next_bit(start, false).unwrap_or(BITMAP_PAGES);
                visit(PageNumber(slot as u64 * BITMAP_PAGES + start), end - start);
                bit = end;
            }
        }
        for (first, pages) in self.pending.pages().runs().chain(self.pending_before.runs()) {
            visit(PageNumber(first), pages);
        }
        let bitmaps = self.bitmaps.iter().map(|bitmap| bitmap.reference);
        let indexes = self.indexes.iter().map(|index| index.reference);
        for reference in bitmaps.chain(indexes).filter(|reference| !reference.is_none()) {
            visit(reference.page(), 1);
        }
        for &page in &self.list_pages {
            visit(page, 1);
        }
    }

    /// The first run of at least `pages_min` free pages at or after `from`.
    pub fn free_run(&self, from: PageNumber, pages_min: u64) -> Option<(PageNumber, u64)> {
        let mut slot = (from.0 / BITMAP_PAGES) as usize;
        let mut bit = from.0 % BITMAP_PAGES;
        while let Some(bitmap) = self.bitmaps.get(slot) {
            if pages_min <= bitmap.free
                && let Some(start) = bitmap.run_from(bit, pages_min)
            {
                let end = bitmap.next_bit(start, false).unwrap_or(BITMAP_PAGES);
                return Some((PageNumber(slot as u64 * BITMAP_PAGES + start), end - start));
            }
            slot += 1;
            bit = 0;
        }
        None
    }
}

/// Splits an extent at the boundaries between bitmap pages.
fn parts(extent: Extent) -> impl Iterator<Item = Extent> {
    let end = extent.first + extent.pages;
    let mut first = extent.first;
    std::iter::from_fn(move || {
        let part_end = end.min((first / BITMAP_PAGES + 1) * BITMAP_PAGES);
        let part = Extent { first, pages: part_end - first };
        first = part_end;
        (0 < part.pages).then_some(part)
    })
}
