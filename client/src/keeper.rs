//! [`LeaseKeeper`], which renews a lease in a background task until the lease expires or the keeper
//! is dropped.
//!
//! Invariants:
//! - The *deadline* counts from when the last successful request was sent, so the lease cannot expire
//!   before it.
//! - Each reader compares the deadline with the clock, so a stalled task cannot keep a lease `Alive`.
//! - `Expired` is final.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::client::Client;
use crate::error::Error;
use crate::response::{Granted, Response};

/// The state of a lease, as last observed by its [`LeaseKeeper`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// The grant or the last renewal succeeded, and its time to live has not passed.
    Alive {
        /// The time to live in seconds.
        ttl_s: i64,
    },
    /// The last renewal failed with this error. The keeper retries until the lease's time to live
    /// has passed. A lease that this client has not just granted also begins in this state.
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
    sender: watch::Sender<Record>,
    pub(crate) view: LeaseView,
    has_ended: bool,
    id: i64,
}

/// Shows a lease's state without keeping it alive.
#[derive(Clone)]
pub(crate) struct LeaseView(watch::Receiver<Record>);

struct Record {
    state: LeaseState,
    deadline: Instant,
    /// Later than `deadline` only for a lease whose grant is old or unknown, until its first renewal.
    gives_up_at: Instant,
}

impl Client {
    /// Renews a lease in a background task until the returned [`LeaseKeeper`] is dropped.
    ///
    /// The task renews the lease immediately and then after each third of its time to live. Pass
    /// the `id` and `ttl_s` that [`Client::lease_grant`] returned.
    ///
    /// If another client granted the lease, this client does not know how long it has left. The
    /// keeper then begins as [`LeaseState::Retrying`], until its first renewal succeeds.
    ///
    /// When a renewal is late or would wait behind other data, the client opens a second connection, to
    /// another member if there is one, and keeps it for renewals. With default timeouts on the members, a
    /// time to live of 10 s outlasts the failure of any one of three members.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn keep_lease(&self, id: i64, ttl_s: i64) -> LeaseKeeper {
        let client = self.clone();
        LeaseKeeper::start(self, id, ttl_s, move |patience| {
            let client = client.clone();
            async move { client.renew(id, patience).await }
        })
    }
}

impl LeaseKeeper {
    /// Starts a task that calls `renew` for each renewal, with the time after which that is late.
    pub(crate) fn start<F>(
        client: &Client,
        id: i64,
        ttl_s: i64,
        renew: impl Fn(Duration) -> F + Send + 'static,
    ) -> LeaseKeeper
    where
        F: Future<Output = Result<Response<Granted>, Error>> + Send + 'static,
    {
        let now = Instant::now();
        let deadline = client.shared().renewals.first_deadline(id).unwrap_or(now);
        // After an older grant, the lease may have been renewed in another way, and outlive that deadline.
        let record = if now + seconds(ttl_s) / 2 < deadline {
            Record { state: LeaseState::Alive { ttl_s }, deadline, gives_up_at: deadline }
        } else {
            let reason = "the lease has not been renewed yet".to_owned();
            let state = LeaseState::Retrying(Error::Unreachable { reason });
            Record { state, deadline, gives_up_at: deadline_of(now, ttl_s) }
        };
        let (sender, receiver) = watch::channel(record);
        let task = tokio::spawn(renew_until_expired(renew, ttl_s, sender.clone()));
        LeaseKeeper { task, sender, view: LeaseView(receiver), has_ended: false, id }
    }

    /// The ID of the lease.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// The most recently observed state.
    pub fn state(&self) -> LeaseState {
        self.view.0.borrow().state()
    }

    /// The earliest moment at which the lease can expire. Each renewal moves it forward, and it is in the
    /// past once the lease is known to have ended. It does not foresee a revocation.
    ///
    /// The state is never [`LeaseState::Alive`] after that moment. Deadlines use the monotonic clock,
    /// which stands still while the whole machine is suspended.
    pub fn deadline(&self) -> std::time::Instant {
        self.view.0.borrow().deadline.into_std()
    }

    /// Makes the keeper give up at its deadline even before the first renewal. `first_deadline` is that
    /// of the grant.
    pub(crate) fn enforce(&self, first_deadline: Instant) {
        self.sender.send_modify(|record| {
            if let LeaseState::Retrying(_) = record.state() {
                (record.deadline, record.gives_up_at) = (first_deadline, first_deadline);
            }
        });
    }

