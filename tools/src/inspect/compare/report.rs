//! `corestone inspect report`: how far a stopped member is in each group, and whether its data is
//! intact. A report is all that a comparison needs, so the directories can stay on their hosts.
//!
//! Invariant: a report holds no keys, values, users or password hashes.

use std::path::Path;

use api::keyspace::{KeyspaceKind, KeyspaceOptions, Retention, is_valid_name};
use engine::engine::Engine;
use member::base::input::read_text;
use member::files::data_directory::{IDENTITY_NAME, read_identity};
use member::files::reading::ReadError;
use member::files::reading::page_reader::{CopiedPages, PageReader, Slot};
use serde::{Deserialize, Serialize};

use crate::inspect::InspectError;
use crate::inspect::group::{Absence, Group};
use crate::inspect::page_walk::walk;
use crate::inspect::{Inventory, lock_stopped};

const FORMAT: u64 = 1;

/// One member.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Report {
    pub format: u64,
    pub name: String,
    pub member_id: String,
    pub cluster_id: String,
    pub epoch: u64,
    pub data_dir: String,
    pub wal_dir: Option<String>,
    /// The member cannot start, because a WAL of the default or of created keyspaces is lost.
    pub has_lost_wal: bool,
    /// The log index up to which the catalog could be read.
    pub catalog_index: u64,
    /// The default keyspace comes first.
    pub groups: Vec<Replica>,
}

/// One member's copy of one group.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Replica {
    pub id: String,
    pub name: String,
    pub keyspace: String,
    pub kind: Kind,
    pub state: State,
    /// What is damaged.
    pub problem: Option<String>,
    /// The term of the last entry.
    pub term: u64,
    pub index: u64,
    /// The log may have had later entries.
    pub is_end_lost: bool,
    /// The flags that give a restored keyspace the settings of this one.
    pub flags: Vec<String>,
    /// The paths of a fixed keyspace's files that exist.
    pub files: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Default,
    Fixed,
    Created,
    /// A created keyspace's group that the readable part of the catalog does not have.
    Unnamed,
}

/// From the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    Missing,
    Damaged,
    Intact,
}

impl Report {
    /// Reads the WALs, and verifies every page in use.
    pub(super) fn of_directory(data: &Path, wal: Option<&Path>) -> Result<Report, InspectError> {
        let _lock = lock_stopped(data, wal)?;
        let identity = read_identity(&data.join(IDENTITY_NAME))?;
        let identity = identity.ok_or_else(|| ReadError::NoMember(data.into()))?;
        // A start would not find a frame that is only in the page cache. A disk that cannot sync can
        // still be compared.
        let _ = member::files::data_directory::settle::wals(wal.unwrap_or(data));
        let inventory = Inventory::read(data, wal)?;
        Ok(Report {
            format: FORMAT,
            name: identity.name,
            member_id: format!("{:x}", identity.member_id),
            cluster_id: format!("{:x}", identity.cluster_id),
            epoch: identity.epoch,
            data_dir: absolute(data),
            wal_dir: wal.map(absolute),
            has_lost_wal: inventory.has_lost_wal,
            catalog_index: inventory.catalog_index,
            groups: inventory.groups.iter().map(Replica::of).collect(),
        })
    }

    /// Reads a report file, or makes the report of a data directory.
    pub(super) fn open(path: &Path) -> Result<Report, InspectError> {
        if path.is_dir() {
            return Report::of_directory(path, None);
        }
        let text = read_text(path).map_err(|error| ReadError::Unreadable(path.into(), error))?;
        let refused = |reason: String| InspectError::NoReport(path.into(), reason);
        let report = serde_json::from_str(&text).map_err(|error| refused(error.to_string()))?;
        let is_valid = |report: &Report| {
            report.format == FORMAT
                && report.groups.first().is_some_and(|it| it.kind == Kind::Default)
        };
        Some(report).filter(is_valid).ok_or_else(|| refused("it has another format".to_owned()))
    }

    /// This member's copy of the same group as `other`.
    pub(super) fn copy_of(&self, other: &Replica) -> Option<&Replica> {
        self.groups.iter().find(|replica| replica.id == other.id)
    }
}

