//! Injects bit rot: kills a simulated member and flips one bit in the synced part of its WAL or in
//! a B+tree page file.
//!
//! Invariants:
//! - Only one member per simulator run is corrupted (`Plan::corrupt_member`). The others, which
//!   form a quorum, keep their committed entries, terms and votes.
//! - Each WAL frame (one checksummed write) is corrupted at most once, so one of the two copies of
//!   its header survives.
//! - The newest WAL frames are never corrupted. Until a later frame records them as synced,
//!   recovery would mistake their corruption for a torn write.
//!
//! Source: docs/design/repair.md.

use std::collections::VecDeque;

use engine::page::map::PAGE_SIZE_BYTES;
use engine::wal::position::SegmentId;

use crate::coverage::Counter;
use crate::random::Random;
use crate::trace::Level;
use crate::world::storage::DiskImage;
use crate::world::wal_files::WalFiles;
use crate::world::{World, lifecycle};

/// The number of newest synced writes of each WAL that are never corrupted.
const NEWEST_WRITES: usize = 4;
/// The number of synced WAL writes that are remembered as targets.
const WRITES_MAX: usize = 256;
/// Covers the header of a frame and, in a small frame, everything but the padding.
const HEAD_SIZE_BYTES: u64 = 600;
/// The share of corrupted pages that are meta pages.
const META_PERMILLE: u64 = 150;
const META_PAGES: u64 = 2;

/// The location of a synced WAL write.
#[derive(Clone, Copy, Debug)]
pub struct SyncedWrite {
    /// The number of the WAL.
    pub wal: usize,
    /// The segment's ID at the time of the write.
    pub segment: SegmentId,
    /// The offset in the segment.
    pub offset_bytes: u64,
    /// The length of the write.
    pub size_bytes: u64,
}

/// A member's most recent synced WAL writes, oldest first: the frames that a fault may hit.
#[derive(Default)]
pub struct SyncedWrites {
    writes: VecDeque<SyncedWrite>,
}

impl SyncedWrites {
    /// Remembers a synced write, and forgets the oldest if there are too many.
    pub fn record(&mut self, write: SyncedWrite) {
        self.writes.push_back(write);
        if WRITES_MAX < self.writes.len() {
            self.writes.pop_front();
        }
    }

    /// Forgets all writes.
    pub fn clear(&mut self) {
        self.writes.clear();
    }

    /// Picks a frame that is still on `disk`, has not been hit yet and is not among the newest.
    pub fn take_old(&mut self, disk: &DiskImage, random: &mut Random) -> Option<SyncedWrite> {
        let is_there = |write: &SyncedWrite| {
            let sizes = disk.wals.get(write.wal).map(WalFiles::segment_sizes).unwrap_or_default();
            sizes.iter().any(|(id, _)| *id == write.segment)
        };
        self.writes.retain(is_there);
        let is_old = |(at, write): &(usize, &SyncedWrite)| {
            let later = self.writes.range(at + 1..).filter(|later| later.wal == write.wal);
            NEWEST_WRITES <= later.count()
        };
        let old: Vec<_> = self.writes.iter().enumerate().filter(is_old).map(|(at, _)| at).collect();
        if old.is_empty() {
            return None;
        }
        // A frame that is hit twice may lose both copies of its header.
        self.writes.remove(*random.pick(&old))
    }
}

/// Kills the corrupt member's process and flips one bit on its disk.
pub(crate) fn flip_bit(world: &mut World) {
    let slot = world.plan.corrupt_member;
    lifecycle::kill(world, slot);
    match world.random.chance(500) {
        true => rot_wal(world, slot),
        false => rot_pages(world, slot),
    }
}

fn rot_pages(world: &mut World, slot: usize) {
    let group = world.members[slot].disk.pick_group(&mut world.random);
    let pages = world.members[slot].disk.store_mut(group).pages_mut();
    let count = pages.size_bytes() / PAGE_SIZE_BYTES as u64;
    if count <= META_PAGES {
        return;
    }
    let page = match world.random.chance(META_PERMILLE) {
        true => world.random.between(0, META_PAGES),
        false => world.random.between(META_PAGES, count),
    };
    let offset_bytes =
        page * PAGE_SIZE_BYTES as u64 + world.random.between(0, PAGE_SIZE_BYTES as u64);
    pages.flip_bit(offset_bytes, world.random.slot(8) as u32);
    world.coverage.add(Counter::PageCorrupted);
    world.trace.log(Level::Faults, world.now_us, || {
        format!("a bit of page {page} of {group} changed at member {slot}")
    });
}

fn rot_wal(world: &mut World, slot: usize) {
    let member = &mut world.members[slot];
    let Some(written) = member.wal_written.take_old(&member.disk, &mut world.random) else {
        return;
    };
    let reach_bytes = match world.random.chance(700) {
        true => HEAD_SIZE_BYTES,
        false => written.size_bytes,
    };
    let offset_bytes = written.offset_bytes + world.random.between(0, reach_bytes);
    let bit = world.random.slot(8) as u32;
    world.members[slot].disk.wals[written.wal]
        .segment_mut(written.segment)
        .flip_bit(offset_bytes, bit);
    world.coverage.add(Counter::FrameCorrupted);
    world.trace.log(Level::Faults, world.now_us, || {
        format!("the bit at {offset_bytes} in {written:?} changed at member {slot}")
    });
}
