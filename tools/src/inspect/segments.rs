//! Runs WAL recovery read-only for `corestone inspect`, on segment files that a running member may
//! be writing.
//!
//! If the member writes while the files are being read, the log can appear to have a gap. Unlike
//! real corruption, such a gap moves when the WAL is read again. So recovery is repeated until it
//! finds no corruption or the same corruption twice in a row, at most [`READ_ATTEMPTS_MAX`] times.

use std::path::Path;

use engine::wal::limits::{SEGMENT_FIRST_SIZE_BYTES, SEGMENT_SIZE_BYTES};
use engine::wal::position::{GroupId, SegmentId, WalPosition};
use engine::wal::recovered::{Gap, RecoverError, Recovered};
use engine::wal::recovery::recover_history;
use engine::wal::source::{ReadFailed, SegmentSource};
use engine::wal::writer::SegmentFile;
use indicatif::ProgressBar;
use member::base::progress;
use member::files::reading::READ_ATTEMPTS_MAX;
use member::files::segment_files::SegmentFiles;
use member::files::wal_base::is_begun;

/// Read-only access to the segment files of one WAL.
#[derive(Debug)]
pub(super) struct Segments {
    files: SegmentFiles,
}

impl Segments {
    pub(super) fn new(path: &Path) -> Segments {
        Segments { files: SegmentFiles::new(path) }
    }

    /// Whether the WAL has been created, and has not had a segment yet.
    pub(super) fn is_new(&self) -> bool {
        self.files.segments().is_empty() && is_begun(self.files.directory()).unwrap_or(false)
    }

    /// Recovers the WAL's contents, and repeats that to confirm any corruption.
    ///
    /// # Errors
    /// Fails if [`recover_history`] can make no sense of the WAL.
    pub(super) fn recover(&self) -> Result<Recovered, RecoverError> {
        let mut before = None;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let recovered = recover_history(&WithProgress::new(self.files.clone()));
            let corruption = WalCorruption::of(&recovered);
            let is_settled =
                corruption == WalCorruption::default() || before.as_ref() == Some(&corruption);
            if is_settled || attempts == READ_ATTEMPTS_MAX {
                return recovered;
            }
            before = Some(corruption);
        }
    }
}

/// Segment files with a progress bar that shows how much of them has been read.
pub(crate) struct WithProgress {
    files: SegmentFiles,
    bar: ProgressBar,
}

impl WithProgress {
    pub(crate) fn new(files: SegmentFiles) -> WithProgress {
        let size_bytes = files.segments().iter().map(|file| file.size_bytes).sum();
        WithProgress { files, bar: progress::percent("Reading the WAL", size_bytes) }
    }
}

impl SegmentSource for WithProgress {
    fn segments(&self) -> Vec<SegmentFile> {
        self.files.segments()
    }

    fn read(&self, segment: SegmentId, offset: u64, bytes: &mut [u8]) -> Result<(), ReadFailed> {
        self.bar.inc(bytes.len() as u64);
        self.files.read(segment, offset, bytes)
    }
}

/// The corruption in one Raft group's records.
#[derive(Debug, PartialEq, Eq)]
struct GroupCorruption {
    group: GroupId,
    missing: Vec<(u64, u64)>,
    is_corrupt: bool,
}

/// The corruption that one recovery found, in a form that can be compared with the next.
#[derive(Debug, Default, PartialEq, Eq)]
struct WalCorruption {
    error: Option<RecoverError>,
    gaps: Vec<WalPosition>,
    truncated: Vec<SegmentFile>,
    groups: Vec<GroupCorruption>,
}

impl WalCorruption {
    fn of(recovered: &Result<Recovered, RecoverError>) -> WalCorruption {
        let recovered = match recovered {
            Ok(recovered) => recovered,
            Err(error) => return WalCorruption { error: Some(*error), ..WalCorruption::default() },
        };
        let groups = recovered.groups.iter().filter_map(|(id, group)| {
            let is_corrupt = group.state.is_corrupt;
            let is_intact = !is_corrupt && group.missing.is_empty();
            (!is_intact).then(|| GroupCorruption {
                group: *id,
                missing: group.missing.clone(),
                is_corrupt,
            })
        });
        WalCorruption {
            error: None,
            gaps: corrupt_gaps(recovered).map(|gap| gap.from).collect(),
            truncated: recovered.segments.iter().copied().filter(is_truncated).collect(),
            groups: groups.collect(),
        }
    }
}

/// Whether any synced data is missing from the WAL.
pub(super) fn is_corrupt(recovered: &Recovered) -> bool {
    let is_group_corrupt =
        recovered.groups.values().any(|group| group.state.is_corrupt || !group.missing.is_empty());
    is_group_corrupt
        || corrupt_gaps(recovered).next().is_some()
        || recovered.segments.iter().any(is_truncated)
}

/// Returns the gaps in the newest run of consecutively numbered segments. Older files are released
/// segments that wait for reuse, so a gap after them is expected.
pub(super) fn corrupt_gaps(recovered: &Recovered) -> impl Iterator<Item = &Gap> {
    let end = recovered.end.segment();
    let mut needed = end;
    for file in recovered.segments.iter().rev().filter(|file| file.id < end) {
        if file.id.next() != needed {
            break;
        }
        needed = file.id;
    }
    recovered.gaps.iter().filter(move |gap| needed <= gap.from.segment())
}

/// Whether a file's size is not a valid segment size. A crash cannot cause that.
pub(crate) fn is_truncated(file: &SegmentFile) -> bool {
    ![SEGMENT_FIRST_SIZE_BYTES, SEGMENT_SIZE_BYTES].contains(&file.size_bytes)
}
