//! Gives the watches their part of a step: for the revisions that were just applied, for catching up
//! from history, and for progress notices and the ends of watches.
//!
//! Invariants:
//! - Each of these has its own effort, so none starves another. All of it counts toward the step.
//! - Catching up gets more effort as the step applies more, so that it outruns the writers.
//! - Entries are applied however far the deliveries are behind. `overload.rs` decides what happens then.

use api::MemoryBudget;
use engine::engine::Engine;
use engine::page::map::PageError;
use engine::watch::effort::{Effort, RESPONSE};
use engine::watch::registry::{PageWait, ReadLimits, Registry, Turn};
use engine::watch::watcher::{CompactedWatcher, WatchOwner};
use serde_json::json;

use super::batches::Batches;
use super::{NO_WATCH, Watches, compact_revision};
use crate::call::{WatchNotice, WatchNoticeKind};
use crate::config::Config;
use crate::effect::Effects;
use crate::replica::state::context::Context;
use crate::replica::state::page_waits::Need;

/// The work units of a step for new revisions, for catching up, and for everything else.
pub(super) const FEED_UNITS: u32 = 750;
const CATCH_UP_UNITS: u32 = 500;
const UPKEEP_UNITS: u32 = 250;
/// The events of one revision may take a quarter of the budget for responses.
const REVISION_SHARE: usize = 4;
/// However small that is, they may take this many times the largest request.
const REVISION_REQUESTS_MIN: usize = 4;
/// A pass tries again after this long, in case its fetch was dropped or its repair has failed.
const RETRY_US: u64 = 250_000;
/// The delay if its page cannot be repaired.
const LOST_RETRY_US: u64 = 10_000_000;

/// The limits and timers of the deliveries.
#[derive(Debug)]
pub(super) struct Pace {
    points_max: u32,
    /// What this step has spent on new revisions so far.
    feed_points: u32,
    revision_bytes_max: usize,
    /// The last step had watches, and may have left a charge.
    pub was_serving: bool,
    /// The last step read no history because memory was low.
    pub waits_for_memory: bool,
    progress_interval_us: u64,
    pub next_progress_us: u64,
    /// When a corrupt page may next be logged.
    next_warning_us: u64,
}

impl Pace {
    pub fn new(config: &Config, responses: &MemoryBudget, now_us: u64) -> Pace {
        let (options, budget_bytes) = (&config.clients, responses.pool_size().limit_bytes);
        let (points_max, progress_interval_us) =
            (options.watch_points_max, options.watch_progress_interval_us);
        assert!(0 < points_max && 0 < progress_interval_us);
        Pace {
            points_max,
            feed_points: 0,
            revision_bytes_max: (budget_bytes / REVISION_SHARE)
                .max(REVISION_REQUESTS_MIN * options.max_request_bytes),
            was_serving: false,
            waits_for_memory: false,
            progress_interval_us,
            next_progress_us: now_us + progress_interval_us,
            next_warning_us: 0,
        }
    }

    #[inline]
    fn feed_effort(&self, cx: &Context) -> Effort {
        let mut effort = Effort::new(cx.step.part_of(FEED_UNITS), self.points_max);
        effort.spend(self.feed_points);
        effort
    }

    pub fn upkeep_effort(&self, cx: &Context) -> Effort {
        Effort::new(cx.step.part_of(UPKEEP_UNITS), self.points_max)
    }

    fn catch_up_effort(&self, cx: &Context) -> Effort {
        Effort::new(cx.step.part_of(CATCH_UP_UNITS) + cx.step.applied_units() / 2, self.points_max)
    }
}

impl Watches {
    /// While the step has effort left, each revision leaves in responses of its own, as in etcd.
    #[inline(never)]
    pub(super) fn publish_listed(&mut self, cx: &mut Context, revision: i64) {
        let (mut effort, was_idle) = (self.pace.feed_effort(cx), !self.registry.has_undelivered());
        self.registry.publish(revision, &mut self.events, &mut effort);
        if was_idle && self.registry.has_undelivered() && !effort.is_spent() {
            self.with_batches(cx, |registry, batches, _| registry.deliver(batches, &mut effort));
        }
        self.pace.feed_points = effort.spent();
    }

