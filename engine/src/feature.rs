//! Names each rule for applying entries that depends on the [`ClusterVersion`], and the version with which it
//! begins.
//!
//! A member serves no client below [`ClusterVersion::OLDEST_SERVED`]. It still applies the entries that a group
//! logged before it reached that version, and must get the pages that every other member got from them.
//!
//! Code asks for a feature instead of comparing versions, so that this table lists all that an old entry does
//! differently. [`api::Command::first_version`] says from which version on an entry has any effect.

use api::ClusterVersion;

/// A rule that begins at a version switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    /// Lease renewals and the passing of time are log entries.
    ReplicatedLeaseTime,
    /// Keyspaces are created and dropped at run time.
    Catalog,
    /// The store records which leader wrote each part of its history.
    HistoryIds,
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
    /// The lease that a put leaves behind is ended.
    UnusedLeasesEnd,
    /// Pages are allocated in runs.
    PageRuns,
    /// Sweeps wait for more garbage, and a log entry can tighten or hurry them.
    LazySweeps,
    /// The meta page says whether the revision must be raised.
    RequiredRaise,
    /// The keyspaces of a new cluster follow the default one's authentication.
    ProtectedFromStart,
    /// A sweep that is tightened continues where it is, and a log entry can suspend allocation in runs.
    SparedSpace,
    /// A deletion in a transaction, or one with `prev_kv`, can get a range tombstone.
    WiderRangeTombstones,
    /// A tick of the lease clock may have any length.
    LongLeaseTicks,
}

impl Feature {
    /// The first version that has the feature.
    #[inline]
    const fn since(self) -> ClusterVersion {
        match self {
            Feature::ReplicatedLeaseTime => ClusterVersion::V2,
            Feature::Catalog => ClusterVersion::V3,
            Feature::HistoryIds => ClusterVersion::V5,
            Feature::PackedValues => ClusterVersion::V8,
            Feature::LongIntervals => ClusterVersion::V9,
            Feature::WideInlineKeys | Feature::KeptInlineValues | Feature::DroppedEvents => {
                ClusterVersion::V10
            }
            Feature::Stamps | Feature::LoginKey => ClusterVersion::V11,
            Feature::UnusedLeasesEnd => ClusterVersion::V13,
            Feature::PageRuns | Feature::LazySweeps => ClusterVersion::V14,
            Feature::SparedSpace | Feature::WiderRangeTombstones => ClusterVersion::V15,
            Feature::LongLeaseTicks => ClusterVersion::V15,
            Feature::RequiredRaise | Feature::ProtectedFromStart => ClusterVersion::V15,
        }
    }
}

/// Lets a version be asked for its features.
pub(crate) trait Features {
    /// Whether a group at this version has the feature.
    fn has(self, feature: Feature) -> bool;
}

impl Features for ClusterVersion {
    #[inline]
    fn has(self, feature: Feature) -> bool {
        feature.since() <= self
    }
}
