//! [`Client`], the handle through which a program makes requests.

use std::sync::Arc;

use api::wire::{
    Answer, ClientRequest, ClusterRequest, LeaseTimeToLive, Malformed, MemberStatus, Request,
    VersionRequest, Versions,
};
use api::{
    DeleteRangeRequest, DeleteRangeResponse, Member, PutRequest, PutResponse, RangeRequest,
    RangeResponse, TxnResponse,
};
use tokio::time::timeout;

use crate::attempts::Attempts;
use crate::connection::Body;
use crate::destination::{Destination, Purpose};
use crate::error::Error;
use crate::options::{Options, ScopedOptions};
use crate::range_stream::RangeStream;
use crate::response::{Granted, MemberAdded, Response, ResponseHeader};
use crate::sharded::router::Router;
use crate::shared::{Handle, Shared};
use crate::txn::{Txn, with_first_key};
use crate::watch::WatchRequest;
use crate::watch_stream::WatchStream;

/// A client of a corestone cluster.
///
/// Cloning is cheap, and all clones share one connection, which moves to another member when its
/// own fails or cannot serve. The connection closes when the last clone, [`WatchStream`] and
/// [`LeaseKeeper`](crate::LeaseKeeper) have been dropped.
///
/// # Errors
/// Every request can fail with these errors:
/// - [`Error::Status`]: the server returned an error.
/// - [`Error::Unreachable`]: the request could not be sent within [`Options::request_timeout`].
/// - [`Error::Timeout`]: the request may have been sent, but no response arrived in time.
/// - [`Error::Disconnected`]: the connection failed after a write may have been sent, and it cannot be repeated.
/// - [`Error::LoginRefused`]: the server rejected [`Options::credentials`].
/// - [`Error::Protocol`]: the server's response was invalid.
///
/// A write of keys, a grant or a revocation is repeated until it has a result or its time is up, and
/// takes effect at most once. A write that failed may still have taken effect; check [`Error::is_outcome_unknown`].
///
/// When a read of keys or a write times out, or its future is dropped, the server cancels it within
/// 0.5 s. A write that has already reached the leader may still take effect.
#[derive(Clone)]
pub struct Client {
    handle: Arc<Handle>,
    /// Set for a shard of a [`ShardedClient`](crate::ShardedClient), whose calls go to its leader.
    route: Option<(Arc<Router>, u16)>,
}

/// Unwraps the response variant that matches the request. Any other variant is a protocol error.
macro_rules! expect_response {
    ($outcome:expr, $pattern:pat => $body:expr) => {{
        let (header, response) = $outcome?;
        match response {
            Body::Common($pattern) => Ok(Response { header, body: $body }),
            _ => Err(Error::Protocol(Malformed::Opcode)),
        }
    }};
}

impl Client {
    /// Connects to one of `endpoints` with default [`Options`].
    ///
    /// # Errors
    /// See [`Client::connect_with`].
    pub async fn connect<E: Into<String>>(
        endpoints: impl IntoIterator<Item = E>,
    ) -> Result<Client, Error> {
        Client::connect_with(Options::new(endpoints)).await
    }

    /// Connects to a random endpoint in `options` whose member can serve, or else to any that responds. See
    /// also [`Options::in_order`].
    ///
    /// # Errors
    /// - [`Error::InvalidEndpoint`] if an endpoint cannot be parsed or the list is empty.
    /// - [`Error::Unreachable`] if no endpoint accepts a connection.
    /// - [`Error::LoginRefused`] if the server rejects the credentials.
    pub async fn connect_with(options: Options) -> Result<Client, Error> {
        Client::connect_scoped(options.into()).await
    }

    /// Like [`Client::connect_with`], for the keyspace that [`Options::in_keyspace`] selected.
    ///
    /// # Errors
    /// Also [`Error::Status`] if the keyspace does not exist, or is sharded.
    pub async fn connect_scoped(options: ScopedOptions) -> Result<Client, Error> {
        Client::lazy_scoped(options)?.once_connected().await
    }

    pub(crate) async fn once_connected(self) -> Result<Client, Error> {
        self.handle.wait_for_first_connection().await?;
        Ok(self)
    }

