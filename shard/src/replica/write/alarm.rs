//! Ends the NOSPACE alarms that members have raised. Each member ends its own, because quotas and disks differ.
//! The leader ends those of removed members.
//!
//! An alarm does not flap. It is raised when no space is left, and ends only when the whole headroom has been free for
//! a delay. That delay doubles each time the alarm returns soon, as when another program keeps filling the disk. An alarm
//! that is raised while the headroom is free gets the longest delay: a very large write caused it, and may be repeated.
//!
//! Invariant: an alarm that a client has raised lasts until it is disarmed. The store ensures that.
//!
//! Source: docs/design/storage.md.

use api::{AlarmAction, AlarmType, Command};

use super::pending::Waiter;
use super::propose::Proposals;
use crate::metrics::Scalar;
use crate::replica::state::context::Context;

/// How long the headroom must stay free: 1 s at first, and at most 64 s.
const STEADY_US_MIN: u64 = 1_000_000;
const DOUBLINGS_MAX: u32 = 6;
/// An alarm has returned soon if it is raised within this time of its end.
const SOON_US: u64 = 60_000_000;

#[derive(Debug, Default)]
pub(crate) struct AlarmEnd {
    /// When this member may end its alarm, if the headroom stays free.
    due_us: Option<u64>,
    doublings: u32,
    /// When this member's last alarm ended by itself.
    ended_us: Option<u64>,
    /// `None` before the first review.
    was_raised: Option<bool>,
    /// The member whose alarm this one has last proposed to end, until that alarm is gone.
    proposed: Option<u64>,
    /// A proposal may be lost, so it is repeated from this time on.
    next_proposal_us: u64,
}

impl AlarmEnd {
    /// Call this several times per second.
    pub fn review(&mut self, cx: &mut Context, proposals: &mut Proposals) {
        let has_headroom = cx.capacity.is_headroom_free(&cx.engine);
        let (own, now_us) = (cx.config.member_id, cx.step.now_us());
        if let Some(member) = self.proposed.take_if(|it| !cx.engine.transient_alarms().contains(it))
            && !cx.engine.alarms().contains(&(member, AlarmType::NoSpace))
        {
            cx.counters.count(Scalar::AlarmsEnded);
            self.ended_us = (member == own).then_some(now_us).or(self.ended_us);
        }
        let is_raised = cx.engine.transient_alarms().contains(&own);
        if self.was_raised.replace(is_raised) == Some(false) && is_raised {
            let is_back = self.ended_us.take().is_some_and(|it| now_us < it + SOON_US);
            self.doublings = match (has_headroom, is_back) {
                (true, _) => DOUBLINGS_MAX,
                (false, true) => DOUBLINGS_MAX.min(self.doublings + 1),
                (false, false) => 0,
            };
        }
        let due_us = self.due_us.unwrap_or(now_us + (STEADY_US_MIN << self.doublings));
        self.due_us = (is_raised && has_headroom).then_some(due_us);
        if now_us < self.next_proposal_us || cx.leader().is_none() || !cx.store.is_open() {
            return;
        }
        let may_end = |member: &u64| match *member == own {
            true => has_headroom && due_us <= now_us,
            false => cx.is_leader() && !cx.members.contains(*member),
        };
        if let Some(member_id) = cx.engine.transient_alarms().iter().copied().find(may_end) {
            let end = Command::SpaceAlarm { action: AlarmAction::Deactivate, member_id };
            proposals.propose_own(cx, &end, Waiter::Background);
            (self.proposed, self.next_proposal_us) = (Some(member_id), now_us + STEADY_US_MIN);
            cx.step.run_again();
        }
    }
}
