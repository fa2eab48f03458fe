//! [`ShardedClient`], the client of a keyspace whose keys are spread over several Raft groups.
//!
//! A request that concerns one shard goes to that shard. One that concerns all is sent to each of
//! them at the same time, and the responses are merged.
//!
//! Invariants:
//! - A transaction is never split: it goes to one shard, or is refused.
//! - Revisions of different shards are never compared.

mod coordination;
mod cursor;
pub(crate) mod lease;
pub(crate) mod merge;
pub(crate) mod router;
mod routes;
mod watch;

use std::ops::Range;
use std::sync::Arc;

use api::keyspace::shard_of;
use api::routing::{shard_of_range, shard_of_txn};
use api::status::COMPACTED;
use api::wire::LeaseTimeToLive;
use api::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    TxnResponse,
};
pub use cursor::{Cursor, InvalidCursor, Merged};
use futures_util::future::{TryFutureExt, join_all, try_join_all};
use router::Router;
pub use watch::ShardedWatch;

use crate::client::Client;
use crate::destination::{Destination, Purpose};
use crate::error::{Error, invalid_argument};
use crate::grants::Dated;
use crate::keeper::LeaseKeeper;
use crate::options::{Credentials, ScopedOptions};
use crate::response::{Granted, Response, ResponseHeader};
use crate::txn::Txn;
use crate::watch::WatchRequest;

/// A client of a sharded keyspace. It sends each request to the core that leads the key's shard,
/// and follows changes of leader. It also works with a keyspace that has one shard.
///
/// A key's shard is decided by its *tag*, the text between its first `{` and the next `}`, or by
/// the whole key if it has none. A request within one shard is atomic and linearizable. A request
/// over several shards is so only in each of them. The repository's docs/rust-client.md has the
/// guarantee of each request.
///
/// Cloning is cheap, and all clones share their connections.
///
/// # Connections
/// The client opens one connection to each core of each member that leads a shard in use. It looks
/// for that member among the endpoints, and then at the member's advertised URLs. If any endpoint
/// uses TLS, advertised URLs without TLS are ignored.
///
/// One more connection, to any endpoint, carries the watches. It also carries the requests for a
/// shard whose leader is unknown or unreachable, and its member forwards them. The client looks up
/// a shard's leader when a response has a new term, after a failure, and after half a second of
/// silence. It retries reads and writes through a change of leader.
///
/// The options `requests_in_flight_max` and `output_bytes_max` apply to each connection, and
/// `watch_window_bytes` is divided among the shards.
///
/// Each shard has its own users, so a connection logs in to each shard when it first uses that shard.
/// A member needs about 100 ms for a client's first login to a shard, and almost no time after a
/// reconnect. With credentials and many shards, raise `request_timeout` to cover the first request to
/// all of them.
///
/// # Leases
/// [`ShardedClient::lease_grant`] grants the same ID in every shard. Renewing and revoking go to every
/// shard, so a lease costs as many writes as there are shards.
///
/// A *local* lease exists in one shard only, which is cheaper if all its keys have one tag.
/// [`ShardedClient::put_with_ttl`] grants such a lease, and so does the client that
/// [`ShardedClient::shard`] returns. Its ID begins with `10ca11` in hexadecimal. From that mark, any
/// `ShardedClient` and `corestone ctl lease` know that the other shards never had the lease, so they
/// can renew it and ask for its time to live.
///
/// A local lease lacks the mark if you chose its ID, or granted it through the keyspace name
/// `NAME/SHARD`. Ask its own shard about such a lease, because the whole keyspace reports it as lost.
///
/// Resharding splits a local lease whose keys go to several shards, and its ID cannot show that. A
/// keeper needs every shard once two have renewed the lease. Before that, and in a single renewal, one
/// shard's success counts if no other confirms the lease. The keys in the others may then expire, so
/// give keys with different tags a lease from `lease_grant`.
///
/// # Errors
/// As for [`Client`](Client#errors). A write that succeeded in only some shards fails with an
/// error for which [`Error::is_outcome_unknown`] is true.
#[derive(Clone)]
pub struct ShardedClient {
    /// A client for each shard.
    shards: Arc<[Client]>,
}

impl ShardedClient {
    /// Connects to an endpoint in `options`, waiting up to their `request_timeout` for one, and
    /// fetches the shard map of [`ScopedOptions::keyspace`]. The other members are found through it.
    ///
    /// # Errors
    /// [`Error::Status`] if the keyspace does not exist. See also [`Client`](Client#errors).
    pub async fn connect(options: ScopedOptions) -> Result<ShardedClient, Error> {
        ShardedClient::connect_to(Destination::new(options, Purpose::AnyShard)?).await
    }

