//! Runs the simulated cluster as a standby (`sim --focus standby`), in place of the usual clients.
//!
//! Each member has a model of the server's source thread. Unlike the real ones, all of them propose
//! steps, so that steps often race. They also read and watch as clients do. The source stops changing
//! with the faults, and the standby is promoted in the quiet phase. In some runs it is stopped first, as
//! after a mismatch, and then promoted by force.
//!
//! The checks:
//! - A read returns the source's keys at its revision, and none before the first snapshot is complete.
//! - A watch gets the source's events, each once and in order, until it is cancelled.
//! - At most one step per sequence number is acknowledged, and no write of a client before the
//!   promotion.
//! - No step that was prepared for a stopped standby is acknowledged, except the forced promotion.
//! - In the end every member is promoted at the source's last revision, and its leases have expired.

mod source;

use std::collections::{BTreeMap, BTreeSet};

use api::keyspace::GroupKey;
use api::{
    Command, EventType, ProposalId, PutRequest, RangeRequest, RangeResponse, Reject, Response,
};
use engine::command::standby::{HistoryMark, Mismatch, Step};
use shard::call::{
    Call, Message, Origin, Outcome, OwnedRange, ProposalClass, SOURCE_THREAD, StandbyCall,
    StandbyResponse, StandbyState, WatchBatch, WatchCreate, WatchNoticeKind,
};
use shard::input::{ConnectionId, Input};
use source::{Source, borrowed};

use super::clients::session::Phase;
use super::coverage::Counter;
use super::plan::Plan;
use super::random::Random;
use super::world::queue::Event;
use super::world::{World, cores};
use crate::check::Violation;

/// The streams of a source thread's calls and of its watch.
const CALLS: u64 = 1;
const WATCH: u64 = 2;

/// The source, and the members' source threads.
pub struct Standby {
    source: Source,
    threads: BTreeMap<usize, Thread>,
    /// The sequence numbers of the steps that were acknowledged.
    acknowledged: BTreeSet<u64>,
    /// A promotion has been proposed, so the cluster may take writes.
    may_be_promoted: bool,
    /// What the promotion adds to the revision. If that is not 0, the standby is stopped first.
    bump: i64,
    /// The members that have served the source's last revision after the promotion, and whether their
    /// leases have expired since.
    promoted: BTreeMap<usize, bool>,
    random: Random,
}

/// The source thread of one process.
#[derive(Default)]
struct Thread {
    generation: u64,
    /// What the call in flight is for.
    purpose: Option<Purpose>,
    /// While it has a watch: the next revision that it must get.
    watched: Option<i64>,
}

#[derive(Clone, Copy)]
enum Purpose {
    State,
    Step {
        sequence: u64,
    },
    /// A step that takes any number.
    Unnumbered,
    AfterStop,
    Write,
    Read {
        revision: i64,
    },
    Leases(StandbyState),
}

impl Standby {
    /// The standby of a plan that has one.
    pub fn new(plan: &Plan) -> Standby {
        let (source, threads, acknowledged, promoted) = Default::default();
        let random = Random::new(plan.seed ^ 0x57a9_0000);
        let bump = if plan.seed.is_multiple_of(3) { 10 } else { 0 };
        Standby { source, threads, acknowledged, may_be_promoted: false, bump, promoted, random }
    }

    /// Checks that each of the `present` members was promoted, and has expired its leases.
    pub fn check_end(&self, present: &[usize]) -> Result<(), Violation> {
        match present.iter().find(|slot| self.promoted.get(slot) != Some(&true)) {
            Some(slot) => violation(format!("member {slot} was not promoted, or still has leases")),
            None => Ok(()),
        }
    }

    /// Chooses a thread's next call from its member's state.
    fn on_state(&mut self, state: StandbyState, phase: Phase) -> (Purpose, Call) {
        let standby = state.standby.expect("the cluster began as a standby");
        let propose = |step: Step<'_>| step_proposal(&step, standby.sequence);
        let leases =
            || (Purpose::Leases(state), Call::Standby(Box::new(StandbyCall::Leases(None))));
        match self.random.between(0, 10) {
            0..5 if standby.is_promoted => leases(),
            // The newest revision is read as 0, which takes other paths than a past one.
            _ if standby.is_promoted => read(self.source.store.revision() + self.bump),
            0..5 if standby.mismatch.is_some() => propose(Step::Promote { bump: self.bump }),
            _ if standby.mismatch.is_some() => {
                (Purpose::AfterStop, propose(self.source.lease_step(&mut self.random)).1)
            }
            4 if phase == Phase::Faults => match self.random.between(0, 100) {
                0 => (
                    Purpose::State,
                    Call::Standby(Box::new(StandbyCall::RaiseTerm(state.term + 9))),
                ),
                1..20 => propose(Step::Barrier),
                id @ 20..40 => {
                    propose(Step::Mark(HistoryMark { id: Some(id), revision: state.revision }))
                }
                _ => read(0),
            },
            0..2 => read(0),
            2 if phase == Phase::Faults => {
                let put = PutRequest { key: b"key-000", ..PutRequest::default() };
                (Purpose::Write, proposal(&Command::Put(put)))
            }
            3 if phase != Phase::Quiet => propose(self.source.lease_step(&mut self.random)),
            _ => match self.source.next_step(&state, &mut self.random) {
                Some(step) => propose(step),
                None if phase == Phase::Quiet => leases(),
                None => read(0),
            },
        }
    }

