//! Makes the calls that clients send through other cores take turns on the core of their group, as the
//! input of its own connections does.
//!
//! Waiting calls are charged to the pool `calls`. Those of unproven connections get half of the pool
//! `anonymous calls` instead. Flow control and cancellations wait only behind their own connection's calls.
//!
//! Invariants:
//! - The calls of a connection keep their order.
//! - A call that waits is charged. One for which there is no memory goes on to its replica, which
//!   decides what to refuse.
//! - Each message that pauses a connection or a keyspace is followed by one that resumes it.
//!
//! Source: docs/design/keyspaces.md.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use api::Charge;

use super::SessionLayer;
use super::pacing::{KEYSPACE_DEFERRED_BYTES_MAX, input_units};
use crate::call::{Call, Message, Origin, SOURCE_THREAD};
use crate::effect::Effects;
use crate::ids::{ConnectionId, CoreId};
use crate::limits::{STEP_CALLS_MAX, TURN_WORK_UNITS};
use crate::memory::Pool;
use crate::turns::{KeyspaceId, Shares, Turns};
use crate::wal::ShardWal;

/// With more work waiting, a connection is not read until all of it has had its turn.
const BACKLOG_UNITS_MAX: u32 = 2 * TURN_WORK_UNITS;

type Sender = (CoreId, ConnectionId);

/// The calls from other cores that wait for a turn.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    backlogs: BTreeMap<Sender, Backlog>,
    /// The keys of `backlogs`, each under the keyspace of its oldest call.
    turns: Turns<Sender>,
    /// Separate from the shares for decoding, which comes first in a step and would leave nothing.
    shares: Shares,
    totals: BTreeMap<KeyspaceId, Total>,
    /// The calls that go to their replicas in this step.
    due: Vec<(Origin, Call)>,
}

/// The waiting calls of one connection.
#[derive(Debug, Default)]
struct Backlog {
    calls: VecDeque<Waiting>,
    units: u32,
    is_paused: bool,
}

/// The waiting calls of one keyspace.
#[derive(Debug, Default)]
struct Total {
    size_bytes: usize,
    /// The cores that do not read its connections until no call waits.
    paused_cores: BTreeSet<CoreId>,
}

#[derive(Debug)]
struct Waiting {
    call: (Origin, Call),
    turn: KeyspaceId,
    units: u32,
    charge: Charge,
}

impl Waiting {
    fn leave(self, totals: &mut BTreeMap<KeyspaceId, Total>) -> (Origin, Call) {
        let total = totals.get_mut(&self.turn).expect("a waiting call is counted");
        total.size_bytes -= self.charge.size_bytes();
        self.call
    }
}

impl Inbox {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    fn push(
        &mut self,
        (origin, call): (Origin, Call),
        turn: KeyspaceId,
        charge: Option<Charge>,
        fx: &mut Effects,
    ) {
        let (sender, size_bytes) = ((origin.core, origin.connection), call.heap_bytes());
        let backlog = self.backlogs.entry(sender).or_insert_with(|| {
            self.turns.push(turn, sender);
            Backlog::default()
        });
        let (lacks_memory, units) = (charge.is_none(), input_units(1, size_bytes));
        if !backlog.is_paused && (lacks_memory || BACKLOG_UNITS_MAX < backlog.units) {
            backlog.is_paused = true;
            fx.forward(origin.core, Message::PauseInput(origin.connection));
        }
        let (total, charge) = (self.totals.entry(turn).or_default(), charge.unwrap_or_default());
        if KEYSPACE_DEFERRED_BYTES_MAX < total.size_bytes && total.paused_cores.insert(origin.core)
        {
            fx.forward(origin.core, Message::PauseKeyspace(turn));
        }
        total.size_bytes += charge.size_bytes();
        backlog.units += units;
        backlog.calls.push_back(Waiting { call: (origin, call), turn, units, charge });
        if lacks_memory {
            self.shares.spend(turn, std::mem::take(&mut backlog.units));
            let calls = std::mem::take(&mut backlog.calls).into_iter();
            self.due.extend(calls.map(|it| it.leave(&mut self.totals)));
        }
    }

