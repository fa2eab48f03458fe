//! Finds the initial members through a discovery service (`--discovery-endpoints`): another etcd or
//! corestone cluster, in which each member registers and then waits for the others.
//!
//! Invariants:
//! - An attempt can be repeated from its beginning, through any endpoint, because registering again
//!   keeps a member's place.
//! - As in etcd, the member waits without a limit for the service and for the other members. It
//!   gives up at once on what waiting cannot cure.
//! - The token, the user and the password are never logged.

use std::sync::Arc;
use std::time::Duration;

use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::watch_request::RequestUnion;
use net::etcd::proto::etcdserverpb::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde_json::json;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::{Code, Status};

use super::block_on;
use super::registry::{Registration, Registry, cluster_of, size_of};
use crate::base::config_error::ConfigError;
use crate::base::error::StartError;
use crate::base::log::Logger;
use crate::config::discovery::DiscoveryService;
use crate::config::initial_cluster::InitialCluster;
use crate::config::{Settings, member_id};
use crate::remote::grpc_client::{Connection, Endpoint, Options, with_cause};
use crate::tls::{KeyFiles, client_config};

/// Why an attempt failed.
enum Failure {
    /// A later attempt may succeed.
    Call(Status),
    Final(String),
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        Failure::Call(status)
    }
}

/// One member's way through discovery.
struct Search<'a> {
    service: &'a DiscoveryService,
    options: Options,
    registry: Registry,
    /// The value that this member registers.
    own_entries: String,
    /// The registrations that were logged last.
    logged: Vec<Registration>,
    logger: &'a Logger,
}

/// Registers this member, and returns the member list once it is complete.
pub(super) fn discover(
    settings: &Settings,
    service: &DiscoveryService,
    logger: &Logger,
) -> Result<InitialCluster, StartError> {
    let endpoints: Result<Vec<Endpoint>, _> =
        service.endpoints.iter().map(|it| it.parse()).collect();
    let endpoints = endpoints
        .map_err(|error| ConfigError::Invalid(format!("invalid --discovery-endpoints: {error}")))?;
    let own_id = member_id(&settings.peer_urls, &service.token);
    let search = Search {
        service,
        options: options_of(service, &endpoints)?,
        registry: Registry::new(&service.token, &settings.name, own_id),
        own_entries: InitialCluster::single_member(&settings.name, &settings.peer_urls).to_string(),
        logged: Vec::new(),
        logger,
    };
    block_on(search.run(&endpoints))?.map_err(StartError::Bootstrap)
}

