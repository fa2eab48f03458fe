//! Closes connections to take back memory that could not be refused beforehand.
//!
//! Invariants:
//! - A connection is closed only for what its own keyspace holds, and an authenticated one never for
//!   what anonymous ones hold.
//! - The largest go first, so a new client gets in while others hoard memory.
//!
//! Source: docs/design/memory.md.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::json;

use super::SessionLayer;
use super::by_connection::connections_of;
use super::connection::Codec;
use super::meter::{Overdraft, SMALL_CONNECTION_BYTES};
use crate::effect::{Effect, Effects};
use crate::ids::ConnectionId;

const CLOSED: &str = "closed a client's connection to free memory";

impl SessionLayer {
    /// Closes connections of the payers of `suspects` that have overdrawn a pool.
    #[cold]
    pub(super) fn evict_overdrawn(&mut self, suspects: &[ConnectionId], fx: &mut Effects) {
        let payers =
            suspects.iter().filter_map(|id| Some((self.sessions.get(id)?.meter.payer, *id)));
        for connection in payers.collect::<BTreeMap<_, _>>().into_values() {
            self.evict_beside(connection, fx);
        }
    }

    /// Each core gives up the same fraction of what it holds.
    fn evict_beside(&mut self, connection: ConnectionId, fx: &mut Effects) {
        let meter = &self.sessions[&connection].meter;
        let Some(Overdraft { pool, excess, spared_bytes }) = meter.overdrawn() else { return };
        let (keyspace, _) = self.context.directory.name_of(meter.group);
        let of_payer = self.sessions.iter().filter(|(_, it)| it.meter.payer == meter.payer);
        let mut ranked: Vec<_> = of_payer
            .map(|(id, it)| (Reverse(it.meter.held_bytes(pool)), it.taken_us, *id))
            .collect();
        ranked.sort_unstable();
        let mut due_bytes = ranked.iter().map(|(held, ..)| held.0).sum::<usize>() as f64 * excess;
        for (Reverse(held_bytes), _, connection) in ranked {
            // A core with only a few small connections leaves the closing to the other cores.
            if held_bytes < spared_bytes
                || due_bytes <= held_bytes.min(SMALL_CONNECTION_BYTES) as f64
            {
                break;
            }
            due_bytes -= held_bytes as f64;
            let reason = "its keyspace has used its part of a memory pool; use fewer connections and \
                          requests in flight, or raise --memory-budget-bytes";
            let details = vec![("keyspace", json!(keyspace)), ("pool", json!(pool.name()))];
            self.context.log.on_refused(connection, (CLOSED, reason), details, self.context.now_us);
            self.evict(connection, fx);
        }
    }

    /// Closes the connections whose clients hold memory that their keyspace is short of, without
    /// reading their responses or finishing their requests.
    #[inline(never)]
    pub(super) fn close_stalled(&mut self, fx: &mut Effects) {
        let mut overdrawn = Vec::new();
        for connection in connections_of(&self.sessions) {
            let session = self.sessions.get_mut(&connection).expect("the key was listed above");
            let (waiting_bytes, now_us) = (session.waiting_bytes(), self.context.now_us);
            if session.output.must_close(waiting_bytes, session.meter.output.budget(), now_us) {
                let message = "closed connections whose clients stopped reading while response memory \
                               was low; fix the clients or raise --response-memory-bytes";
                let reason = "the client has read almost nothing for 4 s";
                self.context.log.on_refused(connection, (message, reason), Vec::new(), now_us);
                self.evict(connection, fx);
            } else if matches!(&session.codec, Codec::Binary(it) if it.is_overdue(&session.meter, self.context.now_us))
            {
                let reason = "the client has not finished a large request in 30 s while memory for input is low";
                self.context.log.on_refused(
                    connection,
                    (CLOSED, reason),
                    Vec::new(),
                    self.context.now_us,
                );
                self.evict(connection, fx);
            } else if session.meter.overdrawn().is_some() {
                overdrawn.push(connection);
            }
        }
        self.evict_overdrawn(&overdrawn, fx);
    }

    /// Frees a session at once. The driver frees the rest at the end of the step.
    fn evict(&mut self, connection: ConnectionId, fx: &mut Effects) {
        fx.push(Effect::Abort { connection });
        self.on_closed(connection);
    }
}
