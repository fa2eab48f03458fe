//! Injects bit rot: kills a member and flips one bit in its synced WAL or its page file.
//!
//! Invariants:
//! - Only the plan's `corrupt_member` is affected, so the others keep an intact copy of every
//!   committed entry, and a quorum keeps its hard state.
//! - Each WAL frame is hit at most once, so one of the two copies of its header survives.
//! - The newest frames are never hit. Until a later frame confirms their sync, corruption in them
//!   is indistinguishable from a torn write.
//!
//! Source: docs/design/repair.md.

use engine::page::map::PAGE_SIZE_BYTES;
use engine::wal::position::SegmentId;

use crate::sim::coverage::Counter;
use crate::sim::trace::Level;
use crate::sim::world::World;

/// The number of newest synced WAL writes that are never corrupted.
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
    /// The segment's ID at the time of the write.
    pub segment: SegmentId,
    /// The offset in the segment.
    pub offset_bytes: u64,
    /// The length of the write.
    pub size_bytes: u64,
}

impl World {
    /// Remembers a synced WAL write as a possible target.
    pub(crate) fn on_wal_written(&mut self, slot: usize, written: SyncedWrite) {
        let writes = &mut self.members[slot].wal_written;
        writes.push_back(written);
        if WRITES_MAX < writes.len() {
            writes.pop_front();
        }
    }

    /// Kills the corrupt member's process and flips one bit on its disk.
    pub(crate) fn rot(&mut self) {
        let slot = self.plan.corrupt_member;
        self.kill(slot);
        match self.random.chance(500) {
            true => self.rot_wal(slot),
            false => self.rot_pages(slot),
        }
    }

    fn rot_pages(&mut self, slot: usize) {
        let pages = self.members[slot].disk.pages_mut();
        let count = pages.size_bytes() / PAGE_SIZE_BYTES as u64;
        if count <= META_PAGES {
            return;
        }
        let page = match self.random.chance(META_PERMILLE) {
            true => self.random.between(0, META_PAGES),
            false => self.random.between(META_PAGES, count),
        };
        let offset_bytes =
            page * PAGE_SIZE_BYTES as u64 + self.random.between(0, PAGE_SIZE_BYTES as u64);
        pages.flip_bit(offset_bytes, self.random.slot(8) as u32);
        self.coverage.add(Counter::PageCorrupted);
        self.trace.log(Level::Faults, self.now_us, || {
            format!("a bit of page {page} changed at member {slot}")
        });
    }

    /// Picks a WAL frame that has not been hit yet and is not among the newest.
    pub(crate) fn take_old_frame(&mut self, slot: usize) -> Option<SyncedWrite> {
        let member = &mut self.members[slot];
        let sizes = member.disk.segment_sizes();
        member.wal_written.retain(|written| sizes.iter().any(|(id, _)| *id == written.segment));
        let count = member.wal_written.len().checked_sub(NEWEST_WRITES)?;
        if count == 0 {
            return None;
        }
        let number = self.random.slot(count);
        // A frame that is hit twice may lose both copies of its header.
        member.wal_written.remove(number)
    }

    fn rot_wal(&mut self, slot: usize) {
        let Some(written) = self.take_old_frame(slot) else { return };
        let reach_bytes = match self.random.chance(700) {
            true => HEAD_SIZE_BYTES,
            false => written.size_bytes,
        };
        let offset_bytes = written.offset_bytes + self.random.between(0, reach_bytes);
        let bit = self.random.slot(8) as u32;
        self.members[slot].disk.segment_mut(written.segment).flip_bit(offset_bytes, bit);
        self.coverage.add(Counter::FrameCorrupted);
        self.trace.log(Level::Faults, self.now_us, || {
            format!("a bit of {:?} at {offset_bytes} changed at member {slot}", written.segment)
        });
    }
}
