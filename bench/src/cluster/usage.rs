//! The CPU time, memory and disk writes of a member, read from the kernel or from its metrics.
//!
//! Invariant: what cannot be measured is `None`, and so is any sum that would include it.

use std::time::Duration;

use nix::time::clock_getcpuclockid;
use serde::{Deserialize, Serialize};

use super::metrics::Metrics;
use crate::error::{BenchError, io_error};
use crate::host;

/// What one member, or several together, have used since they started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// User and system time. A remote member usually reports it in steps of 10 ms.
    pub cpu: Option<Duration>,
    /// Resident memory, including mapped files.
    pub resident_bytes: Option<u64>,
    /// Bytes written directly, plus the page cache that was made dirty, in whole folios. It leaves
    /// out the file system's journal, and is unknown for remote members and in memory.
    pub written_bytes: Option<u64>,
}

impl Usage {
    /// A process that has not run.
    pub(super) const ZERO: Usage =
        Usage { cpu: Some(Duration::ZERO), resident_bytes: Some(0), written_bytes: Some(0) };

    /// The CPU time and the writes since `before`, with the memory of `self`. A counter that fell,
    /// because a remote member restarted, is unknown.
    #[must_use]
    pub fn since(&self, before: &Usage) -> Usage {
        let written = self.written_bytes.zip(before.written_bytes);
        Usage {
            cpu: self.cpu.zip(before.cpu).and_then(|(now, then)| now.checked_sub(then)),
            written_bytes: written.and_then(|(now, then)| now.checked_sub(then)),
            ..*self
        }
    }

    #[must_use]
    pub(super) fn plus(self, other: Usage) -> Usage {
        let add = |a: Option<u64>, b: Option<u64>| a?.checked_add(b?);
        Usage {
            cpu: self.cpu.zip(other.cpu).and_then(|(a, b)| a.checked_add(b)),
            resident_bytes: add(self.resident_bytes, other.resident_bytes),
            written_bytes: add(self.written_bytes, other.written_bytes),
        }
    }

    pub(super) fn of_process(process: u32) -> Usage {
        let files = host::process(process);
        Usage {
            cpu: cpu_time_of(process).ok(),
            resident_bytes: files.as_ref().and_then(|it| Some(it.status().ok()?.vmrss? << 10)),
            written_bytes: files.and_then(|it| Some(it.io().ok()?.write_bytes)),
        }
    }

    pub(super) fn of_metrics(metrics: &Metrics) -> Usage {
        let cpu_s = metrics.number("process_cpu_seconds_total");
        Usage {
            cpu: cpu_s.and_then(|cpu_s| Duration::try_from_secs_f64(cpu_s).ok()),
            resident_bytes: metrics.count("process_resident_memory_bytes"),
            written_bytes: None,
        }
    }
}

/// The user and system CPU time of a process in nanoseconds, including its io_uring workers and
/// threads that have exited.
///
/// # Errors
/// If the process no longer exists.
pub fn cpu_time_of(process: u32) -> Result<Duration, BenchError> {
    let clock = clock_getcpuclockid(nix::unistd::Pid::from_raw(process as i32));
    let time = clock.and_then(|clock| clock.now());
    time.map(Duration::from).map_err(io_error("reading the member's CPU time"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_includes_threads_that_have_exited() {
        let before = cpu_time_of(std::process::id()).unwrap();
        let thread = std::thread::spawn(|| {
            let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
            Duration::try_from(time).unwrap()
        });
        let spent = thread.join().unwrap();
        assert!(before + spent <= cpu_time_of(std::process::id()).unwrap());
    }

    #[test]
    fn unknown_parts_make_sums_and_differences_unknown() {
        let second = Usage { cpu: Some(Duration::from_secs(1)), ..Usage::ZERO };
        assert_eq!(second.plus(second).since(&second), second);
        assert_eq!(second.plus(Usage::default()), Usage::default());
        assert_eq!(Usage::ZERO.since(&second).cpu, None);
    }
}
