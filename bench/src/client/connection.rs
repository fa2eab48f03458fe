//! [`Connection`], the calls that the benchmark makes, and the login that precedes them.
//!
//! Invariants:
//! - The socket closes when the last [`Connection`] or [`Watch`] that uses it is dropped.
//! - Every error about a broken connection names the endpoint.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::Duration;

use net::etcd::proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use net::etcd::proto::etcdserverpb::{Compare, RequestOp, TxnRequest, TxnResponse, request_op};
use tokio::time::{Instant, timeout, timeout_at};

use super::binary::BinarySession;
use super::dial::{CONNECT_TIMEOUT, Transport, dial};
use super::endpoint::{Endpoint, Protocol};
use super::error::{CallError, printable};
use super::grpc::GrpcSession;
use super::link::Link;
use super::model::{
    Consistency, Deleted, Event, Got, List, Member, Page, Reply, Request, Status, Swapped, Taken,
    WatchOptions,
};
use super::security::{Login, Security};
use super::session::{Session, WatchId};
use super::watcher::{OnEvent, Watcher};
use crate::error::BenchError;

/// The time allowed for one login. A server checks passwords slowly and needs a leader to do so.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);

/// How often one call may change its token: once for a newer shared one, which may have expired
/// too, and once for a login of its own.
const RENEWALS_MAX: usize = 2;

/// Makes a call and unwraps the variant of [`Reply`] that belongs to its request.
macro_rules! call {
    ($connection:expr, $request:expr, $variant:ident) => {
        $connection.exchange($request).await.map(|reply| match reply {
            Reply::$variant(result) => result,
            _ => unreachable!("the request determines the kind of reply"),
        })
    };
}

/// A handle to one multiplexed connection. Clones share the connection.
///
/// Calls have no timeout. Dropping a call's future cancels it. Each call fails with a
/// [`CallError`] if the server refuses it or the connection breaks.
#[derive(Clone)]
pub struct Connection(Rc<Shared>);

struct Shared {
    link: Rc<Link>,
    endpoint: Endpoint,
    security: Security,
    protocol: Protocol,
    token: RefCell<Option<Vec<u8>>>,
    /// How often the token has been set, so that calls which fail together renew it once.
    logins: Cell<u64>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.link.fail(CLOSED.to_owned());
    }
}

const CLOSED: &str = "the client closed the connection";

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Connection({}, {})", self.0.endpoint, self.0.protocol)
    }
}

impl Connection {
    /// Connects, and logs in if `security` has a user.
    ///
    /// # Errors
    /// [`BenchError::Connect`], which names the endpoint, the cause and a remedy.
    pub async fn connect(
        endpoint: &Endpoint,
        security: &Security,
        protocol: Protocol,
    ) -> Result<Connection, BenchError> {
        let failed =
            |reason| BenchError::Connect(format!("cannot connect to {endpoint}: {reason}"));
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let transport = Transport::new(endpoint, security, Some(protocol));
        let socket = dial(endpoint, security, transport, deadline).await.map_err(failed)?;
        let session: Box<dyn Session> = match protocol {
            Protocol::Grpc => Box::new(GrpcSession::new(endpoint, transport.uses_tls)),
            Protocol::Binary => Box::new(BinarySession::new(endpoint)),
        };
        let connection = Connection(Rc::new(Shared {
            link: Link::spawn(socket, transport, session),
            endpoint: endpoint.clone(),
            security: security.clone(),
            protocol,
            token: RefCell::new(None),
            logins: Cell::new(0),
        }));
        timeout_at(deadline, connection.0.link.admit())
            .await
            .map_err(|_| failed(transport.explain_handshake(&ErrorKind::TimedOut.into())))?
            .map_err(|error| failed(error.to_string()))?;
        if let Some(login) = security.login() {
            connection.log_in(login, 0).await.map_err(|error| {
                let name = printable(&login.name);
                let is_refused = error.says("authentication failed");
                let remedy = if is_refused { "; check --user and --password" } else { "" };
                BenchError::Connect(format!(
                    "cannot log in to {endpoint} as {name}: {error}{remedy}"
                ))
            })?;
        }
        Ok(connection)
    }

