//! Makes the kernel write a file's dirty pages to disk in small batches while the file is being
//! written, so that they do not all go out in one burst when the file is synced.
//!
//! A sync of another file on the same disk, such as the WAL, queues behind the writes in progress,
//! so small batches delay that sync less. The kernel merges adjacent pages of a batch into one
//! request. Write-back does not make data durable; only a sync does.
//!
//! overlayfs does not pass `sync_file_range` on to the file that holds the data. There, each batch is
//! synced instead. A sync costs more, so the batch is larger while the disk finishes it quickly.
//!
//! Invariants:
//! - Each `WriteBack` has at most two unfinished batches: one that is being filled, and one that is
//!   being written to disk.
//!
//! Source: sync_file_range(2).

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use engine::page::map::PAGE_SIZE_BYTES;
use rustix::fs::{FsWord, fstatfs};

use super::page_cache::drop_cached;

/// Counts the bytes written to a file whose write-back has not started. Use one per writer and
/// file.
#[derive(Debug, Default)]
pub struct WriteBack {
    dirty_bytes: usize,
    /// Whether the file is on overlayfs, from its first write on.
    is_on_overlay: Option<bool>,
    /// The last batch on overlayfs took too long.
    is_disk_slow: bool,
}

impl WriteBack {
    /// Records a write. Once a batch is full, waits for the previous batch, starts writing back
    /// this one and returns true.
    ///
    /// # Errors
    /// Writing back earlier data failed.
    pub fn wrote(&mut self, file: &File, size_bytes: usize) -> io::Result<bool> {
        self.dirty_bytes += size_bytes;
        if *self.is_on_overlay.get_or_insert_with(|| is_on_overlay(file)) {
            let batch_bytes =
                if self.is_disk_slow { BATCH_SIZE_BYTES } else { OVERLAY_BATCH_SIZE_BYTES };
            if self.dirty_bytes < batch_bytes {
                return Ok(false);
            }
            let (started, size_bytes) = (Instant::now(), std::mem::take(&mut self.dirty_bytes));
            file.sync_data()?;
            let share = size_bytes as f64 / OVERLAY_BATCH_SIZE_BYTES as f64;
            self.is_disk_slow = OVERLAY_BATCH_TIME_MAX.mul_f64(share) < started.elapsed();
            return Ok(true);
        }
        if self.dirty_bytes < BATCH_SIZE_BYTES {
            return Ok(false);
        }
        self.start_remainder(file).map(|()| true)
    }

    /// Starts writing back a partial batch, except on overlayfs. Call this when no further write is
    /// imminent.
    ///
    /// # Errors
    /// Writing back earlier data failed.
    pub fn start_remainder(&mut self, file: &File) -> io::Result<()> {
        if self.is_on_overlay == Some(true) {
            return Ok(());
        }
        let is_empty = std::mem::take(&mut self.dirty_bytes) == 0;
        if is_empty { Ok(()) } else { start_write_back(file) }
    }

    /// Waits until no page of the file is dirty. Unlike a sync, this neither commits the file system's journal
    /// nor flushes the disk's cache, except on overlayfs.
    ///
    /// # Errors
    /// Writing back failed.
    pub fn finish(&self, file: &File) -> io::Result<()> {
        match self.is_on_overlay {
            Some(true) => file.sync_data(),
            _ => write_back(file, libc::SYNC_FILE_RANGE_WAIT_AFTER),
        }
    }
}

/// Like [`WriteBack`], but also drops each batch from the page cache once it is on the disk.
#[derive(Debug, Default)]
pub struct DropBehind {
    write_back: WriteBack,
    /// The pages of the batch that is being filled.
    filling: Vec<Range<u64>>,
    /// The pages of the batch that is being written to disk.
    writing: Vec<Range<u64>>,
}

impl DropBehind {
    /// Records a write of whole pages.
    ///
    /// # Errors
    /// Writing back earlier data failed.
    pub fn wrote(&mut self, file: &File, first: u64, size_bytes: usize) -> io::Result<()> {
        let end = first + (size_bytes / PAGE_SIZE_BYTES) as u64;
        match self.filling.last_mut() {
            Some(last) if last.end == first => last.end = end,
            _ => self.filling.push(first..end),
        }
        if self.write_back.wrote(file, size_bytes)? {
            self.writing.drain(..).for_each(|pages| drop_cached(file, pages));
            std::mem::swap(&mut self.filling, &mut self.writing);
        }
        Ok(())
    }

    /// Drops the last two batches. Call this after a sync.
    pub fn synced(&mut self, file: &File) {
        let DropBehind { filling, writing, .. } = std::mem::take(self);
        writing.into_iter().chain(filling).for_each(|pages| drop_cached(file, pages));
    }
}

fn is_on_overlay(file: &File) -> bool {
    fstatfs(file).is_ok_and(|file_system| file_system.f_type == OVERLAY_MAGIC)
}

/// Waits for the file's write-back in progress, then starts it for all remaining dirty pages.
pub(super) fn start_write_back(file: &File) -> io::Result<()> {
    write_back(file, 0)
}

fn write_back(file: &File, further_flags: libc::c_uint) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE | further_flags;
    // SAFETY: the call touches no memory of this process, and the descriptor is open as long as
    // `file` is borrowed.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } == 0 {
        return Ok(());
    }
    ignore_unsupported(io::Error::last_os_error())
}

/// Ignores the errors that mean `sync_file_range` is unsupported, which only costs latency. Any
/// other error may be a failed write, which the final sync would not report again.
fn ignore_unsupported(error: io::Error) -> io::Result<()> {
    match error.raw_os_error() {
        Some(libc::ENOSYS | libc::ESPIPE) => Ok(()),
        _ => Err(error),
    }
}

/// Large enough for an efficient disk request, and small enough to take well under a millisecond.
const BATCH_SIZE_BYTES: usize = 256 << 10;
const OVERLAY_BATCH_SIZE_BYTES: usize = 2 << 20;
const OVERLAY_BATCH_TIME_MAX: Duration = Duration::from_millis(250);
/// The magic number of overlayfs in statfs(2).
const OVERLAY_MAGIC: FsWord = 0x794c_7630;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    /// In a container, the temporary directory itself may be on overlayfs.
    fn without_overlay() -> WriteBack {
        WriteBack { is_on_overlay: Some(false), ..WriteBack::default() }
    }

    #[test]
    fn write_back_starts_once_per_batch() {
        let file = tempfile::tempfile().unwrap();
        let mut write_back = without_overlay();
        let page = vec![7; 4096];
        let pieces = (0..200_u64)
            .filter(|n| {
                // Write backwards, leaving holes.
                file.write_all_at(&page, (200 - n) * 8192).unwrap();
                write_back.wrote(&file, page.len()).unwrap()
            })
            .count();
        assert_eq!(pieces, 200 * 4096 / BATCH_SIZE_BYTES);
        assert!(
            write_back.wrote(&file, BATCH_SIZE_BYTES).unwrap(),
            "one large write fills a batch"
        );
    }

    #[test]
    fn a_partial_batch_can_be_started() {
        let file = tempfile::tempfile().unwrap();
        let mut write_back = without_overlay();
        file.write_all_at(&[7; 4096], 0).unwrap();
        assert!(!write_back.wrote(&file, 4096).unwrap());
        write_back.start_remainder(&file).unwrap();
        assert_eq!(write_back.dirty_bytes, 0);
        assert!(
            !write_back.wrote(&file, BATCH_SIZE_BYTES - 4096).unwrap(),
            "the partial batch is not counted again"
        );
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
