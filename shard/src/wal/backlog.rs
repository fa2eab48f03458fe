//! Counts how many of a WAL's unsynced bytes each keyspace has appended. The WAL is written in order,
//! so every keyspace's next write waits for all of them.
//!
//! Invariant: bytes are counted until the frame with the last of them is durable.

use std::collections::{BTreeMap, VecDeque};

use engine::wal::limits::PENDING_BYTES_MAX;

use super::ShardWal;
use crate::limits::WAL_SHARE_BYTES;
use crate::turns::KeyspaceId;

/// Nothing is counted while less than this waits for a write.
const COUNTED_BYTES_MIN: usize = WAL_SHARE_BYTES / 4;
/// Beyond this, the WAL takes proposals only from keyspaces that are within their share.
const LENT_BYTES_MAX: usize = PENDING_BYTES_MAX / 4 * 3;
/// Input does not wait for a sync that is older than this, so that reads go on while the disk hangs.
const DELAY_US_MAX: u64 = 250_000;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The frame, keyspace and size of each append, oldest first.
    appends: VecDeque<(u64, KeyspaceId, usize)>,
    keyspace_bytes: BTreeMap<KeyspaceId, usize>,
}

impl Backlog {
    #[inline]
    pub fn on_synced(&mut self, frames_durable: u64) {
        while let Some(&(frame, keyspace, size_bytes)) = self.appends.front()
            && frame <= frames_durable
        {
            self.appends.pop_front();
            match self.keyspace_bytes[&keyspace] - size_bytes {
                0 => self.keyspace_bytes.remove(&keyspace),
                left_bytes => self.keyspace_bytes.insert(keyspace, left_bytes),
            };
        }
    }
}

impl ShardWal {
    /// The keyspaces whose requests should wait for a sync while others are active.
    pub fn keyspaces_to_delay(&self, now_us: u64) -> impl Iterator<Item = KeyspaceId> {
        let is_moving = self.in_flight.is_some() && self.sync_age_us(now_us) < DELAY_US_MAX;
        let keyspaces = self.backlog.keyspace_bytes.keys().copied();
        keyspaces.filter(move |keyspace| is_moving && self.exceeds_share(*keyspace))
    }

    /// Whether the proposals of `keyspace` must be refused.
    #[inline]
    pub(super) fn is_full_for(&self, keyspace: KeyspaceId) -> bool {
        self.is_full()
            || (LENT_BYTES_MAX <= self.writer.pending_bytes() && self.exceeds_share(keyspace))
    }

    /// Counts what `keyspace` has appended since the WAL had `before_bytes` pending.
    #[inline]
    pub(super) fn on_appended(&mut self, keyspace: KeyspaceId, before_bytes: usize) {
        let pending_bytes = self.writer.pending_bytes();
        if COUNTED_BYTES_MIN.max(before_bytes) < pending_bytes {
            let size_bytes = pending_bytes - before_bytes;
            self.backlog.appends.push_back((self.writer.last_frame(), keyspace, size_bytes));
            *self.backlog.keyspace_bytes.entry(keyspace).or_default() += size_bytes;
        }
    }

    fn exceeds_share(&self, keyspace: KeyspaceId) -> bool {
        self.backlog.keyspace_bytes.get(&keyspace).is_some_and(|bytes| WAL_SHARE_BYTES < *bytes)
    }
}
