//! An in-memory WAL directory for tests that drive a simulated member directly. It tracks what was
//! written and what is durable. The randomized cluster simulation uses the more detailed `storage`
//! module.
//!
//! A power cut keeps every synced sector and any subset of the others. A process crash keeps
//! everything that was written.

use std::collections::{BTreeMap, BTreeSet};

use engine::wal::position::{SegmentId, WalPosition};
use engine::wal::source::{ReadFailed, SegmentSource};
use engine::wal::writer::{SegmentFile, WalWrite};

/// The unit that a disk writes atomically.
pub const SECTOR_SIZE_BYTES: usize = 512;

/// Segment files of one WAL.
#[derive(Clone, Debug, Default)]
pub struct WalDisk {
    files: BTreeMap<SegmentId, Vec<u8>>,
    durable: BTreeMap<SegmentId, Vec<u8>>,
    /// Blocks that cannot be read.
    unreadable: BTreeSet<WalPosition>,
}

impl WalDisk {
    /// Creates a zero-filled segment that is durable at once.
    pub fn prepare(&mut self, segment: SegmentId, size_bytes: u64) {
        let bytes = vec![0; usize::try_from(size_bytes).expect("segments fit in memory")];
        self.durable.insert(segment, bytes.clone());
        self.files.insert(segment, bytes);
    }

    /// Renames a segment and keeps its contents.
    pub fn recycle(&mut self, old: SegmentId, segment: SegmentId) {
        for files in [&mut self.files, &mut self.durable] {
            let bytes = files.remove(&old).expect("a recycled segment is there");
            files.insert(segment, bytes);
        }
    }

    /// Deletes a file.
    pub fn delete(&mut self, segment: SegmentId) {
        self.files.remove(&segment);
        self.durable.remove(&segment);
    }

    /// Writes without a sync.
    pub fn write(&mut self, write: &WalWrite) {
        let file = self.files.get_mut(&write.segment).expect("a written segment is there");
        let start = write.offset_bytes as usize;
        file[start..start + write.buffer.as_bytes().len()].copy_from_slice(write.buffer.as_bytes());
    }

    /// Makes a write durable.
    pub fn sync(&mut self, write: &WalWrite) {
        let file = self.durable.get_mut(&write.segment).expect("a synced segment is there");
        let start = write.offset_bytes as usize;
        file[start..start + write.buffer.as_bytes().len()].copy_from_slice(write.buffer.as_bytes());
    }

    /// Flips one bit of the first segment.
    pub fn flip(&mut self, offset_bytes: u64) {
        for files in [&mut self.files, &mut self.durable] {
            if let Some(mut file) = files.first_entry() {
                file.get_mut()[offset_bytes as usize] ^= 1;
            }
        }
    }

    /// The contents of a segment as the next start will read them, for a test to corrupt.
    pub fn file_mut(&mut self, segment: SegmentId) -> &mut Vec<u8> {
        self.files.get_mut(&segment).expect("the segment is there")
    }

    /// Truncates a segment.
    pub fn truncate(&mut self, segment: SegmentId, size_bytes: usize) {
        for files in [&mut self.files, &mut self.durable] {
            files.get_mut(&segment).expect("the segment is there").truncate(size_bytes);
        }
    }

    /// Makes the block at `position` unreadable.
    pub fn break_block(&mut self, position: WalPosition) {
        self.unreadable.insert(position);
    }

    /// Cuts the power. Each unsynced sector survives if `keeps` returns true.
    pub fn lose_power(&mut self, mut keeps: impl FnMut() -> bool) {
        for (segment, file) in &mut self.files {
            let durable = self.durable.get_mut(segment).expect("both images know a file");
            let sectors =
                file.chunks_mut(SECTOR_SIZE_BYTES).zip(durable.chunks_mut(SECTOR_SIZE_BYTES));
            for (written, durable) in sectors {
                if written != durable && keeps() {
                    durable.copy_from_slice(written);
                }
            }
            file.copy_from_slice(durable);
        }
    }
}

impl SegmentSource for WalDisk {
    fn segments(&self) -> Vec<SegmentFile> {
        let file = |(id, bytes): (&SegmentId, &Vec<u8>)| SegmentFile {
            id: *id,
            size_bytes: bytes.len() as u64,
        };
        self.files.iter().map(file).collect()
    }

    fn read(
        &self,
        segment: SegmentId,
        offset_bytes: u64,
        bytes: &mut [u8],
    ) -> Result<(), ReadFailed> {
        let file = self.files.get(&segment).ok_or(ReadFailed)?;
        let start = usize::try_from(offset_bytes).map_err(|_| ReadFailed)?;
        let range = file.get(start..start + bytes.len()).ok_or(ReadFailed)?;
        let at = |offset_bytes| WalPosition::new(segment, offset_bytes);
        let blocks = at(offset_bytes)..at(offset_bytes + bytes.len() as u64);
        if self.unreadable.range(blocks).next().is_some() {
            return Err(ReadFailed);
        }
        bytes.copy_from_slice(range);
        Ok(())
    }
}
