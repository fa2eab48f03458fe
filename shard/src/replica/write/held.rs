//! A queue of writes that wait before they enter the log: for the disk in `throttle.rs`, or for the watches in
//! `watch_hold.rs`.

use std::collections::VecDeque;

use bytes::Bytes;

use super::add_gate::Proposer;
use crate::replica::state::context::Context;

/// The waiting writes, oldest first.
#[derive(Debug, Default)]
pub(super) struct HeldWrites {
    writes: VecDeque<HeldWrite>,
    /// The memory of other members' writes. This member's own are charged as pending proposals.
    peers_bytes: usize,
}

#[derive(Debug)]
pub(super) struct HeldWrite {
    pub proposer: Proposer,
    pub command: Bytes,
    /// When its call times out. For another member's write, the time counts from its arrival here.
    pub deadline_us: u64,
}

impl HeldWrite {
    fn peer_bytes(&self) -> usize {
        match self.proposer {
            Proposer::Own { .. } => 0,
            Proposer::Peer(_) => self.command.len() + size_of::<HeldWrite>(),
        }
    }
}

impl HeldWrites {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    #[inline]
    pub fn first(&self) -> Option<&HeldWrite> {
        self.writes.front()
    }

    pub fn has_peers_writes(&self) -> bool {
        0 < self.peers_bytes
    }

    /// Whether the writes of other members are below their bound.
    pub fn has_capacity(&self, cx: &Context) -> bool {
        self.peers_bytes < cx.config.storage.uncommitted_bytes_max()
    }

    #[cold]
    pub fn push(&mut self, proposer: Proposer, mut command: Bytes, deadline_us: u64) {
        if let Proposer::Peer(_) = proposer {
            // The command may be a small part of a connection's buffer.
            command = Bytes::copy_from_slice(&command);
        }
        let write = HeldWrite { proposer, command, deadline_us };
        self.peers_bytes += write.peer_bytes();
        self.writes.push_back(write);
    }

    /// Makes the write that was just taken the first again.
    pub fn put_back(&mut self, write: HeldWrite) {
        self.peers_bytes += write.peer_bytes();
        self.writes.push_front(write);
    }

    pub fn pop(&mut self) -> Option<HeldWrite> {
        let write = self.writes.pop_front()?;
        self.peers_bytes -= write.peer_bytes();
        if self.writes.is_empty() {
            self.writes = VecDeque::new();
        }
        Some(write)
    }

    /// The counters of this member's own writes.
    pub fn own_counters(&self) -> impl Iterator<Item = u64> {
        self.writes.iter().filter_map(|write| write.proposer.own_counter())
    }
}
