//! The B+trees of one store, with the basic operations on them: reading one key and writing
//! one new version.
//!
//! - `keys` holds the newest version of each key. A large deletion may cut its range out of `keys`,
//!   into a separate tree called a *range tombstone*.
//! - `history` holds one event per change. The event includes an *undo record*: the version that
//!   the change replaced.
//! - `system` holds metadata such as leases.
//! - `values` and `garbage` hold the packed values; see `values.rs`.
//!
//! Invariants:
//! - Every key that has an event in `history` has an entry in `keys` or in a range tombstone.
//! - An event has the same revision and sub-revision as the version that the change wrote.
//! - The overflow pages of a long key or value have exactly one owner: an entry of `keys` or an
//!   undo record.
//! - An entry of `keys` has *weight* 1 if its key is live, and 0 if it is deleted. The tree sums
//!   these weights to count the live keys in a range.
//!
//! Source: `docs/format/versions.md`.

use crate::feature::{Feature, Features};
use crate::tree::prefetch::locate_by_hint;
use api::{ClusterVersion, KeyValue, MemoryBudget, VersionLayout};

use super::read::range::remembered::RememberedCounts;
use super::values::{Packing, Sweeps};
use super::version::{Content, KeyRef, Position, Record, ValueRef, Version};
use super::write::check::Checks;
use super::write::prefetch::{HintCache, HintQueue};
use super::write::range_tombstone::RangeTombstone;
use crate::lease;
use crate::limits::{VALUE_INLINE_BYTES_MAX, WORK_UNIT_SIZE_BYTES};
use crate::page::cells::CellList;
use crate::page::checkpoint::CheckpointPlan;
use crate::page::limits::{InlineKeys, KEY_INLINE_BYTES_MAX, TREES};
use crate::page::map::PageError;
use crate::page::store::Store;
use crate::system::{Genesis, GroupState};
use crate::tree::{Edge, EntryFlags, Location, PathHint, Tree};
use crate::watch::prev_kv::PrevKvKeys;

/// The trees of a group, their page store, and the parameters of their version format.
#[derive(Debug)]
pub(crate) struct Trees {
    pub(crate) store: Store,
    /// Maps each key to its newest version.
    pub(crate) keys: Tree,
    /// Maps each position to its event. Its entry count may lag; see [`Trees::settled_history`].
    pub(crate) history: Tree,
    /// The cached path to the last leaf of `history`.
    pub(super) edge: Edge,
    /// Leases, attachments, alarms, members.
    pub(crate) system: Tree,
    /// The bytes of packed values, by address.
    pub(crate) values: Tree,
    /// The addresses in `values` that no version refers to.
    pub(crate) garbage: Tree,
    pub(crate) packing: Packing,
    pub(crate) sweeps: Sweeps,
    /// Whether the cluster version keeps `sweeps`.
    pub(crate) has_lazy_sweeps: bool,
    /// Whether new values are packed.
    pub(crate) is_packing: bool,
    /// Whether repacking leaves inline values alone, which would take more space if packed.
    pub(crate) keeps_inline_values: bool,
    /// The range tombstones, oldest first.
    pub(crate) range_tombstones: Vec<RangeTombstone>,
    /// Events before this main revision may be gone, so no read begins below it.
    pub(crate) compact_revision: i64,
    /// The last compact revision whose own events were dropped to free space.
    pub(crate) dropped_revision: Option<i64>,
    /// The position up to which compaction has removed old versions.
    pub(crate) compact_mark: Position,
    /// No key was deleted after this revision, so a read at or after it may skip all tombstones unread.
    pub(crate) last_deletion: i64,
    /// Longest new value that is kept inline.
    pub(crate) value_inline_bytes_max: usize,
    /// The version layout, from the group's first entry.
    pub(crate) version_layout: VersionLayout,
    /// The memory budget for responses. It may differ between members, so no page may depend on it.
    pub(crate) memory: MemoryBudget,
    /// The keys whose events need a `prev_kv`. These too differ between members, and affect no page.
    pub(crate) prev_kv_keys: PrevKvKeys,
    /// The bytes of keys and values that were put since the metrics last took this count.
    pub(crate) put_bytes: u64,
    /// The events that compaction has removed since the metrics last took this count.
    pub(crate) removed_events: u64,
    /// Buffers that the change in progress takes and returns.
    pub(super) scratch: Option<Box<Scratch>>,
    pub(crate) checks: Checks,
    pub(crate) hint_queue: HintQueue,
    pub(super) hint_cache: HintCache,
    pub(super) counts: RememberedCounts,
}

