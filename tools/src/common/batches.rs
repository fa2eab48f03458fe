//! Turns a backup into *import batches*, the pieces in which `corestone ctl keyspace restore` sends
//! it to a new keyspace of a running cluster.
//!
//! Invariants:
//! - The whole backup is validated when it is opened, so a bad file is refused before a keyspace is
//!   created for it.
//! - Each key goes to the shard that its name maps to. A file that is split among several shards
//!   gives all of its leases, users and roles to each of them.
//! - The finishing batches come last, so no shard serves before all have their contents.

use std::ops::Range;
use std::path::Path;

use api::keyspace::shard_of;
use api::policy::Root;
use engine::command::import::{Batch, Finish, RECORDS_MAX, Record, begin_batch};
use engine::lease::Lease;
use member::base::progress;
use member::base::safe_text::Quoted;
use member::restore::contents::{Contents, REVISION_MAX};
use member::restore::file::BackupFile;
use member::restore::{SnapshotError, versions};

use super::bump::Bump;
use super::directions::{Kind, misplaced};
use super::shards;

/// The size at which a batch is sent. A larger record is a batch of its own.
const BATCH_SIZE_BYTES: usize = 128 << 10;

/// A validated backup of a whole keyspace.
#[derive(Debug)]
pub(crate) struct KeyspaceBackup {
    parts: Vec<Part>,
    shards: u16,
    warnings: Vec<String>,
}

/// One file, and the shards that it fills.
#[derive(Debug)]
struct Part {
    file: BackupFile,
    contents: Contents,
    shards: Range<u16>,
    bump: Bump,
}

/// An encoded batch for one shard.
#[derive(Debug)]
pub(crate) struct ShardBatch {
    pub shard: u16,
    pub bytes: Vec<u8>,
    /// Whether it finishes the shard's restore.
    pub is_last: bool,
}

impl KeyspaceBackup {
    /// Opens a backup file, which is to be split among `shards`, or the directory of a sharded
    /// backup. For a directory, `shards` must be 1 or its number of shards.
    pub(crate) fn open(path: &Path, shards: u16, bump: Bump) -> Result<KeyspaceBackup, String> {
        KeyspaceBackup::read(path, shards, bump).map_err(|error| {
            misplaced(path, &[Kind::File, Kind::Shards]).unwrap_or_else(|| error.with_remedy())
        })
    }

    fn read(path: &Path, shards: u16, bump: Bump) -> Result<KeyspaceBackup, SnapshotError> {
        let files = match path.is_dir() {
            true => {
                let files = shards::open(path, shards)?.into_iter().zip(0..);
                files.map(|(file, shard)| (file, shard..shard + 1)).collect()
            }
            false => vec![(BackupFile::open(path, false)?, 0..shards)],
        };
        let count = files.last().map_or(0, |(_, shards)| shards.end);
        if shards != 1 && shards != count {
            let (path, reason) = (path.into(), format!("the backup has {count} shards"));
            return Err(SnapshotError::Backup { path, reason, remedy: "leave out --shards" });
        }
        let mut backup = KeyspaceBackup { parts: Vec::new(), shards: count, warnings: Vec::new() };
        for (file, shards) in files {
            let part = Part { contents: Contents::read(&file)?, file, shards, bump };
            part.contents.revisions(bump.raise(part.contents.revision)?, &mut backup.warnings);
            part.for_each_record(count, "Checking", &mut backup.warnings, &mut |_, _| Ok(()))?;
            part.finish()?;
            backup.parts.push(part);
        }
        Ok(backup)
    }

    /// The number of shards that the keyspace needs.
    pub(crate) fn shards(&self) -> u16 {
        self.shards
    }

    /// How and why the keyspace will differ from the backup.
    pub(crate) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Whether the backup has authentication on.
    pub(crate) fn has_authentication(&self) -> bool {
        self.parts.iter().any(|part| part.contents.accounts.is_enabled())
    }

    /// Whether root needs a password that only the cluster of the backup can check.
    pub(crate) fn inherits_root(&self) -> bool {
        self.parts.iter().any(|part| part.contents.accounts.inherits_root())
    }

    /// Lets the keyspace have authentication on, with these credentials for root.
    pub(crate) fn set_root(&mut self, root: &Root) {
        self.parts.iter_mut().for_each(|part| part.contents.accounts.set_root(root));
    }

