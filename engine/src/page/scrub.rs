//! The pages that a *scrub*, the background pass that verifies a store, has read from the disk.
//!
//! A scrub uses neither the memory map nor the pager. It *walks* the store over [`DiskCopies`], which
//! notes the pages that the walk lacks. The store's owner reads those, and the next walk gets further.
//!
//! Invariants:
//! - A page is reported as corrupt only by a walk that reached it, so the store still refers to it
//!   with that checksum.
//! - A failed read counts only if the page cannot have been reused since the read was requested.
//! - Copies that the walks no longer reach are dropped, which bounds the memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use zerocopy::FromBytes;

use super::fetches::Fetch;
use super::layout::{PAGE_HEADER_BYTES, PageRef, RunRef};
use super::limits::{BITMAP_PAGES, INDEX_BITMAPS};
use super::map::{Cause, Checksum, PAGE_SIZE_BYTES, PageError, PageNumber, checksum};
use super::meta::Meta;

/// Adjacent pages are read together up to this many: 256 KiB. A longer run is read alone.
const READ_PAGES_MAX: u32 = 64;
/// The most copies that are kept although a walk did not reach them.
const KEPT_MAX: usize = 256;

/// A page or run, as its parent refers to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub run: Fetch,
    pub expected: Checksum,
    /// Whether a walk needs the content, and not only the result of its verification.
    pub is_kept: bool,
}

impl Target {
    pub fn page(first: PageNumber, expected: Checksum) -> Target {
        Target { run: Fetch { first, count: 1 }, expected, is_kept: true }
    }

    pub fn run(run: &RunRef, is_kept: bool) -> Target {
        let fetch = Fetch { first: run.first(), count: run.pages() };
        Target { run: fetch, expected: run.checksum(), is_kept }
    }
}

/// What a walk finds for a target.
#[derive(Clone, Debug)]
pub(crate) enum Found {
    /// It is verified. The content is empty unless it is kept.
    Intact(Arc<[u8]>),
    /// It has yet to be read or repaired.
    Pending,
    /// It is corrupt, and the scrub goes on without it.
    Skipped,
}

#[derive(Clone, Debug)]
enum State {
    Wanted,
    /// It was part of a larger read that failed.
    WantedAlone,
    Intact(Arc<[u8]>),
    Corrupt(Cause),
    Skipped,
}

#[derive(Clone, Debug)]
struct DiskCopy {
    target: Target,
    state: State,
    /// The store's interval when the read was requested.
    interval: u64,
    is_reached: bool,
}

/// The results of a scrub's reads, by first page.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskCopies {
    copies: BTreeMap<PageNumber, DiskCopy>,
    /// The store's interval during the current walk.
    interval: u64,
    /// The pages that the current walk may ask for, and has asked for.
    wanted_max: u64,
    wanted: u64,
    verified: u64,
}

impl DiskCopies {
    /// The pages that were read and found intact.
    pub fn verified_pages(&self) -> u64 {
        self.verified
    }

    /// Begins a walk that asks for about `pages_max` pages. It may exceed that by one run.
    pub fn begin_walk(&mut self, interval: u64, pages_max: u32) {
        assert!(0 < pages_max);
        (self.interval, self.wanted_max, self.wanted) = (interval, pages_max.into(), 0);
        self.copies.values_mut().for_each(|copy| copy.is_reached = false);
    }

    /// Whether the walk may ask for no further page.
    pub fn is_full(&self) -> bool {
        self.wanted_max <= self.wanted
    }

    /// Looks up a durable page or run, and asks for it if it has not been read.
    pub fn find(&mut self, target: Target) -> Found {
        let (interval, is_full) = (self.interval, self.is_full());
        let known = self.copies.get_mut(&target.run.first).filter(|copy| copy.target == target);
        let mut wanted = State::Wanted;
        if let Some(copy) = known {
            let found = match &copy.state {
                State::Intact(bytes) => Some(Found::Intact(bytes.clone())),
                State::Skipped => Some(Found::Skipped),
                // A page that is freed in interval k may be punched or reused from interval k + 2.
                State::Corrupt(_) => (interval < copy.interval + 2).then_some(Found::Pending),
                State::Wanted | State::WantedAlone if copy.is_reached => Some(Found::Pending),
                State::Wanted | State::WantedAlone => {
                    wanted = copy.state.clone();
                    None
                }
            };
            if let Some(found) = found {
                copy.is_reached = true;
                return found;
            }
        }
        if !is_full {
            self.wanted += u64::from(target.run.count);
            let copy = DiskCopy { target, state: wanted, interval, is_reached: true };
            self.copies.insert(target.run.first, copy);
        }
        Found::Pending
    }

    /// Whether the scrub goes on without the target. This asks for nothing.
    pub fn is_skipped(&mut self, target: Target) -> bool {
        let copy = self.copies.get_mut(&target.run.first);
        let copy = copy.filter(|it| it.target == target && matches!(it.state, State::Skipped));
        copy.map(|copy| copy.is_reached = true).is_some()
    }

    /// Keeps the intact copies that this walk will not reach, because it cannot find its start yet.
    pub fn keep_intact(&mut self) {
        let intact = self.copies.values_mut().filter(|copy| matches!(copy.state, State::Intact(_)));
        intact.take(KEPT_MAX).for_each(|copy| copy.is_reached = true);
    }

