//! Work queues, whose jobs return when their consumer's session ends.

use std::sync::Arc;

use api::{ExtendedOp, KeyValue};

use super::claimer::Names;
use super::consumer::{Consumer, Retries, move_on, past_of};
use super::hold::{Hold, run_to_end};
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
    pub(super) hold: Hold,
    /// Present if its attempts are counted.
    pub(super) consumer: Option<Consumer>,
    /// Keeps the lease alive.
    session: Session,
}

impl Client {
    /// Adds a job to the end of a queue, and returns its key. That is under `NAME/jobs/`. In a sharded
    /// keyspace, a name without a tag becomes `{NAME}`.
    ///
    /// # Errors
    /// One for which [`Error::is_backlog`] is true while the store is nearly full. See also [`Client::append`].
    pub async fn enqueue(
        &self,
        name: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Response<Vec<u8>>, Error> {
        self.append(Names::of_queue(&Queue::new(self, name.as_ref())?).prefix, value).await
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
        let holds = self.claimer(name.as_ref(), Names::of_queue)?.take(limit).await?;
        Ok(holds
            .into_iter()
            .map(|hold| Job { hold, consumer: None, session: self.clone() })
            .collect())
    }
}

impl Job {
    /// The job's key and value.
    pub fn kv(&self) -> KeyValue<'_> {
        self.hold.kv()
    }

    /// The key under which the job was enqueued. Its present key changes with each failure.
    pub fn first_key(&self) -> &[u8] {
        self.past().0
    }

    /// The number of earlier attempts that have failed.
    pub fn failures(&self) -> u32 {
        self.past().1
    }

    fn past(&self) -> (&[u8], u32) {
        let key = self.kv().key;
        past_of(self.hold.claimer.names.name_of(key)).unwrap_or((key, 0))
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
    /// The session repeats the write through errors that pass, even if this future is dropped.
    ///
    /// # Errors
    /// One for which [`Error::is_outcome_unknown`] is true if the session cannot learn whether the job is finished.
    /// Only the results then show whether it is. After any other error, the job is not finished and returns to its
    /// queue. That error is [`Error::LeaseExpired`] if the job was no longer held. See also
    /// [`Client::extended_txn`].
    pub async fn finish_with(self, results: Vec<ExtendedOp<'_>>) -> Result<(), Error> {
        let Job { mut hold, consumer, session } = self;
        let attempt = hold.keep_attempt();
        let txn = ExtendedTxn::new().when(hold.comparison());
        let txn = txn.then_delete(hold.kv().key).then_delete(&hold.mark);
        let txn = attempt.iter().fold(txn, ExtendedTxn::then_delete);
        let encoded = results.into_iter().fold(txn, ExtendedTxn::then).encode()?;
        run_to_end(&Arc::clone(&hold.claimer), async move {
            let _session = session;
            let committed = hold.commit(&ExtendedTxn::decode(&encoded)?).await;
            hold.conclude(committed).await?;
            consumer.iter().for_each(Consumer::on_success);
            Ok(())
        })
        .await
    }

    /// Moves the job behind the others, where it pauses, or after its last attempt to the queue `NAME/failed`. The
    /// job keeps its value and its lease. A job that did not come from a [`Consumer`] is released instead.
    ///
    /// # Errors
    /// See [`Job::finish_with`].
    pub async fn fail(self) -> Result<(), Error> {
        match self.consumer.as_ref().map(Consumer::on_failure) {
            Some(retries) => self.move_on(retries).await,
            None => self.release().await,
        }
    }

    pub(super) async fn move_on(self, retries: Retries) -> Result<(), Error> {
        let Job { mut hold, session, .. } = self;
        let attempt = hold.keep_attempt().expect("a consumer's job has an attempt");
        run_to_end(&Arc::clone(&hold.claimer), async move {
            let _session = session;
            move_on(hold, attempt, retries).await
        })
        .await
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
