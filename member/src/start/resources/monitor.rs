//! One thread for the work that concerns the whole process. It measures the heap and the free disk space
//! for the cores, warns of a disk that is filling up, and returns free heap memory to the kernel.
//!
//! Invariant: a *trim* of the heap blocks each thread's allocations in turn. It therefore happens only
//! while the whole member is quiet, or when free memory takes much of the budget.
//!
//! Source: docs/design/memory.md.

use std::path::Path;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use shard::cross_core::MemberWide;

use super::disk_level::Disk;
use crate::start::cores::Plan;

const ROUND: Duration = Duration::from_secs(1);
/// A flood of requests can free much of the budget within one round.
const SAMPLES_PER_ROUND: u32 = 10;
/// The member is quiet in a round in which it uses less CPU time than this.
const QUIET_CPU_TIME: Duration = Duration::from_millis(200);
/// The checkpoints that follow a load have freed its memory after this many rounds.
const SETTLING_ROUNDS: u64 = 3;
/// A quiet member trims the heap this often, for the buffers that no core counts.
const REPEAT_ROUNDS: u64 = 60;
/// It does so at once for this much.
const FREED_BYTES_MIN: u64 = 4 << 20;
/// A light load touches the trimmed memory again, and pays for its page faults. The pause between such
/// trims therefore doubles, up to this many rounds.
const PAUSE_ROUNDS_MAX: u64 = 8;
/// A busy member trims when the uncounted part has grown by the budget divided by this, or by what the heap
/// leaves of the budget.
const FREED_SHARE_MAX: u64 = 12;
/// The free memory that each heap may keep at its end, until a larger block has been freed.
const KEPT_HEAP_BYTES_MAX: u64 = 4 << 20;
/// A trim does not return it, so the cores together keep at most the budget divided by this.
const KEPT_HEAP_SHARE: u64 = 128;

/// Starts the thread, which runs until the process ends.
pub(crate) fn start(plan: &Plan, data_directory: &Path, budget_bytes: u64) -> std::io::Result<()> {
    let (budget, wal_base) = (plan.budget.clone(), plan.hosted_files.wal_base().to_owned());
    keep_freed_buffers(
        KEPT_HEAP_BYTES_MAX.min(budget_bytes / KEPT_HEAP_SHARE / u64::from(plan.config.cores)),
    );
    let start_bytes = heap_bytes();
    let (mut disks, logger) = (Disk::all_of(data_directory, &wal_base), plan.logger.clone());
    let review_disks = move |budget: &MemberWide| {
        budget.set_free_bytes(super::space_of(&wal_base).1);
        disks.iter_mut().for_each(|disk| disk.review(&logger));
    };
    let thread = std::thread::Builder::new().name("monitor".to_owned());
    thread.spawn(move || run(&budget, budget_bytes, start_bytes, review_disks)).map(drop)
}

fn run(
    budget: &MemberWide,
    budget_bytes: u64,
    start_bytes: Option<u64>,
    mut review_disks: impl FnMut(&MemberWide),
) {
    let mut trims = Trims::new(budget_bytes);
    let measure = || {
        let heap_bytes = heap_bytes()?;
        budget.set_heap_bytes(heap_bytes.saturating_sub(start_bytes?));
        Some((heap_bytes, budget.uncounted_bytes()?))
    };
    let excess_bytes = || measure().map_or(0, |(_, excess_bytes)| excess_bytes);
    let trim = |trims: &mut Trims| {
        trim_heap();
        trims.least_bytes = excess_bytes();
    };
    loop {
        let before = cpu_time();
        for _ in 0..SAMPLES_PER_ROUND {
            if measure()
                .is_some_and(|(heap_bytes, excess_bytes)| trims.is_urgent(heap_bytes, excess_bytes))
            {
                trim(&mut trims);
            }
            std::thread::sleep(ROUND / SAMPLES_PER_ROUND);
        }
        let is_quiet = cpu_time().saturating_sub(before) < QUIET_CPU_TIME;
        if trims.is_due(excess_bytes(), is_quiet) {
            trim(&mut trims);
        }
        review_disks(budget);
    }
}

