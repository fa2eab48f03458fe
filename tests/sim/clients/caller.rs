//! A simulated client that sends random key-value and lease requests and records each call in the
//! history.
//!
//! Invariants:
//! - A call enters the history before its bytes are sent, with an unknown outcome until a response
//!   arrives.
//! - A request is never retried.

use std::collections::BTreeMap;

use super::protocol::{Incoming, ProtocolKind, ProtocolSession};
use super::session::{Client, Connection, Context, Phase, WorldRequest, soon_us};
use super::workload::Workload;
use crate::check::history::NEVER_US;
use crate::check::{Call, Outcome};
use crate::model::failure::LEARNER;
use crate::model::{Failure, Range, Request, Response};
use crate::sim::coverage::Counter;
use crate::sim::random::Random;
use crate::sim::trace::Level;

/// A client that makes calls and records them.
#[derive(Debug)]
pub struct Caller {
    number: usize,
    random: Random,
    workload: Workload,
    think_us: (u64, u64),
    pipeline: usize,
    connection: Connection<ProtocolSession>,
    /// The member that the client is connected to.
    member: usize,
    next_us: u64,
    /// For each outstanding request ID, the call's index in the history.
    pending: BTreeMap<u64, usize>,
    /// The number of final probes that have completed.
    probed: usize,
}

/// After this long without a response, the client gives up the call and its connection.
const CALL_TIMEOUT_US: u64 = 12_000_000;
/// The share of calls that carry a deadline, if the protocol has deadlines.
const DEADLINE_PERMILLE: u64 = 50;
/// The longest deadline.
const TIMEOUT_MS_MAX: u64 = 2_000;
/// The chance, per timer tick, of canceling the oldest call, if the protocol can cancel calls.
const ABANDONED_PERMILLE: u64 = 10;
/// The number of final probes: a read of all keys, then the list of leases.
const PROBES: usize = 2;

impl Caller {
    /// Creates the caller with this number.
    pub fn new(
        number: usize,
        random: Random,
        tongue: &ProtocolKind,
        workload: Workload,
        think_us: (u64, u64),
        pipeline: usize,
    ) -> Caller {
        Caller {
            number,
            random,
            workload,
            think_us,
            pipeline,
            connection: Connection::new(ProtocolSession::new(tongue)),
            member: 0,
            next_us: 0,
            pending: BTreeMap::new(),
            probed: 0,
        }
    }

    fn call(&mut self, request: Request, scene: &mut Context<'_>) {
        // The final probes must succeed, so they carry no deadline.
        let is_hurried = scene.phase < Phase::Quiet && self.random.chance(DEADLINE_PERMILLE);
        let timeout_ms = is_hurried.then(|| self.random.between(1, TIMEOUT_MS_MAX));
        let request_id = self.connection.protocol().call(&request, timeout_ms);
        if let ProtocolSession::Grpc(_) = self.connection.protocol() {
            scene.coverage.add(Counter::GrpcCall);
        }
        self.pending.insert(request_id, scene.history.calls.len());
        let number = self.number;
        scene.trace.log(Level::Calls, scene.now_us, || format!("client {number} asks {request:?}"));
        scene.history.calls.push(Call {
            connection: self.connection.number,
            invoked_us: scene.now_us,
            returned_us: NEVER_US,
            request,
            outcome: Outcome::Unknown,
        });
    }

    fn can_call(&mut self) -> bool {
        self.pending.len() < self.pipeline && self.connection.protocol().accepts_calls()
    }

    /// Occasionally cancels the oldest call.
    fn maybe_abandon(&mut self, scene: &mut Context<'_>) {
        let Some((&id, _)) = self.pending.first_key_value() else { return };
        let may_be = scene.phase < Phase::Quiet && self.random.chance(ABANDONED_PERMILLE);
        if may_be && self.connection.protocol().abandon(id) {
            self.pending.remove(&id);
            scene.coverage.add(Counter::CallAbandoned);
        }
    }

    /// Makes the calls that are due.
    fn make_calls(&mut self, scene: &mut Context<'_>, wishes: &mut Vec<WorldRequest>) {
        match scene.phase {
            Phase::Faults | Phase::Calm => {
                while self.next_us <= scene.now_us && self.can_call() {
                    let request = self.workload.draw(&mut self.random, *scene.seen);
                    self.call(request, scene);
                    let (least_us, most_us) = self.think_us;
                    self.next_us = scene.now_us + self.random.between(least_us, most_us + 1);
                }
            }
            Phase::Quiet => {}
            Phase::Probing => {
                let is_free = self.pending.is_empty() && self.connection.protocol().accepts_calls();
                if is_free && self.probed < PROBES {
                    let request = match self.probed {
                        0 => Request::Range(Range::everything()),
                        _ => Request::Leases,
                    };
                    self.call(request, scene);
                }
            }
        }
        self.connection.flush(wishes);
        let has_room = self.can_call() && scene.phase < Phase::Quiet;
        let later_us = scene.now_us + WAKE_US;
        wishes.push(WorldRequest::Wake(if has_room { self.next_us } else { later_us }));
    }

