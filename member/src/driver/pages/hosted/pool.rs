//! A few threads that open, write and delete the page files of all hosted groups of one event loop.
//!
//! Invariants:
//! - The jobs of one group run in order, one at a time.
//! - Keyspaces take turns, one job each. A group's long checkpoint or install occupies only one thread.
//! - A thread is started only when a job finds all others busy.
//! - No file is closed, and no other I/O is done, under the lock.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Instant;

use api::keyspace::HostedId;
use crossbeam::queue::SegQueue;
use engine::wal::record::Install;
use shard::turns::{KeyspaceId, Turns};

use super::files::{Directory, open_failed};
use crate::base::descriptors::lacks_descriptor;
use crate::base::error::{Fault, is_disk_full};
use crate::driver::pages::mapped_file::SharedFile;
use crate::driver::pages::page_file::PageFileMap;
use crate::driver::pages::page_worker::{PageJob, PageReport, PageWorker};
use crate::driver::threads::spawn_worker;
use crate::driver::waker::Waker;
use crate::driver::workers::thread::Worker;

/// The file system combines the syncs that these threads issue at the same time.
const THREADS_MAX: usize = 8;
/// The most files that one thread opens together.
const OPENS_AT_ONCE_MAX: usize = 32;

/// A request for one group. The shard bounds a group's unwritten pages, and hole punches are merged.
#[derive(Debug)]
pub(super) enum Job {
    Open(Option<Install>),
    Pages(PageJob),
    /// Delete the files. The group's waiting jobs are discarded. No `Open` may be unfinished.
    Remove,
}

/// The outcome of a job.
#[derive(Debug)]
pub(super) enum Report {
    Opened(PageFileMap, [Option<Vec<u8>>; 2]),
    /// Descriptors, address space or disk space have run out. The open may be tried again.
    NotOpened(Fault),
    Pages(PageReport),
    Removed,
    Failed(Fault),
}

/// The core's handle to the pool. Dropping it ends each thread after its current job.
#[derive(Debug)]
pub(super) struct StorePool {
    shared: Arc<Shared>,
    threads: usize,
}

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    has_changed: Condvar,
    reports: SegQueue<(HostedId, Report)>,
    directory: Directory,
    waker: Waker,
}

#[derive(Debug, Default)]
struct State {
    stores: BTreeMap<HostedId, Store>,
    /// The groups that have a job waiting and none running, in the order of their turns.
    ready: Turns<HostedId>,
    unopened: VecDeque<(HostedId, Option<Install>)>,
    /// The threads that are running a job.
    busy: usize,
    /// When the next sweep is due, and whether a job has ended since it was scheduled.
    sweep: Option<(Instant, bool)>,
    /// The core has asked whether the pool is idle, and must be woken when it is.
    wakes_when_idle: bool,
    is_closed: bool,
}

#[derive(Debug, Default)]
struct Store {
    /// `None` while a thread uses it, and in a group that is removed without having been opened.
    worker: Option<Box<PageWorker>>,
    jobs: VecDeque<PageJob>,
    is_removed: bool,
    /// The group is in `ready`, or one of its jobs is running.
    is_scheduled: bool,
}

/// What a thread does next.
enum Task {
    Open(Vec<(HostedId, Option<Install>)>),
    Pages(HostedId, Box<PageWorker>, PageJob),
    Remove(HostedId, Store),
    /// Release the maps that were replaced.
    Sweep(Vec<Arc<SharedFile>>),
}

impl StorePool {
    pub fn new(directory: Directory, waker: Waker) -> StorePool {
        let (state, has_changed, reports) = Default::default();
        let shared = Shared { state, has_changed, reports, directory, waker };
        StorePool { shared: Arc::new(shared), threads: 0 }
    }

