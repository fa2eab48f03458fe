//! Reads durable pages from the memory map of the page file, and knows which of them are in memory
//! (*resident*).
//!
//! Touching a mapped page that is not resident blocks the thread until the disk has read it. A
//! reader avoids that with [`Pager::without_blocking`]. It then gets [`Cause::NotResident`] instead,
//! a *fetch* of the page is queued, and the reader tries again when the fetch is complete. The owner
//! of the store carries out the fetches, and calls [`Pager::evict`] between reads.
//!
//! Invariants:
//! - Residency affects only when a read succeeds, never what it returns.
//! - While the pager is *complete*, every durable page in use is resident, unless the kernel has
//!   dropped it unnoticed.
//! - A pinned or held page is not evicted.
//!
//! Source: `docs/design/memory.md`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use super::fetches::{Fetch, Fetches, Priority};
use super::heap::HeapPages;
use super::holds::{Hold, Holds};
use super::layout::{PageKind, header};
use super::limits::PAGES_MAX;
use super::map::{Cause, Checksum, PAGE_SIZE_BYTES, Page, PageError, PageMap, PageNumber};
use super::residency::Residency;
use super::verified::VerifiedPages;

/// The most queue entries that one call examines.
const EXAMINED_PER_CALL_MAX: usize = 16 << 10;
/// Pages that are probed with one call of the map.
const PROBED_AT_ONCE: usize = 256;

/// The pages of a *long fetch*: 256 KiB, which a cloud volume counts as one request.
pub const LONG_FETCH_PAGES: u32 = 64;

/// What a read does about a page that is not resident.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnMiss {
    /// It waits for the disk. This suits tools, and a change that cannot be interrupted.
    #[default]
    Block,
    /// It queues a fetch and fails.
    Fetch(Priority),
    /// As `Fetch`, for the entry that is next to be applied. Every page that the read uses or misses
    /// stays resident until [`Pager::unpin_all`], so that repeated attempts must succeed.
    FetchAndPin,
}

/// Whether the bytes of a page are known to be right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trust {
    Unverified,
    Verified,
}

/// Counts of events since they were last taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PagerCounters {
    /// Reads of a durable page or run that found it in memory.
    pub hits: u64,
    /// Reads that did not, and queued a fetch or joined one.
    pub misses: u64,
    /// Reads that waited for the disk.
    pub stalls: u64,
    /// Evicted pages.
    pub evictions: u64,
    /// Resident pages that a probe has found missing, because the kernel has dropped them.
    pub drops: u64,
}

/// The durable pages of one store.
#[derive(Debug)]
pub struct Pager {
    map: Box<dyn PageMap>,
    verified: VerifiedPages,
    residency: RefCell<Residency>,
    fetches: RefCell<Fetches>,
    on_miss: Cell<OnMiss>,
    read_ahead: Cell<Priority>,
    is_scanning: Cell<bool>,
    pinned: RefCell<BTreeSet<PageNumber>>,
    holds: RefCell<Holds>,
    /// Runs whose last fetch failed. Reading them through the map would wait for the same failure.
    unreadable: BTreeSet<Fetch>,
    /// The runs of the checkpoint that is being written, and whether each is hot.
    planned: Vec<(Fetch, bool)>,
    /// Those that are durable, and not counted as resident yet. A read finds that out by itself.
    written: VecDeque<(Fetch, bool)>,
    capacity: u64,
    /// A miss before this page fetches the pages around it too.
    long_fetches_end: u64,
    /// Counts the events after which a page in use may not be resident.
    losses: Cell<u64>,
    /// The value of `losses` when all pages in use were last known to be resident.
    complete_at: u64,
    hits: Cell<u64>,
    counters: Cell<PagerCounters>,
}

impl Pager {
    /// The pager of an empty store, which is complete. Its capacity is unlimited.
    pub(super) fn new(map: Box<dyn PageMap>) -> Pager {
        Pager {
            map,
            verified: VerifiedPages::new(),
            residency: RefCell::default(),
            fetches: RefCell::default(),
            on_miss: Cell::default(),
            read_ahead: Cell::new(Priority::ReadAhead),
            is_scanning: Cell::new(false),
            pinned: RefCell::default(),
            holds: RefCell::default(),
            unreadable: BTreeSet::new(),
            planned: Vec::new(),
            written: VecDeque::new(),
            capacity: u64::MAX,
            long_fetches_end: 0,
            losses: Cell::new(0),
            complete_at: 0,
            hits: Cell::new(0),
            counters: Cell::default(),
        }
    }

