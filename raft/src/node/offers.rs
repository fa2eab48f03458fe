//! Commit offers, which let a follower commit without waiting for the leader to count its
//! acknowledgement.
//!
//! An offer says that an entry is committed as soon as it is durable on the receiver. The leader
//! alone decides whether the two are a quorum, because a follower's configuration may be out of date.
//!
//! Invariants:
//! - The leader offers only what the follower's acknowledgement would commit: an entry of its term
//!   that is durable on its own disk, while no configuration change is pending.
//! - A follower accepts an offer only for an entry that it already holds and would acknowledge.
//! - A read index is at least the highest index offered in the term. Reads therefore wait for offered
//!   entries, so only those that a follower waits for are offered.
//!
//! Each condition has a scenario of the model checker that fails without it
//! (`tests/sim/mutants/list/round_trips.rs`), or a test in a file named `round_trips.rs`.
//!
//! | Condition | Evidence |
//! |---|---|
//! | Both copies are durable. | Scenario `an_offer_and_crashes` |
//! | The follower holds the leader's entry. | Test `an_offer_needs_the_leaders_entry` |
//! | No configuration change is pending. | Scenario `an_offer_during_a_growth` |
//! | The two are a quorum. | Test `a_follower_that_lags_a_growth_to_five_voters_takes_two_round_trips` |
//! | The follower is not waiting for recovery reports. | Test `a_recovering_follower_accepts_no_offer` |
//! | The leader has not restarted. | Test `an_offer_ends_with_its_connection_and_with_a_recovery` |
//! | A read index covers the offered entries. | Scenario `an_offer_and_reads` |
//!
//! Source: docs/design/replication.md.

use super::RaftNode;
use crate::message::Body;
use crate::progress::{Progress, ProgressState};
use crate::types::{EntryId, Index, ReplicaId, Role};

// The leader's side.
impl RaftNode {
    /// Like [`RaftNode::expedite_commit`], but also lets `peer` commit the entry by itself if it forms
    /// a quorum with this leader. `peer` must understand [`Body::CommitOffer`].
    pub fn offer_commit(&mut self, peer: ReplicaId) {
        self.expedite_commit(peer);
        self.want_offer(peer, self.log.last().index);
    }

    pub(super) fn want_offer(&mut self, peer: ReplicaId, index: Index) {
        if let Some(progress) = self.peers.get_mut(&peer) {
            progress.offer_wanted = progress.offer_wanted.max(index);
        }
    }

    /// Whether a follower waits for an offer of an uncommitted entry.
    pub(super) fn is_offer_wanted(&self) -> bool {
        self.peers.values().any(|it| it.offer_sent.max(self.log.commit()) < it.offer_wanted)
    }

    /// Sends the follower `to` a commit offer, if it waits for one. The offer covers only entries that
    /// were sent to it and are durable on this leader, because the follower's copy must complete a
    /// quorum. For example, if it waits for entry 12, and this leader has sent 12 but synced only 10,
    /// the offer is for 10.
    pub(super) fn maybe_send_offer(&mut self, to: ReplicaId, progress: &mut Progress) {
        let durable = self.log.unstable.persisted();
        let index = progress.offer_wanted.min(progress.next.previous()).min(durable);
        let is_useful = progress.offer_sent.max(self.log.commit()) < index
            && progress.state == ProgressState::Replicate
            && !progress.disk.is_stuck;
        // No configuration change may be pending. A new leader counts the first entry of its term as
        // one, so once this holds, all uncommitted entries are of this term.
        let is_settled = self.pending_configuration <= self.log.applied();
        if is_useful && is_settled && self.is_quorum_with(to) {
            progress.offer_sent = index;
            self.offered = self.offered.max(index);
            self.send_now(to, Body::CommitOffer { index });
        }
    }

    /// The highest index that any replica may have committed in this leader's term.
    pub(super) fn commit_bound(&self) -> Index {
        self.log.commit().max(self.offered)
    }
}

// The follower's side.
impl RaftNode {
    pub(super) fn on_commit_offer(&mut self, from: ReplicaId, index: Index) {
        let is_held = self.log.matches(EntryId { index, term: self.ballot.term() });
        if is_held && self.leader == Some(from) && !self.recovery.is_collecting() {
            self.offer_accepted = self.offer_accepted.max(index);
            self.commit_offered();
        }
    }

    /// Commits the offered entries that are durable here.
    pub(super) fn commit_offered(&mut self) {
        assert!(self.role == Role::Follower);
        self.log.commit_to(self.offer_accepted.min(self.log.unstable.persisted()));
    }
}
