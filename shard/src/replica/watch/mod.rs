//! Serves watch streams: creates and cancels watches, publishes the events of applied entries, and
//! lets watches that have fallen behind catch up from history. The storage engine decides which
//! events match which watch.
//!
//! Invariants:
//! - Events are sent on a stream only while its flow-control window (its *credit*, in bytes) is
//!   positive. A delivery may be larger than the remaining credit.
//! - When credit or memory runs out, a watch's events are not buffered. The watch falls behind
//!   (etcd's "unsynced") and catches up later.
//! - Events and progress notifications share one queue, so a notification follows the events that
//!   it covers.
//! - A scan of history never blocks. While it waits for a page, the scans of other watches run.

mod access;
mod batches;
mod counts;
mod parts;
mod slow;
mod streams;
mod waiting;

use std::collections::BTreeSet;
use std::ops::Range;

use api::{Charge, EventList, KeyRange, MemoryBudget};
use batches::Batches;
use engine::engine::Engine;
use engine::mvcc::budget::WorkBudget;
use engine::page::map::PageError;
use engine::watch::catch_up::{CatchUp, CatchUpState, CompactedWatcher};
use engine::watch::registry::{Registry, WatchReject};
use engine::watch::watcher::{
    Credit, Framing, PrevKv, ProgressNotify, WatchFilters, WatchOwner, WatcherSpec,
};
use net::etcd::proto::corestonepb::SlowWatcher;
use serde_json::json;
use streams::Streams;
use waiting::{LOST_RETRY_US, WaitingScans};

use super::auth::access::Identity;
use super::context::Context;
use super::memory::Memory;
use super::repair::pages::Need;
use crate::call::{Origin, ProgressRequest, WatchCreate, WatchNotice, WatchNoticeKind};
use crate::config::Config;
use crate::effect::Effects;
use crate::limits::WATCH_CREDIT_BYTES;
use crate::memory::Pool;
use crate::metrics::{Metrics, Scalar};

/// The engine work that catching up gets in a step.
const CATCH_UP_WORK_UNITS: u32 = 1_000;
/// The most watches that share a scan in a short step, which has to encode the events for each.
const SHORT_SCAN_WATCHES_MAX: usize = 32;
/// The events of one revision may take a quarter of the memory budget.
const REVISION_SHARE: usize = 4;
/// However small that is, they may take this many times the largest request.
const REVISION_REQUESTS_MIN: usize = 4;
/// The watch ID of a notice that concerns the entire stream, or a watch that was refused.
const NO_WATCH: i64 = -1;

/// All watches of the group on this member.
#[derive(Debug)]
pub(super) struct Watches {
    registry: Registry,
    registry_charge: Charge,
    catch_up: CatchUp,
    waiting: WaitingScans,
    memory: MemoryBudget,
    /// The charge for the events that the scans hold between steps.
    scan_charge: Charge,
    /// The last step began no scan because memory was low.
    waits_for_memory: bool,
    streams: Streams,
    /// The streams that get a progress notice as soon as all their watches are synced.
    awaiting_progress: BTreeSet<WatchOwner>,
    progress_interval_us: u64,
    next_progress_us: u64,
    /// When a corrupt page may next be logged.
    next_warning_us: u64,
    /// The numbers of watches and of unsynced watches, as last published in the metrics.
    published: (usize, usize),
    /// The revocations that are not logged yet.
    revoked: Option<Box<access::Revocations>>,
    /// The events of the entry that is being applied.
    events: EventList,
    /// Whether that entry lists its events.
    are_events_listed: bool,
}

impl Watches {
    pub fn new(config: &Config, memory: &Memory, now_us: u64) -> Watches {
        let progress_interval_us = config.clients.watch_progress_interval_us;
        assert!(0 < progress_interval_us);
        let (responses, mut catch_up) = (memory.budget(Pool::Responses), CatchUp::new());
        let share_bytes = responses.pool_size().limit_bytes / REVISION_SHARE;
        catch_up.limit_revisions(
            share_bytes.max(REVISION_REQUESTS_MIN * config.clients.max_request_bytes),
        );
        Watches {
            registry: Registry::default(),
            registry_charge: memory.budget(Pool::Watches).charge(0),
            catch_up,
            waiting: WaitingScans::default(),
            memory: responses.clone(),
            scan_charge: Charge::default(),
            waits_for_memory: false,
            streams: Streams::default(),
            awaiting_progress: BTreeSet::new(),
            progress_interval_us,
            next_progress_us: now_us + progress_interval_us,
            next_warning_us: 0,
            published: (0, 0),
            revoked: None,
            events: EventList::default(),
            are_events_listed: false,
        }
    }

