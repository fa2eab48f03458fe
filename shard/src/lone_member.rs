//! What a *lone member*, one that has never had a peer, may do without: the usual space reserve, and syncs.
//!
//! The replicas record what they need. The server's monitor thread provides it, and records what the member has.
//!
//! | Value | Written by | An old value is safe because |
//! |---|---|---|
//! | The wanted reserve | Each replica | Intervals end at what the present reserve covers |
//! | The missing reserve | The monitor | It only falls, so an old value ends an interval early |
//! | Whether a peer is to be added, or was found | The leader | The addition of a member waits for the monitor |
//! | The space that the reserve for a peer lacks | The monitor | The same |
//! | Whether the member is lone, and skips syncs | The monitor | The same |
//!
//! Source: docs/design/storage.md.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

/// A small reserve grows to at most a third of what it and the disk's free space are together.
pub const FREE_SHARE_MAX: u64 = 3;
/// The reserve holds two intervals, a compaction and a WAL segment, so an interval may take a quarter of it.
const INTERVALS_PER_RESERVE: u64 = 4;

/// The state that a member's cores share with its monitor. The default is that of a member with peers.
#[derive(Debug, Default)]
pub struct LoneMember {
    is_lone: AtomicBool,
    skips_syncs: AtomicBool,
    wants_peers: AtomicBool,
    has_peers: AtomicBool,
    lacking_bytes: AtomicU64,
    missing_reserve_bytes: AtomicU64,
    wanted_reserve_bytes: AtomicU64,
}

impl LoneMember {
    /// Marks the member as lone, before its cores start.
    pub fn begin(&self, skips_syncs: bool) {
        self.is_lone.store(true, Relaxed);
        self.skips_syncs.store(skips_syncs, Relaxed);
    }

    /// Records that the member now has all that a member with peers needs.
    pub fn end(&self) {
        self.skips_syncs.store(false, Relaxed);
        self.set_missing_reserve_bytes(0);
        self.is_lone.store(false, Release);
    }

    /// Whether the member has yet to prepare for peers.
    #[inline]
    pub fn is_lone(&self) -> bool {
        self.is_lone.load(Acquire)
    }

    /// Whether commits and checkpoints wait for no sync.
    #[inline]
    pub fn skips_syncs(&self) -> bool {
        self.skips_syncs.load(Relaxed)
    }

    /// Asks the monitor to prepare the member for peers, if the disk allows. Returns whether it is prepared.
    pub(crate) fn prepare_for_peers(&self) -> bool {
        self.lacking_bytes.store(0, Relaxed);
        self.wants_peers.store(true, Relaxed);
        !self.is_lone()
    }

    /// Whether a replica has asked for that since the last call.
    pub fn take_wish_for_peers(&self) -> bool {
        self.wants_peers.swap(false, Relaxed)
    }

    /// Records that the member stays lone, because its disk lacks this much space for the usual reserve.
    pub fn refuse_peers(&self, lacking_bytes: u64) {
        self.lacking_bytes.store(lacking_bytes.max(1), Relaxed);
    }

    /// That space, if the monitor has refused since the last call.
    pub(crate) fn take_lacking_bytes(&self) -> Option<u64> {
        Some(self.lacking_bytes.swap(0, Relaxed)).filter(|bytes| 0 < *bytes)
    }

    /// Records that the member has peers already, so it must be prepared whatever the disk allows.
    pub(crate) fn on_peers_found(&self) {
        self.has_peers.store(true, Relaxed);
    }

    /// Whether it has.
    pub fn has_peers(&self) -> bool {
        self.has_peers.load(Relaxed)
    }

    /// Records how much smaller than usual the reserve is.
    pub fn set_missing_reserve_bytes(&self, bytes: u64) {
        self.missing_reserve_bytes.store(bytes, Relaxed);
    }

    #[inline]
    pub(crate) fn missing_reserve_bytes(&self) -> u64 {
        self.missing_reserve_bytes.load(Relaxed)
    }

    /// The largest reserve that a replica has asked for.
    pub fn wanted_reserve_bytes(&self) -> u64 {
        self.wanted_reserve_bytes.load(Relaxed)
    }

    /// What a small reserve covers of one interval, for each of `writers` stores. It is `None` once the reserve
    /// has its `usual_bytes`.
    ///
    /// Asks for a larger reserve when the interval may soon need half of that. For example, a reserve of 24 MiB
    /// covers 6 MiB. At `needed_bytes` of 3 MiB, the replica asks for 48 MiB.
    #[inline]
    pub(crate) fn cover(&self, usual_bytes: u64, writers: u64, needed_bytes: u64) -> Option<u64> {
        let missing_bytes = Some(self.missing_reserve_bytes()).filter(|bytes| 0 < *bytes)?;
        let intervals = INTERVALS_PER_RESERVE * writers.max(1);
        let covered_bytes = (usual_bytes - missing_bytes) / intervals;
        if covered_bytes <= 2 * needed_bytes {
            self.wanted_reserve_bytes.fetch_max(4 * needed_bytes * intervals, Relaxed);
        }
        Some(covered_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_small_reserve_bounds_intervals_and_is_asked_to_double_before_they_reach_the_bound() {
        let lone = LoneMember::default();
        assert_eq!(lone.cover(320 * MIB, 1, 100 * MIB), None);
        lone.begin(false);
        lone.set_missing_reserve_bytes(296 * MIB);
        assert_eq!(
            (lone.cover(320 * MIB, 0, MIB), lone.wanted_reserve_bytes()),
            (Some(6 * MIB), 0)
        );
        assert_eq!(lone.cover(320 * MIB, 1, 3 * MIB), Some(6 * MIB));
        assert_eq!(lone.wanted_reserve_bytes(), 48 * MIB);
        assert_eq!(lone.cover(320 * MIB, 6, MIB), Some(MIB));
        assert_eq!(lone.wanted_reserve_bytes(), 96 * MIB);

        assert!(!lone.prepare_for_peers() && lone.take_wish_for_peers());
        lone.refuse_peers(MIB);
        assert_eq!([lone.take_lacking_bytes(), lone.take_lacking_bytes()], [Some(MIB), None]);
        assert!(!lone.take_wish_for_peers());
        lone.end();
        assert!(lone.prepare_for_peers());
        assert_eq!(lone.cover(320 * MIB, 1, 3 * MIB), None);
    }
}
