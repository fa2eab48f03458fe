//! Promotes a *joining* member, which is a learner that `corestone ctl member add` has added.
//!
//! The default keyspace's leader surveys the cluster while such a member is connected. The mark is in the
//! member's record, so a new leader continues. The other keyspaces follow, as after any promotion.
//!
//! Invariants:
//! - The promotion passes the checks of `member promote`, and the learner has proved that it is current.
//! - The learner reaches every member that responds. Otherwise it would raise the quorum without being able
//!   to help form it.
//! - A member that never starts causes no survey and no log entry.
//!
//! Source: docs/design/keyspaces.md.

use api::Command;
use net::etcd::proto::corestonepb::MemberSummary;
use net::etcd::proto::corestonepb::member_summary::Presence;

use super::changes::waits_for;
use super::survey::Requester;
use crate::call::MemberChange;
use crate::replica::Replica;
use crate::replica::state::context::Context;
use crate::replica::write::member_change;
use crate::replica::write::pending::Waiter;
use crate::summary::verdict::judge;

/// The pause after a survey doubles between these bounds, because each survey wakes every idle group.
const PAUSE_US_MIN: u64 = 200_000;
const PAUSE_US_MAX: u64 = 3_200_000;

#[derive(Debug, Default)]
pub(super) struct Joining {
    is_surveying: bool,
    next_survey_us: u64,
    pause_us: u64,
}

/// The joining members that this leader could promote, as far as it knows without a survey.
fn candidates(cx: &Context) -> impl Iterator<Item = u64> {
    cx.members.joining_ids().iter().copied().filter(|&id| {
        cx.is_settled_leader()
            && cx.members.reach.works(id)
            && member_change::check(cx, &MemberChange::Promote { id }).is_ok()
    })
}

fn is_ready(id: u64, members: &[MemberSummary], is_strict: bool) -> bool {
    let verdicts = judge(members);
    let mut responding = members.iter().filter(|it| it.presence() == Presence::Reported);
    verdicts.first().is_some_and(|default| {
        default.current.contains(&id) && responding.all(|it| default.are_linked(id, it.id))
    }) && !verdicts.iter().any(|group| waits_for(group, id, is_strict))
}

impl Replica {
    /// Begins a survey if one is due. Returns when to call this again.
    pub(super) fn look_for_promotion(&mut self) -> u64 {
        let (cx, joining) = (&mut self.cx, &mut self.oversight.joining);
        if cx.members.joining_ids().is_empty() {
            joining.pause_us = 0;
            return u64::MAX;
        }
        let is_due = !joining.is_surveying && joining.next_survey_us <= cx.step.now_us();
        if is_due && candidates(cx).next().is_some() {
            joining.is_surveying = true;
            self.oversight.surveys.begin(cx, Requester::Promotion);
        }
        cx.step.now_us() + PAUSE_US_MIN
    }

    /// Proposes the promotion that a survey allows. If the entry is lost, the next survey repeats it.
    pub(super) fn on_promotion_surveyed(&mut self, members: &[MemberSummary]) {
        let (cx, joining) = (&mut self.cx, &mut self.oversight.joining);
        joining.is_surveying = false;
        joining.pause_us = (2 * joining.pause_us).clamp(PAUSE_US_MIN, PAUSE_US_MAX);
        joining.next_survey_us = cx.step.now_us() + joining.pause_us;
        let is_strict = cx.config.raft.is_strict_reconfig;
        let ready = candidates(cx).find(|id| is_ready(*id, members, is_strict));
        if let Some(member_id) = ready {
            let promote = Command::MemberPromote { member_id };
            self.writes.proposals.propose_own(cx, &promote, Waiter::Unattended);
        }
    }
}
