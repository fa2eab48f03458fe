//! Drives *repacking* on the leader. After the switch to cluster version 8, it goes through the keys
//! once, and proposes the log entries that pack their older values.
//!
//! Invariants:
//! - The leader passes a key only when its own store shows that the key needs no step. A proposal that
//!   is lost is therefore made again, and a new leader can begin at the first key.
//! - No step is proposed during an alarm, which a full disk raises too. Nor is one whose growth would
//!   reach the part of the quota that is left to clients.
//!
//! Source: `docs/design/storage.md`.

use api::Command;
use engine::page::map::PageError;
use serde_json::json;

use crate::effect::Effects;
use crate::replica::compaction::planner::Planner;
use crate::replica::disk::ladder;
use crate::replica::state::context::Context;
use crate::replica::state::jobs::Job;
use crate::replica::write::propose::Proposals;

/// The interval between steps, which leaves most of the core and the disk to clients.
const STEP_INTERVAL_US: u64 = 10_000;
/// The delay after keys that need no step.
const SCAN_INTERVAL_US: u64 = 1_000;
/// The delay while space is short.
const PAUSE_US: u64 = 10_000_000;
/// The work of examining the keys of one step.
const PLAN_UNITS: u32 = 32;

#[derive(Debug, Default)]
pub(crate) struct Repacking {
    /// No key before this one needs a step.
    from: Vec<u8>,
    planner: Planner,
    /// The last message that was logged.
    logged: Option<&'static str>,
}

impl Repacking {
    /// Proposes a step if one is due. Only the settled leader calls this.
    #[inline]
    pub fn run(&mut self, cx: &mut Context, proposals: &mut Proposals, fx: &mut Effects) {
        if cx.engine.needs_repack() || self.logged.is_some() {
            self.advance(cx, proposals, fx);
        }
    }

    #[cold]
    #[inline(never)]
    fn advance(&mut self, cx: &mut Context, proposals: &mut Proposals, fx: &mut Effects) {
        if proposals.is_task_pending() {
            return;
        }
        if !cx.engine.needs_repack() {
            self.log(cx, "finished repacking values", fx);
            *self = Repacking::default();
            return;
        }
        if !self.planner.is_due(cx, fx) {
            return;
        }
        let warning = "repacking is paused by a corrupt page; see docs/corruption.md";
        match self.try_step(cx, proposals, fx) {
            Ok(delay_us) => self.planner.pause(cx, delay_us, fx),
            Err(error) => self.planner.wait_for(cx, &error, warning, fx),
        }
    }

    /// Examines the next keys, and proposes their step if they need one. Returns the time to wait.
    fn try_step(
        &mut self,
        cx: &mut Context,
        proposals: &mut Proposals,
        fx: &mut Effects,
    ) -> Result<u64, PageError> {
        cx.step.on_job(Job::Planning, PLAN_UNITS);
        let engine = &cx.engine;
        let plan = engine.store().pager().without_blocking(|| engine.plan_repack(&self.from))?;
        if let Some(next_key) = plan.skip_to() {
            next_key.clone_into(&mut self.from);
            return Ok(SCAN_INTERVAL_US);
        }
        if !engine.alarms().is_empty()
            || proposals.is_alarm_pending()
            || plan
                .growth_bytes()
                .is_some_and(|bytes| ladder::reaches_headroom(&cx.config, engine, bytes))
        {
            self.log(
                cx,
                "repacking waits until no alarm is raised and more of the quota is free",
                fx,
            );
            return Ok(PAUSE_US);
        }
        self.log(cx, "repacking values in the background", fx);
        let step = Command::RepackStep { from: &self.from };
        self.planner.check(cx, &step)?;
        self.planner.on_proposed();
        proposals.propose_task(cx, &step);
        Ok(STEP_INTERVAL_US)
    }

    fn log(&mut self, cx: &Context, message: &'static str, fx: &mut Effects) {
        if self.logged.replace(message) != Some(message) {
            let in_use = json!(cx.engine.in_use_size_bytes());
            fx.info(message, vec![("current-db-size-in-use-bytes", in_use)]);
        }
    }
}