    pub(super) fn map(&self) -> &dyn PageMap {
        &*self.map
    }

    pub(super) fn map_mut(&mut self) -> &mut dyn PageMap {
        self.verified.clear();
        &mut *self.map
    }

    /// Shares the pager while `read` runs, so that a temporary store can own it as its map.
    pub(crate) fn lend<T>(&mut self, read: impl FnOnce(&Rc<Pager>) -> T) -> T {
        let placeholder = Pager::new(Box::new(HeapPages::new()));
        let shared = Rc::new(std::mem::replace(self, placeholder));
        let result = read(&shared);
        *self = Rc::into_inner(shared).expect("the temporary store has been dropped");
        result
    }

    #[cfg(test)]
    pub(super) fn disable_verified_copies(&mut self) {
        self.verified.is_disabled = true;
    }

    // ---- reads ----

    /// Runs `read`, in which a page that is not resident gives [`Cause::NotResident`].
    #[inline]
    pub fn without_blocking<T>(&self, read: impl FnOnce() -> T) -> T {
        self.with(OnMiss::Fetch(Priority::Request), read)
    }

    /// Runs `read` with the given treatment of pages that are not resident.
    #[inline]
    pub fn with<T>(&self, on_miss: OnMiss, read: impl FnOnce() -> T) -> T {
        let before = self.replace_on_miss(on_miss);
        let result = read();
        self.on_miss.set(before);
        result
    }

    /// Sets the treatment of pages that are not resident, for a caller that cannot use
    /// [`Pager::with`]. Returns the previous one, which the caller restores.
    #[inline]
    pub fn replace_on_miss(&self, on_miss: OnMiss) -> OnMiss {
        self.on_miss.replace(on_miss)
    }

    /// Sets the priority of the pages that readers request in advance. Returns the previous one, which the
    /// caller restores.
    pub fn replace_read_ahead(&self, priority: Priority) -> Priority {
        self.read_ahead.replace(priority)
    }

    /// Runs `read`, whose reads count as no use of a leaf or an overflow run. A scan comes back to
    /// its pages whenever it resumes, which must not make them hot.
    pub fn scanning<T>(&self, read: impl FnOnce() -> T) -> T {
        let before = self.is_scanning.replace(true);
        let result = read();
        self.is_scanning.set(before);
        result
    }

    /// Runs `read` only to request the page that it misses. Its hits and misses are not counted.
    pub fn looking_ahead<T>(&self, read: impl FnOnce() -> T) -> T {
        let (hits, counters) = (self.hits.get(), self.counters.get());
        let result = self.with(OnMiss::Fetch(self.read_ahead.get()), || self.scanning(read));
        self.hits.set(hits);
        self.counters.set(counters);
        result
    }

    /// Whether a reader gains from reading ahead: pages may be missing, and it does not block.
    #[inline]
    pub fn may_miss(&self) -> bool {
        !self.is_complete() && self.on_miss.get() != OnMiss::Block
    }

    /// One page, from its verified copy or from the map.
    #[inline]
    pub(super) fn page(&self, page: PageNumber, expected: Checksum) -> Result<&[u8], PageError> {
        if let Some(copy) = self.verified.get(page, expected) {
            self.hits.update(|hits| hits + 1);
            return Ok(copy);
        }
        self.mapped_page(page, expected)
    }

    #[inline(never)]
    fn mapped_page(&self, page: PageNumber, expected: Checksum) -> Result<&[u8], PageError> {
        self.require(Fetch { first: page, count: 1 }, expected)?;
        if self.is_scanning.get() {
            let bytes = self.map.pages(page, 1, expected)?;
            if header(bytes).kind != PageKind::Branch as u8 {
                return Ok(bytes);
            }
            self.residency.borrow_mut().try_use(page);
        }
        self.verified.read_mapped(&*self.map, page, expected)
    }