    /// Promotes a standby that has all revisions, once it has the source's leases too.
    fn on_leases(
        &mut self,
        slot: usize,
        state: StandbyState,
        leases: &[(i64, i64)],
    ) -> Option<(Purpose, Call)> {
        let standby = state.standby.expect("the cluster began as a standby");
        if standby.is_promoted {
            self.promoted.entry(slot).and_modify(|has_expired| *has_expired = leases.is_empty());
            return None;
        }
        let is_equal = leases == self.source.leases();
        self.may_be_promoted |= is_equal;
        let step = if is_equal && self.bump != 0 {
            Step::Stop(Mismatch::Behind)
        } else if is_equal {
            Step::Promote { bump: 0 }
        } else {
            self.source.lease_step(&mut self.random)
        };
        Some(step_proposal(&step, standby.sequence))
    }

    fn check_read(
        &mut self,
        slot: usize,
        asked: i64,
        range: &RangeResponse,
        plan: &Plan,
    ) -> Result<(), Violation> {
        let (revision, last) = (
            if asked == 0 { range.revision } else { asked - self.bump },
            self.source.store.revision(),
        );
        if last < revision && self.may_be_promoted {
            return Ok(());
        }
        let expected = self.source.keys_at(revision, plan);
        let is_equal =
            range.kvs.iter().eq(expected.iter().copied()) && range.count == expected.len() as i64;
        if last < revision || !is_equal {
            return violation(format!(
                "member {slot} differs from the source at revision {revision}"
            ));
        }
        if asked != 0 {
            self.promoted.entry(slot).or_insert(false);
        }
        Ok(())
    }

    /// Returns the bytes of credit that the events have used.
    fn check_events(&mut self, slot: usize, batch: &WatchBatch) -> Result<usize, Violation> {
        let next = self.threads.get_mut(&slot).and_then(|thread| thread.watched.as_mut());
        let next = next.expect("events follow the creation of a watch");
        let last = self.source.store.revision();
        for delivery in &batch.deliveries {
            let events: Vec<_> =
                delivery.events(batch).filter(|it| it.kv.mod_revision <= last).collect();
            for events in events.chunk_by(|one, other| one.kv.mod_revision == other.kv.mod_revision)
            {
                let expected = self.source.store.changes(*next).iter();
                let expected =
                    expected.map(|it| (&it.key[..], *next, it.kv.as_deref().map(borrowed)));
                let put = |event: &api::Event<'_>| event.event_type == EventType::Put;
                if !events
                    .iter()
                    .map(|it| (it.kv.key, it.kv.mod_revision, put(it).then_some(it.kv)))
                    .eq(expected)
                {
                    return violation(format!(
                        "the watch on member {slot} got other events than those of revision {next}"
                    ));
                }
                *next += 1;
            }
        }
        Ok(batch.deliveries.iter().map(|delivery| delivery.size_bytes).sum())
    }
}

/// Changes the source, and lets each idle source thread ask for its member's state.
pub(super) fn tick(world: &mut World) {
    let standby = world.standby.as_mut().expect("only such a run has the event");
    if world.phase == Phase::Faults {
        standby.source.change(&world.plan, &mut standby.random);
    }
    world.queue.push(world.now_us + standby.random.between(1_000, 40_000), Event::Standby);
    for slot in 0..world.members.count() {
        let generation = world.members[slot].generation;
        let thread = thread_of(world, slot);
        if thread.generation != generation {
            *thread = Thread { generation, ..Thread::default() };
        }
        if thread.purpose.is_none() && world.members[slot].process.is_some() {
            call(world, slot, (Purpose::State, Call::Standby(Box::new(StandbyCall::State))));
        }
    }
}

/// A replica has sent its source thread a message.
pub(super) fn on_message(world: &mut World, slot: usize, message: Message) {
    let standby = world.standby.as_mut().expect("only such a run has source threads");
    let checked = match message {
        Message::Response(response) => on_response(world, slot, response.outcome),
        Message::Put(put) => on_response(world, slot, shard::call::CallResponse::from(put).outcome),
        Message::Events(batch) => standby.check_events(slot, &batch).map(|size_bytes| {
            world.coverage.add(Counter::StandbyEvents);
            send(world, slot, WATCH, Call::WatchCredit { size_bytes });
        }),
        Message::Watch(notice) => {
            if !matches!(notice.kind, WatchNoticeKind::Created | WatchNoticeKind::Progress) {
                thread_of(world, slot).watched = None;
            }
            Ok(())
        }
        Message::Call(_, Call::Abandon) => Ok(()),
        other => violation(format!("member {slot} sends its source thread {other:?}")),
    };
    world.checks.report(checked);
}

