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
//! - Pages of the open interval are written early only once the previous checkpoint is durable, because until
//!   then the older meta page may refer to their places in the file.
//!
//! `disk/due.rs` decides when an interval ends early, and `disk/pace.rs` how fast its pages are written.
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

use engine::engine::Engine;
use engine::page::checkpoint::PageWrite;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::wal::record::EntryId;
use flight::{Flight, FlightStage, PIECE_DISTANCE_US};
use raft::{Index, Snapshot, Term};
use schedule::Schedule;
use sealing::Sealing;
use space::FreeSpace;
use tidying::Tidying;

use super::disk::condition::Condition;
use super::disk::due::Reason;
use super::disk::long_interval::{UnwrittenLimits, was_long};
use super::disk::pace::{ALL_DUE_PERMILLE, Allowance, Facts, Filled, Pacer};
use super::state::context::Context;
use super::state::jobs::Job;
use crate::effect::{Effect, Effects};
use crate::metrics::{Histogram, Metrics, Scalar};
use crate::wal::GroupWal;

/// The pages of a checkpoint that are handed to the driver for one work unit.
const WRITTEN_PER_UNIT: u64 = 8;

/// What the rest of the replica knows that bears on the pace of a checkpoint.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    /// How near the open interval is to its end, in thousandths.
    pub used_permille: u64,
    /// No client has written lately.
    pub is_idle: bool,
    /// Writes wait for the checkpoint: for it to advance, or for the disk space that it returns.
    pub holds_writers: bool,
}

/// The checkpoint in progress, and what is known from earlier ones of the same store.
#[derive(Debug, Default)]
pub(crate) struct Checkpoints {
    /// A checkpoint is first sealed, and then in flight.
    sealing: Option<Box<Sealing>>,
    flight: Option<Box<Flight>>,
    /// The memory that the last durable checkpoint has yet to free or account for.
    tidying: Option<Tidying>,
    is_writing_early: bool,
    /// This member has started from the older of its two checkpoints, and has not written another yet. The
    /// newer meta page is still valid, so its pages must get no other contents than they had. No page is
    /// written early meanwhile, because a later entry of the interval could still change that page.
    is_rebuilding: bool,
    /// Something waits for the checkpoint in progress, so it is written faster.
    is_awaited: bool,
    /// When the last interval ended, the index of its last entry, and the size of its entries.
    ended_us: u64,
    ended_index: u64,
    ended_bytes: u64,
    /// The size of the entries of all intervals that have ended.
    all_ended_bytes: u64,
    /// The pages that the last interval changed, in total and per millisecond.
    changed_pages: u64,
    changed_pages_per_ms: u64,
    /// How much of the open interval was used when the checkpoint in progress last advanced.
    used_permille: u64,
    /// How much of the open interval may be used, while the disk is behind.
    allowed_permille: Option<u64>,
    pacer: Pacer,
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

    /// Whether compaction should leave the rest of the open interval to the clients' writes. It should while
    /// a checkpoint is in progress, if the open interval is 80 % full or the disk is behind. Applying would
    /// stop if that interval filled up before the checkpoint is durable.
    #[inline]
    pub fn is_interval_short(&self) -> bool {
        (self.sealing.is_some() || self.flight.is_some())
            && (ALL_DUE_PERMILLE <= self.used_permille || self.allowed_permille.is_some())
    }

    /// Whether the next entry has to wait for the pages of a long interval. There are two cases:
    ///
    /// - On any member, the open interval has too many unwritten pages, so some must be written early first.
    /// - On a follower whose disk is behind, the open interval is ahead of the checkpoint of a long one. For
    ///   example, if the pace allows 550 permille, applying pauses there until more pages are written.
    ///
    /// A leader slows its writers instead, which a follower cannot do. Without these short pauses, a follower
    /// would reach the end of the interval, and stop there for all the rest of the checkpoint.
    #[inline]
    pub fn holds_entries(&self, cx: &Context) -> bool {
        let is_ahead = |allowed| {
            !cx.is_leader()
                && was_long(&cx.engine, self.changed_pages)
                && allowed <= cx.engine.interval_used_permille()
        };
        self.allowed_permille.is_some_and(is_ahead) || self.has_too_many_pages(cx)
    }

    /// What writers may add to the log, if the disk is behind.
    pub fn allowance(&self, cx: &Context, used_permille: u64) -> Option<Allowance> {
        let filled = Filled {
            used_permille,
            applied_bytes: cx.engine.interval_bytes(),
            unapplied_bytes: cx.raft.unapplied_size_bytes() as u64,
        };
        self.allowed_permille.map(|allowed| Allowance::new(allowed, filled))
    }

    #[inline]
    fn has_too_many_pages(&self, cx: &Context) -> bool {
        cx.engine.interval_is_long()
            && unwritten_limits(cx).stop_applying <= cx.engine.store().unwritten_pages()
            && !self.is_rebuilding
    }

    /// Extends the space reserve for a long interval. If the interval has more unwritten pages than this
    /// member's memory or reserve allows, this also writes some of them early.
    #[inline]
    pub fn bound_long_interval(
        &mut self,
        cx: &mut Context,
        is_receiving: bool,
        metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        if cx.engine.interval_tends_to_be_long() && cx.store.is_advancing() {
            let load = cx.load();
            cx.extension.extend(&cx.engine, &load, fx);
            if cx.engine.interval_is_long() && !is_receiving {
                self.write_early(cx, metrics, fx);
            }
        }
    }

