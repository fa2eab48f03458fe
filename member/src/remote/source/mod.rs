//! Reads another cluster, the *source*, through etcd's public API: a snapshot, the revisions that
//! follow it, and the state that has no revisions. A standby and a continuous backup both copy their
//! source this way. The source may be etcd 3.4 or later, or corestone.
//!
//! A [`Source`] talks to one member. After any error, the caller connects again.
//!
//! Invariants:
//! - A member that is cut off from its cluster fails [`Source::head`], so a caller that polls it never
//!   mistakes a stale member for an idle cluster.
//! - A [`Source`] never connects a second time. A restore ends the member's process, so what was proved
//!   about its history holds for as long as the calls succeed.
//! - Every read is linearizable, because etcd's proxy serves the others from its cache.

mod changes;
mod history;
mod leases;
mod operator;

use std::io::Write;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::status::{
    AUTH_OLD_REVISION, COMPACTED, INVALID_AUTH_TOKEN, NOT_STANDBY, TOO_MANY_REQUESTS,
};
use bytes::Bytes;
pub use changes::{Change, Changes, ChangesError, Revision};
use corestone_client::Credentials;
use engine::command::standby::AuthVersion;
pub use engine::history_ids::Verdict;
pub use history::History;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{StandbyStatusRequest, StandbyStatusResponse};
use net::etcd::proto::etcdserverpb::{
    AuthStatusRequest, AuthStatusResponse, RangeRequest, RangeResponse, SnapshotRequest,
    SnapshotResponse, StatusRequest, StatusResponse,
};
pub use operator::Operator;
use prost::Message;
use rustls::ClientConfig;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status, Streaming};

use crate::remote::cut::{self, Cut, Purpose};
use crate::remote::grpc_client::{self, Connection, Endpoint, with_cause};

/// The time for connecting, and for a call that does little work.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before a call is repeated that the source has refused as too many.
const REFUSAL_DELAY: Duration = Duration::from_millis(100);
/// The wait for each piece of a snapshot. corestone reads its whole store before it sends the first.
const PIECE_TIMEOUT: Duration = Duration::from_secs(1_800);
/// More than pings and small responses amount to in one wait.
const TRANSFER_BYTES_MIN: usize = 8 << 10;

/// Where a source is, and how to log in. Clones share the choice of the next endpoint.
#[derive(Clone, Debug)]
pub struct SourceAddress {
    /// The client URLs of its members; at least one.
    pub endpoints: Vec<Endpoint>,
    /// Without it, an endpoint that requires TLS trusts the system's CAs.
    pub tls: Option<Arc<ClientConfig>>,
    /// A user with the role `root`, if the source has authentication on.
    pub credentials: Option<Credentials>,
    /// A keyspace or shard of a corestone cluster, as `NAME` or `NAME/3`.
    pub keyspace: Option<String>,
    /// If set, the keyspace is read as its cluster's operator wherever the cluster allows that.
    pub operator: Option<Operator>,
    /// Counts the attempts to connect, so that each begins with another endpoint.
    pub attempts: Arc<AtomicUsize>,
}

/// A connection to one member of the source. Clones share it.
#[derive(Clone, Debug)]
pub struct Source {
    endpoint: Endpoint,
    connection: Arc<Mutex<Connection>>,
    received_bytes: Arc<AtomicUsize>,
    /// Counts the repeated logins, so that the calls that fail together make only one.
    logins: Arc<Mutex<u64>>,
    /// Whether the member lists TTLs in pages, once a call has shown that.
    has_lease_pages: Arc<OnceLock<bool>>,
    operator: Option<Operator>,
    credentials: Option<Credentials>,
}

/// The newest state of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The ID of the cluster.
    pub cluster_id: u64,
    /// Every write that was acknowledged before the call has this revision or a lower one.
    pub revision: i64,
}

/// What a source is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Kind {
    Etcd,
    Corestone,
    Standby,
}

