//! The end of an interval and the way of its pages to the disk.
//!
//! Invariants: pages, sync, meta page, sync, in that order; a meta page is written only when the
//! WAL is synced up to its boundary; one checkpoint at a time, and apply waits at the end of an
//! interval while the last one is not durable. Pages leave little by little, since the WAL's syncs
//! stand behind them, and all have left before the next interval ends.
//! Source: storage.md, Pages and checkpoints 2 and 3; replication.md, What leaves when 3;
//! docs/decisions/2026-12-21-checkpoints-that-take-their-time.md.

pub(crate) mod comparison;
pub(crate) mod holes;

use engine::page::checkpoint::{CheckpointPlan, PageBytes, PageWrite};
use engine::page::limits::PUNCH_PAGES_MIN;
use engine::page::map::{PAGE_SIZE_BYTES, PageMap, PageNumber};
use engine::page::meta::{Meta, check_meta};
use engine::wal::record::EntryId;
use holes::Holes;
use raft::{Configuration, Index, Snapshot, Term};

use super::Replica;
use super::background::IDLE_CHECKPOINTS;
use crate::effect::{Effect, Effects};
use crate::limits::{CHECKPOINT_PAGES_PER_STEP_MAX, SEAL_PAGES_PER_STEP_MAX};
use crate::metrics::{Histogram, Metrics, Scalar};
use crate::wal::ShardWal;

/// The checkpoint under way.
#[derive(Debug, Default)]
pub(crate) struct CheckpointState {
    flight: Option<Box<Flight>>,
    /// Log position of the newest durable checkpoint.
    durable: EntryId,
    /// And of the one before it: the WAL is kept from there on.
    older_index: u64,
    /// The newest durable one, for members that lag; none before the first.
    newest: Option<Newest>,
    /// Entries up to here were dropped from memory.
    log_dropped_to: u64,
    /// The log is kept in memory from a checkpoint on even while nobody else needs it: somebody is
    /// about to.
    is_log_kept: bool,
    /// Newest checkpoints with nothing between them and the one before.
    quiet_checkpoints: u32,
    /// Somebody waits for the one under way.
    is_awaited: bool,
    /// When the last interval ended, and how many pages each of its milliseconds replaced.
    ended_us: u64,
    changed_pages_per_ms: u64,
    /// Bytes of the log when the newest one was durable.
    log_size_bytes: u64,
    /// Where giving free space back to the file system goes on, while it does.
    punching_from: Option<PageNumber>,
    /// Somebody asked for it: single pages too, until a store at rest has given back all.
    is_space_wanted: bool,
    /// Short runs rest until then, so that pages that are written get between them.
    punching_from_us: u64,
    holes: Holes,
    /// What free pages took of the disk when space was last given back: what is in too small pieces.
    free_size_bytes: u64,
}

/// A durable checkpoint as another member needs it.
#[derive(Debug)]
struct Newest {
    configuration: Configuration,
    meta: PageBytes,
}

#[derive(Debug)]
struct Flight {
    plan: CheckpointPlan,
    writes_done: usize,
    stage: FlightStage,
    applied_term: u64,
    /// The configuration at the boundary.
    configuration: Configuration,
    started_us: u64,
    /// When the last piece left.
    piece_us: u64,
    /// Up to when the pace is used up.
    paced_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FlightStage {
    WritingPages,
    SyncingPages,
    /// The pages are durable; the WAL is not synced up to the boundary yet.
    WaitingForWal,
    SyncingMeta,
}

impl CheckpointState {
    /// After a recovery from the checkpoint at `durable`, if there was one.
    pub fn recovered(
        durable: EntryId,
        older_index: u64,
        meta_page: Option<Vec<u8>>,
        configuration: Configuration,
    ) -> CheckpointState {
        assert!(older_index <= durable.index);
        CheckpointState {
            durable,
            older_index,
            newest: meta_page.map(|meta| Newest { configuration, meta: meta.into() }),
            ..CheckpointState::default()
        }
    }

