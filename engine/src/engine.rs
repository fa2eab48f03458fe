//! The state machine of one group: entries of the log in, answers and events out.
//!
//! Deterministic: apply reads the entry and the replicated state only, so replicas at one applied
//! index are equal page by page. Invariants: the published revision never goes back; the compact
//! revision is at most the published one; a checkpoint's boundary never falls inside of an entry.
//! Source: `docs/format/versions.md`; fact sheet of etcd's behaviour.

mod apply;
mod changed_ranges;
mod load;

use std::fmt;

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

/// The store of one group.
#[derive(Debug)]
pub struct Engine<M> {
    trees: Trees<M>,
    /// Published: what reads see.
    revision: i64,
    compact_mark: Position,
    applied_index: u64,
    applied_term: u64,
    genesis: Option<Genesis>,
    cluster_version: ClusterVersion,
    /// See [`crate::lease`].
    lease_clock_ms: u64,
    /// Alarms that are up, as in the system tree; one or two a member.
    alarms: Vec<(u64, AlarmType)>,
    auth: Auth,
    /// Bytes of entries applied since the interval began.
    interval_bytes: u64,
    /// An entry asked for the end of the interval.
    checkpoint_requested: bool,
    /// Whose proposals are answered with key-values; `None` is everyone's.
    local_proposer: Option<(u64, u64)>,
    /// The long entry under way.
    long_entry: Option<LongEntry>,
}

/// A long entry between two slices.
#[derive(Debug)]
struct LongEntry {
    index: u64,
    term: u64,
    entry: Vec<u8>,
    stage: Box<Stage>,
    events_start: EventListMark,
    too_many_events: bool,
}

/// How far a long entry came.
#[derive(Debug)]
enum Stage {
    /// Evaluates the guards of a transaction.
    Path(PathResolver),
    /// Checks the operations on its path, from this one on.
    Check { path: Vec<bool>, slot: usize },
    /// Runs them.
    Ops { path: Vec<bool>, run: OpExecutor },
    /// Deletes the keys of a lease.
    Revoke { run: OpExecutor },
}

/// What came of an entry, or of one slice of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The entry is applied and its revision published.
    Done(Outcome),
    /// A long entry: call [`Engine::apply_more`] in the next step. Reads go on seeing the last
    /// published revision.
    More,
}

/// The outcome of an applied entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// Who proposed it.
    pub proposal: ProposalId,
    /// The answer, the same on every replica.
    pub response: Response,
    /// Whether the list handed in got all events of the entry.
    pub events: EventsState,
    /// Of an entry with too many events: the ranges that all of them lie in. `None` is anywhere.
    pub changed_ranges: Option<Vec<KeyRange>>,
    /// Of a transaction with long ranges: the whole answer, once they are read
    /// ([`Engine::open_txn_step`]). `response` lacks them. Only where answers are wanted.
    pub open: Option<Box<OpenTxn>>,
    /// The charge for the key-values of the response. After an error the entry is applied in full, but
    /// `response` lacks key-values and must not be sent.
    pub memory: Result<Charge, OverBudget>,
    /// What happened to the set of leases.
    pub lease_change: Option<LeaseChange>,
    /// Whether users, roles or whether they count may have changed.
    pub auth_changed: bool,
    /// Whether alarms may have changed.
    pub alarms_changed: bool,
    /// The entry was one about members.
    pub members_changed: bool,
}

/// Whether a caller's list holds all events of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventsState {
    /// All are there (or there were none).
    Complete,
    /// They are more than `ENTRY_EVENTS_SIZE_BYTES_MAX`: the list got none of them, watchers read
    /// history.
    TooMany,
}

/// Why an entry could not be applied: this replica stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyError {
    /// A page is broken: repair it, open the checkpoint again and replay.
    Corruption(Corruption),
    /// A committed entry that this binary cannot read.
    Malformed(Malformed),
    /// The group's first entry is not a `Genesis` this binary can serve.
    Genesis,
}

impl fmt::Display for ApplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ApplyError::Corruption(corruption) => corruption.fmt(f),
            ApplyError::Malformed(malformed) => malformed.fmt(f),
            ApplyError::Genesis => write!(f, "the group's first entry cannot be served"),
        }
    }
}

impl std::error::Error for ApplyError {}

impl From<Corruption> for ApplyError {
    fn from(corruption: Corruption) -> ApplyError {
        ApplyError::Corruption(corruption)
    }
}

