//! Names the Raft groups of a simulator run: the default keyspace's, and the *hosted* groups of the
//! keyspaces that clients create.

use std::fmt;

use api::keyspace::HostedId;
use engine::wal::position::GroupId;

/// A Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Group {
    /// The default keyspace.
    #[default]
    Default,
    /// One shard of a keyspace that was created at run time.
    Hosted(HostedId),
}

impl Group {
    /// The group that a WAL knows by `id`.
    pub fn of(id: GroupId) -> Group {
        HostedId::from_group(id.0).map_or(Group::Default, Group::Hosted)
    }

    /// The group's ID in a WAL.
    pub fn id(self) -> GroupId {
        GroupId(self.hosted().map_or(shard::DEFAULT_GROUP, HostedId::group))
    }

    /// The group's ID, if it is hosted.
    pub fn hosted(self) -> Option<HostedId> {
        match self {
            Group::Default => None,
            Group::Hosted(id) => Some(id),
        }
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Group::Default => f.write_str("the default group"),
            Group::Hosted(id) => write!(f, "group {}/{}", id.created_index(), id.slot()),
        }
    }
}
