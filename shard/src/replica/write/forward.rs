//! Forwards proposals and lease requests to the leader, and accepts forwarded proposals on the
//! leader.
//!
//! A proposal is held and sent later if too much is in flight, if it could not be sent, if the leader
//! refused it, or if the leader's term ended without committing it. Clients then see a pause rather than
//! an error.
//!
//! Invariants:
//! - Each attempt to forward a proposal sends a new message, once and to one leader.
//! - The leader may append the proposal only in the term that the message names.
//! - A proposal that has timed out is no longer held, even while there is no leader.
//! - A proposal whose client has left is not sent, neither for the first time nor again.
//! - A member never forwards a proposal that was forwarded to it.
//!
//! Source: docs/design/replication.md.

use std::collections::{BTreeMap, VecDeque};

use api::{Charge, Command};
use bytes::Bytes;
use engine::command;
use net::peer::limits::TEXT_SIZE_BYTES_MAX;
use net::peer::{
    KeysWanted, LeaderRequest, LeaderRequestError, LeaderResponse, NotAppended, PeerMessage,
    Renewal, SendError,
};
use raft::{ChangeError, ProposeError, ReplicaId, Term};

use super::add_gate::{NotInLog, PeerProposal, Proposer};
use super::member_change;
use super::propose::Proposals;
use crate::call::{Call, LeaseTimeToLive, Origin, Outcome, Unavailable};
use crate::peers::GroupPeers;
use crate::replica::access::may_refuse;
use crate::replica::state::cancel::Canceled;
use crate::replica::state::context::{Context, Stage};
use crate::replica::state::identity::Identity;
use crate::wal::GroupWal;

/// The most requests on their way to the leader. Further ones are refused.
const REQUESTS_MAX: usize = 64 * 1024;
/// Fewer sent proposals than this are not searched for completed ones.
const SWEEP_MIN: usize = 1024;
/// The delay before something that a leader refused is sent again.
const RETRY_US: u64 = 10_000;

/// The proposals and requests that are on their way to the leader.
#[derive(Debug, Default)]
pub(crate) struct Forwarding {
    /// Proposals that have not been sent, in the order of their counters.
    held: VecDeque<Held>,
    /// Proposals that were sent and may not be applied yet, in the order of sending.
    sent: VecDeque<Sent>,
    /// The length of `sent` after the last search for completed proposals.
    sent_swept: usize,
    sent_to: Option<u64>,
    /// Requests that have not been sent.
    unsent_requests: VecDeque<ForwardedRequest>,
    /// Requests that were sent to `sent_to`, by sequence number.
    sent_requests: BTreeMap<u64, ForwardedRequest>,
    /// Renewals whose callers this member must authorize, because the leader has not.
    returned_requests: VecDeque<ForwardedRequest>,
    last_request: u64,
    retry_at_us: u64,
    /// The bytes in flight that kept the first held proposal back in the last round.
    blocked_at_bytes: usize,
}

#[derive(Clone, Debug)]
struct Held {
    counter: u64,
    command: Bytes,
}

#[derive(Clone, Debug)]
struct Sent {
    /// Its number on the connection to `sent_to`, until that connection closes.
    sequence: Option<u64>,
    /// The only term in which it may be appended. `None` if it may have been applied as part of a
    /// snapshot.
    term: Option<Term>,
    held: Held,
}

/// A client's call that only the leader can serve.
#[derive(Debug)]
pub(crate) struct ForwardedRequest {
    pub origin: Origin,
    pub request: LeaderRequest,
    /// The caller of a renewal that is not authorized yet. Otherwise [`Identity::Member`].
    pub caller: Identity,
    pub deadline_us: u64,
    pub charge: Charge,
}