impl SourceAddress {
    /// Connects to the next member that has a leader, and logs in. Tries each endpoint once.
    ///
    /// # Errors
    /// The last endpoint's error, whose message names the endpoint.
    pub async fn connect(&self) -> Result<(Source, Head), Status> {
        let mut error = Status::unavailable("no endpoint was given");
        for _ in &self.endpoints {
            let attempt = self.attempts.fetch_add(1, Ordering::Relaxed);
            let endpoint = &self.endpoints[attempt % self.endpoints.len()];
            match self.connect_to(endpoint).await {
                Ok(connected) => return Ok(connected),
                Err(status) => {
                    error = Status::new(status.code(), format!("{endpoint}: {}", status.message()));
                }
            }
        }
        Err(error)
    }

    /// Connects to one member, and logs in.
    pub async fn connect_to(&self, endpoint: &Endpoint) -> Result<(Source, Head), Status> {
        let source = self.open(endpoint).await?;
        source.log_in().await?;
        let head = source.head().await?;
        Ok((source, head))
    }

    async fn open(&self, endpoint: &Endpoint) -> Result<Source, Status> {
        let options = grpc_client::Options {
            tls: self.tls.clone(),
            server_name: None,
            dial_timeout: CALL_TIMEOUT,
            keepalive_time: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(10),
            response_bytes_max: i32::MAX as usize,
            reconnects: false,
        };
        let mut connection = Connection::open(endpoint, &options).await?;
        connection.select_keyspace(self.keyspace.as_deref())?;
        Ok(Source {
            endpoint: endpoint.clone(),
            received_bytes: connection.received_bytes(),
            logins: Arc::default(),
            has_lease_pages: Arc::default(),
            connection: Arc::new(Mutex::new(connection)),
            credentials: self.credentials.clone(),
            operator: self.operator.clone(),
        })
    }
}

impl Source {
    /// The member's URL.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Reads the current revision linearizably.
    pub async fn head(&self) -> Result<Head, Status> {
        let header = self.probe(0).await?.header.unwrap_or_default();
        Ok(Head { cluster_id: header.cluster_id, revision: header.revision })
    }

    /// Finds out what the source is. Behind etcd's proxy, corestone looks like etcd.
    pub async fn kind(&self) -> Result<Kind, Status> {
        match self.call(Method::StandbyStatus, StandbyStatusRequest { skip_hash: true }).await {
            Ok(StandbyStatusResponse { state, .. }) if state != "promoted" => Ok(Kind::Standby),
            Err(error) if error.code() == Code::Unimplemented => Ok(Kind::Etcd),
            Err(error) if error.message() != NOT_STANDBY.message => Err(error),
            _ => Ok(Kind::Corestone),
        }
    }

    /// The member's size, term and log index.
    pub async fn status(&self) -> Result<StatusResponse, Status> {
        self.call(Method::Status, StatusRequest {}).await
    }

    /// The member's compact revision, if that is above `known` and above 1. `head` is a revision that
    /// the member has reached; a compaction beyond it is reported as one at `head`.
    pub async fn compaction_after(&self, known: i64, head: i64) -> Result<Option<i64>, Status> {
        let (mut compacted, mut readable) = (known.max(1), head);
        if head <= compacted || !self.is_compacted(compacted).await? {
            return Ok(None);
        }
        while compacted + 1 < readable {
            let middle = compacted + (readable - compacted) / 2;
            match self.is_compacted(middle).await? {
                true => compacted = middle,
                false => readable = middle,
            }
        }
        Ok(Some(readable))
    }

    /// Whether a revision that the member has reached can no longer be read.
    pub async fn is_compacted(&self, revision: i64) -> Result<bool, Status> {
        match self.probe(revision).await {
            Err(status) if status.message() == COMPACTED.message => Ok(true),
            response => response.map(|_| false),
        }
    }

