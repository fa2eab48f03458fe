//! One thread of the load generator: its connections, the loop that each worker runs, and the
//! cleanup at the end. A worker is a task that makes one call at a time. A closed loop keeps every
//! worker busy; an open loop wakes an idle worker when a call is due.
//!
//! Invariants:
//! - A call costs one clock read and one uncontended lock in a closed loop, and at most two of each
//!   in an open loop.
//! - After a stop, calls in flight get `STOP_GRACE`. Revoking the leases is given up when none has
//!   been revoked for `CLEANUP_SILENCE_MAX`.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, MutexGuard, mpsc};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::control::{Control, Phase};
use super::data::DataSet;
use super::leases::Leases;
use super::link::Link;
use super::pacing::{Pacing, Stripe, Timer};
use super::plan::Plan;
use super::recorder::{Call, Done, Next, Recorder};
use super::workloads;
use crate::client::{CallError, Connection, Consistency, Security, block_on};
use crate::error::{BenchError, io_error};
use crate::interrupt;

/// The state and the calls of one worker of a workload.
pub(super) trait Worker: 'static {
    /// Makes one attempt at `call`.
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure>;
}

/// Why an attempt failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Call(#[from] CallError),
    /// The response is not what the workload must get.
    #[error("{0}")]
    Unexpected(&'static str),
}

type Check = Pin<Box<dyn Future<Output = Result<(), BenchError>>>>;

pub(super) struct Generator {
    pub control: Arc<Control>,
    pub thread: usize,
    pub leases: Leases,
    links: RefCell<Vec<Rc<Link>>>,
    /// Dropped once the thread is ready for calls.
    preparing: Cell<Option<mpsc::Sender<()>>>,
    /// Idle workers wait here, and are woken in turn.
    idle: Notify,
    background: RefCell<JoinSet<()>>,
    check: Cell<Option<Check>>,
}

/// The body of the load's thread number `thread`.
pub(super) fn run(control: &Arc<Control>, thread: usize, preparing: mpsc::Sender<()>) {
    control.clock(thread).publish();
    let generator = Rc::new(Generator {
        control: control.clone(),
        thread,
        leases: Leases::new(control.plan.lease_ids.clone()),
        links: RefCell::default(),
        preparing: Cell::new(Some(preparing)),
        idle: Notify::new(),
        background: RefCell::default(),
        check: Cell::new(None),
    });
    if let Err(error) = block_on(generator.run()) {
        control.fail(error);
    }
    generator.preparing.take();
    control.clock(thread).publish();
}

impl Generator {
    pub fn plan(&self) -> &Plan {
        &self.control.plan
    }

    pub fn data(&self) -> &DataSet {
        &self.control.plan.data
    }

