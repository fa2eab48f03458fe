//! [`LockGuard`], which stands for a held lock or a won election.
//!
//! Invariant: a guard stops being valid before its lease can expire, and before this client deletes its
//! key. A deletion by anyone else is noticed only afterwards.

use std::sync::Arc;
use std::time::Instant;

use api::EventType;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::place::{Place, Ticket};
use super::queue::Holder;
use super::session::Session;
use super::{may_retry, persist};
use crate::Guard;
use crate::error::Error;
use crate::txn::Compare;

/// A held lock, or the leadership of an election. Dropping the guard releases it in the background.
///
/// A process can be paused just after it has checked its guard. Protect writes to the store with
/// [`LockGuard::comparison`], or with [`ShardedClient::fenced`](crate::ShardedClient::fenced) outside the
/// lock's shard. Protect writes to other systems with [`LockGuard::fencing_token`].
///
/// If a restore happens within a session's time to live, it can bring back the key of a lock that the
/// session has released. That key then stays until the session ends.
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    session: Session,
    ticket: Ticket,
    holder: Holder,
    is_lost: watch::Sender<bool>,
    watcher: JoinHandle<()>,
}

impl LockGuard {
    pub(super) fn new(session: Session, ticket: Ticket, holder: Holder) -> LockGuard {
        let is_lost = watch::Sender::new(false);
        let (place, seen, sender) = (Arc::clone(&ticket.place), holder.clone(), is_lost.clone());
        let watcher = tokio::spawn(async move {
            // A lock that cannot be watched any more counts as lost too.
            let _ = place.while_alive(wait_for_loss(&place, seen)).await;
            sender.send_replace(true);
        });
        LockGuard { session, ticket, holder, is_lost, watcher }
    }

    /// The guard's key, as it was when it got the lock.
    pub fn holder(&self) -> &Holder {
        &self.holder
    }

    /// What all keys of the lock begin with.
    pub(super) fn prefix(&self) -> &[u8] {
        &self.ticket.place.queue.prefix
    }

    /// A number that is higher for each later holder of this lock: the create revision of its key.
    ///
    /// Send it with each write to another system, and let that system refuse a lower token than it
    /// has already seen.
    ///
    /// Tokens keep rising after a restore, because a restore raises the revision.
    pub fn fencing_token(&self) -> i64 {
        self.holder.kv().create_revision
    }

    /// A comparison for [`Txn::when`](crate::Txn::when) that is true exactly while the lock is held.
    ///
    /// In a sharded keyspace, it can guard only keys that have the lock's tag.
    pub fn comparison(&self) -> Guard<'_> {
        Compare::create_revision(self.holder.kv().key).equal(self.fencing_token())
    }

    /// The earliest moment at which the lock can pass to another holder, unless its key is deleted or its
    /// lease is revoked.
    pub fn deadline(&self) -> Instant {
        self.session.deadline()
    }

    /// Whether the deadline is still ahead and the key has not been seen deleted. `false` is final.
    ///
    /// This is the client's own view. It turns false before the lease can expire, but the client
    /// learns of a deletion or a revocation only after it has happened.
    pub fn is_held(&self) -> bool {
        !*self.is_lost.borrow() && !self.session.is_expired()
    }

    /// Completes when the lock is lost or released.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_lost = self.is_lost.subscribe();
        async move { drop(is_lost.wait_for(|is_lost| *is_lost).await) }
    }

    /// Publishes another value, without a new election.
    ///
    /// # Errors
    /// [`Error::LeaseExpired`] if the lock is lost. See also [`Client`](crate::Client#errors).
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.ticket.place.set_value(self.fencing_token(), value.as_ref()).await
    }

    /// Releases the lock or resigns, and waits until the key is deleted.
    ///
    /// # Errors
    /// [`Error::LeaseExpired`] if the session expires first, which releases the lock too. After any other
    /// error, the session keeps trying in the background.
    pub async fn release(mut self) -> Result<(), Error> {
        self.is_lost.send_replace(true);
        self.ticket.release().await
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        self.watcher.abort();
        self.is_lost.send_replace(true);
    }
}

/// After a gap in the watch, it reads the queue again: a restored cluster may have an earlier holder.
async fn wait_for_loss(place: &Place, mut holder: Holder) -> Result<(), Error> {
    let created_at = holder.kv().create_revision;
    loop {
        match place.queue.wait_for(EventType::Delete, &place.key, holder.header().revision).await {
            Err(error) if may_retry(&error) => tokio::time::sleep(super::RETRY_DELAY).await,
            outcome => return outcome,
        }
        holder =
            persist(|| place.first_in_line(created_at, false)).await?.ok_or(Error::LeaseExpired)?;
    }
}
