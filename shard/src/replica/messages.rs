//! Carries Raft's messages between the Raft node and the peer connections.
//!
//! Invariants:
//! - A message that depends on a disk write, such as a vote, is sent only when that write is
//!   durable. A crash before then loses the message.
//! - A message that cannot be sent is dropped, and Raft is notified.

use std::collections::VecDeque;

use net::peer::{PeerMessage, SendError};
use raft::{Body, Message, RaftNode, ReadyNumber, ReplicaId, StepError};
use serde_json::json;

use super::repair::rollback::Rollback;
use super::snapshot::send::Sender;
use super::state::context::Context;
use crate::effect::{Effect, Effects};
use crate::log_fields::hex_id;
use crate::peers::GroupPeers;

/// The messages that wait for the disk.
#[derive(Debug, Default)]
pub(super) struct Messages {
    /// Each waits for the Ready with this number.
    held: VecDeque<(ReadyNumber, Message)>,
    /// No longer waiting, to be sent in this step.
    released: Vec<Message>,
}

impl Messages {
    /// Holds `messages` until the Ready with this number is durable.
    pub fn hold(&mut self, number: ReadyNumber, messages: &mut Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        assert!(self.held.back().is_none_or(|(last, _)| *last <= number));
        for message in messages.drain(..) {
            self.held.push_back((number, message));
        }
    }

    /// The Ready with this number is durable, and so are all earlier ones.
    pub fn release(&mut self, number: ReadyNumber) {
        while self.held.front().is_some_and(|(waits_for, _)| *waits_for <= number) {
            let (_, message) = self.held.pop_front().expect("checked above");
            self.released.push(message);
        }
    }

    pub fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    pub fn send_released(
        &mut self,
        cx: &mut Context,
        sender: &mut Sender,
        peers: &mut GroupPeers<'_>,
    ) {
        if self.has_released() {
            send_all(cx, &mut self.released, sender, peers);
        }
    }
}

pub(super) fn send_all(
    cx: &mut Context,
    messages: &mut Vec<Message>,
    sender: &mut Sender,
    peers: &mut GroupPeers<'_>,
) {
    for message in messages.drain(..) {
        let to = message.to;
        if let Body::Snapshot { .. } = message.body {
            sender.offer(&mut cx.raft, cx.step.now_us(), message, peers);
            continue;
        }
        if let (&Body::Heartbeat { round, .. }, Some(peers)) = (&message.body, peers.own()) {
            peers.on_heartbeat_sent(to.0, round);
            cx.counters.on_heartbeat(to.0, cx.step.now_us(), cx.config.raft.heartbeat_interval_us);
        }
        match peers.send(to.0, &PeerMessage::Raft(message)) {
            Ok(()) | Err(SendError::NotOpen) => {}
            Err(_) => cx.raft.report_unreachable(to),
        }
    }
}

/// Steps the Raft node with a peer's message.
pub(super) fn receive(
    raft: &mut RaftNode,
    rollback: &mut Rollback,
    message: Message,
    fx: &mut Effects,
) {
    let from = message.from;
    rollback.guard(raft);
    let stepped = raft.step(message);
    rollback.after_message(from.0, raft, fx);
    if let Err(error) = stepped {
        on_step_error(from, &error, fx);
    }
}

#[cold]
#[inline(never)]
fn on_step_error(from: ReplicaId, error: &StepError, fx: &mut Effects) {
    if let StepError::CommittedConflict { index } = error {
        let reason = format!(
            "log entry {} is committed here, but the leader {:x} has another one: the other \
             members went on from older copies of their data directories. To keep this member's \
             history, stop them and start it with --force-new-cluster. To keep theirs, do \
             that with one of them; see docs/disaster-recovery.md",
            index.0, from.0
        );
        return fx.push(Effect::Fail { reason });
    }
    let fields = vec![("remote-peer-id", hex_id(from.0)), ("error", json!(error.to_string()))];
    fx.warn("dropped an invalid Raft message from a peer; report a bug if this repeats", fields);
}

/// A peer knows this member's ID with another data directory. The member cannot know what it once
/// promised, so it exits, unless it has data and a quorum that accepts it.
#[cold]
pub(super) fn on_directory_mismatch(
    cx: &Context,
    rollback: &mut Rollback,
    member: u64,
    fx: &mut Effects,
) {
    let lacks_quorum = rollback.on_directory_mismatch(member, &cx.raft);
    let is_empty = cx.members.list().is_empty() && cx.store.is_open();
    if lacks_quorum || is_empty {
        let own = cx.config.member_id;
        let reason = format!(
            "member {member:x} knows member {own:x} with another data directory: this one was \
             emptied or replaced. Put the original directory back, or run `corestone ctl member \
             remove {own:x}` and `corestone ctl member add`, then start this member on an empty \
             directory with \
             --initial-cluster-state=existing"
        );
        fx.push(Effect::Fail { reason });
    }
}
