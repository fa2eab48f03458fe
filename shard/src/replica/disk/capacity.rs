//! Measures a store's free *capacity*: by how much its pages in use can grow on every member. `ladder.rs` says what follows.
//!
//! A *limit* is the most bytes in use that a quota or a disk allows, and the lowest of all members counts. A disk has two
//! limits, because a freed page is of no use until further checkpoints, or until a hole is punched for it. For example,
//! a store has 200 MiB in use in a file of 230 MiB, and 40 MiB of the disk are free. Less the margin of 24 MiB, its
//! limit is 230 + 16 = 246 MiB *soon*. If it has 4 MiB yet to write, and is about to reuse 8 MiB of free pages, its limit
//! is 200 + 16 - 4 + 8 = 220 MiB *now*. The difference is *returning*.
//!
//! Invariants:
//! - The capacity decides only what is proposed, and when. It never affects how an entry is applied.
//! - A disk's limit is an estimate, so it may delay a write, but raises no alarm. A write that finds no space does.
//!
//! Source: docs/design/storage.md.

use engine::engine::{CompactMark, Engine};
use net::peer::StoreLimit;

use super::ladder::DISK_SHORT_BYTES;
use crate::config::Config;
use crate::resource_plan::DISK_MARGIN_BYTES;

/// A write counts against the free space until two more samples have arrived. A sample is awaited this long at most.
const SAMPLE_WAIT_US: u64 = 1_000_000;
/// Less than this is not worth a wait: a store always has a few pages that are returning.
pub(super) const RETURNING_BYTES_MIN: i64 = 4 << 20;
/// A smaller change of a limit is noise, because the free space of a disk is never quite steady.
pub(super) const CHANGE_BYTES_MIN: i64 = 1 << 20;
/// A busy store keeps the blocks of its lowest free pages, and counts them as usable, because it allocates them next.
/// Punching a hole for a scattered page takes far longer than writing it. If they stay unused, as they may with large
/// values, the margin covers them.
const REUSED_BYTES_MAX: u64 = DISK_MARGIN_BYTES / 3;
/// Other groups cannot use them, so they are also at most this fraction of the store.
const REUSED_SHARE: u64 = 8;

/// What a member knows about the volume of its page files.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Volume {
    /// The last sample of the free space, less what the WALs must leave free, and the sample's number.
    pub free_bytes: i64,
    pub sample_number: u64,
    /// The size of this group's file without its holes.
    pub file_bytes: u64,
    /// The part of it that can be allocated now.
    pub free_pages_bytes: u64,
    /// What all groups have yet to write.
    pub unwritten_bytes: u64,
    /// The pages and log entries that this group has written since the start.
    pub written_bytes: u64,
    /// The size of the space reserve when it is whole.
    pub reserve_bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Capacity {
    /// The disk is full except for the space reserve.
    pub is_disk_full: bool,
    /// The space that the largest of the waiting writes needs.
    pub wanted_bytes: u64,
    /// The size of the lowest free pages, for which no holes should be punched.
    pub reused_bytes: u64,
    pub(super) is_disk_short: bool,
    pub(super) quota_bytes: i64,
    pub(super) request_bytes: i64,
    pub(super) disk: StoreLimit,
    /// The lowest limit of all members, and its headroom.
    pub(super) lowest: StoreLimit,
    pub(super) headroom_bytes: i64,
    /// [`Volume::written_bytes`] when each of the last two samples arrived. The newest sample is sure to reflect only
    /// the first amount.
    written_bytes: [u64; 2],
    sample_number: u64,
    sample_deadline_us: u64,
    is_freeing: bool,
    wait: Option<Wait>,
}

/// Since when a write has not fitted while no space has returned, and the store's state at that time.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since_us: u64,
    free_bytes: i64,
    mark: Option<CompactMark>,
}

/// Converts a size for the arithmetic of limits. It caps `u64::MAX`, which stands for no limit, so that sums cannot overflow.
#[inline]
pub(crate) fn signed(bytes: u64) -> i64 {
    bytes.min(StoreLimit::BYTES_MAX as u64 / 2) as i64
}

impl Capacity {
    /// The capacity of a store whose disk has not been measured yet.
    pub fn new(config: &Config) -> Capacity {
        let mut capacity = Capacity {
            is_disk_full: false,
            wanted_bytes: 0,
            reused_bytes: 0,
            is_disk_short: false,
            quota_bytes: 0,
            request_bytes: signed(config.clients.max_request_bytes as u64),
            disk: StoreLimit::NONE,
            lowest: StoreLimit::NONE,
            headroom_bytes: 0,
            written_bytes: [0; 2],
            sample_number: 0,
            sample_deadline_us: 0,
            is_freeing: false,
            wait: None,
        };
        capacity.combine(config, StoreLimit::NONE);
        capacity
    }

    /// The driver has begun to use the space reserve, or has restored it.
    pub fn set_disk_full(&mut self, is_full: bool) {
        assert!(is_full != self.is_disk_full, "the driver reports changes only");
        self.is_disk_full = is_full;
        // Until the next measurement, every write takes the slow path, which checks this flag.
        self.lowest.now_bytes = self.lowest.now_bytes.min(0);
    }

