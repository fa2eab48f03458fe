//! What this member cannot do itself: proposals and questions for the leader, and those of others.
//!
//! Invariants: a proposal is sent to one leader, once, on one connection, for that leader's term; no
//! other leader appends that copy of it, nor the same one in a later term. One that was not sent yet,
//! that the receiver says it did not append, or whose term ended without it, is held, bounded, for
//! the next leader: clients see a pause, not an error. The receiver never hands on.
//! Source: replication.md, "Proposals from any member" 1 and 2;
//! docs/decisions/2026-12-21-proposals-for-one-term.md.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use engine::command;
use engine::page::map::PageMap;
use net::peer::{
    KeysWanted, LeaderRequest, LeaderRequestError, LeaderResponse as PeerAnswer, NotAppended,
    PeerMessage, SendError,
};
use raft::{ChangeError, EntryKind, ProposeError, ReplicaId, Role, Term};

use super::add_gate::{NotInLog, PeerProposal, Proposer};
use crate::call::{Call, LeaseTimeToLive, Origin, Outcome, REMOTE_CORE, Unavailable};
use crate::input::ConnectionId;
use crate::peers::Peers;
use crate::replica::auth::Identity;
use crate::replica::{Replica, Stage};
use crate::wal::ShardWal;

/// Bytes of proposals that wait for a leader; more are refused.
const HELD_SIZE_BYTES_MAX: usize = 64 << 20;
/// Questions on their way to the leader; more are refused.
const ASKS_MAX: usize = 64 * 1024;
/// So many proposals in a leader's hands are too few to be searched for answered ones.
const SWEEP_MIN: usize = 1024;
/// What a leader refused is sent again after this long.
const RETRY_US: u64 = 10_000;

/// Proposals and questions on their way to another member.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// Not sent to anybody yet, by counter.
    held: VecDeque<Held>,
    held_size_bytes: usize,
    /// Sent and perhaps not applied yet, in the order in which they were sent.
    sent: VecDeque<Sent>,
    /// How many there were when it was last looked for answered ones among them.
    sent_swept: usize,
    sent_to: Option<u64>,
    /// Questions not sent yet.
    asks: VecDeque<Ask>,
    /// Sent to `sent_to`, by their sequence.
    asked: BTreeMap<u64, Ask>,
    next_ask: u64,
    retry_at_us: u64,
}

#[derive(Clone, Debug)]
struct Held {
    counter: u64,
    command: Bytes,
}

/// A proposal in a leader's hands.
#[derive(Clone, Debug)]
struct Sent {
    /// Its number on the connection with `sent_to`; none once that ended.
    sequence: Option<u64>,
    /// The only term in which it may be appended; none if it may be in any, or if it may have been
    /// applied without being seen.
    term: Option<Term>,
    held: Held,
}

#[derive(Clone, Copy, Debug)]
struct Ask {
    origin: Origin,
    question: LeaderRequest,
    deadline_us: u64,
}

impl Forwarding {
    /// Whether nothing is here, nor with a leader; then it does not matter which one had something last.
    fn is_idle(&self) -> bool {
        let has_proposals = !self.held.is_empty() || !self.sent.is_empty();
        let has_asks = !self.asks.is_empty() || !self.asked.is_empty();
        !has_proposals && !has_asks
    }

    /// Whether a proposal of this size may wait.
    pub fn has_room(&self, size_bytes: usize) -> bool {
        self.held.is_empty() || self.held_size_bytes + size_bytes <= HELD_SIZE_BYTES_MAX
    }

    /// Whether proposals wait: later ones must not overtake them.
    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Holds a proposal for the next leader.
    pub fn hold(&mut self, counter: u64, command: Bytes) {
        self.held_size_bytes += command.len();
        self.held.push_back(Held { counter, command });
    }

    fn take_held(&mut self) -> Option<Held> {
        let held = self.held.pop_front()?;
        assert!(held.command.len() <= self.held_size_bytes);
        self.held_size_bytes -= held.command.len();
        Some(held)
    }

    fn put_back(&mut self, held: Held) {
        self.held_size_bytes += held.command.len();
        self.held.push_front(held);
    }

