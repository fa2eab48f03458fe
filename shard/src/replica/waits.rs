//! Accounts for the time that requests spend in a replica, by what they wait for.
//!
//! Writes wait in the order of the log, and reads that have not begun in the order of their rounds. So
//! whatever holds up the first of such a *line* holds up all of it, and a step accounts for a whole line
//! at once. A slow request's share is the difference between the line's totals at its arrival and at its
//! end. A read that has begun keeps its own account, and a write reports each long wait before its proposal.
//!
//! Invariants:
//! - A request that is not slow costs one comparison.
//! - Earlier totals are kept only while a request that arrived before them waits in a line.
//!
//! Source: docs/design/write-path.md.

use std::collections::VecDeque;

use engine::command::Operation;

use super::Replica;
use super::context::Context;
use crate::call::{CallResponse, Message, Origin, PutAck, WaitCause, Waits};
use crate::config::Config;
use crate::metrics::Metrics;
use crate::wal::GroupWal;

/// The totals are kept this many times per threshold of a slow request, which is the precision of its
/// account. They are never kept more often than the second value, which bounds their memory.
const MARKS_PER_THRESHOLD: u64 = 64;
const MARK_DISTANCE_US_MIN: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Line {
    Writes,
    Reads,
}

/// The number of requests in some state, and what they wait for.
#[derive(Clone, Copy, Debug, Default)]
struct Waiters {
    count: usize,
    cause: WaitCause,
}

/// What waited at the end of the last step.
#[derive(Clone, Copy, Debug, Default)]
struct LastStep {
    began_us: u64,
    lines: [Waiters; 2],
    /// The reads that have begun and need the core.
    running: usize,
    /// The requests outside the lines that miss a page.
    paging: usize,
    /// The step's background job, and its part of the work.
    job: WaitCause,
    job_permille: u64,
}

#[derive(Debug, Default)]
pub(crate) struct WaitLog {
    last: Option<LastStep>,
    totals: [Waits; 2],
    /// Earlier totals, each with its time.
    marks: VecDeque<(u64, [Waits; 2])>,
    /// A request with this deadline or an earlier one has waited long enough to need an account.
    notable_deadline_us: u64,
}

impl WaitLog {
    /// Whether a request with this deadline has waited for a notable time.
    #[inline]
    pub fn is_notable(&self, deadline_us: u64) -> bool {
        deadline_us <= self.notable_deadline_us
    }

    /// Accounts for the time since the last step began. `has_moved` marks the lines that got what they waited
    /// for. Those were held up by that step, if it was still running.
    fn account(&mut self, now_us: u64, has_moved: [bool; 2], metrics: &Metrics) {
        let Some(last) = self.last.take() else { return };
        let elapsed_us = now_us - last.began_us;
        let split = |Waiters { cause, .. }, has_moved| {
            let core_us = match cause {
                WaitCause::Requests => elapsed_us,
                _ if has_moved => elapsed_us.min(metrics.last_step_us()),
                _ => 0,
            };
            let job_us = core_us * last.job_permille / 1_000;
            [
                (cause, elapsed_us - core_us),
                (WaitCause::Requests, core_us - job_us),
                (last.job, job_us),
            ]
        };
        let running = Waiters { count: last.running, cause: WaitCause::Requests };
        let [writes, reads] = last.lines;
        let parts = [(writes, has_moved[0]), (reads, has_moved[1]), (running, true)].map(
            |(waiters, has_moved)| {
                (0 < waiters.count).then(|| (waiters, split(waiters, has_moved)))
            },
        );
        for (line, part) in parts.into_iter().enumerate() {
            let Some((waiters, times)) = part else { continue };
            for (cause, us) in times.into_iter().filter(|(_, us)| 0 < *us) {
                metrics.add_for_member(cause.scalar(), us * waiters.count as u64);
                if let Some(totals) = self.totals.get_mut(line) {
                    totals.add(cause, us);
                }
            }
        }
        metrics.add_for_member(WaitCause::Fetch.scalar(), elapsed_us * last.paging as u64);
    }