    async fn probe(&self, revision: i64) -> Result<RangeResponse, Status> {
        // A range of one key. A shard refuses a single key that belongs to another shard.
        let request = RangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0\0"),
            revision,
            count_only: true,
            ..Default::default()
        };
        self.call(Method::Range, request).await
    }

    /// Writes the member's snapshot, a backup file that ends with its checksum, to `output`. The
    /// checksum is not verified.
    pub async fn download(&self, output: &mut impl Write) -> Result<(), Status> {
        // A call that is refused for its token logs in again, which a stream does not.
        self.head().await?;
        let request = tokio_stream::once(SnapshotRequest::default());
        let mut pieces: Streaming<SnapshotResponse> = self
            .within(PIECE_TIMEOUT, self.connection().await.stream(Method::Snapshot, request))
            .await?;
        while let Some(piece) =
            self.within(PIECE_TIMEOUT, async { pieces.message().await.map_err(with_cause) }).await?
        {
            output.write_all(&piece.blob).map_err(|error| {
                Status::resource_exhausted(format!("cannot write the snapshot: {error}"))
            })?;
        }
        Ok(())
    }

    /// Takes a cut of the keyspace of which this source is a shard. Fails as [`cut::take`] does.
    pub async fn cut(&self) -> Result<Cut, Status> {
        match cut::take(&self.connection().await, Purpose::Revisions).await {
            Err(status) if needs_login(&status) => self.head().await?,
            result => return result,
        };
        cut::take(&self.connection().await, Purpose::Revisions).await
    }

    /// The version of the users and roles, or `None` for etcd 3.4, which does not report it. Only a
    /// snapshot has the password hashes. etcd writes a log entry for this call.
    pub async fn auth_version(&self) -> Result<Option<AuthVersion>, Status> {
        match self.call(Method::AuthStatus, AuthStatusRequest {}).await {
            Ok(AuthStatusResponse { enabled, auth_revision, .. }) => {
                Ok(Some(AuthVersion { is_enabled: enabled, revision: auth_revision }))
            }
            Err(status) if status.code() == Code::Unimplemented => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Makes a call that does little work.
    pub async fn call<R: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message + Clone + 'static,
    ) -> Result<R, Status> {
        self.call_within(CALL_TIMEOUT, method, request).await
    }

    /// Makes a call, and logs in again if the token has become invalid.
    pub async fn call_within<R: Message + Default + 'static>(
        &self,
        limit: Duration,
        method: Method,
        request: impl Message + Clone + 'static,
    ) -> Result<R, Status> {
        let attempt = || async {
            let began = Instant::now();
            loop {
                match self
                    .within(limit, self.connection().await.unary(method, request.clone()))
                    .await
                {
                    Err(status)
                        if status.message() == TOO_MANY_REQUESTS.message
                            && began.elapsed() < limit => {}
                    response => return response,
                }
                sleep(REFUSAL_DELAY).await;
            }
        };
        let logins_before = *self.logins.lock().await;
        match attempt().await {
            Err(status)
                if (self.credentials.is_some() || self.operator.is_some())
                    && needs_login(&status) =>
            {
                let mut logins = self.logins.lock().await;
                if *logins == logins_before {
                    self.log_in().await?;
                    *logins += 1;
                }
                drop(logins);
                attempt().await
            }
            response => response,
        }
    }

    /// Waits for `time`, and returns whether bulk data has arrived meanwhile.
    pub async fn transfers_during(&self, time: Duration) -> bool {
        let before = self.received_bytes.load(Ordering::Relaxed);
        sleep(time).await;
        TRANSFER_BYTES_MIN <= self.received_bytes.load(Ordering::Relaxed).wrapping_sub(before)
    }

    /// Limits the time without progress. On a slow link, a response waits behind a watch or a snapshot.
    pub async fn within<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        tokio::select! {
            biased;
            response = call => response,
            () = async { while self.transfers_during(limit).await {} } => {
                Err(Status::deadline_exceeded(format!("no response within {limit:?}")))
            }
        }
    }

    async fn connection(&self) -> Connection {
        self.connection.lock().await.clone()
    }

    async fn log_in(&self) -> Result<(), Status> {
        if let Some(operator) = &self.operator
            && self.log_in_as(operator).await?
        {
            return Ok(());
        }
        let Some(Credentials { name, password }) = &self.credentials else { return Ok(()) };
        self.within(CALL_TIMEOUT, self.connection.lock().await.log_in(name, password)).await
    }
}

/// The last one means that authentication was turned on after the connection was made.
fn needs_login(status: &Status) -> bool {
    [INVALID_AUTH_TOKEN, AUTH_OLD_REVISION, api::status::USER_EMPTY]
        .iter()
        .any(|refusal| refusal.message == status.message())
}