impl Replica {
    fn of(group: &Group) -> Replica {
        let log = group.log.as_ref();
        let mut end = log.map_or((0, 0), |log| (log.state.last.term, log.state.last.index));
        let (mut applied_index, mut has_corrupt_pages) = (0, has_no_usable_slot(group));
        if let Some((reader, meta)) = group.checkpoint() {
            let engine = Engine::open(Box::new(CopiedPages::new(&reader, &meta)), &meta);
            applied_index = meta.applied_index;
            has_corrupt_pages = engine.is_err() || 0 < walk(&reader, &meta).faults_count;
            end = end.max((engine.map_or(0, |engine| engine.applied_term()), applied_index));
        }
        let absence = group.absence().filter(|absence| *absence != Absence::Everything);
        let is_end_lost = group.is_wal_lost
            || absence == Some(Absence::Log)
            || log.is_some_and(|log| log.state.is_corrupt || log.state.last.index < applied_index);
        let problem = match absence {
            Some(absence) => Some(absence.to_string()),
            None if is_end_lost => Some("the end of its log may be lost".to_owned()),
            None if log.is_some_and(|log| applied_index < log.last_missing) => {
                Some("entries of its log are lost".to_owned())
            }
            None => has_corrupt_pages.then(|| "it has corrupt pages".to_owned()),
        };
        let kind = match group.kind {
            KeyspaceKind::Default => Kind::Default,
            KeyspaceKind::Fixed => Kind::Fixed,
            KeyspaceKind::Hosted if is_valid_name(&group.keyspace) => Kind::Created,
            KeyspaceKind::Hosted => Kind::Unnamed,
        };
        let staging = group.paths.page_file.with_extension("pages.side");
        let files = [&group.paths.wal, &group.paths.page_file, &staging].into_iter();
        // Without the checkpoint that it continues from, a log cannot be salvaged.
        let is_missing = end.1 == 0 || (applied_index == 0 && absence.is_some());
        Replica {
            id: group.id(),
            name: group.name(),
            keyspace: group.keyspace.clone(),
            kind,
            state: match problem {
                _ if is_missing => State::Missing,
                Some(_) => State::Damaged,
                None => State::Intact,
            },
            problem,
            term: end.0,
            index: end.1,
            is_end_lost,
            flags: flags_of(group.options),
            files: files
                .filter(|it| kind == Kind::Fixed && it.exists())
                .map(|it| absolute(it))
                .collect(),
        }
    }

    /// Orders the copies of a group. Of two logs, the one with the later last entry has every
    /// committed entry of the other (Raft thesis §3.6.1).
    pub(super) fn rank(&self) -> (State, u64, u64) {
        (self.state, self.term, self.index)
    }
}

/// A member refuses such a page file even if its log is complete.
fn has_no_usable_slot(group: &Group) -> bool {
    let is_bad = |slot: &Slot| matches!(slot, Slot::Corrupt | Slot::Unreadable);
    match PageReader::open(&group.paths.page_file) {
        Ok(reader) => reader.is_some_and(|reader| reader.slots().iter().all(is_bad)),
        Err(_) => true,
    }
}

fn flags_of(options: KeyspaceOptions) -> Vec<String> {
    let KeyspaceOptions { shards, quota_bytes, retention, .. } = options;
    let mut flags = Vec::from_iter((1 < shards).then(|| format!("--shards={shards}")));
    flags.extend((quota_bytes != 0).then(|| format!("--quota-backend-bytes={quota_bytes}")));
    let (mode, amount) = match retention {
        Retention::Inherited => return flags,
        Retention::Unlimited => ("periodic", "0".to_owned()),
        Retention::Seconds(seconds) => ("periodic", format!("{seconds}s")),
        Retention::Revisions(revisions) => ("revision", revisions.to_string()),
    };
    flags.push(format!("--auto-compaction-mode={mode}"));
    flags.push(format!("--auto-compaction-retention={amount}"));
    flags
}

/// The path from the root, without a trailing slash.
fn absolute(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    path.components().as_path().display().to_string()
}
