//! Decides what each name in `--listen-keyspace-urls` stands for. A *fixed* keyspace is made by the
//! flag, has a core to itself, and is recorded in the member's identity. Any other name only gives a
//! port to the keyspace of that name in the *catalog*, the list of those created at run time.
//!
//! The cores are not running yet, so the catalog is read from the member's files. Those may be behind,
//! so the other members are asked too.
//!
//! Invariants:
//! - A name that this member's or a responding member's catalog holds does not become fixed.
//! - Such a name stays a port for as long as the flag has it, even if its keyspace is dropped.
//! - Only a cluster's single initial member can found a fixed keyspace later. If it has peers, it does
//!   so only after one of them has responded.
//!
//! Source: docs/design/keyspaces.md.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::base::error::StartError;
use crate::base::log::Logger;
use crate::config::Settings;
use crate::files::data_directory::{DEFAULT_KEYSPACE, DataDirectory};
use crate::files::identity::{Identity, StoredOrigin};
use crate::files::reading::catalog::find_record;
use crate::files::reading::members::recorded_members;
use crate::files::reading::paths::KeyspacePaths;
use crate::start::bootstrap::first_peer_tls;
use crate::start::bootstrap::members::fetch;
use crate::tls::TlsFiles;

/// The time limit for one request to a peer.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a member that would found a keyspace waits for a peer, which may be starting too.
const PEER_WAIT_MAX: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Updates the lists of keyspaces in the identity of `directory`.
pub(crate) fn apply(
    settings: &Settings,
    directory: &mut DataDirectory,
    logger: &Logger,
) -> Result<(), StartError> {
    if settings.is_force_new_cluster && !directory.is_new {
        give_up_empty(settings, directory, logger);
    }
    let names = settings.keyspaces.iter().map(|keyspace| keyspace.name.as_str());
    let was_hosted = |name: &&str| directory.identity.hosted_keyspaces.iter().any(|it| it == name);
    let (mut hosted, mut undecided): (Vec<&str>, Vec<&str>) = names.partition(was_hosted);
    undecided.retain(|name| !is_fixed_for_good(directory, name));
    let (data, wal) = (directory.path(), settings.wal_directory.as_deref());
    let files = KeyspacePaths::open(data, wal, DEFAULT_KEYSPACE).ok();
    let is_recorded =
        |name: &mut &str| files.as_ref().is_some_and(|it| find_record(name, it).is_some());
    hosted.extend(undecided.extract_if(.., is_recorded));
    let may_become_fixed = directory.is_new || directory.identity.may_add_keyspaces();
    let mut may_add = may_become_fixed;
    if may_become_fixed && !undecided.is_empty() && !settings.is_force_new_cluster {
        let urls = peer_urls(&directory.identity, files.as_ref());
        let would_found = !directory.is_new && !is_joiner(&directory.identity) && !urls.is_empty();
        let wait = if would_found { PEER_WAIT_MAX } else { Duration::ZERO };
        let catalog = ask_peers(settings, &directory.identity, &urls, wait)?;
        may_add = catalog.is_some() || !would_found;
        let catalog = catalog.unwrap_or_default();
        hosted.extend(undecided.extract_if(.., |name| catalog.iter().any(|it| it == name)));
    }
    directory.set_hosted_keyspaces(&hosted);
    if may_add {
        directory.add_keyspaces(undecided.into_iter());
        return Ok(());
    }
    let message = match may_become_fixed {
        true => {
            "no other member responded, so --listen-keyspace-urls does not create this keyspace; \
             restart this member while the others run, or use `corestone ctl keyspace create`"
        }
        false => {
            "--listen-keyspace-urls names a keyspace that this member does not know; its port \
             serves it once `corestone ctl keyspace create` has created it"
        }
    };
    undecided.iter().for_each(|name| logger.warn(message, &[("keyspace", json!(name))]));
    Ok(())
}

/// A forced start is refused with a fixed keyspace that this member never received. Leaving its name
/// out of the flags gives it up, once any partial page file has been moved away.
fn give_up_empty(settings: &Settings, directory: &mut DataDirectory, logger: &Logger) {
    for name in directory.identity.keyspaces.clone() {
        let is_named = settings.keyspaces.iter().any(|keyspace| keyspace.name == name);
        let is_empty = !is_fixed_for_good(directory, &name) || !directory.page_file(&name).exists();
        if !is_named && is_empty {
            directory.remove_keyspace(&name);
            let message = "the forced cluster lacks a fixed keyspace that this member never received; \
                           restore it from a backup with `corestone ctl keyspace restore \
                           --bump-revision=1000000000 --mark-compacted`";
            logger.warn(message, &[("keyspace", json!(name))]);
        }
    }
}

/// A joining member cannot found a keyspace, so its fixed one means nothing until it has data.
fn is_fixed_for_good(directory: &DataDirectory, name: &str) -> bool {
    let has_data = || directory.page_file(name).metadata().is_ok_and(|file| 0 < file.len());
    !directory.is_new
        && directory.identity.keyspaces.iter().any(|fixed| fixed == name)
        && (!is_joiner(&directory.identity) || has_data())
}

fn is_joiner(identity: &Identity) -> bool {
    matches!(identity.birth, Some(StoredOrigin::Joiner(_)))
}

/// The peer URLs of the other members.
fn peer_urls(identity: &Identity, files: Option<&KeyspacePaths>) -> Vec<String> {
    let first =
        identity.birth.clone().map(|(StoredOrigin::Founder(it) | StoredOrigin::Joiner(it))| it);
    let members = files.and_then(recorded_members).or(first).unwrap_or_default();
    let others = members.into_iter().filter(|member| member.id != identity.member_id);
    others.flat_map(|member| member.peer_urls).collect()
}

/// The names in the catalogs of all peers that respond. `None` if none has within `wait`.
fn ask_peers(
    settings: &Settings,
    identity: &Identity,
    urls: &[String],
    wait: Duration,
) -> Result<Option<Vec<String>>, StartError> {
    let tls = first_peer_tls(settings)?.as_ref().map(TlsFiles::load_for_dialing).transpose()?;
    let ask = |url: &String| {
        let remote = fetch(url, FETCH_WAIT_MAX, tls.as_ref()).ok()?;
        let is_own_cluster = (remote.id, remote.epoch) == (identity.cluster_id, identity.epoch);
        remote.keyspaces.filter(|_| is_own_cluster)
    };
    let deadline = Instant::now() + wait;
    loop {
        let catalogs: Vec<Vec<String>> = urls.iter().filter_map(ask).collect();
        if !catalogs.is_empty() || deadline <= Instant::now() {
            return Ok((!catalogs.is_empty()).then(|| catalogs.concat()));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
}
