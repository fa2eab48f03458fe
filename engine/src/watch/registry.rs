//! Keeps the watchers of one store, and delivers each new revision to those that are up to date
//! (*synced*).
//!
//! Watchers that are behind (*unsynced*) wait in a queue to read their missed events from the
//! store's history. The registry also computes the revisions for progress notifications.
//!
//! Invariants:
//! - A synced watcher has received all its events up to the last revision published here.
//! - An unsynced watcher is either in the queue or being served by a history scan
//!   ([`CatchUp`](super::catch_up::CatchUp)).
//! - No events are buffered for an unsynced watcher.
//! - The events of one revision are published together or not at all.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use api::{EventList, KeyRange, tree_entry_bytes};

use super::index::{Index, target_bytes};
use super::prev_kv::{PrevKvChanges, PrevKvKeys};
use super::watcher::*;

/// Memory for matching the events of one revision to overlapping ranges. Beyond it the watchers read the
/// revision from history, a group at a time.
const MATCHES_SIZE_BYTES_MAX: usize = 4 << 20;

/// Why a watcher is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchReject {
    /// The start revision is negative, which etcd treats as compacted.
    #[error("the start revision is negative")]
    NegativeStart,
    /// The range's end is not greater than its key.
    #[error("the watched range is empty")]
    EmptyRange,
    /// The watcher would exceed `WATCHERS_MAX`.
    #[error("there are too many watchers")]
    TooMany,
}

/// A watcher that is behind.
#[derive(Clone, Copy, Debug)]
pub struct UnsyncedWatcher<'a> {
    /// Its stream.
    pub owner: WatchOwner,
    /// Its key and range end.
    pub range: (&'a [u8], &'a [u8]),
    /// The number of revisions that it has yet to pass.
    pub revisions_behind: i64,
}

/// Counts of one owner's watchers.
#[derive(Clone, Copy, Debug, Default)]
struct OwnerState {
    watchers: usize,
    unsynced: usize,
    /// Synced watchers whose start revision is in the future.
    future: usize,
}

#[derive(Clone, Debug)]
struct Slot {
    generation: u32,
    watcher: Option<Watcher>,
}

/// The watchers of a keyspace.
#[derive(Clone, Debug, Default)]
pub struct Registry {
    revision: i64,
    compact_revision: i64,
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// The generation of newly created slots. No watcher in a discarded slot had it, so IDs are
    /// never reused.
    first_generation: u32,
    count: usize,
    index: Index,
    owners: BTreeMap<WatchOwner, OwnerState>,
    /// Watchers whose start revision is still to come.
    future: BTreeSet<(i64, u32)>,
    /// The unsynced watchers in the order in which they are served. It may contain IDs of removed
    /// watchers.
    queue: VecDeque<WatcherId>,
    unsynced: usize,
    /// Incremented whenever the queue may have a new watcher to serve.
    queue_version: u64,
    /// The watchers that get their next revision in parts, each with the sub-revision at which its
    /// next part begins.
    pub(super) next_parts: BTreeMap<WatcherId, u32>,
    prev_kv_changes: PrevKvChanges,
    /// The watchers that read the next revision from history; see [`Registry::mark_late`].
    late: BTreeSet<u32>,
    target_slots: Vec<u32>,
    passed_slots: Vec<u32>,
}

impl Registry {
    /// An empty registry for a store at `revision` that is compacted up to `compact_revision`.
    pub fn new(revision: i64, compact_revision: i64) -> Registry {
        assert!(0 <= revision);
        Registry { revision, compact_revision, ..Registry::default() }
    }

    /// The last revision published.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The revision below which history is gone.
    pub fn compact_revision(&self) -> i64 {
        self.compact_revision
    }

    /// How many watchers there are.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there are no watchers.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The memory of the watchers. That of a removed one is kept for the next, until none is left.
    pub fn size_bytes(&self) -> usize {
        self.index.size_bytes()
            + self.prev_kv_changes.copy_size_bytes()
            + self.slots.len() * (size_of::<Slot>() + size_of::<u32>())
            + self.owners.len() * tree_entry_bytes::<(WatchOwner, OwnerState)>()
            + self.future.len() * tree_entry_bytes::<(i64, u32)>()
            + self.queue.len() * size_of::<WatcherId>()
    }

    /// About how much a watcher of a new range adds to [`Registry::size_bytes`].
    pub fn added_bytes(key: &[u8], range_end: &[u8]) -> usize {
        size_of::<Slot>() + target_bytes(key, range_end)
    }