    /// Lends a page to `read`, and verifies nothing. Returns `None` if the page is not in memory
    /// or cannot be read.
    #[inline]
    pub(super) fn peek(
        &self,
        page: PageNumber,
        expected: Checksum,
        read: &mut dyn FnMut(&Page),
    ) -> Option<Trust> {
        let trust = match self.verified.get(page, expected) {
            Some(copy) => {
                read(copy.try_into().expect("a copy is one page"));
                Trust::Verified
            }
            None => self.peek_mapped(page, read).then_some(Trust::Unverified)?,
        };
        if trust == Trust::Unverified && !self.is_scanning.get() {
            self.residency.borrow_mut().try_use(page);
        }
        self.hits.update(|hits| hits + 1);
        Some(trust)
    }

    /// Like [`Pager::peek`], but only from the map, and it counts as no use.
    #[inline]
    pub(super) fn peek_mapped(&self, page: PageNumber, read: &mut dyn FnMut(&Page)) -> bool {
        let is_confirmed = self.residency.borrow().is_confirmed(page);
        (is_confirmed || self.confirm(Fetch { first: page, count: 1 })) && self.map.peek(page, read)
    }

    /// A run of several pages.
    pub(super) fn run(
        &self,
        first: PageNumber,
        count: u32,
        expected: Checksum,
    ) -> Result<&[u8], PageError> {
        self.require(Fetch { first, count }, expected)?;
        self.map.pages(first, count, expected)
    }

    /// The content of a run if memory has it intact. This queues no fetch and counts as no use.
    pub fn resident(&self, run: Fetch, expected: Checksum) -> Option<&[u8]> {
        let copy = self.verified.get(run.first, expected).filter(|_| run.count == 1);
        let is_cached = || is_valid(run) && self.probe(run);
        copy.or_else(|| is_cached().then(|| self.map.pages(run.first, run.count, expected).ok())?)
    }

    /// Succeeds if the run may be read from the map.
    #[inline(always)]
    fn require(&self, run: Fetch, expected: Checksum) -> Result<(), PageError> {
        if self.on_miss.get() == OnMiss::FetchAndPin {
            self.pin(run);
        }
        let mut residency = self.residency.borrow_mut();
        let is_scanning = self.is_scanning.get();
        let is_confirmed = match run.count {
            1 if !is_scanning => true,
            _ => is_valid(run) && run.pages().all(|page| residency.is_confirmed(PageNumber(page))),
        };
        if is_confirmed
            && (is_scanning || run.pages().all(|page| residency.try_use(PageNumber(page))))
        {
            self.hits.update(|hits| hits + 1);
            return Ok(());
        }
        drop(residency);
        let error = |cause| PageError { page: run.first, count: run.count, expected, cause };
        self.require_unconfirmed(run).map_err(error)
    }

    #[inline(never)]
    fn require_unconfirmed(&self, run: Fetch) -> Result<(), Cause> {
        if !is_valid(run) || self.unreadable.contains(&run) {
            return Err(Cause::Unreadable);
        }
        let priority = match self.on_miss.get() {
            OnMiss::Block => None,
            OnMiss::Fetch(priority) => Some(priority),
            OnMiss::FetchAndPin => Some(Priority::Apply),
        };
        let is_awaited = priority.is_some() && self.fetches.borrow().has(run);
        if !is_awaited && self.probe(run) {
            self.hits.update(|hits| hits + 1);
        } else if let Some(priority) = priority {
            self.count(|counters| counters.misses += 1);
            let fetch = self.long_fetch_of(run).filter(|_| !is_awaited).unwrap_or(run);
            self.fetches.borrow_mut().request(fetch, priority);
            return Err(Cause::NotResident);
        } else {
            self.count(|counters| counters.stalls += 1);
        }
        let mut residency = self.residency.borrow_mut();
        for page in run.pages().map(PageNumber) {
            residency.admit(page, true);
            if !self.is_scanning.get() {
                residency.try_use(page);
            }
        }
        Ok(())
    }

