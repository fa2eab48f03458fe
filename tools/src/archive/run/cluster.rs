//! The cluster that is backed up: which keyspaces it has, and how to reach each.
//!
//! A request names its keyspace, and the name may pass to a new keyspace at any time. Whatever was
//! read under a name is therefore used only after [`Cluster::confirm`].
//!
//! Invariant: at most [`CONNECTS_MAX`] connections are being opened at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use api::keyspace::{KeyspaceInfo, KeyspaceKind};
use corestone_client::{Client, Credentials};
use member::remote::grpc_client::Endpoint;
use member::remote::source::{Head, Operator, Source, SourceAddress};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{KeyspaceStatusRequest, KeyspaceStatusResponse};
use shard::keyspace::Keyspace;
use tokio::sync::{Mutex, Semaphore};
use tonic::{Code, Status};

use super::arguments::{RunArguments, read_users};
use crate::archive::error::{ArchiveError, failed};
use crate::archive::group::Group;

/// Each login costs a member a password hash.
const CONNECTS_MAX: usize = 16;
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// A list of keyspaces, or why there is none.
type Listing = Result<Arc<[KeyspaceInfo]>, String>;

pub(super) struct Cluster {
    default: SourceAddress,
    fixed_endpoints: Vec<(String, Endpoint)>,
    users: BTreeMap<String, Credentials>,
    /// Only the binary protocol lists keyspaces.
    client: Client,
    /// The latest list, and when it was requested.
    listing: Mutex<Option<(Instant, Listing)>>,
    connects: Semaphore,
}

/// How to reach one group.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub group: Group,
    address: SourceAddress,
    /// The cluster ID that its responses must have.
    pub cluster_id: u64,
    pub can_be_dropped: bool,
    /// For a fixed keyspace without endpoints: whether a member has ever named a port.
    has_port: Arc<AtomicBool>,
}

impl Cluster {
    pub(super) fn new(arguments: &RunArguments) -> Result<Cluster, ArchiveError> {
        let endpoints = arguments.endpoints.iter().map(Endpoint::to_string).collect();
        let mut options = arguments.security.options(endpoints).map_err(ArchiveError::Refused)?;
        options.request_timeout = LIST_TIMEOUT;
        options.client_name = concat!("corestone-backup/", env!("CARGO_PKG_VERSION")).to_owned();
        let users =
            arguments.keyspace_users.as_deref().map(read_users).transpose()?.unwrap_or_default();
        let default = SourceAddress {
            endpoints: arguments.endpoints.clone(),
            tls: options.tls.clone(),
            credentials: options.credentials.clone(),
            keyspace: None,
            operator: None,
            attempts: Arc::default(),
        };
        if let Some(credentials) = users.get(&Group::default_keyspace().keyspace) {
            options.credentials = Some(credentials.clone());
        }
        let client = Client::lazy_scoped(options.into());
        Ok(Cluster {
            default,
            fixed_endpoints: arguments.keyspace_endpoints.clone(),
            users,
            client: client.map_err(|error| failed("cannot use --endpoints", error))?,
            listing: Mutex::default(),
            connects: Semaphore::new(CONNECTS_MAX),
        })
    }

    /// Asks for the cluster's ID.
    pub(super) async fn identify(&self) -> Result<u64, Status> {
        Ok(self.default_route(0).address.connect().await?.1.cluster_id)
    }