    /// Passes all batches to `send`, until that returns false. Each shard gets at least one batch
    /// before its last.
    pub(crate) fn for_each_batch(
        &self,
        import_id: u64,
        send: &mut dyn FnMut(ShardBatch) -> bool,
    ) -> Result<(), String> {
        self.encode(import_id, send).map_err(|error| error.to_string())
    }

    fn encode(
        &self,
        import_id: u64,
        send: &mut dyn FnMut(ShardBatch) -> bool,
    ) -> Result<(), SnapshotError> {
        let mut send = |batch| match send(batch) {
            true => Ok(()),
            false => Err(SnapshotError::Usage("the restore was stopped".to_owned())),
        };
        let mut open: Vec<_> =
            (0..self.shards).map(|shard| OpenBatch::new(import_id, shard, 0)).collect();
        let mut encoded = Vec::new();
        for part in &self.parts {
            let mut add = |shard: u16, record: &Record<'_>| {
                encoded.clear();
                record.encode(&mut encoded);
                let batch = &mut open[usize::from(shard)];
                if !batch.can_hold(encoded.len()) {
                    send(batch.take(false))?;
                }
                batch.bytes.extend_from_slice(&encoded);
                batch.records += 1;
                Ok(())
            };
            part.for_each_record(self.shards, "Restoring", &mut Vec::new(), &mut add)?;
        }
        open.iter_mut().try_for_each(|batch| send(batch.take(false)))?;
        for part in &self.parts {
            for shard in part.shards.clone() {
                let batch = &mut open[usize::from(shard)];
                part.finish()?.encode(&mut batch.bytes);
                send(batch.take(true))?;
            }
        }
        Ok(())
    }
}

impl Part {
    /// Visits every record but the finish, with its shard in a keyspace that has `shards`.
    fn for_each_record(
        &self,
        shards: u16,
        label: &'static str,
        warnings: &mut Vec<String>,
        visit: &mut dyn FnMut(u16, &Record<'_>) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        let Part { file, contents, .. } = self;
        let mut to_all = |record| self.shards.clone().try_for_each(|shard| visit(shard, &record));
        for (id, ttl_s) in &contents.leases {
            to_all(Record::Lease(Lease { id: *id, ttl_s: *ttl_s }))?;
        }
        for (subject, change) in contents.accounts.changes(file, warnings)? {
            let mut alone = begin_batch(0, 0);
            Record::Account(change).encode(&mut alone);
            Batch::decode(&alone).map_err(|_| subject.refuse_size())?;
            to_all(Record::Account(change))?;
        }
        let bar = progress::percent(label, contents.versions_count);
        versions::for_each(file, &bar, |at, kv, is_deletion| {
            let shard = shard_of(kv.key, shards);
            if !self.shards.contains(&shard) {
                let key = Quoted(kv.key);
                return Err(file.refuse(format_args!("key {key} belongs to shard {shard}")));
            }
            match is_deletion {
                true => visit(shard, &Record::Deletion { at, key: kv.key }),
                false => visit(shard, &Record::Put { at, kv }),
            }
        })
    }

    fn finish(&self) -> Result<Record<'_>, SnapshotError> {
        let Part { file, contents, .. } = self;
        let (revision, compact_revision) =
            contents.revisions(self.bump.raise(contents.revision)?, &mut Vec::new());
        if REVISION_MAX < revision {
            return Err(file.refuse("its revision is out of range"));
        }
        Ok(Record::Finish(Finish {
            revision,
            compact_revision,
            auth_revision: contents.accounts.revision(),
            root_password_hash: contents.accounts.root_password_hash(file)?,
        }))
    }
}

/// The batch of one shard that is being filled.
struct OpenBatch {
    import_id: u64,
    shard: u16,
    sequence: u64,
    records: usize,
    bytes: Vec<u8>,
}

impl OpenBatch {
    fn new(import_id: u64, shard: u16, sequence: u64) -> OpenBatch {
        OpenBatch {
            import_id,
            shard,
            sequence,
            records: 0,
            bytes: begin_batch(import_id, sequence),
        }
    }

    fn can_hold(&self, size_bytes: usize) -> bool {
        self.records == 0
            || (self.records < RECORDS_MAX && self.bytes.len() + size_bytes <= BATCH_SIZE_BYTES)
    }

    /// Returns this batch and begins the next.
    fn take(&mut self, is_last: bool) -> ShardBatch {
        let next = OpenBatch::new(self.import_id, self.shard, self.sequence + 1);
        ShardBatch { shard: self.shard, bytes: std::mem::replace(self, next).bytes, is_last }
    }
}
