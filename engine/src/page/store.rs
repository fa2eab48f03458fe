//! The page store of one Raft group: reads, copy-on-write, allocation and checkpoints.
//!
//! A page is *dirty* if it was allocated since the last interval ended. Only dirty pages are
//! modified in place. To change any other page, the store first copies it to a new page number,
//! which is called *touching* the page.
//!
//! Pages that are not durable yet are read from memory, unless they were written early (see `early.rs`).
//! The others come from the [`Pager`].
//!
//! Invariants:
//! - The parent of a dirty page is dirty.
//! - At most one checkpoint is being sealed or written at a time.
//! - Allocation depends only on the sequence of calls, so replicas that apply the same log have
//!   identical pages.
//!
//! Source: `docs/format/page.md` and `docs/design/storage.md`.

use super::arena::{Arena, Place};
use super::cells::CellList;
use super::checkpoint::{CheckpointPlan, PageWrite};
use super::early::EarlyWrites;
use super::freelist::Freelist;
use super::freelist_pages::{FreelistWrites, PendingList, read_freelist, write_bitmaps};
use super::layout::{PAGE_HEADER_BYTES, PageKind, PageRef, RunRef, renew_header, start_page};
use super::limits::{InlineKeys, META_INDEXES_MAX, META_STATE_BYTES_MAX, RUN_SIZE_BYTES_MAX};
use super::map::{
    Cause, Checksum, PAGE_SIZE_BYTES, Page, PageError, PageMap, PageNumber, checksum,
};
use super::meta::{Meta, Tree};
use super::open_runs::{OpenRuns, RunRule, Stream};
use super::pager::{Pager, Trust};
use super::seal::{CHECKSUM_WORK, DirtyPages, Seal, checksum_node};

/// The page file of one group, with the changes of the current interval in its arena.
#[derive(Debug)]
pub struct Store {
    pager: Pager,
    group: u64,
    interval: u64,
    /// The last interval whose checkpoint is durable. It is one or two before the current interval.
    durable: u64,
    /// The number of pages in that checkpoint, with the early writes since, and in the one that is being
    /// written.
    pub(super) durable_pages: u64,
    planned_pages: u64,
    arena: Arena,
    freelist: Freelist,
    open_runs: OpenRuns,
    dirty: DirtyPages,
    early: EarlyWrites,
    /// The last interval, until its plan is complete.
    seal: Option<Box<Seal>>,
    /// Images that the last plan shares.
    in_flight: Vec<PageNumber>,
    /// Images that are now durable. They are released gradually.
    to_release: Vec<PageNumber>,
    /// Buffers of the trees' operations, kept so that they are not allocated for each.
    pub(crate) scratch: [CellList; 2],
    /// Which new keys the trees keep inline. All replicas must change this at the same entry.
    pub inline_keys: InlineKeys,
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

impl Store {
    /// An empty page file of `group`; its first interval is 1.
    pub fn create(map: Box<dyn PageMap>, group: u64) -> Store {
        Store {
            pager: Pager::new(map),
            group,
            interval: 1,
            durable: 0,
            durable_pages: 0,
            planned_pages: 0,
            arena: Arena::default(),
            freelist: Freelist::new(),
            open_runs: OpenRuns::default(),
            dirty: DirtyPages::default(),
            early: EarlyWrites::default(),
            seal: None,
            in_flight: Vec::new(),
            to_release: Vec::new(),
            scratch: Default::default(),
            inline_keys: InlineKeys::NARROW,
        }
    }

