//! State transfer as Raft sees it: when one is needed, and what becomes of the log when it arrived.
//!
//! Invariants: while a transfer runs no append is sent; a snapshot never takes back what is
//! committed; the pages themselves travel outside this crate. Source: Raft thesis section 5;
//! fact sheet of scenarios E; storage.md, "State transfer".

use crate::message::{AppendOutcome, Body};
use crate::node::RaftNode;
use crate::progress::{Progress, ProgressState};
use crate::replication::SnapshotOutcome;
use crate::types::{Index, ReplicaId, Role, Snapshot};

// The leader.
impl RaftNode {
    /// Reports a durable checkpoint that the caller can send as a snapshot. A checkpoint older than
    /// the last one is ignored.
    pub fn checkpointed(&mut self, checkpoint: Snapshot) {
        assert!(checkpoint.last.index <= self.log.applied());
        if self.checkpoint.last.index < checkpoint.last.index {
            self.checkpoint = checkpoint;
            // A follower may have been waiting for a usable checkpoint.
            self.is_flush_due |= !self.peers.is_empty();
        }
    }

    /// Reports that the caller replaced its state with `snapshot`, which must end at a committed,
    /// unapplied entry of the log. The entries that it covers are no longer returned for applying,
    /// and its configuration takes effect.
    pub fn snapshot_adopted(&mut self, snapshot: &Snapshot) {
        let was_capped = self.log.applied() < self.pending_configuration;
        self.log.adopt(snapshot.last.index);
        if self.configuration != snapshot.configuration {
            self.change_configuration(snapshot.configuration.clone());
        }
        self.on_applied(was_capped);
    }

    /// Asks the caller to send the newest checkpoint, if the follower is active and the checkpoint
    /// would let it catch up.
    #[cold]
    #[inline(never)]
    pub(crate) fn maybe_send_snapshot(&mut self, to: ReplicaId, progress: &mut Progress) {
        let last = self.checkpoint.last;
        let is_useful = progress.matched < last.index && self.log.base().index <= last.index;
        let is_running = matches!(progress.state, ProgressState::Snapshot { .. });
        if !progress.is_recently_active || !is_useful || is_running {
            return;
        }
        progress.become_snapshot(last.index);
        let snapshot = self.checkpoint.clone();
        self.send_now(to, Body::Snapshot { snapshot });
    }

    /// Reports that the caller has finished or aborted sending a snapshot to `peer`.
    pub fn report_snapshot(&mut self, peer: ReplicaId, outcome: SnapshotOutcome) {
        if self.role != Role::Leader {
            return;
        }
        let Some(progress) = self.peers.get_mut(&peer) else {
            return;
        };
        if !matches!(progress.state, ProgressState::Snapshot { .. }) {
            return;
        }
        if outcome == SnapshotOutcome::Failed {
            // Resume from the follower's match index, as if the snapshot had never started.
            progress.state = ProgressState::Snapshot { pending: progress.matched };
        }
        progress.become_probe();
        // Wait for the follower's response to the snapshot or to a heartbeat before the next
        // append.
        progress.is_probe_sent = true;
    }

    /// The lowest index that a follower will need after the snapshot that it is being sent. The
    /// caller should keep the log from there on, as far as its memory limit allows.
    pub fn first_index_needed_after_snapshot(&self) -> Option<Index> {
        let pending = self.peers.values().filter_map(|progress| match progress.state {
            ProgressState::Snapshot { pending } => Some(pending.next()),
            ProgressState::Probe | ProgressState::Replicate => None,
        });
        pending.min().filter(|_| self.role == Role::Leader)
    }
}

// The follower.
impl RaftNode {
    /// Handles a snapshot whose data the caller has received in full but not yet installed.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_snapshot(&mut self, from: ReplicaId, snapshot: Snapshot) {
        assert!(self.role == Role::Follower);
        if self.recovery.is_collecting() {
            return;
        }
        let last = snapshot.last;
        if last.index <= self.log.commit() {
            self.respond_to_append(from, AppendOutcome::Accepted { matched: self.log.commit() });
            return;
        }
        if self.log.matches(last) {
            // The log already has these entries, and a snapshot contains only committed ones.
            self.log.commit_to(last.index);
        } else {
            self.log.restore(last);
            self.install_configuration(snapshot.configuration.clone());
            self.checkpoint = snapshot.clone();
            self.snapshot_received = Some(snapshot);
        }
        assert!(last.index <= self.log.commit());
        self.respond_to_append(from, AppendOutcome::Accepted { matched: last.index });
    }
}