    /// A received checkpoint took the place of the own ones.
    pub fn on_installed(&mut self, last: EntryId, configuration: Configuration, meta: Vec<u8>) {
        assert!(self.durable.index < last.index);
        *self = CheckpointState::recovered(last, last.index, Some(meta), configuration);
    }

    /// A received checkpoint took the place of broken pages; the log in memory is what it was.
    pub fn on_replaced(&mut self, last: EntryId, configuration: Configuration, meta: Vec<u8>) {
        let (log_dropped_to, is_log_kept) = (self.log_dropped_to, self.is_log_kept);
        self.on_installed(last, configuration, meta);
        (self.log_dropped_to, self.is_log_kept) = (log_dropped_to, is_log_kept);
    }

    /// The newest durable checkpoint: its last entry, configuration and meta page.
    pub fn newest(&self) -> Option<(EntryId, &Configuration, &[u8])> {
        let newest = self.newest.as_ref()?;
        Some((self.durable, &newest.configuration, &newest.meta))
    }

    /// The meta page of the newest durable checkpoint, decoded.
    pub fn newest_meta(&self) -> Option<Meta> {
        let page = &self.newest.as_ref()?.meta;
        let meta = (0..2).find_map(|slot| check_meta(page, slot));
        Some(meta.expect("the meta page of an own checkpoint is whole"))
    }

    /// Pages that are being written, by ascending number.
    pub fn pages_in_flight(&self) -> &[PageWrite] {
        self.flight.as_ref().map_or(&[], |flight| &flight.plan.writes)
    }

    /// Pages that clients replace in a millisecond, from the last interval that ended.
    pub fn changed_pages_per_ms(&self) -> u64 {
        self.changed_pages_per_ms
    }

    fn on_interval_ended(&mut self, plan: &CheckpointPlan, now_us: u64) {
        let lasted_ms = now_us.saturating_sub(self.ended_us) / 1_000;
        let size_bytes: usize = plan.writes.iter().map(|write| write.bytes.len()).sum();
        self.changed_pages_per_ms = (size_bytes / PAGE_SIZE_BYTES) as u64 / lasted_ms.max(1);
        self.ended_us = now_us;
    }

    /// Whether pages of a checkpoint are on their way to the disk.
    pub fn is_under_way(&self) -> bool {
        self.flight.is_some()
    }

    /// The same, asked by somebody who waits for its end: it takes less time from then on.
    pub fn awaits_flight(&mut self) -> bool {
        self.is_awaited = self.flight.is_some();
        self.is_awaited
    }

    /// Free space is given back, from the beginning of the file on.
    pub fn give_back_space(&mut self) {
        self.punching_from.get_or_insert(PageNumber(0));
    }

    /// The same because somebody asks: he wants the file to be as large as what is in use.
    pub fn give_back_all_space(&mut self) {
        self.is_space_wanted = true;
        self.punching_from = Some(PageNumber(0));
    }

    /// The page file has so many pages again.
    pub fn cut_holes(&mut self, page_count: u64) {
        self.holes.cut(page_count);
    }

    /// Space is given back another time.
    pub fn stop_punching(&mut self) {
        self.punching_from = None;
    }

    /// From now on the log is kept as if somebody lagged.
    pub fn keep_log(&mut self) {
        self.is_log_kept = true;
    }

    /// Whether it is.
    pub fn is_log_kept(&self) -> bool {
        self.is_log_kept
    }

    /// Bytes of the log when the newest one was durable.
    pub fn log_size_bytes(&self) -> u64 {
        self.log_size_bytes
    }

    /// Entries up to here are not in memory any more.
    pub fn log_dropped_to(&self) -> u64 {
        self.log_dropped_to
    }

    /// Whether a member that has nothing could be sent the newest one, and the log from there on.
    pub fn serves_newborn(&self) -> bool {
        self.log_dropped_to.max(1) <= self.durable.index
    }

    /// Entries up to here were dropped from memory.
    pub fn on_log_dropped(&mut self, index: u64) {
        self.log_dropped_to = self.log_dropped_to.max(index);
    }

    /// The newest durable checkpoint.
    pub fn durable(&self) -> EntryId {
        self.durable
    }

