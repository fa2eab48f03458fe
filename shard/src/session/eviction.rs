//! Ends streams and connections to take back memory that could not be refused beforehand.
//!
//! Invariants:
//! - A connection is closed only for what its own keyspace holds, and an authenticated one never for
//!   what anonymous ones hold.
//! - The largest go first, so a new client gets in while others hoard memory.
//! - A connection's unread streams go before the connection.
//!
//! Source: docs/design/memory.md.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::json;

use super::connection::{Codec, Session};
use super::meter::{Overdraft, SMALL_CONNECTION_BYTES};
use super::output_meter::Verdict;
use super::{Context, SessionLayer};
use crate::effect::{Effect, Effects};
use crate::ids::ConnectionId;
use crate::memory::Pool;

const CLOSED: &str = "closed a client's connection to free memory";
const ENDED: &str = "ended a client's unread streams to free memory";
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
            let details = vec![("keyspace", json!(keyspace)), ("pool", json!(pool.name()))];
            // That pool holds no output.
            let freed_bytes = match pool {
                Pool::Connections => 0,
                _ => self.shed_unread(connection, due_bytes.ceil() as usize),
            };
            if 0 < freed_bytes && due_bytes.min(held_bytes as f64 / 2.0) <= freed_bytes as f64 {
                due_bytes -= freed_bytes as f64;
                let reason = "their keyspace has used its part of a memory pool; fix the clients that \
                              do not read, or raise --memory-budget-bytes";
                let now_us = self.context.now_us;
                self.context.log.on_refused(connection, (ENDED, reason), details, now_us);
                continue;
            }
            due_bytes -= held_bytes as f64;
            let reason = "its keyspace has used its part of a memory pool; use fewer connections and \
                          requests in flight, or raise --memory-budget-bytes";
            self.context.log.on_refused(connection, (CLOSED, reason), details, self.context.now_us);
            self.evict(connection);
        }
    }

    fn shed_unread(&mut self, connection: ConnectionId, due_bytes: usize) -> usize {
        let session = self.sessions.get_mut(&connection).expect("the caller has found the session");
        session.touch(connection, &mut self.touched);
        session.shed_unread(due_bytes, connection, &mut self.context)
    }

    /// Frees a session at once. The driver frees the rest at the end of the step.
    pub(super) fn evict(&mut self, connection: ConnectionId) {
        let session = self.sessions.remove(&connection).expect("the caller has found the session");
        self.visits.count += self.release(connection, session);
        self.evictions.evicted.push(connection);
    }
}

impl Session {
    /// Ends the unread streams that hold memory which their keyspace is short of. Returns whether the
    /// whole connection does so, without reading its responses or finishing its request, and then logs
    /// that it is closed. Called at each tick.
    pub(super) fn judge_stalls(&mut self, connection: ConnectionId, context: &mut Context) -> bool {
        let (waiting_bytes, unread) = (self.waiting_bytes(), self.unread_streams());
        let now_us = context.now_us;
        let verdict = self.output.judge(waiting_bytes, unread, self.meter.output.budget(), now_us);
        if let Verdict::EndStreams(streams) = &verdict {
            let message = "ended streams whose clients stopped reading while response memory was \
                           low; fix the clients or raise --response-memory-bytes";
            let line = (message, "the client has read almost nothing of them for 4 s");
            context.log.on_refused(
                connection,
                line,
                vec![("streams", json!(streams.len()))],
                now_us,
            );
            self.end_unread(streams, connection, context);
        }
        let line = if verdict == Verdict::Close {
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
