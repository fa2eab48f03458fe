//! Frees disk space for a start, from the parts of a WAL that hold no record. A start needs a new segment
//! in each WAL before that can release any other.
//!
//! Invariants:
//! - No segment is deleted, so no segment's number is used twice.
//! - The segments of a WAL that cannot be read completely are left as they are.
//!
//! Source: docs/design/storage.md.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::path::Path;

use engine::wal::limits::{SEGMENT_FIRST_SIZE_BYTES, SEGMENT_SIZE_BYTES};
use engine::wal::position::{SegmentFile, SegmentId};
use engine::wal::recovery::recover;
use engine::wal::source::{ReadFailed, SegmentSource};
use rustix::fs::{FallocateFlags, fallocate};

use super::files::clear_leftovers;
use crate::files::data_directory::sync_directory;
use crate::files::segment_files::SegmentFiles;

/// Deletes the incomplete segments in a WAL's directory, makes its unused large segments small, and
/// frees the rest of the last used one, which no run writes again.
///
/// # Errors
/// A file operation fails.
pub fn reclaim(directory: &Path) -> io::Result<()> {
    clear_leftovers(directory)?;
    sync_directory(directory)?;
    let source = Watched { files: SegmentFiles::new(directory), has_failed: Cell::new(false) };
    let is_large = |file: &SegmentFile| file.size_bytes == SEGMENT_SIZE_BYTES;
    if !source.segments().iter().any(is_large) {
        return Ok(());
    }
    let intact = recover(&source).ok().filter(|it| it.gaps.is_empty() && !source.has_failed.get());
    let Some(wal) = intact else { return Ok(()) };
    for unused in wal.segments.iter().filter(|it| wal.end.segment() < it.id && is_large(it)) {
        let file = File::options().write(true).open(source.files.path_of(unused.id))?;
        file.set_len(SEGMENT_FIRST_SIZE_BYTES)?;
        file.sync_all()?;
    }
    let last = wal.segments.iter().find(|it| it.id == wal.end.segment() && is_large(it));
    let end_bytes = wal.end.offset_bytes();
    if let Some(last) = last.filter(|it| end_bytes < it.size_bytes) {
        let file = File::options().write(true).open(source.files.path_of(last.id))?;
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&file, flags, end_bytes, last.size_bytes - end_bytes)?;
        file.sync_all()?;
    }
    Ok(())
}

/// Segments that remember a failed read, which recovery would take for the end of the log.
struct Watched {
    files: SegmentFiles,
    has_failed: Cell<bool>,
}

impl SegmentSource for Watched {
    fn segments(&self) -> Vec<SegmentFile> {
        self.files.segments()
    }

    fn read(&self, segment: SegmentId, offset: u64, bytes: &mut [u8]) -> Result<(), ReadFailed> {
        self.files.read(segment, offset, bytes).inspect_err(|_| self.has_failed.set(true))
    }
}
