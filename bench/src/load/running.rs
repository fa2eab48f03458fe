//! The owner's handle to a running load: it starts the generator threads, takes windows, pauses and
//! stops.
//!
//! Invariants:
//! - Consecutive windows neither lose a call nor count one twice.
//! - No generator thread outlives its handle.

use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::control::{Control, Job};
use super::generator;
use super::plan::Plan;
use super::tally::Tally;
use super::thread_time::ThreadTime;
use crate::cluster::member::cpu_time_of;
use crate::error::{BenchError, io_error};
use crate::host::Stolen;
use crate::interrupt;

/// The results of one measured window.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The window's length.
    pub elapsed: Duration,
    /// What the load recorded in the window.
    pub tally: Tally,
    /// The total CPU time of the members in the window, if their process IDs are known.
    pub member_cpu: Option<Duration>,
}

impl Outcome {
    /// Successful calls per second.
    pub fn per_s(&self) -> f64 {
        self.tally.per_s()
    }

    /// The members' CPU time per call, in microseconds.
    pub fn cpu_us(&self) -> Option<f64> {
        let calls = self.tally.calls().max(1) as f64;
        self.member_cpu.map(|cpu| cpu.as_secs_f64() * 1e6 / calls)
    }
}

/// A handle to a running load. Dropping it stops the load.
#[derive(Debug)]
pub struct Running {
    control: Arc<Control>,
    threads: Vec<JoinHandle<()>>,
    /// When the current window began, and each thread's time and the stolen time then.
    window: Mutex<(Instant, Vec<ThreadTime>, Stolen)>,
}

impl Running {
    pub(super) fn start(plan: Plan, job: Job) -> Result<Running, BenchError> {
        let control = Arc::new(Control::new(plan, job));
        let window = (
            Instant::now(),
            vec![ThreadTime::default(); control.thread_count()],
            Stolen::default(),
        );
        let mut running = Running { control, threads: Vec::new(), window: Mutex::new(window) };
        // A thread drops its sender when it is ready, or when it ends.
        let (preparing, all_ready) = mpsc::channel::<()>();
        for thread in 0..running.control.thread_count() {
            let (control, preparing) = (running.control.clone(), preparing.clone());
            let spawned = std::thread::Builder::new()
                .name(format!("load-{thread}"))
                .spawn(move || generator::run(&control, thread, preparing));
            running.threads.push(spawned.map_err(io_error("starting a thread for the load"))?);
        }
        drop(preparing);
        all_ready.iter().for_each(drop);
        if running.control.is_stopping() {
            running.wait()?;
        }
        running.begin_window();
        running.control.resume();
        Ok(running)
    }

    /// Discards the results so far and starts a new window.
    pub fn begin_window(&self) -> Instant {
        drop(self.next_window());
        Instant::now()
    }

    /// Returns the calls that completed since the window began, and starts the next window. Such
    /// windows form a timeline, and add up with [`Tally::merge`].
    pub fn next_window(&self) -> Tally {
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        let (begin, times, stolen) = &mut *window;
        let mut fresh: Vec<Tally> = times.iter().map(|_| Tally::default()).collect();
        let now = Instant::now();
        for (thread, tally) in fresh.iter_mut().enumerate() {
            std::mem::swap(&mut self.control.recorder(thread).tally, tally);
        }
        let mut tally = fresh.pop().expect("a load has a thread");
        fresh.iter().for_each(|other| tally.add_counts(other));
        // The window of a load that has made all its calls ends with the last of them.
        let has_run_out = self.is_finished() && !self.control.is_stopping();
        let end = tally.last_call.filter(|_| has_run_out).unwrap_or(now);
        tally.elapsed = end.saturating_duration_since(std::mem::replace(begin, now));
        let stolen_before = std::mem::replace(stolen, Stolen::now());
        tally.stolen = stolen.since(&stolen_before);
        for (thread, before) in times.iter_mut().enumerate() {
            let time = self.control.clock(thread).read();
            let spent = time.since(std::mem::replace(before, time));
            if tally.generator.runnable() < spent.runnable() {
                tally.generator = spent;
            }
        }
        tally
    }

