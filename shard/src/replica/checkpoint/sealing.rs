//! Paces the sealing of an interval, which gives its pages their checksums while the next interval is
//! applied.
//!
//! Invariant: sealing gets four work units for each page that the next interval changes, so that it
//! ends long before that interval does. It gets fewer if the step would otherwise take more than
//! twice its usual budget.

use engine::page::checkpoint::CheckpointPlan;
use raft::Configuration;

use crate::replica::state::context::Context;
use crate::replica::state::jobs::Job;
use crate::replica::state::step::STEP_WORK_UNITS;

/// The pages that are sealed for each page that the next interval changes.
const SEALED_PER_CHANGED: u64 = 4;

/// An interval that has ended, with what its checkpoint needs to know about its last entry.
#[derive(Debug)]
pub(super) struct Sealing {
    pub applied_term: u64,
    pub configuration: Configuration,
    /// The dirty pages of the next interval for which earlier slices have done their share of
    /// sealing. For example, if this is 200 and the interval has 300 dirty pages, the next slice owes
    /// 400 units.
    matched_pages: u64,
}

impl Sealing {
    /// Ends the interval.
    pub fn begin(cx: &mut Context) -> Sealing {
        cx.engine.freeze_interval();
        let (applied_term, configuration) =
            (cx.engine.applied_term(), cx.raft.configuration().clone());
        Sealing { applied_term, configuration, matched_pages: 0 }
    }

    /// Runs a slice. The last one returns the plan.
    pub fn run(&mut self, cx: &mut Context, is_awaited: bool) -> Option<CheckpointPlan> {
        let changed = cx.engine.store().dirty_pages().saturating_sub(self.matched_pages);
        let due_units = match is_awaited {
            true => cx.step.part_of(STEP_WORK_UNITS),
            false => (SEALED_PER_CHANGED * changed).try_into().unwrap_or(u32::MAX),
        };
        let job = Job::Sealing { due_units };
        let units = job.slice(&cx.step);
        self.matched_pages += u64::from(units.min(due_units)) / SEALED_PER_CHANGED;
        let units = units.min(cx.config.storage.seal_units_max);
        let plan = cx.engine.seal_some(units);
        cx.step.on_job(job, units);
        cx.step.run_again_if(plan.is_none());
        plan
    }
}
