//! Decides in which step a connection's input is decoded. A connection counts for the keyspace
//! of its latest call.
//!
//! Invariants:
//! - While several keyspaces are active, each gets one turn per step.
//! - A keyspace's backlog then pauses only its own connections, until the core holds
//!   [`DEFERRED_BYTES_MAX`].
//!
//! Source: docs/design/keyspaces.md.

use std::collections::BTreeSet;

use super::SessionLayer;
use super::deferred::Deferred;
use crate::effect::Effects;
use crate::ids::ConnectionId;
use crate::turns::{KeyspaceId, Shares};
use crate::wal::ShardWal;

/// With more input waiting, a keyspace's connections are not read until all of it is decoded.
pub(super) const KEYSPACE_DEFERRED_BYTES_MAX: usize = 512 << 10;
/// With more input waiting on a core, no client is read.
const DEFERRED_BYTES_MAX: usize = 8 << 20;
/// A step decodes this many calls, and the rest of its last slice. Further input is deferred.
const STEP_DECODED_CALLS_MAX: usize = 512;
/// A call of the JSON gateway counts as this many.
const JSON_CALLS: usize = 4;
/// A step decodes this much at a time, and a turn this much.
const STEP_SLICE_BYTES: usize = 8 << 10;
const SLICE_BYTES: usize = 4 << 10;
/// The costs of input, in work units. A call costs as much as applying a put, so that a keyspace's
/// backlog stays in front of the log.
const CALL_UNITS: usize = 4;
const DECODED_PER_UNIT_BYTES: usize = 1 << 10;

/// The turns of a core's sessions.
#[derive(Debug, Default)]
pub(super) struct Pacing {
    input: Shares,
    /// The calls that this step has decoded.
    calls: usize,
    /// The keyspaces whose input waits in this step, because they exceed their share of the WAL.
    awaiting_wal: Vec<KeyspaceId>,
    /// The keyspaces whose connections are not read.
    paused: BTreeSet<KeyspaceId>,
    /// The same, once for each other core on which too many of their calls wait.
    paused_remotely: Vec<KeyspaceId>,
}

impl Pacing {
    #[inline]
    pub fn on_decoded(&mut self, calls: usize, uses_json: bool) {
        self.calls += calls * if uses_json { JSON_CALLS } else { 1 };
    }

    fn may_decode(&self, keyspace: KeyspaceId) -> bool {
        self.input.has_turn(keyspace) && !self.awaiting_wal.contains(&keyspace)
    }

    /// Whether input waits only for a step. What waits for the WAL gets one from the sync, or from the
    /// sessions' next tick.
    pub fn has_decodable(&self, deferred: &Deferred) -> bool {
        deferred.has_any(|keyspace| !self.awaiting_wal.contains(&keyspace))
    }

    #[inline]
    pub fn has_paused(&self) -> bool {
        !self.paused.is_empty() || !self.paused_remotely.is_empty()
    }

    /// Whether the connections of a keyspace are not to be read.
    #[inline]
    pub fn is_paused(&self, keyspace: KeyspaceId) -> bool {
        self.paused.contains(&keyspace) || self.paused_remotely.contains(&keyspace)
    }
}

impl SessionLayer {
    /// Whether several keyspaces are active on this core.
    #[inline]
    pub fn is_contended(&self) -> bool {
        self.contention.is_contended(self.context.now_us)
    }

    /// Whether so much input waits that no client may be read.
    #[inline]
    pub fn needs_backpressure(&self) -> bool {
        !self.deferred.is_empty()
            && match self.is_contended() {
                true => DEFERRED_BYTES_MAX < self.deferred.size_bytes(),
                // Compressed input is far larger than it seems.
                false => {
                    KEYSPACE_DEFERRED_BYTES_MAX < self.deferred.size_bytes()
                        || self.context.is_step_full()
                }
            }
    }

    /// Begins a step, and decodes input that earlier steps deferred.
    #[inline]
    pub fn begin_step(&mut self, wal: &ShardWal) {
        (self.context.inflated_bytes, self.pacing.calls) = (0, 0);
        self.pacing.awaiting_wal.clear();
        if self.is_contended() || !self.deferred.is_empty() {
            self.decode_deferred(wal);
        }
    }

