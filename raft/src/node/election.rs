//! Decides which replica leads: elections with pre-vote and check-quorum, and leader transfer.
//!
//! Two special cases are also here. If the caller reports that the leader's process is down, an
//! election starts before the timeout. A replica that is recovering from a loss of votes or log
//! entries may vote only under restrictions (`recovery.rs`).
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

use super::RaftNode;
use crate::disk_monitor::{self, DiskHandover};
use crate::error::{CampaignError, StepError, TransferError};
use crate::message::{Body, CampaignCause, Message, Verdict};
use crate::progress::ProgressState;
use crate::quorum::{VoteResult, joint_vote};
use crate::recovery::{RecoveryReport, RecoveryStage};
use crate::types::{EntryId, EntryKind, Index, ReplicaId, Role, Term};

// The candidate's side.
impl RaftNode {
    /// Starts an election now. A single voter becomes leader as soon as its new term is durable.
    ///
    /// # Errors
    /// [`CampaignError`] if this replica already leads or may not campaign.
    pub fn campaign(&mut self) -> Result<(), CampaignError> {
        self.check_may_campaign()?;
        if self.config.is_pre_vote {
            self.become_pre_candidate();
        } else {
            self.become_candidate(CampaignCause::Timeout);
        }
        Ok(())
    }

    /// Makes a leader whose term is below `term` step down, and campaign above that term at once.
    pub fn raise_term(&mut self, term: Term) {
        if self.role == Role::Leader && self.ballot.term() < term {
            self.become_follower(term, None);
            if self.check_may_campaign().is_ok() {
                self.become_candidate(CampaignCause::Transfer);
            }
        }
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
        let term = self.ballot.term().next();
        let committed = self.log.committed();
        self.send_to_voters(term, Body::PreVoteRequest { last, committed });
        self.count_votes();
    }

    fn become_candidate(&mut self, cause: CampaignCause) {
        assert!(self.role != Role::Leader);
        self.role = Role::Candidate;
        self.disk_monitor = DiskHandover::new(cause, self.timers.now());
        self.set_leader(None);
        self.ballot.advance_to(self.ballot.term().next());
        self.ballot.vote_for(self.config.id);
        self.start_voting();
        let last = self.log.last();
        let committed = self.log.committed();
        self.send_to_voters(self.ballot.term(), Body::VoteRequest { last, committed, cause });
        self.count_votes();
    }

    fn start_voting(&mut self) {
        self.votes.clear();
        self.timers.restart_election(&self.config);
    }

    fn send_to_voters(&mut self, term: Term, body: Body) {
        let voters: Vec<ReplicaId> =
            self.peers.keys().copied().filter(|id| self.is_voter(*id)).collect();
        for voter in voters {
            self.outbox.send_after_persist(voter, term, body.clone());
        }
    }

    #[cold]
    #[inline(never)]
    pub(super) fn on_pre_vote_response(&mut self, from: ReplicaId, term: Term, verdict: Verdict) {
        let is_for_this_round = match verdict {
            Verdict::Granted => term == self.ballot.term().next(),
            Verdict::Refused => term <= self.ballot.term(),
        };
        if self.role == Role::PreCandidate && is_for_this_round {
            self.votes.entry(from).or_insert(verdict);
            self.count_votes();
        }
    }

    #[cold]
    #[inline(never)]
    pub(super) fn on_vote_response(&mut self, from: ReplicaId, verdict: Verdict) {
        if self.role == Role::Candidate {
            self.votes.entry(from).or_insert(verdict);
            self.count_votes();
        }
    }

