//! One Raft group in a data directory: its name, its files, and which of them it lacks.

use api::keyspace::{KeyspaceKind, KeyspaceOptions};
use engine::page::meta::Meta;
use engine::wal::group::GroupState;
use engine::wal::position::RunNumber;
use engine::wal::recovered::RecoveredGroup;
use member::files::reading::page_reader::PageReader;
use member::files::reading::paths::KeyspacePaths;

use super::InspectError;

/// A keyspace, or one shard of it.
#[derive(Debug)]
pub(crate) struct Group {
    /// The keyspace's name, or the group's ID if the catalog cannot be read far enough.
    pub keyspace: String,
    pub kind: KeyspaceKind,
    pub options: KeyspaceOptions,
    pub shard: u16,
    pub paths: KeyspacePaths,
    /// `None` if no readable WAL has the group.
    pub(super) log: Option<LogSummary>,
    /// The WAL that has the log, or may have had it, is missing, unreadable or truncated.
    pub(super) is_wal_lost: bool,
}

/// A group's log without its entries.
#[derive(Clone, Debug)]
pub(super) struct LogSummary {
    pub state: GroupState,
    /// The highest index of a lost entry, or 0.
    pub last_missing: u64,
    /// Orders the copies of one log in a member's WALs.
    pub rank: (bool, RunNumber, bool),
}

/// What a group lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Absence {
    #[error("this member holds none of its data")]
    Everything,
    #[error("its log is lost; if the member runs with --wal-dir, pass the same flag")]
    Log,
    #[error("the checkpoint that its log continues from is lost")]
    Checkpoint,
}

impl LogSummary {
    pub(super) fn of(group: &RecoveredGroup) -> LogSummary {
        let state = group.state.clone();
        let last_missing = group.missing.iter().map(|(_, last)| *last).max().unwrap_or(0);
        // A torn copy has term 0.
        let rank = (0 < state.hard_state.term, group.run, last_missing == 0 && !state.is_corrupt);
        LogSummary { state, last_missing, rank }
    }
}

impl Group {
    /// The name that `--keyspace` takes for this group alone.
    pub(crate) fn name(&self) -> String {
        match self.options.shards {
            1 => self.keyspace.clone(),
            _ => format!("{}/{}", self.keyspace, self.shard),
        }
    }

    /// The group's ID, as the name of a page file in `groups/` has it.
    pub(super) fn id(&self) -> String {
        format!("{:016x}", self.paths.group.0)
    }

    /// Reads the newest valid checkpoint.
    pub(super) fn checkpoint(&self) -> Option<(PageReader, Meta)> {
        let install = self.log.as_ref().and_then(|log| log.state.install);
        PageReader::open_newest(&self.paths.page_file, install)
    }

    pub(super) fn has_data(&self) -> bool {
        self.log.as_ref().is_some_and(|log| 0 < log.state.last.index) || self.checkpoint().is_some()
    }

    pub(crate) fn absence(&self) -> Option<Absence> {
        let applied_index = self.checkpoint().map_or(0, |(_, meta)| meta.applied_index);
        match &self.log {
            None if self.is_wal_lost || 0 < applied_index => Some(Absence::Log),
            Some(log) if applied_index < log.state.checkpoint.index => Some(Absence::Checkpoint),
            // Every member begins with an empty default keyspace.
            _ if self.kind == KeyspaceKind::Default || self.has_data() => None,
            _ => Some(Absence::Everything),
        }
    }

    /// The error for a name that does not select one shard of this group's keyspace.
    pub(super) fn no_shard(&self) -> InspectError {
        InspectError::NoShard { keyspace: self.keyspace.clone(), last: self.options.shards - 1 }
    }
}
