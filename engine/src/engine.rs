//! The replicated state machine of one Raft group: it applies log entries and produces responses
//! and watch events.
//!
//! Applying an entry reads only the entry and the replicated state, so replicas at the same applied
//! index have identical pages. An entry or a read that takes long is split into *slices*: separate
//! calls, each bounded by a [`WorkBudget`](crate::mvcc::budget::WorkBudget). A revision is
//! *published*, that is, visible to reads, when its entry has been applied completely.
//!
//! Invariants:
//! - The published revision never decreases.
//! - The compact revision is at most the published revision.
//! - A checkpoint never contains part of an entry.
//!
//! Source: `docs/design/storage.md` and `docs/format/versions.md`.

mod apply;
mod backlog;
mod changed_ranges;
mod dropped_events;
mod error;
pub(crate) mod fences;
mod history_weight;
mod import;
mod interval;
mod load;
mod outcome;
mod packing;
mod preflight;
mod preload;
mod protection;
mod read;
mod removal;
mod root;
mod stamps;
mod standby;
mod steering;

use api::revision::Raise;
use api::{ClusterVersion, LoginKey};
use apply::LongEntry;
pub use dropped_events::EventsWeight;
pub use error::{ApplyError, OpenError};
pub use history_weight::HistoryWeight;
use interval::Interval;
pub use outcome::{Applied, Coordinated, EventsState, Followed, Imported, Outcome};
pub use standby::Standby;

use crate::auth::Auth;
use crate::catalog::Catalog;
use crate::feature::{Feature, Features};
use crate::history_ids::HistoryIds;
pub use crate::mvcc::budget::Step;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::Position;
use crate::mvcc::write::range_tombstone::RangeTombstone;
use crate::mvcc::{compaction, verify};
use crate::page::map::{PAGE_SIZE_BYTES, PageError, PageMap};
use crate::page::meta::Meta;
use crate::page::store::Store;
pub use crate::system::Genesis;
use crate::system::{self, GroupState};
use crate::tree::Tree;
use crate::writers::Writers;

/// The key-value store of one Raft group.
#[derive(Debug)]
pub struct Engine {
    trees: Trees,
    /// The published revision, which reads see.
    revision: i64,
    applied_index: u64,
    applied_term: u64,
    genesis: Option<Genesis>,
    cluster_version: ClusterVersion,
    /// See [`crate::lease`].
    lease_clock_ms: u64,
    history_ids: HistoryIds,
    /// The term of the last reset of the fences, if that was applied since the store was opened.
    fences_reset_term: u64,
    /// Mirrored from the system tree.
    alarms: system::Alarms,
    auth: Auth,
    catalog: Catalog,
    /// Present in a group that was created for a backup. Mirrored from the system tree.
    import: Option<import::Progress>,
    /// Present in a store that is or was a standby. Mirrored from the system tree.
    standby: Option<Standby>,
    writers: Writers,
    /// In a store that is being salvaged: the identity of the one whose log it applies.
    salvaged_identity: Option<u64>,
    login_key: Option<LoginKey>,
    required_raise: Option<Raise>,
    interval: Interval,
    /// The member ID and incarnation whose proposals get responses with key-values; `None` means
    /// all proposals.
    local_proposer: Option<(u64, u64)>,
    /// The entry that is being applied in slices.
    long_entry: Option<LongEntry>,
}

/// The position up to which compaction has removed old versions. The next `CompactStep` must name
/// it. During a sweep of the values tree, `main` is negative and `sub` is an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub struct CompactMark {
    pub main: i64,
    pub sub: i64,
}

impl CompactMark {
    // Values of `main` that name no revision; see `docs/format/cluster-version.md`.
    const SWEEP: i64 = -1;
    const PURGE: i64 = -2;
    const SKIP: i64 = -3;
    const BEGIN_PURGE: i64 = -4;
    const DROP_EVENTS: i64 = -5;
    const TIGHTEN: i64 = -6;
    const HURRY: i64 = -7;
    const SUSPEND_RUNS: i64 = -8;

    /// The command that runs the step at this mark.
    pub fn step(&self) -> api::Command<'static> {
        api::Command::CompactStep { mark_main: self.main, mark_sub: self.sub }
    }

    /// Whether the step belongs to a purge, which means that the last compaction is complete.
    pub fn is_purge(&self) -> bool {
        self.main == CompactMark::PURGE
    }

    /// Whether the step sweeps the values tree, and removes no history.
    pub fn is_sweep(&self) -> bool {
        self.main < 0
    }
}

impl Engine {
    /// Creates an empty store for `group`. Its first entry must be `Genesis`.
    pub fn create(map: Box<dyn PageMap>, group: u64) -> Engine {
        let trees = Trees::new(Store::create(map, group), Default::default(), -1);
        Engine::new(trees, GroupState::fresh(), 0, Default::default())
    }

