//! Serves watch streams: creates and cancels watches, and publishes the events of applied entries. The
//! storage engine decides which events match which watch, and `delivery.rs` gives it its turns.
//!
//! Invariants:
//! - Events are sent on a stream only while its flow-control window (its *credit*, in bytes) is
//!   positive. A delivery may be larger than the remaining credit.
//! - When credit or memory runs out, a watch's events are not buffered. The watch falls behind
//!   (etcd's "unsynced") and catches up later.
//! - Events and progress notifications share one queue, so a notification follows the events that
//!   it covers.
//! - The header of a response with events is never ahead of an event that its watch has yet to get.
//! - No step visits all watches, or all watches of a stream.
//!
//! Source: docs/design/watches.md.

mod access;
mod batches;
mod delivery;
mod endings;
mod overload;
mod parts;
mod slow;
mod streams;

use std::ops::Range;

use api::{Charge, EventList, KeyRange, MemoryBudget};
use delivery::Pace;
use endings::Endings;
use engine::engine::Engine;
use engine::watch::registry::{Registry, WatchReject};
use engine::watch::watcher::{Framing, PrevKv, ProgressNotify, WatchFilters, WatcherSpec};
use net::etcd::proto::corestonepb::SlowWatcher;
use overload::Overload;
use streams::Streams;

use super::state::context::Context;
use super::state::identity::Identity;
use super::state::memory::Memory;
use crate::call::{Origin, ProgressRequest, WatchCreate, WatchNotice, WatchNoticeKind};
use crate::config::Config;
use crate::effect::Effects;
use crate::limits::WATCH_CREDIT_BYTES;
use crate::memory::Pool;
use crate::metrics::{Metrics, Scalar};

/// The watch ID of a notice that concerns the entire stream, or a watch that was refused.
const NO_WATCH: i64 = -1;

/// All watches of the group on this member.
#[derive(Debug)]
pub(super) struct Watches {
    registry: Registry,
    registry_charge: Charge,
    streams: Streams,
    pace: Pace,
    overload: Overload,
    memory: MemoryBudget,
    /// The charge for the events that the registry holds between steps.
    events_charge: Charge,
    endings: Endings,
    review: Option<Box<access::Review>>,
    /// The numbers of watches and of unsynced watches, as last published in the metrics.
    published: (usize, usize),
    /// The events of the entry that is being applied.
    events: EventList,
    /// Whether that entry lists its events.
    are_events_listed: bool,
}

impl Watches {
    pub fn new(config: &Config, memory: &Memory, now_us: u64) -> Watches {
        let responses = memory.budget(Pool::Responses);
        let overload = Overload::new(config, responses);
        Watches {
            registry: Registry::with_backlog_max(overload.shedding),
            registry_charge: memory.budget(Pool::Watches).charge(0),
            streams: Streams::default(),
            pace: Pace::new(config, responses, now_us),
            overload,
            memory: responses.clone(),
            events_charge: Charge::default(),
            endings: Endings::default(),
            review: None,
            published: (0, 0),
            events: EventList::default(),
            are_events_listed: false,
        }
    }

    pub fn waits_for_memory(&self) -> bool {
        self.pace.waits_for_memory
    }

    /// Whether the core is so far behind with its deliveries that writers should wait.
    #[inline]
    pub fn holds_writers(&self) -> bool {
        self.overload.holds_writers(self.registry.backlog())
    }

    /// The number of a user's watches, or of all.
    pub fn count_of(&self, user: Option<&str>) -> usize {
        user.map_or(self.registry.len(), |user| self.streams.watches_of(user))
    }

    pub fn is_empty(&self) -> bool {
        self.registry.is_empty()
    }

    pub fn next_wake_us(&self) -> Option<u64> {
        (!self.registry.is_empty()).then_some(self.pace.next_progress_us)
    }