    /// Entries up to here need not be kept for followers: a tail of the log spares who lags a
    /// little the transfer of the state, unless it grows too large.
    pub fn log_kept_from(&self, applied: u64, tail_entries: u64, size_bytes: usize) -> u64 {
        let tail = applied.saturating_sub(tail_entries);
        let is_large = LOG_RETAINED_BYTES_MAX < size_bytes;
        if is_large { self.durable.index } else { self.older_index.min(tail) }
    }

    /// Whether one is under way, or space is being given back.
    pub fn is_busy(&self) -> bool {
        self.flight.is_some() || self.punching_from.is_some()
    }
}

impl<M: PageMap> Replica<M> {
    /// Ends the interval if it is full. False while apply has to wait.
    #[inline]
    pub(crate) fn may_apply_on(&mut self, metrics: &mut Metrics) -> bool {
        if !self.engine.interval_is_full() {
            self.health.observe_apply(false, self.now_us);
            return true;
        }
        self.end_interval(metrics)
    }

    /// Ends one that is full. False while apply has to wait.
    #[inline(never)]
    fn end_interval(&mut self, metrics: &mut Metrics) -> bool {
        if self.receiving.holds_pages() {
            return false;
        }
        if self.page_repair.holds_pages() {
            self.health.observe_apply(!self.committed.is_empty(), self.now_us);
            return false;
        }
        if self.checkpoint.flight.is_some() || !self.engine.may_end_interval() {
            metrics.add(Scalar::ApplyWaits, u64::from(!self.committed.is_empty()));
            self.health.observe_apply(!self.committed.is_empty(), self.now_us);
            return false;
        }
        self.health.observe_apply(false, self.now_us);
        if !self.engine.checksum_some(SEAL_PAGES_PER_STEP_MAX) {
            // Apply waits some steps; ticks, reads and what is synced go on in between.
            self.needs_step = true;
            return false;
        }
        let plan = self.engine.end_interval();
        assert!(plan.applied_index == self.engine.applied_index());
        self.checkpoint.on_interval_ended(&plan, self.now_us);
        self.checkpoint.flight = Some(Box::new(Flight {
            plan,
            writes_done: 0,
            stage: FlightStage::WritingPages,
            applied_term: self.engine.applied_term(),
            configuration: self.raft.configuration().clone(),
            started_us: self.now_us,
            piece_us: self.now_us,
            paced_us: self.now_us,
        }));
        true
    }

    pub(crate) fn run_checkpoint(
        &mut self,
        wal: &mut ShardWal,
        _metrics: &mut Metrics,
        fx: &mut Effects,
    ) {
        if self.checkpoint.is_busy() {
            self.go_on_with_checkpoint(wal, fx);
        }
    }

    #[inline(never)]
    fn go_on_with_checkpoint(&mut self, wal: &mut ShardWal, fx: &mut Effects) {
        if let Some(from) = self.checkpoint.punching_from {
            self.punch_holes(from, fx);
        }
        let Some(flight) = &mut self.checkpoint.flight else { return };
        match flight.stage {
            FlightStage::WritingPages => {
                // Nothing is applied in a full interval, be it full of pages or because its end was asked for,
                // nor before a store that goes back.
                let is_full = self.engine.interval_is_full() || self.rewind.is_some();
                let used_permille =
                    if is_full { 1_000 } else { self.engine.interval_used_permille() };
                let is_awaited = self.checkpoint.is_awaited || self.background.is_idle(self.now_us);
                let pace = if is_awaited { PAGES_PER_MS_AWAITED } else { PAGES_PER_MS };
                let holes = &mut self.checkpoint.holes;
                if flight.write_pages(self.now_us, pace, used_permille, holes, fx) {
                    flight.stage = FlightStage::SyncingPages;
                    fx.push(Effect::PageSync { interval: flight.plan.interval });
                } else {
                    fx.wake_at(self.now_us + PIECE_DISTANCE_US);
                }
            }
            FlightStage::WaitingForWal => {
                if wal.is_synced_to(flight.plan.applied_index) {
                    flight.write_meta(fx);
                }
            }
            FlightStage::SyncingPages | FlightStage::SyncingMeta => {}
        }
    }

