//! A worker thread that runs an event loop's blocking jobs, such as file I/O and password hashing,
//! and reports their results.
//!
//! Jobs reach the thread through a bounded queue. While the queue is full, new jobs wait in a
//! backlog that the event loop holds.
//!
//! Invariants:
//! - Jobs run in submission order, and each produces at most one report.
//! - If a job fails, the thread reports the error and exits.
//! - The thread wakes the event loop in only three cases: a report is ready, the thread needs jobs
//!   from the backlog, or all jobs are done and the loop has called `is_idle`.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, Sender, TryRecvError, TrySendError, bounded};

use crate::base::error::Fault;
use crate::driver::threads::spawn_worker;
use crate::driver::waker::Waker;

/// The jobs of one kind of worker thread.
pub trait Worker: Send + 'static {
    /// A unit of work.
    type Job: Send + 'static;
    /// The result of a job.
    type Report: Send + 'static;
    /// The thread's name, also used in errors.
    const NAME: &'static str;
    /// How long the thread must be without jobs before `on_idle` is called.
    const IDLE_AFTER: Duration = Duration::from_secs(2);
    /// How many times the thread yields before it sleeps. If the core shares its CPU and submits
    /// the next job right after a report, this saves a sleep and a wake-up.
    const YIELDS: u32 = 0;

    /// Runs one job.
    fn work(&mut self, job: Self::Job) -> Result<Option<Self::Report>, Fault>;

    /// Merges `next` into the last job of the backlog, or returns it if the two cannot be merged.
    fn merge(_waiting: &mut Self::Job, next: Self::Job) -> Option<Self::Job> {
        Some(next)
    }

    /// Called once after the thread has had no job for `IDLE_AFTER`.
    fn on_idle(&mut self) {}
}

/// The core's handle to a worker thread.
#[derive(Debug)]
pub struct WorkerThread<W: Worker> {
    jobs: Option<Sender<W::Job>>,
    backlog: VecDeque<W::Job>,
    reports: Receiver<Result<W::Report, Fault>>,
    /// Jobs submitted but not finished.
    pending: Arc<AtomicUsize>,
    /// The core has called `is_idle`, and must be woken when the last job finishes.
    wakes_when_idle: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

/// Waits for the next job. Returns `None` when the core has closed the queue. Parks the thread
/// instead of blocking on the channel, which would spin first.
fn next_job<W: Worker>(queue: &Receiver<W::Job>, worker: &mut W) -> Option<W::Job> {
    let mut idle_at = None;
    let mut was_idle = false;
    let mut yields = 0;
    loop {
        match queue.try_recv() {
            Ok(job) => return Some(job),
            Err(TryRecvError::Disconnected) => return None,
            Err(TryRecvError::Empty) if yields < W::YIELDS => {
                yields += 1;
                std::thread::yield_now();
            }
            // A job or a disconnect after this point unparks the thread, or makes `park` return at
            // once.
            Err(TryRecvError::Empty) if was_idle => std::thread::park(),
            Err(TryRecvError::Empty) => {
                let now = Instant::now();
                let idle_at = *idle_at.get_or_insert(now + W::IDLE_AFTER);
                if now < idle_at {
                    std::thread::park_timeout(idle_at - now);
                } else {
                    worker.on_idle();
                    was_idle = true;
                }
            }
        }
    }
}

impl<W: Worker> WorkerThread<W> {
    /// Starts the thread.
    pub fn start(mut worker: W, waker: Waker) -> io::Result<WorkerThread<W>> {
        let (jobs, queue) = bounded::<W::Job>(QUEUED_JOBS_MAX);
        let (report, reports) = bounded(QUEUED_JOBS_MAX);
        let pending = Arc::new(AtomicUsize::new(0));
        let done = Arc::clone(&pending);
        let wakes_when_idle = Arc::new(AtomicBool::new(false));
        let wants_idle_wake = Arc::clone(&wakes_when_idle);
        let thread = spawn_worker(W::NAME, move || {
            while let Some(job) = next_job(&queue, &mut worker) {
                let outcome = worker.work(job);
                let failed = outcome.is_err();
                let mut has_report = false;
                if let Some(outcome) = outcome.transpose() {
                    has_report = true;
                    if report.send(outcome).is_err() {
                        return;
                    }
                }
                let is_core_waiting = match done.fetch_sub(1, Ordering::SeqCst) {
                    1 => wants_idle_wake.load(Ordering::SeqCst),
                    // If jobs are pending but the queue is empty, they are in the core's backlog.
                    _ => queue.is_empty(),
                };
                if has_report || is_core_waiting {
                    waker.wake();
                }
                if failed {
                    return;
                }
            }
        })?;
        Ok(WorkerThread {
            jobs: Some(jobs),
            backlog: VecDeque::new(),
            reports,
            pending,
            wakes_when_idle,
            thread: Some(thread),
        })
    }