    /// Decodes received bytes, as far as this step allows.
    pub fn on_received(&mut self, connection: ConnectionId, bytes: Vec<u8>, fx: &mut Effects) {
        let decoded =
            if self.deferred.has(connection) { 0 } else { self.decode(connection, &bytes) };
        if decoded < bytes.len() {
            self.defer(connection, &bytes[decoded..]);
        }
        fx.spent_inputs.push(bytes);
    }

    #[inline(never)]
    fn decode_deferred(&mut self, wal: &ShardWal) {
        self.pacing.input.begin_step();
        if self.is_contended() && !self.needs_backpressure() {
            self.pacing.awaiting_wal.extend(wal.keyspaces_to_delay(self.context.now_us));
        }
        while !self.has_decoded_enough()
            && let Some((connection, mut unread)) =
                self.deferred.pop_if(|keyspace| self.pacing.may_decode(keyspace))
        {
            if self.sessions.contains_key(&connection) {
                let decoded = self.decode(connection, unread.front());
                unread.advance(decoded);
                self.deferred.put_back(self.keyspace_of(connection), connection, unread);
            }
        }
    }

    /// Returns the number of bytes that were decoded.
    #[inline]
    fn decode(&mut self, connection: ConnectionId, bytes: &[u8]) -> usize {
        if self.is_contended() {
            return self.decode_in_turn(connection, bytes);
        }
        let mut decoded = 0;
        while decoded < bytes.len() && !self.has_decoded_enough() {
            let slice = &bytes[decoded..bytes.len().min(decoded + STEP_SLICE_BYTES)];
            decoded += slice.len() - self.feed_session(connection, slice);
        }
        decoded
    }

    #[inline]
    fn has_decoded_enough(&self) -> bool {
        STEP_DECODED_CALLS_MAX <= self.pacing.calls || self.context.is_step_full()
    }

    #[inline(never)]
    fn decode_in_turn(&mut self, connection: ConnectionId, bytes: &[u8]) -> usize {
        let (mut decoded, mut keyspace) = (0, self.keyspace_of(connection));
        while decoded < bytes.len()
            && !self.has_decoded_enough()
            && self.pacing.may_decode(keyspace)
        {
            let slice = &bytes[decoded..bytes.len().min(decoded + SLICE_BYTES)];
            let (calls, inflated_bytes) = (self.context.calls.len(), self.context.inflated_bytes);
            decoded += slice.len() - self.feed_session(connection, slice);
            let size_bytes = slice.len() + self.context.inflated_bytes - inflated_bytes;
            let calls = (self.context.calls.len() - calls).max(1);
            self.pacing.input.spend(keyspace, input_units(calls, size_bytes));
            keyspace = self.keyspace_of(connection);
        }
        decoded
    }

    #[inline(never)]
    fn defer(&mut self, connection: ConnectionId, bytes: &[u8]) {
        let Some(session) = self.sessions.get_mut(&connection) else { return };
        session.touch(connection, &mut self.touched);
        let keyspace = session.turn();
        self.deferred.push(keyspace, connection, bytes);
        if self.is_contended()
            && KEYSPACE_DEFERRED_BYTES_MAX < self.deferred.size_bytes_of(keyspace)
            && self.pacing.paused.insert(keyspace)
        {
            self.visit_all();
        }
    }

    /// Lets the connections of the keyspaces whose input has been decoded be read again.
    #[inline(never)]
    pub(super) fn resume_decoded_keyspaces(&mut self) {
        let count = self.pacing.paused.len();
        self.pacing.paused.retain(|keyspace| 0 < self.deferred.size_bytes_of(*keyspace));
        if self.pacing.paused.len() < count {
            self.visit_all();
        }
    }

    #[cold]
    pub(super) fn pause_keyspace(&mut self, keyspace: KeyspaceId) {
        self.pacing.paused_remotely.push(keyspace);
        self.visit_all();
    }

    #[cold]
    pub(super) fn resume_keyspace(&mut self, keyspace: KeyspaceId) {
        let paused = &mut self.pacing.paused_remotely;
        let index = paused.iter().position(|it| *it == keyspace);
        paused.swap_remove(index.expect("a core resumes only what it has paused"));
        self.visit_all();
    }

    fn keyspace_of(&self, connection: ConnectionId) -> KeyspaceId {
        self.sessions.get(&connection).map_or(KeyspaceId::UNKNOWN, |session| session.turn())
    }
}

/// The work that input counts as.
pub(super) fn input_units(calls: usize, size_bytes: usize) -> u32 {
    (calls * CALL_UNITS + size_bytes / DECODED_PER_UNIT_BYTES) as u32
}
