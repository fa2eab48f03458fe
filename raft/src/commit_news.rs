//! When a follower that holds everything hears what is committed.
//!
//! The commit index goes along with the next entries and heartbeats. A message of its own wakes the
//! follower once more for each entry, which is worth it only where somebody waits for it there.
//! Invariants: at once is the rule, and what a follower that asks for less has to be told at once all
//! the same: what it waits for itself, by a read index or a proposal, and changes of the
//! configuration. For how long the rest may wait is the caller's to say.

use crate::node::RaftNode;
use crate::progress::{Progress, ProgressState};
use crate::types::{Index, ReplicaId, Role};

/// How soon a follower wants to learn that the commit index has advanced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CommitNoticeMode {
    /// The leader sends a commit notice whenever it has no entries to carry the new index.
    #[default]
    Immediate,
    /// The commit index travels with the next append or heartbeat.
    Piggybacked,
}

impl Progress {
    /// Whether the follower should get the commit index in a message of its own.
    pub(crate) fn needs_commit_notice(&self) -> bool {
        self.commit_notice_mode == CommitNoticeMode::Immediate
            || self.is_send_due
            || self.commit_sent < self.commit_awaited
    }

    /// Whether the follower has not been sent the commit index, and no append is about to carry it.
    fn lacks_commit(&self, last: Index, commit: Index) -> bool {
        self.state == ProgressState::Replicate
            && (last < self.next || self.is_deferred())
            && self.commit_sent < commit
    }
}

impl RaftNode {
    /// Sets how soon the follower `peer` wants to learn of commits. The setting lasts until another
    /// replica leads. The caller must reset it when the connection to `peer` closes.
    pub fn set_commit_notice_mode(&mut self, peer: ReplicaId, news: CommitNoticeMode) {
        if let Some(progress) = self.peers.get_mut(&peer) {
            progress.commit_notice_mode = news;
            self.is_flush_due |= self.role == Role::Leader;
        }
    }

    /// Records that the follower `peer` is waiting for the last appended entry. The leader sends it
    /// that entry and its commit without delay.
    pub fn expedite_commit(&mut self, peer: ReplicaId) {
        let last = self.log.last().index;
        self.expedite_commit_of(peer, last);
    }

    pub(crate) fn expedite_commit_of(&mut self, peer: ReplicaId, index: Index) {
        if let Some(progress) = self.peers.get_mut(&peer) {
            progress.commit_awaited = progress.commit_awaited.max(index);
            self.is_flush_due |= self.role == Role::Leader;
        }
    }

    /// Whether a follower has not been sent the commit index, and no append is about to carry it.
    /// The caller bounds this delay by calling [`RaftNode::broadcast_commit`].
    pub fn has_unsent_commit(&self) -> bool {
        let (last, commit) = (self.log.last().index, self.log.commit());
        let mut peers = self.peers.values();
        self.role == Role::Leader && peers.any(|progress| progress.lacks_commit(last, commit))
    }

    /// Sends the commit index, and any deferred entries, to every follower that lacks it,
    /// regardless of its [`CommitNoticeMode`].
    #[inline(never)]
    pub fn broadcast_commit(&mut self) {
        if self.role != Role::Leader {
            return;
        }
        let (last, commit) = (self.log.last().index, self.log.commit());
        for progress in self.peers.values_mut() {
            if progress.lacks_commit(last, commit) {
                progress.is_send_due = true;
                self.is_flush_due = true;
            }
        }
    }
}
