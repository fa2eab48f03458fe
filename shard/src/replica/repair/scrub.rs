//! After a start, after a state was received, and after a page was lost, every page is read once, while
//! clients are served.
//!
//! A page that this process did not write may be broken, so what needs pages is looked at before it is
//! proposed, and that costs each write a search. A scrub finds what is broken before anybody needs it; when it
//! has come to its end nothing has to be looked at any more.
//! Invariants: it is over only when every page that is in use was read and is sound; it reads at a rate, so
//! that nobody waits for it.
//! Source: storage.md, "Reading through the map" 1 and 4.

use engine::mvcc::scrub::Scrub;
use engine::page::map::{PageMap, PageNumber};
use serde_json::json;

use super::pages::Need;
use crate::effect::{Effects, LogLevel};
use crate::replica::{Replica, Stage};

/// Pages that are read in one step, and the time for each: 64 MB/s, for all keyspaces together.
const PAGES_PER_STEP: u32 = 16;
const STEP_DISTANCE_US: u64 = 1_000;
/// A scrub that met a broken page goes on after this long, while the page is mended.
const RETRY_US: u64 = 50_000;
/// A page that cannot be repaired is read again this often: the disk may recover, or the page be replaced.
const RECHECK_US: u64 = 1_000_000;
/// Other members are asked for it again this seldom, because no interval ends while they are asked.
const REPAIR_AGAIN_US: u64 = 600_000_000;

/// The scrub of the pages that were there when it began.
#[derive(Debug, Default)]
pub(crate) struct PageScrub {
    run: Scrub,
    next_us: u64,
    /// The page that could not be repaired, and when to ask for it again.
    stuck: Option<(PageNumber, u64)>,
}

impl<M: PageMap> Replica<M> {
    /// Whether a page that somebody needs may turn out to be broken.
    #[inline]
    pub(crate) fn may_have_broken_pages(&self) -> bool {
        self.scrub.is_some()
    }

    /// When more is to be read.
    pub(crate) fn next_scrub_us(&self) -> Option<u64> {
        let is_running = self.stage == Stage::Serving && !self.is_store_away();
        self.scrub.as_ref().filter(|_| is_running).map(|scrub| scrub.next_us)
    }

    /// Reads a few more pages, if some were not read yet.
    pub(crate) fn run_scrub(&mut self, fx: &mut Effects) {
        if self.scrub.is_some() && self.stage == Stage::Serving {
            self.scrub_on(fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn scrub_on(&mut self, fx: &mut Effects) {
        let now_us = self.now_us;
        let scrub = self.scrub.as_mut().expect("the caller looked at it");
        if now_us < scrub.next_us {
            return;
        }
        if self.engine.interval_is_full() {
            // It ends first: a page that is being mended would hold it up.
            scrub.next_us = now_us + STEP_DISTANCE_US;
            return;
        }
        let pages = scrub.run.pages();
        let wait_us = match self.engine.scrub_step(&mut scrub.run, PAGES_PER_STEP) {
            Ok(true) if self.corrupt_pages.on_scrub_done() => {
                **scrub = PageScrub::default();
                STEP_DISTANCE_US
            }
            Ok(true) => {
                self.scrub = None;
                let message = "all pages were read and are sound".to_string();
                return fx.log(LogLevel::Info, message, vec![("pages", json!(pages))]);
            }
            Ok(false) => {
                let pages = (scrub.run.pages() - pages).max(PAGES_PER_STEP.into());
                let keyspaces = self.config.keyspaces.len() as u64;
                keyspaces * pages * STEP_DISTANCE_US / u64::from(PAGES_PER_STEP)
            }
            Err(corruption) => {
                let is_stuck = |(page, until_us)| page == corruption.page && now_us < until_us;
                if scrub.stuck.is_some_and(is_stuck) {
                    RECHECK_US
                } else if self.on_broken_page(&corruption, Need::Read) {
                    RETRY_US
                } else {
                    let stuck = (corruption.page, now_us + REPAIR_AGAIN_US);
                    self.scrub.as_mut().expect("it goes on").stuck = Some(stuck);
                    RECHECK_US
                }
            }
        };
        self.scrub.as_mut().expect("it goes on").next_us = now_us + wait_us;
    }
}
