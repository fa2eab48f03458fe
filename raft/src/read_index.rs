//! The queue of linearizable reads that are waiting for a read index.
//!
//! Reads are confirmed in *rounds*, and reads that arrive together share a round. On the leader, a
//! round is a heartbeat that a quorum must acknowledge. On a follower, it is a read-index request
//! to the leader.
//!
//! Invariants:
//! - A read joins only a round that is sent after the read arrived.
//! - Confirming a round also confirms all earlier rounds.
//! - Every read that began on this replica is reported to the caller exactly once: as confirmed, or
//!   as lost and to be retried.
//!
//! Source: Ongaro, "Consensus: Bridging Theory and Practice", section 6.4.

use std::collections::VecDeque;

use crate::ready::Ready;
use crate::types::{Index, ReadState, ReplicaId};

/// Where a read comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Origin {
    /// This replica's caller, with its context.
    Local(u64),
    /// A follower, with the number of its request.
    Remote(ReplicaId, u64),
}

/// A read on the leader that is waiting for its heartbeat round.
#[derive(Clone, Copy, Debug, Hash)]
struct Waiting {
    round: u64,
    index: Index,
    origin: Origin,
}

/// A confirmed read index that the leader must send to a follower.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct RemoteRead {
    pub follower: ReplicaId,
    /// The number of the follower's request.
    pub round: u64,
    pub index: Index,
}

/// What the next flush has to do for reads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadWork {
    /// Some reads have not joined a round or request yet.
    pub has_new_reads: bool,
    /// A follower should repeat its request to the leader.
    pub is_retry_due: bool,
}

/// All pending reads of one replica.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct ReadQueue {
    /// Reads that have not joined a round or request yet.
    arrived: Vec<Origin>,
    /// On the leader, reads whose round is in flight, oldest first.
    waiting: VecDeque<Waiting>,
    /// On the leader, the rounds in flight.
    rounds: VecDeque<u64>,
    /// On a follower, the request number and the context of each forwarded read, oldest first.
    forwarded: VecDeque<(u64, u64)>,
    /// The number of the newest request to the leader.
    forwarded_round: u64,
    is_retry_due: bool,
    is_flush_due: bool,
    confirmed: Vec<ReadState>,
    confirmed_remote: VecDeque<RemoteRead>,
    /// The contexts of local reads that were dropped.
    lost: Vec<u64>,
}

impl ReadQueue {
    pub(crate) fn new(incarnation: u64) -> ReadQueue {
        // The leader may still respond to a request from before the restart, so request numbers
        // include the incarnation. They repeat only after 2^32 restarts.
        ReadQueue { forwarded_round: incarnation << 32, ..ReadQueue::default() }
    }

    /// The number of reads that have not been given their index.
    pub(crate) fn count(&self) -> usize {
        self.arrived.len() + self.waiting.len() + self.forwarded.len() + self.confirmed_remote.len()
    }

    pub(crate) fn push(&mut self, origin: Origin) {
        self.arrived.push(origin);
        self.is_flush_due = true;
    }

    pub(crate) fn is_flush_due(&self) -> bool {
        self.is_flush_due || self.is_retry_due
    }

    /// Makes the next flush reconsider the reads that could not join a round so far.
    pub(crate) fn flush_again(&mut self) {
        self.is_flush_due |= !self.arrived.is_empty();
    }

    /// Makes the next flush repeat the request to the leader, in case a message was lost.
    pub(crate) fn retry_forwarded(&mut self) {
        self.is_retry_due |= !self.forwarded.is_empty();
    }

    pub(crate) fn take_work(&mut self) -> ReadWork {
        ReadWork {
            has_new_reads: std::mem::take(&mut self.is_flush_due) && !self.arrived.is_empty(),
            is_retry_due: std::mem::take(&mut self.is_retry_due),
        }
    }

    /// Whether any local read has been confirmed or lost since the last Ready.
    pub(crate) fn has_results(&self) -> bool {
        !self.confirmed.is_empty() || !self.lost.is_empty()
    }

