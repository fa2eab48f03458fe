//! WAL writes and their syncs: what a driver must offer, and the one of the portable driver, a
//! thread of its own that writes and syncs.
//!
//! Invariants: writes are told durable in the order given, each after all before it; a failed or
//! short write, or a failed sync, is never tried again: it ends the process.
//! Source: architecture.md section 5; runtime-facts.md, WAL writes.

use std::{
    fs::File,
    io::{self, IoSlice},
    os::{fd::BorrowedFd, unix::fs::FileExt},
    sync::Arc,
};

use engine::wal::{position::SegmentId, writer::WalWrite};
use rustix::io::{ReadWriteFlags, pwritev2};
use shard::input::Input;

use super::{
    file_thread::{FileThread, Worker},
    open_segments::{OpenSegments, SyncWay},
    waker::Waker,
};
use crate::error::Fault;

/// Writes and syncs for one shard.
pub trait WalWriter {
    /// A segment may be written from now on.
    fn attach(&mut self, segment: SegmentId, file: File);
    /// A segment is never written again.
    fn detach(&mut self, segment: SegmentId);
    /// Starts a write and its sync.
    fn write(&mut self, write: WalWrite) -> Result<(), Fault>;
    /// Starts a write and its sync that go on without the core.
    fn write_unattended(&mut self, write: WalWrite) -> Result<(), Fault> {
        self.write(write)
    }
    /// Does a write and its sync before it returns, if no other is under way; `completed` tells of it.
    fn write_in_place(&mut self, write: WalWrite) -> Result<(), Fault>;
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
pub struct WalOrder {
    file: Arc<File>,
    way: SyncWay,
    write: WalWrite,
}

/// Writes and syncs on its own thread.
#[derive(Debug)]
pub struct WalWorker;

impl Worker for WalWorker {
    type Order = WalOrder;
    type Report = WalWrite;
    const NAME: &'static str = "wal";
    const YIELDS: u32 = 2;

    fn work(&mut self, order: WalOrder) -> Result<Option<WalWrite>, Fault> {
        let WalOrder { file, way, write } = order;
        write_and_sync(&file, way, &write)?;
        Ok(Some(write))
    }
}

/// Writes and syncs on the calling thread.
pub fn write_and_sync(file: &File, way: SyncWay, write: &WalWrite) -> Result<(), Fault> {
    let (bytes, offset_bytes) = (write.buffer.as_bytes(), write.offset_bytes);
    let written = loop {
        let written = match way {
            SyncWay::Flush => file.write_at(bytes, offset_bytes),
            SyncWay::Write => {
                let bytes = [IoSlice::new(bytes)];
                pwritev2(file, &bytes, offset_bytes, ReadWriteFlags::DSYNC).map_err(Into::into)
            }
        };
        match written {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            outcome => break outcome,
        }
    };
    check_written(write, written)?;
    match way {
        SyncWay::Write => Ok(()),
        SyncWay::Flush => {
            file.sync_data().map_err(|error| Fault::WalSync { segment: write.segment.0, error })
        }
    }
}

/// A write counts only when every byte was taken.
pub fn check_written(write: &WalWrite, written: io::Result<usize>) -> Result<(), Fault> {
    let size_bytes = write.buffer.size_bytes();
    let error = match written {
        Ok(count) if count == size_bytes => return Ok(()),
        Ok(count) => io::Error::other(format!("only {count} bytes were taken")),
        Err(error) => error,
    };
    Err(Fault::WalWrite {
        segment: write.segment.0,
        offset_bytes: write.offset_bytes,
        size_bytes,
        error,
    })
}

/// The writer of the portable driver.
#[derive(Debug)]
pub struct ThreadWalWriter {
    segments: OpenSegments,
    thread: FileThread<WalWorker>,
    /// Done in place, not told yet.
    done: Option<WalWrite>,
}

impl ThreadWalWriter {
    /// Starts its thread.
    pub fn start(waker: Waker) -> io::Result<ThreadWalWriter> {
        let thread = FileThread::start(WalWorker, waker)?;
        Ok(ThreadWalWriter { segments: OpenSegments::default(), thread, done: None })
    }
}

impl WalWriter for ThreadWalWriter {
    fn attach(&mut self, segment: SegmentId, file: File) {
        self.segments.attach(segment, file);
    }

    fn detach(&mut self, segment: SegmentId) {
        self.segments.detach(segment);
    }

    fn write(&mut self, write: WalWrite) -> Result<(), Fault> {
        let file = Arc::clone(self.segments.file(write.segment));
        self.thread.order(WalOrder { file, way: self.segments.way(), write });
        Ok(())
    }

    fn write_in_place(&mut self, write: WalWrite) -> Result<(), Fault> {
        if !self.is_idle() {
            return self.write(write);
        }
        write_and_sync(self.segments.file(write.segment), self.segments.way(), &write)?;
        self.done = Some(write);
        Ok(())
    }

    fn completed(&mut self, inputs: &mut Vec<Input>) -> Result<(), Fault> {
        if let Some(write) = self.done.take() {
            inputs.push(Input::WalSynced { end: write.end, buffer: write.buffer, waited_us: 0 });
        }
        while let Some(write) = self.thread.report()? {
            inputs.push(Input::WalSynced { end: write.end, buffer: write.buffer, waited_us: 0 });
        }
        Ok(())
    }

    fn is_quiet(&mut self) -> bool {
        self.done.is_none() && self.thread.is_quiet()
    }

    fn is_idle(&self) -> bool {
        self.done.is_none() && self.thread.is_idle()
    }
}
