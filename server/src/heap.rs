//! Measures the process's heap for the memory budget, on a thread of its own, and returns free heap
//! memory to the kernel when it takes much of the budget.
//!
//! Source: docs/memory.md.

use std::time::Duration;

use shard::shared_budget::SharedBudget;

use crate::driver::affinity::spawn_worker;
use crate::driver::pages::page_worker::trim_heap;
use crate::log::Logger;

const INTERVAL: Duration = Duration::from_millis(100);
/// A trim blocks allocations for a moment, so it waits until the memory that no use accounts for has
/// grown by the budget divided by this.
const FREED_SHARE_MAX: u64 = 12;

/// Starts the thread, which runs until the process ends.
pub(crate) fn monitor(budget: SharedBudget, budget_bytes: u64, logger: &Logger) {
    let start =
        |base_bytes| spawn_worker("heap", move || run(&budget, budget_bytes, base_bytes)).ok();
    if heap_bytes().and_then(start).is_none() {
        let message = "cannot measure the heap, so freed memory is estimated; mount /proc, or raise \
                       the limit on threads";
        logger.warn(message, &[]);
    }
}

fn run(budget: &SharedBudget, budget_bytes: u64, base_bytes: u64) {
    let measure = || {
        budget.set_heap_bytes(heap_bytes()?.saturating_sub(base_bytes));
        budget.uncounted_bytes()
    };
    let mut least_bytes = 0;
    loop {
        if let Some(freed_bytes) = measure() {
            least_bytes = freed_bytes.min(least_bytes);
            if least_bytes + budget_bytes / FREED_SHARE_MAX <= freed_bytes {
                trim_heap();
                least_bytes = measure().unwrap_or(freed_bytes);
            }
        }
        std::thread::sleep(INTERVAL);
    }
}

/// The resident memory that no file backs (proc_pid_statm(5)).
fn heap_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = text.split(' ').skip(1).map(|field| field.parse::<u64>().ok());
    Some(pages.next()??.saturating_sub(pages.next()??) * rustix::param::page_size() as u64)
}
