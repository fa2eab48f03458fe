//! The `placement` thread, which undoes what pins do wrong while a member runs.
//!
//! - It unpins a core that keeps waiting for its CPU, unless `--pin` is set. A neighbour in another
//!   container shows in no other way.
//! - It unpins io_uring's threads. The kernel starts them as copies of a core, and newer kernels, such as
//!   Linux 6.12, let the core's pin override the mask that the ring has registered for them.
//!
//! Source: proc_pid_task(5), and the kernel's documentation of scheduler statistics.

use std::fs::read_to_string;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::Thread;
use std::time::{Duration, Instant};

use rustix::process::Pid;
use serde_json::json;

use super::{pinned_cpu, unpin};
use crate::base::log::Logger;

static WATCHER: OnceLock<Thread> = OnceLock::new();
static EXPECTS_THREADS: AtomicBool = AtomicBool::new(false);

/// A core that is pinned for as long as it has its CPU to itself.
#[derive(Debug)]
pub(super) struct WatchedCore {
    pub core: u16,
    pub cpu: usize,
    pub thread: Pid,
}

/// How long a thread has run and how long it has waited for a CPU, at the end of the last period.
#[derive(Debug, Default)]
struct Waits {
    ran_ns: u64,
    waited_ns: u64,
    shared_periods: u32,
}

impl WatchedCore {
    fn stays_pinned(&self, waits: &mut Waits, logger: &Logger) -> bool {
        if pinned_cpu(Some(self.thread)) != Some(self.cpu) {
            // A new cpuset or an operator has moved the core, or it has ended.
            return false;
        }
        let text = read(self.thread, "schedstat");
        let mut times = text.split(' ').map_while(|time| time.parse().ok());
        let Some((ran_ns, waited_ns)) = times.next().zip(times.next()) else { return true };
        if !waits.end_period(ran_ns, waited_ns) || unpin(Some(self.thread)).is_err() {
            return true;
        }
        let fields = [("core", json!(self.core)), ("cpu", json!(self.cpu))];
        logger.info("unpinned a core that has to share its CPU", &fields);
        false
    }
}

impl Waits {
    /// Takes the new totals. Returns whether the thread has now shared its CPU for too long.
    fn end_period(&mut self, ran_ns: u64, waited_ns: u64) -> bool {
        let tolerated_ns = (ran_ns.saturating_sub(self.ran_ns) / 4).max(TOLERATED_WAIT_NS);
        let is_shared = tolerated_ns < waited_ns.saturating_sub(self.waited_ns);
        let shared_periods = if is_shared { self.shared_periods + 1 } else { 0 };
        *self = Waits { ran_ns, waited_ns, shared_periods };
        SHARED_PERIODS_MAX <= shared_periods
    }
}

/// Starts the thread, which runs until the process ends. It watches the cores that are sent to it.
pub(super) fn start(logger: Logger) -> io::Result<Sender<WatchedCore>> {
    if std::fs::read_link("/proc/self")?.to_str() != Some(&std::process::id().to_string()) {
        return Err(io::Error::other("/proc belongs to another PID namespace"));
    }
    let (sender, pinned) = channel();
    let thread = std::thread::Builder::new().name("placement".to_owned());
    let handle = thread.spawn(move || run(&pinned, &logger))?;
    WATCHER.get_or_init(|| handle.thread().clone());
    Ok(sender)
}

/// Makes the thread look for new kernel threads soon, instead of at the end of its period.
pub fn expect_kernel_threads() {
    if !EXPECTS_THREADS.load(Ordering::Relaxed) {
        EXPECTS_THREADS.store(true, Ordering::Relaxed);
        WATCHER.get().into_iter().for_each(Thread::unpark);
    }
}

fn run(pinned: &Receiver<WatchedCore>, logger: &Logger) {
    let (mut cores, mut period_began, mut known_links) = (Vec::new(), Instant::now(), None);
    loop {
        if EXPECTS_THREADS.swap(false, Ordering::Relaxed) {
            std::thread::sleep(KERNEL_THREADS_DELAY);
        } else {
            std::thread::park_timeout(PERIOD.saturating_sub(period_began.elapsed()));
        }
        if PERIOD <= period_began.elapsed() {
            (period_began, known_links) = (Instant::now(), None);
            cores.extend(pinned.try_iter().map(|core| (core, Waits::default())));
            cores.retain_mut(|(core, waits)| core.stays_pinned(waits, logger));
        }
        // The directory has a link for each thread, and counting them is cheaper than listing them.
        let links = std::fs::metadata(TASKS).ok().map(|tasks| tasks.nlink());
        if links != known_links {
            known_links = links;
            unpin_kernel_threads();
        }
    }
}

fn unpin_kernel_threads() {
    let Ok(tasks) = std::fs::read_dir(TASKS) else { return };
    let ids = tasks.filter_map(|it| Pid::from_raw(it.ok()?.file_name().to_str()?.parse().ok()?));
    for thread in ids.filter(|id| pinned_cpu(Some(*id)).is_some() && is_of_io_uring(*id)) {
        // The thread may have ended. Older kernels refuse, but those obey the registered mask.
        let _ = unpin(Some(thread));
    }
}

/// Goes by the thread's flags, because it has its core's name until it first runs.
fn is_of_io_uring(thread: Pid) -> bool {
    let stat = read(thread, "stat");
    let flags = stat.rsplit_once(") ").and_then(|it| it.1.split(' ').nth(6)?.parse::<u32>().ok());
    flags.is_some_and(|flags| flags & PF_IO_WORKER != 0)
}

fn read(thread: Pid, name: &str) -> String {
    read_to_string(format!("{TASKS}/{}/{name}", thread.as_raw_nonzero())).unwrap_or_default()
}

const TASKS: &str = "/proc/self/task";
/// From the kernel's sched.h.
const PF_IO_WORKER: u32 = 0x10;
const PERIOD: Duration = Duration::from_secs(1);
/// Page reads can make io_uring start new threads, so during those reads this thread looks for them this often.
const KERNEL_THREADS_DELAY: Duration = Duration::from_millis(10);
/// In each period a core may wait this long, or a quarter as long as it runs.
const TOLERATED_WAIT_NS: u64 = 50_000_000;
const SHARED_PERIODS_MAX: u32 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    /// The period that ends the pin, given the milliseconds run and waited in each.
    fn unpinned_in(periods: &[(u64, u64)]) -> Option<usize> {
        let mut waits = Waits::default();
        periods.iter().position(|(ran, waited)| {
            waits.end_period(waits.ran_ns + ran * 1_000_000, waits.waited_ns + waited * 1_000_000)
        })
    }

    #[test]
    fn only_lasting_waits_end_a_pin() {
        assert_eq!(unpinned_in(&[(500, 500); 9]), Some(2));
        assert_eq!(unpinned_in(&[(10, 100); 9]), Some(2));
        assert_eq!(unpinned_in(&[(900, 100); 9]), None);
        assert_eq!(unpinned_in(&[(1, 20); 9]), None);
        assert_eq!(unpinned_in(&[(500, 500), (500, 500), (990, 10)].repeat(3)), None);
    }
}
