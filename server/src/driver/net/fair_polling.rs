//! Who is heard in a turn. A handshake takes a core up to a millisecond, and a thousand clients that
//! come back at once would keep a leader from its peers until they take it for dead; a few that send without
//! an end would keep all other clients from being heard.
//!
//! Invariant: who found no room in a turn comes first in the next one: nobody is passed over for ever.

use rustix::event::epoll::Event;
use shard::input::ConnectionId;

/// Connections, one turn after the other.
#[derive(Debug, Default)]
pub struct Turns {
    /// Handshakes in this turn.
    handshakes: usize,
    /// The first that found no room.
    left_over: Option<ConnectionId>,
}

impl Turns {
    /// Begins a turn, and puts its events into their order: that of the kernel, from the first on that
    /// found no room in the last turn.
    pub fn order<'a>(&mut self, events: &'a [Event]) -> impl Iterator<Item = &'a Event> + use<'a> {
        self.handshakes = 0;
        let start = self
            .left_over
            .take()
            .and_then(|id| events.iter().position(|event| event.data.u64() == id.0));
        let (later, first) = events.split_at(start.unwrap_or(0));
        first.iter().chain(later)
    }

    /// There was no room for a connection.
    pub fn pass_over(&mut self, id: ConnectionId) {
        self.left_over.get_or_insert(id);
    }

    /// Whether there is room for one more handshake, on this connection.
    pub fn has_room_for(&mut self, id: ConnectionId) -> bool {
        if self.handshakes == HANDSHAKES_PER_TURN_MAX {
            self.pass_over(id);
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
    fn all_get_their_turn_though_the_same_are_always_ready() {
        let count = 3 * HANDSHAKES_PER_TURN_MAX as u64 + 5;
        let event = |id| Event { flags: EventFlags::IN, data: EventData::new_u64(id) };
        let events: Vec<_> = (0..count).map(event).collect();
        let mut turns = Turns::default();
        let mut heard = Vec::new();
        for _ in 0..4 {
            for event in turns.order(&events) {
                let id = event.data.u64();
                if turns.has_room_for(ConnectionId(id)) {
                    heard.push(id);
                }
            }
        }
        let expected: Vec<_> = (0..count).chain(0..HANDSHAKES_PER_TURN_MAX as u64 - 5).collect();
        assert_eq!(heard, expected);
    }
}
