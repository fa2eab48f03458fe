//! Asks a running cluster for the ID that it has assigned to a new member.
//!
//! Invariants:
//! - The member joins only if its own member list matches the cluster's, one to one.
//! - It waits a few seconds for peers, and longer for host names. It does not wait if a listed URL
//!   leads to something other than a corestone peer port, unless the cluster lists that URL too.
//!
//! Source: etcd's `server/etcdserver/bootstrap.go`, for the error texts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ClientConfig;
use serde_json::json;

use super::members::{FetchError, RemoteCluster, RemoteMember, fetch};
use super::names::NameWait;
use super::{FETCH_WAIT_MAX, Inherited, Membership, wrong_server};
use crate::base::error::StartError;
use crate::base::log::Logger;
use crate::config::initial_cluster::{InitialCluster, Unresolved, UrlMismatch, check_same_urls};
use crate::files::identity::{KnownMember, StoredOrigin};

/// Why one round over the peers did not end in a join.
#[derive(Default)]
struct Setbacks {
    /// The URLs that gave no member list.
    failed: Vec<(String, FetchError)>,
    /// How the last member list differed.
    mismatch: Option<Mismatch>,
    /// The peer URLs in the member lists that were received.
    known_urls: Vec<String>,
}

/// How two member lists differ.
#[derive(Debug)]
pub(super) struct Mismatch {
    pub text: String,
    /// A host that might make the lists match once it resolves.
    unresolved: Option<Unresolved>,
}

