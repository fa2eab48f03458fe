//! A simulated client that keeps one watch open, resumes it after every disconnection, and records
//! the messages that it receives.
//!
//! Invariants:
//! - Messages are recorded separately for each connection.
//! - The watch resumes just after the last revision that the client saw in an event or a progress
//!   notification.

use api::EventList;

use super::protocol::{Incoming, ProtocolKind, ProtocolSession};
use super::session::{Client, Connection, Context, Phase, WorldRequest, soon_us};
use crate::check::watches::{WatchHistory, WatchMessage};
use crate::coverage::Counter;
use crate::model::watch::{ObservedEvent, WatchSpec};
use crate::plan::{FaultKind, Plan};
use crate::random::Random;
use crate::trace::Level;

/// A client with one watch.
#[derive(Debug)]
pub struct Watcher {
    number: usize,
    random: Random,
    spec: WatchSpec,
    /// This is the watch on all keys, from which the checkers reconstruct the revisions.
    is_auditor: bool,
    connection: Connection<ProtocolSession>,
    /// The first revision not yet received; 0 before the first watch is created.
    next: i64,
    /// The messages received on each connection.
    pub histories: Vec<WatchHistory>,
    progress_requested_us: u64,
    /// Cancellations that name a compact revision below this are treated like a broken connection.
    resumes_below: i64,
    /// The member that it tries next, if it leaves one only after an error.
    next_member: Option<usize>,
}

/// The minimum interval between progress requests.
const PROGRESS_INTERVAL_US: u64 = 300_000;
/// The interval of the client's timer.
const WAKE_US: u64 = 100_000;

impl Watcher {
    /// A watcher that starts at `start_revision`; 0 means the next revision.
    pub fn new(
        number: usize,
        random: Random,
        protocol: &ProtocolKind,
        spec: WatchSpec,
        start_revision: i64,
    ) -> Watcher {
        Watcher {
            number,
            random,
            spec,
            is_auditor: false,
            connection: Connection::new(ProtocolSession::new(protocol)),
            next: start_revision,
            histories: Vec::new(),
            progress_requested_us: 0,
            resumes_below: i64::MIN,
            next_member: None,
        }
    }

    /// The watcher of all keys, from the first revision on.
    pub fn auditor(number: usize, random: Random, protocol: &ProtocolKind) -> Watcher {
        let first = crate::model::store::FIRST_REVISION + 1;
        let watcher = Watcher::new(number, random, protocol, WatchSpec::everything(), first);
        Watcher { is_auditor: true, ..watcher }
    }

    /// Skips the revisions that a compaction has removed before the watcher begins.
    pub fn skip_to(&mut self, compact_revision: i64) {
        self.next = self.next.max(compact_revision);
    }

    /// A watcher of all keys that begins at `member`, and tries the next one only after an error.
    pub fn loyal(member: usize, random: Random, protocol: &ProtocolKind) -> Watcher {
        Watcher {
            is_auditor: false,
            next_member: Some(member),
            ..Watcher::auditor(member, random, protocol)
        }
    }

    /// Whether it leaves a member only after an error.
    pub fn is_loyal(&self) -> bool {
        self.next_member.is_some()
    }

    /// Makes the watcher resume after the cancellations that `plan` can cause without a compaction: by
    /// a store that is re-seeded, or by authentication.
    pub fn expect_interruptions(&mut self, plan: &Plan) {
        if plan.has(FaultKind::Divergence) {
            self.resumes_below = i64::MAX;
        } else if plan.keyspaces.is_some() {
            self.resumes_below = 1;
        }
    }

    /// The client's number.
    pub fn number(&self) -> usize {
        self.number
    }

