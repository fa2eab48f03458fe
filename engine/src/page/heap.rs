//! An in-memory page file, for tests and the simulator.
//!
//! A read names a run of consecutive pages and the checksum that it expects. The checksum is
//! verified, as on a real page file. Successful verifications are cached to keep tests fast.
//!
//! The file also models the kernel's page cache: which pages are in memory, which reads would have
//! waited for the disk, and pages that are intact in memory but corrupt on the disk.
//!
//! Invariants:
//! - Every page that [`PageMap::pages`] returns has been verified since it last changed.
//! - A read uses a cached verification only if it names the same run and expects the same checksum.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::checkpoint::{CheckpointPlan, PageWrite};
use super::map::{
    Cause, Checksum, PAGE_SIZE_BYTES, Page, PageError, PageMap, PageNumber, checksum,
};
use super::store::Store;

/// Pages in one vector, as a file would hold them.
#[derive(Clone, Debug, Default)]
pub struct HeapPages {
    bytes: Vec<u8>,
    /// Pages that cannot be read until they are written again.
    unreadable: BTreeSet<u64>,
    /// Where a real page file would have each page. Pages beyond the end of this list are cached.
    places: RefCell<Vec<Place>>,
    /// Pages that are corrupt on the disk only, and whether the intact copy has left memory.
    decayed: BTreeMap<u64, (Cause, Cell<bool>)>,
    faults: RefCell<Vec<PageNumber>>,
    unforeseeable_faults: Cell<u64>,
    panics_on_fault: Cell<bool>,
    /// The number of changes so far, which serves as a logical clock.
    changes: u64,
    /// The time of the last change that may have affected any page.
    changed: u64,
    /// For each page, the time of its last change and the last verification of the run that starts
    /// there. Pages beyond the end of this list have no cached verification.
    verifications: Vec<(u64, Cell<Option<Verification>>)>,
}

