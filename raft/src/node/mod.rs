//! [`RaftNode`], the state of one replica, and the methods with which the caller drives it: inputs,
//! the `Ready` loop, and applying entries and configuration changes.
//!
//! The message handlers are in `election`, `replication`, `offers` and `reads`.
//!
//! Invariants:
//! - A message that depends on durable state waits until that state has been persisted.
//! - Time advances only through ticks, and all randomness comes from the configured seed.
//! - A configuration takes effect when its entry is applied, so every replica switches at the same
//!   index.
//! - A leader proposes a configuration change only after it has applied the previous change and the
//!   first entry of its term.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", figure 3.1 and chapter 4.

mod election;
mod offers;
mod reads;
mod replication;

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::ballot::{Ballot, BallotState};
use crate::config::Config;
use crate::disk_monitor::DiskHandover;
use crate::error::{ChangeError, LogError, ProposeError, StartError, StepError};
use crate::leader_transfer::LeaderTransfer;
use crate::log::RaftLog;
use crate::membership::{self, ConfigurationChange};
use crate::message::{Body, Message, Verdict};
use crate::outbox::Outbox;
use crate::progress::{Peers, Progress};
use crate::quorum::joint_reached;
use crate::read_index::ReadQueue;
use crate::ready::Ready;
use crate::recovery::Recovery;
use crate::status::{PeerStatus, Status};
use crate::timers::Timers;
use crate::types::{
    Configuration, Entry, EntryId, EntryKind, HardState, Index, LocalHealth, ReadyNumber,
    ReplicaId, Restored, Role, Snapshot, SoftState, Term,
};
use crate::validate::{check_message, restore_log};

/// One replica of a Raft group, as a pure state machine. The [crate documentation](crate) says how
/// to drive it. `Clone` and `Hash` are for the model checker.
#[derive(Clone, Debug, Hash)]
pub struct RaftNode {
    config: Config,
    log: RaftLog,
    ballot: BallotState,
    timers: Timers,
    outbox: Outbox,
    health: LocalHealth,

    role: Role,
    leader: Option<ReplicaId>,
    /// The soft state that the caller last received in a Ready.
    soft_state_reported: SoftState,
    /// The responses in the current election or pre-vote.
    votes: BTreeMap<ReplicaId, Verdict>,
    recovery: Recovery,
    transfer: LeaderTransfer,
    disk_monitor: DiskHandover,

    configuration: Configuration,
    /// The next configuration change may be proposed once this index has been applied.
    pending_configuration: Index,
    peers: Peers,
    /// The index of the leader's first entry in its term. Older entries commit only together with
    /// it.
    term_start: Index,
    /// The size of the uncommitted entries that this leader appended.
    uncommitted_size_bytes: usize,
    /// Whether the next flush must check what to send to the followers.
    is_flush_due: bool,
    /// On the leader, the highest index that it has offered to commit in its term.
    offered: Index,
    /// On a follower, the highest index that its leader has offered it.
    offer_accepted: Index,

    reads: ReadQueue,
    /// The number of the leader's newest heartbeat round in its term.
    round: u64,
    /// The oldest round that went to all voters and that no quorum has acknowledged.
    contested_round: Option<u64>,
    /// Whether the newest round went to the quick followers alone.
    is_round_thrifty: bool,

    /// The newest checkpoint that the caller can send as a snapshot.
    checkpoint: Snapshot,
    /// A snapshot that the next Ready asks the caller to install.
    snapshot_received: Option<Snapshot>,
}

impl RaftNode {
    /// Creates a follower from recovered state. Everything in `restored` must be durable.
    ///
    /// # Errors
    /// [`StartError`] if `config` is invalid or `restored` is inconsistent.
    pub fn new(config: Config, restored: Restored) -> Result<RaftNode, StartError> {
        config.check()?;
        membership::check_configuration(&restored.configuration)
            .map_err(StartError::Configuration)?;
        let Restored { hard_state, applied, configuration, entries, log_base, incarnation } =
            restored;
        let log = restore_log(&hard_state, log_base, applied, entries)?;
        let ballot = Ballot { term: hard_state.term, vote: hard_state.vote };
        let mut node = RaftNode {
            log,
            ballot: BallotState::new(ballot),
            timers: Timers::new(&config),
            outbox: Outbox::new(config.id),
            health: LocalHealth::default(),
            role: Role::Follower,
            leader: None,
            soft_state_reported: SoftState { term: ballot.term, ..SoftState::default() },
            votes: BTreeMap::new(),
            recovery: Recovery::default(),
            transfer: LeaderTransfer::default(),
            disk_monitor: DiskHandover::default(),
            configuration: Configuration::default(),
            pending_configuration: Index(0),
            peers: Peers::new(),
            term_start: Index(0),
            uncommitted_size_bytes: 0,
            is_flush_due: false,
            offered: Index(0),
            offer_accepted: Index(0),
            reads: ReadQueue::new(incarnation),
            round: 0,
            contested_round: None,
            is_round_thrifty: false,
            checkpoint: Snapshot { last: applied, configuration: configuration.clone() },
            snapshot_received: None,
            config,
        };
        node.install_configuration(configuration);
        Ok(node)
    }

