//! Reads the *catalog*, the list of the keyspaces that were created at run time, from the default
//! keyspace's newest checkpoint and the log after it. The list of members is read in the same way.
//!
//! Invariant: nothing is locked or written, so the member may be running.

use std::sync::Arc;

use api::keyspace::KeyspaceRecord;
use api::{Command, Member};
use engine::command::{Operation, decode, operation};
use engine::engine::Engine;
use engine::mvcc::budget::WorkBudget;
use engine::page::heap::HeapPages;
use engine::wal::recovered::{RecoveredEntry, RecoveredGroup};
use engine::wal::recovery::recover;

use super::page_reader::{CopiedPages, PageReader};
use super::paths::KeyspacePaths;
use crate::files::segment_files::SegmentFiles;

/// The catalog as far as it can be read.
#[derive(Debug, Default)]
pub struct Catalog {
    /// One record per keyspace.
    pub records: Vec<Arc<KeyspaceRecord>>,
    /// The log index that the records are of. Later entries may have created further keyspaces.
    pub index: u64,
}

/// Looks a keyspace up in the catalog.
pub(crate) fn find_record(name: &str, default: &KeyspacePaths) -> Option<Arc<KeyspaceRecord>> {
    let log = read_log(default).unwrap_or_default();
    Catalog::read(default, &log).records.into_iter().find(|record| record.name == name)
}

/// The cluster's members at the end of the log, if all of that can be read.
pub fn members(default: &KeyspacePaths) -> Option<Vec<Member>> {
    let log = read_log(default)?;
    match PageReader::open_newest(&default.page_file, log.state.install) {
        Some((reader, meta)) => members_after(
            Engine::open(Box::new(CopiedPages::new(&reader, &meta)), &meta).ok()?,
            &log,
        ),
        None => members_after(Engine::create(Box::new(HeapPages::new()), default.group.0), &log),
    }
}

fn members_after(mut engine: Engine, log: &RecoveredGroup) -> Option<Vec<Member>> {
    let index = replay(&mut engine, log, apply_without_keys);
    engine.members().ok().filter(|_| log.state.last.index <= index)
}

fn read_log(default: &KeyspacePaths) -> Option<RecoveredGroup> {
    recover(&SegmentFiles::new(default.existing_wal()?.1)).ok()?.groups.remove(&default.group)
}

impl Catalog {
    /// Starts from the checkpoint. If that is corrupt, the log alone may reach further.
    pub fn read(default: &KeyspacePaths, log: &RecoveredGroup) -> Catalog {
        let checkpoint = PageReader::open_newest(&default.page_file, log.state.install);
        let stored = checkpoint.and_then(|(reader, meta)| {
            Some(Catalog::after(
                Engine::open(Box::new(CopiedPages::new(&reader, &meta)), &meta).ok()?,
                log,
            ))
        });
        let stored = stored.unwrap_or_default();
        if log.state.last.index <= stored.index {
            return stored;
        }
        let replayed =
            Catalog::after(Engine::create(Box::new(HeapPages::new()), default.group.0), log);
        std::cmp::max_by_key(replayed, stored, |catalog| catalog.index)
    }

    /// Applies as much of the log as possible.
    fn after(mut engine: Engine, log: &RecoveredGroup) -> Catalog {
        let mut entries = log.entries.iter().filter(|it| engine.applied_index() < it.index);
        let stays_empty = engine.keyspaces().next().is_none()
            && !entries.any(|it| decode(&it.data).is_ok_and(|it| is_creation(&it.1)));
        let index =
            replay(&mut engine, log, |engine, it| stays_empty || apply_without_keys(engine, it));
        Catalog { records: engine.keyspaces().cloned().collect(), index }
    }
}

/// Passes the entries that follow the engine's last to `apply`, and returns the index that it reached.
fn replay(
    engine: &mut Engine,
    log: &RecoveredGroup,
    apply: impl Fn(&mut Engine, &RecoveredEntry) -> bool,
) -> u64 {
    // No member has this ID, so the engine builds no responses.
    engine.respond_only_to(0, u64::MAX);
    let mut index = engine.applied_index();
    for entry in log.entries.range(log.entries.partition_point(|it| it.index <= index)..) {
        if entry.index != index + 1 || entry.term < engine.applied_term() || !apply(engine, entry) {
            break;
        }
        index = entry.index;
    }
    index
}

/// The keys do not affect the catalog, and a long interval's changes to them would take much memory.
fn apply_without_keys(engine: &mut Engine, entry: &RecoveredEntry) -> bool {
    use Operation::{CompactStep, Compaction, DeleteRange, Put, Txn};
    if let Some(Put | DeleteRange | Txn | Compaction | CompactStep) = operation(&entry.data) {
        engine.skip(entry.index, entry.term);
        return true;
    }
    engine.apply(entry.index, entry.term, &entry.data, &mut WorkBudget::unlimited(), None).is_ok()
}

fn is_creation(command: &Command<'_>) -> bool {
    match command {
        Command::AsUser { command, .. } => is_creation(command),
        Command::KeyspaceConfigure(configuration) => configuration.creates(),
        command => matches!(command, Command::KeyspaceCreate { .. }),
    }
}
