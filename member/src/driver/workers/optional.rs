//! A worker for jobs that need only the CPU, and that the core could do itself. It has an optional thread.
//!
//! Invariant: no job fails for lack of a thread. The core then runs it at once.

use std::collections::VecDeque;

use super::thread::{Worker, WorkerThread};
use crate::base::error::Fault;
use crate::driver::waker::Waker;

/// The core's handle to the thread, which the first job starts. The caller bounds the jobs.
pub(crate) struct OptionalWorker<W: Worker> {
    worker: W,
    thread: Option<WorkerThread<W>>,
    /// The reports of the jobs for which there was no thread.
    reports: VecDeque<W::Report>,
}

impl<W: Worker + Clone> OptionalWorker<W> {
    pub fn new(worker: W) -> OptionalWorker<W> {
        OptionalWorker { worker, thread: None, reports: VecDeque::new() }
    }

    pub fn submit(&mut self, job: W::Job, waker: &Waker) -> Result<(), Fault> {
        if self.thread.is_none() {
            self.thread = WorkerThread::start(self.worker.clone(), waker.clone()).ok();
        }
        match &mut self.thread {
            Some(thread) => thread.submit(job),
            None => {
                self.reports.extend(self.worker.work(job)?);
                waker.wake();
            }
        }
        Ok(())
    }

    /// Takes the next report, if any.
    pub fn report(&mut self) -> Result<Option<W::Report>, Fault> {
        match &mut self.thread {
            Some(thread) if self.reports.is_empty() => thread.report(),
            _ => Ok(self.reports.pop_front()),
        }
    }
}
