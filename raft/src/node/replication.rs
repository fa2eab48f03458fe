//! Log replication on the leader and on followers: appends, heartbeats, snapshots, and advancing
//! and announcing the commit index. Snapshot messages carry no data; the caller transfers it.
//!
//! Invariants:
//! - Only entries of the leader's own term are committed by counting replicas.
//! - The leader counts itself as a replica of an entry only once the entry is durable on its disk.
//! - A follower acknowledges only durable entries that match the leader's log.
//! - Proposed entries are sent together, when the caller takes the next `Ready` (the node's batch
//!   of output).
//! - The leader sends no appends to a follower that is receiving a snapshot.
//! - A snapshot never lowers the commit index.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", sections 3.5, 3.6.2, 5 and 10.2;
//! docs/design/replication.md.

use bytes::Bytes;

use super::RaftNode;
use crate::error::StepError;
use crate::message::{AppendOutcome, Body};
use crate::progress::{Inflights, Progress, ProgressState, SnapshotOutcome};
use crate::thrifty::{self, CommitNoticeMode};
use crate::types::{DiskHealth, Entry, EntryId, EntryKind, Index, ReplicaId, Role, Snapshot, Term};

// The leader's side: appends, commits and heartbeats.
impl RaftNode {
    /// Appends an entry in the leader's term. The next flush sends it.
    pub(super) fn append_own(&mut self, kind: EntryKind, data: Bytes) -> EntryId {
        assert!(self.role == Role::Leader);
        let id = self.log.append(self.ballot.term(), kind, data);
        let entry = self.log.entry(id.index).expect("appended in the line before");
        self.uncommitted_size_bytes += self.charge_bytes(entry);
        self.is_flush_due |= !self.peers.is_empty();
        id
    }

    /// The size that an entry counts for in the limit on uncommitted bytes. The first entry of a
    /// term is exempt.
    fn charge_bytes(&self, entry: &Entry) -> usize {
        if entry.index == self.term_start { 0 } else { entry.size_bytes() }
    }

    pub(super) fn reset_peers(&mut self) {
        let next = self.log.last().index.next();
        let ids: Vec<ReplicaId> = self.peers.keys().copied().collect();
        for id in ids {
            let progress = self.new_progress(next);
            self.peers.insert(id, progress);
        }
    }

    pub(super) fn new_progress(&self, next: Index) -> Progress {
        let count_max = self.config.inflight_count_max;
        let size_bytes_max = self.config.inflight_size_bytes_max;
        Progress::new(next, Inflights::new(count_max, size_bytes_max))
    }

    /// Sends the followers what they lack, as far as their windows allow, and processes new reads.
    /// This runs once per step, so entries that were proposed together share an append.
    pub(super) fn flush(&mut self) {
        if self.is_flush_due && self.role == Role::Leader {
            self.choose_quorum();
            let mut peers = std::mem::take(&mut self.peers);
            for (id, progress) in &mut peers {
                while self.maybe_send_append(*id, progress) {}
                self.maybe_send_offer(*id, progress);
            }
            self.peers = peers;
        }
        self.is_flush_due = false;
        self.flush_reads();
    }

    /// Sends one append or commit notice, if the follower needs one and is not paused. Returns
    /// whether an append was sent.
    fn maybe_send_append(&mut self, to: ReplicaId, progress: &mut Progress) -> bool {
        let is_behind =
            progress.next <= self.log.last().index || progress.commit_sent < self.log.commit();
        if !is_behind || progress.is_paused() {
            return false;
        }
        let has_all_entries = self.log.last().index < progress.next;
        if progress.is_deferred() && !has_all_entries {
            return false;
        }
        if has_all_entries && progress.state == ProgressState::Replicate {
            if progress.needs_commit_notice() {
                self.send_commit(to, progress);
            }
            return false;
        }
        self.send_append(to, progress)
    }

    /// Sends a commit notice to a follower that has been sent all entries. Unlike an empty append
    /// it needs no response, which saves a message and a wake-up per proposal.
    fn send_commit(&mut self, to: ReplicaId, progress: &mut Progress) {
        let previous = self.log.last();
        assert!(progress.next == previous.index.next());
        let commit = self.log.commit();
        progress.commit_sent = commit;
        progress.thrifty.on_everything_sent();
        self.send_now(to, Body::Commit { previous, commit });
    }