    /// Keeps the totals if that is due, and drops those from before `oldest_us`, the earliest arrival.
    fn mark(&mut self, config: &Config, now_us: u64, oldest_us: u64) {
        while self.marks.get(1).is_some_and(|(at_us, _)| *at_us <= oldest_us) {
            self.marks.pop_front();
        }
        if self.marks.back().is_none_or(|(at_us, _)| at_us + mark_distance_us(config) <= now_us) {
            self.marks.push_back((now_us, self.totals));
        }
    }

    /// What a request has waited for since it joined `line` at `arrived_us`.
    fn since(&self, line: Line, arrived_us: u64) -> Waits {
        let before = self.marks.partition_point(|(at_us, _)| *at_us <= arrived_us);
        let Some((_, earlier)) = self.marks.get(before.saturating_sub(1)) else {
            return Waits::default();
        };
        self.totals[line as usize].since(&earlier[line as usize])
    }

    pub fn release_spare_memory(&mut self) {
        self.marks.shrink_to_fit();
    }
}

fn mark_distance_us(config: &Config) -> u64 {
    (config.clients.slow_call_us / MARKS_PER_THRESHOLD).max(MARK_DISTANCE_US_MIN)
}

impl Context {
    /// What the request with this deadline has waited for in `line`.
    pub fn waits_in(&self, line: Line, deadline_us: u64) -> Waits {
        self.waits.since(line, self.arrival_us(deadline_us))
    }

    /// Reports one wait of a request that is still in progress, if it was long enough to matter.
    pub fn explain_part(&mut self, origin: Origin, cause: WaitCause, us: u64) {
        if mark_distance_us(&self.config) <= us && origin.is_client() {
            let mut waits = Box::<Waits>::default();
            waits.add(cause, us);
            self.step.send(origin.core, Message::Waits(origin, waits));
        }
    }

    /// Puts an account before the response that was just sent to `origin`, if there is one. The time that
    /// `waits` lacks went into the request's own work and that of others.
    #[cold]
    #[inline(never)]
    pub fn explain(&mut self, origin: Origin, deadline_us: u64, mut waits: Waits) {
        let age_us = self.step.now_us().saturating_sub(self.arrival_us(deadline_us));
        waits.add(WaitCause::Requests, age_us.saturating_sub(waits.total_us()));
        let outbox = self.step.outbox_mut();
        let recipient = outbox.last().and_then(|(_, message)| match message {
            Message::Put(PutAck { origin, .. })
            | Message::Response(CallResponse { origin, .. }) => Some(*origin),
            _ => None,
        });
        if recipient == Some(origin) && origin.is_client() {
            outbox.insert(outbox.len() - 1, (origin.core, Message::Waits(origin, Box::new(waits))));
        }
    }
}

impl Replica {
    /// Call this when a step's inputs are dispatched, before its work.
    #[inline]
    pub(super) fn account_for_waits(&mut self, wal: &GroupWal<'_>, metrics: &Metrics) {
        if let Some(LastStep { lines: [writes, reads], .. }) = self.cx.waits.last {
            let has_moved = [
                0 < writes.count && writes.cause != self.write_cause(wal),
                0 < reads.count && reads.cause != self.read_cause(wal),
            ];
            self.cx.waits.account(self.cx.step.now_us(), has_moved, metrics);
        }
        let margin_us = self.cx.config.clients.slow_call_us / 8;
        self.cx.waits.notable_deadline_us = self.cx.request_deadline_us().saturating_sub(margin_us);
    }

    /// Call this at the end of a step.
    #[inline]
    pub(super) fn note_waits(&mut self, wal: &GroupWal<'_>) {
        let (writes, reads) = (self.writes.proposals.len(), self.reads.census());
        let (running, paging) = (reads.running, reads.paging + self.writes.paging());
        if writes + reads.queued + running + paging == 0 {
            return self.cx.waits.marks.clear();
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
        cx.waits.mark(&cx.config, now_us, oldest_us);
        cx.waits.last =
            Some(LastStep { began_us: now_us, lines, running, paging, job, job_permille });
    }

    fn write_cause(&self, wal: &GroupWal<'_>) -> WaitCause {
        if self.writes.proposals.throttle.is_holding() {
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
        } else if cx.apply.is_blocked(next - 1, cx.step.now_us()) {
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
