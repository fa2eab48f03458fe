//! Decides whether `--force-new-cluster` acts at this start. A flag that stays in a configuration would
//! otherwise split the rebuilt cluster at the member's next restart.
//!
//! Invariants:
//! - Once it has acted, the flag is ignored until the member has started without it. So is a flag that was set
//!   at the member's first start, or at the first start of a member that was restored with others.
//! - It never acts while the other members serve, which covers a directory that release 0.2.4 has forced.
//! - Neither rule applies to a member that takes a *new peer URL*, since that separates a copy from its
//!   original. A URL is new if none of those that this directory or a responding member has for this member is
//!   advertised, or leads to its peer listener.
//!
//! Source: docs/reference/recovery.md.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ClientConfig;
use serde_json::json;

use crate::base::error::{DirectoryError, StartError, system};
use crate::base::log::Logger;
use crate::config::Settings;
use crate::config::url::ListenAddress;
use crate::driver::net::dialer;
use crate::files::data_directory::force_mark::ForceMark;
use crate::files::data_directory::{DEFAULT_KEYSPACE, DataDirectory, failed};
use crate::files::identity::{Identity, KnownMember};
use crate::files::reading::members::known_members;
use crate::files::reading::paths::KeyspacePaths;
use crate::start::bootstrap::first_peer_tls;
use crate::start::bootstrap::members::{RemoteCluster, RemoteMember, fetch};
use crate::tls::TlsFiles;

/// The time limit for a request to a member. The members are asked at the same time.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(3);
/// A majority that responds gets this many election timeouts to elect a leader. This member may have led it.
const ELECTION_TIMEOUTS: u64 = 5;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The most URLs that are asked at once.
const URLS_MAX: usize = 64;

/// What the members of this cluster have responded, by peer URL.
#[derive(Debug, Default)]
struct Responses(BTreeMap<String, RemoteCluster>);

/// Raises the epoch of `directory` if this start is to force a new cluster. Changes nothing on the disk.
pub(crate) fn decide(
    settings: &Settings,
    directory: &mut DataDirectory,
    logger: &Logger,
) -> Result<(), StartError> {
    // A new member has no former peers to leave.
    if !settings.is_force_new_cluster || directory.is_new {
        return Ok(());
    }
    let (identity, mark) = (&directory.identity, ForceMark::of(directory));
    let (own, forced_urls) = (identity.member_id, mark.read()?);
    let wal = settings.wal_directory.as_deref();
    let files = KeyspacePaths::open(directory.path(), wal, DEFAULT_KEYSPACE).ok();
    let members = known_members(identity, files.as_ref());
    let is_own = |urls: &[String]| {
        urls.iter().any(|url| settings.peer_urls.contains(url))
            || urls.iter().any(|url| leads_to(url, &settings.listen_peer))
    };
    let mut is_url_new = settings.are_peer_urls_named
        && !forced_urls.as_deref().is_some_and(is_own)
        && !members.iter().any(|it| it.id == own && is_own(&it.peer_urls));
    if (is_url_new || forced_urls.is_none()) && members.iter().any(|it| it.id != own) {
        let responses = ask_until_settled(settings, identity, &members)?;
        is_url_new &= !responses.members().any(|it| it.id == own && is_own(&it.peer_urls));
        let quorum = responses.quorum(may_have_leader);
        if let Some(names) = quorum.filter(|_| !is_url_new && forced_urls.is_none()) {
            return Err(StartError::QuorumServes(names));
        }
    }
    if is_url_new || forced_urls.is_none() {
        directory.raise_epoch();
    } else {
        let message = "--force-new-cluster is ignored, because it acts only once; this is an ordinary \
                       start. Remove the flag. To force a new cluster again, first start the member \
                       without the flag, or delete the record";
        logger.warn(message, &[("record", json!(mark.path().display().to_string()))]);
    }
    Ok(())
}

/// Removes the mark of a member that starts without the flag, and marks a new one that has the flag. Call this
/// once the startup checks have passed.
pub(crate) fn update_mark(
    settings: &Settings,
    directory: &DataDirectory,
) -> Result<(), DirectoryError> {
    let mark = ForceMark::of(directory);
    if !settings.is_force_new_cluster {
        mark.remove()?;
    } else if directory.is_new {
        mark.write(&settings.peer_urls).map_err(failed(&mark.path(), "write"))?;
    }
    Ok(())
}

/// Whether a connection from this host to `url` would reach one of `listeners`.
fn leads_to(url: &str, listeners: &[ListenAddress]) -> bool {
    dialer::resolve(url).iter().any(|target| {
        listeners.iter().any(|listener| match (listener.socket(), target.as_socket()) {
            (Some(bound), Some(target)) => {
                bound.port() == target.port()
                    && (bound.ip() == target.ip()
                        || (bound.ip().is_unspecified() && is_local(target)))
            }
            (None, None) => listener.path() == target.as_pathname(),
            _ => false,
        })
    })
}

/// Whether `target` is an address of this host, which is then the source of the route to it. Nothing is sent.
fn is_local(target: SocketAddr) -> bool {
    let any = if target.is_ipv4() { IpAddr::from([0_u8; 4]) } else { IpAddr::from([0_u8; 16]) };
    let source = || {
        let socket = UdpSocket::bind((any, 0))?;
        socket.connect(target).and_then(|()| socket.local_addr())
    };
    let ip = target.ip();
    ip.is_loopback() || ip.is_unspecified() || source().is_ok_and(|source| source.ip() == ip)
}