    /// All events received, sorted by revision and, within a revision, in order of arrival.
    pub fn observed_events(&self) -> Vec<ObservedEvent<'_>> {
        let message = self.histories.iter().flat_map(|history| &history.messages);
        let events = message.filter_map(|(_, message)| match message {
            WatchMessage::Events(_, events) => Some(events),
            _ => None,
        });
        let mut observed = Vec::with_capacity(events.clone().map(EventList::len).sum());
        observed.extend(events.flat_map(|events| events.iter().map(ObservedEvent::of)));
        observed.sort_by_key(|event| event.mod_revision);
        observed
    }

    /// The first revision not yet received.
    pub fn next(&self) -> i64 {
        self.next
    }

    fn open_watch(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.connection.protocol().watch(&self.spec, self.next);
        if let ProtocolSession::Grpc(_) = self.connection.protocol() {
            context.coverage.add(Counter::GrpcWatch);
        }
        self.histories.push(WatchHistory {
            spec: self.spec.clone(),
            start_revision: self.next,
            messages: Vec::new(),
            is_complete: false,
        });
        self.connection.flush(requests);
    }

    fn on_message(&mut self, message: WatchMessage, context: &mut Context<'_>) {
        let number = self.number;
        context
            .trace
            .log(Level::Calls, context.now_us, || format!("watch {number} received {message:?}"));
        match &message {
            WatchMessage::Created(revision) if self.next == 0 => self.next = revision + 1,
            WatchMessage::Created(_) => {}
            WatchMessage::Events(_, events) => {
                let newest = events.iter().map(|event| event.kv.mod_revision).max();
                self.next = self.next.max(newest.unwrap_or_default() + 1);
            }
            WatchMessage::Progress(revision) => self.next = self.next.max(revision + 1),
            WatchMessage::Canceled(revision) if *revision < self.resumes_below => return,
            WatchMessage::Canceled(revision) => self.next = self.next.max(*revision),
        }
        if self.is_auditor {
            context.seen.audited_revision = context.seen.audited_revision.max(self.next - 1);
        }
        let history = self.histories.last_mut().expect("a watch is open");
        history.messages.push((context.now_us, message));
    }

    /// Requests progress occasionally, and regularly once the clients have stopped writing.
    fn maybe_request_progress(
        &mut self,
        context: &mut Context<'_>,
        requests: &mut Vec<WorldRequest>,
    ) {
        let wants = context.phase >= Phase::Quiet || self.random.chance(20);
        let is_created = self.histories.last().is_some_and(|history| !history.messages.is_empty());
        if wants
            && is_created
            && self.progress_requested_us + PROGRESS_INTERVAL_US <= context.now_us
        {
            self.progress_requested_us = context.now_us;
            self.connection.protocol().request_progress();
            self.connection.flush(requests);
        }
    }

    fn reconnect_soon(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        requests.push(WorldRequest::Wake(soon_us(context.now_us, &mut self.random)));
    }
}

impl Client for Watcher {
    fn on_wake(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        if self.connection.is_overdue(context.now_us) {
            self.connection.hang_up(requests);
            return self.reconnect_soon(context, requests);
        }
        if self.connection.is_disconnected() {
            let member =
                self.next_member.unwrap_or_else(|| context.random_member(&mut self.random));
            self.next_member = self.next_member.map(|_| (member + 1) % context.present.len());
            self.connection.connect(member, context.now_us, requests);
        } else if self.connection.is_open() {
            // A partitioned member sends nothing, so occasionally switch to another one.
            if context.phase < Phase::Quiet
                && !self.is_loyal()
                && self.random.chance(if self.is_auditor { 20 } else { 5 })
            {
                self.connection.hang_up(requests);
                return self.reconnect_soon(context, requests);
            }
            self.maybe_request_progress(context, requests);
            self.connection.protocol().tick();
            self.connection.flush(requests);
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
        let mut messages = Vec::new();
        let mut is_over = false;
        let is_valid = self.connection.feed(bytes, &mut |incoming| match incoming {
            Incoming::Watch(incoming) => messages.push(incoming),
            Incoming::Failed { .. } | Incoming::Finished => is_over = true,
            Incoming::Done { .. } | Incoming::Settled { .. } | Incoming::Epoch(_) => {
                panic!("unexpected {incoming:?}")
            }
        });
        for message in messages {
            self.on_message(message, context);
        }
        if !is_valid || is_over {
            self.connection.hang_up(requests);
            return self.reconnect_soon(context, requests);
        }
        if !was_open && self.connection.is_open() {
            self.open_watch(context, requests);
        } else {
            // Return flow-control credit for what was received.
            self.connection.flush(requests);
        }
    }

    fn on_broken(&mut self, context: &mut Context<'_>, requests: &mut Vec<WorldRequest>) {
        self.connection.on_broken();
        self.reconnect_soon(context, requests);
    }
}