    /// Where the connection leads.
    pub fn endpoint(&self) -> &Endpoint {
        &self.0.endpoint
    }

    /// Whether new calls would fail with [`CallError::Broken`].
    pub fn is_broken(&self) -> bool {
        self.0.link.is_broken()
    }

    /// Closes the socket, and fails every pending and later call.
    pub fn close(&self) {
        self.0.link.fail(CLOSED.to_owned());
    }

    /// Writes a key and returns the new revision. A `lease` of 0 means none.
    pub async fn put(&self, key: &[u8], value: &[u8], lease: i64) -> Result<i64, CallError> {
        call!(self, Request::Put { key, value, lease }, Number)
    }

    /// Reads a key.
    pub async fn get(&self, key: &[u8], consistency: Consistency) -> Result<Got, CallError> {
        call!(self, Request::Get { key, consistency }, Got)
    }

    /// Reads a range. The response is scanned as it arrives and never held whole.
    pub async fn list(&self, list: &List<'_>) -> Result<Page, CallError> {
        call!(self, Request::List(list), Page).map(|page| *page)
    }

    /// Reads a range by RangeStream, and holds one chunk at a time. Needs gRPC.
    pub async fn list_stream(&self, list: &List<'_>) -> Result<Page, CallError> {
        call!(self, Request::ListStream(list), Page).map(|page| *page)
    }

    /// Reads a whole range at one revision, in pages of `list.limit` keys, and returns their sum.
    pub async fn list_pages(&self, list: &List<'_>) -> Result<Page, CallError> {
        let mut all = self.list(list).await?;
        let revision = if list.revision == 0 { all.revision } else { list.revision };
        while all.more {
            all.last_key.push(0);
            let page = self.list(&List { key: &all.last_key, revision, ..*list }).await?;
            let (keys, bytes) = (all.keys + page.keys, all.bytes + page.bytes);
            all = Page { revision: all.revision, count: all.count, keys, bytes, ..page };
        }
        Ok(all)
    }

    /// Writes a key unless it exists. An existing key is not read, so its mod revision is reported
    /// as 0.
    pub async fn create(&self, key: &[u8], value: &[u8], lease: i64) -> Result<Swapped, CallError> {
        call!(self, Request::Create { key, value, lease }, Swapped)
    }

    /// Writes a key if its mod revision is `expected`, and otherwise reads it, as Kubernetes does.
    /// An `expected` of 0 creates the key.
    pub async fn swap(
        &self,
        key: &[u8],
        expected: i64,
        value: &[u8],
        lease: i64,
    ) -> Result<Swapped, CallError> {
        call!(self, Request::Swap { key, expected, value, lease }, Swapped)
    }

    /// Deletes a key if its mod revision is `expected`, and otherwise reads it.
    pub async fn delete_if(&self, key: &[u8], expected: i64) -> Result<Swapped, CallError> {
        call!(self, Request::DeleteIf { key, expected }, Swapped)
    }

    /// Deletes `[key, range_end)`, or `key` alone if `range_end` is empty.
    pub async fn delete(&self, key: &[u8], range_end: &[u8]) -> Result<Deleted, CallError> {
        call!(self, Request::Delete { key, range_end }, Deleted)
    }

    /// Like [`Connection::delete`], and returns the deleted keys with their values.
    pub async fn take(&self, key: &[u8], range_end: &[u8]) -> Result<Taken, CallError> {
        call!(self, Request::Take { key, range_end }, Taken).map(|taken| *taken)
    }

    /// Adds to a counter and returns the new revision. Needs corestone.
    pub async fn add(&self, key: &[u8], delta: i64) -> Result<i64, CallError> {
        call!(self, Request::Add { key, delta }, Number)
    }

    /// Creates a key at the end of `prefix` and returns the new revision. Needs corestone.
    pub async fn append(&self, prefix: &[u8], value: &[u8]) -> Result<i64, CallError> {
        call!(self, Request::Append { prefix, value }, Number)
    }