    /// Processes a message from another replica. The caller must drop messages from or to an
    /// earlier incarnation.
    ///
    /// # Errors
    /// [`StepError`] if the message is invalid. Only [`StepError::CommittedConflict`] means that
    /// this replica must stop.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        check_message(&message, self.config.id)?;
        if !self.check_term(&message) {
            return Ok(());
        }
        self.learn_committed(&message.body);
        let Message { from, term, body, .. } = message;
        match body {
            Body::PreVoteRequest { last, .. } => self.on_pre_vote_request(from, term, last),
            Body::PreVoteResponse { verdict, .. } => self.on_pre_vote_response(from, term, verdict),
            Body::VoteRequest { last, .. } => self.on_vote_request(from, last),
            Body::VoteResponse { verdict, .. } => self.on_vote_response(from, verdict),
            Body::TimeoutNow => self.on_timeout_now(from),
            Body::TransferRequest { target } => self.on_transfer_request(from, target),
            Body::Append { previous, commit, entries } => {
                self.on_leader_message(from)?;
                return self.on_append(from, previous, commit, entries);
            }
            Body::Commit { previous, commit } => {
                self.on_leader_message(from)?;
                return self.on_commit(from, previous, commit);
            }
            Body::AppendResponse { outcome, disk } => {
                self.on_append_response(from, outcome, disk)?
            }
            Body::Heartbeat { commit, round, disk: _ } => {
                self.on_leader_message(from)?;
                self.on_heartbeat(from, commit, round);
            }
            Body::HeartbeatResponse { round, disk } => {
                self.on_heartbeat_response(from, round, disk)
            }
            Body::Snapshot { snapshot } => {
                self.on_leader_message(from)?;
                self.on_snapshot(from, snapshot);
            }
            Body::ReadIndexRequest { round, is_counted } => {
                self.on_read_index_request(from, round, is_counted)
            }
            Body::ReadIndexResponse { round, index } => {
                self.on_read_index_response(from, round, index);
            }
            Body::CommitOffer { index } => self.on_commit_offer(from, index),
            Body::StaleTerm => {}
        }
        Ok(())
    }

    /// Advances time by one tick. A jump of the clock counts as one tick, however long it is.
    pub fn tick(&mut self) {
        self.timers.tick();
        match self.role {
            Role::Leader => self.tick_leader(),
            Role::Follower | Role::PreCandidate | Role::Candidate => self.tick_follower(),
        }
    }

    /// How many of the next ticks cause no heartbeat and no election. The caller may sleep through them, if
    /// it makes up for them before the next input.
    pub fn quiet_ticks(&self) -> u32 {
        let is_settled = self.leader.is_some() && !self.transfer.is_active();
        if is_settled { self.timers.ticks_before_due(&self.config) } else { 0 }
    }

    /// Appends an entry on the leader and returns its ID. The proposal has succeeded only once an
    /// entry with that index and term is committed.
    ///
    /// # Errors
    /// [`ProposeError`] if nothing was appended.
    pub fn propose(&mut self, kind: EntryKind, mut data: Bytes) -> Result<EntryId, ProposeError> {
        self.propose_taking(kind, &mut data)
    }

    /// Like [`RaftNode::propose`], but takes `data` only on success, so that the caller can reuse a
    /// refused proposal.
    ///
    /// # Errors
    /// As [`RaftNode::propose`].
    pub fn propose_taking(
        &mut self,
        kind: EntryKind,
        data: &mut Bytes,
    ) -> Result<EntryId, ProposeError> {
        assert!(kind != EntryKind::ConfigChange, "use propose_configuration");
        self.check_may_propose()?;
        let size_bytes = data.len() + crate::types::ENTRY_OVERHEAD_BYTES;
        let total = self.uncommitted_size_bytes + size_bytes;
        let is_full =
            0 < self.uncommitted_size_bytes && self.config.uncommitted_size_bytes_max < total;
        if is_full || self.log.is_apply_behind(self.config.unapplied_size_bytes_max) {
            return Err(ProposeError::TooManyUncommitted);
        }
        Ok(self.append_own(kind, std::mem::take(data)))
    }

    /// Checks what refuses every proposal, whatever its size.
    ///
    /// # Errors
    /// This member does not lead, is handing over, or has a stuck disk.
    pub fn check_may_propose(&self) -> Result<(), ProposeError> {
        if self.role != Role::Leader {
            return Err(ProposeError::NotLeader { leader: self.leader });
        }
        if self.transfer.is_active() {
            return Err(ProposeError::TransferRunning);
        }
        if self.health.disk.is_stuck {
            return Err(ProposeError::DiskStuck);
        }
        Ok(())
    }

    /// Whether the caller should call [`RaftNode::ready`]. The result may still be empty.
    pub fn has_ready(&self) -> bool {
        self.is_flush_due
            || self.reads.is_flush_due()
            || self.ballot.has_unsubmitted()
            || self.snapshot_received.is_some()
            || self.log.has_unsubmitted()
            || !self.outbox.is_empty()
            || self.log.has_committed(self.config.applying_size_bytes_max)
            || self.reads.has_results()
            || self.soft_state() != self.soft_state_reported
    }

    /// Fills `ready` with the work that has accumulated since the last call. The [crate
    /// documentation](crate) says how to handle it.
    pub fn ready(&mut self, ready: &mut Ready) {
        ready.clear();
        self.flush();
        self.reads.take_results(ready);
        let ballot = self.ballot.take_unsubmitted();
        ready.hard_state = ballot.map(|_| self.hard_state());
        ready.snapshot = self.snapshot_received.take();
        let last = self.log.take_unsubmitted(&mut ready.entries);
        if ready.must_persist() {
            let snapshot = ready.snapshot.as_ref().map(|snapshot| snapshot.last.index);
            self.log.unstable.submit(ballot, last, snapshot);
        }
        self.outbox.move_into(ready);
        if !self.log.unstable.has_outstanding() {
            ready.messages_now.append(&mut ready.messages_after_persist);
        }
        let size_bytes_max = self.config.applying_size_bytes_max;
        self.log.take_committed(size_bytes_max, &mut ready.committed);
        if self.soft_state() != self.soft_state_reported {
            self.soft_state_reported = self.soft_state();
            ready.soft_state = Some(self.soft_state_reported);
        }
        ready.number = self.log.unstable.number();
        ready.commit = self.log.commit();
    }

    /// Reports that the Ready `number` and all earlier ones are durable. Repeating a number has no
    /// effect.
    pub fn persisted(&mut self, number: ReadyNumber) {
        while let Some(write) = self.log.unstable.confirm(number) {
            if let Some(ballot) = write.ballot {
                self.ballot.mark_durable(ballot);
            }
            if let Some(snapshot) = write.snapshot {
                self.log.unstable.persist_to(snapshot);
            }
            if let Some(last) = write.last {
                assert!(self.log.matches(last), "a replaced entry was confirmed");
                self.log.unstable.persist_to(last.index);
            }
        }
        match self.role {
            Role::Leader => {
                self.maybe_commit();
                self.is_flush_due |= self.is_offer_wanted();
            }
            Role::Candidate => self.count_votes(),
            Role::Follower => self.commit_offered(),
            Role::PreCandidate => {}
        }
    }

    /// Reports that the state machine contains everything up to `index`. Configuration changes up
    /// to there must already have been passed to [`RaftNode::apply_configuration`].
    pub fn applied(&mut self, index: Index) {
        let was_capped = self.log.applied() < self.pending_configuration;
        self.log.apply_to(index);
        // This runs for every entry, and only configuration changes need further work.
        if was_capped || self.configuration.is_joint() {
            self.on_applied(was_capped);
        }
    }

    /// Continues work that was waiting for entries to be applied. `was_capped` says whether a
    /// configuration change was pending before.
    fn on_applied(&mut self, was_capped: bool) {
        if self.role == Role::Leader && was_capped {
            // The entries after the change could not commit until now, and the new quorum may
            // already have them.
            self.maybe_commit();
        }
        self.maybe_leave_joint();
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

    /// Drops applied entries up to `up_to` from memory, as far as they are durable on this replica.
    pub fn compact_log(&mut self, up_to: Index) {
        self.log.compact(up_to.min(self.log.unstable.persisted()));
    }

    /// Frees the capacity that the log keeps for further entries. This suits an idle group.
    pub fn shrink_log(&mut self) {
        self.log.shrink();
    }

    /// The size of the entries in memory, so that the caller can decide when to compact.
    pub fn log_size_bytes(&self) -> usize {
        self.log.size_bytes()
    }

    /// The size of the entries that are not applied yet, whether or not they are committed.
    pub fn unapplied_size_bytes(&self) -> usize {
        self.log.unapplied_size_bytes()
    }

    /// The memory that the log takes: the size of its entries, and the array that holds them.
    pub fn log_memory_bytes(&self) -> usize {
        self.log.memory_bytes()
    }

    /// Adds entries to `out`, starting at `from`: at least one, and then as many as fit in
    /// `size_bytes_max`.
    ///
    /// # Errors
    /// [`LogError`] if `from` is not in memory.
    pub fn entries(
        &self,
        from: Index,
        size_bytes_max: usize,
        out: &mut Vec<Entry>,
    ) -> Result<(), LogError> {
        self.log.read(from, size_bytes_max, out).map(|_| ())
    }

    /// The term of the entry at `index`, or `None` if it was compacted or does not exist.
    pub fn term_of(&self, index: Index) -> Option<Term> {
        self.log.term_of(index)
    }

    /// Updates the health of this replica's disk and state.
    pub fn set_health(&mut self, health: LocalHealth) {
        self.health = health;
    }

    /// The ID of this replica.
    pub fn id(&self) -> ReplicaId {
        self.config.id
    }

    /// The current role, leader and term.
    pub fn soft_state(&self) -> SoftState {
        SoftState { role: self.role, leader: self.leader, term: self.ballot.term() }
    }

    /// The newest term that is durable on this replica.
    pub fn durable_term(&self) -> Term {
        self.ballot.durable_term()
    }

    /// The index of the newest entry that is no longer in memory.
    pub fn compacted_index(&self) -> Index {
        self.log.base().index
    }

    /// The index of the newest entry in the log.
    pub fn last_index(&self) -> Index {
        self.log.last().index
    }

    /// The commit index.
    pub fn commit(&self) -> Index {
        self.log.commit()
    }

    /// The current term, vote and commit index, which may not be durable yet.
    pub fn hard_state(&self) -> HardState {
        HardState { term: self.ballot.term(), vote: self.ballot.vote(), commit: self.log.commit() }
    }

    /// The configuration in effect, which is the result of the last applied change.
    pub fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// Copies the replica's state for status requests and metrics. This allocates.
    pub fn status(&self) -> Status {
        let is_leader = self.role == Role::Leader;
        Status {
            id: self.config.id,
            term: self.ballot.term(),
            vote: self.ballot.vote(),
            role: self.role,
            leader: self.leader,
            commit: self.log.commit(),
            applied: self.log.applied(),
            last: self.log.last(),
            first: self.log.base().index.next(),
            persisted: self.log.unstable.persisted(),
            transfer_target: self.transfer.target(),
            configuration: self.configuration.clone(),
            peers: self
                .peers
                .iter()
                .filter(|_| is_leader)
                .map(|(id, progress)| PeerStatus::new(*id, progress))
                .collect(),
        }
    }

    fn send_now(&mut self, to: ReplicaId, body: Body) {
        self.outbox.send_now(to, self.ballot.term(), body);
    }

    fn send_after_persist(&mut self, to: ReplicaId, body: Body) {
        self.outbox.send_after_persist(to, self.ballot.term(), body);
    }

    fn is_voter(&self, id: ReplicaId) -> bool {
        membership::is_voter(&self.configuration, id)
    }

    /// Whether this replica is a quorum on its own.
    fn is_sole_quorum(&self) -> bool {
        0 < joint_reached(&self.configuration, |id| u64::from(id == self.config.id))
    }

    /// Whether this replica and `peer` are a quorum.
    fn is_quorum_with(&self, peer: ReplicaId) -> bool {
        0 < joint_reached(&self.configuration, |id| u64::from(id == self.config.id || id == peer))
    }

    /// The highest value that a quorum has reached, given this replica's value and each peer's.
    fn quorum_reached(&self, own: u64, of_peer: impl Fn(&Progress) -> u64 + Copy) -> u64 {
        joint_reached(&self.configuration, |id| {
            if id == self.config.id { own } else { self.peers.get(&id).map_or(0, of_peer) }
        })
    }
}