    /// Creates a client that connects in the background. Requests wait for the connection until
    /// their timeout. They fail earlier if the client has never connected, and every endpoint is the
    /// wrong port or has other TLS settings.
    ///
    /// # Errors
    /// [`Error::InvalidEndpoint`] if an endpoint cannot be parsed or the list is empty.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn lazy(options: Options) -> Result<Client, Error> {
        Client::lazy_scoped(options.into())
    }

    /// Like [`Client::lazy`], for the keyspace that [`Options::in_keyspace`] selected.
    ///
    /// # Errors
    /// As for [`Client::lazy`].
    pub fn lazy_scoped(options: ScopedOptions) -> Result<Client, Error> {
        Destination::new(options, Purpose::Unsharded).map(Client::start)
    }

    pub(crate) fn start(destination: Destination) -> Client {
        Client { handle: Arc::new(Handle::start_main(destination)), route: None }
    }

    pub(crate) fn routed(router: &Arc<Router>, shard: u16) -> Client {
        Client { handle: Arc::clone(router.seed()), route: Some((Arc::clone(router), shard)) }
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.handle
    }

    /// The shard that this client's requests name.
    pub(crate) fn shard_number(&self) -> Option<u16> {
        self.route.as_ref().map(|(_, shard)| *shard)
    }

    /// Whether this is one of several shards of a [`ShardedClient`](crate::ShardedClient).
    pub(crate) fn has_siblings(&self) -> bool {
        self.route.as_ref().is_some_and(|(router, _)| 1 < router.shard_count())
    }

    /// Sets `key` to `value` and detaches it from any lease.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Response<PutResponse>, Error> {
        let (key, value) = (key.as_ref(), value.as_ref());
        self.put_with(PutRequest { key, value, ..PutRequest::default() }).await
    }

    /// Writes a key with options, such as attaching a lease or returning the previous value.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn put_with(&self, put: PutRequest<'_>) -> Result<Response<PutResponse>, Error> {
        expect_response!(self.call(Request::Put(put)).await, Answer::Put(put) => put)
    }

    /// Reads one key, linearizably. The response's `kvs` is empty if the key does not exist.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Response<RangeResponse>, Error> {
        let key = key.as_ref();
        self.range(RangeRequest { key, ..RangeRequest::default() }).await
    }

    /// Reads a range of keys. To read all keys with a prefix, compute `range_end` with
    /// [`prefix_end`](crate::prefix_end). The prefix may be empty.
    ///
    /// The read is linearizable. With `serializable: true`, the member reads its local state, which needs
    /// no quorum but may be stale.
    ///
    /// The response must fit in the member's memory for responses. Use [`Client::range_stream`] for
    /// a range that may be larger.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn range(&self, range: RangeRequest<'_>) -> Result<Response<RangeResponse>, Error> {
        expect_response!(self.call(Request::Range(with_first_key(range))).await, Answer::Range(range) => range)
    }

    /// Reads a range of any size at one revision, in parts and as fast as the caller takes them. A sorted
    /// range comes in one part.
    ///
    /// The member sends about 4 MiB ahead of the caller, and the request timeout applies to each
    /// part. If the client leaves its member after the first part, the stream fails, and you must
    /// read the range again. In a sharded keyspace, stream each
    /// [`shard`](crate::ShardedClient::shard) in turn.
    ///
    /// ```
    /// use corestone_client::{Client, Error, RangeRequest};
    ///
    /// async fn value_bytes(client: &Client, range: RangeRequest<'_>) -> Result<usize, Error> {
    ///     let (mut parts, mut total) = (client.range_stream(range).await?, 0);
    ///     while let Some(part) = parts.next().await {
    ///         total += part?.kvs.iter().map(|kv| kv.value.len()).sum::<usize>();
    ///     }
    ///     Ok(total)
    /// }
    /// ```
    ///
    /// # Errors
    /// See [`Client`](Client#errors). The stream ends with [`Error::Disconnected`] if its connection fails.
    pub async fn range_stream(&self, range: RangeRequest<'_>) -> Result<RangeStream, Error> {
        RangeStream::open(Arc::clone(&self.handle), self.shard_number(), with_first_key(range))
            .await
    }

    /// Deletes one key. Deleting a key that does not exist succeeds, with `deleted` equal to 0.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn delete(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Response<DeleteRangeResponse>, Error> {
        let key = key.as_ref();
        self.delete_range(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).await
    }

    /// Deletes a range of keys atomically.
    ///
    /// The empty prefix is refused, so that a variable that is empty by mistake deletes nothing. To
    /// delete every key, use `\0` as both ends.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn delete_range(
        &self,
        delete: DeleteRangeRequest<'_>,
    ) -> Result<Response<DeleteRangeResponse>, Error> {
        let outcome = self.call(Request::DeleteRange(delete)).await;
        expect_response!(outcome, Answer::DeleteRange(delete) => delete)
    }

    /// Runs a transaction atomically. A false comparison is not an error: check `succeeded` in the
    /// response.
    ///
    /// The response's `responses` has one result for each operation that ran. A transaction that
    /// compares a value with any other field, such as the version, is refused.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn txn(&self, txn: &Txn<'_>) -> Result<Response<TxnResponse>, Error> {
        let outcome = self.call(Request::Txn(txn.checked_request()?)).await;
        expect_response!(outcome, Answer::Txn(txn) => txn)
    }

    /// Discards the history before `revision`. Older revisions can then no longer be read or
    /// watched. The server frees their space in the background.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn compact(&self, revision: i64) -> Result<Response<()>, Error> {
        let outcome = self.call(Request::Compact { revision, physical: false }).await;
        expect_response!(outcome, Answer::Compact => ())
    }

    /// Like [`Client::compact`], but returns only after the old versions have been removed from the
    /// store.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn compact_physical(&self, revision: i64) -> Result<Response<()>, Error> {
        let outcome = self.call(Request::Compact { revision, physical: true }).await;
        expect_response!(outcome, Answer::Compact => ())
    }

    /// Starts watching a key or a range of keys, and returns once the server has created the watch.
    ///
    /// After a connection failure the watch resumes automatically, without missing or repeating
    /// events.
    ///
    /// # Errors
    /// [`Error::WatchCanceled`] or [`Error::Compacted`] if the server refuses the watch, and
    /// [`Error::Timeout`] if it is not created within [`Options::request_timeout`]. See also
    /// [`Client`](Client#errors).
    pub async fn watch(&self, request: WatchRequest) -> Result<WatchStream, Error> {
        let shared = &self.handle;
        let (key, messages, created) = shared.open_watch(self.shard_number(), request);
        // Create the stream first: dropping it cancels the watch if this future is dropped while it
        // waits.
        let mut stream = WatchStream::new(Arc::clone(shared), key, messages);
        match timeout(shared.options.request_timeout, created).await {
            Ok(Ok(Ok(header))) => {
                stream.on_created(header);
                Ok(stream)
            }
            Ok(Ok(Err(error))) => Err(error),
            Ok(Err(_dropped)) => Err(Error::Closed),
            Err(_elapsed) => Err(Error::Timeout),
        }
    }

    /// Grants a lease with a time to live of `ttl_s` seconds. The server chooses the ID.
    ///
    /// If the grant was slow, it renews the lease before it returns. The lease expires unless it is renewed
    /// again; see [`Client::keep_lease`].
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn lease_grant(&self, ttl_s: i64) -> Result<Response<Granted>, Error> {
        self.lease_grant_with(0, ttl_s).await
    }

    /// Grants a lease with the given ID. If `id` is 0, a new one is chosen.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn lease_grant_with(&self, id: i64, ttl_s: i64) -> Result<Response<Granted>, Error> {
        Ok(self.grant(id, ttl_s).await?.0)
    }

    /// Revokes a lease and deletes all keys attached to it.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn lease_revoke(&self, id: i64) -> Result<Response<()>, Error> {
        self.revoke(id).await
    }

    /// Renews a lease once. If the lease does not exist, the response's `ttl_s` is 0.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn lease_keep_alive(&self, id: i64) -> Result<Response<Granted>, Error> {
        self.renew(id, crate::renewals::PATIENCE).await
    }

    /// Returns the remaining time of a lease.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn lease_time_to_live(&self, id: i64) -> Result<Response<LeaseTimeToLive>, Error> {
        let outcome = self.call(Request::LeaseTimeToLive { id, keys: false }).await;
        expect_response!(outcome, Answer::LeaseTimeToLive(lease) => lease)
    }

    /// Returns the remaining time of a lease and the keys attached to it.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn lease_keys(&self, id: i64) -> Result<Response<LeaseTimeToLive>, Error> {
        let outcome = self.call(Request::LeaseTimeToLive { id, keys: true }).await;
        expect_response!(outcome, Answer::LeaseTimeToLive(lease) => lease)
    }

    /// Returns the IDs of all leases.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn leases(&self) -> Result<Response<Vec<i64>>, Error> {
        expect_response!(self.call(Request::Leases).await, Answer::Leases(ids) => ids)
    }

    /// Returns the status of the member that the client is connected to.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn status(&self) -> Result<Response<MemberStatus>, Error> {
        expect_response!(self.call(Request::Status).await, Answer::Status(status) => status)
    }

    /// Lists the members of the cluster, linearizably.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn member_list(&self) -> Result<Response<Vec<Member>>, Error> {
        self.member_list_with(true).await
    }

    /// Lists the members of the cluster. If `is_linearizable` is false, the connected member
    /// returns its local list, which may be stale but needs no quorum.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn member_list_with(
        &self,
        is_linearizable: bool,
    ) -> Result<Response<Vec<Member>>, Error> {
        let outcome = self.call(ClusterRequest::MemberList { is_linearizable }).await;
        expect_response!(outcome, Answer::MemberList(members) => members)
    }

    /// Adds a member that the other members reach at `peer_urls`. A learner does not vote until it
    /// is promoted with [`Client::member_promote`].
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn member_add(
        &self,
        peer_urls: &[&str],
        is_learner: bool,
    ) -> Result<Response<MemberAdded>, Error> {
        let peer_urls = peer_urls.to_vec();
        let outcome = self.call(ClusterRequest::MemberAdd { is_learner, peer_urls }).await;
        expect_response!(outcome, Answer::MemberAdd { id, members } => MemberAdded { id, members })
    }

    /// Removes a member and returns the remaining members.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn member_remove(&self, id: u64) -> Result<Response<Vec<Member>>, Error> {
        let outcome = self.call(ClusterRequest::MemberRemove { id }).await;
        expect_response!(outcome, Answer::MemberRemove(members) => members)
    }

    /// Replaces a member's peer URLs and returns all members.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: &[&str],
    ) -> Result<Response<Vec<Member>>, Error> {
        let peer_urls = peer_urls.to_vec();
        let outcome = self.call(ClusterRequest::MemberUpdate { id, peer_urls }).await;
        expect_response!(outcome, Answer::MemberUpdate(members) => members)
    }

    /// Promotes a learner to a voter and returns all members.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn member_promote(&self, id: u64) -> Result<Response<Vec<Member>>, Error> {
        let outcome = self.call(ClusterRequest::MemberPromote { id }).await;
        expect_response!(outcome, Answer::MemberPromote(members) => members)
    }

    /// Transfers leadership to the member `target_id`. The client must be connected to the current
    /// leader.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn move_leader(&self, target_id: u64) -> Result<Response<()>, Error> {
        let outcome = self.call(ClusterRequest::MoveLeader { target_id }).await;
        expect_response!(outcome, Answer::MoveLeader => ())
    }

    /// Returns the cluster version and the release of the member that the client is connected to.
    ///
    /// # Errors
    /// See [`Client`](Client#errors).
    pub async fn versions(&self) -> Result<Response<Versions>, Error> {
        self.version_call(VersionRequest::Get).await
    }

    /// Switches the cluster to the highest version that the connected member supports. This cannot
    /// be undone: afterwards no member can run an older release.
    ///
    /// # Errors
    /// [`Error::Status`] if another member is unreachable or runs an older release. See also
    /// [`Client`](Client#errors).
    pub async fn cluster_upgrade(&self) -> Result<Response<Versions>, Error> {
        self.version_call(VersionRequest::Upgrade).await
    }

    async fn version_call(&self, request: VersionRequest) -> Result<Response<Versions>, Error> {
        match self.call(request).await? {
            (header, Body::Versions(body)) => Ok(Response { header, body }),
            _ => Err(Error::Protocol(Malformed::Opcode)),
        }
    }

    pub(crate) async fn call(
        &self,
        request: impl ClientRequest + Sync,
    ) -> Result<(ResponseHeader, Body), Error> {
        let mut attempts = Attempts::new(&self.handle.stampers, self.shard_number(), &request);
        self.call_with(&request, &mut attempts).await.map_err(|error| attempts.conclude(error))
    }

    /// See [`Shared::call_with`].
    pub(crate) async fn call_with(
        &self,
        request: &(impl ClientRequest + Sync),
        attempts: &mut Attempts<'_>,
    ) -> Result<(ResponseHeader, Body), Error> {
        match &self.route {
            None => self.handle.call_with(None, request, attempts).await,
            // The box keeps the future of an ordinary call small.
            Some((router, shard)) => Box::pin(router.call_with(*shard, request, attempts)).await,
        }
    }
}
