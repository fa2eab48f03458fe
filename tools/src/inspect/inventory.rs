//! Lists the Raft groups that a data directory should hold, and finds their files. The offline
//! commands take their keyspaces from this list.
//!
//! Invariants:
//! - A group that the identity or the catalog names is listed even if it has no file.
//! - A group that has files is listed even if its name is unknown, unless it has been dropped.
//! - Nothing is locked or written, so the member may be running.
//!
//! Source: docs/format/directory.md.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use api::keyspace::{HostedId, KeyspaceKind, KeyspaceOptions, is_valid_name};
use engine::wal::position::GroupId;
use engine::wal::recovered::{RecoverError, RecoveredGroup};
use member::files::data_directory::contents::names_in;
use member::files::data_directory::hosted::HostedFiles;
use member::files::data_directory::{DEFAULT_KEYSPACE, IDENTITY_NAME, read_identity};
use member::files::reading::ReadError;
use member::files::reading::catalog::Catalog;
use member::files::reading::paths::KeyspacePaths;

use super::InspectError;
use super::group::{Group, LogSummary};
use super::segments::{Segments, is_truncated};
use crate::common::keyspace_variable;

/// What a data directory holds.
#[derive(Debug)]
pub(crate) struct Inventory {
    /// The default keyspace, the fixed ones, the shards of the created ones, and unnamed groups.
    pub groups: Vec<Group>,
    /// The WALs that should exist.
    pub(super) wals: Vec<PathBuf>,
    /// Whether a WAL that is not a fixed keyspace's has lost its end, which prevents a start.
    pub(super) has_lost_wal: bool,
    /// The log index up to which the catalog could be read.
    pub(super) catalog_index: u64,
}

/// The groups' logs in the WALs that have been read.
#[derive(Default)]
struct Logs {
    wals: Vec<PathBuf>,
    /// The WALs that are missing or unreadable, or whose last segment is truncated.
    lost: Vec<PathBuf>,
    /// An interrupted change of `--cores` leaves a group in two WALs. This is the better one.
    groups: BTreeMap<GroupId, (PathBuf, LogSummary)>,
}

impl Inventory {
    /// Reads all WALs, one at a time, and the catalog.
    pub(crate) fn read(data: &Path, wal: Option<&Path>) -> Result<Inventory, InspectError> {
        let default = KeyspacePaths::open(data, wal, DEFAULT_KEYSPACE)?;
        let files = HostedFiles::new(data, wal.unwrap_or(data));
        let names = names_in(data).map_err(|error| ReadError::Unreadable(data.into(), error))?;
        let mut logs = Logs::default();
        let log = logs.read(&default.wal).remove(&default.group).unwrap_or_default();
        let catalog = Catalog::read(&default, &log);
        drop(log);
        for host in other_hosts(&names) {
            logs.read(&files.wal_directory(host));
        }
        let has_lost_wal = !logs.lost.is_empty();
        let hosted = hosted_groups(&catalog, &files, &logs)?;
        let mut groups = vec![logs.group(DEFAULT_KEYSPACE, KeyspaceKind::Default, default)];
        for name in fixed_names(data, &names) {
            let paths = KeyspacePaths::open(data, wal, &name)?;
            logs.read(&paths.wal);
            let group = logs.group(&name, KeyspaceKind::Fixed, paths);
            // A joining member may have taken the port of a created keyspace for a fixed one.
            if group.has_data() || hosted.iter().all(|it| it.keyspace != name) {
                groups.push(group);
            }
        }
        groups.extend(hosted);
        Ok(Inventory { groups, wals: logs.wals, has_lost_wal, catalog_index: catalog.index })
    }

    /// The groups that `name` stands for: `NAME`, `NAME/SHARD`, or the ID in a page file's name.
    pub(crate) fn select(&self, name: &str) -> Result<Vec<&Group>, InspectError> {
        let (keyspace, shard) = name.split_once('/').map_or((name, None), |it| (it.0, Some(it.1)));
        let is_meant = |group: &&Group| group.keyspace == keyspace || group.id() == keyspace;
        let mut groups: Vec<&Group> = self.groups.iter().filter(is_meant).collect();
        let last = *groups.last().ok_or_else(|| ReadError::NoKeyspace(name.to_owned()))?;
        groups.retain(|it| it.kind == last.kind && shard.is_none_or(|n| n.parse() == Ok(it.shard)));
        if groups.is_empty() { Err(last.no_shard()) } else { Ok(groups) }
    }

