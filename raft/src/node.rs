//! [`RaftNode`], the state of one replica, and the methods with which the caller drives it: inputs,
//! the `Ready` loop, and applying entries and configuration changes.
//!
//! The message handlers are in `election`, `replication` and `reads`.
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

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::config::{Config, Random};
use crate::election::FailoverHint;
use crate::error::{LogError, ProposeError, StartError, StepError};
use crate::leader_transfer::{DiskMonitor, Transfer};
use crate::log::RaftLog;
use crate::message::{Body, LeaseReads, Message, Verdict};
use crate::progress::Progress;
use crate::read_index::ReadQueue;
use crate::ready::Ready;
use crate::recovery::Recovery;
use crate::types::{
    Configuration, Entry, EntryId, EntryKind, HardState, Index, LocalHealth, ReadyNumber,
    ReplicaId, Restored, Role, Snapshot, SoftState, Term,
};
use crate::unstable::Ballot;
use crate::{membership, quorum};

/// One replica of a Raft group, as a pure state machine.
#[derive(Debug)]
pub struct RaftNode {
    pub(crate) config: Config,
    pub(crate) log: RaftLog,
    pub(crate) random: Random,

    pub(crate) ballot: Ballot,
    /// Term and vote that are durable.
    pub(crate) ballot_durable: Ballot,
    /// Term and vote that were handed over last.
    pub(crate) ballot_submitted: Ballot,
    pub(crate) recovery: Recovery,
    pub(crate) committed_elsewhere: Index,

    pub(crate) role: Role,
    pub(crate) leader: Option<ReplicaId>,
    pub(crate) soft_state_reported: SoftState,
    pub(crate) votes: BTreeMap<ReplicaId, Verdict>,

    pub(crate) ticks: u64,
    pub(crate) election_elapsed_ticks: u32,
    pub(crate) election_timeout_ticks: u32,
    pub(crate) heartbeat_elapsed_ticks: u32,
    /// No vote and no campaign before this tick, but at the leader's own wish: a leader that serves
    /// lease reads was heard, or may have been heard before a restart.
    pub(crate) promised_until_tick: u64,
    pub(crate) hint: Option<FailoverHint>,
    /// Term whose leader told that it serves lease reads.
    pub(crate) lease_term: Option<Term>,

    pub(crate) configuration: Configuration,
    /// The replication progress of every other voter and learner.
    pub(crate) peers: BTreeMap<ReplicaId, Progress>,
    /// The next configuration change may be proposed once this index has been applied.
    pub(crate) pending_configuration: Index,
    /// The index of the leader's first entry in its term. Older entries commit only together with
    /// it.
    pub(crate) term_start: Index,
    pub(crate) uncommitted_size_bytes: usize,
    pub(crate) transfer: Option<Transfer>,
    pub(crate) disk_monitor: DiskMonitor,
    /// A leader that sent TimeoutNow serves no lease read for the rest of its term.
    pub(crate) is_timeout_now_sent: bool,
    /// Whether the next flush must check what to send to the followers.
    pub(crate) is_flush_due: bool,

    pub(crate) reads: ReadQueue,
    pub(crate) round: u64,
    /// (first round, tick at which it was sent), one a tick, oldest first.
    pub(crate) round_ticks: VecDeque<(u64, u64)>,
    /// Rounds sent before this tick prove nothing for a lease: the process may have been stopped.
    pub(crate) lease_from_tick: u64,

