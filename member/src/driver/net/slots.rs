//! Limits the number of client connections, so that the process never runs out of file descriptors
//! for its own use.
//!
//! A member must always be able to open its files and to reach its peers. Each client connection must
//! therefore hold one of a fixed number of slots, and the resource plan keeps the other descriptors.
//! The page file of a keyspace that was created at run time takes two slots, one of them for its staging
//! file. Peer connections are counted, and those beyond the plan's reserve take slots too, from clients
//! if none is free.
//!
//! Invariants:
//! - A slot is freed when its connection's socket is closed, on whichever thread that happens.
//! - Page files take at most three quarters of the slots, so an operator can always connect.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use shard::resource_plan::{CLIENT_FILES_MIN, FILES_PER_STORE, PEER_FILES, PROBE_FILES};

/// The client connection slots of a process, shared by all its cores.
#[derive(Debug)]
pub struct ClientSlots {
    count: u64,
    /// By [`Kind`].
    taken: [AtomicU64; 2],
    peers: AtomicU64,
    has_displaced: AtomicBool,
    taken_by_stores: AtomicU64,
}

/// One taken slot. Dropping it frees the slot.
#[derive(Debug)]
pub struct ClientSlot(Arc<ClientSlots>, Kind);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Ordinary,
    /// One of the extra slots for probes.
    Probe,
}

/// The slots of one hosted group's files. Dropping this frees them.
#[derive(Debug)]
pub struct StoreSlots([ClientSlot; FILES_PER_STORE as usize]);

impl ClientSlots {
    /// Creates `count` free slots.
    pub fn new(count: u64) -> Arc<ClientSlots> {
        Arc::new(ClientSlots {
            count,
            taken: Default::default(),
            peers: AtomicU64::new(0),
            has_displaced: AtomicBool::new(false),
            taken_by_stores: AtomicU64::new(0),
        })
    }

    /// The total number of slots, free or taken.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Takes a slot, if one is free.
    pub fn take(self: &Arc<ClientSlots>) -> Option<ClientSlot> {
        self.take_up_to(Kind::Ordinary, self.left_by_peers())
    }

    /// Records that a core has `new` peer connections instead of `old`.
    pub fn replace_peers(&self, old: u64, new: u64) {
        self.peers.fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
    }

    /// Whether clients hold slots that peers need.
    #[inline]
    pub fn is_overdrawn(&self) -> bool {
        PEER_FILES < self.peers.load(Ordering::Relaxed)
            && self.left_by_peers() < self.taken[Kind::Ordinary as usize].load(Ordering::Relaxed)
    }

    /// Records that clients had to give way, and returns whether that has not happened before.
    pub fn is_first_displacement(&self) -> bool {
        !self.has_displaced.swap(true, Ordering::Relaxed)
    }

    fn left_by_peers(&self) -> u64 {
        let peers = self.peers.load(Ordering::Relaxed).saturating_sub(PEER_FILES);
        let least = self.taken_by_stores.load(Ordering::Relaxed) + CLIENT_FILES_MIN;
        self.count.saturating_sub(peers).max(least.min(self.count))
    }

    /// Takes a slot for a health probe or metrics scrape. These may exceed the limit slightly, so
    /// that a member with too many clients does not look dead.
    pub fn take_for_probe(self: &Arc<ClientSlots>) -> Option<ClientSlot> {
        self.take().or_else(|| self.take_up_to(Kind::Probe, PROBE_FILES))
    }

    /// Takes the slots for the files of a hosted group, if they are free.
    pub fn take_for_store(self: &Arc<ClientSlots>) -> Option<StoreSlots> {
        let take = || self.take_up_to(Kind::Ordinary, self.count);
        let slots = [take()?, take()?];
        let taken = self.taken_by_stores.fetch_add(FILES_PER_STORE, Ordering::Relaxed);
        // If the stores have their share, dropping this value undoes the increments.
        let slots = StoreSlots(slots);
        (taken + FILES_PER_STORE <= self.count / 4 * 3).then_some(slots)
    }

    fn take_up_to(self: &Arc<ClientSlots>, kind: Kind, count: u64) -> Option<ClientSlot> {
        let add = |taken: u64| (taken < count).then_some(taken + 1);
        self.taken[kind as usize].fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(ClientSlot(Arc::clone(self), kind))
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        self.0.taken[self.1 as usize].fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for StoreSlots {
    fn drop(&mut self) {
        self.0[0].0.taken_by_stores.fetch_sub(FILES_PER_STORE, Ordering::Relaxed);
    }
}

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
        let probes: Vec<_> = (0..PROBE_FILES).map(|_| slots.take_for_probe()).collect();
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
    fn peers_beyond_their_reserve_take_slots_from_all_but_a_few_clients() {
        let slots = ClientSlots::new(100);
        let mut clients: Vec<_> = std::iter::from_fn(|| slots.take()).collect();
        let mut before = 0;
        for (peers, left) in [(PEER_FILES, 100), (PEER_FILES + 30, 70), (1_000, CLIENT_FILES_MIN)] {
            slots.replace_peers(std::mem::replace(&mut before, peers), peers);
            while slots.is_overdrawn() {
                clients.pop();
            }
            assert_eq!(clients.len() as u64, left);
            assert!(slots.take().is_none() && slots.take_for_probe().is_some());
        }
    }
}
