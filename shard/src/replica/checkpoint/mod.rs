//! Writes checkpoints, which make the store durable as of one log index.
//!
//! The log entries between two checkpoints are called an interval. An interval is full when its
//! entries, or the pages that they changed, reach a size limit. The changed pages are then
//! sealed and written while the next interval is applied. A meta page follows, which holds the roots of
//! the store's B+trees.
//!
//! Invariants:
//! - The changed pages are synced before the meta page is written. The meta page is then synced
//!   too.
//! - A meta page is written only when the WAL is durable up to the checkpoint's last entry.
//! - One checkpoint is written at a time. If the next interval fills up meanwhile, no further entry
//!   is applied until the checkpoint in progress is durable.
//! - Pages are written early only while an interval could end.
//!
//! Source: docs/design/storage.md.

mod flight;
mod holes;
pub(super) mod schedule;
mod sealing;
mod shrinkage;
mod space;
mod tidying;
pub(super) mod wal_release;

use engine::limits::LONG_INTERVAL_PAGES_FACTOR;
use engine::page::checkpoint::PageWrite;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::wal::record::EntryId;
use flight::{FULL_PERMILLE, Flight, FlightStage, PIECE_DISTANCE_US, PRESSING_PERMILLE, Pace};
use raft::{Index, Snapshot, Term};
use schedule::Schedule;
use sealing::Sealing;
use space::FreeSpace;
use tidying::Tidying;

use super::disk::due::Reason;
use super::disk::long_interval;
use super::state::context::Context;
use super::state::jobs::Job;
use super::write::propose::Proposals;
use super::write::throttle::Allowance;
use crate::effect::{Effect, Effects};
use crate::metrics::{Histogram, Metrics, Scalar};
use crate::wal::GroupWal;

/// The pages of a checkpoint that are handed to the driver for one work unit.
const WRITTEN_PER_UNIT: u64 = 8;
/// The usual pace of pages that are not due, 16 MB/s.
const PAGES_PER_MS: u64 = 4;
/// The pace if something waits for the checkpoint, or no client writes: 64 MB/s.
const PAGES_PER_MS_AWAITED: u64 = 16;

/// What the pace of a checkpoint depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    /// How near the next checkpoint is.
    pub used_permille: u64,
    /// No client has written lately.
    pub is_idle: bool,
    pub holds_writers: bool,
}

/// The checkpoint in progress, and what is known from earlier ones of the same store.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// A checkpoint is first sealed, and then in flight.
    sealing: Option<Box<Sealing>>,
    flight: Option<Box<Flight>>,
    /// What the last one has left to do.
    tidying: Option<Tidying>,
    is_writing_early: bool,
    /// The start has gone back to the older checkpoint. The newer meta page is still valid, so its pages
    /// must get no other contents than they had.
    is_rebuilding: bool,
    /// Something waits for the checkpoint in progress, so it is written faster.
    is_awaited: bool,
    /// When the last interval ended, the index of its last entry, and the size of its entries.
    ended_us: u64,
    ended_index: u64,
    ended_bytes: u64,
    /// The pages that the last interval changed, in total and per millisecond.
    changed_pages: u64,
    changed_pages_per_ms: u64,
    /// How much of the open interval was used when the checkpoint in progress last advanced.
    used_permille: u64,
    /// How much of the open interval may be used, while the disk is behind.
    allowed_permille: Option<u64>,
    /// Whether writers have waited for the disk during this checkpoint, and during the one before. The disk
    /// then counts as behind from the start, or they would use much of the interval before it shows.
    has_held: bool,
    had_held: bool,
    pub space: FreeSpace,
}

impl Checkpoints {
    pub fn new(is_rebuilding: bool) -> Checkpoints {
        Checkpoints { is_rebuilding, ..Checkpoints::default() }
    }

    /// Whether a checkpoint or a batch of early writes is in progress.
    #[inline]
    pub fn is_under_way(&self) -> bool {
        self.sealing.is_some() || self.flight.is_some() || self.is_writing_early
    }

    /// Whether clients need the rest of the open interval. They do while a checkpoint is in progress, if that
    /// interval is nearly full or the disk is behind.
    #[inline]
    pub fn is_interval_short(&self) -> bool {
        (self.sealing.is_some() || self.flight.is_some())
            && (PRESSING_PERMILLE <= self.used_permille || self.allowed_permille.is_some())
    }

