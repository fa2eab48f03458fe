//! Sessions, locks, elections, fences, work queues and semaphores.
//!
//! Each participant in a lock creates the key `NAME/LEASE_ID` under its session's lease. The oldest key holds the
//! lock or leads the election. etcd's clients and its Lock and Election services use the same keys, so
//! they can all take part together.

mod claimer;
mod consumer;
mod fenced;
mod guard;
mod hold;
mod jobs;
mod observer;
mod permits;
mod place;
mod queue;
mod session;
mod waiter;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::status::LEASE_NOT_FOUND;
use api::wire::TOO_MANY_WATCHES;
pub use consumer::{Consumer, Retries};
pub use fenced::Fenced;
pub use guard::LockGuard;
pub use jobs::Job;
pub use observer::Observer;
pub use permits::Permit;
pub use queue::Holder;
pub use session::Session;
use tokio::time::sleep;

use crate::error::{Error, RESOURCE_EXHAUSTED};
use crate::keeper::LeaseView;

const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The pause after a cleanup or a check has failed. The next attempt may cost a login.
const SWEEP_DELAY: Duration = Duration::from_secs(1);

/// Whether starting again may succeed, as after an election or a compaction. A lock that gets no watch is polled in
/// this way.
fn may_retry(error: &Error) -> bool {
    error.is_transient()
        || matches!(error, Error::Compacted { .. })
        || *error == Error::from_status(&TOO_MANY_WATCHES)
}

/// Whether a write has met a full store, a limit or an overloaded member.
fn is_refused_for_space(error: &Error) -> bool {
    matches!(error, Error::Status { code: RESOURCE_EXHAUSTED, .. })
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `work` until the lease may have expired.
async fn while_alive<T>(
    lease: &LeaseView,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let outcome = tokio::select! {
        biased;
        () = lease.clone().expired() => Err(Error::LeaseExpired),
        outcome = work => outcome,
    };
    outcome.map_err(|error| {
        if error == Error::from_status(&LEASE_NOT_FOUND) { Error::LeaseExpired } else { error }
    })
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
