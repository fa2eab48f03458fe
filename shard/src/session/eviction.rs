//! Closes connections to take back memory that could not be refused beforehand.
//!
//! Invariants:
//! - A connection is closed only for what its own keyspace holds, and an authenticated one never for
//!   what anonymous ones hold.
//! - The largest go first, so a new client gets in while others hoard memory.
//!
//! Source: docs/design/memory.md.

use std::cmp::Reverse;

use serde_json::json;

use super::SessionLayer;
use super::by_connection::connections_of;
use crate::effect::{Effect, Effects};
use crate::input::ConnectionId;

impl SessionLayer {
    /// Closes connections of the payer of `grown`, if it has overdrawn a pool. Each core gives up the
    /// same fraction of what it holds.
    #[cold]
    pub(super) fn evict_beside(&mut self, grown: ConnectionId, fx: &mut Effects) {
        let Some(meter) = self.sessions.get(&grown).map(|session| &session.meter) else { return };
        let Some((pool, budget)) = meter.overdrawn() else { return };
        let excess = 1.0 - budget.limit_bytes() as f64 / budget.used_bytes() as f64;
        let (keyspace, _) = self.context.directory.name_of(meter.group);
        let of_payer = self.sessions.iter().filter(|(_, it)| it.meter.payer == meter.payer);
        let mut ranked: Vec<_> = of_payer
            .map(|(id, it)| (Reverse(it.meter.held_bytes(pool)), it.taken_us, *id))
            .collect();
        ranked.sort_unstable();
        let mut due_bytes = ranked.iter().map(|(held, ..)| held.0).sum::<usize>() as f64 * excess;
        for (Reverse(held_bytes), _, connection) in ranked {
            if due_bytes <= 0.0 {
                break;
            }
            due_bytes -= held_bytes as f64;
            let message = "closed a client's connection to free memory";
            let reason = "its keyspace has used its part of a memory pool; use fewer connections and \
                          requests in flight, or raise --memory-budget-bytes";
            let details = vec![("keyspace", json!(keyspace)), ("pool", json!(pool.name()))];
            self.context.log.on_refused(
                connection,
                (message, reason),
                details,
                self.context.now_us,
            );
            self.evict(connection, fx);
        }
    }

    /// Closes the connections whose clients do not read, while their keyspace is short of memory for
    /// responses.
    #[inline(never)]
    pub(super) fn close_stalled(&mut self, fx: &mut Effects) {
        let mut closed = 0;
        for connection in connections_of(&self.sessions) {
            let session = self.sessions.get_mut(&connection).expect("the key was listed above");
            let memory = session.meter.output.budget();
            let is_short = memory.limit_bytes() / 2 <= memory.used_bytes();
            let waiting_bytes = if is_short { session.waiting_bytes() } else { 0 };
            if session.output.is_stalled(waiting_bytes, self.context.now_us) {
                self.evict(connection, fx);
                closed += 1;
            }
        }
        if 0 < closed {
            let message = "closed connections whose clients stopped reading while response memory \
                           was low; fix the clients or raise --response-memory-bytes";
            fx.warn(message, vec![("connections", json!(closed))]);
        }
    }

    /// Frees a session at once, without waiting for the driver to close its socket.
    fn evict(&mut self, connection: ConnectionId, fx: &mut Effects) {
        let session = &self.sessions[&connection];
        let unsent = session.meter.output.budget().charge(session.unsent_bytes);
        if !session.is_close_sent {
            fx.push(Effect::Close { connection });
        }
        self.on_closed(connection);
        self.evicted.insert(connection, unsent);
    }
}
