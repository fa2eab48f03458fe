//! The shared state of a running load generator. It supplies the next key, records latencies and
//! failures for another thread to collect, and provides the timer that paces requests at a fixed
//! rate.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;

use crate::workload::Workload;

/// The latencies and failures recorded in one window.
#[derive(Clone, Debug)]
pub struct Tally {
    latencies_ns: Histogram<u64>,
    /// The number of failed requests.
    pub failures: u64,
    /// The error of the first failed request.
    pub failure: Option<String>,
    /// The number of transactions whose comparison failed.
    pub guards_failed: u64,
}

impl Tally {
    /// The number of successful requests.
    pub fn calls(&self) -> u64 {
        self.latencies_ns.len()
    }

    /// The latency at `quantile`, such as 0.99.
    pub fn latency(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.latencies_ns.value_at_quantile(quantile))
    }

    /// The longest latency.
    pub fn latency_max(&self) -> Duration {
        Duration::from_nanos(self.latencies_ns.max())
    }
}

impl Default for Tally {
    fn default() -> Tally {
        let latencies_ns = Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3)
            .expect("the histogram's bounds are valid");
        Tally { latencies_ns, failures: 0, failure: None, guards_failed: 0 }
    }
}

/// Longer latencies are recorded as this value.
const LATENCY_NS_MAX: u64 = 600 * 1_000_000_000;

/// The state shared between the load's thread and its owner.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    is_stopped: AtomicBool,
    tally: Mutex<Tally>,
}

impl Shared {
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(crate) fn take(&self) -> Tally {
        std::mem::take(&mut self.tally())
    }

    /// Locks the tally. While it is locked, the load's thread blocks at its next response.
    pub(crate) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The load thread's handle for taking keys and recording results.
#[derive(Debug)]
pub(crate) struct Recorder {
    shared: Arc<Shared>,
    workload: RefCell<Workload>,
    remaining: Cell<Option<u64>>,
}

impl Recorder {
    pub(crate) fn new(shared: Arc<Shared>, workload: Workload, calls: Option<u64>) -> Recorder {
        Recorder { shared, workload: RefCell::new(workload), remaining: Cell::new(calls) }
    }

    /// Whether more requests may be sent.
    pub(crate) fn may_continue(&self) -> bool {
        !self.shared.is_stopped.load(Ordering::Relaxed) && self.remaining.get() != Some(0)
    }

    /// Claims one request from the plan. Returns false if the load is stopped or finished.
    pub(crate) fn try_begin(&self) -> bool {
        if !self.may_continue() {
            return false;
        }
        self.remaining.set(self.remaining.get().map(|remaining| remaining - 1));
        true
    }

    pub(crate) fn next_put(&self, key: &mut Vec<u8>) -> Bytes {
        self.workload.borrow_mut().next_put(key)
    }

    pub(crate) fn next_key(&self, key: &mut Vec<u8>) {
        self.workload.borrow_mut().next_key(key);
    }

    /// Writes the key for a worker's transactions into `key`. Each worker has its own, to avoid
    /// conflicts.
    pub(crate) fn worker_key(&self, worker: usize, key: &mut Vec<u8>) {
        let workload = self.workload.borrow();
        workload.write_key(worker as u64 % workload.keys(), key);
    }

    pub(crate) fn succeeded(&self, due: Instant) {
        let elapsed = u64::try_from(due.elapsed().as_nanos()).unwrap_or(u64::MAX);
        self.shared.tally().latencies_ns.saturating_record(elapsed);
    }

    pub(crate) fn guard_failed(&self) {
        self.shared.tally().guards_failed += 1;
    }

    pub(crate) fn failed(&self, error: &dyn std::fmt::Display) {
        let mut tally = self.shared.tally();
        tally.failures += 1;
        if tally.failure.is_none() {
            tally.failure = Some(error.to_string());
        }
    }
}

/// A fixed-rate timer with microsecond resolution. It uses a timerfd, because tokio's timer has
/// millisecond resolution.
pub(crate) struct Ticker {
    timer: tokio::io::unix::AsyncFd<std::os::fd::OwnedFd>,
    due_next: Instant,
    period: Duration,
}

impl Ticker {
    pub(crate) fn new(per_s: u32) -> std::io::Result<Ticker> {
        use rustix::time::{
            Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
            timerfd_settime,
        };
        assert!(0 < per_s);
        let period = Duration::from_secs(1) / per_s;
        let timer = timerfd_create(
            TimerfdClockId::Monotonic,
            TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC,
        )?;
        let every =
            Timespec { tv_sec: period.as_secs() as i64, tv_nsec: i64::from(period.subsec_nanos()) };
        let setting = Itimerspec { it_interval: every, it_value: every };
        let due_next = Instant::now() + period;
        timerfd_settime(&timer, TimerfdTimerFlags::empty(), &setting)?;
        // SAFETY: an `OwnedFd` refers to the same open descriptor for as long as it lives, and no
        // other code closes it.
        let timer = unsafe { tokio::io::unix::AsyncFd::register(timer) }?;
        Ok(Ticker { timer, due_next, period })
    }

    /// Waits for the next tick, and appends the scheduled time of each request that is now due.
    /// Cancel-safe.
    pub(crate) async fn tick(&mut self, due: &mut impl Extend<Instant>) -> std::io::Result<()> {
        loop {
            let mut ready = self.timer.readable().await?;
            // The read only clears the timer; the clock decides which requests are due.
            let mut count = [0; 8];
            match rustix::io::read(self.timer.get_ref(), &mut count) {
                Ok(_size) => {
                    let now = Instant::now();
                    while self.due_next <= now {
                        due.extend([self.due_next]);
                        self.due_next += self.period;
                    }
                    return Ok(());
                }
                Err(rustix::io::Errno::AGAIN) => ready.clear_ready(),
                Err(error) => return Err(error.into()),
            }
        }
    }
}
