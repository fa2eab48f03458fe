//! A simulated client that sends random key-value and lease requests. It records each call in the
//! history, the list of calls that is checked for correctness after the simulator run.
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
        protocol: &ProtocolKind,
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
            connection: Connection::new(ProtocolSession::new(protocol)),
            member: 0,
            next_us: 0,
            pending: BTreeMap::new(),
            probed: 0,
        }
    }

    fn call(&mut self, request: Request, context: &mut Context<'_>) {
        // The final probes must succeed, so they carry no deadline.
        let has_deadline = context.phase < Phase::Quiet && self.random.chance(DEADLINE_PERMILLE);
        let timeout_ms = has_deadline.then(|| self.random.between(1, TIMEOUT_MS_MAX));
        let request_id = self.connection.protocol().call(&request, timeout_ms);
        if let ProtocolSession::Grpc(_) = self.connection.protocol() {
            context.coverage.add(Counter::GrpcCall);
        }
        self.pending.insert(request_id, context.history.calls.len());
        let number = self.number;
        context
            .trace
            .log(Level::Calls, context.now_us, || format!("client {number} sends {request:?}"));
        context.history.calls.push(Call {
            connection: self.connection.number,
            invoked_us: context.now_us,
            returned_us: NEVER_US,
            request,
            outcome: Outcome::Unknown,
        });
    }

    fn can_call(&mut self) -> bool {
        self.pending.len() < self.pipeline && self.connection.protocol().accepts_calls()
    }

    /// Occasionally cancels the oldest call.
    fn maybe_abandon(&mut self, context: &mut Context<'_>) {
        let Some((&id, _)) = self.pending.first_key_value() else { return };
        let may_be = context.phase < Phase::Quiet && self.random.chance(ABANDONED_PERMILLE);
        if may_be && self.connection.protocol().abandon(id) {
            self.pending.remove(&id);
            context.coverage.add(Counter::CallAbandoned);
        }
    }

    /// Makes the calls that are due.
    fn make_calls(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        match context.phase {
            Phase::Faults | Phase::Calm => {
                while self.next_us <= context.now_us && self.can_call() {
                    let request = self.workload.draw(&mut self.random, *context.seen);
                    self.call(request, context);
                    let (least_us, most_us) = self.think_us;
                    self.next_us = context.now_us + self.random.between(least_us, most_us + 1);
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
                    self.call(request, context);
                }
            }
        }
        self.connection.flush(requests);
        let can_call = self.can_call() && context.phase < Phase::Quiet;
        let later_us = context.now_us + WAKE_US;
        requests.push(WorldRequest::Wake(if can_call { self.next_us } else { later_us }));
    }

    fn on_outcome(&mut self, id: u64, result: CallResult, context: &mut Context<'_>) {
        let Some(slot) = self.pending.remove(&id) else { return };
        let call = &mut context.history.calls[slot];
        match result {
            Ok((revision, response)) => {
                context.seen.revision = context.seen.revision.max(revision);
                call.outcome = Outcome::Done { revision, response };
                call.returned_us = context.now_us;
                self.probed += usize::from(context.phase == Phase::Probing);
            }
            Err(failure) if failure.is_definite() && !is_about_access(&failure) => {
                if context.phase == Phase::Probing && failure.is(LEARNER) {
                    // A learner serves neither probe.
                    self.probed = PROBES;
                }
                call.outcome = Outcome::Refused(failure);
                call.returned_us = context.now_us;
            }
            Err(failure) => {
                if failure.code == DEADLINE_EXCEEDED {
                    context.coverage.add(Counter::DeadlinePassed);
                }
                let number = self.number;
                context.trace.log(Level::Calls, context.now_us, || {
                    format!("client {number} has an unknown outcome: {failure:?}")
                });
                return;
            }
        }
        let (number, outcome) = (self.number, &call.outcome);
        context
            .trace
            .log(Level::Calls, context.now_us, || format!("client {number} got {outcome:?}"));
    }

    fn reconnect_soon(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.pending.clear();
        requests.push(WorldRequest::Wake(soon_us(context.now_us, &mut self.random)));
    }
}

/// Whether a call has not reached a store, or its keyspace was dropped meanwhile. The model knows
/// neither keyspaces nor users.
fn is_about_access(failure: &Failure) -> bool {
    [api::status::KEYSPACE_NOT_FOUND, api::status::USER_EMPTY]
        .iter()
        .any(|status| failure.message == status.message)
}

type CallResult = Result<(i64, Response), Failure>;

impl Client for Caller {
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        let oldest = self.pending.values().next();
        let is_late = oldest.is_some_and(|slot| {
            context.history.calls[*slot].invoked_us + CALL_TIMEOUT_US < context.now_us
        });
        // At the end of a run every member is probed by some caller.
        let own = context.present[self.number % context.present.len()];
        let is_elsewhere = Phase::Quiet <= context.phase
            && self.member != own
            && self.pending.is_empty()
            && !self.connection.is_disconnected();
        if is_late || is_elsewhere || self.connection.is_overdue(context.now_us) {
            self.connection.hang_up(requests);
            return self.reconnect_soon(context, requests);
        }
        if self.connection.is_disconnected() {
            self.member = match context.phase {
                Phase::Faults | Phase::Calm => context.random_member(&mut self.random),
                Phase::Quiet | Phase::Probing => own,
            };
            self.connection.connect(self.member, context.now_us, requests);
            return requests.push(WorldRequest::Wake(context.now_us + WAKE_US));
        }
        if self.connection.is_open() {
            self.maybe_abandon(context);
            self.connection.protocol().tick();
            return self.make_calls(context, requests);
        }
        requests.push(WorldRequest::Wake(context.now_us + WAKE_US));
    }

    fn on_connected(
        &mut self,
        number: u64,
        _context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        self.connection.on_connected(number, requests);
    }

    fn on_bytes(
        &mut self,
        bytes: &[u8],
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let was_open = self.connection.is_open();
        let mut outcomes = Vec::new();
        let mut is_over = false;
        let is_valid = self.connection.feed(bytes, &mut |incoming| match incoming {
            Incoming::Done { id, revision, response } => {
                outcomes.push((id, Ok((revision, response))))
            }
            Incoming::Failed { id, failure } => {
                // A removed member may keep running for seconds, and serves no further call.
                is_over |= failure.message == api::status::STOPPED.message;
                outcomes.push((id, Err(failure)));
            }
            Incoming::Finished => is_over = true,
            Incoming::Watch(_) => panic!("unexpected {incoming:?}"),
        });
        for (id, result) in outcomes {
            self.on_outcome(id, result, context);
        }
        let is_done = self.pending.is_empty() && !self.connection.protocol().accepts_calls();
        if !is_valid || is_over || is_done {
            self.connection.hang_up(requests);
            return self.reconnect_soon(context, requests);
        }
        // Send HTTP/2 window updates and settings acknowledgements at once.
        self.connection.flush(requests);
        let is_due = self.next_us <= context.now_us || context.phase == Phase::Probing;
        if self.connection.is_open() && (!was_open || is_due) {
            self.make_calls(context, requests);
        } else if self.connection.is_open() && context.phase < Phase::Quiet {
            requests.push(WorldRequest::Wake(self.next_us));
        }
    }

    fn on_broken(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.connection.on_broken();
        self.reconnect_soon(context, requests);
    }
}

/// The gRPC status code DEADLINE_EXCEEDED.
const DEADLINE_EXCEEDED: u32 = 4;
/// The interval of the client's timer.
const WAKE_US: u64 = 50_000;
