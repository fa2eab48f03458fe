//! Runs futures from tests that otherwise block.

use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

/// How long to wait for one response on a busy machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A single-threaded runtime, for connections that outlive one future.
pub fn new_runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Runs a future on a new runtime, and then drops the tasks that it has spawned.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = new_runtime();
    let result = runtime.block_on(work);
    runtime.shutdown_background();
    result
}

/// Like [`block_on`], for a future that must end within `limit`.
#[track_caller]
pub fn block_on_within<T>(limit: Duration, work: impl Future<Output = T>) -> T {
    let work = Box::pin(work);
    block_on(async { timeout(limit, work).await }).expect("the work ends in time")
}

/// Awaits a response, which must come in time.
pub async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    timeout(RESPONSE_TIMEOUT, work).await.expect("a response before the timeout")
}
