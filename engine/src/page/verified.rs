//! A cache of verified copies of frequently read pages, so that a hot page is not checksummed on
//! every read.
//!
//! The page file is memory-mapped, and the kernel may drop a page and read it from the disk again
//! at any time. A mapped page must therefore be checksummed on each use, whereas a private copy
//! needs it only once. Copies are keyed by page number and checksum, so they never need
//! invalidation.
//!
//! Invariants:
//! - The checksum is verified on the copy, not on the mapped page from which it was made.
//! - There are at most `SLOTS` copies (16 MiB).
//! - Slots are allocated in chunks at their first use, so a small or idle store pays for few.

use std::cell::{Cell, OnceCell, RefCell};

use super::map::{Checksum, PAGE_SIZE_BYTES, PageError, PageMap, PageNumber, checksum};

const SLOTS: usize = 4_096;
const CHUNK_SLOTS: usize = 64;
/// Consecutive reads of a slot that must miss on the same page before that page is copied. Scans and
/// uniformly random reads stay below this and do not churn the cache.
const ADMISSION_MISSES: u8 = 4;

/// A direct-mapped cache of single pages.
#[derive(Debug)]
pub(super) struct VerifiedPages {
    chunks: [OnceCell<Box<[Slot; CHUNK_SLOTS]>>; SLOTS / CHUNK_SLOTS],
    /// Slots that hold a copy.
    filled: RefCell<Vec<usize>>,
    /// Slots whose copy is in the way of a hotter page. Readers may still borrow it, so it stays until
    /// [`VerifiedPages::evict`].
    displaced: RefCell<Vec<usize>>,
    #[cfg(test)]
    pub is_disabled: bool,
}

#[derive(Debug, Default)]
struct Slot {
    copy: OnceCell<PageCopy>,
    /// The page that missed last, and how many times in a row.
    candidate: Cell<(PageNumber, u8)>,
    is_filled_listed: Cell<bool>,
    is_displaced: Cell<bool>,
}

#[derive(Debug)]
struct PageCopy {
    page: PageNumber,
    checksum: Checksum,
    bytes: Box<[u8]>,
}

impl VerifiedPages {
    pub fn new() -> VerifiedPages {
        VerifiedPages {
            chunks: [const { OnceCell::new() }; SLOTS / CHUNK_SLOTS],
            filled: RefCell::default(),
            displaced: RefCell::default(),
            #[cfg(test)]
            is_disabled: false,
        }
    }

    /// The slot of `page`, if it has been used.
    #[inline(always)]
    fn slot_of(&self, page: PageNumber) -> Option<&Slot> {
        let number = page.0 as usize % SLOTS;
        self.chunks[number / CHUNK_SLOTS].get().map(|chunk| &chunk[number % CHUNK_SLOTS])
    }

    #[inline(always)]
    fn slot(&self, number: usize) -> &Slot {
        let new_chunk = || Box::new(std::array::from_fn(|_| Slot::default()));
        &self.chunks[number / CHUNK_SLOTS].get_or_init(new_chunk)[number % CHUNK_SLOTS]
    }

    fn used_slot_mut(&mut self, number: usize) -> &mut Slot {
        let chunk = self.chunks[number / CHUNK_SLOTS].get_mut().expect("the slot has been used");
        &mut chunk[number % CHUNK_SLOTS]
    }

    /// The page's copy, if there is one.
    #[inline]
    pub fn get(&self, page: PageNumber, expected: Checksum) -> Option<&[u8]> {
        let slot = self.slot_of(page)?;
        let copy = slot.copy.get().filter(|copy| (copy.page, copy.checksum) == (page, expected))?;
        slot.candidate.take();
        Some(&copy.bytes)
    }

    /// Whether there is a copy of some content of this page.
    pub fn has(&self, page: PageNumber) -> bool {
        self.slot_of(page).and_then(|slot| slot.copy.get()).is_some_and(|copy| copy.page == page)
    }

    /// Bytes of all copies, at most.
    pub fn size_bytes(&self) -> u64 {
        (self.filled.borrow().len() * PAGE_SIZE_BYTES) as u64
    }

