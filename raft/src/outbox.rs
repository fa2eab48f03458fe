//! Collects a replica's outgoing messages until the caller takes the next [`Ready`].
//!
//! There are two queues: messages that may be sent immediately, and messages that must wait until
//! the replica's earlier writes are durable.
//!
//! Invariants:
//! - Each queue keeps its messages in the order in which they were added.

use crate::message::{Body, Message};
use crate::ready::Ready;
use crate::types::{ReplicaId, Term};

/// The messages that the caller has not taken yet.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Outbox {
    from: ReplicaId,
    now: Vec<Message>,
    after_persist: Vec<Message>,
}

impl Outbox {
    pub(crate) fn new(from: ReplicaId) -> Outbox {
        Outbox { from, now: Vec::new(), after_persist: Vec::new() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.now.is_empty() && self.after_persist.is_empty()
    }

    /// Queues a message that promises nothing about durable state.
    pub(crate) fn send_now(&mut self, to: ReplicaId, term: Term, body: Body) {
        self.now.push(Message { from: self.from, to, term, body });
    }

    /// Queues a message that must wait until all earlier changes are durable.
    pub(crate) fn send_after_persist(&mut self, to: ReplicaId, term: Term, body: Body) {
        assert!(to != self.from);
        self.after_persist.push(Message { from: self.from, to, term, body });
    }

    /// Drops the read-index responses to `peer`, so that none reaches it on a later connection.
    pub(crate) fn drop_read_responses(&mut self, peer: ReplicaId) {
        self.now.retain(|it| it.to != peer || !matches!(it.body, Body::ReadIndexResponse { .. }));
    }

    /// Moves all messages into `ready`, which must have none, and reuses its allocations.
    pub(crate) fn move_into(&mut self, ready: &mut Ready) {
        std::mem::swap(&mut ready.messages_now, &mut self.now);
        std::mem::swap(&mut ready.messages_after_persist, &mut self.after_persist);
        assert!(self.is_empty());
    }
}
