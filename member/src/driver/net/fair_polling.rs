//! Shares each turn (one pass) of the event loop fairly among the ready connections.
//!
//! A TLS handshake costs up to a millisecond, so a thousand reconnecting clients could keep a
//! leader busy until its followers call an election. Likewise, a few clients that send continuously
//! could use up every turn's read budget and starve the others. Each turn therefore does a limited
//! amount of handshaking and reading, and skips the connections beyond that limit.
//!
//! Invariants:
//! - The first connection skipped in one turn is served first in the next, so no connection
//!   starves.

use rustix::event::epoll::Event;
use shard::input::ConnectionId;

/// The round-robin position and the handshake budget of the current turn.
#[derive(Debug, Default)]
pub struct FairPolling {
    /// Handshake steps admitted in this turn.
    handshakes: usize,
    /// The first connection that was skipped in this turn.
    first_skipped: Option<ConnectionId>,
}

impl FairPolling {
    /// Starts a turn. Returns `events` in the kernel's order, rotated to start at the first
    /// connection that the previous turn skipped.
    pub fn begin_turn<'a>(
        &mut self,
        events: &'a [Event],
    ) -> impl Iterator<Item = &'a Event> + use<'a> {
        self.handshakes = 0;
        let start = self
            .first_skipped
            .take()
            .and_then(|id| events.iter().position(|event| event.data.u64() == id.0));
        let (later, first) = events.split_at(start.unwrap_or(0));
        first.iter().chain(later)
    }

    /// Records that this turn did not read from a connection.
    pub fn skip(&mut self, id: ConnectionId) {
        self.first_skipped.get_or_insert(id);
    }

    /// Returns whether this turn may advance one more handshake. If not, the connection counts as
    /// skipped.
    pub fn admit_handshake(&mut self, id: ConnectionId) -> bool {
        if self.handshakes == HANDSHAKES_PER_TURN_MAX {
            self.skip(id);
            return false;
        }
        self.handshakes += 1;
        true
    }
}

/// Handshake steps per turn, which together take a few milliseconds.
pub const HANDSHAKES_PER_TURN_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use rustix::event::epoll::{EventData, EventFlags};

    use super::*;

    #[test]
    fn always_ready_connections_are_served_round_robin() {
        let count = 3 * HANDSHAKES_PER_TURN_MAX as u64 + 5;
        let event = |id| Event { flags: EventFlags::IN, data: EventData::new_u64(id) };
        let events: Vec<_> = (0..count).map(event).collect();
        let mut polling = FairPolling::default();
        let mut served = Vec::new();
        for _ in 0..4 {
            for event in polling.begin_turn(&events) {
                let id = event.data.u64();
                if polling.admit_handshake(ConnectionId(id)) {
                    served.push(id);
                }
            }
        }
        let expected: Vec<_> = (0..count).chain(0..HANDSHAKES_PER_TURN_MAX as u64 - 5).collect();
        assert_eq!(served, expected);
    }
}
