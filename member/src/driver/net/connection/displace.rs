//! Counts an event loop's peer connections against the limit on open files, and closes clients'
//! connections when peers need their descriptors.

use std::os::fd::OwnedFd;

use shard::input::Input;

use super::{Connections, id_of};
use crate::driver::net::slots::ClientSlots;

impl Connections {
    /// Returns the number of clients that had to give way.
    #[inline]
    pub fn give_way_to_peers(
        &mut self,
        epoll: &OwnedFd,
        slots: &ClientSlots,
        inputs: &mut Vec<Input>,
    ) -> usize {
        let peers = self.peer_slots.len() as u64;
        if peers != self.counted_peers {
            slots.replace_peers(std::mem::replace(&mut self.counted_peers, peers), peers);
        }
        if slots.is_overdrawn() { self.close_clients(epoll, slots, inputs) } else { 0 }
    }

    #[cold]
    fn close_clients(
        &mut self,
        epoll: &OwnedFd,
        slots: &ClientSlots,
        inputs: &mut Vec<Input>,
    ) -> usize {
        // `Closed` must be a connection's last input.
        self.take_inputs(inputs);
        let mut closed = 0;
        for slot in (0..self.slots.len()).rev().take_while(|_| slots.is_overdrawn()) {
            let id = id_of(slot as u32, self.slots[slot].generation);
            if self.is_client(id) {
                self.discard(epoll, id, inputs);
                closed += 1;
            }
        }
        closed
    }
}
