//! The page store of one Raft group: reads, copy-on-write, allocation and checkpoints.
//!
//! A page is *dirty* if it was allocated since the last checkpoint began. Only dirty pages are
//! modified in place. To change any other page, the store first copies it to a new page number,
//! which is called *touching* the page.
//!
//! Pages that are not durable yet are read from memory. Durable pages come from the [`Pager`].
//!
//! Invariants:
//! - The parent of a dirty page is dirty.
//! - At most one checkpoint is being written at a time.
//! - Allocation depends only on the sequence of calls, so replicas that apply the same log have
//!   identical pages.
//!
//! Source: `docs/format/page.md` and `docs/design/storage.md`.

use super::arena::Arena;
use super::cells::CellList;
use super::checkpoint::CheckpointPlan;
use super::finish;
use super::finish::ChecksumProgress;
use super::freelist::Freelist;
use super::layout::{PAGE_HEADER_BYTES, PageKind, RunRef, start_page};
use super::limits::RUN_SIZE_BYTES_MAX;
use super::map::{Cause, Checksum, PAGE_SIZE_BYTES, PageError, PageMap, PageNumber, checksum};
use super::meta::{Meta, Tree};
use super::pager::Pager;

/// The page file of one group, with the changes of the current interval in its arena.
#[derive(Debug)]
pub struct Store<M> {
    pager: Pager<M>,
    pub(super) group: u64,
    pub(super) interval: u64,
    /// The last interval whose checkpoint is durable. It is one or two before the current interval.
    pub(super) durable: u64,
    /// The number of pages in that checkpoint, and in the one that is being written.
    pub(super) durable_pages: u64,
    planned_pages: u64,
    pub(super) arena: Arena,
    pub(super) freelist: Freelist,
    /// First pages allocated in this interval, in order; some were freed since.
    pub(super) dirty: Vec<PageNumber>,
    /// The number of dirty tree pages and dirty overflow pages that are still in use.
    pub(super) dirty_tree_pages: u64,
    pub(super) dirty_run_pages: u64,
    /// How many entries of `dirty` were considered for early checksumming.
    pub(super) dirty_seen: usize,
    /// The progress of checksumming this interval's pages, once that has begun.
    pub(super) checksum_progress: Option<ChecksumProgress>,
    /// Images that the last plan shares.
    pub(super) in_flight: Vec<PageNumber>,
    /// Images that are now durable. They are released gradually.
    to_release: Vec<PageNumber>,
    /// Buffers of the trees' operations, kept so that they are not allocated for each.
    pub(crate) scratch: [CellList; 2],
}

/// Page counts and memory use of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreCounters {
    /// Pages of the file, meta pages and free ones included.
    pub pages: u64,
    /// Pages that can be allocated now.
    pub pages_free: u64,
    /// Pages freed in the last two intervals, which cannot be reused yet.
    pub pages_pending: u64,
    /// Dirty pages, including the freelist's: what the next checkpoint will write, apart from the
    /// list of freed pages. It is the same on every replica that applied the same log.
    pub pages_dirty: u64,
    /// Bytes of page images in the arena.
    pub arena_bytes: u64,
}

impl<M: PageMap> Store<M> {
    /// An empty page file of `group`; its first interval is 1.
    pub fn create(map: M, group: u64) -> Store<M> {
        Store {
            pager: Pager::new(map),
            group,
            interval: 1,
            durable: 0,
            durable_pages: 0,
            planned_pages: 0,
            arena: Arena::default(),
            freelist: Freelist::new(),
            dirty: Vec::new(),
            dirty_seen: 0,
            dirty_tree_pages: 0,
            dirty_run_pages: 0,
            checksum_progress: None,
            in_flight: Vec::new(),
            to_release: Vec::new(),
            scratch: Default::default(),
        }
    }

    /// The page file as the checkpoint `meta` left it. Reads and verifies the freelist and roots.
    pub fn open(map: M, meta: &Meta) -> Result<Store<M>, PageError> {
        let freelist = check_checkpoint(&map, meta)?;
        let mut store = Store::create(map, meta.group);
        store.freelist = freelist;
        store.interval = meta.interval + 1;
        store.durable = meta.interval;
        store.durable_pages = meta.page_count;
        store.pager.distrust();
        Ok(store)
    }

