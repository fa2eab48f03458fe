//! Decides which replica leads: elections with pre-vote and check-quorum, fast failover on a hint,
//! leader transfer, and the voting restrictions during recovery.
//!
//! Invariants:
//! - A replica grants one vote per term, and only to a candidate whose log is at least as up to
//!   date as its own.
//! - Vote requests and responses are sent only after the term, the vote and the entries that they
//!   refer to are durable.
//! - A replica leads only in a term that is durable on its own disk.
//! - A pre-vote changes neither term nor vote.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice" (the Raft thesis), sections 3.4, 3.6,
//! 3.10, 4.2.3 and 9.6; docs/design/replication.md.

use crate::error::{CampaignError, StepError};
use crate::leader_transfer::DiskMonitor;
use crate::message::{Body, CampaignCause, LeaseReads, Message, Verdict};
use crate::node::RaftNode;
use crate::quorum::{VoteResult, joint_reached, joint_vote};
use crate::types::{EntryId, EntryKind, Index, ReplicaId, Role, Term};
use crate::unstable::Ballot;

/// A word from outside that the leader is gone, and the pre-votes it starts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailoverHint {
    /// Ticks until the next pre-vote.
    pub ticks_left: u32,
    pub attempts_left: u32,
}

// The candidate's side.
impl RaftNode {
    /// Starts an election now. A single voter becomes leader as soon as its new term is durable.
    ///
    /// # Errors
    /// [`CampaignError`] if this replica already leads or may not campaign.
    pub fn campaign(&mut self) -> Result<(), CampaignError> {
        self.check_may_campaign()?;
        if self.is_bound_by_lease() && !self.is_sole_quorum() {
            return Err(CampaignError::LeaderLeaseActive);
        }
        if self.config.is_pre_vote {
            self.become_pre_candidate();
        } else {
            self.become_candidate(CampaignCause::Timeout);
        }
        Ok(())
    }

    /// Checks whether this replica may campaign.
    ///
    /// # Errors
    /// [`CampaignError`] names the obstacle.
    pub fn check_may_campaign(&self) -> Result<(), CampaignError> {
        if self.role == Role::Leader {
            return Err(CampaignError::AlreadyLeader);
        }
        if !self.is_voter(self.config.id) {
            return Err(CampaignError::NotVoter);
        }
        let is_restoring = self.snapshot_received.is_some() || self.log.unstable.has_snapshot();
        if is_restoring || self.health.is_state_incomplete {
            return Err(CampaignError::StateIncomplete);
        }
        let is_recovering = !self.recovery.allows_campaign();
        if self.health.disk.is_stuck || self.health.is_log_corrupt || is_recovering {
            return Err(CampaignError::Unhealthy);
        }
        if self.first_unapplied_change().is_some() {
            return Err(CampaignError::ConfigurationPending);
        }
        Ok(())
    }

    fn become_pre_candidate(&mut self) {
        assert!(self.role != Role::Leader);
        self.role = Role::PreCandidate;
        self.set_leader(None);
        self.start_voting();
        let last = self.log.last();
        let term = self.ballot.term.next();
        let committed = self.log.committed();
        self.send_to_voters(term, Body::PreVoteRequest { last, committed });
        self.count_votes();
    }

    pub(crate) fn become_candidate(&mut self, cause: CampaignCause) {
        assert!(self.role != Role::Leader);
        self.role = Role::Candidate;
        self.disk_monitor = DiskMonitor::new(cause, self.ticks);
        self.set_leader(None);
        self.ballot = Ballot { term: self.ballot.term.next(), vote: Some(self.config.id) };
        self.start_voting();
        let last = self.log.last();
        let committed = self.log.committed();
        self.send_to_voters(self.ballot.term, Body::VoteRequest { last, committed, cause });
        self.count_votes();
    }

    fn start_voting(&mut self) {
        self.votes.clear();
        self.election_elapsed_ticks = 0;
        self.draw_election_timeout();
    }

    fn send_to_voters(&mut self, term: Term, body: Body) {
        let voters: Vec<ReplicaId> =
            self.peers.keys().copied().filter(|id| self.is_voter(*id)).collect();
        for voter in voters {
            self.send_after_persist_in(voter, term, body.clone());
        }
    }

    #[cold]
    #[inline(never)]
    pub(crate) fn on_pre_vote_response(&mut self, from: ReplicaId, term: Term, verdict: Verdict) {
        let is_for_this_round = match verdict {
            Verdict::Granted => term == self.ballot.term.next(),
            Verdict::Refused => term <= self.ballot.term,
        };
        if self.role == Role::PreCandidate && is_for_this_round {
            self.votes.entry(from).or_insert(verdict);
            self.count_votes();
        }
    }

