//! The calls of [`ShardedClient`] for counters, queues, keys with a TTL and listings.

use std::ops::{Range, RangeInclusive};

use api::routing::shard_of_extended;
use api::{
    ClaimRequest, ExtendedOp, ExtendedResponse, ListRequest, RangeRequest, RangeResponse,
    prefix_end,
};

use super::{Cursor, Merged, ShardedClient, merge};
use crate::coordination::Claimed;
use crate::error::{Error, invalid_argument};
use crate::extended_txn::ExtendedTxn;
use crate::response::{Granted, Response};

impl ShardedClient {
    /// Adds to a counter, like [`Client::add`](crate::Client::add).
    ///
    /// # Errors
    /// See [`Client::add`](crate::Client::add).
    pub async fn add(&self, key: impl AsRef<[u8]>, delta: i64) -> Result<Response<i64>, Error> {
        self.shard(self.shard_of(&key)).add(key, delta).await
    }

    /// Adds to a counter within bounds, like [`Client::add_within`](crate::Client::add_within).
    ///
    /// # Errors
    /// See [`Client::add_within`](crate::Client::add_within).
    pub async fn add_within(
        &self,
        key: impl AsRef<[u8]>,
        delta: i64,
        bounds: RangeInclusive<i64>,
    ) -> Result<Response<i64>, Error> {
        self.shard(self.shard_of(&key)).add_within(key, delta, bounds).await
    }

    /// Creates a key under `prefix`, like [`Client::append`](crate::Client::append). With several shards, the
    /// prefix needs a tag.
    ///
    /// # Errors
    /// See [`ShardedClient::extended_txn`].
    pub async fn append(
        &self,
        prefix: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Response<Vec<u8>>, Error> {
        let shard = self.shard_of_extended(&ExtendedOp::append(prefix.as_ref(), "", 0).into())?;
        self.shard(shard).append(prefix, value).await
    }

    /// Writes a key under a new lease, like [`Client::put_with_ttl`](crate::Client::put_with_ttl). Only the
    /// key's shard has the lease, and this client's calls for leases find it there.
    ///
    /// # Errors
    /// See [`ShardedClient::extended_txn`].
    pub async fn put_with_ttl(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl_s: i64,
    ) -> Result<Response<Granted>, Error> {
        self.shard(self.shard_of(&key)).put_with_ttl(key, value, ttl_s).await
    }

    /// Like [`ShardedClient::put_with_ttl`]. If the key exists, it changes nothing and returns `None`.
    ///
    /// # Errors
    /// See [`ShardedClient::extended_txn`].
    pub async fn put_with_ttl_if_absent(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        ttl_s: i64,
    ) -> Result<Response<Option<Granted>>, Error> {
        self.shard(self.shard_of(&key)).put_with_ttl_if_absent(key, value, ttl_s).await
    }

    /// Takes jobs, like [`Client::claim`](crate::Client::claim). With several shards, both prefixes need the
    /// same tag.
    ///
    /// # Errors
    /// See [`ShardedClient::extended_txn`].
    pub async fn claim(&self, request: ClaimRequest<'_>) -> Result<Response<Claimed>, Error> {
        self.shard(self.shard_of_extended(&ExtendedOp::claim(request).into())?).claim(request).await
    }

    /// Like [`ShardedClient::txn`], for a transaction that may add, append, claim and put with a TTL.
    ///
    /// # Errors
    /// [`Error::Status`] with code 3 (invalid argument) if the transaction spans shards, or appends to a
    /// prefix without a tag. See also [`Client::extended_txn`](crate::Client::extended_txn).
    pub async fn extended_txn(
        &self,
        txn: &ExtendedTxn<'_>,
    ) -> Result<Response<ExtendedResponse>, Error> {
        let mut buffer = Vec::new();
        let request = txn.checked_request(&mut buffer)?;
        self.shard(self.shard_of_extended(&request)?).call_extended(request).await
    }

    /// Reads one page of the keys and folders directly under a prefix, like
    /// [`Client::list`](crate::Client::list), from all shards that can have some. Each shard is read at its
    /// own moment, which the cursor records.
    ///
    /// A folder is transferred by every shard that has keys in it.
    ///
    /// # Errors
    /// [`Error::Status`] with code 3 (invalid argument) if a listing of several shards has a revision. See
    /// also [`Client::list`](crate::Client::list).
    pub async fn list(&self, list: ListRequest<'_>) -> Result<Merged<RangeResponse>, Error> {
        self.list_at(list, &Cursor::new(self.shard_count())).await
    }

    /// Like [`ShardedClient::list`], but reads each shard as it was at `cursor`, or as it is now if the
    /// cursor has no position in it. Give later pages the cursor of the first.
    ///
    /// # Errors
    /// See [`ShardedClient::list`].
    pub async fn list_at(
        &self,
        list: ListRequest<'_>,
        cursor: &Cursor,
    ) -> Result<Merged<RangeResponse>, Error> {
        cursor.check(self.shard_count())?;
        let shards = self.shards_of_prefix(list.prefix);
        if 1 < shards.len() && 0 < list.revision {
            return Err(invalid_argument(
                "each shard counts its own revisions, so a listing of several shards cannot be read \
                 at one revision; use a cursor, or a prefix with a {tag}",
            ));
        }
        let read = |shard, revision, limit| {
            self.shard(shard).list(ListRequest { revision, limit, ..list })
        };
        let merge = |parts: &[_]| merge::listings(list.limit, parts);
        let page =
            RangeRequest { revision: list.revision, limit: list.limit, ..RangeRequest::default() };
        super::read_at(cursor, shards, &page, read, merge).await
    }

    pub(crate) fn shards_of_prefix(&self, prefix: &[u8]) -> Range<u16> {
        self.shards_of_range(prefix, &prefix_end(prefix))
    }

    /// A transaction without keys runs in the first shard.
    pub(crate) fn shard_of_extended(&self, request: &api::ExtendedTxn<'_>) -> Result<u16, Error> {
        let shard = shard_of_extended(request, self.shard_count());
        Ok(shard.map_err(|status| Error::from_status(&status))?.unwrap_or(0))
    }
}
