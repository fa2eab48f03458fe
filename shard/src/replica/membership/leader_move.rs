//! Transfers leadership on a client's request (`MoveLeader`), and before a shutdown.
//!
//! Invariant: a transfer pauses writes, so a request pauses them for at most one election timeout, and not
//! at all while its target is cut off.

use api::Charge;
use raft::ReplicaId;

use crate::call::{Origin, Outcome, Unavailable};
use crate::memory::Pool;
use crate::replica::state::cancel::Canceled;
use crate::replica::state::context::Context;

/// The transfers that clients wait for. They are made one at a time.
#[derive(Debug, Default)]
pub(crate) struct LeaderMoves {
    moves: Vec<Move>,
    is_attempt_due: bool,
}

#[derive(Debug)]
struct Move {
    origin: Origin,
    target: u64,
    /// When it is refused if its target is cut off. One that has just started needs time to connect.
    refuse_us: u64,
    deadline_us: u64,
    /// For how long its attempts have paused writes.
    paused_us: u64,
    /// It was passed to a later leader.
    is_forwarded: bool,
    _charge: Charge,
}

impl LeaderMoves {
    pub fn begin(&mut self, cx: &mut Context, origin: Origin, target: u64) {
        if !cx.is_leader() {
            return cx.fail(origin, Unavailable::NotLeader);
        }
        if target == cx.config.member_id {
            return cx.respond(origin, Outcome::Done);
        }
        if !cx.raft.configuration().voters.contains(&ReplicaId(target)) {
            return cx.fail(origin, Unavailable::BadTransferee);
        }
        let Some(charge) = cx.memory.try_charge(Pool::Calls, size_of::<Move>()) else {
            return cx.fail(origin, Unavailable::TooManyRequests);
        };
        self.moves.push(Move {
            origin,
            target,
            refuse_us: cx.step.now_us() + cx.config.raft.patience_us(),
            deadline_us: cx.request_deadline_us(),
            paused_us: 0,
            is_forwarded: false,
            _charge: charge,
        });
        self.is_attempt_due = true;
        cx.step.run_again();
    }

    /// Gives up a transfer that has paused writes for too long. Call it after Raft's tick.
    pub fn on_tick(&mut self, cx: &mut Context) {
        let Some(first) = self.moves.first_mut() else { return };
        self.is_attempt_due = true;
        let (target, tick_us) = (first.target, cx.config.raft.tick_us());
        if cx.raft.transfer_target() != Some(ReplicaId(target)) {
            return;
        }
        first.paused_us += tick_us;
        // Raft would end the attempt at its next tick, and the next one would then begin.
        if cx.config.raft.election_timeout_us < first.paused_us + 2 * tick_us {
            cx.raft.cancel_transfer();
            for failed in self.moves.extract_if(.., |it| it.target == target) {
                cx.fail(failed.origin, Unavailable::TransferTimedOut);
            }
        }
    }

    /// Makes no further attempt for the clients that have left.
    pub fn withdraw(&mut self, cx: &mut Context, gone: &Canceled) {
        for withdrawn in self.moves.extract_if(.., |it| gone.has(it.origin)) {
            cx.fail(withdrawn.origin, Unavailable::Canceled);
        }
    }

    /// Responds to the clients whose transfers have ended, and attempts the next.
    #[inline]
    pub fn run(&mut self, cx: &mut Context) {
        if !self.moves.is_empty() {
            self.advance(cx);
        }
    }

    #[cold]
    #[inline(never)]
    fn advance(&mut self, cx: &mut Context) {
        let (now_us, is_free) = (cx.step.now_us(), cx.raft.transfer_target().is_none());
        for pending in std::mem::take(&mut self.moves) {
            let is_cut_off = cx.is_leader() && is_free && !cx.may_lead(pending.target);
            if cx.leader() == Some(pending.target) {
                cx.respond(pending.origin, Outcome::Done);
            } else if is_cut_off && pending.refuse_us <= now_us {
                cx.fail(pending.origin, Unavailable::TransfereeCutOff);
            } else if pending.deadline_us <= now_us {
                cx.fail(pending.origin, Unavailable::TransferTimedOut);
            } else {
                self.moves.push(pending);
            }
        }
        // A target may decline, or be stuck or cut off for the moment, so each tick brings another attempt.
        if std::mem::take(&mut self.is_attempt_due)
            && let Some(first) = self.moves.first_mut().filter(|_| is_free && cx.leader().is_some())
            && (cx.is_leader() || !std::mem::replace(&mut first.is_forwarded, true))
        {
            cx.mark_cut_off();
            let _ = cx.raft.transfer_leader(ReplicaId(first.target));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.moves.is_empty()
    }
}

/// Starts a transfer to the best successor, if this member leads. A stopping member calls this at
/// every tick. Without a reachable successor, the others elect one after it has gone.
pub(crate) fn step_down(cx: &mut Context) {
    if cx.is_leader()
        && cx.raft.transfer_target().is_none()
        && let Some(target) = cx.best_successor()
    {
        let _ = cx.raft.leave_leadership_to(target);
    }
}