/// Decides on trims by the *excess*: the size of the heap less the counted uses of memory.
struct Trims {
    budget_bytes: u64,
    /// The least excess since the last trim.
    least_bytes: u64,
    quiet_rounds: u64,
    /// The last pause after a trim of freed memory, and the quiet round in which it ends.
    pause_rounds: u64,
    pause_end: u64,
}

impl Trims {
    fn new(budget_bytes: u64) -> Trims {
        Trims { budget_bytes, least_bytes: 0, quiet_rounds: 0, pause_rounds: 0, pause_end: 0 }
    }

    /// Whether the budget needs a trim, however busy the member is.
    fn is_urgent(&mut self, heap_bytes: u64, excess_bytes: u64) -> bool {
        self.least_bytes = self.least_bytes.min(excess_bytes);
        let left_bytes = self.budget_bytes.saturating_sub(heap_bytes).max(FREED_BYTES_MIN);
        left_bytes.min(self.budget_bytes / FREED_SHARE_MAX) <= excess_bytes - self.least_bytes
    }

    /// Whether a round ends with a trim.
    fn is_due(&mut self, excess_bytes: u64, is_quiet: bool) -> bool {
        self.quiet_rounds = if is_quiet { self.quiet_rounds + 1 } else { 0 };
        let has_freed = self.least_bytes + FREED_BYTES_MIN <= excess_bytes;
        if self.quiet_rounds <= SETTLING_ROUNDS || !has_freed {
            (self.pause_rounds, self.pause_end) = (0, 0);
        } else if self.pause_end <= self.quiet_rounds {
            self.pause_rounds = (2 * self.pause_rounds).clamp(1, PAUSE_ROUNDS_MAX);
            self.pause_end = self.quiet_rounds + self.pause_rounds;
            return true;
        }
        self.quiet_rounds % REPEAT_ROUNDS == SETTLING_ROUNDS
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// The resident memory that no file backs (proc_pid_statm(5)).
fn heap_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = text.split(' ').skip(1).map(|field| field.parse::<u64>().ok());
    Some(pages.next()??.saturating_sub(pages.next()??) * rustix::param::page_size() as u64)
}

/// Keeps glibc from returning each step's output buffers to the kernel, which the next step would
/// fault in again. It keeps twice the size of the largest mapped block that has been freed (mallopt(3)).
/// Setting the threshold directly would stop it from rising with larger responses.
fn keep_freed_buffers(kept_bytes: u64) {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(kept_bytes as usize / 2)));
}

fn trim_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call has no precondition and touches free memory only.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_env = "gnu")]
    fn freed_buffers_are_used_again_without_page_faults() {
        let minor_faults = || -> u64 {
            let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
            stat.rsplit_once(") ").unwrap().1.split(' ').nth(7).unwrap().parse().unwrap()
        };
        keep_freed_buffers(KEPT_HEAP_BYTES_MAX);
        let before = minor_faults();
        for _ in 0..100 {
            std::hint::black_box([(); 16].map(|()| vec![1_u8; 64 << 10]));
        }
        // Each round touches 256 pages.
        assert!(minor_faults() - before < 10 * 256);
    }

    #[test]
    fn a_busy_member_trims_its_heap_only_to_keep_its_budget() {
        let mut trims = Trims::new(1200 << 20);
        let busy = [0, 50, 99, 100]
            .map(|mib| trims.is_urgent(0, mib << 20) || trims.is_due(mib << 20, false));
        assert_eq!(busy, [false, false, false, true]);
        assert_eq!([1100, 1190].map(|mib| trims.is_urgent(mib << 20, 10 << 20)), [false, true]);
        let quiet = [0, 0, 0, 3, 4].map(|mib| trims.is_due(mib << 20, true));
        assert_eq!(quiet, [false, false, true, false, true]);
    }

    #[test]
    fn memory_that_keeps_coming_back_is_trimmed_less_often() {
        let mut trims = Trims::new(1200 << 20);
        let rounds: Vec<_> = (1..=28).filter(|_| trims.is_due(40 << 20, true)).collect();
        assert_eq!(rounds, [3, 4, 5, 7, 11, 19, 27]);
        assert_eq!([0, 40].map(|mib| trims.is_due(mib << 20, true)), [false, true]);
    }
}
