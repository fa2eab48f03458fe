//! The connections to other members as one Raft group sees them, whether it has them to itself or
//! shares them with the other hosted groups of its core.
//!
//! Invariant: a group reaches only its own replicas on other members.

use net::peer::{PeerMessage, SendError, Watermark};

use super::Peers;
use super::shared::{Attachments, SharedPeers};
use crate::effect::Effects;
use crate::ids::ConnectionId;
use crate::wal::GroupWal;

/// One group's access to its peers. [`Peers`] documents the methods.
pub(crate) enum GroupPeers<'a> {
    Own(&'a mut Peers),
    Shared(&'a mut SharedPeers, &'a mut Attachments),
}

impl GroupPeers<'_> {
    #[inline]
    pub fn send(&mut self, member: u64, message: &PeerMessage) -> Result<(), SendError> {
        match self {
            GroupPeers::Own(peers) => peers.send(member, message),
            GroupPeers::Shared(shared, group) => {
                let connection = group.connection_of(member).ok_or(SendError::NotOpen)?;
                shared.send_on(connection, group.id(), message)
            }
        }
    }

    pub fn send_on(
        &mut self,
        connection: ConnectionId,
        message: &PeerMessage,
    ) -> Result<(), SendError> {
        match self {
            GroupPeers::Own(peers) => peers.send_on(connection, message),
            GroupPeers::Shared(shared, group) => shared.send_on(connection, group.id(), message),
        }
    }

    pub fn next_sequence(&self, member: u64) -> Option<u64> {
        match self {
            GroupPeers::Own(peers) => peers.next_sequence(member),
            GroupPeers::Shared(shared, group) => {
                shared.peers_of(group.connection_of(member)?)?.next_sequence(member)
            }
        }
    }

    pub fn is_open(&self, member: u64) -> bool {
        match self {
            GroupPeers::Own(peers) => peers.is_open(member),
            GroupPeers::Shared(_, group) => group.connection_of(member).is_some(),
        }
    }

    pub fn reach_of(&self, member: u64) -> Option<&[u64]> {
        match self {
            GroupPeers::Own(peers) => peers.reach_of(member),
            GroupPeers::Shared(shared, group) => {
                shared.peers_of(group.connection_of(member)?)?.reach_of(member)
            }
        }
    }

    fn peers_of(&self, connection: ConnectionId) -> Option<&Peers> {
        match self {
            GroupPeers::Own(peers) => Some(peers),
            GroupPeers::Shared(shared, _) => shared.peers_of(connection),
        }
    }

    pub fn is_dialed(&self, connection: ConnectionId) -> bool {
        self.peers_of(connection).is_some_and(|peers| peers.is_dialed(connection))
    }

    pub fn is_snapshot_link(&self, connection: ConnectionId) -> bool {
        self.peers_of(connection).is_some_and(|peers| peers.is_snapshot_link(connection))
    }

    /// Closes a connection. A hosted group closes only its own snapshot connections.
    pub fn close(&mut self, connection: ConnectionId, fx: &mut Effects) {
        match self {
            GroupPeers::Own(peers) => peers.close(connection, fx),
            GroupPeers::Shared(shared, _) => shared.close_snapshot_link(connection, fx),
        }
    }

    pub fn dial_for_snapshot(&mut self, member: u64, fx: &mut Effects) -> bool {
        match self {
            GroupPeers::Own(peers) => peers.dial_for_snapshot(member, fx),
            GroupPeers::Shared(shared, group) => shared.dial_for_snapshot(group.id(), member, fx),
        }
    }

    pub fn set_members<'m>(&mut self, members: impl Iterator<Item = (u64, &'m [String])>) {
        match self {
            GroupPeers::Own(peers) => peers.set_members(members),
            GroupPeers::Shared(shared, group) => shared.set_members(group.id(), members),
        }
    }

    pub fn disconnect_removed(&mut self, removed_ids: &[u64], fx: &mut Effects) {
        match self {
            GroupPeers::Own(peers) => peers.disconnect_removed(removed_ids, fx),
            GroupPeers::Shared(shared, group) => group.detach_removed(shared, removed_ids),
        }
    }

    pub fn on_watermark(&mut self, member: u64, watermark: Watermark) {
        match self {
            GroupPeers::Own(peers) => peers.on_watermark(member, watermark),
            GroupPeers::Shared(_, group) => group.on_watermark(member, watermark),
        }
    }

    #[inline]
    pub fn store_watermarks(&mut self, wal: &mut GroupWal<'_>) {
        match self {
            GroupPeers::Own(peers) => peers.store_watermarks(wal),
            GroupPeers::Shared(_, group) => group.store_watermarks(wal),
        }
    }

    /// The connections of a group that has them to itself. They are logged, timed and counted in
    /// that group's name.
    pub fn own(&mut self) -> Option<&mut Peers> {
        match self {
            GroupPeers::Own(peers) => Some(peers),
            GroupPeers::Shared(..) => None,
        }
    }
}
