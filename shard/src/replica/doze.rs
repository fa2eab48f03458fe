//! Lets an idle replica *doze*: its core sleeps through the Raft ticks that would only count, and makes up for
//! them at its next step. Those ticks would be two thirds of an idle member's wake-ups. A hosted group
//! stops its clock instead; see `hosting/quiescence.rs`.
//!
//! Invariants:
//! - Raft gets the same ticks, in the same order among its inputs, as if the replica had not dozed.
//! - A tick that is made up for starts no election, however long the process was paused.
//!
//! Source: docs/design/replication.md.

use super::Replica;
use super::state::context::Stage;
use crate::wal::GroupWal;

/// A replica dozes once nothing was committed for this many ticks. The work that follows an entry is then done.
const IDLE_TICKS_MIN: u32 = 20;
/// The most ticks that are slept through in a row. The replica's other periodic work waits for as long.
const SKIPPED_TICKS_MAX: u32 = 9;

#[derive(Debug, Default)]
pub(super) struct Doze {
    /// The commit index, and the ticks since it last changed.
    commit: u64,
    idle_ticks: u32,
    /// The ticks that may be skipped before the next ordinary one.
    allowed_ticks: u32,
    /// Those of them that the core may sleep through now.
    pub planned_ticks: u32,
}

impl Doze {
    /// Call this at each ordinary tick.
    pub fn on_tick(&mut self, commit: u64) {
        let is_idle = std::mem::replace(&mut self.commit, commit) == commit;
        self.idle_ticks = if is_idle { self.idle_ticks.saturating_add(1) } else { 0 };
        self.allowed_ticks = if IDLE_TICKS_MIN <= self.idle_ticks { SKIPPED_TICKS_MAX } else { 0 };
    }

    #[inline]
    pub fn is_allowed(&self) -> bool {
        0 < self.allowed_ticks
    }
}

impl Replica {
    /// Makes up for the ticks that the core has slept through. Call this before a step's inputs.
    #[inline]
    pub fn end_doze(&mut self, now_us: u64) {
        let consensus = &mut self.consensus;
        while 0 < consensus.doze.planned_ticks && consensus.next_tick_us <= now_us {
            consensus.doze.planned_ticks -= 1;
            consensus.doze.allowed_ticks -= 1;
            consensus.next_tick_us += consensus.tick_us;
            self.cx.raft.tick();
        }
        consensus.doze.planned_ticks = 0;
    }

    /// Decides at the end of a step how many ticks the core may sleep through.
    #[inline(never)]
    pub(super) fn plan_doze(&mut self, wal: &GroupWal<'_>) {
        let (cx, consensus) = (&self.cx, &self.consensus);
        let ticks = consensus.doze.allowed_ticks.min(cx.raft.quiet_ticks());
        let until_us = consensus.next_tick_us + u64::from(ticks) * consensus.tick_us;
        let commit = cx.raft.commit().0;
        let is_idle = commit == consensus.doze.commit
            && commit == cx.engine.applied_index()
            && cx.stage() == Stage::Serving
            && cx.store.is_open()
            && !cx.is_out_of_raft()
            && !cx.raft.has_pending_reads()
            && !self.has_deadlines()
            && self.writes.is_idle()
            && wal.is_idle()
            && until_us <= self.leases.next_due_us(cx, &self.writes.proposals);
        self.consensus.doze.planned_ticks = if is_idle { ticks } else { 0 };
    }
}
