//! Determines a replica's state, and reports each change of it to the member's summary.
//!
//! Invariant: a state reaches the summary before the responses of the same step. The result of a health
//! check therefore never overtakes the state that it saw.

use api::AlarmType;
use api::wire::Condition;
use net::etcd::proto::corestonepb::group_summary::{Protection, State};
use net::etcd::proto::corestonepb::{GroupAlarm, GroupSummary};

use crate::call::Message;
use crate::config::DEFAULT_OWNER;
use crate::effect::{Effect, Effects};
use crate::replica::Replica;
use crate::replica::auth::isolation::inherits_root;
use crate::replica::state::context::Stage;
use crate::start_wait::StartWait;
use crate::summary::ALARMS_MAX;

impl Replica {
    #[inline(never)]
    pub(in crate::replica) fn report_state(&mut self) {
        let state = self.describe();
        self.cx.memory.flags().set_epoch(self.cx.engine.writers_epoch());
        self.cx.memory.flags().set_condition(self.condition(&state));
        if state == self.oversight.reported {
            return;
        }
        self.oversight.reported = state.clone();
        let cx = &mut self.cx;
        if !cx.config.follows_default() {
            cx.summary.on_state(state, cx.step.now_us());
            self.oversight.next_us = 0;
        } else if cx.stage() != Stage::Stopping {
            cx.step.send_first(DEFAULT_OWNER, Message::GroupState(Box::new(state)));
        }
    }

    /// Reports what the start waits for, if that has changed.
    #[cold]
    pub(in crate::replica) fn report_start_wait(&mut self, fx: &mut Effects) {
        let cx = &self.cx;
        let wait = if cx.disk.stall().is_some() {
            StartWait::Disk
        } else if cx.is_out_of_raft() {
            StartWait::Repair
        } else if self.consensus.rollback.is_recovering() && !cx.raft.missing_reports().is_empty() {
            StartWait::Voters
        } else if cx.leader().is_none() || self.membership.versions.lacks_majority(cx) {
            StartWait::Quorum
        } else {
            StartWait::CatchUp
        };
        if self.oversight.start_wait.replace(wait) != Some(wait) {
            fx.push(Effect::Starting(wait));
        }
    }

    /// What a client needs to know of `summary` in order to choose a member. NOSPACE holds on all members alike.
    fn condition(&self, summary: &GroupSummary) -> Condition {
        // An alarm without a member is the fence of a cut-over.
        let is_own = |alarm: &GroupAlarm| [0, self.cx.config.member_id].contains(&alarm.member_id);
        let is_impaired = self.cx.disk.stall().is_some()
            || self.cx.unfitness().is_some()
            || self.membership.removal.is_removed()
            || summary.alarms.iter().any(|alarm| alarm.is_corrupt && is_own(alarm));
        match summary.state() {
            State::NoQuorum => Condition::NoLeader,
            State::Running | State::Alarmed if !is_impaired => Condition::Serving,
            _ => Condition::Impaired,
        }
    }

    fn describe(&self) -> GroupSummary {
        let (cx, alarms) = (&self.cx, self.cx.alarms());
        let is_repairing = cx.is_out_of_raft() && cx.members.connected().next().is_some();
        let state = if cx.store.outage().is_some() {
            State::Failed
        } else if cx.leader().is_none() && !is_repairing {
            State::NoQuorum
        } else if cx.stage() != Stage::Serving
            || !cx.store.is_open()
            || cx.is_out_of_raft()
            || cx.lag.is_lagging()
            || self.receiver.holds_pages()
            || self.consensus.rollback.is_recovering()
        {
            State::CatchingUp
        } else if !alarms.is_empty() || cx.capacity.is_full(&cx.engine) {
            State::Alarmed
        } else {
            State::Running
        };
        let alarms = alarms.into_iter().rev().take(ALARMS_MAX).rev();
        let alarm =
            |(member_id, alarm)| GroupAlarm { member_id, is_corrupt: alarm == AlarmType::Corrupt };
        let protection = match cx.rules().is_enabled() {
            _ if cx.stage() == Stage::Starting || !cx.store.is_open() => Protection::Unknown,
            false => Protection::Off,
            true if inherits_root(cx) => Protection::InheritedRoot,
            true => Protection::OwnRoot,
        };
        let configuration = cx.raft.configuration();
        GroupSummary {
            id: cx.config.group,
            state: state.into(),
            leader: cx.leader().unwrap_or(0),
            voters: configuration.voters.iter().map(|id| id.0).collect(),
            learners: configuration.learners.iter().map(|id| id.0).collect(),
            alarms: alarms.map(alarm).collect(),
            is_restoring: cx.engine.is_importing(),
            protection: protection.into(),
            rule: cx.engine.inheritance().rule as i32,
            root_revision: cx.engine.inheritance().root_revision,
            ..GroupSummary::default()
        }
    }
}