    /// A state of the cluster took the place of the own one: what was sent may be in it.
    pub fn on_store_replaced(&mut self) {
        for sent in &mut self.sent {
            sent.term = None;
        }
    }

    /// A connection ended. What was proposed by it may still commit; questions are asked again.
    pub fn on_closed(&mut self, member: u64) {
        if self.sent_to == Some(member) {
            self.sent.retain_mut(|sent| {
                sent.sequence = None;
                sent.term.is_some()
            });
            self.asks.extend(std::mem::take(&mut self.asked).into_values());
            self.sent_to = None;
        }
    }
}

impl<M: PageMap> Replica<M> {
    /// A question that only the leader answers.
    pub(crate) fn ask_leader(&mut self, origin: Origin, question: LeaderRequest, deadline_us: u64) {
        let forwarding = &mut self.forwarding;
        if ASKS_MAX <= forwarding.asks.len() + forwarding.asked.len() {
            return self.fail(origin, Unavailable::TooManyRequests);
        }
        forwarding.asks.push_back(Ask { origin, question, deadline_us });
    }

    /// Sends what waits to the leader, if there is one and it is not this member.
    pub(crate) fn run_forwarding(&mut self, wal: &ShardWal, peers: &mut Peers) {
        if !self.forwarding.is_idle() {
            self.forward(wal, peers);
        }
    }

    #[inline(never)]
    fn forward(&mut self, wal: &ShardWal, peers: &mut Peers) {
        let oldest = self.pending.counter_first();
        while self.forwarding.sent.front().is_some_and(|sent| sent.held.counter < oldest) {
            self.forwarding.sent.pop_front();
        }
        if self.forwarding.sent_swept * 2 + SWEEP_MIN <= self.forwarding.sent.len() {
            self.forget_answered();
        }
        let soft = self.raft.soft_state();
        match soft.leader.map(|leader| leader.0) {
            // A start that is not written down may have its number again, and an entry of this one would
            // answer somebody else's call.
            Some(_) if soft.role != Role::Leader && !wal.is_run_durable() => {}
            Some(leader) if soft.role != Role::Leader => self.forward_to(leader, peers),
            Some(_) => self.propose_held(),
            None => {}
        }
        if !self.forwarding.asks.is_empty() || !self.forwarding.asked.is_empty() {
            self.fail_overdue_asks();
        }
    }

    /// Behind a proposal that was lost others are applied; without this they stayed until its time-out.
    #[cold]
    #[inline(never)]
    fn forget_answered(&mut self) {
        let Forwarding { sent, sent_swept, .. } = &mut self.forwarding;
        sent.retain(|sent| self.pending.is_waiting(sent.held.counter));
        *sent_swept = sent.len();
    }

    fn forward_to(&mut self, leader: u64, peers: &mut Peers) {
        if self.forwarding.sent_to != Some(leader) {
            // What an earlier leader got it may still commit; what it was asked is asked again.
            if let Some(earlier) = self.forwarding.sent_to {
                self.forwarding.on_closed(earlier);
            }
            self.forwarding.sent_to = Some(leader);
        }
        if !peers.is_open(leader) || self.now_us < self.forwarding.retry_at_us {
            return;
        }
        while let Some(held) = self.forwarding.take_held() {
            if !self.pending.is_waiting(held.counter) {
                continue;
            }
            let term = self.raft.soft_state().term;
            match send_proposal(leader, term, held, peers) {
                Ok(sent) => {
                    self.pending.set_term(sent.held.counter, term.0);
                    self.forwarding.sent.push_back(sent);
                }
                Err(held) => {
                    self.forwarding.put_back(held);
                    break;
                }
            }
        }
        while let Some(ask) = self.forwarding.asks.pop_front() {
            self.forwarding.next_ask += 1;
            let sequence = self.forwarding.next_ask;
            let message = PeerMessage::LeaderRequest { sequence, request: ask.question };
            if peers.send(leader, &message).is_err() {
                self.forwarding.asks.push_front(ask);
                break;
            }
            self.forwarding.asked.insert(sequence, ask);
        }
    }