    /// The page as `map` verifies it now. A page that is read often enough gets a copy.
    #[inline]
    pub fn read_mapped<'a>(
        &self,
        map: &'a dyn PageMap,
        page: PageNumber,
        expected: Checksum,
    ) -> Result<&'a [u8], PageError> {
        let number = page.0 as usize % SLOTS;
        let slot = self.slot(number);
        let bytes = map.pages(page, 1, expected)?;
        let (candidate, misses) = slot.candidate.get();
        let misses = if candidate == page { misses.saturating_add(1) } else { 1 };
        slot.candidate.set((page, misses));
        if ADMISSION_MISSES <= misses {
            self.admit(number, page, expected, bytes);
        }
        Ok(bytes)
    }

    #[inline(never)]
    fn admit(&self, number: usize, page: PageNumber, expected: Checksum, bytes: &[u8]) {
        #[cfg(test)]
        if self.is_disabled {
            return;
        }
        let slot = self.slot(number);
        if slot.copy.get().is_some() {
            if !slot.is_displaced.replace(true) {
                self.displaced.borrow_mut().push(number);
            }
            return;
        }
        let bytes = Box::<[u8]>::from(bytes);
        // The mapped bytes may have changed since the map verified them.
        if checksum(&bytes) == expected {
            slot.copy.get_or_init(|| PageCopy { page, checksum: expected, bytes });
            if !slot.is_filled_listed.replace(true) {
                self.filled.borrow_mut().push(number);
            }
        }
    }

    /// Drops the copies that hotter pages are waiting to replace.
    #[inline]
    pub fn evict(&mut self) {
        while let Some(number) = self.displaced.get_mut().pop() {
            let slot = self.used_slot_mut(number);
            slot.copy.take();
            slot.is_displaced.set(false);
        }
    }

    /// Drops all copies.
    pub fn clear(&mut self) {
        self.displaced.get_mut().clear();
        while let Some(number) = self.filled.get_mut().pop() {
            *self.used_slot_mut(number) = Slot::default();
        }
    }

    /// Drops all copies, and frees the slots.
    pub fn release(&mut self) {
        self.chunks.iter_mut().for_each(|chunk| drop(chunk.take()));
        (self.filled, self.displaced) = Default::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::checkpoint::PageWrite;
    use crate::page::heap::HeapPages;

    impl VerifiedPages {
        fn read<'a>(
            &'a self,
            map: &'a HeapPages,
            page: PageNumber,
            sum: Checksum,
        ) -> Result<&'a [u8], PageError> {
            self.get(page, sum).map_or_else(|| self.read_mapped(map, page, sum), Ok)
        }
    }

    fn write(map: &mut HeapPages, page: PageNumber, fill: u8) -> Checksum {
        let bytes = vec![fill; PAGE_SIZE_BYTES];
        let sum = checksum(&bytes);
        map.write(&PageWrite { first: page, bytes: bytes.into() });
        sum
    }

    fn heat(cache: &VerifiedPages, map: &HeapPages, page: PageNumber, sum: Checksum) {
        for _ in 0..ADMISSION_MISSES {
            cache.read(map, page, sum).expect("the page is intact");
        }
    }

    #[test]
    fn a_page_that_rots_is_served_from_its_copy_or_refused() {
        let (mut map, mut cache) = (HeapPages::new(), VerifiedPages::new());
        let (hot, cold) = (PageNumber(2), PageNumber(3));
        let (hot_sum, cold_sum) = (write(&mut map, hot, 1), write(&mut map, cold, 2));
        heat(&cache, &map, hot, hot_sum);
        cache.read(&map, cold, cold_sum).expect("the page is intact");
        map.page_mut(hot)[9] ^= 1;
        map.page_mut(cold)[9] ^= 1;
        assert_eq!(cache.read(&map, hot, hot_sum).map(checksum), Ok(hot_sum));
        assert!(cache.read(&map, cold, cold_sum).is_err());
        cache.clear();
        assert!(cache.read(&map, hot, hot_sum).is_err());
    }

    #[test]
    fn a_copy_does_not_stand_in_for_new_content_of_its_page() {
        let (mut map, cache) = (HeapPages::new(), VerifiedPages::new());
        let page = PageNumber(2);
        let old = write(&mut map, page, 1);
        heat(&cache, &map, page, old);
        let new = write(&mut map, page, 2);
        assert_eq!(cache.read(&map, page, new).map(checksum), Ok(new));
    }

    #[test]
    fn only_the_slots_in_use_take_memory() {
        let (mut map, mut cache) = (HeapPages::new(), VerifiedPages::new());
        let chunks = |cache: &VerifiedPages| cache.chunks.iter().filter_map(OnceCell::get).count();
        let page = PageNumber(200);
        let sum = write(&mut map, page, 1);
        assert!(cache.get(page, sum).is_none() && chunks(&cache) == 0);
        heat(&cache, &map, page, sum);
        assert!(cache.has(page) && chunks(&cache) == 1);
        cache.release();
        assert_eq!((cache.has(page), chunks(&cache), cache.size_bytes()), (false, 0, 0));
    }

    #[test]
    fn a_hotter_page_takes_over_the_slot() {
        let (mut map, mut cache) = (HeapPages::new(), VerifiedPages::new());
        let (old, new) = (PageNumber(2), PageNumber(2 + SLOTS as u64));
        let (old_sum, new_sum) = (write(&mut map, old, 1), write(&mut map, new, 2));
        heat(&cache, &map, old, old_sum);
        heat(&cache, &map, new, new_sum);
        cache.evict();
        cache.read(&map, new, new_sum).expect("the page is intact");
        map.make_unreadable(old);
        map.make_unreadable(new);
        assert!(cache.read(&map, old, old_sum).is_err());
        assert!(cache.read(&map, new, new_sum).is_ok());
    }
}
