//! An in-memory page file, for tests and the simulator.
//!
//! A read names a run of consecutive pages and the checksum that it expects. The checksum is
//! verified, as on a real page file. Successful verifications are cached to keep tests fast.
//!
//! Invariants:
//! - Every page returned has been verified since it last changed.
//! - A read uses a cached verification only if it names the same run and expects the same checksum.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use super::checkpoint::{CheckpointPlan, PageWrite};
use super::map::{Cause, Checksum, PAGE_SIZE_BYTES, PageError, PageMap, PageNumber, checksum};

/// Pages in one vector, as a file would hold them.
#[derive(Clone, Debug, Default)]
pub struct HeapPages {
    bytes: Vec<u8>,
    /// Pages that cannot be read until they are written again.
    unreadable: BTreeSet<u64>,
    /// Pages that a real page file would not have in memory.
    evicted: RefCell<BTreeSet<u64>>,
    faults: RefCell<Vec<PageNumber>>,
    /// The number of changes so far, which serves as a logical clock.
    changes: u64,
    /// The time of the last change that may have affected any page.
    changed: u64,
    /// For each page, the time of its last change and the last verification of the run that starts
    /// there. Pages beyond the end of this list have no cached verification.
    verifications: Vec<(u64, Cell<Option<Verification>>)>,
}

/// A successful verification of a run.
#[derive(Clone, Copy, Debug)]
struct Verification {
    expected: Checksum,
    count: u32,
    /// The time of the verification.
    change: u64,
}

impl HeapPages {
    /// An empty file.
    pub fn new() -> HeapPages {
        HeapPages::default()
    }

    /// All pages.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// All pages, to alter them.
    pub fn bytes_mut(&mut self) -> &mut Vec<u8> {
        self.changes += 1;
        self.changed = self.changes;
        &mut self.bytes
    }

    /// One page, to alter it; the file is long enough.
    pub fn page_mut(&mut self, page: PageNumber) -> &mut [u8; PAGE_SIZE_BYTES] {
        self.on_change(page.0 as usize, 1);
        &mut self.bytes.as_chunks_mut().0[page.0 as usize]
    }

    /// Cuts pages off the end, or adds pages of zeros there.
    pub fn set_length(&mut self, pages: usize) {
        let before = self.bytes.len() / PAGE_SIZE_BYTES;
        self.bytes.resize(pages * PAGE_SIZE_BYTES, 0);
        self.verifications.resize_with(pages, Default::default);
        self.on_change(before.min(pages), pages.saturating_sub(before));
    }

    fn on_change(&mut self, first: usize, count: usize) {
        self.changes += 1;
        let verification = || (self.changes, Cell::new(None));
        self.verifications.resize_with(self.bytes.len() / PAGE_SIZE_BYTES, verification);
        self.verifications[first..first + count]
            .iter_mut()
            .for_each(|verification| verification.0 = self.changes);
    }

    /// Whether the run was verified against `expected` and has not changed since.
    fn is_verified(&self, first: usize, count: usize, expected: Checksum) -> bool {
        let Some(verification) =
            self.verifications.get(first).and_then(|(_, verification)| verification.get())
        else {
            return false;
        };
        let is_same_run = verification.expected == expected && verification.count as usize == count;
        let is_unchanged =
            |(change, _): &(u64, Cell<Option<Verification>>)| *change <= verification.change;
        is_same_run
            && self.changed <= verification.change
            && self.verifications[first..].iter().take(count).all(is_unchanged)
    }

    /// Writes pages at their place.
    pub fn write(&mut self, write: &PageWrite) {
        let start = write.first.0 as usize * PAGE_SIZE_BYTES;
        let end = start + write.bytes.len();
        if self.bytes.len() < end {
            self.set_length(start / PAGE_SIZE_BYTES);
            self.bytes.extend_from_slice(&write.bytes);
        } else {
            self.bytes[start..end].copy_from_slice(&write.bytes);
        }
        self.on_change(write.first.0 as usize, write.bytes.len() / PAGE_SIZE_BYTES);
        self.load(write.first, (write.bytes.len() / PAGE_SIZE_BYTES) as u32);
        if !self.unreadable.is_empty() {
            let pages = write.first.0..(end / PAGE_SIZE_BYTES) as u64;
            self.unreadable.retain(|page| !pages.contains(page));
        }
    }

    /// The bytes of consecutive pages, not verified. `None` if one of them cannot be read.
    pub fn read(&self, first: PageNumber, count: u32) -> Option<&[u8]> {
        let start = (first.0 as usize).checked_mul(PAGE_SIZE_BYTES)?;
        let end = start.checked_add(count as usize * PAGE_SIZE_BYTES)?;
        let bytes = self.bytes.get(start..end)?;
        self.unreadable.range(first.0..first.0 + u64::from(count)).next().is_none().then_some(bytes)
    }

    /// Drops a page from memory, as the kernel may. It stays readable.
    pub fn evict(&self, page: PageNumber) {
        self.evicted.borrow_mut().insert(page.0);
    }

    /// Brings consecutive pages into memory, as a fetch does. Returns false if one cannot be read.
    pub fn fetch(&self, first: PageNumber, count: u32) -> bool {
        let is_read = self.read(first, count).is_some();
        if is_read {
            self.load(first, count);
        }
        is_read
    }

    /// Returns whether any of the pages had been evicted.
    fn load(&self, first: PageNumber, count: u32) -> bool {
        let mut evicted = self.evicted.borrow_mut();
        let before = evicted.len();
        if 0 < before {
            for page in first.0..first.0 + u64::from(count) {
                evicted.remove(&page);
            }
        }
        evicted.len() < before
    }

