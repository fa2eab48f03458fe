//! A sparse table indexed by page number. It is an array of *chunks*, each of which holds the
//! entries of a fixed range of pages, so a lookup takes two memory reads.
//!
//! Invariants:
//! - A chunk is allocated only while it has at least one entry.

use super::cache::prefetch_at;
use super::map::PageNumber;

/// A map from page numbers to `T`, in chunks of `PAGES` consecutive pages.
#[derive(Debug)]
pub(super) struct PageTable<T, const PAGES: usize> {
    chunks: Vec<Option<Box<Chunk<T, PAGES>>>>,
    /// The number of chunks that are allocated.
    allocated: usize,
}

#[derive(Debug)]
struct Chunk<T, const PAGES: usize> {
    entries: [Option<T>; PAGES],
    count: usize,
}

impl<T, const PAGES: usize> Default for PageTable<T, PAGES> {
    fn default() -> Self {
        PageTable { chunks: Vec::new(), allocated: 0 }
    }
}

impl<T, const PAGES: usize> PageTable<T, PAGES> {
    /// The entry of `page`.
    #[inline(always)]
    pub fn get(&self, page: PageNumber) -> Option<&T> {
        let (number, slot) = Self::locate(page);
        self.chunks.get(number)?.as_deref()?.entries[slot].as_ref()
    }

    /// The mutable entry of `page`.
    #[inline(always)]
    pub fn get_mut(&mut self, page: PageNumber) -> Option<&mut T> {
        let (number, slot) = Self::locate(page);
        self.chunks.get_mut(number)?.as_deref_mut()?.entries[slot].as_mut()
    }

    /// Prefetches the slot that [`PageTable::get`] will read.
    #[inline(always)]
    pub fn prefetch(&self, page: PageNumber) {
        let (number, slot) = Self::locate(page);
        if let Some(Some(chunk)) = self.chunks.get(number) {
            prefetch_at(&chunk.entries, slot);
        }
    }

    /// Inserts the entry of `page`, which must have none.
    pub fn insert(&mut self, page: PageNumber, entry: T) {
        let (number, slot) = Self::locate(page);
        if self.chunks.len() <= number {
            self.chunks.resize_with(number + 1, || None);
        }
        let chunk = self.chunks[number].get_or_insert_with(|| {
            self.allocated += 1;
            Box::new(Chunk { entries: [const { None }; PAGES], count: 0 })
        });
        chunk.count += 1;
        let before = chunk.entries[slot].replace(entry);
        assert!(before.is_none(), "a page has one entry");
    }

    /// Takes the entry of `page` out.
    pub fn remove(&mut self, page: PageNumber) -> Option<T> {
        let (number, slot) = Self::locate(page);
        let chunk_slot = self.chunks.get_mut(number)?;
        let chunk = chunk_slot.as_deref_mut()?;
        let entry = chunk.entries[slot].take()?;
        assert!(0 < chunk.count);
        chunk.count -= 1;
        if chunk.count == 0 {
            *chunk_slot = None;
            self.allocated -= 1;
        }
        Some(entry)
    }

    /// Whether it has no entry.
    pub fn is_empty(&self) -> bool {
        self.allocated == 0
    }

    /// The memory of the table, without what its entries point to.
    pub fn size_bytes(&self) -> usize {
        size_of_val(&self.chunks[..]) + self.allocated * size_of::<Chunk<T, PAGES>>()
    }

    /// The chunk number of a page, and its index in that chunk.
    #[inline(always)]
    fn locate(page: PageNumber) -> (usize, usize) {
        (page.0 as usize / PAGES, page.0 as usize % PAGES)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_is_a_map_and_keeps_no_empty_chunk() {
        let mut table = PageTable::<u64, 4>::default();
        let mut model = BTreeMap::new();
        for round in 0..2_000 {
            let page = PageNumber(round * round % 61);
            assert_eq!(table.get(page), model.get(&page));
            let removed = table.remove(page);
            assert_eq!(removed, model.remove(&page));
            if removed.is_none() {
                table.insert(page, round);
                model.insert(page, round);
            }
            assert_eq!(table.allocated, table.chunks.iter().flatten().count());
            for (number, chunk) in (0..).zip(&table.chunks) {
                assert_eq!(chunk.is_some(), model.keys().any(|page| page.0 / 4 == number));
            }
        }
    }
}
