//! Returns the space of free pages to the file system, by punching holes in the file that holds the
//! store's pages.
//!
//! Any of four conditions starts a release: the store is idle, most of the file is free, NOSPACE is
//! raised, or an operator runs `etcdctl defrag`.
//!
//! Invariant: the file holds the two newest checkpoints (durable versions of the store), and a page
//! is released only when neither checkpoint uses it.

use std::ops::Range;

use engine::engine::Engine;
use engine::page::limits::PUNCH_PAGES_MIN;
use engine::page::map::{PAGE_SIZE_BYTES, PageMap, PageNumber};
use serde_json::json;

use super::holes::Holes;
use crate::call::WaitCause;
use crate::effect::{Effect, Effects};
use crate::log_fields::duration;
use crate::log_limiter::LogLimiter;
use crate::metrics::Histogram;
use crate::replica::counters::PendingCounters;
use crate::replica::step::Step;
use crate::replica::write::quota::has_any_alarm;

/// Space is released after this many checkpoints without a change, when neither meta page refers to
/// the pages that were freed last.
pub(super) const QUIET_CHECKPOINTS: u32 = 2;
/// A store that is never idle releases space if this much more is free, and more than is in use.
const FREE_BYTES_MIN: u64 = 64 << 20;
/// The most free runs that one step examines.
const RUNS_PER_STEP_MAX: usize = 256;
/// A run leaves the memory in aligned pieces of this many pages, so that no large folio is split.
const EVICTED_PAGES_MAX: u64 = 512;
/// The work of evicting a piece: its system calls, and its pages.
const EVICTION_UNITS: u32 = 4;
const EVICTED_PER_UNIT: u64 = 2;
/// Short runs are released this many at a time, with a pause between. Each takes the file system
/// 0.2 to 0.8 ms, during which no page is written.
const SHORT_RUNS_PER_STEP_MAX: u32 = 8;
const SHORT_RUNS_PAUSE_US: u64 = 5_000;

#[derive(Debug, Default)]
pub(crate) struct FreeSpace {
    pub(super) holes: Holes,
    /// The page from which releasing continues, while it runs.
    next_page: Option<PageNumber>,
    /// Its free pages before this one have left the memory.
    evicted_to: u64,
    paused_until_us: u64,
    /// An operator requested it, so single pages are released too, until an idle store has released all.
    is_thorough: bool,
    defragmentation: Defragmentation,
    log_limiter: LogLimiter,
    /// The number of consecutive checkpoints without a change.
    quiet_checkpoints: u32,
    /// The free space that was left after the last release, because its runs were too short.
    unreleased_bytes: u64,
}

/// The progress of the release that an operator requested.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Defragmentation {
    #[default]
    None,
    Requested,
    Running {
        started_us: u64,
        size_before_bytes: u64,
        is_logged: bool,
    },
}

impl FreeSpace {
    #[inline]
    pub fn is_releasing(&self) -> bool {
        self.next_page.is_some()
    }

    /// Releases all free pages, so that the file takes as much space as the pages in use.
    pub fn release_all(&mut self) {
        // The purge that comes with the request frees more pages, even in a store that was idle.
        (self.is_thorough, self.quiet_checkpoints) = (true, 0);
        (self.next_page, self.evicted_to) = (Some(PageNumber(0)), 0);
        if !self.is_defragmenting() {
            self.defragmentation = Defragmentation::Requested;
        }
    }

    /// Whether the release that an operator requested is still running.
    pub fn is_defragmenting(&self) -> bool {
        self.defragmentation != Defragmentation::None
    }

    pub fn stop(&mut self) {
        self.defragmentation = Defragmentation::None;
        (self.next_page, self.evicted_to) = (None, 0);
    }

    /// The store went back to a checkpoint with this many pages.
    pub fn on_truncated(&mut self, page_count: u64) {
        self.holes.cut(page_count);
    }

    /// The disk space of the page file. Pages in use count even if they are still in a hole, as
    /// they are until the next checkpoint.
    pub fn db_size_bytes<M: PageMap>(&self, engine: &Engine<M>) -> u64 {
        let holes_bytes = self.holes.pages() * PAGE_SIZE_BYTES as u64;
        assert!(holes_bytes <= engine.db_size_bytes());
        (engine.db_size_bytes() - holes_bytes).max(engine.in_use_size_bytes())
    }

    fn free_size_bytes<M: PageMap>(&self, engine: &Engine<M>) -> u64 {
        self.db_size_bytes(engine).saturating_sub(engine.in_use_size_bytes())
    }

