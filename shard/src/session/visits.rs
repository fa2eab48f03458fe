//! Visits the sessions for what concerns many of them: timeouts, a new catalog, a paused keyspace and
//! a shutdown. A step makes a bounded number of visits, and the next step follows at once.
//!
//! A session is visited at each *tick*, unless it *rests*: it then has no output, and no timeout before
//! its next visit, [`REST_US`] later. Any activity wakes it.
//!
//! Invariants:
//! - A session that does not rest is in the queue for the current or the next tick, once.
//! - What could end a resting session is checked at each tick, once for each group: a lost leader, a
//!   member that is behind, and a lack of memory.

use std::collections::{BTreeMap, VecDeque};

use api::keyspace::GroupKey;
use net::etcd::method::Method;

use super::connection::{Codec, Session};
use super::meter::SMALL_CONNECTION_BYTES;
use super::{Context, SessionLayer};
use crate::cross_core::Standing;
use crate::effect::Effects;
use crate::ids::ConnectionId;
use crate::memory::Pool;

/// How often sessions check their timeouts.
const TICK_US: u64 = 250_000;
/// The time between two visits of a resting session.
const REST_US: u64 = 20 * TICK_US;
/// A step visits this many connections and gRPC streams. It looks at the other streams of its last
/// connection too, but ends at most this many of them.
const STEP_VISITS_MAX: usize = 256;
/// A connection is closed if its protocol is still unknown after this long. The TLS handshake
/// happens earlier and does not count.
const SILENCE_US_MAX: u64 = 1_000 * net::http2::limits::PREFACE_MS_MAX;

/// When each session of a core is visited. The queues may name sessions that have closed or woken since.
#[derive(Default)]
pub(super) struct Visits {
    /// The number of ticks so far, and the times of the last and the next.
    ticks: u64,
    tick_us: u64,
    pub next_tick_us: u64,
    /// The sessions that are to be visited now, and at the next tick.
    due: VecDeque<ConnectionId>,
    awake: VecDeque<ConnectionId>,
    /// By the end of their rest.
    resting: VecDeque<(u64, ConnectionId)>,
    /// How many of the first resting sessions are to be visited now.
    roused: usize,
    /// The groups that resting sessions depend on, each with the best condition in which one began to rest.
    conditions: BTreeMap<GroupKey, Condition>,
    shutdown: Shutdown,
    /// Of this step.
    pub count: usize,
}

/// What a session records of its visits.
#[derive(Clone, Copy, Default)]
pub(super) struct Visited {
    /// It is in the queue for a tick.
    is_awake: bool,
    rests_until_us: u64,
    ticks: u64,
    shutdown: Shutdown,
}

/// How far a shutdown has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Shutdown {
    #[default]
    NotBegun,
    Draining,
    StreamsEnded,
}

/// What a group's state means for its idle sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Calm,
    /// They must free their spare memory.
    LowOnMemory,
    /// They may have to end, so they do not rest.
    Unsettled,
}

impl Condition {
    fn of(group: GroupKey, context: &Context) -> Condition {
        let budgets = context.memory.of(group);
        let pools = [Pool::Connections, Pool::AnonymousConnections].map(|pool| &budgets[pool]);
        if context.is_leader_lost()
            || context.memory.shared.member.is_withdrawn()
            || Standing::Behind <= context.memory.shared.flags(group).standing()
        {
            Condition::Unsettled
        } else if !pools.iter().any(|pool| pool.is_low()) {
            Condition::Calm
        } else if pools.iter().any(|pool| pool.ceiling_bytes() < pool.used_bytes()) {
            Condition::Unsettled
        } else {
            Condition::LowOnMemory
        }
    }
}

impl Context {
    /// Whether the streams of `method` must end. A member that has withdrawn will never follow a leader again, so
    /// its watches and renewals would only fall silent.
    pub(super) fn withdraws_from(&self, method: Method) -> bool {
        self.memory.shared.member.is_withdrawn()
            && matches!(method, Method::Watch | Method::Observe | Method::LeaseKeepAlive)
    }
}