    pub(crate) fn take_results(&mut self, ready: &mut Ready) {
        ready.read_states.append(&mut self.confirmed);
        ready.reads_lost.append(&mut self.lost);
    }

    /// Drops all unconfirmed reads, because the leader changed. Local reads are reported as lost.
    /// Followers send theirs to the new leader.
    pub(crate) fn lose_all(&mut self) {
        let waiting = self.waiting.drain(..).map(|waiting| waiting.origin);
        for origin in waiting.chain(self.arrived.drain(..)) {
            if let Origin::Local(context) = origin {
                self.lost.push(context);
            }
        }
        self.lost.extend(self.forwarded.drain(..).map(|(_, context)| context));
        self.rounds.clear();
        self.confirmed_remote.clear();
        self.is_retry_due = false;
        self.is_flush_due = false;
        assert!(self.count() == 0);
    }
}

// The leader's side.
impl ReadQueue {
    pub(crate) fn rounds_in_flight(&self) -> usize {
        self.rounds.len()
    }

    /// Whether any read is waiting for a round in flight.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Assigns the new reads to `round`, which was just sent, with `index` as their read index.
    pub(crate) fn join_round(&mut self, round: u64, index: Index) {
        self.rounds.push_back(round);
        self.waiting.extend(self.arrived.drain(..).map(|origin| Waiting { round, index, origin }));
    }

    /// Confirms the new reads at `index` without a round.
    pub(crate) fn confirm_new(&mut self, index: Index) {
        let mut arrived = std::mem::take(&mut self.arrived);
        for origin in arrived.drain(..) {
            self.confirm(origin, index);
        }
        self.arrived = arrived;
    }

    /// Confirms the reads of all rounds up to `acknowledged`.
    pub(crate) fn confirm_rounds(&mut self, acknowledged: u64) {
        while self.rounds.front().is_some_and(|round| *round <= acknowledged) {
            self.rounds.pop_front();
        }
        while let Some(waiting) = self.waiting.front().copied()
            && waiting.round <= acknowledged
        {
            self.waiting.pop_front();
            self.confirm(waiting.origin, waiting.index);
        }
        self.flush_again();
    }

    fn confirm(&mut self, origin: Origin, index: Index) {
        match origin {
            Origin::Local(context) => self.confirmed.push(ReadState { context, index }),
            Origin::Remote(follower, round) => {
                self.confirmed_remote.push_back(RemoteRead { follower, round, index });
            }
        }
    }

    /// Takes the oldest confirmed read of a follower, if its index is at most `commit`.
    pub(crate) fn pop_confirmed_remote(&mut self, commit: Index) -> Option<RemoteRead> {
        self.confirmed_remote.front().filter(|read| read.index <= commit)?;
        self.confirmed_remote.pop_front()
    }

    /// Drops the requests of a follower whose connection closed. After a restart, the follower may
    /// use the same numbers for newer reads.
    pub(crate) fn forget(&mut self, peer: ReplicaId) {
        let is_from_peer = |origin: &Origin| matches!(origin, Origin::Remote(id, _) if *id == peer);
        self.arrived.retain(|origin| !is_from_peer(origin));
        self.waiting.retain(|waiting| !is_from_peer(&waiting.origin));
        self.confirmed_remote.retain(|read| read.follower != peer);
    }
}

// The follower's side.
impl ReadQueue {
    /// Assigns the new reads to a new request to the leader, and returns the request's number.
    pub(crate) fn forward(&mut self) -> u64 {
        self.forwarded_round += 1;
        let round = self.forwarded_round;
        self.forwarded.extend(self.arrived.drain(..).filter_map(|origin| match origin {
            Origin::Local(context) => Some((round, context)),
            Origin::Remote(..) => None,
        }));
        round
    }

    /// Confirms the reads of all requests up to `round` at `index`.
    pub(crate) fn confirm_forwarded(&mut self, round: u64, index: Index) {
        while let Some((forwarded_round, context)) = self.forwarded.front().copied()
            && forwarded_round <= round
        {
            self.forwarded.pop_front();
            self.confirmed.push(ReadState { context, index });
        }
    }
}