    pub(crate) fn on_pages_synced(&mut self, interval: u64, wal: &mut ShardWal, fx: &mut Effects) {
        let flight = self.checkpoint.flight.as_mut().expect("a checkpoint is under way");
        assert!(flight.plan.interval == interval);
        assert!(flight.stage == FlightStage::SyncingPages);
        flight.stage = FlightStage::WaitingForWal;
        if wal.is_synced_to(flight.plan.applied_index) {
            flight.write_meta(fx);
        }
    }

    pub(crate) fn on_meta_synced(
        &mut self,
        interval: u64,
        wal: &mut ShardWal,
        metrics: &mut Metrics,
    ) {
        let flight = self.checkpoint.flight.take().expect("a checkpoint is under way");
        self.checkpoint.is_awaited = false;
        assert!(flight.plan.interval == interval);
        assert!(flight.stage == FlightStage::SyncingMeta);
        let newest = EntryId { index: flight.plan.applied_index, term: flight.applied_term };
        let older = self.checkpoint.durable;
        assert!(older.index < newest.index);
        self.engine.checkpoint_durable(interval);
        self.checkpoint.older_index = older.index;
        self.checkpoint.durable = newest;
        self.checkpoint.newest = Some(Newest {
            configuration: flight.configuration.clone(),
            meta: flight.plan.meta.clone(),
        });
        wal.on_checkpoint(older);
        self.checkpoint.log_size_bytes = wal.size_bytes();
        metrics.add(Scalar::Checkpoints, 1);
        metrics.observe_us(Histogram::BackendCommit, self.now_us - flight.started_us);
        self.observe_rest(older, newest);
        let last = raft::EntryId { index: Index(newest.index), term: Term(newest.term) };
        self.raft.checkpointed(Snapshot { last, configuration: flight.configuration });
        self.compact_log(self.engine.applied_index());
        self.needs_step = true;
    }

    /// A checkpoint that holds only its own command more than the one before: the store is at rest,
    /// on every member alike. What was freed last is out of both meta pages' reach at the second. One that
    /// never rests gives its space back when most of it is free.
    fn observe_rest(&mut self, older: EntryId, newest: EntryId) {
        let checkpoint = &mut self.checkpoint;
        let is_quiet = newest.index == older.index + 1;
        checkpoint.quiet_checkpoints = if is_quiet { checkpoint.quiet_checkpoints + 1 } else { 0 };
        let free_bytes = self.free_size_bytes();
        let is_mostly_free = self.engine.in_use_size_bytes() <= free_bytes
            && self.checkpoint.free_size_bytes + FREE_BYTES_MIN <= free_bytes;
        if QUIET_CHECKPOINTS <= self.checkpoint.quiet_checkpoints || is_mostly_free {
            self.checkpoint.give_back_space();
        }
    }

    /// What free pages take of the disk.
    fn free_size_bytes(&self) -> u64 {
        self.db_size_bytes().saturating_sub(self.engine.in_use_size_bytes())
    }

    /// What the page file takes of the disk. Pages in use may lie in holes until the next checkpoint is
    /// written: they count.
    pub(crate) fn db_size_bytes(&self) -> u64 {
        let holes_bytes = self.checkpoint.holes.pages() * PAGE_SIZE_BYTES as u64;
        assert!(holes_bytes <= self.engine.db_size_bytes());
        (self.engine.db_size_bytes() - holes_bytes).max(self.engine.in_use_size_bytes())
    }

