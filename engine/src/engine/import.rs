//! Fills the store of a running Raft group through its log, which is called an *import*. It is how a
//! backup is restored into a new keyspace. `ImportBegin` is among the group's first entries. Numbered
//! batches follow, and the last one finishes the import.
//!
//! Invariants:
//! - A store is imported into at most once, and only if it is empty. During the import, nothing else
//!   changes its keys, leases or users, and no time passes for its leases.
//! - Batches are applied in order, each once. A batch that was applied already succeeds again
//!   without an effect, so a client may repeat it after a timeout.
//! - A batch that is refused changes nothing.
//! - An import never turns authentication off, and changes root's password only as it finishes.
//!
//! Source: `docs/format/command.md`.

use std::collections::BTreeMap;

use api::{AuthChange, KeyValue, Reject};

use super::{Engine, Imported};
use crate::auth::{Auth, Edit, ROOT};
use crate::command::import::{Batch, Record};
use crate::lease;
use crate::limits::CHAIN_STRIDE;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::{Change, NullSink, Trees};
use crate::mvcc::version::Position;
use crate::page::map::PageError;
use crate::tree::{EntryFlags, Misses};

/// The key of the [`Progress`] in the system tree.
const PROGRESS_KEY: &[u8] = b"I";

/// How far a group's import has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    is_finished: bool,
    /// The ID that the first batch had.
    import_id: u64,
    /// The number of batches applied.
    batches: u64,
    /// The position of the last version written.
    pub last: Position,
}

impl Progress {
    fn decode(value: &[u8]) -> Progress {
        let number = |at: usize| {
            u64::from_le_bytes(*value[at..].first_chunk().expect("`encode` wrote the record"))
        };
        Progress {
            is_finished: value[0] != 0,
            import_id: number(1),
            batches: number(9),
            last: Position::from_key(&value[17..]),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let (import_id, batches) = (self.import_id.to_le_bytes(), self.batches.to_le_bytes());
        [&[self.is_finished.into()][..], &import_id, &batches, &self.last.to_key()].concat()
    }
}

/// A batch that has passed all checks, with the users and roles that it leads to.
struct Plan<'a> {
    batch: Batch<'a>,
    accounts: Option<(Auth, Vec<Edit>)>,
}

impl Engine {
    /// Whether an import has begun and is not finished. The store must not be served then.
    #[inline]
    pub fn is_importing(&self) -> bool {
        self.import.is_some_and(|progress| !progress.is_finished)
    }

    /// Whether an import has ever begun.
    pub fn has_begun_import(&self) -> bool {
        self.import.is_some()
    }

    /// Reads the progress from the system tree of a checkpoint.
    pub(super) fn load_import(&mut self) -> Result<(), PageError> {
        let Trees { store, system, .. } = &self.trees;
        self.import = system.get(store, PROGRESS_KEY)?.map(Progress::decode);
        Ok(())
    }

    /// Whether no key was ever written, and neither an import nor a standby has begun.
    pub(super) fn is_unwritten(&self) -> bool {
        let has_begun = self.import.is_some() || self.standby.is_some();
        self.revision == 1 && self.compact_revision() < 0 && !has_begun
    }

    /// Begins an import, unless one has begun before or the store was written to.
    #[cold]
    #[inline(never)]
    pub(super) fn begin_import(&mut self) -> Result<(), PageError> {
        if self.is_unwritten() {
            self.store_progress(Progress::default())?;
        }
        Ok(())
    }

    /// Applies a batch. Returns `None` for one that was applied before.
    #[cold]
    #[inline(never)]
    pub(super) fn apply_import(
        &mut self,
        batch: &[u8],
        budget: &mut WorkBudget,
    ) -> Result<Result<Option<Imported>, Reject>, PageError> {
        let Plan { batch, accounts } = match self.plan_import(batch) {
            Ok(Some(plan)) => plan,
            Ok(None) => return Ok(Ok(None)),
            Err(reject) => return Ok(Err(reject)),
        };
        let mut progress = self.import.expect("the batch was accepted");
        for record in &batch.records {
            self.import_record(record)?;
            progress.last = record.position().unwrap_or(progress.last);
            progress.is_finished |= matches!(record, Record::Finish(_));
            budget.spend(1);
        }
        if let Some((_, edits)) = &accounts {
            let Trees { store, system, .. } = &mut self.trees;
            edits.iter().try_for_each(|edit| edit.write(store, system))?;
        }
        (progress.import_id, progress.batches) = (batch.import_id, batch.sequence + 1);
        self.store_progress(progress)?;
        // A batch that fails on a corrupt page must leave the revision, so it is published last.
        if let Some(Record::Finish(finish)) = batch.records.last() {
            self.revision = finish.revision;
            if 0 < finish.compact_revision {
                // The leader removes the older versions, as after any first compaction.
                self.trees.compact_revision = finish.compact_revision;
            }
        }
        self.revision = self.revision.max(progress.last.main);
        if let Some((auth, _)) = accounts {
            self.auth = auth;
        }
        Ok(Ok(Some(if progress.is_finished { Imported::All } else { Imported::Part })))
    }

    /// Reads the pages that applying `batch` now may need. An empty one stands for `ImportBegin`.
    #[cold]
    #[inline(never)]
    pub(super) fn check_import(&self, batch: &[u8]) -> Result<(), PageError> {
        let (trees, mut misses) = (&self.trees, Misses::default());
        let system_key = |key: &[u8]| trees.system.preflight_in_batch(&trees.store, key);
        misses.note(system_key(PROGRESS_KEY));
        let Ok(Some(plan)) = self.plan_import(batch) else { return misses.finish() };
        self.check_records(&plan.batch.records, &mut misses);
        for edit in plan.accounts.iter().flat_map(|(_, edits)| edits) {
            misses.note(system_key(&edit.entry().0));
        }
        misses.finish()
    }