    /// Opens the store at the checkpoint `meta`.
    pub fn open(map: Box<dyn PageMap>, meta: &Meta) -> Result<Engine, OpenError> {
        let state = GroupState::decode(&meta.state).ok_or(OpenError::State)?;
        let mut trees = Trees::new(Store::open(map, meta)?, meta.trees, state.compact_revision);
        trees.range_tombstones = range_tombstones_of(&state, meta)?;
        let alarms = system::alarms(&trees.store, &trees.system)?;
        let auth = Auth::load(&trees.store, &trees.system)?;
        let mut engine = Engine::new(trees, state, meta.applied_index, alarms);
        engine.auth = auth;
        engine.adopt_run_rule();
        engine.load_catalog()?;
        engine.load_import()?;
        engine.load_standby()?;
        engine.load_writers()?;
        engine.bound_deletions();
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
        trees.adopt_state(&state);
        self.alarms = system::alarms(&trees.store, &trees.system)?;
        self.auth = Auth::load(&trees.store, &trees.system)?;
        self.revision = state.revision;
        self.applied_index = meta.applied_index;
        self.applied_term = state.applied_term;
        self.genesis = state.genesis;
        self.cluster_version = state.cluster_version;
        self.lease_clock_ms = state.lease_clock_ms;
        self.history_ids = state.history_ids;
        self.login_key = state.login_key;
        self.required_raise = state.required_raise;
        self.interval = Interval::default();
        self.long_entry = None;
        self.adopt_run_rule();
        self.load_import()?;
        self.load_standby()?;
        self.load_writers()?;
        self.bound_deletions();
        Ok(self.load_catalog()?)
    }

    /// A checkpoint does not record the last deletion, so it may be the last change. That is beyond the
    /// revision if a standby has a part of the next ones.
    fn bound_deletions(&mut self) {
        let written = self.standby.as_ref().map_or(0, |standby| standby.last.main);
        self.trees.last_deletion = self.revision.max(written);
    }

    fn load_catalog(&mut self) -> Result<(), PageError> {
        self.catalog = match self.cluster_version.has(Feature::Catalog) {
            true => Catalog::load(&self.trees.store, &self.trees.system)?,
            false => Catalog::default(),
        };
        Ok(())
    }

    fn new(
        mut trees: Trees,
        state: GroupState,
        applied_index: u64,
        alarms: system::Alarms,
    ) -> Engine {
        trees.adopt_state(&state);
        Engine {
            trees,
            revision: state.revision,
            applied_index,
            applied_term: state.applied_term,
            genesis: state.genesis,
            cluster_version: state.cluster_version,
            lease_clock_ms: state.lease_clock_ms,
            history_ids: state.history_ids,
            alarms,
            fences_reset_term: 0,
            auth: Auth::default(),
            catalog: Catalog::default(),
            import: None,
            standby: None,
            writers: Writers::default(),
            salvaged_identity: None,
            login_key: state.login_key,
            required_raise: state.required_raise,
            interval: Interval::default(),
            local_proposer: None,
            long_entry: None,
        }
    }

    /// The page store, for access to its map, counters and free runs.
    pub fn store(&self) -> &Store {
        &self.trees.store
    }

    pub(crate) fn trees(&self) -> &Trees {
        &self.trees
    }

    /// The mutable page store, for writing a checkpoint plan into an in-memory map.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.trees.store
    }

    /// The keys whose listed events get `prev_kv`.
    #[inline]
    pub fn prev_kv_keys(&mut self) -> &mut crate::watch::prev_kv::PrevKvKeys {
        &mut self.trees.prev_kv_keys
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
        if let Some(address) = compaction::sweep::position(&self.trees) {
            let is_purge = self.trees.packing.sweep_from.is_none();
            let main = if is_purge { CompactMark::PURGE } else { CompactMark::SWEEP };
            return Some(CompactMark { main, sub: address as i64 });
        }
        let Position { main, sub } = self.trees.compact_mark;
        (self.trees.compact_mark < compaction::end(&self.trees))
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

    /// How the revision must be raised before the store is served, if it may have lost history.
    pub fn required_raise(&self) -> Option<Raise> {
        self.required_raise
    }

    /// Which leader wrote which revisions.
    pub fn history_ids(&self) -> &HistoryIds {
        &self.history_ids
    }

    /// The number of live keys, including the changes made so far by a long entry in progress.
    pub fn keys_count(&self) -> u64 {
        self.trees.keys.weight
    }

    /// The number of stored events, with the keys that large deletions have cut out.
    pub fn history_count(&self) -> u64 {
        let deleted = self.trees.range_tombstones.iter().map(|tombstone| tombstone.keys.entries);
        self.trees.settled_history().entries + deleted.sum::<u64>()
    }

    /// The number of records for leases, their keys, users, roles, members and keyspaces.
    pub fn records_count(&self) -> u64 {
        self.trees.system.entries
    }

    /// The bytes of keys and values that were put since the last call.
    pub fn take_put_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.trees.put_bytes)
    }

    /// The number of events that compaction has removed from the history since the last call.
    pub fn take_removed_events(&mut self) -> u64 {
        std::mem::take(&mut self.trees.removed_events)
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
    pub fn verify(&self) -> Result<(), PageError> {
        assert!(self.long_entry.is_none());
        assert!(self.compact_revision() <= self.revision);
        verify::verify(&self.trees)
    }
}

/// The range tombstones of a checkpoint.
fn range_tombstones_of(state: &GroupState, meta: &Meta) -> Result<Vec<RangeTombstone>, OpenError> {
    let range_tombstones = state.range_tombstones.iter().zip(&meta.range_tombstones);
    // Only a tree that compaction is already removing may be without live keys.
    let is_kept = |it: i64| state.compact_revision <= it && state.dropped_revision != Some(it);
    let is_dead = |(revision, tree): (&i64, &Tree)| is_kept(*revision) && tree.weight == 0;
    if state.range_tombstones.len() != meta.range_tombstones.len()
        || range_tombstones.clone().any(is_dead)
    {
        return Err(OpenError::State);
    }
    Ok(range_tombstones
        .map(|(revision, keys)| RangeTombstone { revision: *revision, keys: *keys })
        .collect())
}
