//! A pool of threads that read pages from the disk for one event loop.
//!
//! Invariants:
//! - Reads start in the order of their submission. The caller bounds their number.
//! - A thread is started only when a read finds all others busy.
//! - Dropping the pool does not wait for the disk. Each thread ends after its current read.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

use crossbeam::queue::SegQueue;

use super::read::{Finished, Read};
use crate::driver::threads::spawn_worker;
use crate::driver::waker::Waker;

/// With a disk that takes 1 ms per read, this many threads complete 32,000 reads a second.
const THREADS_MAX: usize = 32;

/// The core's handle to the pool.
#[derive(Debug)]
pub(super) struct ReadPool {
    shared: Arc<Shared>,
    threads: usize,
    /// Reads that were started and have not been popped.
    in_flight: usize,
}

#[derive(Debug)]
struct Shared {
    /// `None` once the pool is dropped. A channel would make each idle thread spin before it sleeps.
    waiting: Mutex<Option<VecDeque<Read>>>,
    has_changed: Condvar,
    finished: SegQueue<Finished>,
    waker: Waker,
}

impl ReadPool {
    pub fn new(waker: Waker) -> ReadPool {
        let waiting = Mutex::new(Some(VecDeque::new()));
        let shared =
            Shared { waiting, has_changed: Condvar::new(), finished: SegQueue::new(), waker };
        ReadPool { shared: Arc::new(shared), threads: 0, in_flight: 0 }
    }

    /// Hands a read to a thread. Fails only if the pool has no thread and cannot start one.
    pub fn start(&mut self, read: Read) -> io::Result<()> {
        self.in_flight += 1;
        if self.threads < self.in_flight.min(THREADS_MAX) {
            let shared = Arc::clone(&self.shared);
            match spawn_worker("page-reads", move || shared.work()) {
                Ok(_) => self.threads += 1,
                Err(error) if self.threads == 0 => return Err(error),
                Err(_) => {}
            }
        }
        self.shared.waiting().as_mut().expect("the pool exists").push_back(read);
        self.shared.has_changed.notify_one();
        Ok(())
    }

    /// Takes a finished read.
    pub fn pop(&mut self) -> Option<Finished> {
        self.shared.finished.pop().inspect(|_| self.in_flight -= 1)
    }
}

impl Drop for ReadPool {
    fn drop(&mut self) {
        *self.shared.waiting() = None;
        self.shared.has_changed.notify_all();
    }
}

impl Shared {
    fn work(&self) {
        while let Some(read) = self.next_read() {
            self.finished.push(read.perform());
            self.waker.wake();
        }
    }

    fn next_read(&self) -> Option<Read> {
        let is_empty =
            |waiting: &mut Option<VecDeque<Read>>| waiting.as_ref().is_some_and(VecDeque::is_empty);
        let waiting = self.has_changed.wait_while(self.waiting(), is_empty);
        waiting.expect("a panic ends the process").as_mut()?.pop_front()
    }

    fn waiting(&self) -> MutexGuard<'_, Option<VecDeque<Read>>> {
        self.waiting.lock().expect("a panic ends the process")
    }
}