    /// The long fetch that holds all of `run`, if misses get those, and that one has not failed.
    fn long_fetch_of(&self, run: Fetch) -> Option<Fetch> {
        let end = (run.first.0 + 1).next_multiple_of(LONG_FETCH_PAGES.into());
        let first = (end - u64::from(LONG_FETCH_PAGES)).max(2);
        let fetch = Fetch { first: PageNumber(first), count: (end - first) as u32 };
        let holds_run = first <= run.first.0 && run.pages().end <= end;
        (holds_run && end <= self.long_fetches_end && !self.unreadable.contains(&fetch))
            .then_some(fetch)
    }

    /// Asks the map whether all pages of a run are in memory.
    fn probe(&self, run: Fetch) -> bool {
        let mut is_cached = true;
        self.probe_each(run, |_, is_page_cached| is_cached &= is_page_cached);
        is_cached
    }

    /// Asks the map about each page of a run, and records what the kernel has added or dropped.
    pub(super) fn probe_each(&self, run: Fetch, mut visit: impl FnMut(PageNumber, bool)) {
        let mut residency = self.residency.borrow_mut();
        let mut cached = [0; PROBED_AT_ONCE];
        for first in run.pages().step_by(PROBED_AT_ONCE) {
            let cached = &mut cached[..PROBED_AT_ONCE.min((run.pages().end - first) as usize)];
            self.map.probe(PageNumber(first), cached);
            for (page, cached) in (first..).map(PageNumber).zip(cached) {
                if *cached != 0 {
                    residency.admit(page, false);
                } else if residency.is_resident(page) {
                    residency.forget(page);
                    self.count(|counters| counters.drops += 1);
                    self.on_loss();
                }
                visit(page, *cached != 0);
            }
        }
    }

    /// Queues a fetch of a run that a reader will need soon, unless the run is resident.
    pub(super) fn read_ahead(&self, first: PageNumber, count: u32) {
        let run = Fetch { first, count };
        if is_valid(run) && !self.confirm(run) {
            self.request(run, self.read_ahead.get());
        }
    }

    /// Whether a run is resident. Unconfirmed pages are probed now instead of at their use: if the kernel
    /// has dropped many, a scan would otherwise wait for each in turn.
    fn confirm(&self, run: Fetch) -> bool {
        let all = |holds: fn(&Residency, PageNumber) -> bool| {
            run.pages().all(|page| holds(&self.residency.borrow(), PageNumber(page)))
        };
        if all(Residency::is_confirmed) {
            return true;
        }
        let is_cached = all(Residency::is_resident) && self.probe(run);
        if is_cached {
            run.pages().for_each(|page| self.residency.borrow_mut().admit(PageNumber(page), true));
        }
        is_cached
    }

    pub(super) fn is_resident(&self, page: PageNumber) -> bool {
        self.residency.borrow().is_resident(page)
    }

    /// Whether a page is neither resident nor requested.
    pub(super) fn needs_fetch(&self, page: PageNumber) -> bool {
        let run = Fetch { first: page, count: 1 };
        !(is_valid(run) && self.confirm(run) || self.fetches.borrow().has(run))
    }

    /// Keeps a run from being evicted, once it is resident, until `hold` is dropped.
    pub fn hold(&self, run: Fetch, hold: &mut Hold) {
        if is_valid(run) {
            self.holds.borrow_mut().add(run, hold);
        }
    }

    pub(super) fn request(&self, run: Fetch, priority: Priority) {
        self.fetches.borrow_mut().request(run, priority);
    }

    #[cold]
    fn pin(&self, run: Fetch) {
        if is_valid(run) {
            self.pinned.borrow_mut().extend(run.pages().map(PageNumber));
        }
    }

    /// Lets the pages that [`OnMiss::FetchAndPin`] has pinned be evicted again.
    #[inline]
    pub fn unpin_all(&self) {
        let mut pinned = self.pinned.borrow_mut();
        if !pinned.is_empty() {
            pinned.clear();
        }
    }

    // ---- fetches ----

    /// Whether a fetch is waiting to be started.
    #[inline]
    pub fn has_queued_fetches(&self) -> bool {
        self.fetches.borrow().has_queued()
    }

    pub(super) fn has_background_fetches(&self) -> bool {
        self.fetches.borrow().has_background()
    }

