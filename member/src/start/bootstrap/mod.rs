//! Determines a new member's identity (its member and cluster IDs) from its flags and its peers.
//!
//! This runs once, on an empty data directory, before the member serves anything. It may block on
//! the peers and on DNS for a limited time, and on a discovery service without a limit. The error
//! texts are those of etcd 3.7.
//!
//! The member list comes from `--initial-cluster`, from DNS (`srv`) or from a discovery service
//! (`service`). The member then bootstraps a cluster with that list, or joins one (`join`).
//!
//! Invariants:
//! - All initial members of a new cluster compute the same IDs from the same member list.
//! - A joining member takes the ID that the cluster assigned to it, and fails if its member list
//!   does not match the cluster's.
//! - An initial member that has lost its data must not bootstrap again. Its startup fails if the
//!   first peer to respond reports that this member has run before.
//!
//! Source: etcd's `server/etcdserver/bootstrap.go`.

mod join;
pub mod members;
mod names;
mod registry;
mod service;
mod srv;

use std::sync::Arc;
use std::time::Duration;

use members::{FetchError, RemoteCluster, fetch};
use names::NameWait;
use net::url::Url;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use crate::base::config_error::ConfigError;
use crate::base::error::{StartError, system};
use crate::base::log::Logger;
use crate::config::discovery::Discovery;
use crate::config::initial_cluster::{InitialCluster, UrlMismatch, check_same_urls};
use crate::config::{ClusterState, Settings, cluster_id};
use crate::files::data_directory::random_u64;
use crate::files::identity::{FORMAT_VERSION, Identity, KnownMember, StoredOrigin};
use crate::tls::TlsFiles;

/// Creates the identity of a new member, which bootstraps a cluster or joins one.
pub fn create_identity(
    settings: &Settings,
    cores: u16,
    logger: &Logger,
) -> Result<Identity, StartError> {
    let tls = first_peer_tls(settings)?;
    let tls = tls.as_ref().map(TlsFiles::load_for_dialing).transpose()?;
    let cluster = member_list(settings, logger)?;
    let membership = match settings.cluster_state {
        ClusterState::New => bootstrap_cluster(settings, &cluster, tls.as_ref(), logger)?,
        ClusterState::Existing => {
            join::join((&settings.name, &cluster), tls.as_ref(), JOIN_WAIT_MAX, logger)?
        }
    };
    identity(settings, cores, membership)
}

/// The peer TLS settings of a member's first run. Forged SRV records could name any host that has a
/// certificate from a public CA, so without a CA file, peers must have the discovery domain in
/// their certificates. etcd has the same rule.
pub fn first_peer_tls(settings: &Settings) -> Result<Option<TlsFiles>, ConfigError> {
    let mut tls = settings.peer_tls.clone();
    if let (Some(files), Some(Discovery::Srv { domain, .. })) = (&mut tls, &settings.discovery)
        && files.authorities.is_none()
    {
        let name = ServerName::try_from(domain.trim_end_matches('.').to_owned());
        let invalid = |_| ConfigError::Invalid(format!("--discovery-srv={domain} is not a domain"));
        files.dialed_name = Some(name.map_err(invalid)?);
    }
    Ok(tls)
}

/// Reads the member list from the flags, or discovers it.
fn member_list(settings: &Settings, logger: &Logger) -> Result<InitialCluster, StartError> {
    let cluster = match &settings.discovery {
        None => return Ok(settings.initial_cluster()?),
        Some(Discovery::Srv { domain, service_name }) => {
            srv::discover(settings, domain, service_name, logger)?
        }
        Some(Discovery::Service(_)) if settings.cluster_state == ClusterState::Existing => {
            let text = "discovery URL should not be set when joining existing initial cluster; \
                        replace the discovery flags with the --initial-cluster that `member add` \
                        printed";
            return Err(StartError::Bootstrap(text.to_owned()));
        }
        Some(Discovery::Service(service)) => service::discover(settings, service, logger)?,
    };
    let uses_tls = |url: &&String| Url::parse(url).is_ok_and(|url| url.uses_tls());
    let secure = cluster.iter().flat_map(|(_, urls)| urls).find(uses_tls).cloned();
    match secure.filter(|_| settings.peer_tls.is_none()) {
        Some(url) => Err(StartError::Bootstrap(format!(
            "the discovered peer {url} requires TLS; set --peer-cert-file and --peer-key-file"
        ))),
        None => Ok(cluster),
    }
}

/// Creates the identity of an initial member without contacting its peers. A restore uses this,
/// because the old cluster may still be listening on the peer URLs.
pub fn create_identity_offline(settings: &Settings, cores: u16) -> Result<Identity, StartError> {
    let (_, membership) = initial_membership(settings, &settings.initial_cluster()?)?;
    identity_with_ids(settings, cores, membership)
}

/// Creates the identity of a member whose IDs are given, in a cluster that has not run yet.
pub(crate) fn identity_with_ids(
    settings: &Settings,
    cores: u16,
    membership: Membership,
) -> Result<Identity, StartError> {
    identity(settings, cores, (Inherited::NEW_CLUSTER, membership))
}

/// The settings that a new member takes from its cluster.
#[derive(Clone, Copy, Debug)]
struct Inherited {
    epoch: u64,
    /// Inherited because a member that enforced the check alone could refuse all its peers.
    checks_peer_addresses: bool,
}