impl Visits {
    /// Has a session visited from now on, because it is new or something has happened to it.
    #[inline]
    pub fn wake(&mut self, connection: ConnectionId, visited: &mut Visited) {
        if !visited.is_awake {
            visited.is_awake = true;
            let queue = if 0 < self.roused { &mut self.due } else { &mut self.awake };
            queue.push_back(connection);
        }
    }

    /// Makes all sessions due.
    pub fn rouse_all(&mut self) {
        self.due.append(&mut self.awake);
        self.roused = self.resting.len();
        self.conditions.clear();
    }

    #[inline]
    pub fn has_due(&self) -> bool {
        0 < self.roused || !self.due.is_empty()
    }

    #[inline]
    pub fn end_step(&mut self) {
        self.count = 0;
    }

    fn begin_tick(&mut self, context: &Context) {
        self.ticks += 1;
        (self.tick_us, self.next_tick_us) = (context.now_us, context.now_us + TICK_US);
        self.due.append(&mut self.awake);
        let rested = self.resting.partition_point(|(until_us, _)| *until_us <= context.now_us);
        self.roused = self.roused.max(rested);
        if self.conditions.iter().any(|(group, known)| *known < Condition::of(*group, context)) {
            self.rouse_all();
        } else if self.resting.is_empty() {
            self.conditions.clear();
        }
    }

    /// The next session that is due, with the end of its rest if it was resting. Both kinds take turns.
    fn pop(&mut self) -> Option<(ConnectionId, Option<u64>)> {
        self.count += 1;
        if 0 < self.roused && (self.due.is_empty() || self.count.is_multiple_of(2)) {
            self.roused -= 1;
            return self.resting.pop_front().map(|(until_us, id)| (id, Some(until_us)));
        }
        self.due.pop_front().map(|connection| (connection, None))
    }

    /// Lets a session that has just had its tick rest, if it can.
    fn try_rest(&mut self, id: ConnectionId, session: &mut Session, context: &Context) -> bool {
        let until_us = self.tick_us + REST_US;
        let mut allows_rest = |group| {
            let condition = Condition::of(group, context);
            if condition != Condition::Unsettled {
                let known = self.conditions.entry(group).or_insert(condition);
                *known = condition.min(*known);
            }
            condition != Condition::Unsettled
        };
        // The visit may come a tick after the end of the rest.
        let timeless_until_us = until_us + TICK_US;
        let rests = session.meter.state.size_bytes() < SMALL_CONNECTION_BYTES
            && allows_rest(session.meter.group)
            && match &mut session.codec {
                Codec::Grpc(grpc) => grpc.try_rest(timeless_until_us, allows_rest),
                Codec::Http(http) => http.may_rest(timeless_until_us),
                Codec::Binary(binary) => binary.may_rest(&session.meter),
                Codec::Unknown(_) | Codec::Refused(_) => false,
            };
        if rests {
            (session.visited.is_awake, session.visited.rests_until_us) = (false, until_us);
            self.resting.push_back((until_us, id));
        }
        rests
    }
}

impl SessionLayer {
    /// Begins a tick if it is due, and returns whether it was.
    #[inline]
    pub fn tick(&mut self, fx: &mut Effects) -> bool {
        let is_due = self.visits.next_tick_us <= self.context.now_us;
        if is_due {
            self.visits.begin_tick(&self.context);
        }
        if self.visits.has_due() {
            self.visit_due();
        }
        if !self.sessions.is_empty() || !self.context.sampler.is_empty() {
            fx.wake_at(self.visits.next_tick_us);
        }
        is_due
    }

    /// Starts a graceful shutdown: requests in progress finish, and new ones are refused.
    pub fn on_shutdown(&mut self) {
        self.context.is_stopping = true;
        self.visits.shutdown = Shutdown::Draining;
        self.visit_all();
    }

    /// Ends every stream with etcd's error for a stopping member.
    pub fn end_streams(&mut self) {
        self.visits.shutdown = Shutdown::StreamsEnded;
        self.visit_all();
    }