    /// Sends an append with as many entries as allowed. If the entries have been compacted, starts
    /// a snapshot instead and returns false.
    fn send_append(&mut self, to: ReplicaId, progress: &mut Progress) -> bool {
        let previous = progress.next.previous();
        let Some(term) = self.log.term_of(previous) else {
            self.maybe_send_snapshot(to, progress);
            return false;
        };
        let mut entries = Vec::new();
        if !progress.is_paused() && progress.next <= self.log.last().index {
            let size_bytes = self
                .log
                .read(progress.next, self.config.append_size_bytes_max, &mut entries)
                .expect("next - 1 is in the log and next <= last");
            let last = entries.last().expect("read returns at least one entry").index;
            progress.on_sent(last, size_bytes);
        } else if progress.state == ProgressState::Probe {
            progress.is_probe_sent = true;
        }
        let sent = entries.last().map_or(previous, |entry| entry.index);
        let commit = self.log.commit();
        progress.commit_sent = progress.commit_sent.max(commit.min(sent));
        if self.log.last().index <= sent {
            progress.thrifty.on_everything_sent();
        }
        let body = Body::Append { previous: EntryId { index: previous, term }, commit, entries };
        self.send_now(to, body);
        true
    }

    pub(super) fn on_append_response(
        &mut self,
        from: ReplicaId,
        outcome: AppendOutcome,
        disk: DiskHealth,
    ) -> Result<(), StepError> {
        let last = self.log.last().index;
        if self.role != Role::Leader || !self.peers.contains_key(&from) {
            return Ok(());
        }
        match outcome {
            AppendOutcome::Accepted { matched } if last < matched => Err(StepError::Malformed),
            AppendOutcome::Accepted { matched } => {
                self.on_accepted(from, matched, disk);
                Ok(())
            }
            AppendOutcome::Rejected { previous, hint } => {
                self.mark_active(from, disk);
                self.on_rejected(from, previous, hint);
                Ok(())
            }
            AppendOutcome::Uninitialized => {
                self.mark_active(from, disk);
                if let Some(mut progress) = self.peers.remove(&from) {
                    self.maybe_send_snapshot(from, &mut progress);
                    self.peers.insert(from, progress);
                }
                Ok(())
            }
        }
    }

    fn mark_active(&mut self, from: ReplicaId, disk: DiskHealth) {
        if let Some(progress) = self.peers.get_mut(&from) {
            progress.is_recently_active = true;
            progress.disk = disk;
        }
    }

    fn on_accepted(&mut self, from: ReplicaId, matched: Index, disk: DiskHealth) {
        let base = self.log.base().index;
        let Some(progress) = self.peers.get_mut(&from) else {
            return;
        };
        (progress.is_recently_active, progress.disk) = (true, disk);
        let has_advanced = progress.maybe_advance(matched);
        // The offer takes the place of a commit notice. If it was ignored, a heartbeat does.
        progress.commit_sent = progress.commit_sent.max(progress.offer_sent.min(matched));
        match progress.state {
            ProgressState::Probe if progress.matched == matched => progress.become_replicate(),
            ProgressState::Probe => {}
            ProgressState::Replicate => progress.inflights.free_to(matched),
            // The follower has reached the leader's log, whether through this snapshot or another.
            ProgressState::Snapshot { .. } if base <= progress.matched => {
                progress.become_replicate();
            }
            ProgressState::Snapshot { pending } if pending <= matched => progress.become_probe(),
            ProgressState::Snapshot { .. } => {}
        }
        self.is_flush_due = true;
        if has_advanced {
            self.maybe_commit();
        }
        self.maybe_send_timeout_now(from);
    }

    #[cold]
    #[inline(never)]
    fn on_rejected(&mut self, from: ReplicaId, previous: Index, hint: EntryId) {
        // No entry of the follower after `hint` can match. Neither can an entry of this log whose
        // term is later than the hint's. This skips whole terms on both sides.
        let agreed = if Term(0) < hint.term {
            self.log.last_at_most(hint.index, hint.term).index
        } else {
            hint.index.min(self.log.last().index)
        };
        if let Some(progress) = self.peers.get_mut(&from) {
            self.is_flush_due |= progress.maybe_step_back(previous, agreed);
        }
    }

    /// Commits the entries that are durable on a quorum, provided that the last of them is from the
    /// current term (thesis, figure 3.7).
    pub(super) fn maybe_commit(&mut self) {
        assert!(self.role == Role::Leader);
        let durable = self.quorum_reached(self.log.unstable.persisted().0, |peer| peer.matched.0);
        let reached = Index(durable).min(self.log.last().index);
        let before = self.log.commit();
        if reached <= before || reached < self.term_start {
            return;
        }
        assert!(self.log.term_of(reached) == Some(self.ballot.term()));
        let commit = self.cap_at_change(reached);
        if commit <= before {
            return;
        }
        let committed = self.log.iter_between(before, commit);
        let size_bytes: usize = committed
            .filter(|entry| entry.term == self.ballot.term())
            .map(|entry| self.charge_bytes(entry))
            .sum();
        assert!(size_bytes <= self.uncommitted_size_bytes);
        self.uncommitted_size_bytes -= size_bytes;
        self.log.commit_to(commit);
        self.is_flush_due |= !self.peers.is_empty();
        if self.log.applied() < self.pending_configuration {
            // Members that a configuration change adds or removes must learn of its commit
            // promptly.
            self.broadcast_commit();
        }
        self.respond_to_remote_reads();
        self.reads.flush_again();
    }