    #[cold]
    #[inline(never)]
    pub(crate) fn on_vote_response(&mut self, from: ReplicaId, verdict: Verdict) {
        if self.role == Role::Candidate {
            self.votes.entry(from).or_insert(verdict);
            self.count_votes();
        }
    }

    /// Evaluates the election. Called whenever a vote arrives or this replica's own vote becomes
    /// durable.
    #[cold]
    #[inline(never)]
    pub(crate) fn count_votes(&mut self) {
        let own = self.config.id;
        let is_durable = self.ballot_durable == self.ballot;
        let is_own_counted = match self.role {
            Role::PreCandidate => true,
            Role::Candidate => is_durable,
            Role::Follower | Role::Leader => return,
        };
        let is_fit = self.is_sole_quorum() || self.is_complete_enough(self.log.last());
        let own_verdict = if is_fit { Verdict::Granted } else { Verdict::Refused };
        let votes = &self.votes;
        let result = joint_vote(&self.configuration, |id| {
            if id == own { is_own_counted.then_some(own_verdict) } else { votes.get(&id).copied() }
        });
        match result {
            VoteResult::Pending => {}
            VoteResult::Lost => self.become_follower(self.ballot.term, None),
            VoteResult::Won if self.role == Role::PreCandidate => {
                self.become_candidate(CampaignCause::Timeout);
            }
            VoteResult::Won if is_durable => self.become_leader(),
            VoteResult::Won => {}
        }
    }

    fn become_leader(&mut self) {
        assert!(self.role == Role::Candidate);
        assert!(self.ballot_durable == self.ballot, "leading a term that is not durable");
        self.role = Role::Leader;
        self.set_leader(Some(self.config.id));
        self.hint = None;
        self.votes.clear();
        self.election_elapsed_ticks = 0;
        self.heartbeat_elapsed_ticks = 0;
        self.uncommitted_size_bytes = 0;
        self.is_timeout_now_sent = false;
        self.round = 0;
        self.round_ticks.clear();
        self.reset_peers();
        // Older entries can commit only through an entry of this term (thesis, section 3.6.2). They
        // may include a configuration change, so no new change is allowed until this entry is
        // applied.
        self.term_start = self.log.last().index.next();
        self.pending_configuration = self.term_start;
        let first = self.append_own(EntryKind::Empty, bytes::Bytes::new());
        assert!(first.index == self.term_start);
    }
}

// The voter's side.
impl RaftNode {
    /// Compares the message's term with the current term and reacts to a difference. Returns false
    /// if the message needs no further processing.
    pub(crate) fn check_term(&mut self, message: &Message) -> bool {
        message.term == self.ballot.term || self.on_other_term(message)
    }

    #[cold]
    #[inline(never)]
    fn on_other_term(&mut self, message: &Message) -> bool {
        let from = message.from;
        if self.ballot.term < message.term {
            match message.body {
                Body::PreVoteRequest { .. } => {}
                Body::PreVoteResponse { verdict: Verdict::Granted, .. } => {}
                // The leader is believed to be alive, so this request must not even raise the term.
                Body::VoteRequest { cause: CampaignCause::Timeout, .. }
                    if self.is_withholding_votes() =>
                {
                    return false;
                }
                Body::Append { .. }
                | Body::Commit { .. }
                | Body::Heartbeat { .. }
                | Body::Snapshot { .. } => {
                    self.become_follower(message.term, Some(from));
                }
                _ => self.become_follower(message.term, None),
            }
            return true;
        }
        if message.term < self.ballot.term {
            match message.body {
                // Make a leader or pre-candidate from an earlier term aware of the current one.
                Body::Append { .. }
                | Body::Commit { .. }
                | Body::Heartbeat { .. }
                | Body::Snapshot { .. } => {
                    self.send_after_persist(from, Body::StaleTerm);
                }
                Body::PreVoteRequest { .. } => self.refuse_pre_vote(from),
                Body::PreVoteResponse { verdict: Verdict::Refused, .. } => return true,
                _ => {}
            }
            return false;
        }
        true
    }

    /// Whether this replica withholds its vote because a leader is, or may be, alive (thesis,
    /// section 4.2.3).
    fn is_withholding_votes(&self) -> bool {
        let has_live_leader = self.config.is_check_quorum
            && self.leader.is_some()
            && self.election_elapsed_ticks < self.config.election_timeout_ticks;
        has_live_leader || self.is_bound_by_lease()
    }

    /// Whether a leader may still be serving lease reads on the assumption that this replica
    /// neither votes nor campaigns. A new term alone does not end the lease.
    fn is_bound_by_lease(&self) -> bool {
        self.ticks < self.promised_until_tick
    }