    /// Submits a job. It waits in the backlog while the queue is full.
    pub fn submit(&mut self, job: W::Job) {
        let job = match self.backlog.back_mut() {
            Some(waiting) => W::merge(waiting, job),
            None => Some(job),
        };
        let Some(job) = job else { return self.send_backlog() };
        assert!(self.backlog.len() < BACKLOG_MAX);
        self.pending.fetch_add(1, Ordering::SeqCst);
        self.backlog.push_back(job);
        self.send_backlog();
    }

    fn send_backlog(&mut self) {
        let jobs = self.jobs.as_ref().expect("taken only when the thread is stopped");
        while let Some(job) = self.backlog.pop_front() {
            match jobs.try_send(job) {
                Ok(()) => {}
                Err(TrySendError::Full(job)) => {
                    self.backlog.push_front(job);
                    break;
                }
                // The thread has ended. `report` returns the reason.
                Err(TrySendError::Disconnected(_)) => return,
            }
        }
        self.wake();
    }

    /// Unparks the thread, so that it sees a new job or the closed queue.
    fn wake(&self) {
        if let Some(thread) = &self.thread {
            thread.thread().unpark();
        }
    }

    /// Takes the next report, if any, and moves backlogged jobs into the queue.
    pub fn report(&mut self) -> Result<Option<W::Report>, Fault> {
        if !self.backlog.is_empty() {
            self.send_backlog();
        }
        match self.reports.try_recv() {
            Ok(report) => report.map(Some),
            Err(TryRecvError::Empty) => Ok(None),
            Err(TryRecvError::Disconnected) => Err(Fault::ThreadEnded(W::NAME)),
        }
    }

    /// Whether jobs are waiting for queue capacity. `report` moves them into the queue.
    pub fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Whether no report is waiting.
    pub fn is_quiet(&self) -> bool {
        self.reports.is_empty()
    }

    /// Whether every job has finished and every report was taken. After the first call, the core is
    /// woken whenever the last pending job finishes.
    pub fn is_idle(&self) -> bool {
        // Set the flag first, so that either this call sees the last job finished or the thread
        // sees the flag.
        self.wakes_when_idle.store(true, Ordering::SeqCst);
        self.pending.load(Ordering::SeqCst) == 0 && self.reports.is_empty()
    }

    /// Waits for the thread to finish all submitted jobs and exit. Discards their reports.
    pub fn stop(&mut self) {
        while !self.backlog.is_empty() && self.thread.as_ref().is_some_and(|t| !t.is_finished()) {
            while self.reports.try_recv().is_ok() {}
            self.send_backlog();
            std::thread::yield_now();
        }
        self.jobs = None;
        self.wake();
        // Drain the reports until the thread exits, so that it never blocks on a full channel.
        while self.reports.recv().is_ok() {}
        if let Some(thread) = self.thread.take() {
            thread.join().expect("a panic ends the process");
        }
    }
}

impl<W: Worker> Drop for WorkerThread<W> {
    fn drop(&mut self) {
        if self.thread.is_some() {
            self.stop();
        }
    }
}

/// The queues are allocated in full, for each worker of each core. Further jobs wait in the backlog.
const QUEUED_JOBS_MAX: usize = 128;
/// The most jobs in the backlog: two checkpoint intervals of single-page writes.
///
/// The limits on unwritten pages and on WAL segments keep the backlog below this. Kinds of job that
/// have no such limit are combined by `Worker::merge`.
const BACKLOG_MAX: usize = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    struct Echo;

    impl Worker for Echo {
        type Job = u64;
        type Report = u64;
        const NAME: &'static str = "echo";

        fn work(&mut self, job: u64) -> Result<Option<u64>, Fault> {
            match job {
                u64::MAX => Err(Fault::ThreadEnded("test")),
                odd if odd % 2 == 1 => Ok(None),
                even => Ok(Some(even)),
            }
        }
    }

    /// A worker that waits at a gate, merges jobs by adding them, and reports nothing.
    struct Adder {
        gate: Receiver<()>,
        sums: Sender<u64>,
    }

    impl Worker for Adder {
        type Job = u64;
        type Report = ();
        const NAME: &'static str = "adder";

        fn work(&mut self, job: u64) -> Result<Option<()>, Fault> {
            // Dropping the sender opens the gate permanently.
            let _ = self.gate.recv();
            self.sums.send(job).expect("the test waits for it");
            Ok(None)
        }

        fn merge(waiting: &mut u64, next: u64) -> Option<u64> {
            if next == ALONE {
                return Some(next);
            }
            *waiting += next;
            None
        }
    }

    const ALONE: u64 = 1 << 40;

    #[test]
    fn merged_jobs_do_not_grow_the_backlog() {
        let (open, gate) = bounded(0);
        let (sums, summed) = crossbeam::channel::unbounded();
        let mut thread = WorkerThread::start(Adder { gate, sums }, Waker::new().unwrap()).unwrap();
        let count = 2 * BACKLOG_MAX as u64;
        for _ in 0..count {
            thread.submit(1);
        }
        thread.submit(ALONE);
        assert!(thread.backlog.len() <= 2);
        drop(open);
        thread.stop();
        let summed: Vec<_> = summed.iter().collect();
        assert_eq!(summed.iter().sum::<u64>(), count + ALONE);
        assert_eq!(summed.last(), Some(&ALONE));
    }

