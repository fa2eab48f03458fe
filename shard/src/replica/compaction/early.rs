//! Compacts the oldest history before its retention has passed, when the store is just short of its quota.
//!
//! Invariants:
//! - It acts only where automatic compaction is on, and only if dropping history frees notable space.
//! - A round drops the older half of the revisions at most.
//! - It spares what pins and watches need, if the history before that frees notable space.
//!
//! Source: docs/design/storage.md.

use engine::engine::HistoryWeight;
use engine::mvcc::budget::WorkBudget;
use serde_json::json;

use super::planner::Planner;
use super::{PAUSED, unfinished};
use crate::effect::Effects;
use crate::log_limiter::LogLimiter;
use crate::metrics::Scalar;
use crate::replica::disk::ladder::{
    EARLY_NOTABLE_SHARE, EARLY_WANTED_SHARE, needs_early_compaction,
};
use crate::replica::state::context::Context;
use crate::replica::state::jobs::Job;
use crate::replica::write::propose::Proposals;

/// The delay before the next attempt, if one has found too little history or its proposal had no effect.
const REPEAT_US: u64 = 250_000;

#[derive(Debug, Default)]
pub(super) struct EarlyCompaction {
    weight: HistoryWeight,
    /// The first revision up to which that weight is notable.
    notable_revision: Option<i64>,
    /// The revision of the last proposal.
    proposed: i64,
    planner: Planner,
    log_limiter: LogLimiter,
}

impl EarlyCompaction {
    /// `needed` is the oldest revision that a pin or a watch needs.
    #[inline]
    pub fn run(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        needed: Option<i64>,
        fx: &mut Effects,
    ) {
        if needs_early_compaction(&cx.config, &cx.engine)
            && unfinished(&cx.engine).is_none()
            && !cx.engine.is_standby()
        {
            self.advance(cx, proposals, needed, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn advance(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        needed: Option<i64>,
        fx: &mut Effects,
    ) {
        let (engine, quota) =
            (&cx.engine, cx.config.storage.quota_bytes().expect("it is nearly reached"));
        if !self.weight.begins_at(engine.compact_revision()) {
            (self.weight, self.notable_revision) = (engine.empty_history_weight(), None);
            // The last proposal has had its effect.
            self.planner = Planner::default();
        }
        if !self.planner.is_due(cx, fx) {
            return;
        }
        // The space may all be in the newer half, which several rounds then reach. None reaches the last revision.
        let half = engine.compact_revision().max(0).midpoint(engine.revision());
        let last = engine.revision() - 1;
        let share =
            if self.notable_revision.is_some() { EARLY_WANTED_SHARE } else { EARLY_NOTABLE_SHARE };
        let units = Job::Planning.slice(&cx.step);
        let mut budget = WorkBudget::new(units);
        let weigh = || engine.weigh_history(&mut self.weight, (last, quota / share), &mut budget);
        let weighed = engine.store().pager().without_blocking(weigh);
        cx.step.on_job(Job::Planning, units - budget.units_left());
        match (weighed, self.notable_revision) {
            (Err(error), _) => self.planner.wait_for(cx, &error, PAUSED, fx),
            (Ok(false), _) => cx.step.run_again(),
            (Ok(true), None) if quota / EARLY_NOTABLE_SHARE <= self.weight.size_bytes() => {
                self.notable_revision = Some(self.weight.revision());
                cx.step.run_again();
            }
            (Ok(true), None) => self.planner.pause(cx, REPEAT_US, fx),
            (Ok(true), Some(notable)) => {
                let spared = needed.filter(|needed| notable <= *needed).unwrap_or(i64::MAX);
                self.propose(
                    cx,
                    proposals,
                    self.weight.revision().min(spared).min(half),
                    quota,
                    fx,
                );
                self.planner.pause(cx, REPEAT_US, fx);
            }
        }
    }

    fn propose(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        revision: i64,
        quota: u64,
        fx: &mut Effects,
    ) {
        proposals.propose_compaction(cx, revision);
        if std::mem::replace(&mut self.proposed, revision) == revision {
            return;
        }
        cx.counters.count(Scalar::EarlyCompactions);
        let mut fields = vec![
            ("revision", json!(revision)),
            ("current-revision", json!(cx.engine.revision())),
            ("quota-size-bytes", json!(quota)),
        ];
        if self.log_limiter.admit(cx.step.now_us(), &mut fields) {
            let message = "the store is near its quota, so the oldest history is compacted before its \
                           retention has passed; raise the quota, or shorten the retention";
            fx.warn(message, fields);
        }
    }
}
