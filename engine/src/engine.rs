//! The replicated state machine of one Raft group: it applies log entries and produces responses
//! and watch events.
//!
//! Applying an entry reads only the entry and the replicated state, so replicas at the same applied
//! index have identical pages. Long entries and long reads run in slices, each bounded by a
//! [`WorkBudget`]. A revision is *published*, that is, visible to reads, when its entry has been
//! applied completely.
//!
//! Invariants:
//! - The published revision never decreases.
//! - The compact revision is at most the published revision.
//! - A checkpoint never contains part of an entry.
//!
//! Source: `docs/design/storage.md` and `docs/format/versions.md`.

mod apply;
mod changed_ranges;
mod load;

use api::{
    Access, AlarmType, Caller, Charge, ClusterVersion, EventListMark, KeyRange, KeyValue, Member,
    OverBudget, ProposalId, RangeRequest, RangeResponse, Reject, Response, TxnRequest, TxnResponse,
    VersionLayout,
};

use crate::auth::Auth;
use crate::command::Malformed;
use crate::lease::{self, Lease, LeaseChange};
use crate::limits::STALE_ATTACHMENTS_SKIPPED_MAX;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::hash::{HashRead, KvHash};
use crate::mvcc::read::history;
use crate::mvcc::read::history::{EventSink, HistoryProgress, SinkState};
use crate::mvcc::read::open_txn::OpenTxn;
use crate::mvcc::read::range::{RangeRead, resolve_revision};
use crate::mvcc::read::txn_read::TxnRead;
use crate::mvcc::read::versions_read::VersionsRead;
use crate::mvcc::scrub::Scrub;
use crate::mvcc::system::{self, GroupState};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Position;
use crate::mvcc::write::range_tombstone::RangeTombstone;
use crate::mvcc::write::run::OpExecutor;
use crate::mvcc::write::txn::PathResolver;
use crate::mvcc::{compaction, members, verify};
use crate::page::checkpoint::CheckpointPlan;
use crate::page::map::{Corruption, PAGE_SIZE_BYTES, PageMap};
use crate::page::meta::Meta;
use crate::page::store::Store;
use crate::tree::Tree;

/// The key-value store of one Raft group.
#[derive(Debug)]
pub struct Engine<M> {
    trees: Trees<M>,
    /// The published revision, which reads see.
    revision: i64,
    compact_mark: Position,
    applied_index: u64,
    applied_term: u64,
    genesis: Option<Genesis>,
    cluster_version: ClusterVersion,
    /// See [`crate::lease`].
    lease_clock_ms: u64,
    /// The active alarms, mirrored from the system tree. There are at most two per member.
    alarms: Vec<(u64, AlarmType)>,
    auth: Auth,
    /// Bytes of entries applied since the interval began.
    interval_bytes: u64,
    /// A `Checkpoint` entry has requested the end of the interval.
    checkpoint_requested: bool,
    /// The member ID and incarnation whose proposals get responses with key-values; `None` means
    /// all proposals.
    local_proposer: Option<(u64, u64)>,
    /// The entry that is being applied in slices.
    long_entry: Option<LongEntry>,
}

/// The state of a long entry between two slices.
#[derive(Debug)]
struct LongEntry {
    index: u64,
    term: u64,
    entry: Vec<u8>,
    stage: Box<Stage>,
    events_start: EventListMark,
    too_many_events: bool,
}

/// The progress of a long entry.
#[derive(Debug)]
enum Stage {
    /// Evaluating the guards of a transaction.
    Path(PathResolver),
    /// Validating the operations of the chosen branches, starting at `slot`.
    Check { path: Vec<bool>, slot: usize },
    /// Executing the operations.
    Ops { path: Vec<bool>, executor: OpExecutor },
    /// Deleting the keys of a lease.
    Revoke { executor: OpExecutor },
}

/// The result of applying an entry, or one slice of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The entry is applied and its revision published.
    Done(Outcome),
    /// The entry is long: call [`Engine::apply_more`] in the next step. Until it is done, reads see
    /// the last published revision.
    More,
}