    /// The first entry of a term was applied: what earlier leaders had in hand is applied too, or
    /// never will be. What was sent for such a term goes to the next leader; of the rest nobody knows
    /// what became of it.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_term_begun(&mut self, term: Term) {
        let sent = std::mem::take(&mut self.forwarding.sent);
        for sent in sent {
            if sent.term.is_none_or(|of| term <= of) {
                self.forwarding.sent.push_back(sent);
                continue;
            }
            let Held { counter, command } = sent.held;
            if self.pending.is_waiting(counter) && self.forwarding.has_room(command.len()) {
                self.pending.set_term(counter, 0);
                self.forwarding.hold(counter, command);
                self.needs_step = true;
            }
        }
        for waiter in self.pending.take_lost(term.0) {
            self.on_proposal_lost(waiter, Unavailable::LeaderFailed);
        }
    }

    /// This member leads: what it held for a leader it proposes itself.
    #[cold]
    #[inline(never)]
    fn propose_held(&mut self) {
        if let Some(earlier) = self.forwarding.sent_to {
            self.forwarding.on_closed(earlier);
        }
        while let Some(mut held) = self.forwarding.take_held() {
            if !self.pending.is_waiting(held.counter) {
                continue;
            }
            match self.append(&mut held.command) {
                Ok(()) => self.pending.set_term(held.counter, self.raft.soft_state().term.0),
                Err(NotInLog::Refused(ProposeError::Change(error))) => {
                    self.refuse_held(&held, self.refusal_of_change(error, &held.command));
                }
                Err(NotInLog::TooEarly) => {
                    let own = Proposer::Own { counter: held.counter };
                    if !self.growth.hold(own, held.command.clone()) {
                        self.refuse_held(&held, Unavailable::TooManyRequests);
                    }
                }
                Err(NotInLog::Refused(_)) => {
                    self.forwarding.put_back(held);
                    break;
                }
            }
        }
        for ask in std::mem::take(&mut self.forwarding.asks) {
            let call = call_of(ask.question);
            // Whether it may be asked was seen to before.
            self.reads.arrive(ask.origin, call, Identity::Member, ask.deadline_us);
        }
    }

    /// A proposal that no leader will append.
    fn refuse_held(&mut self, held: &Held, why: Unavailable) {
        if let Some(waiter) = self.pending.take(held.counter) {
            self.on_proposal_lost(waiter, why);
        }
    }

    /// Appends to this leader's own log, which may take the command; where it refuses, the command is still there.
    pub(crate) fn append(&mut self, command: &mut Bytes) -> Result<(), NotInLog> {
        if command::changes_configuration(command) {
            return self.append_change(command.clone());
        }
        self.raft.propose_taking(EntryKind::Command, command)?;
        self.has_appended = true;
        Ok(())
    }

    #[inline(never)]
    fn fail_overdue_asks(&mut self) {
        let now_us = self.now_us;
        let mut overdue = Vec::new();
        let asks = &mut self.forwarding.asks;
        while asks.front().is_some_and(|ask| ask.deadline_us <= now_us) {
            overdue.extend(asks.pop_front());
        }
        while let Some(entry) = self.forwarding.asked.first_entry() {
            if now_us < entry.get().deadline_us {
                break;
            }
            overdue.push(entry.remove());
        }
        let why = match self.raft.soft_state().leader {
            Some(_) => Unavailable::TimedOut,
            None => Unavailable::NoLeader,
        };
        for ask in overdue {
            self.fail(ask.origin, why);
        }
    }

    /// When something here is to be looked at again.
    pub(crate) fn next_forwarding_us(&self) -> Option<u64> {
        if self.forwarding.is_idle() { None } else { self.forwarding_due_us() }
    }

    #[inline(never)]
    fn forwarding_due_us(&self) -> Option<u64> {
        let asks = self.forwarding.asks.front().map(|ask| ask.deadline_us);
        let asked = self.forwarding.asked.first_key_value().map(|(_, ask)| ask.deadline_us);
        let waits = self.forwarding.is_holding() && self.now_us < self.forwarding.retry_at_us;
        let retry = waits.then_some(self.forwarding.retry_at_us);
        [asks, asked, retry].into_iter().flatten().min()
    }

    /// The leader says that it did not append a proposal of this member.
    #[cold]
    #[inline(never)]
    pub(crate) fn on_not_appended(&mut self, member: u64, sequence: u64, reason: NotAppended) {
        if self.forwarding.sent_to != Some(member) {
            return;
        }
        let slot = self.forwarding.sent.iter().position(|sent| sent.sequence == Some(sequence));
        let Some(Sent { held, .. }) = slot.and_then(|slot| self.forwarding.sent.remove(slot))
        else {
            return;
        };
        match reason {
            NotAppended::Full => self.refuse_held(&held, Unavailable::TooManyRequests),
            NotAppended::LearnerNotReady => self.refuse_held(&held, Unavailable::LearnerNotReady),
            NotAppended::ChangeRefused => {
                self.refuse_held(&held, self.refusal_of_command(&held.command));
            }
            NotAppended::NotLeader { .. }
            | NotAppended::TransferRunning
            | NotAppended::Stopping => {
                self.forwarding.retry_at_us = self.now_us + RETRY_US;
                self.pending.set_term(held.counter, 0);
                self.forwarding.hold(held.counter, held.command);
            }
        }
    }

    /// Another member's proposal.
    #[inline(never)]
    pub(crate) fn on_remote_proposal(
        &mut self,
        proposal: PeerProposal,
        mut command: Bytes,
        peers: &mut Peers,
    ) {
        let PeerProposal { member, connection, sequence, term } = proposal;
        let soft = self.raft.soft_state();
        let reason = if self.stage == Stage::Stopping {
            NotAppended::Stopping
        } else if term.is_some_and(|term| term != soft.term) {
            // Its sender may know by now that it was lost, and have sent it again.
            NotAppended::NotLeader { leader: soft.leader }
        } else if self.is_wal_full || command::decode(&command).is_err() {
            // What this version cannot read it must not let into the log.
            NotAppended::Full
        } else {
            match self.append(&mut command) {
                Ok(()) => return self.raft.expedite_commit(ReplicaId(member)),
                Err(NotInLog::TooEarly) => {
                    if self.growth.hold(Proposer::Peer(proposal), command) {
                        return;
                    }
                    NotAppended::Full
                }
                Err(NotInLog::Refused(error)) => reason_of(error),
            }
        };
        let message = PeerMessage::NotAppended { sequence, reason };
        // Lost with its connection: the origin waits for the time-out, as for any other loss.
        let _ = peers.send_on(connection, &message);
    }

    /// Another member's question: a read like any other, whose answer leaves by its connection.
    #[inline(never)]
    pub(crate) fn on_remote_question(
        &mut self,
        connection: ConnectionId,
        sequence: u64,
        question: LeaderRequest,
    ) {
        let origin = Origin { core: REMOTE_CORE, connection, stream: sequence };
        if !self.is_leader() {
            return self.fail(origin, Unavailable::NotLeader);
        }
        self.run_call(origin, call_of(question), Identity::Member);
    }

    /// The leader's answer to a question of this member.
    #[inline(never)]
    pub(crate) fn on_reply(&mut self, sequence: u64, answer: PeerAnswer) {
        let Some(ask) = self.forwarding.asked.remove(&sequence) else { return };
        let origin = ask.origin;
        let revision = self.engine.revision();
        match answer {
            PeerAnswer::KeepAlive { ttl_s } => {
                let LeaderRequest::LeaseKeepAlive { id } = ask.question else { return };
                self.answer(origin, Outcome::LeaseKeepAlive { revision, id, ttl_s });
            }
            PeerAnswer::TimeToLive { ttl_s, granted_ttl_s, keys } => {
                let LeaderRequest::LeaseTimeToLive { id, .. } = ask.question else { return };
                let keys = keys.iter().map(|key| key.to_vec()).collect();
                let lease = LeaseTimeToLive { revision, id, ttl_s, granted_ttl_s, keys };
                self.answer(origin, Outcome::LeaseTimeToLive(lease));
            }
            PeerAnswer::Moved => self.answer(origin, Outcome::Done),
            PeerAnswer::Failed { reason } => match reason {
                LeaderRequestError::NotLeader
                | LeaderRequestError::NoLeader
                | LeaderRequestError::LeaderChanged => {
                    self.forwarding.retry_at_us = self.now_us + RETRY_US;
                    self.forwarding.asks.push_back(ask);
                }
                LeaderRequestError::TimedOut => self.fail(origin, Unavailable::TimedOut),
                LeaderRequestError::TooMany => self.fail(origin, Unavailable::TooManyRequests),
                LeaderRequestError::Stopped => self.fail(origin, Unavailable::Stopped),
            },
        }
    }
}