    /// The next fetch to carry out, unless enough are in flight. Report its end to
    /// [`Pager::on_fetched`].
    pub fn start_fetch(&mut self, now_us: u64) -> Option<(Fetch, Priority)> {
        self.fetches.get_mut().start_next(now_us)
    }

    /// Records the end of a fetch, and returns when it began. Its readers may try again.
    pub fn on_fetched(&mut self, run: Fetch, is_read: bool) -> u64 {
        let started = self.fetches.get_mut().finish(run);
        if started.is_obsolete {
            // Its readers will queue another.
        } else if is_read {
            // No probe checks this: a file system with a cache of its own would never pass one.
            run.pages().for_each(|page| self.residency.get_mut().admit(PageNumber(page), true));
        } else {
            self.unreadable.insert(run);
            self.on_loss();
        }
        started.at_us
    }

    /// Lets misses before the page `end` make long fetches. 0 turns that off.
    pub(super) fn fetch_long_before(&mut self, end: u64) {
        self.long_fetches_end = end;
    }

    /// When the oldest fetch in flight began.
    pub fn oldest_fetch_us(&self) -> Option<u64> {
        self.fetches.borrow().oldest_start_us()
    }

    /// Lets runs whose fetch failed be fetched again. Call this regularly, and after a repair.
    pub fn forget_failures(&mut self) {
        self.unreadable.clear();
    }

    // ---- the store's changes ----

    #[inline]
    pub(super) fn on_freed(&mut self, first: PageNumber, count: u32) {
        let residency = self.residency.get_mut();
        Fetch { first, count }.pages().for_each(|page| residency.on_freed(PageNumber(page)));
    }

    /// Records a run that the next checkpoint will write.
    pub(super) fn on_planned(&mut self, first: PageNumber, count: u32, is_hot: bool) {
        let (run, residency) = (Fetch { first, count }, self.residency.get_mut());
        run.pages().for_each(|page| residency.on_reused(PageNumber(page)));
        self.planned.push((run, is_hot));
    }

    /// The planned runs are durable. They went through the kernel's cache, so they are resident,
    /// which [`Pager::admit_written`] records.
    pub(super) fn on_written(&mut self) {
        // Many of the copies are of pages that were replaced.
        self.verified.clear();
        self.unreadable.clear();
        let planned = std::mem::take(&mut self.planned);
        match self.written.is_empty() {
            true => self.written = planned.into(),
            false => self.written.extend(planned),
        }
    }

    /// Records about `pages_max` written pages as resident, and returns their number.
    pub(super) fn admit_written(&mut self, pages_max: u64) -> u64 {
        let (residency, mut pages) = (self.residency.get_mut(), 0);
        while pages < pages_max
            && let Some((run, is_hot)) = self.written.pop_front()
        {
            run.pages().for_each(|page| residency.on_written(PageNumber(page), is_hot));
            pages += u64::from(run.count);
        }
        if self.written.is_empty() {
            self.written = VecDeque::new();
        }
        pages
    }

    /// Records that a repair has rewritten a run, through the kernel's cache.
    pub fn on_repaired(&self, run: Fetch) {
        self.probe(run);
    }

    /// Gives up the memory of free pages.
    pub(super) fn release(&self, first: PageNumber, count: u64) {
        let mut residency = self.residency.borrow_mut();
        (first.0..first.0 + count).for_each(|page| residency.forget(PageNumber(page)));
        self.map.release(first, count);
    }

    /// Prepares for another checkpoint, which may be in another file.
    pub fn refresh(&mut self) {
        self.map.refresh();
        self.verified.clear();
        self.unreadable.clear();
        self.planned.clear();
        self.written.clear();
        self.unpin_all();
        self.fetches.get_mut().make_obsolete();
        self.long_fetches_end = 0;
        self.distrust();
    }

    // ---- memory ----

    /// Probes every page before its next use. Call this if the kernel has dropped resident pages.
    pub fn distrust(&mut self) {
        self.residency.get_mut().distrust();
        self.on_loss();
    }

    /// Probes every page before its next use, as a precaution. A complete pager stays complete unless a probe
    /// fails.
    pub fn recheck(&mut self) {
        self.residency.get_mut().unconfirm_all();
    }

