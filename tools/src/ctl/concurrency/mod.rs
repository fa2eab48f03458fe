//! The `corestone ctl` commands for locks and queues. `lock`, `elect` and `queue work` share a session that signals interrupt.
//!
//! Invariant: a participant that ends revokes its lease, which deletes its key. If it cannot, the lease
//! expires.

mod child;
mod descendants;
pub(super) mod elect;
mod failed_jobs;
pub(super) mod fence;
pub(super) mod lock;
mod orders;
pub(super) mod queue;
pub mod supervisor;

use std::time::Duration;

use corestone_client::{Client, Error, Holder, LockGuard, RangeResponse, Session};
use tokio::time::timeout_at;

use super::options::CtlOptions;
use super::printer::Printer;
use super::store::Store;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_BAD_CONNECTION, EXIT_ERROR, Failure};
use crate::common::signals::StopSignals;

/// Returns a client of the shard that has the keys of a lock, an election or a queue.
async fn connect(options: CtlOptions, name: &[u8]) -> Result<Client, Failure> {
    match Store::connect(options).await? {
        Store::Unsharded(client) => Ok(client),
        Store::Sharded(shards) => shards
            .shard_for_name(name)
            .cloned()
            .map_err(|error| Failure::new(EXIT_BAD_ARGUMENTS, error.to_string())),
    }
}

/// A participant in a lock, an election or a queue.
struct Participant {
    session: Session,
    /// As requested. The cluster may grant more.
    ttl: Duration,
    signals: StopSignals,
    /// etcdctl's message for a lease that has expired.
    expired_message: &'static str,
}

impl Participant {
    /// Obtains a lease. From here on, signals are caught and the caller must call `leave`.
    async fn new(
        client: &Client,
        ttl_s: i64,
        expired_message: &'static str,
    ) -> Result<Participant, Failure> {
        let session = client.session(ttl_s).await.map_err(failure_of)?;
        let ttl = Duration::from_secs(ttl_s.unsigned_abs());
        Ok(Participant { session, ttl, signals: StopSignals::catch()?, expired_message })
    }

    /// Joins the queue and waits for its turn, for as long as the lease lasts.
    async fn wait_for_turn(&mut self, name: &[u8], value: &[u8]) -> Result<LockGuard, Failure> {
        let outcome = tokio::select! {
            biased;
            _ = self.signals.next() => return Err(Failure::new(EXIT_ERROR, "context canceled")),
            outcome = self.session.campaign(name, value) => outcome,
        };
        outcome.map_err(|error| match error {
            Error::LeaseExpired => self.expired(),
            error => failure_of(error),
        })
    }

    /// Prints its key, and keeps its turn until a signal arrives.
    async fn hold(
        &mut self,
        guard: &LockGuard,
        printer: &Printer<RangeResponse>,
    ) -> Result<(), Failure> {
        show(guard.holder(), 1, printer)?;
        tokio::select! {
            _ = self.signals.next() => Ok(()),
            () = guard.lost() => Err(self.expired()),
        }
    }

    fn expired(&self) -> Failure {
        Failure::new(EXIT_ERROR, self.expired_message)
    }

    /// Leaves the queue, so that the next participant need not wait for the lease to expire.
    async fn leave(self) -> Result<(), Failure> {
        if self.session.is_expired() {
            return Ok(());
        }
        // After its deadline, the lease is about to expire anyway.
        let closed = timeout_at(self.session.deadline().into(), self.session.close()).await;
        closed.unwrap_or(Ok(())).map_err(|error| {
            Failure::from(error)
                .reworded(|why| format!("the key stays until its lease expires: {why}"))
        })
    }
}

/// etcdctl prints a count of 1 with its own key, and of 0 with an observed one.
fn show(holder: &Holder, count: i64, printer: &Printer<RangeResponse>) -> Result<(), Failure> {
    let revision = holder.header().revision;
    let mut range = RangeResponse { revision, count, ..RangeResponse::default() };
    range.kvs.push(holder.kv());
    printer.show_at(holder.header(), &range, None)
}

fn failure_of(error: Error) -> Failure {
    match error {
        Error::LoginRefused { .. } => Failure::from(error).with_code(EXIT_BAD_CONNECTION),
        error => error.into(),
    }
}

/// The time to live that etcd's clients give the lease of a lock or an election.
const TTL_S_DEFAULT: i64 = 60;
