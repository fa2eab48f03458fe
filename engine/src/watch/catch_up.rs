//! Delivers past events to watchers that are behind the store's revision (*unsynced*, as in etcd).
//! One history scan serves many watchers.
//!
//! The caller drives the scan and decides how much to scan at a time:
//! 1. Call `begin` to select watchers.
//! 2. Call `scan`, which reads history from `position()` towards the store's revision. Report the
//!    progress to `on_scanned`, and repeat while it returns `Scanning`.
//! 3. Call `deliver`.
//!
//! A scan may span several passes of the event loop while new revisions are applied. `abort` ends
//! it at any time without losing events. A scan that has to wait for a page is set aside with
//! `suspend`, so that other scans can run meanwhile.
//!
//! Invariants:
//! - Only whole revisions are delivered, except that a watcher which accepts fragments gets a large
//!   revision in *parts*. Each part is a scan for that watcher alone, and has at least one event.
//! - A watcher advances only past events that its client stream accepted.
//! - Unsynced watchers wait in a queue, and are served in its order.
//! - A scan holds a bounded number of bytes. The bound causes a watcher to be canceled only if one
//!   revision's events for that watcher alone exceed it, and it does not accept fragments.
//!
//! Source: etcd's `server/storage/mvcc/watchable_store.go`.

use api::{Event, EventList, EventListMark, EventType, Reject};

use super::index::Index;
use super::registry::{Registry, passes};
use super::watcher::*;
use crate::engine::Engine;
use crate::limits::ENTRY_EVENTS_SIZE_BYTES_MAX;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::ahead::EventsAhead;
use crate::mvcc::read::history::{EventSink, HistoryProgress, SinkState};
use crate::mvcc::version::Position;
use crate::page::fetches::Fetch;
use crate::page::holds::Hold;
use crate::page::map::PageError;

/// A watcher that takes part in a scan.
#[derive(Clone, Copy, Debug)]
struct Selected {
    id: WatcherId,
    next: i64,
    filters: WatchFilters,
    /// Whether `deliver` has already handled this watcher.
    is_served: bool,
}

/// The part of a revision that a scan reads.
#[derive(Clone, Copy, Debug)]
struct Part {
    first_sub: u32,
    /// The part is full, and the revision has another event for the watcher.
    has_more: bool,
}

/// One scan of history for some watchers; reused for the next one.
#[derive(Debug, Default)]
pub struct CatchUp {
    selected: Vec<Selected>,
    index: Index,
    /// The index of the selected watchers that want `prev_kv`.
    prev_kv_index: Index,
    events: EventList,
    /// First revision of the scan.
    first: i64,
    position: Position,
    part: Option<Part>,
    /// All selected watchers want the same events and accept fragments.
    prefers_parts: bool,
    /// The revision of the last event seen, and where its events begin in the list.
    last: i64,
    last_mark: EventListMark,
    last_slot: u32,
    /// Revisions with events in the list.
    revisions: usize,
    /// Set when the scan is full: the first revision whose events were not taken.
    stopped_at: Option<i64>,
    /// Every event up to here is in the list, once the scan is over.
    complete: i64,
    slots: Vec<u32>,
    passed: Vec<u32>,
    /// The number of consecutive queue entries examined without finding a watcher to serve, since
    /// the registry's queue version was `queue_version`.
    examined_without_result: usize,
    queue_version: u64,
    /// The events that no selected watcher wants.
    filters: WatchFilters,
    /// Bytes that the events of one revision may take, unless there is only one; `None` is any.
    revision_size_bytes_max: Option<usize>,
    /// The size of the scan before the events of `last`.
    last_size_bytes: usize,
    /// The revision in `stopped_at` exceeds `revision_size_bytes_max`.
    has_overflowed: bool,
    /// How often the number of watchers per scan was halved because of such revisions.
    halvings: u32,
    /// Kept for the next scan, which usually begins where this one ends.
    ahead: EventsAhead,
    /// The pages that were fetched for the event at `position`, and the last few before it.
    hold: Hold,
}

/// A scan that is set aside. Its watchers are not served until it is resumed or aborted.
#[derive(Debug)]
pub struct SuspendedScan(Box<CatchUp>);

impl SuspendedScan {
    /// Memory that the scan holds.
    pub fn size_bytes(&self) -> usize {
        self.0.size_bytes()
    }
}

/// A watcher that the registry removed because the history it needs is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct CompactedWatcher {
    pub watcher: WatcherId,
    pub owner: WatchOwner,
    pub tag: i64,
    /// The smallest revision that can still be watched.
    pub compact_revision: i64,
}

