//! Defines [`WalWriter`], the interface for durable WAL writes. Also implements it for the portable
//! (non-io_uring) driver, with a thread that writes and syncs.
//!
//! Invariants:
//! - Writes are reported durable in submission order.
//! - An I/O error ends the process, with one exception. If a write finds the disk full, the member
//!   releases disk space that it keeps in reserve and retries. The process then ends only if the
//!   retry fails.
//!
//! Source: docs/design/write-path.md.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use engine::wal::position::SegmentId;
use engine::wal::writer::WalWrite;
use shard::input::Input;

use super::open_segments::{OpenSegment, OpenSegments};
use crate::base::error::Fault;
use crate::driver::waker::Waker;
use crate::driver::workers::thread::{Worker, WorkerThread};

/// Writes and syncs the WAL of one shard without blocking its core.
pub trait WalWriter {
    /// Makes a prepared segment available for writes.
    fn attach(&mut self, segment: SegmentId, open: OpenSegment);
    /// Returns a segment that will not be written again, for another thread to close.
    fn detach(&mut self, segment: SegmentId) -> Option<Arc<OpenSegment>>;
    /// Starts a write and its sync.
    fn write(&mut self, write: WalWrite) -> Result<(), Fault>;
    /// A descriptor that becomes readable when the writer has work. `None` if the writer uses the
    /// core's waker instead.
    fn wake_file(&self) -> Option<BorrowedFd<'_>> {
        None
    }
    /// Called when epoll reports `wake_file` as readable.
    fn on_event(&mut self) {}
    /// Appends an `Input::WalSynced` for each write that has become durable.
    fn completed(&mut self, inputs: &mut Vec<Input>) -> Result<(), Fault>;
    /// How long the last completed write took, without a separate sync. Each is returned once. The
    /// shard has one write in flight at a time, so none is missed.
    fn take_write_duration(&mut self) -> Option<Duration>;
    /// Whether `completed` has nothing to do, so that the core may sleep.
    fn is_quiet(&mut self) -> bool;
    /// Whether no write is in flight.
    fn is_idle(&self) -> bool;
    /// When `completed` must be called even without an event.
    fn deadline_us(&self) -> Option<u64> {
        None
    }
}

/// A write and the segment that it goes to.
#[derive(Debug)]
pub struct WalJob {
    open: Arc<OpenSegment>,
    write: WalWrite,
}

/// Performs each write and its sync on the WAL thread.
#[derive(Debug)]
pub struct WalWorker;

impl Worker for WalWorker {
    type Job = WalJob;
    type Report = (WalWrite, Duration);
    const NAME: &'static str = "wal";
    const YIELDS: u32 = 2;

    fn work(&mut self, job: WalJob) -> Result<Option<Self::Report>, Fault> {
        let WalJob { open, write } = job;
        let took = open.write_and_sync(&write)?;
        Ok(Some((write, took)))
    }
}

/// The portable driver's WAL writer.
#[derive(Debug)]
pub struct ThreadWalWriter {
    segments: OpenSegments,
    thread: WorkerThread<WalWorker>,
    write_duration: Option<Duration>,
}

impl ThreadWalWriter {
    /// Starts the WAL thread. It uses `waker` to signal completions.
    pub fn start(waker: Waker) -> io::Result<ThreadWalWriter> {
        let thread = WorkerThread::start(WalWorker, waker)?;
        Ok(ThreadWalWriter { segments: OpenSegments::default(), thread, write_duration: None })
    }
}

impl WalWriter for ThreadWalWriter {
    fn attach(&mut self, segment: SegmentId, open: OpenSegment) {
        self.segments.attach(segment, open);
    }

    fn detach(&mut self, segment: SegmentId) -> Option<Arc<OpenSegment>> {
        self.segments.detach(segment)
    }

    fn write(&mut self, write: WalWrite) -> Result<(), Fault> {
        let open = Arc::clone(self.segments.get(write.segment));
        self.thread.submit(WalJob { open, write });
        Ok(())
    }

    fn completed(&mut self, inputs: &mut Vec<Input>) -> Result<(), Fault> {
        while let Some((write, took)) = self.thread.report()? {
            self.write_duration = Some(took);
            inputs.push(Input::WalSynced { end: write.end, buffer: write.buffer });
        }
        Ok(())
    }

    fn take_write_duration(&mut self) -> Option<Duration> {
        self.write_duration.take()
    }

    fn is_quiet(&mut self) -> bool {
        self.thread.is_quiet()
    }

    fn is_idle(&self) -> bool {
        self.thread.is_idle()
    }
}