impl ForwardedRequest {
    /// The request together with its caller, unless that is authorized or has too long a name.
    fn with_caller(&self, sequence: u64) -> Option<PeerMessage> {
        let LeaderRequest::LeaseKeepAlive { id } = self.request else { return None };
        let (user, auth_revision) = match &self.caller {
            Identity::Member => return None,
            Identity::Anonymous => (String::new(), 0),
            Identity::User(name, _) if TEXT_SIZE_BYTES_MAX < name.len() => return None,
            Identity::User(name, revision) => (name.to_string(), *revision),
        };
        Some(PeerMessage::Renewal(Renewal { sequence, id, auth_revision, user }))
    }
}

impl Forwarding {
    pub fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Holds a proposal for the next leader.
    pub fn hold(&mut self, counter: u64, command: Bytes) {
        self.held.push_back(Held { counter, command });
    }

    /// Holds a proposal ahead of those that were made after it.
    pub fn hold_in_order(&mut self, counter: u64, command: Bytes) {
        let slot = self.held.partition_point(|held| held.counter < counter);
        self.held.insert(slot, Held { counter, command });
    }

    fn has_requests(&self) -> bool {
        !self.unsent_requests.is_empty()
            || !self.sent_requests.is_empty()
            || !self.returned_requests.is_empty()
    }

    /// Stops expecting anything from `sent_to`. Its proposals may still commit, and its requests
    /// will be sent again.
    fn disconnect(&mut self) {
        if self.sent_to.take().is_some() {
            self.sent.retain_mut(|sent| {
                sent.sequence = None;
                sent.term.is_some()
            });
            self.unsent_requests.extend(std::mem::take(&mut self.sent_requests).into_values());
        }
    }

    /// `may_refuse` says whether this member's rules could refuse a caller.
    fn send_requests(&mut self, leader: u64, may_refuse: bool, peers: &mut GroupPeers<'_>) {
        while let Some(forwarded) = self.unsent_requests.pop_front() {
            self.last_request += 1;
            let (sequence, request) = (self.last_request, forwarded.request);
            let message = match forwarded.with_caller(sequence) {
                Some(message) => message,
                None if may_refuse && forwarded.caller != Identity::Member => {
                    self.returned_requests.push_back(forwarded);
                    continue;
                }
                None => PeerMessage::LeaderRequest { sequence, request },
            };
            if peers.send(leader, &message).is_err() {
                return self.unsent_requests.push_front(forwarded);
            }
            self.sent_requests.insert(sequence, forwarded);
        }
    }

    #[inline(never)]
    fn fail_overdue_requests(&mut self, cx: &mut Context) {
        let why = if cx.leader().is_some() { Unavailable::TimedOut } else { Unavailable::NoLeader };
        while let Some(first) = self.unsent_requests.front()
            && first.deadline_us <= cx.step.now_us()
        {
            cx.fail(first.origin, why);
            self.unsent_requests.pop_front();
        }
        while let Some(first) = self.sent_requests.first_entry()
            && first.get().deadline_us <= cx.step.now_us()
        {
            cx.fail(first.remove().origin, why);
        }
    }

    #[inline(never)]
    fn next_wake_us(&self, now_us: u64) -> Option<u64> {
        let unsent = self.unsent_requests.front().map(|first| first.deadline_us);
        let sent = self.sent_requests.first_key_value().map(|(_, first)| first.deadline_us);
        let retry = (self.is_holding() && now_us < self.retry_at_us).then_some(self.retry_at_us);
        [unsent, sent, retry].into_iter().flatten().min()
    }
}

impl Proposals {
    /// Whether any proposal or request is held here or is with a leader.
    #[inline]
    pub fn is_forwarding(&self) -> bool {
        let forwarding = &self.forwarding;
        forwarding.is_holding() || !forwarding.sent.is_empty() || forwarding.has_requests()
    }

    #[inline]
    pub fn next_forwarding_us(&self, now_us: u64) -> Option<u64> {
        if !self.is_forwarding() {
            return None;
        }
        let is_unblocked = self.pending.in_flight_bytes() < self.forwarding.blocked_at_bytes;
        if is_unblocked { Some(now_us) } else { self.forwarding.next_wake_us(now_us) }
    }

