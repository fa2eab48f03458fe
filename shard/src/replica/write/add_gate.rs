//! A member is added only when a newborn one could be sent the state.
//!
//! A newborn member begins with nothing: what the first entries of the log change is in a checkpoint
//! alone. Its vote counts as soon as its addition is applied. A group without a checkpoint that adds
//! a voter and then loses another one would stand still for ever: its quorum needs the newborn
//! member, that one a checkpoint, and a checkpoint is a command that needs the quorum. Invariants:
//! the leader appends no addition before a checkpoint of its own is durable that reaches to what its
//! log dropped; so who holds the addition holds the command of that checkpoint as committed too, and
//! makes it without a quorum; what waits for it is bounded, and nothing else waits with it.
//! Source: replication.md, Membership 1; storage.md, State transfer.

use api::Command;
use bytes::Bytes;
use engine::page::map::PageMap;
use raft::{ChangeStep, ConfigurationChange, ProposeError, Term};

use super::pending::Waiter;
use crate::input::ConnectionId;
use crate::peers::Peers;
use crate::replica::Replica;

/// Additions that may wait.
const HELD_MAX: usize = 16;

/// Additions that wait for a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    held: Vec<Addition>,
}

#[derive(Debug)]
struct Addition {
    proposed_by: Proposer,
    command: Bytes,
}

/// Whose proposal it is.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Proposer {
    /// This member's own.
    Own { counter: u64 },
    /// Another member's.
    Peer(PeerProposal),
}

/// What is known of another member's proposal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerProposal {
    /// Who waits for it.
    pub member: u64,
    /// By which it came.
    pub connection: ConnectionId,
    /// Its number on that connection.
    pub sequence: u64,
    /// The only term in which it may be appended; any, if its sender is of before version 3.
    pub term: Option<Term>,
}

/// Why a command is not in the leader's log.
#[derive(Debug)]
pub(crate) enum NotInLog {
    /// Raft took it not.
    Refused(ProposeError),
    /// It adds a member, and there is no checkpoint yet.
    TooEarly,
}

impl From<ProposeError> for NotInLog {
    fn from(error: ProposeError) -> NotInLog {
        NotInLog::Refused(error)
    }
}

impl Growth {
    /// Keeps an addition until it may be appended. False if there is no room.
    pub fn hold(&mut self, proposed_by: Proposer, command: Bytes) -> bool {
        let has_room = self.held.len() < HELD_MAX;
        if has_room {
            self.held.push(Addition { proposed_by, command });
        }
        has_room
    }
}

impl<M: PageMap> Replica<M> {
    /// Whether this change of the leader's has to wait for a checkpoint.
    pub(crate) fn is_too_early(&mut self, change: &ConfigurationChange) -> bool {
        let configuration = self.raft.configuration();
        let is_newborn = |step: &ChangeStep| match step {
            ChangeStep::AddVoter(id) | ChangeStep::AddLearner(id) => {
                !configuration.members().any(|member| member == *id)
            }
            ChangeStep::Remove(_) => false,
        };
        let ConfigurationChange::Change { steps, .. } = change else { return false };
        if !steps.iter().any(is_newborn) {
            return false;
        }
        self.checkpoint.keep_log();
        !self.checkpoint.serves_newborn()
    }

    /// Additions that wait: asks for the checkpoint, and goes on when it is durable, or when another
    /// member leads.
    pub(crate) fn run_growth(&mut self, peers: &mut Peers) {
        if !self.growth.held.is_empty() {
            self.grow(peers);
        }
    }

    #[cold]
    #[inline(never)]
    fn grow(&mut self, peers: &mut Peers) {
        if self.is_leader() && !self.checkpoint.serves_newborn() {
            return self.checkpoint_for_newborn();
        }
        for Addition { proposed_by, command } in std::mem::take(&mut self.growth.held) {
            match proposed_by {
                Proposer::Own { counter } => self.forwarding.hold(counter, command),
                Proposer::Peer(proposal) => self.on_remote_proposal(proposal, command, peers),
            }
        }
        self.needs_step = true;
    }

    /// Asks for the checkpoint that somebody who has nothing could be sent, unless one is on its way.
    pub(crate) fn checkpoint_for_newborn(&mut self) {
        if !self.checkpoint.awaits_flight() && !self.background.is_own_pending() {
            let is_proposed = self.propose_own(&Command::Checkpoint, Waiter::Background);
            self.background.set_own_pending(is_proposed);
        }
    }
}
