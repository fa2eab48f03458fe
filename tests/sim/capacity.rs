//! Counts the blocks that a [scripted member](crate::member) takes on a disk of a limited size.
//!
//! Invariant: the member never needs more than the disk and its space reserve have.

use std::ops::Range;

use engine::page::map::PAGE_SIZE_BYTES;
use engine::wal::limits::SEGMENT_SIZE_BYTES;
use shard::cross_core::MemberWide;
use shard::input::Input;

/// The server measures its disk at least this often.
const SAMPLE_INTERVAL_US: u64 = 100_000;
/// It allows an optional WAL segment only with this much free space.
const PLENTY_BYTES: u64 = 4 * SEGMENT_SIZE_BYTES;

/// A disk with a page file, a WAL and a space reserve.
#[derive(Debug, Default)]
pub struct Capacity {
    /// The space for the page file and the WAL. Without it, the disk never fills.
    pub size_bytes: Option<u64>,
    pub(crate) reserve_bytes: u64,
    /// Whether each page of the file has a block, and how many have.
    is_allocated: Vec<bool>,
    pages: u64,
    free_bytes: u64,
    uses_reserve: bool,
    next_sample_us: u64,
    /// The samples of the present interval, and how many of them are left.
    samples: u32,
    samples_left: u32,
    /// The pages that were written since the start.
    pub written_pages: u64,
}

impl Capacity {
    /// The pages were written, or have become a hole.
    pub(crate) fn set_allocated(&mut self, pages: Range<u64>, is_allocated: bool) {
        self.written_pages += u64::from(is_allocated) * (pages.end - pages.start);
        self.is_allocated.resize(self.is_allocated.len().max(pages.end as usize), false);
        for page in &mut self.is_allocated[pages.start as usize..pages.end as usize] {
            let was_allocated = std::mem::replace(page, is_allocated);
            self.pages = self.pages + u64::from(is_allocated) - u64::from(was_allocated);
        }
    }

    pub(crate) fn has_plenty(&self) -> bool {
        self.size_bytes.is_none() || PLENTY_BYTES <= self.free_bytes
    }

    /// Does what the server's drivers do about the disk. Returns their report, if they have one.
    pub(crate) fn review(
        &mut self,
        wal_bytes: impl FnOnce() -> u64,
        machine: &MemberWide,
        now_us: u64,
    ) -> Option<Input> {
        let size_bytes = self.size_bytes?;
        let used_bytes = self.pages * PAGE_SIZE_BYTES as u64 + wal_bytes();
        assert!(used_bytes <= size_bytes + self.reserve_bytes, "the reserve is used up");
        self.free_bytes = size_bytes.saturating_sub(used_bytes);
        if self.next_sample_us <= now_us {
            if self.samples_left == 0 {
                self.samples = machine.take_samples_wanted();
                self.samples_left = self.samples;
            }
            self.samples_left -= 1;
            self.next_sample_us = now_us + SAMPLE_INTERVAL_US / u64::from(self.samples);
            machine.set_pages_free_bytes(self.free_bytes);
            machine.set_free_bytes(self.free_bytes);
        }
        let slack_bytes = if self.uses_reserve { self.reserve_bytes / 4 } else { 0 };
        let is_low = size_bytes < used_bytes + slack_bytes;
        (std::mem::replace(&mut self.uses_reserve, is_low) != is_low)
            .then_some(Input::DiskSpaceLow { is_low })
    }
}