    pub(crate) health: LocalHealth,
    /// The newest checkpoint that the caller can send as a snapshot.
    pub(crate) checkpoint: Snapshot,
    pub(crate) snapshot_received: Option<Snapshot>,
    pub(crate) messages_now: Vec<Message>,
    pub(crate) messages_after_persist: Vec<Message>,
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
            random: Random::new(config.seed),
            reads: ReadQueue::new(incarnation),
            log,
            ballot,
            ballot_durable: ballot,
            ballot_submitted: ballot,
            recovery: Recovery::NotBegun,
            committed_elsewhere: Index(0),
            role: Role::Follower,
            leader: None,
            soft_state_reported: SoftState { term: ballot.term, ..SoftState::default() },
            votes: BTreeMap::new(),
            ticks: 0,
            election_elapsed_ticks: 0,
            election_timeout_ticks: config.election_timeout_ticks,
            heartbeat_elapsed_ticks: 0,
            promised_until_tick: 0,
            hint: None,
            lease_term: None,
            configuration: Configuration::default(),
            peers: BTreeMap::new(),
            pending_configuration: Index(0),
            term_start: Index(0),
            uncommitted_size_bytes: 0,
            transfer: None,
            disk_monitor: DiskMonitor::default(),
            is_timeout_now_sent: false,
            is_flush_due: false,
            round: 0,
            round_ticks: VecDeque::new(),
            lease_from_tick: 0,
            health: LocalHealth::default(),
            checkpoint: Snapshot { last: applied, configuration: configuration.clone() },
            snapshot_received: None,
            messages_now: Vec::new(),
            messages_after_persist: Vec::new(),
            config,
        };
        if Term(0) < ballot.term {
            node.promised_until_tick = u64::from(node.config.restart_quiet_ticks);
        }
        node.install_configuration(configuration);
        node.draw_election_timeout();
        Ok(node)
    }

    /// Processes a message from another replica. The caller must drop messages from or to an
    /// earlier incarnation.
    ///
    /// # Errors
    /// [`StepError`] if the message is invalid. Only [`StepError::CommittedConflict`] means that
    /// this replica must stop.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        self.check_message(&message)?;
        if !self.check_term(&message) {
            return Ok(());
        }
        self.learn_committed(&message.body);
        let Message { from, term, body, .. } = message;
        match body {
            Body::PreVoteRequest { last, .. } => self.on_pre_vote_request(from, term, last),
            Body::PreVoteResponse { verdict, .. } => self.on_pre_vote_response(from, term, verdict),
            Body::VoteRequest { last, cause, .. } => self.on_vote_request(from, last, cause),
            Body::VoteResponse { verdict, .. } => self.on_vote_response(from, verdict),
            Body::TimeoutNow => self.on_timeout_now(from),
            Body::TransferRequest { target } => self.on_transfer_request(from, target),
            Body::Append { previous, commit, lease, entries } => {
                self.on_leader_message(from, lease)?;
                return self.on_append(from, previous, commit, entries);
            }
            Body::Commit { previous, commit, lease } => {
                self.on_leader_message(from, lease)?;
                return self.on_commit(from, previous, commit);
            }
            Body::AppendResponse { outcome, disk } => {
                self.on_append_response(from, outcome, disk)?
            }
            Body::Heartbeat { commit, round, lease, disk: _ } => {
                self.on_leader_message(from, lease)?;
                self.on_heartbeat(from, commit, round);
            }
            Body::HeartbeatResponse { round, disk } => {
                self.on_heartbeat_response(from, round, disk)
            }
            Body::Snapshot { snapshot } => {
                self.on_leader_message(from, LeaseReads::NotServed)?;
                self.on_snapshot(from, snapshot);
            }
            Body::ReadIndexRequest { round } => self.on_read_index_request(from, round),
            Body::ReadIndexResponse { round, index } => {
                self.on_read_index_response(from, round, index);
            }
            Body::StaleTerm => {}
        }
        Ok(())
    }

    /// Advances time by one tick. A jump of the clock counts as one tick, however long it is.
    pub fn tick(&mut self) {
        self.ticks += 1;
        match self.role {
            Role::Leader => self.tick_leader(),
            Role::Follower | Role::PreCandidate | Role::Candidate => self.tick_follower(),
        }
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

    pub(crate) fn check_may_propose(&self) -> Result<(), ProposeError> {
        if self.role != Role::Leader {
            return Err(ProposeError::NotLeader { leader: self.leader });
        }
        if self.transfer.is_some() {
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
            || self.ballot != self.ballot_submitted
            || self.snapshot_received.is_some()
            || self.log.has_unsubmitted()
            || !self.messages_now.is_empty()
            || !self.messages_after_persist.is_empty()
            || self.log.has_committed(self.config.applying_size_bytes_max)
            || self.reads.has_results()
            || self.soft_state() != self.soft_state_reported
    }

    /// Fills `ready` with the work that has accumulated since the last call. The [crate
    /// documentation](crate) says how to handle it.
    pub fn ready(&mut self, ready: &mut Ready) {
        ready.clear();
        self.flush();
        self.reads.take_results(&mut ready.read_states, &mut ready.reads_lost);
        if self.ballot != self.ballot_submitted {
            ready.hard_state = Some(HardState {
                term: self.ballot.term,
                vote: self.ballot.vote,
                commit: self.log.commit(),
            });
            self.ballot_submitted = self.ballot;
        }
        ready.snapshot = self.snapshot_received.take();
        let last = self.log.take_unsubmitted(&mut ready.entries);
        if ready.must_persist() {
            let ballot = ready.hard_state.map(|_| self.ballot);
            let snapshot = ready.snapshot.as_ref().map(|snapshot| snapshot.last.index);
            self.log.unstable.submit(ballot, last, snapshot);
        }
        std::mem::swap(&mut ready.messages_now, &mut self.messages_now);
        std::mem::swap(&mut ready.messages_after_persist, &mut self.messages_after_persist);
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
        assert!(self.messages_now.is_empty());
        assert!(self.messages_after_persist.is_empty());
    }

    /// Reports that the Ready `number` and all earlier ones are durable. Repeating a number has no
    /// effect.
    pub fn persisted(&mut self, number: ReadyNumber) {
        while let Some(write) = self.log.unstable.confirm(number) {
            if let Some(ballot) = write.ballot {
                assert!(self.ballot_durable.term <= ballot.term);
                self.ballot_durable = ballot;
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
            Role::Leader => self.maybe_commit(),
            Role::Candidate => self.count_votes(),
            Role::Follower | Role::PreCandidate => {}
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
    pub(crate) fn on_applied(&mut self, was_capped: bool) {
        if self.role == Role::Leader && was_capped {
            // The entries after the change could not commit until now, and the new quorum may
            // already have them.
            self.maybe_commit();
        }
        self.maybe_leave_joint();
    }

    /// Drops applied entries up to `up_to` from memory, as far as they are durable on this replica.
    pub fn compact_log(&mut self, up_to: Index) {
        self.log.compact(up_to.min(self.log.unstable.persisted()));
    }

    /// The size of the entries in memory, so that the caller can decide when to compact.
    pub fn log_size_bytes(&self) -> usize {
        self.log.size_bytes()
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
        SoftState { role: self.role, leader: self.leader, term: self.ballot.term }
    }

    /// The newest term that is durable on this replica.
    pub fn durable_term(&self) -> Term {
        self.ballot_durable.term
    }

    /// The commit index.
    pub fn commit(&self) -> Index {
        self.log.commit()
    }

    /// The current term, vote and commit index, which may not be durable yet.
    pub fn hard_state(&self) -> HardState {
        HardState { term: self.ballot.term, vote: self.ballot.vote, commit: self.log.commit() }
    }

    /// The configuration in effect, which is the result of the last applied change.
    pub fn configuration(&self) -> &Configuration {
        &self.configuration
    }

    /// Refuses a message that no correct peer would send. This runs before any state changes.
    fn check_message(&self, message: &Message) -> Result<(), StepError> {
        if message.to != self.config.id || message.from == self.config.id {
            return Err(StepError::Misaddressed);
        }
        if message.from == ReplicaId(0) || TERM_MAX < message.term {
            return Err(StepError::Malformed);
        }
        // Term 0 is valid only in a response from a replica that has not seen any term yet.
        let is_response = matches!(message.body, Body::PreVoteResponse { .. } | Body::StaleTerm);
        if message.term == Term(0) && !is_response {
            return Err(StepError::Malformed);
        }
        let is_valid = match &message.body {
            Body::Append { previous, entries, .. } => {
                is_contiguous(*previous, entries, message.term)
            }
            Body::Commit { previous, .. } => is_contiguous(*previous, &[], message.term),
            Body::Snapshot { snapshot } => {
                Index(0) < snapshot.last.index
                    && snapshot.last.index <= INDEX_MAX
                    && snapshot.last.term <= message.term
                    && !snapshot.configuration.voters.is_empty()
                    && membership::check_configuration(&snapshot.configuration).is_ok()
            }
            Body::PreVoteRequest { last, .. } | Body::VoteRequest { last, .. } => {
                last.term < message.term && last.index <= INDEX_MAX
            }
            _ => true,
        };
        if is_valid { Ok(()) } else { Err(StepError::Malformed) }
    }

    pub(crate) fn send_now(&mut self, to: ReplicaId, body: Body) {
        let message = Message { from: self.config.id, to, term: self.ballot.term, body };
        self.messages_now.push(message);
    }

    pub(crate) fn send_after_persist(&mut self, to: ReplicaId, body: Body) {
        self.send_after_persist_in(to, self.ballot.term, body);
    }

    pub(crate) fn send_after_persist_in(&mut self, to: ReplicaId, term: Term, body: Body) {
        assert!(to != self.config.id);
        self.messages_after_persist.push(Message { from: self.config.id, to, term, body });
    }

    pub(crate) fn is_voter(&self, id: ReplicaId) -> bool {
        membership::is_voter(&self.configuration, id)
    }

    /// Whether this replica is a quorum on its own.
    pub(crate) fn is_sole_quorum(&self) -> bool {
        let own = self.config.id;
        0 < quorum::joint_reached(&self.configuration, |id| u64::from(id == own))
    }
}

/// Whether `entries` follow `previous` without a gap, with terms that never decrease or exceed
/// `term`.
fn is_contiguous(previous: EntryId, entries: &[Entry], term: Term) -> bool {
    let mut before = previous;
    if INDEX_MAX < before.index || (before.index == Index(0)) != (before.term == Term(0)) {
        return false;
    }
    for entry in entries {
        let follows = entry.index.0 == before.index.0 + 1 && entry.index <= INDEX_MAX;
        if !follows || entry.term < before.term || entry.term == Term(0) {
            return false;
        }
        before = entry.id();
    }
    before.term <= term
}

/// Validates the recovered entries and builds the log from them.
fn restore_log(
    hard_state: &HardState,
    log_base: EntryId,
    applied: EntryId,
    entries: Vec<Entry>,
) -> Result<RaftLog, StartError> {
    let keeps_applied = log_base.index < applied.index
        && entries.first().is_some_and(|first| first.index == log_base.index.next())
        && entries.iter().any(|entry| entry.id() == applied);
    let base = if keeps_applied { log_base } else { applied };
    let mut before = base;
    if hard_state.term < applied.term || INDEX_MAX < applied.index {
        return Err(StartError::TermOrder { index: applied.index });
    }
    let mut kept = VecDeque::new();
    for entry in entries {
        if entry.index <= base.index {
            continue;
        }
        if entry.index.0 != before.index.0 + 1 || INDEX_MAX < entry.index {
            let expected = Index(before.index.0 + 1);
            return Err(StartError::LogGap { expected, found: entry.index });
        }
        if entry.term < before.term || hard_state.term < entry.term {
            return Err(StartError::TermOrder { index: entry.index });
        }
        before = entry.id();
        kept.push_back(entry);
    }
    // A leader proposes a change only after it has applied the previous one, so every change in a
    // log except the last is committed. Without this rule, a replica that lost its commit index
    // could win an election in a configuration that is two changes out of date.
    let changes = kept.iter().rev().filter(|entry| entry.kind == EntryKind::ConfigChange);
    let changes = changes.filter(|entry| applied.index < entry.index);
    let change_committed = changes.map(|entry| entry.index).nth(1).unwrap_or_default();
    let commit = hard_state.commit.max(change_committed).clamp(applied.index, before.index);
    Ok(RaftLog::new(base, kept, applied.index, commit))
}

/// The largest term that is accepted from a peer. It is far from overflow: even at 2^20 elections
/// per second, reaching it would take over 100,000 years.
pub const TERM_MAX: Term = Term(1 << 62);
/// The largest index that is accepted from a peer or from disk. See [`TERM_MAX`].
pub const INDEX_MAX: Index = Index(1 << 62);
