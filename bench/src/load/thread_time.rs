//! Lets one thread read how long another has run and has waited for a CPU, without interrupting
//! it. The times come from the kernel's scheduler statistics; where those are missing, and after
//! the thread has ended, from what the thread last published.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use procfs::FromRead;
use procfs::process::Schedstat;
use rustix::time::{ClockId, clock_gettime};

/// The time that a thread has spent runnable.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ThreadTime {
    /// On a CPU.
    pub running: Duration,
    /// Waiting for a CPU.
    pub waiting: Duration,
}

impl ThreadTime {
    pub fn runnable(self) -> Duration {
        self.running + self.waiting
    }

    pub fn since(self, before: ThreadTime) -> ThreadTime {
        ThreadTime {
            running: self.running.saturating_sub(before.running),
            waiting: self.waiting.saturating_sub(before.waiting),
        }
    }
}

/// The clock of one thread.
#[derive(Debug, Default)]
pub(super) struct ThreadClock {
    statistics: OnceLock<Option<File>>,
    published: Mutex<ThreadTime>,
}

impl ThreadClock {
    /// The measured thread calls this when it starts, from time to time, and before it ends.
    pub fn publish(&self) {
        self.statistics.get_or_init(|| File::open("/proc/thread-self/schedstat").ok());
        let time = self.read_statistics().unwrap_or_else(|| ThreadTime {
            running: clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default(),
            waiting: Duration::ZERO,
        });
        *self.published.lock().unwrap_or_else(PoisonError::into_inner) = time;
    }

    pub fn read(&self) -> ThreadTime {
        self.read_statistics()
            .unwrap_or_else(|| *self.published.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn read_statistics(&self) -> Option<ThreadTime> {
        let mut buffer = [0; 80];
        let size = self.statistics.get()?.as_ref()?.read_at(&mut buffer, 0).ok()?;
        let times = Schedstat::from_read(&buffer[..size]).ok()?;
        let [running, waiting] =
            [times.sum_exec_runtime, times.run_delay].map(Duration::from_nanos);
        Some(ThreadTime { running, waiting })
    }
}
