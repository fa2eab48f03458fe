//! Bytes written through the page cache leave for the disk as they come, little at a time.
//!
//! Whoever syncs something else on the same disk, the log first of all, stands behind what is being
//! written: a burst left to a sync at the end is felt there, the same bytes in small pieces are less
//! so. What lies side by side in the file goes in one request, whatever order it was written in.
//! Invariant: of one writer at most two pieces are on their way. This makes nothing durable: that
//! is what a sync is for.
//! Source: sync_file_range(2).

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// How much of a file has not begun to be written back; one writer, one file at a time.
#[derive(Debug, Default)]
pub struct WriteBack {
    dirty_bytes: usize,
}

impl WriteBack {
    /// Bytes were written: once there are enough of them, waits for the piece before and begins to
    /// write this one back. Says whether it did.
    ///
    /// # Errors
    /// What the disk says of bytes written before.
    pub fn wrote(&mut self, file: &File, size_bytes: usize) -> io::Result<bool> {
        self.dirty_bytes += size_bytes;
        if self.dirty_bytes < BATCH_SIZE_BYTES {
            return Ok(false);
        }
        self.start_remainder(file).map(|()| true)
    }

    /// Begins with what is left of a piece: the next one is some time away.
    ///
    /// # Errors
    /// What the disk says of bytes written before.
    pub fn start_remainder(&mut self, file: &File) -> io::Result<()> {
        let is_empty = std::mem::take(&mut self.dirty_bytes) == 0;
        if is_empty { Ok(()) } else { start_write_back(file) }
    }
}

/// Waits for what of the file is on its way, and begins with all that is not.
fn start_write_back(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE;
    // SAFETY: the call touches no memory of this process, and the descriptor is open as long as
    // `file` is borrowed.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } == 0 {
        return Ok(());
    }
    ignore_unsupported(io::Error::last_os_error())
}

/// A file system without the call writes back when it likes: slower for others, not wrong. Anything else may
/// be a write that failed, of which the sync at the end would not hear again.
fn ignore_unsupported(error: io::Error) -> io::Result<()> {
    match error.raw_os_error() {
        Some(libc::ENOSYS | libc::ESPIPE) => Ok(()),
        _ => Err(error),
    }
}

/// Bytes that are worth a request to the disk, and that it takes in well under a millisecond.
const BATCH_SIZE_BYTES: usize = 256 << 10;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn write_back_starts_once_per_batch() {
        let file = tempfile::tempfile().unwrap();
        let mut write_back = WriteBack::default();
        let page = vec![7; 4096];
        let pieces = (0..200_u64)
            .filter(|n| {
                // From the end to the beginning, with holes.
                file.write_all_at(&page, (200 - n) * 8192).unwrap();
                write_back.wrote(&file, page.len()).unwrap()
            })
            .count();
        assert_eq!(pieces, 200 * 4096 / BATCH_SIZE_BYTES);
        assert!(write_back.wrote(&file, BATCH_SIZE_BYTES).unwrap(), "more than a piece at once");
    }

    #[test]
    fn a_partial_batch_can_be_started() {
        let file = tempfile::tempfile().unwrap();
        let mut write_back = WriteBack::default();
        file.write_all_at(&[7; 4096], 0).unwrap();
        assert!(!write_back.wrote(&file, 4096).unwrap());
        write_back.start_remainder(&file).unwrap();
        assert_eq!(write_back.dirty_bytes, 0);
        assert!(!write_back.wrote(&file, BATCH_SIZE_BYTES - 4096).unwrap(), "it was counted twice");
    }

    #[test]
    fn a_write_that_failed_is_an_error() {
        for errno in [libc::EIO, libc::ENOSPC, libc::EINVAL] {
            assert!(ignore_unsupported(io::Error::from_raw_os_error(errno)).is_err());
        }
        assert!(ignore_unsupported(io::Error::from_raw_os_error(libc::ENOSYS)).is_ok());
    }

    #[test]
    fn an_unseekable_file_is_not_an_error() {
        let (reader, writer) = std::io::pipe().unwrap();
        let file = File::from(std::os::fd::OwnedFd::from(writer));
        assert!(WriteBack::default().wrote(&file, 1 << 20).unwrap());
        drop(reader);
    }
}