    /// Runs `success` if the key's mod revision is `expected`, and otherwise `failure`. Needs gRPC.
    pub async fn guarded(
        &self,
        key: &[u8],
        expected: i64,
        success: request_op::Request,
        failure: Option<request_op::Request>,
    ) -> Result<TxnResponse, CallError> {
        let compare = vec![Compare {
            key: key.to_vec().into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(expected)),
            ..Compare::default()
        }];
        let op = |request| RequestOp { request: Some(request) };
        let (success, failure) = (vec![op(success)], Vec::from_iter(failure.map(op)));
        self.call("/etcdserverpb.KV/Txn", &TxnRequest { compare, success, failure }).await
    }

    /// Grants a lease and returns its ID. An `id` of 0 lets the server choose.
    pub async fn lease_grant(&self, id: i64, ttl_s: i64) -> Result<i64, CallError> {
        call!(self, Request::LeaseGrant { id, ttl_s }, Number)
    }

    /// Renews a lease and returns its TTL, or 0 if the lease does not exist. Over gRPC, a
    /// connection's renewals share one stream, as in etcd's client.
    pub async fn lease_keep_alive(&self, id: i64) -> Result<i64, CallError> {
        call!(self, Request::LeaseKeepAlive { id }, Number)
    }

    /// Revokes a lease and deletes its keys.
    pub async fn lease_revoke(&self, id: i64) -> Result<(), CallError> {
        self.exchange(Request::LeaseRevoke { id }).await.map(drop)
    }

    /// Waits for a lock and returns the key that holds it. Needs gRPC.
    pub async fn lock(&self, name: &[u8], lease: i64) -> Result<Vec<u8>, CallError> {
        call!(self, Request::Lock { name, lease }, Bytes)
    }

    /// Releases the lock that `key` holds. Needs gRPC.
    pub async fn unlock(&self, key: &[u8]) -> Result<(), CallError> {
        self.exchange(Request::Unlock { key }).await.map(drop)
    }

    /// Discards the history before `revision`. If `physical`, waits until it has been removed.
    pub async fn compact(&self, revision: i64, physical: bool) -> Result<(), CallError> {
        self.exchange(Request::Compact { revision, physical }).await.map(drop)
    }

    /// Downloads a backup, discards it, and returns its size in bytes. Needs gRPC.
    pub async fn snapshot(&self) -> Result<u64, CallError> {
        call!(self, Request::Snapshot { is_verified: false }, Number).map(i64::cast_unsigned)
    }

    /// Like [`Connection::snapshot`], but fails unless the backup ends in its SHA-256 checksum.
    pub async fn verified_snapshot(&self) -> Result<u64, CallError> {
        call!(self, Request::Snapshot { is_verified: true }, Number).map(i64::cast_unsigned)
    }

    /// Returns the member's status.
    pub async fn status(&self) -> Result<Status, CallError> {
        call!(self, Request::Status, Status).map(|status| *status)
    }

    /// Lists the members that this member knows of.
    pub async fn members(&self) -> Result<Vec<Member>, CallError> {
        call!(self, Request::Members, Members)
    }

    /// Presents the password again, if there is a user, and discards the new token.
    pub async fn repeat_login(&self) -> Result<(), CallError> {
        let Some(login) = self.0.security.login() else { return Ok(()) };
        self.authenticate(login).await.map(drop)
    }

    /// Makes any unary call, such as `/etcdserverpb.Auth/AuthEnable`. Needs gRPC.
    pub async fn call<Q: prost::Message, R: prost::Message + Default>(
        &self,
        path: &str,
        request: &Q,
    ) -> Result<R, CallError> {
        let message = request.encode_to_vec();
        let response = call!(self, Request::Encoded { path, message: &message }, Bytes)?;
        Ok(R::decode(bytes::Bytes::from(response))?)
    }

    /// Creates a watch, and returns once the server has confirmed it.
    ///
    /// `on_event` runs in the connection's task while a response is scanned. It must not use or
    /// drop this connection or one of its watches.
    pub async fn watch(
        &self,
        options: &WatchOptions<'_>,
        on_event: impl FnMut(&Event<'_>) + 'static,
    ) -> Result<Watch, CallError> {
        let on_event: OnEvent = Rc::new(RefCell::new(on_event));
        let mut renewals = 0;
        loop {
            let logins = self.0.logins.get();
            match self.create_watch(options, on_event.clone()).await {
                Ok(watch) => return Ok(watch),
                Err(error) => self.recover(error, logins, &mut renewals).await?,
            }
        }
    }

    async fn create_watch(
        &self,
        options: &WatchOptions<'_>,
        on_event: OnEvent,
    ) -> Result<Watch, CallError> {
        let watcher = Rc::new(Watcher::new(on_event));
        let id = self.0.link.watch(options, watcher.clone()).await?;
        let mut watch = Watch { connection: self.clone(), id, watcher, created_revision: 0 };
        watch.created_revision = watch.watcher.created().await?;
        Ok(watch)
    }

    async fn exchange(&self, request: Request<'_>) -> Result<Reply, CallError> {
        let mut renewals = 0;
        loop {
            let logins = self.0.logins.get();
            match self.0.link.call(&request).await {
                Ok(reply) => return Ok(reply),
                // Boxed, so that this rare path does not enlarge every call's future.
                Err(error) => Box::pin(self.recover(error, logins, &mut renewals)).await?,
            }
        }
    }

    /// Renews the token if `error` refused it, and otherwise returns the error.
    async fn recover(
        &self,
        error: CallError,
        logins: u64,
        renewals: &mut usize,
    ) -> Result<(), CallError> {
        *renewals += 1;
        let result = match self.0.security.login() {
            Some(login) if error.is_token_refused() && *renewals <= RENEWALS_MAX => {
                self.log_in(login, logins).await
            }
            None => Err(error.with_login_remedy()),
            Some(_) => Err(error),
        };
        result.map_err(|error| self.name_endpoint(error))
    }

    /// Replaces the token that the connection had after `logins` logins, unless that has happened.
    async fn log_in(&self, login: &Login, logins: u64) -> Result<(), CallError> {
        let shared = login.token(&self.0.endpoint);
        let mut shared = shared.lock().await;
        if self.0.logins.get() != logins {
            return Ok(());
        }
        if self.0.protocol == Protocol::Binary {
            // This protocol has no tokens: each connection presents the password.
            self.authenticate(login).await?;
        } else {
            if shared.is_none() || *shared == *self.0.token.borrow() {
                *shared = Some(self.authenticate(login).await?);
            }
            self.0.link.set_token(shared.as_deref().unwrap_or_default());
            self.0.token.replace(shared.clone());
        }
        self.0.logins.set(logins + 1);
        Ok(())
    }

    /// Presents the password and returns the token, which is empty if the server needs none.
    async fn authenticate(&self, login: &Login) -> Result<Vec<u8>, CallError> {
        let request = Request::Authenticate { name: &login.name, password: &login.password };
        match timeout(LOGIN_TIMEOUT, self.0.link.call(&request)).await {
            Ok(Ok(Reply::Bytes(token))) => Ok(token),
            Ok(Ok(_)) => unreachable!("the request determines the kind of reply"),
            Ok(Err(error)) if error.says("authentication is not enabled") => Ok(Vec::new()),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(CallError::status(
                net::grpc::status::DEADLINE_EXCEEDED,
                "the login timed out; check that the cluster has a leader",
            )),
        }
    }

    fn name_endpoint(&self, error: CallError) -> CallError {
        match error {
            CallError::Broken(reason) => {
                CallError::Broken(format!("lost the connection to {}: {reason}", self.0.endpoint))
            }
            error => error,
        }
    }
}

/// A watch that the server has created. Dropping it cancels the watch.
pub struct Watch {
    connection: Connection,
    id: WatchId,
    watcher: Rc<Watcher>,
    created_revision: i64,
}

impl Watch {
    /// The store's revision when the watch was created.
    pub fn created_revision(&self) -> i64 {
        self.created_revision
    }

    /// Asks a gRPC server for a progress notification on the watch's stream. It is discarded.
    pub fn request_progress(&self) {
        self.connection.0.link.request_progress(self.id);
    }

    /// Why the watch has ended, if it has.
    pub fn failure(&self) -> Option<CallError> {
        self.watcher.failure().map(|error| self.connection.name_endpoint(error))
    }

    /// Waits until the connection breaks or the server cancels the watch.
    pub async fn ended(&self) -> CallError {
        self.connection.name_endpoint(self.watcher.ended().await)
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Watch({}, {})", self.connection.endpoint(), self.id.id)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.connection.0.link.unwatch(self.id);
    }
}
