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

/// A file. Most of a segment is never written, so the zeros at its end are only counted.
#[derive(Clone, Debug)]
struct File {
    head: Vec<u8>,
    zeros: usize,
}

impl File {
    fn len(&self) -> usize {
        self.head.len() + self.zeros
    }

    /// At least the first `end` bytes.
    fn up_to(&mut self, end: usize) -> &mut Vec<u8> {
        let added = end.saturating_sub(self.head.len());
        self.zeros = self.zeros.checked_sub(added).expect("a segment does not grow");
        self.head.resize(self.head.len() + added, 0);
        &mut self.head
    }

    fn whole(&mut self) -> &mut Vec<u8> {
        self.up_to(self.len())
    }

    fn write(&mut self, write: &WalWrite) {
        let (start, bytes) = (write.offset_bytes as usize, write.buffer.as_bytes());
        let end = start + bytes.len();
        self.up_to(end)[start..end].copy_from_slice(bytes);
    }
}

/// Segment files of one WAL.
#[derive(Clone, Debug, Default)]
pub struct WalDisk {
    files: BTreeMap<SegmentId, File>,
    durable: BTreeMap<SegmentId, File>,
    /// Blocks that cannot be read.
    unreadable: BTreeSet<WalPosition>,
}

impl WalDisk {
    /// Creates a zero-filled segment that is durable at once.
    pub fn prepare(&mut self, segment: SegmentId, size_bytes: u64) {
        let zeros = usize::try_from(size_bytes).expect("segments fit in memory");
        for files in [&mut self.files, &mut self.durable] {
            files.insert(segment, File { head: Vec::new(), zeros });
        }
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
        self.files.get_mut(&write.segment).expect("a written segment is there").write(write);
    }

    /// Makes a write durable.
    pub fn sync(&mut self, write: &WalWrite) {
        self.durable.get_mut(&write.segment).expect("a synced segment is there").write(write);
    }

    /// Flips one bit of the first segment.
    pub fn flip(&mut self, offset_bytes: u64) {
        for files in [&mut self.files, &mut self.durable] {
            if let Some(mut file) = files.first_entry() {
                file.get_mut().whole()[offset_bytes as usize] ^= 1;
            }
        }
    }

    /// The contents of a segment as the next start will read them, for a test to corrupt.
    pub fn file_mut(&mut self, segment: SegmentId) -> &mut Vec<u8> {
        self.files.get_mut(&segment).expect("the segment is there").whole()
    }

    /// Truncates a segment.
    pub fn truncate(&mut self, segment: SegmentId, size_bytes: usize) {
        for files in [&mut self.files, &mut self.durable] {
            files.get_mut(&segment).expect("the segment is there").whole().truncate(size_bytes);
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
            let end = file.head.len().max(durable.head.len());
            let (file, durable) = (file.up_to(end), durable.up_to(end));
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
        let file = |(id, file): (&SegmentId, &File)| SegmentFile {
            id: *id,
            size_bytes: file.len() as u64,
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
        let at = |offset_bytes| WalPosition::new(segment, offset_bytes);
        let blocks = at(offset_bytes)..at(offset_bytes + bytes.len() as u64);
        if file.len() < start + bytes.len() || self.unreadable.range(blocks).next().is_some() {
            return Err(ReadFailed);
        }
        let stored = file.head.get(start..).unwrap_or_default();
        let (head, zeros) = bytes.split_at_mut(stored.len().min(bytes.len()));
        head.copy_from_slice(&stored[..head.len()]);
        zeros.fill(0);
        Ok(())
    }
}