impl Search<'_> {
    async fn run(mut self, endpoints: &[Endpoint]) -> Result<InitialCluster, String> {
        let mut pause = PAUSE_MIN;
        loop {
            for endpoint in endpoints {
                let status = match self.attempt(endpoint).await {
                    Ok(members) => return cluster_of(&members),
                    Err(Failure::Final(text)) => return Err(text),
                    Err(Failure::Call(status)) => status,
                };
                self.logger.warn(
                    "failed to use the discovery service; retrying",
                    &[
                        ("endpoint", json!(endpoint.to_string())),
                        ("error", json!(status.message())),
                    ],
                );
            }
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    async fn attempt(&mut self, endpoint: &Endpoint) -> Result<Vec<Registration>, Failure> {
        let connection = self.connect(endpoint).await?;
        let mut is_registered = false;
        loop {
            let size = self.range(&connection, (self.registry.size_key(), String::new())).await?;
            let size = size_of(size.kvs.first()).map_err(Failure::Final)?;
            let keys = self.range(&connection, self.registry.members_range()).await?;
            let revision = keys.header.as_ref().map_or(0, |header| header.revision);
            let members = self.registry.members(keys.kvs, size).map_err(Failure::Final)?;
            // The second condition holds if an operator deletes the key.
            if !is_registered || !members.iter().any(|member| member.is_own) {
                self.register(&connection).await?;
                is_registered = true;
                continue;
            }
            self.log_progress(&members, size);
            if members.len() == size {
                return Ok(members);
            }
            // A watch stays silent if its server loses the quorum, but the next read fails.
            let change = timeout(READ_INTERVAL, self.next_change(&connection, revision)).await;
            change.unwrap_or(Ok(()))?;
        }
    }

    async fn connect(&self, endpoint: &Endpoint) -> Result<Connection, Failure> {
        let mut connection = Connection::open(endpoint, &self.options).await?;
        let DiscoveryService { user, password, .. } = self.service;
        let (user, password) = match user.split_once(':') {
            Some(both) if password.is_empty() => both,
            _ => (&**user, &**password),
        };
        // Without a password, a client certificate may still name the user.
        if user.is_empty() || password.is_empty() {
            return Ok(connection);
        }
        match self.in_time(connection.log_in(user, password)).await {
            Ok(()) => Ok(connection),
            Err(status) if status.code() == Code::InvalidArgument => Err(Failure::Final(format!(
                "the discovery service refused the login ({}); check --discovery-user and \
                 --discovery-password",
                status.message()
            ))),
            Err(status) => Err(status.into()),
        }
    }

    async fn range(
        &self,
        connection: &Connection,
        (key, end): (String, String),
    ) -> Result<RangeResponse, Status> {
        let request = RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() };
        self.in_time(connection.unary(Method::Range, request)).await
    }

    async fn register(&self, connection: &Connection) -> Result<PutResponse, Status> {
        let (key, value) = (self.registry.own_key.clone().into(), self.own_entries.clone().into());
        let request = PutRequest { key, value, ..Default::default() };
        self.in_time(connection.unary(Method::Put, request)).await
    }

    /// Waits until a registration changes after `revision`.
    async fn next_change(&self, connection: &Connection, revision: i64) -> Result<(), Status> {
        let (key, end) = self.registry.members_range();
        let create = WatchCreateRequest {
            key: key.into(),
            range_end: end.into(),
            start_revision: revision.saturating_add(1),
            ..Default::default()
        };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = tokio_stream::once(request).chain(tokio_stream::pending());
        let mut responses = connection.stream::<_, WatchResponse>(Method::Watch, requests).await?;
        while let Some(response) = responses.message().await.map_err(with_cause)? {
            if !response.events.is_empty() || response.compact_revision != 0 {
                return Ok(());
            }
            if response.canceled {
                return Err(Status::cancelled(response.cancel_reason));
            }
        }
        Err(Status::unavailable("the watch ended"))
    }

    async fn in_time<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let wait = or_default(self.service.request_timeout);
        let late = |_| Status::deadline_exceeded(format!("no response within {wait:?}"));
        timeout(wait, call).await.map_err(late)?
    }

    fn log_progress(&mut self, members: &[Registration], size: usize) {
        if members == self.logged {
            return;
        }
        for member in members.iter().filter(|member| !self.logged.contains(member)) {
            let fields = [("memberInfo", json!(member.entries))];
            self.logger.info("found peer from discovery service", &fields);
        }
        let message = if members.len() < size {
            "waiting for peers from discovery service"
        } else {
            "found all needed peers from discovery service"
        };
        let fields = [("clusterSize", json!(size)), ("found-peers", json!(members.len()))];
        self.logger.info(message, &fields);
        self.logged = members.to_vec();
    }
}

fn options_of(service: &DiscoveryService, endpoints: &[Endpoint]) -> Result<Options, ConfigError> {
    let server_name = service.server_name.clone().map(ServerName::try_from).transpose();
    let server_name = server_name.map_err(|_| {
        ConfigError::Invalid("the server-name in discovery-config is not a host name".to_owned())
    })?;
    Ok(Options {
        tls: tls_of(service, endpoints)?,
        server_name,
        dial_timeout: or_default(service.dial_timeout),
        keepalive_time: service.keepalive_time,
        keepalive_timeout: service.keepalive_timeout,
        response_bytes_max: RESPONSE_BYTES_MAX,
        reconnects: true,
    })
}

/// Loads the TLS files, if any endpoint uses TLS. As in etcd, any TLS flag turns TLS on for the
/// endpoints whose scheme leaves that open.
fn tls_of(
    service: &DiscoveryService,
    endpoints: &[Endpoint],
) -> Result<Option<Arc<ClientConfig>>, ConfigError> {
    let own = match (service.cert_file.clone(), service.key_file.clone()) {
        (Some(certificates), Some(key)) => Some(KeyFiles { certificates, key }),
        (None, None) => None,
        _ => {
            let text = "--discovery-cert and --discovery-key must both be present or both absent";
            return Err(ConfigError::Invalid(text.to_owned()));
        }
    };
    let is_configured = own.is_some()
        || service.ca_file.is_some()
        || service.server_name.is_some()
        || service.skips_tls_verify
        || !service.is_insecure_transport;
    let load = || client_config(service.ca_file.as_deref(), own.as_ref(), service.skips_tls_verify);
    endpoints.iter().any(|endpoint| endpoint.uses_tls(is_configured)).then(load).transpose()
}

/// Replaces a time limit of zero, so that one silent endpoint cannot hide the others.
fn or_default(limit: Duration) -> Duration {
    if limit.is_zero() { Duration::from_secs(20) } else { limit }
}

/// The pause after all endpoints have failed doubles between these limits.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// How often a waiting member reads the registrations even though its watch reports no change.
const READ_INTERVAL: Duration = Duration::from_secs(10);
/// Enough for tens of thousands of registrations.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