/// Buffers that are reused from change to change.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    location: Location,
    replaced: Vec<u8>,
    pub(super) version: Vec<u8>,
    pub(super) record: Vec<u8>,
    pub(super) leaf: Vec<u8>,
    pub(super) cells: CellList,
}

/// A change to one key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change<'a> {
    /// A put. `None` keeps the current value or lease.
    Put { value: Option<&'a [u8]>, lease: Option<i64> },
    /// A deletion of a live key.
    Delete,
    /// A put from another store, with its create revision and version.
    Loaded(KeyValue<'a>),
    /// A deletion from a backup. The version that it deleted may have been compacted away.
    LoadedDeletion,
}

/// Receives the previous key-value and the event of each change.
pub(crate) trait ChangeSink {
    /// Whether the sink wants the key's previous state, including earlier changes of the same
    /// entry.
    fn wants_previous(&self) -> bool;
    /// Receives the previous state, if it is wanted and the key was live. Called before
    /// [`ChangeSink::on_event`].
    fn on_previous(&mut self, previous: KeyValue<'_>);
    /// Whether events are wanted.
    fn wants_event(&self) -> bool;
    /// Receives the event, with the key's state before the entry's revision if a watcher wants that.
    fn on_event(&mut self, kv: KeyValue<'_>, prev_kv: Option<KeyValue<'_>>, deleted: bool);
}

/// A sink that discards everything, used while a store is being loaded.
pub(crate) struct NullSink;

impl ChangeSink for NullSink {
    fn wants_previous(&self) -> bool {
        false
    }

    fn on_previous(&mut self, _previous: KeyValue<'_>) {}

    fn wants_event(&self) -> bool {
        false
    }

    fn on_event(&mut self, _kv: KeyValue<'_>, _prev_kv: Option<KeyValue<'_>>, _deleted: bool) {}
}

impl Trees {
    pub(crate) fn new(store: Store, trees: [Tree; TREES], compact_revision: i64) -> Trees {
        let [keys, history, system, values, garbage] = trees;
        Trees {
            store,
            keys,
            history,
            edge: Edge::default(),
            system,
            values,
            garbage,
            packing: Packing::default(),
            sweeps: Sweeps::default(),
            has_lazy_sweeps: false,
            is_packing: false,
            keeps_inline_values: false,
            range_tombstones: Vec::new(),
            compact_revision,
            dropped_revision: None,
            compact_mark: Position::default(),
            last_deletion: 0,
            value_inline_bytes_max: VALUE_INLINE_BYTES_MAX,
            version_layout: VersionLayout::FullEvents,
            memory: MemoryBudget::default(),
            prev_kv_keys: PrevKvKeys::default(),
            put_bytes: 0,
            removed_events: 0,
            scratch: None,
            checks: Checks::default(),
            hint_queue: HintQueue::default(),
            hint_cache: HintCache::default(),
            counts: RememberedCounts::default(),
        }
    }

    /// Adopts the version format set by the group's first entry.
    pub(crate) fn configure(&mut self, genesis: &Genesis) {
        self.value_inline_bytes_max = genesis.value_inline_bytes_max as usize;
        assert!(self.value_inline_bytes_max <= VALUE_INLINE_BYTES_MAX);
        self.version_layout = genesis.version_layout;
    }

    /// Adopts the format and the progress of compaction that a checkpoint records.
    pub(crate) fn adopt_state(&mut self, state: &GroupState) {
        (self.compact_revision, self.compact_mark) = (state.compact_revision, state.compact_mark);
        (self.packing, self.sweeps, self.is_packing) = (state.packing, state.sweeps, false);
        state.genesis.inspect(|genesis| self.configure(genesis));
        if state.cluster_version.has(Feature::PackedValues) {
            self.enable_packing();
        }
        self.dropped_revision = state.dropped_revision;
        self.adopt_version(state.cluster_version);
    }

    /// Adopts the rules of a cluster version that need no stored state.
    pub(crate) fn adopt_version(&mut self, version: ClusterVersion) {
        let is_wide = version.has(Feature::WideInlineKeys);
        self.store.inline_keys = if is_wide { InlineKeys::WIDE } else { InlineKeys::NARROW };
        self.keeps_inline_values = version.has(Feature::KeptInlineValues);
        self.has_lazy_sweeps = version.has(Feature::LazySweeps);
    }

    /// All trees, in the order of the meta page.
    pub(crate) fn roots(&self) -> Vec<Tree> {
        let range_tombstones = self.range_tombstones.iter().map(|tombstone| tombstone.keys);
        [self.keys, self.settled_history(), self.system, self.values, self.garbage]
            .into_iter()
            .chain(range_tombstones)
            .collect()
    }

    /// The history tree with an exact entry count, including appends that its summaries do not
    /// count yet.
    pub(crate) fn settled_history(&self) -> Tree {
        self.edge.settled(&self.history)
    }

    /// Brings the summaries of the history tree up to date. Call this before any change to history
    /// other than an append, and before the interval ends.
    pub(crate) fn close_history(&mut self) {
        self.edge.close(&mut self.history, &mut self.store);
    }

    /// Replaces the trees with those of a checkpoint.
    pub(crate) fn restore(&mut self, trees: [Tree; TREES], range_tombstones: Vec<RangeTombstone>) {
        [self.keys, self.history, self.system, self.values, self.garbage] = trees;
        self.edge = Edge::default();
        self.checks = Checks::default();
        self.counts = RememberedCounts::default();
        self.range_tombstones = range_tombstones;
    }

    /// Ends the interval; see [`Store::freeze_interval`].
    pub(crate) fn freeze_interval(&mut self, applied_index: u64, state: &[u8]) {
        self.close_history();
        self.store.freeze_interval(&self.roots(), applied_index, state);
    }

    /// See [`Store::seal_some`].
    pub(crate) fn seal_some(&mut self, pages_max: u32) -> Option<CheckpointPlan> {
        let range_tombstones =
            self.range_tombstones.iter_mut().map(|tombstone| &mut tombstone.keys);
        let trees = [&mut self.keys, &mut self.history, &mut self.system]
            .into_iter()
            .chain([&mut self.values, &mut self.garbage])
            .chain(range_tombstones);
        self.store.seal_some(trees, pages_max)
    }

    // ---- reads ----

    /// Whether no finished removal step has reached `revision`, though it may be compacted. For
    /// example, after a compaction to 107, revision 104 stays intact until the mark passes its first
    /// position.
    #[inline]
    pub(crate) fn is_intact(&self, revision: i64) -> bool {
        self.compact_revision <= revision || self.compact_mark <= Position::first_of(revision)
    }

    /// The oldest revision whose events compaction keeps.
    #[inline]
    pub(crate) fn first_event_revision(&self) -> i64 {
        self.compact_revision + i64::from(self.dropped_revision == Some(self.compact_revision))
    }

    /// The newest version of a key, which may be a tombstone.
    pub(crate) fn newest(&self, key: &[u8]) -> Result<Option<Version<'_>>, PageError> {
        Ok(self.keys.get(&self.store, key)?.map(Version::decode))
    }

    /// The newest version of a key if it is live.
    pub(crate) fn live(&self, key: &[u8]) -> Result<Option<Version<'_>>, PageError> {
        Ok(self.newest(key)?.filter(|version| !version.is_tombstone()))
    }

    /// The version that a read at `revision` sees, starting from a newer one; `None` if the key was
    /// not live then.
    pub(crate) fn version_at<'s>(
        &'s self,
        newest: Version<'s>,
        revision: i64,
    ) -> Result<Option<Version<'s>>, PageError> {
        self.version_up_to(newest, Position::last_of(revision))
    }

    /// The version of a key that a read at `revision` sees; `None` if it was not live then.
    pub(crate) fn get_at(
        &self,
        key: &[u8],
        revision: i64,
    ) -> Result<Option<Version<'_>>, PageError> {
        self.get_up_to(key, Position::last_of(revision))
    }

    /// The last version of a key up to a position; `None` if it was not live then.
    pub(crate) fn get_up_to(
        &self,
        key: &[u8],
        last: Position,
    ) -> Result<Option<Version<'_>>, PageError> {
        match self.newest_for(key, last)? {
            Some(newest) => self.version_up_to(newest, last),
            None => Ok(None),
        }
    }

    /// The version of a key from which a read up to a position walks back.
    #[inline(always)]
    pub(crate) fn newest_for(
        &self,
        key: &[u8],
        last: Position,
    ) -> Result<Option<Version<'_>>, PageError> {
        for tombstone in
            self.range_tombstones.iter().filter(|tombstone| last.main < tombstone.revision)
        {
            if let Some(newest) = tombstone.keys.get(&self.store, key)? {
                return Ok(Some(Version::decode(newest)));
            }
        }
        self.newest(key)
    }

    /// The content written by the put at `at`, which must not be removed. A bare event does not
    /// store it, so it is looked up among the key's versions.
    pub(crate) fn content_of(&self, key: &[u8], at: Position) -> Result<Content<'_>, PageError> {
        let newest = self.newest_for(key, at)?.expect("a key with events in history has an entry");
        self.content_from(newest, at)
    }

    /// Like [`Trees::content_of`], from the result of [`Trees::newest_for`].
    pub(crate) fn content_from<'s>(
        &'s self,
        newest: Version<'s>,
        at: Position,
    ) -> Result<Content<'s>, PageError> {
        let version = self.version_up_to(newest, at)?.filter(|version| version.at == at);
        let version = version.expect("what an event put is the newest version, or was replaced");
        Ok(version.content.expect("a put is no deletion"))
    }

    /// The event at a position that cannot have been removed.
    pub(crate) fn record(&self, at: Position) -> Result<Record<'_>, PageError> {
        assert!(self.is_intact(at.main));
        let bytes = self.history.get(&self.store, &at.to_key())?;
        Ok(Record::decode(bytes.expect("an event of an intact revision is in history")))
    }

    /// The bytes of an event's key.
    pub(crate) fn event_key<'s>(&'s self, key: KeyRef<'s>) -> Result<&'s [u8], PageError> {
        match key {
            KeyRef::Inline(bytes) => Ok(bytes),
            KeyRef::Run(run) => self.store.read_run(&run),
        }
    }

    /// A live version as clients see it. `buffer` is as for [`Trees::value`].
    pub(crate) fn key_value<'s>(
        &'s self,
        key: &'s [u8],
        version: &Version<'s>,
        buffer: &'s mut Vec<u8>,
    ) -> Result<KeyValue<'s>, PageError> {
        let content = version.content.expect("a returned version is live");
        Ok(KeyValue {
            key,
            value: self.value(content.value, buffer)?,
            create_revision: content.create,
            mod_revision: version.at.main,
            version: content.version,
            lease: content.lease,
        })
    }

    /// The key's state before main revision `main`, for an event's `prev_kv`. It walks back from
    /// `replaced`, because the key may have changed earlier in the same revision. An event that
    /// creates the key has none, even if the revision deleted the key first.
    pub(crate) fn before_event<'s>(
        &'s self,
        content: Option<&Content<'_>>,
        replaced: Option<Version<'s>>,
        main: i64,
    ) -> Result<Option<Version<'s>>, PageError> {
        if content.is_some_and(|content| content.create == main) {
            return Ok(None);
        }
        let mut replaced = replaced;
        while let Some(version) = replaced.filter(|version| version.at.main == main) {
            replaced = self.record(version.at)?.undo;
        }
        Ok(replaced.filter(|version| !version.is_tombstone()))
    }

    /// Reads the pages that a change of `key` and its lease may read, and caches the path to the
    /// key. A put also needs [`Trees::preflight_store`].
    pub(crate) fn preflight_change(&self, key: &[u8], lease: i64) -> Result<(), PageError> {
        let Trees { store, keys, history, edge, system, .. } = self;
        let mut hint = PathHint::default();
        let newest = keys.preflight_with_hint(store, key, &mut hint)?.map(Version::decode);
        if !edge.is_open() {
            history.preflight_append(store)?;
        }
        if lease != 0 {
            lease::preflight(store, system, lease, key)?;
        }
        if let Some(newest) = newest {
            self.hint_cache.insert(key, hint);
            self.preflight_version(key, &newest)?;
        }
        Ok(())
    }

    /// Reads what replacing `version` of `key` may read besides its leaf. Returns the work units
    /// spent.
    pub(crate) fn preflight_version(
        &self,
        key: &[u8],
        version: &Version<'_>,
    ) -> Result<u32, PageError> {
        let mut units = self.preflight_chain(version)?;
        let Some(content) = version.content else { return Ok(units) };
        self.preflight_value(content.value)?;
        units += (content.value.size_bytes() / WORK_UNIT_SIZE_BYTES) as u32;
        if content.lease != 0 {
            lease::preflight(&self.store, &self.system, content.lease, key)?;
            units += 1;
        }
        Ok(units)
    }

    // ---- one change ----

    /// Changes `key` at position `at`, which is newer than all of history. Returns false, having
    /// changed nothing, for a deletion of a key that is not live.
    pub(crate) fn change(
        &mut self,
        at: Position,
        key: &[u8],
        change: Change<'_>,
        sink: &mut dyn ChangeSink,
    ) -> Result<bool, PageError> {
        assert!(!key.is_empty() && self.compact_revision < at.main);
        let mut scratch = self.scratch.take().unwrap_or_default();
        let Scratch { location, replaced: replaced_bytes, .. } = &mut *scratch;
        replaced_bytes.clear();
        let hint = self.hint_queue.take();
        let replaced =
            hint.and_then(|hint| locate_by_hint(&self.keys, &self.store, key, &hint, location));
        let replaced = match replaced {
            None => self.keys.locate(&self.store, key, location)?,
            found => found,
        };
        if let Some(bytes) = replaced {
            replaced_bytes.extend_from_slice(bytes);
        }
        let changed = self.change_at(at, key, change, sink, &mut scratch);
        self.scratch = Some(scratch);
        changed
    }

    /// Changes `key` at the location in `scratch`, which also holds the version stored there.
    fn change_at(
        &mut self,
        at: Position,
        key: &[u8],
        change: Change<'_>,
        sink: &mut dyn ChangeSink,
        scratch: &mut Scratch,
    ) -> Result<bool, PageError> {
        let Scratch { location, replaced: undo, version: version_bytes, record: event, .. } =
            scratch;
        // A `Version` is too large to copy cheaply, so it is borrowed from here on.
        let replaced = (!undo.is_empty()).then(|| Version::decode(undo));
        let replaced = replaced.as_ref();
        assert!(replaced.is_none_or(|version| version.at < at));
        let before = replaced.filter(|version| !version.is_tombstone());
        let kept_value;
        let (mut content, new_value) = match change {
            Change::Delete if before.is_none() => return Ok(false),
            Change::Delete | Change::LoadedDeletion => (None, None),
            Change::Put { value, lease } => {
                let old = before.and_then(|version| version.content.as_ref());
                // A kept value is copied, because a long value has a single owner.
                kept_value = match (value, old) {
                    (None, Some(old)) => self.value(old.value, &mut Vec::new())?.to_vec(),
                    _ => Vec::new(),
                };
                let new_value = value.unwrap_or(&kept_value);
                let content = Content {
                    create: old.map_or(at.main, |old| old.create),
                    version: old.map_or(1, |old| old.version + 1),
                    lease: lease.unwrap_or(old.map_or(0, |old| old.lease)),
                    value: ValueRef::Inline(new_value),
                };
                (Some(content), Some(new_value))
            }
            Change::Loaded(kv) => {
                assert!(0 < kv.create_revision && kv.create_revision <= at.main && 0 < kv.version);
                let KeyValue { create_revision: create, version, lease, value, .. } = kv;
                let content = Content { create, version, lease, value: ValueRef::Inline(value) };
                (Some(content), Some(value))
            }
        };
        self.notify_sink(at, key, content.as_ref(), replaced, sink)?;

        let chain = self.chain_after(replaced)?;
        let mut is_full_event = self.version_layout == VersionLayout::FullEvents;
        if let (Some(content), Some(value)) = (&mut content, new_value)
            && self.value_inline_bytes_max < value.len()
        {
            content.value = self.store_long_value(value)?;
            is_full_event &= !self.is_packing;
        }
        Version { at, chain, content }.encode(version_bytes);
        let flags = EntryFlags { has_weight: content.is_some(), visit: false };
        // Move a long key from its overflow run into the leaf, if it now fits there. The key's events
        // refer to that run, so this waits until compaction has removed them all.
        if KEY_INLINE_BYTES_MAX < key.len()
            && replaced.is_some_and(|version| version.at.main < self.compact_mark.main)
        {
            self.keys.replace_and_inline(&mut self.store, location, key, version_bytes, flags)?;
        } else {
            self.keys.insert_at(&mut self.store, location, key, version_bytes, flags)?;
        }
        if content.is_none() {
            self.last_deletion = at.main;
        }
        let record = Record {
            key: self.borrowed_key(key)?,
            depth: chain.depth,
            jump: self.jump_of_event(&chain),
            is_deletion: content.is_none(),
            content: content.filter(|_| is_full_event),
            undo: None,
        };
        record.encode_before(undo, event);
        let visit = Record::needs_visit(content.is_none(), replaced);
        let flags = EntryFlags { has_weight: false, visit };
        let event = [event.as_slice(), undo.as_slice()];
        let Trees { store, history, edge, .. } = self;
        edge.append(history, store, &at.to_key(), event, flags)?;

        let old = before.and_then(|version| version.content.as_ref());
        let [old_lease, new_lease] =
            [old, content.as_ref()].map(|content| content.map_or(0, |content| content.lease));
        self.move_attachment(key, old_lease, new_lease)?;
        Ok(true)
    }

    /// Passes the previous key-value and the event of a change to the sink, before the change is
    /// made.
    pub(super) fn notify_sink(
        &self,
        at: Position,
        key: &[u8],
        content: Option<&Content<'_>>,
        replaced: Option<&Version<'_>>,
        sink: &mut dyn ChangeSink,
    ) -> Result<(), PageError> {
        let before = replaced.filter(|version| !version.is_tombstone());
        if let Some(version) = before.filter(|_| sink.wants_previous()) {
            sink.on_previous(self.key_value(key, version, &mut Vec::new())?);
        }
        if !sink.wants_event() {
            return Ok(());
        }
        let earlier = match replaced.is_some() && self.prev_kv_keys.has(key) {
            true => self.before_event(content, replaced.copied(), at.main)?,
            false => None,
        };
        let mut buffer = Vec::new();
        let prev_kv = match &earlier {
            Some(version) => Some(self.key_value(key, version, &mut buffer)?),
            None => None,
        };
        let kv = match content {
            Some(content) => KeyValue {
                key,
                value: match content.value {
                    ValueRef::Inline(value) => value,
                    _ => panic!("the new value is not stored yet"),
                },
                create_revision: content.create,
                mod_revision: at.main,
                version: content.version,
                lease: content.lease,
            },
            None => KeyValue { key, mod_revision: at.main, ..KeyValue::default() },
        };
        sink.on_event(kv, prev_kv, content.is_none());
        Ok(())
    }

    /// The reference by which a history record names a key. The key must be in the keys tree.
    fn borrowed_key<'k>(&self, key: &'k [u8]) -> Result<KeyRef<'k>, PageError> {
        if key.len() <= KEY_INLINE_BYTES_MAX {
            return Ok(KeyRef::Inline(key));
        }
        let mut cursor = self.keys.cursor(&self.store);
        let found = cursor.seek_at_or_after(key)?;
        assert!(found);
        let Some(run) = cursor.key_run() else { return Ok(KeyRef::Inline(key)) };
        assert!(run.size_bytes() == key.len());
        Ok(KeyRef::Run(run))
    }

    pub(super) fn move_attachment(
        &mut self,
        key: &[u8],
        old: i64,
        new: i64,
    ) -> Result<(), PageError> {
        if old == new {
            return Ok(());
        }
        if old != 0 {
            lease::detach(&mut self.store, &mut self.system, old, key)?;
        }
        if new != 0 {
            let was_attached = lease::attach(&mut self.store, &mut self.system, new, key)?;
            assert!(
                !was_attached || !self.range_tombstones.is_empty(),
                "only a range tombstone leaves stale attachments"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "trees_test.rs"]
mod tests;