    /// The group whose pages these are.
    pub fn group(&self) -> u64 {
        self.group
    }

    /// The map of durable pages.
    pub fn map(&self) -> &M {
        self.pager.map()
    }

    /// The reader of durable pages.
    #[inline]
    pub fn pager(&self) -> &Pager<M> {
        &self.pager
    }

    /// The mutable reader of durable pages.
    #[inline]
    pub fn pager_mut(&mut self) -> &mut Pager<M> {
        &mut self.pager
    }

    /// The mutable map, for writing a checkpoint plan into an in-memory file.
    pub fn map_mut(&mut self) -> &mut M {
        self.pager.map_mut()
    }

    /// Sends every read of a durable page to the map, for tests that count reads there.
    #[cfg(test)]
    pub(crate) fn without_verified_copies(mut self) -> Store<M> {
        self.pager.disable_verified_copies();
        self
    }

    /// The current interval, from 1.
    pub fn interval(&self) -> u64 {
        self.interval
    }

    /// The newest interval whose checkpoint is durable; 0 before the first.
    pub fn durable_interval(&self) -> u64 {
        self.durable
    }

    /// Switches to another checkpoint of the same group whose pages are already in the file, or
    /// back to the newest durable one. Discards all changes since the last checkpoint.
    ///
    /// # Errors
    /// A root or a freelist page is corrupt. The store is then unchanged.
    pub fn reopen(&mut self, meta: &Meta) -> Result<(), PageError> {
        assert!(meta.group == self.group);
        assert!(self.durable <= meta.interval, "a durable checkpoint is never undone");
        self.pager.refresh();
        let freelist = check_checkpoint(self.map(), meta)?;
        self.freelist = freelist;
        self.interval = meta.interval + 1;
        self.durable = meta.interval;
        self.durable_pages = meta.page_count;
        self.arena = Arena::default();
        self.dirty.clear();
        self.dirty_seen = 0;
        self.dirty_tree_pages = 0;
        self.dirty_run_pages = 0;
        self.checksum_progress = None;
        self.in_flight.clear();
        self.to_release.clear();
        Ok(())
    }

    /// The bytes of one page: its image in the arena, else its durable bytes, verified.
    #[inline]
    pub fn page(&self, page: PageNumber, checksum: Checksum) -> Result<&[u8], PageError> {
        match self.arena.image(page) {
            Some(image) => Ok(image),
            None => self.pager.page(page, checksum),
        }
    }

    /// The image of a page or run that the arena holds. The disk may not have it yet.
    pub(crate) fn image(&self, first: PageNumber) -> Option<&[u8]> {
        self.arena.image(first)
    }

    /// Prefetches the arena slot in which [`Store::page`] will look up this page.
    #[inline]
    pub(crate) fn prefetch_slot(&self, page: PageNumber) {
        self.arena.prefetch_slot(page);
    }

    /// Whether the page, or the run that starts there, was allocated in this interval.
    #[inline]
    pub fn is_dirty(&self, page: PageNumber) -> bool {
        self.arena.is_dirty(page)
    }

    /// Makes a page writable and returns its number. A dirty page keeps its number; any other is
    /// copied, and the original is freed.
    pub fn touch(&mut self, page: PageNumber, checksum: Checksum) -> Result<PageNumber, PageError> {
        if self.is_dirty(page) {
            return Ok(page);
        }
        let image = match self.arena.take_spare() {
            Some(mut memory) => {
                memory.copy_from_slice(self.page(page, checksum)?);
                memory
            }
            None => Box::from(self.page(page, checksum)?),
        };
        self.verify_copy(page, checksum, &image)?;
        let copy = self.freelist.take_one();
        self.insert(copy, image, None);
        self.dirty_tree_pages += 1;
        let bytes = self.arena.image_mut(copy);
        let before = super::layout::header(bytes);
        assert!(before.page.get() == page.0, "a page carries its own number");
        assert!(before.birth.get() < self.interval);
        let (kind, level) = (before.kind, before.level);
        finish::renew_header(bytes, copy, self.interval);
        assert!((kind, level) == (super::layout::header(bytes).kind, level));
        self.free_later(page, 1);
        Ok(copy)
    }

