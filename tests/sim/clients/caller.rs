//! A simulated client that sends random key-value and lease requests. It records each call in the
//! history, the list of calls that is checked for correctness after the simulator run.
//!
//! Invariants:
//! - A call enters the history before its bytes are sent, with an unknown outcome until a response
//!   arrives.
//! - Only a stamped write is sent again.

use std::collections::BTreeMap;

use api::Computed;

use super::locker::Locker;
use super::protocol::{Incoming, ProtocolKind, ProtocolSession};
use super::repeats::Repeats;
use super::session::{Client, Connection, Context, Phase, WorldRequest, soon_us};
use super::workload::Workload;
use crate::check::history::NEVER_US;
use crate::check::{Call, Outcome};
use crate::coverage::Counter;
use crate::model::failure::{LEARNER, NO_SPACE};
use crate::model::{Failure, Range, Request, Response};
use crate::plan::Plan;
use crate::random::Random;
use crate::trace::Level;

/// A client that makes calls and records them.
#[derive(Debug)]
pub struct Caller {
    number: usize,
    random: Random,
    workload: Workload,
    /// If there are any, it makes only these calls, and only at the member that its number selects.
    pub(super) inspections: Vec<Request>,
    /// The share of its requests that etcd lacks.
    coordination_permille: u64,
    /// Only the binary protocol has fences.
    locker: Option<Locker>,
    think_us: (u64, u64),
    pipeline: usize,
    connection: Connection<ProtocolSession>,
    /// The member that the client is connected to.
    member: usize,
    next_us: u64,
    /// For each outstanding request ID, the call's index in the history and when it was last sent.
    pending: BTreeMap<u64, (usize, u64)>,
    /// The stamps of its writes.
    pub repeats: Repeats,
    /// Set if it adds faults of its own: after this long without a response, it tries another connection.
    patience_us: Option<u64>,
    /// No write is sent again before this time.
    repeat_us: u64,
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
/// The chance that a caller who stamps its writes loses the responses of one read.
const LOST_PERMILLE: u64 = 10;
/// The share of the requests that etcd lacks for which the locker has a turn.
const LOCKER_PERMILLE: u64 = 500;
/// The number of final probes: a read of all keys, then the list of leases.
const PROBES: usize = 2;

impl Caller {
    /// Creates the caller with this number.
    pub fn new(
        number: usize,
        mut random: Random,
        protocol: &ProtocolKind,
        workload: Workload,
        think_us: (u64, u64),
        plan: &Plan,
    ) -> Caller {
        let mut session = ProtocolSession::new(protocol);
        let patience_us =
            *random.pick(&[None, Some(200_000), Some(2_000_000), Some(CALL_TIMEOUT_US)]);
        let patience_us = patience_us.filter(|_| matches!(protocol, ProtocolKind::Binary(_)));
        if patience_us.is_some() {
            session.allow_stamps();
        }
        // A connection of the binary protocol has coordination only together with failover.
        let coordinates = patience_us.is_some() || matches!(protocol, ProtocolKind::Grpc(_));
        Caller {
            number,
            random,
            workload,
            inspections: Vec::new(),
            coordination_permille: if coordinates { plan.coordination_permille } else { 0 },
            locker: patience_us.map(|_| Locker::default()),
            think_us,
            pipeline: plan.pipeline,
            connection: Connection::new(session),
            member: 0,
            next_us: 0,
            pending: BTreeMap::new(),
            repeats: Repeats::default(),
            patience_us: patience_us.filter(|_| !plan.faults.is_empty()),
            repeat_us: 0,
            probed: 0,
        }
    }

    /// What the names of its values begin with, if it may send a write again after the response.
    pub fn repeated_name_prefix(&self) -> Option<String> {
        self.patience_us.map(|_| format!("{}-", self.number + 1))
    }

    fn draw(&mut self, context: &Context<'_>) -> Request {
        if !self.inspections.is_empty() {
            return self.random.pick(&self.inspections).clone();
        }
        let Caller { random, workload, coordination_permille: permille, locker, .. } = self;
        if *permille == 0 || !random.chance(*permille) {
            return workload.draw(random, *context.seen);
        }
        let locker = locker.as_mut().filter(|_| random.chance(LOCKER_PERMILLE));
        let request = locker.and_then(|locker| locker.next(context.history, workload, random));
        request.unwrap_or_else(|| workload.draw_coordination(random, *context.seen))
    }

