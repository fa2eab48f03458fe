//! [`Ready`], the batch of work that a replica gives its caller: what to persist, send, apply and
//! read.
//!
//! The crate documentation says how the caller must handle it.
//!
//! Invariants:
//! - A Ready holds only the work that had accumulated when `RaftNode::ready` filled it.
//! - The caller sends a Ready's `messages_after_persist` only after it has reported that Ready as
//!   durable, by passing its `number` to `persisted`.

use crate::message::Message;
use crate::types::{Entry, HardState, Index, ReadState, ReadyNumber, Snapshot, SoftState};

/// A reusable buffer that [`RaftNode::ready`](crate::RaftNode::ready) fills.
#[derive(Debug, Default)]
pub struct Ready {
    /// Pass this to `persisted` once this Ready and all earlier ones are durable. A Ready with
    /// nothing to persist repeats the previous number.
    pub number: ReadyNumber,
    /// The hard state to persist, if the term or vote changed.
    pub hard_state: Option<HardState>,
    /// A snapshot to install before `entries` are written. It replaces the whole log.
    pub snapshot: Option<Snapshot>,
    /// Entries to persist, in order. They replace all stored entries from the first one's index on.
    pub entries: Vec<Entry>,
    /// Messages to send immediately.
    pub messages_now: Vec<Message>,
    /// Messages to send after calling `persisted(number)`. They are dropped in a crash.
    pub messages_after_persist: Vec<Message>,
    /// Entries to apply, in order, even if they are not durable on this replica yet.
    pub committed: Vec<Entry>,
    /// Reads that may be served once their index has been applied.
    pub read_states: Vec<ReadState>,
    /// The contexts of reads that were dropped because the leader changed. The caller should retry
    /// them.
    pub reads_lost: Vec<u64>,
    /// The new role, leader and term, if any of them changed.
    pub soft_state: Option<SoftState>,
    /// The current commit index. It may be stored along with other data, but does not justify a
    /// write of its own.
    pub commit: Index,
}

impl Ready {
    /// Whether a sync is needed before `persisted(number)`.
    pub fn must_persist(&self) -> bool {
        self.hard_state.is_some() || !self.entries.is_empty() || self.snapshot.is_some()
    }

    /// Whether the Ready has no work for the caller.
    pub fn is_empty(&self) -> bool {
        !self.must_persist()
            && self.messages_now.is_empty()
            && self.messages_after_persist.is_empty()
            && self.committed.is_empty()
            && self.read_states.is_empty()
            && self.reads_lost.is_empty()
            && self.soft_state.is_none()
    }

    /// Empties the Ready and keeps its allocations.
    pub fn clear(&mut self) {
        self.hard_state = None;
        self.snapshot = None;
        self.entries.clear();
        self.messages_now.clear();
        self.messages_after_persist.clear();
        self.committed.clear();
        self.read_states.clear();
        self.reads_lost.clear();
        self.soft_state = None;
        assert!(self.is_empty());
    }
}