    /// Lets the registry make one run of deliveries.
    #[inline]
    fn with_batches<T>(
        &mut self,
        cx: &mut Context,
        deliver: impl FnOnce(&mut Registry, &mut Batches<'_>, &Engine) -> T,
    ) -> T {
        let Watches { registry, streams, memory, review, .. } = self;
        let mut outbox = std::mem::take(cx.step.outbox_mut());
        let mut batches = Batches::new(cx, (streams, &mut outbox), memory, review.is_some());
        let result = deliver(registry, &mut batches, &cx.engine);
        *cx.step.outbox_mut() = outbox;
        result
    }

    #[inline(never)]
    pub(super) fn serve(&mut self, cx: &mut Context, fx: &mut Effects) {
        // The charge for the events must not prevent their delivery.
        self.memory.resize(&mut self.events_charge, 0);
        self.pace.waits_for_memory = false;
        let (mut upkeep, mut feed) = (self.pace.upkeep_effort(cx), self.pace.feed_effort(cx));
        if !self.endings.is_empty() {
            self.continue_endings(cx, &mut upkeep);
        }
        if self.review.is_some() {
            self.continue_review(cx, &mut upkeep, fx);
        }
        if !self.endings.is_ending_all() {
            self.deliver_published(cx, &mut feed);
        }
        let mut catch_up = None;
        if cx.store.is_open() && !self.endings.is_ending_all() {
            self.send_periodic_progress(cx, &mut upkeep);
            catch_up = self.registry.is_catching_up().then(|| self.catch_up(cx, fx));
        }
        self.overload.on_step(self.registry.take_added_catch_up_points(), catch_up);
        cx.step.on_served(upkeep.spent_units() + feed.spent_units());
        cx.step.run_again_if(upkeep.is_spent() || feed.is_spent());
        self.memory.resize(&mut self.events_charge, self.registry.events_size_bytes());
        (self.pace.feed_points, self.pace.was_serving) = (0, !self.is_empty());
    }

    fn deliver_published(&mut self, cx: &mut Context, effort: &mut Effort) {
        while !effort.is_spent() {
            if let Some((owner, revision)) = self.registry.take_progress() {
                self.send_progress(cx, (owner, NO_WATCH), revision, effort);
            } else if !self.registry.has_undelivered()
                || !self.with_batches(cx, |registry, batches, _| registry.deliver(batches, effort))
            {
                return;
            }
        }
    }

    fn send_periodic_progress(&mut self, cx: &mut Context, effort: &mut Effort) {
        if self.pace.next_progress_us <= cx.step.now_us() {
            self.pace.next_progress_us = cx.step.now_us() + self.pace.progress_interval_us;
            self.registry.begin_periodic();
        }
        while let Some((owner, watch_id, revision)) = self.registry.next_periodic(effort) {
            if self.streams[owner].unfinished.is_none() {
                self.send_progress(cx, (owner, watch_id), revision, effort);
            }
        }
    }

    fn send_progress(
        &mut self,
        cx: &mut Context,
        (owner, watch_id): (WatchOwner, i64),
        revision: i64,
        effort: &mut Effort,
    ) {
        effort.spend(2 * RESPONSE);
        if !self.streams[owner].is_closed {
            let (origin, kind) = (self.streams[owner].origin, WatchNoticeKind::Progress);
            let notice = WatchNotice { origin, watch_id, raft_term: cx.term(), revision, kind };
            self.send_notice(notice, &mut cx.step);
        }
    }

    /// Returns the effort of the passes, with what they have spent of it.
    fn catch_up(&mut self, cx: &mut Context, fx: &mut Effects) -> Effort {
        self.registry.compact(compact_revision(&cx.engine));
        self.registry.end_overdue_waits(cx.step.now_us());
        let (mut unblocking, mut effort) =
            (self.pace.upkeep_effort(cx), self.pace.catch_up_effort(cx));
        let mut has_more = self
            .with_batches(cx, |registry, batches, _| registry.unblock(batches, &mut unblocking));
        while !effort.is_spent() {
            match self.take_turn(cx, &mut effort, fx) {
                Turn::Idle => break,
                Turn::NeedsMemory => {
                    self.pace.waits_for_memory = true;
                    break;
                }
                Turn::NeedsPage(error) => self.await_page(cx, &error, fx),
                Turn::Taken => {}
            }
            // Its watches may be due for progress, or may have been refused for lack of memory.
            has_more = true;
        }
        self.registry_charge.resize(self.registry.size_bytes());
        cx.step.on_served(unblocking.spent_units() + effort.spent_units());
        cx.step.run_again_if(has_more);
        effort
    }

    fn take_turn(&mut self, cx: &mut Context, effort: &mut Effort, fx: &mut Effects) -> Turn {
        let revision_bytes_max = self.pace.revision_bytes_max;
        let limits = ReadLimits { may_read: !self.memory.is_low(), revision_bytes_max };
        let (turn, released, compacted) = self.with_batches(cx, |registry, batches, engine| {
            let turn = registry.catch_up((engine, limits), batches, effort);
            (turn, batches.released, std::mem::take(&mut batches.compacted))
        });
        if let Some(owner) = released {
            self.release_stream(owner, &mut cx.step);
        }
        if !compacted.is_empty() {
            self.on_compacted(cx, compacted, fx);
        }
        turn
    }

    /// Lets a pass wait until its page is fetched or repaired. Its watches stay unsynced.
    fn await_page(&mut self, cx: &mut Context, error: &PageError, fx: &mut Effects) {
        let (is_lost, now_us) = (!cx.await_page(error, Need::Read), cx.step.now_us());
        let retry_us = now_us + if is_lost { LOST_RETRY_US } else { RETRY_US };
        self.registry.await_page(PageWait { page: error.page.0, retry_us, is_lost });
        if is_lost && self.pace.next_warning_us <= now_us {
            self.pace.next_warning_us = now_us + LOST_RETRY_US;
            let message = "watches cannot catch up past a corrupt page; see docs/corruption.md";
            fx.warn(message, vec![("error", json!(error.to_string()))]);
        }
    }

    #[cold]
    fn on_compacted(
        &mut self,
        cx: &mut Context,
        watchers: Vec<CompactedWatcher>,
        fx: &mut Effects,
    ) {
        if watchers[0].is_too_large {
            let fields = vec![
                ("revision", json!(watchers[0].compact_revision - 1)),
                ("watches", json!(watchers.len())),
            ];
            let message = "canceled watches because the events of one revision exceed the memory for \
                           responses; watch with `fragment`, change fewer keys at once or raise \
                           --response-memory-bytes";
            fx.warn(message, fields);
        }
        for CompactedWatcher { owner, tag, compact_revision, is_too_large } in watchers {
            let stream = &mut self.streams[owner];
            stream.on_compacted(tag);
            if !stream.is_closed {
                let (origin, kind) =
                    (stream.origin, WatchNoticeKind::Compacted { compact_revision, is_too_large });
                self.notify(cx, origin, tag, kind);
            }
        }
    }
}
