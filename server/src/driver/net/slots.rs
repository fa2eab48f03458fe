//! Limits the number of client connections, so that the process never runs out of file descriptors
//! for its own use.
//!
//! Failing to open a WAL segment ends the process, and failing to connect to a peer costs that
//! peer's vote. Each client connection must therefore hold one of a fixed number of slots, and
//! there are fewer slots than file descriptors. Peer connections need no slot. The page file of
//! a keyspace that was created at run time takes two, one of them for its staging file.
//!
//! Invariants:
//! - A slot is freed when its connection's socket is closed, on whichever thread that happens.
//! - Page files take at most three quarters of the slots, so an operator can always connect.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::machine;

/// The client connection slots of a process, shared by all its cores.
#[derive(Debug)]
pub struct ClientSlots {
    count: u64,
    taken: AtomicU64,
    taken_by_stores: AtomicU64,
}

/// One taken slot. Dropping it frees the slot.
#[derive(Debug)]
pub struct ClientSlot(Arc<ClientSlots>);

/// The slots of one hosted group's files. Dropping this frees them.
#[derive(Debug)]
pub struct StoreSlots([ClientSlot; FILES_PER_STORE as usize]);

impl ClientSlots {
    /// Creates `count` free slots.
    pub fn new(count: u64) -> Arc<ClientSlots> {
        Arc::new(ClientSlots {
            count,
            taken: AtomicU64::new(0),
            taken_by_stores: AtomicU64::new(0),
        })
    }

    /// Creates as many slots as the open-file limit leaves after reserving descriptors for `cores`
    /// cores.
    pub fn of_process(cores: usize) -> Arc<ClientSlots> {
        ClientSlots::new(slots_within(machine::file_limit(), cores as u64))
    }

    /// The total number of slots, free or taken.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Takes a slot, if one is free.
    pub fn take(self: &Arc<ClientSlots>) -> Option<ClientSlot> {
        self.take_up_to(self.count)
    }

    /// Takes a slot for a health probe or metrics scrape. These may exceed the limit slightly, so
    /// that a member with too many clients does not look dead.
    pub fn take_for_probe(self: &Arc<ClientSlots>) -> Option<ClientSlot> {
        self.take_up_to(self.count.saturating_add(PROBES_MAX))
    }

    /// Takes the slots for the files of a hosted group, if they are free.
    pub fn take_for_store(self: &Arc<ClientSlots>) -> Option<StoreSlots> {
        let slots = [self.take()?, self.take()?];
        let taken = self.taken_by_stores.fetch_add(FILES_PER_STORE, Ordering::Relaxed);
        // If the stores have their share, dropping this value undoes the increments.
        let slots = StoreSlots(slots);
        (taken + FILES_PER_STORE <= self.count / 4 * 3).then_some(slots)
    }

    fn take_up_to(self: &Arc<ClientSlots>, count: u64) -> Option<ClientSlot> {
        let taken = self.taken.fetch_add(1, Ordering::Relaxed);
        // If no slot is free, dropping this value undoes the increment.
        let slot = ClientSlot(Arc::clone(self));
        (taken < count).then_some(slot)
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for StoreSlots {
    fn drop(&mut self) {
        self.0[0].0.taken_by_stores.fetch_sub(FILES_PER_STORE, Ordering::Relaxed);
    }
}

/// How many clients can connect to a member with this open-file limit and this many cores.
pub fn slots_within(files_max: u64, cores: u64) -> u64 {
    let reserved = FILES_RESERVED.max(cores * FILES_PER_CORE);
    // Under a very low limit, clients get half of the descriptors rather than none.
    files_max - reserved.min(files_max / 2)
}

/// File descriptors that clients cannot take. etcd reserves the same number.
const FILES_RESERVED: u64 = 150;
/// How many of the reserved descriptors probes may use.
const PROBES_MAX: u64 = 16;
/// The descriptors of a hosted group: its page file, and its staging file or a direct read.
const FILES_PER_STORE: u64 = 2;
/// Descriptors that a core which owns a keyspace needs for its files, listeners and peer
/// connections.
const FILES_PER_CORE: u64 = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropping_a_slot_frees_it() {
        let slots = ClientSlots::new(2);
        let first = slots.take().unwrap();
        let _second = slots.take().unwrap();
        for _ in 0..3 {
            assert!(slots.take().is_none());
        }
        drop(first);
        let third = slots.take();
        assert!(third.is_some() && slots.take().is_none());
        let probes: Vec<_> = (0..PROBES_MAX).map(|_| slots.take_for_probe()).collect();
        assert!(probes.iter().all(Option::is_some) && slots.take_for_probe().is_none());
    }

    #[test]
    fn stores_leave_a_quarter_of_the_slots_to_clients() {
        let slots = ClientSlots::new(16);
        let mut stores: Vec<_> = std::iter::from_fn(|| slots.take_for_store()).collect();
        let clients: Vec<_> = std::iter::from_fn(|| slots.take()).collect();
        assert_eq!((stores.len(), clients.len()), (6, 4));
        stores.pop();
        let client = slots.take();
        assert!(client.is_some() && slots.take_for_store().is_none());
        drop(client);
        assert!(slots.take_for_store().is_some());
    }

    #[test]
    fn file_descriptors_are_reserved_for_the_process() {
        for (files_max, cores, slots) in [
            (1024, 4, 874),
            (1024, 10, 704),
            (200, 4, 100),
            (1, 1, 1),
            (u64::MAX, 1, u64::MAX - 150),
        ] {
            assert_eq!(slots_within(files_max, cores), slots);
        }
    }
}
