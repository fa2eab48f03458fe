//! The segments of one WAL, read while their member may be writing them.
//!
//! Invariant: a gap that recovery finds counts only if it is found at the same place again: what a
//! running member wrote between two reads looks like one, and moves.

use std::path::Path;

use engine::wal::limits::{SEGMENT_FIRST_SIZE_BYTES, SEGMENT_SIZE_BYTES};
use engine::wal::position::{GroupId, WalPosition};
use engine::wal::recovered::{Gap, RecoverError, Recovered};
use engine::wal::recovery::recover_history;
use engine::wal::source::SegmentSource;
use engine::wal::writer::SegmentFile;

use super::READ_ATTEMPTS_MAX;
use crate::segment_files::SegmentFiles;

/// The files of one WAL, for reading.
#[derive(Debug)]
pub(super) struct Segments {
    files: SegmentFiles,
}

impl Segments {
    pub(super) fn new(path: &Path) -> Segments {
        Segments { files: SegmentFiles::new(path) }
    }

    /// Whether there is none.
    pub(super) fn is_empty(&self) -> bool {
        self.files.segments().is_empty()
    }

    /// What the WAL holds; what is damaged in it is damaged twice.
    ///
    /// # Errors
    /// As [`recover_history`]: none of it can be understood.
    pub(super) fn recover(&self) -> Result<Recovered, RecoverError> {
        let mut before = None;
        let mut attempts = 0;
        loop {
            attempts += 1;
            let recovered = recover_history(&self.files);
            let damage = WalCorruption::of(&recovered);
            let is_settled = damage == WalCorruption::default() || before.as_ref() == Some(&damage);
            if is_settled || attempts == READ_ATTEMPTS_MAX {
                return recovered;
            }
            before = Some(damage);
        }
    }
}

/// What is wrong with a group's part of a WAL.
#[derive(Debug, PartialEq, Eq)]
struct GroupCorruption {
    group: GroupId,
    missing: Vec<(u64, u64)>,
    is_corrupt: bool,
}

/// What is wrong with a WAL, to be compared with another look at it.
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
            let is_damaged = group.state.is_corrupt;
            let is_whole = !is_damaged && group.missing.is_empty();
            (!is_whole).then(|| GroupCorruption {
                group: *id,
                missing: group.missing.clone(),
                is_corrupt: is_damaged,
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

/// Whether something that was synced is not there any more.
pub(super) fn is_corrupt(recovered: &Recovered) -> bool {
    let is_group_damaged =
        recovered.groups.values().any(|group| group.state.is_corrupt || !group.missing.is_empty());
    is_group_damaged
        || corrupt_gaps(recovered).next().is_some()
        || recovered.segments.iter().any(is_truncated)
}

/// The gaps that lie where the log is still needed: behind the last segment that was released. The
/// first ones to be released wait as files to be used again, and the chain between them and the
/// rest is broken on purpose.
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

/// Whether a file has another size than those that segments are made of: no crash does that.
pub(crate) fn is_truncated(file: &SegmentFile) -> bool {
    ![SEGMENT_FIRST_SIZE_BYTES, SEGMENT_SIZE_BYTES].contains(&file.size_bytes)
}
