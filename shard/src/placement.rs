//! Chooses which core (event-loop thread) serves each new client connection.
//!
//! One core, the *owner*, runs Raft and the store. The other cores forward their clients' requests
//! to it, which under light load costs two thread wake-ups per request. The owner is therefore
//! preferred, so that a lone client sees the same latency however many cores there are.
//!
//! Invariants:
//! - A connection goes to the owner while the owner has fewer than `OWNER_CONNECTIONS_FIRST`
//!   connections. Otherwise it goes to the least loaded core.
//! - A connection counts towards its core's load as soon as it is placed.

use crate::ids::CoreId;

/// The number of connections that the keyspace's owner takes before other cores get any.
pub const OWNER_CONNECTIONS_FIRST: u32 = 8;

/// The load of each core, as the acceptor knows it.
#[derive(Clone, Debug)]
pub struct Placement {
    cores: Vec<CoreLoad>,
}

#[derive(Clone, Copy, Debug, Default)]
struct CoreLoad {
    connections: u32,
    /// The share of the last second that the core was busy, in permille.
    busy_permille: u32,
}

impl Placement {
    /// Creates a placement for the cores that serve one keyspace. There must be at least one. They
    /// are numbered from 0, and core 0 is the owner.
    pub fn new(cores: u16) -> Placement {
        assert!(1 <= cores);
        Placement { cores: vec![CoreLoad::default(); usize::from(cores)] }
    }

    /// Chooses a core for a new connection and counts it there.
    pub fn place(&mut self) -> CoreId {
        let chosen = if self.cores[0].connections < OWNER_CONNECTIONS_FIRST {
            0
        } else {
            let load = |slot: &usize| {
                let core = &self.cores[*slot];
                // Compare busy shares in steps of 10 %, so that noise does not override the counts.
                (core.busy_permille / 100, core.connections, *slot)
            };
            (0..self.cores.len()).min_by_key(load).expect("there is at least one core")
        };
        self.cores[chosen].connections += 1;
        CoreId(u16::try_from(chosen).expect("the number of cores fits in a u16"))
    }

    /// Records that a connection on `core` has closed.
    pub fn release(&mut self, core: CoreId) {
        let load = &mut self.cores[usize::from(core.0)];
        assert!(1 <= load.connections);
        load.connections -= 1;
    }

    /// Records the share of the last second that `core` was busy.
    pub fn observe_busy(&mut self, core: CoreId, permille: u32) {
        assert!(permille <= 1000);
        self.cores[usize::from(core.0)].busy_permille = permille;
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

    #[test]
    fn a_busy_core_gets_no_more() {
        let mut placement = Placement::new(2);
        for _ in 0..OWNER_CONNECTIONS_FIRST {
            placement.place();
        }
        placement.observe_busy(CoreId(1), 900);
        assert_eq!(placement.place(), CoreId(0));
    }
}
