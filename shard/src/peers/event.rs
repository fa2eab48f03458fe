//! The events that the connections to other members report to the replica (this member's Raft node
//! and store). They cover opened and closed connections, received messages, and what a peer's
//! handshake reveals about this member, such as its removal from the cluster.

use net::peer::{PeerMessage, Watermark};

use crate::ids::ConnectionId;

/// An event for the replica.
#[derive(Debug)]
pub(crate) enum PeerEvent {
    /// The Raft connection to a member is open.
    Opened { member: u64, cluster_version_max: u16, leader_priority: u16, cores: u16 },
    /// A member reports the furthest watermark that it has seen from this one. Precedes its
    /// `Opened`.
    Witnessed { member: u64, watermark: Watermark },
    /// A member has recorded another data-directory ID for this one.
    DataDirectoryMismatch { member: u64 },
    /// A member reports that this one was removed from the cluster.
    Removed,
    /// The Raft connection to a member closed. Messages in flight are lost.
    Closed { member: u64 },
    /// A member's process seems to have exited: it refused a redial, or it has restarted.
    Gone { member: u64 },
    /// A message arrived on a member's Raft connection or on a snapshot connection.
    Message { group: u64, member: u64, connection: ConnectionId, message: PeerMessage },
    /// Nothing has arrived on a Raft connection for an election timeout, or something has again.
    Silence { member: u64, is_silent: bool },
    /// A snapshot connection is open.
    SnapshotLinkOpened { member: u64, connection: ConnectionId, is_dialed: bool },
    /// A snapshot connection closed, or could not be established.
    SnapshotLinkClosed { member: u64, connection: Option<ConnectionId>, is_dialed: bool },
}
