//! Space on the disk that is held back: a file of blocks that were never written, given up piece by
//! piece when the disk is full, so that what the member has promised to store still fits.
//!
//! Invariants: `held_bytes` is the file's length, and all of it is allocated; a reserve that gave
//! something up is short until all of it is there again; a reserve that the file system cannot make
//! is none, and never short.
//! Source: storage.md, Pages 7.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use shard::input::Input;

use crate::error::is_disk_full;

/// The file's name in the data directory.
const NAME: &str = "reserve";
/// What two intervals, a compaction and a WAL segment take at most: pages of the tree are written
/// anew in every interval, segments are made in full.
const SIZE_BYTES_MAX: u64 = 320 << 20;
/// A segment and some pages.
const SIZE_BYTES_MIN: u64 = 96 << 20;
/// Between the two it is this part of the disk.
const DISK_SHARE: u64 = 32;
/// And never more than this part.
const DISK_SHARE_MAX: u64 = 8;
/// It is given up in pieces of this size.
const PIECE_SIZE_BYTES: u64 = 16 << 20;
/// Before it is made again this much more is free, in eighths of it: what is nearly full again at
/// once would only go back and forth.
const SLACK_EIGHTHS: u64 = 2;

/// See the file's head.
#[derive(Debug)]
pub struct SpaceReserve {
    file: File,
    size_bytes: u64,
    held_bytes: Mutex<u64>,
    /// Pieces that were ever given up.
    released_count: AtomicU64,
    is_depleted: AtomicBool,
}

/// Does what needs space, with a reserve where there is one.
///
/// # Errors
/// Those of `work`; see [`SpaceReserve::with_room`].
pub fn retry_if_full<T>(
    reserve: Option<&Arc<SpaceReserve>>,
    mut work: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    match reserve {
        Some(reserve) => reserve.retry_if_full(work),
        None => work(),
    }
}

