//! Reads and validates a backup's keys, with their values and revisions.
//!
//! Invariants:
//! - An invalid record in the backup causes an error that names its key, never a panic. The store's
//!   loader (`Engine::load`) asserts that its input is valid, so this module checks the same
//!   conditions first.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use api::KeyValue;
use engine::command::import::CHANGES_MAX;
use engine::limits::PUT_KEY_SIZE_BYTES_MAX;
use engine::mvcc::version::Position;
use engine::page::limits::VALUE_SIZE_BYTES_MAX;
use indicatif::ProgressBar;
use net::etcd::backup::Cursor;
use net::etcd::backup::record::{self, RevisionKey};

use super::SnapshotError;
use super::contents::REVISION_MAX;
use super::file::{BackupFile, FileSource};
use crate::base::safe_text::Quoted;

/// The progress bar reads the clock at each update.
const VERSIONS_PER_UPDATE: u64 = 32;

/// Visits every version of `backup`, oldest first, with whether it is a deletion.
pub fn for_each(
    backup: &BackupFile,
    bar: &ProgressBar,
    mut visit: impl FnMut(Position, KeyValue<'_>, bool) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    merge(&[backup], bar, |_, at, kv, is_deletion| visit(at, kv, is_deletion))
}

/// Visits the versions of several backups by revision, then by backup, and then by their position in
/// it. Each comes with the index of its backup. One value at a time is in memory.
pub fn merge(
    backups: &[&BackupFile],
    bar: &ProgressBar,
    mut visit: impl FnMut(usize, Position, KeyValue<'_>, bool) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    let mut all = backups.iter().map(|it| Versions::of(it)).collect::<Result<Vec<_>, _>>()?;
    let (mut next, mut buffer) = (BinaryHeap::new(), Vec::new());
    for (index, versions) in all.iter_mut().enumerate() {
        next.extend(versions.advance()?.map(|revision| Reverse((revision, index))));
    }
    let mut count = 0_u64;
    while let Some(mut first) = next.peek_mut() {
        let Reverse((_, index)) = *first;
        if let Some((at, kv, is_deletion)) = all[index].read(&mut buffer)? {
            visit(index, at, kv, is_deletion)?;
        }
        match all[index].advance()? {
            Some(revision) => *first = Reverse((revision, index)),
            None => _ = PeekMut::pop(first),
        }
        count += 1;
        if count.is_multiple_of(VERSIONS_PER_UPDATE) {
            bar.inc(VERSIONS_PER_UPDATE);
        }
    }
    bar.inc(count % VERSIONS_PER_UPDATE);
    Ok(())
}

/// A position among the versions of one backup.
struct Versions<'a> {
    backup: &'a BackupFile,
    cursor: Cursor<'a, FileSource>,
    previous: Option<Position>,
}

impl Versions<'_> {
    fn of(backup: &BackupFile) -> Result<Versions<'_>, SnapshotError> {
        let cursor = backup.reader().cursor(record::KEYS).map_err(|error| backup.refuse(error))?;
        let cursor = cursor.ok_or_else(|| backup.refuse("it has no bucket of keys"))?;
        Ok(Versions { backup, cursor, previous: None })
    }

    /// Moves to the next record, and returns its revision. [`Versions::read`] refuses a corrupt one.
    fn advance(&mut self) -> Result<Option<i64>, SnapshotError> {
        let exists = self.cursor.advance().map_err(|error| self.backup.refuse(error))?;
        Ok(exists.then(|| RevisionKey::decode(self.cursor.key()).unwrap_or_default().0.main))
    }

    /// `None` for a revision without a change, which `etcdutl snapshot restore --bump-revision` writes.
    fn read<'b>(
        &'b mut self,
        buffer: &'b mut Vec<u8>,
    ) -> Result<Option<(Position, KeyValue<'b>, bool)>, SnapshotError> {
        let (backup, place) = (self.backup, self.cursor.key());
        let value = self.cursor.value(buffer).map_err(|error| backup.refuse(error))?;
        let corrupt = || backup.refuse(format_args!("the record {} is corrupt", Quoted(place)));
        let kv = record::decode_key_value(value).map_err(|_| corrupt())?;
        let Some((place, is_deletion)) = RevisionKey::decode(place) else {
            let key = Quoted(kv.key);
            return Err(backup.refuse(format_args!("key {key} has a corrupt revision")));
        };
        if value.is_empty() && place.main <= REVISION_MAX {
            return Ok(None);
        }
        let at = check(place, &kv, is_deletion, self.previous).map_err(|reason| {
            let (key, revision) = (Quoted(kv.key), place.main);
            backup.refuse(format_args!(
                "key {key} at revision {revision} cannot be restored: {reason}"
            ))
        })?;
        self.previous = Some(at);
        Ok(Some((at, kv, is_deletion)))
    }
}

/// Validates a version. Returns the position to load it at, or why it is invalid.
fn check(
    place: RevisionKey,
    kv: &KeyValue<'_>,
    is_deletion: bool,
    previous: Option<Position>,
) -> Result<Position, String> {
    let sub = u32::try_from(place.sub).ok().filter(|sub| *sub < CHANGES_MAX);
    let at = match sub {
        Some(sub) if (1..=REVISION_MAX).contains(&place.main) => Position { main: place.main, sub },
        _ => return Err("the revision is out of range".to_owned()),
    };
    if Some(at) <= previous {
        return Err("another change has the same revision".to_owned());
    }
    if kv.key.is_empty() {
        return Err("the key is empty".to_owned());
    }
    let sizes =
        [("key", kv.key, PUT_KEY_SIZE_BYTES_MAX), ("value", kv.value, VALUE_SIZE_BYTES_MAX)];
    if let Some((what, bytes, limit)) = sizes.iter().find(|(_, bytes, max)| *max < bytes.len()) {
        return Err(format!(
            "the {what} has {} bytes and the limit is {limit}; delete the key in etcd, compact, \
             and save a new backup",
            bytes.len()
        ));
    }
    let is_consistent = (1..=REVISION_MAX).contains(&kv.version)
        && (1..=at.main).contains(&kv.create_revision)
        && kv.mod_revision == at.main;
    if !is_deletion && !is_consistent {
        return Err(format!(
            "version {}, create revision {} and mod revision {} are inconsistent with it",
            kv.version, kv.create_revision, kv.mod_revision
        ));
    }
    Ok(at)
}
