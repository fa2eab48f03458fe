//! Measures the store's capacity (`disk/capacity.rs`). While that is short, this has compaction and checkpoints free
//! space, and admits the writes that wait for it.
//!
//! Invariant: a write is judged by the capacity after the step's entries, and by what can be freed for that write.
//!
//! Source: docs/design/storage.md.

use engine::page::map::PAGE_SIZE_BYTES;
use net::peer::{PeerMessage, StoreLimit};

use super::Replica;
use super::checkpoint::schedule::FREED_PAGES_MIN;
use super::disk::capacity::{Volume, is_returning, signed};
use super::disk::due::Wish;
use super::disk::ladder::DISK_SHORT_BYTES;
use super::state::context::Stage;
use crate::effect::Effects;
use crate::peers::GroupPeers;
use crate::wal::GroupWal;

/// No input reports a new sample of the free space, so a replica that waits for space looks this often.
const POLL_US: u64 = 10_000;

impl Replica {
    /// Call this in each step, after its entries are applied.
    #[inline]
    pub(super) fn run_freeing(
        &mut self,
        wal: &mut GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
        fx: &mut Effects,
    ) {
        let cx = &self.cx;
        if cx.step.are_gauges_due()
            || cx.capacity.is_short(&cx.engine)
            || self.writes.wait_for_space()
        {
            self.measure_capacity(wal, peers);
            self.free_space(fx);
        }
    }

    #[inline(never)]
    fn measure_capacity(&mut self, wal: &mut GroupWal<'_>, peers: &mut GroupPeers<'_>) {
        let (is_resting, cx) = (self.is_quiescent(), &mut self.cx);
        let (member, now_us) = (&cx.memory.shared.member, cx.step.now_us());
        let pages = self.checkpoints.unwritten_pages(&cx.engine) + cx.disk.pages.unfinished_pages();
        let own_bytes = pages * PAGE_SIZE_BYTES as u64 + cx.raft.unapplied_size_bytes() as u64;
        let file_bytes = self.checkpoints.space.db_size_bytes(&cx.engine);
        let in_use_bytes = cx.engine.in_use_size_bytes();
        let pending_bytes = cx.engine.store().pages_pending() * PAGE_SIZE_BYTES as u64;
        let volume = Volume {
            sample_number: member.sample_number(),
            free_bytes: signed(member.pages_free_bytes()) - signed(member.wal_headroom_bytes()),
            file_bytes,
            free_pages_bytes: file_bytes.saturating_sub(in_use_bytes + pending_bytes),
            unwritten_bytes: own_bytes + cx.disk.share.unwritten_by_others(own_bytes),
            // The WAL's own count would include the entries of other groups.
            written_bytes: cx.disk.pages.written_pages() * PAGE_SIZE_BYTES as u64
                + self.checkpoints.applied_bytes(&cx.engine),
            reserve_bytes: cx.reserve_bytes(),
        };
        cx.capacity.measure_disk(in_use_bytes, volume, now_us);
        let responds = |member| cx.members.contains(member) && cx.members.reach.works(member);
        cx.capacity.combine(&cx.config, cx.disk.notices.lowest(now_us, responds));
        // The WAL would notice only when it asks for its next segment.
        if cx.capacity.is_disk_short() && signed(member.plan().free_bytes) < DISK_SHORT_BYTES {
            wal.wal.on_space_short();
        }
        let may_send =
            cx.store.is_open() && StoreLimit::FIRST_VERSION <= cx.engine.cluster_version();
        let own = Some(cx.capacity.own())
            .filter(|_| may_send && cx.capacity.is_worth_a_notice(&cx.engine, is_resting));
        if let Some(limit) = cx.disk.notices.next(own, is_resting, now_us) {
            for member in cx.members.connected() {
                // A lost notice is repeated, or its limit is forgotten.
                let _ = peers.send(member, &PeerMessage::Limit(limit));
            }
        }
    }

    #[inline(never)]
    fn free_space(&mut self, fx: &mut Effects) {
        let (cx, checkpoints) = (&mut self.cx, &mut self.checkpoints);
        let now_us = cx.step.now_us();
        let may_free = cx.store.is_open() && cx.stage() != Stage::Starting;
        let is_disk_near = may_free && cx.capacity.wants_free_pages(&cx.engine);
        let reused_pages = cx.capacity.reused_bytes / PAGE_SIZE_BYTES as u64;
        checkpoints.space.want_all_but(is_disk_near.then_some(reused_pages));
        let has_returning_pages = is_disk_near && is_returning(cx.capacity.own());
        if has_returning_pages {
            cx.memory.shared.member.await_samples();
        }
        let is_short = may_free && cx.capacity.is_short(&cx.engine);
        if !is_short || cx.leader().is_none() {
            cx.capacity.stop_waiting();
        }
        if is_short {
            let compacts = self.compaction.free(cx, &mut self.writes.proposals, &self.pins, fx);
            cx.capacity.observe(&cx.engine, compacts, now_us, cx.request_timeout_us());
        }
        let is_awaited = cx.capacity.is_disk_awaited(&cx.engine);
        let pages = cx.engine.store().pages_pending() + checkpoints.unwritten_pages(&cx.engine);
        // Holes are punched only between checkpoints, so the next one waits for that.
        if is_awaited && FREED_PAGES_MIN <= pages && !checkpoints.space.is_releasing() {
            cx.wish_for_checkpoint(Wish::FreeSpace);
        }
        self.writes.admit_waiting(cx, fx);
        if is_awaited && has_returning_pages || self.writes.wait_for_space() {
            fx.wake_at(now_us + POLL_US);
        }
    }
}
