//! Delays the addition of a cluster member until the leader has a checkpoint to send to the new
//! member as a snapshot. A *checkpoint* is the store as written to disk. Members write one only
//! when they apply a checkpoint command from the log.
//!
//! Without the delay, the group could be stuck forever. A new voter starts empty, yet counts
//! towards the quorum. If an old voter then fails, no checkpoint command can commit until the new
//! voter catches up, and the new voter cannot catch up without a checkpoint.
//!
//! Invariants:
//! - The leader appends an addition only when it has a durable checkpoint and all log entries after
//!   that checkpoint.
//! - A follower that receives the addition's log entry also learns that the command for the
//!   leader's checkpoint is committed. It can then write the same checkpoint without a quorum.
//! - A lone member appends an addition only once it syncs its writes, and has the usual space reserve.
//! - The number of delayed additions is bounded, and other commands do not wait for them.
//!
//! Source: docs/design/replication.md.

use bytes::Bytes;
use raft::{ChangeStep, ConfigurationChange, ProposeError, Term};

use crate::ids::ConnectionId;
use crate::replica::state::context::Context;

/// The most additions that may wait.
const HELD_MAX: usize = 16;

/// The additions that wait for a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct AddGate {
    held: Vec<(Proposer, Bytes)>,
}

/// The member that made a proposal.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Proposer {
    Own { counter: u64 },
    Peer(PeerProposal),
}

/// A proposal that another member forwarded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerProposal {
    pub member: u64,
    pub connection: ConnectionId,
    /// Its number on that connection.
    pub sequence: u64,
    /// The only term in which it may be appended.
    pub term: Term,
}

/// Why a command was not appended to the leader's log.
#[derive(Debug)]
pub(crate) enum NotInLog {
    Refused(ProposeError),
    /// It adds a member, and the leader is not prepared for that yet.
    TooEarly,
}

impl From<ProposeError> for NotInLog {
    fn from(error: ProposeError) -> NotInLog {
        NotInLog::Refused(error)
    }
}

impl Proposer {
    pub fn own_counter(self) -> Option<u64> {
        match self {
            Proposer::Own { counter } => Some(counter),
            Proposer::Peer(_) => None,
        }
    }
}

impl AddGate {
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Holds an addition until it may be appended. Returns false if too many wait.
    pub fn hold(&mut self, proposer: Proposer, command: Bytes) -> bool {
        let has_capacity = self.held.len() < HELD_MAX;
        if has_capacity {
            self.held.push((proposer, command));
        }
        has_capacity
    }

    /// The counters of this member's own additions.
    pub fn own_counters(&self) -> impl Iterator<Item = u64> {
        self.held.iter().filter_map(|(proposer, _)| proposer.own_counter())
    }

    pub fn take(&mut self) -> Vec<(Proposer, Bytes)> {
        std::mem::take(&mut self.held)
    }
}

/// Whether the leader must make a checkpoint, or prepare for its first peer, before it appends `change`.
pub(super) fn is_too_early(cx: &mut Context, change: &ConfigurationChange) -> bool {
    let configuration = cx.raft.configuration();
    let adds_member = |step: &ChangeStep| match step {
        ChangeStep::AddVoter(id) | ChangeStep::AddLearner(id) => {
            !configuration.members().any(|member| member == *id)
        }
        ChangeStep::Remove(_) => false,
    };
    let ConfigurationChange::Change { steps, .. } = change else { return false };
    if !steps.iter().any(adds_member) {
        return false;
    }
    cx.durable.keep_log();
    !cx.lone().prepare_for_peers() || !cx.durable.can_seed_new_member()
}
