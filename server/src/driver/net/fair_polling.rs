//! Who is heard in a turn. A handshake takes a core up to a millisecond, and a thousand clients that
//! come back at once would keep a leader from its peers until they take it for dead; a few that send without
//! an end would keep all other clients from being heard.
//!
//! Invariant: who found no room in a turn comes first in the next one: nobody is passed over for ever.

use rustix::event::epoll::Event;
use shard::input::ConnectionId;

/// Connections, one turn after the other.
#[derive(Debug, Default)]
pub struct FairPolling {
    /// Handshakes in this turn.
    handshakes: usize,
    /// The first that found no room.
    first_skipped: Option<ConnectionId>,
}

impl FairPolling {
    /// Begins a turn, and puts its events into their order: that of the kernel, from the first on that
    /// found no room in the last turn.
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

    /// There was no room for a connection.
    pub fn skip(&mut self, id: ConnectionId) {
        self.first_skipped.get_or_insert(id);
    }

    /// Whether there is room for one more handshake, on this connection.
    pub fn admit_handshake(&mut self, id: ConnectionId) -> bool {
        if self.handshakes == HANDSHAKES_PER_TURN_MAX {
            self.skip(id);
            return false;
        }
        self.handshakes += 1;
        true
    }
}

/// Some milliseconds.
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
        let mut turns = FairPolling::default();
        let mut heard = Vec::new();
        for _ in 0..4 {
            for event in turns.begin_turn(&events) {
                let id = event.data.u64();
                if turns.admit_handshake(ConnectionId(id)) {
                    heard.push(id);
                }
            }
        }
        let expected: Vec<_> = (0..count).chain(0..HANDSHAKES_PER_TURN_MAX as u64 - 5).collect();
        assert_eq!(heard, expected);
    }
}