impl From<Malformed> for ApplyError {
    fn from(malformed: Malformed) -> ApplyError {
        ApplyError::Malformed(malformed)
    }
}

/// Why a checkpoint cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenError {
    /// A page is broken.
    Corruption(Corruption),
    /// The state in the meta page is not one that this binary writes.
    State,
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenError::Corruption(corruption) => corruption.fmt(f),
            OpenError::State => write!(
                f,
                "its state is of a format that this version does not know: a newer corestone has written it"
            ),
        }
    }
}

impl std::error::Error for OpenError {}

impl From<Corruption> for OpenError {
    fn from(corruption: Corruption) -> OpenError {
        OpenError::Corruption(corruption)
    }
}

/// One slice of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<T> {
    /// The answer.
    Done(T),
    /// The budget is spent; go on in the next step.
    More,
}

/// Where the removal behind the compact revision stands; the next `CompactStep` names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub struct CompactMark {
    pub main: i64,
    pub sub: i64,
}

/// What shapes pages, from the group's first entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Genesis {
    pub page_size_bytes: u32,
    pub value_inline_bytes_max: u32,
    pub interval_pages_max: u32,
    pub interval_bytes_max: u64,
    pub range_tombstone_keys_min: u32,
    pub form: VersionLayout,
}

impl<M: PageMap> Engine<M> {
    /// An empty store of `group`. Its first entry has to be `Genesis`.
    pub fn create(map: M, group: u64) -> Engine<M> {
        let trees = Trees::new(Store::create(map, group), [Tree::EMPTY; 3], -1);
        Engine::new(trees, GroupState::fresh(), 0, Vec::new())
    }

    /// The store as the checkpoint `meta` left it.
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

    /// Goes on from another checkpoint of the group, whose pages lie in the file by now: everything
    /// applied since the last checkpoint is given up, and so is a long entry under way.
    ///
    /// # Errors
    /// [`OpenError`]: the pages are not what the meta page says; nothing of the store may be used.
    pub fn reopen(&mut self, meta: &Meta) -> Result<(), OpenError> {
        let durable = self.trees.store.durable_interval();
        assert!(durable < meta.interval, "a transfer brings something newer");
        self.restore(meta)
    }

    /// Goes back to the newest durable checkpoint, `meta`, after applying an entry failed: what was
    /// applied since is to be applied again, with the same outcome. Calling it again after an error
    /// does no harm.
    ///
    /// # Errors
    /// As [`Engine::reopen`].
    pub fn rewind(&mut self, meta: &Meta) -> Result<(), OpenError> {
        assert!(meta.interval == self.trees.store.durable_interval());
        self.restore(meta)
    }