/// The state of a scan after some progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatchUpState {
    /// No revision is complete yet; continue from `position()`.
    Scanning,
    /// The events are ready for [`CatchUp::deliver`].
    Ready,
    /// The first revision is too large to hold: call [`CatchUp::on_too_large`].
    TooLarge,
}

impl EventSink for CatchUp {
    fn wants(&self, key: &[u8]) -> bool {
        self.index.wants(key)
    }

    fn wants_prev_kv(&self, key: &[u8]) -> bool {
        self.prev_kv_index.wants(key)
    }

    fn declines(&mut self, event_type: EventType) -> bool {
        let Some(part) = &mut self.part else { return false };
        part.has_more =
            PART_SIZE_BYTES <= self.events.size_bytes() && self.filters.passes(event_type);
        part.has_more
    }

    fn on_event(&mut self, event: Event<'_>) -> SinkState {
        self.push(event)
    }
}

impl CatchUp {
    /// Creates an inactive scan.
    pub fn new() -> CatchUp {
        CatchUp::default()
    }

    /// Bounds the bytes of one revision's events. A revision with a single event is always delivered.
    pub fn limit_revisions(&mut self, size_bytes_max: usize) {
        self.revision_size_bytes_max = Some(size_bytes_max);
    }

    /// Memory that the scan holds.
    pub fn size_bytes(&self) -> usize {
        self.events.size_bytes() + self.index.matches_size_bytes()
    }

    /// Whether a scan is in progress.
    pub fn is_active(&self) -> bool {
        !self.selected.is_empty()
    }

    /// Whether the scan has read a part of a revision that is not the last.
    pub fn has_more_parts(&self) -> bool {
        self.part.is_some_and(|part| part.has_more)
    }

    /// Whether pages are kept in memory for the next scan.
    pub fn holds_pages(&self) -> bool {
        0 < self.hold.pages()
    }

    /// Whether the queue may hold a watcher that can be served. After a full pass without result,
    /// this is false until a watcher falls behind or leaves, history is compacted, or credit
    /// arrives.
    pub fn may_find(&self, registry: &Registry) -> bool {
        self.queue_version != registry.queue_version()
            || self.examined_without_result < registry.queue_len()
    }

    /// Call this when an owner without credit receives some.
    pub fn on_credit(&mut self) {
        self.examined_without_result = 0;
    }

    /// Selects the watchers for a scan: the first in the queue that has credit, and others at
    /// nearby revisions. Watchers that need compacted history are removed and passed to
    /// `on_compacted`. `has_credit` gets a watcher's owner and tag.
    ///
    /// Returns whether there is anything to scan. If not, [`CatchUp::may_find`] says whether to
    /// call this again.
    pub fn begin(
        &mut self,
        registry: &mut Registry,
        has_credit: &mut dyn FnMut(WatchOwner, i64) -> bool,
        on_compacted: &mut dyn FnMut(CompactedWatcher),
    ) -> bool {
        assert!(!self.is_active());
        let hold = std::mem::take(&mut self.hold);
        if !self.may_find(registry) {
            return false;
        }
        if self.queue_version != registry.queue_version() {
            (self.queue_version, self.examined_without_result) = (registry.queue_version(), 0);
        }
        self.index.clear();
        self.prev_kv_index.clear();
        self.filters = WatchFilters { drops_puts: true, drops_deletes: true };
        self.part = None;
        let mut anchor = None;
        // The watchers already examined without result are at the end of the queue.
        let unexamined = registry.queue_len() - self.examined_without_result;
        for _ in 0..unexamined.min(CATCH_UP_EXAMINED_MAX) {
            let Some((id, next)) = registry.pop_unsynced() else { break };
            let watcher = registry.watcher(id).expect("popped just now");
            if next < registry.compact_revision() {
                let compact_revision = registry.compact_revision();
                let (owner, tag) = (watcher.owner, watcher.tag);
                on_compacted(CompactedWatcher { watcher: id, owner, tag, compact_revision });
                registry.remove(id);
                continue;
            }
            let anchor_next = *anchor.get_or_insert(next);
            let is_near = next.abs_diff(anchor_next) <= CATCH_UP_REVISIONS_MAX as u64;
            let is_full = (CATCH_UP_WATCHERS_MAX >> self.halvings).max(1) <= self.selected.len()
                || CATCH_UP_INDEX_BYTES_MAX <= self.index.size_bytes();
            let next_part = registry.next_parts.get(&id).copied();
            let may_join = self.selected.is_empty() || (self.part.is_none() && next_part.is_none());
            if !is_near || is_full || !may_join || !has_credit(watcher.owner, watcher.tag) {
                if self.selected.is_empty() {
                    anchor = None;
                }
                self.examined_without_result += 1;
                registry.push_unsynced(id);
                continue;
            }
            self.part = next_part.map(|first_sub| Part { first_sub, has_more: false });
            let (key, range_end) = registry.range(watcher);
            self.index.add(key, range_end, self.selected.len() as u32);
            if watcher.prev_kv == PrevKv::Include {
                self.prev_kv_index.add(key, range_end, self.selected.len() as u32);
            }
            let filters = watcher.filters;
            self.filters.drops_puts &= filters.drops_puts;
            self.filters.drops_deletes &= filters.drops_deletes;
            self.selected.push(Selected { id, next, filters, is_served: false });
        }
        let Some(first) = self.selected.iter().map(|selected| selected.next).min() else {
            return false;
        };
        self.examined_without_result = 0;
        (self.first, self.hold) = (first, hold);
        self.prefers_parts = self.selected.iter().all(|one| accepts_parts(registry, one.id))
            && self.are_watchers_alike(registry);
        self.rewind();
        true
    }

