//! Chooses which core (event-loop thread) serves each new client connection.
//!
//! One core, the *owner*, runs Raft and the store. The other cores forward their clients' requests
//! to it, which under light load costs two thread wake-ups per request. The owner is therefore
//! preferred, so that a lone client sees the same latency however many cores there are.
//!
//! Invariants:
//! - A connection goes to the owner while the owner has fewer than `OWNER_CONNECTIONS_FIRST`
//!   connections. Otherwise it goes to the core with the fewest.
//! - A connection counts towards its core's load as soon as it is placed.

use crate::ids::CoreId;

/// The number of connections that the keyspace's owner takes before other cores get any.
pub const OWNER_CONNECTIONS_FIRST: u32 = 8;

/// The load of each core, as the acceptor knows it.
#[derive(Clone, Debug)]
pub struct Placement {
    connections: Vec<u32>,
}

impl Placement {
    /// Creates a placement for the cores that serve one keyspace. There must be at least one. They
    /// are numbered from 0, and core 0 is the owner.
    pub fn new(cores: u16) -> Placement {
        assert!(1 <= cores);
        Placement { connections: vec![0; usize::from(cores)] }
    }

    /// Chooses a core for a new connection and counts it there.
    pub fn place(&mut self) -> CoreId {
        let chosen = if self.connections[0] < OWNER_CONNECTIONS_FIRST {
            0
        } else {
            let load = |slot: &usize| self.connections[*slot];
            (0..self.connections.len()).min_by_key(load).expect("there is at least one core")
        };
        self.connections[chosen] += 1;
        CoreId(u16::try_from(chosen).expect("the number of cores fits in a u16"))
    }

    /// Records that a connection on `core` has closed.
    pub fn release(&mut self, core: CoreId) {
        let load = &mut self.connections[usize::from(core.0)];
        assert!(1 <= *load);
        *load -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_takes_the_first_connections() {
        let mut placement = Placement::new(3);
        for _ in 0..OWNER_CONNECTIONS_FIRST {
            assert_eq!(placement.place(), CoreId(0));
        }
        assert_eq!(placement.place(), CoreId(1));
        assert_eq!(placement.place(), CoreId(2));
        assert_eq!(placement.place(), CoreId(1));
        placement.release(CoreId(0));
        assert_eq!(placement.place(), CoreId(0));
    }
}
