//! Reads the *catalog*, the list of the keyspaces that were created at run time, from the default
//! keyspace's newest checkpoint and the log after it.
//!
//! Invariant: nothing is locked or written, so the member may be running.

use std::sync::Arc;

use api::Command;
use api::keyspace::KeyspaceRecord;
use engine::command::{Operation, decode, operation};
use engine::engine::Engine;
use engine::mvcc::budget::WorkBudget;
use engine::page::heap::HeapPages;
use engine::page::map::PageMap;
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
    let wal = default.existing_wal().and_then(|(_, wal)| recover(&SegmentFiles::new(wal)).ok());
    let log = wal.and_then(|mut wal| wal.groups.remove(&default.group)).unwrap_or_default();
    Catalog::read(default, &log).records.into_iter().find(|record| record.name == name)
}

impl Catalog {
    /// Starts from the checkpoint. If that is corrupt, the log alone may reach further.
    pub fn read(default: &KeyspacePaths, log: &RecoveredGroup) -> Catalog {
        let checkpoint = PageReader::open_newest(&default.page_file, log.state.install);
        let stored = checkpoint.and_then(|(reader, meta)| {
            Some(Catalog::after(Engine::open(CopiedPages::new(&reader, &meta), &meta).ok()?, log))
        });
        let stored = stored.unwrap_or_default();
        if log.state.last.index <= stored.index {
            return stored;
        }
        let replayed = Catalog::after(Engine::create(HeapPages::new(), default.group.0), log);
        std::cmp::max_by_key(replayed, stored, |catalog| catalog.index)
    }

    /// Applies as much of the log as possible.
    fn after<M: PageMap>(mut engine: Engine<M>, log: &RecoveredGroup) -> Catalog {
        // No member has this ID, so the engine builds no responses.
        engine.respond_only_to(0, u64::MAX);
        let mut index = engine.applied_index();
        let entries = log.entries.range(log.entries.partition_point(|it| it.index <= index)..);
        let stays_empty = engine.keyspaces().next().is_none()
            && !entries.clone().any(|it| decode(&it.data).is_ok_and(|it| is_creation(&it.1)));
        for entry in entries {
            let is_applied = entry.index == index + 1
                && engine.applied_term() <= entry.term
                && (stays_empty || apply_without_keys(&mut engine, entry));
            if !is_applied {
                break;
            }
            index = entry.index;
        }
        Catalog { records: engine.keyspaces().cloned().collect(), index }
    }
}

/// The keys do not affect the catalog, and a long interval's changes to them would take much memory.
fn apply_without_keys<M: PageMap>(engine: &mut Engine<M>, entry: &RecoveredEntry) -> bool {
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
