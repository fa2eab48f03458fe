//! Compacts the oldest history before its retention has passed, when the store has little space left.
//!
//! Invariants:
//! - It acts only where automatic compaction is on, and only if dropping history frees notable space.
//! - Every member estimates the space that the history takes, to learn whether its writes should wait. Only
//!   the leader proposes the compaction.
//! - A round drops the older half of the revisions at most.
//! - A round stops at the oldest revision that a pin or a watch needs, unless the history before that
//!   revision is too small to be worth dropping.
//!
//! Source: docs/design/storage.md.

use engine::engine::HistoryWeight;
use engine::mvcc::budget::WorkBudget;
use serde_json::json;

use super::PAUSED;
use super::planner::Planner;
use crate::config::AutoCompaction;
use crate::effect::Effects;
use crate::log_limiter::LogLimiter;
use crate::metrics::Scalar;
use crate::replica::state::context::Context;
use crate::replica::state::jobs::Job;
use crate::replica::write::propose::Proposals;

/// The delay before the next attempt, if a proposal has had no effect.
const REPEAT_US: u64 = 250_000;

#[derive(Debug, Default)]
pub(super) struct EarlyCompaction {
    weight: HistoryWeight,
    /// The first revision up to which the history takes enough space to be worth dropping, once it is found.
    notable_revision: Option<i64>,
    /// The revision of the last proposal.
    proposed: i64,
    planner: Planner,
    log_limiter: LogLimiter,
}

/// Whether history may be compacted before its retention has passed, to make space for writes.
pub(in crate::replica) fn is_enabled(cx: &Context) -> bool {
    cx.config.storage.auto_compaction != AutoCompaction::Off && !cx.engine.is_standby()
}

impl EarlyCompaction {
    /// Returns whether history is being dropped, or may be. `needed` is the oldest revision that a pin or a watch
    /// needs. No compaction may be in progress.
    pub fn run(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        needed: Option<i64>,
        fx: &mut Effects,
    ) -> bool {
        let engine = &cx.engine;
        let sizes = cx.capacity.history_to_drop(engine).filter(|_| is_enabled(cx));
        let Some((least_bytes, wanted_bytes)) = sizes else { return false };
        if !self.weight.begins_at(engine.compact_revision()) {
            (self.weight, self.notable_revision) = (engine.empty_history_weight(), None);
            // The compact revision has changed, so end the pause that followed the last proposal.
            self.planner = Planner::default();
        }
        self.notable_revision.take_if(|_| self.weight.size_bytes() < least_bytes);
        let may_propose = cx.is_settled_leader() && !proposals.throttle.holds_jobs();
        if self.notable_revision.is_some() && !may_propose || !self.planner.is_due(cx, fx) {
            return true;
        }
        // A round compacts up to `half` at most: from compact revision 100 at revision 1,100, that is 600.
        // The weighing goes further, because the space may all be in the newer half, which later rounds then
        // reach. It leaves out the newest revision, which no round compacts.
        let half = engine.compact_revision().max(0).midpoint(engine.revision());
        let last = engine.revision() - 1;
        let size_bytes = if self.notable_revision.is_some() { wanted_bytes } else { least_bytes };
        let units = Job::Planning.slice(&cx.step);
        let mut budget = WorkBudget::new(units);
        let weigh = || engine.weigh_history(&mut self.weight, (last, size_bytes), &mut budget);
        let weighed = engine.store().pager().without_blocking(weigh);
        cx.step.on_job(Job::Planning, units - budget.units_left());
        match (weighed, self.notable_revision) {
            (Err(error), _) => self.planner.wait_for(cx, &error, PAUSED, fx),
            (Ok(false), _) => cx.step.run_again(),
            (Ok(true), None) if least_bytes <= self.weight.size_bytes() => {
                self.notable_revision = Some(self.weight.revision());
                cx.step.run_again();
            }
            (Ok(true), None) => return false,
            (Ok(true), Some(notable)) => {
                let spared = needed.filter(|needed| notable <= *needed).unwrap_or(i64::MAX);
                self.propose(cx, proposals, self.weight.revision().min(spared).min(half), fx);
                self.planner.pause(cx, REPEAT_US, fx);
            }
        }
        true
    }

    fn propose(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        revision: i64,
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
            ("quota-size-bytes", json!(cx.config.storage.quota_bytes())),
        ];
        if self.log_limiter.admit(cx.step.now_us(), &mut fields) {
            let message = "the store is near its quota or a member's disk is nearly full, so the oldest \
                           history is compacted before its retention has passed; add space, or shorten \
                           the retention";
            fx.warn(message, fields);
        }
    }
}
