//! Linearizable reads without a log entry, through the read-index protocol.
//!
//! The leader takes the highest index that may be committed as the read index, and then confirms that
//! it is still the leader. A follower requests a read index from the leader. The pending reads are
//! kept in [`ReadQueue`](crate::read_index::ReadQueue).
//!
//! Invariants:
//! - A read's index is taken after the read arrived.
//! - A read is confirmed only by a quorum that was in the leader's term after the read arrived. A
//!   heartbeat round shows that. So does a follower's request, for that follower and its own reads.
//! - A round is withheld from a voter only while it is the one round in flight.
//! - A leader confirms no read until an entry of its term is committed.
//!
//! The leader confirms a follower's read without a round only under the conditions below. Each has a scenario
//! of the model checker that fails without it (`tests/sim/mutants/list/round_trips.rs`), or a test in a file
//! named `round_trips.rs`.
//!
//! | Condition | Evidence |
//! |---|---|
//! | The request has the leader's term. | Test `only_a_request_of_the_leaders_term_is_counted` |
//! | The leader has committed an entry of its term. | Scenario `a_follower_reads_during_an_election` |
//! | The two are a quorum. | Scenario `a_learner_reads`; test `the_pair_must_be_a_quorum_of_both_halves` |
//! | The request confirms only its own reads. | Scenario `a_follower_and_a_deposed_leader_read` |
//! | The follower is not waiting for recovery reports. | Scenario `a_follower_reads_after_a_rollback` |
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", section 6.4;
//! docs/design/replication.md.

use super::RaftNode;
use crate::error::ReadError;
use crate::message::Body;
use crate::progress::Progress;
use crate::read_index::{Origin, RemoteRead};
use crate::types::{Index, ReplicaId, Role};

impl RaftNode {
    /// Requests the index that a linearizable read must wait for. A later Ready returns `context`
    /// in either `read_states` or `reads_lost`.
    ///
    /// # Errors
    /// [`ReadError`] if the read was not queued.
    pub fn read_index(&mut self, context: u64) -> Result<(), ReadError> {
        if self.leader.is_none() {
            return Err(ReadError::NoLeader);
        }
        if self.config.reads_count_max <= self.reads.count() {
            return Err(ReadError::TooManyReads);
        }
        self.reads.push(Origin::Local(context));
        Ok(())
    }

    /// Whether any read waits for its index.
    pub fn has_pending_reads(&self) -> bool {
        0 < self.reads.count()
    }

    /// Whether the next Ready has the result of a read.
    pub fn has_confirmed_reads(&self) -> bool {
        self.reads.has_results()
    }

    /// Reports that the connection to `peer` closed. Its read-index requests are dropped, and it
    /// repeats them after reconnecting. This includes [`RaftNode::report_unreachable`].
    pub fn report_closed(&mut self, peer: ReplicaId) {
        if self.leader == Some(peer) {
            // The offer must not outlive the incarnation that made it.
            self.offer_accepted = Index(0);
        }
        self.reads.forget(peer);
        self.outbox.drop_read_responses(peer);
        self.report_unreachable(peer);
    }

    pub(super) fn on_read_index_request(&mut self, from: ReplicaId, round: u64, is_counted: bool) {
        // It is safe to drop the request: the follower repeats it or learns of another leader.
        if self.role != Role::Leader {
            return;
        }
        if is_counted && self.is_quorum_with(from) && self.is_term_committed() {
            let index = self.commit_bound();
            self.respond_to_read(RemoteRead { follower: from, round, index });
            self.want_offer(from, index);
        } else if self.reads.count() < self.config.reads_count_max {
            self.reads.push(Origin::Remote(from, round));
        }
    }

    pub(super) fn on_read_index_response(&mut self, from: ReplicaId, round: u64, index: Index) {
        if self.leader == Some(from) && self.role == Role::Follower {
            self.reads.confirm_forwarded(round, index);
        }
    }

    /// Confirms new reads, or sends the heartbeat round or the request that they need.
    pub(super) fn flush_reads(&mut self) {
        let work = self.reads.take_work();
        match self.role {
            Role::Leader if work.has_new_reads => self.flush_leader_reads(),
            Role::Follower if work.has_new_reads || work.is_retry_due => self.forward_reads(),
            _ => {}
        }
    }

