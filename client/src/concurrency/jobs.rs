//! Work queues, whose jobs return when their consumer's session ends.

use api::{ExtendedOp, KeyValue};

use super::claimer::{Hold, Names};
use super::queue::Queue;
use super::session::Session;
use crate::Guard;
use crate::client::Client;
use crate::error::Error;
use crate::extended_txn::ExtendedTxn;
use crate::response::Response;
use crate::sharded::ShardedClient;

/// A job that a session holds. Dropping it puts it back in the background.
///
/// The job returns to its queue when the session ends, so its work may be done twice. Only what
/// [`Job::finish_with`] writes happens exactly once.
#[must_use = "dropping the job puts it back"]
pub struct Job {
    hold: Hold,
    /// Keeps the lease alive.
    _session: Session,
}

fn names_of(Queue { prefix: base, .. }: &Queue) -> Names {
    let [prefix, marks] = ["jobs/", "claims/"].map(|it| [base, it.as_bytes()].concat());
    Names { base: base.clone(), prefix, marks }
}

impl Client {
    /// Adds a job to the end of a queue, and returns its key. That is under `NAME/jobs/`. In a sharded
    /// keyspace, a name without a tag becomes `{NAME}`.
    ///
    /// # Errors
    /// See [`Client::append`].
    pub async fn enqueue(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Response<Vec<u8>>, Error> {
        self.append(names_of(&Queue::new(self, name.as_ref())?).prefix, value).await
    }
}

impl ShardedClient {
    /// Adds a job to the end of a queue, like [`Client::enqueue`].
    ///
    /// # Errors
    /// See [`Client::append`].
    pub async fn enqueue(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Response<Vec<u8>>, Error> {
        self.shard_for_name(&name)?.enqueue(name, value).await
    }
}

impl Session {
    /// Waits for the oldest job of a queue that no other consumer has, through any failure that the session
    /// survives. Dropping the future loses no job.
    ///
    /// # Errors
    /// [`Error::LeaseExpired`] if the session expires, and [`Error::Status`] for a refusal that waiting does
    /// not cure, as before cluster version 13.
    pub async fn take(&self, name: impl AsRef<[u8]>) -> Result<Job, Error> {
        Ok(self.take_up_to(name, 1).await?.swap_remove(0))
    }

    /// Like [`Session::take`], for at least one job and up to `limit`, or 128.
    ///
    /// # Errors
    /// See [`Session::take`].
    pub async fn take_up_to(&self, name: impl AsRef<[u8]>, limit: u32) -> Result<Vec<Job>, Error> {
        let holds = self.claimer(name.as_ref(), names_of)?.take(limit, None).await?;
        Ok(holds.into_iter().map(|hold| Job { hold, _session: self.clone() }).collect())
    }
}

impl Job {
    /// The job's key and value.
    pub fn kv(&self) -> KeyValue<'_> {
        self.hold.kv()
    }

    /// A comparison for [`Txn::when`](crate::Txn::when) that is true exactly while the job is held.
    pub fn comparison(&self) -> Guard<'_> {
        self.hold.comparison()
    }

    /// Deletes the job.
    ///
    /// # Errors
    /// See [`Job::finish_with`].
    pub async fn finish(self) -> Result<(), Error> {
        self.finish_with(Vec::new()).await
    }

    /// Deletes the job and writes its results, atomically. They must be in the queue's shard.
    ///
    /// # Errors
    /// [`Error::LeaseExpired`] if the job is no longer held. See also [`Client::extended_txn`]. After any
    /// error, the job is put back unless it is finished.
    pub async fn finish_with(mut self, results: Vec<ExtendedOp<'_>>) -> Result<(), Error> {
        let Hold { claimer, mark, .. } = &self.hold;
        let txn = ExtendedTxn::new().when(self.comparison());
        let txn = txn.then_delete(self.kv().key).then_delete(mark);
        let txn = results.into_iter().fold(txn, ExtendedTxn::then);
        let is_finished = claimer.client.extended_txn(&txn).await?.txn.succeeded;
        self.hold.is_ended = true;
        is_finished.then_some(()).ok_or(Error::LeaseExpired)
    }

    /// Puts the job back in its place, and waits for that.
    ///
    /// # Errors
    /// [`Error::LeaseExpired`] if the session expires first, which puts it back too. After any other error,
    /// the session keeps trying in the background.
    pub async fn release(self) -> Result<(), Error> {
        self.hold.release().await
    }
}
