//! Decides when a WAL that several groups share writes old entries again, so that an idle or lagging
//! group does not keep its segments from being released.
//!
//! Invariants:
//! - Entries are written again only while less than half of the WAL is needed, which bounds the
//!   extra writes by the first ones. A WAL that must save space has a small allowance besides, and one
//!   that is being erased writes each entry once more.
//! - One batch is written at a time, and the next waits until it is durable.
//!
//! Source: docs/design/keyspaces.md.

use super::HostedGroups;
use crate::wal::ShardWal;

/// A WAL of up to this many segments is left as it is, unless it must save space.
const SEGMENTS_KEPT: usize = 3;
/// The size of a batch, which clients' writes wait for.
pub(super) const BATCH_BYTES: usize = 256 << 10;
/// The pause after an attempt that has written nothing.
const PAUSE_US: u64 = 50_000;

#[derive(Debug, Default)]
pub(super) struct Cleaning {
    /// The frame with the last batch.
    frame: u64,
    next_us: u64,
}

impl Cleaning {
    #[inline]
    pub fn is_due(&self, wal: &ShardWal, now_us: u64) -> bool {
        let kept = if wal.wants_to_shrink() { 1 } else { SEGMENTS_KEPT };
        kept < wal.needed_segments() && self.may_write(wal, now_us)
    }

    fn may_write(&self, wal: &ShardWal, now_us: u64) -> bool {
        self.next_us <= now_us && self.frame <= wal.frames().0 && wal.is_run_durable()
    }

    /// Whether writing again pays, if the groups need `needed_bytes` of entries.
    pub fn is_worthwhile(wal: &ShardWal, segment_bytes: u64, needed_bytes: usize) -> bool {
        2 * needed_bytes as u64 <= (wal.needed_segments() as u64 - 1) * segment_bytes
            || wal.may_rewrite_for_space()
            || wal.awaits_release()
    }

    pub fn on_attempt(&mut self, wal: &ShardWal, written_bytes: usize, now_us: u64) {
        self.frame = wal.frames().1;
        self.next_us = if written_bytes == 0 { now_us + PAUSE_US } else { now_us };
    }
}

impl HostedGroups {
    /// Takes the next entries of the hosted groups out of the oldest segment, for an erasure of the WAL.
    pub fn release_oldest(&mut self, wal: &mut ShardWal) {
        if self.cleaning.may_write(wal, self.now_us) {
            self.rewrite_oldest(wal, None);
        }
    }
}
