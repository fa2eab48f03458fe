//! Helps a background job, such as compaction, to prepare its next log entry. The job reads pages without
//! blocking, waits here for a missing one, and has the entry's pages checked before it proposes the entry.
//!
//! Invariant: a job that waits for a page is tried again when the page arrives, or else after a delay.

use api::Command;
use engine::mvcc::budget::WorkBudget;
use engine::page::map::PageError;
use serde_json::json;

use crate::effect::Effects;
use crate::replica::state::context::Context;
use crate::replica::state::jobs::Job;
use crate::replica::state::page_waits::Need;
use crate::replica::write::preflight;
use crate::replica::write::preflight::PageCheck;
use crate::replica::write::propose::encoded;

/// How long a job pauses after it has met a corrupt page that cannot be repaired.
const CORRUPT_US: u64 = 10_000_000;

#[derive(Debug, Default)]
pub(crate) struct Planner {
    /// The job does nothing before this time.
    next_us: u64,
    missing_page: Option<u64>,
    check: PageCheck,
}

impl Planner {
    /// Whether the job may continue. If not, a step follows when it may.
    pub fn is_due(&mut self, cx: &Context, fx: &mut Effects) -> bool {
        let now_us = cx.step.now_us();
        let page_end_us = self.missing_page.and_then(|page| cx.page_waits.end_us(page, now_us));
        let next_us = page_end_us.unwrap_or(0).max(self.next_us);
        if now_us < next_us {
            fx.wake_at(next_us);
            return false;
        }
        self.missing_page = None;
        true
    }

    pub fn pause(&mut self, cx: &Context, us: u64, fx: &mut Effects) {
        self.next_us = cx.step.now_us() + us;
        fx.wake_at(self.next_us);
    }

    /// Waits for the page of `error`. If that cannot be repaired, logs `warning` and pauses.
    pub fn wait_for(
        &mut self,
        cx: &mut Context,
        error: &PageError,
        warning: &str,
        fx: &mut Effects,
    ) {
        if cx.await_page(error, Need::Read) {
            self.missing_page = Some(error.page.0);
            return fx.wake_at(cx.page_waits.begin(error.page.0, cx.step.now_us()));
        }
        fx.warn(warning, vec![("error", json!(error.to_string()))]);
        self.pause(cx, CORRUPT_US, fx);
    }

    /// Reads the pages that the job's next entry will need, before it is proposed. An entry that waits for
    /// a page while it is applied holds up all writes behind it. The check needs no slices, because such
    /// an entry does a bounded amount of work.
    pub fn check(&mut self, cx: &mut Context, command: &Command<'_>) -> Result<(), PageError> {
        if !preflight::is_needed(cx) {
            return Ok(());
        }
        const AMPLE_UNITS: u32 = u32::MAX / 2;
        let mut budget = WorkBudget::new(AMPLE_UNITS);
        let checked = self.check.step(cx, &encoded(command), &mut budget);
        cx.step.on_job(Job::Planning, AMPLE_UNITS - budget.units_left());
        checked.map(drop)
    }

    /// The checked entry was proposed, so the next check begins from the start.
    pub fn on_proposed(&mut self) {
        self.check = PageCheck::default();
    }
}
