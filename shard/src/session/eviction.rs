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

use super::connection::{Codec, Session};
use super::meter::{Overdraft, SMALL_CONNECTION_BYTES};
use super::{Context, SessionLayer};
use crate::effect::{Effect, Effects};
use crate::ids::ConnectionId;

const CLOSED: &str = "closed a client's connection to free memory";
/// The most connections that a step closes for one payer.
const STEP_EVICTIONS_MAX: usize = 128;

/// The work that is left for the next flush.
#[derive(Default)]
pub(super) struct Evictions {
    /// Connections whose payers may have overdrawn a pool.
    suspects: Vec<ConnectionId>,
    /// The sessions that have been freed, until the driver is asked to free the rest.
    evicted: Vec<ConnectionId>,
}

impl Evictions {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.suspects.is_empty() && self.evicted.is_empty()
    }

    pub fn suspect(&mut self, connection: ConnectionId) {
        self.suspects.push(connection);
    }
}

impl SessionLayer {
    /// Closes connections of the suspects' payers that have overdrawn a pool.
    #[cold]
    pub(super) fn evict_overdrawn(&mut self, fx: &mut Effects) {
        let suspects = self.evictions.suspects.drain(..);
        let payers = suspects.filter_map(|id| Some((self.sessions.get(&id)?.meter.payer, id)));
        for connection in payers.collect::<BTreeMap<_, _>>().into_values() {
            self.evict_beside(connection);
        }
        self.evictions
            .evicted
            .drain(..)
            .for_each(|connection| fx.push(Effect::Abort { connection }));
    }

    /// Each core gives up the same fraction of what it holds.
    fn evict_beside(&mut self, connection: ConnectionId) {
        let meter = &self.sessions[&connection].meter;
        let Some(Overdraft { pool, excess, spared_bytes }) = meter.overdrawn() else { return };
        let (keyspace, _) = self.context.directory.name_of(meter.group);
        let of_payer = self.sessions.iter().filter(|(_, it)| it.meter.payer == meter.payer);
        let mut ranked: Vec<_> = of_payer
            .map(|(id, it)| (Reverse(it.meter.held_bytes(pool)), it.taken_us, *id))
            .collect();
        let mut due_bytes = ranked.iter().map(|(held, ..)| held.0).sum::<usize>() as f64 * excess;
        if STEP_EVICTIONS_MAX < ranked.len() {
            ranked.select_nth_unstable(STEP_EVICTIONS_MAX);
            ranked.truncate(STEP_EVICTIONS_MAX + 1);
        }
        ranked.sort_unstable();
        for (rank, (Reverse(held_bytes), _, connection)) in ranked.into_iter().enumerate() {
            // A core with only a few small connections leaves the closing to the other cores.
            if held_bytes < spared_bytes
                || due_bytes <= held_bytes.min(SMALL_CONNECTION_BYTES) as f64
            {
                break;
            }
            if rank == STEP_EVICTIONS_MAX {
                return self.evictions.suspect(connection);
            }
            due_bytes -= held_bytes as f64;
            let reason = "its keyspace has used its part of a memory pool; use fewer connections and \
                          requests in flight, or raise --memory-budget-bytes";
            let details = vec![("keyspace", json!(keyspace)), ("pool", json!(pool.name()))];
            self.context.log.on_refused(connection, (CLOSED, reason), details, self.context.now_us);
            self.evict(connection);
        }
    }

    /// Frees a session at once. The driver frees the rest at the end of the step.
    pub(super) fn evict(&mut self, connection: ConnectionId) {
        let session = self.sessions.remove(&connection).expect("the caller has found the session");
        self.visits.count += self.release(connection, session);
        self.evictions.evicted.push(connection);
    }
}

impl Session {
    /// Whether the client holds memory that its keyspace is short of, without reading its responses or
    /// finishing its request. If so, logs that it is closed. Called at each tick.
    pub(super) fn is_stalled(&mut self, connection: ConnectionId, context: &mut Context) -> bool {
        let (waiting_bytes, now_us) = (self.waiting_bytes(), context.now_us);
        let line = if self.output.must_close(waiting_bytes, self.meter.output.budget(), now_us) {
            let message = "closed connections whose clients stopped reading while response memory \
                           was low; fix the clients or raise --response-memory-bytes";
            (message, "the client has read almost nothing for 4 s")
        } else if matches!(&self.codec, Codec::Binary(it) if it.is_overdue(&self.meter, now_us)) {
            let reason =
                "the client has not finished a large request in 30 s while memory for input is low";
            (CLOSED, reason)
        } else {
            return false;
        };
        context.log.on_refused(connection, line, Vec::new(), now_us);
        true
    }
}