    /// Like [`Running::next_window`], for the end of a measurement: the latencies of an open loop
    /// include the age of everything that is due but not complete.
    pub fn end_window(&self) -> Tally {
        let control = &self.control;
        if control.plan.watchers() == 0 {
            for thread in 0..control.thread_count() {
                control.recorder(thread).record_pending_calls(Instant::now());
            }
        } else {
            let now = Instant::now();
            let received = control.deliveries.received();
            control.recorder(0).record_pending_events(now, received);
        }
        self.next_window()
    }

    /// Waits for `warmup`, then measures a window of length `measured`.
    ///
    /// # Errors
    /// If the load ended early, a member's process has exited, or the process is interrupted.
    pub fn measure(
        &self,
        [warmup, measured]: [Duration; 2],
        processes: &[u32],
    ) -> Result<Outcome, BenchError> {
        self.sleep(warmup)?;
        let cpu_before = cpu_time_of_all(processes)?;
        self.begin_window();
        self.sleep(measured)?;
        let tally = self.end_window();
        let cpu_after = cpu_time_of_all(processes)?;
        let member_cpu = (!processes.is_empty()).then(|| cpu_after - cpu_before);
        Ok(Outcome { elapsed: tally.elapsed, tally, member_cpu })
    }

    /// Whether the load has ended: it has made all calls, was interrupted, or has failed.
    pub fn is_finished(&self) -> bool {
        self.control.is_stopping() || self.threads.iter().all(JoinHandle::is_finished)
    }

    /// Runs `work` while the load is idle, with its connections open. First waits, for at most 30
    /// seconds, until the calls in flight have completed. An open loop records its backlog as
    /// pending, and starts a new schedule afterwards.
    pub fn pause_for<T>(&self, work: impl FnOnce() -> T) -> T {
        self.pause();
        let result = work();
        self.control.resume();
        result
    }

    /// Pauses like [`Running::pause_for`], but does not resume: no further call begins.
    pub fn pause(&self) {
        self.control.pause();
        let begin = Instant::now();
        while !self.control.is_idle() && !self.is_finished() && begin.elapsed() < DRAIN_TIME_MAX {
            std::thread::sleep(Duration::from_micros(100) + begin.elapsed() / 100);
        }
    }

    /// Stops the load, revokes its leases and returns the last window. If the server hangs, it
    /// takes about half a minute, or five seconds after Ctrl-C.
    ///
    /// # Errors
    /// The error that ended the load early, or that leases are left.
    pub fn stop(self) -> Result<Tally, BenchError> {
        self.control.stop();
        self.join()
    }

    /// Waits until all planned calls have completed, and returns the last window.
    ///
    /// # Errors
    /// As for [`Running::stop`].
    pub fn join(mut self) -> Result<Tally, BenchError> {
        self.wait()?;
        Ok(self.end_window())
    }

    fn wait(&mut self) -> Result<(), BenchError> {
        for thread in self.threads.drain(..) {
            thread.join().expect("a load reports errors, it does not panic");
        }
        self.control.take_error().map_or(Ok(()), Err)
    }

    /// Sleeps for as long as the load runs.
    fn sleep(&self, time: Duration) -> Result<(), BenchError> {
        let begin = Instant::now();
        loop {
            interrupt::sleep(time.saturating_sub(begin.elapsed()).min(Duration::from_millis(250)))?;
            if self.is_finished() {
                return Err(BenchError::Call(
                    "the load ended before the measurement did".to_owned(),
                ));
            }
            if time <= begin.elapsed() {
                return Ok(());
            }
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.control.stop();
        // An owner that wants the error calls `stop`.
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

fn cpu_time_of_all(processes: &[u32]) -> Result<Duration, BenchError> {
    processes.iter().map(|process| cpu_time_of(*process)).sum()
}

const DRAIN_TIME_MAX: Duration = Duration::from_secs(30);