    fn on_loss(&self) {
        self.losses.update(|losses| losses + 1);
    }

    pub(super) fn losses(&self) -> u64 {
        self.losses.get()
    }

    /// Records that all pages in use were resident when [`Pager::losses`] had this value.
    pub(super) fn set_complete_at(&mut self, losses: u64) {
        self.complete_at = losses;
    }

    /// Whether all durable pages in use are resident, so that a change needs no check beforehand.
    #[inline]
    pub fn is_complete(&self) -> bool {
        self.complete_at == self.losses.get()
    }

    /// The number of pages that may be resident.
    pub fn capacity(&self) -> u64 {
        self.capacity
    }

    /// Sets the number of pages that may be resident.
    pub fn set_capacity(&mut self, pages: u64) {
        self.capacity = pages;
    }

    /// Evicts up to `pages_max` pages if there are too many, and returns their number. Each may cost two
    /// system calls.
    #[inline]
    pub fn evict(&mut self, pages_max: u32) -> u32 {
        self.verified.evict();
        if self.is_over_capacity() { self.evict_some(pages_max as usize) } else { 0 }
    }

    /// Whether too many pages are resident.
    #[inline]
    pub fn is_over_capacity(&mut self) -> bool {
        self.capacity < self.residency.get_mut().resident_count()
    }

    #[inline(never)]
    fn evict_some(&mut self, pages_max: usize) -> u32 {
        // A complete pager stays so for as long as there are freed pages to evict instead.
        let mut has_freed = self.is_complete();
        let (residency, pinned) = (self.residency.get_mut(), self.pinned.get_mut());
        // A page with a copy is in frequent use, but those uses are not counted.
        let holds = self.holds.get_mut();
        let is_kept = |page| self.verified.has(page) || pinned.contains(&page) || holds.has(page);
        let (mut victims, mut is_any_in_use) = (Vec::new(), false);
        for _ in 0..EXAMINED_PER_CALL_MAX.min(8 * residency.resident_count() as usize + 64) {
            if residency.resident_count() <= self.capacity || pages_max <= victims.len() {
                break;
            }
            if has_freed {
                let freed = residency.evict_freed();
                has_freed = freed.is_some();
                victims.extend(freed.map(|page| page.0));
            } else if let Some(victim) = residency.evict_next(self.capacity, is_kept) {
                victims.push(victim.page.0);
                is_any_in_use |= victim.is_in_use;
            }
        }
        victims.sort_unstable();
        for run in victims.chunk_by(|page, next| page + 1 == *next) {
            self.map.release(PageNumber(run[0]), run.len() as u64);
        }
        if is_any_in_use {
            self.on_loss();
        }
        self.count(|counters| counters.evictions += victims.len() as u64);
        victims.len() as u32
    }

    /// Frees the verified copies.
    pub(super) fn release_copies(&mut self) {
        self.verified.release();
    }

    /// Bytes of resident pages.
    pub fn resident_bytes(&self) -> u64 {
        self.residency.borrow().resident_count() * PAGE_SIZE_BYTES as u64
    }

    /// Bytes of verified copies, and of the table of resident pages.
    pub fn overhead_bytes(&self) -> u64 {
        self.verified.size_bytes() + self.residency.borrow().size_bytes()
    }

    fn count(&self, change: impl FnOnce(&mut PagerCounters)) {
        let mut counters = self.counters.get();
        change(&mut counters);
        self.counters.set(counters);
    }

    /// Returns the counters and resets them.
    pub fn take_counters(&mut self) -> PagerCounters {
        PagerCounters { hits: self.hits.take(), ..self.counters.take() }
    }
}

/// Lets a temporary store read through this pager, bypassing the verified copies.
impl PageMap for Rc<Pager> {
    fn pages(&self, first: PageNumber, count: u32, expected: Checksum) -> Result<&[u8], PageError> {
        self.run(first, count, expected)
    }
}

/// Whether a page file can hold the run. A malformed branch may name any pages.
#[inline]
fn is_valid(run: Fetch) -> bool {
    run.first.0 < PAGES_MAX && run.pages().end <= PAGES_MAX
}