    #[inline(never)]
    fn write_early(&mut self, cx: &mut Context, metrics: &mut Metrics, fx: &mut Effects) {
        let unwritten = cx.engine.store().unwritten_pages();
        if unwritten <= unwritten_limits(cx).write_early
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

    /// The size of the entries that were applied to this store. Only differences are meaningful.
    pub fn applied_bytes(&self, engine: &Engine) -> u64 {
        self.all_ended_bytes + engine.interval_bytes()
    }

    /// The pages that this checkpoint and the next have yet to write.
    pub fn unwritten_pages(&self, engine: &Engine) -> u64 {
        let of_last = match (&self.sealing, &self.flight) {
            (Some(_), _) => self.changed_pages,
            (None, Some(flight)) if !flight.has_submitted_all() => {
                self.changed_pages.saturating_sub(flight.pages_done)
            }
            (None, _) => 0,
        };
        of_last + engine.store().unwritten_pages()
    }

    pub fn changed_pages_per_ms(&self) -> u64 {
        self.changed_pages_per_ms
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
        self.all_ended_bytes += self.ended_bytes;
        self.changed_pages = cx.engine.store().dirty_pages();
        self.changed_pages_per_ms = self.changed_pages / lasted_ms.max(1);
        (self.ended_us, cx.interval_began_us) = (cx.step.now_us(), cx.step.now_us());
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
        // Punch no holes while a snapshot arrives or is installed, because a page that is free in this store
        // may be in use in the one that replaces it.
        if cx.store.is_open() && !is_receiving {
            let is_limiting = Condition::Limiting <= cx.disk.pages.condition(cx.step.now_us());
            self.space.run(&cx.engine, is_limiting && !demand.is_idle, &mut cx.step, fx);
        }
        let is_blocking = cx.engine.interval_is_full()
            || cx.store.replay().is_some()
            || self.has_too_many_pages(cx)
            || demand.holds_writers;
        if let Some(sealing) = &mut self.sealing
            && let Some(plan) = sealing.run(cx, is_blocking || self.is_awaited)
        {
            let Sealing { applied_term, configuration, .. } =
                *self.sealing.take().expect("it has just run");
            self.flight =
                Some(Box::new(Flight::new(plan, applied_term, configuration, cx.step.now_us())));
            self.pacer.begin(demand.used_permille);
        }
        self.advance_flight(cx, demand, is_blocking, wal, fx);
    }

    /// Has `disk/pace.rs` plan this step of the checkpoint, and carries out the plan.
    fn advance_flight(
        &mut self,
        cx: &mut Context,
        demand: Demand,
        is_blocking: bool,
        wal: &GroupWal<'_>,
        fx: &mut Effects,
    ) {
        let Some(flight) = &mut self.flight else { return };
        let (queue, now_us) = (&mut cx.disk.pages, cx.step.now_us());
        let is_behind = Condition::Behind <= queue.condition(now_us);
        let plan = self.pacer.plan(&Facts {
            used_permille: demand.used_permille,
            is_blocking,
            is_awaited: self.is_awaited,
            is_idle: demand.is_idle,
            usual_intervals: self.changed_pages / cx.engine.usual_interval_pages(),
            request_us: queue.request_us(),
            page_us: queue.page_us(),
            backlog: is_behind.then(|| flight.backlog(queue)),
        });
        match flight.stage {
            FlightStage::WritingPages => {
                let pages_max = u64::from(Job::CheckpointWrites.slice(&cx.step)) * WRITTEN_PER_UNIT;
                let pages =
                    flight.write_pages(&plan, pages_max, now_us, queue, &mut self.space.holes, fx);
                cx.step.on_job(Job::CheckpointWrites, pages.div_ceil(WRITTEN_PER_UNIT) as u32);
                if flight.has_submitted_all() {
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
        let was_held = self.holds_entries(cx);
        self.allowed_permille = plan.allowed_permille;
        cx.step.run_again_if(was_held && !self.holds_entries(cx));
    }

    pub fn on_piece_written(&mut self, cx: &mut Context) {
        cx.disk.on_piece_ended(cx.step.now_us());
        // Within an interval, each finished piece lets applying go on, so the measured wait begins again. A
        // full interval waits for the whole checkpoint, so a single piece does not end that wait.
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

    /// The checkpoint is durable. The WAL and the log in memory may now drop the entries up to the previous
    /// checkpoint. For example, after checkpoint 7 the WAL still keeps the entries of interval 7, so that the
    /// member can also recover from checkpoint 6.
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
        cx.extension.shrink(&cx.engine, self.changed_pages, fx);
        // The written pages are resident now. The budget must not count them twice in this step.
        cx.step.refresh_gauges();
        let older =
            cx.durable.advance(newest, flight.configuration.clone(), flight.plan.meta.clone());
        wal.on_checkpoint(older);
        metrics.add(Scalar::Checkpoints, 1);
        metrics.observe(Histogram::Checkpoint, cx.step.now_us() - self.ended_us);
        // The schedule counts a checkpoint when its entry is applied. If the next interval is full, that
        // count includes a checkpoint that is not written yet, so the store is not settled.
        let is_settled = schedule.is_settled() && !cx.engine.interval_is_full();
        self.space.on_checkpoint(&cx.engine, is_settled, self.changed_pages);
        let last = raft::EntryId { index: Index(newest.index), term: Term(newest.term) };
        cx.raft.checkpointed(Snapshot { last, configuration: flight.configuration });
        cx.step.run_again();
    }
}

#[inline]
fn unwritten_limits(cx: &Context) -> UnwrittenLimits {
    cx.extension.unwritten_limits(&cx.engine, cx.share.load_max.dirty_bytes)
}