/// Sends a proposal to the leader of a term, if there is room on the way.
fn send_proposal(leader: u64, term: Term, held: Held, peers: &mut Peers) -> Result<Sent, Held> {
    let sequence = peers.next_sequence(leader).expect("it is open");
    let Held { counter, command } = held;
    let mut message = PeerMessage::Propose { sequence, term: Some(term), command };
    let mut sent = peers.send(leader, &message);
    if sent == Err(SendError::Version)
        && let PeerMessage::Propose { term, .. } = &mut message
    {
        *term = None;
        sent = peers.send(leader, &message);
    }
    // The message has only lent the command.
    let PeerMessage::Propose { term, command, .. } = message else { unreachable!("made above") };
    let held = Held { counter, command };
    match sent {
        Ok(()) => Ok(Sent { sequence: Some(sequence), term, held }),
        Err(_) => Err(held),
    }
}

/// What the origin of a proposal is told of one that Raft did not take.
fn reason_of(error: ProposeError) -> NotAppended {
    match error {
        ProposeError::TooManyUncommitted => NotAppended::Full,
        ProposeError::Change(ChangeError::Inconsistent) => NotAppended::LearnerNotReady,
        ProposeError::Change(_) => NotAppended::ChangeRefused,
        ProposeError::NotLeader { leader } => NotAppended::NotLeader { leader },
        _ => NotAppended::TransferRunning,
    }
}