impl SpaceReserve {
    /// Makes the reserve of a data directory, of `size_bytes` or of the usual size; 0 is none. Where
    /// there is no room for it, it is short from the beginning.
    ///
    /// # Errors
    /// The file cannot be made.
    pub fn open(directory: &Path, size_bytes: Option<u64>) -> io::Result<SpaceReserve> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(directory.join(NAME))?;
        let disk = fstatvfs(&file)?;
        let disk_bytes = disk.f_blocks * disk.f_frsize;
        let usual_bytes = (disk_bytes / DISK_SHARE)
            .clamp(SIZE_BYTES_MIN, SIZE_BYTES_MAX)
            .min(disk_bytes / DISK_SHARE_MAX);
        let mut reserve = SpaceReserve {
            // Truncating inside a block rewrites that block, which needs space on btrfs.
            size_bytes: size_bytes.unwrap_or(usual_bytes).next_multiple_of(disk.f_frsize.max(1)),
            held_bytes: Mutex::new(0),
            released_count: AtomicU64::new(0),
            is_depleted: AtomicBool::new(false),
            file,
        };
        let found = reserve.file.metadata()?;
        // Blocks that a copy of the directory left out are no reserve.
        let is_whole = found.len() <= found.blocks() * BLOCK_SIZE_BYTES;
        let held_bytes = if is_whole { found.len().min(reserve.size_bytes) } else { 0 };
        reserve.file.set_len(held_bytes)?;
        match reserve.extend(held_bytes) {
            Ok(()) => *reserve.held() = reserve.size_bytes,
            Err(error) if is_disk_full(&error) => {
                *reserve.held() = held_bytes;
                reserve.is_depleted.store(true, Ordering::Release);
            }
            Err(_) => {
                // The file system has no such thing: what is full ends the process, as ever.
                reserve.size_bytes = 0;
                reserve.file.set_len(0)?;
            }
        }
        Ok(reserve)
    }

    /// The reserve for what lies at `path`: none where that takes its space from another disk.
    pub fn if_same_disk(self: &Arc<SpaceReserve>, path: &Path) -> Option<Arc<SpaceReserve>> {
        let device = |found: io::Result<std::fs::Metadata>| found.ok().map(|found| found.dev());
        let is_one_disk = device(std::fs::metadata(path)) == device(self.file.metadata());
        is_one_disk.then(|| Arc::clone(self))
    }

    /// Whether something of it was given up, or never had.
    pub fn is_depleted(&self) -> bool {
        self.is_depleted.load(Ordering::Acquire)
    }

    /// Does what needs space; while the disk is full, gives up pieces of the reserve for it.
    ///
    /// # Errors
    /// Those of `work`; that the disk is full only when nothing is left to give up.
    pub fn retry_if_full<T>(&self, mut work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        loop {
            let given_count = self.released_count.load(Ordering::Acquire);
            match work() {
                Err(error) if is_disk_full(&error) && self.release_piece(given_count) => {}
                outcome => return outcome,
            }
        }
    }

    /// Makes it whole again if there is room for it and some more.
    ///
    /// # Errors
    /// The file system fails otherwise than by being full.
    pub fn restore(&self) -> io::Result<()> {
        let mut held_bytes = self.held();
        let missing_bytes = self.size_bytes - *held_bytes;
        let disk = fstatvfs(&self.file)?;
        let free_bytes = disk.f_bavail * disk.f_frsize;
        if !self.is_depleted() || free_bytes < missing_bytes + self.size_bytes / 8 * SLACK_EIGHTHS {
            return Ok(());
        }
        match self.extend(*held_bytes) {
            Ok(()) => {
                *held_bytes = self.size_bytes;
                self.is_depleted.store(false, Ordering::Release);
                Ok(())
            }
            Err(error) if is_disk_full(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// A piece less; false when nothing is left. Who saw `given_count` before it found the disk full may
    /// have room by what another thread gave up since.
    fn release_piece(&self, given_count: u64) -> bool {
        let mut held_bytes = self.held();
        if self.released_count.load(Ordering::Acquire) != given_count {
            return true;
        }
        if *held_bytes == 0 {
            return false;
        }
        let left_bytes = held_bytes.saturating_sub(PIECE_SIZE_BYTES);
        // Synced, since blocks may be taken again only when their file has let go of them for good.
        let given = self.file.set_len(left_bytes).and_then(|()| self.file.sync_all());
        if given.is_ok() {
            *held_bytes = left_bytes;
            self.released_count.fetch_add(1, Ordering::Release);
            self.is_depleted.store(true, Ordering::Release);
        }
        given.is_ok()
    }

    /// Allocates what is missing, all of it or nothing.
    fn extend(&self, held_bytes: u64) -> io::Result<()> {
        assert!(held_bytes <= self.size_bytes);
        // One call per piece, with the boundaries at which `give_up` truncates: btrfs frees an extent
        // only when no part of it is referenced.
        let pieces = (self.size_bytes - held_bytes).div_ceil(PIECE_SIZE_BYTES);
        let allocated = (0..pieces).rev().try_for_each(|pieces_after| {
            let end = self.size_bytes - pieces_after * PIECE_SIZE_BYTES;
            let start = end.saturating_sub(PIECE_SIZE_BYTES).max(held_bytes);
            rustix::io::retry_on_intr(|| {
                fallocate(&self.file, FallocateFlags::empty(), start, end - start)
            })
        });
        if allocated.is_err() {
            self.file.set_len(held_bytes)?;
        }
        Ok(allocated?)
    }

    fn held(&self) -> std::sync::MutexGuard<'_, u64> {
        self.held_bytes.lock().expect("a panic ends the process")
    }
}

/// What a core knows of the reserve, and has told its program.
#[derive(Debug)]
pub struct ReserveMonitor {
    reserve: Option<Arc<SpaceReserve>>,
    is_reported_depleted: bool,
    next_restore_us: u64,
}

impl ReserveMonitor {
    /// Nothing was told yet.
    pub fn new(reserve: Option<Arc<SpaceReserve>>) -> ReserveMonitor {
        ReserveMonitor { reserve, is_reported_depleted: false, next_restore_us: 0 }
    }

    /// What is to be told, if that has changed.
    pub fn take_change(&mut self) -> Option<Input> {
        let is_short = self.reserve.as_ref().is_some_and(|reserve| reserve.is_depleted());
        if is_short == self.is_reported_depleted {
            return None;
        }
        self.is_reported_depleted = is_short;
        Some(Input::DiskSpaceLow { is_low: is_short })
    }

    /// Whether it is time to try to make the reserve whole.
    pub fn wants_restore(&mut self, now_us: u64) -> bool {
        if !self.is_reported_depleted || now_us < self.next_restore_us {
            return false;
        }
        self.next_restore_us = now_us + RESTORE_INTERVAL_US;
        true
    }
}

/// Distance of the attempts to make it whole again.
const RESTORE_INTERVAL_US: u64 = 2_000_000;
/// What `st_blocks` counts in (stat(2)).
const BLOCK_SIZE_BYTES: u64 = 512;

#[cfg(test)]
mod tests {
    use super::*;

    fn allocated_bytes(directory: &Path) -> u64 {
        std::fs::metadata(directory.join(NAME)).unwrap().blocks() * BLOCK_SIZE_BYTES
    }

    #[test]
    fn a_full_disk_is_retried_until_the_reserve_is_used_up() {
        let directory = tempfile::tempdir().unwrap();
        let size_bytes = 2 * PIECE_SIZE_BYTES + 4096;
        let reserve = SpaceReserve::open(directory.path(), Some(size_bytes)).unwrap();
        assert_eq!(allocated_bytes(directory.path()), size_bytes);
        assert!(!reserve.is_depleted());
        let full = || Err::<(), _>(io::Error::from(io::ErrorKind::StorageFull));
        let mut tries = 0;
        let outcome = reserve.retry_if_full(|| {
            tries += 1;
            if tries == 3 { Ok(()) } else { full() }
        });
        assert!(outcome.is_ok() && reserve.is_depleted());
        assert_eq!(allocated_bytes(directory.path()), 4096);
        let mut tries = 0;
        let outcome = reserve.retry_if_full(|| {
            tries += 1;
            full()
        });
        assert_eq!(tries, 2, "one for the last piece, one without");
        assert!(is_disk_full(&outcome.unwrap_err()));
        assert_eq!(allocated_bytes(directory.path()), 0);
        reserve.restore().unwrap();
        assert!(!reserve.is_depleted(), "this disk is not full");
        assert_eq!(allocated_bytes(directory.path()), size_bytes);
    }

    #[test]
    fn concurrent_writers_both_retry_after_the_last_piece_is_released() {
        let directory = tempfile::tempdir().unwrap();
        let reserve = SpaceReserve::open(directory.path(), Some(PIECE_SIZE_BYTES)).unwrap();
        // As if each thread met the full disk before the other one asked for room.
        let full_once = |tries: u32| match tries {
            1 => Err(io::Error::from(io::ErrorKind::StorageFull)),
            _ => Ok(()),
        };
        let (mut tries, mut other_tries) = (0, 0);
        let outcome = reserve.retry_if_full(|| {
            tries += 1;
            if tries == 1 {
                let other = reserve.retry_if_full(|| {
                    other_tries += 1;
                    full_once(other_tries)
                });
                assert!(other.is_ok());
            }
            full_once(tries)
        });
        assert!(outcome.is_ok(), "there is room now");
        assert_eq!((tries, other_tries), (2, 2));
    }

    #[test]
    fn other_errors_are_not_retried() {
        let directory = tempfile::tempdir().unwrap();
        let reserve = SpaceReserve::open(directory.path(), Some(PIECE_SIZE_BYTES)).unwrap();
        let mut tries = 0;
        let outcome = reserve.retry_if_full(|| {
            tries += 1;
            Err::<(), _>(io::Error::from(io::ErrorKind::PermissionDenied))
        });
        assert!(outcome.is_err() && tries == 1 && !reserve.is_depleted());
    }

    #[test]
    fn reopening_grows_shrinks_or_disables_the_reserve() {
        let directory = tempfile::tempdir().unwrap();
        for size_bytes in [4096, 1 << 20, 8192, 0] {
            let reserve = SpaceReserve::open(directory.path(), Some(size_bytes)).unwrap();
            assert!(!reserve.is_depleted());
            assert_eq!(allocated_bytes(directory.path()), size_bytes);
        }
        // A hole of the right length holds nothing.
        File::create(directory.path().join(NAME)).unwrap().set_len(1 << 20).unwrap();
        SpaceReserve::open(directory.path(), Some(1 << 20)).unwrap();
        assert_eq!(allocated_bytes(directory.path()), 1 << 20);
    }
}