    /// Reads the pages that [`Engine::import_record`] may need for all of `records`, in their order.
    pub(super) fn check_records(&self, records: &[Record<'_>], misses: &mut Misses) {
        let mut changes = BTreeMap::new();
        for record in records {
            misses.note(self.check_record(record));
            let (Record::Put { kv: KeyValue { key, .. }, .. } | Record::Deletion { key, .. }) =
                record
            else {
                continue;
            };
            // The check of a record covers its key only up to the next anchor.
            let count = changes.entry(*key).or_insert(0);
            *count += 1;
            if *count == CHAIN_STRIDE + 1 {
                misses.note(self.trees.preflight_all_jumps(key));
            }
        }
    }

    fn check_record(&self, record: &Record<'_>) -> Result<(), PageError> {
        let trees = &self.trees;
        match record {
            Record::Put { kv, .. } => {
                let stored = trees.preflight_store(kv.value.len()).map(drop);
                trees.preflight_change(kv.key, kv.lease).and(stored)
            }
            Record::Deletion { key, .. } => trees.preflight_change(key, 0),
            Record::Lease(lease) => {
                trees.system.preflight_in_batch(&trees.store, &lease::record_key(lease.id))
            }
            Record::Account(_) | Record::Finish(_) => Ok(()),
        }
    }

    /// Checks a batch against the store's state. Returns `None` if it was applied before.
    fn plan_import<'a>(&self, batch: &'a [u8]) -> Result<Option<Plan<'a>>, Reject> {
        let progress = self.import.ok_or(Reject::NotRestoring)?;
        let batch = Batch::decode(batch).map_err(|_| Reject::ImportInvalid)?;
        let is_same_import = progress.batches == 0 || batch.import_id == progress.import_id;
        if is_same_import && batch.sequence < progress.batches {
            return Ok(None);
        }
        if progress.is_finished || !is_same_import {
            return Err(Reject::NotRestoring);
        }
        let follows = |record: &Record<'_>| match record {
            Record::Finish(finish) => self.revision <= finish.revision,
            _ => record.position().is_none_or(|at| progress.last < at),
        };
        if batch.sequence != progress.batches || !batch.records.iter().all(follows) {
            return Err(Reject::ImportInvalid);
        }
        let mut accounts = None;
        for record in &batch.records {
            if let Record::Account(_) | Record::Finish(_) = record {
                let (auth, edits) = accounts.get_or_insert_with(|| (self.auth.clone(), Vec::new()));
                edits.extend(change_accounts(auth, record).map_err(|_| Reject::ImportInvalid)?);
            }
        }
        Ok(Some(Plan { batch, accounts }))
    }

    /// Writes a record's key or lease.
    pub(super) fn import_record(&mut self, record: &Record<'_>) -> Result<(), PageError> {
        match *record {
            Record::Put { at, kv } => {
                self.trees.change(at, kv.key, Change::Loaded(kv), &mut NullSink)?;
            }
            Record::Deletion { at, key } => {
                self.trees.change(at, key, Change::LoadedDeletion, &mut NullSink)?;
            }
            Record::Lease(lease) => {
                if self.lease(lease.id)?.is_none() {
                    let Trees { store, system, .. } = &mut self.trees;
                    lease::grant(store, system, lease, Some(self.lease_clock_ms))?;
                }
            }
            Record::Account(_) | Record::Finish(_) => {}
        }
        Ok(())
    }

    fn store_progress(&mut self, progress: Progress) -> Result<(), PageError> {
        let Trees { store, system, .. } = &mut self.trees;
        system.insert(store, PROGRESS_KEY, &progress.encode(), EntryFlags::default())?;
        self.import = Some(progress);
        Ok(())
    }
}

/// Applies a record to `auth`, and returns what to write to the system tree.
fn change_accounts(auth: &mut Auth, record: &Record<'_>) -> Result<Vec<Edit>, Reject> {
    match record {
        // A group that began with authentication on has these already.
        Record::Account(AuthChange::UserAdd { name: ROOT, .. })
            if auth.users().contains_key(ROOT) =>
        {
            Ok(Vec::new())
        }
        Record::Account(AuthChange::RoleAdd { role: ROOT }) if auth.roles().contains_key(ROOT) => {
            Ok(Vec::new())
        }
        Record::Account(change) => auth.change(change),
        Record::Finish(finish) => {
            let mut edits = match finish.root_password_hash {
                Some(password_hash) => enable_with_root(auth, password_hash)?,
                None => Vec::new(),
            };
            edits.extend(auth.restore_revision(finish.auth_revision));
            Ok(edits)
        }
        Record::Put { .. } | Record::Deletion { .. } | Record::Lease(_) => Ok(Vec::new()),
    }
}

/// Turns authentication on, with this hash for root. A password change cannot give a password to a
/// user without one, so the user is created again. No caller sees the states in between.
fn enable_with_root(auth: &mut Auth, password_hash: &str) -> Result<Vec<Edit>, Reject> {
    let root = auth.users().get(ROOT).ok_or(Reject::RootUserMissing)?.clone();
    let (name, mut changes) = (ROOT, Vec::new());
    if root.password_hash != password_hash {
        changes.extend([AuthChange::Disable, AuthChange::UserDelete { name }]);
        changes.push(AuthChange::UserAdd { name, password_hash });
        changes.extend(root.roles.iter().map(|role| AuthChange::UserGrantRole { name, role }));
    }
    changes.push(AuthChange::Enable);
    let edits: Result<Vec<_>, _> = changes.iter().map(|change| auth.change(change)).collect();
    Ok(edits?.concat())
}
