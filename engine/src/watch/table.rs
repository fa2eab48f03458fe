//! The table of all watchers, with the index of their ranges and the queues of those that are unsynced.
//!
//! Invariants:
//! - A watcher is in the queue that its state names, and in no other. Only [`Table::move_to`] changes
//!   either.
//! - A stream with a blocked watcher is in `credited`, unless it has no credit for the first of them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use api::tree_entry_bytes;

use super::effort::{Effort, MOVE};
use super::index::{Index, SharedRange};
use super::owners::Owners;
use super::prev_kv::PrevKvRanges;
use super::watcher::*;

/// The blocked watchers that try again in one step. Their stream may have credit for only a few, and the
/// others then join and leave a pass for nothing.
const UNBLOCKED_MAX: usize = 128;

#[derive(Debug)]
struct Slot {
    generation: u32,
    watcher: Option<Watcher>,
}

/// Within the module, a watcher is named by its slot.
#[derive(Debug, Default)]
pub(super) struct Table {
    /// The last revision published.
    pub revision: i64,
    pub index: Index,
    pub owners: Owners,
    pub prev_kv: PrevKvRanges,
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// Above the generation of every removed watcher, so that IDs are never reused.
    next_generation: u32,
    unsynced: usize,
    /// The watchers that wait for a pass, as their next revision and their slot.
    waiting: BTreeSet<(i64, u32)>,
    /// The watchers whose streams have refused events, as their stream, their turn and their slot.
    blocked: BTreeSet<(WatchOwner, u64, u32)>,
    /// The streams whose blocked watchers may try again. They take turns after `last_credited`.
    credited: BTreeSet<WatchOwner>,
    last_credited: WatchOwner,
    /// The watchers whose next revision is too large to share, as their turn, their target and their slot. That
    /// order keeps the watchers of one range together.
    apart: BTreeSet<(u64, u32, u32)>,
    last_turn: u64,
    /// The watchers that get their next revision in parts, each with the sub-revision at which its
    /// next part begins.
    pub next_parts: BTreeMap<u32, u32>,
}

impl Table {
    pub const SLOT_BYTES: usize = size_of::<Slot>() + size_of::<u32>();

    #[inline]
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    #[inline]
    pub fn unsynced_count(&self) -> usize {
        self.unsynced
    }

    pub fn size_bytes(&self) -> usize {
        self.index.size_bytes()
            + self.index.keys_bytes()
            + self.prev_kv.size_bytes()
            + self.owners.size_bytes()
            + self.slots.len() * Table::SLOT_BYTES
            + self.unsynced * tree_entry_bytes::<(WatchOwner, u64, u32)>()
    }

    /// Every slot is below this number.
    pub fn slots_end(&self) -> u32 {
        self.slots.len() as u32
    }

    pub fn find(&self, id: WatcherId) -> Option<&Watcher> {
        let watcher = self.slots.get(id.slot as usize)?.watcher.as_ref()?;
        (watcher.generation == id.generation).then_some(watcher)
    }

    pub fn in_slot(&mut self, slot: u32) -> Option<&mut Watcher> {
        self.slots[slot as usize].watcher.as_mut()
    }

    #[inline]
    pub fn watcher(&self, slot: u32) -> &Watcher {
        self.slots[slot as usize].watcher.as_ref().expect("a removed watcher is listed nowhere")
    }

    #[inline]
    pub fn watcher_mut(&mut self, slot: u32) -> &mut Watcher {
        self.slots[slot as usize].watcher.as_mut().expect("a removed watcher is listed nowhere")
    }

    #[inline]
    pub fn with_range(&mut self, slot: u32) -> (&mut Watcher, &SharedRange) {
        let watcher = self.slots[slot as usize].watcher.as_mut();
        let watcher = watcher.expect("a removed watcher is listed nowhere");
        let range = self.index.range(watcher.target);
        (watcher, range)
    }

    pub fn range(&self, slot: u32) -> &SharedRange {
        self.index.range(self.watcher(slot).target)
    }

