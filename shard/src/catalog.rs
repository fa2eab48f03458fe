//! The catalog, which lists the keyspaces that were created at run time, and the reports of the cores
//! that run their groups.
//!
//! Source: docs/design/keyspaces.md.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::keyspace::{HostedId, KeyspaceRecord};
use api::policy::Policy;
use api::{ClusterVersion, Member};

/// What hosted groups need to know of the default keyspace, as of one log index.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The index of the default keyspace's last applied entry.
    pub index: u64,
    /// The keyspaces, in the order of their names.
    pub keyspaces: Vec<Arc<KeyspaceRecord>>,
    /// The policies of keyspaces of any kind, by name.
    pub policies: BTreeMap<String, Arc<Policy>>,
    /// The cluster's members.
    pub members: Vec<Member>,
    /// The default keyspace's cluster version.
    pub cluster_version: ClusterVersion,
    /// Whether authentication is on in the default keyspace.
    pub is_auth_enabled: bool,
    /// Whether this member was removed from the cluster.
    pub is_removed: bool,
    /// Whether `--force-new-cluster` is still at work, so that it applies to the groups listed here.
    pub is_forcing: bool,
}

impl Catalog {
    /// The keyspace with this name.
    pub fn find(&self, name: &str) -> Option<&Arc<KeyspaceRecord>> {
        let found = self.keyspaces.binary_search_by(|keyspace| keyspace.name.as_str().cmp(name));
        found.ok().map(|at| &self.keyspaces[at])
    }

    /// Every hosted group, with its keyspace and its shard's number.
    pub fn groups(&self) -> impl Iterator<Item = (HostedId, &Arc<KeyspaceRecord>, u16)> {
        self.keyspaces.iter().flat_map(|keyspace| {
            keyspace.groups().zip(0..).map(move |(id, shard)| (id, keyspace, shard))
        })
    }
}

/// The state of one core's hosted groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostReport {
    /// The index of the catalog whose groups the core has opened.
    pub index: u64,
    /// The distinct lists of members that hold a group's data. An empty list means that they are unknown.
    pub holders: Vec<Vec<u64>>,
    /// Every group has begun to serve.
    pub is_serving: bool,
    /// No group needs this member any more.
    pub has_left: bool,
}
