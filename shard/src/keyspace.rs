//! Derives the IDs of the keyspaces that have a core to themselves. A cluster can hold several
//! keyspaces. Each is an independent store with its own revisions, users, leases and Raft group.
//!
//! Invariants:
//! - Clients and peers see each keyspace as a separate cluster with its own cluster ID, so traffic
//!   for one keyspace is never accepted by another.
//! - A keyspace's cluster ID and Raft group ID depend only on its name and on the ID of the cluster
//!   that hosts it. All members therefore agree on them without communicating.
//!
//! Source: docs/design/keyspaces.md.

pub use api::keyspace::{DEFAULT_GROUP, DEFAULT_NAME, NAME_SIZE_BYTES_MAX, is_valid_name};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Set in the group ID of every named keyspace, and clear in that of the default keyspace.
const NAMED_BIT: u64 = 1 << 63;

/// The name and the IDs of a keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyspace {
    /// Its name.
    pub name: String,
    /// The ID of its Raft group, used in the WAL, the page file and the peer protocol.
    pub group: u64,
    /// The cluster ID that its clients and peers see.
    pub cluster_id: u64,
}

impl Keyspace {
    /// The default keyspace of a cluster.
    pub fn default_of(cluster_id: u64) -> Keyspace {
        Keyspace { name: DEFAULT_NAME.to_owned(), group: DEFAULT_GROUP, cluster_id }
    }

    /// The keyspace called `name` in a cluster.
    pub fn named(name: &str, cluster_id: u64) -> Keyspace {
        assert!(is_valid_name(name));
        Keyspace {
            name: name.to_owned(),
            group: xxh3_64(name.as_bytes()) | NAMED_BIT,
            cluster_id: xxh3_64_with_seed(name.as_bytes(), cluster_id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members of all releases must agree on these values.
    #[test]
    fn keyspace_ids_never_change() {
        let events = Keyspace::named("events", 0xcdf8_1819_4e3a_8c32);
        assert_eq!(events.group, 0xe1f5_1ddb_c751_e8af);
        assert_eq!(events.cluster_id, 0x0206_dd9b_d8f9_741c);
        let other = Keyspace::named("leases", 0xcdf8_1819_4e3a_8c32);
        assert_ne!(events.group, other.group);
        assert_ne!(events.cluster_id, other.cluster_id);
        assert_ne!(events.cluster_id, Keyspace::named("events", 1).cluster_id);
    }
}
