//! Reads pages of the page file from the disk without blocking the event loop: *fetches* into the
//! page cache, and copies that bypass it.
//!
//! With io_uring, a ring makes the first attempt at each read that takes one operation. A thread pool does
//! the other reads, whatever the ring could not finish, and all reads of the portable driver.
//!
//! A fetch is a buffered read into a scratch buffer. The file is advised as random access, so the kernel
//! reads no other page. A copy uses `O_DIRECT`. Where the file system refuses that, a copy is a buffered
//! read, after which the driver drops the pages that were not cached before.
//!
//! Invariants:
//! - Each read is reported exactly once, unless the event loop stops or its group is dropped first.
//! - A read uses the file that the engine's map shows when the read starts.
//!
//! Source: docs/design/runtime.md.

mod pool;
mod queue;
pub mod read;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use api::keyspace::HostedId;
use pool::ReadPool;
use queue::ReadQueue;
use read::{Finished, Purpose, Read, Request};
use shard::input::Input;

use super::mapped_file::SharedFile;
use crate::driver::uring::read_ring::ReadRing;
use crate::driver::waker::Waker;

/// The most reads that are queued or in flight, per file. The shard's own limits are far lower.
const UNFINISHED_MAX: usize = 1 << 16;

/// The page reads of one core.
pub struct PageReads {
    /// The page file of each hosted group. `None` is that of the core's own keyspace.
    files: BTreeMap<Option<HostedId>, Arc<SharedFile>>,
    /// The most files that the core has had.
    files_max: usize,
    ring: Option<ReadRing>,
    pool: ReadPool,
    queued: ReadQueue,
    /// The reads that are queued or in flight.
    unfinished: usize,
}

impl PageReads {
    /// Prepares to read `file`, the core's own. Finished reads wake the core through `waker`.
    ///
    /// # Errors
    /// The kernel refuses to connect the ring to the waker.
    pub fn new(
        file: Option<Arc<SharedFile>>,
        ring: Option<ReadRing>,
        waker: &Waker,
    ) -> io::Result<PageReads> {
        ring.as_ref().map_or(Ok(()), |ring| ring.wake_through(waker))?;
        Ok(PageReads {
            files: file.into_iter().map(|file| (None, file)).collect(),
            files_max: 1,
            ring,
            pool: ReadPool::new(waker.clone()),
            queued: ReadQueue::default(),
            unfinished: 0,
        })
    }

    /// Prepares to read the file of a hosted group.
    pub fn add_group(&mut self, group: HostedId, file: Arc<SharedFile>) {
        self.files.insert(Some(group), file);
        self.files_max = self.files_max.max(self.files.len());
    }

    /// Lets go of a dropped group's file, and discards its reads that have not started.
    pub fn remove_group(&mut self, group: HostedId) {
        self.files.remove(&Some(group));
        self.unfinished -= self.queued.remove_group(group);
    }

    /// The file of a hosted group, or the core's own.
    pub fn file_of(&self, group: Option<HostedId>) -> Option<&Arc<SharedFile>> {
        self.files.get(&group)
    }

    /// Queues a read of `count` pages from the file of a hosted group, or from the core's own.
    pub fn queue(&mut self, group: Option<HostedId>, purpose: Purpose, first: u64, count: u32) {
        assert!(self.unfinished < UNFINISHED_MAX * self.files_max);
        self.unfinished += 1;
        self.queued.push(Request { group, purpose, first, count });
    }

    /// Starts the queued reads that the limits allow. Call this once after each step.
    ///
    /// # Errors
    /// The ring has failed, or the pool cannot start its first thread.
    #[inline]
    pub fn start_queued(&mut self, now_us: u64) -> io::Result<()> {
        if self.unfinished == 0 { Ok(()) } else { self.start_some(now_us) }
    }

    #[inline(never)]
    fn start_some(&mut self, now_us: u64) -> io::Result<()> {
        let mut requests = std::iter::from_fn(|| self.queued.pop(now_us)).peekable();
        if requests.peek().is_none() {
            return Ok(());
        }
        for request in requests {
            let file = self.files.get(&request.group).expect("only an open page file is read");
            let read = Read::new(request, file.current());
            let refused = match &mut self.ring {
                Some(ring) => ring.push(read),
                None => Some(read),
            };
            refused.map_or(Ok(()), |read| self.pool.start(read))?;
        }
        self.ring.as_mut().map_or(Ok(()), ReadRing::submit)
    }

    /// Appends an input for each finished read.
    ///
    /// # Errors
    /// As for [`PageReads::start_queued`].
    #[inline]
    pub fn collect(&mut self, inputs: &mut Vec<Input>) -> io::Result<()> {
        if self.unfinished == 0 { Ok(()) } else { self.collect_some(inputs) }
    }

    #[inline(never)]
    fn collect_some(&mut self, inputs: &mut Vec<Input>) -> io::Result<()> {
        if let Some(ring) = &mut self.ring {
            ring.post_completions()?;
        }
        while let Some((read, is_whole)) = self.ring.as_mut().and_then(ReadRing::pop) {
            // The last read of a replaced or deleted file closes it, which must not happen on the core.
            let is_current =
                self.file_of(read.group()).is_some_and(|file| read.is_of(&file.current()));
            if is_whole && is_current {
                self.report(read.finish(true), inputs);
            } else {
                self.pool.start(read)?;
            }
        }
        while let Some(finished) = self.pool.pop() {
            self.report(finished, inputs);
        }
        Ok(())
    }

    fn report(&mut self, finished: Finished, inputs: &mut Vec<Input>) {
        self.unfinished -= 1;
        self.queued.on_finished(finished.request);
        inputs.push(finished.input);
    }

    /// Whether the ring has no completion waiting, so that the core may sleep. The pool sets the
    /// waker's work flag instead.
    #[inline]
    pub fn is_quiet(&mut self) -> bool {
        self.unfinished == 0 || self.ring.as_mut().is_none_or(ReadRing::is_quiet)
    }
}
