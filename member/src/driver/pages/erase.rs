//! Takes the contents of pages out of a file.
//!
//! Source: fallocate(2), lseek(2).

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use engine::page::map::PAGE_SIZE_BYTES;
use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
use rustix::io::{Errno, retry_on_intr};

/// The size of each write of zeros.
const ZEROS_BYTES: usize = 128 << 10;

/// Returns the disk space of a range of bytes to the file system.
pub(super) fn punch(file: &File, bytes: Range<u64>) -> Result<(), Errno> {
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    retry_on_intr(|| fallocate(file, flags, bytes.start, bytes.end - bytes.start))
}

/// The bytes of a run of pages, given as (first page, count).
pub(super) fn bytes_of((first, count): (u64, u64)) -> Range<u64> {
    let offset = |page: u64| page.saturating_mul(PAGE_SIZE_BYTES as u64);
    offset(first)..offset(first + count)
}

/// Makes runs of pages read as zeros, as far as the file reaches. Where no hole can be punched, it writes
/// zeros. Returns whether it has written any.
pub(super) fn erase(file: &File, runs: &[(u64, u64)]) -> io::Result<bool> {
    erase_with(file, runs, punch)
}

fn erase_with(
    file: &File,
    runs: &[(u64, u64)],
    punch: impl Fn(&File, Range<u64>) -> Result<(), Errno>,
) -> io::Result<bool> {
    let (size_bytes, mut has_written) = (file.metadata()?.len(), false);
    for bytes in runs.iter().copied().map(bytes_of) {
        // Most runs are holes already, and looking costs less than punching.
        let start = match seek(file, SeekFrom::Data(bytes.start)) {
            Err(Errno::NXIO) => continue,
            found => found.unwrap_or(bytes.start),
        };
        let end = bytes.end.min(size_bytes);
        if start < end && punch(file, start..end).is_err() {
            let zeros = vec![0; ZEROS_BYTES];
            for offset in (start..end).step_by(ZEROS_BYTES) {
                file.write_all_at(&zeros[..ZEROS_BYTES.min((end - offset) as usize)], offset)?;
            }
            has_written = true;
        }
    }
    Ok(has_written)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_erased_with_or_without_holes_and_the_file_keeps_its_size() {
        for can_punch in [true, false] {
            let file = tempfile::tempfile().unwrap();
            let mut bytes = vec![7; 100 * PAGE_SIZE_BYTES];
            file.write_all_at(&bytes, 0).unwrap();
            let punch = |file: &File, bytes| {
                if can_punch { punch(file, bytes) } else { Err(Errno::OPNOTSUPP) }
            };
            let runs = [(2, 1), (10, 40), (98, u64::MAX - 98), (200, 1)];
            assert_eq!(erase_with(&file, &runs, punch).unwrap(), !can_punch);
            assert_eq!(file.metadata().unwrap().len(), bytes.len() as u64);
            file.read_exact_at(&mut bytes, 0).unwrap();
            for (number, page) in bytes.chunks(PAGE_SIZE_BYTES).enumerate() {
                let expected = if matches!(number, 2 | 10..50 | 98..) { 0 } else { 7 };
                assert!(page.iter().all(|byte| *byte == expected), "page {number}");
            }
        }
    }
}