    fn restore(&mut self, meta: &Meta) -> Result<(), OpenError> {
        let state = GroupState::decode(&meta.state).ok_or(OpenError::State)?;
        let buried = range_tombstones_of(&state, meta)?;
        let trees = &mut self.trees;
        trees.store.reopen(meta)?;
        trees.restore(meta.trees, buried);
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

    /// The store of pages, for its map, counters and holes.
    pub fn store(&self) -> &Store<M> {
        &self.trees.store
    }

    /// For the tests of what stands below.
    #[cfg(test)]
    pub(crate) fn trees(&self) -> &Trees<M> {
        &self.trees
    }

    /// As [`Engine::store`], to write a plan into a map that lives on the heap.
    pub fn store_mut(&mut self) -> &mut Store<M> {
        &mut self.trees.store
    }

    // ---- reads ----

    /// The published state of one key at `revision` (0 or less: the newest), borrowed: the hot read.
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

    /// A whole range in one go.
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

    /// Goes on with it. Overtaken by compaction, a read at the newest revision of which nothing was
    /// taken yet starts again, any other is refused. The answer's revision is the store's when it
    /// began.
    pub fn range_step(
        &self,
        read: &mut RangeRead,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<RangeResponse>, Reject>, Corruption> {
        read.step(&self.trees, self.revision, budget)
    }

    /// A transaction of ranges only, in one go. A put or delete in it is the caller's error.
    pub fn txn_read(
        &self,
        txn: &TxnRequest<'_>,
    ) -> Result<Result<TxnResponse, Reject>, Corruption> {
        let mut read = self.txn_read_start();
        run_to_completion(|budget| self.txn_read_step(txn, &mut read, budget))
    }

    /// Begins a transaction of ranges only that may take several steps.
    pub fn txn_read_start(&self) -> TxnRead {
        TxnRead::new(self.revision)
    }

    /// Goes on with it; the same `txn` is handed in with every step.
    pub fn txn_read_step(
        &self,
        txn: &TxnRequest<'_>,
        read: &mut TxnRead,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<TxnResponse>, Reject>, Corruption> {
        read.step(&self.trees, txn, self.revision, budget)
    }

    /// Reads on for the answer of a transaction that is applied. Until it is done no compaction may be
    /// applied: one that passes its revision refuses the rest.
    pub fn open_txn_step(
        &self,
        txn: &mut OpenTxn,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<TxnResponse>, Reject>, Corruption> {
        txn.step(&self.trees, budget)
    }

    /// Shows the published events from `from` to the end of main revision `to`, in order, with what
    /// they replaced, if the sink wants them. Refused when `from` is before the compact revision.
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

    /// Begins to read all key-values of the newest revision in the order in which they were written.
    /// Keys of about `window_size_bytes_max` are held at a time, and all keys gone through for each.
    pub fn versions_start(&self, window_size_bytes_max: usize) -> VersionsRead {
        VersionsRead::new(self.revision, self.revision, window_size_bytes_max)
    }

    /// Goes on with it, until `sink` is full. Refused once its revision is compacted. After a broken
    /// page it goes on where it stood.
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

    /// Goes on with it; starts again by itself when a compaction moves the compact revision.
    pub fn hash_step(
        &self,
        read: &mut HashRead,
        budget: &mut WorkBudget,
    ) -> Result<Result<Step<KvHash>, Reject>, Corruption> {
        read.step(&self.trees, self.revision, budget)
    }

    /// HashKV in one go.
    pub fn hash_kv(&self, revision: i64) -> Result<Result<KvHash, Reject>, Corruption> {
        match self.hash_start(revision) {
            Ok(mut read) => run_to_completion(|budget| self.hash_step(&mut read, budget)),
            Err(reject) => Ok(Err(reject)),
        }
    }

    /// Reads on through all pages, about so many; true when every one was read and is sound. After a broken
    /// page it goes on where it stood.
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

    /// Keys attached to a lease, in key order, shown to `sink`.
    pub fn lease_keys(&self, id: i64, sink: &mut dyn FnMut(&[u8])) -> Result<(), Corruption> {
        let Trees { store, system, range_tombstones: buried, .. } = &self.trees;
        if id == 0 {
            return Ok(());
        }
        if buried.is_empty() {
            return lease::for_each_key(store, system, id, sink);
        }
        // What was buried is attached until that is compacted.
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

    /// The first key from `from` on that a lease holds. What was buried is attached until that is
    /// compacted; after so many of those the next one is taken for held, rather than to go on for long.
    fn next_lease_key(&self, id: i64, from: &[u8]) -> Result<Option<Vec<u8>>, Corruption> {
        let Trees { store, system, range_tombstones: buried, .. } = &self.trees;
        if id == 0 {
            return Ok(None);
        }
        let mut next = match from {
            [] => lease::first_key(store, system, id)?,
            from => lease::key_at_or_after(store, system, id, from)?,
        };
        for _ in 0..STALE_ATTACHMENTS_SKIPPED_MAX {
            let Some(key) = next else { return Ok(None) };
            if buried.is_empty() || self.trees.is_leased_by(id, key)? {
                break;
            }
            next = lease::key_at_or_after(store, system, id, &[key, &[0]].concat())?;
        }
        Ok(next.map(<[u8]>::to_vec))
    }

    /// Whether the caller may read, or write, all keys of a lease.
    pub fn check_lease(
        &self,
        caller: Option<&Caller<'_>>,
        wanted: Access,
        id: i64,
    ) -> Result<Result<(), Reject>, Corruption> {
        let mut next_key = |lease, from: &[u8]| self.next_lease_key(lease, from);
        self.auth.check_lease(caller, wanted, id, &mut next_key)
    }

    /// Alarms that are up, by member.
    pub fn alarms(&self) -> &[(u64, AlarmType)] {
        &self.alarms
    }

    /// Users, roles, and whether they count.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Members, by id; none before they were founded.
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

    /// What the next `CompactStep` is to name; `None` when nothing is left to remove.
    pub fn compact_pending(&self) -> Option<CompactMark> {
        let Position { main, sub } = self.compact_mark;
        (self.compact_mark < compaction::end(&self.trees))
            .then_some(CompactMark { main, sub: i64::from(sub) })
    }

    /// Index of the last entry applied.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// Term of that entry.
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

    /// Live keys; with a long entry under way, as it has left them so far.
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

    /// Panics if an invariant of the whole store is broken. Slow: for simulations and tests, with no
    /// entry under way.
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

    /// How much of the interval's room is used up, in thousandths.
    pub fn interval_used_permille(&self) -> u64 {
        let Some(genesis) = self.genesis else { return 0 };
        let of = |used: u64, max: u64| used.saturating_mul(1_000) / max.max(1);
        let bytes = of(self.interval_bytes, genesis.interval_bytes_max);
        let pages = of(self.trees.store.dirty_pages(), genesis.interval_pages_max.into());
        bytes.max(pages).min(1_000)
    }

    /// Whether the interval may end: the checkpoint of the last one is durable.
    pub fn may_end_interval(&self) -> bool {
        self.long_entry.is_none() && self.trees.store.may_end_interval()
    }

    /// Seals leaves ahead while an interval fills up, `pages_max` at most: what is left at its end, when
    /// nothing is applied, are those that changed since.
    pub fn checksum_ahead(&mut self, pages_max: usize) {
        if self.is_interval_late() {
            let late = self.interval_used_permille().saturating_sub(CHECKSUM_AHEAD_PERMILLE);
            self.trees
                .store
                .checksum_ahead(late * 1_000 / (1_000 - CHECKSUM_AHEAD_PERMILLE), pages_max);
        }
    }

    /// Whether no entry is under way and the interval has room for long, so that nothing is to be done for
    /// its end: then it is not full, and nothing is sealed ahead.
    pub fn is_idle(&self) -> bool {
        self.long_entry.is_none() && !self.checkpoint_requested && !self.is_interval_late()
    }

    /// Whether so much of the interval's room is used up that leaves are sealed ahead. Asked several times a
    /// step and mostly in vain, so without a division.
    fn is_interval_late(&self) -> bool {
        let Some(genesis) = self.genesis else { return false };
        let is_late = |used: u64, max: u64| {
            CHECKSUM_AHEAD_PERMILLE.saturating_mul(max) <= used.saturating_mul(1_000)
        };
        is_late(self.interval_bytes, genesis.interval_bytes_max)
            || is_late(self.trees.store.dirty_pages(), genesis.interval_pages_max.into())
    }

    /// Seals up to `pages_max` pages of an interval that is full, so that its end is short: true when
    /// all are, and [`Engine::end_interval`] may come. Nothing is applied in between. Panics unless
    /// [`Engine::may_end_interval`].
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
                .map(|buried| buried.revision)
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

    /// The plan of `interval` is durable, meta page included.
    pub fn checkpoint_durable(&mut self, interval: u64) {
        self.trees.store.checkpoint_durable(interval);
    }
}

/// From here on, of an interval's thousand parts, its leaves are sealed ahead. Sooner, more of them change
/// again; later, more are left to do at once.
const CHECKSUM_AHEAD_PERMILLE: u64 = 600;

/// The buried trees of a checkpoint.
fn range_tombstones_of(state: &GroupState, meta: &Meta) -> Result<Vec<RangeTombstone>, OpenError> {
    let buried = state.range_tombstones.iter().zip(&meta.range_tombstones);
    // What compaction is taking away may have nothing but tombstones left.
    let is_dead =
        |(revision, tree): (&i64, &Tree)| state.compact_revision <= *revision && tree.weight == 0;
    if state.range_tombstones.len() != meta.range_tombstones.len() || buried.clone().any(is_dead) {
        return Err(OpenError::State);
    }
    Ok(buried.map(|(revision, keys)| RangeTombstone { revision: *revision, keys: *keys }).collect())
}

/// A read without a bound on its work.
fn run_to_completion<T>(
    mut step: impl FnMut(&mut WorkBudget) -> Result<Result<Step<T>, Reject>, Corruption>,
) -> Result<Result<T, Reject>, Corruption> {
    let mut budget = WorkBudget::unlimited();
    Ok(match step(&mut budget)? {
        Ok(Step::Done(answer)) => Ok(answer),
        Ok(Step::More) => panic!("an unlimited budget is never spent"),
        Err(reject) => Err(reject),
    })
}
