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
use crate::config::AutoCompaction;
use crate::effect::Effects;
use crate::log_limiter::LogLimiter;
use crate::metrics::Scalar;
use crate::replica::state::context::Context;
use crate::replica::state::jobs::Job;
use crate::replica::write::propose::Proposals;
use crate::replica::write::quota::reaches_headroom;

/// A round aims to free the first part of the quota, and is not worth less than the second.
const WANTED_SHARE: u64 = 16;
const NOTABLE_SHARE: u64 = 64;
/// The delay after a round that found too little, or whose proposal had no effect.
const REPEAT_US: u64 = 250_000;

#[derive(Debug, Default)]
pub(super) struct EarlyCompaction {
    weight: HistoryWeight,
    /// The first revision up to which that weight is notable.
    notable_revision: Option<i64>,
    /// The revision of the last proposal.
    proposed: i64,
    pub planner: Planner,
    log_limiter: LogLimiter,
}

/// Whether history is to give way, once the store has grown by `notable_parts` times the notable space.
/// That is before members suspend their pins, so the leader still knows them.
#[inline]
fn is_short_after(cx: &Context, notable_parts: u64) -> bool {
    let is_short = |quota| {
        reaches_headroom(&cx.config, &cx.engine, (1 + notable_parts) * (quota / NOTABLE_SHARE))
    };
    cx.config.storage.auto_compaction != AutoCompaction::Off
        && cx.config.storage.quota_bytes().is_some_and(is_short)
}

/// Whether a round may begin soon, so that the leader should learn what this member's watches need.
pub(in crate::replica) fn is_near(cx: &Context) -> bool {
    is_short_after(cx, NOTABLE_SHARE / WANTED_SHARE)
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
        if is_short_after(cx, 0) && unfinished(&cx.engine).is_none() && !cx.engine.is_standby() {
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
        let share = if self.notable_revision.is_some() { WANTED_SHARE } else { NOTABLE_SHARE };
        let units = Job::Planning.slice(&cx.step);
        let mut budget = WorkBudget::new(units);
        let weigh = || engine.weigh_history(&mut self.weight, (last, quota / share), &mut budget);
        let weighed = engine.store().pager().without_blocking(weigh);
        cx.step.on_job(Job::Planning, units - budget.units_left());
        match (weighed, self.notable_revision) {
            (Err(error), _) => self.planner.wait_for(cx, &error, PAUSED, fx),
            (Ok(false), _) => cx.step.run_again(),
            (Ok(true), None) if quota / NOTABLE_SHARE <= self.weight.size_bytes() => {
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
