//! One thread for the work that concerns the whole process. It measures the heap and the free disk space
//! for the cores, warns of a disk that is filling up, and returns free heap memory to the kernel. It also
//! provides what a lone member needs (`start/lone_member.rs`), and notices lost files (`files/presence.rs`).
//!
//! Invariant: only this thread *trims* the heap, so no core waits while the kernel takes the memory back.
//! The exception is a heap that nearly fills the budget: each thread then returns the memory that it frees.
//!
//! Source: docs/design/memory.md.

use std::path::Path;
use std::time::Duration;

use shard::cross_core::MemberWide;

use super::disk_level::Disk;
use crate::files::presence;
use crate::start::cores::Plan;

const ROUND: Duration = Duration::from_secs(1);
/// A flood of requests can free much of the budget within one round.
const SAMPLES_PER_ROUND: u32 = 10;
/// A lost file must be noticed well within a second, but each look costs a system call for every keyspace.
const SAMPLES_PER_FILE_REVIEW: u32 = 3;
/// The heap is trimmed this often, for the buffers that no core counts.
const REPEAT_ROUNDS: u64 = 60;
/// The first such trim returns what the start has used.
const FIRST_ROUND: u64 = 3;
/// A round that has freed this much ends with a trim.
const FREED_BYTES_MIN: u64 = 4 << 20;
/// A load touches the trimmed memory again, and pays for its page faults. The pause between such
/// trims therefore doubles, up to this many rounds.
const PAUSE_ROUNDS_MAX: u64 = 8;
/// A trim is urgent when the uncounted part has grown by the budget divided by this, or by what the heap
/// leaves of the budget.
const FREED_SHARE_MAX: u64 = 12;
/// The heap nearly fills the budget when it leaves less than the budget divided by this.
const LEFT_SHARE_MIN: u64 = 8;

/// How the member gives free memory back to the kernel.
#[derive(Clone, Copy, Debug)]
pub struct Allocator {
    /// Returns the free memory of all threads. It must not stop them.
    pub trim: fn(),
    /// Sets whether each thread returns memory as soon as it frees it.
    pub return_at_once: fn(bool),
}

/// Starts the thread, which runs until the process ends. It calls `on_sample` ten times a second.
pub(crate) fn start(
    plan: &Plan,
    on_sample: impl Fn() + Send + 'static,
    data_directory: &Path,
    budget_bytes: u64,
    allocator: Allocator,
) -> std::io::Result<()> {
    let (budget, wal_base) = (plan.budget.clone(), plan.hosted_files.wal_base().to_owned());
    let start_bytes = heap_bytes();
    let (mut disks, logger) = (Disk::all_of(data_directory, &wal_base), plan.logger.clone());
    let data_directory = data_directory.to_owned();
    let measured = budget.clone();
    measured.set_pages_free_bytes(super::space_of(&data_directory).1);
    let sample_and_pause = move || {
        on_sample();
        let samples = measured.take_samples_wanted();
        for _ in 0..samples {
            measured.set_free_bytes(super::space_of(&wal_base).1);
            measured.set_pages_free_bytes(super::space_of(&data_directory).1);
            std::thread::sleep(ROUND / SAMPLES_PER_ROUND / samples);
        }
    };
    let review_disks = move || disks.iter_mut().for_each(|disk| disk.review(&logger));
    let thread = std::thread::Builder::new().name("monitor".to_owned());
    let run =
        move || run(&budget, budget_bytes, start_bytes, allocator, sample_and_pause, review_disks);
    thread.spawn(run).map(drop)
}

fn run(
    budget: &MemberWide,
    budget_bytes: u64,
    start_bytes: Option<u64>,
    allocator: Allocator,
    sample_and_pause: impl Fn(),
    mut review_disks: impl FnMut(),
) {
    let mut trims = Trims::new(budget_bytes);
    let measure = || {
        let heap_bytes = heap_bytes()?;
        budget.set_heap_bytes(heap_bytes.saturating_sub(start_bytes?));
        Some((heap_bytes, budget.uncounted_bytes()?))
    };
    let excess_bytes = || measure().map_or(0, |(_, excess_bytes)| excess_bytes);
    let trim = |trims: &mut Trims| {
        (allocator.trim)();
        trims.least_bytes = excess_bytes();
    };
    loop {
        for sample in 0..SAMPLES_PER_ROUND {
            if sample % SAMPLES_PER_FILE_REVIEW == 0 {
                presence::review(None);
            }
            let (heap_bytes, excess_bytes) = measure().unwrap_or_default();
            // No trim can return free memory once a buffer has taken it, however little of it the buffer uses.
            (allocator.return_at_once)(trims.is_nearly_full(heap_bytes));
            if trims.is_urgent(heap_bytes, excess_bytes) {
                trim(&mut trims);
            }
            sample_and_pause();
        }
        if trims.is_due(excess_bytes()) {
            trim(&mut trims);
        }
        review_disks();
    }
}

