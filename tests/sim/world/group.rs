//! Names the Raft groups of a simulator run: the default keyspace's, that of a *fixed* keyspace,
//! and the *hosted* groups of the keyspaces that clients create.

use std::fmt;

use api::keyspace::HostedId;
use engine::wal::position::GroupId;
use shard::keyspace::Keyspace;

/// A Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// The default keyspace.
    #[default]
    Default,
    /// A fixed keyspace, which has core 1 and its WAL to itself.
    Fixed,
    /// One shard of a keyspace that was created at run time.
    Hosted(HostedId),
}

impl Group {
    /// The name and the IDs of a group that owns a core.
    pub fn keyspace(self) -> Keyspace {
        match self {
            Group::Default => Keyspace::default_of(CLUSTER_ID),
            Group::Fixed => Keyspace::named("fixed", CLUSTER_ID),
            Group::Hosted(_) => unreachable!("{self} owns no core"),
        }
    }

    /// The group on whose port this group's clients connect.
    pub fn port_owner(self) -> Group {
        if self == Group::Fixed { self } else { Group::Default }
    }

    /// The group that a WAL knows by `id`.
    pub fn of(id: GroupId) -> Group {
        let owner = if id == Group::Fixed.id() { Group::Fixed } else { Group::Default };
        HostedId::from_group(id.0).map_or(owner, Group::Hosted)
    }

    /// The group's ID in a WAL.
    pub fn id(self) -> GroupId {
        GroupId(self.hosted().map_or_else(|| self.keyspace().group, HostedId::group))
    }

    /// The group's ID, if it is hosted.
    pub fn hosted(self) -> Option<HostedId> {
        match self {
            Group::Default | Group::Fixed => None,
            Group::Hosted(id) => Some(id),
        }
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Group::Default => f.write_str("the default group"),
            Group::Fixed => f.write_str("the fixed keyspace"),
            Group::Hosted(id) => write!(f, "group {}/{}", id.created_index(), id.slot()),
        }
    }
}

/// The ID of the simulated cluster.
pub const CLUSTER_ID: u64 = 0xc0de;