/// The outcome of an applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The ID of the proposal.
    pub proposal: ProposalId,
    /// The response, which is the same on every replica.
    pub response: Response,
    /// Whether the caller's event list received all events of the entry.
    pub events: EventsState,
    /// For an entry with too many events: ranges that contain all changed keys. `None` means that
    /// any key may have changed.
    pub changed_ranges: Option<Vec<KeyRange>>,
    /// For a transaction with long ranges: the reads that remain. [`Engine::open_txn_step`]
    /// finishes them and returns the full response, which `response` is not. Set only if a response
    /// is wanted.
    pub open: Option<Box<OpenTxn>>,
    /// The charge for the key-values of the response. After an error the entry is applied in full, but
    /// `response` lacks key-values and must not be sent.
    pub memory: Result<Charge, OverBudget>,
    /// The lease that the entry granted or revoked.
    pub lease_change: Option<LeaseChange>,
    /// Whether the authentication state may have changed.
    pub auth_changed: bool,
    /// Whether alarms may have changed.
    pub alarms_changed: bool,
    /// Whether the member list may have changed.
    pub members_changed: bool,
}

/// Whether a caller's list holds all events of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventsState {
    /// The list has all events, or there were none.
    Complete,
    /// The events exceed `ENTRY_EVENTS_SIZE_BYTES_MAX` or come from a range tombstone. The list has
    /// none of them, and watchers must read history.
    TooMany,
}

/// Why an entry could not be applied. The replica cannot continue applying.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// A page is corrupt: repair it, reopen the checkpoint and replay the log.
    #[error(transparent)]
    Corruption(#[from] Corruption),
    /// This binary cannot decode a committed entry.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The group's first entry is not a `Genesis` that this binary supports.
    #[error("the first log entry does not set storage parameters that this release supports")]
    Genesis,
}

/// Why a checkpoint cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// A page is corrupt.
    #[error(transparent)]
    Corruption(#[from] Corruption),
    /// The group state in the meta page has an unknown format.
    #[error("the checkpoint has an unknown format: a newer corestone wrote it")]
    State,
}

/// The result of one slice of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<T> {
    /// The read is complete.
    Done(T),
    /// The budget is spent; continue in the next step.
    More,
}

/// The position up to which compaction has removed old versions. The next `CompactStep` must name
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub struct CompactMark {
    pub main: i64,
    pub sub: i64,
}

/// The parameters that determine page contents. The group's first log entry sets them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Genesis {
    pub page_size_bytes: u32,
    pub value_inline_bytes_max: u32,
    pub interval_pages_max: u32,
    pub interval_bytes_max: u64,
    pub range_tombstone_keys_min: u32,
    pub version_layout: VersionLayout,
}

impl<M: PageMap> Engine<M> {
    /// Creates an empty store for `group`. Its first entry must be `Genesis`.
    pub fn create(map: M, group: u64) -> Engine<M> {
        let trees = Trees::new(Store::create(map, group), [Tree::EMPTY; 3], -1);
        Engine::new(trees, GroupState::fresh(), 0, Vec::new())
    }

    /// Opens the store at the checkpoint `meta`.
    pub fn open(map: M, meta: &Meta) -> Result<Engine<M>, OpenError> {
        let state = GroupState::decode(&meta.state).ok_or(OpenError::State)?;
        let mut trees = Trees::new(Store::open(map, meta)?, meta.trees, state.compact_revision);
        trees.range_tombstones = range_tombstones_of(&state, meta)?;
        let alarms = system::alarms(&trees.store, &trees.system)?;
        let auth = Auth::load(&trees.store, &trees.system)?;
        let mut engine = Engine::new(trees, state, meta.applied_index, alarms);
        engine.auth = auth;
        Ok(engine)
    }