    /// Makes calls due for as long as their keyspace `has_turn`.
    fn serve(&mut self, has_turn: impl Fn(&Shares, KeyspaceId) -> bool, fx: &mut Effects) {
        let Inbox { backlogs, turns, shares, totals, due } = self;
        shares.begin_step();
        while due.len() < STEP_CALLS_MAX
            && let Some(sender) = turns.pop_if(|turn| has_turn(shares, turn))
        {
            let backlog = backlogs.get_mut(&sender).expect("a connection in line has a backlog");
            while backlog.calls.front().is_some_and(|next| has_turn(shares, next.turn)) {
                let next = backlog.calls.pop_front().expect("checked above");
                shares.spend(next.turn, next.units);
                backlog.units -= next.units;
                due.push(next.leave(totals));
            }
            if let Some(next) = backlog.calls.front() {
                turns.push(next.turn, sender);
            } else if backlogs.remove(&sender).is_some_and(|it| it.is_paused) {
                fx.forward(sender.0, Message::ResumeInput(sender.1));
            }
        }
        totals.retain(|turn, total| {
            for &to in total.paused_cores.iter().filter(|_| total.size_bytes == 0) {
                fx.forward(to, Message::ResumeKeyspace(*turn));
            }
            0 < total.size_bytes
        });
    }
}

impl SessionLayer {
    /// Counts a message from the core `from` as work of its keyspace. Returns whether it is a client's
    /// call that must go through [`SessionLayer::queue_forwarded`].
    #[inline]
    pub fn needs_turn(&mut self, from: CoreId, message: &Message) -> bool {
        let (origin, call) = match message {
            Message::Call(origin, call) => (origin, Some(call)),
            Message::ChargedCall(call) | Message::UnprovenCall(call) => (&call.0, Some(&call.1)),
            Message::Response(response) => (&response.origin, None),
            Message::Events(batch) if !batch.deliveries.is_empty() => {
                (&batch.deliveries[0].origin, None)
            }
            _ => return false,
        };
        if from == SOURCE_THREAD || origin.replica_slot().is_some() {
            return false;
        }
        let keyspace = self.context.directory.turn_of(origin.group);
        let Some(call) = call else {
            self.senders.remote_output.on_use(keyspace, self.context.now_us);
            return false;
        };
        self.contention.on_use(keyspace, self.context.now_us);
        match call {
            // These continue or end what has had its turn, so they wait only to keep their order.
            Call::WatchCredit { .. }
            | Call::NextChunk(_)
            | Call::WatchStreamClosed
            | Call::Withdraw
            | Call::Abandon
            | Call::AbandonAll => {
                self.inbox.backlogs.contains_key(&(origin.core, origin.connection))
            }
            _ => self.is_contended() || !self.inbox.is_empty(),
        }
    }

    #[inline(never)]
    pub fn queue_forwarded(&mut self, message: Message, fx: &mut Effects) {
        let is_unproven = matches!(message, Message::UnprovenCall(_));
        let (origin, call) = match message {
            Message::Call(origin, call) => (origin, call),
            Message::ChargedCall(call) | Message::UnprovenCall(call) => (call.0, call.1),
            _ => unreachable!("only calls need a turn"),
        };
        let keyspace = self.context.directory.turn_of(origin.group);
        let (turn, pool) = match is_unproven {
            true => (keyspace.strangers(), Pool::AnonymousCalls),
            false => (keyspace, Pool::Calls),
        };
        let budget = &self.context.memory.of(origin.group)[pool];
        let size_bytes = 2 * size_of::<Waiting>() + call.heap_bytes();
        // Calls that may have bad credentials leave capacity for a new client's first call.
        let spare_bytes = if is_unproven { budget.limit_bytes() / 2 } else { 0 };
        let charge = budget.fits(size_bytes + spare_bytes).then(|| budget.charge(size_bytes));
        self.inbox.push((origin, call), turn, charge, fx);
    }

    /// Takes the calls that have their turn in this step, and requests a step for the rest.
    #[inline(never)]
    pub fn take_forwarded(&mut self, wal: &ShardWal, fx: &mut Effects) -> Vec<(Origin, Call)> {
        let is_alone = !self.is_contended();
        let awaiting_wal: Vec<_> = wal.keyspaces_to_delay(self.context.now_us).collect();
        let may_go_on = |turn| is_alone || !awaiting_wal.contains(&turn);
        self.inbox.serve(|shares, turn| may_go_on(turn) && (is_alone || shares.has_turn(turn)), fx);
        if is_alone {
            self.inbox.shares = Shares::default();
        }
        if self.inbox.turns.has_any(may_go_on) {
            fx.step_again();
        } else if !self.inbox.is_empty() {
            // The sync brings a step sooner, unless the disk hangs.
            fx.wake_at(self.visits.next_tick_us);
        }
        std::mem::take(&mut self.inbox.due)
    }

    /// Changes the number of cores that have paused a connection, which may have closed or moved.
    #[cold]
    pub(super) fn count_pause(&mut self, connection: ConnectionId, change: i16) {
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        let cores = session.pausing_cores.checked_add_signed(change);
        session.pausing_cores = cores.expect("a core resumes only what it has paused");
        session.touch(connection, &mut self.touched);
    }
}