    /// The first pages of the reads that would have waited for a real disk, since the last call.
    pub fn take_faults(&self) -> Vec<PageNumber> {
        self.faults.take()
    }

    /// Makes reads of a page fail until it is written again.
    pub fn make_unreadable(&mut self, page: PageNumber) {
        self.unreadable.insert(page.0);
    }

    /// Writes a whole checkpoint, the meta page last.
    pub fn write_plan(&mut self, plan: &CheckpointPlan) {
        for write in &plan.writes {
            self.write(write);
        }
        self.write(&PageWrite { first: plan.meta_slot, bytes: plan.meta.clone() });
    }

    /// The two slots of the meta pages; zeros where the file is shorter.
    pub fn meta_slots(&self) -> [Vec<u8>; 2] {
        [0, 1].map(|slot| {
            let mut page = vec![0; PAGE_SIZE_BYTES];
            if let Some(bytes) =
                self.bytes.get(slot * PAGE_SIZE_BYTES..(slot + 1) * PAGE_SIZE_BYTES)
            {
                page.copy_from_slice(bytes);
            }
            page
        })
    }
}

impl PageMap for HeapPages {
    fn pages(&self, first: PageNumber, count: u32, expected: Checksum) -> Result<&[u8], PageError> {
        let unreadable = PageError { page: first, count, expected, cause: Cause::Unreadable };
        let bytes = self.read(first, count).ok_or(unreadable)?;
        if self.load(first, count) {
            self.faults.borrow_mut().push(first);
        }
        if self.is_verified(first.0 as usize, count as usize, expected) {
            return Ok(bytes);
        }
        let found = checksum(bytes);
        if found != expected {
            return Err(PageError { cause: Cause::Mismatch(found), ..unreadable });
        }
        if let Some((_, verification)) = self.verifications.get(first.0 as usize) {
            verification.set(Some(Verification { expected, count, change: self.changes }));
        }
        Ok(bytes)
    }

    fn probe(&self, first: PageNumber, cached: &mut [u8]) {
        let evicted = self.evicted.borrow();
        for (page, cached) in (first.0..).zip(cached) {
            *cached =
                u8::from(!evicted.contains(&page) && self.read(PageNumber(page), 1).is_some());
        }
    }

    fn release(&self, first: PageNumber, count: u64) {
        self.evicted.borrow_mut().extend(first.0..first.0 + count);
    }
}

/// A read-only view of the file.
impl PageMap for &HeapPages {
    fn pages(&self, first: PageNumber, count: u32, expected: Checksum) -> Result<&[u8], PageError> {
        HeapPages::pages(self, first, count, expected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pages(count: usize) -> HeapPages {
        let mut pages = HeapPages::new();
        let bytes: Vec<u8> = (0..count * PAGE_SIZE_BYTES).map(|at| (at / 1_000) as u8).collect();
        pages.write(&PageWrite { first: PageNumber(0), bytes: bytes.into() });
        pages
    }

    fn sum(pages: &HeapPages, first: usize, count: usize) -> Checksum {
        checksum(&pages.bytes()[first * PAGE_SIZE_BYTES..(first + count) * PAGE_SIZE_BYTES])
    }

    #[test]
    fn a_run_is_verified_against_each_parent() {
        let pages = pages(4);
        let right = sum(&pages, 2, 1);
        for _ in 0..2 {
            let page = &pages.bytes()[2 * PAGE_SIZE_BYTES..3 * PAGE_SIZE_BYTES];
            assert_eq!(pages.pages(PageNumber(2), 1, right), Ok(page));
            assert!(pages.pages(PageNumber(2), 1, Checksum(right.0 ^ 1)).is_err());
            assert!(pages.pages(PageNumber(2), 2, right).is_err(), "a run, not its first page");
            assert!(pages.pages(PageNumber(1 << 40), 1, right).is_err(), "outside");
        }
    }

    #[test]
    fn a_run_is_verified_again_when_any_page_of_it_has_changed() {
        type Alter = fn(&mut HeapPages);
        let alter: [(&str, Alter); 4] = [
            ("written", |pages| {
                let bytes = vec![9; PAGE_SIZE_BYTES].into();
                pages.write(&PageWrite { first: PageNumber(2), bytes });
            }),
            ("cut off and there again", |pages| {
                pages.set_length(2);
                pages.set_length(4);
            }),
            ("altered", |pages| pages.page_mut(PageNumber(2))[7] ^= 1),
            ("altered anywhere", |pages| pages.bytes_mut()[2 * PAGE_SIZE_BYTES + 7] ^= 1),
        ];
        for (how, alter) in alter {
            let mut pages = pages(4);
            let (run, other) = (sum(&pages, 1, 3), sum(&pages, 0, 1));
            for _ in 0..2 {
                pages.pages(PageNumber(1), 3, run).expect("as it was written");
                pages.pages(PageNumber(0), 1, other).expect("as it was written");
            }
            alter(&mut pages);
            let cause = Cause::Mismatch(sum(&pages, 1, 3));
            let corruption = pages.pages(PageNumber(1), 3, run).expect_err("the run has changed");
            assert_eq!(corruption.cause, cause, "{how}");
            pages.pages(PageNumber(0), 1, other).expect("the page is unchanged");
            pages.make_unreadable(PageNumber(0));
            assert!(pages.pages(PageNumber(0), 1, other).is_err(), "{how}");
        }
    }
}
