//! Defines the cluster version, a number that determines which formats of log entries and stored
//! records the members of a Raft group may write.
//!
//! The version is replicated state and never decreases. It is raised by a log entry, so all members
//! change their behaviour at the same log index.
//!
//! Source: `docs/format/cluster-version.md`.

use std::fmt;

use crate::Command;

/// A set of log entries and stored records that every member of a group understands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterVersion {
    /// The format of release 0.1. A group has this version until it applies a switch.
    #[default]
    V1 = 1,
    /// Adds replicated lease time, values over 2 MiB, and forcing a new cluster from a removed
    /// member.
    V2 = 2,
    /// Adds keyspaces that are created and dropped at run time.
    V3 = 3,
    /// Adds standbys.
    V4 = 4,
    /// Adds history IDs, and the steps with which a standby proves that it shares its source's history.
    V5 = 5,
    /// Adds changes to a keyspace's quota and retention.
    V6 = 6,
    /// Adds keyspaces' policies and root resets, and keeps the cluster's password hash out of new
    /// keyspaces.
    V7 = 7,
    /// Packs values of medium size, and stores the CRC of each value that is not inline.
    V8 = 8,
    /// Lets a checkpoint interval grow while most of its pages are copies.
    V9 = 9,
    /// Keeps long keys in their leaves, repacks no inline value, and lets a full store drop the events of its
    /// compact revision.
    V10 = 10,
    /// Applies a stamped write at most once, and accepts the proof of a login in place of a password hash.
    V11 = 11,
    /// Adds extended transactions, fences, and a keyspace's own limit on the operations of a transaction.
    V12 = 12,
    /// Adds claims, ends the leases that puts leave behind, and resets the fences of a forced cluster.
    V13 = 13,
    /// Allocates pages in runs, lets sweeps wait for more garbage, and paces compaction.
    V14 = 14,
    /// Raises the revision of a store that may have lost history.
    V15 = 15,
}

impl ClusterVersion {
    /// The lowest version at which clients are served. A member that finds a lower one raises it.
    pub const OLDEST_SERVED: ClusterVersion = ClusterVersion::V14;

    /// The highest version that this release supports.
    pub const NEWEST: ClusterVersion = ClusterVersion::V15;

    /// The version with this number, if this release supports it.
    pub fn from_number(number: u16) -> Option<ClusterVersion> {
        let mut all = std::iter::successors(Some(ClusterVersion::V1), |version| version.next());
        all.find(|version| version.number() == number)
    }

    /// The version after this one, if this release supports it.
    const fn next(self) -> Option<ClusterVersion> {
        match self {
            ClusterVersion::V1 => Some(ClusterVersion::V2),
            ClusterVersion::V2 => Some(ClusterVersion::V3),
            ClusterVersion::V3 => Some(ClusterVersion::V4),
            ClusterVersion::V4 => Some(ClusterVersion::V5),
            ClusterVersion::V5 => Some(ClusterVersion::V6),
            ClusterVersion::V6 => Some(ClusterVersion::V7),
            ClusterVersion::V7 => Some(ClusterVersion::V8),
            ClusterVersion::V8 => Some(ClusterVersion::V9),
            ClusterVersion::V9 => Some(ClusterVersion::V10),
            ClusterVersion::V10 => Some(ClusterVersion::V11),
            ClusterVersion::V11 => Some(ClusterVersion::V12),
            ClusterVersion::V12 => Some(ClusterVersion::V13),
            ClusterVersion::V13 => Some(ClusterVersion::V14),
            ClusterVersion::V14 => Some(ClusterVersion::V15),
            ClusterVersion::V15 => None,
        }
    }

    /// The number that is stored, sent and shown.
    pub fn number(self) -> u16 {
        self as u16
    }
}

const _: () = assert!(ClusterVersion::NEWEST.next().is_none(), "update NEWEST");

impl Command<'_> {
    /// The lowest cluster version at which a member may propose this command.
    #[inline]
    pub fn first_version(&self) -> ClusterVersion {
        match self {
            Command::AsUser { command, .. } => command.first_version(),
            Command::Auth(crate::AuthChange::Logout { .. }) => ClusterVersion::V15,
            Command::ImportBegin | Command::Import { .. } => ClusterVersion::V3,
            Command::Standby { .. } => ClusterVersion::V4,
            Command::Genesis { .. }
            | Command::Put(_)
            | Command::DeleteRange(_)
            | Command::Txn(_)
            | Command::Compact { .. }
            | Command::CompactStep { .. }
            | Command::LeaseGrant { .. }
            | Command::LeaseRevoke { .. }
            | Command::Alarm { .. }
            | Command::MembersBootstrap { .. }
            | Command::MemberPublish { .. }
            | Command::MemberAdd { .. }
            | Command::MemberRemove { .. }
            | Command::MemberPromote { .. }
            | Command::MemberUpdate { .. }
            | Command::ClusterUpgrade(_)
            | Command::Checkpoint
            | Command::Auth(_) => ClusterVersion::V1,
            Command::MembersReset(_) | Command::LeaseTick { .. } | Command::LeaseRenew { .. } => {
                ClusterVersion::V2
            }
            Command::KeyspaceCreate { .. } | Command::KeyspaceDrop { .. } => ClusterVersion::V3,
            Command::KeyspaceUpdate { .. } => ClusterVersion::V6,
            Command::KeyspaceConfigure(it) if it.policy.is_open.is_some() => ClusterVersion::V15,
            Command::Protection(it) => match **it {
                // This entry is itself the switch to version 15.
                crate::protection::Protection::Begin { .. } => ClusterVersion::V14,
                crate::protection::Protection::Inherit { .. } => ClusterVersion::V15,
            },
            Command::KeyspaceConfigure(it) if it.policy.txn_ops_max.is_some() => {
                ClusterVersion::V12
            }
            Command::KeyspaceConfigure(_) | Command::RootReset(_) => ClusterVersion::V7,
            Command::RepackStep { .. } => ClusterVersion::V8,
            Command::TrimWriters { .. } | Command::LoginKey(_) => ClusterVersion::V11,
            Command::Extended(it) if it.claims().next().is_some() => ClusterVersion::V13,
            Command::Extended(_) | Command::Fence(_) => ClusterVersion::V12,
            Command::TrimLeases { .. } | Command::ResetFences => ClusterVersion::V13,
            Command::SpaceAlarm { .. } | Command::LeaseAges { .. } => ClusterVersion::V15,
            Command::MemberJoin { .. } => ClusterVersion::V15,
            Command::RequireRaise(_) | Command::RaiseRevision { .. } => ClusterVersion::V15,
        }
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_version_up_to_the_newest_is_found_by_its_number() {
        let newest = ClusterVersion::NEWEST.number();
        for number in 0..=newest + 1 {
            let found = ClusterVersion::from_number(number).map(ClusterVersion::number);
            assert_eq!(found, (1..=newest).contains(&number).then_some(number));
        }
    }
}
