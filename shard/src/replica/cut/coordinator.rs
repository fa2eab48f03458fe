//! Leads this member's replicas of all shards through the phases of a cut.
//!
//! Invariants:
//! - A phase begins only after every shard has completed the one before. The cut's moment lies between
//!   the last response to `Hold` and the first `Release`.
//! - The first failure ends the attempt, and releases all shards.

use std::collections::VecDeque;

use api::keyspace::GroupKey;
use api::status::{Code, Status};
use net::etcd::proto::corestonepb::CutResponse;

use super::{ATTEMPTS_MAX, TOO_MANY, failed};
use crate::call::errors::CUT_NOT_KEPT;
use crate::call::{
    Call, CallResponse, Claim, CutCall, CutOrder, CutOutcome, Message, Origin, Outcome,
    Unavailable, error_status,
};
use crate::replica::state::context::{Context, Stage};

/// The most IDs that can be renewed. A further one ends the renewals of the one that has had none for longest.
const IDS_MAX: usize = 1_024;
/// The low bits of a call's number are its shard.
const SHARD_BITS: u32 = 16;

const NO_QUORUM: Status = Status::fixed(
    Code::Unavailable,
    "it has no leader with a quorum, or this member is behind it; see `corestone ctl cluster check`",
);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// A linearizable read. It wakes an idle group, and shows that holding the other shards is worthwhile.
    Wake,
    Join,
    Hold,
    Release,
    /// Another linearizable read. It shows that no leader had been replaced at the cut's moment.
    Confirm,
    Collect,
}

#[derive(Debug, Default)]
pub(super) struct Coordinator {
    attempts: Vec<Attempt>,
    /// Numbers the attempts and their phases.
    last_number: u64,
    /// The IDs of the cuts with kept backups, in the order of their last renewal.
    ids: VecDeque<u64>,
}

#[derive(Debug)]
struct Attempt {
    client: Origin,
    number: u64,
    id: u64,
    is_proven: bool,
    deadline_us: u64,
    phase: Phase,
    phase_number: u64,
    /// By shard: `None` until it has completed the phase, and its revision after the last phase.
    results: Vec<Option<i64>>,
}

impl Coordinator {
    pub fn next_deadline_us(&self) -> Option<u64> {
        self.attempts.first().map(|attempt| attempt.deadline_us)
    }

    pub fn begin(&mut self, cx: &mut Context, client: Origin, id: u64, is_proven: bool) {
        if cx.stage() == Stage::Stopping {
            return cx.fail(client, Unavailable::Stopped);
        } else if ATTEMPTS_MAX <= self.attempts.len() {
            return cx.respond(client, failed(TOO_MANY));
        }
        let shards = cx.config.hosted.as_ref().map_or(1, |it| it.keyspace.options.shards);
        self.attempts.push(Attempt {
            client,
            number: self.last_number,
            id,
            is_proven,
            deadline_us: cx.request_deadline_us(),
            phase: Phase::Wake,
            phase_number: 0,
            results: vec![None; shards.into()],
        });
        self.begin_phase(cx, self.attempts.len() - 1, Phase::Wake);
    }

    pub fn renew(&mut self, cx: &mut Context, client: Origin, id: u64) {
        if !self.ids.contains(&id) {
            return cx.respond(client, failed(CUT_NOT_KEPT));
        }
        self.remember(id);
        call_all(cx, 0, || Call::Cut(CutCall::Keep { id }));
        respond(cx, client, Vec::new());
    }

    fn remember(&mut self, id: u64) {
        self.ids.retain(|known| *known != id);
        self.ids.drain(..self.ids.len().saturating_sub(IDS_MAX - 1));
        self.ids.push_back(id);
    }

    fn begin_phase(&mut self, cx: &mut Context, slot: usize, phase: Phase) {
        self.last_number += 1;
        let attempt = &mut self.attempts[slot];
        (attempt.phase, attempt.phase_number) = (phase, self.last_number);
        attempt.results.fill(None);
        let part = |order| Call::Cut(CutCall::Part { attempt: attempt.number, order });
        call_all(cx, attempt.phase_number, || match phase {
            Phase::Wake | Phase::Confirm => {
                Call::Health { serializable: false, skip_read_on: None }
            }
            Phase::Join => part(CutOrder::Join { id: attempt.id, is_proven: attempt.is_proven }),
            Phase::Hold => part(CutOrder::Hold),
            Phase::Release => part(CutOrder::Release),
            Phase::Collect => part(CutOrder::Collect),
        });
    }