    /// Like [`Inventory::select`], for a command that otherwise takes the default keyspace.
    pub(crate) fn select_or_default(
        &self,
        name: Option<&str>,
    ) -> Result<Vec<&Group>, InspectError> {
        match name {
            Some(name) => self.select(name),
            None => self.select(keyspace_variable::fallback().map_err(InspectError::Unchosen)?),
        }
    }

    /// The names of the keyspaces besides the default one.
    pub(crate) fn other_keyspaces(&self) -> Vec<&str> {
        self.groups[1..].iter().filter(|it| it.shard == 0).map(|it| it.keyspace.as_str()).collect()
    }
}

impl Logs {
    /// Adds a WAL, and returns its contents.
    fn read(&mut self, wal: &Path) -> BTreeMap<GroupId, RecoveredGroup> {
        self.wals.push(wal.to_path_buf());
        let segments = Segments::new(wal);
        let (is_lost, groups) = match segments.recover() {
            Ok(found) => {
                let mut last = found.segments.iter().filter(|it| it.id == found.end.segment());
                (last.any(is_truncated), found.groups)
            }
            Err(error) => (error != RecoverError::NoFrames || !segments.is_new(), BTreeMap::new()),
        };
        self.lost.extend(is_lost.then(|| wal.to_path_buf()));
        for (id, group) in &groups {
            let log = LogSummary::of(group);
            if self.groups.get(id).is_none_or(|(_, known)| known.rank < log.rank) {
                self.groups.insert(*id, (wal.to_path_buf(), log));
            }
        }
        groups
    }

    /// Describes an unsharded group. The WAL in `paths` counts only if no other has the group.
    fn group(&self, keyspace: &str, kind: KeyspaceKind, paths: KeyspacePaths) -> Group {
        let (wal, log) = self.groups.get(&paths.group).cloned().unzip();
        let paths = KeyspacePaths { wal: wal.unwrap_or(paths.wal), ..paths };
        let (is_wal_lost, options) = (self.lost.contains(&paths.wal), KeyspaceOptions::default());
        Group { keyspace: keyspace.to_owned(), kind, options, shard: 0, paths, log, is_wal_lost }
    }
}

/// The catalog's groups, and those that are newer than its readable part, with their IDs as names.
fn hosted_groups(
    catalog: &Catalog,
    files: &HostedFiles,
    logs: &Logs,
) -> Result<Vec<Group>, InspectError> {
    let group = |name: &str, id: HostedId| {
        let wal = logs.lost.first().cloned().unwrap_or_else(|| files.wal_directory(0));
        let (group, page_file) = (GroupId(id.group()), files.page_file(id));
        logs.group(name, KeyspaceKind::Hosted, KeyspacePaths { group, page_file, wal })
    };
    let mut groups = Vec::new();
    for record in &catalog.records {
        for (id, shard) in record.groups().zip(0..) {
            groups.push(Group { options: record.options, shard, ..group(&record.name, id) });
        }
    }
    let mut unnamed = BTreeSet::from_iter(files.stored_groups()?);
    unnamed.extend(logs.groups.keys().filter_map(|id| HostedId::from_group(id.0)));
    unnamed.retain(|id| catalog.index < id.created_index());
    groups.extend(unnamed.into_iter().map(|id| group(&format!("{:016x}", id.group()), id)));
    Ok(groups)
}

/// The hosts other than 0 that have a marker among the data directory's `names`. Nothing is written
/// to a WAL before it has one.
fn other_hosts(names: &[String]) -> BTreeSet<u16> {
    let numbers = names.iter().filter_map(|it| it.strip_prefix("wal-")?.strip_suffix(".begun"));
    numbers.filter_map(|number| number.parse().ok()).collect()
}

/// The page files count too, because the identity may be corrupt.
fn fixed_names(data: &Path, names: &[String]) -> BTreeSet<String> {
    let identity = read_identity(&data.join(IDENTITY_NAME)).ok().flatten();
    let stored = names.iter().filter_map(|name| Some(name.strip_suffix(".pages")?.to_owned()));
    let listed = identity.into_iter().flat_map(|identity| identity.keyspaces);
    listed.chain(stored).filter(|name| is_valid_name(name)).collect()
}
