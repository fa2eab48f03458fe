//! Hands the leadership to a member with a higher `--leader-priority`.
//!
//! Invariants:
//! - Only transfers are used, so priorities affect neither safety nor the time of a failover.
//! - The target is a voter that has kept up with the log, and has reached the other voters, for the
//!   whole settling time.
//! - A transfer that an operator or a slow disk has caused is not undone while the same members stay
//!   connected.
//!
//! Source: docs/design/replication.md.

use std::collections::BTreeMap;

use raft::{Index, PeerStatus, ProgressState};

use super::hosting::{Hosting, preferred_leader};
use super::state::context::{Context, Stage};
use crate::effect::Effects;
use crate::log_fields::hex_id;

/// The election timeouts for which a member must have been available before it is made the leader.
pub(super) const SETTLING_TIMEOUTS: u64 = 5;
/// Each handover doubles the settling time of the next, up to this many times.
const DOUBLINGS_MAX: u32 = 6;
/// The settling time is short again after this many election timeouts without a handover.
const CALM_TIMEOUTS: u64 = 900;

#[derive(Debug, Default)]
pub(super) struct Handover {
    /// The last leader that this member knew, and its term.
    leader: (u64, u64),
    /// The member that made this one the leader on purpose, although it has no higher priority.
    appointed_by: Option<u64>,
    /// Since when each voter with a higher priority has kept up.
    ready_since_us: BTreeMap<u64, u64>,
    /// When their progress was last checked, and the end of the log at that time.
    checked: (u64, Index),
    /// The target of the last handover in this term, which has failed if this member still leads.
    tried: Option<u64>,
    /// The number of voters with a higher priority.
    superiors: usize,
    doublings: u32,
    handed_over_us: u64,
}

impl Handover {
    /// A member has connected or disconnected.
    pub fn on_connection(&mut self, cx: &Context, member: u64) {
        self.ready_since_us.remove(&member);
        self.appointed_by.take_if(|by| *by == member || outranks(cx, member));
    }

    /// Begins a transfer if one is due.
    pub fn on_tick(&mut self, cx: &mut Context, hosting: Option<&mut Hosting>, fx: &mut Effects) {
        self.follow_leader(cx);
        let superiors =
            cx.raft.configuration().voters.iter().filter(|id| outranks(cx, id.0)).count();
        if std::mem::replace(&mut self.superiors, superiors) < superiors {
            self.appointed_by = None;
        }
        let is_serving = cx.is_settled_leader() && cx.stage() == Stage::Serving;
        if superiors == 0 || !is_serving || self.appointed_by.is_some() {
            return;
        }
        let (status, now_us) = (cx.raft.status(), cx.step.now_us());
        let timeout_us = cx.config.raft.election_timeout_us;
        if self.checked.0 + timeout_us <= now_us {
            self.check_progress(cx, &status);
        }
        self.ready_since_us.retain(|id, _| cx.may_lead(*id));
        if self.handed_over_us + CALM_TIMEOUTS * timeout_us <= now_us {
            self.doublings = 0;
        }
        let settling_us = (SETTLING_TIMEOUTS * timeout_us) << self.doublings;
        let preferred = preferred_leader(cx);
        let candidates =
            status.peers.iter().filter(|it| self.ready_since_us.contains_key(&it.id.0));
        let rank = |id| (Some(id) != self.tried, cx.priority_of(id), Some(id) == preferred);
        let best = candidates.max_by_key(|it| rank(it.id.0));
        let Some(target) = best.filter(|it| self.ready_since_us[&it.id.0] + settling_us <= now_us)
        else {
            return;
        };
        // A transfer refuses writes until its target responds. A quiescent group has no heartbeats.
        let responds = hosting.is_some() || target.is_recently_active;
        if responds
            && status.transfer_target.is_none()
            && cx.raft.transfer_leader(target.id).is_ok()
        {
            self.ready_since_us.clear();
            self.tried = Some(target.id.0);
            (self.doublings, self.handed_over_us) = (DOUBLINGS_MAX.min(self.doublings + 1), now_us);
            let fields = vec![("transferee-member-id", hex_id(target.id.0))];
            fx.info("a member has a higher --leader-priority; transferring leadership", fields);
            hosting.into_iter().for_each(|hosting| hosting.quiescence.wake());
        }
    }

    /// Notes a new leader and, if it is this member, whether it was appointed.
    fn follow_leader(&mut self, cx: &Context) {
        let Some(leader) = cx.leader().filter(|_| self.leader.1 != cx.term()) else { return };
        let (previous, _) = std::mem::replace(&mut self.leader, (leader, cx.term()));
        let is_appointed = cx.raft.leads_by_transfer()
            && cx.members.is_connected(previous)
            && cx.config.raft.leader_priority <= cx.priority_of(previous);
        (self.appointed_by, self.tried) = (is_appointed.then_some(previous), None);
        self.ready_since_us.clear();
    }

    fn check_progress(&mut self, cx: &Context, status: &raft::Status) {
        let now_us = cx.step.now_us();
        let (_, expected) = std::mem::replace(&mut self.checked, (now_us, status.last.index));
        let is_ready = |peer: &&PeerStatus| {
            outranks(cx, peer.id.0)
                && status.configuration.voters.contains(&peer.id)
                && peer.state == ProgressState::Replicate
                && expected <= peer.matched
                && !peer.disk.is_stuck
        };
        let since = |id: u64| (id, *self.ready_since_us.get(&id).unwrap_or(&now_us));
        self.ready_since_us =
            status.peers.iter().filter(is_ready).map(|it| since(it.id.0)).collect();
    }
}

/// Whether `member` has a higher priority than this one.
pub(super) fn outranks(cx: &Context, member: u64) -> bool {
    cx.config.raft.leader_priority < cx.priority_of(member)
}
