//! Names each behaviour that depends on the [`ClusterVersion`], and the version with which it begins.
//!
//! Code asks for a feature instead of comparing versions, so that this table lists all that an older cluster
//! does differently. [`Command::first_version`](crate::Command::first_version) does the same for log entries.

use crate::ClusterVersion;

/// A behaviour that begins at a version switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Lease renewals and the passing of time are log entries.
    ReplicatedLeaseTime,
    /// A value may exceed 2 MiB.
    LargeValues,
    /// A removed member can force a new cluster.
    MembersReset,
    /// A member re-seeds a diverged store, and recovers from an outdated data directory, by itself.
    Recovery,
    /// Keyspaces are created and dropped at run time.
    Catalog,
    /// A cluster can be a standby.
    Standby,
    /// The store records which leader wrote each part of its history.
    HistoryIds,
    /// A new keyspace does not store the cluster's password hash.
    HiddenClusterHash,
    /// Tokens name the identity of their keyspace's store.
    KeyspaceIdentity,
    /// The operator can reset a keyspace's root password.
    RootReset,
    /// Values of medium size are packed.
    PackedValues,
    /// An interval grows while most of its pages are copies.
    LongIntervals,
    /// Long keys stay in their leaves.
    WideInlineKeys,
    /// Repacking leaves inline values alone.
    KeptInlineValues,
    /// A full store can drop the events of its compact revision.
    DroppedEvents,
    /// A stamped write is applied at most once.
    Stamps,
    /// The proof of a login can replace a password hash.
    LoginKey,
    /// An extended transaction can claim keys. No later version has added a command for clients.
    Claims,
    /// The lease that a put leaves behind is ended.
    UnusedLeasesEnd,
    /// Forcing a new cluster resets its fences.
    FenceReset,
    /// A copy of a data directory that has run beside its original does not start again.
    RefusedCopies,
    /// Pages are allocated in runs.
    PageRuns,
    /// Sweeps wait for more garbage, and a log entry can tighten or hurry them.
    LazySweeps,
    /// Compaction is spread over time.
    PacedCompaction,
}

impl Feature {
    /// The first version that has the feature.
    #[inline]
    pub const fn since(self) -> ClusterVersion {
        match self {
            Feature::ReplicatedLeaseTime
            | Feature::LargeValues
            | Feature::MembersReset
            | Feature::Recovery => ClusterVersion::V2,
            Feature::Catalog => ClusterVersion::V3,
            Feature::Standby => ClusterVersion::V4,
            Feature::HistoryIds => ClusterVersion::V5,
            Feature::HiddenClusterHash | Feature::KeyspaceIdentity | Feature::RootReset => {
                ClusterVersion::V7
            }
            Feature::PackedValues => ClusterVersion::V8,
            Feature::LongIntervals => ClusterVersion::V9,
            Feature::WideInlineKeys | Feature::KeptInlineValues | Feature::DroppedEvents => {
                ClusterVersion::V10
            }
            Feature::Stamps | Feature::LoginKey => ClusterVersion::V11,
            Feature::Claims
            | Feature::UnusedLeasesEnd
            | Feature::FenceReset
            | Feature::RefusedCopies => ClusterVersion::V13,
            Feature::PageRuns | Feature::LazySweeps | Feature::PacedCompaction => {
                ClusterVersion::V14
            }
        }
    }
}

impl ClusterVersion {
    /// Whether a group at this version has the feature.
    #[inline]
    pub fn has(self, feature: Feature) -> bool {
        feature.since() <= self
    }
}
