//! *Erases* a WAL: replaces all its files with new ones, so that it keeps no byte of the entries that it no
//! longer needs. The files from before are *stale*.
//!
//! The WAL moves on to a segment in a new file. Its groups then release the stale segments in the usual ways,
//! by a checkpoint or by writing their entries again, so an erasure adds no way to lose an entry.
//!
//! Invariants:
//! - A stale file is deleted, and never recycled.
//! - Every record that was appended before an erasure began is in a stale segment.
//! - The WAL leaves a segment only when the next is ready, so no write waits for an erasure.
//!
//! Source: docs/design/storage.md.

use engine::wal::position::{GroupId, SegmentId};
use engine::wal::writer::Writer;

use crate::effect::{Effect, Effects, SegmentOrigin};
use crate::wal::ShardWal;

#[derive(Debug)]
pub(super) struct Erasure {
    stage: Stage,
    /// The segments before this one are stale.
    clean_from: SegmentId,
    /// The last segment that was requested in a recycled file.
    recycled: SegmentId,
    syncs_in_progress: u32,
    /// The files may have entries of a group that has left, and no erasure in progress covers them.
    has_remains: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    None,
    /// The frame with this number is not durable yet.
    Draining(u64),
    Releasing,
    Syncing,
}

impl Erasure {
    pub fn new(writer: &Writer) -> Erasure {
        Erasure {
            stage: Stage::None,
            clean_from: SegmentId(0),
            recycled: SegmentId(0),
            syncs_in_progress: 0,
            has_remains: writer.oldest_segment().is_some(),
        }
    }

    pub fn is_stale(&self, segment: SegmentId) -> bool {
        segment < self.clean_from
    }

    /// Whether the current segment is stale, and an erasure waits for that to change.
    #[inline]
    pub fn must_move_on(&self, writer: &Writer) -> bool {
        self.stage == Stage::Releasing && writer.next_segment() <= self.clean_from
    }

    pub fn on_requested(&mut self, segment: SegmentId, origin: SegmentOrigin) {
        if origin != SegmentOrigin::Fresh {
            self.recycled = segment;
        }
    }
}

impl ShardWal {
    /// Begins an erasure. Call [`ShardWal::erase`] in each step until it ends.
    pub fn begin_erasure(&mut self) {
        self.start();
        let erasure = &mut self.segments.erasure;
        (erasure.stage, erasure.has_remains) = (Stage::Draining(self.writer.last_frame()), false);
    }

    /// Gives up the erasure in progress.
    pub fn abandon_erasure(&mut self) {
        let erasure = &mut self.segments.erasure;
        erasure.has_remains |= std::mem::replace(&mut erasure.stage, Stage::None) != Stage::None;
    }

    pub fn is_erasing(&self) -> bool {
        self.segments.erasure.stage != Stage::None
    }

    /// Whether an erasure waits for the groups to release the oldest segment.
    pub fn awaits_release(&self) -> bool {
        let erasure = &self.segments.erasure;
        erasure.stage == Stage::Releasing
            && !erasure.must_move_on(&self.writer)
            && self.writer.oldest_segment().is_some_and(|oldest| erasure.is_stale(oldest))
    }

    /// Whether the files may have entries of a group that was dropped, or has moved to another WAL.
    pub fn has_remains(&self) -> bool {
        self.segments.erasure.has_remains
    }

    pub(in crate::wal) fn on_group_left(&mut self) {
        self.segments.erasure.has_remains = true;
    }

    pub fn on_deletions_synced(&mut self) {
        self.segments.erasure.syncs_in_progress -= 1;
    }

    /// The last entry that `group` needs of the stale segments.
    pub fn last_stale_entry(&self, group: GroupId) -> Option<u64> {
        self.writer.last_held_before(group, self.segments.erasure.clean_from)
    }

    /// A value that changes as an erasure advances.
    pub fn erasure_progress(&self) -> (Option<SegmentId>, u64) {
        (self.writer.oldest_segment(), self.writer.rewritten_bytes())
    }

    /// Takes the erasure further, and ends it once no stale file can return.
    pub fn erase(&mut self, fx: &mut Effects) {
        let ShardWal { segments, writer, .. } = self;
        // The first sync of a run has deleted the files that the last run left unused.
        if let Stage::Draining(frame) = segments.erasure.stage
            && frame <= self.frames_durable
            && self.is_run_durable
        {
            for file in segments.spare.drain(..) {
                fx.push(Effect::WalSegmentDelete { segment: file.id });
            }
            let first_new = writer.next_segment().max(segments.erasure.recycled.next());
            (segments.erasure.clean_from, segments.erasure.stage) = (first_new, Stage::Releasing);
        }
        let erasure = &mut segments.erasure;
        match erasure.stage {
            Stage::None | Stage::Draining(_) => {}
            Stage::Releasing if erasure.must_move_on(writer) => {
                // On a full disk, the next start needs the ready file.
                if writer.ready_segment().is_some() && !segments.is_disk_full {
                    writer.leave_segment();
                }
            }
            Stage::Releasing => {
                if writer.oldest_segment().is_some_and(|oldest| !erasure.is_stale(oldest)) {
                    erasure.stage = Stage::Syncing;
                    erasure.syncs_in_progress += 1;
                    fx.push(Effect::WalDeletionsSync);
                }
            }
            Stage::Syncing if erasure.syncs_in_progress == 0 => erasure.stage = Stage::None,
            Stage::Syncing => {}
        }
    }
}
