//! Reads and validates a backup's keys, with their values and revisions.
//!
//! Invariants:
//! - An invalid record in the backup causes an error that names its key, never a panic. The store's
//!   loader (`Engine::load`) asserts that its input is valid, so this module checks the same
//!   conditions first.

use api::KeyValue;
use engine::command::import::CHANGES_MAX;
use engine::limits::PUT_KEY_SIZE_BYTES_MAX;
use engine::mvcc::version::Position;
use engine::page::limits::VALUE_SIZE_BYTES_MAX;
use indicatif::ProgressBar;
use net::etcd::backup::record::{self, RevisionKey};

use super::SnapshotError;
use super::contents::REVISION_MAX;
use super::file::BackupFile;
use crate::base::safe_text::Quoted;

/// Visits every version of `backup`, oldest first, with whether it is a deletion.
pub fn for_each(
    backup: &BackupFile,
    bar: &ProgressBar,
    mut visit: impl FnMut(Position, KeyValue<'_>, bool) -> Result<(), SnapshotError>,
) -> Result<(), SnapshotError> {
    let mut previous = None;
    backup.for_each(record::KEYS, |place, value| {
        bar.inc(1);
        let corrupt = || backup.refuse(format_args!("the record {} is corrupt", Quoted(place)));
        let decoded = record::decode_key_value(value).map_err(|_| corrupt())?;
        let kv = KeyValue::from(&decoded);
        let Some((place, is_deletion)) = RevisionKey::decode(place) else {
            let key = Quoted(kv.key);
            return Err(backup.refuse(format_args!("key {key} has a corrupt revision")));
        };
        if value.is_empty() && place.main <= REVISION_MAX {
            // A revision without a change, which `etcdutl snapshot restore --bump-revision` writes.
            return Ok(());
        }
        let at = check(place, &kv, is_deletion, previous).map_err(|reason| {
            let (key, revision) = (Quoted(kv.key), place.main);
            backup.refuse(format_args!(
                "key {key} at revision {revision} cannot be restored: {reason}"
            ))
        })?;
        previous = Some(at);
        visit(at, kv, is_deletion)
    })?;
    Ok(())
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
