//! Helpers for testing a single replica: the test builds its incoming messages and inspects the
//! outgoing ones.

use bytes::Bytes;
use raft::{
    Body, Config, Configuration, Entry, EntryId, EntryKind, HardState, Index, Message, RaftNode,
    Ready, Restored, Role, Term, Verdict,
};

use super::{config, id};

/// Replica `number` of a group of `voters`, in term `term`, with one log entry for each element of
/// `terms`.
pub fn solo(number: u64, voters: u64, terms: &[u64], term: u64) -> RaftNode {
    solo_with(config(number), voters, terms, term)
}

pub fn solo_with(config: Config, voters: u64, terms: &[u64], term: u64) -> RaftNode {
    let restored = Restored {
        hard_state: HardState { term: Term(term), vote: None, commit: Index(0) },
        configuration: Configuration::of_voters((1..=voters).map(id)),
        entries: entries(0, terms),
        ..Restored::default()
    };
    RaftNode::new(config, restored).unwrap()
}

/// Entries that follow index `after`, one for each element of `terms`.
pub fn entries(after: u64, terms: &[u64]) -> Vec<Entry> {
    let entry = |(slot, term): (usize, &u64)| Entry {
        term: Term(*term),
        index: Index(after + 1 + slot as u64),
        kind: EntryKind::Command,
        data: Bytes::from_static(b"e"),
    };
    terms.iter().enumerate().map(entry).collect()
}

pub fn entry_id(index: u64, term: u64) -> EntryId {
    EntryId { index: Index(index), term: Term(term) }
}

/// Processes all Readys, syncing and applying immediately, and returns the messages sent.
pub fn drain(node: &mut RaftNode) -> Vec<Message> {
    let mut messages = Vec::new();
    let mut ready = Ready::default();
    while node.has_ready() {
        node.ready(&mut ready);
        messages.append(&mut ready.messages_now);
        node.persisted(ready.number);
        messages.append(&mut ready.messages_after_persist);
        if let Some(last) = ready.committed.last() {
            node.applied(last.index);
        }
    }
    messages
}

pub fn bodies(node: &mut RaftNode) -> Vec<Body> {
    drain(node).into_iter().map(|message| message.body).collect()
}

pub fn step(node: &mut RaftNode, from: u64, term: u64, body: Body) -> Vec<Message> {
    let message = Message { from: id(from), to: node.id(), term: Term(term), body };
    node.step(message).unwrap();
    drain(node)
}

/// Sends the leader a read-index request from `reader` and has `voter` acknowledge its
/// heartbeat round. Returns what the leader sends next.
pub fn read_at(node: &mut RaftNode, reader: u64, voter: u64) -> Vec<Message> {
    let term = node.soft_state().term.0;
    let requests = step(node, reader, term, Body::ReadIndexRequest { round: 1, is_counted: false });
    let round = requests.iter().find_map(|message| match message.body {
        Body::Heartbeat { round, .. } => Some(round),
        _ => None,
    });
    let response = Body::HeartbeatResponse { round: round.unwrap(), disk: Default::default() };
    step(node, voter, term, response)
}

pub fn heartbeat(commit: u64, round: u64) -> Body {
    Body::Heartbeat { commit: Index(commit), round, disk: Default::default() }
}

pub fn append(previous: EntryId, terms: &[u64], commit: u64) -> Body {
    Body::Append { previous, commit: Index(commit), entries: entries(previous.index.0, terms) }
}

pub fn accepted(matched: u64) -> Body {
    Body::AppendResponse {
        outcome: raft::AppendOutcome::Accepted { matched: Index(matched) },
        disk: Default::default(),
    }
}

pub fn pre_vote(verdict: Verdict) -> Body {
    Body::PreVoteResponse { verdict, committed: EntryId::default() }
}

pub fn vote(verdict: Verdict) -> Body {
    Body::VoteResponse { verdict, committed: EntryId::default() }
}

pub fn rejected(previous: u64, hint: EntryId) -> Body {
    Body::AppendResponse {
        outcome: raft::AppendOutcome::Rejected { previous: Index(previous), hint },
        disk: Default::default(),
    }
}

/// Elects `node` in its next term with the votes of the other replicas. Returns the messages that
/// it sends as leader.
pub fn make_leader(node: &mut RaftNode) -> Vec<Message> {
    node.campaign().unwrap();
    drain(node);
    let own = node.id();
    let voters = node.configuration().voters.clone();
    for verdict in [Verdict::Granted; 2] {
        for voter in &voters {
            let term = node.soft_state().term;
            let (term, body) = match node.soft_state().role {
                Role::PreCandidate => (term.next(), pre_vote(verdict)),
                Role::Candidate => (term, vote(verdict)),
                Role::Follower | Role::Leader => continue,
            };
            if *voter != own {
                node.step(Message { from: *voter, to: own, term, body }).unwrap();
                if node.soft_state().role == Role::Candidate {
                    drain(node);
                }
            }
        }
    }
    assert_eq!(node.soft_state().role, Role::Leader);
    drain(node)
}
