//! The scrub: a background pass that verifies the checksum of every page of the store, to find
//! corrupt pages before a client needs them. It runs at startup, after a snapshot is installed, and
//! after a page could not be repaired.
//!
//! Until the scrub ends, the store is not known to be intact. A separate check
//! (`write/preflight.rs`) protects writes in the meantime: it verifies the pages that a write needs
//! before the write is proposed. That check costs one extra tree search per write.
//!
//! Invariants:
//! - A scrub ends only when every page in use has been verified.
//! - A scrub reads at a bounded rate, so that it does not hold up client requests.

use engine::mvcc::scrub::Scrub;
use engine::page::map::{PageMap, PageNumber};
use serde_json::json;

use super::pages::Need;
use crate::effect::Effects;
use crate::replica::context::{Context, Stage};

/// The pages per step, and the time for each step: 64 MB/s, for all keyspaces together.
const PAGES_PER_STEP: u32 = 16;
const STEP_INTERVAL_US: u64 = 1_000;
/// The delay after a corrupt page, while it is being repaired.
const RETRY_US: u64 = 50_000;
/// A page that cannot be repaired is read again this often, since it may recover or be replaced.
const RECHECK_US: u64 = 1_000_000;
/// Its repair is retried only this often, because no interval ends during a repair.
const REPAIR_AGAIN_US: u64 = 600_000_000;

#[derive(Debug, Default)]
pub(crate) struct PageScrub {
    progress: Scrub,
    next_us: u64,
    /// The page that could not be repaired, and when to try again.
    stuck: Option<(PageNumber, u64)>,
}

#[inline]
pub(crate) fn next_wake_us<M>(cx: &Context<M>) -> Option<u64> {
    let scrub = cx.scrub.as_ref()?;
    (cx.stage == Stage::Serving && cx.store.is_open()).then_some(scrub.next_us)
}

/// Verifies a few more pages, if that is due.
#[inline]
pub(crate) fn run<M: PageMap>(cx: &mut Context<M>, fx: &mut Effects) {
    if cx.stage == Stage::Serving
        && cx.scrub.as_ref().is_some_and(|scrub| scrub.next_us <= cx.now_us)
    {
        advance(cx, fx);
    }
}

#[cold]
#[inline(never)]
fn advance<M: PageMap>(cx: &mut Context<M>, fx: &mut Effects) {
    let now_us = cx.now_us;
    let scrub = cx.scrub.as_mut().expect("the caller checked");
    if cx.engine.interval_is_full() {
        // The interval ends first, because a repair would hold it up.
        scrub.next_us = now_us + STEP_INTERVAL_US;
        return;
    }
    let pages = scrub.progress.pages();
    let wait_us = match cx.engine.scrub_step(&mut scrub.progress, PAGES_PER_STEP) {
        Ok(true) if cx.corrupt_pages.on_scrub_done() => {
            **scrub = PageScrub::default();
            STEP_INTERVAL_US
        }
        Ok(true) => {
            cx.scrub = None;
            return fx.info("the scrub verified all pages", vec![("pages", json!(pages))]);
        }
        Ok(false) => {
            let pages = (scrub.progress.pages() - pages).max(PAGES_PER_STEP.into());
            let keyspaces = cx.config.keyspaces.len() as u64;
            keyspaces * pages * STEP_INTERVAL_US / u64::from(PAGES_PER_STEP)
        }
        Err(corruption) => {
            let is_stuck = |(page, until_us)| page == corruption.page && now_us < until_us;
            if scrub.stuck.is_some_and(is_stuck) {
                RECHECK_US
            } else if cx.await_page(&corruption, Need::Read) {
                RETRY_US
            } else {
                let stuck = (corruption.page, now_us + REPAIR_AGAIN_US);
                cx.scrub.as_mut().expect("the scrub continues").stuck = Some(stuck);
                RECHECK_US
            }
        }
    };
    cx.scrub.as_mut().expect("the scrub continues").next_us = now_us + wait_us;
}
