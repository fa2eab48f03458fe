//! Decides whether the events of the compact revision keep this member's store full, and then proposes to
//! drop them. Each member decides for itself, because quotas and disks differ.
//!
//! Dropping the events is a last resort, because a watch from the compact revision is part of etcd's API. A
//! compaction at a newer revision would also remove them, but the member makes no revision for that purpose,
//! because clients and followers compare revisions.
//!
//! Invariant: the events are dropped only after their compaction is complete, and only if that can end
//! NOSPACE.
//!
//! Source: docs/design/storage.md.

use engine::engine::EventsWeight;
use engine::mvcc::budget::WorkBudget;
use serde_json::json;

use super::planner::Planner;
use super::{PAUSED, unfinished};
use crate::effect::Effects;
use crate::replica::state::context::Context;
use crate::replica::state::jobs::Job;
use crate::replica::write::propose::Proposals;

/// The delay before a proposal that had no effect is made again.
const REPEAT_US: u64 = 1_000_000;
/// A full disk gets this long to recover through the space that the compaction has freed. Freed pages
/// return to the file system only after three checkpoints.
const DISK_WAIT_US: u64 = 10_000_000;
/// For a full disk, the events are dropped only if they take at least this much. The amount is fixed,
/// because the member cannot know how much space the disk lacks.
const DISK_BYTES_MIN: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(in crate::replica) struct KeptEvents {
    weight: EventsWeight,
    planner: Planner,
    /// The compact revision with which the disk has stayed full, and since when.
    disk_full_since: Option<(i64, u64)>,
}

impl KeptEvents {
    /// Whether the events may yet be dropped to bring the store under its quota. The response to a physical
    /// compaction waits meanwhile.
    pub(super) fn is_undecided(&self, cx: &Context) -> bool {
        cx.engine.drop_events_command().is_some()
            && cx.capacity.excess_bytes(&cx.engine).is_some_and(|it| !self.is_below(cx, it))
    }

    fn is_below(&self, cx: &Context, size_bytes: u64) -> bool {
        self.weight.is_complete_for(cx.engine.compact_revision())
            && self.weight.size_bytes() < size_bytes
    }

    /// Forgets since when the disk has been full. If it fills up again, it gets the whole `DISK_WAIT_US` to
    /// recover.
    #[inline]
    pub fn on_no_alarm(&mut self) {
        self.disk_full_since = None;
    }

    /// Estimates the space of the events, one slice per call, and proposes to drop them once the estimate
    /// reaches what the store must free. `is_disk_full` means that the disk is full, and that no free pages
    /// are being returned to it.
    #[cold]
    #[inline(never)]
    pub fn run(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        is_disk_full: bool,
        fx: &mut Effects,
    ) {
        let command = cx.engine.drop_events_command();
        let Some(command) = command.filter(|_| unfinished(&cx.engine).is_none()) else { return };
        let of_disk = is_disk_full.then(|| self.disk_excess_bytes(cx, fx)).flatten();
        let excess = cx.capacity.excess_bytes(&cx.engine).into_iter().chain(of_disk).min();
        let Some(excess_bytes) = excess.filter(|it| !self.is_below(cx, *it)) else { return };
        if !self.planner.is_due(cx, fx) {
            return;
        }
        let (engine, units) = (&cx.engine, Job::Planning.slice(&cx.step));
        let mut budget = WorkBudget::new(units);
        let weigh = || engine.weigh_events(&mut self.weight, &mut budget);
        let weighed = engine.store().pager().without_blocking(weigh);
        cx.step.on_job(Job::Planning, units - budget.units_left());
        if let Err(error) = weighed {
            return self.planner.wait_for(cx, &error, PAUSED, fx);
        }
        if self.weight.size_bytes() < excess_bytes {
            return cx.step.run_again();
        }
        if !proposals.is_task_pending() && cx.leader().is_some() {
            let message = "the events of the compact revision keep the store full, so they are \
                           dropped; watches must start after that revision";
            fx.warn(message, vec![("compact-revision", json!(cx.engine.compact_revision()))]);
            proposals.propose_task(cx, &command);
            self.planner.pause(cx, REPEAT_US, fx);
        }
    }

    /// The least space that dropping the events must free on a full disk. It is `None` until the disk has
    /// stayed full for `DISK_WAIT_US` at this compact revision.
    fn disk_excess_bytes(&mut self, cx: &Context, fx: &mut Effects) -> Option<u64> {
        let (revision, now_us) = (cx.engine.compact_revision(), cx.step.now_us());
        self.disk_full_since.take_if(|(earlier, _)| *earlier != revision);
        let until_us = self.disk_full_since.get_or_insert((revision, now_us)).1 + DISK_WAIT_US;
        if now_us < until_us {
            fx.wake_at(until_us);
        }
        (until_us <= now_us).then_some(DISK_BYTES_MIN)
    }
}