    /// Queues a request for the leader.
    pub fn forward_request(&mut self, cx: &mut Context, request: ForwardedRequest) {
        let forwarding = &mut self.forwarding;
        if REQUESTS_MAX <= forwarding.unsent_requests.len() + forwarding.sent_requests.len() {
            return cx.fail(request.origin, Unavailable::TooManyRequests);
        }
        forwarding.unsent_requests.push_back(request);
    }

    /// Sends what is held to the leader. If this member has become the leader, it appends the
    /// proposals itself. Returns the requests that this member must serve or authorize.
    #[inline(never)]
    pub fn forward(
        &mut self,
        cx: &mut Context,
        wal: &GroupWal<'_>,
        peers: &mut GroupPeers<'_>,
    ) -> VecDeque<ForwardedRequest> {
        self.drop_completed();
        self.forwarding.blocked_at_bytes = 0;
        let mut own_requests = VecDeque::new();
        match cx.leader() {
            Some(_) if cx.is_leader() => {
                self.append_held(cx);
                own_requests = std::mem::take(&mut self.forwarding.unsent_requests);
            }
            // Until this start is durable, a crash could reuse its incarnation. An entry proposed
            // now would then complete a different client's call.
            Some(leader) if wal.is_run_durable() => self.send_held(cx, leader, peers),
            Some(_) | None => {}
        }
        if self.forwarding.has_requests() {
            own_requests.append(&mut self.forwarding.returned_requests);
            self.forwarding.fail_overdue_requests(cx);
        }
        own_requests
    }

    /// Marks the proposals of clients that have left, and fails those that no leader has.
    pub fn withdraw(&mut self, cx: &mut Context, gone: &Canceled) {
        let Forwarding { held, sent, .. } = &self.forwarding;
        let counters =
            held.iter().chain(sent.iter().map(|sent| &sent.held)).map(|held| held.counter);
        let waiting = self.throttle.held.own_counters().chain(self.watch_hold.held.own_counters());
        for counter in counters.chain(self.add_gate.own_counters()).chain(waiting) {
            self.pending.withdraw(counter, gone);
        }
        let mut held = std::mem::take(&mut self.forwarding.held);
        held.retain(|held| self.is_wanted(cx, held.counter));
        self.forwarding.held = held;
    }

    /// Whether a held proposal may be sent or appended. It fails if its client has left.
    #[inline]
    pub(super) fn is_wanted(&mut self, cx: &mut Context, counter: u64) -> bool {
        if self.pending.is_withdrawn(counter) {
            self.refuse(cx, counter, Unavailable::Canceled);
        }
        self.pending.is_waiting(counter)
    }

    /// Takes the next held proposal that is still wanted, if it is its turn.
    fn next_held(&mut self, cx: &mut Context) -> Option<Held> {
        let held = loop {
            let held = self.forwarding.held.pop_front()?;
            if self.is_wanted(cx, held.counter) {
                break held;
            }
        };
        if self.fits_in_flight(cx, held.command.len()) {
            return Some(held);
        }
        self.forwarding.blocked_at_bytes = self.pending.in_flight_bytes();
        self.forwarding.held.push_front(held);
        None
    }

    fn drop_completed(&mut self) {
        let Forwarding { held, sent, sent_swept, .. } = &mut self.forwarding;
        while held.front().is_some_and(|held| !self.pending.is_waiting(held.counter)) {
            held.pop_front();
        }
        let oldest = self.pending.counter_first();
        while sent.front().is_some_and(|sent| sent.held.counter < oldest) {
            sent.pop_front();
        }
        // One lost proposal at the front would keep all completed ones behind it until its deadline.
        if *sent_swept * 2 + SWEEP_MIN <= sent.len() {
            sent.retain(|sent| self.pending.is_waiting(sent.held.counter));
            *sent_swept = sent.len();
        }
    }

