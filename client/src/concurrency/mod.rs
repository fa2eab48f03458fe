//! Sessions, locks, elections and fences.
//!
//! Each participant creates the key `NAME/LEASE_ID` under its session's lease. The oldest key holds the
//! lock or leads the election. etcd's clients and its Lock and Election services use the same keys, so
//! they can all take part together.

mod fenced;
mod guard;
mod observer;
mod place;
mod queue;
mod session;

use std::time::Duration;

use api::wire::TOO_MANY_WATCHES;
pub use fenced::Fenced;
pub use guard::LockGuard;
pub use observer::Observer;
pub use queue::Holder;
pub use session::Session;
use tokio::time::sleep;

use crate::error::Error;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Whether starting again may succeed, as after an election or a compaction. A lock that gets no watch is polled in
/// this way.
fn may_retry(error: &Error) -> bool {
    error.is_transient()
        || matches!(error, Error::Compacted { .. })
        || *error == Error::from_status(&TOO_MANY_WATCHES)
}

/// Repeats an attempt for as long as that may help. The caller bounds the time.
async fn persist<T, F: Future<Output = Result<T, Error>>>(
    attempt: impl Fn() -> F,
) -> Result<T, Error> {
    loop {
        match attempt().await {
            Err(error) if may_retry(&error) => sleep(RETRY_DELAY).await,
            outcome => return outcome,
        }
    }
}
