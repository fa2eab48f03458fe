//! Names what a request waits for, and holds the time that it has spent on each cause.

use std::cmp::Reverse;

use engine::page::map::PageError;

use crate::metrics::Scalar;

macro_rules! causes {
    ($($(#[$doc:meta])* $variant:ident, $scalar:ident, $name:literal;)*) => {
        /// The resource that a request waits for, with the work that has it.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub(crate) enum WaitCause { $($(#[$doc])* $variant),* }
        const CAUSES: &[(Scalar, &str)] = &[$((Scalar::$scalar, $name)),*];
    };
}

causes! {
    /// The core works on this request or on others.
    #[default]
    Requests, WaitRequests, "core (requests)";
    Sealing, WaitSealing, "core (checkpoint)";
    Backup, WaitBackup, "core (backup)";
    Hash, WaitHash, "core (hash)";
    Usage, WaitUsage, "core (usage)";
    Compaction, WaitCompaction, "core (compaction)";
    Scrub, WaitScrub, "core (scrub)";
    SnapshotSend, WaitSnapshotSend, "core (snapshot)";
    Release, WaitRelease, "core (release)";
    /// A change of keys is held, because the core is behind with its watch events.
    Watches, WaitWatches, "core (watches)";
    Wal, WaitWal, "disk (wal)";
    /// The interval is full, and the checkpoint of the last one is not durable yet.
    Checkpoint, WaitCheckpoint, "disk (checkpoint)";
    SnapshotReceive, WaitSnapshotReceive, "disk (snapshot)";
    Quorum, WaitQuorum, "quorum (requests)";
    Fetch, WaitFetch, "page (fetch)";
    Repair, WaitRepair, "page (repair)";
}

impl WaitCause {
    pub fn of_page(error: &PageError) -> WaitCause {
        if error.is_corruption() { WaitCause::Repair } else { WaitCause::Fetch }
    }

    /// The counter of the microseconds that requests have waited for this.
    pub fn scalar(self) -> Scalar {
        CAUSES[self as usize].0
    }
}

/// Microseconds by cause. The sums wrap, so running totals may be subtracted from each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Waits([u32; CAUSES.len()]);

impl Waits {
    pub(crate) fn add(&mut self, cause: WaitCause, us: u64) {
        self.0[cause as usize] = self.0[cause as usize].wrapping_add(us as u32);
    }

    pub(crate) fn merge(&mut self, other: &Waits) {
        self.0 = std::array::from_fn(|slot| self.0[slot].wrapping_add(other.0[slot]));
    }

    pub(crate) fn since(&self, earlier: &Waits) -> Waits {
        Waits(std::array::from_fn(|slot| self.0[slot].wrapping_sub(earlier.0[slot])))
    }

    pub(crate) fn total_us(&self) -> u64 {
        self.0.iter().copied().map(u64::from).sum()
    }

    /// The causes of at least a millisecond, longest first.
    pub(crate) fn describe(&self) -> String {
        let mut causes: Vec<_> = self.0.iter().map(|us| us / 1_000).zip(CAUSES).collect();
        causes.retain(|(ms, _)| 0 < *ms);
        causes.sort_by_key(|(ms, _)| Reverse(*ms));
        let texts: Vec<_> = causes.iter().map(|(ms, (_, name))| format!("{name} {ms}ms")).collect();
        texts.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_of_wrapped_totals_lists_the_longest_cause_first() {
        let mut totals = Waits::default();
        totals.add(WaitCause::Wal, u64::from(u32::MAX) - 5);
        let earlier = totals;
        totals.add(WaitCause::Backup, 20_500);
        totals.add(WaitCause::Quorum, 999);
        totals.add(WaitCause::Wal, 280_000);
        assert_eq!(totals.since(&earlier).describe(), "disk (wal) 280ms, core (backup) 20ms");
    }
}
