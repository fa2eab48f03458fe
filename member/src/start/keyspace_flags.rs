//! Decides which *fixed* keyspaces a member runs. Releases before 0.3.0 made those from the names in
//! `--listen-keyspace-urls`. Each has a core to itself, and only the members' identities record it, so a member
//! that joins asks its peers. Any other name in the flag gives a port to the keyspace of that name in the
//! *catalog*, the list of those created at run time.
//!
//! Invariants:
//! - No fixed keyspace is founded. Only a member that joins, or an initial member at its first start, adds a
//!   name, and only one that a peer reports. Peers of release 0.2.4 report none, so beside them the flag counts.
//! - A keyspace whose data this member has stays fixed.
//! - A member that joined asks at each start until all its peers have reported at once.
//! - A name that was found to be a port is not taken from the flag later, even if its keyspace is dropped.
//!
//! Source: docs/format/directory.md.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::base::error::StartError;
use crate::base::log::Logger;
use crate::config::Settings;
use crate::files::data_directory::{DEFAULT_KEYSPACE, DataDirectory};
use crate::files::identity::{Identity, KnownMember, StoredOrigin};
use crate::files::reading::catalog::find_record;
use crate::files::reading::members::known_members;
use crate::files::reading::paths::KeyspacePaths;
use crate::start::bootstrap::first_peer_tls;
use crate::start::bootstrap::members::{RemoteKeyspaces, fetch};
use crate::tls::TlsFiles;

/// The time limit for one request to a peer.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a joining member without data waits for a peer. It then starts, since they may need its vote.
const PEER_WAIT_MAX: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Sorts the names into fixed keyspaces and ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Names {
    /// The fixed keyspaces that exist.
    fixed: BTreeSet<String>,
    /// Those that a joining member runs, although it has received nothing of them and they may not exist.
    empty: BTreeSet<String>,
    /// The names in the flag that may still turn out to be fixed.
    undecided: BTreeSet<String>,
}

impl Names {
    /// Takes in one report for each peer. Returns whether all fixed keyspaces are known now.
    fn learn(&mut self, reports: &[Option<RemoteKeyspaces>]) -> bool {
        let received = || reports.iter().flatten();
        self.fixed.extend(received().flat_map(|it| it.fixed.iter().flatten()).cloned());
        let is_complete = received().filter(|it| it.fixed.is_some()).count() == reports.len();
        let is_open = |name: &String| {
            !is_complete
                && !self.fixed.contains(name)
                && !received().any(|it| it.created.contains(name))
        };
        self.empty.retain(is_open);
        self.undecided.retain(is_open);
        if received().any(|it| it.fixed.is_none()) {
            self.empty.append(&mut self.undecided);
        }
        is_complete
    }
}

/// Updates the lists of keyspaces in the identity of `directory`. Returns whether the member has joined its
/// cluster, and has just received the reports of all its peers.
pub(crate) fn apply(
    settings: &Settings,
    directory: &mut DataDirectory,
    logger: &Logger,
) -> Result<bool, StartError> {
    let identity = &directory.identity;
    let is_joiner = matches!(identity.birth, Some(StoredOrigin::Joiner(_)));
    let has_data = |name: &str| directory.page_file(name).metadata().is_ok_and(|it| 0 < it.len());
    let flagged: BTreeSet<_> = settings.keyspaces.iter().map(|it| it.name.clone()).collect();
    let (fixed, empty) =
        identity.keyspaces.iter().cloned().partition(|it| !is_joiner || has_data(it));
    let mut names = Names { fixed, empty, undecided: BTreeSet::new() };
    // An initial member may start late, in a cluster that an earlier release has bootstrapped.
    let may_learn = is_joiner || directory.is_new;
    let is_listed =
        |name| identity.keyspaces.contains(name) || identity.hosted_keyspaces.contains(name);
    names.undecided.extend(flagged.iter().filter(|name| may_learn && !is_listed(name)).cloned());
    let (data, wal) = (directory.path(), settings.wal_directory.as_deref());
    let files = KeyspacePaths::open(data, wal, DEFAULT_KEYSPACE).ok();
    for open in [&mut names.empty, &mut names.undecided] {
        open.retain(|name| files.as_ref().is_none_or(|it| find_record(name, it).is_none()));
    }
    let is_settled =
        directory.knows_fixed_keyspaces() && names.empty.is_empty() && names.undecided.is_empty();
    let mut is_complete = false;
    if directory.is_forced {
        give_up_empty(&mut names, &flagged, directory, logger);
    } else if may_learn && !is_settled {
        let is_empty = is_joiner && !has_data(DEFAULT_KEYSPACE) && !directory.is_imported();
        let wait = if is_empty { PEER_WAIT_MAX } else { Duration::ZERO };
        let reports = ask_peers(settings, identity, &peers(identity, files.as_ref()), wait)?;
        is_complete = names.learn(&reports);
        if is_empty && reports.iter().all(Option::is_none) {
            let message = "no other member responded; if `corestone ctl cluster check` later finds \
                           a fixed keyspace missing on this member, restart the member";
            logger.warn(message, &[]);
        }
    }
    let fixed = &names.fixed | &names.empty;
    let mut hosted = &flagged - &fixed;
    hosted.retain(|name| !is_joiner || !names.undecided.contains(name));
    directory.set_keyspaces(fixed, hosted);
    Ok(is_joiner && is_complete)
}

