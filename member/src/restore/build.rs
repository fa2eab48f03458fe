//! Builds a member's data directory from a backup: a page file (the store's B+trees) with the
//! backup's contents, and an empty WAL that continues from that state.
//!
//! Invariants:
//! - Restoring is deterministic. All members restored from the same file with the same cluster
//!   flags have identical pages, as if they had applied the same log.
//! - A restored member never needs log entries from before its WAL begins.

use std::os::unix::fs::FileExt;
use std::path::Path;

use api::Command;
use api::revision::Raise;
use engine::wal::position::{GroupId, LogId, RunNumber};
use engine::wal::record::{EntryId, HardState};
use engine::wal::writer::{Start, Writer};
use shard::DEFAULT_GROUP;
use shard::config::{InitialMember, MemberOrigin};

use super::contents::Contents;
use super::destination::{Destination, system};
use super::file::BackupFile;
use super::new_store::{NewStore, TERM};
use super::{SnapshotError, versions};
use crate::base::error::{Fault, StartError};
use crate::base::machine::Cpus;
use crate::base::progress;
use crate::config::Settings;
use crate::driver::wal::files::WalDirectory;
use crate::files::data_directory::{DEFAULT_KEYSPACE, random_u64, write_identity};
use crate::files::identity::Identity;
use crate::start::bootstrap;
use crate::start::shard_config::shard_config;

/// What a restore that raises the revision adds to the term: more elections than a cluster has after a backup.
const TERM_BUMP: u64 = 1_000_000;
/// A higher term is from a corrupt file, and could overflow.
const TERM_MAX: u64 = 1 << 62;

/// The result of a restore.
#[derive(Debug)]
pub struct Restored {
    /// The new store's revision.
    pub revision: i64,
    /// The Raft term that clients may have seen. The member's first election raises it.
    pub term: u64,
    /// How and why the store differs from the backup.
    pub warnings: Vec<String>,
}

/// Builds a member in the destination's staging directory. `fill` loads its store.
pub fn build_member(
    settings: &Settings,
    destination: &Destination<'_>,
    fill: impl FnOnce(&mut NewStore) -> Result<Restored, SnapshotError>,
) -> Result<Restored, SnapshotError> {
    let (identity, members) = initial_identity(settings)?;
    build_as(settings, destination, identity, &members, fill)
}

/// Like [`build_member`], for a member that accepts only peers which began with the same store.
pub fn build_restored_member(
    settings: &Settings,
    destination: &Destination<'_>,
    fill: impl FnOnce(&mut NewStore) -> Result<Restored, SnapshotError>,
) -> Result<Restored, SnapshotError> {
    let ((identity, members), mut fingerprint) = (initial_identity(settings)?, 0);
    let restored = build_as(settings, destination, identity.clone(), &members, |store| {
        let restored = fill(store)?;
        fingerprint = store.fingerprint()?;
        Ok(restored)
    })?;
    let identity = Identity { epoch: shard::epoch::of_restore(fingerprint), ..identity };
    write_identity(&destination.staging, &identity).map_err(StartError::Directory)?;
    Ok(restored)
}

/// The identity of an initial member, and the voters of its cluster.
fn initial_identity(settings: &Settings) -> Result<(Identity, Vec<InitialMember>), SnapshotError> {
    let cpus = Cpus::of_this_process().map_err(system("read the affinity mask"))?;
    let identity = bootstrap::create_identity_offline(settings, cpus.cores(settings.cores))?;
    let MemberOrigin::Initial { members } = identity.origin(&settings.peer_urls) else {
        unreachable!("an offline identity is always an initial member");
    };
    Ok((identity, members))
}

/// Like [`build_member`], for a member with this `identity` in a cluster with these voters.
pub(crate) fn build_as(
    settings: &Settings,
    destination: &Destination<'_>,
    identity: Identity,
    members: &[InitialMember],
    fill: impl FnOnce(&mut NewStore) -> Result<Restored, SnapshotError>,
) -> Result<Restored, SnapshotError> {
    let (origin, cores) = (identity.origin(&settings.peer_urls), identity.cores);
    let (directory, wal_path) = destination.begin_member(identity)?;
    let config = shard_config(settings, &directory, origin, cores)?;
    let mut store = NewStore::create(&directory.page_file(DEFAULT_KEYSPACE))?;
    store.bootstrap(&shard::bootstrap::genesis(&config), members)?;
    let restored = fill(&mut store)?;
    let _spinner = progress::spinner("Syncing");
    // Overwrite both meta pages: falling back to an older checkpoint would need log entries that do
    // not exist.
    store.checkpoint()?;
    store.checkpoint()?;
    let last = EntryId { index: store.engine.applied_index(), term: TERM };
    drop(store);
    write_initial_wal(&wal_path, Some(last), restored.term)?;
    Ok(restored)
}