    fn send_held(&mut self, cx: &mut Context, leader: u64, peers: &mut GroupPeers<'_>) {
        let forwarding = &mut self.forwarding;
        if forwarding.sent_to != Some(leader) {
            forwarding.disconnect();
            forwarding.sent_to = Some(leader);
        }
        if !peers.is_open(leader) || cx.step.now_us() < forwarding.retry_at_us {
            return;
        }
        while let Some(held) = self.next_held(cx) {
            match send_proposal(leader, Term(cx.term()), held, peers) {
                Ok(sent) => {
                    self.pending.set_term(sent.held.counter, cx.term());
                    self.forwarding.sent.push_back(sent);
                }
                Err(held) => {
                    self.forwarding.held.push_front(held);
                    break;
                }
            }
        }
        if !self.forwarding.unsent_requests.is_empty() {
            self.forwarding.send_requests(leader, may_refuse(cx), peers);
        }
    }

    #[cold]
    #[inline(never)]
    fn append_held(&mut self, cx: &mut Context) {
        self.forwarding.disconnect();
        while let Some(Held { counter, command }) = self.next_held(cx) {
            if !self.throttle.admits(&command) {
                let deadline_us = self.pending.deadline_us(counter).expect("it is wanted");
                self.throttle.held.push(Proposer::Own { counter }, command, deadline_us);
            } else if let Err(command) = self.append_own(cx, counter, command) {
                return self.forwarding.held.push_front(Held { counter, command });
            }
        }
    }

    /// Appends a proposal of this member that has waited. Returns it if it must wait longer.
    pub(super) fn append_own(
        &mut self,
        cx: &mut Context,
        counter: u64,
        mut command: Bytes,
    ) -> Result<(), Bytes> {
        match self.append(cx, &mut command) {
            Ok(()) => self.pending.set_term(counter, cx.term()),
            Err(NotInLog::Refused(ProposeError::Change(error))) => {
                let why = member_change::refusal_of_error(&cx.config, error, &command);
                self.refuse(cx, counter, why);
            }
            Err(NotInLog::TooEarly) => {
                if !self.add_gate.hold(Proposer::Own { counter }, command) {
                    self.refuse(cx, counter, Unavailable::TooManyRequests);
                }
            }
            Err(NotInLog::Refused(_)) => return Err(command),
        }
        Ok(())
    }

    /// Fails a proposal that no leader will append.
    fn refuse(&mut self, cx: &mut Context, counter: u64, why: Unavailable) {
        if let Some(waiter) = self.pending.take(counter) {
            self.on_lost(cx, waiter, why);
        }
    }

    /// The first entry of `term` was applied, so whatever earlier leaders had is applied or never
    /// will be. Proposals that were bound to an earlier term go to the new leader; the others fail.
    #[cold]
    #[inline(never)]
    pub fn on_term_begun(&mut self, cx: &mut Context, term: Term) {
        for sent in std::mem::take(&mut self.forwarding.sent) {
            if sent.term.is_none_or(|bound| term <= bound) {
                self.forwarding.sent.push_back(sent);
                continue;
            }
            let Held { counter, command } = sent.held;
            if self.pending.is_waiting(counter) {
                self.pending.set_term(counter, 0);
                self.forwarding.hold(counter, command);
                cx.step.run_again();
            }
        }
        for waiter in self.pending.take_lost(term.0) {
            self.on_lost(cx, waiter, Unavailable::LeaderFailed);
        }
    }

    /// A snapshot replaced the store. It may contain sent proposals, so they are never sent again.
    pub fn on_store_replaced(&mut self) {
        for sent in &mut self.forwarding.sent {
            sent.term = None;
        }
    }

    pub fn on_peer_closed(&mut self, member: u64) {
        if self.forwarding.sent_to == Some(member) {
            self.forwarding.disconnect();
        }
    }