    pub(crate) async fn connect_to(destination: Destination) -> Result<ShardedClient, Error> {
        let router = Router::connect(destination).await?;
        let shards = (0..router.shard_count()).map(|shard| Client::routed(&router, shard));
        Ok(ShardedClient { shards: shards.collect() })
    }

    /// Replaces the endpoints, like [`Client::set_endpoints`].
    ///
    /// # Errors
    /// As for [`Client::set_endpoints`].
    pub fn set_endpoints<E: Into<String>>(
        &self,
        endpoints: impl IntoIterator<Item = E>,
    ) -> Result<(), Error> {
        self.shard(0).set_endpoints(endpoints)
    }

    /// Replaces the credentials, like [`Client::set_credentials`].
    pub fn set_credentials(&self, credentials: Option<Credentials>) {
        self.shard(0).set_credentials(credentials);
    }

    /// Lets the endpoints follow the membership, like [`Client::follow_members`].
    pub fn follow_members(&self) {
        self.shard(0).follow_members();
    }

    /// The number of shards.
    pub fn shard_count(&self) -> u16 {
        self.shards.len() as u16
    }

    /// The number of the shard that stores `key`.
    pub fn shard_of(&self, key: impl AsRef<[u8]>) -> u16 {
        shard_of(key.as_ref(), self.shard_count())
    }

    /// A client of one shard, which shares this client's connections and follows the shard's
    /// leader. Its revisions, ranges, watches and leases are those of the shard alone.
    ///
    /// A lease that it grants exists only in that shard. Such a lease is cheaper than a lease in
    /// every shard, and its keys are deleted atomically.
    ///
    /// # Panics
    /// If the keyspace has no such shard.
    pub fn shard(&self, shard: u16) -> &Client {
        &self.shards[usize::from(shard)]
    }

    /// The only shard that can have keys from `key` to `range_end`, if there is one: the range is a
    /// single key, or all its keys begin with the same text up to the end of a tag.
    pub fn shard_of_range(&self, key: &[u8], range_end: &[u8]) -> Option<u16> {
        shard_of_range(key, range_end, self.shard_count())
    }

    pub(crate) fn shards_of_range(&self, key: &[u8], range_end: &[u8]) -> Range<u16> {
        self.shard_of_range(key, range_end).map_or(0..self.shard_count(), |shard| shard..shard + 1)
    }

