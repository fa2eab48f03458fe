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

/// How soon a follower wants to hear that an entry is committed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CommitNoticeMode {
    /// Each by itself, if there is nothing else to say.
    #[default]
    Immediate,
    /// With whatever is said next.
    Piggybacked,
}

impl Progress {
    /// Whether the commit index is worth a message of its own.
    pub(crate) fn needs_commit_notice(&self) -> bool {
        self.commit_notice_mode == CommitNoticeMode::Immediate
            || self.is_send_due
            || self.commit_sent < self.commit_awaited
    }

    /// Whether it was not told what is committed, and nothing is about to tell it.
    fn lacks_commit(&self, last: Index, commit: Index) -> bool {
        self.state == ProgressState::Replicate
            && (last < self.next || self.is_deferred())
            && self.commit_sent < commit
    }
}

impl RaftNode {
    /// A follower of this leader's says how soon it wants to hear of commits. Counts until another
    /// member leads; to be taken back when the connection with it ends.
    pub fn set_commit_notice_mode(&mut self, peer: ReplicaId, news: CommitNoticeMode) {
        if let Some(progress) = self.peers.get_mut(&peer) {
            progress.commit_notice_mode = news;
            self.is_flush_due |= self.role == Role::Leader;
        }
    }

    /// A follower waits for what was appended last: its commit is told at once.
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

    /// Whether a follower was not told of a commit yet and nothing is about to tell it.
    pub fn has_unsent_commit(&self) -> bool {
        let (last, commit) = (self.log.last().index, self.log.commit());
        let mut peers = self.peers.values();
        self.role == Role::Leader && peers.any(|progress| progress.lacks_commit(last, commit))
    }

    /// Tells the commit index to whoever was not told yet, whatever it asked for.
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
