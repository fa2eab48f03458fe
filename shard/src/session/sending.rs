//! Decides in which step a connection's output is handed to the driver.
//!
//! Invariants:
//! - A step sends a bounded amount: first to the connections that have responses, then to those that
//!   have only events. Neither kind takes from the other's part.
//! - While several keyspaces are active, each gets one turn per step for either kind.
//! - A connection whose events wait is not flushed sooner for its client's acknowledgements.
//!
//! Source: docs/design/runtime.md.

use std::collections::BTreeSet;

use super::connection::Session;
use super::{Context, SessionLayer};
use crate::effect::Effects;
use crate::ids::ConnectionId;
use crate::turns::{Contention, Shares, Turns};

/// The costs of output in work units, which include the driver's system call.
const SEND_UNITS: usize = 16;
const SENT_PER_UNIT_BYTES: usize = 2 << 10;
/// What a step spends on responses: 256 connections or 8 MiB.
const RESPONSE_UNITS_MAX: usize = 4 << 10;
/// What it spends on events, besides the cost of the bytes that it has encoded: 64 connections or 2 MiB.
/// The other connections wait in order, and further events for them join the same send.
const EVENT_UNITS_MAX: usize = 1 << 10;

/// The connections that wait to send.
#[derive(Debug, Default)]
pub(super) struct Senders {
    /// The keyspaces whose output comes from other cores. They compete only for sending.
    pub remote_output: Contention,
    /// Those with responses, as a queue and as a set.
    responses: Turns<ConnectionId>,
    responding: BTreeSet<ConnectionId>,
    response_shares: Shares,
    /// Those with events.
    events: Turns<ConnectionId>,
    event_shares: Shares,
}

impl Senders {
    /// Queues a session that has been given events.
    #[inline]
    pub fn on_events(&mut self, connection: ConnectionId, session: &mut Session) {
        if !std::mem::replace(&mut session.has_events, true) {
            self.events.push(session.turn(), connection);
        }
    }

    /// A probe may half-close after its request. Reading that end would lose what still waits.
    fn keeps_paused(&self, connection: ConnectionId, session: &Session) -> bool {
        session.is_paused && self.responding.contains(&connection)
    }
}

impl SessionLayer {
    /// Continues the work that is spread over steps, and hands output to the driver.
    pub fn flush(&mut self, fx: &mut Effects) {
        if self.pacing.has_paused() {
            self.resume_decoded_keyspaces();
        }
        if !self.closed.is_empty() {
            self.release_closed(fx);
        }
        if !self.events.is_empty() {
            self.encode_waiting(fx);
        }
        self.charge_touched(fx);
        if self.is_output_contended()
            || self.pacing.has_paused()
            || !self.senders.responses.is_empty()
        {
            self.send_responses_in_turns(0, fx);
        } else {
            self.send_responses(fx);
        }
        let encoded_bytes = self.events.end_step();
        if !self.senders.events.is_empty() {
            self.send_events(encoded_bytes, fx);
        }
        // A flush can lift backpressure, which lets sessions parse more calls.
        self.move_connections(fx);
        self.touched.unsettled.clear();
        let has_input = !self.deferred.is_empty() && self.pacing.has_decodable(&self.deferred);
        if has_input || self.visits.has_due() || !self.evictions.is_empty() {
            fx.step_again();
        }
        self.visits.end_step();
        self.closed.end_step();
    }

    /// Flushes the marked sessions, and queues those that exceed the step.
    #[inline]
    fn send_responses(&mut self, fx: &mut Effects) {
        let mut units = 0;
        for (index, &connection) in self.touched.all.iter().enumerate() {
            if RESPONSE_UNITS_MAX <= units {
                self.touched.all.drain(..index);
                return self.send_responses_in_turns(units, fx);
            }
            let Some(session) = self.sessions.get_mut(&connection) else { continue };
            session.is_touched = false;
            if !session.has_only_events() {
                units += send(connection, session, &mut self.context, fx);
            }
            let awaits_turn = !session.is_settled && self.deferred.has(connection);
            session.update_pause(connection, awaits_turn, fx);
        }
        self.touched.all.clear();
    }

