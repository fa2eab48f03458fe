//! Frees memory in slices once a checkpoint is durable, because freeing it all would make one step long.
//! It drops the checkpoint's writes and the log entries that are no longer needed, and lets the store
//! count the written pages as resident.
//!
//! Invariant: nothing waits for this. It only frees and accounts for memory.

use engine::mvcc::budget::WorkBudget;
use engine::page::checkpoint::PageWrite;

use crate::replica::state::context::Context;
use crate::replica::state::jobs::Job;

/// What one work unit drops.
const WRITES_PER_UNIT: usize = 32;
const ENTRIES_PER_UNIT: u64 = 16;
/// The writes that are dropped before the first slice, because the store takes back some of their
/// buffers as soon as it learns that the checkpoint is durable.
const FIRST_WRITES: usize = 8_192;

#[derive(Debug)]
pub(super) struct Tidying {
    /// Each write shares its buffer with the store, which can reuse the buffer only once the write is
    /// dropped. The store takes the buffers back from last to first, so the writes are dropped in that
    /// order too.
    writes: Vec<PageWrite>,
}

impl Tidying {
    /// Call this before the store learns that `writes` are durable.
    pub fn begin(mut writes: Vec<PageWrite>) -> Tidying {
        writes.truncate(writes.len().saturating_sub(FIRST_WRITES));
        Tidying { writes }
    }

    /// Runs a slice. Returns true after the last.
    pub fn run(&mut self, cx: &mut Context) -> bool {
        let units = Job::Tidying.slice(&cx.step);
        let mut budget = WorkBudget::new(units);
        let dropped = self.writes.len().min(units as usize * WRITES_PER_UNIT);
        self.writes.truncate(self.writes.len() - dropped);
        budget.spend((dropped / WRITES_PER_UNIT) as u32);
        budget.spend(cx.engine.store_mut().tidy_some(budget.units_left()));
        if cx.store.is_open() {
            let applied = cx.engine.applied_index();
            let entries_max = u64::from(budget.units_left()) * ENTRIES_PER_UNIT;
            let dropped =
                cx.durable.trim_log(&mut cx.raft, (applied, entries_max), &cx.config, &cx.share);
            budget.spend((dropped / ENTRIES_PER_UNIT) as u32);
        }
        cx.step.on_job(Job::Tidying, units - budget.units_left());
        cx.step.run_again_if(budget.is_spent());
        !budget.is_spent()
    }
}
