//! Watch streams and what they are owed.
//!
//! Invariants: a stream is sent no more bytes of events than it gave credit for (the last delivery
//! may overdraw it); a watch without credit or memory is unsynced, nothing is kept for it; what a stream hears
//! is in one queue, so progress stands behind the events it covers. Which events go to whom is the
//! registry's affair. Source: runtime.md, Cores 3; fact sheet of semantics, section 5.

mod batches;

use std::collections::{BTreeMap, BTreeSet};

use api::{Charge, KeyRange, MemoryBudget};
use batches::Batches;
use engine::mvcc::budget::WorkBudget;
use engine::page::map::{Corruption, PageMap};
use engine::watch::catch_up::{CatchUp, CatchUpState, CompactedWatcher};
use engine::watch::registry::{Registry, WatchReject};
use engine::watch::watcher::{
    PrevKv, ProgressNotify, WatchFilters, WatchOwner, WatcherId, WatcherSpec,
};
use serde_json::json;

use super::Replica;
use super::repair::pages::Need;
use crate::call::{Message, Origin, WatchCreate, WatchNotice, WatchNoticeKind};
use crate::effect::{Effects, LogLevel};
use crate::limits::WATCH_CREDIT_BYTES;
use crate::metrics::{Metrics, Scalar};

/// Units of engine work that catching up gets in a step.
const CATCH_UP_WORK_UNITS: u32 = 1_000;
/// A scan that met a broken page is tried again after this long, while the page is mended.
const CATCH_UP_RETRY_US: u64 = 50_000;
/// And where it cannot be.
const CATCH_UP_BROKEN_US: u64 = 10_000_000;
/// Watches of a stream that compaction ended and whose cancellation would be answered. A client that
/// never cancels them loses the oldest answers.
const COMPACTED_MAX: usize = 1_024;
/// The events of one revision may take this share of the memory for responses: a quarter.
const REVISION_SHARE: usize = 4;
/// However small that is, they may take so many times the size of a request.
const REVISION_REQUESTS_MIN: usize = 4;

/// All watches of the group on this member.
#[derive(Debug)]
pub(crate) struct Watches {
    registry: Registry,
    catch_up: CatchUp,
    /// What events count against.
    memory: MemoryBudget,
    /// For the events that `catch_up` holds between steps.
    scan_charge: Charge,
    /// The last step began no scan because memory was low.
    waits_for_memory: bool,
    streams: BTreeMap<WatchOwner, Stream>,
    /// Streams that want to hear as soon as they are complete.
    waiting: BTreeSet<WatchOwner>,
    progress_interval_us: u64,
    next_progress_us: u64,
    /// A scan that met a broken page is not tried again before.
    catch_up_at_us: u64,
    /// How many there are and how many of them are behind, as the figures say.
    told: (usize, usize),
}

/// One client stream.
#[derive(Debug)]
struct Stream {
    origin: Origin,
    watches: BTreeMap<i64, Watch>,
    /// Those that compaction ended: as in etcd they keep their ids until the client cancels them too.
    compacted: BTreeSet<i64>,
    next_watch_id: i64,
    credit_bytes: i64,
}

impl Stream {
    fn has_id(&self, watch_id: i64) -> bool {
        self.watches.contains_key(&watch_id) || self.compacted.contains(&watch_id)
    }

