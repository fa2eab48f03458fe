//! Measures a store's free *capacity*: by how much its pages in use can grow on every member. `ladder.rs` says what follows.
//!
//! The quota, this member's disk and each other member's notice give a *limit* on the bytes in use, and the lowest
//! counts. A disk has two limits, because a freed page keeps its blocks for three checkpoints. For example, a store
//! has 200 MiB in use in a file of 230 MiB, 4 MiB of it unwritten, and 40 MiB of the disk are free. With the margin of
//! 24 MiB, its limit is 200 + 40 - 4 - 24 = 212 MiB *now*, and 230 + 40 - 24 = 246 MiB *soon*. The difference is *returning*.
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

/// The free space is sampled every 100 ms, but a busy machine may be late. Writes stop counting as unseen after two
/// samples, or after twice this time.
const SAMPLE_WAIT_US: u64 = 1_000_000;
/// Less than this is not worth a wait: a store always has a few pages that are returning.
pub(super) const RETURNING_BYTES_MIN: i64 = 4 << 20;
/// Less than this does not prolong a wait, because the free space of a disk is never quite steady.
const RETURNED_BYTES_MIN: i64 = 1 << 20;

/// What a member knows about the volume of its page files.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Volume {
    /// The last sample of the free space, and its number.
    pub free_bytes: i64,
    pub sample_number: u64,
    /// The size of this group's file without its holes, and what all groups have yet to write.
    pub file_bytes: u64,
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
    pub(super) is_disk_short: bool,
    pub(super) quota_bytes: i64,
    pub(super) request_bytes: i64,
    pub(super) disk: StoreLimit,
    /// The lowest limit of all members, and its headroom.
    pub(super) lowest: StoreLimit,
    pub(super) headroom_bytes: i64,
    /// What was written when the last two samples arrived. Only the first amount is sure to show in the newest.
    written_bytes: [u64; 2],
    /// The number of the newest, and until when the next is awaited.
    sample: (u64, u64),
    is_freeing: bool,
    wait: Option<Wait>,
}

/// The time for which a store without capacity has expected space, and has got none.
#[derive(Clone, Copy, Debug)]
struct Wait {
    since_us: u64,
    free_bytes: i64,
    mark: Option<CompactMark>,
}

/// A size as a term of a limit. No real size is cut, only one that stands for no limit.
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
            is_disk_short: false,
            quota_bytes: 0,
            request_bytes: signed(config.clients.max_request_bytes as u64),
            disk: StoreLimit::NONE,
            lowest: StoreLimit::NONE,
            headroom_bytes: 0,
            written_bytes: [0; 2],
            sample: (0, 0),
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
        // Until the next measurement, no write passes without a look at the cause.
        self.lowest.now_bytes = self.lowest.now_bytes.min(0);
    }

    /// Derives the disk's limit. Call [`Capacity::combine`] next.
    pub fn measure_disk(&mut self, in_use_bytes: u64, volume: Volume, now_us: u64) {
        if self.sample.0 != volume.sample_number || self.sample.1 <= now_us {
            self.sample = (volume.sample_number, now_us + SAMPLE_WAIT_US);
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
        self.disk = StoreLimit {
            now_bytes: signed(in_use_bytes) + spare_bytes - signed(unseen_bytes),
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

    /// What is left of a limit once the largest waiting write has its part. It is negative if that does not fit.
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

    /// Whether the capacity is short, and more is on its way.
    pub fn is_freeing(&self) -> bool {
        self.is_freeing
    }

    /// Records whether a compaction runs or is due. Call it after each step's entries while the capacity is short.
    /// Space is no longer expected once none has come for `patience_us`.
    pub fn observe(&mut self, engine: &Engine, compacts: bool, now_us: u64, patience_us: u64) {
        let is_expected = compacts || is_returning(self.lowest);
        let free_bytes = self.lowest.now_bytes - signed(engine.in_use_size_bytes());
        let (mark, fits) = (engine.compact_pending(), self.fits(engine, self.wanted_bytes));
        // A compaction may pass over much that it leaves alone. Its steps do not help a disk that returns no pages.
        let has_stepped = |it: &Wait| it.mark != mark;
        let awaits_pages = self.awaits_pages(engine);
        // The wait outlasts a client that gives up, unless other writes find space.
        self.wait.take_if(|it| {
            let has_moved = it.free_bytes + RETURNED_BYTES_MIN <= free_bytes
                || fits && it.free_bytes != free_bytes;
            !is_expected || has_moved || has_stepped(it) && !awaits_pages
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

/// Whether enough pages are returning to a disk to wait for them.
pub(crate) fn is_returning(limit: StoreLimit) -> bool {
    RETURNING_BYTES_MIN <= limit.soon_bytes - limit.now_bytes
}
