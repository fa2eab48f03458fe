//! The uring driver: one glommio executor a core, the WAL written through a ring of its own.
//!
//! The executor owns the thread and is the home of the ring, which must be
//! made and used on one thread. The loop is the executor's only task and waits for readiness
//! itself: sockets, wake-ups and the ring's eventfd are in one epoll set, so that a sleep costs one
//! system call. What waiting through the executor would cost instead was measured:
//! docs/decisions/sockets-of-the-uring-driver.md.
//! Invariants: everything of glommio is in this folder; nothing else ever runs on these executors,
//! so a wait in the loop holds nobody up; all I/O is over before an executor ends.
//! Source: runtime.md, the uring driver; runtime-facts.md, glommio's traps.

pub mod probe;
pub mod ring;

use std::io;

use glommio::{LocalExecutor, LocalExecutorBuilder, Placement};
use ring::RingWalWriter;

use super::{CoreParts, Program, run_until_stopped};
use crate::error::Fault;

/// What a core needs of io_uring, made on the thread that will use it.
pub struct Rings {
    executor: LocalExecutor,
    wal: RingWalWriter,
}

impl Rings {
    /// Makes them, before anything depends on them. With a `cpu` the thread is pinned to it.
    ///
    /// # Errors
    /// The kernel refuses: a member's later cores may meet a limit that its first ones did not.
    pub fn new(cpu: Option<usize>) -> io::Result<Rings> {
        let executor = executor()?;
        let wal = RingWalWriter::new()?;
        // Only now, so that the executor's own helper thread is not pinned too.
        cpu.map_or(Ok(()), crate::machine::pin_thread)?;
        Ok(Rings { executor, wal })
    }

    /// Runs one core on the calling thread until its program has stopped.
    pub fn run<P: Program>(self, program: P, parts: CoreParts) -> Result<(), Fault> {
        let Rings { executor, wal } = self;
        executor.run(async { run_until_stopped(program, wal, parts) })
    }
}

/// An executor that pins as little memory as glommio allows: it needs none of it.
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