    /// A verified copy of a page whose contents move to other pages.
    pub(crate) fn copy_page(
        &self,
        page: PageNumber,
        checksum: Checksum,
    ) -> Result<Box<[u8]>, PageError> {
        let copy = Box::from(self.page(page, checksum)?);
        self.verify_copy(page, checksum, &copy).map(|()| copy)
    }

    /// A copy will get a fresh checksum, so a mapped page that changed while it was being copied would
    /// pass for intact from then on.
    #[inline]
    fn verify_copy(
        &self,
        page: PageNumber,
        expected: Checksum,
        copy: &[u8],
    ) -> Result<(), PageError> {
        match self.arena.image(page).map_or_else(|| checksum(copy), |_| expected) {
            found if found == expected => Ok(()),
            found => Err(PageError { page, count: 1, expected, cause: Cause::Mismatch(found) }),
        }
    }

    /// The mutable image of a dirty tree page. This invalidates its checksum, if it has one.
    #[inline]
    pub fn image_mut(&mut self, page: PageNumber) -> &mut [u8] {
        assert!(
            self.checksum_progress.is_none(),
            "no page changes while an interval is being checksummed"
        );
        self.arena.image_mut(page)
    }

    /// The image of a dirty page.
    #[inline]
    pub fn dirty_image(&self, page: PageNumber) -> &[u8] {
        self.arena.image(page).expect("a dirty page has an image")
    }

    /// Checksums a dirty leaf before the interval ends, unless it already has a checksum. Call this
    /// when the leaf is unlikely to change again, since a change wastes the work.
    pub(crate) fn checksum_leaf(&mut self, page: PageNumber) {
        if self.arena.checksum_of(page).is_some() {
            return;
        }
        self.arena.set_checksum(page, |image| {
            assert!(super::layout::header(image).level == 0, "only leaves are checksummed early");
            finish::checksum_node(image)
        });
    }

    /// Checksums dirty leaves early, in allocation order. It stops after `pages_max` pages, or when
    /// `due_permille` thousandths of the dirty pages have been considered. It gives up for the
    /// interval once changes have invalidated a quarter of that work, which means that many leaves
    /// change repeatedly.
    pub fn checksum_ahead(&mut self, due_permille: u64, pages_max: usize) {
        assert!(due_permille <= 1_000);
        let is_wasted =
            self.dirty_seen.max(AHEAD_SAMPLE_PAGES) < 4 * self.arena.checksums_invalidated();
        if self.checksum_progress.is_some() || is_wasted {
            return;
        }
        let due = self.dirty.len() * due_permille as usize / 1_000;
        let end = due.min(self.dirty_seen + pages_max);
        while self.dirty_seen < end {
            let page = self.dirty[self.dirty_seen];
            self.dirty_seen += 1;
            // The page may have been freed since its allocation.
            let is_open = self.arena.is_open(page);
            if is_open && super::layout::header(self.dirty_image(page)).level == 0 {
                self.checksum_leaf(page);
            }
        }
    }

    /// Allocates a page and initialises its header.
    pub fn allocate(&mut self, kind: PageKind, level: u8) -> PageNumber {
        let page = self.freelist.take_one();
        let spare = self.arena.take_spare();
        let mut image = spare.unwrap_or_else(|| zeros(PAGE_SIZE_BYTES));
        // The unused rest of the page is zeroed when it is checksummed.
        image[..PAGE_HEADER_BYTES].fill(0);
        start_page(&mut image, page, self.interval, kind, level);
        self.insert(page, image, None);
        self.dirty_tree_pages += 1;
        page
    }

    fn insert(&mut self, first: PageNumber, image: Box<[u8]>, sum: Option<Checksum>) {
        assert!(
            self.checksum_progress.is_none(),
            "no page changes while an interval is being checksummed"
        );
        self.release_images(RELEASED_PER_PAGE);
        self.arena.insert(first, image, sum);
        self.arena.prefetch_spare();
        self.dirty.push(first);
    }

