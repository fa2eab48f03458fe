//! Injects lost and misdirected writes of B+tree pages: the simulated disk reports a write as
//! durable, but dropped it or put it at another page's offset.
//!
//! After the next sync, the intended offset on disk still holds its old contents, which look like a
//! valid page. The member keeps reading the new contents from the simulated page cache until the
//! page is evicted or the member restarts.
//!
//! The meta pages, which hold the tree roots, can also lose a write or be overwritten by a
//! misdirected write.
//!
//! Invariant: a simulator run injects these faults into only one member, the `corrupt_member` of
//! the run's `Plan`.
//!
//! Source: docs/design/repair.md.

use engine::page::checkpoint::PageWrite;
use engine::page::heap::HeapPages;
use engine::page::map::{Cause, PAGE_SIZE_BYTES, PageNumber, checksum};

use super::spared::is_spared;
use crate::coverage::Counter;
use crate::random::Random;
use crate::trace::Level;
use crate::world::World;
use crate::world::group::Group;

/// Which upcoming page write of a member will be lost or misdirected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum MisdirectNext {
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
struct MisdirectedWrite {
    group: Group,
    first: u64,
    pages: u64,
    /// The page where they land instead; `None` if they are lost.
    target: Option<u64>,
    /// The pages are evicted from the page cache, so the running process sees the fault.
    is_evicted: bool,
}

/// The lost and misdirected writes that are in store for one member.
#[derive(Default)]
pub struct Misdirection {
    next: MisdirectNext,
    /// The faults that take effect at the next sync.
    pending: Vec<MisdirectedWrite>,
}

impl Misdirection {
    /// Marks an upcoming page write to be lost or misdirected.
    pub fn arm(&mut self, random: &mut Random) {
        let is_meta = random.chance(META_PERMILLE);
        self.next = if is_meta { MisdirectNext::MetaPage } else { MisdirectNext::AnyPage };
    }

    /// Called for each write to a file of `file_pages` pages. Records a fault if it was marked.
    pub fn on_write(
        &mut self,
        group: Group,
        write: &PageWrite,
        file_pages: u64,
        random: &mut Random,
    ) {
        match self.next {
            MisdirectNext::AnyPage => {}
            MisdirectNext::MetaPage if write.first.0 < META_PAGES => {}
            _ => return,
        }
        self.next = MisdirectNext::None;
        let all = (write.bytes.len() / PAGE_SIZE_BYTES) as u64;
        let (first, pages) = match random.chance(500) {
            true => (write.first.0, all),
            false => (write.first.0 + random.between(0, all), 1),
        };
        let target = random.chance(500).then(|| random.between(0, file_pages));
        let target = target.filter(|target| *target + pages <= first || first + pages <= *target);
        let is_evicted = random.chance(500);
        self.pending.push(MisdirectedWrite { group, first, pages, target, is_evicted });
    }

    /// Drops the faults of writes whose process ended before their sync.
    pub fn clear_pending(&mut self) {
        self.pending.clear();
    }
}

/// Syncs a group's page file, after applying the recorded faults to it.
pub(crate) fn sync_pages(world: &mut World, slot: usize, group: Group) {
    let pending = &mut world.members[slot].misdirection.pending;
    for write in pending.extract_if(.., |write| write.group == group).collect::<Vec<_>>() {
        misdirect(world, slot, write);
    }
    world.members[slot].disk.store_mut(group).pages_mut().sync();
}

fn misdirect(world: &mut World, slot: usize, write: MisdirectedWrite) {
    let MisdirectedWrite { group, first, pages, target, is_evicted } = write;
    let mut places = target.into_iter().chain([first]);
    if places.any(|place| is_spared(&world.members[slot], group, place..place + pages)) {
        return;
    }
    let offset_bytes = first * PAGE_SIZE_BYTES as u64;
    let mut bytes = vec![0; pages as usize * PAGE_SIZE_BYTES];
    let file = world.members[slot].disk.store_mut(group).pages_mut();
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
    let Some(map) = world.members[slot].process_mut().page_map_mut(group) else { return };
    for (first, bytes) in changed {
        for (page, bytes) in (first..).map(PageNumber).zip(bytes.chunks(PAGE_SIZE_BYTES)) {
            alter_behind_cache(map, page, bytes, is_evicted);
        }
    }
    let counter = if target.is_some() { Counter::WriteMisdirected } else { Counter::WriteLost };
    world.coverage.add(counter);
    world.trace.log(Level::Faults, world.now_us, || {
        format!("member {slot}'s write of {pages} pages of {group} from {first} went to {target:?}")
    });
}

/// Records in the running process's map that the disk holds `bytes` in `page`.
fn alter_behind_cache(map: &mut HeapPages, page: PageNumber, bytes: &[u8], is_evicted: bool) {
    if is_evicted {
        let was_cached = map.is_cached(page);
        map.write(&PageWrite { first: page, bytes: bytes.to_vec().into() });
        if !was_cached {
            map.evict_unnoticed(page);
        }
    } else if map.read(page, 1).is_some_and(|cached| cached != bytes) {
        map.decay(page, Cause::Mismatch(checksum(bytes)));
    }
}

/// The share of faults that wait for the write of a meta page.
const META_PERMILLE: u64 = 150;
const META_PAGES: u64 = 2;
