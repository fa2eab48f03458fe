//! Injects lost and misdirected page writes: the disk reports a write as durable, but dropped it or
//! put it at another page's offset.
//!
//! Until the sync, the page cache shows the written data. After it, the disk holds the page's old
//! contents, which are valid in themselves. The process sees this at once if the page is evicted
//! from the cache, and otherwise after its next start. A meta page can be the write that is lost,
//! or the page that is overwritten.
//!
//! Invariants:
//! - Only the plan's `corrupt_member` is affected.
//!
//! Source: docs/design/repair.md.

use engine::page::checkpoint::PageWrite;
use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};

use crate::sim::coverage::Counter;
use crate::sim::trace::Level;
use crate::sim::world::World;

/// Which upcoming page write of a member will be lost or misdirected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MisdirectNext {
    /// No write.
    #[default]
    None,
    /// The next page write.
    AnyPage,
    /// The next write of a meta page.
    MetaPage,
}

/// Pages of an unsynced write that will not be at their offset after the sync.
#[derive(Clone, Copy, Debug)]
pub struct MisdirectedWrite {
    first: u64,
    pages: u64,
    /// The page where they land instead; `None` if they are lost.
    target: Option<u64>,
    /// The pages are evicted from the page cache, so the running process sees the fault.
    is_evicted: bool,
}

impl World {
    /// Marks an upcoming page write of the corrupt member to be lost or misdirected.
    pub(crate) fn arm_misdirection(&mut self) {
        let is_meta = self.random.chance(META_PERMILLE);
        let astray = if is_meta { MisdirectNext::MetaPage } else { MisdirectNext::AnyPage };
        self.members[self.plan.corrupt_member].misdirect_next = astray;
    }

    /// Called for each page write before its sync. Records the fault if this write was marked.
    pub(crate) fn maybe_misdirect(&mut self, slot: usize, write: &PageWrite) {
        let is_meta = write.first.0 < META_PAGES;
        match self.members[slot].misdirect_next {
            MisdirectNext::AnyPage => {}
            MisdirectNext::MetaPage if is_meta => {}
            _ => return,
        }
        self.members[slot].misdirect_next = MisdirectNext::None;
        let all = (write.bytes.len() / PAGE_SIZE_BYTES) as u64;
        let (first, pages) = match self.random.chance(500) {
            true => (write.first.0, all),
            false => (write.first.0 + self.random.between(0, all), 1),
        };
        let count = self.members[slot].disk.pages_mut().size_bytes() / PAGE_SIZE_BYTES as u64;
        let target = self.random.chance(500).then(|| self.random.between(0, count));
        let target = target.filter(|target| *target + pages <= first || first + pages <= *target);
        let is_seen = self.random.chance(500);
        self.members[slot].misdirected.push(MisdirectedWrite {
            first,
            pages,
            target,
            is_evicted: is_seen,
        });
    }

    /// Syncs a member's page file, after applying the recorded faults to it.
    pub(crate) fn sync_pages(&mut self, slot: usize) {
        for stray in std::mem::take(&mut self.members[slot].misdirected) {
            self.misdirect(slot, stray);
        }
        self.members[slot].disk.pages_mut().sync();
    }

    fn misdirect(&mut self, slot: usize, stray: MisdirectedWrite) {
        let MisdirectedWrite { first, pages, target, is_evicted: is_seen } = stray;
        let offset_bytes = first * PAGE_SIZE_BYTES as u64;
        let mut bytes = vec![0; pages as usize * PAGE_SIZE_BYTES];
        let file = self.members[slot].disk.pages_mut();
        if file.read(offset_bytes, &mut bytes).is_err() {
            // The block has become unreadable since the write.
            return;
        }
        file.lose_write(offset_bytes, bytes.len());
        let mut changed = vec![(first, bytes.clone())];
        if let Some(target) = target {
            file.write(target * PAGE_SIZE_BYTES as u64, &bytes);
            changed.push((target, bytes));
        }
        let (_, old) = &mut changed[0];
        file.read(offset_bytes, old).expect("it was read above");
        if is_seen {
            for (first, bytes) in changed {
                let write = PageWrite { first: PageNumber(first), bytes: bytes.into() };
                self.write_map(slot, &write);
            }
        }
        let counter = if target.is_some() { Counter::WriteMisdirected } else { Counter::WriteLost };
        self.coverage.add(counter);
        self.trace.log(Level::Faults, self.now_us, || {
            format!("member {slot}'s write of {pages} pages from {first} went to {target:?}")
        });
    }
}

/// The share of faults that wait for the write of a meta page.
const META_PERMILLE: u64 = 150;
const META_PAGES: u64 = 2;