    /// Caps `commit` at the first unapplied configuration change, because later entries need the
    /// new configuration's quorum. Without the cap, a new leader could commit two changes with the
    /// quorum that preceded both.
    fn cap_at_change(&self, commit: Index) -> Index {
        if self.pending_configuration <= self.log.applied() {
            return commit;
        }
        self.log.first_unapplied_change(commit).unwrap_or(commit)
    }

    /// Sends the periodic heartbeat to every follower.
    pub(super) fn broadcast_heartbeat(&mut self) {
        assert!(self.role == Role::Leader);
        self.timers.reset_heartbeat();
        self.round += 1;
        self.on_round_sent_to_all();
        let mut peers = std::mem::take(&mut self.peers);
        for (id, progress) in &mut peers {
            progress.is_resend_due = true;
            self.send_heartbeat(*id, progress);
        }
        self.peers = peers;
    }

    pub(super) fn send_heartbeat(&mut self, to: ReplicaId, progress: &Progress) {
        // The commit index is capped because the follower may have different entries beyond its
        // match index.
        let commit = self.log.commit().min(progress.matched);
        let round = self.round;
        let disk = self.health.disk;
        self.send_now(to, Body::Heartbeat { commit, round, disk });
    }

    pub(super) fn on_heartbeat_response(&mut self, from: ReplicaId, round: u64, disk: DiskHealth) {
        if self.role != Role::Leader || self.round < round {
            return;
        }
        self.mark_active(from, disk);
        let last = self.log.last().index;
        let Some(progress) = self.peers.get_mut(&from) else {
            return;
        };
        progress.round = progress.round.max(round);
        let is_probe = progress.state == ProgressState::Probe;
        let is_snapshot = matches!(progress.state, ProgressState::Snapshot { .. });
        if progress.is_resend_due && !is_snapshot && (is_probe || progress.matched < last) {
            // Appends in flight may have been lost. Even an empty append reveals that.
            progress.is_resend_due = false;
            progress.is_probe_sent = false;
            self.resend_append(from);
        }
        self.choose_quick_followers();
        self.confirm_reads();
    }

    fn resend_append(&mut self, to: ReplicaId) {
        if let Some(mut progress) = self.peers.remove(&to) {
            self.send_append(to, &mut progress);
            self.peers.insert(to, progress);
        }
    }

    /// Reports that messages to `peer` may have been lost. The leader goes back to probing that
    /// follower.
    pub fn report_unreachable(&mut self, peer: ReplicaId) {
        if self.role != Role::Leader {
            return;
        }
        if let Some(progress) = self.peers.get_mut(&peer)
            && progress.state == ProgressState::Replicate
        {
            progress.become_probe();
            // Another follower may have to replace it in the thrifty quorum.
            self.is_flush_due = true;
        }
    }
}

// The leader's side: thrifty replication and commit notices. The `thrifty` module has the policy.
impl RaftNode {
    /// Chooses the followers that get new entries immediately.
    #[inline(never)]
    fn choose_quorum(&mut self) {
        let own = self.config.id;
        let is_settled = !self.configuration.is_joint()
            && self.is_voter(own)
            && self.pending_configuration <= self.log.applied()
            && !self.transfer.is_active();
        if !is_settled {
            thrifty::include_all(&mut self.peers);
            return;
        }
        let commit = self.log.commit();
        let is_late = self.log.unstable.persisted() < commit
            || self.health.is_disk_slow
            || self.health.disk.is_stuck;
        thrifty::choose_quorum(&mut self.peers, &self.configuration, own, is_late, commit);
    }

    /// Sets how soon the follower `peer` wants to learn of commits. The setting lasts until another
    /// replica leads. The caller must reset it when the connection to `peer` closes.
    pub fn set_commit_notice_mode(&mut self, peer: ReplicaId, mode: CommitNoticeMode) {
        if let Some(progress) = self.peers.get_mut(&peer) {
            progress.thrifty.set_mode(mode);
            self.is_flush_due |= self.role == Role::Leader;
        }
    }

    /// Records that the follower `peer` is waiting for the last appended entry. The leader sends it
    /// that entry and its commit without delay.
    pub fn expedite_commit(&mut self, peer: ReplicaId) {
        let last = self.log.last().index;
        self.expedite_commit_of(peer, last);
    }

