//! Injects two kinds of corruption that a simulated member cannot notice at start-up:
//! - A bit flips in a B+tree page while the process is running. Its cached copy may stay intact.
//! - The member's store diverges: it differs from its peers' stores although all its checksums are
//!   valid.
//!
//! Only one member is affected: `corrupt_member`, chosen in the simulator run's settings (`Plan`).
//!
//! A store is made to diverge by a `mark` in one of its pages. The member's checkpoints then differ
//! from its peers' until a snapshot replaces its store. The mark changes no response, so the
//! clients' calls can be checked as usual.

use engine::page::map::{Cause, PAGE_SIZE_BYTES, PageNumber, checksum};

use super::mark::{self, SYSTEM_TREE};
use super::spared::is_spared;
use crate::coverage::Counter;
use crate::trace::Level;
use crate::world::{World, lifecycle};

const META_PAGES: u64 = 2;
/// The share of flipped bits that leave the cached copy of their page intact.
const CACHED_PERMILLE: u64 = 500;

/// Whether the stores may rightly lack a majority. The CORRUPT alarm then needs an operator, so the run ends there.
#[derive(Default)]
pub struct Tie {
    has_diverged: bool,
    /// A member other than the diverged one has fetched a snapshot, and so may have no vote of its own.
    has_copy: bool,
    is_reached: bool,
}

impl Tie {
    pub fn is_reached(&self) -> bool {
        self.is_reached
    }
}

/// Takes a member's log line. Returns whether that reports a tie which the run explains.
pub(crate) fn is_right_tie(
    world: &mut World,
    slot: usize,
    message: &str,
    fields: &[(&'static str, serde_json::Value)],
) -> bool {
    let tie = &mut world.tie;
    tie.has_copy |= message == "fetched a snapshot" && slot != world.plan.corrupt_member;
    tie.is_reached |= tie.has_diverged
        && tie.has_copy
        && message == "found data inconsistency with peers"
        && fields.iter().any(|(_, value)| *value == serde_json::json!(["0"]));
    if tie.is_reached {
        world.trace.log(Level::Faults, world.now_us, || "the run ends in a tie".to_owned());
    }
    world.tie.is_reached
}

/// Flips a bit of a page on the disk, and sometimes also in the running process's page cache.
pub(crate) fn rot_live_page(world: &mut World) {
    let slot = world.plan.corrupt_member;
    let member = &mut world.members[slot];
    let Some(process) = &mut member.process else { return };
    let group = member.disk.pick_group(&mut world.random);
    let Some(map) = process.page_map_mut(group) else { return };
    let file = member.disk.store_mut(group).pages_mut();
    let count = file.size_bytes().min(map.bytes().len() as u64) / PAGE_SIZE_BYTES as u64;
    if count <= META_PAGES {
        return;
    }
    let page = world.random.between(META_PAGES, count);
    if is_spared(member, group, page..page + 1) {
        return;
    }
    let process = member.process.as_mut().expect("it runs");
    let map = process.page_map_mut(group).expect("the store is open");
    let file = member.disk.store_mut(group).pages_mut();
    let (byte, bit) = (world.random.slot(PAGE_SIZE_BYTES), world.random.slot(8) as u32);
    file.flip_bit(page * PAGE_SIZE_BYTES as u64 + byte as u64, bit);
    if world.random.chance(CACHED_PERMILLE) {
        let mut bytes = map.bytes().as_chunks::<PAGE_SIZE_BYTES>().0[page as usize];
        bytes[byte] ^= 1 << bit;
        map.decay(PageNumber(page), Cause::Mismatch(checksum(&bytes)));
        world.coverage.add(Counter::PageDecayed);
    } else {
        map.page_mut(PageNumber(page))[byte] ^= 1 << bit;
        world.coverage.add(Counter::LivePageCorrupted);
    }
    world.trace.log(Level::Faults, world.now_us, || {
        format!("a bit of page {page} of {group} changed under running member {slot}")
    });
}

/// Kills the member and turns a group's newest checkpoint into a different, valid one.
pub(crate) fn diverge(world: &mut World) {
    let slot = world.plan.corrupt_member;
    lifecycle::kill(world, slot);
    let group = world.members[slot].disk.pick_group(&mut world.random);
    let Some(mut meta) = world.members[slot].disk.newest_meta(group) else { return };
    let tree = &mut meta.trees[SYSTEM_TREE];
    let (root, mut page) = (tree.root.0, vec![0; PAGE_SIZE_BYTES]);
    let disk = world.members[slot].disk.store_mut(group);
    let is_read = disk.pages_mut().read(root * PAGE_SIZE_BYTES as u64, &mut page).is_ok();
    if tree.height == 0 || !is_read || checksum(&page) != tree.checksum {
        return;
    }
    tree.checksum = mark::plant(&mut page);
    disk.write_pages(root, &page);
    disk.write_pages(meta.slot(), &meta.encode());
    disk.pages_mut().sync();
    world.tie.has_diverged = true;
    world.coverage.add(Counter::StoreDiverged);
    world.trace.log(Level::Faults, world.now_us, || format!("{group} diverged at member {slot}"));
}