/// Asks `known` members, and those that they list, until they serve, lack a majority or fail to elect a leader.
fn ask_until_settled(
    settings: &Settings,
    identity: &Identity,
    known: &[KnownMember],
) -> Result<Responses, StartError> {
    let tls = first_peer_tls(settings)?.as_ref().map(TlsFiles::load_for_dialing).transpose()?;
    let patience = Duration::from_millis(ELECTION_TIMEOUTS * settings.election_timeout_ms);
    let deadline = Instant::now() + patience;
    let mut urls: BTreeSet<_> = known.iter().flat_map(|it| it.peer_urls.clone()).collect();
    loop {
        let responses = ask(&urls, identity.cluster_id, tls.as_ref())?;
        let asked = urls.len();
        let listed = responses.members().flat_map(|it| it.peer_urls.clone());
        let unasked: BTreeSet<_> = listed.filter(|url| !urls.contains(url)).collect();
        urls.extend(unasked.into_iter().take(URLS_MAX.saturating_sub(asked)));
        let is_electing = responses.quorum(|_| true).is_some() && Instant::now() < deadline;
        if responses.quorum(may_have_leader).is_some() || (asked == urls.len() && !is_electing) {
            return Ok(responses);
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

fn ask(
    urls: &BTreeSet<String>,
    cluster_id: u64,
    tls: Option<&Arc<ClientConfig>>,
) -> Result<Responses, StartError> {
    std::thread::scope(|scope| {
        let spawn = |url| {
            let request = move || Some((String::clone(url), fetch(url, FETCH_WAIT_MAX, tls).ok()?));
            std::thread::Builder::new().spawn_scoped(scope, request)
        };
        let threads: Result<Vec<_>, _> = urls.iter().take(URLS_MAX).map(spawn).collect();
        let threads = threads.map_err(system("start a thread"))?.into_iter();
        let responses = threads.filter_map(|it| it.join().expect("a panic ends the process"));
        Ok(Responses(responses.filter(|(_, remote)| remote.id == cluster_id).collect()))
    })
}

/// Release 0.2.4 does not say, so its majority counts as serving.
fn may_have_leader(remote: &RemoteCluster) -> bool {
    remote.has_leader != Some(false)
}

impl Responses {
    fn members(&self) -> impl Iterator<Item = &RemoteMember> {
        self.0.values().flat_map(|remote| &remote.members)
    }

    /// The names of the responding voters, if they are a majority in the list of a member that `counts`. That
    /// may be of any epoch: a member that was forced before this one is a quorum too.
    fn quorum(&self, counts: fn(&RemoteCluster) -> bool) -> Option<Vec<String>> {
        self.0.values().filter(|view| counts(view)).find_map(|view| {
            let responds = |url| self.0.get(url).is_some_and(|it| it.epoch == view.epoch);
            let voters = view.members.iter().filter(|it| !it.is_learner);
            let responding = voters.clone().filter(|it| it.peer_urls.iter().any(responds));
            let names: Vec<_> = responding.map(|it| it.name.clone()).collect();
            (voters.count() < 2 * names.len()).then_some(names)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A member's name, its epoch, whether it has a leader, and its list. Capitals are learners.
    type Row = (char, u64, Option<bool>, &'static str);

    fn serving(rows: &[Row]) -> Option<String> {
        let member = |name: char| RemoteMember {
            id: name.into(),
            peer_urls: vec![name.to_string()],
            name: name.to_string(),
            client_urls: Vec::new(),
            is_learner: name.is_uppercase(),
        };
        let responses = rows.iter().map(|&(name, epoch, has_leader, list)| {
            let (members, keyspaces) = (list.chars().map(member).collect(), None);
            let remote = RemoteCluster {
                id: 1,
                epoch,
                checks_peer_addresses: true,
                has_leader,
                keyspaces,
                members,
            };
            (name.to_string(), remote)
        });
        Responses(responses.collect()).quorum(may_have_leader).map(|names| names.concat())
    }

    #[test]
    fn a_url_leads_to_a_listener_at_its_address_or_at_all_of_this_host() {
        let tcp = |address: &str| ListenAddress::Tcp(address.parse().unwrap());
        for (url, listener, leads) in [
            ("http://localhost:1", "127.0.0.1:1", true),
            ("https://127.0.0.2:1", "0.0.0.0:1", true),
            ("http://127.0.0.2:1", "127.0.0.1:1", false),
            ("http://127.0.0.1:2", "0.0.0.0:1", false),
        ] {
            assert_eq!(leads_to(url, &[tcp(listener)]), leads, "{url} {listener}");
        }
    }

    #[test]
    fn a_quorum_serves_if_most_voters_of_one_epoch_respond_and_one_may_have_a_leader() {
        let (yes, no) = (Some(true), Some(false));
        for (rows, names) in [
            (&[('b', 0, yes, "abc"), ('c', 0, no, "abc")][..], Some("bc")),
            (&[('b', 0, None, "abc"), ('c', 0, None, "abc")], Some("bc")),
            (&[('b', 1, yes, "b")], Some("b")),
            (&[('b', 0, no, "abc"), ('c', 0, no, "abc")], None),
            (&[('b', 0, yes, "ab")], None),
            (&[('b', 0, yes, "abcD"), ('D', 0, yes, "abcD")], None),
            (&[('b', 0, yes, "abc"), ('c', 1, no, "cd")], None),
        ] {
            assert_eq!(serving(rows).as_deref(), names, "{rows:?}");
        }
    }
}
