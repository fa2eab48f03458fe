//! Transfers leadership on a client's request (`MoveLeader`), and before a shutdown.

use api::Charge;
use engine::page::map::PageMap;
use raft::{RaftNode, ReplicaId, TransferError};

use crate::call::{Origin, Outcome, Unavailable};
use crate::memory::Pool;
use crate::replica::context::Context;

/// The transfers that clients wait for.
#[derive(Debug, Default)]
pub(crate) struct LeaderMoves {
    moves: Vec<Move>,
}

#[derive(Debug)]
struct Move {
    origin: Origin,
    target: u64,
    deadline_us: u64,
    _charge: Charge,
}

impl LeaderMoves {
    pub fn begin<M: PageMap>(&mut self, cx: &mut Context<M>, origin: Origin, target: u64) {
        if !cx.is_leader() {
            return cx.fail(origin, Unavailable::NotLeader);
        }
        if target == cx.config.member_id {
            return cx.respond(origin, Outcome::Done);
        }
        let Some(charge) = cx.memory.try_charge(Pool::Calls, size_of::<Move>()) else {
            return cx.fail(origin, Unavailable::TooManyRequests);
        };
        match cx.raft.transfer_leader(ReplicaId(target)) {
            // A target whose disk is stuck at the moment is tried again.
            Ok(()) | Err(TransferError::TargetStuck) => {
                let deadline_us = cx.request_deadline_us();
                self.moves.push(Move { origin, target, deadline_us, _charge: charge });
            }
            Err(_) => cx.fail(origin, Unavailable::BadTransferee),
        }
    }

    /// A target may decline or be too slow, so the transfer is repeated while the client waits.
    pub fn retry(&self, raft: &mut RaftNode) {
        if let Some(first) = self.moves.first()
            && raft.status().transfer_target.is_none()
        {
            let _ = raft.transfer_leader(ReplicaId(first.target));
        }
    }

    /// Responds to the clients whose transfers have completed or timed out.
    #[inline]
    pub fn run<M: PageMap>(&mut self, cx: &mut Context<M>) {
        if !self.moves.is_empty() {
            self.respond(cx);
        }
    }

    #[cold]
    #[inline(never)]
    fn respond<M: PageMap>(&mut self, cx: &mut Context<M>) {
        for pending in std::mem::take(&mut self.moves) {
            if cx.leader() == Some(pending.target) {
                cx.respond(pending.origin, Outcome::Done);
            } else if pending.deadline_us <= cx.step.now_us() {
                cx.fail(pending.origin, Unavailable::TransferTimedOut);
            } else {
                self.moves.push(pending);
            }
        }
    }

    pub fn next_wake_us(&self) -> Option<u64> {
        self.moves.iter().map(|pending| pending.deadline_us).min()
    }
}

/// Starts a transfer to the best successor, if this member leads. A stopping member calls this at
/// every tick. Without a reachable successor, the others elect one after it has gone.
pub(crate) fn step_down<M: PageMap>(cx: &mut Context<M>) {
    if cx.is_leader()
        && cx.raft.status().transfer_target.is_none()
        && let Some(target) = cx.best_successor()
    {
        let _ = cx.raft.transfer_leader(target);
    }
}
