//! The portable I/O driver: runs an event loop on epoll, and uses threads to write the WAL and to
//! read pages. It works on any Linux kernel and does not need io_uring.

use super::event_loop::run_until_stopped;
use super::wal::writer::ThreadWalWriter;
use super::{CoreParts, Program};
use crate::base::error::Fault;

/// Runs one core on the calling thread until its program stops.
pub fn run<P: Program>(program: P, parts: CoreParts) -> Result<(), Fault> {
    let waker = parts.mesh.waker(parts.core).clone();
    let wal = ThreadWalWriter::start(waker).map_err(Fault::EventLoop)?;
    run_until_stopped(program, Box::new(wal), None, parts)
}
