//! What a member does as a store's free capacity (`capacity.rs`) runs out, in the order in which it happens. Each rung costs more
//! than the one before, and stays in force on the later ones. A *sweep* rewrites pages to remove compacted
//! versions, which are their *garbage*. The *space reserve* is a file of up to 320 MiB that is set aside for a full disk.
//! The *headroom* is the last tenth of the lowest limit. The sizes are for a quota of 2 GiB.
//!
//! | rung | what happens | where | begins at |
//! |---|---|---|---|
//! | 1 | Sweeps leave less garbage, and take more disk writes. | `compaction/requests.rs` | Garbage exceeds half of the free capacity ([`garbage_target_bytes`]). |
//! | 2 | Disk space is no longer spent on speed: WAL segments and intervals are small, no segment is kept spare, and no free page is skipped. | `wal/segments`, `due.rs`, `compaction/requests.rs` | Less than 256 MiB of the disk is free ([`Capacity::is_disk_short`]). |
//! | 3 | Compaction runs at full speed, and the other members learn the limit. If that is a disk's, it gets back all free pages that are not about to be reused. | `compaction/pace.rs`, `replica/freeing.rs` | 1,715 MiB ([`Capacity::is_short`]) |
//! | 4 | With automatic compaction, the oldest history goes before its retention has passed. | `compaction/early.rs` | 1,843 MiB ([`Capacity::history_to_drop`]) |
//! | 5 | Backups no longer hold compaction back, and may fail. Appends wait, and are refused once nothing more can be freed. | `compaction/pins.rs`, `write/waiting.rs` | 1,946 MiB ([`Capacity::is_scarce`], [`Capacity::kept_from_appends`]) |
//! | 6 | Writes that add data wait while space is being freed. For a disk, checkpoints follow each other at full speed, and compaction may wait for them. | `write/waiting.rs`, `replica/freeing.rs` | 2,048 MiB ([`Capacity::fits`]) |
//! | 7 | The store is *full*: NOSPACE is raised, and those writes are refused. Sweeps are thorough, a checkpoint begins once a second, and all free pages return. | `write/quota.rs`, `due.rs` | The quota is reached and nothing more can be freed, or a write takes a piece of the reserve. |
//! | 8 | A compaction also drops the watch events of its own revision, which are usually kept. | `compaction/kept_events.rs` | It has not freed enough ([`Capacity::excess_bytes`]). |
//! | 9 | Deletions are refused until the next compaction. | `write/quota.rs` | They have used their part of the reserve ([`have_deletions_used_reserve`]). |
//! | 10 | Page writes and WAL segments wait for space. | `pages/space_reserve.rs` | Only the reserve's last 4 MiB are left, which let the member restart. |
//!
//! The alarm ends once the reserve is whole and the headroom is free ([`Capacity::is_headroom_free`]).
//!
//! Source: docs/design/storage.md.

use api::AlarmType;
use engine::engine::Engine;
use engine::page::map::PAGE_SIZE_BYTES;
use engine::wal::limits::SEGMENT_SIZE_BYTES;
use net::peer::StoreLimit;

use super::capacity::{Capacity, RETURNING_BYTES_MIN, is_returning, signed};
use crate::resource_plan::DISK_MARGIN_BYTES;

/// A disk is short below the free space for which the driver grants a WAL a large segment.
pub(crate) const DISK_SHORT_BYTES: i64 = 4 * SEGMENT_SIZE_BYTES as i64;
/// The headroom holds at least this many of the largest requests.
const HEADROOM_REQUESTS_MIN: i64 = 4;
/// An early compaction tries to free 1/16 of the limit.
const EARLY_WANTED_SHARE: i64 = 16;
/// It is skipped if it would free less than 1/64.
const EARLY_NOTABLE_SHARE: i64 = 64;
/// Garbage may take half of the free capacity.
const GARBAGE_ALLOWED_SHARE: u64 = 2;
/// A requested sweep brings it down to a quarter, so that the next request is not due at once.
const GARBAGE_WANTED_SHARE: u64 = 4;
/// Deletions may take a quarter of the space reserve. Their compaction and its checkpoints need the rest.
const DELETIONS_RESERVE_SHARE: u64 = 4;

/// How much garbage a sweep should leave, if there is too much for the `left_bytes` of the quota or the disk.
/// For example, with 400 MiB left, over 200 MiB of garbage are swept down to 100 MiB.
pub(crate) fn garbage_target_bytes(garbage_bytes: u64, left_bytes: u64) -> Option<u64> {
    (left_bytes / GARBAGE_ALLOWED_SHARE < garbage_bytes)
        .then_some(left_bytes / GARBAGE_WANTED_SHARE)
}

impl Capacity {
    /// The size of which the rungs are fractions. A limit below the quota counts as 1,280 MiB at most. Otherwise a
    /// large store would lose its history with gigabytes of its disk free.
    #[inline]
    fn scale_of(&self, limit: StoreLimit) -> i64 {
        match limit.soon_bytes < self.quota_bytes {
            true => limit.soon_bytes.clamp(0, 5 * DISK_SHORT_BYTES),
            false => self.quota_bytes,
        }
    }

    /// A tenth of a limit, or four of the largest requests if that is more, but at most half of it.
    pub(super) fn headroom_of(&self, limit: StoreLimit) -> i64 {
        let scale = self.scale_of(limit);
        (HEADROOM_REQUESTS_MIN * self.request_bytes).clamp(scale / 10, scale / 2)
    }

    /// The free capacity once all free pages have returned.
    pub fn left_bytes(&self, engine: &Engine) -> u64 {
        self.left_of(self.lowest.soon_bytes, engine).max(0) as u64
    }