    /// Goes back to the start of the scan, and drops its events.
    pub fn rewind(&mut self) {
        assert!(self.is_active());
        let first = self.first;
        self.events = EventList::default();
        self.index.drop_matches_from(0);
        self.position = Position::first_of(first);
        if let Some(part) = &mut self.part {
            (self.position.sub, part.has_more) = (part.first_sub, false);
        }
        self.last = 0;
        self.last_mark = self.events.mark();
        self.last_slot = 0;
        self.revisions = 0;
        self.stopped_at = None;
        self.has_overflowed = false;
        self.complete = first - 1;
    }

    /// Sets the scan aside, so that another can begin.
    pub fn suspend(&mut self) -> SuspendedScan {
        assert!(self.is_active());
        let mut scan = Box::default();
        self.exchange_scan(&mut scan);
        SuspendedScan(scan)
    }

    /// Continues a scan that was set aside. No other may be active.
    pub fn resume(&mut self, SuspendedScan(mut scan): SuspendedScan) {
        assert!(!self.is_active());
        self.exchange_scan(&mut scan);
    }

    /// Exchanges everything with `other`, except for what outlasts a scan.
    fn exchange_scan(&mut self, other: &mut CatchUp) {
        std::mem::swap(self, other);
        self.revision_size_bytes_max = other.revision_size_bytes_max;
        (self.halvings, self.queue_version) = (other.halvings, other.queue_version);
        // The scan's watchers will return to the queue.
        self.examined_without_result = 0;
    }

    /// The position at which the scan continues.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Reads one slice of history, up to revision `to`, and requests the pages that come next. This
    /// never blocks. After a page that is not resident, call it again when that has been fetched.
    /// After a corrupt page, the scan starts over.
    pub fn scan(
        &mut self,
        engine: &Engine,
        to: i64,
        budget: &mut WorkBudget,
    ) -> Result<Result<HistoryProgress, Reject>, PageError> {
        let to = if self.part.is_some() { self.first } else { to };
        let (pager, from) = (engine.store().pager(), self.position);
        let mut read = || pager.without_blocking(|| engine.history(from, to, budget, self));
        // If pages compete for memory, those of old events must not displace hot ones.
        let result = if pager.is_complete() { read() } else { pager.scanning(read) };
        let next = match result {
            Err(miss) if !miss.is_corruption() => {
                pager.hold(Fetch { first: miss.page, count: miss.count }, &mut self.hold);
                Some(from)
            }
            Err(_) => {
                self.rewind();
                None
            }
            Ok(Ok(HistoryProgress::More { next })) => {
                self.hold.keep_newest(RECENT_PAGES_HELD);
                Some(next)
            }
            Ok(_) => {
                self.hold = Hold::default();
                None
            }
        };
        if let Some(next) = next {
            engine.read_events_ahead(&mut self.ahead, next, to, &|key| self.index.wants(key));
        }
        result
    }

