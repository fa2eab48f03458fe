//! Determines a new member's identity (its member and cluster IDs) from its flags and its peers.
//!
//! This runs once, on an empty data directory, before the member serves anything. It may block on
//! the peers for a limited time. The error texts are those of etcd 3.7.
//!
//! Invariants:
//! - All initial members of a new cluster compute the same IDs from the same flags.
//! - A joining member takes the ID that the cluster assigned to it, and fails if
//!   `--initial-cluster` does not match the cluster's member list.
//! - An initial member that has lost its data must not bootstrap again. Its startup fails if the
//!   first peer to respond reports that this member has run before.
//!
//! Source: etcd's `server/etcdserver/bootstrap.go`.

pub mod members;

use std::time::{Duration, Instant};

use members::{RemoteCluster, fetch};
use serde_json::json;

use crate::config::initial_cluster::InitialCluster;
use crate::config::{ClusterState, Settings, cluster_id};
use crate::data_directory::random_u64;
use crate::error::StartError;
use crate::identity::{FORMAT_VERSION, Identity, KnownMember, StoredOrigin};
use crate::log::Logger;
use crate::tls::TlsFiles;

/// Creates the identity of a new member, which bootstraps a cluster or joins one.
pub fn create_identity(
    settings: &Settings,
    cores: u16,
    logger: &Logger,
) -> Result<Identity, StartError> {
    let cluster = settings.initial_cluster()?;
    let membership = match settings.cluster_state {
        ClusterState::New => bootstrap_cluster(settings, &cluster)?,
        ClusterState::Existing => join(settings, &cluster, JOIN_WAIT_MAX, logger)?,
    };
    identity(settings, cores, membership)
}

/// Creates the identity of an initial member without contacting its peers. A restore uses this,
/// because the old cluster may still be listening on the peer URLs.
pub fn create_identity_offline(settings: &Settings, cores: u16) -> Result<Identity, StartError> {
    let (_, membership) = initial_membership(settings, &settings.initial_cluster()?)?;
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
        random_u64().map_err(|error| StartError::System { what: "read /dev/urandom", error })?;
    Ok(Identity {
        format_version: FORMAT_VERSION,
        birth_id,
        cluster_id,
        member_id,
        name: settings.name.clone(),
        cores,
        keyspaces: settings.keyspaces.iter().map(|keyspace| keyspace.name.clone()).collect(),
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
    let members = cluster.initial_members(&settings.cluster_token);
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
) -> Result<(Inherited, Membership), StartError> {
    let (urls, membership) = initial_membership(settings, cluster)?;
    let (cluster_id, own_id, _) = membership;
    // Use the first peer that responds. Peers that are not up cannot know that this member has run.
    let tls = settings.peer_tls.as_ref().map(TlsFiles::load_for_dialing).transpose()?;
    let remote = urls.iter().find_map(|url| fetch(url, FETCH_WAIT_MAX, tls.as_ref()).ok());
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
    let checks_peer_addresses = running.is_none_or(|remote| remote.checks_peer_addresses);
    Ok((Inherited { checks_peer_addresses, ..Inherited::NEW_CLUSTER }, membership))
}

fn join(
    settings: &Settings,
    cluster: &InitialCluster,
    wait: Duration,
    logger: &Logger,
) -> Result<(Inherited, Membership), StartError> {
    cluster.check_joining(&settings.name)?;
    let others = cluster.iter().filter(|(name, _)| *name != settings.name);
    let urls: Vec<&String> = others.flat_map(|(_, urls)| urls).collect();
    let tls = settings.peer_tls.as_ref().map(TlsFiles::load_for_dialing).transpose()?;
    let deadline = Instant::now() + wait;
    let mut is_first = true;
    loop {
        let mut reason = "cannot fetch cluster info from peer urls: could not retrieve cluster \
                          information from the given URLs"
            .to_owned();
        for url in &urls {
            match fetch(url, FETCH_WAIT_MAX, tls.as_ref()) {
                Ok(remote) => match match_members(&settings.name, cluster, &remote) {
                    Ok((own_id, others)) => {
                        let cluster_id = [("cluster-id", json!(format!("{:x}", remote.id)))];
                        logger.info("joining a cluster", &cluster_id);
                        let RemoteCluster { epoch, checks_peer_addresses, .. } = remote;
                        let inherited = Inherited { epoch, checks_peer_addresses };
                        return Ok((inherited, (remote.id, own_id, StoredOrigin::Joiner(others))));
                    }
                    // Another peer may have a newer member list.
                    Err(mismatch) => reason = format!("error validating peerURLs: {mismatch}"),
                },
                Err(error) if is_first => {
                    let fields = [
                        ("address", json!(format!("{url}/members"))),
                        ("error", json!(error.to_string())),
                    ];
                    logger.warn("failed to get cluster response", &fields);
                }
                Err(_) => {}
            }
        }
        if deadline <= Instant::now() || urls.is_empty() {
            return Err(StartError::Bootstrap(reason));
        }
        if is_first {
            let wait_ms = ("wait-ms-max", json!(wait.as_millis()));
            logger.warn(
                "could not join the cluster yet; retrying",
                &[("reason", json!(reason)), wait_ms],
            );
        }
        is_first = false;
        std::thread::sleep(RETRY_INTERVAL);
    }
}

/// Matches `--initial-cluster` with the cluster's members by peer URL. Returns this member's ID and
/// the other members.
fn match_members(
    name: &str,
    cluster: &InitialCluster,
    remote: &RemoteCluster,
) -> Result<(u64, Vec<KnownMember>), String> {
    use crate::config::initial_cluster::check_same_urls;
    if cluster.count() != remote.members.len() {
        return Err(format!(
            "member count is unequal: --initial-cluster={cluster} names {}, the cluster has {}",
            cluster.count(),
            remote.members.len()
        ));
    }
    let mut named: Vec<_> = cluster.iter().collect();
    let (mut own_id, mut others) = (None, Vec::new());
    for member in &remote.members {
        let mut urls = member.peer_urls.clone();
        urls.sort();
        let mut reason = String::new();
        let slot = named.iter().position(|(_, listed)| {
            check_same_urls(&urls, listed).map_err(|unequal| reason = unequal).is_ok()
        });
        let Some(slot) = slot else {
            return Err(format!(
                "PeerURLs: no match found for existing member ({:x}, [{}]), last resolver error \
                 ({reason})",
                member.id,
                urls.join(" ")
            ));
        };
        let (known, _) = named.swap_remove(slot);
        if known == name {
            own_id = Some(member.id);
        } else {
            others.push(KnownMember { id: member.id, name: known.to_owned(), peer_urls: urls });
        }
    }
    others.sort_by_key(|member| member.id);
    let own_id = own_id.expect("the lists match one to one, and this member is listed");
    Ok((own_id, others))
}

/// The time limit for one request.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(1);
/// The pause between two rounds over all peer URLs.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a joining member retries. A peer may not have applied the change that added the member
/// yet, or the whole cluster may still be starting.
const JOIN_WAIT_MAX: Duration = Duration::from_secs(5);

#[cfg(test)]
#[path = "bootstrap_test.rs"]
mod tests;
