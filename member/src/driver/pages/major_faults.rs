//! Reports an event-loop thread's major page faults to its state machine. They show that the kernel
//! has dropped pages that the state machine takes for resident.
//!
//! Invariants:
//! - Faults from before the thread began to serve clients or host groups are not reported.
//! - The count is read at most every 25 ms, and never wakes a sleeping thread.
//!
//! Source: getrusage(2).

use shard::input::Input;

/// A fault can read megabytes ahead, so the state machine should learn of the first one before the next.
const CHECK_INTERVAL_US: u64 = 25_000;

/// Watches the faults of the thread that uses it.
#[derive(Debug)]
pub struct MajorFaults {
    has_page_file: bool,
    reported: u64,
    next_check_us: u64,
}

impl MajorFaults {
    /// A thread without a page file reports nothing until it hosts a group.
    pub fn new(has_page_file: bool) -> MajorFaults {
        MajorFaults { has_page_file, reported: 0, next_check_us: u64::MAX }
    }

    /// Begins to count.
    pub fn begin(&mut self, now_us: u64) {
        if self.has_page_file {
            self.take_count(now_us);
        }
    }

    /// Begins to count, unless that has begun, because the thread has opened a hosted group's file.
    pub fn begin_for_hosted(&mut self, now_us: u64) {
        if self.next_check_us == u64::MAX {
            self.take_count(now_us);
        }
    }

    /// Appends an input if a check is due and finds new faults.
    #[inline]
    pub fn report(&mut self, now_us: u64, inputs: &mut Vec<Input>) {
        if self.next_check_us <= now_us
            && let count @ 1.. = self.take_count(now_us)
        {
            inputs.push(Input::PagesFaulted { count });
        }
    }

    #[cold]
    fn take_count(&mut self, now_us: u64) -> u64 {
        self.next_check_us = now_us + CHECK_INTERVAL_US;
        // SAFETY: all zeros are a valid `rusage`, and the kernel writes nothing beyond it.
        let usage = unsafe {
            let mut usage: libc::rusage = std::mem::zeroed();
            libc::getrusage(libc::RUSAGE_THREAD, &mut usage);
            usage
        };
        let total = u64::try_from(usage.ru_majflt).unwrap_or(0).max(self.reported);
        total - std::mem::replace(&mut self.reported, total)
    }
}