/// A forced start is refused with a fixed keyspace that this member never received. Leaving its name
/// out of the flags gives it up, once any partial page file has been moved away.
fn give_up_empty(
    names: &mut Names,
    flagged: &BTreeSet<String>,
    directory: &DataDirectory,
    logger: &Logger,
) {
    let missing = names.fixed.iter().filter(|name| !directory.page_file(name).exists());
    let lacking: BTreeSet<_> = missing.chain(&names.empty).cloned().collect();
    for name in lacking.difference(flagged) {
        names.fixed.remove(name);
        names.empty.remove(name);
        let message = "the forced cluster lacks a fixed keyspace that this member never received; \
                       restore it from a backup with `corestone ctl keyspace restore`";
        logger.warn(message, &[("keyspace", json!(name))]);
    }
}

/// The other members.
fn peers(identity: &Identity, files: Option<&KeyspacePaths>) -> Vec<KnownMember> {
    let mut members = known_members(identity, files);
    members.retain(|member| member.id != identity.member_id);
    members
}

/// The report of each peer, if it responds. They are asked again for `wait`, as long as none does.
fn ask_peers(
    settings: &Settings,
    identity: &Identity,
    peers: &[KnownMember],
    wait: Duration,
) -> Result<Vec<Option<RemoteKeyspaces>>, StartError> {
    let tls = first_peer_tls(settings)?.as_ref().map(TlsFiles::load_for_dialing).transpose()?;
    let ask = |url: &String| {
        let remote = fetch(url, FETCH_WAIT_MAX, tls.as_ref()).ok()?;
        let is_own_cluster = (remote.id, remote.epoch) == (identity.cluster_id, identity.epoch);
        remote.keyspaces.filter(|_| is_own_cluster)
    };
    let deadline = Instant::now() + wait;
    loop {
        let reports: Vec<_> = peers.iter().map(|it| it.peer_urls.iter().find_map(ask)).collect();
        if reports.iter().any(Option::is_some) || deadline <= Instant::now() {
            return Ok(reports);
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list<T: FromIterator<String>>(text: &str) -> T {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn names([fixed, empty, undecided]: [&str; 3]) -> Names {
        Names { fixed: list(fixed), empty: list(empty), undecided: list(undecided) }
    }

    fn report(created: &str, fixed: Option<&str>) -> Option<RemoteKeyspaces> {
        Some(RemoteKeyspaces { created: list(created), fixed: fixed.map(list) })
    }

    #[test]
    fn a_name_becomes_fixed_if_a_peer_reports_it_or_a_peer_cannot_report_any() {
        let before = ["held", "empty", "flag"];
        for (reports, after, is_complete) in [
            (vec![None, None], before, false),
            (vec![report("", Some("")), None], before, false),
            (vec![report("", Some("")), report("", Some("new"))], ["held new", "", ""], true),
            (vec![report("", Some("empty flag")), None], ["held empty flag", "", ""], false),
            (vec![report("held empty flag", Some("")), None], ["held", "", ""], false),
            (vec![report("", None), report("", Some(""))], ["held", "empty flag", ""], false),
            (vec![report("", None), report("flag", None)], ["held", "empty", ""], false),
        ] {
            let mut learned = names(before);
            assert_eq!(learned.learn(&reports), is_complete, "{reports:?}");
            assert_eq!(learned, names(after), "{reports:?}");
        }
    }
}
