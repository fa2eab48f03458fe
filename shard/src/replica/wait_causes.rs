//! Names what the requests in a replica wait for. `state/waits.rs` accounts for their time by those causes.

use engine::command::Operation;

use super::Replica;
use super::state::waits::{LastStep, Waiters};
use crate::call::WaitCause;
use crate::metrics::Metrics;
use crate::wal::GroupWal;

impl Replica {
    /// Call this when a step's inputs are dispatched, before its work.
    #[inline]
    pub(super) fn account_for_waits(&mut self, wal: &GroupWal<'_>, metrics: &Metrics) {
        if let Some([writes, reads]) = self.cx.waits.last_lines() {
            let has_moved = [
                0 < writes.count && writes.cause != self.write_cause(wal),
                0 < reads.count && reads.cause != self.read_cause(wal),
            ];
            self.cx.waits.account(self.cx.step.now_us(), has_moved, metrics);
        }
        let margin_us = self.cx.config.clients.slow_call_us / 8;
        self.cx.waits.set_notable_deadline(self.cx.request_deadline_us().saturating_sub(margin_us));
    }

    /// Call this at the end of a step.
    #[inline]
    pub(super) fn note_waits(&mut self, wal: &GroupWal<'_>) {
        let (writes, reads) = (self.writes.proposals.len(), self.reads.census());
        let (running, paging) = (reads.running, reads.paging + self.writes.paging());
        if writes + reads.queued + running + paging == 0 {
            return self.cx.waits.on_none_waiting();
        }
        let waiters = |count, cause: &dyn Fn() -> WaitCause| match count {
            0 => Waiters::default(),
            _ => Waiters { count, cause: cause() },
        };
        let lines = [
            waiters(writes, &|| self.write_cause(wal)),
            waiters(reads.queued, &|| self.read_cause(wal)),
        ];
        let deadlines = [self.writes.proposals.next_deadline_us(), reads.first_deadline_us];
        let cx = &mut self.cx;
        let (now_us, (job, job_permille)) = (cx.step.now_us(), cx.step.job());
        let oldest_us = cx.arrival_us(deadlines.into_iter().flatten().min().unwrap_or(u64::MAX));
        let step = LastStep { began_us: now_us, lines, running, paging, job, job_permille };
        cx.waits.on_waiting(&cx.config, step, oldest_us);
    }

    fn write_cause(&self, wal: &GroupWal<'_>) -> WaitCause {
        if self.writes.proposals.throttle.waits_for_disk() {
            WaitCause::Checkpoint
        } else if self.writes.proposals.watch_hold.is_holding() {
            WaitCause::Watches
        } else {
            self.log_cause(wal)
        }
    }

    /// What the next entry of the log waits for.
    fn log_cause(&self, wal: &GroupWal<'_>) -> WaitCause {
        let (cx, next) = (&self.cx, self.cx.engine.applied_index() + 1);
        let needs_writes = cx.engine.interval_is_full() || self.checkpoints.holds_entries(cx);
        if cx.store.is_installing() {
            WaitCause::SnapshotReceive
        } else if !cx.store.is_open() {
            WaitCause::Repair
        } else if cx.raft.commit().0 < next {
            let is_writing = next <= cx.raft.last_index().0 && !wal.is_synced_to(next);
            if is_writing { WaitCause::Wal } else { WaitCause::Quorum }
        } else if cx.is_apply_blocked() {
            if cx.repair.holds_pages() { WaitCause::Repair } else { WaitCause::Fetch }
        } else if needs_writes && self.receiver.holds_pages() {
            WaitCause::SnapshotReceive
        } else if needs_writes && cx.repair.holds_pages() {
            WaitCause::Repair
        } else if needs_writes && self.checkpoints.is_under_way() {
            WaitCause::Checkpoint
        } else if cx.engine.is_applying()
            && matches!(cx.apply.current(), Some((Operation::CompactStep, _)))
        {
            WaitCause::Compaction
        } else {
            WaitCause::Requests
        }
    }

    /// What the first of the reads that have not begun waits for.
    fn read_cause(&self, wal: &GroupWal<'_>) -> WaitCause {
        match self.reads.first_confirmed_index() {
            Some(index) if self.cx.engine.applied_index() < index => self.log_cause(wal),
            None if self.reads.awaits_round() && !self.cx.raft.has_confirmed_reads() => {
                WaitCause::Quorum
            }
            Some(_) | None => WaitCause::Requests,
        }
    }
}
