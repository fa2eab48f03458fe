//! The io_uring driver: runs each of the member's event loops on its own executor from the glommio
//! runtime, and writes the WAL through a dedicated io_uring ring.
//!
//! An idle event loop blocks in epoll instead of yielding to the executor, because that is cheaper:
//! it takes one system call. The epoll set covers the sockets, the WAL ring's eventfd, and an
//! eventfd through which other threads wake the loop.
//!
//! Invariants:
//! - Only this module and its children use glommio.
//! - A WAL ring is created and used only on its executor's thread.
//! - The event loop is its executor's only task, so blocking in the loop delays nothing else.
//! - All I/O has completed before an executor ends.
//!
//! Source: docs/design/runtime.md.

pub mod probe;
pub mod ring;

use std::io;

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use ring::RingWalWriter;

use super::event_loop::run_until_stopped;
use super::{CoreParts, Program};
use crate::error::Fault;

/// A core's executor and WAL ring. They must be created on the thread that uses them.
pub struct Rings {
    executor: LocalExecutor,
    wal: RingWalWriter,
}

impl Rings {
    /// Creates the executor and the ring, and pins the thread to `cpu`, if given.
    ///
    /// # Errors
    /// The kernel refuses. A later core may hit a resource limit that the earlier ones did not.
    pub fn new(cpu: Option<usize>) -> io::Result<Rings> {
        let executor = executor()?;
        let wal = RingWalWriter::new()?;
        // Pin last, so that the executor's helper thread does not inherit the affinity.
        cpu.map_or(Ok(()), crate::machine::pin_thread)?;
        Ok(Rings { executor, wal })
    }

    /// Runs one core on the calling thread until its program stops.
    pub fn run<P: Program>(self, program: P, parts: CoreParts) -> Result<(), Fault> {
        let Rings { executor, wal } = self;
        executor.run(async { run_until_stopped(program, wal, parts) })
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
