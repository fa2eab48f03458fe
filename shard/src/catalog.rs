//! The catalog, which lists the keyspaces that were created at run time, and the reports of the cores
//! that run their groups.
//!
//! Source: docs/design/keyspaces.md.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::keyspace::{HostedId, KeyspaceRecord};
use api::policy::{LOCKED_HASH, Policy};
use api::protection::Rule;
use api::{ClusterVersion, Member};
use engine::auth::ROOT;
use engine::engine::Engine;

/// What hosted groups need to know of the default keyspace, as of one log index.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The index of the default keyspace's last applied entry.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// The keyspaces, in the order of their names.
    pub keyspaces: Vec<Arc<KeyspaceRecord>>,
    /// The policies of keyspaces of any kind, by name.
    pub policies: BTreeMap<String, Arc<Policy>>,
    /// The cluster's members.
    pub members: Vec<Member>,
    /// The default keyspace's cluster version.
    pub cluster_version: ClusterVersion,
    /// The default keyspace's authentication.
    pub auth: Arc<ClusterAuth>,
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

/// The part of the default keyspace's authentication that concerns the other keyspaces.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClusterAuth {
    /// Whether it is on.
    pub is_enabled: bool,
    /// Whether the other keyspaces follow it. In a cluster from before version 15, `cluster upgrade` begins that.
    pub is_followed: bool,
    /// The auth revision since which root's credentials are valid, or 0 without a root.
    pub root_revision: u64,
    /// The hash of root's password.
    pub root_password_hash: String,
}

impl ClusterAuth {
    pub(crate) fn of(default: &Engine) -> ClusterAuth {
        let (auth, root) = (default.auth(), default.auth().users().get(ROOT));
        ClusterAuth {
            is_enabled: auth.is_enabled(),
            is_followed: default.is_followed(),
            // A standby numbers its users from the start in each copy of them, so only `enabled_since` rises.
            root_revision: root.map_or(0, |root| root.since.max(auth.enabled_since())),
            root_password_hash: root.map_or(LOCKED_HASH, |root| &root.password_hash).to_owned(),
        }
    }

    /// What it asks of a keyspace with this policy, once it is followed.
    pub(crate) fn rule_for(&self, policy: Option<&Arc<Policy>>) -> Option<Rule> {
        self.is_followed.then_some(match policy {
            Some(policy) if policy.is_open => Rule::Open,
            _ if self.is_enabled => Rule::Required,
            _ => Rule::Optional,
        })
    }
}

impl std::fmt::Debug for ClusterAuth {
    /// Omits the hash.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterAuth")
            .field("is_enabled", &self.is_enabled)
            .field("is_followed", &self.is_followed)
            .field("root_revision", &self.root_revision)
            .finish_non_exhaustive()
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