fn on_response(world: &mut World, slot: usize, outcome: Outcome) -> Result<(), Violation> {
    let purpose = thread_of(world, slot).purpose.take().expect("one response per call");
    let standby = world.standby.as_mut().expect("only such a run has source threads");
    let next = match (purpose, outcome) {
        (_, Outcome::Failed(_)) => None,
        (_, Outcome::Standby(response)) => match (purpose, *response) {
            (Purpose::State, StandbyResponse::State(state)) => {
                let next = standby.on_state(state, world.phase);
                watch(world, slot, &state);
                Some(next)
            }
            (Purpose::Leases(state), StandbyResponse::Leases(leases)) => {
                standby.on_leases(slot, state, &leases)
            }
            (_, other) => return violation(format!("member {slot} responds with {other:?}")),
        },
        (Purpose::Step { sequence }, Outcome::Applied(Response::Done { .. })) => {
            if !standby.acknowledged.insert(sequence) {
                return violation(format!("two steps with the number {sequence} were applied"));
            }
            world.coverage.add(Counter::StandbyStep);
            None
        }
        (Purpose::Unnumbered, Outcome::Applied(Response::Done { .. })) => None,
        (
            Purpose::Step { .. } | Purpose::Unnumbered | Purpose::AfterStop,
            Outcome::Applied(Response::Rejected { reject, .. }),
        ) if reject != Reject::StandbyStepInvalid => None,
        (Purpose::Write, Outcome::Applied(Response::Rejected { reject: Reject::Standby, .. })) => {
            None
        }
        (Purpose::Read { revision }, Outcome::Range(Ok(range))) => {
            return standby.check_read(slot, revision, &range, &world.plan);
        }
        (Purpose::Read { .. }, Outcome::Refused(Reject::StandbyLoading)) => None,
        // A compaction has overtaken a read in slices, or the member has been put back in time.
        (Purpose::Read { .. }, Outcome::Range(Err(Reject::Compacted | Reject::FutureRevision))) => {
            None
        }
        (_, other) => return violation(format!("member {slot} responds with {other:?}")),
    };
    next.into_iter().for_each(|next| call(world, slot, next));
    Ok(())
}

/// Watches all keys from the next revision on, unless the thread has a watch.
fn watch(world: &mut World, slot: usize, state: &StandbyState) {
    let (thread, start_revision) = (thread_of(world, slot), state.revision + 1);
    if thread.watched.is_none() {
        thread.watched = Some(start_revision);
        let create = WatchCreate {
            key: vec![0],
            range_end: vec![0],
            start_revision,
            ..WatchCreate::default()
        };
        send(world, slot, WATCH, Call::WatchCreate(create));
    }
}

fn read(revision: i64) -> (Purpose, Call) {
    let all = RangeRequest {
        key: &[0],
        range_end: &[0],
        revision,
        serializable: true,
        ..RangeRequest::default()
    };
    (Purpose::Read { revision }, Call::Range(OwnedRange::new(&all)))
}

fn step_proposal(step: &Step<'_>, sequence: u64) -> (Purpose, Call) {
    let purpose = if step.is_numbered() { Purpose::Step { sequence } } else { Purpose::Unnumbered };
    (purpose, proposal(&Command::Standby { step: &step.encode(sequence) }))
}

fn proposal(command: &Command<'_>) -> Call {
    let mut entry = Vec::new();
    engine::command::encode(command, ProposalId::default(), &mut entry);
    Call::Propose { command: entry[..].into(), class: ProposalClass::Other }
}

fn call(world: &mut World, slot: usize, (purpose, call): (Purpose, Call)) {
    thread_of(world, slot).purpose = Some(purpose);
    send(world, slot, CALLS, call);
}

fn send(world: &mut World, slot: usize, stream: u64, call: Call) {
    let origin =
        Origin { core: SOURCE_THREAD, group: GroupKey::OWN, connection: ConnectionId(0), stream };
    let messages = vec![Message::Call(origin, call)];
    cores::deliver(world, slot, Input::Forwarded { from: SOURCE_THREAD, messages });
}

fn thread_of(world: &mut World, slot: usize) -> &mut Thread {
    let standby = world.standby.as_mut().expect("only such a run has source threads");
    standby.threads.entry(slot).or_default()
}

fn violation<T>(what: String) -> Result<T, Violation> {
    Err(Violation::new("standby", what))
}
