//! Tests that large requests and slow clients cannot exhaust a member's memory.
//!
//! Most tests start a real member with a kernel limit on its heap and a small budget for the memory
//! that all responses share (`--response-memory-bytes`). They request many times more data
//! than that budget, and check the responses and the member's peak resident memory.
//! `large_store` tests the budget for the store's pages instead. `flood`, `sockets`, `tenants` and
//! `accounts` test the whole budget (`--memory-budget-bytes`) and how keyspaces share it.

#![allow(clippy::unwrap_used)]

mod accounts;
mod capped;
mod cgroup;
mod documented;
mod flood;
mod gateway;
mod grpc;
mod host;
mod large_store;
mod reads;
mod sizing;
mod sockets;
mod tenants;
mod watches;
mod writes;

use std::time::Duration;

/// The longest wait for anything, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The limit for the part of a test that runs as a future.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);
const MIB: usize = 1 << 20;

/// Runs the futures concurrently and returns their results in order.
async fn all<T: Send + 'static>(
    futures: impl IntoIterator<Item = impl Future<Output = T> + Send + 'static>,
) -> Vec<T> {
    let tasks: Vec<_> = futures.into_iter().map(tokio::spawn).collect();
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.unwrap());
    }
    results
}