    /// Switches to a newer checkpoint whose pages are already in the file, such as an installed
    /// snapshot. Discards everything applied since the last checkpoint, including a long entry in
    /// progress.
    ///
    /// # Errors
    /// [`OpenError`] if the pages do not match the meta page. The store must not be used then.
    pub fn reopen(&mut self, meta: &Meta) -> Result<(), OpenError> {
        let durable = self.trees.store.durable_interval();
        assert!(durable < meta.interval, "a snapshot is newer than the durable checkpoint");
        self.restore(meta)
    }

    /// Returns to the newest durable checkpoint, `meta`, after an entry failed to apply. The caller
    /// applies the later entries again, with the same outcomes. It is safe to retry after an error.
    ///
    /// # Errors
    /// As for [`Engine::reopen`].
    pub fn rewind(&mut self, meta: &Meta) -> Result<(), OpenError> {
        assert!(meta.interval == self.trees.store.durable_interval());
        self.restore(meta)
    }

    fn restore(&mut self, meta: &Meta) -> Result<(), OpenError> {
        let state = GroupState::decode(&meta.state).ok_or(OpenError::State)?;
        let range_tombstones = range_tombstones_of(&state, meta)?;
        let trees = &mut self.trees;
        trees.store.reopen(meta)?;
        trees.restore(meta.trees, range_tombstones);
        trees.compact_revision = state.compact_revision;
        if let Some(genesis) = state.genesis {
            trees.configure(&genesis);
        }
        self.alarms = system::alarms(&trees.store, &trees.system)?;
        self.auth = Auth::load(&trees.store, &trees.system)?;
        self.revision = state.revision;
        self.compact_mark = state.compact_mark;
        self.applied_index = meta.applied_index;
        self.applied_term = state.applied_term;
        self.genesis = state.genesis;
        self.cluster_version = state.cluster_version;
        self.lease_clock_ms = state.lease_clock_ms;
        self.interval_bytes = 0;
        self.checkpoint_requested = false;
        self.long_entry = None;
        Ok(())
    }

    fn new(
        mut trees: Trees<M>,
        state: GroupState,
        applied_index: u64,
        alarms: Vec<(u64, AlarmType)>,
    ) -> Engine<M> {
        if let Some(genesis) = state.genesis {
            trees.configure(&genesis);
        }
        Engine {
            trees,
            revision: state.revision,
            compact_mark: state.compact_mark,
            applied_index,
            applied_term: state.applied_term,
            genesis: state.genesis,
            cluster_version: state.cluster_version,
            lease_clock_ms: state.lease_clock_ms,
            alarms,
            auth: Auth::default(),
            interval_bytes: 0,
            checkpoint_requested: false,
            local_proposer: None,
            long_entry: None,
        }
    }

    /// The page store, for access to its map, counters and free runs.
    pub fn store(&self) -> &Store<M> {
        &self.trees.store
    }

    /// The trees, for the tests of the layers below.
    #[cfg(test)]
    pub(crate) fn trees(&self) -> &Trees<M> {
        &self.trees
    }

    /// The mutable page store, for writing a checkpoint plan into an in-memory map.
    pub fn store_mut(&mut self) -> &mut Store<M> {
        &mut self.trees.store
    }

    // ---- reads ----

