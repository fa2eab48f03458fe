//! Finds a *hosted* group, one shard of a keyspace that was created at run time, in a member's files.
//! The default keyspace's store maps the keyspace's name to the group's ID. The group's log is in one
//! of the WALs that the member's cores share among their groups.
//!
//! Invariant: nothing is locked or written, so the member may be running.

use std::path::Path;
use std::sync::Arc;

use api::keyspace::{HostedId, KeyspaceRecord};
use engine::engine::Engine;
use engine::mvcc::budget::WorkBudget;
use engine::page::heap::HeapPages;
use engine::page::map::PageMap;
use engine::wal::position::GroupId;
use engine::wal::recovered::RecoveredGroup;
use engine::wal::recovery::recover;

use super::InspectError;
use super::page_reader::{CopiedPages, PageReader};
use super::paths::KeyspacePaths;
use crate::data_directory::hosted::HostedFiles;
use crate::segment_files::SegmentFiles;

/// The group that `name` stands for: `NAME`, `NAME/SHARD`, or the ID in its page file's name. `None`
/// if the default keyspace has no record of that name.
pub(super) fn group_of(
    name: &str,
    default: &KeyspacePaths,
) -> Result<Option<HostedId>, InspectError> {
    // No keyspace's name begins with a digit, and every hosted group's ID does.
    if let Some(group) = u64::from_str_radix(name, 16).ok().and_then(HostedId::from_group) {
        return Ok(Some(group));
    }
    let (keyspace, shard) = name.split_once('/').map_or((name, None), |it| (it.0, Some(it.1)));
    let Some(record) = find_record(keyspace, default) else { return Ok(None) };
    let shards = record.options.shards;
    match shard.map(str::parse::<u16>) {
        None if shards == 1 => Ok(Some(record.group(0))),
        Some(Ok(shard)) if shard < shards => Ok(Some(record.group(shard))),
        _ => Err(InspectError::NoShard { keyspace: keyspace.to_owned(), last: shards - 1 }),
    }
}

/// The number of the WAL that has the most of a group's log. If no readable WAL has the group, this
/// is an unreadable one, so that the caller reports the corruption.
pub(super) fn host_of(group: HostedId, files: &HostedFiles) -> u16 {
    let hosts = match files.hosts_with_wals() {
        Ok(hosts) if hosts.is_empty() => return 0,
        Ok(hosts) => Vec::from_iter([0].into_iter().chain(hosts)),
        // A WAL is missing, and the others may still be there.
        Err(_) => (0..u16::MAX).filter(|host| is_known(files, *host)).collect(),
    };
    let rank = |host: &u16| match log_of(GroupId(group.group()), &files.wal_directory(*host)) {
        Some(Some(log)) => (2, log.state.last.term, log.state.last.index),
        None => (1, 0, 0),
        Some(None) => (0, 0, 0),
    };
    hosts.into_iter().max_by_key(rank).unwrap_or(0)
}

fn is_known(files: &HostedFiles, host: u16) -> bool {
    host == 0 || files.marker(host).exists()
}

/// A group's part of a WAL. The outer `None` means that the WAL cannot be read.
fn log_of(group: GroupId, wal: &Path) -> Option<Option<RecoveredGroup>> {
    Some(recover(&SegmentFiles::new(wal)).ok()?.groups.remove(&group))
}

/// Looks a keyspace up in the default keyspace's newest checkpoint, with the log applied to it.
pub(crate) fn find_record(name: &str, default: &KeyspacePaths) -> Option<Arc<KeyspaceRecord>> {
    // Read the checkpoint before the WAL, so that a running member's log reaches at least as far.
    let reader = PageReader::open(default.page_file()).ok()?;
    let newest = reader.as_ref().and_then(|reader| Some((reader, reader.newest()?)));
    let log = default.wal().and_then(|(_, wal)| log_of(default.group(), wal)?).unwrap_or_default();
    match newest {
        Some((reader, meta)) => {
            find_after(name, Engine::open(CopiedPages::new(reader, &meta), &meta).ok()?, &log)
        }
        None => find_after(name, Engine::create(HeapPages::new(), default.group().0), &log),
    }
}

/// Applies as much of the log as possible, and looks the keyspace up.
fn find_after<M: PageMap>(
    name: &str,
    mut engine: Engine<M>,
    log: &RecoveredGroup,
) -> Option<Arc<KeyspaceRecord>> {
    // No member has this ID, so the engine builds no responses.
    engine.respond_only_to(0, u64::MAX);
    let start = engine.applied_index();
    for entry in log.entries.iter().filter(|entry| start < entry.index) {
        let is_next = entry.index == engine.applied_index() + 1;
        let mut budget = WorkBudget::unlimited();
        if !is_next
            || entry.term < engine.applied_term()
            || engine.apply(entry.index, entry.term, &entry.data, &mut budget, None).is_err()
        {
            break;
        }
    }
    engine.keyspace(name).cloned()
}