    /// Visits all sessions, in this step and the next ones.
    pub(super) fn visit_all(&mut self) {
        self.visits.rouse_all();
        self.visit_due();
    }

    #[inline(never)]
    pub(super) fn visit_due(&mut self) {
        while self.visits.count < STEP_VISITS_MAX
            && let Some((connection, rested_us)) = self.visits.pop()
        {
            let Some(Session { visited, .. }) = self.sessions.get_mut(&connection) else {
                continue;
            };
            if rested_us.is_none_or(|us| !visited.is_awake && visited.rests_until_us == us) {
                visited.is_awake = true;
                self.visit(connection);
            }
        }
    }

    fn visit(&mut self, connection: ConnectionId) {
        let SessionLayer { context, sessions, visits, touched, pacing, .. } = self;
        let session = sessions.get_mut(&connection).expect("the caller has found the session");
        let calls = context.calls.len();
        if let Codec::Grpc(grpc) = &session.codec {
            visits.count += grpc.stream_count();
        }
        if !session.is_closing {
            session.review_keyspaces(connection, context);
        }
        let has_tick = std::mem::replace(&mut session.visited.ticks, visits.ticks) != visits.ticks;
        if has_tick {
            session.tick(connection, context);
            if let Codec::Grpc(grpc) = &mut session.codec
                && !grpc.end_due_streams(STEP_VISITS_MAX, connection, context)
            {
                // Its tick continues in a later step.
                session.visited.ticks -= 1;
                session.touch(connection, touched);
                return visits.due.push_back(connection);
            }
        }
        if session.visited.shutdown < visits.shutdown {
            session.follow_shutdown(visits.shutdown, connection, context);
        }
        if has_tick && session.judge_stalls(connection, context) {
            return self.evict(connection);
        }
        session.charge_state(context);
        let is_overdrawn = session.meter.overdrawn().is_some();
        if is_overdrawn {
            self.evictions.suspect(connection);
        }
        // Its first call may move it to another core.
        let has_called = calls < context.calls.len();
        if has_called || session.needs_flush() || pacing.is_paused(session.turn()) {
            session.touch(connection, touched);
        } else if has_tick && !is_overdrawn && visits.try_rest(connection, session, context) {
            return;
        }
        visits.awake.push_back(connection);
    }
}

impl Session {
    fn tick(&mut self, connection: ConnectionId, context: &mut Context) {
        match &mut self.codec {
            Codec::Grpc(grpc) => grpc.tick(connection, &mut self.meter, context),
            Codec::Http(http) => http.tick(connection, context),
            Codec::Binary(binary) => binary.tick(),
            Codec::Unknown(_) | Codec::Refused(_) => {}
        }
        let is_silent = match &self.codec {
            Codec::Unknown(_) => true,
            Codec::Binary(binary) => !binary.is_open(),
            Codec::Grpc(_) | Codec::Http(_) | Codec::Refused(_) => false,
        };
        if is_silent
            && self.opened_us + SILENCE_US_MAX <= context.now_us
            && !std::mem::replace(&mut self.is_closing, true)
        {
            context.log.on_ended(connection, "it has begun no protocol in 20 s", context.now_us);
        }
    }

    #[cold]
    fn follow_shutdown(&mut self, stage: Shutdown, id: ConnectionId, context: &mut Context) {
        if std::mem::replace(&mut self.visited.shutdown, stage) == Shutdown::NotBegun {
            self.drain();
            if let Codec::Grpc(grpc) = &self.codec {
                grpc.request_positions(id, context);
            }
        }
        if stage == Shutdown::StreamsEnded {
            match &mut self.codec {
                Codec::Grpc(grpc) => grpc.end_streams(context),
                Codec::Http(http) => http.end_call(id, context),
                Codec::Binary(_) | Codec::Unknown(_) | Codec::Refused(_) => {}
            }
            self.is_closing = true;
        }
    }
}