    /// Reads one key at `revision` (0 or less means the newest) without copying it. This is the hot
    /// read path.
    pub fn get<'s>(
        &'s self,
        key: &'s [u8],
        revision: i64,
    ) -> Result<Result<Option<KeyValue<'s>>, Reject>, Corruption> {
        let at = match resolve_revision(revision, self.revision, self.compact_revision()) {
            Ok(at) => at,
            Err(reject) => return Ok(Err(reject)),
        };
        Ok(Ok(match self.trees.get_at(key, at)? {
            Some(version) => Some(self.trees.key_value(key, &version)?),
            None => None,
        }))
    }

    /// Reads a whole range in one call.
    pub fn range(
        &self,
        request: &RangeRequest<'_>,
    ) -> Result<Result<RangeResponse, Reject>, Corruption> {
        match self.range_start(request) {
            Ok(mut read) => run_to_completion(|budget| self.range_step(&mut read, budget)),
            Err(reject) => Ok(Err(reject)),
        }
    }

    /// Begins a range that may take several steps.
    pub fn range_start(&self, request: &RangeRequest<'_>) -> Result<RangeRead, Reject> {
        let at = resolve_revision(request.revision, self.revision, self.compact_revision())?;
        Ok(RangeRead::new(request, at, self.revision))
    }

    /// Continues a range read.
    ///
    /// If compaction passes its revision, a read at the newest revision restarts unless it has
    /// already returned a chunk; any other read is rejected. The response's revision is the store's
    /// revision when the read began.
    pub fn range_step(
        &self,
        read: &mut RangeRead,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<RangeResponse>, Reject>, Corruption> {
        read.step(&self.trees, self.revision, budget)
    }

    /// Runs a read-only transaction in one call. Panics if it reaches a put or a delete.
    pub fn txn_read(
        &self,
        txn: &TxnRequest<'_>,
    ) -> Result<Result<TxnResponse, Reject>, Corruption> {
        let mut read = self.txn_read_start();
        run_to_completion(|budget| self.txn_read_step(txn, &mut read, budget))
    }

    /// Begins a read-only transaction that may take several steps.
    pub fn txn_read_start(&self) -> TxnRead {
        TxnRead::new(self.revision)
    }

    /// Continues a read-only transaction. Pass the same `txn` in every step.
    pub fn txn_read_step(
        &self,
        txn: &TxnRequest<'_>,
        read: &mut TxnRead,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<TxnResponse>, Reject>, Corruption> {
        read.step(&self.trees, txn, self.revision, budget)
    }

    /// Continues reading the response of an applied transaction. Do not apply a compaction until it
    /// is done: one that passes its revision makes the rest fail.
    pub fn open_txn_step(
        &self,
        txn: &mut OpenTxn,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<TxnResponse>, Reject>, Corruption> {
        txn.step(&self.trees, budget)
    }

    /// Passes the published events from `from` through main revision `to` to `sink`, in order, with
    /// the previous key-values if the sink wants them. Rejects a `from` before the compact
    /// revision.
    pub fn history(
        &self,
        from: Position,
        to: i64,
        budget: &mut WorkBudget,
        sink: &mut dyn EventSink,
    ) -> Result<Result<HistoryProgress, Reject>, Corruption> {
        if from.main < self.compact_revision() {
            return Ok(Err(Reject::Compacted));
        }
        let from = from.max(Position::first_of(0));
        history::scan(&self.trees, from, to.min(self.revision), budget, sink).map(Ok)
    }

    /// Begins reading all key-values of the newest revision in the order in which they were
    /// written. The read holds about `window_size_bytes_max` of keys at a time and scans all keys
    /// once per window.
    pub fn versions_start(&self, window_size_bytes_max: usize) -> VersionsRead {
        VersionsRead::new(self.revision, self.revision, window_size_bytes_max)
    }

    /// Continues a versions read until the budget is spent or `sink` is full. The read is rejected
    /// once its revision is compacted. After a corrupt page is repaired, it resumes where it
    /// stopped.
    pub fn versions_step(
        &self,
        read: &mut VersionsRead,
        budget: &mut WorkBudget,
        sink: &mut dyn FnMut(Position, KeyValue<'_>) -> SinkState,
    ) -> Result<Result<Step<()>, Reject>, Corruption> {
        if read.revision() < self.compact_revision() {
            return Ok(Err(Reject::Compacted));
        }
        let is_done = read.step(&self.trees, budget, sink)?;
        Ok(Ok(if is_done { Step::Done(()) } else { Step::More }))
    }

    /// Begins HashKV at `revision` (0 or less: the newest).
    pub fn hash_start(&self, revision: i64) -> Result<HashRead, Reject> {
        let at = resolve_revision(revision, self.revision, self.compact_revision())?;
        Ok(HashRead::new(revision, at, self.compact_revision()))
    }

    /// Continues HashKV. The hash restarts automatically if the compact revision moves.
    pub fn hash_step(
        &self,
        read: &mut HashRead,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<KvHash>, Reject>, Corruption> {
        read.step(&self.trees, self.revision, budget)
    }

    /// Computes HashKV in one call.
    pub fn hash_kv(&self, revision: i64) -> Result<Result<KvHash, Reject>, Corruption> {
        match self.hash_start(revision) {
            Ok(mut read) => run_to_completion(|budget| self.hash_step(&mut read, budget)),
            Err(reject) => Ok(Err(reject)),
        }
    }

    /// Scrubs about `pages_max` more pages. Returns true when every page has been verified. After a
    /// corrupt page is repaired, the scrub resumes where it stopped.
    pub fn scrub_step(&self, scrub: &mut Scrub, pages_max: u32) -> Result<bool, Corruption> {
        scrub.step(&self.trees, self.revision, pages_max)
    }

    // ---- leases, alarms, members ----

    /// A lease by id.
    pub fn lease(&self, id: i64) -> Result<Option<Lease>, Corruption> {
        lease::lookup(&self.trees.store, &self.trees.system, id)
    }

    /// All leases by id.
    pub fn leases(&self) -> Result<Vec<Lease>, Corruption> {
        lease::all(&self.trees.store, &self.trees.system)
    }

    /// All leases by id, each with a lower bound of the milliseconds since its last renewal. The bound is
    /// 0 in cluster version 1, which does not replicate renewals.
    pub fn lease_ages(&self) -> Result<Vec<(Lease, u64)>, Corruption> {
        lease::ages(&self.trees.store, &self.trees.system, self.lease_clock_ms)
    }

    /// Passes the keys attached to a lease to `sink`, in key order.
    pub fn lease_keys(&self, id: i64, sink: &mut dyn FnMut(&[u8])) -> Result<(), Corruption> {
        let Trees { store, system, range_tombstones, .. } = &self.trees;
        if id == 0 {
            return Ok(());
        }
        if range_tombstones.is_empty() {
            return lease::for_each_key(store, system, id, sink);
        }
        // Keys under a range tombstone stay attached until compaction, so filter them out.
        let mut checked = Ok(());
        lease::for_each_key(store, system, id, &mut |key| {
            if checked.is_ok() {
                checked = self.trees.is_leased_by(id, key).map(|is_held| {
                    if is_held {
                        sink(key);
                    }
                });
            }
        })?;
        checked
    }

    /// Returns the first key at or after `from` that a lease holds.
    ///
    /// Keys under a range tombstone stay attached until compaction. To bound the work, at most
    /// `STALE_ATTACHMENTS_SKIPPED_MAX` of them are skipped, and the next one counts as held.
    fn next_lease_key(&self, id: i64, from: &[u8]) -> Result<Option<Vec<u8>>, Corruption> {
        let Trees { store, system, range_tombstones, .. } = &self.trees;
        if id == 0 {
            return Ok(None);
        }
        let mut next = match from {
            [] => lease::first_key(store, system, id)?,
            from => lease::key_at_or_after(store, system, id, from)?,
        };
        for _ in 0..STALE_ATTACHMENTS_SKIPPED_MAX {
            let Some(key) = next else { return Ok(None) };
            if range_tombstones.is_empty() || self.trees.is_leased_by(id, key)? {
                break;
            }
            next = lease::key_at_or_after(store, system, id, &[key, &[0]].concat())?;
        }
        Ok(next.map(<[u8]>::to_vec))
    }

    /// Checks that the caller has the `wanted` access to every key of a lease.
    pub fn check_lease(
        &self,
        caller: Option<&Caller<'_>>,
        wanted: Access,
        id: i64,
    ) -> Result<Result<(), Reject>, Corruption> {
        let mut next_key = |lease, from: &[u8]| self.next_lease_key(lease, from);
        self.auth.check_lease(caller, wanted, id, &mut next_key)
    }

    /// The active alarms, ordered by member.
    pub fn alarms(&self) -> &[(u64, AlarmType)] {
        &self.alarms
    }

    /// The authentication state.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// The members, ordered by ID. Empty before bootstrap.
    pub fn members(&self) -> Result<Vec<Member>, Corruption> {
        members::members(&self.trees.store, &self.trees.system)
    }

    /// Ids of members that were removed, ascending.
    pub fn removed_ids(&self) -> Result<Vec<u64>, Corruption> {
        members::removed_ids(&self.trees.store, &self.trees.system)
    }

    // ---- state ----

    /// The published revision; 1 in a fresh store.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The compact revision; -1 before the first compaction.
    pub fn compact_revision(&self) -> i64 {
        self.trees.compact_revision
    }

    /// The mark that the next `CompactStep` must name, or `None` if nothing is left to remove.
    pub fn compact_pending(&self) -> Option<CompactMark> {
        let Position { main, sub } = self.compact_mark;
        (self.compact_mark < compaction::end(&self.trees))
            .then_some(CompactMark { main, sub: i64::from(sub) })
    }

    /// Index of the last entry applied.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// Term of the last entry applied.
    pub fn applied_term(&self) -> u64 {
        self.applied_term
    }

    /// The group's first entry, once applied.
    pub fn genesis(&self) -> Option<Genesis> {
        self.genesis
    }

    /// The cluster version, as applied.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.cluster_version
    }

    /// The number of live keys, including the changes made so far by a long entry in progress.
    pub fn keys_count(&self) -> u64 {
        self.trees.keys.weight
    }

    /// Bytes of the page file.
    pub fn db_size_bytes(&self) -> u64 {
        self.trees.store.pages() * PAGE_SIZE_BYTES as u64
    }

    /// Bytes of pages in use.
    pub fn in_use_size_bytes(&self) -> u64 {
        self.trees.store.pages_in_use() * PAGE_SIZE_BYTES as u64
    }

    /// Checks the invariants of the whole store and panics if one is violated. This is slow and
    /// meant for simulations and tests. No entry may be in progress.
    pub fn verify(&self) -> Result<(), Corruption> {
        assert!(self.long_entry.is_none());
        assert!(self.compact_revision() <= self.revision);
        verify::verify(&self.trees)
    }

    // ---- checkpoints ----

    /// Whether the interval has to end before the next entry is applied.
    pub fn interval_is_full(&self) -> bool {
        let Some(genesis) = self.genesis.filter(|_| self.long_entry.is_none()) else {
            return false;
        };
        self.checkpoint_requested
            || genesis.interval_bytes_max <= self.interval_bytes
            || u64::from(genesis.interval_pages_max) <= self.trees.store.dirty_pages()
    }

    /// How full the checkpoint interval is, in thousandths.
    pub fn interval_used_permille(&self) -> u64 {
        let Some(genesis) = self.genesis else { return 0 };
        let of = |used: u64, max: u64| used.saturating_mul(1_000) / max.max(1);
        let bytes = of(self.interval_bytes, genesis.interval_bytes_max);
        let pages = of(self.trees.store.dirty_pages(), genesis.interval_pages_max.into());
        bytes.max(pages).min(1_000)
    }

    /// Whether the interval may end: no entry is in progress and the previous checkpoint is
    /// durable.
    pub fn may_end_interval(&self) -> bool {
        self.long_entry.is_none() && self.trees.store.may_end_interval()
    }

    /// Checksums up to `pages_max` leaves early while the interval fills up. At its end, when no
    /// entries are applied, only the leaves that changed since then are left.
    pub fn checksum_ahead(&mut self, pages_max: usize) {
        if self.is_interval_late() {
            let late = self.interval_used_permille().saturating_sub(CHECKSUM_AHEAD_PERMILLE);
            self.trees
                .store
                .checksum_ahead(late * 1_000 / (1_000 - CHECKSUM_AHEAD_PERMILLE), pages_max);
        }
    }

    /// Whether there is no checkpoint work to do: no entry is in progress, and the interval is far
    /// enough from full that no leaves are checksummed early.
    pub fn is_idle(&self) -> bool {
        self.long_entry.is_none() && !self.checkpoint_requested && !self.is_interval_late()
    }

    /// Whether the interval is full enough for leaves to be checksummed early. This is called
    /// several times per step, so it avoids a division.
    fn is_interval_late(&self) -> bool {
        let Some(genesis) = self.genesis else { return false };
        let is_late = |used: u64, max: u64| {
            CHECKSUM_AHEAD_PERMILLE.saturating_mul(max) <= used.saturating_mul(1_000)
        };
        is_late(self.interval_bytes, genesis.interval_bytes_max)
            || is_late(self.trees.store.dirty_pages(), genesis.interval_pages_max.into())
    }

    /// Checksums up to `pages_max` pages of a full interval, so that [`Engine::end_interval`] is
    /// quick. Returns true when all pages are done. No entry may be applied between the calls.
    /// Panics unless [`Engine::may_end_interval`].
    pub fn checksum_some(&mut self, pages_max: u64) -> bool {
        assert!(self.may_end_interval());
        self.trees.close_history();
        let roots = self.trees.roots();
        self.trees.store.checksum_some(&roots, pages_max)
    }

    /// Ends the interval and returns what to write. Panics unless [`Engine::may_end_interval`].
    pub fn end_interval(&mut self) -> CheckpointPlan {
        assert!(self.may_end_interval());
        let state = GroupState {
            revision: self.revision,
            compact_revision: self.compact_revision(),
            compact_mark: self.compact_mark,
            applied_term: self.applied_term,
            genesis: self.genesis,
            cluster_version: self.cluster_version,
            lease_clock_ms: self.lease_clock_ms,
            range_tombstones: self
                .trees
                .range_tombstones
                .iter()
                .map(|tombstone| tombstone.revision)
                .collect(),
        };
        self.trees.close_history();
        let mut roots = self.trees.roots();
        let trees = &mut self.trees;
        let plan = trees.store.end_interval(&mut roots, self.applied_index, &state.encode());
        trees.adopt_roots(&roots);
        self.interval_bytes = 0;
        self.checkpoint_requested = false;
        plan
    }

    /// Records that the checkpoint of `interval` is durable, including its meta page.
    pub fn checkpoint_durable(&mut self, interval: u64) {
        self.trees.store.checkpoint_durable(interval);
    }
}

/// Leaves are checksummed early once the interval is this full, in thousandths. An earlier start
/// wastes work on leaves that change again; a later one leaves more to do at once.
const CHECKSUM_AHEAD_PERMILLE: u64 = 600;

/// The range tombstones of a checkpoint.
fn range_tombstones_of(state: &GroupState, meta: &Meta) -> Result<Vec<RangeTombstone>, OpenError> {
    let range_tombstones = state.range_tombstones.iter().zip(&meta.range_tombstones);
    // Only a tree that compaction is already removing may be without live keys.
    let is_dead =
        |(revision, tree): (&i64, &Tree)| state.compact_revision <= *revision && tree.weight == 0;
    if state.range_tombstones.len() != meta.range_tombstones.len()
        || range_tombstones.clone().any(is_dead)
    {
        return Err(OpenError::State);
    }
    Ok(range_tombstones
        .map(|(revision, keys)| RangeTombstone { revision: *revision, keys: *keys })
        .collect())
}

/// Runs a sliced read with an unlimited budget.
fn run_to_completion<T>(
    mut step: impl FnMut(&mut WorkBudget) -> Result<Result<Step<T>, Reject>, Corruption>,
) -> Result<Result<T, Reject>, Corruption> {
    let mut budget = WorkBudget::unlimited();
    Ok(match step(&mut budget)? {
        Ok(Step::Done(response)) => Ok(response),
        Ok(Step::More) => panic!("an unlimited budget is never spent"),
        Err(reject) => Err(reject),
    })
}
