//! Reserves disk space in a preallocated file, and releases it piece by piece when the disk is
//! full. The released space lets the member finish storing the writes that it has already accepted.
//!
//! Invariants:
//! - The file is never sparse: its length is the amount of space that it holds.
//! - Once any space is released, the reserve reports itself as depleted until it is back at its
//!   full size.
//! - Work that can wait for space leaves the end of the reserve, so that the member can start again.
//! - Spill files give up their space before the reserve releases any, or counts as depleted.
//! - If the file system cannot preallocate, the reserve has size zero and is never depleted.
//!
//! Source: docs/design/storage.md.

mod extension;
mod growth;

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use engine::wal::limits::SEGMENT_SIZE_BYTES;
use rustix::fs::{FallocateFlags, StatVfs, fallocate, fstatvfs};
use shard::input::Input;
use shard::resource_plan::HEADROOM_BYTES_PER_WAL;

pub use self::extension::ReserveExtension;
pub use self::growth::SMALL_SIZE_BYTES;
use super::spill_file::SpillSpace;
use crate::base::error::is_disk_full;

/// The file's name in the data directory.
const NAME: &str = "reserve";
/// The most that two checkpoint intervals, a compaction and a WAL segment need. Each interval
/// writes new copies of its tree pages, and segments are allocated in full.
const SIZE_BYTES_MAX: u64 = 320 << 20;
/// Enough for a WAL segment and some pages.
const SIZE_BYTES_MIN: u64 = 96 << 20;
/// Between the minimum and the maximum, the reserve is the disk size divided by this.
const DISK_SHARE: u64 = 32;
/// The reserve never exceeds the disk size divided by this, even if that is below the minimum.
const DISK_SHARE_MAX: u64 = 8;
/// The amount released at a time.
const PIECE_SIZE_BYTES: u64 = 16 << 20;
/// The free space that must remain after a restore, in eighths of the reserve's size. It keeps a
/// nearly full disk from alternating between restoring and releasing.
const SLACK_EIGHTHS: u64 = 2;
/// The end of the reserve is kept for work that cannot wait, such as the small writes of a start.
const KEPT_BYTES_MAX: u64 = 4 << 20;
/// The kept end never exceeds the reserve's size divided by this.
const KEPT_SHARE_MAX: u64 = 16;
/// The amount of the kept end that is released at a time.
const KEPT_PIECE_SIZE_BYTES: u64 = 64 << 10;
/// The free space that several WALs need besides the reserve never exceeds the disk size divided by this.
const HEADROOM_SHARE_MAX: u64 = 4;
/// Optional uses of the disk need this much free space for each WAL: for a large segment, for the pages
/// that two of them turn into, and one to spare.
pub(crate) const PLENTY_BYTES_PER_WAL: u64 = 4 * SEGMENT_SIZE_BYTES;
const _: () = assert!(HEADROOM_BYTES_PER_WAL <= PLENTY_BYTES_PER_WAL);
/// The pause between the attempts of a write that waits for space.
const WAIT_INTERVAL: Duration = Duration::from_millis(250);

/// The preallocated file, shared by all threads that write to its file system.
#[derive(Debug)]
pub struct SpaceReserve {
    file: File,
    usual_bytes: u64,
    /// The size without extensions, and their sum. They change only under the lock of `held_bytes`.
    size_bytes: AtomicU64,
    extended_bytes: AtomicU64,
    /// The file's length, all of which is allocated.
    held_bytes: Mutex<u64>,
    /// How often space has been released, from the reserve or from spill files.
    released_count: AtomicU64,
    is_depleted: AtomicBool,
    /// The number of WALs in use on this file system.
    wals: AtomicU64,
    spills: Arc<SpillSpace>,
}

/// Runs `work`. If there is a reserve, retries on a full disk as [`SpaceReserve::retry_if_full`]
/// does.
///
/// # Errors
/// The error of the last attempt.
pub fn retry_if_full<T>(
    reserve: Option<&Arc<SpaceReserve>>,
    mut work: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    match reserve {
        Some(reserve) => reserve.retry_if_full(work),
        None => work(),
    }
}

