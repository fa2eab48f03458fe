//! Starts the worker threads of the cores, within the host's limit on tasks.
//!
//! A *necessary* thread is one without which a core cannot do some kind of work at all. An *optional*
//! one only lets it do more of that work at a time. The necessary ones are one thread of each kind, one of
//! io_uring's, and a spare one for DNS lookups and repeated WAL writes.
//!
//! Invariants:
//! - A core starts its necessary threads before it serves, even if they have no work yet. A thread
//!   that is refused later, whichever process has used up the limit, only makes work wait.
//! - Optional threads, including those of io_uring, stay within [`Needs::within`] the limit.
//! - A worker may run on every CPU of the process, even if a pinned thread started it.
//!
//! Source: docs/design/runtime.md.

mod count;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;

pub use count::{CoreRole, Needs, STANDBY_BLOCKING_THREADS, Uses, needs};

use super::affinity::unpin;
pub use crate::base::machine::task_limit::{TaskLimit, task_limit};

/// A worker's stack, which is half of Rust's default. Workers do not recurse, and `ulimit -d` counts every
/// stack in full.
const STACK_BYTES: usize = 1 << 20;

/// How many more optional workers may start.
static OPTIONAL_LEFT: AtomicUsize = AtomicUsize::new(usize::MAX);
static RING_READS_MAX: AtomicUsize = AtomicUsize::new(usize::MAX);

thread_local! {
    /// The necessary threads that this core has not yet handed to a worker, by name.
    static RESERVED: RefCell<BTreeMap<&'static str, IdleThread>> = RefCell::default();
}

/// A thread that runs the jobs sent to it, and ends when no more can come.
///
/// It allocates nothing while it waits, as a channel would. Each size that a thread allocates takes
/// 12 KiB of its own heap, and a large host has hundreds of idle threads.
struct IdleThread {
    jobs: Jobs,
    handle: JoinHandle<()>,
}

/// The sending end of a thread's queue. Dropping it closes the queue.
struct Jobs(Arc<JobQueue>);

#[derive(Default)]
struct JobQueue {
    /// `None` is the end.
    jobs: Mutex<VecDeque<Option<Job>>>,
    has_grown: Condvar,
}

type Job = Box<dyn FnOnce() + Send>;

/// One of the optional workers that the process may have.
struct Permit;

impl IdleThread {
    fn start(name: &str, permit: Option<Permit>) -> io::Result<IdleThread> {
        let queue = Arc::<JobQueue>::default();
        let jobs = Jobs(Arc::clone(&queue));
        let handle = std::thread::Builder::new()
            .name(name.to_owned())
            .stack_size(STACK_BYTES)
            .spawn(move || {
                // Where a sandbox refuses this, no core is pinned either.
                let _ = unpin(None);
                std::iter::from_fn(|| queue.pop()).for_each(|job| job());
                drop(permit);
            })?;
        Ok(IdleThread { jobs, handle })
    }

    fn start_optional(name: &str) -> io::Result<IdleThread> {
        OPTIONAL_LEFT
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
            .map_err(|_| io::ErrorKind::WouldBlock)?;
        IdleThread::start(name, Some(Permit))
    }

    fn run(&self, job: impl FnOnce() + Send + 'static) {
        self.jobs.0.push(Some(Box::new(job)));
    }
}

impl JobQueue {
    fn push(&self, job: Option<Job>) {
        self.jobs.lock().expect("no job runs under the lock").push_back(job);
        self.has_grown.notify_one();
    }

    fn pop(&self) -> Option<Job> {
        let jobs = self.jobs.lock().expect("no job runs under the lock");
        let jobs = self.has_grown.wait_while(jobs, |jobs| jobs.is_empty());
        jobs.expect("no job runs under the lock").pop_front().flatten()
    }
}

impl Drop for Jobs {
    fn drop(&mut self) {
        self.0.push(None);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        OPTIONAL_LEFT.fetch_add(1, Ordering::Relaxed);
    }
}

/// Limits the optional threads of the process to those of `needs`. Call this before any core starts.
pub fn limit_optional(needs: &Needs) {
    let (ring_reads, workers) = needs.divide_optional();
    RING_READS_MAX.store(ring_reads, Ordering::Relaxed);
    OPTIONAL_LEFT.store(workers, Ordering::Relaxed);
}

/// The most kernel threads that may read pages for one core.
pub(super) fn ring_reads_max() -> usize {
    RING_READS_MAX.load(Ordering::Relaxed)
}

/// Starts the necessary workers of the calling core.
///
/// # Errors
/// The kernel refuses a thread.
pub fn reserve(role: CoreRole) -> io::Result<()> {
    for name in role.workers() {
        let thread = IdleThread::start(name, None)?;
        RESERVED.with_borrow_mut(|reserved| reserved.insert(name, thread));
    }
    Ok(())
}

/// Gives `work` a thread of its own: the one that the core has reserved under `name`, or else an
/// optional one.
///
/// # Errors
/// The optional thread is refused.
pub fn spawn_worker(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let reserved = RESERVED.with_borrow_mut(|reserved| reserved.remove(name));
    let thread = reserved.map_or_else(|| IdleThread::start_optional(name), Ok)?;
    thread.run(work);
    Ok(thread.handle)
}

/// Runs one blocking job on an optional thread or, if that is refused, in turn on the core's spare
/// thread. The caller bounds the number of its jobs.
///
/// # Errors
/// The thread is refused, and the caller is not a core.
pub fn run_job(name: &str, job: impl FnOnce() + Send + 'static) -> io::Result<()> {
    RESERVED.with_borrow(|reserved| {
        match IdleThread::start_optional(name) {
            Ok(thread) => thread.run(job),
            Err(error) => reserved.get(count::SPARE).ok_or(error)?.run(job),
        }
        Ok(())
    })
}
