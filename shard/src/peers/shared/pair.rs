//! Names the two ends of a connection that hosted groups share.
//!
//! A member's cores that run hosted groups are its *hosts*, numbered from 0. A shared connection
//! joins one host with one host of another member. Its hello names both in the place of the cluster
//! ID, so that the accepting member can route it from its first bytes.
//!
//! Source: docs/format/peer.md.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The sending and the receiving host of a hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HostPair {
    pub from: u8,
    pub to: u8,
}

impl HostPair {
    /// What the hello has as its cluster ID.
    pub fn encode(self, cluster_id: u64) -> u64 {
        base_of(cluster_id) ^ u64::from(u16::from_le_bytes([self.to, self.from]))
    }

    /// The hosts that a hello names, or `None` if it is not for a shared connection of this cluster.
    pub fn decode(named_id: u64, cluster_id: u64) -> Option<HostPair> {
        let [to, from] = u16::try_from(named_id ^ base_of(cluster_id)).ok()?.to_le_bytes();
        Some(HostPair { from, to })
    }

    pub fn reversed(self) -> HostPair {
        HostPair { from: self.to, to: self.from }
    }
}

/// No keyspace's name has a space, so this is no keyspace's cluster ID.
fn base_of(cluster_id: u64) -> u64 {
    xxh3_64_with_seed(b"hosted groups", cluster_id)
}