    /// A checkpoint is durable. It `is_quiet` if it adds only its own command to the one before.
    pub(super) fn on_checkpoint<M: PageMap>(&mut self, engine: &Engine<M>, is_quiet: bool) {
        self.quiet_checkpoints = if is_quiet { self.quiet_checkpoints + 1 } else { 0 };
        let free_bytes = self.free_size_bytes(engine);
        let is_mostly_free = engine.in_use_size_bytes() <= free_bytes
            && self.unreleased_bytes + FREE_BYTES_MIN <= free_bytes;
        if QUIET_CHECKPOINTS <= self.quiet_checkpoints || is_mostly_free || has_any_alarm(engine) {
            self.next_page.get_or_insert(PageNumber(0));
        }
    }

    /// Releases a bounded number of runs. It waits for a checkpoint in progress, which frees more.
    pub(super) fn run<M: PageMap>(
        &mut self,
        engine: &Engine<M>,
        counters: &mut PendingCounters,
        step: &mut Step,
        fx: &mut Effects,
    ) {
        if self.defragmentation == Defragmentation::Requested {
            self.begin_defragmentation(engine, step.now_us(), fx);
        }
        let Some(mut from) = self.next_page.filter(|_| engine.store().may_end_interval()) else {
            return;
        };
        if step.now_us() < self.paused_until_us {
            return fx.wake_at(self.paused_until_us);
        }
        self.next_page = None;
        let (mut short_runs, mut is_first) = (0, true);
        let pages_min = if self.is_thorough { 1 } else { u64::from(PUNCH_PAGES_MIN) };
        for _ in 0..RUNS_PER_STEP_MAX {
            let Some((first, pages)) = engine.store().free_run_from(from) else {
                self.evicted_to = 0;
                self.unreleased_bytes = self.free_size_bytes(engine);
                // The pages that were freed last can be released once the store is idle.
                self.is_thorough &= self.quiet_checkpoints < QUIET_CHECKPOINTS;
                return self.end_defragmentation(engine, counters, step.now_us(), fx);
            };
            let is_hole = self.holes.has(first.0, pages);
            if !is_hole {
                // Other jobs may spend the budget of every step, so the first piece needs none.
                let has_budget = std::mem::take(&mut is_first) || 0 < step.job_units_left();
                if !has_budget || !self.evict(engine, first.0..first.0 + pages, step) {
                    from = first;
                    break;
                }
            }
            if pages_min <= pages && !is_hole {
                short_runs += u32::from(pages < u64::from(PUNCH_PAGES_MIN));
                fx.push(Effect::PunchHole { first: first.0, pages });
                self.holes.add(first.0, pages);
            }
            from = PageNumber(first.0 + pages);
            if short_runs == SHORT_RUNS_PER_STEP_MAX {
                self.paused_until_us = step.now_us() + SHORT_RUNS_PAUSE_US;
                break;
            }
        }
        self.next_page = Some(from);
        step.run_again();
    }

    /// Gives up the memory of the next piece of a run of free pages. Returns true at its end.
    fn evict<M: PageMap>(&mut self, engine: &Engine<M>, run: Range<u64>, step: &mut Step) -> bool {
        let start = self.evicted_to.clamp(run.start, run.end);
        self.evicted_to = (start + 1).next_multiple_of(EVICTED_PAGES_MAX).min(run.end);
        let pages = self.evicted_to - start;
        engine.store().release_free_pages(PageNumber(start), pages);
        step.on_job(WaitCause::Release, EVICTION_UNITS + (pages / EVICTED_PER_UNIT) as u32);
        run.end <= self.evicted_to
    }

    fn begin_defragmentation<M: PageMap>(
        &mut self,
        engine: &Engine<M>,
        now_us: u64,
        fx: &mut Effects,
    ) {
        let (started_us, size_before_bytes) = (now_us, self.db_size_bytes(engine));
        let is_logged = self.log_limiter.take(started_us).is_some();
        self.defragmentation =
            Defragmentation::Running { started_us, size_before_bytes, is_logged };
        if is_logged {
            fx.info(
                "starting defragment",
                vec![("current-db-size-bytes", json!(size_before_bytes))],
            );
        }
    }

    fn end_defragmentation<M: PageMap>(
        &mut self,
        engine: &Engine<M>,
        counters: &mut PendingCounters,
        now_us: u64,
        fx: &mut Effects,
    ) {
        let Defragmentation::Running { started_us, size_before_bytes, is_logged } =
            std::mem::take(&mut self.defragmentation)
        else {
            return;
        };
        let (took_us, size_bytes) = (now_us - started_us, self.db_size_bytes(engine));
        counters.observe_us(Histogram::Defragment, took_us);
        if !is_logged {
            return;
        }
        let fields = vec![
            ("current-db-size-bytes", json!(size_bytes)),
            ("current-db-size-bytes-diff", json!(size_bytes as i64 - size_before_bytes as i64)),
            ("took", duration(took_us)),
        ];
        fx.info("finished defragment", fields);
    }
}
