//! Raises a CORRUPT alarm for this member alone while it has corrupt pages that cannot be repaired.
//!
//! The alarm is kept only in memory and needs no log entry, so it works even when the log cannot be
//! applied. While it is raised, a write still succeeds if the pages that it needs are intact. A
//! restart loses the alarm until the *scrub*, a background pass that verifies every page, finds the
//! corruption again.
//!
//! Invariant: a running member clears the alarm only after a complete scrub that found no corrupt
//! page.

use std::collections::BTreeSet;

use api::AlarmType;
use engine::page::map::PageError;
use serde_json::json;

use crate::effect::Effects;
use crate::metrics::{Metrics, Scalar};
use crate::replica::state::context::Context;

/// The remedy for corruption on a member without peers.
pub(crate) const SALVAGE_REMEDY: &str = "with the member stopped, run `corestone snapshot \
    salvage DATA_DIR FILE` to save all readable data, then `corestone snapshot restore FILE --data-dir \
    NEW_DIR`";
/// Corrupt pages that are logged and counted while the alarm is up.
const PAGES_MAX: usize = 1_024;
/// At most one page that cannot be repaired now is logged in this time.
const REFUSAL_INTERVAL_US: u64 = 10_000_000;

/// Corrupt pages that cannot be repaired.
#[derive(Debug, Default)]
pub(crate) struct CorruptPages {
    pages: BTreeSet<u64>,
    /// Found by a member without peers, and not logged or counted yet.
    unreported: Vec<PageError>,
    /// Found by the start, which rebuilds it from the older checkpoint; not logged or counted yet.
    rebuilt: Option<PageError>,
    /// Refused to a reader without a repair or an alarm that would name it; not logged yet.
    refused: Option<PageError>,
    next_refusal_us: u64,
    /// The running scrub may have passed one of the pages before it went bad.
    needs_another_scrub: bool,
}

impl CorruptPages {
    /// At a start, with the page that made it fall back to the older checkpoint, if there is one.
    pub fn at_start(rebuilt: Option<PageError>) -> CorruptPages {
        CorruptPages { rebuilt, ..CorruptPages::default() }
    }

    pub fn has_rebuilt(&self) -> bool {
        self.rebuilt.is_some()
    }

    /// Records a page; true if it is new.
    fn add(&mut self, page: u64) -> bool {
        let is_new = self.pages.len() < PAGES_MAX && self.pages.insert(page);
        self.needs_another_scrub |= is_new;
        is_new
    }

    /// Records a corrupt page whose repair cannot start now.
    pub(super) fn on_repair_refused(&mut self, corruption: &PageError, now_us: u64) {
        if self.next_refusal_us <= now_us {
            (self.refused, self.next_refusal_us) =
                (Some(*corruption), now_us + REFUSAL_INTERVAL_US);
        }
    }

    /// Whether the alarm is up.
    pub fn any(&self) -> bool {
        !self.pages.is_empty()
    }

    /// A pass of the scrub reached its end. Returns true if another one has to follow before the
    /// alarm clears.
    pub fn on_scrub_done(&mut self, has_skipped: bool) -> bool {
        let is_repeated = std::mem::take(&mut self.needs_another_scrub) || has_skipped;
        if !is_repeated {
            self.pages.clear();
        }
        is_repeated
    }

    /// Logs and counts the pages that were found in this step.
    #[inline]
    pub fn report(&mut self, metrics: &mut Metrics, fx: &mut Effects) {
        if self.rebuilt.is_some() || self.refused.is_some() || !self.unreported.is_empty() {
            self.report_new(metrics, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn report_new(&mut self, metrics: &mut Metrics, fx: &mut Effects) {
        if let Some(corruption) = self.rebuilt.take() {
            metrics.add(Scalar::PagesCorrupt, 1);
            let message = "the newest checkpoint has a corrupt page: rebuilding it from the WAL; check the disk";
            fx.warn(message, vec![("error", json!(corruption.to_string()))]);
        }
        if let Some(corruption) = self.refused.take() {
            let message = "a corrupt page has to wait for other repairs: requests that need it are \
                           refused meanwhile; check the disk";
            fx.warn(message, vec![("error", json!(corruption.to_string()))]);
        }
        while let Some(corruption) = self.unreported.pop() {
            metrics.add(Scalar::PagesCorrupt, 1);
            let fields =
                vec![("error", json!(corruption.to_string())), ("remedy", json!(SALVAGE_REMEDY))];
            fx.error(
                "a corrupt page could not be repaired: requests that need it are refused",
                fields,
            );
        }
    }
}

impl Context {
    /// A page is corrupt and no other member has it. Returns true the first time.
    pub(super) fn on_page_lost(&mut self, page: u64) -> bool {
        // While the scrub is verifying, commands are preflighted before they enter the log.
        self.repair.scrub.on_page_lost();
        self.step.refresh_gauges();
        self.repair.corrupt_pages.add(page)
    }

    /// A member without peers found a corrupt page.
    pub fn on_page_lost_alone(&mut self, corruption: &PageError) {
        if self.on_page_lost(corruption.page.0) {
            self.repair.corrupt_pages.unreported.push(*corruption);
        }
    }

    /// Whether this member's own CORRUPT alarm is up.
    pub fn is_store_corrupt(&self) -> bool {
        self.repair.corrupt_pages.any() || self.store.outage().is_some()
    }

    /// The replicated alarms, and this member's own CORRUPT alarm.
    pub fn alarms(&self) -> Vec<(u64, AlarmType)> {
        let mut alarms = self.engine.alarms().to_vec();
        let own = (self.config.member_id, AlarmType::Corrupt);
        if self.is_store_corrupt() && !alarms.contains(&own) {
            alarms.push(own);
        }
        alarms
    }
}