    /// The leader reports that it did not append one of this member's proposals.
    #[cold]
    #[inline(never)]
    pub fn on_not_appended(
        &mut self,
        cx: &mut Context,
        member: u64,
        sequence: u64,
        reason: NotAppended,
    ) {
        let forwarding = &mut self.forwarding;
        if forwarding.sent_to != Some(member) {
            return;
        }
        let slot = forwarding.sent.iter().position(|sent| sent.sequence == Some(sequence));
        let Some(Sent { held, .. }) = slot.and_then(|slot| forwarding.sent.remove(slot)) else {
            return;
        };
        let why = match reason {
            NotAppended::Full => Unavailable::TooManyRequests,
            NotAppended::LearnerNotReady => Unavailable::LearnerNotReady,
            NotAppended::ChangeRefused => {
                member_change::refusal_of_command(&cx.config, &held.command)
            }
            NotAppended::NotLeader { .. }
            | NotAppended::TransferRunning
            | NotAppended::Stopping => {
                forwarding.retry_at_us = cx.step.now_us() + RETRY_US;
                self.pending.set_term(held.counter, 0);
                return forwarding.hold(held.counter, held.command);
            }
        };
        self.refuse(cx, held.counter, why);
    }

    /// Takes a proposal that another member forwarded.
    #[inline(never)]
    pub fn on_peer_proposal(
        &mut self,
        cx: &mut Context,
        proposal: PeerProposal,
        command: Bytes,
        peers: &mut GroupPeers<'_>,
    ) {
        let deadline_us = cx.request_deadline_us();
        if self.watch_hold.stops(&command) && cx.is_leader() {
            self.watch_hold.held.push(Proposer::Peer(proposal), command, deadline_us);
        } else {
            self.admit_for_peer(cx, proposal, command, deadline_us, peers);
        }
    }

    /// Appends such a proposal, or lets it wait for the disk.
    #[inline]
    pub(super) fn admit_for_peer(
        &mut self,
        cx: &mut Context,
        proposal: PeerProposal,
        command: Bytes,
        deadline_us: u64,
        peers: &mut GroupPeers<'_>,
    ) {
        if self.throttle.admits(&command) {
            self.append_for_peer(cx, proposal, command, peers);
        } else if self.throttle.held.has_capacity(cx) {
            self.throttle.held.push(Proposer::Peer(proposal), command, deadline_us);
        } else {
            refuse_peer(proposal, NotAppended::Full, peers);
        }
    }

    /// Appends such a proposal, or sends its member the reason why not.
    pub(super) fn append_for_peer(
        &mut self,
        cx: &mut Context,
        proposal: PeerProposal,
        mut command: Bytes,
        peers: &mut GroupPeers<'_>,
    ) {
        let PeerProposal { member, term, .. } = proposal;
        let soft = cx.raft.soft_state();
        let is_data = command::decode(&command).ok().map(|(_, it)| is_data_write(&it));
        let reason = if cx.stage() == Stage::Stopping {
            NotAppended::Stopping
        } else if term != soft.term {
            // The sender may have concluded that it was lost, and sent it again.
            NotAppended::NotLeader { leader: soft.leader }
        } else if cx.step.is_wal_full() || is_data.is_none() {
            // A command that this release cannot decode must not enter the log.
            NotAppended::Full
        } else {
            let is_checkpoint = command::is_checkpoint(&command);
            match self.append(cx, &mut command) {
                Ok(()) if is_data == Some(true) => {
                    return cx.raft.offer_commit(ReplicaId(member));
                }
                Ok(()) => {
                    if is_checkpoint {
                        self.follower_checkpoint = cx.raft.last_index().0;
                    }
                    return cx.raft.expedite_commit(ReplicaId(member));
                }
                Err(NotInLog::TooEarly) => {
                    if self.add_gate.hold(Proposer::Peer(proposal), command) {
                        return;
                    }
                    NotAppended::Full
                }
                Err(NotInLog::Refused(error)) => reason_of(error),
            }
        };
        refuse_peer(proposal, reason, peers);
    }

    #[inline]
    pub fn has_held_additions(&self) -> bool {
        !self.add_gate.is_empty()
    }