    pub fn waits_for_memory(&self) -> bool {
        self.waits_for_memory
    }

    pub fn is_empty(&self) -> bool {
        self.registry.is_empty()
    }

    pub fn next_wake_us(&self) -> Option<u64> {
        (!self.registry.is_empty()).then_some(self.next_progress_us)
    }

    pub fn create(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        create: &WatchCreate,
        identity: &Identity,
    ) {
        let added_bytes = Registry::added_bytes(&create.key, &create.range_end);
        if cx.memory.try_charge(Pool::Watches, added_bytes).is_none() {
            return self.refuse(cx, origin, WatchNoticeKind::RefusedTooMany);
        }
        let owner = self.streams.find_or_add(origin, self.registry_charge.budget());
        let stream = &mut self.streams[owner];
        (stream.client, stream.identity) = (create.client.clone(), identity.clone());
        stream.recipe_key.clone_from(&create.recipe_key);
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
            framing: Framing { fragment: create.fragment, shares_events: create.shares_events },
        };
        let refusal = match self.registry.add(&spec) {
            // As in etcd, a duplicate ID is reported only if nothing else is wrong.
            Ok(watcher) if stream.has_id(watch_id) => {
                self.registry.remove(watcher);
                WatchNoticeKind::RefusedDuplicateId
            }
            Ok(watcher) => {
                if create.watch_id == 0 {
                    stream.next_watch_id += 1;
                }
                stream.watches.insert(watch_id, watcher);
                if create.prev_kv && cx.engine.is_applying() {
                    self.registry.mark_late(watcher);
                }
                return self.notify(cx, origin, watch_id, WatchNoticeKind::Created);
            }
            Err(WatchReject::NegativeStart) => WatchNoticeKind::RefusedNegativeStart,
            Err(WatchReject::EmptyRange) => WatchNoticeKind::RefusedEmptyRange,
            Err(WatchReject::TooMany) => WatchNoticeKind::RefusedTooMany,
        };
        self.refuse(cx, origin, refusal);
    }

    /// The watches that are furthest behind.
    pub fn slowest(&self, count_max: usize, filter: slow::WatchFilter<'_>) -> Vec<SlowWatcher> {
        slow::slowest(&self.registry, &self.streams, count_max, filter)
    }

    /// Notifies a stream that its watch was not created.
    pub fn refuse(&mut self, cx: &mut Context, origin: Origin, why: WatchNoticeKind) {
        self.notify(cx, origin, NO_WATCH, why);
    }

    /// Cancels a watch. An unknown ID is ignored, as in etcd.
    pub fn cancel(&mut self, cx: &mut Context, origin: Origin, watch_id: i64) {
        let Some(owner) = self.streams.find(origin) else { return };
        let stream = &mut self.streams[owner];
        if stream.compacted.remove(&watch_id) {
            return self.notify(cx, origin, watch_id, WatchNoticeKind::CanceledCompacted);
        }
        let Some(watcher) = stream.watches.remove(&watch_id) else { return };
        self.registry.remove(watcher);
        self.notify(cx, origin, watch_id, WatchNoticeKind::Canceled);
    }

    pub fn request_progress(&mut self, cx: &mut Context, origin: Origin, request: ProgressRequest) {
        let Some(owner) = self.streams.find(origin) else { return };
        if request == ProgressRequest::Positions {
            self.send_positions(cx, owner);
        } else if self.registry.progress(owner).is_some() {
            self.notify(cx, origin, NO_WATCH, WatchNoticeKind::Progress);
        } else if request == ProgressRequest::OnceSynced {
            self.awaiting_progress.insert(owner);
        }
    }

    /// A client resumes a watch after its last message, which for a quiet key may be compacted.
    #[cold]
    fn send_positions(&mut self, cx: &mut Context, owner: WatchOwner) {
        let (stream, kind) = (&self.streams[owner], WatchNoticeKind::Position);
        // Nothing may come between the fragments of a response.
        for (&watch_id, watcher) in stream.watches.iter().filter(|_| stream.unfinished.is_none()) {
            let Some(revision) = self.registry.position(*watcher) else { continue };
            let (origin, raft_term) = (stream.origin, cx.term());
            parts::send(WatchNotice { origin, watch_id, raft_term, revision, kind }, &mut cx.step);
        }
    }

    /// The stream's client has consumed this many bytes.
    pub fn on_credit(&mut self, origin: Origin, size_bytes: usize) {
        if let Some(owner) = self.streams.find(origin) {
            let stream = &mut self.streams[owner];
            let had_credit = 0 < stream.credit_bytes;
            stream.credit_bytes += size_bytes as i64;
            if !had_credit && 0 < stream.credit_bytes {
                self.catch_up.on_credit();
            }
            assert!(stream.credit_bytes <= WATCH_CREDIT_BYTES as i64);
        }
    }

    pub fn on_stream_closed(&mut self, origin: Origin) {
        let Some(owner) = self.streams.find(origin) else { return };
        self.awaiting_progress.remove(&owner);
        for watcher in self.streams.remove(owner).watches.into_values() {
            self.registry.remove(watcher);
        }
        self.registry_charge.resize(self.registry.size_bytes());
    }

    fn notify(&mut self, cx: &mut Context, origin: Origin, watch_id: i64, kind: WatchNoticeKind) {
        let (raft_term, revision) = (cx.term(), self.registry.revision());
        let notice = WatchNotice { origin, watch_id, raft_term, revision, kind };
        self.send_notice(notice, &mut cx.step);
    }

    /// Ends every watch as if it were compacted, which makes its client read the current state
    /// again. The store is out of service, and its successor may have a lower revision.
    pub fn cancel_all(&mut self, cx: &mut Context) {
        let compact_revision = self.registry.revision();
        let mut ended = Vec::new();
        for stream in self.streams.iter_mut() {
            for watch_id in std::mem::take(&mut stream.watches).into_keys() {
                stream.on_compacted(watch_id);
                ended.push((stream.origin, watch_id));
            }
        }
        for (origin, watch_id) in ended {
            let kind = WatchNoticeKind::Compacted { compact_revision, is_too_large: false };
            self.notify(cx, origin, watch_id, kind);
        }
        self.waiting.abort_all(&mut self.catch_up, &mut self.registry);
        self.registry = Registry::default();
        self.registry_charge.resize(0);
        self.scan_charge = Charge::default();
        self.waits_for_memory = false;
        self.awaiting_progress.clear();
    }

    /// Continues from the revision of a store that was just opened.
    pub fn reset(&mut self, engine: &Engine) {
        self.waiting.abort_all(&mut self.catch_up, &mut self.registry);
        self.skip_ahead(engine);
    }

    /// Lets the watches read from history the revisions that were added without events. The scans
    /// in progress continue, since a long one might otherwise never end.
    pub fn skip_ahead(&mut self, engine: &Engine) {
        self.registry.reset(engine.revision(), compact_revision(engine));
    }

    /// Lets the scans that wait for one of `pages` continue.
    pub fn resume(&mut self, pages: Range<u64>) {
        self.waiting.resume(pages);
    }

    /// Returns the list for the events of a new entry, if any watch could need them. This is decided
    /// once per entry, because a list that lacked the first slices would leave a gap.
    #[inline]
    pub fn begin_entry(&mut self, engine: &mut Engine) -> Option<&mut EventList> {
        self.are_events_listed = !self.is_empty();
        if self.are_events_listed {
            assert!(self.events.is_empty());
            self.pass_on_prev_kv(engine);
        }
        self.entry_events()
    }

    #[inline]
    fn pass_on_prev_kv(&mut self, engine: &mut Engine) {
        if self.registry.pass_on_prev_kv(engine.prev_kv_keys()) {
            self.registry_charge.resize(self.registry.size_bytes());
        }
    }

    #[inline]
    pub fn entry_events(&mut self) -> Option<&mut EventList> {
        self.are_events_listed.then_some(&mut self.events)
    }

    #[inline]
    pub fn end_entry(&mut self) {
        self.events.clear();
    }

    /// Publishes the events of the entry that was just applied. If they were not all listed, the
    /// watches on `changed_ranges`, or all watches for `None`, read them from history.
    #[inline]
    pub fn publish(
        &mut self,
        cx: &mut Context,
        is_list_complete: bool,
        changed_ranges: Option<&[KeyRange]>,
    ) {
        self.registry.compact(compact_revision(&cx.engine));
        let revision = cx.engine.revision();
        if revision <= self.registry.revision() {
            assert!(self.events.is_empty(), "an entry with events has a new revision");
        } else if self.are_events_listed && is_list_complete {
            self.publish_listed(cx, revision);
        } else {
            self.registry.publish_unlisted(revision, changed_ranges);
        }
    }

    #[inline(never)]
    fn publish_listed(&mut self, cx: &mut Context, revision: i64) {
        let Watches { registry, streams, events, memory, .. } = self;
        let mut batches = Batches::new(cx.term(), revision, memory);
        registry
            .publish(revision, events, &mut |delivery| batches.deliver(streams, &delivery, events));
        batches.count_work(&mut cx.step);
        batches.send(events, &mut cx.step);
    }

    /// Serves unsynced watches from history, and sends progress notices.
    #[inline]
    pub fn run(&mut self, cx: &mut Context, metrics: &mut Metrics, fx: &mut Effects) {
        self.pass_on_prev_kv(&mut cx.engine);
        let counts = (self.registry.len(), self.registry.unsynced_count());
        if counts != self.published {
            self.published = counts;
            metrics.set(Scalar::Watchers, counts.0 as u64);
            metrics.set(Scalar::SlowWatchers, counts.1 as u64);
        }
        if let Some(revoked) = self.revoked.take() {
            revoked.log(fx);
        }
        self.waits_for_memory = false;
        // A scan whose watches were all canceled still has to end and free its events.
        let is_scanning = self.catch_up.is_active() || self.catch_up.holds_pages();
        if !self.is_empty() || is_scanning || !self.waiting.is_empty() {
            self.serve(cx, fx);
        }
    }

    #[inline(never)]
    fn serve(&mut self, cx: &mut Context, fx: &mut Effects) {
        let (units, before_units) = (cx.step.part_of(CATCH_UP_WORK_UNITS), cx.step.served_units());
        let mut budget = WorkBudget::new(units);
        if !self.waiting.is_empty() {
            self.waiting.resume_overdue(cx.step.now_us());
        }
        while self.scan(cx, &mut budget, fx) {
            if budget.units_left() <= cx.step.served_units() - before_units {
                cx.step.run_again();
                break;
            }
        }
        cx.step.on_served(units - budget.units_left());
        let held_bytes = if self.catch_up.is_active() { self.catch_up.size_bytes() } else { 0 };
        self.memory.resize(&mut self.scan_charge, held_bytes + self.waiting.size_bytes());
        for owner in std::mem::take(&mut self.awaiting_progress) {
            self.request_progress(cx, self.streams[owner].origin, ProgressRequest::OnceSynced);
        }
        if self.next_progress_us <= cx.step.now_us() {
            self.next_progress_us = cx.step.now_us() + self.progress_interval_us;
            let mut due = Vec::new();
            self.registry.tick_progress(&mut |_, owner, tag, _| due.push((owner, tag)));
            due.retain(|(owner, _)| self.streams[*owner].unfinished.is_none());
            for (owner, tag) in due {
                self.notify(cx, self.streams[owner].origin, tag, WatchNoticeKind::Progress);
            }
        }
    }

    /// Runs one slice of a history scan. Returns false if no watch can be served now.
    fn scan(&mut self, cx: &mut Context, budget: &mut WorkBudget, fx: &mut Effects) -> bool {
        // The scans' own charge must not prevent the delivery of their events.
        self.memory.resize(&mut self.scan_charge, 0);
        if !self.catch_up.is_active()
            && !self.waiting.activate_next(&mut self.catch_up, &mut self.registry)
            && (self.waiting.is_full() || !self.begin_scan(cx))
        {
            return false;
        }
        let to = self.registry.revision();
        let progress = match self.catch_up.scan(&cx.engine, to, budget) {
            Ok(Ok(progress)) => progress,
            // Compaction overtook the scan. The next one cancels the watches that it affects.
            Ok(Err(_)) => {
                self.registry.compact(compact_revision(&cx.engine));
                self.catch_up.abort(&mut self.registry);
                return true;
            }
            Err(error) => {
                budget.spend(1);
                self.await_page(cx, &error, fx);
                return true;
            }
        };
        match self.catch_up.on_scanned(progress, to) {
            CatchUpState::Scanning => {}
            CatchUpState::TooLarge => self.on_revision_too_large(cx, fx),
            CatchUpState::Ready => self.deliver_scanned(cx),
        }
        true
    }

    fn deliver_scanned(&mut self, cx: &mut Context) {
        let Watches { registry, catch_up, streams, memory, .. } = self;
        let (has_more, revision) = (catch_up.has_more_parts(), catch_up.position().main);
        let mut batches = Batches::new(cx.term(), registry.revision(), memory);
        batches.has_more = has_more;
        // A part is the only delivery of its scan.
        let mut last_taken = None;
        catch_up.deliver(registry, &mut |delivery, events| {
            let credit = batches.deliver(streams, &delivery, events);
            last_taken = (credit == Credit::Taken).then_some((delivery.owner, delivery.tag));
            credit
        });
        batches.count_work(&mut cx.step);
        batches.send(&mut catch_up.take_events(), &mut cx.step);
        match last_taken {
            Some((owner, watch_id)) if has_more => self.reserve_stream(owner, watch_id, revision),
            Some((owner, _)) => self.release_stream(owner, &mut cx.step),
            None => {}
        }
    }

    fn begin_scan(&mut self, cx: &mut Context) -> bool {
        let Watches { registry, catch_up, streams, .. } = self;
        if catch_up.may_find(registry) && 0 < registry.unsynced_count() && self.memory.is_low() {
            self.waits_for_memory = true;
            return false;
        }
        let mut compacted = Vec::new();
        let mut places = 0..if cx.step.is_short() { SHORT_SCAN_WATCHES_MAX } else { usize::MAX };
        let has_begun = catch_up.begin(
            registry,
            &mut |owner, watch_id| streams[owner].takes_events(watch_id) && places.next().is_some(),
            &mut |watcher| compacted.push(watcher),
        );
        self.cancel_compacted(cx, compacted, false);
        // The watches that were examined have no credit, but later ones may.
        cx.step.run_again_if(!has_begun && self.catch_up.may_find(&self.registry));
        has_begun
    }

    /// Parks the active scan until its page is fetched or repaired. Its watches stay unsynced.
    fn await_page(&mut self, cx: &mut Context, error: &PageError, fx: &mut Effects) {
        let is_lost = !cx.await_page(error, Need::Read);
        self.waiting.park(&mut self.catch_up, error.page.0, is_lost, cx.step.now_us());
        if is_lost && self.next_warning_us <= cx.step.now_us() {
            self.next_warning_us = cx.step.now_us() + LOST_RETRY_US;
            let message = "watches cannot catch up past a corrupt page; see docs/corruption.md";
            fx.warn(message, vec![("error", json!(error.to_string()))]);
        }
    }

    #[cold]
    fn on_revision_too_large(&mut self, cx: &mut Context, fx: &mut Effects) {
        let mut canceled = Vec::new();
        self.catch_up.on_too_large(&mut self.registry, &mut |watcher| canceled.push(watcher));
        if let Some(first) = canceled.first() {
            let fields = vec![
                ("revision", json!(first.compact_revision - 1)),
                ("watches", json!(canceled.len())),
            ];
            let message = "canceled watches because the events of one revision exceed the memory for \
                           responses; watch with `fragment`, change fewer keys at once or raise \
                           --response-memory-bytes";
            fx.warn(message, fields);
        }
        self.cancel_compacted(cx, canceled, true);
    }

    fn cancel_compacted(
        &mut self,
        cx: &mut Context,
        watchers: Vec<CompactedWatcher>,
        is_too_large: bool,
    ) {
        for CompactedWatcher { owner, tag, compact_revision, .. } in watchers {
            let stream = &mut self.streams[owner];
            stream.on_compacted(tag);
            let origin = stream.origin;
            self.notify(
                cx,
                origin,
                tag,
                WatchNoticeKind::Compacted { compact_revision, is_too_large },
            );
        }
    }
}

/// The compact revision as watches see it, or 0 before the first compaction.
fn compact_revision(engine: &Engine) -> i64 {
    engine.first_event_revision().max(0)
}