// Configuration changes.
impl RaftNode {
    /// Proposes a configuration change. `data` is the caller's encoding of `change`, which every
    /// replica decodes when it applies the entry. It must be empty exactly for
    /// [`ConfigurationChange::LeaveJoint`].
    ///
    /// # Errors
    /// [`ProposeError`] if nothing was appended.
    pub fn propose_configuration(
        &mut self,
        change: &ConfigurationChange,
        data: Bytes,
    ) -> Result<EntryId, ProposeError> {
        assert!(data.is_empty() == (*change == ConfigurationChange::LeaveJoint));
        self.check_may_propose()?;
        if self.log.applied() < self.pending_configuration {
            return Err(ProposeError::ConfigurationPending);
        }
        self.configuration.changed(change).map_err(ProposeError::Change)?;
        Ok(self.append_change(data))
    }

    fn append_change(&mut self, data: Bytes) -> EntryId {
        let id = self.append_own(EntryKind::ConfigChange, data);
        assert!(self.pending_configuration < id.index);
        self.pending_configuration = id.index;
        id
    }

    /// Applies a committed configuration change. Call this for each such entry, in order, before
    /// reporting the entry to [`RaftNode::applied`]. An entry with empty data means
    /// [`ConfigurationChange::LeaveJoint`].
    ///
    /// # Errors
    /// [`ChangeError`] if the change is invalid. It then has no effect on any replica.
    pub fn apply_configuration(
        &mut self,
        change: &ConfigurationChange,
    ) -> Result<&Configuration, ChangeError> {
        let changed = self.configuration.changed(change)?;
        self.change_configuration(changed);
        Ok(&self.configuration)
    }

