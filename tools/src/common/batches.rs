//! Turns a backup into *import batches*, the pieces in which `corestone ctl keyspace restore` sends
//! it to a new keyspace of a running cluster.
//!
//! Invariants:
//! - The whole backup is validated when it is opened, so a bad file is refused before a keyspace is
//!   created for it.
//! - The finishing batches come last, so no shard serves before all have their contents.

mod accounts;
mod needs;
mod part;
mod queues;

use std::path::Path;

use api::keyspace::SHARDS_MAX;
use api::policy::Root;
use api::revision::Raise;
use engine::command::import::{RECORDS_MAX, Record, begin_batch};
use member::restore::SnapshotError;
use member::restore::file::BackupFile;
pub(crate) use needs::Needs;
use part::{Part, Shards};
use queues::HiddenQueues;

use super::directions::{Kind, misplaced};
use super::label::Label;
use super::saved_settings::SavedSettings;
use super::shards::{self, Manifest};

/// The size at which a batch is sent. A larger record is a batch of its own.
const BATCH_SIZE_BYTES: usize = 128 << 10;

/// A validated backup of a whole keyspace.
#[derive(Debug)]
pub(crate) struct KeyspaceBackup {
    parts: Vec<Part>,
    saved_shards: u16,
    shards: u16,
    /// By shard.
    needs: Vec<Needs>,
    queues: HiddenQueues,
    settings: Option<SavedSettings>,
    warnings: Vec<String>,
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
    /// Opens a backup file or the directory of a keyspace's backup, for a keyspace with `shards`, or with
    /// as many as the backup. `stated` is the backup's number according to the operator.
    pub(crate) fn open(
        path: &Path,
        (stated, shards): (Option<u16>, Option<u16>),
        raise: Option<Raise>,
    ) -> Result<KeyspaceBackup, String> {
        KeyspaceBackup::read(path, (stated, shards), raise).map_err(|error| {
            misplaced(path, &[Kind::File, Kind::Shards]).unwrap_or_else(|| error.with_remedy())
        })
    }

    fn read(
        path: &Path,
        (stated, shards): (Option<u16>, Option<u16>),
        raise: Option<Raise>,
    ) -> Result<KeyspaceBackup, SnapshotError> {
        let usage = |reason| Err(SnapshotError::Usage(reason));
        for (flag, count) in [("--shards", shards), ("--saved-shards", stated)] {
            if count.is_some_and(|count| !(1..=SHARDS_MAX).contains(&count)) {
                return usage(format!("{flag} must be from 1 to {SHARDS_MAX}"));
            }
        }
        let (files, Manifest { is_one_moment, settings, .. }) = match path.is_dir() {
            true => shards::open(path, stated)?,
            false => (vec![BackupFile::open(path, false)?], Manifest::default()),
        };
        let (saved, shown) = (files.len() as u16, path.display());
        if stated.is_some_and(|stated| stated != saved) {
            return usage(format!(
                "the number of shards in {shown} is {saved}; remove --saved-shards"
            ));
        }
        let mut warnings = Vec::from_iter(Label::read(path).and_then(|it| it.warning(path)));
        if 1 < saved && !is_one_moment {
            warnings.push(format!(
                "the shards in {shown} are of separate moments, so unless writes were stopped, the keyspace \
                 may hold a write to one shard and lack an earlier one to another"
            ));
        }
        let shards = shards.unwrap_or(saved);
        let (mut needs, mut queues) =
            (vec![Needs::default(); shards.into()], HiddenQueues::new(saved, shards));
        let mut observe = |shard: u16, record: &Record<'_>| {
            needs[usize::from(shard)].add(record);
            queues.add(record);
            Ok(())
        };
        let mut read =
            |files, from, to| Part::read(files, from, to, raise, &mut warnings, &mut observe);
        let parts = if shards == saved {
            // Each shard keeps its own revision, leases and users.
            let one = |shard| Shards { own: shard..shard + 1, count: shards };
            let files = files.into_iter().zip(0..);
            files.map(|(file, it)| read(vec![file], one(it), one(it))).collect::<Result<_, _>>()?
        } else {
            let all = |count| Shards { own: 0..count, count };
            vec![read(files, all(saved), all(shards))?]
        };
        Ok(KeyspaceBackup { parts, saved_shards: saved, shards, needs, queues, settings, warnings })
    }

    /// The settings that the keyspace had, if the backup records them.
    pub(crate) fn settings(&self) -> Option<&SavedSettings> {
        self.settings.as_ref()
    }

    /// The number of shards that the backup has.
    pub(crate) fn saved_shards(&self) -> u16 {
        self.saved_shards
    }

    /// What each new shard needs.
    pub(crate) fn needs(&self) -> &[Needs] {
        &self.needs
    }

    /// The prefixes of the queues and semaphores that clients would look for elsewhere.
    pub(crate) fn hidden_queues(&self) -> impl Iterator<Item = &[u8]> {
        self.queues.prefixes()
    }

    /// Chooses the revisions of the new shards at the time `unix_us`. Returns whether the clock was unusable.
    pub(crate) fn raise(&mut self, raise: Raise, unix_us: u64) -> bool {
        self.parts.iter_mut().fold(false, |any, part| part.raise(raise, unix_us) | any)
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
        self.parts.iter().any(|part| part.accounts.is_enabled())
    }

    /// Whether root needs a password that only the cluster of the backup can check.
    pub(crate) fn inherits_root(&self) -> bool {
        self.parts.iter().any(|part| part.accounts.inherits_root())
    }

    /// Lets the keyspace have authentication on, with these credentials for root.
    pub(crate) fn set_root(&mut self, root: &Root) {
        self.parts.iter_mut().for_each(|part| part.accounts.set_root(root));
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
                // Otherwise every shard could hold a large value.
                if !batch.can_hold(0) {
                    send(batch.take(false))?;
                }
                Ok(())
            };
            part.for_each_record(&mut add)?;
        }
        open.iter_mut().try_for_each(|batch| send(batch.take(false)))?;
        for part in &self.parts {
            for shard in part.to.own.clone() {
                let batch = &mut open[usize::from(shard)];
                part.finish()?.encode(&mut batch.bytes);
                send(batch.take(true))?;
            }
        }
        Ok(())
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