    /// Adds an event that a selected watcher wants. Events arrive in history order.
    fn push(&mut self, event: Event<'_>) -> SinkState {
        assert!(self.is_active() && self.stopped_at.is_none());
        let revision = event.kv.mod_revision;
        assert!(self.last <= revision && self.first <= revision);
        let is_unwanted = match event.event_type {
            EventType::Put => self.filters.drops_puts,
            EventType::Delete => self.filters.drops_deletes,
        };
        if is_unwanted {
            return SinkState::Ready;
        }
        if self.last < revision {
            if CATCH_UP_REVISIONS_MAX <= self.revisions
                || CATCH_UP_SIZE_BYTES_MAX <= self.size_bytes()
            {
                self.stopped_at = Some(revision);
                return SinkState::Full;
            }
            self.last = revision;
            self.last_mark = self.events.mark();
            self.last_slot = self.events.len() as u32;
            self.last_size_bytes = self.size_bytes();
        } else if let Some(size_bytes_max) = self.whole_size_bytes_max()
            && size_bytes_max < self.size_bytes() - self.last_size_bytes + event.packed_size_bytes()
        {
            (self.stopped_at, self.has_overflowed) = (Some(revision), true);
            return SinkState::Full;
        }
        let is_matched = self.index.record_matches(event.kv.key, self.events.len() as u32);
        assert!(is_matched, "the scan passes only wanted events");
        self.revisions += usize::from(self.events.len() as u32 == self.last_slot);
        self.events.push(event);
        SinkState::Ready
    }

    /// The size beyond which this scan gives up on holding a whole revision.
    fn whole_size_bytes_max(&self) -> Option<usize> {
        let limit = self.revision_size_bytes_max.filter(|_| self.part.is_none())?;
        Some(if self.prefers_parts { limit.min(ENTRY_EVENTS_SIZE_BYTES_MAX) } else { limit })
    }

    /// Records the progress of a scan up to revision `to`.
    pub fn on_scanned(&mut self, progress: HistoryProgress, to: i64) -> CatchUpState {
        assert!(self.is_active());
        if let Some(part) = self.part {
            self.complete = self.first;
            let HistoryProgress::More { next } = progress else { return CatchUpState::Ready };
            self.position = next;
            return if part.has_more { CatchUpState::Ready } else { CatchUpState::Scanning };
        }
        let complete = match (self.stopped_at, progress) {
            (Some(stopped_at), _) => stopped_at - 1,
            (None, HistoryProgress::Done) => to,
            (None, HistoryProgress::More { next }) => next.main - 1,
        };
        if complete < self.first {
            if self.has_overflowed {
                return CatchUpState::TooLarge;
            }
            if let HistoryProgress::More { next } = progress {
                self.position = next;
            }
            return CatchUpState::Scanning;
        }
        if complete < self.last {
            self.events.truncate(self.last_mark);
            self.index.drop_matches_from(self.last_slot);
        }
        self.complete = complete;
        if !self.has_overflowed {
            self.halvings = self.halvings.saturating_sub(1);
        }
        CatchUpState::Ready
    }

    /// Whether the selected watchers want the same events. One that has left meanwhile differs,
    /// because it may have been the one that wanted them.
    fn are_watchers_alike(&self, registry: &Registry) -> bool {
        let wants = |selected: &Selected| {
            let watcher = registry.watcher(selected.id)?;
            Some((watcher.target, watcher.filters, watcher.prev_kv))
        };
        self.selected.iter().all(|selected| wants(selected) == wants(&self.selected[0]))
    }

    /// Ends a scan whose first revision is too large. If its watchers want different events, later
    /// scans select fewer watchers, until the events fit or the watchers are all alike. Those that
    /// need the revision then get it in parts, or are removed and reported to `on_canceled`; their
    /// clients can resume after it.
    pub fn on_too_large(
        &mut self,
        registry: &mut Registry,
        on_canceled: &mut dyn FnMut(CompactedWatcher),
    ) {
        assert!(self.is_active() && self.has_overflowed);
        if !self.are_watchers_alike(registry) {
            let half = self.selected.len().div_ceil(2).next_power_of_two();
            self.halvings = (CATCH_UP_WATCHERS_MAX / half).ilog2();
            for selected in self.selected.drain(..).rev() {
                registry.push_unsynced_first(selected.id);
            }
            return self.abort(registry);
        }
        let compact_revision = self.first + 1;
        for Selected { id, .. } in self.selected.extract_if(.., |one| one.next < compact_revision) {
            if accepts_parts(registry, id) {
                registry.next_parts.insert(id, 0);
                registry.push_unsynced(id);
            } else if let Some((owner, tag)) = registry.owner(id) {
                on_canceled(CompactedWatcher { watcher: id, owner, tag, compact_revision });
                registry.remove(id);
            }
        }
        self.abort(registry);
    }

