//! Spreads the leaders of hosted groups over the members. Each group prefers one of its voters of the
//! highest priority, which campaigns first when the group starts, and is handed the leadership some time
//! after it has come back or become a voter. A leader of lower priority follows `priority.rs` instead.
//!
//! Invariant: leadership is handed over once per such occasion, so a transfer that an operator or a
//! slow disk has caused is not undone.
//!
//! Source: docs/design/keyspaces.md.

use raft::ReplicaId;

use crate::config::Config;
use crate::replica::priority::{SETTLING_TIMEOUTS, outranks};
use crate::replica::state::context::{Context, Stage};

#[derive(Debug, Default)]
pub(super) struct Balance {
    /// The preferred member when it was last determined.
    preferred: Option<u64>,
    /// When the leader next tries to hand over.
    due_us: Option<u64>,
}

impl Balance {
    /// The replica on `member` can be reached.
    #[cold]
    pub fn on_attached(&mut self, cx: &mut Context, member: u64) {
        let preferred = preferred_leader(cx);
        // Without a pre-vote, a campaign would depose a leader that has not reached this member yet.
        let is_harmless = cx.config.raft.is_pre_vote || cx.term() == 0;
        let is_waiting = cx.stage() == Stage::Starting && cx.leader().is_none();
        let is_follower = cx.raft.soft_state().role != raft::Role::Candidate;
        if preferred == Some(member) {
            self.postpone(&cx.config, cx.step.now_us());
        } else if preferred == Some(cx.config.member_id)
            && is_waiting
            && is_follower
            && is_harmless
            && !cx.is_out_of_raft()
        {
            // If it may not campaign now, the election timeout decides.
            let _ = cx.raft.campaign();
        }
    }

    fn postpone(&mut self, config: &Config, now_us: u64) {
        self.due_us = Some(now_us + SETTLING_TIMEOUTS * config.raft.election_timeout_us);
    }

    /// Begins a transfer if one is due, and returns whether it has.
    pub fn run(&mut self, cx: &mut Context) -> bool {
        let preferred = preferred_leader(cx);
        if std::mem::replace(&mut self.preferred, preferred) != preferred {
            self.postpone(&cx.config, cx.step.now_us());
        }
        let (Some(preferred), Some(due_us)) = (preferred, self.due_us) else { return false };
        if cx.step.now_us() < due_us || cx.leader().is_none() {
            return false;
        }
        self.due_us = None;
        if !cx.is_settled_leader() || !cx.members.is_connected(preferred) || outranks(cx, preferred)
        {
            return false;
        }
        // A transfer refuses writes until its target has the whole log.
        let status = cx.raft.status();
        let target = status.peers.iter().find(|peer| peer.id.0 == preferred);
        let is_close = target.is_some_and(|it| it.state == raft::ProgressState::Replicate);
        let has_begun = is_close && cx.raft.transfer_leader(ReplicaId(preferred)).is_ok();
        if !has_begun {
            self.postpone(&cx.config, cx.step.now_us());
        }
        has_begun
    }
}

/// The member that should lead this group, if it is a hosted one.
pub(in crate::replica) fn preferred_leader(cx: &Context) -> Option<u64> {
    let hosted = cx.config.hosted.as_ref()?;
    let voters = cx.raft.configuration().voters.iter().map(|id| id.0);
    let is_up = |id: &u64| cx.members.reach.works(*id);
    let highest = voters.clone().filter(is_up).map(|id| cx.priority_of(id)).max()?;
    let mut candidates = voters.filter(|id| cx.priority_of(*id) == highest);
    candidates.nth(hosted.keyspace.preferred_leader(hosted.shard, candidates.clone().count()))
}
