//! Moves a replica's pages between the disk and memory, without blocking the event loop.
//!
//! Work that needs a page which is not in memory, or which is corrupt, calls
//! `Context::await_page` and is *parked* (`parked.rs`). When the fetch or the repair has ended,
//! the replica resumes everything that waits for that page. `budget.rs` decides how many pages may
//! stay in memory.
//!
//! Invariants:
//! - The fetches that a step's work has queued start in that step, as far as their limit allows.
//! - Pages are evicted at the end of a step, so a fetched page is still there for its readers.
//!
//! Source: docs/design/memory.md.

pub(super) mod budget;

use engine::engine::Engine;
use engine::page::cold_start::ColdStart;
use engine::page::fetches::{Fetch, Priority};
use engine::page::survey::Survey;

use super::disk::monitor::DiskMonitor;
use super::state::context::Context;
use super::state::jobs::Job;
use super::state::step::Step;
use super::state::store_state::StoreState;
use crate::effect::{Effect, Effects};
use crate::metrics::{Histogram, Metrics, Scalar};

/// The time between two steps of a survey.
const SURVEY_STEP_US: u64 = 1_000;
/// The work of probing the pages of one step.
const SURVEY_STEP_UNITS: u32 = 64;
/// The pages that a survey fetches per step's time: 128 MB/s.
const SURVEY_PAGES_PER_STEP: u64 = 32;
/// The pause after a survey begins at the first value and doubles up to the second. If the kernel
/// keeps dropping pages, loading them again at once would only add to its shortage.
const SURVEY_PAUSE_US_MIN: u64 = 1_000_000;
const SURVEY_PAUSE_US_MAX: u64 = 600_000_000;
/// After the kernel has dropped a resident page, it will probably drop more. For this long, a page is
/// therefore probed again unless that was done just before. Using a dropped page would stop the core while
/// the kernel reads it and its neighbours: 32 ms for a read-ahead of 4 MB at 125 MB/s.
const WARY_US: u64 = 30_000_000;
/// Meanwhile, a probe's result is trusted for this long. The kernel rarely drops a page so soon after its use.
const RECHECK_US: u64 = 100_000;
/// A page whose fetch failed counts as unreadable for up to this long.
const FAILURE_US: u64 = 1_000_000;

#[derive(Debug)]
pub(super) struct Paging {
    /// Present during a survey, and before the first one of this page file.
    cold_start: Option<ColdStart>,
    survey: Option<Survey>,
    /// When the survey continues, or the next one may begin.
    next_survey_us: u64,
    survey_pause_us: u64,
    forget_failures_us: u64,
    /// When the precaution of [`WARY_US`] ends.
    wary_until_us: u64,
    next_recheck_us: u64,
}

impl Default for Paging {
    fn default() -> Paging {
        let cold_start = Some(ColdStart::after_opening());
        Paging {
            cold_start,
            survey: None,
            next_survey_us: 0,
            survey_pause_us: 0,
            forget_failures_us: 0,
            wary_until_us: 0,
            next_recheck_us: 0,
        }
    }
}

impl Paging {
    /// Records the end of a fetch.
    pub fn on_fetched(
        &mut self,
        engine: &mut Engine,
        disk: &mut DiskMonitor,
        fetch: Fetch,
        is_read: bool,
        now_us: u64,
        metrics: &mut Metrics,
    ) {
        let started_us = engine.store_mut().pager_mut().on_fetched(fetch, is_read);
        if let Some(cold_start) = self.cold_start.as_mut().filter(|_| is_read) {
            cold_start.on_fetched(engine.store_mut(), fetch);
        }
        disk.on_fetch_ended(now_us);
        metrics.add(Scalar::PagesFetched, fetch.count.into());
        metrics.observe(Histogram::PageFetch, now_us - started_us);
    }

    /// The core has had major page faults, so the kernel has dropped pages that count as resident.
    pub fn on_faults(&mut self, engine: &mut Engine, now_us: u64) {
        engine.store_mut().pager_mut().distrust();
        self.wary_until_us = now_us + WARY_US;
    }