    /// Takes the events of the delivered scan, which the deliveries' slots index. An event has
    /// `prev_kv` if a watcher in the scan wants it.
    pub fn take_events(&mut self) -> EventList {
        assert!(!self.is_active());
        std::mem::take(&mut self.events)
    }

    /// Delivers its events to each watcher and ends the scan. A watcher whose delivery is refused
    /// retries later, and one that has caught up becomes synced.
    pub fn deliver(
        &mut self,
        registry: &mut Registry,
        deliver: &mut dyn FnMut(Delivery<'_>, &EventList) -> Credit,
    ) {
        assert!(self.is_active() && self.first <= self.complete);
        let matches = self.index.take_matches();
        let mut slots = std::mem::take(&mut self.slots);
        for group in matches.chunk_by(|one, other| one.0 == other.0) {
            slots.clear();
            slots.extend(group.iter().map(|(_, slot)| *slot));
            for position in 0..self.index.watchers(group[0].0).len() {
                let number = self.index.watchers(group[0].0)[position] as usize;
                self.serve(registry, number, &slots, deliver);
            }
        }
        self.slots = slots;
        self.index.put_matches(matches);
        self.index.clear();
        self.prev_kv_index.clear();
        let complete = self.complete;
        for selected in self.selected.drain(..) {
            if !selected.is_served {
                registry.caught_up(selected.id, selected.next.max(complete + 1), false);
            }
        }
    }

    /// Ends the scan as if it had not begun.
    pub fn abort(&mut self, registry: &mut Registry) {
        self.examined_without_result = 0;
        (self.events, self.hold) = Default::default();
        self.index.clear();
        self.prev_kv_index.clear();
        for selected in self.selected.drain(..) {
            registry.push_unsynced(selected.id);
        }
    }

    fn serve(
        &mut self,
        registry: &mut Registry,
        number: usize,
        slots: &[u32],
        deliver: &mut dyn FnMut(Delivery<'_>, &EventList) -> Credit,
    ) {
        let selected = &mut self.selected[number];
        selected.is_served = true;
        let Some(watcher) = registry.watcher(selected.id) else { return };
        let revision_of = |slot: u32| self.events.event(slot as usize).kv.mod_revision;
        let skipped = slots.partition_point(|slot| revision_of(*slot) < selected.next);
        passes(selected.filters, &self.events, &slots[skipped..], &mut self.passed);
        let mut next = selected.next.max(self.complete + 1);
        let mut had_events = false;
        if let Some(first) = self.passed.first() {
            let delivery = Delivery {
                watcher: selected.id,
                owner: watcher.owner,
                tag: watcher.tag,
                framing: watcher.framing,
                prev_kv: watcher.prev_kv,
                revision: registry.revision(),
                slots: &self.passed,
            };
            match deliver(delivery, &self.events) {
                Credit::Taken => had_events = true,
                Credit::Refused => next = revision_of(*first),
            }
        }
        if had_events && self.part.is_some_and(|part| part.has_more) {
            registry.next_parts.insert(selected.id, self.position.sub);
            next = self.first;
        }
        registry.caught_up(selected.id, next, had_events);
    }
}

fn accepts_parts(registry: &Registry, id: WatcherId) -> bool {
    registry.watcher(id).is_some_and(|watcher| watcher.framing.fragment)
}

/// The most revisions with events that one scan delivers, as in etcd.
pub const CATCH_UP_REVISIONS_MAX: usize = 1000;

/// Bytes of events after which a scan takes no further revision. One revision may be larger.
pub const CATCH_UP_SIZE_BYTES_MAX: usize = 1 << 20;

/// Bytes of events after which a part takes no further event.
const PART_SIZE_BYTES: usize = 512 << 10;

/// The fetched pages that stay in memory from one event to the next: 512 KiB. Each event of a key
/// with many versions is found through a dozen pages, which the key's next event mostly needs too.
const RECENT_PAGES_HELD: usize = 128;
/// Watchers that share a scan.
pub const CATCH_UP_WATCHERS_MAX: usize = 512;
/// No further watcher joins a scan once the copies of their keys take this much.
const CATCH_UP_INDEX_BYTES_MAX: usize = 1 << 20;

/// The most queue entries examined to select a scan's watchers.
pub const CATCH_UP_EXAMINED_MAX: usize = 4096;
