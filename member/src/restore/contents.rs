//! Reads a backup's metadata: its revisions, leases and accounts, and the summary for `snapshot
//! status`.

use std::collections::HashSet;
use std::ops::ControlFlow;

pub use engine::command::import::REVISION_MAX;
use engine::limits::LEASE_TTL_S_MAX;
use net::etcd::backup::record::{self, RevisionKey};

use super::SnapshotError;
use super::accounts::Accounts;
use super::file::BackupFile;
use crate::base::progress;
use crate::base::safe_text::Quoted;

/// The values that `etcdutl snapshot status` prints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// CRC-32C of all bucket names, keys and values.
    pub hash: u32,
    /// The revision of the newest version.
    pub revision: i64,
    /// The number of keys that are not deleted.
    pub keys: usize,
    /// etcd's storage version.
    pub version: String,
}

/// Everything in a backup except the versions of its keys.
#[derive(Clone, Debug, PartialEq)]
pub struct Contents {
    /// The store's revision.
    pub revision: i64,
    /// The Raft term of the last applied entry; 0 if the file has none, as with etcd 3.4.
    pub term: u64,
    /// The revision of the last compaction, finished or scheduled.
    pub compact_revision: i64,
    /// Whether the file may lack the deletions at the compact revision. If so, no watch may start
    /// there.
    pub may_lack_deletions: bool,
    /// Whether a full store had dropped the events of the file's revision. A later backup has its own again.
    pub has_dropped_events: bool,
    /// The revision of the newest marker that `etcdutl snapshot restore --bump-revision` wrote. A
    /// marker is a version without a key, which etcd's HashKV covers and no store here holds.
    pub bumped_to: Option<i64>,
    /// The number of versions of keys.
    pub versions_count: u64,
    /// The ID and TTL of each lease.
    pub leases: Vec<(i64, i64)>,
    /// The users and roles.
    pub accounts: Accounts,
}

/// Reads a whole backup to summarise it.
pub fn summary(backup: &BackupFile) -> Result<Summary, SnapshotError> {
    let _spinner = progress::spinner("Reading the backup");
    let mut summary = Summary::default();
    let mut live = HashSet::new();
    let failed = |error| backup.refuse(error);
    for bucket in backup.reader().buckets().map_err(failed)? {
        summary.hash = crc32c::crc32c_append(summary.hash, bucket.as_bytes());
        let visit = |key: &[u8], value: &[u8]| {
            summary.hash = crc32c::crc32c_append(summary.hash, key);
            summary.hash = crc32c::crc32c_append(summary.hash, value);
            if bucket == record::KEYS {
                let (place, is_deletion) = RevisionKey::decode(key).unwrap_or_default();
                summary.revision = place.main;
                match record::decode_key_value(value) {
                    Ok(kv) if is_deletion => live.remove(kv.key),
                    Ok(kv) => live.insert(kv.key.to_vec()),
                    Err(_) => false,
                };
            } else if bucket == record::META && key == record::STORAGE_VERSION {
                summary.version = String::from_utf8_lossy(value).into_owned();
            }
            ControlFlow::Continue(())
        };
        backup.reader().for_each(&bucket, visit).map_err(failed)?;
    }
    summary.keys = live.len();
    Ok(summary)
}

impl Contents {
    /// Reads and validates the metadata. Of the keys' versions, only the revisions are read.
    pub fn read(backup: &BackupFile) -> Result<Contents, SnapshotError> {
        let _spinner = progress::spinner("Reading the backup");
        let (mut compact_revision, mut keeps_deletions, mut term) = (0, false, 0);
        let mut dropped_revision = None;
        backup.for_each(record::META, |key, value| {
            keeps_deletions |= key == record::KEEPS_DELETIONS;
            if key == record::LACKS_DELETIONS {
                dropped_revision = value.first_chunk().map(|main| i64::from_be_bytes(*main));
            } else if key == record::APPLIED_TERM {
                term = value.try_into().map_or(0, u64::from_be_bytes);
            } else if key == record::COMPACTED || key == record::COMPACTING {
                let main = value.first_chunk().map(|main| i64::from_be_bytes(*main));
                let main =
                    main.filter(|main| (0..=REVISION_MAX).contains(main)).ok_or_else(|| {
                        backup.refuse(format_args!(
                            "the record {} is not a valid revision",
                            Quoted(key)
                        ))
                    })?;
                compact_revision = compact_revision.max(main);
            }
            Ok(())
        })?;
        // An empty store has revision 1.
        let mut revision = compact_revision.max(1);
        let (mut versions_count, mut has_unnamed_deletion) = (0, false);
        let mut bumped_to = None;
        let has_keys = backup.for_each(record::KEYS, |key, value| {
            versions_count += 1;
            // Skip invalid records here; loading them later fails with an error that names the key.
            if let Some((place, is_deletion)) = RevisionKey::decode(key) {
                revision = revision.max(place.main.min(REVISION_MAX));
                has_unnamed_deletion |=
                    is_deletion && value.is_empty() && place.main == compact_revision;
                if !is_deletion && value.is_empty() {
                    bumped_to = Some(place.main);
                }
            }
            Ok(())
        })?;
        if !has_keys {
            return Err(backup.refuse("not an etcd backup: the bbolt file has no bucket \"key\""));
        }
        // Release 0.1 left out the deletions at the backup's revision. Such a file is recognised by
        // its bbolt transaction number or, once etcd has written to it, by the empty record that
        // stands for the deletions.
        let is_from_corestone = backup.reader().is_written_in_one_pass() || has_unnamed_deletion;
        Ok(Contents {
            revision,
            term,
            compact_revision,
            may_lack_deletions: dropped_revision == Some(compact_revision)
                || (is_from_corestone && !keeps_deletions && 1 < compact_revision),
            has_dropped_events: dropped_revision == Some(revision),
            bumped_to,
            versions_count,
            leases: read_leases(backup)?,
            accounts: Accounts::read(backup)?,
        })
    }

    /// The revision and the compact revision of a store that is restored from this backup. One whose revision
    /// `is_raised` afterwards needs no history.
    pub fn revisions(&self, is_raised: bool, warnings: &mut Vec<String>) -> (i64, i64) {
        let mut compact_revision = self.compact_revision;
        if is_raised {
            compact_revision = self.revision;
        } else if self.may_lack_deletions {
            warnings.push(format!(
                "an earlier release or a full store wrote this backup without the deletions of \
                 revision {compact_revision}; the store is compacted at the next revision, so that no \
                 watch misses them unnoticed"
            ));
            compact_revision += 1;
        }
        (self.revision.max(compact_revision), compact_revision)
    }
}

fn read_leases(backup: &BackupFile) -> Result<Vec<(i64, i64)>, SnapshotError> {
    let mut leases = Vec::new();
    backup.for_each(record::LEASES, |key, value| {
        let refuse = |reason: &str| {
            let id: String = key.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
            backup.refuse(format_args!("lease {id} cannot be restored: {reason}"))
        };
        let (id, ttl_s) =
            record::decode_lease(value).map_err(|_| refuse("its record is corrupt"))?;
        if id == 0 || key != id.to_be_bytes() {
            return Err(refuse("its record has a wrong ID"));
        }
        if LEASE_TTL_S_MAX < ttl_s {
            return Err(refuse("its TTL is too large"));
        }
        // etcd also raises a TTL that is too short when it loads a lease.
        leases.push((id, ttl_s.max(1)));
        Ok(())
    })?;
    Ok(leases)
}