/// Builds a member that has reached `term`, and will receive its store from the leader.
pub(crate) fn build_empty(
    destination: &Destination<'_>,
    identity: Identity,
    term: u64,
) -> Result<(), SnapshotError> {
    let (_directory, wal_path) = destination.begin_member(identity)?;
    write_initial_wal(&wal_path, None, term)
}

/// Loads a backup into an empty store. With a `raise`, the store is marked for its first leader to raise the
/// revision, and keeps no history.
pub fn fill(
    store: &mut NewStore,
    backup: &BackupFile,
    contents: &Contents,
    raise: Option<Raise>,
) -> Result<Restored, SnapshotError> {
    let mut warnings = fill_keys(store, backup, contents, raise.is_some())?;
    contents.accounts.restore(backup, store, &mut warnings)?;
    let mut term = contents.term;
    if let Some(raise) = raise {
        store.apply(&Command::RequireRaise(raise))?;
        term = term.saturating_add(TERM_BUMP);
    }
    Ok(Restored { revision: store.engine.revision(), term, warnings })
}

/// Like [`fill`], without the users and roles. Returns the warnings.
pub(crate) fn fill_keys(
    store: &mut NewStore,
    backup: &BackupFile,
    contents: &Contents,
    is_raised: bool,
) -> Result<Vec<String>, SnapshotError> {
    let mut warnings = Vec::from_iter(contents.bumped_to.filter(|_| !is_raised).map(|bumped_to| {
        format!(
            "HashKV will differ from etcd's, although no key does: etcd also hashes a marker that \
             --bump-revision left at revision {bumped_to}. To check the data, compare the output of \
             `etcdctl get '' --prefix` instead"
        )
    }));
    for (id, ttl_s) in &contents.leases {
        store.apply(&Command::LeaseGrant { id: *id, ttl_s: *ttl_s })?;
    }
    let bar = progress::percent("Restoring", contents.versions_count);
    versions::for_each(backup, &bar, |at, kv, is_deletion| {
        store.engine.load(at, kv, is_deletion)?;
        store.checkpoint_if_full()
    })?;
    drop(bar);
    let _spinner = progress::spinner("Compacting");
    let (revision, compact_revision) = contents.revisions(is_raised, &mut warnings);
    store.engine.load_revision(revision);
    store.compact(compact_revision)?;
    Ok(warnings)
}

/// Writes a WAL that only records the term, and that everything up to `last` is in the page file.
fn write_initial_wal(path: &Path, last: Option<EntryId>, term: u64) -> Result<(), SnapshotError> {
    let directory = WalDirectory::open(path, None).map_err(system("open the WAL directory"))?;
    let log_id = LogId(random_u64().map_err(system("call getrandom"))?);
    let mut writer = Writer::new(Start::fresh(log_id, RunNumber(1)));
    let wanted = writer.wants_segment().expect("a new log has no segment");
    let (segment, ready) = (wanted.id, directory.worker(None).create(wanted)?);
    writer.segment_ready(segment);
    let group = GroupId(DEFAULT_GROUP);
    let (term, commit) = (term.clamp(TERM, TERM_MAX), last.map_or(0, |last| last.index));
    writer.append_hard_state(group, HardState { term, vote: 0, commit });
    if let Some(last) = last {
        writer.append_checkpoint(group, last);
    }
    let fault = |error| Fault::WalSegment { segment: segment.0, error };
    // End with an empty frame, which proves to recovery that the previous frame was synced.
    while !writer.is_empty() || writer.needs_sync_marker() {
        let write =
            if writer.is_empty() { writer.finish_empty_frame() } else { writer.finish_frame() };
        let write = write.expect("a new segment has free space");
        let written = ready.open.file.write_all_at(write.buffer.as_bytes(), write.offset_bytes);
        written.and_then(|()| ready.open.file.sync_all()).map_err(fault)?;
        writer.synced(write.end);
        writer.recycle(write.buffer);
    }
    Ok(())
}