    /// Derives the disk's limit. Call [`Capacity::combine`] next.
    pub fn measure_disk(&mut self, in_use_bytes: u64, volume: Volume, now_us: u64) {
        if self.sample_number != volume.sample_number || self.sample_deadline_us <= now_us {
            self.sample_number = volume.sample_number;
            self.sample_deadline_us = now_us + SAMPLE_WAIT_US;
            self.written_bytes = [self.written_bytes[1], volume.written_bytes];
        }
        // It is unknown how much of the reserve is gone. Restoring all of it takes a quarter more.
        let free_bytes = match self.is_disk_full {
            true => volume.free_bytes.min(-signed(volume.reserve_bytes / 4 * 5)),
            false => volume.free_bytes,
        };
        let unseen_bytes =
            volume.unwritten_bytes + volume.written_bytes.saturating_sub(self.written_bytes[0]);
        let spare_bytes = free_bytes - signed(DISK_MARGIN_BYTES);
        // Half-way through the margin, other groups may need those blocks.
        self.reused_bytes = match -signed(DISK_MARGIN_BYTES / 2) < spare_bytes {
            true => REUSED_BYTES_MAX.min(in_use_bytes / REUSED_SHARE),
            false => 0,
        };
        let usable_bytes = in_use_bytes + volume.free_pages_bytes.min(self.reused_bytes);
        self.disk = StoreLimit {
            now_bytes: signed(usable_bytes) + spare_bytes - signed(unseen_bytes),
            soon_bytes: signed(volume.file_bytes.max(in_use_bytes)) + spare_bytes,
        };
        self.is_disk_short = free_bytes < DISK_SHORT_BYTES;
    }

    /// Takes the lowest of the quota, the disk's limit and that of the other members.
    pub fn combine(&mut self, config: &Config, of_peers: StoreLimit) {
        self.quota_bytes = signed(config.storage.quota_bytes().unwrap_or(u64::MAX));
        self.lowest = self.own().min(of_peers);
        self.headroom_bytes = self.headroom_of(self.lowest);
    }

    /// The limit of this member alone.
    pub fn own(&self) -> StoreLimit {
        self.disk.min(StoreLimit::new(self.quota_bytes, self.quota_bytes))
    }

    /// What a limit leaves after the largest waiting write. It is negative if that write does not fit.
    #[inline]
    pub(super) fn left_of(&self, limit_bytes: i64, engine: &Engine) -> i64 {
        limit_bytes - (engine.in_use_size_bytes() + self.wanted_bytes) as i64
    }

    /// Whether the store can grow by this much now.
    #[inline]
    pub fn fits(&self, engine: &Engine, growth_bytes: u64) -> bool {
        ((engine.in_use_size_bytes() + growth_bytes) as i64) < self.lowest.now_bytes
    }

    /// Whether it can once the free pages have returned.
    pub fn fits_soon(&self, engine: &Engine, growth_bytes: u64) -> bool {
        signed(engine.in_use_size_bytes() + growth_bytes) < self.lowest.soon_bytes
    }

    /// Whether a write of `cost_bytes` would reach this member's quota.
    pub fn exceeds_quota(&self, engine: &Engine, cost_bytes: u64) -> bool {
        self.quota_bytes <= signed(engine.in_use_size_bytes() + cost_bytes)
    }

    /// Whether the capacity is short, and space is being freed.
    pub fn is_freeing(&self) -> bool {
        self.is_freeing
    }

    /// Decides whether space is being freed: it is while a compaction runs or is due (`compacts`), or while pages are
    /// returning, until `patience_us` have passed without progress. Call it in each step while the capacity is short.
    pub fn observe(&mut self, engine: &Engine, compacts: bool, now_us: u64, patience_us: u64) {
        let is_expected = compacts || is_returning(self.lowest);
        let free_bytes = self.lowest.now_bytes - signed(engine.in_use_size_bytes());
        let (mark, fits) = (engine.compact_pending(), self.fits(engine, self.wanted_bytes));
        let awaits_pages = self.awaits_pages(engine);
        self.wait.take_if(|it| {
            let has_returned = it.free_bytes + CHANGE_BYTES_MIN <= free_bytes;
            // A client that gives up does not restart the clock, but a write that finds space does.
            let has_written = fits && it.free_bytes != free_bytes;
            // A sweep may pass many windows before it frees any, so each of its steps is progress.
            let has_compacted = it.mark != mark && !awaits_pages;
            !is_expected || has_returned || has_written || has_compacted
        });
        if is_expected && !fits {
            self.wait.get_or_insert(Wait { since_us: now_us, free_bytes, mark });
        }
        self.is_freeing =
            is_expected && self.wait.is_none_or(|it| now_us - it.since_us < patience_us);
    }

    /// Ends the wait for space: the capacity is ample, or nothing can be freed until there is a leader.
    #[inline]
    pub fn stop_waiting(&mut self) {
        (self.is_freeing, self.wait) = (false, None);
    }
}

/// Whether enough space is returning to a disk to wait for it.
pub(crate) fn is_returning(limit: StoreLimit) -> bool {
    RETURNING_BYTES_MIN <= limit.soon_bytes - limit.now_bytes
}