    /// Ends a walk, and returns the corrupt pages that it reached.
    pub fn end_walk(&mut self) -> Vec<PageError> {
        self.copies.retain(|_, copy| copy.is_reached);
        let error = |copy: &DiskCopy| {
            let State::Corrupt(cause) = copy.state else { return None };
            let Target { run, expected, .. } = copy.target;
            Some(PageError { page: run.first, count: run.count, expected, cause })
        };
        self.copies.values().filter_map(error).collect()
    }

    /// The reads that the last walk has asked for, in ascending order.
    pub fn reads(&self) -> Vec<Fetch> {
        let mut reads: Vec<Fetch> = Vec::new();
        let mut may_join = false;
        for DiskCopy { target: Target { run, .. }, state, .. } in self.copies.values() {
            let is_joinable = match state {
                State::Wanted => true,
                State::WantedAlone => false,
                State::Intact(_) | State::Corrupt(_) | State::Skipped => continue,
            };
            match reads.last_mut().filter(|_| may_join && is_joinable) {
                Some(last)
                    if last.pages().end == run.first.0
                        && last.count + run.count <= READ_PAGES_MAX =>
                {
                    last.count += run.count;
                }
                _ => reads.push(*run),
            }
            may_join = is_joinable;
        }
        reads
    }

    /// Verifies the result of one of [`DiskCopies::reads`]. `None` is a read error.
    pub fn on_read(&mut self, read: Fetch, bytes: Option<&[u8]>) {
        for (first, copy) in self.copies.range_mut(read.first..PageNumber(read.pages().end)) {
            let Target { run, expected, is_kept } = copy.target;
            if !matches!(copy.state, State::Wanted | State::WantedAlone) {
                continue;
            }
            let start = (first.0 - read.first.0) as usize * PAGE_SIZE_BYTES;
            let end = start + run.count as usize * PAGE_SIZE_BYTES;
            copy.state = match bytes.and_then(|bytes| bytes.get(start..end)) {
                None if run == read => State::Corrupt(Cause::Unreadable),
                None => State::WantedAlone,
                Some(bytes) => match checksum(bytes) {
                    found if found != expected => State::Corrupt(Cause::Mismatch(found)),
                    _ => {
                        self.verified += u64::from(run.count);
                        State::Intact(if is_kept { bytes.into() } else { Arc::default() })
                    }
                },
            };
        }
    }

    /// Lets the walks go on without a corrupt page.
    pub fn skip(&mut self, page: PageNumber) {
        if let Some(copy) = self.copies.get_mut(&page) {
            copy.state = State::Skipped;
        }
    }

    /// Has the pages that were found corrupt read again.
    pub fn forget_failures(&mut self) {
        self.copies.retain(|_, copy| !matches!(copy.state, State::Corrupt(_)));
    }
}

/// A walk over the pages that hold the freelist of the newest durable checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FreelistWalk {
    /// The number of bitmaps that are done.
    bitmaps: usize,
    /// A checkpoint's interval, and the next page of its list of freed pages.
    pending: Option<(u64, PageRef)>,
}

impl FreelistWalk {
    /// Goes as far as `copies` allow. Returns true at the end.
    pub fn advance(&mut self, meta: &Meta, copies: &mut DiskCopies) -> bool {
        self.advance_bitmaps(meta, copies) && self.advance_pending(meta, copies)
    }

    fn advance_bitmaps(&mut self, meta: &Meta, copies: &mut DiskCopies) -> bool {
        let count = meta.page_count.div_ceil(BITMAP_PAGES) as usize;
        while self.bitmaps < count {
            let index = self.bitmaps / INDEX_BITMAPS;
            let end = count.min((index + 1) * INDEX_BITMAPS);
            match find_reference(copies, meta.indexes[index]) {
                Found::Pending => return false,
                Found::Skipped => self.bitmaps = end,
                Found::Intact(page) => {
                    for bitmap in self.bitmaps..end {
                        let reference = reference_at(&page, bitmap % INDEX_BITMAPS);
                        let is_done = !matches!(find_reference(copies, reference), Found::Pending);
                        self.bitmaps += usize::from(is_done && bitmap == self.bitmaps);
                    }
                }
            }
            if self.bitmaps < end {
                return false;
            }
        }
        true
    }

    fn advance_pending(&mut self, meta: &Meta, copies: &mut DiskCopies) -> bool {
        let (interval, next) = self.pending.get_or_insert((meta.interval, meta.pending));
        // Each checkpoint writes a new list.
        if *interval != meta.interval {
            return true;
        }
        loop {
            match find_reference(copies, *next) {
                Found::Pending => return false,
                Found::Skipped => return true,
                Found::Intact(page) => *next = reference_at(&page, 0),
            }
        }
    }
}

/// Looks up a page of the freelist. A reference to no page counts as skipped.
fn find_reference(copies: &mut DiskCopies, reference: PageRef) -> Found {
    match reference.is_none() {
        true => Found::Skipped,
        false => copies.find(Target::page(reference.page(), reference.checksum())),
    }
}

/// One of the references with which an index page or a page of the list of freed pages begins.
fn reference_at(page: &[u8], slot: usize) -> PageRef {
    let bytes = &page[PAGE_HEADER_BYTES + slot * size_of::<PageRef>()..];
    PageRef::read_from_prefix(bytes).expect("the slot is within the page").0
}