    /// Queues the marked sessions, flushes those that have a turn, and requests a step for the rest.
    /// The step has spent `units` so far.
    #[inline(never)]
    fn send_responses_in_turns(&mut self, mut units: usize, fx: &mut Effects) {
        let is_contended = self.is_output_contended();
        let SessionLayer { context, sessions, touched, senders, pacing, deferred, .. } = self;
        let Senders { responses, responding, response_shares: shares, .. } = senders;
        for &connection in &touched.all {
            let Some(session) = sessions.get_mut(&connection) else { continue };
            if !session.is_settled {
                // A flush may produce its first call, which can move it only in this step.
                session.flush(connection, context, fx);
            } else if !session.has_only_events() && responding.insert(connection) {
                responses.push(session.turn(), connection);
            }
        }
        shares.begin_step();
        while units < RESPONSE_UNITS_MAX
            && let Some(connection) = responses.pop_if(|it| !is_contended || shares.has_turn(it))
        {
            responding.remove(&connection);
            let Some(session) = sessions.get_mut(&connection) else { continue };
            let spent = send(connection, session, context, fx);
            session.touch(connection, touched);
            units += spent.max(1);
            if is_contended && 0 < spent {
                shares.spend(session.turn(), spent as u32);
            }
        }
        for connection in touched.all.drain(..) {
            let Some(session) = sessions.get_mut(&connection) else { continue };
            session.is_touched = false;
            let awaits_turn = match session.is_settled {
                true => senders.keeps_paused(connection, session),
                false => deferred.has(connection),
            };
            session.update_pause(connection, awaits_turn || pacing.is_paused(session.turn()), fx);
        }
        if !senders.responses.is_empty() {
            fx.step_again();
        }
    }

    /// Flushes some of the sessions that have events, and requests a step for the rest. Sending keeps
    /// pace with encoding, because a session that waits longer sends more at once.
    #[inline(never)]
    fn send_events(&mut self, encoded_bytes: usize, fx: &mut Effects) {
        let is_contended = self.is_output_contended();
        let mut units = EVENT_UNITS_MAX + encoded_bytes / SENT_PER_UNIT_BYTES;
        self.senders.event_shares.begin_step();
        while 0 < units
            && let Senders { events, event_shares: shares, .. } = &mut self.senders
            && let Some(connection) = events.pop_if(|it| !is_contended || shares.has_turn(it))
        {
            self.charge(connection);
            let Some(session) = self.sessions.get_mut(&connection) else { continue };
            session.has_events = false;
            let spent = send(connection, session, &mut self.context, fx);
            units = units.saturating_sub(spent.max(1));
            if is_contended && 0 < spent {
                self.senders.event_shares.spend(session.turn(), spent as u32);
            }
            let awaits_turn = self.senders.keeps_paused(connection, session);
            session.update_pause(
                connection,
                awaits_turn || self.pacing.is_paused(session.turn()),
                fx,
            );
        }
        if !self.senders.events.is_empty() {
            fx.step_again();
        }
    }

    #[inline]
    fn is_output_contended(&self) -> bool {
        self.contention.is_contended_with(&self.senders.remote_output, self.context.now_us)
    }
}

/// Flushes a session, and returns the work units of what it has sent.
#[inline]
fn send(id: ConnectionId, session: &mut Session, context: &mut Context, fx: &mut Effects) -> usize {
    let before_bytes = session.unsent_bytes;
    session.flush(id, context, fx);
    match session.unsent_bytes - before_bytes {
        0 => 0,
        sent_bytes => SEND_UNITS + sent_bytes / SENT_PER_UNIT_BYTES,
    }
}
