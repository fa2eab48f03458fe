//! Whom a commit needs: entries leave at once for a quorum, and for the others a little later, many together.
//!
//! Each replica that writes an entry by itself is woken, writes, syncs and answers for it; those beyond the
//! quorum do that for nothing. Known as thriftiness (Moraru, Andersen, Kaminsky: There Is More Consensus
//! in Egalitarian Parliaments, 2013).
//! Invariants: entries are held back only from a follower that said that it can wait for news, and
//! only while a quorum without it gets them at once and was not slower than others before; never under a joint
//! configuration, during a change of one or a transfer. For how long is the caller's to say.

use std::collections::BTreeMap;

use crate::commit_news::CommitNoticeMode;
use crate::node::RaftNode;
use crate::progress::{Progress, ProgressState};
use crate::quorum::{MEMBERS_COUNT_MAX, majority_count};
use crate::types::{Index, ReplicaId, Role};

/// Whom a quorum takes first, the lowest: who is not behind, who gets the entries in any case, who belonged
/// to it before.
type Rank = (bool, bool, bool, ReplicaId);

impl Progress {
    /// Whether entries may reach it later: no quorum needs it, and nobody there waits.
    pub(crate) fn is_deferred(&self) -> bool {
        !self.is_in_quorum && !self.is_send_due && self.can_wait()
    }

    /// Whether it was told of everything that somebody there waits for, and wants no more at once.
    fn can_wait(&self) -> bool {
        self.state == ProgressState::Replicate
            && self.commit_notice_mode == CommitNoticeMode::Piggybacked
            && self.commit_awaited <= self.commit_sent
    }

    fn rank(&self, id: ReplicaId, commit: Index) -> Rank {
        // Others were quicker with what it was sent as well.
        let is_behind = self.matched < commit.min(self.next.previous());
        let is_late = is_behind || self.state != ProgressState::Replicate || self.disk.is_stuck;
        (is_late, self.can_wait(), !self.is_in_quorum, id)
    }
}

impl RaftNode {
    /// Says of each follower whether a quorum counts on it for now.
    #[inline(never)]
    pub(crate) fn choose_quorum(&self, peers: &mut BTreeMap<ReplicaId, Progress>) {
        assert!(self.role == Role::Leader);
        let own = self.config.id;
        let is_settled = !self.configuration.is_joint()
            && self.is_voter(own)
            && self.pending_configuration <= self.log.applied()
            && self.transfer.is_none();
        if !is_settled {
            peers.values_mut().for_each(|progress| progress.is_in_quorum = true);
            return;
        }
        let mut ranks = [(true, true, true, ReplicaId(u64::MAX)); MEMBERS_COUNT_MAX];
        let commit = self.log.commit();
        let is_late = self.log.unstable.persisted() < commit
            || self.health.is_disk_slow
            || self.health.disk.is_stuck;
        ranks[0] = (is_late, false, false, own);
        let mut count = 1;
        for (id, progress) in peers.iter().filter(|(id, _)| self.is_voter(**id)) {
            ranks[count] = progress.rank(*id, commit);
            count += 1;
        }
        assert!(count == self.configuration.voters.len());
        ranks[..count].sort_unstable();
        let last_needed = ranks[majority_count(count) - 1];
        for (id, progress) in peers {
            progress.is_in_quorum = self.is_voter(*id) && progress.rank(*id, commit) <= last_needed;
        }
    }

    /// Whether an entry is uncommitted while a deferred follower has not been sent it. The caller
    /// bounds this delay by calling [`RaftNode::release_held_entries`].
    pub fn has_held_entries(&self) -> bool {
        let last = self.log.last().index;
        let is_held = |progress: &Progress| progress.is_deferred() && progress.next <= last;
        self.role == Role::Leader && self.log.commit() < last && self.peers.values().any(is_held)
    }

    /// Sends the held entries to all followers, because the chosen quorum is taking too long. The
    /// followers that acknowledge first form the next quorum.
    #[cold]
    #[inline(never)]
    pub fn release_held_entries(&mut self) {
        if !self.has_held_entries() {
            return;
        }
        for progress in self.peers.values_mut() {
            progress.is_send_due |= progress.is_deferred();
        }
        self.is_flush_due = true;
    }
}
