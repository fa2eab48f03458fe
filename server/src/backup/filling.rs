//! A data directory out of a backup: the page file, filled version by version, and a log that begins
//! behind it.
//!
//! Every member of the new cluster is made from the same file with the same flags, and does the same
//! with it: their pages are equal, as if they had applied one log.
//! Invariant: both checkpoints of the page file are those of the log's beginning.

use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;

use engine::api::{AuthChange, Command, KeyValue, ProposalId, Response};
use engine::command;
use engine::engine::{Applied, ApplyError, Engine};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::version::Position;
use engine::wal::position::{GroupId, LogId, RunNumber};
use engine::wal::record::{EntryId, HardState};
use engine::wal::writer::{Start, Writer};
use net::etcd::backup::record::{self, Place};
use net::etcd::backup::users;
use net::etcd::backup::{Reader, Source};
use shard::config::Origin;
use shard::effect::SegmentOrigin;
use shard::{DEFAULT_GROUP, founding};

use super::contents::Contents;
use super::site::{Site, system};
use super::{SnapshotError, of_file};
use crate::bootstrap;
use crate::config::Settings;
use crate::data_directory::{DEFAULT_KEYSPACE, DataDirectory, draw_random};
use crate::driver::file_thread::Worker;
use crate::driver::page_file::{self, PageFileMap, PageOrder, PageWorker};
use crate::driver::wal_files::{SegmentOrder, WalDirectory};
use crate::error::{Fault, StartError};
use crate::machine::Cpus;
use crate::member::shard_config;

/// The term of all that a backup brings: every leader has a higher one.
const TERM: u64 = 1;

/// Makes a member at `site`, with the store at `revision` or above; says at which.
pub(super) fn make_member(
    settings: &Settings,
    site: &Site<'_>,
    path: &Path,
    backup: &Reader<super::file::BackupFile>,
    contents: &Contents,
    revision: i64,
) -> Result<i64, SnapshotError> {
    let cpus = Cpus::of_this_process().map_err(system("read the affinity mask"))?;
    let cores = cpus.cores(settings.cores);
    let born = || bootstrap::found_member(settings, cores);
    let mut directory = DataDirectory::open::<StartError>(&site.making, site.wal, born)?;
    directory.settle().map_err(StartError::Directory)?;
    let wal_path = directory.wal_directory(DEFAULT_KEYSPACE).map_err(StartError::Directory)?;
    let origin = directory.identity.origin(&settings.peer_urls);
    let config = shard_config(settings, &directory, origin, cores)?;
    let Origin::Founder { members } = &config.origin else {
        unreachable!("found_member founds");
    };

    let (map, worker, _) = page_file::open(&directory.page_file(DEFAULT_KEYSPACE), None)
        .map_err(system("make the page file"))?;
    let engine = Engine::create(map, DEFAULT_GROUP);
    let mut filling = Filling { engine, worker };
    filling.apply(&founding::genesis(&config))?;
    filling.apply(&Command::ClusterUpgrade(engine::api::ClusterVersion::NEWEST))?;
    filling.apply(&founding::members(members))?;
    for (id, ttl_s) in &contents.leases {
        filling.apply(&Command::LeaseGrant { id: *id, ttl_s: *ttl_s })?;
    }
    filling.load(path, backup)?;
    filling.engine.load_revision(revision);
    let is_raised = contents.revision < revision;
    let compact_revision = if is_raised { revision } else { contents.compact_revision };
    filling.compact(compact_revision)?;
    filling.fill_auth(path, contents)?;
    // The one before would need a log that there is not.
    filling.checkpoint()?;
    filling.checkpoint()?;
    let last = EntryId { index: filling.engine.applied_index(), term: TERM };
    let revision = filling.engine.revision();
    drop(filling);
    begin_log(&wal_path, last)?;
    Ok(revision)
}

/// A store that is being filled.
struct Filling {
    engine: Engine<PageFileMap>,
    worker: PageWorker,
}

impl Filling {
    fn apply(&mut self, command: &Command<'_>) -> Result<(), SnapshotError> {
        let mut entry = Vec::new();
        command::encode(command, ProposalId::default(), &mut entry);
        self.apply_entry(&entry).map(|_| ())
    }

    fn apply_entry(&mut self, entry: &[u8]) -> Result<Response, SnapshotError> {
        let index = self.engine.applied_index() + 1;
        let mut budget = WorkBudget::unlimited();
        let applied = self.engine.apply(index, TERM, entry, &mut budget, None);
        match applied.map_err(|error| not_filled(&error))? {
            Applied::Done(outcome) => self.make_room().map(|()| outcome.response),
            Applied::More => unreachable!("an unlimited budget is never spent"),
        }
    }

