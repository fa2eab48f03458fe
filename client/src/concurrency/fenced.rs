//! [`Fenced`], through which a lock's holder reads and writes any shard, and the removal of fences.
//!
//! Invariants:
//! - No read or write goes to a shard before the fence has been raised there.
//! - Only the store refuses a holder. The guard's own view of the lock is never consulted.
//!
//! Source: docs/design/coordination.md.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::{
    DeleteRangeRequest, DeleteRangeResponse, ExtendedOp, ExtendedResponse, FENCES_REMOVED_MAX,
    Fence, FenceRequest, ListRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseOp, TxnResponse,
};
use futures_util::future::{join_all, try_join_all};
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::guard::LockGuard;
use super::queue::Holder;
use crate::client::Client;
use crate::coordination::WRONG_RESULT;
use crate::error::{Error, invalid_argument};
use crate::extended_txn::ExtendedTxn;
use crate::response::Response;
use crate::sharded::{Merged, ShardedClient, merge};
use crate::txn::{Txn, put};

/// Reads and writes any shard as the holder of a lock. Created by [`ShardedClient::fenced`].
///
/// Its first call in a shard *raises* the lock's fence there, which takes three round trips and needs
/// permission to write the lock's name. From then on, that shard refuses every fenced write of an earlier
/// holder. Until then it may still accept them, so call [`Fenced::raise`] to shut them out of all shards.
///
/// Cloning is cheap, and all clones share what they have raised. It does not keep the lock.
///
/// Keep the handle or clone it, because a new handle raises the fence again. Raising needs
/// permission to read the lock's keys too, and has a request timeout of its own. After that, a read
/// is an ordinary linearizable read, which does not show whether the lock is still held. Each write
/// must stay within one shard.
///
/// The lock's name must be shorter than 1,024 bytes. The repository's docs/reference/coordination.md
/// says what a full store or a restore does to fences.
///
/// # Errors
/// A call that the fence refuses fails with an error for which [`Error::is_fenced`] is true, and has changed
/// nothing. A read is refused only if it has to raise the fence. See also
/// [`Client::extended_txn`].
#[derive(Clone)]
pub struct Fenced(Arc<Inner>);

struct Inner {
    client: ShardedClient,
    /// The prefix of the lock's keys.
    name: Vec<u8>,
    holder: Holder,
    /// For each shard, the attempt that has succeeded, is under way, or comes next.
    attempts: Vec<Mutex<Attempt>>,
}

/// One attempt to raise a fence. Concurrent calls share it, and one of them takes over if another is dropped.
type Attempt = Arc<OnceCell<Result<(), Error>>>;

impl ShardedClient {
    /// Returns a handle whose calls `guard`'s lock protects in every shard. The lock must be in this
    /// client's keyspace. Nothing is sent yet.
    pub fn fenced(&self, guard: &LockGuard) -> Fenced {
        Fenced(Arc::new(Inner {
            client: self.clone(),
            name: guard.prefix().to_vec(),
            holder: guard.holder().clone(),
            attempts: (0..self.shard_count()).map(|_| Mutex::default()).collect(),
        }))
    }

    /// Like [`Client::remove_fences`], in all shards. Returns the sum of their numbers.
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors). After an error, it is safe to repeat.
    pub async fn remove_fences(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        let (prefix, shards) = (prefix.as_ref(), 0..self.shard_count());
        let outcomes = join_all(shards.map(|shard| self.shard(shard).remove_fences(prefix)));
        let totals = merge::writes("removing the fences", outcomes.await)?;
        Ok(totals.into_iter().fold(0, u64::saturating_add))
    }
}

impl Client {
    /// Removes the fences whose names begin with `prefix`, which frees their space. A fence's name is the
    /// prefix of its lock's keys. This is safe while a lock is held, because its holder raises the fence again.
    ///
    /// Returns their number, which is too low if a response was lost.
    ///
    /// # Errors
    /// See [`Client::extended_txn`]. After an error, it is safe to repeat.
    pub async fn remove_fences(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        let (step, mut total) = (FenceRequest::Remove { prefix: prefix.as_ref() }, 0);
        loop {
            let count = self.call_fence(step).await?;
            total = count.saturating_add(total);
            if count < FENCES_REMOVED_MAX {
                return Ok(total);
            }
        }
    }
}