    pub fn add(&mut self, spec: &WatcherSpec<'_>) -> WatcherId {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: self.next_generation, watcher: None });
            self.slots.len() as u32 - 1
        });
        let range = SharedRange::new(spec.key, spec.range_end);
        let (target, target_position) = self.index.add(&range, slot);
        let (generation, start) = (self.slots[slot as usize].generation, spec.start_revision);
        let next = if start == 0 { self.revision + 1 } else { start };
        self.slots[slot as usize].watcher = Some(Watcher {
            generation,
            owner: spec.owner,
            tag: spec.tag,
            framing: spec.framing,
            target,
            target_position,
            start_revision: start,
            next,
            resume_revision: if start == 0 { self.revision } else { start },
            late_revision: 0,
            filters: spec.filters,
            prev_kv: spec.prev_kv,
            progress_notify: spec.progress_notify,
            state: WatcherState::Synced,
            had_events: false,
        });
        if spec.prev_kv == PrevKv::Include {
            self.prev_kv.note(self.index.range(target), true);
        }
        self.owners.on_added((spec.owner, start, slot), self.revision);
        if next <= self.revision {
            self.move_to(slot, WatcherState::Waiting, next);
        }
        WatcherId { slot, generation }
    }

    /// Removes a watcher that no pass lists. Its memory is kept for the next, until none is left.
    pub fn remove(&mut self, slot: u32) {
        self.move_to(slot, WatcherState::Synced, i64::MAX);
        let place = &mut self.slots[slot as usize];
        let watcher = place.watcher.take().expect("it was just moved");
        place.generation = place.generation.wrapping_add(1);
        self.next_generation = self.next_generation.max(place.generation);
        self.free.push(slot);
        if watcher.prev_kv == PrevKv::Include {
            self.prev_kv.note(self.index.range(watcher.target), false);
        }
        if let Some(moved) = self.index.remove(watcher.target, watcher.target_position) {
            self.watcher_mut(moved).target_position = watcher.target_position;
        }
        self.owners.on_removed((watcher.owner, watcher.start_revision, slot), self.revision);
        if self.len() == 0 {
            (self.slots, self.free, self.index, self.credited) = Default::default();
        }
    }

    /// Removes a watcher that no pass lists, because it cannot have the revisions before `compact_revision`.
    pub fn cancel(
        &mut self,
        slot: u32,
        compact_revision: i64,
        is_too_large: bool,
    ) -> CompactedWatcher {
        let Watcher { owner, tag, .. } = *self.watcher(slot);
        self.remove(slot);
        CompactedWatcher { owner, tag, compact_revision, is_too_large }
    }

    /// Changes the state of a watcher that needs no revision before `next`.
    pub fn move_to(&mut self, slot: u32, state: WatcherState, next: i64) {
        let watcher = self.watcher_mut(slot);
        let Watcher { owner, target, state: old, next: old_next, .. } = *watcher;
        let next = next.max(old_next);
        (watcher.state, watcher.next) = (state, next);
        match old {
            WatcherState::Synced | WatcherState::InPass { .. } => {}
            WatcherState::Waiting => assert!(self.waiting.remove(&(old_next, slot))),
            WatcherState::Blocked { turn } => assert!(self.blocked.remove(&(owner, turn, slot))),
            WatcherState::Apart { turn, .. } => assert!(self.apart.remove(&(turn, target, slot))),
        }
        match state {
            WatcherState::Synced | WatcherState::InPass { .. } => {}
            WatcherState::Waiting => _ = self.waiting.insert((next, slot)),
            WatcherState::Blocked { turn } => {
                self.blocked.insert((owner, turn, slot));
                // Let the stream try again without new credit, because it may have refused for lack of memory.
                self.credited.insert(owner);
            }
            WatcherState::Apart { turn, .. } => _ = self.apart.insert((turn, target, slot)),
        }
        if old_next < next {
            self.next_parts.remove(&slot);
        }
        match (old == WatcherState::Synced, state == WatcherState::Synced) {
            (true, false) => {
                self.unsynced += 1;
                self.owners.on_unsynced(owner, self.revision);
            }
            (false, true) => {
                self.unsynced -= 1;
                self.owners.on_synced(owner, self.revision);
            }
            _ => {}
        }
    }

    pub fn next_turn(&mut self) -> u64 {
        self.last_turn += 1;
        self.last_turn
    }

    /// Lets a watcher wait until its stream takes events again.
    pub fn block(&mut self, slot: u32, next: i64) {
        // Between two parts, a stream takes the events of no other watcher.
        let is_first = self.next_parts.get(&slot).is_some_and(|sub| 0 < *sub);
        let turn = if is_first { 0 } else { self.next_turn() };
        self.move_to(slot, WatcherState::Blocked { turn }, next);
    }

    /// Lets a watcher wait for a pass.
    pub fn enqueue(&mut self, slot: u32, next: i64) {
        let takes_parts = self.next_parts.contains_key(&slot) && next <= self.watcher(slot).next;
        let state = match takes_parts {
            true => WatcherState::Apart { turn: self.next_turn(), members_max: 1 },
            false => WatcherState::Waiting,
        };
        self.move_to(slot, state, next);
    }

    pub fn on_credit(&mut self, owner: WatchOwner) {
        if self.first_blocked(owner).is_some() {
            self.credited.insert(owner);
        }
    }

    #[inline]
    pub fn may_unblock(&self) -> bool {
        !self.credited.is_empty()
    }

    /// Lets some blocked watchers whose streams have credit wait for a pass.
    pub fn unblock(&mut self, recipients: &dyn Recipients, effort: &mut Effort) {
        let mut unblocked = 0;
        while unblocked < UNBLOCKED_MAX && !effort.is_spent() {
            let later =
                self.credited.range((Bound::Excluded(self.last_credited), Bound::Unbounded));
            let Some(&owner) = later.chain(&self.credited).next() else { return };
            self.last_credited = owner;
            effort.spend(MOVE);
            match self.first_blocked(owner) {
                Some(slot) if recipients.takes_events(owner, self.watcher(slot).tag) => {
                    self.enqueue(slot, 0);
                    unblocked += 1;
                }
                _ => _ = self.credited.remove(&owner),
            }
        }
    }

    fn first_blocked(&self, owner: WatchOwner) -> Option<u32> {
        let mut own = self.blocked.range((owner, 0, 0)..=(owner, u64::MAX, u32::MAX));
        own.next().map(|(.., slot)| *slot)
    }

    /// The next revision and the slot of the first waiting watcher that needs nothing before `from`.
    pub fn first_waiting(&self, from: i64) -> Option<(i64, u32)> {
        self.waiting.range((from, 0)..).next().copied()
    }

    pub fn first_apart(&self) -> Option<u32> {
        self.apart.first().map(|(.., slot)| *slot)
    }

    /// The unsynced watchers that are in no pass.
    pub fn queued(&self) -> impl Iterator<Item = u32> {
        let apart = self.apart.iter().map(|(.., slot)| *slot);
        let blocked = self.blocked.iter().map(|(.., slot)| *slot);
        apart.chain(blocked).chain(self.waiting.iter().map(|(_, slot)| *slot))
    }
}
