//! Extends etcd's checks of a membership change from the default keyspace to all Raft groups.
//!
//! Invariants:
//! - A learner is promoted only if it is current in every group, and the client gets its response only
//!   when it votes in all of them. The operator may stop another member at that moment.
//! - A member that is not current in a group can be removed, as far as that group is concerned.

use net::etcd::proto::corestonepb::group_summary::State;
use net::etcd::proto::corestonepb::{GroupSummary, MemberSummary};
use serde_json::json;

use super::survey::Requester;
use crate::call::{MemberChange, MemberChangeKind, Origin, Outcome, Unavailable};
use crate::effect::Effects;
use crate::replica::Replica;
use crate::replica::state::identity::Identity;
use crate::replica::write::member_change;
use crate::summary::verdict::{Verdict, judge, name_of};

/// Whether the promotion of `learner` must wait until it has caught up in `group`.
pub(super) fn waits_for(group: &Verdict<'_>, learner: u64, is_strict: bool) -> bool {
    !group.current.contains(&learner) && (is_strict || group.is_available())
}

impl Replica {
    pub(in crate::replica) fn change_members(&mut self, origin: Origin, change: MemberChange) {
        let cx = &mut self.cx;
        cx.summary.add_created(&cx.config, cx.engine.keyspaces());
        let is_strict = cx.config.raft.is_strict_reconfig;
        let concerns_groups = match change {
            MemberChange::Promote { .. } => true,
            MemberChange::Add { is_learner, .. } => is_strict && !is_learner,
            MemberChange::Remove { id } => is_strict && cx.members.reach.works(id),
            MemberChange::Join { .. } | MemberChange::Update { .. } => false,
        };
        if concerns_groups
            && 0 < cx.summary.others_count()
            && member_change::check(cx, &change).is_ok()
        {
            self.oversight.surveys.begin(cx, Requester::Client(origin, Some(change)));
            return self.wake_oversight();
        }
        self.propose_change(origin, &change);
    }

    fn propose_change(&mut self, origin: Origin, change: &MemberChange) {
        let cx = &mut self.cx;
        match member_change::prepare(cx, change, self.membership.draw_member_id()) {
            Ok((command, class)) => {
                self.writes.submit(cx, origin, command, class, &Identity::Member)
            }
            Err(why) => cx.fail(origin, why),
        }
    }

    pub(super) fn on_change_surveyed(
        &mut self,
        origin: Origin,
        change: &MemberChange,
        members: &[MemberSummary],
        fx: &mut Effects,
    ) {
        let is_strict = self.cx.config.raft.is_strict_reconfig;
        // With an outdated member list, this member would take a learner for a stranger.
        let is_informed = matches!(members[0].groups[0].state(), State::Running | State::Alarmed);
        let objects = |group: &&Verdict<'_>| match *change {
            MemberChange::Promote { id } => {
                let is_learner =
                    !is_informed || members.iter().any(|it| it.id == id && it.is_learner);
                is_learner && waits_for(group, id, is_strict)
            }
            MemberChange::Add { .. } => !group.is_available(),
            MemberChange::Remove { id } => {
                group.current.contains(&id) && !group.survives_removal_of(id)
            }
            MemberChange::Join { .. } | MemberChange::Update { .. } => false,
        };
        let verdicts = judge(members);
        let Some(verdict) = verdicts.iter().skip(1).find(objects) else {
            return self.propose_change(origin, change);
        };
        let fields = vec![
            ("keyspace-name", json!(name_of(verdict.group))),
            ("problems", json!(verdict.problems())),
        ];
        let message = "refused a membership change that a keyspace is not ready for; try again when \
                       `corestone ctl cluster check` shows that it is";
        fx.info(message, fields);
        if let MemberChange::Promote { .. } = change {
            self.cx.counters.on_promotion_refused(Unavailable::LearnerNotReady);
            return self.cx.fail(origin, Unavailable::LearnerNotReady);
        }
        self.cx.fail(origin, Unavailable::Unhealthy);
    }

    /// The default keyspace has applied a client's promotion. There is at most one for each learner.
    #[cold]
    pub(in crate::replica) fn on_promoted(&mut self, origin: Origin, id: u64) {
        self.oversight.promotions.insert(id, (origin, self.cx.request_deadline_us()));
        self.oversight.next_us = 0;
        self.release_promotions();
    }

    pub(super) fn release_promotions(&mut self) {
        let cx = &mut self.cx;
        self.oversight.promotions.retain(|&id, &mut (origin, deadline_us)| {
            // This member learns nothing more of a group that has failed here, or that does not exist.
            let is_behind = |group: &GroupSummary| {
                let may_elect = cx.config.raft.is_strict_reconfig && !group.voters.is_empty();
                (may_elect || group.leader != 0)
                    && group.state() != State::Failed
                    && !group.voters.contains(&id)
            };
            if !cx.summary.reported().skip(1).any(is_behind) {
                let (kind, members) =
                    (MemberChangeKind::Promoted { id }, cx.members.list().to_vec());
                cx.respond(origin, Outcome::MembersChanged { kind, members });
            } else if deadline_us <= cx.step.now_us() {
                cx.fail(origin, Unavailable::TimedOut);
            } else {
                return true;
            }
            false
        });
    }
}