    /// Whether the cluster can have further keyspaces. Such a cluster refuses an invalid name, and
    /// etcd ignores it.
    pub(super) async fn has_keyspaces(&self) -> Result<bool, String> {
        let keyspace = Some("-".to_owned());
        match (SourceAddress { keyspace, credentials: None, ..self.default.clone() })
            .connect()
            .await
        {
            Err(status) if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) => {
                Err(status.message().to_owned())
            }
            Err(status) => Ok(status.message().contains("corestone: invalid keyspace name")),
            Ok(_) => Ok(false),
        }
    }

    /// Returns a list that was requested after this call began. Concurrent calls share a request.
    pub(super) async fn keyspaces(&self) -> Listing {
        let called_at = Instant::now();
        let mut latest = self.listing.lock().await;
        if let Some((_, listing)) = latest.as_ref().filter(|(asked_at, _)| called_at < *asked_at) {
            return listing.clone();
        }
        let asked_at = Instant::now();
        let listing = self.client.keyspace_list().await;
        let listing = listing.map(|list| list.body.into()).map_err(|error| error.to_string());
        latest.insert((asked_at, listing)).1.clone()
    }

    pub(super) fn default_route(&self, cluster_id: u64) -> Route {
        let group = Group::default_keyspace();
        let (address, has_port) = (self.address_of(&group), Arc::default());
        Route { address, group, cluster_id, can_be_dropped: false, has_port }
    }

    /// The routes to the groups of a listed keyspace.
    pub(super) fn routes(&self, keyspace: &KeyspaceInfo, cluster_id: u64) -> Vec<Route> {
        let KeyspaceInfo { name, kind, options, .. } = keyspace;
        let route = |shard| {
            let group = Group { shard, ..Group::first_of(keyspace) };
            let mut address = self.address_of(&group);
            address.keyspace = Some(group.to_string());
            address.operator = (!self.users.contains_key(name)).then(|| Operator {
                cluster: Arc::new(self.address_of(&Group::default_keyspace())),
                keyspace: group.to_string(),
                is_fixed: *kind == KeyspaceKind::Fixed,
            });
            Route { group, address, cluster_id, can_be_dropped: true, has_port: Arc::default() }
        };
        match kind {
            KeyspaceKind::Default => vec![self.default_route(cluster_id)],
            KeyspaceKind::Hosted => (0..options.shards).map(route).collect(),
            KeyspaceKind::Fixed => {
                let Route { group, mut address, has_port, .. } = route(0);
                let own = self.fixed_endpoints.iter().filter(|(other, _)| other == name);
                address.endpoints = own.map(|(_, endpoint)| endpoint.clone()).collect();
                let cluster_id = Keyspace::named(name, cluster_id).cluster_id;
                vec![Route { group, address, cluster_id, can_be_dropped: false, has_port }]
            }
        }
    }

    fn address_of(&self, group: &Group) -> SourceAddress {
        let credentials = self.users.get(&group.keyspace).or(self.default.credentials.as_ref());
        // Neighbouring shards begin with different members.
        let attempts = Arc::new(usize::from(group.shard).into());
        SourceAddress { credentials: credentials.cloned(), attempts, ..self.default.clone() }
    }

    /// Connects to a member, and reads the group's revision there.
    pub(super) async fn connect(&self, route: &Route) -> Result<(Source, Head), ArchiveError> {
        let _permit = self.connects.acquire().await;
        let (source, head) = match route.address.endpoints.is_empty() {
            true => self.connect_to_fixed(route).await?,
            false => route.address.connect().await?,
        };
        if head.cluster_id != route.cluster_id {
            // A fixed keyspace has its own endpoints, and a mistake in them affects no other.
            let is_fixed = !route.can_be_dropped && !route.group.is_default();
            let error = if is_fixed { ArchiveError::Failed } else { ArchiveError::Refused };
            return Err(error(format!(
                "{} serves keyspace {} with the cluster ID {:x}, and the archive belongs to {:x}; \
                 correct the endpoints, or give --to another destination",
                source.endpoint(),
                route.group,
                head.cluster_id,
                route.cluster_id
            )));
        }
        Ok((source, head))
    }

    /// Asks the members in turn where they serve a fixed keyspace, and connects there.
    async fn connect_to_fixed(&self, route: &Route) -> Result<(Source, Head), ArchiveError> {
        let (default, name) = (self.address_of(&Group::default_keyspace()), &route.group.keyspace);
        let uses_tls = |endpoint: &Endpoint| endpoint.uses_tls(default.tls.is_some());
        let mut failure = None;
        for _ in &default.endpoints {
            let turn = route.address.attempts.fetch_add(1, Ordering::Relaxed);
            let member = &default.endpoints[turn % default.endpoints.len()];
            let request = KeyspaceStatusRequest { name: name.clone(), shard: 0 };
            let asked = async {
                default.connect_to(member).await?.0.call(Method::KeyspacesStatus, request).await
            };
            let status: KeyspaceStatusResponse = asked.await.unwrap_or_else(|status| {
                failure = Some(failed(member, status.message()));
                KeyspaceStatusResponse::default()
            });
            let ports = status.fixed_urls.iter().filter_map(|url| url.parse::<Endpoint>().ok());
            // The operator has chosen TLS for the password and the data.
            for port in ports.filter(|port| uses_tls(port) || !uses_tls(member)).collect::<Vec<_>>()
            {
                route.has_port.store(true, Ordering::Relaxed);
                match route.address.connect_to(&port).await {
                    Ok(connected) => return Ok(connected),
                    Err(status) => failure = Some(failed(port, status.message())),
                }
            }
        }
        let reason = format!(
            "no member names a usable port of the fixed keyspace {name}; give --keyspace-endpoints \
             {name}=URL, or leave it out with --keyspace"
        );
        Err(failure.unwrap_or(match route.has_port.load(Ordering::Relaxed) {
            true => ArchiveError::Failed(reason),
            false => ArchiveError::Refused(reason),
        }))
    }

    /// Checks that the group's name still stands for the same keyspace.
    pub(super) async fn confirm(&self, route: &Route) -> Result<(), ArchiveError> {
        if !route.can_be_dropped {
            return Ok(());
        }
        let listing =
            self.keyspaces().await.map_err(|it| failed("cannot list the keyspaces", it))?;
        match listing.iter().any(|it| it.id == route.group.id && it.name == route.group.keyspace) {
            true => Ok(()),
            false => Err(ArchiveError::Failed("the keyspace has been dropped".to_owned())),
        }
    }
}