    /// Evaluates the election. Called whenever a vote arrives or this replica's own vote becomes
    /// durable.
    #[cold]
    #[inline(never)]
    pub(super) fn count_votes(&mut self) {
        let own = self.config.id;
        let is_durable = self.ballot.is_durable();
        let is_own_counted = match self.role {
            Role::PreCandidate => true,
            Role::Candidate => is_durable,
            Role::Follower | Role::Leader => return,
        };
        let is_fit = self.is_sole_quorum() || self.recovery.allows_vote(self.log.last());
        let own_verdict = if is_fit { Verdict::Granted } else { Verdict::Refused };
        let votes = &self.votes;
        let result = joint_vote(&self.configuration, |id| {
            if id == own { is_own_counted.then_some(own_verdict) } else { votes.get(&id).copied() }
        });
        match result {
            VoteResult::Pending => {}
            VoteResult::Lost => self.become_follower(self.ballot.term(), None),
            VoteResult::Won if self.role == Role::PreCandidate => {
                self.become_candidate(CampaignCause::Timeout);
            }
            VoteResult::Won if is_durable => self.become_leader(),
            VoteResult::Won => {}
        }
    }

    fn become_leader(&mut self) {
        assert!(self.role == Role::Candidate);
        assert!(self.ballot.is_durable(), "leading a term that is not durable");
        self.role = Role::Leader;
        self.set_leader(Some(self.config.id));
        self.timers.cancel_hint();
        self.votes.clear();
        self.timers.reset_election();
        self.timers.reset_heartbeat();
        self.uncommitted_size_bytes = 0;
        (self.round, self.contested_round, self.is_round_thrifty) = (0, None, false);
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
    pub(super) fn check_term(&mut self, message: &Message) -> bool {
        message.term == self.ballot.term() || self.on_other_term(message)
    }

    #[cold]
    #[inline(never)]
    fn on_other_term(&mut self, message: &Message) -> bool {
        let from = message.from;
        if self.ballot.term() < message.term {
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
        if message.term < self.ballot.term() {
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
        self.config.is_check_quorum
            && self.leader.is_some()
            && !self.timers.has_base_timeout_elapsed(&self.config)
    }

    #[cold]
    #[inline(never)]
    pub(super) fn on_pre_vote_request(&mut self, from: ReplicaId, term: Term, last: EntryId) {
        assert!(self.ballot.term() <= term);
        let is_free = self.ballot.term() < term || self.can_vote_for(from);
        let is_granted = is_free
            && !self.is_withholding_votes()
            && self.recovery.allows_vote(last)
            && last.is_up_to_date_with(self.log.last());
        if is_granted {
            self.timers.postpone_hint(&self.config);
            let (verdict, committed) = (Verdict::Granted, self.log.committed());
            self.outbox.send_after_persist(
                from,
                term,
                Body::PreVoteResponse { verdict, committed },
            );
            // Two pre-candidates that grant each other's requests would split the vote, so the one with
            // the shorter log, or else with the higher ID, withdraws.
            let is_outranked = last != self.log.last() || from < self.config.id;
            if self.role == Role::PreCandidate && is_outranked {
                self.become_follower(self.ballot.term(), None);
            }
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
    pub(super) fn learn_committed(&mut self, body: &Body) {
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
            self.become_follower(self.ballot.term(), None);
        }
    }

    fn first_unapplied_change(&self) -> Option<Index> {
        self.log.first_unapplied_change(self.log.commit())
    }

    #[cold]
    #[inline(never)]
    pub(super) fn on_vote_request(&mut self, from: ReplicaId, last: EntryId) {
        let is_granted = self.can_vote_for(from)
            && self.recovery.allows_vote(last)
            && last.is_up_to_date_with(self.log.last());
        let verdict = if is_granted { Verdict::Granted } else { Verdict::Refused };
        if is_granted {
            self.ballot.vote_for(from);
            self.timers.reset_election();
            self.timers.postpone_hint(&self.config);
        }
        let committed = self.log.committed();
        self.send_after_persist(from, Body::VoteResponse { verdict, committed });
    }

    /// Whether this replica's vote in the current term is still available to `from`.
    fn can_vote_for(&self, from: ReplicaId) -> bool {
        match self.ballot.vote() {
            Some(vote) => vote == from,
            None => self.leader.is_none(),
        }
    }

    /// Accepts `from` as the leader of the current term, after a message that only a leader sends.
    pub(super) fn on_leader_message(&mut self, from: ReplicaId) -> Result<(), StepError> {
        let is_other = self.leader.is_some_and(|leader| leader != from);
        if self.role == Role::Leader || is_other {
            return Err(StepError::TwoLeaders);
        }
        if self.role != Role::Follower {
            self.become_follower(self.ballot.term(), Some(from));
        }
        self.set_leader(Some(from));
        self.timers.reset_election();
        self.timers.cancel_hint();
        Ok(())
    }

    #[cold]
    #[inline(never)]
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<ReplicaId>) {
        self.ballot.advance_to(term);
        if self.role == Role::Leader {
            self.transfer.cancel();
            self.uncommitted_size_bytes = 0;
        }
        self.role = Role::Follower;
        self.offered = Index(0);
        self.offer_accepted = Index(0);
        self.set_leader(leader);
        self.votes.clear();
        self.timers.restart_election(&self.config);
    }

    fn set_leader(&mut self, leader: Option<ReplicaId>) {
        if self.leader != leader {
            self.leader = leader;
            // The end of a former leader's connection would not withdraw its offer.
            self.offer_accepted = Index(0);
            self.reads.lose_all();
        }
    }
}

// Timeouts and failover hints.
impl RaftNode {
    pub(super) fn tick_follower(&mut self) {
        if self.timers.is_heartbeat_due(&self.config) {
            self.timers.reset_heartbeat();
            self.reads.retry_forwarded();
        }
        if self.timers.is_election_due() {
            // A replica that may not campaign retries on every tick. Its timer stays expired, so it
            // is free to vote.
            let _ = self.campaign();
        } else {
            self.tick_hint();
        }
    }

    pub(super) fn tick_leader(&mut self) {
        if self.timers.has_base_timeout_elapsed(&self.config) {
            self.timers.reset_election();
            if self.config.is_check_quorum && !self.is_quorum_active() {
                self.become_follower(self.ballot.term(), None);
                return;
            }
        }
        self.transfer.tick(self.health.disk.is_stuck);
        if self.timers.is_heartbeat_due(&self.config) {
            self.broadcast_heartbeat();
        }
        // Check on every tick, because a leader with a stuck disk refuses proposals until it has
        // transferred leadership.
        self.maybe_transfer_for_disk();
    }

    /// Whether a quorum has been active since the last call. Starts the next check-quorum period.
    fn is_quorum_active(&mut self) -> bool {
        let active = self.quorum_reached(1, |peer| u64::from(peer.is_recently_active));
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
        if self.role != Role::Follower || self.leader != Some(peer) {
            return;
        }
        self.set_leader(None);
        self.timers.start_hint(&self.config);
    }

    fn tick_hint(&mut self) {
        // Do not interrupt an election while votes may be waiting for slow disks. After a refusal,
        // however, a rival may have just as many votes, and without the old leader's vote neither
        // candidate would win or lose.
        let is_refused = self.votes.values().any(|verdict| *verdict == Verdict::Refused);
        if self.role == Role::Candidate && !is_refused {
            return;
        }
        if !self.timers.tick_hint(&self.config) {
            return;
        }
        // A hint always starts a pre-vote, even if pre-vote is disabled, so that a wrong hint
        // cannot raise the term.
        if self.check_may_campaign().is_ok() {
            self.become_pre_candidate();
        }
    }
}

// Leader transfer.
impl RaftNode {
    /// Starts transferring leadership to `target`, after bringing its log up to date. The transfer
    /// is abandoned after one election timeout. A follower forwards the request to the leader.
    ///
    /// # Errors
    /// [`TransferError`] if no transfer was started.
    pub fn transfer_leader(&mut self, target: ReplicaId) -> Result<(), TransferError> {
        if self.role == Role::Leader && self.peers.get(&target).is_some_and(|it| it.is_cut_off) {
            return Err(TransferError::TargetCutOff);
        }
        self.leave_leadership_to(target)
    }

    /// Like [`RaftNode::transfer_leader`], for a leader that must leave. The target may be cut off.
    ///
    /// # Errors
    /// [`TransferError`] if no transfer was started.
    pub fn leave_leadership_to(&mut self, target: ReplicaId) -> Result<(), TransferError> {
        if self.role != Role::Leader {
            let leader = self.leader.ok_or(TransferError::NoLeader)?;
            if leader == target {
                return Err(TransferError::AlreadyLeader);
            }
            self.send_now(leader, Body::TransferRequest { target });
            return Ok(());
        }
        if target == self.config.id {
            return Err(TransferError::AlreadyLeader);
        }
        if !self.is_transfer_candidate(target) {
            return Err(TransferError::NotVoter);
        }
        if self.peers.get(&target).is_none_or(|progress| progress.disk.is_stuck) {
            return Err(TransferError::TargetStuck);
        }
        if self.transfer.target() == Some(target) {
            return Ok(());
        }
        self.transfer.start(target, self.config.election_timeout_ticks);
        self.is_flush_due = true;
        self.maybe_send_timeout_now(target);
        Ok(())
    }

    /// The target of this leader's transfer, if one is in progress.
    pub fn transfer_target(&self) -> Option<ReplicaId> {
        self.transfer.target()
    }

    /// Ends the transfer in progress, so that proposals are accepted again. Its target may still campaign.
    pub fn cancel_transfer(&mut self) {
        self.transfer.cancel();
    }

    /// Marks the followers that could not lead every voter that this leader reaches. The marks last
    /// until the next call or election.
    pub fn mark_cut_off(&mut self, is_cut_off: impl Fn(ReplicaId, &[ReplicaId]) -> bool) {
        for (id, progress) in &mut self.peers {
            progress.is_cut_off = is_cut_off(*id, &self.configuration.voters);
        }
    }

    /// Whether this replica is the leader because its predecessor handed over to it.
    pub fn leads_by_transfer(&self) -> bool {
        self.role == Role::Leader && self.disk_monitor.is_after_transfer()
    }

    /// Whether `id` is a voter and, in a joint configuration, remains one.
    pub(super) fn is_transfer_candidate(&self, id: ReplicaId) -> bool {
        self.configuration.voters.binary_search(&id).is_ok()
    }

    /// Handles a transfer request. A request that names the leader itself means that the sender
    /// declines to be the target.
    #[cold]
    #[inline(never)]
    pub(super) fn on_transfer_request(&mut self, from: ReplicaId, target: ReplicaId) {
        if self.role != Role::Leader {
            return;
        }
        if target != self.config.id {
            // An invalid request is dropped, as if the message had been lost.
            let _ = self.transfer_leader(target);
        } else if self.transfer.target() == Some(from) {
            self.transfer.cancel();
        }
    }

    /// Sends `TimeoutNow` if `peer` is the transfer's target and has the whole log.
    pub(super) fn maybe_send_timeout_now(&mut self, peer: ReplicaId) {
        if self.transfer.target() != Some(peer) {
            return;
        }
        let last = self.log.last().index;
        if self.peers.get(&peer).is_some_and(|progress| progress.matched == last) {
            self.transfer.on_timeout_now_sent();
            self.send_now(peer, Body::TimeoutNow);
        }
    }

    /// Campaigns at the leader's request, without a pre-vote. A replica that may not campaign
    /// declines explicitly, because the leader refuses proposals until the transfer ends.
    #[cold]
    #[inline(never)]
    pub(super) fn on_timeout_now(&mut self, from: ReplicaId) {
        match self.check_may_campaign() {
            Ok(()) => self.become_candidate(CampaignCause::Transfer),
            Err(CampaignError::AlreadyLeader) => {}
            Err(_) => self.send_now(from, Body::TransferRequest { target: from }),
        }
    }

    /// Starts a transfer if the leader's disk is stuck or slow and that of an active, caught-up
    /// voter is better.
    fn maybe_transfer_for_disk(&mut self) {
        let own = self.health.disk;
        let followers = self.peers.values_mut().map(|peer| (peer.disk, &mut peer.disk_comparison));
        self.disk_monitor.tick(own, followers, &self.config);
        if self.transfer.is_active()
            || self.disk_monitor.is_cooling_down(own, self.timers.now(), &self.config)
        {
            return;
        }
        let candidates = self.peers.iter().filter(|(id, peer)| {
            self.is_transfer_candidate(**id)
                && peer.is_recently_active
                && peer.state == ProgressState::Replicate
                && self.log.commit() <= peer.matched
        });
        let best = |is_cut_off: bool| {
            let candidates = candidates.clone().filter(|(_, peer)| peer.is_cut_off == is_cut_off);
            let candidates = candidates.map(|(id, peer)| (*id, peer.disk, &peer.disk_comparison));
            disk_monitor::choose_target(own, candidates)
        };
        if let Some(target) = best(false).or_else(|| best(true).filter(|_| own.is_stuck)) {
            self.leave_leadership_to(target)
                .expect("the target is a voter whose disk is not stuck");
            if own.is_stuck {
                self.transfer.cancel_if_disk_recovers();
            }
            let followers = self.peers.values_mut().map(|peer| &mut peer.disk_comparison);
            self.disk_monitor.on_transfer_started(target, followers);
        }
    }

    /// Returns the target of a transfer that this leader started because of its disk, once per
    /// transfer, so that the caller can log it.
    pub fn take_disk_transfer_target(&mut self) -> Option<ReplicaId> {
        self.disk_monitor.take_started_target()
    }
}

// Recovery after a possible loss of votes or entries.
impl RaftNode {
    /// Starts a recovery, because this replica may have lost votes or entries. The caller requests
    /// a [`RaftNode::recovery_report`] from the other voters, and calls this again after each
    /// restart until the stage is [`RecoveryStage::Done`].
    #[cold]
    pub fn begin_recovery(&mut self) {
        if !self.recovery.is_collecting() {
            self.recovery.begin();
            self.become_follower(self.ballot.term(), None);
        }
    }

    /// Sets the highest index that a connected replica knows to be committed. This replica then
    /// votes for no shorter log, including its own. Such a log could win only if a majority was
    /// rolled back to older copies, and this rule then makes the newest copy lead.
    pub fn set_committed_elsewhere(&mut self, index: Index) {
        self.recovery.set_committed_elsewhere(index);
    }

    /// Returns the report for the recovering replica `peer`. A leader also resets its record of
    /// what `peer` has acknowledged.
    pub fn recovery_report(&mut self, peer: ReplicaId) -> RecoveryReport {
        if self.role == Role::Leader && self.peers.contains_key(&peer) {
            let mut progress = self.new_progress(self.log.last().index.next());
            progress.is_recently_active = true;
            self.peers.insert(peer, progress);
            self.is_flush_due = true;
        }
        RecoveryReport {
            term: self.ballot.term(),
            last: self.log.last(),
            applied: self.log.applied(),
            configuration: self.configuration.clone(),
        }
    }

    /// Processes a report. `from` must have created it after this replica started.
    pub fn on_recovery_report(&mut self, from: ReplicaId, report: RecoveryReport) {
        self.recovery.record(from, report);
        if !self.recovery.is_collecting() || !self.missing_reports().is_empty() {
            return;
        }
        let term = self.recovery.begin_catching_up();
        if self.ballot.term() < term {
            self.become_follower(term, None);
        }
        // This replica may already have voted in this term. Recording a vote prevents a second one.
        if self.ballot.vote().is_none() {
            self.ballot.vote_for(self.config.id);
        }
    }

    /// The voters that have not reported yet, according to the newest known configuration.
    pub fn missing_reports(&self) -> Vec<ReplicaId> {
        self.recovery.missing_reports(self.config.id, self.log.applied(), &self.configuration)
    }

    /// Returns the stage of the recovery. This call ends the recovery once the durable log has
    /// caught up.
    pub fn poll_recovery(&mut self) -> RecoveryStage {
        self.recovery.poll(|| {
            let index = self.log.unstable.persisted();
            let term = self.log.term_of(index).filter(|_| self.ballot.is_durable())?;
            Some(EntryId { index, term })
        })
    }
}
