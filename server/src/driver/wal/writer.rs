//! WAL writes and their syncs: what a driver must offer, and the one of the portable driver, a
//! thread of its own that writes and syncs.
//!
//! Invariants: writes are reported durable in the order given, each after all before it; a failed
//! write or sync ends the process, unless the space reserve makes room for the write.
//! Source: architecture.md section 5; runtime-facts.md, WAL writes.

use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use engine::wal::position::SegmentId;
use engine::wal::writer::WalWrite;
use shard::input::Input;

use super::open_segments::{OpenSegment, OpenSegments};
use crate::driver::waker::Waker;
use crate::driver::workers::thread::{Worker, WorkerThread};
use crate::error::Fault;

/// Writes and syncs for one shard.
pub trait WalWriter {
    /// A segment may be written from now on.
    fn attach(&mut self, segment: SegmentId, open: OpenSegment);
    /// A segment is never written again.
    fn detach(&mut self, segment: SegmentId);
    /// Starts a write and its sync.
    fn write(&mut self, write: WalWrite) -> Result<(), Fault>;
    /// A file that is ready when it has something to do, unless it wakes the core itself.
    fn wake_file(&self) -> Option<BorrowedFd<'_>> {
        None
    }
    /// That file was ready.
    fn on_event(&mut self) {}
    /// Adds what has become durable.
    fn completed(&mut self, inputs: &mut Vec<Input>) -> Result<(), Fault>;
    /// Whether `completed` has nothing to add now.
    fn is_quiet(&mut self) -> bool;
    /// Whether no write is under way.
    fn is_idle(&self) -> bool;
    /// When `completed` is to be asked though no event came, in microseconds.
    fn deadline_us(&self) -> Option<u64> {
        None
    }
}

/// A file, a place in it, and the bytes.
#[derive(Debug)]
pub struct WalJob {
    open: Arc<OpenSegment>,
    write: WalWrite,
}

/// Writes and syncs on its own thread.
#[derive(Debug)]
pub struct WalWorker;

impl Worker for WalWorker {
    type Job = WalJob;
    type Report = WalWrite;
    const NAME: &'static str = "wal";
    const YIELDS: u32 = 2;

    fn work(&mut self, order: WalJob) -> Result<Option<WalWrite>, Fault> {
        let WalJob { open, write } = order;
        open.write_and_sync(&write)?;
        Ok(Some(write))
    }
}

/// The writer of the portable driver.
#[derive(Debug)]
pub struct ThreadWalWriter {
    segments: OpenSegments,
    thread: WorkerThread<WalWorker>,
}

impl ThreadWalWriter {
    /// Starts its thread.
    pub fn start(waker: Waker) -> io::Result<ThreadWalWriter> {
        let thread = WorkerThread::start(WalWorker, waker)?;
        Ok(ThreadWalWriter { segments: OpenSegments::default(), thread })
    }
}

impl WalWriter for ThreadWalWriter {
    fn attach(&mut self, segment: SegmentId, open: OpenSegment) {
        self.segments.attach(segment, open);
    }

    fn detach(&mut self, segment: SegmentId) {
        self.segments.detach(segment);
    }

    fn write(&mut self, write: WalWrite) -> Result<(), Fault> {
        let open = Arc::clone(self.segments.get(write.segment));
        self.thread.submit(WalJob { open, write });
        Ok(())
    }

    fn completed(&mut self, inputs: &mut Vec<Input>) -> Result<(), Fault> {
        while let Some(write) = self.thread.report()? {
            inputs.push(Input::WalSynced { end: write.end, buffer: write.buffer });
        }
        Ok(())
    }

    fn is_quiet(&mut self) -> bool {
        self.thread.is_quiet()
    }

    fn is_idle(&self) -> bool {
        self.thread.is_idle()
    }
}