/// Like [`retry_if_full`], but blocks until the disk has space when the reserve is used up.
///
/// # Errors
/// The error of the last attempt. It is a full disk only if there is no reserve.
pub fn wait_if_full<T>(
    reserve: Option<&Arc<SpaceReserve>>,
    mut work: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let Some(reserve) = reserve else { return work() };
    loop {
        match reserve.retry_sparingly(&mut work) {
            Err(error) if is_disk_full(&error) && reserve.is_enabled() => {
                std::thread::sleep(WAIT_INTERVAL)
            }
            outcome => return outcome,
        }
    }
}

/// The size of the reserve on a file system of `disk_bytes`, unless a flag sets it.
pub fn default_size_bytes(disk_bytes: u64) -> u64 {
    (disk_bytes / DISK_SHARE).clamp(SIZE_BYTES_MIN, SIZE_BYTES_MAX).min(disk_bytes / DISK_SHARE_MAX)
}

fn usual_size_bytes(disk: &StatVfs) -> u64 {
    whole_blocks(default_size_bytes(disk.f_blocks * disk.f_frsize), disk)
}

/// Truncating inside a block rewrites that block, which needs space on btrfs.
fn whole_blocks(size_bytes: u64, disk: &StatVfs) -> u64 {
    size_bytes.next_multiple_of(disk.f_frsize.max(1))
}

