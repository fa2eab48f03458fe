//! Returns the space of free pages to the file system, by punching holes in the file that holds the
//! store's pages.
//!
//! Any of four conditions starts a release:
//!
//! - The store is idle.
//! - The file has a *surplus*: more free pages than the store will soon need again.
//! - The disk is nearly full, or NOSPACE is raised. Without the alarm, a busy store keeps the free pages that
//!   it will allocate next.
//! - An operator runs `etcdctl defrag`.
//!
//! A *short* run of free pages, below 64 KiB, takes a system call for little gain. Under the first two
//! conditions, short runs are therefore released last, slowly, and only while there is a surplus.
//!
//! Invariant: the file holds the two newest checkpoints (durable versions of the store), and a page
//! is released only when neither checkpoint uses it.

use std::ops::Range;

use engine::engine::Engine;
use engine::page::limits::PUNCH_PAGES_MIN;
use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};

use super::holes::Holes;
use crate::effect::{Effect, Effects};
use crate::replica::disk::ladder::has_any_alarm;
use crate::replica::state::jobs::Job;
use crate::replica::state::step::Step;

/// A store keeps free pages up to a quarter of its pages in use, and 1 MiB besides.
const KEPT_SHARE: u64 = 4;
const KEPT_BYTES_MIN: u64 = 1 << 20;
/// It also keeps what three intervals change, which it would soon need again. For example, a store of 1 GiB
/// whose intervals change 96 MiB keeps 256 + 1 + 288 = 545 MiB. Any more is a surplus.
const KEPT_INTERVALS: u64 = 3;
/// The most free runs that one step examines.
const RUNS_PER_STEP_MAX: usize = 256;
/// A free run is evicted from memory in aligned pieces of this many pages (2 MiB), so that the kernel need
/// not split a large folio, its unit of the page cache.
const EVICTED_PAGES_MAX: u64 = 512;
/// The work of evicting a piece: its system calls, and its pages.
const EVICTION_UNITS: u32 = 4;
const EVICTED_PER_UNIT: u64 = 2;
/// Short runs are released this many at a time, with a pause between. Each takes the file system
/// 0.2 to 0.8 ms, during which no page is written.
const SHORT_RUNS_PER_STEP_MAX: u32 = 8;
/// Nothing waits for a surplus, so its short runs are released only this many at a time.
const SURPLUS_RUNS_PER_STEP_MAX: u32 = 2;
const SHORT_RUNS_PAUSE_US: u64 = 5_000;
/// The pause after a slice that has used up its work, unless all free pages are wanted back. Without it,
/// slices would follow each other, and every request would wait for the system calls of one.
const SLICE_PAUSE_US: u64 = 1_000;
/// Both pauses are this many times as long on a disk that limits the clients' writes.
const YIELD_FACTOR: u64 = 10;

#[derive(Debug, Default)]
pub(crate) struct FreeSpace {
    pub(super) holes: Holes,
    /// The page from which releasing continues, while it runs.
    next_page: Option<PageNumber>,
    runs: Runs,
    /// The page at which a checkpoint last interrupted the release of a surplus. The next such pass begins
    /// there. If it began at page 0, the pages that each checkpoint frees at the front of the file could keep
    /// it from ever reaching the rest.
    surplus_page: u64,
    /// A checkpoint has freed more pages during a pass that an operator waits for, so another pass follows.
    is_outdated: bool,
    /// The pass in progress has evicted the free pages before this page from memory.
    evicted_to: u64,
    paused_until_us: u64,
    /// Present while the disk is nearly full: how many of the lowest free pages a busy store keeps.
    reused_pages: Option<u64>,
    /// How many of those free pages the pass in progress has yet to skip.
    pages_to_keep: u64,
    /// An operator waits for the pass in progress.
    is_requested: bool,
    /// The pages that the last checkpoint's interval changed.
    changed_pages: u64,
}

/// Which free runs one pass over the file releases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Runs {
    #[default]
    Long,
    /// Any, until the surplus is gone.
    Surplus,
    All,
}

impl FreeSpace {
    #[inline]
    pub fn is_releasing(&self) -> bool {
        self.next_page.is_some()
    }

    /// Releases all free pages, so that the file takes as much space as the pages in use.
    pub fn release_all(&mut self) {
        self.begin(Runs::All);
        self.is_requested = true;
    }

    /// `Some` means that the disk is nearly full. All free pages except the lowest `reused_pages` are then
    /// released, now and after each checkpoint. `None` returns to the usual rules.
    ///
    /// Repeating the call begins no new pass, unless the number has fallen to 0.
    pub fn want_all_but(&mut self, reused_pages: Option<u64>) {
        let before = std::mem::replace(&mut self.reused_pages, reused_pages);
        let Some(pages) = reused_pages.filter(|_| !self.is_requested) else { return };
        if before.is_none_or(|before| pages == 0 && 0 < before) {
            self.begin(Runs::All);
            self.pages_to_keep = pages;
        }
    }

    fn begin(&mut self, runs: Runs) {
        if let Some(page) = self.next_page.filter(|_| self.runs == Runs::Surplus) {
            self.surplus_page = page.0;
        }
        let first = if runs == Runs::Surplus { self.surplus_page } else { 0 };
        (self.next_page, self.evicted_to) = (Some(PageNumber(first)), 0);
        (self.runs, self.is_outdated, self.pages_to_keep) = (runs, false, 0);
    }

    /// The page that the release of all free pages has reached, until it ends.
    pub fn requested_position(&self) -> Option<u64> {
        let page = self.next_page.filter(|_| self.is_requested)?;
        Some(page.0.max(self.evicted_to))
    }

