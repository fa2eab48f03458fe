//! Applies the steps with which a *standby* copies another cluster, its *source*, until it is
//! promoted. Changes keep the source's revisions.
//!
//! A change is written when it arrives, and published when its revision is complete. The changes
//! from a snapshot are published together. Until then reads see the previous revision.
//!
//! Invariants:
//! - Only steps change a standby's keys, leases and users, and no time passes for its leases.
//! - Steps are numbered. One with another number than the next is refused, so a step that was
//!   prepared for an earlier state has no effect.
//! - A step that is refused changes nothing. One that fails on a corrupt page publishes nothing, because
//!   the replay after the repair must arrive at the same revision.
//! - History that a snapshot lacks is compacted as the snapshot is published.
//! - The lease of every live key exists.
//! - After a mismatch with the source is recorded, only a promotion with a bump changes the store.
//! - A store is promoted at most once, and only while all of its changes are published.
//!
//! Source: `docs/format/command.md`.

use api::{KeyValue, Reject};

use super::{Engine, Followed};
use crate::auth::{Auth, Edit};
use crate::command::import::{REVISION_MAX, Record};
use crate::command::standby::{AuthVersion, HistoryMark, Mismatch, Step};
use crate::lease::{self, Lease, LeaseChange};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Version};
use crate::page::map::PageError;
use crate::tree::{EntryFlags, Misses};

/// The key of the [`Standby`] record in the system tree.
const STATE_KEY: &[u8] = b"S";
/// The TTL of a lease that is known only from a key. The writer replaces it before it publishes the key.
const UNKNOWN_TTL_S: i64 = 3_600;

/// The state of a store that is or was a standby.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standby {
    /// Whether it has become an ordinary store.
    pub is_promoted: bool,
    /// Whether a first snapshot is published.
    pub has_base: bool,
    /// The number of steps applied.
    pub sequence: u64,
    /// The source's cluster ID, from the first snapshot on.
    pub source_id: u64,
    /// The position of the last change written.
    pub last: Position,
    /// While a snapshot is being loaded: its compact revision.
    pub loading: Option<i64>,
    /// Which of the source's users and roles it has.
    pub accounts: AuthVersion,
    /// The history that its newest changes belong to.
    pub mark: HistoryMark,
    /// Why it has stopped copying for good.
    pub mismatch: Option<Mismatch>,
}

impl Standby {
    fn decode(value: &[u8]) -> Standby {
        let flag = |bit: u8| value[0] >> bit & 1 == 1;
        let number = |at: usize| {
            value
                .get(at..)
                .and_then(<[u8]>::first_chunk)
                .map_or(0, |bytes| u64::from_le_bytes(*bytes))
        };
        Standby {
            is_promoted: flag(0),
            has_base: flag(1),
            sequence: number(1),
            source_id: number(9),
            loading: flag(2).then(|| number(17).cast_signed()),
            accounts: AuthVersion { is_enabled: flag(3), revision: number(25) },
            last: Position::from_key(&value[33..45]),
            mark: HistoryMark::stored(number(45), number(53).cast_signed()),
            mismatch: Mismatch::from_number(number(61)),
        }
    }

    fn encode(&self) -> Vec<u8> {
        let Standby { is_promoted, has_base, sequence, source_id, last, loading, accounts, .. } =
            *self;
        let flags = [is_promoted, has_base, loading.is_some(), accounts.is_enabled];
        let mut out = vec![flags.iter().rev().fold(0, |bits, flag| bits << 1 | u8::from(*flag))];
        let numbers =
            [sequence, source_id, loading.unwrap_or(0).cast_unsigned(), accounts.revision];
        out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
        out.extend_from_slice(&last.to_key());
        // Only the steps of cluster version 5 set these.
        let mismatch = self.mismatch.map_or(0, |mismatch| mismatch as u64);
        let numbers = [self.mark.id.unwrap_or(0), self.mark.revision.cast_unsigned(), mismatch];
        if numbers != [0; 3] {
            out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
        }
        out
    }

    /// Whether it needs a first snapshot, or the rest of a later one.
    pub fn is_loading(&self) -> bool {
        !self.has_base || self.loading.is_some()
    }

    /// Whether a store at `revision` has a first snapshot, and no changes that are not published.
    pub fn is_complete(&self, revision: i64) -> bool {
        !self.is_loading() && self.last.main <= revision
    }
}

/// A step that has passed all checks, with the users and roles that it leads to.
struct Plan<'a> {
    step: Step<'a>,
    accounts: Option<(Auth, Vec<Edit>)>,
}