    /// Whether the next entry has to wait for the pages of a long interval: the last one or its own. A
    /// leader holds its writers instead. A follower cannot, and must not stop for a whole long checkpoint.
    #[inline]
    pub fn holds_entries(&self, cx: &Context) -> bool {
        let is_ahead = |allowed| {
            !cx.is_leader()
                && long_interval::is_long(&cx.engine, self.changed_pages)
                && allowed <= cx.engine.interval_used_permille()
        };
        self.allowed_permille.is_some_and(is_ahead) || self.has_too_many_pages(cx)
    }

    /// What writers may add to the log, if the disk is behind.
    pub fn allowance(&self, cx: &Context, used_permille: u64) -> Option<Allowance> {
        let bytes_until = |permille: u64| match permille.saturating_sub(used_permille) {
            0 => 0,
            // The next commands are taken to fill the interval as those so far have.
            left => (1 + cx.engine.interval_bytes() * left / used_permille.max(1))
                .saturating_sub(cx.raft.unapplied_size_bytes() as u64),
        };
        self.allowed_permille.map(|allowed| Allowance {
            even_bytes: bytes_until(allowed),
            most_bytes: bytes_until(FULL_PERMILLE),
            is_overdrawn: allowed <= used_permille,
        })
    }

    #[inline]
    fn has_too_many_pages(&self, cx: &Context) -> bool {
        cx.engine.interval_is_long()
            && long_interval::unwritten_limits(cx).1 <= cx.engine.store().unwritten_pages()
            && !self.is_rebuilding
    }

    /// Extends the space reserve for a long interval, and writes early what this member cannot keep.
    #[inline]
    pub fn bound_long_interval(
        &mut self,
        cx: &mut Context,
        is_receiving: bool,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        if cx.engine.interval_tends_to_be_long() && cx.store.is_advancing() {
            long_interval::extend_reserve(cx, self.began_us(cx), fx);
            if cx.engine.interval_is_long() && !is_receiving {
                self.write_early(cx, metrics, fx);
            }
        }
    }

    /// When the open interval began, or the replica did.
    pub fn began_us(&self, cx: &Context) -> u64 {
        self.ended_us.max(cx.opened_us)
    }

    #[inline(never)]
    fn write_early(&mut self, cx: &mut Context, metrics: &mut Metrics, fx: &mut Effects) {
        let unwritten = cx.engine.store().unwritten_pages();
        if unwritten <= long_interval::unwritten_limits(cx).0
            || self.is_rebuilding
            || cx.repair.holds_pages()
            || self.await_flight()
        {
            return;
        }
        let (mut pages, pages_max) = (0, Job::EarlyWrites.slice(&cx.step).into());
        let (queue, now_us) = (&mut cx.disk.pages, cx.step.now_us());
        for write in cx.engine.write_early(unwritten.div_ceil(2).min(pages_max)) {
            self.space.holes.remove(write.first.0, write.pages());
            pages += write.pages();
            queue.write(write, 0, now_us, fx);
        }
        assert!(0 < pages, "every unwritten page gets its turn");
        self.is_writing_early = true;
        queue.queue(Effect::PageSync { interval: cx.engine.store().interval() }, now_us, fx);
        cx.step.on_job(Job::EarlyWrites, pages as u32);
        metrics.add(Scalar::PagesWrittenEarly, pages);
    }

    /// Whether a checkpoint is in progress. If so, it is written faster from now on.
    pub fn await_flight(&mut self) -> bool {
        self.is_awaited = self.is_under_way();
        self.is_awaited
    }

    /// Whether [`Checkpoints::run`] has work.
    #[inline]
    pub fn is_busy(&self) -> bool {
        self.is_under_way() || self.tidying.is_some() || self.space.is_releasing()
    }

    /// The pages that are being written, in ascending order.
    pub fn pages_in_flight(&self) -> &[PageWrite] {
        self.flight.as_ref().map_or(&[], |flight| &flight.plan.writes)
    }

    /// The bytes of the checkpoint in progress that have been written, into the kernel's cache.
    pub fn written_bytes(&self) -> u64 {
        self.flight.as_ref().map_or(0, |flight| flight.pages_done * PAGE_SIZE_BYTES as u64)
    }

    pub fn changed_pages_per_ms(&self) -> u64 {
        self.changed_pages_per_ms
    }

    /// Proposes a checkpoint, unless one is in progress or another task is pending.
    #[cold]
    pub fn request(&mut self, cx: &mut Context, proposals: &mut Proposals, reason: Reason) -> bool {
        if self.await_flight() || proposals.is_task_pending() {
            return false;
        }
        proposals.propose_checkpoint(cx, reason);
        proposals.is_task_pending()
    }

