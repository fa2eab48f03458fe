//! A session's key in one queue, from its creation to its deletion.
//!
//! Invariants:
//! - One task of a session uses a key at a time, and the next waits until the key is deleted.
//! - A participant has its turn only if one read shows its key, and no older one.
//! - A key without a ticket is deleted, even one that a member creates late because it was frozen, or
//!   whose deletion is refused at first. It would block the queue for the session's whole life.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use api::{EventType, PutRequest, RequestOp, ResponseOp, SortOrder};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::queue::{Holder, Queue};
use super::{SWEEP_DELAY, persist};
use crate::error::Error;
use crate::keeper::LeaseView;
use crate::txn::{Compare, Txn};

pub(super) struct Place {
    pub(super) queue: Queue,
    pub(super) key: Vec<u8>,
    lease_id: i64,
    lease: LeaseView,
    /// Held by the ticket.
    turn: Arc<Mutex<()>>,
    /// Held by the ticket, and by each deletion of the key.
    access: Arc<Mutex<()>>,
    /// A request to create the key has had no definite response, so it may still take effect.
    is_uncertain: AtomicBool,
    is_swept: AtomicBool,
    runtime: Handle,
}

/// The right to use a place. Dropping it deletes the key in the background.
pub(super) struct Ticket {
    pub(super) place: Arc<Place>,
    /// The key's create revision, or 0 while that is unknown.
    pub(super) created_at: i64,
    _turn: OwnedMutexGuard<()>,
    access: Option<OwnedMutexGuard<()>>,
}

impl Place {
    pub(super) fn new(queue: Queue, lease_id: i64, lease: LeaseView) -> Place {
        let key = [&queue.prefix[..], format!("{lease_id:x}").as_bytes()].concat();
        let (turn, access, is_uncertain, is_swept) = Default::default();
        Place {
            queue,
            key,
            lease_id,
            lease,
            turn,
            access,
            is_uncertain,
            is_swept,
            runtime: Handle::current(),
        }
    }

    /// Waits for the session's other tasks, unless `waits` is false. It always waits for a deletion.
    pub(super) async fn ticket(self: &Arc<Place>, waits: bool) -> Option<Ticket> {
        let turn = Arc::clone(&self.turn);
        let turn = if waits { turn.lock_owned().await } else { turn.try_lock_owned().ok()? };
        let access = Some(Arc::clone(&self.access).lock_owned().await);
        Some(Ticket { place: Arc::clone(self), created_at: 0, _turn: turn, access })
    }

    /// Runs `work` until the lease may have expired.
    pub(super) async fn while_alive<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        super::while_alive(&self.lease, work).await
    }

    /// Creates the key unless it exists, and returns its create revision.
    pub(super) async fn create(&self, value: &[u8]) -> Result<i64, Error> {
        let create = self.put_if(0, value).then_get(&self.key).or_else_get(&self.key);
        // The mark also stays if this future is dropped.
        let was_uncertain = self.is_uncertain.swap(true, Relaxed);
        let outcome = self.queue.client.txn(&create).await;
        self.is_uncertain.store(
            was_uncertain || outcome.as_ref().is_err_and(Error::is_outcome_unknown),
            Relaxed,
        );
        let response = outcome?;
        let Some(ResponseOp::Range(range)) = response.responses.last() else {
            return Err(Error::LeaseExpired);
        };
        let own = range.kvs.first().ok_or(Error::LeaseExpired)?;
        if own.value != value {
            self.set_value(own.create_revision, value).await?;
        }
        Ok(own.create_revision)
    }

    pub(super) async fn set_value(&self, created_at: i64, value: &[u8]) -> Result<(), Error> {
        let response = self.queue.client.txn(&self.put_if(created_at, value)).await?;
        if response.succeeded { Ok(()) } else { Err(Error::LeaseExpired) }
    }

    fn put_if<'a>(&'a self, created_at: i64, value: &'a [u8]) -> Txn<'a> {
        let put =
            PutRequest { key: &self.key, value, lease: self.lease_id, ..PutRequest::default() };
        Txn::new()
            .when(Compare::create_revision(&self.key).equal(created_at))
            .then(RequestOp::Put(put))
    }

    /// Returns the key once no older one is left. Unless it `waits` for that, it returns `None`.
    pub(super) async fn first_in_line(
        &self,
        created_at: i64,
        waits: bool,
    ) -> Result<Option<Holder>, Error> {
        loop {
            let line = self.queue.read(SortOrder::Descend, created_at).await?;
            let own = line
                .kvs
                .first()
                .filter(|kv| kv.key == self.key && kv.create_revision == created_at);
            let (own, ahead) = (own.ok_or(Error::LeaseExpired)?, line.kvs.iter().nth(1));
            match ahead {
                None => return Ok(Some(Holder::new(line.header, own))),
                Some(ahead) if waits => {
                    self.queue.wait_for(EventType::Delete, ahead.key, line.header.revision).await?
                }
                Some(_) => return Ok(None),
            }
        }
    }

    /// Returns a revision at which the key does not exist. The deletion names the key's create revision,
    /// so it harms no later key if it is executed late.
    async fn delete(&self, mut created_at: i64) -> Result<i64, Error> {
        loop {
            let delete = Txn::new()
                .when(Compare::create_revision(&self.key).equal(created_at))
                .then_delete(&self.key)
                .or_else_get(&self.key);
            let response = self.queue.client.txn(&delete).await?;
            match response.responses.last() {
                Some(ResponseOp::Range(range)) if !range.kvs.is_empty() => {
                    created_at = range.kvs.first().unwrap_or_default().create_revision
                }
                _ => return Ok(response.header.revision),
            }
        }
    }

    /// Deletes the key whenever it exists without a ticket.
    async fn sweep(&self) -> Result<(), Error> {
        loop {
            if self.sweep_once().await.is_err() {
                sleep(SWEEP_DELAY).await;
            }
        }
    }

    /// Deletes the key if it exists, and waits until it does again.
    async fn sweep_once(&self) -> Result<(), Error> {
        let access = self.access.lock().await;
        let found = self.queue.client.get(&self.key).await?;
        let absent_at = match found.kvs.first() {
            Some(stray) => persist(|| self.delete(stray.create_revision)).await?,
            None => found.header.revision,
        };
        drop(access);
        self.queue.wait_for(EventType::Put, &self.key, absent_at).await
    }
}

impl Ticket {
    /// Deletes the key, and waits for that.
    pub(super) async fn release(&mut self) -> Result<(), Error> {
        let Some(task) = self.give_back() else { return Ok(()) };
        task.await.unwrap_or(Err(Error::Closed))
    }

    /// Deletes the key in a task, which goes on if its caller is dropped.
    fn give_back(&mut self) -> Option<JoinHandle<Result<(), Error>>> {
        let (access, place, created_at) =
            (self.access.take()?, Arc::clone(&self.place), self.created_at);
        Some(self.place.runtime.spawn(async move {
            let deleted = place.while_alive(persist(|| place.delete(created_at))).await;
            let may_exist =
                place.is_uncertain.load(Relaxed) || (created_at != 0 && deleted.is_err());
            if may_exist && !place.is_swept.swap(true, Relaxed) {
                tokio::spawn(async move { place.while_alive(place.sweep()).await });
            }
            drop(access);
            deleted.map(drop)
        }))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.give_back();
    }
}