    fn on_compacted(&mut self, watch_id: i64) {
        self.watches.remove(&watch_id);
        self.compacted.insert(watch_id);
        if COMPACTED_MAX < self.compacted.len() {
            self.compacted.pop_first();
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Watch {
    watcher: WatcherId,
    fragment: bool,
    shares_events: bool,
}

impl Watches {
    pub fn new(progress_interval_us: u64, now_us: u64) -> Watches {
        assert!(0 < progress_interval_us);
        Watches {
            registry: Registry::default(),
            catch_up: CatchUp::new(),
            memory: MemoryBudget::default(),
            scan_charge: Charge::default(),
            waits_for_memory: false,
            streams: BTreeMap::new(),
            waiting: BTreeSet::new(),
            progress_interval_us,
            next_progress_us: now_us + progress_interval_us,
            catch_up_at_us: 0,
            told: (0, 0),
        }
    }

    /// Counts events against `memory`.
    pub fn limit_events(&mut self, memory: MemoryBudget, max_request_bytes: usize) {
        let share_bytes = memory.limit_bytes() / REVISION_SHARE;
        self.catch_up.limit_revisions(share_bytes.max(REVISION_REQUESTS_MIN * max_request_bytes));
        self.memory = memory;
    }

    /// Whether watches that are behind wait for memory.
    pub fn waits_for_memory(&self) -> bool {
        self.waits_for_memory
    }

    /// Whether nobody watches.
    pub fn is_empty(&self) -> bool {
        self.registry.is_empty()
    }

    /// A stream took bytes.
    pub fn on_credit(&mut self, origin: Origin, size_bytes: usize) {
        if let Some(stream) = self.streams.get_mut(&owner_of(origin)) {
            let had_credit = 0 < stream.credit_bytes;
            stream.credit_bytes += size_bytes as i64;
            if !had_credit && 0 < stream.credit_bytes {
                self.catch_up.on_credit();
            }
            assert!(stream.credit_bytes <= WATCH_CREDIT_BYTES as i64);
        }
    }

    /// A stream is gone.
    pub fn on_stream_closed(&mut self, origin: Origin) {
        self.waiting.remove(&owner_of(origin));
        let Some(stream) = self.streams.remove(&owner_of(origin)) else { return };
        for watch in stream.watches.values() {
            self.registry.remove(watch.watcher);
        }
    }

    /// When periodic progress is due next.
    pub fn next_wake_us(&self) -> Option<u64> {
        (!self.registry.is_empty()).then_some(self.next_progress_us)
    }
}

/// A stream's name in the registry; connection numbers stay far below 2^48.
fn owner_of(origin: Origin) -> WatchOwner {
    assert!(origin.connection.0 < 1 << 48);
    WatchOwner(u64::from(origin.core.0) << 48 | origin.connection.0, origin.stream)
}

impl<M: PageMap> Replica<M> {
    pub(crate) fn on_watch_create(&mut self, origin: Origin, create: WatchCreate) {
        let owner = owner_of(origin);
        let stream = self.watches.streams.entry(owner).or_insert_with(|| Stream {
            origin,
            watches: BTreeMap::new(),
            compacted: BTreeSet::new(),
            next_watch_id: 0,
            credit_bytes: WATCH_CREDIT_BYTES as i64,
        });
        let watch_id = if create.watch_id == 0 {
            while stream.has_id(stream.next_watch_id) {
                stream.next_watch_id += 1;
            }
            stream.next_watch_id
        } else {
            create.watch_id
        };
        let spec = WatcherSpec {
            key: &create.key,
            range_end: &create.range_end,
            start_revision: create.start_revision,
            filters: WatchFilters { drops_puts: create.no_put, drops_deletes: create.no_delete },
            prev_kv: if create.prev_kv { PrevKv::Include } else { PrevKv::Omit },
            progress_notify: match create.progress_notify {
                true => ProgressNotify::Periodic,
                false => ProgressNotify::OnRequest,
            },
            owner,
            tag: watch_id,
        };
        match self.watches.registry.add(&spec) {
            // As in etcd: what else is wrong comes first.
            Ok(watcher) if stream.has_id(watch_id) => {
                self.watches.registry.remove(watcher);
                self.notify(origin, -1, WatchNoticeKind::RefusedDuplicateId);
            }
            Ok(watcher) => {
                if create.watch_id == 0 {
                    stream.next_watch_id += 1;
                }
                let WatchCreate { fragment, shares_events, .. } = create;
                stream.watches.insert(watch_id, Watch { watcher, fragment, shares_events });
                self.notify(origin, watch_id, WatchNoticeKind::Created);
            }
            Err(reject) => self.notify(
                origin,
                -1,
                match reject {
                    WatchReject::NegativeStart => WatchNoticeKind::RefusedNegativeStart,
                    WatchReject::EmptyRange => WatchNoticeKind::RefusedEmptyRange,
                    WatchReject::TooMany => WatchNoticeKind::RefusedTooMany,
                },
            ),
        }
    }

    /// Unknown ids are passed over, as in etcd.
    pub(crate) fn on_watch_cancel(&mut self, origin: Origin, watch_id: i64) {
        let Some(stream) = self.watches.streams.get_mut(&owner_of(origin)) else { return };
        if stream.compacted.remove(&watch_id) {
            return self.notify(origin, watch_id, WatchNoticeKind::CanceledCompacted);
        }
        let Some(watch) = stream.watches.remove(&watch_id) else { return };
        self.watches.registry.remove(watch.watcher);
        self.notify(origin, watch_id, WatchNoticeKind::Canceled);
    }

    /// A stream asks how far it is: answered when all its watches are complete; if they are not,
    /// `waits` says whether it is told later or has to ask again.
    pub(crate) fn on_watch_progress(&mut self, origin: Origin, waits: bool) {
        let owner = owner_of(origin);
        if self.watches.registry.progress(owner).is_some() {
            self.notify(origin, -1, WatchNoticeKind::Progress);
        } else if waits {
            self.watches.waiting.insert(owner);
        }
    }

    pub(crate) fn notify(&mut self, origin: Origin, watch_id: i64, kind: WatchNoticeKind) {
        let raft_term = self.raft.soft_state().term.0;
        let revision = self.watches.registry.revision();
        let notice = WatchNotice { origin, watch_id, raft_term, revision, kind };
        self.outbox.messages.push((origin.core, Message::Watch(notice)));
    }

    /// The compact revision; before the first compaction nothing is gone.
    fn compacted_to(&self) -> i64 {
        self.engine.compact_revision().max(0)
    }

    /// The store is out of service, and its successor may have a lower revision. Every watch ends as if it
    /// were compacted, which makes its client read the current state again.
    pub(crate) fn cancel_all_watches(&mut self) {
        let compact_revision = self.watches.registry.revision();
        let mut ended = Vec::new();
        for stream in self.watches.streams.values_mut() {
            for watch_id in std::mem::take(&mut stream.watches).into_keys() {
                stream.on_compacted(watch_id);
                ended.push((stream.origin, watch_id));
            }
        }
        for (origin, watch_id) in ended {
            let notice = WatchNoticeKind::Compacted { compact_revision, is_too_large: false };
            self.notify(origin, watch_id, notice);
        }
        self.watches.catch_up.abort(&mut self.watches.registry);
        self.watches.registry = Registry::default();
        self.watches.scan_charge = Charge::default();
        self.watches.waits_for_memory = false;
        self.watches.waiting.clear();
    }

    /// The state was opened at this revision.
    pub(crate) fn reset_watches(&mut self) {
        let (revision, compact_revision) = (self.engine.revision(), self.compacted_to());
        self.watches.catch_up.abort(&mut self.watches.registry);
        self.watches.registry.reset(revision, compact_revision);
    }

    /// An entry was applied. Its events are in `self.events` if they were listed; else all of them lie in
    /// `changed_ranges`, and `None` is anywhere.
    pub(crate) fn publish_events(&mut self, are_listed: bool, changed_ranges: Option<&[KeyRange]>) {
        let compacted_to = self.compacted_to();
        let (watches, events) = (&mut self.watches, &mut self.events);
        watches.registry.compact(compacted_to);
        let revision = self.engine.revision();
        if revision <= watches.registry.revision() {
            return assert!(events.is_empty(), "events belong to a revision of their own");
        }
        if !are_listed {
            return watches.registry.publish_unlisted(revision, changed_ranges);
        }
        self.publish_listed(revision);
    }

    #[inline(never)]
    fn publish_listed(&mut self, revision: i64) {
        let (watches, events) = (&mut self.watches, &mut self.events);
        let mut batches = Batches::new(self.raft.soft_state().term.0, revision, &watches.memory);
        let streams = &mut watches.streams;
        watches
            .registry
            .publish(revision, events, &mut |delivery| batches.deliver(streams, &delivery, events));
        batches.send(events, &mut self.outbox);
    }

    /// Periodic progress, and history for watches that are behind.
    pub(crate) fn run_watches(&mut self, metrics: &mut Metrics, fx: &mut Effects) {
        let counted = (self.watches.registry.len(), self.watches.registry.unsynced_count());
        if counted != self.watches.told {
            self.watches.told = counted;
            metrics.set(Scalar::Watchers, counted.0 as u64);
            metrics.set(Scalar::SlowWatchers, counted.1 as u64);
        }
        self.watches.waits_for_memory = false;
        // A scan whose watchers all left still has to end, and free its events.
        if !self.watches.is_empty() || self.watches.catch_up.is_active() {
            self.serve_watches(fx);
        }
    }

    #[inline(never)]
    fn serve_watches(&mut self, fx: &mut Effects) {
        let mut budget = WorkBudget::new(CATCH_UP_WORK_UNITS);
        while self.watches.catch_up_at_us <= self.now_us && self.catch_up(&mut budget, fx) {
            if budget.is_spent() {
                self.needs_step = true;
                break;
            }
        }
        let Watches { catch_up, memory, scan_charge, .. } = &mut self.watches;
        memory.resize(scan_charge, if catch_up.is_active() { catch_up.size_bytes() } else { 0 });
        self.tell_waiting();
        if self.watches.next_progress_us <= self.now_us {
            self.watches.next_progress_us = self.now_us + self.watches.progress_interval_us;
            self.tell_periodic();
        }
    }

    /// One slice of a scan. False when there is nobody to serve.
    fn catch_up(&mut self, budget: &mut WorkBudget, fx: &mut Effects) -> bool {
        let watches = &mut self.watches;
        // The scan's own events must not keep it from being delivered.
        watches.memory.resize(&mut watches.scan_charge, 0);
        if !watches.catch_up.is_active()
            && watches.catch_up.may_find(&watches.registry)
            && 0 < watches.registry.unsynced_count()
            && watches.memory.is_low()
        {
            watches.waits_for_memory = true;
            return false;
        }
        if !self.watches.catch_up.is_active() && !self.begin_catch_up() {
            // Those that were looked at have no credit; there may be others behind them.
            self.needs_step |= self.watches.catch_up.may_find(&self.watches.registry);
            return false;
        }
        let compacted_to = self.compacted_to();
        let watches = &mut self.watches;
        let (from, to) = (watches.catch_up.position(), watches.registry.revision());
        let scanned = self.engine.history(from, to, budget, &mut watches.catch_up);
        let progress = match scanned {
            Ok(Ok(progress)) => progress,
            // Compaction overtook the scan, or a page is broken: the next turn finds out who is
            // concerned.
            Ok(Err(_)) => {
                watches.registry.compact(compacted_to);
                watches.catch_up.abort(&mut watches.registry);
                return true;
            }
            Err(corruption) => {
                self.on_broken_history(&corruption, fx);
                return false;
            }
        };
        match watches.catch_up.on_scanned(progress, to) {
            CatchUpState::Scanning => return true,
            CatchUpState::TooLarge => {
                self.on_revision_too_large(fx);
                return true;
            }
            CatchUpState::Ready => {}
        }
        let (raft_term, revision) = (self.raft.soft_state().term.0, watches.registry.revision());
        let mut batches = Batches::new(raft_term, revision, &watches.memory);
        let streams = &mut watches.streams;
        watches.catch_up.deliver(&mut watches.registry, &mut |delivery, events| {
            batches.deliver(streams, &delivery, events)
        });
        let mut events = watches.catch_up.take_events();
        batches.send(&mut events, &mut self.outbox);
        true
    }

    /// Who was being served is behind again, and is served when the page is mended: soon, or
    /// perhaps never, which is said.
    fn on_broken_history(&mut self, corruption: &Corruption, fx: &mut Effects) {
        let is_mended = self.on_broken_page(corruption, Need::Read);
        let watches = &mut self.watches;
        watches.catch_up.abort(&mut watches.registry);
        let wait_us = if is_mended { CATCH_UP_RETRY_US } else { CATCH_UP_BROKEN_US };
        watches.catch_up_at_us = self.now_us + wait_us;
        fx.wake_at(watches.catch_up_at_us);
        if !is_mended {
            let fields = vec![("error", json!(corruption.to_string()))];
            let message = "watches that are behind are not served".to_string();
            fx.log(LogLevel::Warn, message, fields);
        }
    }

    fn begin_catch_up(&mut self) -> bool {
        let watches = &mut self.watches;
        let mut compacted = Vec::new();
        let streams = &watches.streams;
        let begun = watches.catch_up.begin(
            &mut watches.registry,
            &mut |owner| streams.get(&owner).is_some_and(|stream| 0 < stream.credit_bytes),
            &mut |watcher| compacted.push(watcher),
        );
        self.cancel_compacted(compacted, false);
        begun
    }

    /// The events of one revision exceed their share of the memory.
    #[cold]
    fn on_revision_too_large(&mut self, fx: &mut Effects) {
        let (watches, mut canceled) = (&mut self.watches, Vec::new());
        watches.catch_up.on_too_large(&mut watches.registry, &mut |watcher| canceled.push(watcher));
        if let Some(first) = canceled.first() {
            let fields = vec![
                ("revision", json!((first.compact_revision - 1))),
                ("watches", json!(canceled.len())),
            ];
            let message = "canceled watches because the events of one revision exceed the memory for \
                           responses; change fewer keys at once or raise --response-memory-bytes";
            fx.log(LogLevel::Warn, message.to_string(), fields);
        }
        self.cancel_compacted(canceled, true);
    }

    fn cancel_compacted(&mut self, watchers: Vec<CompactedWatcher>, is_too_large: bool) {
        for gone in watchers {
            let stream = self.watches.streams.get_mut(&gone.owner).expect("it has watches");
            stream.on_compacted(gone.tag);
            let origin = stream.origin;
            let compact_revision = gone.compact_revision;
            let kind = WatchNoticeKind::Compacted { compact_revision, is_too_large };
            self.notify(origin, gone.tag, kind);
        }
    }

    fn tell_waiting(&mut self) {
        for owner in std::mem::take(&mut self.watches.waiting) {
            let Some(stream) = self.watches.streams.get(&owner) else { continue };
            let origin = stream.origin;
            self.on_watch_progress(origin, true);
        }
    }

    fn tell_periodic(&mut self) {
        let mut due = Vec::new();
        self.watches.registry.tick_progress(&mut |_, owner, tag, _| due.push((owner, tag)));
        for (owner, tag) in due {
            let origin = self.watches.streams[&owner].origin;
            self.notify(origin, tag, WatchNoticeKind::Progress);
        }
    }
}