    /// On a leader, proposes a checkpoint if a follower needs a snapshot and the log in memory does
    /// not reach back to the newest checkpoint, or there is none.
    pub fn request_for_lagging(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        fx: &mut Effects,
    ) {
        if cx.durable.can_seed_new_member() || cx.raft.configuration().members_count() <= 1 {
            return;
        }
        let needed = cx.durable.log_dropped_to().max(1);
        let lags = |peer: &raft::PeerStatus| peer.is_recently_active && peer.matched.0 < needed;
        if cx.raft.status().peers.iter().any(lags) && self.request(cx, proposals, Reason::Member) {
            fx.info("making a checkpoint to send to a member that lags", Vec::new());
        }
    }

    /// Ends the interval if it is full. Returns false while applying has to wait. An incoming snapshot
    /// (`is_receiving`) reuses local pages, so no interval ends meanwhile.
    #[inline]
    pub fn end_full_interval(
        &mut self,
        cx: &mut Context,
        is_receiving: bool,
        metrics: &mut Metrics,
    ) -> bool {
        if !cx.engine.interval_is_full() {
            let waits = self.holds_entries(cx) && !cx.apply.is_empty();
            if waits {
                metrics.add(Scalar::ApplyWaits, 1);
            }
            cx.disk.observe_apply(waits && !is_receiving, cx.step.now_us());
            return !waits;
        }
        !is_receiving && self.end_interval(cx, metrics)
    }

    #[inline(never)]
    fn end_interval(&mut self, cx: &mut Context, metrics: &mut Metrics) -> bool {
        let has_entries = !cx.apply.is_empty();
        if cx.repair.holds_pages() {
            cx.disk.observe_apply(has_entries, cx.step.now_us());
            return false;
        }
        if self.is_under_way() || !cx.engine.may_end_interval() {
            metrics.add(Scalar::ApplyWaits, u64::from(has_entries));
            cx.disk.observe_apply(has_entries, cx.step.now_us());
            return false;
        }
        cx.disk.observe_apply(false, cx.step.now_us());
        if !cx.engine.is_interval_end_requested() {
            cx.counters.count(Reason::Full.scalar());
        }
        let lasted_ms = cx.step.now_us().saturating_sub(self.ended_us) / 1_000;
        (self.ended_index, self.ended_bytes) =
            (cx.engine.applied_index(), cx.engine.interval_bytes());
        self.changed_pages = cx.engine.store().dirty_pages();
        self.changed_pages_per_ms = self.changed_pages / lasted_ms.max(1);
        (self.ended_us, self.had_held) = (cx.step.now_us(), std::mem::take(&mut self.has_held));
        (self.sealing, self.used_permille) = (Some(Box::new(Sealing::begin(cx))), 0);
        true
    }

    /// Releases more free space, and writes more of the checkpoint.
    #[inline(never)]
    pub fn run(
        &mut self,
        cx: &mut Context,
        demand: Demand,
        is_receiving: bool,
        wal: &GroupWal<'_>,
        fx: &mut Effects,
    ) {
        self.tidying.take_if(|tidying| tidying.run(cx));
        self.used_permille = demand.used_permille;
        // A page that is free in this store may be in use in the one that replaces it.
        if cx.store.is_open() && !is_receiving {
            let yields = !demand.is_idle && cx.disk.is_limiting() && !wal.is_space_short();
            self.space.run(&cx.engine, yields, &mut cx.counters, &mut cx.step, fx);
        }
        // A full interval and a replay both wait for this checkpoint, so it is due at once.
        let is_due = cx.engine.interval_is_full()
            || cx.store.replay().is_some()
            || self.has_too_many_pages(cx)
            || demand.holds_writers;
        let now_us = cx.step.now_us();
        if let Some(sealing) = &mut self.sealing
            && let Some(plan) = sealing.run(cx, is_due || self.is_awaited)
        {
            let Sealing { applied_term, configuration, .. } =
                *self.sealing.take().expect("it has just run");
            let last = (applied_term, configuration);
            self.flight = Some(Box::new(Flight::new(plan, last, demand.used_permille, now_us)));
        }
        let Some(flight) = &mut self.flight else { return };
        let queue = &mut cx.disk.pages;
        match flight.stage {
            FlightStage::WritingPages => {
                let is_hurried = self.is_awaited || demand.is_idle;
                // The checkpoint of a long interval takes no longer than another.
                let factor = (self.changed_pages / cx.engine.usual_interval_pages())
                    .clamp(1, LONG_INTERVAL_PAGES_FACTOR);
                let pace = Pace {
                    pages_per_ms: factor
                        * if is_hurried { PAGES_PER_MS_AWAITED } else { PAGES_PER_MS },
                    yields: !self.is_awaited,
                    pages_max: u64::from(Job::CheckpointWrites.slice(&cx.step)) * WRITTEN_PER_UNIT,
                };
                let moment = (now_us, if is_due { 1_000 } else { demand.used_permille });
                let before = flight.pages_done;
                let is_done = flight.write_pages(moment, pace, (queue, &mut self.space.holes), fx);
                let units = (flight.pages_done - before).div_ceil(WRITTEN_PER_UNIT);
                cx.step.on_job(Job::CheckpointWrites, units as u32);
                if is_done {
                    flight.stage = FlightStage::SyncingPages;
                    queue.queue(Effect::PageSync { interval: flight.plan.interval }, now_us, fx);
                } else {
                    fx.wake_at(now_us + PIECE_DISTANCE_US);
                }
            }
            FlightStage::WaitingForWal if wal.is_synced_to(flight.plan.applied_index) => {
                flight.write_meta(queue, now_us, fx)
            }
            FlightStage::WaitingForWal | FlightStage::SyncingPages | FlightStage::SyncingMeta => {}
        }
        self.has_held |= demand.holds_writers && queue.is_behind(now_us);
        let is_behind = self.had_held || queue.is_behind(now_us);
        let allowed_permille = flight.allowed_permille(is_behind, demand.used_permille, queue);
        let was_held = self.holds_entries(cx);
        self.allowed_permille = allowed_permille;
        cx.step.run_again_if(was_held && !self.holds_entries(cx));
    }