    pub fn stop(&mut self) {
        (self.next_page, self.is_requested) = (None, false);
    }

    /// The store went back to a checkpoint with this many pages.
    pub fn on_truncated(&mut self, page_count: u64) {
        self.holes.cut(page_count);
    }

    /// The disk space of the page file. Pages in use count even if they are still in a hole, as
    /// they are until the next checkpoint.
    pub fn db_size_bytes(&self, engine: &Engine) -> u64 {
        let holes_bytes = self.holes.pages() * PAGE_SIZE_BYTES as u64;
        assert!(holes_bytes <= engine.db_size_bytes());
        (engine.db_size_bytes() - holes_bytes).max(engine.in_use_size_bytes())
    }

    fn has_surplus(&self, engine: &Engine) -> bool {
        let in_use_bytes = engine.in_use_size_bytes();
        let changed_bytes = self.changed_pages * PAGE_SIZE_BYTES as u64;
        let kept_bytes =
            in_use_bytes / KEPT_SHARE + KEPT_BYTES_MIN + KEPT_INTERVALS * changed_bytes;
        in_use_bytes + kept_bytes < self.db_size_bytes(engine)
    }

    /// The checkpoint of an interval that changed `changed_pages` is durable.
    pub(super) fn on_checkpoint(&mut self, engine: &Engine, is_settled: bool, changed_pages: u64) {
        self.changed_pages = changed_pages;
        let has_alarm = has_any_alarm(engine);
        let is_full = self.reused_pages.is_some() || has_alarm;
        if !is_settled && !is_full && !self.has_surplus(engine) {
            return;
        }
        // A pass that an operator waits for goes on from where it is. If each checkpoint took it back to the
        // first page, it might never end in a busy store.
        if self.is_requested {
            self.is_outdated = true;
        } else {
            self.begin(if is_full { Runs::All } else { Runs::Long });
            self.pages_to_keep =
                self.reused_pages.filter(|_| !is_settled && !has_alarm).unwrap_or(0);
        }
    }

    /// A pass has reached the end of the file.
    fn on_passed(&mut self, engine: &Engine) {
        self.is_requested = false;
        if self.is_outdated {
            return self.begin(Runs::All);
        }
        let has_short_runs = match self.runs {
            Runs::Long => true,
            Runs::Surplus => std::mem::take(&mut self.surplus_page) != 0,
            Runs::All => false,
        };
        if has_short_runs && self.has_surplus(engine) {
            self.begin(Runs::Surplus);
        }
    }

    /// Releases a bounded number of runs. It does nothing while a checkpoint or early writes are in progress.
    /// `yields` means that the disk limits the clients' writes. The pauses are then ten times as long, unless
    /// all free pages are wanted back.
    pub(super) fn run(&mut self, engine: &Engine, yields: bool, step: &mut Step, fx: &mut Effects) {
        let Some(mut from) = self.next_page.filter(|_| engine.store().may_end_interval()) else {
            return;
        };
        if step.now_us() < self.paused_until_us {
            return fx.wake_at(self.paused_until_us);
        }
        self.next_page = None;
        if self.runs == Runs::Surplus && !self.has_surplus(engine) {
            return;
        }
        let (mut short_runs, units_max) = (0, step.jobs().units + Job::Release.slice(step));
        let (pages_min, short_runs_max) = match self.runs {
            Runs::Long => (u64::from(PUNCH_PAGES_MIN), u32::MAX),
            Runs::Surplus => (1, SURPLUS_RUNS_PER_STEP_MAX),
            Runs::All => (1, SHORT_RUNS_PER_STEP_MAX),
        };
        let factor = if yields && self.runs != Runs::All { YIELD_FACTOR } else { 1 };
        for _ in 0..RUNS_PER_STEP_MAX {
            let Some((first, pages)) = engine.store().free_run_from(from) else {
                self.on_passed(engine);
                return step.run_again();
            };
            if 0 < self.pages_to_keep {
                let kept = pages.min(self.pages_to_keep);
                (from, self.pages_to_keep) =
                    (PageNumber(first.0 + kept), self.pages_to_keep - kept);
                continue;
            }
            let is_hole = self.holes.has(first.0, pages);
            let has_budget = step.jobs().units < units_max;
            if !(is_hole || has_budget && self.evict(engine, first.0..first.0 + pages, step)) {
                if self.runs != Runs::All {
                    self.paused_until_us = step.now_us() + factor * SLICE_PAUSE_US;
                }
                from = first;
                break;
            }
            if pages_min <= pages && !is_hole {
                short_runs += u32::from(pages < u64::from(PUNCH_PAGES_MIN));
                fx.push(Effect::PunchHole { first: first.0, pages });
                self.holes.add(first.0, pages);
            }
            from = PageNumber(first.0 + pages);
            if short_runs == short_runs_max {
                self.paused_until_us = step.now_us() + factor * SHORT_RUNS_PAUSE_US;
                break;
            }
        }
        self.next_page = Some(from);
        step.run_again();
    }

    /// Evicts the next piece of a run of free pages from memory. Returns true once the whole run is evicted.
    fn evict(&mut self, engine: &Engine, run: Range<u64>, step: &mut Step) -> bool {
        let start = self.evicted_to.clamp(run.start, run.end);
        self.evicted_to = (start + 1).next_multiple_of(EVICTED_PAGES_MAX).min(run.end);
        let pages = self.evicted_to - start;
        engine.store().release_free_pages(PageNumber(start), pages);
        step.on_job(Job::Release, EVICTION_UNITS + (pages / EVICTED_PER_UNIT) as u32);
        run.end <= self.evicted_to
    }
}