    pub(super) fn expedite_commit_of(&mut self, peer: ReplicaId, index: Index) {
        if let Some(progress) = self.peers.get_mut(&peer) {
            progress.thrifty.await_commit(index);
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
                progress.thrifty.end_delay();
                self.is_flush_due = true;
            }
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
        for progress in self.peers.values_mut().filter(|progress| progress.is_deferred()) {
            progress.thrifty.end_delay();
        }
        self.is_flush_due = true;
    }
}

// The leader's side: snapshots.
impl RaftNode {
    /// Asks the caller to send the newest checkpoint, if the follower is active and the checkpoint
    /// would let it catch up.
    #[cold]
    #[inline(never)]
    fn maybe_send_snapshot(&mut self, to: ReplicaId, progress: &mut Progress) {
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

    /// Reports that the snapshot for `peer` has moved on to the newest checkpoint, so that a long
    /// transfer does not hold back the log.
    pub fn report_snapshot_renewed(&mut self, peer: ReplicaId) {
        let last = self.checkpoint.last.index;
        if let Some(progress) = self.peers.get_mut(&peer).filter(|_| self.role == Role::Leader)
            && matches!(progress.state, ProgressState::Snapshot { pending } if pending < last)
            && progress.matched < last
        {
            progress.become_snapshot(last);
        }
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

// The follower's side.
impl RaftNode {
    pub(super) fn on_append(
        &mut self,
        from: ReplicaId,
        previous: EntryId,
        commit: Index,
        entries: Vec<Entry>,
    ) -> Result<(), StepError> {
        assert!(self.role == Role::Follower);
        if self.recovery.is_collecting() {
            return Ok(());
        }
        if self.configuration.members().next().is_none() {
            // Configuration changes in the log are relative to the initial configuration, which
            // this replica lacks. Applying the entry that adds this replica to an empty
            // configuration would make it a group of its own.
            self.respond_to_append(from, AppendOutcome::Uninitialized);
            return Ok(());
        }
        if previous.index < self.log.base().index {
            // These entries were compacted here, so they are committed and must match every
            // leader's. A later term at a committed index disproves that: a majority has been
            // rolled back to an older state.
            let committed = self.log.committed();
            let mut ids = std::iter::once(previous).chain(entries.iter().map(Entry::id));
            if let Some(id) = ids.find(|id| id.index <= committed.index && committed.term < id.term)
            {
                return Err(StepError::CommittedConflict { index: id.index });
            }
            self.respond_to_append(from, AppendOutcome::Accepted { matched: self.log.commit() });
            return Ok(());
        }
        if !self.log.matches(previous) {
            if previous.index <= self.log.commit() {
                return Err(StepError::CommittedConflict { index: previous.index });
            }
            let hint = self.log.last_at_most(previous.index, previous.term);
            let outcome = AppendOutcome::Rejected { previous: previous.index, hint };
            self.respond_to_append(from, outcome);
            return Ok(());
        }
        if !entries.is_empty() && self.log.is_apply_behind(self.config.unapplied_size_bytes_max) {
            // Backpressure: accepting the entries would pile them up in memory. The leader treats
            // the append as lost and resends it, and its window holds back later entries.
            return Ok(());
        }
        let matched = self.log.append_after(previous, entries)?;
        self.log.commit_to(commit.min(matched));
        let matched = matched.max(self.log.commit());
        self.respond_to_append(from, AppendOutcome::Accepted { matched });
        Ok(())
    }

    pub(super) fn on_commit(
        &mut self,
        from: ReplicaId,
        previous: EntryId,
        commit: Index,
    ) -> Result<(), StepError> {
        assert!(self.role == Role::Follower);
        if previous.index < self.log.base().index {
            return Ok(());
        }
        if !self.log.matches(previous) || self.recovery.is_collecting() {
            // An earlier append was lost. Handle the notice as an empty append, so that the leader
            // finds out.
            return self.on_append(from, previous, commit, Vec::new());
        }
        self.log.commit_to(commit.min(previous.index));
        Ok(())
    }

    #[inline(never)]
    fn respond_to_append(&mut self, to: ReplicaId, outcome: AppendOutcome) {
        let disk = self.health.disk;
        self.send_after_persist(to, Body::AppendResponse { outcome, disk });
    }

    pub(super) fn on_heartbeat(&mut self, from: ReplicaId, commit: Index, round: u64) {
        assert!(self.role == Role::Follower);
        if self.log.last().index < commit {
            // The leader caps this index at what this replica acknowledged, so this replica has
            // lost entries.
            self.begin_recovery();
        }
        if self.recovery.is_collecting() {
            return;
        }
        self.log.commit_to(commit);
        let disk = self.health.disk;
        self.send_now(from, Body::HeartbeatResponse { round, disk });
    }

    /// Handles a snapshot whose data the caller has received in full but not yet installed.
    #[cold]
    #[inline(never)]
    pub(super) fn on_snapshot(&mut self, from: ReplicaId, snapshot: Snapshot) {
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