    pub fn on_piece_written(&mut self, cx: &mut Context) {
        cx.disk.on_piece_ended(cx.step.now_us());
        // Within an interval, applying goes on as the disk does. At its end it waits for all the rest.
        if cx.store.is_open() && !cx.engine.interval_is_full() {
            cx.disk.observe_apply(false, cx.step.now_us());
        }
    }

    pub fn on_pages_synced(
        &mut self,
        cx: &mut Context,
        interval: u64,
        wal: &GroupWal<'_>,
        fx: &mut Effects,
    ) {
        cx.disk.on_piece_ended(cx.step.now_us());
        if std::mem::take(&mut self.is_writing_early) {
            assert!(cx.engine.store().interval() == interval);
            self.is_awaited = false;
            cx.disk.observe_apply(false, cx.step.now_us());
            return cx.engine.store_mut().early_writes_durable();
        }
        let flight = self.flight.as_mut().expect("a checkpoint is in progress");
        assert!(flight.plan.interval == interval);
        assert!(flight.stage == FlightStage::SyncingPages);
        flight.stage = FlightStage::WaitingForWal;
        if wal.is_synced_to(flight.plan.applied_index) {
            flight.write_meta(&mut cx.disk.pages, cx.step.now_us(), fx);
        }
    }

    /// The checkpoint is durable. The WAL and the log in memory drop what the one before it covers.
    pub fn on_meta_synced(
        &mut self,
        cx: &mut Context,
        interval: u64,
        schedule: &Schedule,
        wal: &mut GroupWal<'_>,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        let flight = self.flight.take().expect("a checkpoint is in progress");
        cx.disk.on_piece_ended(cx.step.now_us());
        (self.is_awaited, self.is_rebuilding, self.allowed_permille) = (false, false, None);
        assert!(flight.plan.interval == interval);
        assert!(flight.stage == FlightStage::SyncingMeta);
        let newest = EntryId { index: flight.plan.applied_index, term: flight.applied_term };
        self.tidying = Some(Tidying::begin(flight.plan.writes));
        cx.engine.checkpoint_durable(interval);
        long_interval::shrink_reserve(cx, self.changed_pages, fx);
        // The written pages are resident now. The budget must not count them twice in this step.
        cx.step.refresh_gauges();
        let older =
            cx.durable.advance(newest, flight.configuration.clone(), flight.plan.meta.clone());
        wal.on_checkpoint(older);
        metrics.add(Scalar::Checkpoints, 1);
        metrics.observe(Histogram::Checkpoint, cx.step.now_us() - self.ended_us);
        // If the next interval is full, the schedule has already counted its checkpoint.
        let is_settled = schedule.is_settled() && !cx.engine.interval_is_full();
        self.space.on_checkpoint(&cx.engine, is_settled, self.changed_pages);
        let last = raft::EntryId { index: Index(newest.index), term: Term(newest.term) };
        cx.raft.checkpointed(Snapshot { last, configuration: flight.configuration });
        cx.step.run_again();
    }
}
