//! The state that the threads of one load share with each other and with the load's owner.
//!
//! Invariants:
//! - Each thread has its own recorder. Its lock is contended only while the owner takes a window or
//!   changes the phase.
//! - No thread holds two recorders' locks, or holds one across an `await`.
//! - `Stopping` is final, and the first error is the one that is reported.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use tokio::sync::watch;

use super::pacing::Stripe;
use super::plan::{Operation, Plan};
use super::recorder::Recorder;
use super::thread_time::ThreadClock;
use super::workloads::lock::Holders;
use super::workloads::watch::Deliveries;
use crate::error::BenchError;

/// What the threads do with the plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Job {
    /// Write the data set.
    Fill,
    /// Write it again, in pseudo-random order.
    Overwrite,
    /// Run the plan's operation.
    Operation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The threads connect and prepare their workers.
    Preparing,
    /// Calls are made, unless the recorders are paused.
    Started,
    /// No call begins any more.
    Stopping,
}

#[derive(Debug)]
pub(super) struct Control {
    pub plan: Plan,
    pub job: Job,
    /// Notifies the threads whenever a recorder was resumed or stopped.
    pub phase: watch::Sender<Phase>,
    pub deliveries: Deliveries,
    pub holders: Holders,
    threads: Vec<ThreadState>,
    error: Mutex<Option<BenchError>>,
}

/// Aligned so that two threads never write to one cache line.
#[derive(Debug)]
#[repr(align(128))]
struct ThreadState {
    recorder: Mutex<Recorder>,
    clock: ThreadClock,
}

impl Control {
    pub fn new(plan: Plan, job: Job) -> Control {
        let count = plan.thread_count();
        let state = |thread: usize| {
            // The first thread makes all puts for the watchers.
            let (stripe, workers, calls) = match (plan.operation, thread) {
                (Operation::Watch { .. }, 0) => (Stripe::WHOLE, plan.workers(), plan.calls),
                (Operation::Watch { .. }, _) => (Stripe::WHOLE, 0, Some(0)),
                _ => {
                    let stripe = Stripe { first: thread as u64, step: count as u64 };
                    (stripe, stripe.of(plan.workers()).count(), plan.calls)
                }
            };
            let recorder = Recorder::new(plan.pacing, stripe, workers, calls).in_ticks(plan.tick);
            ThreadState { recorder: Mutex::new(recorder), clock: ThreadClock::default() }
        };
        Control {
            job,
            phase: watch::Sender::new(Phase::Preparing),
            deliveries: Deliveries::new(plan.watchers()),
            holders: Holders::default(),
            threads: (0..count).map(state).collect(),
            error: Mutex::new(None),
            plan,
        }
    }

    pub fn thread_count(&self) -> usize {
        self.threads.len()
    }

    pub fn recorder(&self, thread: usize) -> MutexGuard<'_, Recorder> {
        self.threads[thread].recorder.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn clock(&self, thread: usize) -> &ThreadClock {
        &self.threads[thread].clock
    }

    /// Lets calls begin, unless the load is stopping.
    pub fn resume(&self) {
        self.each_recorder(Recorder::resume);
        self.phase.send_modify(|phase| {
            if *phase == Phase::Preparing {
                *phase = Phase::Started;
            }
        });
    }

    pub fn pause(&self) {
        self.each_recorder(|recorder, now| recorder.pause(now, self.samples_per_call()));
    }

    pub fn stop(&self) {
        self.each_recorder(|recorder, now| recorder.stop(now, self.samples_per_call()));
        self.phase.send_replace(Phase::Stopping);
    }

    /// Stops the load because of `error`.
    pub fn fail(&self, error: BenchError) {
        self.error.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(error);
        self.stop();
    }

    pub fn take_error(&self) -> Option<BenchError> {
        self.error.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    pub fn is_stopping(&self) -> bool {
        *self.phase.borrow() == Phase::Stopping
    }

    /// Whether no call is in flight and no timed event is on its way.
    pub fn is_idle(&self) -> bool {
        (0..self.thread_count()).all(|thread| self.recorder(thread).is_idle())
            && self.deliveries.are_complete()
    }

    fn samples_per_call(&self) -> u64 {
        self.plan.watchers().max(1) as u64
    }

    fn each_recorder(&self, change: impl Fn(&mut Recorder, Instant)) {
        let now = Instant::now();
        (0..self.thread_count()).for_each(|thread| change(&mut self.recorder(thread), now));
    }
}
