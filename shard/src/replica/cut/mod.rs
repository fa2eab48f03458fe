//! Takes a *cut*: one revision for each shard of a keyspace, all from the same moment.
//!
//! The replica that gets the client's call is the *coordinator* (`coordinator.rs`). It calls every shard's
//! replica on its own member. Each of those does its *part* (`part.rs`), for which its leader, on whichever
//! member, holds the writes for a moment (`hold.rs`).
//!
//! Invariants:
//! - A cut writes nothing to a log.
//! - No hold begins before every shard has shown a leader with a quorum.
//! - No time limit affects whether a cut is right, only whether it succeeds.
//!
//! Source: docs/design/keyspaces.md.

mod coordinator;
mod hold;
mod part;

use api::status::{Code, Status};
use coordinator::Coordinator;
use hold::Hold;
use net::peer::{HoldMessage, PeerMessage};
use part::{Parts, Surroundings};

use super::compaction::pins::Pins;
use super::membership::Membership;
use super::read::queue::ReadQueue;
use super::state::context::Context;
use super::state::identity::Identity;
use super::write::throttle::Throttle;
use crate::call::{CallResponse, CutCall, CutOutcome, Origin, Outcome};
use crate::ids::ConnectionId;
use crate::peers::GroupPeers;

/// The most attempts that a replica coordinates at a time, and the most in which it takes part.
const ATTEMPTS_MAX: usize = 16;

const TOO_MANY: Status = Status::fixed(
    Code::ResourceExhausted,
    "too many cuts are in progress, or have backups that are not saved yet; try again in a minute",
);

#[derive(Debug, Default)]
pub(super) struct Cuts {
    /// Whether any of the three may have work.
    is_active: bool,
    coordinator: Coordinator,
    parts: Parts,
    hold: Hold,
}

fn failed(status: Status) -> Outcome {
    Outcome::Cut(Box::new(CutOutcome::Failed(status)))
}

impl Cuts {
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Handles an authorized call.
    #[cold]
    pub fn on_call(
        &mut self,
        cx: &mut Context,
        (reads, pins): (&mut ReadQueue, &mut Pins),
        origin: Origin,
        (call, identity): (CutCall, &Identity),
    ) {
        self.is_active = true;
        cx.step.run_again();
        match call {
            CutCall::Take { id } => {
                let is_proven = cx.rules().is_enabled() || *identity == Identity::Member;
                self.coordinator.begin(cx, origin, id, is_proven);
            }
            CutCall::Renew { id } => self.coordinator.renew(cx, origin, id),
            CutCall::Part { attempt, order } => self.parts.on_order(cx, origin, attempt, order),
            CutCall::Keep { id } => {
                reads.kept.renew(id, pins, cx.step.now_us());
                cx.respond(origin, Outcome::Done);
            }
        }
    }

    /// A shard of this member has responded to the coordinator.
    #[cold]
    pub fn on_response(&mut self, cx: &mut Context, response: &CallResponse) {
        self.coordinator.on_response(cx, response);
    }

    #[cold]
    pub fn on_message(
        &mut self,
        cx: &mut Context,
        throttle: &mut Throttle,
        (member, connection): (u64, ConnectionId),
        message: HoldMessage,
        peers: &mut GroupPeers<'_>,
    ) {
        self.is_active = true;
        if let HoldMessage::Response { sequence, mark } = message {
            return self.parts.on_leader_response(cx, (member, sequence), mark);
        }
        let response = self.hold.serve(cx, throttle, member, message);
        // If this is lost, the cut fails and the hold ends by itself.
        let _ = peers.send_on(connection, &PeerMessage::Hold(response));
    }

    /// Call this before each entry is applied.
    #[inline]
    pub fn before_entry(&mut self, cx: &Context, reads: &ReadQueue, pins: &mut Pins) {
        if self.is_active {
            self.parts.capture(cx, reads, pins);
        }
    }

    #[cold]
    #[inline(never)]
    pub fn run(
        &mut self,
        cx: &mut Context,
        (reads, pins): (&mut ReadQueue, &mut Pins),
        (throttle, membership): (&mut Throttle, &Membership),
        peers: &mut GroupPeers<'_>,
    ) {
        let hold = &mut self.hold;
        self.coordinator.run(cx);
        self.parts.run(cx, &mut Surroundings { reads, pins, hold, throttle, membership, peers });
        self.hold.run(cx, throttle);
        reads.kept.expire(cx.step.now_us());
        self.is_active = self.next_deadline_us(reads).is_some();
    }

    #[inline]
    pub fn next_wake_us(&self, reads: &ReadQueue) -> Option<u64> {
        if self.is_active { self.next_deadline_us(reads) } else { None }
    }

    #[cold]
    #[inline(never)]
    fn next_deadline_us(&self, reads: &ReadQueue) -> Option<u64> {
        let (attempts, parts) =
            (self.coordinator.next_deadline_us(), self.parts.next_deadline_us());
        [attempts, parts, self.hold.until_us(), reads.kept.next_deadline_us()]
            .into_iter()
            .flatten()
            .min()
    }
}