    /// How many watchers are behind.
    pub fn unsynced_count(&self) -> usize {
        self.unsynced
    }

    /// The watchers that wait for their turn to catch up.
    pub fn unsynced(&self) -> impl Iterator<Item = UnsyncedWatcher<'_>> {
        self.queue.iter().filter_map(|id| {
            let watcher = self.slots.get(id.slot as usize)?.watcher.as_ref();
            let watcher = watcher.filter(|watcher| watcher.generation == id.generation)?;
            let WatcherState::Unsynced { next } = watcher.state else { return None };
            let (range, revisions_behind) =
                (self.index.range(watcher.target), self.revision + 1 - next);
            Some(UnsyncedWatcher { owner: watcher.owner, range, revisions_behind })
        })
    }

    /// Adds a watcher. It receives the revisions published from now on, and reads older ones from
    /// history. A start revision below the compact revision is accepted here and reported as
    /// compacted during catch-up.
    pub fn add(&mut self, spec: &WatcherSpec<'_>) -> Result<WatcherId, WatchReject> {
        if spec.start_revision < 0 {
            return Err(WatchReject::NegativeStart);
        }
        let is_bounded = !matches!(spec.range_end, [] | [0]);
        if is_bounded && spec.range_end <= spec.key {
            return Err(WatchReject::EmptyRange);
        }
        if WATCHERS_MAX <= self.count {
            return Err(WatchReject::TooMany);
        }
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None => {
                self.slots.push(Slot { generation: self.first_generation, watcher: None });
                self.slots.len() as u32 - 1
            }
        };
        let (target, target_position) = self.index.add(spec.key, spec.range_end, slot);
        let generation = self.slots[slot as usize].generation;
        self.slots[slot as usize].watcher = Some(Watcher {
            generation,
            owner: spec.owner,
            tag: spec.tag,
            framing: spec.framing,
            target,
            target_position,
            start_revision: spec.start_revision,
            filters: spec.filters,
            prev_kv: spec.prev_kv,
            progress_notify: spec.progress_notify,
            state: WatcherState::Synced,
            had_events: false,
        });
        self.count += 1;
        if spec.prev_kv == PrevKv::Include {
            self.prev_kv_changes.note((spec.key, spec.range_end), true);
        }
        let id = WatcherId { slot, generation };
        let owner = self.owners.entry(spec.owner).or_default();
        owner.watchers += 1;
        if self.revision < spec.start_revision {
            owner.future += 1;
            self.future.insert((spec.start_revision, slot));
        } else if spec.start_revision != 0 {
            self.unsync(slot, spec.start_revision);
        }
        Ok(id)
    }

    /// Lets a watcher read the next revision from history. Its first events were listed before the watcher
    /// came, so they may lack `prev_kv`.
    pub fn mark_late(&mut self, id: WatcherId) {
        assert!(self.watcher(id).is_some());
        self.late.insert(id.slot);
    }

    /// Passes on to a store which keys' events need `prev_kv`. Returns whether that changed anything.
    #[inline]
    pub fn pass_on_prev_kv(&mut self, keys: &mut PrevKvKeys) -> bool {
        let is_due = !self.prev_kv_changes.are_passed_on(keys);
        if is_due {
            let watchers = self.slots.iter().filter_map(|slot| slot.watcher.as_ref());
            let wanting = watchers.filter(|watcher| watcher.prev_kv == PrevKv::Include);
            self.prev_kv_changes.pass_on(keys, wanting.map(|it| self.index.range(it.target)));
        }
        is_due
    }

    /// Removes a watcher and returns whether it existed.
    pub fn remove(&mut self, id: WatcherId) -> bool {
        if self.watcher(id).is_none() {
            return false;
        }
        let slot = &mut self.slots[id.slot as usize];
        let watcher = slot.watcher.take().expect("looked up above");
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(id.slot);
        self.count -= 1;
        self.late.remove(&id.slot);
        if watcher.prev_kv == PrevKv::Include {
            self.prev_kv_changes.note(self.index.range(watcher.target), false);
        }
        if let Some(moved) = self.index.remove(watcher.target, watcher.target_position) {
            let moved = self.slots[moved as usize].watcher.as_mut();
            moved.expect("the index lists watchers that are there").target_position =
                watcher.target_position;
        }
        let owner = self.owners.get_mut(&watcher.owner).expect("every watcher is counted");
        owner.watchers -= 1;
        if self.future.remove(&(watcher.start_revision, id.slot)) {
            owner.future -= 1;
        }
        if watcher.state != WatcherState::Synced {
            owner.unsynced -= 1;
            self.unsynced -= 1;
            self.queue_version += 1;
            self.next_parts.remove(&id);
        }
        if owner.watchers == 0 {
            self.owners.remove(&watcher.owner);
        }
        self.prune_queue();
        if self.count == 0 {
            self.free_slots();
        }
        true
    }

    /// Publishes a revision to the synced watchers. `deliver` is called once per watcher that wants
    /// any of its events. A watcher whose delivery is refused becomes unsynced at this revision.
    pub fn publish(
        &mut self,
        revision: i64,
        events: &EventList,
        deliver: &mut dyn FnMut(Delivery<'_>) -> Credit,
    ) {
        self.advance(revision);
        for (slot, event) in events.iter().enumerate() {
            assert!(event.kv.mod_revision == revision);
            self.index.record_matches(event.kv.key, slot as u32);
            if MATCHES_SIZE_BYTES_MAX < self.index.matches_size_bytes() {
                self.index.drop_matches_from(0);
                return self.unsync_all(revision);
            }
        }
        let matches = self.index.take_matches();
        let mut slots = std::mem::take(&mut self.target_slots);
        for group in matches.chunk_by(|one, other| one.0 == other.0) {
            slots.clear();
            slots.extend(group.iter().map(|(_, slot)| *slot));
            self.publish_to_target(group[0].0, events, &slots, deliver);
        }
        self.target_slots = slots;
        self.index.put_matches(matches);
    }

    /// Publishes a revision that has too many events for a list. Watchers that overlap `ranges`
    /// read it from history; `None` means all watchers.
    pub fn publish_unlisted(&mut self, revision: i64, ranges: Option<&[KeyRange]>) {
        self.advance(revision);
        if self.is_empty() {
            return;
        }
        let Some(ranges) = ranges else { return self.unsync_all(revision) };
        for (key, range_end) in ranges {
            for target in self.index.overlapping(key, range_end) {
                for target_position in 0..self.index.watchers(target).len() {
                    self.unsync_if_started(self.index.watchers(target)[target_position], revision);
                }
            }
        }
    }

    /// Call this after the store has skipped ahead. Watchers read the skipped revisions from
    /// history.
    pub fn reset(&mut self, revision: i64, compact_revision: i64) {
        assert!(self.revision <= revision && self.compact_revision <= compact_revision);
        self.queue_version += 1;
        self.compact_revision = compact_revision;
        let next = self.revision + 1;
        if next <= revision {
            // A watcher whose start revision was skipped begins there and not earlier.
            while let Some((start, slot)) = self.future.first().copied()
                && start <= revision
            {
                self.leave_future(start, slot);
                self.unsync(slot, start);
            }
            self.revision = revision;
            self.unsync_all(next);
        }
    }

    /// Records that history below `compact_revision` is being removed.
    pub fn compact(&mut self, compact_revision: i64) {
        assert!(self.compact_revision <= compact_revision);
        self.queue_version += u64::from(self.compact_revision < compact_revision);
        self.compact_revision = compact_revision;
    }

    /// The revision up to which all watchers of `owner` have received their events. Returns `None`
    /// if the owner has no watchers, or one that is unsynced or starts in the future. Queue the
    /// notification after the earlier deliveries.
    pub fn progress(&self, owner: WatchOwner) -> Option<i64> {
        let state = self.owners.get(&owner)?;
        (state.unsynced == 0 && state.future == 0).then_some(self.revision)
    }

    /// The revision up to which a watcher has received its events, unless that is before its start.
    pub fn position(&self, id: WatcherId) -> Option<i64> {
        let watcher = self.watcher(id)?;
        let revision = match watcher.state {
            WatcherState::Synced => self.revision,
            WatcherState::Unsynced { next } => self.revision.min(next - 1),
        };
        (watcher.start_revision <= revision).then_some(revision)
    }

    /// Runs the periodic progress notification. Calls `notify` with the ID, owner, tag and revision
    /// of each watcher that requested it, is up to date, and had no events since the last call.
    pub fn tick_progress(&mut self, notify: &mut dyn FnMut(WatcherId, WatchOwner, i64, i64)) {
        for (number, slot) in self.slots.iter_mut().enumerate() {
            let Some(watcher) = &mut slot.watcher else { continue };
            let is_complete =
                watcher.state == WatcherState::Synced && watcher.start_revision <= self.revision;
            let had_events = std::mem::take(&mut watcher.had_events);
            let is_periodic = watcher.progress_notify == ProgressNotify::Periodic;
            if is_periodic && is_complete && !had_events {
                let id = WatcherId { slot: number as u32, generation: watcher.generation };
                notify(id, watcher.owner, watcher.tag, self.revision);
            }
        }
    }

    /// A watcher's key and range end.
    pub fn range_of(&self, id: WatcherId) -> Option<(&[u8], &[u8])> {
        self.watcher(id).map(|watcher| self.index.range(watcher.target))
    }

    /// A watcher's owner and tag.
    pub fn owner(&self, id: WatcherId) -> Option<(WatchOwner, i64)> {
        self.watcher(id).map(|watcher| (watcher.owner, watcher.tag))
    }

    pub(crate) fn watcher(&self, id: WatcherId) -> Option<&Watcher> {
        let watcher = self.slots.get(id.slot as usize)?.watcher.as_ref()?;
        (watcher.generation == id.generation).then_some(watcher)
    }

    pub(crate) fn range(&self, watcher: &Watcher) -> (&[u8], &[u8]) {
        self.index.range(watcher.target)
    }

    /// The next unsynced watcher in turn, with the revision it needs next.
    pub(crate) fn pop_unsynced(&mut self) -> Option<(WatcherId, i64)> {
        while let Some(id) = self.queue.pop_front() {
            if let Some(watcher) = self.watcher(id)
                && let WatcherState::Unsynced { next } = watcher.state
            {
                return Some((id, next));
            }
        }
        None
    }

    /// Returns a watcher to the back of the queue.
    pub(crate) fn push_unsynced(&mut self, id: WatcherId) {
        self.queue.push_back(id);
    }

    /// Returns a watcher to the front of the queue.
    pub(crate) fn push_unsynced_first(&mut self, id: WatcherId) {
        self.queue.push_front(id);
    }

    /// A counter that changes when a watcher becomes unsynced, an unsynced one is removed, or
    /// history is compacted.
    pub(crate) fn queue_version(&self) -> u64 {
        self.queue_version
    }

    pub(crate) fn queue_len(&self) -> usize {
        self.queue.len()
    }

    /// Records that a watcher has all events before revision `next`. It becomes synced if there are
    /// no later revisions, and is queued again otherwise.
    pub(crate) fn caught_up(&mut self, id: WatcherId, next: i64, had_events: bool) {
        let revision = self.revision;
        let slot = self.slots.get_mut(id.slot as usize);
        let Some(watcher) = slot.and_then(|slot| slot.watcher.as_mut()) else { return };
        if watcher.generation != id.generation {
            return;
        }
        watcher.had_events |= had_events;
        assert!(matches!(watcher.state, WatcherState::Unsynced { next: old } if old <= next));
        if watcher.state != (WatcherState::Unsynced { next }) {
            self.next_parts.remove(&id);
        }
        if revision < next {
            watcher.state = WatcherState::Synced;
            self.unsynced -= 1;
            let owner = self.owners.get_mut(&watcher.owner).expect("every watcher is counted");
            owner.unsynced -= 1;
        } else {
            watcher.state = WatcherState::Unsynced { next };
            self.queue.push_back(id);
        }
    }

    #[inline(never)]
    fn publish_to_target(
        &mut self,
        target: u32,
        events: &EventList,
        slots: &[u32],
        deliver: &mut dyn FnMut(Delivery<'_>) -> Credit,
    ) {
        let revision = self.revision;
        let mut passed = std::mem::take(&mut self.passed_slots);
        for target_position in 0..self.index.watchers(target).len() {
            let number = self.index.watchers(target)[target_position];
            let watcher = self.slots[number as usize].watcher.as_mut().expect("listed");
            if watcher.state != WatcherState::Synced || revision < watcher.start_revision {
                continue;
            }
            let slots = if watcher.filters.passes_all() {
                slots
            } else {
                passes(watcher.filters, events, slots, &mut passed);
                &passed
            };
            if slots.is_empty() {
                continue;
            }
            let credit = deliver(Delivery {
                watcher: WatcherId { slot: number, generation: watcher.generation },
                owner: watcher.owner,
                tag: watcher.tag,
                framing: watcher.framing,
                prev_kv: watcher.prev_kv,
                revision,
                slots,
            });
            match credit {
                Credit::Taken => watcher.had_events = true,
                Credit::Refused => self.unsync(number, revision),
            }
        }
        self.passed_slots = passed;
    }

    fn advance(&mut self, revision: i64) {
        assert!(self.revision < revision);
        self.revision = revision;
        while let Some((start, slot)) = self.future.first().copied()
            && start <= revision
        {
            self.leave_future(start, slot);
        }
        while let Some(slot) = self.late.pop_first() {
            self.unsync_if_started(slot, revision);
        }
    }

    fn leave_future(&mut self, start: i64, slot: u32) {
        assert!(self.future.remove(&(start, slot)));
        let watcher = self.slots[slot as usize].watcher.as_ref().expect("removed with it");
        let owner = self.owners.get_mut(&watcher.owner).expect("every watcher is counted");
        owner.future -= 1;
    }

    /// Frees the slots after the last watcher is removed, so that they cost neither memory nor scan
    /// time.
    fn free_slots(&mut self) {
        assert!(self.free.len() == self.slots.len() && self.unsynced == 0);
        let generations = self.slots.iter().map(|slot| slot.generation);
        self.first_generation = generations.fold(self.first_generation, u32::max);
        (self.slots, self.free, self.queue) = Default::default();
        self.index.clear();
    }

    /// Makes all synced watchers that have reached their start revision read history from `next`
    /// on.
    fn unsync_all(&mut self, next: i64) {
        for number in 0..self.slots.len() {
            self.unsync_if_started(number as u32, next);
        }
    }

    /// Makes one watcher read history from `next` on, if it exists, is synced and has reached its
    /// start revision.
    fn unsync_if_started(&mut self, number: u32, next: i64) {
        if let Some(watcher) = &self.slots[number as usize].watcher
            && watcher.state == WatcherState::Synced
            && watcher.start_revision <= self.revision
        {
            self.unsync(number, next);
        }
    }

    /// Makes a synced watcher read history from `next` on.
    fn unsync(&mut self, number: u32, next: i64) {
        let watcher = self.slots[number as usize].watcher.as_mut().expect("the caller has it");
        assert!(watcher.state == WatcherState::Synced);
        watcher.state = WatcherState::Unsynced { next };
        let id = WatcherId { slot: number, generation: watcher.generation };
        self.queue.push_back(id);
        self.queue_version += 1;
        self.unsynced += 1;
        let owner = self.owners.get_mut(&watcher.owner).expect("every watcher is counted");
        owner.unsynced += 1;
    }

    /// Drops removed watchers from the queue once they make up most of it.
    fn prune_queue(&mut self) {
        if self.queue.len() <= 2 * self.unsynced + QUEUE_SLACK {
            return;
        }
        let mut queue = std::mem::take(&mut self.queue);
        queue.retain(|id| self.watcher(*id).is_some());
        self.queue = queue;
    }
}

/// The slots whose events pass the filters.
pub(crate) fn passes(
    filters: WatchFilters,
    events: &EventList,
    slots: &[u32],
    passed: &mut Vec<u32>,
) {
    passed.clear();
    let is_wanted = |slot: &u32| filters.passes(events.event(*slot as usize).event_type);
    passed.extend(slots.iter().copied().filter(is_wanted));
}

/// The most watchers in one keyspace.
pub const WATCHERS_MAX: usize = 1 << 20;
/// The queue is pruned when it exceeds twice the number of unsynced watchers by this much.
const QUEUE_SLACK: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_registry_frees_its_slots_and_never_reuses_ids() {
        let mut registry = Registry::new(1, 0);
        let spec = WatcherSpec { key: b"k", ..WatcherSpec::default() };
        let mut ids = BTreeSet::new();
        for count in [1, 1_000, 1, 3] {
            let added: Vec<_> = (0..count).map(|_| registry.add(&spec).unwrap()).collect();
            for id in added {
                assert!(ids.insert(id) && registry.remove(id));
            }
            assert!(registry.is_empty());
            assert_eq!((registry.slots.capacity(), registry.free.capacity()), (0, 0));
        }
        let last = registry.add(&spec).unwrap();
        assert!(ids.insert(last) && registry.owner(last).is_some());
        assert_eq!(ids.iter().filter(|id| registry.owner(**id).is_some()).count(), 1);
        registry.publish_unlisted(2, None);
        assert_eq!(registry.unsynced_count(), 1);
    }
}
