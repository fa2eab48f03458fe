//! Turns measurements of the disk into its [`Condition`].
//!
//! | condition | when | what follows |
//! |---|---|---|
//! | `KeepingUp` | None of the others applies. | Nothing |
//! | `Limiting` | Page writes have lately waited 100 µs or more per request. | Free pages return to the file system more slowly. |
//! | `Behind` | A piece of a checkpoint has waited for 50 ms. | The leader holds writers (`pace.rs`). A follower reports it to the leader. |
//! | `Stuck` | An operation is [overdue](Measurements::overdue), half of the WAL's queue is in use, or applying has waited for a second. | The member hands over its leadership, does not campaign, and accepts no proposals. |
//!
//! Health checks are more patient. They fail only in a *stall*, which `monitor.rs` begins once an operation
//! has stayed overdue for a further second.
//!
//! Source: docs/design/replication.md.

use crate::call::DiskStall;

/// From this wait per request on, the disk limits the pace of checkpoints.
const LIMITING_REQUEST_US: u64 = 100;
/// The disk is behind if it has not finished a piece within this time.
const BEHIND_US: u64 = 50_000;
/// No operation is overdue sooner than this, and applying may wait this long for a checkpoint.
const OVERDUE_US: u64 = 1_000_000;
/// A WAL write may take this many median syncs, or an election timeout if that is longer.
const WAL_SYNC_MEDIANS: u64 = 8;
/// While other fetches complete, the disk is only busy, and one fetch may take this many times as long.
const LONE_FETCH_FACTOR: u64 = 4;
/// While the disk finishes the pieces of other groups, one of this group's may wait this long.
const LONE_PIECE_US: u64 = 30_000_000;

/// How well the disk does its work. A later condition is worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Condition {
    KeepingUp,
    Limiting,
    Behind,
    Stuck,
}

impl Condition {
    /// The condition that the page writes alone show, which is never `Stuck`. It is cheap enough for each
    /// step. `request_us` is their average wait per request, and `piece_us` the age of the oldest piece.
    #[inline]
    pub fn of_page_writes(request_us: u64, piece_us: u64) -> Condition {
        if BEHIND_US <= piece_us {
            Condition::Behind
        } else if LIMITING_REQUEST_US <= request_us {
            Condition::Limiting
        } else {
            Condition::KeepingUp
        }
    }
}

/// What a replica measures at each tick. A time is 0 if nothing of that kind is waiting.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measurements {
    pub election_timeout_us: u64,
    pub page_writes: Condition,
    /// The age of the oldest unsynced WAL write.
    pub wal_write_us: u64,
    pub wal_sync_median_us: u64,
    pub is_wal_half_full: bool,
    /// The age of the oldest fetch in flight.
    pub fetch_us: u64,
    /// The time since any of the group's fetches ended.
    pub since_fetch_ended_us: u64,
    /// For how long this group has had page writes in flight, without one of them ending.
    pub pages_silence_us: u64,
    /// The time since a page write of any group ended.
    pub since_any_piece_us: u64,
    /// For how long applying has waited for a checkpoint, a fetch or a repair.
    pub apply_wait_us: u64,
    /// The leader holds writes until its checkpoint advances.
    pub holds_writers: bool,
}

impl Measurements {
    pub fn condition(&self) -> Condition {
        let is_stuck = self.overdue().is_some()
            || self.wal_write_us_max() < self.wal_write_us
            || self.is_wal_half_full
            || OVERDUE_US <= self.apply_wait_us;
        if is_stuck { Condition::Stuck } else { self.page_writes }
    }

    /// The operation that has taken too long for a working disk, if there is one.
    pub fn overdue(&self) -> Option<DiskStall> {
        let limit_us = self.wal_write_us_max().max(OVERDUE_US);
        if limit_us < self.wal_write_us {
            return Some(DiskStall::WalWrite);
        }
        if limit_us < self.fetch_us.min(self.since_fetch_ended_us)
            || LONE_FETCH_FACTOR * limit_us < self.fetch_us
        {
            return Some(DiskStall::PageFetch);
        }
        // Applying also waits for repairs, which are not this disk's fault, so the pages must be late too.
        self.is_checkpoint_overdue().then_some(DiskStall::Checkpoint)
    }