    /// Installs a configuration and adjusts this replica's role and pending work to it.
    fn change_configuration(&mut self, configuration: Configuration) {
        self.install_configuration(configuration);
        let is_own_voter = self.is_voter(self.config.id);
        match self.role {
            Role::Leader if !is_own_voter && self.config.is_step_down_on_removal => {
                // Send the commit index before stepping down, so that the followers apply the
                // change promptly.
                self.flush();
                self.become_follower(self.ballot.term(), None);
            }
            Role::Leader => {
                let target = self.transfer.target();
                if target.is_some_and(|target| !self.is_transfer_candidate(target)) {
                    self.transfer.cancel();
                }
                self.confirm_reads();
                self.is_flush_due |= !self.peers.is_empty();
                self.reads.flush_again();
            }
            Role::Candidate | Role::PreCandidate if !is_own_voter => {
                self.become_follower(self.ballot.term(), None);
            }
            Role::Candidate | Role::PreCandidate => self.count_votes(),
            Role::Follower => {
                let is_gone = |leader: &ReplicaId| !self.peers.contains_key(leader);
                if let Some(leader) = self.leader.filter(is_gone)
                    && self.config.is_step_down_on_removal
                {
                    // The removed leader steps down when it applies this change, so there is no
                    // need to wait for a timeout.
                    self.peer_unreachable_hint(leader);
                }
            }
        }
    }

    /// Sets the configuration, and adds and removes peers to match.
    fn install_configuration(&mut self, configuration: Configuration) {
        let own = self.config.id;
        self.peers.retain(|id, _| configuration.members().any(|member| member == *id));
        let next = self.log.last().index.next();
        for id in configuration.members().filter(|id| *id != own) {
            if !self.peers.contains_key(&id) {
                let mut progress = self.new_progress(next);
                // Otherwise check-quorum could depose the leader before the new member has had time
                // to respond.
                progress.is_recently_active = true;
                self.peers.insert(id, progress);
            }
        }
        self.configuration = configuration;
        assert!(!self.peers.contains_key(&own));
    }

    /// On the leader, proposes leaving an automatic joint configuration once no other change is
    /// pending.
    fn maybe_leave_joint(&mut self) {
        let is_due = self.role == Role::Leader
            && self.configuration.is_joint()
            && self.configuration.is_auto_leave
            && self.pending_configuration <= self.log.applied();
        if is_due {
            assert!(Index(0) < self.pending_configuration);
            self.append_change(Bytes::new());
        }
    }
}
