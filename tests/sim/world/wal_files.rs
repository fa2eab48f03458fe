//! The simulated directory of one WAL: the creation, renaming and deletion of its files (segments).
//! The `sectors` module models their contents.
//!
//! A new segment appears only once it is complete. A power cut may undo a rename or a deletion
//! until the directory is synced. The directory is synced whenever a new segment becomes ready for
//! use.

use std::collections::BTreeMap;

use engine::wal::position::SegmentId;
use engine::wal::source::{ReadFailed, SegmentSource};
use engine::wal::writer::SegmentFile;

use super::sectors::{SectorFile, Survival};
use crate::random::Random;

/// The segments of one WAL.
#[derive(Clone, Debug, Default)]
pub struct WalFiles {
    segments: BTreeMap<SegmentId, SectorFile>,
    /// Files whose deletion is not durable.
    deleted: BTreeMap<SegmentId, SectorFile>,
    /// (old name, new name) of renames that are not durable.
    renamed: Vec<(SegmentId, SegmentId)>,
    /// Deleted files, kept so that new ones can reuse their memory.
    gone: Vec<SectorFile>,
}

impl WalFiles {
    /// Creates a zero-filled segment, durable in both contents and name.
    pub fn prepare(&mut self, segment: SegmentId, size_bytes: u64) {
        let file = match self.gone.pop() {
            Some(gone) => gone.renewed(size_bytes),
            None => SectorFile::zeros(size_bytes),
        };
        let known = self.segments.insert(segment, file);
        assert!(known.is_none(), "a segment's number is never used twice");
        self.sync_names();
    }

    /// Renames a released segment and keeps its contents. The new name is not durable yet.
    pub fn rename(&mut self, old: SegmentId, segment: SegmentId) {
        let file = self.segments.remove(&old).expect("a recycled segment is there");
        let known = self.segments.insert(segment, file);
        assert!(known.is_none(), "a segment's number is never used twice");
        self.renamed.push((old, segment));
    }

    /// Syncs the directory.
    pub fn sync_names(&mut self) {
        self.renamed.clear();
        self.gone.extend(std::mem::take(&mut self.deleted).into_values());
        self.gone.truncate(GONE_FILES_MAX);
    }

    /// Deletes a segment, not durably.
    pub fn delete(&mut self, segment: SegmentId) {
        let file = self.segments.remove(&segment).expect("a deleted segment is there");
        self.deleted.insert(segment, file);
    }

    /// A segment's file.
    pub fn segment_mut(&mut self, segment: SegmentId) -> &mut SectorFile {
        self.segments.get_mut(&segment).expect("a written segment is there")
    }

    /// Names and sizes of the segments.
    pub fn segment_sizes(&self) -> Vec<(SegmentId, u64)> {
        self.segments.iter().map(|(id, file)| (*id, file.size_bytes())).collect()
    }

    /// The files of all segments.
    pub fn files_mut(&mut self) -> impl Iterator<Item = &mut SectorFile> {
        self.segments.values_mut()
    }

    /// Syncs the directory and all its files.
    pub fn sync_all(&mut self) {
        self.sync_names();
        self.segments.values_mut().for_each(SectorFile::sync);
    }

    /// Cuts the power. `survival` decides which unsynced sectors remain, and each unsynced rename
    /// or deletion is undone at random.
    pub fn lose_power(&mut self, survival: Survival, random: &mut Random) {
        for (old, new) in std::mem::take(&mut self.renamed).into_iter().rev() {
            if random.chance(500)
                && let Some(file) = self.segments.remove(&new)
            {
                self.segments.insert(old, file);
            }
        }
        for (segment, file) in std::mem::take(&mut self.deleted) {
            if random.chance(500) {
                self.segments.insert(segment, file);
            }
        }
        for file in self.segments.values_mut() {
            file.lose_power(survival, random);
        }
    }
}

impl SegmentSource for WalFiles {
    fn segments(&self) -> Vec<SegmentFile> {
        let file = |(id, file): (&SegmentId, &SectorFile)| SegmentFile {
            id: *id,
            size_bytes: file.size_bytes(),
        };
        self.segments.iter().map(file).collect()
    }

    fn read(
        &self,
        segment: SegmentId,
        offset_bytes: u64,
        bytes: &mut [u8],
    ) -> Result<(), ReadFailed> {
        let file = self.segments.get(&segment).ok_or(ReadFailed)?;
        file.read(offset_bytes, bytes).map_err(|_| ReadFailed)
    }
}

/// The maximum number of deleted files whose memory is kept for reuse.
const GONE_FILES_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_cut_may_undo_unsynced_renames_and_deletions() {
        let mut outcomes = [false; 2];
        for seed in 0..20 {
            let mut disk = WalFiles::default();
            disk.prepare(SegmentId(1), 4096);
            disk.prepare(SegmentId(2), 4096);
            disk.delete(SegmentId(1));
            disk.lose_power(Survival::Nothing, &mut Random::new(seed));
            outcomes[usize::from(disk.segments().len() == 2)] = true;
        }
        assert_eq!(outcomes, [true; 2]);
        let mut disk = WalFiles::default();
        disk.prepare(SegmentId(1), 4096);
        disk.rename(SegmentId(1), SegmentId(3));
        disk.sync_names();
        disk.lose_power(Survival::Nothing, &mut Random::new(1));
        assert_eq!(disk.segment_sizes(), [(SegmentId(3), 4096)]);
    }
}