    /// Frees a page. A dirty page can be reused at once, any other two intervals later.
    pub fn free(&mut self, page: PageNumber) {
        if self.is_dirty(page) {
            self.dirty_tree_pages -= 1;
        }
        self.free_pages(page, 1);
    }

    fn free_later(&mut self, first: PageNumber, pages: u32) {
        self.freelist.free_later(first, pages);
        self.pager.on_freed(first, pages);
    }

    fn free_pages(&mut self, first: PageNumber, pages: u32) {
        if !self.is_dirty(first) {
            return self.free_later(first, pages);
        }
        let image = self.arena.image(first).expect("a dirty page has an image");
        assert!(image.len() == pages as usize * PAGE_SIZE_BYTES);
        self.arena.remove(first);
        self.freelist.free_now(first, pages);
    }

    /// Writes a new overflow run of up to `RUN_SIZE_BYTES_MAX`.
    pub fn write_run(&mut self, bytes: &[u8]) -> RunRef {
        self.write_run_parts(&[bytes])
    }

    /// Writes a new overflow run that holds `parts` one after the other.
    pub fn write_run_parts(&mut self, parts: &[&[u8]]) -> RunRef {
        let size_bytes: usize = parts.iter().map(|part| part.len()).sum();
        assert!(size_bytes <= RUN_SIZE_BYTES_MAX);
        let pages = size_bytes.div_ceil(PAGE_SIZE_BYTES).max(1);
        let mut image = Vec::with_capacity(pages * PAGE_SIZE_BYTES);
        for part in parts {
            image.extend_from_slice(part);
        }
        image.resize(pages * PAGE_SIZE_BYTES, 0);
        let sum = checksum(&image);
        let first = self.freelist.take_run(pages as u32);
        self.insert(first, image.into(), Some(sum));
        self.dirty_run_pages += pages as u64;
        let run = RunRef::new(first, size_bytes, sum);
        assert!(run.pages() as usize == pages);
        run
    }

    /// The bytes of a run.
    pub fn read_run(&self, run: &RunRef) -> Result<&[u8], PageError> {
        let pages = match self.arena.image(run.first()) {
            Some(image) => image,
            None if run.pages() == 1 => self.pager.page(run.first(), run.checksum())?,
            None => self.pager.run(run.first(), run.pages(), run.checksum())?,
        };
        assert!(pages.len() == run.pages() as usize * PAGE_SIZE_BYTES);
        Ok(&pages[..run.size_bytes()])
    }

    /// Requests a fetch of a page or run that a reader will need soon, unless it is in memory.
    pub fn read_ahead(&self, first: PageNumber, pages: u32) {
        if self.arena.image(first).is_none() {
            self.pager.read_ahead(first, pages);
        }
    }

    /// Whether a page is neither in memory nor requested.
    pub(crate) fn needs_fetch(&self, page: PageNumber) -> bool {
        self.arena.image(page).is_none() && self.pager.needs_fetch(page)
    }

    /// Frees a run without reading it, by the same rule as [`Store::free`].
    pub fn free_run(&mut self, run: &RunRef) {
        if self.is_dirty(run.first()) {
            self.dirty_run_pages -= run.pages() as u64;
        }
        self.free_pages(run.first(), run.pages());
    }

    /// Whether the interval may end: not before the checkpoint of the last one is durable.
    pub fn may_end_interval(&self) -> bool {
        self.durable + 1 == self.interval
    }

    /// Checksums up to `pages_max` dirty pages, so that [`Store::end_interval`] is quick. Returns
    /// true when all are done. Nothing may change between the first call and the end of the
    /// interval.
    pub fn checksum_some(&mut self, trees: &[Tree], pages_max: u64) -> bool {
        finish::checksum_some(self, trees, pages_max)
    }

