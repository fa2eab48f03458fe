//! End-to-end tests of clusters on loopback. Members are killed, paused, partitioned, added and
//! removed while clients write through each of them.
//!
//! The tests run one at a time (see [`run_exclusively`]), because some measure how long writes
//! stall.

#![allow(clippy::unwrap_used, reason = "all of it is test, and only test functions may by default")]

mod ask;
#[path = "../etcd/client.rs"]
#[allow(dead_code, reason = "shared with the target that uses all of it")]
mod client;
mod ctl;
mod damage;
mod disaster;
mod disks;
mod failover;
mod formats;
mod full_disk;
mod growth;
mod keyspaces;
mod kill;
mod learners;
mod leases;
mod load;
mod partition;
mod pause;
#[path = "../etcd/read.rs"]
#[allow(dead_code, reason = "shared with the target that uses all of it")]
mod read;
mod spray;
mod transfer;

use std::future::Future;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ::tests::process::{Cluster, IoDriver, Program};

/// Serialises the tests, so that one test's processes do not distort another's timing.
fn alone() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

fn corestone() -> Program {
    Program::Corestone(IoDriver::Auto)
}

fn three() -> Cluster {
    Cluster::start(&corestone(), 3, &[])
}

/// Starts three members on tmpfs, so that disk stalls do not affect measured times.
fn three_in_memory() -> Cluster {
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[]);
    cluster.keep_in_memory();
    cluster.found().unwrap();
    cluster
}

/// Runs a future on a new single-threaded runtime.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let result = runtime.block_on(work);
    runtime.shutdown_background();
    result
}

/// Awaits `work`.
///
/// # Panics
/// If it takes longer than [`TIMEOUT`].
async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, work).await.expect("an answer in time")
}

/// How long to wait for one response on a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);