impl Fenced {
    /// Raises the fence in all shards in which this handle has not done so yet.
    ///
    /// # Errors
    /// See [`Fenced`](Fenced#errors).
    pub async fn raise(&self) -> Result<(), Error> {
        self.raise_in(0..self.0.client.shard_count()).await
    }

    /// Reads one key, like [`ShardedClient::get`].
    ///
    /// # Errors
    /// See [`Fenced`](Fenced#errors).
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Response<RangeResponse>, Error> {
        self.raised(self.0.client.shard_of(&key)).await?;
        self.0.client.get(key).await
    }

    /// Reads a range like [`ShardedClient::range`], but always linearizably. Read later pages with
    /// [`ShardedClient::range_at`].
    ///
    /// # Errors
    /// See [`Fenced`](Fenced#errors).
    pub async fn range(&self, range: RangeRequest<'_>) -> Result<Merged<RangeResponse>, Error> {
        self.raise_in(self.0.client.shards_of_range(range.key, range.range_end)).await?;
        self.0.client.range(RangeRequest { serializable: false, ..range }).await
    }

    /// Lists one level like [`ShardedClient::list`], but always linearizably. Read later pages with
    /// [`ShardedClient::list_at`].
    ///
    /// # Errors
    /// See [`Fenced`](Fenced#errors).
    pub async fn list(&self, list: ListRequest<'_>) -> Result<Merged<RangeResponse>, Error> {
        self.raise_in(self.0.client.shards_of_prefix(list.prefix)).await?;
        self.0.client.list(ListRequest { serializable: false, ..list }).await
    }

    /// Sets `key` to `value`, like [`ShardedClient::put`].
    ///
    /// # Errors
    /// See [`Fenced`](Fenced#errors).
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Response<PutResponse>, Error> {
        match self.write_one(put(key.as_ref(), value.as_ref())).await? {
            Response { header, body: ResponseOp::Put(body) } => Ok(Response { header, body }),
            _ => Err(WRONG_RESULT),
        }
    }

    /// Deletes one key, like [`ShardedClient::delete`].
    ///
    /// # Errors
    /// See [`Fenced`](Fenced#errors).
    pub async fn delete(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Response<DeleteRangeResponse>, Error> {
        let key = key.as_ref();
        self.delete_range(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).await
    }

    /// Deletes a range of keys in one shard.
    ///
    /// # Errors
    /// [`Error::Status`] with code 3 (invalid argument) if the range spans shards. See also
    /// [`Fenced`](Fenced#errors).
    pub async fn delete_range(
        &self,
        delete: DeleteRangeRequest<'_>,
    ) -> Result<Response<DeleteRangeResponse>, Error> {
        if self.0.client.shard_of_range(delete.key, delete.range_end).is_none() {
            return Err(invalid_argument(
                "a fenced deletion must stay within one shard; delete the keys one by one, or a \
                 prefix with a {tag}",
            ));
        }
        match self.write_one(RequestOp::DeleteRange(delete)).await? {
            Response { header, body: ResponseOp::DeleteRange(body) } => {
                Ok(Response { header, body })
            }
            _ => Err(WRONG_RESULT),
        }
    }

    /// Runs a transaction, like [`ShardedClient::txn`]. The fence guards both branches, even if they only
    /// read.
    ///
    /// # Errors
    /// See [`Fenced`](Fenced#errors) and [`ShardedClient::txn`].
    pub async fn txn(&self, txn: &Txn<'_>) -> Result<Response<TxnResponse>, Error> {
        let Response { header, body } = self.write(txn.checked_request()?.into()).await?;
        Ok(Response { header, body: body.txn })
    }

    /// Like [`Fenced::txn`], for a transaction that may add, append and put with a TTL.
    ///
    /// # Errors
    /// See [`Fenced`](Fenced#errors) and [`ShardedClient::extended_txn`].
    pub async fn extended_txn(
        &self,
        txn: &ExtendedTxn<'_>,
    ) -> Result<Response<ExtendedResponse>, Error> {
        self.write(txn.checked_request(&mut Vec::new())?).await
    }

    async fn write_one(&self, op: RequestOp<'_>) -> Result<Response<ResponseOp>, Error> {
        let Response { header, mut body } = self.write(ExtendedOp::from(op).into()).await?;
        Ok(Response { header, body: body.txn.responses.pop().ok_or(WRONG_RESULT)? })
    }

    /// A refusal may only mean that the fence was removed, so it is raised once more.
    async fn write<'a>(
        &'a self,
        mut request: api::ExtendedTxn<'a>,
    ) -> Result<Response<ExtendedResponse>, Error> {
        let shard = self.0.client.shard_of_extended(&request)?;
        request.fence = Some(self.fence());
        match self.write_once(shard, request.clone()).await? {
            Err(error) if error.is_fenced() => self.write_once(shard, request).await?,
            outcome => outcome,
        }
    }

