//! Finds corruption before a command is proposed, by reading every page that applying the command
//! may read. This check is called a *preflight*.
//!
//! A committed entry that hits a corrupt page cannot be applied until the page is repaired, not
//! even after a restart. The proposer therefore runs a preflight first.
//!
//! Invariants:
//! - A preflight changes nothing.
//! - A preflight is spread over several bounded calls. Between calls it remembers its position as a
//!   key, and keeps no reference to a page.
//! - A preflight reads everything that the command would read if it were applied now. Pages written
//!   between the preflight and the apply are assumed to be intact.
//!
//! Source: `docs/design/repair.md`.

use api::{
    Command, Computation, DeleteRangeRequest, ExtendedTxn, PutRequest, RangeRequest, RequestOp,
    TxnRequest,
};

use super::claim::{ClaimSearch, changed_ranges};
use super::computed::with_likely_puts;
use super::deletion;
use super::txn::branch;
use crate::lease;
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::read::range::{RangeRead, resolve_revision, upper_bound};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Version;
use crate::page::limits::LONG_KEY_PREFIX_BYTES;
use crate::page::map::PageError;

/// The progress of one command's preflight.
#[derive(Clone, Debug, Default)]
pub struct Preflight {
    /// The number of parts (guards and operations) that are done.
    parts_done: usize,
    /// The key at which the current part continues; empty at its start.
    next_key: Vec<u8>,
    range: Option<Box<RangeRead>>,
    /// The searches of its claims, from when they begin.
    claims: Vec<ClaimSearch>,
}

/// The state that a preflight needs besides the trees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PreflightContext {
    /// The published revision.
    pub(crate) revision: i64,
    /// Deletions of at least this many keys use a range tombstone.
    pub(crate) range_tombstone_keys_min: u32,
    /// The same limit for deletions in transactions, and for deletions with `prev_kv`.
    pub(crate) wider_keys_min: u32,
}

impl Preflight {
    /// One slice; true when all of the command was read.
    pub(crate) fn step(
        &mut self,
        trees: &Trees,
        command: &Command<'_>,
        context: PreflightContext,
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        let PreflightContext { revision, range_tombstone_keys_min: keys_min, wider_keys_min } =
            context;
        let mut walk = Walk { trees, progress: self, revision, wider_keys_min, budget, part: 0 };
        match command {
            Command::Put(put) => walk.change(put.key, Some(put)),
            Command::DeleteRange(delete) if trees.uses_range_tombstone(delete, keys_min)? => {
                trees.preflight_range_tombstone(delete).map(|()| true)
            }
            Command::DeleteRange(delete) => walk.delete(delete, true),
            Command::Txn(txn) => walk.txn(txn, true),
            Command::Extended(extended) => {
                let has_no_puts = extended.all_computed().next().is_none();
                Ok(with_likely_puts(extended, revision, |txn| walk.txn(txn, has_no_puts))?
                    && walk.displacements(extended).and_then(|()| walk.claims(extended))?)
            }
            Command::LeaseRevoke { id, .. } => walk.lease(*id),
            // Background steps, fences and import batches have preflights of their own.
            Command::CompactStep { .. }
            | Command::Fence(_)
            | Command::RepackStep { .. }
            | Command::Import { .. }
            | Command::Standby { .. }
            | Command::ImportBegin
            | Command::Genesis { .. }
            | Command::Compact { .. }
            | Command::LeaseGrant { .. }
            | Command::Alarm { .. }
            | Command::SpaceAlarm { .. }
            | Command::MembersBootstrap { .. }
            | Command::MemberPublish { .. }
            | Command::MemberAdd { .. }
            | Command::MemberJoin { .. }
            | Command::MemberRemove { .. }
            | Command::MemberPromote { .. }
            | Command::MemberUpdate { .. }
            | Command::MembersReset(_)
            | Command::ClusterUpgrade(_)
            | Command::LeaseTick { .. }
            | Command::LeaseRenew { .. }
            | Command::LeaseAges { .. }
            | Command::KeyspaceCreate { .. }
            | Command::KeyspaceUpdate { .. }
            | Command::KeyspaceConfigure(_)
            | Command::RootReset(_)
            | Command::KeyspaceDrop { .. }
            | Command::TrimWriters { .. }
            | Command::LoginKey(_)
            | Command::Protection(_)
            | Command::RequireRaise(_)
            | Command::RaiseRevision { .. }
            | Command::TrimLeases { .. }
            | Command::ResetFences
            | Command::Checkpoint
            | Command::Auth(_)
            | Command::AsUser { .. } => Ok(true),
        }
    }
}

/// Appends the path on which every nested transaction succeeds.
fn likely_path(txn: &TxnRequest<'_>, succeeded: bool, path: &mut Vec<bool>) {
    path.push(succeeded);
    for op in branch(txn, succeeded) {
        if let RequestOp::Txn(nested) = op {
            likely_path(nested, true, path);
        }
    }
}

