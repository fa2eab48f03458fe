//! Tracks the writes and syncs of the staging file, which holds the pages of an incoming snapshot
//! until all have arrived.
//!
//! Invariant: no more pages are requested from the sender while the file's unsynced data is at its
//! limit, `UNSYNCED_SIZE_BYTES_MAX`.

use engine::page::checkpoint::PageBytes;
use engine::page::map::PAGE_SIZE_BYTES;

use crate::effect::{Effect, Effects};

/// The file is synced after this many bytes. The driver writes them back as they come, so a sync has
/// little to do, but each one commits the file system's journal and delays the WAL's writes.
const SYNC_SIZE_BYTES: usize = 8 << 20;
/// No more pages are requested while this many bytes are unsynced.
const UNSYNCED_SIZE_BYTES_MAX: usize = 32 << 20;

#[derive(Debug, Default)]
pub(super) struct Staging {
    /// The file may have contents.
    is_used: bool,
    last_sync: u64,
    /// The syncs in progress, each with its number and the bytes that it covers.
    syncs: Vec<(u64, usize)>,
    unsynced_size_bytes: usize,
}

impl Staging {
    pub fn has_capacity(&self) -> bool {
        self.unsynced_size_bytes < UNSYNCED_SIZE_BYTES_MAX
    }

    /// The most memory that the driver may hold for writes.
    pub fn size_bytes(&self) -> u64 {
        self.unsynced_size_bytes as u64
    }

    /// Writes runs, given with their first pages. Adjacent ones share a write.
    pub fn write_runs(&mut self, mut runs: Vec<(u64, &[u8])>, fx: &mut Effects) {
        runs.sort_unstable_by_key(|(first, _)| *first);
        let end = |(first, bytes): &(u64, &[u8])| first + (bytes.len() / PAGE_SIZE_BYTES) as u64;
        for adjacent in runs.chunk_by(|run, (next, _)| end(run) == *next) {
            let parts: Vec<&[u8]> = adjacent.iter().map(|(_, bytes)| *bytes).collect();
            self.write(adjacent[0].0, parts.concat().into(), fx);
        }
    }

    pub fn write(&mut self, first: u64, bytes: PageBytes, fx: &mut Effects) {
        self.is_used = true;
        self.unsynced_size_bytes += bytes.len();
        fx.push(Effect::StagingWrite { first, bytes, is_urgent: false });
    }

    fn uncovered_size_bytes(&self) -> usize {
        self.unsynced_size_bytes
            - self.syncs.iter().map(|(_, size_bytes)| size_bytes).sum::<usize>()
    }

    /// Starts a sync and returns its number. A sync creates the file.
    pub fn sync(&mut self, fx: &mut Effects) -> u64 {
        self.is_used = true;
        self.last_sync += 1;
        self.syncs.push((self.last_sync, self.uncovered_size_bytes()));
        fx.push(Effect::StagingSync { number: self.last_sync });
        self.last_sync
    }

    pub fn sync_if_due(&mut self, fx: &mut Effects) {
        if SYNC_SIZE_BYTES <= self.uncovered_size_bytes() {
            self.sync(fx);
        }
    }

    pub fn on_sync_ended(&mut self, number: u64) {
        let slot = self.syncs.iter().position(|(known, _)| *known == number);
        let (_, size_bytes) = self.syncs.remove(slot.expect("a sync completes once"));
        assert!(size_bytes <= self.unsynced_size_bytes);
        self.unsynced_size_bytes -= size_bytes;
    }

    /// Deletes the file. Returns whether it was in use.
    pub fn discard(&mut self, fx: &mut Effects) -> bool {
        if self.is_used {
            fx.push(Effect::StagingDiscard);
        }
        std::mem::take(&mut self.is_used)
    }

    pub fn on_discarded(&mut self) {
        self.is_used = false;
    }
}