    /// Gives free space back, a bounded number of runs a step. While a checkpoint is written it
    /// waits: pages that become free by it are given back too.
    fn punch_holes(&mut self, mut from: PageNumber, fx: &mut Effects) {
        // Where another store takes the place of this one, what is free here may be in use there.
        let is_own = !self.is_store_away() && !self.receiving.holds_pages();
        if !is_own || !self.engine.store().may_end_interval() {
            return;
        }
        if self.now_us < self.checkpoint.punching_from_us {
            return fx.wake_at(self.checkpoint.punching_from_us);
        }
        self.checkpoint.punching_from = None;
        let mut short_runs = 0;
        let pages_min =
            if self.checkpoint.is_space_wanted { 1 } else { u64::from(PUNCH_PAGES_MIN) };
        for _ in 0..HOLES_PER_STEP_MAX {
            let Some((first, pages)) = self.engine.store().release_free_run(from) else {
                self.checkpoint.free_size_bytes = self.free_size_bytes();
                // What was freed last can be given back when the store rests.
                self.checkpoint.is_space_wanted &=
                    self.checkpoint.quiet_checkpoints < QUIET_CHECKPOINTS;
                return;
            };
            if pages_min <= pages && !self.checkpoint.holes.has(first.0, pages) {
                short_runs += u32::from(pages < u64::from(PUNCH_PAGES_MIN));
                fx.push(Effect::PunchHole { first: first.0, pages });
                self.checkpoint.holes.add(first.0, pages);
            }
            from = PageNumber(first.0 + pages);
            if short_runs == SHORT_RUNS_PER_STEP_MAX {
                self.checkpoint.punching_from_us = self.now_us + SHORT_RUNS_DISTANCE_US;
                break;
            }
        }
        self.checkpoint.punching_from = Some(from);
        self.needs_step = true;
    }
}

/// When so much of the next interval is used up, all pages of the last one have left.
const PRESSING_PERMILLE: u64 = 800;
/// Time between two pieces of a checkpoint: small ones, since whoever syncs the log waits behind them.
const PIECE_DISTANCE_US: u64 = 2_000;
/// Pages of a checkpoint per millisecond, while the next interval has room: 16 MB/s. They lie apart, and
/// each is a request of its own.
const PAGES_PER_MS: u64 = 4;
/// And where somebody waits for it, or nobody writes: 64 MB/s.
const PAGES_PER_MS_AWAITED: u64 = 16;
/// Quiet checkpoints after which free space is given back: the first one at rest is none, since it
/// ends the interval of the last changes.
const QUIET_CHECKPOINTS: u32 = IDLE_CHECKPOINTS - 1;
/// A store that never rests gives space back if more than this is free, and more than is in use.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// Free runs looked at in one step.
const HOLES_PER_STEP_MAX: usize = 256;
/// Short free runs given back at a time, and the time between: each takes the file system 0.2 to 0.8 ms, in
/// which no page is written.
const SHORT_RUNS_PER_STEP_MAX: u32 = 8;
const SHORT_RUNS_DISTANCE_US: u64 = 5_000;
/// Bytes of entries kept in memory below the newest checkpoint.
const LOG_RETAINED_BYTES_MAX: usize = 128 << 20;

impl Flight {
    /// Hands over the next piece when it is due: what `pace` allows, in pages a millisecond, or more where
    /// the next interval, so far used up, is about to end. True when all pages have left.
    fn write_pages(
        &mut self,
        now_us: u64,
        pace: u64,
        used_permille: u64,
        holes: &mut Holes,
        fx: &mut Effects,
    ) -> bool {
        let is_pressing = PRESSING_PERMILLE <= used_permille;
        let is_early = now_us - self.piece_us < PIECE_DISTANCE_US;
        if 0 < self.writes_done && is_early && !is_pressing {
            return false;
        }
        // Little at first, and everything in time.
        let used_permille = used_permille.min(PRESSING_PERMILLE);
        let due_permille = 1_000 * used_permille.pow(2) / PRESSING_PERMILLE.pow(2);
        let due = self.plan.writes.len() * due_permille as usize / 1_000;
        let rests = now_us < self.paced_us;
        let allowed = if rests { 0 } else { ((now_us - self.paced_us) * pace / 1_000).max(1) };
        let (mut pages, mut pages_early) = (0, 0);
        while let Some(write) = self.plan.writes.get(self.writes_done) {
            let is_late = self.writes_done < due;
            let pages_max = CHECKPOINT_PAGES_PER_STEP_MAX;
            if pages_max <= pages || !is_late && allowed <= pages {
                break;
            }
            let count = (write.bytes.len() / PAGE_SIZE_BYTES) as u64;
            holes.remove(write.first.0, count);
            fx.push(Effect::PageWrite { first: write.first.0, bytes: write.bytes.clone() });
            self.writes_done += 1;
            pages += count;
            pages_early += if is_late { 0 } else { count };
        }
        if 0 < pages {
            self.piece_us = now_us;
        }
        // A long run is one write: what it took beyond its time is waited for behind it.
        if !rests {
            self.paced_us = now_us + pages_early.saturating_sub(allowed) * 1_000 / pace;
        }
        self.writes_done == self.plan.writes.len()
    }