impl SpaceReserve {
    /// Opens or creates the reserve of a data directory. `size_bytes` overrides the default size,
    /// and 0 disables the reserve. If the disk lacks the space, the reserve starts out depleted.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn open(directory: &Path, size_bytes: Option<u64>) -> io::Result<SpaceReserve> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(directory.join(NAME))?;
        let disk = fstatvfs(&file)?;
        let size_bytes = size_bytes.map_or(usual_size_bytes(&disk), |it| whole_blocks(it, &disk));
        let mut reserve = SpaceReserve {
            usual_bytes: size_bytes,
            size_bytes: AtomicU64::new(size_bytes),
            extended_bytes: AtomicU64::new(0),
            held_bytes: Mutex::new(0),
            released_count: AtomicU64::new(0),
            is_depleted: AtomicBool::new(false),
            wals: AtomicU64::new(0),
            spills: SpillSpace::new(directory.to_path_buf()),
            file,
        };
        let found = reserve.file.metadata()?;
        // A sparse file, as copying the directory can produce, reserves nothing.
        let is_allocated = found.len() <= found.blocks() * BLOCK_SIZE_BYTES;
        let held_bytes = if is_allocated { found.len().min(size_bytes) } else { 0 };
        reserve.file.set_len(held_bytes)?;
        match reserve.extend(held_bytes, size_bytes) {
            Ok(()) => *reserve.held() = size_bytes,
            Err(error) if is_disk_full(&error) => {
                *reserve.held() = held_bytes;
                reserve.is_depleted.store(true, Ordering::Release);
            }
            Err(_) => {
                // The file system cannot preallocate. Without a reserve, a full disk ends the
                // process.
                (reserve.usual_bytes, reserve.size_bytes) = (0, AtomicU64::new(0));
                reserve.file.set_len(0)?;
            }
        }
        Ok(reserve)
    }

    /// Returns the reserve if `path` is on the same file system.
    pub fn if_same_disk(self: &Arc<SpaceReserve>, path: &Path) -> Option<Arc<SpaceReserve>> {
        let device = |found: io::Result<std::fs::Metadata>| found.ok().map(|found| found.dev());
        let is_one_disk = device(std::fs::metadata(path)) == device(self.file.metadata());
        is_one_disk.then(|| Arc::clone(self))
    }

    /// The usual size, or 0 if the reserve is disabled.
    pub fn usual_bytes(&self) -> u64 {
        self.usual_bytes
    }

    /// The size when the reserve is complete. Only that of a lone member can be below the usual size.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    /// Whether the reserve holds any space when it is complete.
    pub fn is_enabled(&self) -> bool {
        0 < self.usual_bytes
    }

    /// Counts one more WAL as being in use on this file system.
    pub fn add_wal(&self) {
        self.wals.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of WALs in use on this file system.
    pub fn wals(&self) -> u64 {
        self.wals.load(Ordering::Relaxed)
    }

    /// The spill files of the data directory.
    pub fn spills(&self) -> &Arc<SpillSpace> {
        &self.spills
    }

    /// The free space below which spill files get none. It covers a restore of the reserve.
    pub fn plenty_bytes(&self) -> u64 {
        let restore_bytes = if self.is_depleted() { 2 * self.size_bytes() } else { 0 };
        self.wals().max(1) * PLENTY_BYTES_PER_WAL + restore_bytes
    }

    /// Reclaims the spill files if the disk no longer has plenty of space.
    pub fn review_spills(&self) {
        if fstatvfs(&self.file).is_ok_and(|it| it.f_bavail * it.f_frsize < self.plenty_bytes()) {
            self.reclaim_spills();
        }
    }

    /// Reclaims the spill files. Returns whether the disk may have more space now.
    pub fn reclaim_spills(&self) -> bool {
        self.release_piece(self.released_count.load(Ordering::Acquire), u64::MAX)
    }

    /// Counts the reserve as depleted if the disk lacks the free space that several WALs need
    /// besides it.
    pub fn check_headroom(&self, disk: &StatVfs) {
        if self.is_enabled() && disk.f_bavail * disk.f_frsize < self.headroom_bytes(disk) {
            self.is_depleted.store(true, Ordering::Release);
        }
    }

    /// Whether the reserve, or the free space that several WALs need besides it, is too small.
    pub fn is_depleted(&self) -> bool {
        self.is_depleted.load(Ordering::Acquire)
    }

    /// Runs `work`. While it fails because the disk is full, releases a piece of the reserve and
    /// retries.
    ///
    /// # Errors
    /// The error of the last attempt. It is a full disk only if the reserve is used up.
    pub fn retry_if_full<T>(&self, work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        self.retry_down_to(0, work)
    }

    /// Like [`SpaceReserve::retry_if_full`], for work that can be repeated later. It leaves the end
    /// of the reserve.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub fn retry_sparingly<T>(&self, work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        self.retry_down_to(self.kept_bytes(), work)
    }

    /// Like [`SpaceReserve::retry_if_full`], for work that may take the space of spill files only.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub fn retry_without_spills<T>(&self, work: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        self.retry_down_to(u64::MAX, work)
    }

    fn retry_down_to<T>(
        &self,
        floor_bytes: u64,
        mut work: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            let released_count = self.released_count.load(Ordering::Acquire);
            match work() {
                Err(error)
                    if is_disk_full(&error) && self.release_piece(released_count, floor_bytes) => {}
                outcome => return outcome,
            }
        }
    }

    /// Restores the reserve to its full size, if the disk has that much space and some slack.
    ///
    /// # Errors
    /// The file system fails for a reason other than being full.
    pub fn restore(&self) -> io::Result<()> {
        let mut held_bytes = self.held();
        let full_bytes = self.size_bytes() + self.extended_bytes.load(Ordering::Relaxed);
        let missing_bytes = full_bytes - *held_bytes;
        let disk = fstatvfs(&self.file)?;
        let free_bytes = disk.f_bavail * disk.f_frsize;
        let slack_bytes = self.size_bytes() / 8 * SLACK_EIGHTHS + self.headroom_bytes(&disk);
        if !self.is_depleted() || free_bytes < missing_bytes + slack_bytes {
            return Ok(());
        }
        match self.extend(*held_bytes, full_bytes) {
            Ok(()) => {
                *held_bytes = full_bytes;
                self.is_depleted.store(false, Ordering::Release);
                Ok(())
            }
            Err(error) if is_disk_full(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Reclaims the spill files, or else releases one piece. Returns whether a retry may succeed.
    ///
    /// `released_count` is the value that the caller read before it found the disk full. If another
    /// thread has released a piece since, the caller retries without releasing one more.
    fn release_piece(&self, released_count: u64, floor_bytes: u64) -> bool {
        let mut held_bytes = self.held();
        if self.released_count.load(Ordering::Acquire) != released_count {
            return true;
        }
        if self.spills.reclaim() {
            self.released_count.fetch_add(1, Ordering::Release);
            return true;
        }
        if *held_bytes <= floor_bytes {
            return false;
        }
        let left_bytes = match self.kept_bytes() < *held_bytes {
            true => held_bytes.saturating_sub(PIECE_SIZE_BYTES).max(self.kept_bytes()),
            false => held_bytes.saturating_sub(KEPT_PIECE_SIZE_BYTES),
        };
        // Sync, because freed blocks can be reused only once the truncation is durable.
        let released = self.file.set_len(left_bytes).and_then(|()| self.file.sync_all());
        if released.is_ok() {
            *held_bytes = left_bytes;
            self.released_count.fetch_add(1, Ordering::Release);
            self.is_depleted.store(true, Ordering::Release);
        }
        released.is_ok()
    }

    /// Allocates the missing part of the reserve, either completely or not at all.
    fn extend(&self, held_bytes: u64, full_bytes: u64) -> io::Result<()> {
        assert!(held_bytes <= full_bytes);
        // One call per piece, with the boundaries at which `release_piece` truncates: btrfs frees
        // an extent only when no part of it is referenced.
        let pieces = (full_bytes - held_bytes).div_ceil(PIECE_SIZE_BYTES);
        let allocated = (0..pieces).rev().try_for_each(|pieces_after| {
            let end = full_bytes - pieces_after * PIECE_SIZE_BYTES;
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

    fn kept_bytes(&self) -> u64 {
        let kept_bytes = KEPT_BYTES_MAX.min(self.size_bytes() / KEPT_SHARE_MAX);
        kept_bytes - kept_bytes % KEPT_PIECE_SIZE_BYTES
    }

    fn headroom_bytes(&self, disk: &StatVfs) -> u64 {
        let wanted_bytes = self.wals().saturating_sub(1) * HEADROOM_BYTES_PER_WAL;
        wanted_bytes.min(disk.f_blocks * disk.f_frsize / HEADROOM_SHARE_MAX)
    }

    fn held(&self) -> std::sync::MutexGuard<'_, u64> {
        self.held_bytes.lock().expect("a panic ends the process")
    }
}

/// Reports changes in the reserve's state to a core's program, and schedules attempts to restore
/// it.
#[derive(Debug)]
pub struct ReserveMonitor {
    reserve: Option<Arc<SpaceReserve>>,
    is_reported_depleted: bool,
    next_restore_us: u64,
}

impl ReserveMonitor {
    /// Starts from the assumption that the reserve is complete.
    pub fn new(reserve: Option<Arc<SpaceReserve>>) -> ReserveMonitor {
        ReserveMonitor { reserve, is_reported_depleted: false, next_restore_us: 0 }
    }

    /// Returns an input for the program if the reserve was depleted or restored since the last
    /// call.
    pub fn take_change(&mut self) -> Option<Input> {
        let is_depleted = self.reserve.as_ref().is_some_and(|reserve| reserve.is_depleted());
        if is_depleted == self.is_reported_depleted {
            return None;
        }
        self.is_reported_depleted = is_depleted;
        Some(Input::DiskSpaceLow { is_low: is_depleted })
    }

    /// Whether an attempt to restore the reserve is due.
    pub fn wants_restore(&mut self, now_us: u64) -> bool {
        if !self.is_reported_depleted || now_us < self.next_restore_us {
            return false;
        }
        self.next_restore_us = now_us + RESTORE_INTERVAL_US;
        true
    }
}

/// The interval between attempts to restore the reserve.
const RESTORE_INTERVAL_US: u64 = 2_000_000;
/// The unit of `st_blocks` (stat(2)).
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
        assert!(is_disk_full(&reserve.retry_sparingly(full).unwrap_err()));
        assert_eq!(allocated_bytes(directory.path()), 32 * KEPT_PIECE_SIZE_BYTES);
        let mut tries = 0;
        let outcome = reserve.retry_if_full(|| {
            tries += 1;
            full()
        });
        assert_eq!(tries, 33, "one attempt before each piece is released, and one after the last");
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
        // Simulates two threads that both find the disk full before either releases space.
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
        assert!(outcome.is_ok(), "the other thread released space");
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
        // A sparse file of the right length reserves nothing.
        File::create(directory.path().join(NAME)).unwrap().set_len(1 << 20).unwrap();
        SpaceReserve::open(directory.path(), Some(1 << 20)).unwrap();
        assert_eq!(allocated_bytes(directory.path()), 1 << 20);
    }
}