    /// Retries the held additions: the checkpoint is durable, or another member leads.
    #[cold]
    #[inline(never)]
    pub fn release_additions(&mut self, cx: &mut Context, peers: &mut GroupPeers<'_>) {
        for (proposer, command) in self.add_gate.take() {
            match proposer {
                Proposer::Own { counter } => self.forwarding.hold(counter, command),
                Proposer::Peer(proposal) => self.on_peer_proposal(cx, proposal, command, peers),
            }
        }
        cx.step.run_again();
    }

    /// Fails the held additions of a lone member. No peer can have proposed one.
    #[cold]
    pub fn refuse_additions(&mut self, cx: &mut Context, why: Unavailable) {
        for counter in self.add_gate.take().into_iter().filter_map(|it| it.0.own_counter()) {
            self.refuse(cx, counter, why);
        }
    }

    /// Passes the leader's response to the client, or queues the request again.
    #[inline(never)]
    pub fn on_leader_response(
        &mut self,
        cx: &mut Context,
        sequence: u64,
        response: LeaderResponse,
    ) {
        let forwarding = &mut self.forwarding;
        let Some(forwarded) = forwarding.sent_requests.remove(&sequence) else { return };
        let revision = cx.engine.revision();
        let outcome = match response {
            LeaderResponse::KeepAlive { ttl_s } => {
                let LeaderRequest::LeaseKeepAlive { id } = forwarded.request else { return };
                Outcome::LeaseKeepAlive { revision, id, ttl_s }
            }
            LeaderResponse::TimeToLive { ttl_s, granted_ttl_s, keys } => {
                let LeaderRequest::LeaseTimeToLive { id, .. } = forwarded.request else { return };
                let keys = keys.iter().collect();
                let lease = LeaseTimeToLive { revision, id, ttl_s, granted_ttl_s, keys };
                Outcome::LeaseTimeToLive(Box::new(lease))
            }
            LeaderResponse::Moved => Outcome::Done,
            LeaderResponse::Failed { reason } => Outcome::Failed(match reason {
                LeaderRequestError::NotLeader
                | LeaderRequestError::NoLeader
                | LeaderRequestError::LeaderChanged => {
                    forwarding.retry_at_us = cx.step.now_us() + RETRY_US;
                    return forwarding.unsent_requests.push_back(forwarded);
                }
                // This stands for any refusal too, whose exact cause this member then finds.
                LeaderRequestError::TimedOut if forwarded.caller != Identity::Member => {
                    return forwarding.returned_requests.push_back(forwarded);
                }
                LeaderRequestError::TimedOut => Unavailable::TimedOut,
                LeaderRequestError::TooMany => Unavailable::TooManyRequests,
                LeaderRequestError::Stopped => Unavailable::Stopped,
            }),
        };
        cx.respond(forwarded.origin, outcome);
    }
}

fn refuse_peer(proposal: PeerProposal, reason: NotAppended, peers: &mut GroupPeers<'_>) {
    let PeerProposal { connection, sequence, .. } = proposal;
    // If this is lost with its connection, the proposal times out at the sender.
    let _ = peers.send_on(connection, &PeerMessage::NotAppended { sequence, reason });
}

/// Whether a command changes only keys or leases. After any other change, such as to a role or a
/// keyspace, a client may turn to another member at once, so its proposer should not commit early.
fn is_data_write(command: &Command<'_>) -> bool {
    match command {
        Command::AsUser { command, .. } => is_data_write(command),
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::Extended(_)
        | Command::Fence(_)
        | Command::LeaseGrant { .. }
        | Command::LeaseRevoke { .. } => true,
        _ => false,
    }
}

/// Sends a proposal to the leader of `term`, or returns it if the connection is full.
fn send_proposal(
    leader: u64,
    term: Term,
    held: Held,
    peers: &mut GroupPeers<'_>,
) -> Result<Sent, Held> {
    let sequence = peers.next_sequence(leader).expect("it is open");
    let Held { counter, command } = held;
    let message = PeerMessage::Propose { sequence, term, command };
    let sent = peers.send(leader, &message);
    // Take the command back out of the unsent message.
    let PeerMessage::Propose { command, .. } = message else { unreachable!("made above") };
    let held = Held { counter, command };
    match sent {
        Ok(()) => Ok(Sent { sequence: Some(sequence), term: Some(term), held }),
        Err(_) => Err(held),
    }
}