    /// The page file as the checkpoint `meta` left it. Reads and verifies the freelist and roots.
    pub fn open(map: Box<dyn PageMap>, meta: &Meta) -> Result<Store, PageError> {
        let freelist = check_checkpoint(&*map, meta)?;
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
    pub fn map(&self) -> &dyn PageMap {
        self.pager.map()
    }

    /// The reader of durable pages.
    #[inline]
    pub fn pager(&self) -> &Pager {
        &self.pager
    }

    /// The mutable reader of durable pages.
    #[inline]
    pub fn pager_mut(&mut self) -> &mut Pager {
        &mut self.pager
    }

    /// The mutable map. This also drops the verified copies of pages.
    pub fn map_mut(&mut self) -> &mut dyn PageMap {
        self.pager.map_mut()
    }

    /// Sends every read of a durable page to the map, for tests that count reads there.
    #[cfg(test)]
    pub(crate) fn without_verified_copies(mut self) -> Store {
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
        self.open_runs.forget();
        self.interval = meta.interval + 1;
        self.durable = meta.interval;
        self.durable_pages = meta.page_count;
        self.arena = Arena::default();
        (self.dirty, self.early) = Default::default();
        self.seal = None;
        self.in_flight.clear();
        self.to_release.clear();
        Ok(())
    }

    /// The bytes of one page: its image in the arena, else its durable bytes, verified.
    #[inline]
    pub fn page(&self, page: PageNumber, checksum: Checksum) -> Result<&[u8], PageError> {
        match self.arena.find(page) {
            Place::Memory(image) => Ok(image),
            Place::File(written) => self.pager.page(page, written.unwrap_or(checksum)),
        }
    }

    /// Lends a page to `read`, which must cope with any bytes. Returns `None` if only [`Store::page`] can
    /// read it, or say why not.
    #[inline]
    pub(crate) fn peek(
        &self,
        page: PageNumber,
        checksum: Checksum,
        read: &mut dyn FnMut(&Page),
    ) -> Option<Trust> {
        match self.arena.find(page) {
            Place::Memory(image) => {
                read(image.try_into().ok()?);
                Some(Trust::Verified)
            }
            Place::File(written) => self.pager.peek(page, written.unwrap_or(checksum), read),
        }
    }

    /// Like [`Store::peek`], for a `read` that only prefetches.
    #[inline]
    pub(crate) fn peek_ahead(&self, page: PageNumber, read: &mut dyn FnMut(&Page)) {
        match self.arena.image(page) {
            Some(image) => image.first_chunk().into_iter().for_each(read),
            None => _ = self.pager.peek_mapped(page, read),
        }
    }

    /// The checksum of a page in the file, given the one in its parent.
    pub(crate) fn checksum_in_file(&self, page: PageNumber, checksum: Checksum) -> Checksum {
        match self.arena.find(page) {
            Place::File(Some(written)) => written,
            Place::File(None) | Place::Memory(_) => checksum,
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

    /// Whether the page is dirty and in memory, so that it need not be touched.
    #[inline]
    pub fn is_writable(&self, page: PageNumber) -> bool {
        self.arena.is_writable(page)
    }

    /// Makes a page writable and returns its number. A dirty page keeps its number; any other is
    /// copied, and the original is freed.
    pub fn touch(&mut self, page: PageNumber, checksum: Checksum) -> Result<PageNumber, PageError> {
        if self.is_writable(page) {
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
        if self.is_dirty(page) {
            self.arena.remove(page);
            self.arena.insert(page, image, None);
            self.early.on_loaded(page);
            self.pager.on_freed(page, 1);
            return Ok(page);
        }
        let copy = self.open_runs.take(Stream::Edits, 1, &mut self.freelist);
        self.dirty.branches += u64::from(0 < super::layout::header(&image).level);
        self.insert(copy, image, None);
        self.dirty.tree_pages += 1;
        self.dirty.copies += 1;
        let bytes = self.arena.image_mut(copy);
        let before = super::layout::header(bytes);
        assert!(before.page.get() == page.0, "a page carries its own number");
        assert!(before.birth.get() < self.interval);
        let (kind, level) = (before.kind, before.level);
        renew_header(bytes, copy, self.interval);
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
        let Place::File(written) = self.arena.find(page) else { return Ok(()) };
        let expected = written.unwrap_or(expected);
        match checksum(copy) {
            found if found == expected => Ok(()),
            found => Err(PageError { page, count: 1, expected, cause: Cause::Mismatch(found) }),
        }
    }

    /// The mutable image of a dirty tree page. This invalidates its checksum, if it has one.
    #[inline]
    pub fn image_mut(&mut self, page: PageNumber) -> &mut [u8] {
        if let Some(seal) = &mut self.seal {
            seal.on_change(page);
        }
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
        if !self.arena.is_open(page) {
            return;
        }
        self.arena.checksum_open(page, |image| {
            assert!(super::layout::header(image).level == 0, "only leaves are checksummed early");
            checksum_node(image)
        });
    }

    /// Sets how new pages get their numbers. All replicas must change this at the same entry.
    pub fn set_run_rule(&mut self, rule: Option<RunRule>) {
        self.open_runs.set_rule(rule, &mut self.freelist);
    }

    /// Whether new pages are allocated in runs.
    pub fn allocates_in_runs(&self) -> bool {
        self.open_runs.are_used(&self.freelist)
    }

    /// The pages that `stream` has allocated since this process opened the store.
    #[inline]
    pub fn allocated_pages(&self, stream: Stream) -> u64 {
        self.open_runs.taken(stream)
    }

    /// Allocates a page for an edit, and initialises its header.
    pub fn allocate(&mut self, kind: PageKind, level: u8) -> PageNumber {
        self.allocate_in(Stream::Edits, kind, level)
    }

    /// Allocates a page of `stream`, and initialises its header.
    pub fn allocate_in(&mut self, stream: Stream, kind: PageKind, level: u8) -> PageNumber {
        let page = self.open_runs.take(stream, 1, &mut self.freelist);
        let spare = self.arena.take_spare();
        let mut image = spare.unwrap_or_else(|| zeros(PAGE_SIZE_BYTES));
        // The unused rest of the page is zeroed when it is checksummed.
        image[..PAGE_HEADER_BYTES].fill(0);
        start_page(&mut image, page, self.interval, kind, level);
        self.insert(page, image, None);
        self.dirty.tree_pages += 1;
        self.dirty.branches += u64::from(0 < level);
        page
    }

    fn insert(&mut self, first: PageNumber, image: Box<[u8]>, sum: Option<Checksum>) {
        self.release_images(RELEASED_PER_PAGE);
        self.arena.insert(first, image, sum);
        self.arena.prefetch_spare();
        self.dirty.firsts.push(first);
    }

    /// Frees a page. A dirty page can be reused at once, any other two intervals later.
    pub fn free(&mut self, page: PageNumber) {
        if self.is_dirty(page) {
            let level = self.arena.image(page).map(|image| super::layout::header(image).level);
            self.dirty.tree_pages -= 1;
            self.dirty.branches -= u64::from(level.is_some_and(|level| 0 < level));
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
        match self.arena.image(first) {
            Some(image) => assert!(image.len() == pages as usize * PAGE_SIZE_BYTES),
            None => {
                self.early.written_pages -= u64::from(pages);
                self.pager.on_freed(first, pages);
            }
        }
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
        let first = self.open_runs.take(Stream::Overflow, pages as u32, &mut self.freelist);
        self.insert(first, image.into(), Some(sum));
        self.dirty.run_pages += pages as u64;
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
            self.dirty.run_pages -= run.pages() as u64;
        }
        self.free_pages(run.first(), run.pages());
    }

    /// Whether the interval may end, or pages may be written early: the last checkpoint is durable, and so
    /// are the early writes.
    pub fn may_end_interval(&self) -> bool {
        self.durable + 1 == self.interval && !self.early.is_writing()
    }

    /// Returns about `pages_max` dirty pages to be written early. Unless there are none, call
    /// [`Store::early_writes_durable`] after a sync. Panics unless [`Store::may_end_interval`].
    pub fn write_early(&mut self, pages_max: u64) -> Vec<PageWrite> {
        assert!(self.may_end_interval(), "a meta page may still refer to these pages");
        self.early.begin((&mut self.arena, &mut self.pager), &self.dirty.firsts, pages_max)
    }

    /// Lets the pages of [`Store::write_early`] leave memory, unless they have changed.
    pub fn early_writes_durable(&mut self) {
        self.durable_pages = self.durable_pages.max(self.early.end(&mut self.arena));
        self.pager.on_written();
        self.tidy_some(TIDIED_AT_ONCE_UNITS);
    }

    /// The dirty pages that were written early, and have not changed since.
    pub fn written_pages(&self) -> u64 {
        self.early.written_pages
    }

    /// The dirty pages that could be written early, or are being written.
    #[inline]
    pub fn unwritten_pages(&self) -> u64 {
        self.dirty_pages() - self.dirty.branches - self.early.written_pages
    }

    /// How many pages this interval has copied. It is the same on every replica.
    #[inline]
    pub fn copied_pages(&self) -> u64 {
        self.dirty.copies
    }

    /// Ends the interval, and the next begins at once. [`Store::seal_some`] then builds its plan.
    ///
    /// `trees` are all trees of the group, in the order of [`Meta::roots`]. `applied_index` and
    /// `state` (up to `META_STATE_BYTES_MAX`) are stored in the meta page. Panics unless
    /// [`Store::may_end_interval`].
    pub fn freeze_interval(&mut self, trees: &[Tree], applied_index: u64, state: &[u8]) {
        assert!(self.may_end_interval(), "the last checkpoint is not durable yet");
        assert!(state.len() <= META_STATE_BYTES_MAX);
        // The next allocation depends on the freelist, so its part cannot wait.
        self.open_runs.close_all(&mut self.freelist);
        let entries = self.freelist.end_interval();
        let list =
            PendingList { entries, pages: self.freelist.list_pages.clone(), first: PageRef::NONE };
        let mut freelist_writes = FreelistWrites::new();
        write_bitmaps(&mut self.freelist, self.interval, &mut freelist_writes);
        let mut indexes = [PageRef::NONE; META_INDEXES_MAX];
        for (reference, index) in indexes.iter_mut().zip(&self.freelist.indexes) {
            *reference = index.reference;
        }
        let (first, range_tombstones) = trees.split_first_chunk().expect("a group has all trees");
        let meta = Meta {
            group: self.group,
            interval: self.interval,
            applied_index,
            page_count: self.freelist.page_count,
            trees: *first,
            range_tombstones: range_tombstones.to_vec(),
            state: state.to_vec(),
            // Sealing builds the list.
            pending: PageRef::NONE,
            indexes,
        };
        self.planned_pages = meta.page_count;
        self.interval += 1;
        self.arena.freeze();
        self.early = EarlyWrites::default();
        let frozen = std::mem::take(&mut self.dirty);
        self.seal = Some(Box::new(Seal::new(meta, frozen, freelist_writes, list)));
    }

    /// Continues to seal the last interval, for as long as it takes to checksum `pages_max` pages. The
    /// last call returns the plan, and stores the checksums of unchanged roots in `trees`, which are all
    /// trees of the group as they are now. They may change between the calls.
    pub fn seal_some<'t>(
        &mut self,
        trees: impl IntoIterator<Item = &'t mut Tree>,
        pages_max: u32,
    ) -> Option<CheckpointPlan> {
        // The pages of the last checkpoint may be reused after the next interval.
        let work_max = u64::from(pages_max - self.tidy_some(pages_max)) * CHECKSUM_WORK;
        let released = work_max.min(self.to_release.len() as u64);
        self.release_images(released as usize);
        let seal = self.seal.as_mut().expect("an interval has ended");
        let changes = (&self.dirty.firsts[..], self.freelist.pending.pages());
        if !seal.advance(&mut self.arena, &mut self.pager, changes, work_max - released) {
            return None;
        }
        let seal = self.seal.take().expect("it has just advanced");
        let plan;
        (plan, self.in_flight) = seal.finish(&self.arena, trees.into_iter());
        Some(plan)
    }

    /// Ends and seals the interval in one call.
    pub fn end_interval(
        &mut self,
        trees: &mut [Tree],
        applied_index: u64,
        state: &[u8],
    ) -> CheckpointPlan {
        self.freeze_interval(trees, applied_index, state);
        self.seal_some(trees, u32::MAX).expect("no file has this many pages")
    }

    /// Records that the checkpoint of `interval` is durable, including its meta page, and starts
    /// releasing its images. After a large one, [`Store::tidy_some`] has work left.
    pub fn checkpoint_durable(&mut self, interval: u64) {
        assert!(interval + 1 == self.interval && self.durable + 1 == interval);
        self.durable = interval;
        self.durable_pages = self.planned_pages;
        self.pager.on_written();
        assert!(self.seal.is_none() && self.to_release.is_empty(), "the interval is sealed");
        std::mem::swap(&mut self.to_release, &mut self.in_flight);
        self.arena.keep_spare(self.to_release.len());
        self.tidy_some(TIDIED_AT_ONCE_UNITS);
        self.release_images(RELEASED_AT_ONCE);
    }

    /// Counts more of the written pages as resident, and frees the buffers that the last interval did not
    /// need. Returns its work, which is `units_max` unless nothing is left.
    pub fn tidy_some(&mut self, units_max: u32) -> u32 {
        let admitted = self.pager.admit_written(u64::from(units_max) * ADMITTED_PER_UNIT);
        let units = (admitted / ADMITTED_PER_UNIT).min(units_max.into()) as u32;
        let freed = self.arena.free_surplus((units_max - units) as usize * FREED_PER_UNIT);
        units + (freed / FREED_PER_UNIT) as u32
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
            pages_free: self.freelist.free + self.open_runs.pages(),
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
        self.arena.free_surplus(usize::MAX);
        self.pager.release_copies();
    }

    /// The memory of the freelist.
    pub fn freelist_bytes(&self) -> u64 {
        let Freelist { bitmaps, pending, pending_before, .. } = &self.freelist;
        let pending_bytes = pending.size_bytes() + pending_before.size_bytes();
        (bitmaps.len() * PAGE_SIZE_BYTES + pending_bytes) as u64
    }

    /// Pages of the file, meta pages and free ones included.
    pub fn pages(&self) -> u64 {
        self.freelist.page_count
    }

    /// Pages that are neither free nor pending. Every write checks this against the quota, so it
    /// avoids [`Store::counters`], whose cost grows with the store.
    pub fn pages_in_use(&self) -> u64 {
        self.freelist.pages_in_use() - self.open_runs.pages()
    }

    /// Pages that were freed, and can be reused only after further checkpoints.
    pub fn pages_pending(&self) -> u64 {
        self.freelist.pages_pending()
    }

    /// Whether a page of the file can be allocated now.
    pub(super) fn is_free(&self, page: PageNumber) -> bool {
        self.freelist.is_free(page) || self.open_runs.runs().any(|run| run.contains(&page.0))
    }

    /// The number of dirty pages, excluding the freelist's. This is cheap enough to check against
    /// the interval's limit.
    pub fn dirty_pages(&self) -> u64 {
        self.dirty.tree_pages + self.dirty.run_pages
    }

    /// The number of dirty tree pages.
    pub(crate) fn dirty_tree_page_count(&self) -> u64 {
        self.dirty.tree_pages
    }

    /// Visits every page that is not a meta page and belongs to no tree or run.
    pub(crate) fn for_each_other_page(&self, visit: &mut dyn FnMut(PageNumber, u64)) {
        self.freelist.for_each_page(visit);
        self.open_runs.runs().for_each(|run| visit(PageNumber(run.start), run.end - run.start));
    }

    /// Finds the next free run at or after `from` that neither meta page refers to. Returns `None`
    /// at the end, or while a checkpoint is being written. Punch any hole before
    /// writing the next plan, because the pages may be allocated at any time.
    pub fn free_run_from(&self, from: PageNumber) -> Option<(PageNumber, u64)> {
        self.may_end_interval().then(|| self.freelist.free_run(from, 1))?
    }

    /// Gives up the memory of pages that [`Store::free_run_from`] has just returned.
    pub fn release_free_pages(&self, first: PageNumber, pages: u64) {
        self.pager.release(first, pages);
    }
}

/// Verifies the pages that [`Store::open`] reads.
pub fn verify_checkpoint(map: &dyn PageMap, meta: &Meta) -> Result<(), PageError> {
    check_checkpoint(map, meta).map(drop)
}

/// Reads the freelist of a checkpoint, and its roots.
fn check_checkpoint(map: &dyn PageMap, meta: &Meta) -> Result<Freelist, PageError> {
    let freelist = read_freelist(map, meta)?;
    for tree in meta.roots() {
        if 0 < tree.height {
            map.pages(tree.root, 1, tree.checksum)?;
        }
    }
    Ok(freelist)
}

/// Images released as soon as their checkpoint is durable.
const RELEASED_AT_ONCE: usize = 4096;

/// The work of [`Store::tidy_some`] that is done as soon as pages are durable.
const TIDIED_AT_ONCE_UNITS: u32 = 512;

/// The pages that one work unit counts as resident, and the buffers that it frees.
const ADMITTED_PER_UNIT: u64 = 16;
const FREED_PER_UNIT: usize = 4;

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
        let mut store = Store::create(Box::new(ChangingPages(HeapPages::new())), 1);
        let mut trees = [Tree::EMPTY; crate::page::limits::TREES];
        trees[0].insert(&mut store, b"key", b"value", Default::default()).unwrap();
        let plan = store.end_interval(&mut trees, 1, &[]);
        store.map_mut().downcast_mut::<ChangingPages>().0.write_plan(&plan);
        store.checkpoint_durable(plan.interval);
        let Tree { root, checksum, .. } = trees[0];
        store.map_mut().downcast_mut::<ChangingPages>().0.page_mut(root)[PAGE_SIZE_BYTES - 1] ^= 1;
        assert_eq!(store.touch(root, checksum).unwrap_err().page, root);
        store.map_mut().downcast_mut::<ChangingPages>().0.page_mut(root)[PAGE_SIZE_BYTES - 1] ^= 1;
        store.touch(root, checksum).unwrap();
    }
}
