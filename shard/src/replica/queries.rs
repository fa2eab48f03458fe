//! What the shard and the simulator can learn about a replica between its steps.

use api::ClusterVersion;
use engine::page::store::Store;

use super::{Replica, repair};
use crate::call::LeaderState;
use crate::catalog::{Catalog, ClusterAuth};
use crate::config::MemberOrigin;
use crate::effect::Effects;

impl Replica {
    /// Whether something waits that the ticks must time out.
    pub(super) fn has_deadlines(&self) -> bool {
        self.cx.lag.is_catching_up()
            || !self.membership.moves.is_empty()
            || !self.reads.has_nothing_to_execute()
    }

    pub(super) fn next_wake_us(&self) -> u64 {
        let (cx, consensus) = (&self.cx, &self.consensus);
        // A leader without followers has nothing to do at a tick.
        let is_alone = cx.raft.configuration().members_count() <= 1 && cx.is_leader();
        let mut wake_us = match u64::from(consensus.doze.planned_ticks) {
            _ if is_alone => consensus.next_timer_us + cx.config.raft.heartbeat_interval_us,
            0 => consensus.next_timer_us,
            ticks => {
                consensus.next_check_us.min(consensus.next_tick_us + ticks * consensus.tick_us)
            }
        };
        if let Some(hosting) = &self.hosting {
            let leases_us = self.leases.next_due_us(cx, &self.writes.proposals);
            let rest_us = hosting.rest_until_us(cx.step.now_us(), self.has_deadlines(), leases_us);
            wake_us = wake_us.max(rest_us.unwrap_or(0));
        }
        let mut or_at = |at_us: Option<u64>| wake_us = wake_us.min(at_us.unwrap_or(u64::MAX));
        or_at(self.writes.proposals.next_forwarding_us(cx.step.now_us()));
        or_at(self.writes.proposals.next_deadline_us());
        or_at(self.writes.proposals.watch_hold.next_release_us(cx));
        or_at(self.membership.mirror.next_wake_us(cx));
        or_at(self.compaction.next_wake_us());
        or_at(self.pins.next_wake_us());
        or_at(self.cuts.next_wake_us(&self.reads));
        // Only an open store serves the watches, and so advances their timer.
        or_at(self.watches.next_wake_us().filter(|_| cx.store.is_open()));
        or_at(self.paging.next_wake_us());
        or_at(self.sender.next_wake_us());
        or_at(self.receiver.next_wake_us());
        or_at(self.auth.next_wake_us());
        or_at(self.consensus.thrifty.next_wake_us());
        or_at(repair::scrub::next_wake_us(&cx.store, &cx.repair, cx.stage()));
        wake_us
    }

    /// Whether work is left from the step, or from calls that arrived after it.
    pub fn needs_step_again(&self) -> bool {
        let cx = &self.cx;
        let has_raft_work = || cx.raft.has_ready() || self.consensus.messages.has_released();
        cx.step.has_work_left()
            || (!cx.is_out_of_raft() && has_raft_work())
            || (cx.store.is_open()
                && self.reads.has_arrived(cx.leader().is_some(), cx.engine.applied_index()))
    }

    /// Whether this step left committed entries to the next, so that a WAL write starts first.
    pub fn is_write_first(&self) -> bool {
        self.overlap.is_write_first()
    }

    /// Whether reads or watches wait for memory. Another core may free it without waking this one.
    pub fn waits_for_memory(&self) -> bool {
        self.reads.has_parked() || self.watches.waits_for_memory()
    }

    /// Whether this is a hosted replica whose Raft clock is stopped.
    pub fn is_quiescent(&self) -> bool {
        self.hosting.as_ref().is_some_and(|hosting| hosting.quiescence.is_quiescent())
    }

    /// The size of the log in memory, which is about what the replica needs of the WAL.
    pub fn log_size_bytes(&self) -> usize {
        self.cx.raft.log_size_bytes()
    }

