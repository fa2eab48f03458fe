//! Decides how much disk space one WAL should take. The WALs in use have equal *shares* of the member's
//! WAL budget, and one that is *idle* returns most of its share.
//!
//! Invariant: to save space, a busy WAL writes at most a quarter as much again as it has appended.
//!
//! Source: docs/design/storage.md.

use engine::wal::writer::{SegmentSizes, Writer};

use crate::config::Config;
use crate::cross_core::MemberWide;
use crate::resource_plan::{LARGE_SEGMENTS_MIN, READY_CORES_MAX, WAL_SEGMENTS_MIN};
use crate::wal::ShardWal;

/// A WAL is idle if it appends less than half a small segment in this time.
const PERIOD_US: u64 = 30_000_000;
/// A share holds two durable checkpoint intervals, the one that is open, and as much again for the
/// requests in progress.
const INTERVALS_PER_SHARE: u64 = 4;
/// A member with a small reserve may never get much to do, so it takes a large segment only after this much.
const LONE_READY_AFTER_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct Share {
    sizes: SegmentSizes,
    budget: Option<MemberWide>,
    /// The number of WALs in use, or 0 before this one is.
    wals: u64,
    pub bytes: u64,
    /// The WAL keeps its next segment ready even while it is idle.
    pub stays_ready: bool,
    /// That holds only once the WAL has appended this much.
    pub ready_after_bytes: u64,
    pub is_idle: bool,
    /// The period ends at this time, or when the writer has appended this much.
    pub period_end_us: Option<u64>,
    period_end_bytes: u64,
    /// The total up to which the writer may write entries again to save space.
    rewritten_bytes_max: u64,
}

impl Share {
    pub fn new(sizes: SegmentSizes) -> Share {
        Share {
            sizes,
            budget: None,
            wals: 0,
            bytes: u64::MAX,
            stays_ready: true,
            ready_after_bytes: 0,
            is_idle: false,
            period_end_us: None,
            period_end_bytes: sizes.first_bytes / 2,
            rewritten_bytes_max: sizes.first_bytes / 2,
        }
    }

    /// Whether the WAL should use large segments, if the disk has the space.
    pub fn prefers_large(&self) -> bool {
        LARGE_SEGMENTS_MIN * self.sizes.other_bytes <= self.bytes && !self.is_resting()
    }

    /// Whether the WAL should shrink to one small segment.
    pub fn is_resting(&self) -> bool {
        self.is_idle && !self.stays_ready
    }

    /// Returns whether the share has changed, or the WAL has become idle or busy.
    #[inline]
    pub fn update(&mut self, writer: &mut Writer, now_us: u64) -> bool {
        let before = (self.wals, self.is_idle);
        if self.budget.as_ref().is_some_and(|it| self.wals == 0 || self.wals != it.wals()) {
            self.divide();
        }
        let is_busy = self.period_end_bytes <= writer.appended_bytes();
        if is_busy || *self.period_end_us.get_or_insert(now_us + PERIOD_US) <= now_us {
            self.end_period(writer, now_us);
        }
        before != (self.wals, self.is_idle)
    }

    #[cold]
    fn divide(&mut self) {
        let Some(budget) = &self.budget else { return };
        self.wals = if self.wals == 0 { budget.add_wal() } else { budget.wals() };
        let part_bytes = budget.plan().wal_part_bytes() / self.wals;
        self.bytes = part_bytes.max(WAL_SEGMENTS_MIN * self.sizes.first_bytes);
    }

    #[cold]
    fn end_period(&mut self, writer: &mut Writer, now_us: u64) {
        let (half_bytes, rewritten_bytes) = (self.sizes.first_bytes / 2, writer.rewritten_bytes());
        let appended_bytes = writer.appended_bytes() + half_bytes - self.period_end_bytes;
        let was_idle = std::mem::replace(&mut self.is_idle, appended_bytes < half_bytes);
        let mut earned_bytes = appended_bytes / 4;
        if self.is_idle && !was_idle {
            earned_bytes = half_bytes;
            writer.free_spare_buffers();
        }
        let left_bytes = self.rewritten_bytes_max.saturating_sub(rewritten_bytes);
        self.rewritten_bytes_max = rewritten_bytes + (left_bytes + earned_bytes).min(half_bytes);
        self.period_end_us = Some(now_us + PERIOD_US);
        self.period_end_bytes = writer.appended_bytes() + half_bytes;
    }
}

impl ShardWal {
    /// Makes this one of the WALs that divide `budget`. A log that is retained has no bound.
    pub fn share_budget(&mut self, budget: &MemberWide, config: &Config) {
        self.writer.limit_spare_buffers(budget.plan().spare_bytes_per_core());
        self.member = Some(budget.clone());
        if !config.storage.is_log_retained {
            let share = &mut self.segments.share;
            share.budget = Some(budget.clone());
            share.stays_ready = config.is_owner() || u64::from(config.cores) <= READY_CORES_MAX;
            if 0 < budget.lone().missing_reserve_bytes() {
                share.ready_after_bytes = LONE_READY_AFTER_BYTES;
            }
        }
    }

    /// The growth of the WAL after which a group needs a checkpoint to keep it within its share.
    #[inline]
    pub fn interval_bytes_max(&self) -> u64 {
        self.segments.needed_bytes_max() / INTERVALS_PER_SHARE
    }

    /// Whether the WAL should release its oldest segment even if it has few.
    #[inline]
    pub fn wants_to_shrink(&self) -> bool {
        self.segments.wants_to_shrink()
    }

    /// Whether entries may be written again although most of the WAL is needed.
    pub fn may_rewrite_for_space(&self) -> bool {
        self.wants_to_shrink()
            && self.writer.rewritten_bytes() < self.segments.share.rewritten_bytes_max
    }
}