    /// Whether this member's disk has too little free space to spend any on speed.
    pub fn is_disk_short(&self) -> bool {
        self.is_disk_short
    }

    /// Whether the store is in the headroom, or within a sixteenth of the limit of it. That lead gives the leader time to
    /// learn the members' limits, and which revisions their watches need.
    #[inline]
    pub fn is_short(&self, engine: &Engine) -> bool {
        self.is_near(self.lowest, self.headroom_bytes, engine)
    }

    /// Whether the other members should know this member's limit: it makes the capacity short, or the group is busy and
    /// the writes in flight could fill the disk before a later notice arrives.
    pub fn is_worth_a_notice(&self, engine: &Engine, is_resting: bool) -> bool {
        self.is_near(self.own(), self.headroom_of(self.own()), engine)
            || !is_resting && self.left_of(self.disk.now_bytes, engine) < DISK_SHORT_BYTES / 4
    }

    #[inline]
    fn is_near(&self, limit: StoreLimit, headroom_bytes: i64, engine: &Engine) -> bool {
        let lead_bytes = self.scale_of(limit) / EARLY_WANTED_SHARE;
        self.left_of(limit.now_bytes, engine) <= headroom_bytes + lead_bytes
    }

    /// Whether this member's disk should get the free pages back.
    pub fn wants_free_pages(&self, engine: &Engine) -> bool {
        self.is_near(self.disk, self.headroom_of(self.disk), engine)
    }

    /// In the headroom, the least history that is worth dropping, and how much a round should drop.
    ///
    /// History goes only if that brings the store back under its limit. The WAL and sweeps can take a store up to a
    /// disk's margin beyond it for a moment, so that much counts as 8 MiB at most.
    pub fn history_to_drop(&self, engine: &Engine) -> Option<(u64, u64)> {
        let (scale, limit_bytes) = (self.scale_of(self.lowest), self.lowest.soon_bytes);
        let beyond_bytes = signed(engine.in_use_size_bytes()) - limit_bytes;
        let lacking_bytes =
            beyond_bytes.min(2 * RETURNING_BYTES_MIN).max(beyond_bytes - signed(DISK_MARGIN_BYTES));
        let least_bytes = lacking_bytes.max(scale / EARLY_NOTABLE_SHARE).max(1);
        (self.left_of(limit_bytes, engine) <= self.headroom_bytes)
            .then(|| (least_bytes as u64, least_bytes.max(scale / EARLY_WANTED_SHARE) as u64))
    }

    /// The space that an append must leave: the last half of the headroom, so that a queue's consumers can empty it.
    #[inline]
    pub fn kept_from_appends(&self) -> u64 {
        self.headroom_bytes as u64 / 2
    }

    /// Whether the store is in the last half of the headroom, or NOSPACE is raised. Compacted versions must then go at
    /// once, even if a backup needs them.
    pub fn is_scarce(&self, engine: &Engine) -> bool {
        self.left_bytes(engine) <= self.kept_from_appends() || has_any_alarm(engine)
    }

    /// Whether a write on any member may be waiting for pages to return to this member's disk. Under the alarm none
    /// does, and checkpoints must not be hurried, because they may be waiting for space themselves.
    pub fn is_disk_awaited(&self, engine: &Engine) -> bool {
        let needed_bytes = self.headroom_of(self.disk) / 2 + self.request_bytes;
        self.is_freeing()
            && self.left_of(self.disk.now_bytes, engine) <= needed_bytes
            && !has_any_alarm(engine)
    }

    /// Whether a compaction must let space return to a disk first, because it writes new pages before the old ones are free.
    pub fn awaits_pages(&self, engine: &Engine) -> bool {
        !self.fits(engine, 0) && is_returning(self.lowest)
    }

    /// Whether even a small write would be refused, and would raise the alarm.
    pub fn is_full(&self, engine: &Engine) -> bool {
        self.is_disk_full
            || self.exceeds_quota(engine, PAGE_SIZE_BYTES as u64) && !self.is_freeing()
    }

    /// Whether this member's reserve is whole, and the headroom of its own limit is free.
    pub fn is_headroom_free(&self, engine: &Engine) -> bool {
        let needed_bytes = signed(engine.in_use_size_bytes()) + self.headroom_of(self.own());
        !self.is_disk_full && needed_bytes < self.own().soon_bytes
    }

    /// The space that must be freed for the quota to accept a small write. If that fits already, this is the space
    /// for the largest request, or else for the headroom. It is `None` if that is free too.
    pub fn excess_bytes(&self, engine: &Engine) -> Option<u64> {
        let quota = StoreLimit::new(self.quota_bytes, self.quota_bytes);
        let request_bytes = self.request_bytes.min(self.quota_bytes / 2);
        let left_bytes = self.quota_bytes - signed(engine.in_use_size_bytes());
        let costs = [PAGE_SIZE_BYTES as i64, request_bytes, self.headroom_of(quota)];
        costs.into_iter().find_map(|cost| Some(u64::try_from(cost - left_bytes).ok()? + 1))
    }
}

/// Whether any member has raised NOSPACE.
#[inline]
pub(crate) fn has_any_alarm(engine: &Engine) -> bool {
    engine.alarms().iter().any(|(_, alarm)| *alarm == AlarmType::NoSpace)
}

/// Whether the store has grown too much, by `grown_bytes`, since the disk became full. A deleted key takes
/// more space until it is compacted, and a store without any reserve cannot write the checkpoints that free it.
pub(crate) fn have_deletions_used_reserve(reserve_bytes: u64, grown_bytes: u64) -> bool {
    reserve_bytes / DELETIONS_RESERVE_SHARE < grown_bytes
}