    pub fn recorder(&self) -> MutexGuard<'_, Recorder> {
        self.control.recorder(self.thread)
    }

    /// This thread's share of the connections, the workers and the watchers.
    pub fn stripe(&self) -> Stripe {
        Stripe { first: self.thread as u64, step: self.control.thread_count() as u64 }
    }

    /// The plan-wide numbers of this thread's workers.
    pub fn worker_numbers(&self) -> impl Iterator<Item = usize> + use<> {
        self.stripe().of(self.plan().workers())
    }

    /// The connection for this thread's worker or watcher at `position`.
    pub fn link(&self, position: usize) -> Rc<Link> {
        let links = self.links.borrow();
        links[position % links.len()].clone()
    }

    /// Opens a connection to the first endpoint, in addition to the plan's connections.
    pub async fn open_link(&self, security: &Security) -> Result<Rc<Link>, BenchError> {
        Link::open(self.control.clone(), self.thread, 0, security.clone()).await.map(Rc::new)
    }

    /// Runs `task` until the workload ends.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.background.borrow_mut().spawn_local(task);
    }

    /// Runs `check` after the calls, unless the process is interrupted. Its error fails the load.
    pub fn check_at_end(&self, check: impl Future<Output = Result<(), BenchError>> + 'static) {
        self.check.set(Some(Box::pin(check)));
    }

    /// A prefix within the data set's, under which no earlier load has left keys or history.
    pub async fn unused_prefix(&self) -> Result<Vec<u8>, CallError> {
        let connection = self.link(0).connection().await;
        let got = connection.get(&self.data().path(""), Consistency::Linearizable).await?;
        Ok(self.data().path(&format!("{}/", got.revision)))
    }

    /// Runs `step` for each of `items`, several at a time and spread over the connections. Returns
    /// the results in order.
    pub async fn for_each<I: 'static, T: 'static>(
        self: &Rc<Self>,
        items: impl Iterator<Item = I>,
        step: impl AsyncFn(&Rc<Generator>, Rc<Link>, I) -> Result<T, CallError> + Copy + 'static,
    ) -> Result<Vec<T>, BenchError> {
        let steps = items.enumerate().map(|(position, item)| {
            let (generator, link) = (self.clone(), self.link(position));
            async move {
                let result = step(&generator, link, item).await?;
                generator.recorder().note_progress();
                Ok(result)
            }
        });
        join_in_order(steps, STEPS_AT_ONCE).await
    }

    /// Makes this thread's calls with `workers`, spread over its connections.
    pub async fn drive<W: Worker>(
        self: &Rc<Self>,
        workers: impl IntoIterator<Item = W>,
    ) -> Result<(), BenchError> {
        let linked = workers.into_iter().enumerate().map(|(at, worker)| (worker, self.link(at)));
        self.drive_linked(linked).await
    }

    /// Reports the thread as ready, and makes its calls until they are done or the load stops.
    pub async fn drive_linked<W: Worker>(
        self: &Rc<Self>,
        workers: impl Iterator<Item = (W, Rc<Link>)>,
    ) -> Result<(), BenchError> {
        let timer = Timer::new().map_err(io_error("creating a timer"))?;
        let mut tasks = JoinSet::new();
        let started = Rc::new(Cell::new(0));
        for (position, (worker, link)) in workers.enumerate() {
            let (generator, started) = (self.clone(), started.clone());
            tasks.spawn_local(async move {
                started.set(started.get() + 1);
                generator.work(position, worker, &link).await;
            });
        }
        // Starting thousands of tasks would delay the first calls.
        while started.get() < tasks.len() {
            tokio::task::yield_now().await;
        }
        self.preparing.take();
        tokio::select! {
            biased;
            error = self.wake_workers(&timer) => Err(error),
            _ = tasks.join_all() => Ok(()),
        }
    }

    async fn run(self: &Rc<Self>) {
        let workload = async {
            self.connect().await?;
            workloads::run(self).await
        };
        tokio::select! {
            result = workload => result.unwrap_or_else(|error| self.control.fail(error)),
            () = self.supervise() => {}
        }
        if let Some(check) = self.check.take().filter(|_| !interrupt::requested()) {
            let late = |_| Err(BenchError::Call("the load's final check timed out".to_owned()));
            let checked = timeout(CHECK_TIME_MAX, check).await.unwrap_or_else(late);
            checked.unwrap_or_else(|error| self.control.fail(error));
        }
        self.background.take().shutdown().await;
        tokio::select! {
            () = self.revoke_leases() => {}
            left = self.cleanup_stalled() => {
                self.control.fail(BenchError::Other(format!(
                    "the server did not revoke {left} of the load's leases; they and their keys \
                     expire within ten minutes"
                )));
            }
        }
        self.links.take();
    }

    /// Returns the number of leases left, once none has been revoked for too long. The wait covers
    /// an election, unless the user has interrupted the process.
    async fn cleanup_stalled(&self) -> usize {
        let interrupted = async {
            loop {
                let left = self.leases.stalled(INTERRUPTED_CLEANUP_SILENCE_MAX).await;
                if crate::interrupt::requested() {
                    return left;
                }
            }
        };
        tokio::select! {
            left = self.leases.stalled(CLEANUP_SILENCE_MAX) => left,
            left = interrupted => left,
        }
    }

    async fn connect(&self) -> Result<(), BenchError> {
        let opening = self.stripe().of(self.plan().connections).map(|number| {
            Link::open(self.control.clone(), self.thread, number, self.plan().security.clone())
        });
        let links = join_in_order(opening, CONNECTS_AT_ONCE).await?;
        self.links.replace(links.into_iter().map(Rc::new).collect());
        Ok(())
    }

    /// Stops the load on an interrupt, or if the server hangs. Returns when the workload has had
    /// its time to end after a stop.
    async fn supervise(&self) {
        let mut phase = self.control.phase.subscribe();
        let (mut progress, mut progressed) = (0, Instant::now());
        while timeout(SUPERVISION_PERIOD, phase.wait_for(|phase| *phase == Phase::Stopping))
            .await
            .is_err()
        {
            self.control.clock(self.thread).publish();
            if interrupt::requested() {
                self.control.fail(BenchError::Interrupted);
            }
            let is_waiting = self.is_preparing() || !self.control.is_idle();
            let latest = (0..self.control.thread_count())
                .map(|thread| self.control.recorder(thread).progress())
                .sum();
            if std::mem::replace(&mut progress, latest) != latest || !is_waiting {
                progressed = Instant::now();
            } else if SILENCE_MAX < progressed.elapsed() {
                let text = format!("the server has not responded for {} s", SILENCE_MAX.as_secs());
                self.control.fail(BenchError::Call(text));
            }
        }
        sleep(STOP_GRACE).await;
    }

    fn is_preparing(&self) -> bool {
        *self.control.phase.borrow() == Phase::Preparing
    }

    /// Wakes idle workers whenever they have something to do. Returns only if the timer fails.
    async fn wake_workers(&self, timer: &Timer) -> BenchError {
        let mut phase = self.control.phase.subscribe();
        loop {
            let now = Instant::now();
            let (workers, due) = self.recorder().wakeups(now);
            (0..workers).for_each(|_| self.idle.notify_one());
            let wait = due.map(|due| due - now);
            tokio::select! {
                biased;
                _ = phase.changed() => {}
                slept = timer.sleep(wait.unwrap_or_default()), if wait.is_some() => {
                    if let Err(error) = slept {
                        return io_error("waiting for the next call")(error);
                    }
                }
            }
        }
    }

    async fn work(&self, position: usize, mut worker: impl Worker, link: &Link) {
        let mut next = self.recorder().begin(position, Instant::now(), true);
        loop {
            next = match next {
                Next::Call(call) => {
                    let done = self.complete(&mut worker, link, call).await;
                    let (now, mut recorder) = (Instant::now(), self.recorder());
                    recorder.finish(position, now, done);
                    recorder.begin(position, now, false)
                }
                Next::Wait => {
                    self.idle.notified().await;
                    self.recorder().begin(position, Instant::now(), true)
                }
                Next::End => return self.idle.notify_waiters(),
            };
        }
    }

    /// Makes `call`. An open loop repeats it for as long as the cluster is unavailable.
    async fn complete(&self, worker: &mut impl Worker, link: &Link, call: Call) -> Option<Done> {
        loop {
            let connection = link.connection().await;
            let failure = match worker.call(self, &connection, call).await {
                Ok(done) => return Some(done),
                Err(failure) => failure,
            };
            self.recorder().tally.record_failure(&failure);
            let is_open = matches!(self.plan().pacing, Pacing::Open { .. });
            let is_unavailable = matches!(&failure, Failure::Call(error) if error.is_unavailable());
            if is_unavailable || !is_open {
                sleep(FAILURE_PAUSE).await;
            }
            if !(is_open && is_unavailable) {
                return None;
            }
        }
    }

    async fn revoke_leases(self: &Rc<Self>) {
        let revoke = async |generator: &Rc<Generator>, link: Rc<Link>, id| {
            generator.leases.revoke(&link.connection().await, id).await
        };
        while self.for_each(self.leases.held().into_iter(), revoke).await.is_err() {
            sleep(FAILURE_PAUSE).await;
        }
    }
}