    /// Sets `key` to `value`, like [`Client::put`]. The revision is that of the key's shard.
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors).
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Response<PutResponse>, Error> {
        self.shard(self.shard_of(&key)).put(key, value).await
    }

    /// Writes a key with options, like [`Client::put_with`].
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors).
    pub async fn put_with(&self, put: PutRequest<'_>) -> Result<Response<PutResponse>, Error> {
        self.shard(self.shard_of(put.key)).put_with(put).await
    }

    /// Reads one key, like [`Client::get`].
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors).
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Response<RangeResponse>, Error> {
        self.shard(self.shard_of(&key)).get(key).await
    }

    /// Deletes one key, like [`Client::delete`].
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors).
    pub async fn delete(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Response<DeleteRangeResponse>, Error> {
        self.shard(self.shard_of(&key)).delete(key).await
    }

    /// Runs a transaction atomically. All its keys, in both branches, must be in one shard, which
    /// a common tag guarantees.
    ///
    /// # Errors
    /// [`Error::Status`] with code 3 (invalid argument) if the transaction spans shards. Nothing is
    /// sent then. See also [`ShardedClient`](ShardedClient#errors).
    pub async fn txn(&self, txn: &Txn<'_>) -> Result<Response<TxnResponse>, Error> {
        let shard = shard_of_txn(txn.request(), self.shard_count());
        let shard = shard.map_err(|status| Error::from_status(&status))?;
        self.shard(shard.unwrap_or(0)).txn(txn).await
    }

    /// Reads a range of keys from all shards that can have some, and merges them in key order or in
    /// the requested order. Each shard is read at its own moment, which the cursor records.
    ///
    /// A range over several shards supports `limit`, `count_only`, `keys_only`, and sorting by key,
    /// value or version. In key order, a shard returns about twice its share of `limit`, and is read
    /// again if the page needs more. In any other order, each returns up to `limit` keys.
    ///
    /// # Errors
    /// [`Error::Status`] with code 3 (invalid argument) if a range over several shards has a
    /// revision, or is filtered or sorted by revisions. See also
    /// [`ShardedClient`](ShardedClient#errors).
    pub async fn range(&self, range: RangeRequest<'_>) -> Result<Merged<RangeResponse>, Error> {
        self.range_at(range, &Cursor::new(self.shard_count())).await
    }

    /// Like [`ShardedClient::range`], but reads each shard as it was at `cursor`, or as it is now
    /// if the cursor has no position in it. Use it to read a long range in pages.
    ///
    /// In key order, reading a long range in pages transfers each key about twice, if a page has well
    /// over 16 keys for each shard.
    ///
    /// # Errors
    /// See [`ShardedClient::range`].
    pub async fn range_at(
        &self,
        range: RangeRequest<'_>,
        cursor: &Cursor,
    ) -> Result<Merged<RangeResponse>, Error> {
        cursor.check(self.shard_count())?;
        let shards = self.shards_of_range(range.key, range.range_end);
        let part = if shards.len() == 1 { range } else { merge::part_of(range)? };
        let read = |shard, revision, limit| {
            self.shard(shard).range(RangeRequest { revision, limit, ..part })
        };
        read_at(cursor, shards, &part, read, |parts| merge::ranges(&range, parts)).await
    }

    /// Deletes a range of keys from all shards that can have some. This is atomic in each shard,
    /// but not across them.
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors).
    pub async fn delete_range(
        &self,
        delete: DeleteRangeRequest<'_>,
    ) -> Result<Merged<DeleteRangeResponse>, Error> {
        let shards = self.shards_of_range(delete.key, delete.range_end);
        let outcomes = join_all(shards.clone().map(|shard| self.shard(shard).delete_range(delete)));
        let responses = merge::writes("the deletion", outcomes.await)?;
        let responses = responses.into_iter().map(|part| (part.header.revision, part));
        Ok(merged(Cursor::new(self.shard_count()), shards, responses, merge::deletions))
    }

    /// Discards each shard's history before its revision in `cursor`. Shards in which the cursor
    /// has no position, or that are compacted that far already, are left as they are.
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors).
    pub async fn compact(&self, cursor: &Cursor) -> Result<(), Error> {
        self.compact_with(cursor, false).await
    }

    /// Like [`ShardedClient::compact`], but returns only after the old versions have been removed.
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors).
    pub async fn compact_physical(&self, cursor: &Cursor) -> Result<(), Error> {
        self.compact_with(cursor, true).await
    }

    async fn compact_with(&self, cursor: &Cursor, is_physical: bool) -> Result<(), Error> {
        cursor.check(self.shard_count())?;
        let parts = self.shards.iter().zip(cursor.revisions());
        let outcomes = join_all(parts.map(|(shard, revision)| async move {
            match *revision {
                0 => Err(Error::from_status(&COMPACTED)),
                revision if is_physical => shard.compact_physical(revision).await,
                revision => shard.compact(revision).await,
            }
        }));
        merge::repeatable_writes("the compaction", outcomes.await, &COMPACTED).map(drop)
    }

    /// Watches future changes in all shards that can have keys of the range. As with
    /// [`Client::watch`], the watch survives failures without missing or repeating events.
    ///
    /// # Errors
    /// [`Error::Status`] with code 3 (invalid argument) if a watch over several shards has a start
    /// revision. See also [`Client::watch`].
    pub async fn watch(&self, request: WatchRequest) -> Result<ShardedWatch, Error> {
        self.watch_after(request, &Cursor::new(self.shard_count())).await
    }

    /// Like [`ShardedClient::watch`], but begins with the changes after `cursor`, which comes from
    /// a range or from an earlier watch.
    ///
    /// # Errors
    /// See [`ShardedClient::watch`].
    pub async fn watch_after(
        &self,
        request: WatchRequest,
        cursor: &Cursor,
    ) -> Result<ShardedWatch, Error> {
        cursor.check(self.shard_count())?;
        let shards = self.shards_of_range(&request.key, &request.range_end);
        if 1 < shards.len() && request.start_revision != 0 {
            return Err(invalid_argument(
                "each shard counts its own revisions, so a watch over several shards cannot start \
                 at one revision; use a cursor",
            ));
        }
        let shards = shards.map(|shard| (shard, self.shard(shard).clone()));
        ShardedWatch::open(shards, &request, cursor.clone()).await
    }

    /// Grants a lease in every shard, under one ID, so that any key can be attached to it.
    ///
    /// # Errors
    /// If any shard fails, the lease is revoked in the others. See also
    /// [`ShardedClient`](ShardedClient#errors).
    pub async fn lease_grant(&self, ttl_s: i64) -> Result<Response<Granted>, Error> {
        self.lease_grant_with(0, ttl_s).await
    }

    /// Like [`ShardedClient::lease_grant`], with the given ID unless it is 0.
    ///
    /// # Errors
    /// See [`ShardedClient::lease_grant`].
    pub async fn lease_grant_with(&self, id: i64, ttl_s: i64) -> Result<Response<Granted>, Error> {
        Ok(self.grant(id, ttl_s).await?.0)
    }

    pub(crate) async fn grant(&self, id: i64, ttl_s: i64) -> Result<Dated, Error> {
        lease::grant(&self.shards, id, ttl_s).await
    }

    /// Revokes a lease and deletes its keys, in each shard that still has it. After an error, it is
    /// safe to repeat.
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors).
    pub async fn lease_revoke(&self, id: i64) -> Result<Response<()>, Error> {
        lease::revoke(&self.shards, id).await
    }

    /// Renews a lease once in every shard that it was granted in. If any of them no longer has it,
    /// `ttl_s` is 0.
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors).
    pub async fn lease_keep_alive(&self, id: i64) -> Result<Response<Granted>, Error> {
        lease::keep_alive(&self.shards, id, crate::renewals::PATIENCE, &Default::default()).await
    }

    /// Renews a lease in every shard in the background, like [`Client::keep_lease`]. The keeper
    /// stops when any shard has lost the lease, which then expires in the others too.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn keep_lease(&self, id: i64, ttl_s: i64) -> LeaseKeeper {
        let (shards, is_split) = (Arc::clone(&self.shards), Arc::default());
        LeaseKeeper::start(self.shard(0), id, ttl_s, move |patience| {
            let (shards, is_split) = (Arc::clone(&shards), Arc::clone(&is_split));
            async move { lease::keep_alive(&shards, id, patience, &is_split).await }
        })
    }

    /// Returns the shortest time that a lease has left in any shard that it was granted in.
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors).
    pub async fn lease_time_to_live(&self, id: i64) -> Result<Response<LeaseTimeToLive>, Error> {
        lease::time_to_live(&self.shards, id, false).await
    }

    /// Like [`ShardedClient::lease_time_to_live`], with the lease's keys in all shards.
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors).
    pub async fn lease_keys(&self, id: i64) -> Result<Response<LeaseTimeToLive>, Error> {
        lease::time_to_live(&self.shards, id, true).await
    }

    /// Returns the IDs of the leases that any shard has.
    ///
    /// # Errors
    /// See [`ShardedClient`](ShardedClient#errors).
    pub async fn leases(&self) -> Result<Response<Vec<i64>>, Error> {
        lease::list(&self.shards).await
    }
}

