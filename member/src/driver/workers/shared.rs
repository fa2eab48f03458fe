//! A worker thread for jobs that need only the CPU, at which the keyspaces of a core take turns.
//!
//! Invariants:
//! - A keyspace's jobs run in order. Its next one waits for at most one job of each other keyspace.
//! - The thread picks its next job itself, so it never waits for the core, nor the core for it.

use std::sync::Arc;

use api::keyspace::HostedId;
use crossbeam::queue::SegQueue;
use shard::turns::{KeyspaceId, Turns};

use super::thread::{Worker, WorkerThread};
use crate::base::error::Fault;
use crate::driver::waker::Waker;

/// A value with the hosted group that it belongs to, or `None` for the core's own keyspace.
type OfGroup<T> = (Option<HostedId>, T);

/// The core's handle to the thread, which the first job takes from the reserve. The replicas bound
/// their jobs.
pub struct SharedWorker<W: Worker> {
    unstarted: Option<W>,
    thread: Option<WorkerThread<InTurn<W>>>,
    submitted: Arc<SegQueue<OfGroup<W::Job>>>,
}

impl<W: Worker> SharedWorker<W> {
    /// Without a `worker`, no job may be submitted.
    pub fn new(worker: Option<W>) -> SharedWorker<W> {
        SharedWorker { unstarted: worker, thread: None, submitted: Arc::default() }
    }

    /// Queues a job of `group`. Fails if the thread cannot be started.
    pub fn submit(
        &mut self,
        group: Option<HostedId>,
        job: W::Job,
        waker: &Waker,
    ) -> Result<(), Fault> {
        if let Some(worker) = self.unstarted.take() {
            let (submitted, waiting) = (Arc::clone(&self.submitted), Turns::default());
            let thread = WorkerThread::start(InTurn { worker, submitted, waiting }, waker.clone());
            self.thread = Some(thread.map_err(Fault::EventLoop)?);
        }
        self.submitted.push((group, job));
        self.thread.as_mut().expect("token jobs require signing keys").submit(());
        Ok(())
    }

    /// Takes the next report, if any.
    pub fn report(&mut self) -> Result<Option<OfGroup<W::Report>>, Fault> {
        self.thread.as_mut().map_or(Ok(None), WorkerThread::report)
    }
}

/// Is called once for each submitted job, and runs the one whose turn it is.
struct InTurn<W: Worker> {
    worker: W,
    submitted: Arc<SegQueue<OfGroup<W::Job>>>,
    waiting: Turns<OfGroup<W::Job>>,
}

impl<W: Worker> Worker for InTurn<W> {
    type Job = ();
    type Report = OfGroup<W::Report>;
    const NAME: &'static str = W::NAME;

    fn work(&mut self, (): ()) -> Result<Option<Self::Report>, Fault> {
        while let Some((group, job)) = self.submitted.pop() {
            self.waiting.push(KeyspaceId::of(group), (group, job));
        }
        let (group, job) = self.waiting.pop().expect("a job is queued before its call");
        Ok(self.worker.work(job)?.map(|report| (group, report)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Echo;

    impl Worker for Echo {
        type Job = u16;
        type Report = u16;
        const NAME: &'static str = "echo";

        fn work(&mut self, job: u16) -> Result<Option<u16>, Fault> {
            Ok(Some(job))
        }
    }

    #[test]
    fn a_job_waits_for_one_turn_of_a_keyspace_with_many_shards() {
        let submitted = Arc::new(SegQueue::new());
        let mut worker =
            InTurn { worker: Echo, submitted: submitted.clone(), waiting: Turns::default() };
        let mut next = || worker.work(()).unwrap().unwrap();
        let shard = |slot| (Some(HostedId::new(7, slot)), slot);
        (1..=3).for_each(|slot| submitted.push(shard(slot)));
        assert_eq!(next(), shard(1));
        submitted.push((None, 9));
        assert_eq!([next(), next(), next()], [(None, 9), shard(2), shard(3)]);
    }
}