    /// Users and roles, and last whether they count: from then on everything needs a caller.
    fn fill_auth(&mut self, path: &Path, contents: &Contents) -> Result<(), SnapshotError> {
        let damaged = |what: &str| SnapshotError::File(path.to_path_buf(), what.to_owned());
        let mut entries = Vec::new();
        let mut show = |change: AuthChange<'_>| {
            let mut entry = Vec::new();
            command::encode(&Command::Auth(change), ProposalId::default(), &mut entry);
            entries.push(entry);
        };
        users::changes_of(&contents.roles, &contents.users, &mut show)
            .map_err(|_| damaged("a user or a role is damaged"))?;
        if contents.is_auth_enabled {
            show(AuthChange::Enable);
        }
        for entry in entries {
            let response = self.apply_entry(&entry)?;
            if let Response::Rejected { reject, .. } = response {
                let why = net::etcd::status::from_reject(reject).message;
                return Err(damaged(&format!("its users and roles contradict each other: {why}")));
            }
        }
        Ok(())
    }

    fn load(
        &mut self,
        path: &Path,
        backup: &Reader<impl Source<Error = std::io::Error>>,
    ) -> Result<(), SnapshotError> {
        let mut failure = None;
        let damaged = || SnapshotError::File(path.to_path_buf(), "a key is damaged".to_owned());
        let is_there = backup
            .for_each(record::KEYS, |key, value| {
                if value.is_empty() {
                    // What `etcdutl snapshot restore --bump-revision` leaves: a revision without a key.
                    return ControlFlow::Continue(());
                }
                let loaded = match version_of(key, value) {
                    Some((at, kv, is_deletion)) => self.load_version(at, &kv, is_deletion),
                    None => Err(damaged()),
                };
                match loaded {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(error) => {
                        failure = Some(error);
                        ControlFlow::Break(())
                    }
                }
            })
            .map_err(of_file(path))?;
        match failure {
            Some(error) => Err(error),
            None if is_there => Ok(()),
            None => Err(SnapshotError::File(path.to_path_buf(), "it has no keys".to_owned())),
        }
    }

    fn load_version(
        &mut self,
        at: Position,
        kv: &net::etcd::proto::mvccpb::KeyValue,
        is_deletion: bool,
    ) -> Result<(), SnapshotError> {
        let loaded = self.engine.load(at, KeyValue::from(kv), is_deletion);
        loaded.map_err(|corruption| not_filled(&ApplyError::Corruption(corruption)))?;
        self.make_room()
    }

    fn compact(&mut self, revision: i64) -> Result<(), SnapshotError> {
        if revision <= 0 {
            return Ok(());
        }
        self.apply(&Command::Compact { revision })?;
        while let Some(mark) = self.engine.compact_pending() {
            self.apply(&Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub })?;
        }
        Ok(())
    }

    /// Writes pages down before there are too many in memory.
    fn make_room(&mut self) -> Result<(), SnapshotError> {
        if self.engine.interval_is_full() { self.checkpoint() } else { Ok(()) }
    }

    fn checkpoint(&mut self) -> Result<(), SnapshotError> {
        let plan = self.engine.end_interval();
        let pages = plan.writes.into_iter().map(|write| (write.first.0, write.bytes)).collect();
        let (interval, slot, bytes) = (plan.interval, plan.meta_slot.0, plan.meta);
        self.worker.work(PageOrder::Write { pages })?;
        self.worker.work(PageOrder::Sync { interval })?;
        self.worker.work(PageOrder::Meta { interval, slot, bytes })?;
        self.engine.checkpoint_durable(interval);
        Ok(())
    }
}

fn not_filled(error: &ApplyError) -> SnapshotError {
    StartError::Shard(format!("the store cannot be filled: {error}")).into()
}

/// A version with its place, and whether it ends its key's life; `None` if it is damaged.
fn version_of(
    key: &[u8],
    value: &[u8],
) -> Option<(Position, net::etcd::proto::mvccpb::KeyValue, bool)> {
    let (Place { main, sub }, is_deletion) = Place::decode(key)?;
    let kv = record::decode_key_value(value).ok()?;
    let is_whole = !kv.key.is_empty()
        && (is_deletion || (0 < kv.version && (1..=main).contains(&kv.create_revision)));
    let at = Position { main, sub: u32::try_from(sub).ok()? };
    is_whole.then_some((at, kv, is_deletion))
}

/// Writes a log that says one thing: all up to `last` is in the page file.
fn begin_log(path: &Path, last: EntryId) -> Result<(), SnapshotError> {
    let directory = WalDirectory::open(path, None).map_err(system("open the WAL directory"))?;
    let log_id = LogId(draw_random().map_err(system("read /dev/urandom"))?);
    let mut writer = Writer::new(Start::fresh(log_id, RunNumber(1)));
    let wanted = writer.wants_segment().expect("a new log has no segment");
    let (segment, size_bytes) = (wanted.id, wanted.size_bytes);
    let order = SegmentOrder::Prepare { segment, size_bytes, origin: SegmentOrigin::Fresh };
    let ready = directory.worker(None).work(order)?.expect("a segment was asked for");
    writer.segment_ready(segment);
    let group = GroupId(DEFAULT_GROUP);
    writer.append_hard_state(group, HardState { term: last.term, vote: 0, commit: last.index });
    writer.append_checkpoint(group, last);
    let fault = |error| Fault::WalSegment { segment: segment.0, error };
    // The last frame covers the one before it.
    while !writer.is_empty() || writer.needs_cover() {
        let write = if writer.is_empty() { writer.seal_empty() } else { writer.seal() };
        let write = write.expect("a new segment has room");
        let written = ready.file.write_all_at(write.buffer.as_bytes(), write.offset_bytes);
        written.and_then(|()| ready.file.sync_all()).map_err(fault)?;
        writer.synced(write.end);
        writer.recycle(write.buffer);
    }
    Ok(())
}
