//! Makes the calls that clients send through other cores take turns on the core of their group, as the
//! input of its own connections does.
//!
//! Invariants:
//! - The calls of a connection keep their order.
//! - A call that waits is charged. One for which there is no memory goes on to its replica, which
//!   decides what to refuse.
//! - Each `Message::PauseInput` is followed by one `Message::ResumeInput`.
//!
//! Source: docs/design/keyspaces.md.

use std::collections::{BTreeMap, VecDeque};

use api::{Charge, MemoryBudget};

use super::SessionLayer;
use super::pacing::input_units;
use crate::call::{Call, Message, Origin, SOURCE_THREAD};
use crate::effect::{Effect, Effects};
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
    shares: Shares,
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

#[derive(Debug)]
struct Waiting {
    call: (Origin, Call),
    turn: KeyspaceId,
    units: u32,
    _charge: Option<Charge>,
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
        budget: &MemoryBudget,
        fx: &mut Effects,
    ) {
        let (sender, size_bytes) = ((origin.core, origin.connection), call.heap_bytes());
        let backlog = self.backlogs.entry(sender).or_insert_with(|| {
            self.turns.push(turn, sender);
            Backlog::default()
        });
        let charge = budget.try_charge(2 * size_of::<Waiting>() + size_bytes);
        let (lacks_memory, units) = (charge.is_none(), input_units(1, size_bytes));
        if !backlog.is_paused && (lacks_memory || BACKLOG_UNITS_MAX < backlog.units) {
            backlog.is_paused = true;
            let message = Box::new(Message::PauseInput(origin.connection));
            fx.push(Effect::Forward { to: origin.core, message });
        }
        backlog.units += units;
        backlog.calls.push_back(Waiting { call: (origin, call), turn, units, _charge: charge });
        if lacks_memory {
            self.shares.spend(turn, std::mem::take(&mut backlog.units));
            self.due.extend(std::mem::take(&mut backlog.calls).into_iter().map(|it| it.call));
        }
    }

    /// Makes calls due for as long as their keyspace `has_turn`.
    fn serve(&mut self, has_turn: impl Fn(&Shares, KeyspaceId) -> bool, fx: &mut Effects) {
        let Inbox { backlogs, turns, shares, due } = self;
        shares.begin_step();
        while due.len() < STEP_CALLS_MAX
            && let Some(sender) = turns.pop_if(|turn| has_turn(shares, turn))
        {
            let backlog = backlogs.get_mut(&sender).expect("a connection in line has a backlog");
            while backlog.calls.front().is_some_and(|next| has_turn(shares, next.turn)) {
                let next = backlog.calls.pop_front().expect("checked above");
                shares.spend(next.turn, next.units);
                backlog.units -= next.units;
                due.push(next.call);
            }
            if let Some(next) = backlog.calls.front() {
                turns.push(next.turn, sender);
            } else if backlogs.remove(&sender).is_some_and(|it| it.is_paused) {
                let message = Box::new(Message::ResumeInput(sender.1));
                fx.push(Effect::Forward { to: sender.0, message });
            }
        }
    }
}

impl SessionLayer {
    /// Counts a message from the core `from` as work of its keyspace. Returns whether it is a client's
    /// call that must go through [`SessionLayer::queue_forwarded`].
    #[inline]
    pub fn needs_turn(&mut self, from: CoreId, message: &Message) -> bool {
        let (origin, is_call) = match message {
            Message::Call(origin, _) => (origin, true),
            Message::ChargedCall(call) | Message::UnprovenCall(call) => (&call.0, true),
            Message::Response(response) => (&response.origin, false),
            Message::Events(batch) if !batch.deliveries.is_empty() => {
                (&batch.deliveries[0].origin, false)
            }
            _ => return false,
        };
        if from == SOURCE_THREAD || origin.replica_slot().is_some() {
            return false;
        }
        self.contention.on_use(self.context.directory.turn_of(origin.group), self.context.now_us);
        is_call && (self.is_contended() || !self.inbox.is_empty())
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
        self.inbox.push((origin, call), turn, &self.context.memory.of(origin.group)[pool], fx);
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
            fx.wake_at(self.next_tick_us);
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