    fn write_meta(&mut self, fx: &mut Effects) {
        assert!(self.stage == FlightStage::WaitingForWal);
        self.stage = FlightStage::SyncingMeta;
        fx.push(Effect::MetaWrite {
            interval: self.plan.interval,
            slot: self.plan.meta_slot.0,
            bytes: self.plan.meta.clone(),
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Runs of so many pages, each apart from the next.
    fn flight(runs: u64, run_pages: u64) -> Flight {
        let page: PageBytes = vec![0; PAGE_SIZE_BYTES].into();
        let bytes: PageBytes = vec![0; run_pages as usize * PAGE_SIZE_BYTES].into();
        let first_of = |run| PageNumber(2 + (run_pages + 1) * run);
        let write = |run| PageWrite { first: first_of(run), bytes: bytes.clone() };
        let plan = CheckpointPlan {
            interval: 1,
            applied_index: 1,
            page_count: first_of(runs).0,
            writes: (0..runs).map(write).collect(),
            meta_slot: PageNumber(1),
            meta: page.clone(),
        };
        Flight {
            plan,
            writes_done: 0,
            stage: FlightStage::WritingPages,
            applied_term: 1,
            configuration: Configuration::default(),
            started_us: 0,
            piece_us: 0,
            paced_us: 0,
        }
    }

    /// Steps each 100 us while the next interval fills evenly within `interval_us`: the most pages that left
    /// within `window_us`, and how much of that interval was used up when the last page left.
    fn write_all(mut flight: Flight, interval_us: u64, window_us: u64) -> (u64, u64) {
        let mut holes = Holes::default();
        let (mut largest, mut left) = (0, VecDeque::new());
        for now_us in (0..).step_by(100) {
            let mut fx = Effects::default();
            let used_permille = (now_us * 1_000 / interval_us).min(1_000);
            let is_done =
                flight.write_pages(now_us, PAGES_PER_MS, used_permille, &mut holes, &mut fx);
            let pages = fx.list.iter().map(|effect| match effect {
                Effect::PageWrite { bytes, .. } => (bytes.len() / PAGE_SIZE_BYTES) as u64,
                other => panic!("only pages are written: {other:?}"),
            });
            left.push_back(pages.sum::<u64>());
            left.drain(..left.len().saturating_sub((window_us / 100) as usize));
            largest = largest.max(left.iter().sum());
            if is_done {
                return (largest, used_permille);
            }
        }
        unreachable!("the time does not end")
    }

    #[test]
    fn pages_leave_in_small_pieces_and_before_the_next_interval_ends() {
        let small = PAGES_PER_MS * PIECE_DISTANCE_US / 1_000;
        let lone = 100;
        let (largest, used_permille) = write_all(flight(4_000, 1), 60_000_000, lone);
        assert_eq!((largest, used_permille), (small, 16), "nobody writes much");
        let (largest, used_permille) = write_all(flight(16, 250), 60_000_000, 20_000);
        assert_eq!((largest, used_permille), (250, 15), "runs take their time");
        for (runs, pages, window_us, most) in
            [(4_000, 1, lone, 8 * small), (42, 384, 20_000, 2_048)]
        {
            let (largest, used_permille) = write_all(flight(runs, pages), 640_000, window_us);
            assert!(largest < most, "{largest} pages of runs of {pages}");
            assert!(used_permille <= PRESSING_PERMILLE, "{used_permille} of the next interval");
        }
    }
}