/// The call that a question stands for.
fn call_of(question: LeaderRequest) -> Call {
    match question {
        LeaderRequest::LeaseKeepAlive { id } => Call::LeaseKeepAlive { id },
        LeaderRequest::LeaseTimeToLive { id, keys } => {
            Call::LeaseTimeToLive { id, keys: keys == KeysWanted::Yes }
        }
        LeaderRequest::MoveLeader { target: ReplicaId(target) } => Call::MoveLeader { target },
    }
}

/// The question that stands for a call, if only the leader answers it.
pub(crate) fn question_of(call: &Call) -> Option<LeaderRequest> {
    match call {
        Call::LeaseKeepAlive { id } => Some(LeaderRequest::LeaseKeepAlive { id: *id }),
        Call::LeaseTimeToLive { id, keys } => {
            let keys = if *keys { KeysWanted::Yes } else { KeysWanted::No };
            Some(LeaderRequest::LeaseTimeToLive { id: *id, keys })
        }
        _ => None,
    }
}

/// An answer for another member, as it travels.
pub(crate) fn reply_of(outcome: Outcome) -> PeerAnswer {
    match outcome {
        Outcome::LeaseKeepAlive { ttl_s, .. } => PeerAnswer::KeepAlive { ttl_s },
        Outcome::LeaseTimeToLive(lease) => PeerAnswer::TimeToLive {
            ttl_s: lease.ttl_s,
            granted_ttl_s: lease.granted_ttl_s,
            keys: lease.keys.into_iter().map(Bytes::from).collect(),
        },
        Outcome::Done => PeerAnswer::Moved,
        Outcome::Failed(why) => PeerAnswer::Failed {
            reason: match why {
                Unavailable::TooManyRequests | Unavailable::ResponseTooLarge => {
                    LeaderRequestError::TooMany
                }
                Unavailable::NoLeader => LeaderRequestError::NoLeader,
                Unavailable::LeaderChanged => LeaderRequestError::LeaderChanged,
                Unavailable::NotLeader => LeaderRequestError::NotLeader,
                Unavailable::Stopped => LeaderRequestError::Stopped,
                _ => LeaderRequestError::TimedOut,
            },
        },
        other => unreachable!("{other:?} answers no question of another member"),
    }
}