    /// Whether writes wait for page writes that make no progress.
    pub fn is_checkpoint_overdue(&self) -> bool {
        let is_awaited = self.holds_writers || OVERDUE_US <= self.apply_wait_us;
        let is_disk_silent = OVERDUE_US <= self.pages_silence_us.min(self.since_any_piece_us);
        is_awaited && (is_disk_silent || LONE_PIECE_US <= self.pages_silence_us)
    }

    /// For example, this is 1.6 s with an election timeout of 1 s and a median sync of 200 ms.
    fn wal_write_us_max(&self) -> u64 {
        self.election_timeout_us.max(WAL_SYNC_MEDIANS * self.wal_sync_median_us)
    }
}

#[cfg(test)]
mod tests {
    use Condition::{Behind, KeepingUp, Limiting, Stuck};
    use DiskStall::{Checkpoint, PageFetch, WalWrite};

    use super::*;

    const SECOND_US: u64 = 1_000_000;

    #[test]
    fn page_writes_are_limited_by_their_average_and_behind_by_their_oldest() {
        let of = |(request_us, piece_us)| Condition::of_page_writes(request_us, piece_us);
        assert_eq!([(99, 49_999), (100, 0), (0, 50_000)].map(of), [KeepingUp, Limiting, Behind]);
    }

    #[test]
    fn each_measurement_gives_its_condition_and_overdue_operation() {
        type Row = (fn(&mut Measurements), Condition, Option<DiskStall>);
        let rows: [Row; 13] = [
            (|it| it.page_writes = Behind, Behind, None),
            (|it| it.wal_write_us = SECOND_US / 2 + 1, Stuck, None),
            (|it| it.wal_write_us = SECOND_US + 1, Stuck, Some(WalWrite)),
            (|it| (it.wal_write_us, it.wal_sync_median_us) = (1_600_000, 200_000), KeepingUp, None),
            (|it| it.is_wal_half_full = true, Stuck, None),
            (|it| it.fetch_us = SECOND_US + 1, Stuck, Some(PageFetch)),
            (|it| (it.fetch_us, it.since_fetch_ended_us) = (4 * SECOND_US, 0), KeepingUp, None),
            (
                |it| (it.fetch_us, it.since_fetch_ended_us) = (5 * SECOND_US, 0),
                Stuck,
                Some(PageFetch),
            ),
            (|it| (it.apply_wait_us, it.holds_writers) = (SECOND_US, false), Stuck, None),
            (|it| (it.pages_silence_us, it.holds_writers) = (SECOND_US, false), KeepingUp, None),
            (|it| it.pages_silence_us = SECOND_US, Stuck, Some(Checkpoint)),
            (
                |it| (it.pages_silence_us, it.since_any_piece_us) = (LONE_PIECE_US - 1, 0),
                KeepingUp,
                None,
            ),
            (
                |it| (it.pages_silence_us, it.since_any_piece_us) = (LONE_PIECE_US, 0),
                Stuck,
                Some(Checkpoint),
            ),
        ];
        for (row, (change, condition, overdue)) in rows.into_iter().enumerate() {
            let mut it = Measurements {
                election_timeout_us: SECOND_US / 2,
                page_writes: KeepingUp,
                wal_write_us: 0,
                wal_sync_median_us: 100,
                is_wal_half_full: false,
                fetch_us: 0,
                since_fetch_ended_us: 60 * SECOND_US,
                pages_silence_us: 0,
                since_any_piece_us: 60 * SECOND_US,
                apply_wait_us: 0,
                holds_writers: true,
            };
            change(&mut it);
            assert_eq!((it.condition(), it.overdue()), (condition, overdue), "row {row}");
        }
    }
}