    pub fn create(
        &mut self,
        cx: &mut Context,
        origin: Origin,
        create: &WatchCreate,
        identity: &Identity,
    ) {
        if self.endings.is_ending_all() {
            return self.refuse(cx, origin, WatchNoticeKind::RefusedStopped);
        }
        let added_bytes = Registry::added_bytes(&create.key, &create.range_end);
        if cx.memory.try_charge(Pool::Watches, added_bytes).is_none() {
            return self.refuse(cx, origin, WatchNoticeKind::RefusedTooMany);
        }
        let owner = self.streams.find_or_add(origin, self.registry_charge.budget());
        let stream = &mut self.streams[owner];
        (stream.client, stream.identity) = (create.client.clone(), identity.clone());
        stream.recipe_key.clone_from(&create.recipe_key);
        if create.lacks_credit {
            stream.credit_bytes = 0;
        }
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

    /// The oldest revision that a watch has yet to read.
    pub fn oldest_needed(&self, cx: &Context) -> Option<i64> {
        slow::most_behind(&self.registry).map(|behind| cx.engine.revision() + 1 - behind)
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
        if let ProgressRequest::Positions(which) = request {
            self.endings.request_positions(origin, which);
            return cx.step.run_again();
        }
        self.streams[owner].has_requested_progress = true;
        if self.registry.is_current(owner) && !self.registry.has_undelivered() {
            return self.notify(cx, origin, NO_WATCH, WatchNoticeKind::Progress);
        } else if self.registry.is_current(owner) || request == ProgressRequest::OnceSynced {
            self.registry.request_progress(owner);
        }
        cx.step.run_again();
    }

    /// The stream's client has consumed this many bytes.
    pub fn on_credit(&mut self, origin: Origin, size_bytes: usize) {
        if let Some(owner) = self.streams.find(origin) {
            let stream = &mut self.streams[owner];
            let had_credit = 0 < stream.credit_bytes;
            stream.credit_bytes += size_bytes as i64;
            if !had_credit && 0 < stream.credit_bytes {
                self.registry.on_credit(owner);
            }
            assert!(stream.credit_bytes <= WATCH_CREDIT_BYTES as i64);
        }
    }

    fn notify(&mut self, cx: &mut Context, origin: Origin, watch_id: i64, kind: WatchNoticeKind) {
        let (raft_term, revision) = (cx.term(), self.registry.revision());
        let notice = WatchNotice { origin, watch_id, raft_term, revision, kind };
        self.send_notice(notice, &mut cx.step);
    }

    /// Continues from the revision of a store that was just opened.
    pub fn reset(&mut self, engine: &Engine) {
        if !self.endings.is_ending_all() {
            self.registry.reset(engine.revision(), compact_revision(engine));
        }
    }

    /// Lets the watches read from history the revisions that were added without events. The passes
    /// in progress continue, since a long one might otherwise never end.
    pub fn skip_ahead(&mut self, engine: &Engine) {
        if !self.endings.is_ending_all() {
            self.registry.skip_ahead(engine.revision(), compact_revision(engine));
        }
    }

    /// Lets the passes that wait for one of `pages` continue.
    pub fn resume(&mut self, pages: Range<u64>) {
        self.registry.on_pages(pages);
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
        if self.endings.is_ending_all() {
            return;
        }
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

    /// Does a step's work for the watches, whether or not the store is open.
    #[inline]
    pub fn run(&mut self, cx: &mut Context, metrics: &mut Metrics, fx: &mut Effects) {
        if !self.is_empty()
            || self.pace.was_serving
            || self.review.is_some()
            || !self.endings.is_empty()
        {
            self.serve(cx, fx);
        }
        self.pass_on_prev_kv(&mut cx.engine);
        let counts = (self.registry.len(), self.registry.unsynced_count());
        if counts != self.published {
            self.published = counts;
            metrics.set(Scalar::Watchers, counts.0 as u64);
            metrics.set(Scalar::SlowWatchers, counts.1 as u64);
        }
    }
}

/// The compact revision as watches see it, or 0 before the first compaction.
fn compact_revision(engine: &Engine) -> i64 {
    engine.first_event_revision().max(0)
}
