//! Room for clients: each of them takes a file of the process, and the process needs some for itself. A
//! segment of the WAL that cannot be opened ends it, and a peer that is not reached costs its vote.
//!
//! Invariant: a seat is free again when its connection's socket is closed, wherever that happens. Peers
//! need none.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::machine;

/// The seats of a process, taken by the clients of all its cores.
#[derive(Debug)]
pub struct ClientSlots {
    count: u64,
    taken: AtomicU64,
}

/// One of them, free again when it is dropped.
#[derive(Debug)]
pub struct ClientSlot(Arc<ClientSlots>);

impl ClientSlots {
    /// As many as there are.
    pub fn new(count: u64) -> Arc<ClientSlots> {
        Arc::new(ClientSlots { count, taken: AtomicU64::new(0) })
    }

    /// What the limit of open files leaves for clients of a process with so many cores.
    pub fn of_process(cores: usize) -> Arc<ClientSlots> {
        ClientSlots::new(slots_within(machine::file_limit(), cores as u64))
    }

    /// How many there are, taken or not.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Takes one, if one is free.
    pub fn take(self: &Arc<ClientSlots>) -> Option<ClientSlot> {
        self.take_up_to(self.count)
    }

    /// The same for who looks whether the member is well: clients that took all seats must not make it look
    /// dead.
    pub fn take_for_probe(self: &Arc<ClientSlots>) -> Option<ClientSlot> {
        self.take_up_to(self.count.saturating_add(PROBES_MAX))
    }

    fn take_up_to(self: &Arc<ClientSlots>, count: u64) -> Option<ClientSlot> {
        let taken = self.taken.fetch_add(1, Ordering::Relaxed);
        // Who finds none gives back what it added by dropping it.
        let seat = ClientSlot(Arc::clone(self));
        (taken < count).then_some(seat)
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, Ordering::Relaxed);
    }
}

fn slots_within(files_max: u64, cores: u64) -> u64 {
    let own = FILES_RESERVED.max(cores * FILES_PER_CORE);
    // Under a tiny limit clients get half of it rather than nothing.
    files_max - own.min(files_max / 2)
}

/// As many as etcd keeps.
const FILES_RESERVED: u64 = 150;
/// Some of them are for probes.
const PROBES_MAX: u64 = 16;
/// A core that owns a keyspace has its files, listeners and connections to peers.
const FILES_PER_CORE: u64 = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropping_a_slot_frees_it() {
        let seats = ClientSlots::new(2);
        let first = seats.take().unwrap();
        let _second = seats.take().unwrap();
        for _ in 0..3 {
            assert!(seats.take().is_none());
        }
        drop(first);
        let third = seats.take();
        assert!(third.is_some() && seats.take().is_none());
        let probes: Vec<_> = (0..PROBES_MAX).map(|_| seats.take_for_probe()).collect();
        assert!(probes.iter().all(Option::is_some) && seats.take_for_probe().is_none());
    }

    #[test]
    fn file_descriptors_are_reserved_for_the_process() {
        for (files_max, cores, seats) in [
            (1024, 4, 874),
            (1024, 10, 704),
            (200, 4, 100),
            (1, 1, 1),
            (u64::MAX, 1, u64::MAX - 150),
        ] {
            assert_eq!(slots_within(files_max, cores), seats);
        }
    }
}