    /// Stops the renewals and reports the lease as expired, because it is about to be revoked.
    pub(crate) fn give_up(&self) {
        self.task.abort();
        self.sender.send_modify(Record::expire);
    }

    /// Waits for the outcome of the next renewal. Returns `None` after it has returned
    /// [`LeaseState::Expired`].
    ///
    /// If several renewals completed since the last call, this returns the latest state
    /// immediately.
    pub async fn changed(&mut self) -> Option<LeaseState> {
        if self.has_ended {
            return None;
        }
        self.view.0.changed().await.ok()?;
        let state = self.view.0.borrow_and_update().state();
        self.has_ended = state == LeaseState::Expired;
        Some(state)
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

impl LeaseView {
    pub(crate) fn is_expired(&self) -> bool {
        self.0.borrow().state() == LeaseState::Expired
    }

    /// Returns the deadline once it is later than `known`.
    pub(crate) async fn renewed(mut self, known: Instant) -> Instant {
        let renewed = self.0.wait_for(|record| known < record.deadline).await.map(|it| it.deadline);
        match renewed {
            Ok(deadline) => deadline,
            Err(_keeper_dropped) => std::future::pending().await,
        }
    }

    /// Completes when the lease may have expired, also if its keeper is gone.
    pub(crate) async fn expired(mut self) {
        while !self.is_expired() {
            let gives_up_at = self.0.borrow().gives_up_at;
            if let Ok(Err(_keeper_dropped)) = timeout_at(gives_up_at, self.0.changed()).await {
                sleep_until(gives_up_at).await;
            }
        }
    }
}

impl Record {
    fn state(&self) -> LeaseState {
        if self.gives_up_at <= Instant::now() { LeaseState::Expired } else { self.state.clone() }
    }

    fn expire(&mut self) {
        (self.state, self.deadline) = (LeaseState::Expired, self.deadline.min(Instant::now()));
    }

    fn on_outcome(&mut self, sent_at: Instant, outcome: Result<Response<Granted>, Error>) {
        match outcome {
            _ if self.state() == LeaseState::Expired => self.expire(),
            Ok(renewed) if 0 < renewed.ttl_s => {
                let deadline = deadline_of(sent_at, renewed.ttl_s);
                *self = Record {
                    state: LeaseState::Alive { ttl_s: renewed.ttl_s },
                    deadline,
                    gives_up_at: deadline,
                };
            }
            Ok(_) | Err(Error::Closed) => self.expire(),
            Err(error) => self.state = LeaseState::Retrying(error),
        }
    }
}

/// An attempt may be stuck at a member that has failed, so the next one does not wait for its end.
async fn renew_until_expired<F: Future<Output = Result<Response<Granted>, Error>>>(
    renew: impl Fn(Duration) -> F,
    ttl_s: i64,
    record: watch::Sender<Record>,
) {
    let (mut ttl, mut due_at, mut attempts) =
        (seconds(ttl_s), Instant::now(), FuturesUnordered::new());
    loop {
        let gives_up_at = record.borrow().gives_up_at;
        let (sent_at, outcome) = tokio::select! {
            biased;
            () = sleep_until(gives_up_at) => return record.send_modify(Record::expire),
            Some(ended) = attempts.next() => ended,
            () = sleep_until(due_at) => {
                let (sent_at, attempt) = (Instant::now(), renew(ttl / 10));
                attempts.push(async move { (sent_at, attempt.await) });
                due_at = sent_at + ttl / 6;
                continue;
            }
        };
        record.send_modify(|record| record.on_outcome(sent_at, outcome));
        let state = record.borrow().state.clone();
        match state {
            LeaseState::Alive { ttl_s } => {
                attempts.clear();
                ttl = seconds(ttl_s);
                due_at = sent_at + ttl / 3;
            }
            LeaseState::Retrying(_) => due_at = due_at.min(Instant::now() + RETRY_DELAY),
            LeaseState::Expired => return,
        }
    }
}

/// The earliest expiry after a request that was sent at `sent_at`. NTP may slew each of two clocks by
/// 0.05 %.
pub(crate) fn deadline_of(sent_at: Instant, ttl_s: i64) -> Instant {
    sent_at + seconds(ttl_s) / 1000 * 999
}

fn seconds(ttl_s: i64) -> Duration {
    Duration::from_secs(ttl_s.clamp(0, u32::MAX.into()).unsigned_abs())
}

/// The delay before a failed renewal is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);