    /// Ends the interval: checksums the dirty pages bottom-up, stores the root checksums in
    /// `trees`, and returns the writes to perform. The next interval begins at once.
    ///
    /// `trees` are all trees of the group, in the order of [`Meta::roots`]. `applied_index` and
    /// `state` (up to `META_STATE_BYTES_MAX`) are stored in the meta page. Panics unless
    /// [`Store::may_end_interval`].
    pub fn end_interval(
        &mut self,
        trees: &mut [Tree],
        applied_index: u64,
        state: &[u8],
    ) -> CheckpointPlan {
        assert!(self.may_end_interval(), "the last checkpoint is not durable yet");
        self.release_images(usize::MAX);
        let plan = finish::end_interval(self, trees, applied_index, state);
        self.interval += 1;
        self.planned_pages = plan.page_count;
        for write in &plan.writes {
            // Every descent needs the branches, and rewriting gives them new numbers. An overflow
            // run may look like one, which costs only a little memory.
            let is_branch = write.bytes.len() == PAGE_SIZE_BYTES
                && super::layout::header(&write.bytes).kind == PageKind::Branch as u8;
            self.pager.on_planned(
                write.first,
                (write.bytes.len() / PAGE_SIZE_BYTES) as u32,
                is_branch,
            );
        }
        plan
    }

    /// Records that the checkpoint of `interval` is durable, including its meta page, and starts
    /// releasing its images.
    pub fn checkpoint_durable(&mut self, interval: u64) {
        assert!(interval + 1 == self.interval && self.durable + 1 == interval);
        self.durable = interval;
        self.durable_pages = self.planned_pages;
        self.pager.on_written();
        assert!(self.to_release.is_empty(), "end_interval released all older images");
        std::mem::swap(&mut self.to_release, &mut self.in_flight);
        self.arena.keep_spare(self.to_release.len());
        self.release_images(RELEASED_AT_ONCE);
    }

    /// Releases up to `pages_max` durable images. This is spread over later allocations, because
    /// releasing all at once would make one step slow.
    fn release_images(&mut self, pages_max: usize) {
        for _ in 0..pages_max.min(self.to_release.len()) {
            let page = self.to_release.pop().expect("the loop is bounded by the length");
            self.arena.remove(page);
        }
    }

    /// The store's page counts and memory use.
    pub fn counters(&self) -> StoreCounters {
        StoreCounters {
            pages: self.freelist.page_count,
            pages_free: self.freelist.free,
            pages_pending: self.freelist.pages_pending(),
            pages_dirty: self.dirty_pages() + self.freelist.pages_touched(),
            arena_bytes: self.arena.bytes(),
        }
    }

    /// The memory of the pages that are not durable yet, and of the buffers kept for more.
    pub fn arena_memory_bytes(&self) -> u64 {
        self.arena.memory_bytes()
    }

    /// Bounds the page buffers that are kept for reuse, until the store is reopened.
    pub fn limit_spare_bytes(&mut self, size_bytes_max: u64) {
        self.arena.limit_spare(size_bytes_max as usize / PAGE_SIZE_BYTES);
    }

    /// Frees the buffers and copies that only make the store faster. Call this when it is idle.
    pub fn release_spare_memory(&mut self) {
        self.arena.keep_spare(0);
        self.pager.release_copies();
    }

    /// The memory of the freelist.
    pub fn freelist_bytes(&self) -> u64 {
        let Freelist { bitmaps, pending, pending_before, .. } = &self.freelist;
        let pending_bytes = size_of_val(&pending[..]) + size_of_val(&pending_before[..]);
        (bitmaps.len() * PAGE_SIZE_BYTES + pending_bytes) as u64
    }

    /// Pages of the file, meta pages and free ones included.
    pub fn pages(&self) -> u64 {
        self.freelist.page_count
    }

    /// Pages that are neither free nor pending. Every write checks this against the quota, so it
    /// avoids [`Store::counters`], whose cost grows with the store.
    pub fn pages_in_use(&self) -> u64 {
        self.freelist.page_count - (self.freelist.free + self.freelist.pages_pending())
    }

    /// The number of dirty pages, excluding the freelist's. This is cheap enough to check against
    /// the interval's limit.
    pub fn dirty_pages(&self) -> u64 {
        self.dirty_tree_pages + self.dirty_run_pages
    }

    /// The number of dirty tree pages.
    pub(crate) fn dirty_tree_page_count(&self) -> u64 {
        self.dirty_tree_pages
    }

