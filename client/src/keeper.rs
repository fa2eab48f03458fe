//! [`LeaseKeeper`], which renews a lease in a background task until the lease expires or the keeper
//! is dropped.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::client::Client;
use crate::error::Error;
use crate::response::{Granted, Response};

/// The state of a lease, as last observed by its [`LeaseKeeper`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// The last renewal succeeded, or none has completed yet.
    Alive {
        /// The time to live in seconds.
        ttl_s: i64,
    },
    /// The last renewal failed with this error. The keeper retries until the lease's time to live
    /// has passed.
    Retrying(Error),
    /// The lease no longer exists, or no renewal succeeded for a whole time to live. The keeper has
    /// stopped.
    Expired,
}

/// Keeps a lease alive. Created by [`Client::keep_lease`].
///
/// Dropping the keeper stops the renewals. It does not revoke the lease, which expires after its
/// time to live.
pub struct LeaseKeeper {
    task: JoinHandle<()>,
    state: watch::Receiver<LeaseState>,
    id: i64,
}

impl Client {
    /// Renews a lease in a background task until the returned [`LeaseKeeper`] is dropped.
    ///
    /// The task renews the lease immediately and then after each third of its time to live. Pass
    /// the `id` and `ttl_s` that [`Client::lease_grant`] returned.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn keep_lease(&self, id: i64, ttl_s: i64) -> LeaseKeeper {
        let client = self.clone();
        LeaseKeeper::start(id, ttl_s, move || {
            let client = client.clone();
            async move { client.lease_keep_alive(id).await }
        })
    }
}

impl LeaseKeeper {
    /// Starts a task that calls `renew` for each renewal.
    pub(crate) fn start<F>(
        id: i64,
        ttl_s: i64,
        renew: impl Fn() -> F + Send + 'static,
    ) -> LeaseKeeper
    where
        F: Future<Output = Result<Response<Granted>, Error>> + Send + 'static,
    {
        let (sender, state) = watch::channel(LeaseState::Alive { ttl_s });
        let task = tokio::spawn(renew_until_expired(renew, ttl_s, sender));
        LeaseKeeper { task, state, id }
    }

    /// The ID of the lease.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// The most recently observed state.
    pub fn state(&self) -> LeaseState {
        self.state.borrow().clone()
    }

    /// Waits for the outcome of the next renewal. Returns `None` after it has returned
    /// [`LeaseState::Expired`].
    ///
    /// If several renewals completed since the last call, this returns the latest state
    /// immediately.
    pub async fn changed(&mut self) -> Option<LeaseState> {
        self.state.changed().await.ok()?;
        Some(self.state.borrow_and_update().clone())
    }

    /// Stops the renewals. Equivalent to dropping the keeper.
    pub fn stop(self) {
        self.task.abort();
    }
}

impl Drop for LeaseKeeper {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn renew_until_expired<F: Future<Output = Result<Response<Granted>, Error>>>(
    renew: impl Fn() -> F,
    mut ttl_s: i64,
    state: watch::Sender<LeaseState>,
) {
    let mut expires_at = Instant::now() + seconds(ttl_s);
    loop {
        let sent_at = Instant::now();
        let next = tokio::select! {
            response = renew() => match response {
                Ok(granted) if 0 < granted.ttl_s => {
                    ttl_s = granted.ttl_s;
                    expires_at = sent_at + seconds(ttl_s);
                    LeaseState::Alive { ttl_s }
                }
                Ok(_) | Err(Error::Closed) => LeaseState::Expired,
                Err(error) => LeaseState::Retrying(error),
            },
            () = sleep_until(expires_at) => LeaseState::Expired,
        };
        let delay = match &next {
            LeaseState::Alive { .. } => seconds(ttl_s) / 3,
            LeaseState::Retrying(_) => RETRY_DELAY,
            LeaseState::Expired => {
                state.send_replace(next);
                return;
            }
        };
        state.send_replace(next);
        sleep(delay).await;
    }
}

fn seconds(ttl_s: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl_s).unwrap_or(0))
}

/// The delay before a failed renewal is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);