/// Reads each shard at its revision in `cursor`, or at that of `range` if it has none there. `read` takes a shard, a
/// revision and a limit. A shard that is read again replaces its first response, so each is still read atomically.
async fn read_at<F: Future<Output = Result<Response<RangeResponse>, Error>>>(
    cursor: &Cursor,
    shards: Range<u16>,
    range: &RangeRequest<'_>,
    read: impl Fn(u16, i64, i64) -> F,
    merge: impl FnOnce(&[RangeResponse]) -> RangeResponse,
) -> Result<Merged<RangeResponse>, Error> {
    let read = |shard, limit| {
        let revision = Some(cursor.revision(shard)).filter(|it| *it != 0).unwrap_or(range.revision);
        read(shard, revision, limit).map_ok(move |response| {
            (if 0 < revision { revision } else { response.header.revision }, response)
        })
    };
    let first_limit = merge::first_limit(range, shards.len());
    let mut responses = try_join_all(shards.clone().map(|shard| read(shard, first_limit))).await?;
    let mut is_final = vec![first_limit == range.limit; shards.len()];
    // After deletions, a second response may have fewer rows, and the page then needs more of another shard.
    while is_final.contains(&false) {
        let parts = Vec::from_iter(responses.iter().map(|(_, response)| &response.body));
        let mut again = merge::incomplete(range, &parts);
        again.retain(|at| !is_final[*at]);
        if again.is_empty() {
            break;
        }
        let reads = again.iter().map(|at| read(shards.start + *at as u16, range.limit));
        for (at, response) in again.iter().zip(try_join_all(reads).await?) {
            (responses[*at], is_final[*at]) = (response, true);
        }
    }
    Ok(merged(cursor.clone(), shards, responses, merge))
}

/// Combines each shard's revision and response. A single response is returned as it is.
fn merged<T>(
    mut cursor: Cursor,
    shards: Range<u16>,
    responses: impl IntoIterator<Item = (i64, Response<T>)>,
    merge: impl FnOnce(&[T]) -> T,
) -> Merged<T> {
    let mut header = ResponseHeader::default();
    let mut parts = Vec::with_capacity(shards.len());
    for (shard, (revision, part)) in shards.zip(responses) {
        cursor.advance(shard, revision);
        header = part.header;
        parts.push(part.body);
    }
    if parts.len() == 1 {
        return Merged { header, cursor, body: parts.remove(0) };
    }
    let header = ResponseHeader { revision: 0, raft_term: 0, ..header };
    Merged { header, cursor, body: merge(&parts) }
}