    /// Queues jobs. Fails only if the pool has no thread and cannot start one.
    pub fn submit(&mut self, jobs: impl Iterator<Item = (HostedId, Job)>) -> io::Result<()> {
        let mut state = self.shared.state();
        jobs.for_each(|(group, job)| state.push(group, job));
        let waiting = state.ready.len() + state.unopened.len().div_ceil(OPENS_AT_ONCE_MAX);
        let wanted = (state.busy + waiting).min(THREADS_MAX);
        drop(state);
        (0..waiting.min(self.threads)).for_each(|_| self.shared.has_changed.notify_one());
        while self.threads < wanted {
            let shared = Arc::clone(&self.shared);
            match spawn_worker("group-pages", move || shared.work()) {
                Ok(_) => self.threads += 1,
                Err(error) if self.threads == 0 => return Err(error),
                Err(_) => break,
            }
        }
        Ok(())
    }

    /// Takes the next report, if any.
    pub fn pop(&self) -> Option<(HostedId, Report)> {
        self.shared.reports.pop()
    }

    /// Whether every job has finished and every report was taken. After the first call, the core is
    /// woken whenever the last job finishes.
    pub fn is_idle(&self) -> bool {
        let mut state = self.shared.state();
        state.wakes_when_idle = true;
        state.is_idle() && self.shared.reports.is_empty()
    }
}

impl Drop for StorePool {
    fn drop(&mut self) {
        self.shared.state().is_closed = true;
        self.shared.has_changed.notify_all();
    }
}

impl State {
    fn push(&mut self, group: HostedId, job: Job) {
        let store = match job {
            Job::Open(install) => return self.unopened.push_back((group, install)),
            Job::Pages(job) => {
                let store = self.stores.get_mut(&group).expect("only an open store has jobs");
                let unmerged = match store.jobs.back_mut() {
                    Some(waiting) => PageWorker::merge(waiting, job),
                    None => Some(job),
                };
                store.jobs.extend(unmerged);
                store
            }
            Job::Remove => {
                let store = self.stores.entry(group).or_default();
                store.is_removed = true;
                store
            }
        };
        if !std::mem::replace(&mut store.is_scheduled, true) {
            self.ready.push(KeyspaceId::of(Some(group)), group);
        }
    }

    fn is_idle(&self) -> bool {
        self.busy == 0 && self.ready.is_empty() && self.unopened.is_empty()
    }

    /// Opens go first, because they are few and a start waits for them.
    fn take_task(&mut self, now: Instant) -> Option<Task> {
        if let Some((_, was_busy)) = self.sweep.take_if(|(at, _)| *at <= now) {
            self.sweep = was_busy.then_some((now + PageWorker::IDLE_AFTER, false));
            let workers = self.stores.values().filter_map(|store| store.worker.as_deref());
            let files = workers.map(PageWorker::shared).collect();
            return Some(Task::Sweep(files));
        }
        if !self.unopened.is_empty() {
            let count = self.unopened.len().min(OPENS_AT_ONCE_MAX);
            return Some(Task::Open(self.unopened.drain(..count).collect()));
        }
        let group = self.ready.pop()?;
        let store = self.stores.get_mut(&group).expect("a scheduled group has a store");
        if store.is_removed {
            return self.stores.remove(&group).map(|store| Task::Remove(group, store));
        }
        let (worker, job) = store.worker.take().zip(store.jobs.pop_front()).expect("it is ready");
        Some(Task::Pages(group, worker, job))
    }

    /// Takes a group's worker back after a job, and gives the group another turn if it needs one.
    fn give_back(&mut self, group: HostedId, worker: Box<PageWorker>) {
        let store = self.stores.entry(group).or_default();
        store.worker = Some(worker);
        store.is_scheduled = store.is_removed || !store.jobs.is_empty();
        if store.is_scheduled {
            self.ready.push(KeyspaceId::of(Some(group)), group);
        } else {
            store.jobs = VecDeque::new();
        }
    }
}

impl Shared {
    fn work(&self) {
        while let Some(task) = self.next_task() {
            let is_job = !matches!(task, Task::Sweep(_));
            self.run(task);
            let mut state = self.state();
            state.busy -= 1;
            if is_job {
                let first = || Instant::now() + PageWorker::IDLE_AFTER;
                state.sweep = Some((state.sweep.map_or_else(first, |(at, _)| at), true));
            }
            let is_awaited = state.wakes_when_idle && state.is_idle();
            drop(state);
            if is_awaited || !self.reports.is_empty() {
                self.waker.wake();
            }
        }
    }

