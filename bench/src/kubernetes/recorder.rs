//! Collects what the tasks of a trial observe.
//!
//! Invariant: a request belongs to the measurement if it was due in it, whenever it completes.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::results::{Completed, Failure, PodList, Request, Trial};
use crate::compare::latency;
use crate::load::Tally;

/// All due times count from the start of the load.
#[derive(Default)]
pub(super) struct Recorder {
    warm_up: Duration,
    start: OnceCell<Instant>,
    requests: RefCell<BTreeMap<Request, Tally>>,
    deliveries: RefCell<Tally>,
    /// How late the generator was, in the warm-up and in the measurement.
    delays: RefCell<[Tally; 2]>,
    writes: Cell<u64>,
    pub expired_events: Cell<u64>,
    pub list: Cell<Option<PodList>>,
    /// The start and the end of the operation.
    pub operating: Cell<(Duration, Duration)>,
    pub operation: Cell<Option<Completed>>,
    failures: RefCell<Vec<Failure>>,
    is_aborted: Cell<bool>,
}

impl Recorder {
    pub fn new(warm_up: Duration) -> Recorder {
        Recorder { warm_up, ..Recorder::default() }
    }

    /// The moment that a due time stands for. The first call starts the load's clock.
    pub fn instant(&self, due: Duration) -> Instant {
        *self.start.get_or_init(Instant::now) + due
    }

    pub async fn sleep_until(&self, due: Duration) {
        tokio::time::sleep_until(self.instant(due).into()).await;
    }

    pub fn on_dispatch(&self, due: Duration, delay: Duration) {
        self.delays.borrow_mut()[usize::from(self.warm_up <= due)].record_latency(delay, 1);
    }

    pub fn on_response(&self, request: Request, due: Duration) {
        self.record(request, due, self.instant(due).elapsed());
    }

    pub fn record(&self, request: Request, due: Duration, latency: Duration) {
        if self.warm_up <= due {
            self.requests.borrow_mut().entry(request).or_default().record_latency(latency, 1);
        }
    }

    pub fn on_write(&self, due: Duration) {
        self.writes.set(self.writes.get() + u64::from(self.warm_up <= due));
        let (start, end) = self.operating.get();
        if (start..end).contains(&due) {
            self.on_response(Request::WriteDuringOperation, due);
        }
    }

    pub fn on_delivery(&self, due: Duration, received: Instant) {
        if self.warm_up <= due {
            self.deliveries.borrow_mut().record_latency(received - self.instant(due), 1);
        }
    }

    /// Keeps the first failure of each criterion.
    pub fn fail(&self, failure: Failure) {
        let mut failures = self.failures.borrow_mut();
        if failures.iter().all(|it| it.criterion != failure.criterion) {
            failures.push(failure);
        }
    }

    /// Records a failure after which the load is no longer the model's.
    pub fn abort(&self, failure: Failure) {
        self.is_aborted.set(true);
        self.fail(failure);
    }

    pub fn is_aborted(&self) -> bool {
        self.is_aborted.get()
    }

    pub fn results(&self) -> Trial {
        let delay_us = self.delays.borrow().iter().rev().find_map(|it| latency(it).at(99.0));
        Trial {
            failures: self.failures.borrow().clone(),
            requests: self
                .requests
                .borrow()
                .iter()
                .map(|(it, tally)| (*it, latency(tally)))
                .collect(),
            watch_delivery: latency(&self.deliveries.borrow()),
            list: self.list.get(),
            operation: self.operation.get(),
            writes: self.writes.get(),
            expired_events: self.expired_events.get(),
            generator_delay_us: delay_us.unwrap_or(0.0),
            ..Trial::default()
        }
    }
}