/// The reason to send to the proposing member when Raft refuses its proposal.
fn reason_of(error: ProposeError) -> NotAppended {
    match error {
        ProposeError::TooManyUncommitted => NotAppended::Full,
        ProposeError::Change(ChangeError::Inconsistent) => NotAppended::LearnerNotReady,
        ProposeError::Change(_) => NotAppended::ChangeRefused,
        ProposeError::NotLeader { leader } => NotAppended::NotLeader { leader },
        _ => NotAppended::TransferRunning,
    }
}

/// The call that a request stands for.
pub(crate) fn call_of(request: LeaderRequest) -> Call {
    match request {
        LeaderRequest::LeaseKeepAlive { id } => Call::LeaseKeepAlive { id },
        LeaderRequest::LeaseTimeToLive { id, keys } => {
            Call::LeaseTimeToLive { id, keys: keys == KeysWanted::Yes }
        }
        LeaderRequest::MoveLeader { target: ReplicaId(target) } => Call::MoveLeader { target },
    }
}

/// The peer request for a call that only the leader can serve.
pub(crate) fn leader_request_of(call: &Call) -> Option<LeaderRequest> {
    match call {
        Call::LeaseKeepAlive { id } => Some(LeaderRequest::LeaseKeepAlive { id: *id }),
        Call::LeaseTimeToLive { id, keys } => {
            let keys = if *keys { KeysWanted::Yes } else { KeysWanted::No };
            Some(LeaderRequest::LeaseTimeToLive { id: *id, keys })
        }
        _ => None,
    }
}

/// Sends the response to a peer's request on the connection that it came from.
#[inline(never)]
pub(crate) fn respond_to_peer(peers: &mut GroupPeers<'_>, message: crate::call::Message) {
    let crate::call::Message::Response(response) = message else {
        unreachable!("other members watch nothing here");
    };
    let Origin { connection, stream: sequence, .. } = response.origin;
    let response = leader_response_of(response.outcome);
    let message = PeerMessage::LeaderResponse { sequence, response };
    if let Err(SendError::TooLarge) = peers.send_on(connection, &message) {
        let response = LeaderResponse::Failed { reason: LeaderRequestError::TooMany };
        // If this fails too, the connection is closed and the peer retries.
        let _ = peers.send_on(connection, &PeerMessage::LeaderResponse { sequence, response });
    }
}

/// Converts an outcome into the response for a peer.
fn leader_response_of(outcome: Outcome) -> LeaderResponse {
    match outcome {
        Outcome::LeaseKeepAlive { ttl_s, .. } => LeaderResponse::KeepAlive { ttl_s },
        Outcome::LeaseTimeToLive(lease) => LeaderResponse::TimeToLive {
            ttl_s: lease.ttl_s,
            granted_ttl_s: lease.granted_ttl_s,
            keys: lease.keys.iter().map(Bytes::copy_from_slice).collect(),
        },
        Outcome::Done => LeaderResponse::Moved,
        // The peer finds the cause itself, once it has applied as much.
        Outcome::Refused(_) => LeaderResponse::Failed { reason: LeaderRequestError::TimedOut },
        Outcome::Failed(why) => LeaderResponse::Failed {
            reason: match why {
                Unavailable::TooManyRequests
                | Unavailable::Limited
                | Unavailable::Busy
                | Unavailable::ResponseTooLarge => LeaderRequestError::TooMany,
                Unavailable::NoLeader => LeaderRequestError::NoLeader,
                Unavailable::LeaderChanged => LeaderRequestError::LeaderChanged,
                Unavailable::NotLeader => LeaderRequestError::NotLeader,
                Unavailable::Stopped => LeaderRequestError::Stopped,
                _ => LeaderRequestError::TimedOut,
            },
        },
        other => unreachable!("{other:?} is not a response to a peer's request"),
    }
}