    /// The default keyspace's catalog, unless its store cannot be read or is behind `index_min`.
    pub fn catalog(&self, index_min: u64) -> Option<Catalog> {
        let (cx, index) = (&self.cx, self.cx.engine.applied_index());
        (cx.store.is_open() && index_min <= index).then(|| Catalog {
            index,
            term: cx.engine.applied_term(),
            keyspaces: cx.engine.keyspaces().cloned().collect(),
            policies: cx.engine.policies().clone(),
            members: cx.members.list().to_vec(),
            cluster_version: self.cluster_version(),
            auth: ClusterAuth::of(&cx.engine).into(),
            is_removed: self.membership.removal.is_removed(),
            is_forcing: cx.members.is_forcing,
        })
    }

    /// Whether the store can apply what its own log has committed, without another member's help.
    pub fn can_catch_up(&self) -> bool {
        let repair = &self.cx.repair;
        let needs_repair =
            repair.is_repairing_log() || repair.has_page_work() || repair.has_lost_pages();
        self.cx.store.is_open() && !needs_repair
    }

    /// Whether a shutdown has nothing left to wait for.
    pub fn is_idle(&self) -> bool {
        let cx = &self.cx;
        let is_stepping_down = cx.is_leader() && cx.best_successor().is_some();
        let is_applying = cx.engine.is_applying() && cx.store.outage().is_none();
        self.writes.is_idle()
            && !is_applying
            && !is_stepping_down
            && !self.membership.is_leaving(&cx.config, &cx.members)
    }

    /// Whether this member has left the group and is no longer needed by it.
    pub fn has_left(&self, fx: &mut Effects) -> bool {
        self.membership.has_left(&self.cx, fx)
    }

    /// The removed members whose connections are refused, in ascending order.
    pub fn refused_ids(&self) -> &[u64] {
        self.membership.removal.refused_ids()
    }

    /// The members that hold this group's data: its voters, or its leader until they are known.
    pub fn holder_ids(&self) -> Vec<u64> {
        let members = &self.cx.members;
        if let (Some(_), [], MemberOrigin::Initial { members }) =
            (&self.cx.config.hosted, members.list(), &self.cx.config.origin)
        {
            return members.iter().map(|member| member.id).collect();
        }
        let leader = self.cx.leader().filter(|_| members.list().is_empty());
        members.voters().map(|member| member.id).chain(leader).collect()
    }

    pub fn leader_state(&self) -> LeaderState {
        let cx = &self.cx;
        LeaderState {
            has_leader: cx.leader().is_some(),
            raft_term: cx.term(),
            revision: cx.revision(),
            cluster_version: self.cluster_version(),
            is_learner: cx.members.is_learner(),
            identity: cx.engine.history_ids().identity,
        }
    }

    pub fn cluster_version(&self) -> ClusterVersion {
        self.cx.engine.cluster_version()
    }

    /// Whether writes wait for the disk before they reach the log, or this member has a NOSPACE alarm that it may end.
    pub fn depends_on_disk_space(&self) -> bool {
        self.writes.wait_for_space()
            || self.writes.proposals.throttle.waits_for_disk()
            || self.cx.engine.transient_alarms().contains(&self.cx.config.member_id)
    }

    /// The user of a known token, for a log line.
    pub fn user_of_token(&self, token: &[u8]) -> Option<&str> {
        self.auth.user_of_token(token)
    }

    pub fn raft_status(&self) -> raft::Status {
        self.cx.raft.status()
    }

    /// The users and roles, for the simulator.
    pub fn rules(&self) -> &engine::auth::Auth {
        self.cx.rules()
    }

    /// The applied index, and what the store has inherited, for the simulator.
    pub fn inheritance(&self) -> (u64, api::protection::Inheritance) {
        (self.cx.engine.applied_index(), *self.cx.engine.inheritance())
    }

    /// The store, for the simulator.
    pub fn store(&self) -> &Store {
        self.cx.engine.store()
    }
}