    /// The outer error is that of raising the fence, and the inner one that of the write.
    async fn write_once(
        &self,
        shard: u16,
        request: api::ExtendedTxn<'_>,
    ) -> Result<Result<Response<ExtendedResponse>, Error>, Error> {
        let attempt = self.raised(shard).await?;
        let outcome = self.0.client.shard(shard).call_extended(request).await;
        if outcome.as_ref().is_err_and(Error::is_fenced) {
            self.forget(shard, &attempt);
        }
        Ok(outcome)
    }

    async fn raise_in(&self, shards: Range<u16>) -> Result<(), Error> {
        try_join_all(shards.map(|shard| self.raised(shard))).await.map(drop)
    }

    /// Waits until the fence has been raised in a shard, and returns the attempt that did it.
    async fn raised(&self, shard: u16) -> Result<Attempt, Error> {
        let attempt = Arc::clone(&self.attempt(shard));
        // The box keeps the future of a later call small.
        let outcome = attempt.get_or_init(|| Box::pin(self.raise_in_time(shard))).await.clone();
        outcome.inspect_err(|_| self.forget(shard, &attempt)).map(|()| attempt)
    }

    /// Makes the next call raise the fence again, unless another call has seen to that.
    fn forget(&self, shard: u16, attempt: &Attempt) {
        let mut current = self.attempt(shard);
        if Arc::ptr_eq(&current, attempt) {
            *current = Attempt::default();
        }
    }

    fn attempt(&self, shard: u16) -> MutexGuard<'_, Attempt> {
        self.0.attempts[usize::from(shard)].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The caller's write has not been sent, so a step without a response leaves no doubt about it.
    async fn raise_in_time(&self, shard: u16) -> Result<(), Error> {
        let limit = self.0.client.shard(shard).shared().options.request_timeout;
        match timeout(limit, self.take_steps(shard)).await.unwrap_or(Err(Error::Timeout)) {
            Err(error) if error.is_transient() && error.is_outcome_unknown() => {
                let reason = format!("the fence was not raised in shard {shard}: {error}");
                Err(Error::Unreachable { reason })
            }
            outcome => outcome,
        }
    }

    async fn take_steps(&self, shard: u16) -> Result<(), Error> {
        let (client, fence, key) = (&self.0.client, self.fence(), self.0.holder.kv().key);
        let (data_shard, lock_shard) = (client.shard(shard), client.shard(client.shard_of(key)));
        let verify = FenceRequest::Verify { key, create_revision: fence.create_revision };
        loop {
            let point = data_shard.call_fence(FenceRequest::Begin { name: fence.name }).await?;
            lock_shard.call_fence(verify).await?;
            match data_shard.call_fence(FenceRequest::Raise { fence, point }).await {
                Err(error) if error.is_fenced() => {}
                outcome => return outcome.map(drop),
            }
        }
    }

    fn fence(&self) -> Fence<'_> {
        let kv = self.0.holder.kv();
        Fence { name: &self.0.name, create_revision: kv.create_revision, lease: kv.lease }
    }
}