    #[cold]
    #[inline(never)]
    pub(crate) fn on_pre_vote_request(&mut self, from: ReplicaId, term: Term, last: EntryId) {
        assert!(self.ballot.term <= term);
        let is_free = self.ballot.term < term || self.can_vote_for(from);
        let is_granted = is_free
            && !self.is_withholding_votes()
            && self.is_complete_enough(last)
            && last.is_up_to_date_with(self.log.last());
        if is_granted {
            self.postpone_hint();
            let (verdict, committed) = (Verdict::Granted, self.log.committed());
            self.send_after_persist_in(from, term, Body::PreVoteResponse { verdict, committed });
        } else {
            self.refuse_pre_vote(from);
        }
    }

    fn refuse_pre_vote(&mut self, from: ReplicaId) {
        let (verdict, committed) = (Verdict::Refused, self.log.committed());
        self.send_after_persist(from, Body::PreVoteResponse { verdict, committed });
    }

    /// Advances the commit index from the committed entry that every vote request and response
    /// carries.
    ///
    /// Without this, a replica could be stuck in an old configuration in which it cannot win. For
    /// example, the only voter of the next configuration would keep requesting the vote of a
    /// removed replica whose log is longer.
    pub(crate) fn learn_committed(&mut self, body: &Body) {
        let committed = match body {
            Body::PreVoteRequest { committed, .. }
            | Body::PreVoteResponse { committed, .. }
            | Body::VoteRequest { committed, .. }
            | Body::VoteResponse { committed, .. } => *committed,
            _ => return,
        };
        self.advance_commit_to(committed);
    }

    #[cold]
    #[inline(never)]
    fn advance_commit_to(&mut self, committed: EntryId) {
        if self.role == Role::Leader
            || self.recovery.is_collecting()
            || !self.log.matches(committed)
        {
            return;
        }
        self.log.commit_to(committed.index);
        let is_candidate = self.role != Role::Follower;
        if is_candidate && self.first_unapplied_change().is_some() {
            self.become_follower(self.ballot.term, None);
        }
    }

    fn first_unapplied_change(&self) -> Option<Index> {
        self.log.first_unapplied_change(self.log.commit())
    }

    #[cold]
    #[inline(never)]
    pub(crate) fn on_vote_request(&mut self, from: ReplicaId, last: EntryId, cause: CampaignCause) {
        let is_granted = self.can_vote_for(from)
            && (cause == CampaignCause::Transfer || !self.is_bound_by_lease())
            && self.is_complete_enough(last)
            && last.is_up_to_date_with(self.log.last());
        let verdict = if is_granted { Verdict::Granted } else { Verdict::Refused };
        if is_granted {
            assert!(self.ballot.vote.is_none_or(|vote| vote == from));
            self.ballot.vote = Some(from);
            self.election_elapsed_ticks = 0;
            self.postpone_hint();
        }
        let committed = self.log.committed();
        self.send_after_persist(from, Body::VoteResponse { verdict, committed });
    }

    /// Whether this replica's vote in the current term is still available to `from`.
    fn can_vote_for(&self, from: ReplicaId) -> bool {
        match self.ballot.vote {
            Some(vote) => vote == from,
            None => self.leader.is_none(),
        }
    }

    /// Accepts `from` as the leader of the current term, after a message that only a leader sends.
    pub(crate) fn on_leader_message(
        &mut self,
        from: ReplicaId,
        lease: LeaseReads,
    ) -> Result<(), StepError> {
        let is_other = self.leader.is_some_and(|leader| leader != from);
        if self.role == Role::Leader || is_other {
            return Err(StepError::TwoLeaders);
        }
        if self.role != Role::Follower {
            self.become_follower(self.ballot.term, Some(from));
        }
        self.set_leader(Some(from));
        self.election_elapsed_ticks = 0;
        self.hint = None;
        if lease == LeaseReads::Served {
            self.lease_term = Some(self.ballot.term);
            let until = self.ticks + u64::from(self.config.election_timeout_ticks);
            self.promised_until_tick = self.promised_until_tick.max(until);
        }
        Ok(())
    }

    #[cold]
    #[inline(never)]
    pub(crate) fn become_follower(&mut self, term: Term, leader: Option<ReplicaId>) {
        assert!(self.ballot.term <= term);
        if self.ballot.term < term {
            self.ballot = Ballot { term, vote: None };
        }
        if self.role == Role::Leader {
            self.transfer = None;
            self.uncommitted_size_bytes = 0;
        }
        self.role = Role::Follower;
        self.set_leader(leader);
        self.votes.clear();
        self.election_elapsed_ticks = 0;
        self.draw_election_timeout();
    }

    pub(crate) fn set_leader(&mut self, leader: Option<ReplicaId>) {
        if self.leader != leader {
            self.leader = leader;
            self.reads.lose_all();
        }
    }