/// Decides on trims by the *excess*: the size of the heap less the counted uses of memory.
struct Trims {
    budget_bytes: u64,
    /// The least excess since the last trim.
    least_bytes: u64,
    rounds: u64,
    /// The last pause after a trim of freed memory, and the round in which it ends.
    pause_rounds: u64,
    pause_end: u64,
}

impl Trims {
    fn new(budget_bytes: u64) -> Trims {
        Trims { budget_bytes, least_bytes: 0, rounds: 0, pause_rounds: 0, pause_end: 0 }
    }

    fn is_nearly_full(&self, heap_bytes: u64) -> bool {
        self.budget_bytes.saturating_sub(heap_bytes) < self.budget_bytes / LEFT_SHARE_MIN
    }

    /// Whether the budget needs a trim at once.
    fn is_urgent(&mut self, heap_bytes: u64, excess_bytes: u64) -> bool {
        self.least_bytes = self.least_bytes.min(excess_bytes);
        let left_bytes = self.budget_bytes.saturating_sub(heap_bytes).max(FREED_BYTES_MIN);
        left_bytes.min(self.budget_bytes / FREED_SHARE_MAX) <= excess_bytes - self.least_bytes
    }

    /// Whether a round ends with a trim.
    fn is_due(&mut self, excess_bytes: u64) -> bool {
        self.rounds += 1;
        if self.pause_end <= self.rounds {
            if self.least_bytes + FREED_BYTES_MIN <= excess_bytes {
                self.pause_rounds = (2 * self.pause_rounds).clamp(1, PAUSE_ROUNDS_MAX);
                self.pause_end = self.rounds + self.pause_rounds;
                return true;
            }
            self.pause_rounds = 0;
        }
        self.rounds % REPEAT_ROUNDS == FIRST_ROUND
    }
}

/// The resident memory that no file backs (proc_pid_statm(5)).
fn heap_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/statm").ok()?;
    Some(heap_pages(&text)? * rustix::param::page_size() as u64)
}

/// The program's own code is in a file. A kernel that reports no pages of files, as gVisor does, therefore
/// cannot distinguish the heap from the store's mapped pages.
fn heap_pages(statm: &str) -> Option<u64> {
    let mut pages = statm.split(' ').skip(1).map(|field| field.parse::<u64>().ok());
    let (resident, of_files) = (pages.next()??, pages.next()??);
    (0 < of_files).then_some(resident.saturating_sub(of_files))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_heap_is_unknown_if_the_kernel_does_not_count_the_pages_of_files() {
        assert_eq!(heap_pages("9000 700 200 1 0 80 0\n"), Some(500));
        assert_eq!(heap_pages("9000 700 0 0 0 0 0\n"), None);
    }

    #[test]
    fn a_trim_is_urgent_only_to_keep_the_budget() {
        let mut trims = Trims::new(1200 << 20);
        let urgent = [0, 50, 99, 100].map(|mib| trims.is_urgent(0, mib << 20));
        assert_eq!(urgent, [false, false, false, true]);
        assert_eq!([1100, 1190].map(|mib| trims.is_urgent(mib << 20, 10 << 20)), [false, true]);
        let due = [0, 0, 0, 3, 4].map(|mib| trims.is_due(mib << 20));
        assert_eq!(due, [false, false, true, false, true]);
    }

    #[test]
    fn threads_return_memory_themselves_only_in_the_last_eighth_of_the_budget() {
        let trims = Trims::new(800 << 20);
        let full = [0, 700, 701, 900].map(|mib| trims.is_nearly_full(mib << 20));
        assert_eq!(full, [false, false, true, true]);
    }

    #[test]
    fn memory_that_keeps_coming_back_is_trimmed_less_often() {
        let mut trims = Trims::new(1200 << 20);
        let rounds: Vec<_> = (1..=31).filter(|_| trims.is_due(40 << 20)).collect();
        assert_eq!(rounds, [1, 2, 3, 4, 8, 16, 24]);
        assert_eq!([0, 40, 40].map(|mib| trims.is_due(mib << 20)), [false, true, true]);
    }
}
