//! The io_uring driver: runs each of the member's event loops on its own executor from the glommio
//! runtime, with one io_uring ring for WAL writes and another for page reads.
//!
//! An idle event loop blocks in epoll instead of yielding to the executor, because that is cheaper:
//! it takes one system call. The epoll set covers the sockets, the WAL ring's eventfd, and an
//! eventfd through which other threads and the read ring wake the loop.
//!
//! Invariants:
//! - Only this module and its children use glommio.
//! - A ring is created and used only on its executor's thread.
//! - The event loop is its executor's only task, so blocking in the loop delays nothing else.
//! - All writes have completed before an executor ends.
//!
//! Source: docs/design/runtime.md.

pub mod probe;
pub mod read_ring;
pub mod ring;

use std::io;

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use read_ring::ReadRing;
use ring::RingWalWriter;

use super::event_loop::run_until_stopped;
use super::{CoreParts, Program};
use crate::error::Fault;

/// A core's executor and rings. They must be created on the thread that uses them.
pub struct Rings {
    executor: LocalExecutor,
    wal: RingWalWriter,
    reads: ReadRing,
}

impl Rings {
    /// Creates the executor and the rings, and pins the thread to `cpu`, if given.
    ///
    /// # Errors
    /// The kernel refuses. A later core may hit a resource limit that the earlier ones did not.
    pub fn new(cpu: Option<usize>) -> io::Result<Rings> {
        let executor = executor()?;
        let wal = RingWalWriter::new()?;
        let reads = ReadRing::new()?;
        // Pin last, so that the executor's helper thread does not inherit the affinity.
        cpu.map_or(Ok(()), crate::machine::pin_thread)?;
        Ok(Rings { executor, wal, reads })
    }

    /// Runs one core on the calling thread until its program stops.
    pub fn run<P: Program>(self, program: P, parts: CoreParts) -> Result<(), Fault> {
        let Rings { executor, wal, reads } = self;
        executor.run(async { run_until_stopped(program, wal, Some(reads), parts) })
    }
}

/// Creates an executor with the least locked I/O memory that glommio allows, since none of it is
/// used.
fn executor() -> io::Result<LocalExecutor> {
    LocalExecutorBuilder::new(Placement::Unbound)
        .name("core")
        .io_memory(EXECUTOR_IO_MEMORY_BYTES)
        .ring_depth(EXECUTOR_RING_DEPTH)
        .make()
        .map_err(|error| match error {
            glommio::GlommioError::IoError(error) => error,
            error => io::Error::other(error.to_string()),
        })
}

const EXECUTOR_IO_MEMORY_BYTES: usize = 1 << 20;
const EXECUTOR_RING_DEPTH: usize = 64;