impl Engine {
    /// Whether the store is a standby that has not been promoted.
    #[inline]
    pub fn is_standby(&self) -> bool {
        self.standby.is_some_and(|standby| !standby.is_promoted)
    }

    /// The state of a store that is or was a standby.
    pub fn standby(&self) -> Option<Standby> {
        self.standby
    }

    /// Passes the keys from `from` on to `sink`, the live ones with their versions, until it returns
    /// false. This includes changes that are not published. Returns true after the last key.
    pub fn newest_keys(
        &self,
        from: &[u8],
        mut sink: impl FnMut(&[u8], Option<KeyValue<'_>>) -> bool,
    ) -> Result<bool, PageError> {
        let mut cursor = self.trees.keys.cursor(&self.trees.store);
        let mut on_entry = cursor.seek_at_or_after(from)?;
        while on_entry {
            let version = Version::decode(cursor.value());
            let key = cursor.key()?;
            let buffer = &mut Vec::new();
            let live =
                (!version.is_tombstone()).then(|| self.trees.key_value(key, &version, buffer));
            if !sink(key, live.transpose()?) {
                return Ok(false);
            }
            on_entry = cursor.next()?;
        }
        Ok(true)
    }

    /// Reads the state from the system tree of a checkpoint.
    pub(super) fn load_standby(&mut self) -> Result<(), PageError> {
        let Trees { store, system, .. } = &self.trees;
        self.standby = system.get(store, STATE_KEY)?.map(Standby::decode);
        Ok(())
    }

    #[cold]
    #[inline(never)]
    pub(super) fn apply_standby(
        &mut self,
        step: &[u8],
        budget: &mut WorkBudget,
    ) -> Result<Result<Followed, Reject>, PageError> {
        let Plan { step, accounts } = match self.plan_step(step) {
            Ok(plan) => plan,
            Err(reject) => return Ok(Err(reject)),
        };
        let (mut state, mut followed) = (self.standby.unwrap_or_default(), Followed::default());
        let (mut revision, mut compact_revision, mut new_auth) = (self.revision, 0, None);
        match step {
            Step::Begin | Step::Barrier => {}
            Step::Mark(mark) => state.mark = mark,
            Step::Stop(mismatch) => state.mismatch = Some(mismatch),
            Step::Load { source_id, compact_revision } => {
                (state.source_id, state.loading) = (source_id, Some(compact_revision));
            }
            Step::Changes { records, complete } => {
                for record in &records {
                    self.import_record(record)?;
                    if let Record::Put { kv, .. } = record
                        && kv.lease != 0
                        && self.lease(kv.lease)?.is_none()
                    {
                        self.set_lease(
                            Lease { id: kv.lease, ttl_s: UNKNOWN_TTL_S },
                            &mut followed,
                        )?;
                    }
                    state.last = record.position().expect("a step of changes has only those");
                    budget.spend(1);
                }
                if complete != 0 {
                    (revision, state.has_base) = (complete, true);
                    compact_revision = state.loading.take().unwrap_or(0);
                }
            }
            Step::Compact { revision } => compact_revision = revision,
            Step::Grant { records } => {
                for record in records {
                    let Record::Lease(lease) = record else { unreachable!("it has only leases") };
                    self.set_lease(lease, &mut followed)?;
                    budget.spend(1);
                }
            }
            Step::End { ids } => {
                for id in ids {
                    if self.is_lease_unused(id)? {
                        lease::remove(&mut self.trees.store, &mut self.trees.system, id)?;
                        followed.leases.push(LeaseChange::Revoked(id));
                    }
                    budget.spend(1);
                }
            }
            Step::Accounts { version, .. } => {
                let (auth, edits) = accounts.expect("the plan has the accounts");
                let Trees { store, system, .. } = &mut self.trees;
                edits.iter().try_for_each(|edit| edit.write(store, system))?;
                (new_auth, state.accounts, followed.has_accounts) = (Some(auth), version, true);
            }
            Step::Promote { bump } => {
                revision += bump;
                compact_revision = if bump == 0 { 0 } else { revision };
                (state.is_promoted, followed.is_promotion) = (true, true);
            }
        }
        state.sequence += 1;
        let Trees { store, system, .. } = &mut self.trees;
        system.insert(store, STATE_KEY, &state.encode(), EntryFlags::default())?;
        (self.standby, self.revision) = (Some(state), revision);
        if self.compact_revision().max(0) < compact_revision {
            self.apply_compact(compact_revision);
        }
        if let Some(auth) = new_auth {
            self.auth = auth;
        }
        Ok(Ok(followed))
    }

    /// Reads the pages that applying `step` now may need.
    #[cold]
    #[inline(never)]
    pub(super) fn check_standby(&self, step: &[u8]) -> Result<(), PageError> {
        let (trees, mut misses) = (&self.trees, Misses::default());
        let system_key = |key: &[u8]| trees.system.preflight_in_batch(&trees.store, key);
        misses.note(system_key(STATE_KEY));
        let Ok(Plan { step, accounts }) = self.plan_step(step) else { return misses.finish() };
        match step {
            Step::Changes { records, .. } | Step::Grant { records } => {
                self.check_records(&records, &mut misses);
            }
            Step::End { ids } => {
                for id in ids.into_iter().filter(|id| *id != 0) {
                    misses.note(system_key(&lease::record_key(id)));
                    misses.note(self.is_lease_unused(id));
                }
            }
            _ => {}
        }
        for edit in accounts.iter().flat_map(|(_, edits)| edits) {
            misses.note(system_key(&edit.entry().0));
        }
        misses.finish()
    }

    /// Checks a step against the store's state.
    fn plan_step<'a>(&self, step: &'a [u8]) -> Result<Plan<'a>, Reject> {
        let (sequence, step) = Step::decode(step).map_err(|_| Reject::StandbyStepInvalid)?;
        if self.cluster_version < step.first_version() {
            return Err(Reject::StandbyStepInvalid);
        }
        let state = match self.standby {
            None if step == Step::Begin && self.is_unwritten() => Standby::default(),
            Some(state) if !state.is_promoted => state,
            _ => return Err(Reject::NotStandby),
        };
        let is_stopped = state.mismatch.is_some() && !matches!(step, Step::Promote { bump: 1.. });
        if is_stopped || (step.is_numbered() && sequence != state.sequence) {
            return Err(Reject::StandbyStepOutdated);
        }
        let mut accounts = None;
        let is_valid = match &step {
            Step::Begin => self.standby.is_none(),
            Step::Load { source_id, compact_revision } => {
                (state.source_id == 0 || state.source_id == *source_id)
                    && state.loading <= Some(*compact_revision)
            }
            Step::Changes { records, complete } => self.may_follow(&state, records, *complete),
            Step::Compact { revision } => *revision <= self.revision,
            Step::Grant { .. }
            | Step::End { .. }
            | Step::Mark(_)
            | Step::Barrier
            | Step::Stop(_) => true,
            Step::Accounts { records, version } => {
                accounts = self.plan_accounts(records, *version);
                accounts.is_some()
            }
            Step::Promote { bump } => {
                state.is_complete(self.revision) && *bump <= REVISION_MAX - self.revision
            }
        };
        if is_valid { Ok(Plan { step, accounts }) } else { Err(Reject::StandbyStepInvalid) }
    }

    fn may_follow(&self, state: &Standby, records: &[Record<'_>], complete: i64) -> bool {
        let is_new = |at: Position| state.last < at && self.revision < at.main;
        let revision_min = self.revision.max(state.loading.unwrap_or(0));
        (state.has_base || state.loading.is_some())
            && records.first().and_then(Record::position).is_none_or(is_new)
            && (complete == 0 || revision_min <= complete)
    }

    fn plan_accounts(
        &self,
        records: &[Record<'_>],
        version: AuthVersion,
    ) -> Option<(Auth, Vec<Edit>)> {
        let changes = records.iter().filter_map(|record| match record {
            Record::Account(change) => Some(*change),
            _ => None,
        });
        let enable = version.is_enabled.then_some(api::AuthChange::Enable);
        self.auth.replaced(changes.chain(enable), version.revision).ok()
    }

    fn set_lease(&mut self, lease: Lease, followed: &mut Followed) -> Result<(), PageError> {
        let Trees { store, system, .. } = &mut self.trees;
        if lease::store_lease(store, system, lease, Some(self.lease_clock_ms))? {
            followed.leases.push(LeaseChange::Revoked(lease.id));
        }
        followed.leases.push(LeaseChange::Granted(lease));
        Ok(())
    }

    /// Whether a lease exists and has no keys.
    fn is_lease_unused(&self, id: i64) -> Result<bool, PageError> {
        let Trees { store, system, .. } = &self.trees;
        Ok(self.lease(id)?.is_some() && lease::first_key(store, system, id)?.is_none())
    }
}