    fn on_outcome(&mut self, id: u64, told: CallResult, scene: &mut Context<'_>) {
        let Some(slot) = self.pending.remove(&id) else { return };
        let call = &mut scene.history.calls[slot];
        match told {
            Ok((revision, answer)) => {
                scene.seen.revision = scene.seen.revision.max(revision);
                call.outcome = Outcome::Done { revision, response: answer };
                call.returned_us = scene.now_us;
                self.probed += usize::from(scene.phase == Phase::Probing);
            }
            Err(failure) if failure.is_definite() => {
                if scene.phase == Phase::Probing && failure.is(LEARNER) {
                    // A learner serves neither probe.
                    self.probed = PROBES;
                }
                call.outcome = Outcome::Refused(failure);
                call.returned_us = scene.now_us;
            }
            Err(failure) => {
                if failure.code == DEADLINE_EXCEEDED {
                    scene.coverage.add(Counter::DeadlinePassed);
                }
                let number = self.number;
                scene.trace.log(Level::Calls, scene.now_us, || {
                    format!("client {number} does not know: {failure:?}")
                });
                return;
            }
        }
        let (number, outcome) = (self.number, &call.outcome);
        scene.trace.log(Level::Calls, scene.now_us, || format!("client {number} got {outcome:?}"));
    }

    fn reconnect_soon(&mut self, scene: &mut Context<'_>, wishes: &mut Vec<WorldRequest>) {
        self.pending.clear();
        wishes.push(WorldRequest::Wake(soon_us(scene.now_us, &mut self.random)));
    }
}

type CallResult = Result<(i64, Response), Failure>;

impl Client for Caller {
    fn on_wake(&mut self, scene: &mut Context<'_>, wishes: &mut Vec<WorldRequest>) {
        let oldest = self.pending.values().next();
        let is_late = oldest.is_some_and(|slot| {
            scene.history.calls[*slot].invoked_us + CALL_TIMEOUT_US < scene.now_us
        });
        // At the end of a run every member is probed by some caller.
        let own = scene.present[self.number % scene.present.len()];
        let is_elsewhere = Phase::Quiet <= scene.phase
            && self.member != own
            && self.pending.is_empty()
            && !self.connection.is_disconnected();
        if is_late || is_elsewhere || self.connection.is_overdue(scene.now_us) {
            self.connection.hang_up(wishes);
            return self.reconnect_soon(scene, wishes);
        }
        if self.connection.is_disconnected() {
            self.member = match scene.phase {
                Phase::Faults | Phase::Calm => scene.random_member(&mut self.random),
                Phase::Quiet | Phase::Probing => own,
            };
            self.connection.connect(self.member, scene.now_us, wishes);
            return wishes.push(WorldRequest::Wake(scene.now_us + WAKE_US));
        }
        if self.connection.is_open() {
            self.maybe_abandon(scene);
            self.connection.protocol().tick();
            return self.make_calls(scene, wishes);
        }
        wishes.push(WorldRequest::Wake(scene.now_us + WAKE_US));
    }

    fn on_connected(
        &mut self,
        number: u64,
        _scene: &mut Context<'_>,
        wishes: &mut Vec<WorldRequest>,
    ) {
        self.connection.on_connected(number, wishes);
    }

    fn on_bytes(&mut self, bytes: &[u8], scene: &mut Context<'_>, wishes: &mut Vec<WorldRequest>) {
        let was_open = self.connection.is_open();
        let mut outcomes = Vec::new();
        let mut is_over = false;
        let is_right = self.connection.feed(bytes, &mut |said| match said {
            Incoming::Done { id, revision, response: answer } => {
                outcomes.push((id, Ok((revision, answer))))
            }
            Incoming::Failed { id, failure } => outcomes.push((id, Err(failure))),
            Incoming::Finished => is_over = true,
            Incoming::Watch(_) => panic!("nobody asked for {said:?}"),
        });
        for (id, told) in outcomes {
            self.on_outcome(id, told, scene);
        }
        let is_done = self.pending.is_empty() && !self.connection.protocol().accepts_calls();
        if !is_right || is_over || is_done {
            self.connection.hang_up(wishes);
            return self.reconnect_soon(scene, wishes);
        }
        // Send HTTP/2 window updates and settings acknowledgements at once.
        self.connection.flush(wishes);
        let is_due = self.next_us <= scene.now_us || scene.phase == Phase::Probing;
        if self.connection.is_open() && (!was_open || is_due) {
            self.make_calls(scene, wishes);
        } else if self.connection.is_open() && scene.phase < Phase::Quiet {
            wishes.push(WorldRequest::Wake(self.next_us));
        }
    }

    fn on_broken(&mut self, scene: &mut Context<'_>, wishes: &mut Vec<WorldRequest>) {
        self.connection.on_broken();
        self.reconnect_soon(scene, wishes);
    }
}

/// The gRPC status code DEADLINE_EXCEEDED.
const DEADLINE_EXCEEDED: u32 = 4;
/// The interval of the client's timer.
const WAKE_US: u64 = 50_000;
