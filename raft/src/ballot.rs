//! Holds a replica's current term and vote, and tracks whether they have been written to disk.
//!
//! Invariants:
//! - The term never decreases.
//! - A vote is never changed within its term.

use crate::types::{ReplicaId, Term};

/// A term and this replica's vote in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Ballot {
    pub term: Term,
    pub vote: Option<ReplicaId>,
}

/// The ballot in memory, the one last submitted for writing, and the one on disk.
#[derive(Clone, Debug, Hash)]
pub(crate) struct BallotState {
    current: Ballot,
    submitted: Ballot,
    durable: Ballot,
}

impl BallotState {
    pub(crate) fn new(durable: Ballot) -> BallotState {
        BallotState { current: durable, submitted: durable, durable }
    }

    pub(crate) fn term(&self) -> Term {
        self.current.term
    }

    pub(crate) fn vote(&self) -> Option<ReplicaId> {
        self.current.vote
    }

    pub(crate) fn durable_term(&self) -> Term {
        self.durable.term
    }

    /// Whether the current term and vote are on disk.
    pub(crate) fn is_durable(&self) -> bool {
        self.durable == self.current
    }

    /// Moves to `term`. A later term starts without a vote.
    pub(crate) fn advance_to(&mut self, term: Term) {
        assert!(self.current.term <= term);
        if self.current.term < term {
            self.current = Ballot { term, vote: None };
        }
    }

    pub(crate) fn vote_for(&mut self, candidate: ReplicaId) {
        assert!(self.current.vote.is_none_or(|vote| vote == candidate));
        self.current.vote = Some(candidate);
    }

    pub(crate) fn has_unsubmitted(&self) -> bool {
        self.current != self.submitted
    }

    /// Returns the ballot if it has changed since the last call. The caller must persist it.
    pub(crate) fn take_unsubmitted(&mut self) -> Option<Ballot> {
        self.has_unsubmitted().then(|| {
            self.submitted = self.current;
            self.current
        })
    }

    pub(crate) fn mark_durable(&mut self, ballot: Ballot) {
        assert!(self.durable.term <= ballot.term);
        self.durable = ballot;
    }
}