/// Joins the cluster as the member `name`, retrying for `wait`.
pub(super) fn join(
    (name, cluster): (&str, &InitialCluster),
    tls: Option<&Arc<ClientConfig>>,
    wait: Duration,
    logger: &Logger,
) -> Result<(Inherited, Membership), StartError> {
    cluster.check_joining(name)?;
    let names = NameWait::begin(logger);
    let mut deadline = Instant::now() + wait;
    let mut is_first = true;
    loop {
        let mut setbacks = Setbacks::default();
        if let Some(joined) = ask_peers(name, cluster, tls, &mut setbacks) {
            let (_, (cluster_id, ..)) = &joined;
            logger.info("joining a cluster", &[("cluster-id", json!(format!("{cluster_id:x}")))]);
            return Ok(joined);
        }
        if let Some((url, error)) = setbacks.wrong_server() {
            return Err(wrong_server(url, error));
        }
        if std::mem::take(&mut is_first) {
            setbacks.log(wait, logger);
        }
        if setbacks.unresolved().is_some_and(|unresolved| names.pause_for(unresolved)) {
            deadline = Instant::now() + wait;
        } else if deadline <= Instant::now() || cluster.count() == 1 {
            return Err(StartError::Bootstrap(setbacks.reason()));
        } else {
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}

/// Asks each peer once, until one has a matching member list.
fn ask_peers(
    name: &str,
    cluster: &InitialCluster,
    tls: Option<&Arc<ClientConfig>>,
    setbacks: &mut Setbacks,
) -> Option<(Inherited, Membership)> {
    let others = cluster.iter().filter(|(other, _)| *other != name);
    for url in others.flat_map(|(_, urls)| urls) {
        let remote = match fetch(url, FETCH_WAIT_MAX, tls) {
            Ok(remote) => remote,
            Err(error) => {
                setbacks.failed.push((url.clone(), error));
                continue;
            }
        };
        match match_members(name, cluster, &remote) {
            Ok((own_id, others)) => {
                let RemoteCluster { id, epoch, checks_peer_addresses, .. } = remote;
                let inherited = Inherited { epoch, checks_peer_addresses };
                return Some((inherited, (id, own_id, StoredOrigin::Joiner(others))));
            }
            // Another peer may have a newer member list.
            Err(mismatch) => setbacks.mismatch = Some(mismatch),
        }
        setbacks.known_urls.extend(remote.members.into_iter().flat_map(|member| member.peer_urls));
    }
    None
}

impl Setbacks {
    /// A URL that the operator got wrong. One that the cluster lists belongs to a member that is
    /// down, and another program may have its address now.
    fn wrong_server(&self) -> Option<&(String, FetchError)> {
        let mut failed = self.failed.iter();
        failed.find(|(url, error)| error.is_wrong_server() && !self.known_urls.contains(url))
    }

    /// A host whose resolution might let the member join.
    fn unresolved(&self) -> Option<&Unresolved> {
        match &self.mismatch {
            Some(mismatch) => mismatch.unresolved.as_ref(),
            None => self.failed.iter().find_map(|(_, error)| match error {
                FetchError::Unresolved(unresolved) => Some(unresolved),
                _ => None,
            }),
        }
    }

    fn reason(&self) -> String {
        match &self.mismatch {
            Some(mismatch) => format!("error validating peerURLs: {}", mismatch.text),
            None => "cannot fetch cluster info from peer urls: could not retrieve cluster \
                     information from the given URLs"
                .to_owned(),
        }
    }

    fn log(&self, wait: Duration, logger: &Logger) {
        for (url, error) in &self.failed {
            let address = ("address", json!(format!("{url}/members")));
            let error = ("error", json!(error.to_string()));
            logger.warn("failed to get cluster response", &[address, error]);
        }
        let fields = [("reason", json!(self.reason())), ("wait-ms-max", json!(wait.as_millis()))];
        logger.warn("could not join the cluster yet; retrying", &fields);
    }
}

/// Matches this member's list with the cluster's by peer URL. Returns this member's ID and the
/// other members.
pub(super) fn match_members(
    name: &str,
    cluster: &InitialCluster,
    remote: &RemoteCluster,
) -> Result<(u64, Vec<KnownMember>), Mismatch> {
    if cluster.count() != remote.members.len() {
        let text = format!(
            "member count is unequal: --initial-cluster={cluster} names {}, the cluster has {}",
            cluster.count(),
            remote.members.len()
        );
        return Err(Mismatch { text, unresolved: None });
    }
    let sorted = |member: &RemoteMember| {
        let mut urls = member.peer_urls.clone();
        urls.sort();
        (member.id, urls)
    };
    let mut members: Vec<_> = remote.members.iter().map(sorted).collect();
    // Match equal texts first: the name of a member that is down may not resolve.
    members.sort_by_key(|(_, urls)| !cluster.iter().any(|(_, listed)| listed == urls));
    let mut named: Vec<_> = cluster.iter().collect();
    let (mut own_id, mut others) = (None, Vec::new());
    for (id, urls) in members {
        let (known, _) = named.swap_remove(position_of(id, &urls, &named)?);
        if known == name {
            own_id = Some(id);
        } else {
            others.push(KnownMember { id, name: known.to_owned(), peer_urls: urls });
        }
    }
    others.sort_by_key(|member| member.id);
    let own_id = own_id.expect("the lists match one to one, and this member is listed");
    Ok((own_id, others))
}

/// Finds the entry of `named` that has the URLs of the member `id`.
fn position_of(id: u64, urls: &[String], named: &[(&str, &[String])]) -> Result<usize, Mismatch> {
    if let Some(position) = named.iter().position(|(_, listed)| *listed == urls) {
        return Ok(position);
    }
    let (mut reason, mut unresolved) = (String::new(), None);
    for (position, (_, listed)) in named.iter().enumerate() {
        let Err(mismatch) = check_same_urls(urls, listed) else { return Ok(position) };
        reason = mismatch.to_string();
        if let UrlMismatch::Unresolved(host) = mismatch {
            unresolved = Some(host);
        }
    }
    let text = format!(
        "PeerURLs: no match found for existing member ({id:x}, [{}]), last resolver error \
         ({reason})",
        urls.join(" ")
    );
    Err(Mismatch { text, unresolved })
}

/// The pause between two rounds over all peer URLs.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