    /// Forgets the leader but keeps the term, so that this replica may vote again. The election
    /// timer keeps running. Does nothing if the leader's lease relies on this replica.
    pub fn forget_leader(&mut self) {
        if self.role == Role::Follower && self.lease_term != Some(self.ballot.term) {
            self.set_leader(None);
        }
    }
}

// Timeouts and failover hints.
impl RaftNode {
    pub(crate) fn draw_election_timeout(&mut self) {
        let spread = self.random.below(self.config.election_spread_ticks());
        self.election_timeout_ticks = self.config.election_timeout_ticks + spread;
    }

    pub(crate) fn tick_follower(&mut self) {
        self.election_elapsed_ticks = self.election_elapsed_ticks.saturating_add(1);
        self.heartbeat_elapsed_ticks = self.heartbeat_elapsed_ticks.saturating_add(1);
        if self.config.heartbeat_interval_ticks <= self.heartbeat_elapsed_ticks {
            self.heartbeat_elapsed_ticks = 0;
            self.reads.retry_forwarded();
        }
        if self.election_timeout_ticks <= self.election_elapsed_ticks {
            // A replica that may not campaign retries on every tick. Its timer stays expired, so it
            // is free to vote.
            let _ = self.campaign();
        } else {
            self.tick_hint();
        }
    }

    pub(crate) fn tick_leader(&mut self) {
        self.election_elapsed_ticks += 1;
        self.heartbeat_elapsed_ticks += 1;
        if self.config.election_timeout_ticks <= self.election_elapsed_ticks {
            self.election_elapsed_ticks = 0;
            if self.config.is_check_quorum && !self.is_quorum_active() {
                self.become_follower(self.ballot.term, None);
                return;
            }
        }
        self.tick_transfer();
        if self.config.heartbeat_interval_ticks <= self.heartbeat_elapsed_ticks {
            self.broadcast_heartbeat();
        }
        // Check on every tick, because a leader with a stuck disk refuses proposals until it has
        // transferred leadership.
        self.maybe_transfer_for_disk();
    }

    /// Whether a quorum has been active since the last call. Starts the next check-quorum period.
    fn is_quorum_active(&mut self) -> bool {
        let own = self.config.id;
        let peers = &self.peers;
        let active = joint_reached(&self.configuration, |id| {
            let is_active = id == own || peers.get(&id).is_some_and(|p| p.is_recently_active);
            u64::from(is_active)
        });
        for progress in self.peers.values_mut() {
            progress.is_recently_active = false;
        }
        0 < active
    }

    /// Reports that the process of `peer` is probably down. The caller uses this when the
    /// connection closed and a new one was refused, closed during the handshake, or reached a new
    /// incarnation.
    ///
    /// If `peer` is the leader, this replica starts a pre-vote without waiting for the election
    /// timeout. A wrong hint is harmless.
    pub fn peer_unreachable_hint(&mut self, peer: ReplicaId) {
        self.report_unreachable(peer);
        let has_lease = self.lease_term == Some(self.ballot.term);
        if self.role != Role::Follower || self.leader != Some(peer) || has_lease {
            return;
        }
        self.set_leader(None);
        if 0 < self.config.hint_attempts_count_max {
            self.hint = Some(FailoverHint {
                ticks_left: self.random.within(0, self.config.hint_delay_ticks_max),
                attempts_left: self.config.hint_attempts_count_max,
            });
        }
    }

    fn tick_hint(&mut self) {
        // Do not interrupt an election while votes may be waiting for slow disks. After a refusal,
        // however, a rival may have just as many votes, and without the old leader's vote neither
        // candidate would win or lose.
        let is_refused = self.votes.values().any(|verdict| *verdict == Verdict::Refused);
        if self.role == Role::Candidate && !is_refused {
            return;
        }
        let Some(hint) = &mut self.hint else {
            return;
        };
        if 0 < hint.ticks_left {
            hint.ticks_left -= 1;
            return;
        }
        assert!(0 < hint.attempts_left);
        hint.attempts_left -= 1;
        let attempts_left = hint.attempts_left;
        if attempts_left == 0 {
            self.hint = None;
        }
        self.postpone_hint();
        // A hint always starts a pre-vote, even if pre-vote is disabled, so that a wrong hint
        // cannot raise the term.
        let may_campaign = self.check_may_campaign().is_ok() && !self.is_bound_by_lease();
        if may_campaign {
            self.become_pre_candidate();
        }
    }

    fn postpone_hint(&mut self) {
        let low = self.config.hint_retry_ticks_min;
        let high = self.config.hint_retry_ticks_max;
        if let Some(hint) = &mut self.hint {
            hint.ticks_left = self.random.within(low, high);
        }
    }
}