/// One pass over the parts of a command, which skips those done in earlier slices.
struct Walk<'w> {
    trees: &'w Trees,
    progress: &'w mut Preflight,
    revision: i64,
    /// See [`PreflightContext`].
    wider_keys_min: u32,
    budget: &'w mut WorkBudget,
    /// Number of the next part.
    part: usize,
}

impl<'w> Walk<'w> {
    /// Whether the next part is still to be done.
    fn begin_part(&mut self) -> bool {
        self.part += 1;
        self.progress.parts_done < self.part
    }

    fn end_part(&mut self) -> bool {
        assert!(self.progress.parts_done + 1 == self.part);
        self.progress.parts_done = self.part;
        self.progress.next_key.clear();
        true
    }

    /// Reads what the guards and both branches of a transaction would read. `is_alone` means that no
    /// operation of the entry follows this transaction, and that only ranges come before it.
    fn txn(&mut self, txn: &TxnRequest<'_>, is_alone: bool) -> Result<bool, PageError> {
        for compare in &txn.compare {
            if !self.deletion(compare.key, compare.range_end)? {
                return Ok(false);
            }
        }
        for ops in [&txn.success, &txn.failure] {
            let ranges = ops.iter().take_while(|op| matches!(op, RequestOp::Range(_))).count();
            let is_alone = is_alone && ranges + 1 == ops.len();
            for op in ops {
                let is_done = match op {
                    RequestOp::Put(put) => self.change(put.key, Some(put))?,
                    RequestOp::DeleteRange(delete) => self.delete(delete, is_alone)?,
                    RequestOp::Range(range) => self.range(range)?,
                    RequestOp::Txn(nested) => self.txn(nested, is_alone)?,
                };
                if !is_done {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Reads what a deletion would read. If it is large enough for a range tombstone, the pages of that cut
    /// are read even if it is not alone, because the other operations may turn out to change nothing. Its
    /// keys are skipped only if the cut is certain, and no `prev_kv` is wanted.
    fn delete(
        &mut self,
        delete: &DeleteRangeRequest<'_>,
        is_alone: bool,
    ) -> Result<bool, PageError> {
        if self.begin_part() {
            let may_cut = self.trees.suits_range_tombstone(delete, self.wider_keys_min)?;
            if may_cut {
                self.trees.preflight_range_tombstone(delete)?;
            }
            self.end_part();
            if may_cut && is_alone && !delete.prev_kv {
                return Ok(self.begin_part() && self.end_part());
            }
        }
        self.deletion(delete.key, delete.range_end)
    }

    /// Reads what recording the leases that its puts with a TTL displace would read.
    fn displacements(&mut self, extended: &ExtendedTxn<'_>) -> Result<(), PageError> {
        for (put, computation) in extended.all_computed() {
            if matches!(computation, Computation::Grant { .. }) && self.begin_part() {
                let content = self.trees.live(put.key)?.and_then(|version| version.content);
                lease::unused::preflight_displace(self.trees, content.map_or(0, |it| it.lease))?;
                self.budget.spend(CHANGE_UNITS);
                self.end_part();
            }
        }
        Ok(())
    }

    /// Searches as each claim would, and reads what putting those marks and returning those jobs would read.
    fn claims(&mut self, extended: &ExtendedTxn<'_>) -> Result<bool, PageError> {
        let claims = [true, false].into_iter().filter_map(|it| Some((it, extended.claim(it)?)));
        for (number, (succeeded, (_, put, request))) in claims.enumerate() {
            if self.begin_part() {
                let mut path = Vec::new();
                likely_path(extended.placeholders(), succeeded, &mut path);
                self.progress.claims.resize_with(number + 1, || ClaimSearch::new(&request));
                let (search, store) =
                    (&mut self.progress.claims[number], (self.trees, self.revision));
                if !search.step(
                    store,
                    (&request, put.key),
                    &changed_ranges(extended, &path),
                    self.budget,
                )? {
                    return Ok(false);
                }
                self.end_part();
            }
            let ClaimSearch { marks, claimed, .. } = self.progress.claims[number].clone();
            for (key, job) in marks.iter().zip(&claimed.jobs) {
                if !self.change(key, Some(&PutRequest { key, ..*put }))?
                    || !self.range(&RangeRequest { key: job, ..RangeRequest::default() })?
                {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn change(&mut self, key: &[u8], put: Option<&PutRequest<'_>>) -> Result<bool, PageError> {
        if !self.begin_part() {
            return Ok(true);
        }
        self.trees.preflight_change(key, put.map_or(0, |put| put.lease))?;
        if let Some(put) = put {
            let kept = if put.ignore_value { self.trees.live(key)? } else { None };
            let kept = kept.and_then(|version| version.content);
            self.trees.preflight_store(kept.map_or(put.value.len(), |it| it.value.size_bytes()))?;
        }
        self.budget.spend(CHANGE_UNITS);
        Ok(self.end_part())
    }

    /// Reads every entry of a range, and what deleting it would read.
    fn deletion(&mut self, key: &[u8], range_end: &[u8]) -> Result<bool, PageError> {
        if range_end.is_empty() {
            return self.change(key, None);
        }
        if !self.begin_part() {
            return Ok(true);
        }
        let trees = self.trees;
        let end = upper_bound(key, range_end);
        if self.progress.next_key.is_empty() {
            // This also reads the neighbours that an underfull page may merge with.
            trees.preflight_change(key, 0)?;
            // A skip over tombstones may compare the end with any long key on the path to it.
            end.iter().try_for_each(|end| trees.keys.preflight(&trees.store, end).map(drop))?;
            self.progress.next_key.extend_from_slice(key);
        }
        let mut reached = None;
        let is_done = self.entries(end.as_deref(), &mut reached);
        if is_done != Ok(true)
            && let Some(key) = reached
        {
            key.clone_into(&mut self.progress.next_key);
        }
        if is_done.is_err() {
            deletion::read_ahead(trees, &self.progress.next_key, end.as_deref());
        }
        Ok(is_done? && self.end_part())
    }

    /// Reads the entries from the next key up to `end`, and sets `reached` to the key of each.
    /// Returns false if the budget is spent first.
    fn entries(
        &mut self,
        end: Option<&[u8]>,
        reached: &mut Option<&'w [u8]>,
    ) -> Result<bool, PageError> {
        let trees = self.trees;
        let mut cursor = trees.keys.cursor(&trees.store);
        let mut on_entry = cursor.seek_at_or_after(&self.progress.next_key)?;
        let mut steps = 0_u32;
        // Whether the long separators above this leaf were read.
        let mut has_separators = false;
        while on_entry {
            let key = cursor.key()?;
            *reached = Some(key);
            if end.is_some_and(|end| end <= key) {
                trees.keys.preflight(&trees.store, key)?;
                break;
            }
            has_separators &= !cursor.begins_leaf();
            if !has_separators && LONG_KEY_PREFIX_BYTES < key.len() {
                trees.keys.preflight(&trees.store, key)?;
                has_separators = true;
            }
            let version = Version::decode(cursor.value());
            self.budget.spend(trees.preflight_version(key, &version)?);
            on_entry = cursor.next()?;
            steps += 1;
            self.budget.spend(u32::from(steps.is_multiple_of(ENTRIES_PER_UNIT)));
            if on_entry && self.budget.is_spent() {
                *reached = Some(cursor.key()?);
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Runs a range of a write transaction, at the revision that it would read.
    fn range(&mut self, range: &RangeRequest<'_>) -> Result<bool, PageError> {
        if !self.begin_part() {
            return Ok(true);
        }
        let compacted = self.trees.compact_revision;
        // A rejected range reads nothing.
        let Ok(at) = resolve_revision(range.revision, self.revision, compacted) else {
            return Ok(self.end_part());
        };
        let read = self.progress.range.take();
        let mut read = read.unwrap_or_else(|| Box::new(RangeRead::new(range, at, self.revision)));
        let step = read.step(self.trees, self.revision, self.budget);
        if matches!(step, Ok(Ok(Step::More)) | Err(_)) {
            read.take_chunk();
            self.progress.range = Some(read);
            return step.map(|_| false);
        }
        Ok(self.end_part())
    }

    /// Reads a lease and every key attached to it.
    fn lease(&mut self, id: i64) -> Result<bool, PageError> {
        if !self.begin_part() {
            return Ok(true);
        }
        let Trees { store, system, .. } = self.trees;
        if id == 0 || lease::lookup(store, system, id)?.is_none() {
            return Ok(self.end_part());
        }
        if self.progress.next_key.is_empty() {
            // The smallest possible key.
            self.progress.next_key.push(0);
        }
        while let Some(key) = lease::key_at_or_after(store, system, id, &self.progress.next_key)? {
            self.trees.preflight_change(key, id)?;
            let key = key.to_vec();
            self.progress.next_key = key;
            // Continue at the key's successor.
            self.progress.next_key.push(0);
            self.budget.spend(CHANGE_UNITS);
            if self.budget.is_spent() {
                return Ok(false);
            }
        }
        Ok(self.end_part())
    }
}

/// Work units for the preflight of one changed key.
const CHANGE_UNITS: u32 = 2;
/// Adjacent entries read per work unit.
const ENTRIES_PER_UNIT: u32 = 8;