    /// A snapshot has replaced the store, so the kernel may hold pages that the pager does not know.
    pub fn on_store_replaced(&mut self) {
        *self = Paging::default();
    }

    /// Starts fetches and evicts pages. Call this after all other work of a step.
    #[inline]
    pub fn run(
        &mut self,
        engine: &mut Engine,
        store: &StoreState,
        step: &mut Step,
        fx: &mut Effects,
    ) {
        if self.next_wake_us().is_some_and(|at_us| at_us <= step.now_us()) {
            self.continue_survey(engine, store, step.now_us(), fx);
            step.on_job(Job::Paging, SURVEY_STEP_UNITS);
        }
        let pager = engine.store_mut().pager_mut();
        if pager.has_queued_fetches() {
            while let Some((Fetch { first, count }, priority)) = pager.start_fetch(step.now_us()) {
                let is_background = priority == Priority::Background;
                fx.push(Effect::PageFetch { first: first.0, count, is_background });
            }
        }
        let evicted = pager.evict(Job::Paging.slice(step));
        if 0 < evicted {
            step.on_job(Job::Paging, evicted);
            step.run_again_if(pager.is_over_capacity());
        }
    }

    #[inline]
    pub fn next_wake_us(&self) -> Option<u64> {
        self.survey.as_ref().map(|_| self.next_survey_us)
    }

    #[cold]
    #[inline(never)]
    fn continue_survey(
        &mut self,
        engine: &mut Engine,
        store: &StoreState,
        now_us: u64,
        fx: &mut Effects,
    ) {
        let Some(mut survey) = self.survey.take().filter(|_| store.is_open()) else { return };
        let spans_gaps = self.cold_start.as_ref().is_some_and(|it| it.reads_long(engine.store()));
        let first = survey.next_page();
        let wait_us = match survey.step(engine.store_mut(), spans_gaps) {
            Some(pages) => {
                // The cached pages among these now count as resident, and no read or write has mapped them.
                if first < survey.next_page() {
                    fx.push(Effect::MapCached { pages: first..survey.next_page() });
                }
                self.survey = Some(survey);
                SURVEY_STEP_US * (1 + pages / SURVEY_PAGES_PER_STEP)
            }
            None => {
                self.cold_start.take().into_iter().for_each(|it| it.end(engine.store_mut()));
                let pause_us = 2 * self.survey_pause_us;
                self.survey_pause_us = pause_us.clamp(SURVEY_PAUSE_US_MIN, SURVEY_PAUSE_US_MAX);
                self.survey_pause_us
            }
        };
        self.next_survey_us = now_us + wait_us;
    }

    /// Begins a survey if one is due, and publishes the metrics.
    #[inline(never)]
    pub fn review(&mut self, cx: &mut Context, metrics: &mut Metrics) {
        let (is_open, now_us, store) =
            (cx.store.is_open(), cx.step.now_us(), cx.engine.store_mut());
        let is_useful = self.cold_start.is_some() || Survey::fits(store);
        let is_due = self.survey.is_none() && self.next_survey_us <= now_us;
        if is_open && is_due && is_useful && !store.pager().is_complete() {
            self.survey = Some(Survey::new(store));
            self.cold_start.get_or_insert_default();
        }
        let pager = store.pager_mut();
        if self.forget_failures_us <= now_us {
            self.forget_failures_us = now_us + FAILURE_US;
            pager.forget_failures();
        }
        let counters = pager.take_counters();
        if 0 < counters.drops {
            self.wary_until_us = now_us + WARY_US;
        }
        if (self.next_recheck_us..self.wary_until_us).contains(&now_us) {
            self.next_recheck_us = now_us + RECHECK_US;
            pager.recheck();
        }
        if let Some(cold_start) = self.cold_start.as_mut().filter(|_| self.survey.is_some()) {
            cold_start.review(store, counters.misses, cx.raft.unapplied_size_bytes() as u64);
        }
        metrics.add(Scalar::PageHits, counters.hits);
        metrics.add(Scalar::PageMisses, counters.misses);
        metrics.add(Scalar::PageStalls, counters.stalls);
        metrics.add(Scalar::PagesEvicted, counters.evictions);
    }
}