    /// These jobs produce no reports, so only the backlog can cause the wake-up.
    #[test]
    fn a_sleeping_core_is_woken_to_submit_its_backlog() {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let (open, gate) = bounded(0);
        let (sums, summed) = crossbeam::channel::unbounded();
        let waker = Waker::new().unwrap();
        let mut thread = WorkerThread::start(Adder { gate, sums }, waker.clone()).unwrap();
        let count = QUEUED_JOBS_MAX as u64 + 10;
        for _ in 0..count {
            thread.submit(ALONE);
        }
        assert!(thread.has_backlog());
        drop(open);
        while !thread.is_idle() {
            waker.prepare_sleep();
            if !waker.take_work() {
                let mut ready = [PollFd::new(&waker, PollFlags::IN)];
                let limit = Timespec { tv_sec: 20, tv_nsec: 0 };
                assert_eq!(poll(&mut ready, Some(&limit)), Ok(1), "the core was not woken");
                waker.drain();
            }
            waker.mark_awake();
            assert!(thread.report().unwrap().is_none());
        }
        assert_eq!(summed.len() as u64, count);
    }

    #[test]
    fn a_job_without_a_report_wakes_only_a_core_that_waits_for_idleness() {
        for is_core_waiting in [false, true] {
            let (open, gate) = bounded(0);
            let (sums, _summed) = bounded(1);
            let waker = Waker::new().unwrap();
            let mut thread = WorkerThread::start(Adder { gate, sums }, waker.clone()).unwrap();
            thread.submit(1);
            assert!(!is_core_waiting || !thread.is_idle());
            drop(open);
            thread.stop();
            assert_eq!(waker.has_work(), is_core_waiting);
        }
    }

    fn next(thread: &mut WorkerThread<Echo>) -> Result<u64, Fault> {
        loop {
            if let Some(report) = thread.report()? {
                return Ok(report);
            }
            std::thread::yield_now();
        }
    }

    /// A worker that signals each call of `on_idle`.
    struct Idler(Sender<()>);

    impl Worker for Idler {
        type Job = u64;
        type Report = u64;
        const NAME: &'static str = "idler";
        const IDLE_AFTER: Duration = Duration::from_millis(1);

        fn work(&mut self, job: u64) -> Result<Option<u64>, Fault> {
            Ok(Some(job))
        }

        fn on_idle(&mut self) {
            self.0.send(()).expect("the test waits for it");
        }
    }

    #[test]
    fn an_idle_thread_is_woken_by_a_job_and_by_stop() {
        let (idle_sender, idle_calls) = bounded(1);
        let mut thread = WorkerThread::start(Idler(idle_sender), Waker::new().unwrap()).unwrap();
        for n in 0..20 {
            idle_calls.recv().expect("the thread becomes idle");
            assert!(idle_calls.is_empty(), "on_idle is called once per idle period");
            thread.submit(n);
            let report = loop {
                if let Some(report) = thread.report().unwrap() {
                    break report;
                }
                std::thread::yield_now();
            };
            assert_eq!(report, n);
        }
        idle_calls.recv().expect("the thread becomes idle");
        thread.stop();
        assert!(idle_calls.recv().is_err(), "the worker was dropped");
    }

    #[test]
    fn backlogged_jobs_run_in_order() {
        let mut thread = WorkerThread::start(Echo, Waker::new().unwrap()).unwrap();
        let count = 5 * QUEUED_JOBS_MAX as u64;
        for n in 0..count {
            thread.submit(n);
        }
        for n in (0..count).step_by(2) {
            assert_eq!(next(&mut thread).unwrap(), n);
        }
        while !thread.is_idle() {
            std::thread::yield_now();
        }
    }

    #[test]
    fn an_error_is_reported_and_ends_the_work() {
        let mut thread = WorkerThread::start(Echo, Waker::new().unwrap()).unwrap();
        thread.submit(2);
        thread.submit(u64::MAX);
        thread.submit(4);
        assert_eq!(next(&mut thread).unwrap(), 2);
        assert!(matches!(next(&mut thread), Err(Fault::ThreadEnded("test"))));
        assert!(matches!(next(&mut thread), Err(Fault::ThreadEnded("echo"))));
    }

    #[test]
    fn stopping_finishes_all_submitted_jobs() {
        let mut thread = WorkerThread::start(Echo, Waker::new().unwrap()).unwrap();
        for n in 0..3 * QUEUED_JOBS_MAX as u64 {
            thread.submit(n);
        }
        thread.stop();
        assert_eq!(thread.pending.load(Ordering::SeqCst), 0);
    }
}