/// Runs `futures`, at most `limit` at a time, until one fails.
async fn join_in_order<T: 'static>(
    futures: impl Iterator<Item = impl Future<Output = Result<T, BenchError>> + 'static>,
    limit: usize,
) -> Result<Vec<T>, BenchError> {
    let (mut futures, mut tasks, mut results) = (futures.enumerate(), JoinSet::new(), Vec::new());
    loop {
        for (position, future) in futures.by_ref().take(limit - tasks.len()) {
            tasks.spawn_local(async move { future.await.map(|result| (position, result)) });
        }
        let Some(joined) = tasks.join_next().await else { break };
        results.push(joined.expect("a task reports errors, it does not panic")?);
    }
    results.sort_unstable_by_key(|(position, _)| *position);
    Ok(results.into_iter().map(|(_, result)| result).collect())
}

const CONNECTS_AT_ONCE: usize = 16;
const STEPS_AT_ONCE: usize = 256;
/// A worker waits this long after a failure, so that a refusing server is not flooded.
pub(super) const FAILURE_PAUSE: Duration = Duration::from_millis(20);
const SUPERVISION_PERIOD: Duration = Duration::from_millis(100);
/// The load fails if it waits for the server and receives nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const STOP_GRACE: Duration = Duration::from_secs(2);
const CHECK_TIME_MAX: Duration = Duration::from_secs(30);
const CLEANUP_SILENCE_MAX: Duration = Duration::from_secs(30);
const INTERRUPTED_CLEANUP_SILENCE_MAX: Duration = Duration::from_secs(3);