    pub fn on_response(
        &mut self,
        cx: &mut Context,
        CallResponse { origin, outcome, .. }: &CallResponse,
    ) {
        let (number, shard) = (origin.stream >> SHARD_BITS, usize::from(origin.stream as u16));
        let Some(slot) = self.attempts.iter().position(|it| it.phase_number == number) else {
            return;
        };
        let attempt = &mut self.attempts[slot];
        match result_of(outcome) {
            Ok(revision) => attempt.results[shard] = Some(revision),
            Err(status) => return self.fail(cx, slot, shard, &status),
        }
        if attempt.results.contains(&None) {
            return;
        }
        let next = match attempt.phase {
            Phase::Wake => Phase::Join,
            Phase::Join => Phase::Hold,
            Phase::Hold => Phase::Release,
            Phase::Release => Phase::Confirm,
            Phase::Confirm => Phase::Collect,
            Phase::Collect => {
                let Attempt { client, id, results, .. } = self.attempts.remove(slot);
                if id != 0 {
                    self.remember(id);
                }
                return respond(cx, client, results.into_iter().flatten().collect());
            }
        };
        self.begin_phase(cx, slot, next);
    }

    /// Fails the attempts that are overdue, or all if the member is stopping.
    pub fn run(&mut self, cx: &mut Context) {
        while let Some(first) = self.attempts.first() {
            if cx.stage() == Stage::Stopping {
                cx.fail(self.attempts.remove(0).client, Unavailable::Stopped);
            } else if first.deadline_us <= cx.step.now_us() {
                let late =
                    first.results.iter().position(Option::is_none).expect("it waits for one");
                self.fail(cx, 0, late, &NO_QUORUM);
            } else {
                break;
            }
        }
    }

    fn fail(&mut self, cx: &mut Context, slot: usize, shard: usize, status: &Status) {
        let Attempt { client, number: attempt, .. } = self.attempts.remove(slot);
        call_all(cx, 0, || Call::Cut(CutCall::Part { attempt, order: CutOrder::Abort }));
        let text = format!("corestone: shard {shard} failed the cut: {}", status.message);
        cx.respond(client, failed(Status::new(status.code, text)));
    }
}

fn respond(cx: &mut Context, client: Origin, revisions: Vec<i64>) {
    cx.respond(client, Outcome::Cut(Box::new(CutOutcome::Taken(CutResponse { revisions }))));
}

/// A shard's revision, or 0 in the phases before the last.
fn result_of(outcome: &Outcome) -> Result<i64, Status> {
    match outcome {
        Outcome::Health(report) if report.read_failure.is_some() || report.disk_stall.is_some() => {
            Err(NO_QUORUM)
        }
        Outcome::Cut(cut) => match &**cut {
            CutOutcome::Revision(revision) => Ok(*revision),
            CutOutcome::Failed(status) => Err(status.clone()),
            CutOutcome::Taken(_) => unreachable!("it is for a client"),
        },
        outcome => error_status(outcome).map_or(Ok(0), Err),
    }
}

/// Calls every shard of this keyspace on this member. The responses to `number` 0 are ignored.
fn call_all(cx: &mut Context, number: u64, call: impl Fn() -> Call) {
    if cx.stage() == Stage::Stopping {
        return;
    }
    let addresses = match &cx.config.hosted {
        Some(hosted) => {
            hosted.keyspace.groups().map(|id| (cx.config.core_of(id.key()), id.key())).collect()
        }
        None => vec![(cx.config.core, GroupKey::OWN)],
    };
    for (shard, (core, group)) in (0..).zip(addresses) {
        let origin = Origin { group, ..Origin::of_cut(&cx.config, number << SHARD_BITS | shard) };
        cx.step.send(core, Message::Call(origin, Call::Claimed(Claim::Member, Box::new(call()))));
    }
}