    #[inline(never)]
    fn flush_leader_reads(&mut self) {
        // Until then, the commit index may be behind writes that the previous leader acknowledged.
        if !self.is_term_committed() {
            return;
        }
        let index = self.commit_bound();
        if self.is_sole_quorum() {
            self.reads.confirm_new(index);
            self.respond_to_remote_reads();
            return;
        }
        if self.config.read_rounds_count_max <= self.reads.rounds_in_flight() {
            return;
        }
        self.round += 1;
        // A round beside another goes to all voters. It confirms the earlier one too, if that is held up.
        let is_lone = self.reads.rounds_in_flight() == 0;
        if is_lone && self.quorum_reached(1, |peer| peer.is_quick.into()) == 1 {
            self.is_round_thrifty = true;
            self.send_round(|peer| peer.is_quick);
        } else {
            self.on_round_sent_to_all();
            self.send_round(|_| true);
        }
        self.reads.join_round(self.round, index);
    }

    fn send_round(&mut self, is_asked: impl Fn(&Progress) -> bool) {
        let peers = std::mem::take(&mut self.peers);
        for (id, progress) in &peers {
            if self.is_voter(*id) && is_asked(progress) {
                self.send_heartbeat(*id, progress);
            }
        }
        self.peers = peers;
    }

    pub(super) fn on_round_sent_to_all(&mut self) {
        self.is_round_thrifty = false;
        self.contested_round.get_or_insert(self.round);
    }

    /// Lone rounds go to the followers that have just completed the quorum of a round that went to all.
    pub(super) fn choose_quick_followers(&mut self) {
        if let Some(round) = self.contested_round
            && round <= self.quorum_reached(self.round, |peer| peer.round)
        {
            self.contested_round = None;
            self.peers.values_mut().for_each(|peer| peer.is_quick = round <= peer.round);
        }
    }

    /// The round that reads wait for, if it went to a bare quorum. The caller bounds their delay by calling
    /// [`RaftNode::release_held_round`].
    pub fn held_round(&self) -> Option<u64> {
        let is_held = self.is_round_thrifty && self.role == Role::Leader;
        (is_held && self.reads.has_waiting()).then_some(self.round)
    }

    /// Sends the held round to the other voters too, because the quick followers are taking too long.
    #[cold]
    #[inline(never)]
    pub fn release_held_round(&mut self) {
        if self.held_round().is_some() {
            self.on_round_sent_to_all();
            // The quick followers may have changed since the round was sent.
            let round = self.round;
            self.send_round(|peer| peer.round < round);
        }
    }

    #[inline(never)]
    fn forward_reads(&mut self) {
        if let Some(leader) = self.leader {
            let round = self.reads.forward();
            let is_counted = !self.recovery.is_collecting();
            self.send_now(leader, Body::ReadIndexRequest { round, is_counted });
        }
    }

    /// Whether an entry of the leader's own term is committed.
    fn is_term_committed(&self) -> bool {
        assert!(self.role == Role::Leader);
        Index(0) < self.term_start && self.term_start <= self.log.commit()
    }

    /// Confirms the reads whose heartbeat round a quorum has acknowledged.
    pub(super) fn confirm_reads(&mut self) {
        assert!(self.role == Role::Leader);
        if self.reads.has_waiting() {
            let acknowledged = self.quorum_reached(self.round, |peer| peer.round);
            self.reads.confirm_rounds(acknowledged);
            self.respond_to_remote_reads();
        }
    }

    /// Responds to the confirmed reads whose index is committed. A follower that is not counted gets no
    /// offer, so it loses nothing by the wait.
    pub(super) fn respond_to_remote_reads(&mut self) {
        while let Some(read) = self.reads.pop_confirmed_remote(self.log.commit()) {
            self.respond_to_read(read);
        }
    }

    fn respond_to_read(&mut self, RemoteRead { follower, round, index }: RemoteRead) {
        self.send_now(follower, Body::ReadIndexResponse { round, index });
        self.expedite_commit_of(follower, index);
    }
}