    fn call(&mut self, request: Request, context: &mut Context<'_>) {
        // The final probes must succeed, so they carry no deadline.
        let has_deadline = context.phase < Phase::Quiet && self.random.chance(DEADLINE_PERMILLE);
        let timeout_ms = has_deadline.then(|| self.random.between(1, TIMEOUT_MS_MAX));
        let slot = context.history.calls.len();
        let stamp = self.repeats.begin(slot, &request, &mut self.random);
        let request_id = self.connection.protocol().call(&request, stamp.as_ref(), timeout_ms);
        if let ProtocolSession::Grpc(_) = self.connection.protocol() {
            context.coverage.add(Counter::GrpcCall);
        }
        self.pending.insert(request_id, (slot, context.now_us));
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

    /// Sends the writes again whose outcome is open. Late in a run, and now and then, it gives them up.
    fn repeat(&mut self, context: &mut Context<'_>) {
        while self.repeat_us <= context.now_us
            && let Some((slot, stamp)) = self.repeats.next_due()
        {
            let call = &mut context.history.calls[slot];
            if Phase::Quiet <= context.phase || self.random.chance(ABANDONED_PERMILLE) {
                self.repeats.end(slot);
                continue;
            }
            call.connection = self.connection.number;
            context.trace.log(Level::Calls, context.now_us, || {
                format!("client {} repeats {:?}", self.number, call.request)
            });
            let request_id = self.connection.protocol().call(&call.request, Some(&stamp), None);
            self.pending.insert(request_id, (slot, context.now_us));
        }
        if context.phase == Phase::Faults
            && self.patience_us.is_some()
            && let Some((slot, stamp)) = self.repeats.straggler(&mut self.random)
        {
            self.connection.protocol().call(
                &context.history.calls[slot].request,
                Some(&stamp),
                None,
            );
        }
    }

    fn can_call(&mut self) -> bool {
        self.pending.len() + self.repeats.due_count() < self.pipeline
            && self.connection.protocol().accepts_calls()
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
        self.repeat(context);
        match context.phase {
            Phase::Faults | Phase::Calm => {
                while self.next_us <= context.now_us && self.can_call() {
                    let request = self.draw(context);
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
        let Some((slot, _)) = self.pending.remove(&id) else { return };
        let (call, is_repeated) =
            (&mut context.history.calls[slot], self.repeats.is_repeated(slot));
        let is_open = match &result {
            Ok(_) => false,
            Err((failure, Some(epoch))) => self.repeats.on_settled(slot, failure, *epoch),
            Err((failure, None)) => self.repeats.on_refused(slot, failure),
        };
        match result.map_err(|(failure, _)| failure) {
            Err(failure) if is_open => {
                self.repeat_us = context.now_us + WAKE_US;
                context.trace.log(Level::Calls, context.now_us, || {
                    format!("client {} has an open outcome: {failure:?}", self.number)
                });
                if failure.message == api::status::WRITE_FORGOTTEN.message {
                    context.coverage.add(Counter::WriteForgotten);
                }
                return;
            }
            Ok((revision, response)) => {
                self.repeats.on_done(slot);
                context.coverage.add_many(Counter::WriteRepeated, is_repeated.into());
                for computed in response.computed() {
                    let is_grpc = matches!(self.connection.protocol(), ProtocolSession::Grpc(_));
                    let is_sharded = !self.workload.key_prefix.is_empty();
                    context.coverage.add_many(Counter::ComputedRepeated, is_repeated.into());
                    context.coverage.add_many(Counter::ComputedOverGrpc, is_grpc.into());
                    context.coverage.add_many(Counter::ComputedInShard, is_sharded.into());
                    if let Computed::Lease { id, .. } = computed {
                        self.workload.on_granted(*id);
                    }
                }
                if let Request::Extended(extended) = &call.request {
                    self.workload.on_extended(extended, &response, revision);
                    let is_claim = extended.claimed(&response).is_some_and(|it| 0 < it.1.count);
                    context.coverage.add_many(Counter::Claimed, is_claim.into());
                    context
                        .coverage
                        .add_many(Counter::ClaimRepeated, (is_claim && is_repeated).into());
                }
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
        context.coverage.on_call(call);
        if let Request::Put(_) = call.request {
            context.seen.is_full = matches!(&call.outcome, Outcome::Refused(it) if it.is(NO_SPACE));
        }
        let is_backup =
            call.revision().is_some() && self.inspections.first() == Some(&call.request);
        context.coverage.add_many(Counter::BackupRead, is_backup.into());
        let (number, outcome) = (self.number, &call.outcome);
        context
            .trace
            .log(Level::Calls, context.now_us, || format!("client {number} got {outcome:?}"));
    }

    fn reconnect_soon(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        for (slot, _) in std::mem::take(&mut self.pending).into_values() {
            self.repeats.on_lost(slot);
        }
        requests.push(WorldRequest::Wake(soon_us(context.now_us, &mut self.random)));
    }
}

/// Whether a call has not reached a store, or its keyspace was dropped meanwhile. The model knows
/// neither keyspaces nor users.
fn is_about_access(failure: &Failure) -> bool {
    failure.is_about_login() || failure.message == api::status::KEYSPACE_NOT_FOUND.message
}

/// A failure in the log comes with the epoch.
type CallResult = Result<(i64, Response), (Failure, Option<u64>)>;

impl Client for Caller {
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        let patience_us = self.patience_us.filter(|_| context.phase == Phase::Faults);
        let is_late = self.pending.values().next().is_some_and(|(_, sent_us)| {
            sent_us + patience_us.unwrap_or(CALL_TIMEOUT_US) < context.now_us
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
                Phase::Faults | Phase::Calm if self.inspections.is_empty() => {
                    context.random_member(&mut self.random)
                }
                _ => own,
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
                outcomes.push((id, Err((failure, None))));
            }
            Incoming::Settled { id, epoch, failure } => {
                outcomes.push((id, Err((failure, Some(epoch)))))
            }
            Incoming::Epoch(epoch) => self.repeats.on_epoch(epoch),
            Incoming::Finished => is_over = true,
            Incoming::Watch(_) => panic!("unexpected {incoming:?}"),
        });
        // The connection breaks just before these responses arrive.
        if self.patience_us.is_some()
            && context.phase == Phase::Faults
            && self.random.chance(LOST_PERMILLE)
        {
            (outcomes, is_over) = (Vec::new(), true);
        }
        // The next connection logs in again.
        is_over |=
            outcomes.iter().any(|(_, it)| it.as_ref().is_err_and(|it| it.0.has_ended_login()));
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
