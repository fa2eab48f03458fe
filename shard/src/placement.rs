//! Chooses which core (event-loop thread) serves each new client connection.
//!
//! One core, the *owner*, runs Raft and the store. The other cores forward their clients' requests
//! to it, which under light load costs two thread wake-ups per request. The owner is therefore
//! preferred, so that a lone client sees the same latency however many cores there are.
//!
//! The rule is the same for every keyspace that is not sharded. [`Placement`] applies it when a
//! connection is accepted, for the default keyspace. `Census` applies it again if the connection's
//! first call is for another. A core's load is measured in connections and not in time, because a
//! connection with a watch cannot move, and an API server opens its watches before its load begins.
//!
//! Invariants:
//! - While the owner is busy, a connection goes to a core that is not, if there is one.
//! - Otherwise it goes to the owner while the owner has fewer than `OWNER_CONNECTIONS_FIRST` of its
//!   keyspace, and then to the core with the least load.
//! - A connection counts towards its core's load as soon as it is placed.

mod busy;
mod census;

pub(crate) use busy::BusyMeter;
pub(crate) use census::{Census, Registration};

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
    pub fn place(&mut self, is_busy: impl Fn(CoreId) -> bool) -> CoreId {
        let cores = (0..).map(CoreId).take(self.connections.len());
        let load = |core: CoreId| Load {
            own: self.connections[usize::from(core.0)],
            others: 0,
            is_busy: is_busy(core),
        };
        let chosen = choose((CoreId(0), OWNER_CONNECTIONS_FIRST), cores, load);
        self.connections[usize::from(chosen.0)] += 1;
        chosen
    }

    /// Records that a connection on `core` has closed.
    pub fn release(&mut self, core: CoreId) {
        let load = &mut self.connections[usize::from(core.0)];
        assert!(1 <= *load);
        *load -= 1;
    }
}

/// A core's connections: those of the keyspace that is getting one more, and the rest.
struct Load {
    own: u32,
    others: u32,
    is_busy: bool,
}

/// Away from the owner, other keyspaces' connections count twice. Keyspaces that fill the cores about
/// evenly thus stay on their own, where trading connections would only add forwarding.
fn choose(
    (owner, first): (CoreId, u32),
    cores: impl IntoIterator<Item = CoreId>,
    load: impl Fn(CoreId) -> Load,
) -> CoreId {
    let of_owner = load(owner);
    if of_owner.own < first && !of_owner.is_busy {
        return owner;
    }
    let cost = |core: &CoreId| {
        let (Load { own, others, is_busy }, is_away) = (load(*core), *core != owner);
        let connections = own + if is_away { 2 * others } else { others };
        (is_busy && of_owner.is_busy, connections, is_away)
    };
    cores.into_iter().min_by_key(cost).expect("there is at least one core")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_takes_the_first_connections() {
        let mut placement = Placement::new(3);
        for _ in 0..OWNER_CONNECTIONS_FIRST {
            assert_eq!(placement.place(|_| false), CoreId(0));
        }
        assert_eq!(placement.place(|_| false), CoreId(1));
        assert_eq!(placement.place(|_| false), CoreId(2));
        assert_eq!(placement.place(|_| false), CoreId(1));
        placement.release(CoreId(0));
        assert_eq!(placement.place(|_| false), CoreId(0));
    }

    #[test]
    fn a_busy_owner_takes_a_connection_only_if_all_cores_are_busy() {
        let mut placement = Placement::new(3);
        let mut place = |busy: &[u16]| placement.place(|core| busy.contains(&core.0)).0;
        assert_eq!([place(&[0]), place(&[0]), place(&[0, 1]), place(&[0, 1])], [1, 2, 2, 2]);
        assert_eq!([place(&[0, 1, 2]), place(&[0, 1, 2]), place(&[1, 2])], [0; 3]);
        assert_eq!(Placement::new(1).place(|_| true), CoreId(0));
    }
}
