//! A keyspace: a whole store of its own, with its own revisions, users and leases, in a Raft group
//! of its own.
//!
//! Invariants: what tells keyspaces apart follows from their names and the cluster's id alone, so
//! that all members agree on it without a word; to its clients and peers each is a cluster with an
//! id of its own, and nothing meant for one gets into another.
//! Source: docs/decisions/2026-12-21-a-keyspace-a-core.md.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::replica::DEFAULT_GROUP;

/// Name of the keyspace that every member has.
pub const DEFAULT_NAME: &str = "default";
/// A name of a keyspace is no longer than this, bytes.
pub const NAME_SIZE_BYTES_MAX: usize = 32;
/// Groups of named keyspaces have this bit, that of the default one has not.
const NAMED_BIT: u64 = 1 << 63;

/// See the file's head.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyspace {
    /// Number of its Raft group, in the WAL, in the page file and between members.
    pub group: u64,
    /// The cluster id that its clients and peers are told.
    pub cluster_id: u64,
}

impl Keyspace {
    /// The one that plain clients of the cluster find.
    pub fn default_of(cluster_id: u64) -> Keyspace {
        Keyspace { group: DEFAULT_GROUP, cluster_id }
    }

    /// One that somebody named.
    pub fn named(name: &str, cluster_id: u64) -> Keyspace {
        assert!(is_valid_name(name));
        Keyspace {
            group: xxh3_64(name.as_bytes()) | NAMED_BIT,
            cluster_id: xxh3_64_with_seed(name.as_bytes(), cluster_id),
        }
    }
}

/// Whether a keyspace may have this name, which goes into names of files: small letters, digits and
/// dashes, a letter first, since `wal-0` is the default one's.
pub fn is_valid_name(name: &str) -> bool {
    let is_fit = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let begins_well = name.starts_with(|first: char| first.is_ascii_lowercase());
    let has_size = name.len() <= NAME_SIZE_BYTES_MAX;
    begins_well && has_size && name.bytes().all(is_fit) && name != DEFAULT_NAME
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members of every version have to agree on these.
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

    #[test]
    fn names_are_safe_in_file_names() {
        assert!(["events", "k8s-leases", "a"].into_iter().all(is_valid_name));
        let long = "a".repeat(NAME_SIZE_BYTES_MAX + 1);
        let unfit = ["", "0", "default", "a/b", "..", "Events", "-a", "a b", &long];
        assert!(!unfit.into_iter().any(is_valid_name));
    }
}