    /// Visits every page that is not a meta page and belongs to no tree or run.
    pub(crate) fn for_each_other_page(&self, visit: &mut dyn FnMut(PageNumber, u64)) {
        self.freelist.for_each_page(visit);
    }

    /// Finds the next free run at or after `from` that neither meta page refers to, and releases
    /// its memory. Returns `None` at the end, or while a checkpoint is being written. Punch any hole
    /// before writing the next plan, because the pages may be allocated at any time.
    pub fn release_free_run(&self, from: PageNumber) -> Option<(PageNumber, u64)> {
        if !self.may_end_interval() {
            return None;
        }
        let (first, pages) = self.freelist.free_run(from, 1)?;
        self.pager.release(first, pages);
        Some((first, pages))
    }
}

/// Verifies the pages that [`Store::open`] reads.
pub fn verify_checkpoint<M: PageMap>(map: &M, meta: &Meta) -> Result<(), PageError> {
    check_checkpoint(map, meta).map(drop)
}

/// Reads the freelist of a checkpoint, and its roots.
fn check_checkpoint<M: PageMap>(map: &M, meta: &Meta) -> Result<Freelist, PageError> {
    let freelist = finish::read_freelist(map, meta)?;
    for tree in meta.roots() {
        if 0 < tree.height {
            map.pages(tree.root, 1, tree.checksum)?;
        }
    }
    Ok(freelist)
}

/// Early checksumming is judged on at least this many pages, because the first pages of an interval
/// are the hottest.
const AHEAD_SAMPLE_PAGES: usize = 2_048;

/// Images released as soon as their checkpoint is durable.
const RELEASED_AT_ONCE: usize = 4096;

/// Further images released with each page allocation.
const RELEASED_PER_PAGE: usize = 4;

/// A buffer of zeros.
fn zeros(size_bytes: usize) -> Box<[u8]> {
    assert!(PAGE_HEADER_BYTES < size_bytes);
    vec![0; size_bytes].into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::heap::HeapPages;

    /// A map whose pages change between its verification and the caller's use.
    struct ChangingPages(HeapPages);

    impl PageMap for ChangingPages {
        fn pages(&self, first: PageNumber, count: u32, _: Checksum) -> Result<&[u8], PageError> {
            let bytes = &self.0.bytes()[first.0 as usize * PAGE_SIZE_BYTES..];
            Ok(&bytes[..count as usize * PAGE_SIZE_BYTES])
        }
    }

    #[test]
    fn a_page_that_changes_while_it_is_copied_gets_no_fresh_checksum() {
        let mut store = Store::create(ChangingPages(HeapPages::new()), 1);
        let mut trees = [Tree::EMPTY; crate::page::limits::TREES];
        trees[0].insert(&mut store, b"key", b"value", Default::default()).unwrap();
        let plan = store.end_interval(&mut trees, 1, &[]);
        store.map_mut().0.write_plan(&plan);
        store.checkpoint_durable(plan.interval);
        let Tree { root, checksum, .. } = trees[0];
        store.map_mut().0.page_mut(root)[PAGE_SIZE_BYTES - 1] ^= 1;
        assert_eq!(store.touch(root, checksum).unwrap_err().page, root);
        store.map_mut().0.page_mut(root)[PAGE_SIZE_BYTES - 1] ^= 1;
        store.touch(root, checksum).unwrap();
    }

    #[test]
    fn early_checksumming_stops_for_many_hot_leaves_but_not_for_few() {
        for (hot_leaves, goes_on) in [(100, true), (AHEAD_SAMPLE_PAGES / 2, false)] {
            let mut store = Store::create(HeapPages::new(), 1);
            let leaves: Vec<_> =
                (0..=hot_leaves).map(|_| store.allocate(PageKind::Leaf, 0)).collect();
            for leaf in &leaves[..hot_leaves] {
                store.checksum_ahead(1_000, 1);
                store.image_mut(*leaf);
            }
            store.checksum_ahead(1_000, leaves.len());
            assert_eq!(store.arena.checksum_of(leaves[hot_leaves]).is_some(), goes_on);
        }
    }
}
