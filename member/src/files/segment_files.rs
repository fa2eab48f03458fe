//! Lists and reads the segment files in a WAL directory, for both the running member and `corestone
//! inspect`.
//!
//! Invariants:
//! - A segment has exactly one valid file name: sixteen lower-case hexadecimal digits followed by
//!   `.wal`. Files with any other name are ignored.
//!
//! Source: docs/format/directory.md.

use std::ffi::OsStr;
use std::fs::File;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use engine::wal::position::SegmentId;
use engine::wal::source::{ReadFailed, SegmentSource};
use engine::wal::writer::SegmentFile;
use rustix::fs::{Advice, fadvise};

/// Read access to the segment files in one directory.
#[derive(Clone, Debug)]
pub struct SegmentFiles {
    directory: PathBuf,
}

impl SegmentFiles {
    /// Uses the segments in `directory`.
    pub fn new(directory: &Path) -> SegmentFiles {
        SegmentFiles { directory: directory.to_path_buf() }
    }

    /// The WAL directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The path of a segment's file, which need not exist.
    pub(crate) fn path_of(&self, segment: SegmentId) -> PathBuf {
        self.directory.join(name_of(segment))
    }
}

impl SegmentSource for SegmentFiles {
    fn segments(&self) -> Vec<SegmentFile> {
        let Ok(entries) = std::fs::read_dir(&self.directory) else { return Vec::new() };
        let files = entries.filter_map(|entry| {
            let entry = entry.ok()?;
            let id = segment_of(entry.file_name().to_str()?)?;
            let size_bytes = entry.metadata().ok()?.len();
            Some(SegmentFile { id, size_bytes })
        });
        files.collect()
    }

    fn read(
        &self,
        segment: SegmentId,
        offset_bytes: u64,
        bytes: &mut [u8],
    ) -> Result<(), ReadFailed> {
        let file = File::open(self.path_of(segment)).map_err(|_| ReadFailed)?;
        file.read_exact_at(bytes, offset_bytes).map_err(|_| ReadFailed)?;
        // The disk reads the next piece while the caller checks this one. The WAL is read once, and
        // its cached pages would take memory outside the budget. Both calls are only advice, so a
        // failure does not matter.
        let size_bytes = NonZeroU64::new(bytes.len() as u64);
        let _ = fadvise(&file, offset_bytes + bytes.len() as u64, size_bytes, Advice::WillNeed);
        let _ = fadvise(&file, offset_bytes, size_bytes, Advice::DontNeed);
        Ok(())
    }
}

fn name_of(segment: SegmentId) -> String {
    format!("{:016x}{SUFFIX}", segment.0)
}

/// Whether a file of this name is a segment.
pub(crate) fn is_segment(name: &OsStr) -> bool {
    name.to_str().and_then(segment_of).is_some()
}

/// Parses a file name. Returns `None` unless it is exactly what [`name_of`] produces. `u64::MAX` is
/// not a valid ID, because no segment could follow it.
fn segment_of(name: &str) -> Option<SegmentId> {
    let number = u64::from_str_radix(name.strip_suffix(SUFFIX)?, 16).ok()?;
    let segment = SegmentId(number);
    (number < u64::MAX && name_of(segment) == name).then_some(segment)
}

const SUFFIX: &str = ".wal";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_names_are_segments() {
        let directory = tempfile::tempdir().unwrap();
        let strangers = [
            "1.wal",
            "+1.wal",
            "00000000000001a.wal",
            "000000000000001A.wal",
            "+00000000000001a.wal",
            "0000000000000001a.wal",
            "ffffffffffffffff.wal",
            "000000000000001a.wal.old",
            "000000000000001a",
            ".wal",
            "preparing-000000000000001b",
        ];
        for name in strangers.iter().chain(&["000000000000001a.wal"]) {
            std::fs::write(directory.path().join(name), [7; 10]).unwrap();
        }
        let files = SegmentFiles::new(directory.path());
        assert_eq!(files.segments(), [SegmentFile { id: SegmentId(26), size_bytes: 10 }]);
        let mut bytes = [0; 4];
        files.read(SegmentId(26), 6, &mut bytes).unwrap();
        assert_eq!(bytes, [7; 4]);
        assert_eq!(files.read(SegmentId(26), 7, &mut bytes), Err(ReadFailed));
        assert_eq!(files.read(SegmentId(1), 0, &mut bytes), Err(ReadFailed));
    }
}