impl Inherited {
    const NEW_CLUSTER: Inherited = Inherited { epoch: 0, checks_peer_addresses: true };
}

fn identity(
    settings: &Settings,
    cores: u16,
    (inherited, membership): (Inherited, Membership),
) -> Result<Identity, StartError> {
    let (cluster_id, member_id, birth) = membership;
    let birth_id =
        random_u64().map_err(|error| StartError::System { what: "call getrandom", error })?;
    Ok(Identity {
        format_version: FORMAT_VERSION,
        birth_id,
        cluster_id,
        member_id,
        name: settings.name.clone(),
        cores,
        keyspaces: Vec::new(),
        hosted_keyspaces: Vec::new(),
        epoch: inherited.epoch,
        birth: Some(birth),
        checks_peer_addresses: inherited.checks_peer_addresses,
    })
}

/// The cluster ID, the member ID, and the members that are known at bootstrap.
type Membership = (u64, u64, StoredOrigin);

/// Computes an initial member's IDs from the flags. Also returns the other members' peer URLs.
fn initial_membership(
    settings: &Settings,
    cluster: &InitialCluster,
) -> Result<(Vec<String>, Membership), StartError> {
    cluster.check_bootstrapping(&settings.name, &settings.peer_urls)?;
    let members = cluster.initial_members(match &settings.discovery {
        Some(Discovery::Service(service)) => &service.token,
        _ => &settings.cluster_token,
    });
    let ids: Vec<_> = members.iter().map(|member| member.id).collect();
    if ids.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(StartError::Bootstrap(format!(
            "two members of {cluster} get the same ID; change --initial-cluster-token"
        )));
    }
    let own = members.iter().find(|member| member.name == settings.name);
    let own_id = own.expect("check_bootstrapping found this member").id;
    let others = members.iter().filter(|member| member.id != own_id);
    let urls = others.flat_map(|member| member.peer_urls.clone()).collect();
    let members = members.into_iter().map(KnownMember::from).collect();
    Ok((urls, (cluster_id(&ids), own_id, StoredOrigin::Founder(members))))
}

fn bootstrap_cluster(
    settings: &Settings,
    cluster: &InitialCluster,
    tls: Option<&Arc<ClientConfig>>,
    logger: &Logger,
) -> Result<(Inherited, Membership), StartError> {
    let names = NameWait::begin(logger);
    let mut advertised = settings.peer_urls.clone();
    advertised.sort();
    let listed = cluster.urls_of(&settings.name)?;
    while let Err(UrlMismatch::Unresolved(host)) = check_same_urls(&advertised, listed)
        && names.pause_for(&host)
    {}
    let (urls, membership) = initial_membership(settings, cluster)?;
    let (cluster_id, own_id, _) = membership;
    // Use the first peer that responds. Peers that are not up cannot know that this member has run.
    let remote = urls.iter().find_map(|url| match fetch(url, FETCH_WAIT_MAX, tls) {
        Ok(remote) => Some(Ok(remote)),
        // Anything else may be a proxy whose member has not started yet.
        Err(error @ (FetchError::Etcd | FetchError::ClientPort | FetchError::Importing(_))) => {
            Some(Err(wrong_server(url, &error)))
        }
        Err(_) => None,
    });
    let remote = remote.transpose()?;
    let is_known = |remote: &RemoteCluster| {
        remote.members.iter().any(|member| member.id == own_id && !member.client_urls.is_empty())
    };
    if remote.as_ref().is_some_and(is_known) {
        return Err(StartError::Bootstrap(format!(
            "member {own_id:x} has already been bootstrapped: {} has none of its data. Start it \
             with its original data directory, or remove the member and add it again",
            settings.data_directory.display()
        )));
    }
    // An initial member that starts late adopts the running cluster's setting.
    let running = remote.filter(|remote| remote.id == cluster_id);
    let is_listed = |remote: &RemoteCluster| remote.members.iter().any(|it| it.id == own_id);
    if let Some(remote) = running.as_ref().filter(|remote| remote.epoch != 0 && is_listed(remote)) {
        let text = if shard::epoch::is_of_restore(remote.epoch) {
            "the cluster was restored from a backup, and this member was not; check --data-dir, \
             restore the same backup here, or start it with --initial-cluster-state=existing"
        } else {
            "the cluster began with etcd's data, of which this member has none; start it with \
             --initial-cluster-state=existing"
        };
        return Err(StartError::Bootstrap(text.to_owned()));
    }
    let checks_peer_addresses = running.is_none_or(|remote| remote.checks_peer_addresses);
    Ok((Inherited { checks_peer_addresses, ..Inherited::NEW_CLUSTER }, membership))
}

fn wrong_server(url: &str, error: &FetchError) -> StartError {
    StartError::Bootstrap(format!("cannot use {url} as a peer: {error}"))
}

/// Runs a future on this thread.
fn block_on<T>(future: impl Future<Output = T>) -> Result<T, StartError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build();
    let runtime = runtime.map_err(system("start the runtime for discovery"))?;
    let output = runtime.block_on(future);
    // Do not wait for a name lookup that has outlasted its time limit.
    runtime.shutdown_background();
    Ok(output)
}

/// The time limit for one request.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a joining member retries. A peer may not have applied the change that added the member
/// yet, or the whole cluster may still be starting.
const JOIN_WAIT_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
#[path = "bootstrap_test.rs"]
mod tests;