    fn next_task(&self) -> Option<Task> {
        let mut state = self.state();
        while !state.is_closed {
            let now = Instant::now();
            if let Some(task) = state.take_task(now) {
                state.busy += 1;
                return Some(task);
            }
            state = match state.sweep {
                Some((at, _)) => self.has_changed.wait_timeout(state, at - now).expect(POISONED).0,
                None => self.has_changed.wait(state).expect(POISONED),
            };
        }
        None
    }

    fn run(&self, task: Task) {
        match task {
            Task::Open(groups) => self.open(&groups),
            Task::Pages(group, mut worker, job) => match worker.work(job) {
                Ok(report) => {
                    // The report goes first, so that it cannot follow that of the next job.
                    report.into_iter().for_each(|it| self.reports.push((group, Report::Pages(it))));
                    self.state().give_back(group, worker);
                }
                // The group keeps its turn for ever, so none of its later jobs runs.
                Err(fault) => self.fail(group, &fault),
            },
            Task::Remove(group, store) => {
                drop(store);
                self.finish_removal(group, self.directory.remove(group));
            }
            Task::Sweep(files) => files.iter().for_each(|file| file.drop_retired()),
        }
    }

    fn open(&self, groups: &[(HostedId, Option<Install>)]) {
        let outcomes = self.directory.open(groups).unwrap_or_else(|error| {
            let copy =
                || error.raw_os_error().map_or(error.kind().into(), io::Error::from_raw_os_error);
            groups.iter().map(|_| Err(open_failed(copy()))).collect()
        });
        for (&(group, _), outcome) in groups.iter().zip(outcomes) {
            match outcome {
                Ok((map, worker, meta_pages)) => {
                    self.state().give_back(group, Box::new(worker));
                    self.reports.push((group, Report::Opened(map, meta_pages)));
                }
                Err(fault) if is_shortage(&fault) => {
                    self.reports.push((group, Report::NotOpened(fault)));
                }
                Err(fault) => self.fail(group, &fault),
            }
        }
    }

    fn finish_removal(&self, group: HostedId, outcome: Result<(), Fault>) {
        match outcome {
            Ok(()) => self.reports.push((group, Report::Removed)),
            // No sync has failed. Each attempt waits for a descriptor, so this does not spin.
            Err(Fault::Pages { error, .. }) if lacks_descriptor(&error) => {
                self.state().push(group, Job::Remove);
            }
            Err(fault) => self.fail(group, &fault),
        }
    }

    fn fail(&self, group: HostedId, fault: &Fault) {
        self.reports.push((group, Report::Failed(self.directory.name_in(group, fault))));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect(POISONED)
    }
}

/// Whether an open failed for lack of a resource. It is then safe to repeat, because an open writes
/// everything again that it depends on.
fn is_shortage(fault: &Fault) -> bool {
    let Fault::Pages { error, .. } = fault else { return false };
    is_disk_full(error) || error.kind() == io::ErrorKind::OutOfMemory || lacks_descriptor(error)
}

const POISONED: &str = "a panic ends the process";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_is_repeated_only_if_it_lacked_a_descriptor() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory { path: temporary.path().to_owned(), reserve: None };
        let pool = StorePool::new(directory, Waker::new().unwrap());
        let fail_with = |number| {
            let error = io::Error::from_raw_os_error(number);
            let fault = Fault::Pages { what: "delete", first: 0, error };
            pool.shared.finish_removal(HostedId::new(7, 1), Err(fault));
        };
        fail_with(libc::ENFILE);
        assert!(pool.pop().is_none());
        let again = pool.shared.state().take_task(Instant::now()).unwrap();
        pool.shared.run(again);
        assert!(matches!(pool.pop(), Some((_, Report::Removed))));
        fail_with(libc::EIO);
        assert!(matches!(pool.pop(), Some((_, Report::Failed(_)))));
        assert!(pool.is_idle());
    }
}
