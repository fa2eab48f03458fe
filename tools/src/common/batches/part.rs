//! Turns backup files into the records of the shards that they fill. Several files are merged.
//!
//! Invariants:
//! - Each key goes to the shard that its name maps to, with its revisions and its version.
//! - No shard ends below the revision of any of the files. After a merge it has no history, because
//!   the files' revisions were unrelated.
//! - A lease goes to all shards or, if it is a local one, to exactly one. Clients count any other as lost.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use api::keyspace::shard_of;
use api::revision::Raise;
use api::routing::is_local_lease;
use engine::command::import::{Finish, Record};
use engine::lease::Lease;
use engine::mvcc::version::Position;
use member::base::progress;
use member::base::safe_text::Quoted;
use member::restore::accounts::Accounts;
use member::restore::contents::{Contents, REVISION_MAX};
use member::restore::file::BackupFile;
use member::restore::{SnapshotError, versions};

use super::accounts;
use crate::common::bump;

/// Takes a record, and the shard that it is for.
type Visitor<'a> = &'a mut dyn FnMut(u16, &Record<'_>) -> Result<(), SnapshotError>;

/// Some of a keyspace's `count` shards.
#[derive(Debug, Default)]
pub(super) struct Shards {
    pub own: Range<u16>,
    pub count: u16,
}

/// Validated files, and the shards that they fill.
#[derive(Debug, Default)]
pub(super) struct Part {
    /// One for each shard in `from`.
    files: Vec<BackupFile>,
    from: Shards,
    pub to: Shards,
    revision: i64,
    compact_revision: i64,
    versions_count: u64,
    /// The TTLs, by ID.
    leases: BTreeMap<i64, i64>,
    /// The shards of the local leases that have keys.
    homes: HashMap<i64, Range<u16>>,
    /// Those of the first file.
    pub accounts: Accounts,
}

impl Part {
    /// Shows `observe` every version and lease that it will send.
    pub(super) fn read(
        files: Vec<BackupFile>,
        from: Shards,
        to: Shards,
        raise: Option<Raise>,
        warnings: &mut Vec<String>,
        observe: Visitor<'_>,
    ) -> Result<Part, SnapshotError> {
        let mut part = Part { from, to, ..Part::default() };
        files.into_iter().try_for_each(|file| part.add(file, raise, warnings))?;
        if part.is_merge() {
            part.compact_revision = part.revision;
            if !part.accounts.users.is_empty() {
                warnings
                    .push("all shards get the passwords that the backup's shard 0 has".to_owned());
            }
        }
        part.homes = part.check_versions(observe)?;
        part.for_each_lease(observe)?;
        part.finish()?;
        Ok(part)
    }

    fn add(
        &mut self,
        file: BackupFile,
        raise: Option<Raise>,
        warnings: &mut Vec<String>,
    ) -> Result<(), SnapshotError> {
        let contents = Contents::read(&file)?;
        let (revision, compacted) = contents.revisions(raise.is_some(), warnings);
        bump::check_range(raise, revision)?;
        if REVISION_MAX < revision {
            return Err(file.refuse("its revision is out of range"));
        }
        (self.revision, self.compact_revision) = (self.revision.max(revision), compacted);
        self.versions_count += contents.versions_count;
        for (id, ttl_s) in contents.leases {
            self.leases.entry(id).and_modify(|it| *it = ttl_s.max(*it)).or_insert(ttl_s);
        }
        if let Some(first) = self.files.first() {
            let both = [(&self.accounts, first), (&contents.accounts, &file)];
            accounts::check_same_access(both, self.files.len())?;
            self.accounts.revision = self.accounts.revision.max(contents.accounts.revision);
        } else {
            accounts::records(&contents.accounts, &file, warnings)?;
            self.accounts = contents.accounts;
        }
        self.files.push(file);
        Ok(())
    }

    fn is_merge(&self) -> bool {
        1 < self.files.len()
    }

    /// Reads all versions, and returns where the local leases go.
    fn check_versions(
        &self,
        observe: Visitor<'_>,
    ) -> Result<HashMap<i64, Range<u16>>, SnapshotError> {
        let mut homes = HashMap::new();
        self.for_each_version("Checking", &mut |shard, record| {
            if let Record::Put { kv, .. } = record
                && is_local_lease(kv.lease)
            {
                let home = homes.entry(kv.lease).or_insert(shard..shard + 1);
                if !home.contains(&shard) {
                    *home = self.to.own.clone();
                }
            }
            observe(shard, record)
        })?;
        Ok(homes)
    }

    /// Raises the revision, and marks the earlier ones as compacted. Returns whether the clock was unusable.
    pub(super) fn raise(&mut self, raise: Raise, unix_us: u64) -> bool {
        let raised = raise.choose(self.revision, unix_us);
        (self.revision, self.compact_revision) = (raised.revision, raised.revision);
        raised.is_clock_unusable
    }

    fn for_each_lease(&self, visit: Visitor<'_>) -> Result<(), SnapshotError> {
        let (all, first) = (&self.to.own, self.to.own.start..self.to.own.start + 1);
        for (&id, &ttl_s) in &self.leases {
            let shards =
                if is_local_lease(id) { self.homes.get(&id).unwrap_or(&first) } else { all };
            shards
                .clone()
                .try_for_each(|shard| visit(shard, &Record::Lease(Lease { id, ttl_s })))?;
        }
        Ok(())
    }

    /// Visits every record but the finish.
    pub(super) fn for_each_record(&self, visit: Visitor<'_>) -> Result<(), SnapshotError> {
        self.for_each_lease(visit)?;
        for record in accounts::records(&self.accounts, &self.files[0], &mut Vec::new())? {
            self.to.own.clone().try_for_each(|shard| visit(shard, &record))?;
        }
        self.for_each_version("Restoring", visit)
    }

    fn for_each_version(
        &self,
        label: &'static str,
        visit: Visitor<'_>,
    ) -> Result<(), SnapshotError> {
        let (files, mut last) = (Vec::from_iter(&self.files), Position::default());
        let bar = progress::percent(label, self.versions_count);
        versions::merge(&files, &bar, |index, at, kv, is_deletion| {
            let saved = shard_of(kv.key, self.from.count);
            if saved != self.from.own.start + index as u16 {
                let key = Quoted(kv.key);
                return Err(files[index].refuse(format_args!("key {key} belongs to shard {saved}")));
            }
            // Positions must ascend, and several files may have the same revision.
            last = if self.is_merge() {
                Position::first_of(at.main).max(last.successor())
            } else {
                at
            };
            let record = match is_deletion {
                true => Record::Deletion { at: last, key: kv.key },
                false => Record::Put { at: last, kv },
            };
            visit(shard_of(kv.key, self.to.count), &record)
        })
    }

    pub(super) fn finish(&self) -> Result<Record<'_>, SnapshotError> {
        Ok(Record::Finish(Finish {
            revision: self.revision,
            compact_revision: self.compact_revision,
            auth_revision: self.accounts.revision(),
            root_password_hash: self.accounts.root_password_hash(&self.files[0])?,
        }))
    }
}