/// Where a page is. A read of several pages counts as a read of the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Cache,
    /// Not in memory, though the reader has not been warned of that.
    DiskUnnoticed,
    Disk,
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
            let old_count = self.page_count();
            self.set_length(start / PAGE_SIZE_BYTES);
            // A write past the end leaves a hole, which takes no memory.
            if old_count < write.first.0 {
                self.move_out(old_count..write.first.0, Place::Disk);
            }
            self.bytes.extend_from_slice(&write.bytes);
        } else {
            self.bytes[start..end].copy_from_slice(&write.bytes);
        }
        self.on_change(write.first.0 as usize, write.bytes.len() / PAGE_SIZE_BYTES);
        self.load(write.first, (write.bytes.len() / PAGE_SIZE_BYTES) as u32);
        if !self.unreadable.is_empty() || !self.decayed.is_empty() {
            let pages = write.first.0..(end / PAGE_SIZE_BYTES) as u64;
            self.unreadable.retain(|page| !pages.contains(page));
            self.decayed.retain(|page, _| !pages.contains(page));
        }
    }

    /// The bytes of consecutive pages, not verified. `None` if one of them cannot be read.
    pub fn read(&self, first: PageNumber, count: u32) -> Option<&[u8]> {
        let start = (first.0 as usize).checked_mul(PAGE_SIZE_BYTES)?;
        let end = start.checked_add(count as usize * PAGE_SIZE_BYTES)?;
        let bytes = self.bytes.get(start..end)?;
        self.unreadable.range(first.0..first.0 + u64::from(count)).next().is_none().then_some(bytes)
    }

    /// The number of pages.
    pub fn page_count(&self) -> u64 {
        (self.bytes.len() / PAGE_SIZE_BYTES) as u64
    }

    /// Drops a page from memory, as the kernel may. It stays readable.
    pub fn evict(&self, page: PageNumber) {
        self.move_out(page.0..page.0 + 1, Place::Disk);
    }

    /// Drops all pages from memory.
    pub fn evict_all(&self) {
        self.move_out(0..self.page_count(), Place::Disk);
    }

    /// Like [`HeapPages::evict`], but until [`HeapPages::reveal_evictions`], a read of the page
    /// counts in [`HeapPages::take_unforeseeable_faults`] instead of [`HeapPages::take_faults`].
    pub fn evict_unnoticed(&self, page: PageNumber) {
        self.move_out(page.0..page.0 + 1, Place::DiskUnnoticed);
    }

    /// Records that the reader has been warned of the pages that were dropped so far.
    pub fn reveal_evictions(&self) {
        let mut places = self.places.borrow_mut();
        places.iter_mut().filter(|place| **place != Place::Cache).for_each(|it| *it = Place::Disk);
    }

    /// Drops the pages from memory that `other` does not have there.
    pub fn evict_like(&self, other: &HeapPages) {
        let pages = (0..other.page_count()).map(PageNumber);
        pages.filter(|page| !other.is_cached(*page)).for_each(|page| self.evict(page));
    }

    fn move_out(&self, pages: Range<u64>, to: Place) {
        let (mut places, end) = (self.places.borrow_mut(), pages.end.min(self.page_count()));
        if places.len() < end as usize {
            places.resize(end as usize, Place::Cache);
        }
        let moved = places.iter_mut().take(end as usize).skip(pages.start as usize);
        moved.for_each(|place| *place = to.max(*place));
        self.decayed.range(pages).for_each(|(_, (_, is_lost))| is_lost.set(true));
    }

    /// Whether a page is in memory.
    pub fn is_cached(&self, page: PageNumber) -> bool {
        page.0 < self.page_count() && self.place_of(page, 1) == Place::Cache
    }

    /// Brings consecutive pages into memory, as a fetch does. Returns false if one cannot be read.
    pub fn fetch(&self, first: PageNumber, count: u32) -> bool {
        let is_read = self.read(first, count).is_some()
            && self.decay_of(first, count) != Some(Cause::Unreadable);
        if is_read {
            self.load(first, count);
        }
        is_read
    }

    fn place_of(&self, first: PageNumber, count: u32) -> Place {
        let places = self.places.borrow();
        let run = places.iter().skip(first.0 as usize).take(count as usize);
        run.copied().max().unwrap_or(Place::Cache)
    }

    /// Brings pages into memory, and returns where they were.
    fn load(&self, first: PageNumber, count: u32) -> Place {
        let mut places = self.places.borrow_mut();
        let run = places.iter_mut().skip(first.0 as usize).take(count as usize);
        run.map(|place| std::mem::replace(place, Place::Cache)).max().unwrap_or(Place::Cache)
    }

    fn on_read(&self, first: PageNumber, from: Place) {
        match from {
            Place::Cache => {}
            Place::DiskUnnoticed => self.unforeseeable_faults.update(|faults| faults + 1),
            Place::Disk => {
                assert!(!self.panics_on_fault.get(), "page {} is not in memory", first.0);
                self.faults.borrow_mut().push(first);
            }
        }
    }

    /// The first pages of the reads that would have waited for a real disk, since the last call.
    pub fn take_faults(&self) -> Vec<PageNumber> {
        self.faults.take()
    }

    /// The number of reads that met a page of [`HeapPages::evict_unnoticed`], since the last call.
    pub fn take_unforeseeable_faults(&self) -> u64 {
        self.unforeseeable_faults.take()
    }

    /// Makes a read panic instead of being listed in [`HeapPages::take_faults`], so that a
    /// backtrace shows the reader.
    pub fn panic_on_fault(&self) {
        self.panics_on_fault.set(true);
    }

    /// Corrupts a page on the disk only. Once the page has left memory, its reads fail with `cause`
    /// until it is written again.
    pub fn decay(&mut self, page: PageNumber, cause: Cause) {
        self.decayed.insert(page.0, (cause, Cell::new(!self.is_cached(page))));
    }

    /// Why a read of a run fails, if it has a decayed page whose intact copy is gone.
    fn decay_of(&self, first: PageNumber, count: u32) -> Option<Cause> {
        if self.decayed.is_empty() {
            return None;
        }
        let run = self.decayed.range(first.0..first.0 + u64::from(count));
        let causes = run.filter(|(_, (_, is_lost))| is_lost.get()).map(|(_, (cause, _))| *cause);
        causes.max_by_key(|cause| *cause == Cause::Unreadable)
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
        let decay = self.decay_of(first, count);
        if decay == Some(Cause::Unreadable) {
            self.on_read(first, self.place_of(first, count));
            return Err(unreadable);
        }
        self.on_read(first, self.load(first, count));
        if let Some(cause) = decay {
            return Err(PageError { cause, ..unreadable });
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

    fn peek(&self, page: PageNumber, read: &mut dyn FnMut(&Page)) -> bool {
        // The bytes of a decayed page are intact here, so only `pages` can show its damage.
        let Some(bytes) = self.read(page, 1).filter(|_| self.decay_of(page, 1).is_none()) else {
            return false;
        };
        self.on_read(page, self.load(page, 1));
        read(bytes.try_into().expect("one page was read"));
        true
    }

    fn probe(&self, first: PageNumber, cached: &mut [u8]) {
        for (page, cached) in (first.0..).map(PageNumber).zip(cached) {
            *cached = u8::from(self.is_cached(page) && self.read(page, 1).is_some());
        }
    }

    fn release(&self, first: PageNumber, count: u64) {
        self.move_out(first.0..first.0 + count, Place::Disk);
    }
}

impl Store {
    /// The file of a store that was created on [`HeapPages`].
    pub fn heap(&self) -> &HeapPages {
        self.map().downcast()
    }

    /// Like [`Store::heap`]. This also drops the verified copies of pages.
    pub fn heap_mut(&mut self) -> &mut HeapPages {
        self.map_mut().downcast_mut()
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
    fn a_read_of_a_page_that_left_memory_is_a_fault() {
        let pages = pages(4);
        let read = |page: u64| pages.pages(PageNumber(page), 1, sum(&pages, page as usize, 1));
        pages.release(PageNumber(0), 2);
        pages.evict_unnoticed(PageNumber(3));
        pages.reveal_evictions();
        pages.evict_unnoticed(PageNumber(2));
        assert!(pages.fetch(PageNumber(0), 1));
        let mut cached = [1];
        pages.probe(PageNumber(3), &mut cached);
        assert_eq!(cached, [0]);
        assert!((0..4).chain(0..4).all(|page| read(page).is_ok()));
        assert_eq!(pages.take_faults(), [PageNumber(1), PageNumber(3)]);
        assert_eq!(pages.take_unforeseeable_faults(), 1, "page 2 was dropped without a warning");
    }

    #[test]
    fn a_decayed_page_is_intact_until_it_leaves_memory() {
        for cause in [Cause::Unreadable, Cause::Mismatch(Checksum(1))] {
            let (mut pages, page) = (pages(4), PageNumber(2));
            let (expected, bytes) = (sum(&pages, 2, 1), pages.read(page, 1).map(<[u8]>::to_vec));
            pages.decay(page, cause);
            assert!(pages.pages(page, 1, expected).is_ok());
            pages.evict(page);
            assert_eq!(pages.fetch(page, 1), cause != Cause::Unreadable);
            assert_eq!(pages.pages(page, 1, expected).map_err(|error| error.cause), Err(cause));
            pages.write(&PageWrite { first: page, bytes: bytes.expect("it was read").into() });
            assert!(pages.pages(page, 1, expected).is_ok());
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
