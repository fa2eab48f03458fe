//! The io_uring driver: runs each of the member's event loops on its own executor from the glommio
//! runtime, with one io_uring ring for WAL writes and another for page reads.
//!
//! An idle event loop blocks in epoll instead of yielding to the executor, because that is cheaper:
//! it takes one system call. The epoll set covers the sockets, the WAL ring's eventfd, and an
//! eventfd through which other threads and the read ring wake the loop.
//!
//! glommio 0.9 cannot wait for an arbitrary file descriptor. Polling the epoll set through its executor
//! needs a duplicate descriptor for each wait, which fails when descriptors run out. `glommio-ng` adds
//! such a wait, whose cost has not been measured.
//!
//! glommio only reads the host's topology, pins the thread and runs the loop. The package is `glommio-ng`,
//! which differs from the repository of the community's fork by thousands of lines. Before you raise its
//! version, read the changes to the parts that run here: the build script, the topology and the executor's
//! start. That start calls `membarrier`, and does without it if the call fails.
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
#[cfg(test)]
#[path = "../../../../tests/kit/skip.rs"]
mod skip;

use std::io;

use glommio::{CpuLocation, CpuSet, LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement};
use read_ring::ReadRing;
use ring::RingWalWriter;

use super::affinity::{Cpu, unpin};
use super::event_loop::run_until_stopped;
use super::{CoreParts, Program};
use crate::base::error::Fault;

/// A core's executor and rings. They must be created on the thread that uses them.
pub struct Rings {
    executor: LocalExecutor,
    wal: RingWalWriter,
    reads: ReadRing,
}

impl Rings {
    /// Creates the rings and the executor, which pins the thread to `cpu` if it can.
    ///
    /// # Errors
    /// The kernel refuses. A later core may hit a resource limit that the earlier ones did not.
    pub fn new(cpu: Option<usize>) -> io::Result<Rings> {
        // The rings go first, so that their first kernel thread does not inherit the pin.
        let wal = RingWalWriter::new()?;
        let reads = ReadRing::new()?;
        // glommio panics if it is to pin a thread and cannot read the topology.
        let cpu = cpu.filter(|cpu| online_cpus().iter().any(|it| it.number == *cpu));
        let executor = match cpu {
            Some(cpu) => executor(Placement::Fixed(cpu)).or_else(|_| {
                // The attempt may have failed after its pin, which the next helper would inherit.
                let _ = unpin(None);
                executor(Placement::Unbound)
            })?,
            None => executor(Placement::Unbound)?,
        };
        Ok(Rings { executor, wal, reads })
    }

    /// Runs one core on the calling thread until its program stops.
    pub fn run<P: Program>(self, program: P, parts: CoreParts) -> Result<(), Fault> {
        let Rings { executor, wal, reads } = self;
        executor.run(async { run_until_stopped(program, Box::new(wal), Some(reads), parts) })
    }
}

/// Submits a ring's queued entries, and returns how many the kernel took. After a signal or a shortage of
/// memory, the others stay queued for the next call.
fn submit_or_keep(ring: &io_uring::IoUring) -> io::Result<usize> {
    match ring.submit() {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN)) => Ok(0),
        outcome => outcome,
    }
}

/// The host's CPUs, or none if /sys does not show its topology. This does not use io_uring.
pub(super) fn online_cpus() -> Vec<Cpu> {
    let cpu = |it: &CpuLocation| Cpu {
        number: it.cpu,
        physical: (it.package, it.core),
        node: it.numa_node,
        ..Cpu::default()
    };
    CpuSet::online().map(|online| online.iter().map(cpu).collect()).unwrap_or_default()
}

/// Creates an executor with the least locked I/O memory that glommio allows, since none of it is
/// used.
fn executor(placement: Placement) -> io::Result<LocalExecutor> {
    LocalExecutorBuilder::new(placement)
        .blocking_thread_pool_placement(PoolPlacement::Unbound(1))
        .name("core")
        .io_memory(EXECUTOR_IO_MEMORY_BYTES)
        .ring_depth(EXECUTOR_RING_DEPTH)
        .make()
        .map_err(|error| match error {
            glommio::GlommioError::IoError(error) => error,
            error => io::Error::other(error.to_string()),
        })
}

const EXECUTOR_IO_MEMORY_BYTES: usize = 64 << 10;
const EXECUTOR_RING_DEPTH: usize = 64;
