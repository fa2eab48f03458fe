//! Keeps the open segment files of a WAL writer, and chooses how to make each file's writes
//! durable.
//!
//! By default, fdatasync follows each write. The faster alternative is a single write with
//! `RWF_DSYNC`. It is chosen for direct I/O to a disk that has no volatile cache or supports FUA
//! (force unit access).
//!
//! Invariants:
//! - `RWF_DSYNC` is used only on ext4 and XFS, which are known to honour it.
//! - A failed write is retried only if the disk was full. The retry repeats the whole write.
//! - A failed sync is never retried.
//!
//! Source: open(2), O_DSYNC; the kernel's documentation of block queues (fua, write_cache).

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::wal::position::SegmentId;
use engine::wal::writer::WalWrite;
use rustix::fs::{FsWord, OFlags, fcntl_getfl, fstat, fstatfs, major, minor};
use rustix::io::{ReadWriteFlags, pwritev2, retry_on_intr};

use crate::base::error::{Fault, is_disk_full};
use crate::base::syncs;
use crate::driver::pages::space_reserve::SpaceReserve;

/// Magic numbers (statfs(2)) of ext4 and XFS, which sync a direct `RWF_DSYNC` write before they
/// complete it.
const HONOUR_DSYNC: [FsWord; 2] = [0xef53, 0x5846_5342];

/// How a write becomes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncMode {
    /// The write itself carries `RWF_DSYNC`.
    Dsync,
    /// An fdatasync follows the write.
    Fdatasync,
    /// Nothing follows the write, because of `--unsafe-no-fsync`.
    Skipped,
}

impl SyncMode {
    /// The fastest mode that is known to be safe for `file`.
    ///
    /// fdatasync is safe on every file system. `RWF_DSYNC` saves a disk command and a wake-up, but
    /// not every file system honours it: FUSE completes an asynchronous direct write without
    /// sending FSYNC.
    fn of(file: &File) -> SyncMode {
        let (Ok(flags), Ok(stat), Ok(file_system)) =
            (fcntl_getfl(file), fstat(file), fstatfs(file))
        else {
            return SyncMode::Fdatasync;
        };
        let device = format!("{}:{}", major(stat.st_dev), minor(stat.st_dev));
        SyncMode::choose(flags, file_system.f_type, &Path::new("/sys/dev/block").join(device))
    }

    /// Chooses by the file's open flags, its file system and the sysfs directory of its device.
    fn choose(flags: OFlags, file_system: FsWord, device: &Path) -> SyncMode {
        // A partition's queue is in the directory of its parent disk.
        let queues = [device.join("queue"), device.join("../queue")];
        let is_one_command = flags.contains(OFlags::DIRECT)
            && HONOUR_DSYNC.contains(&file_system)
            && queues.iter().any(|queue| needs_no_flush(queue));
        if is_one_command { SyncMode::Dsync } else { SyncMode::Fdatasync }
    }
}

fn needs_no_flush(queue: &Path) -> bool {
    let is = |name, value| {
        std::fs::read_to_string(queue.join(name)).is_ok_and(|text| text.trim() == value)
    };
    is("fua", "1") || is("write_cache", "write through")
}

/// A segment file that is open for writing.
#[derive(Debug)]
pub struct OpenSegment {
    /// The file.
    pub file: Arc<File>,
    sync_mode: SyncMode,
    /// The space reserve, if it is on the same file system.
    reserve: Option<Arc<SpaceReserve>>,
}

impl OpenSegment {
    /// Wraps `file` and detects its sync mode.
    pub fn new(file: File, reserve: Option<Arc<SpaceReserve>>) -> OpenSegment {
        OpenSegment { sync_mode: SyncMode::of(&file), file: Arc::new(file), reserve }
    }

    /// Wraps `file` with a fixed sync mode, regardless of its file system.
    #[cfg(test)]
    pub fn with_sync_mode(file: File, sync_mode: SyncMode) -> OpenSegment {
        OpenSegment { file: Arc::new(file), sync_mode, reserve: None }
    }

    /// How writes become durable.
    pub fn sync_mode(&self) -> SyncMode {
        if syncs::are_skipped() { SyncMode::Skipped } else { self.sync_mode }
    }

    /// Writes and syncs on the calling thread. Returns how long the write took, without a separate
    /// sync.
    pub fn write_and_sync(&self, write: &WalWrite) -> Result<Duration, Fault> {
        let started = Instant::now();
        let (bytes, offset_bytes) = (write.buffer.as_bytes(), write.offset_bytes);
        let sync_mode = self.sync_mode();
        let written = retry_on_intr(|| match sync_mode {
            SyncMode::Fdatasync | SyncMode::Skipped => {
                rustix::io::pwrite(&self.file, bytes, offset_bytes)
            }
            SyncMode::Dsync => {
                pwritev2(&self.file, &[IoSlice::new(bytes)], offset_bytes, ReadWriteFlags::DSYNC)
            }
        });
        let took = started.elapsed();
        self.finish(write, written.map_err(Into::into), || match sync_mode {
            SyncMode::Dsync | SyncMode::Skipped => Ok(()),
            SyncMode::Fdatasync => self.file.sync_data(),
        })?;
        Ok(took)
    }

    /// Completes a write, given its result. Calls `sync` for the result of the sync only if every
    /// byte was written. The write is durable when this returns `Ok`.
    pub fn finish(
        &self,
        write: &WalWrite,
        written: io::Result<usize>,
        sync: impl FnOnce() -> io::Result<()>,
    ) -> Result<(), Fault> {
        let synced = match written {
            Ok(count) if count == write.buffer.size_bytes() => sync(),
            failed => {
                self.repeat_with_reserve(write, failed).map_err(|error| Fault::WalWrite {
                    segment: write.segment.0,
                    offset_bytes: write.offset_bytes,
                    size_bytes: write.buffer.size_bytes(),
                    error,
                })?;
                self.file.sync_data()
            }
        };
        synced.map_err(|error| Fault::WalSync { segment: write.segment.0, error })
    }

    /// Retries a write that failed or was cut short by a full disk, releasing the space reserve as
    /// needed.
    ///
    /// Segments are written in full before use, but a copy-on-write file system (btrfs, or XFS
    /// after a reflink copy) needs new blocks for an overwrite too.
    #[cold]
    fn repeat_with_reserve(&self, write: &WalWrite, failed: io::Result<usize>) -> io::Result<()> {
        let reserve = self.reserve.as_ref();
        match reserve.filter(|_| failed.as_ref().err().is_none_or(is_disk_full)) {
            Some(reserve) => reserve.retry_if_full(|| {
                self.file.write_all_at(write.buffer.as_bytes(), write.offset_bytes)
            }),
            None => Err(io::Error::other(format!("short write of {} bytes", failed?))),
        }
    }
}

/// The open segments of one WAL, by ID.
#[derive(Debug, Default)]
pub struct OpenSegments {
    files: BTreeMap<SegmentId, Arc<OpenSegment>>,
}

impl OpenSegments {
    /// Adds a segment that is ready for writes.
    pub fn attach(&mut self, segment: SegmentId, open: OpenSegment) {
        let before = self.files.insert(segment, Arc::new(open));
        assert!(before.is_none());
    }

    /// Removes a segment that will not be written again. Segments from an earlier run were never
    /// attached, and give `None`.
    pub fn detach(&mut self, segment: SegmentId) -> Option<Arc<OpenSegment>> {
        self.files.remove(&segment)
    }

    /// Returns an attached segment. Panics if it is not attached.
    pub fn get(&self, segment: SegmentId) -> &Arc<OpenSegment> {
        self.files.get(&segment).expect("only attached segments are written")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sysfs_shows_whether_a_disk_needs_a_flush() {
        for (fua, cache, needs_none) in [
            ("0\n", "write back\n", false),
            ("1\n", "write back\n", true),
            ("0\n", "write through\n", true),
        ] {
            let queue = tempfile::tempdir().unwrap();
            assert!(!needs_no_flush(queue.path()), "without sysfs files a flush is needed");
            std::fs::write(queue.path().join("fua"), fua).unwrap();
            std::fs::write(queue.path().join("write_cache"), cache).unwrap();
            assert_eq!(needs_no_flush(queue.path()), needs_none);
        }
    }

    /// FUSE can sit on a block device too (fuseblk), so the device alone does not decide.
    #[test]
    fn dsync_is_used_only_on_file_systems_known_to_honour_it() {
        let device = tempfile::tempdir().unwrap();
        std::fs::create_dir(device.path().join("queue")).unwrap();
        std::fs::write(device.path().join("queue/fua"), "1\n").unwrap();
        for (name, magic, sync_mode) in [
            ("ext4", 0xef53, SyncMode::Dsync),
            ("XFS", 0x5846_5342, SyncMode::Dsync),
            ("FUSE", 0x6573_5546, SyncMode::Fdatasync),
            ("overlayfs", 0x794c_7630, SyncMode::Fdatasync),
            ("NFS", 0x6969, SyncMode::Fdatasync),
            ("tmpfs", 0x0102_1994, SyncMode::Fdatasync),
            ("unknown", 0x1234, SyncMode::Fdatasync),
        ] {
            assert_eq!(SyncMode::choose(OFlags::DIRECT, magic, device.path()), sync_mode, "{name}");
            assert_eq!(SyncMode::choose(OFlags::RDWR, magic, device.path()), SyncMode::Fdatasync);
        }
    }

    #[test]
    fn only_a_write_that_ran_out_of_space_is_repeated() {
        use engine::wal::buffer::WalBuffer;
        use engine::wal::position::WalPosition;
        let directory = tempfile::tempdir().unwrap();
        let reserve = Arc::new(SpaceReserve::open(directory.path(), Some(4096)).unwrap());
        let (segment, mut buffer) = (SegmentId(1), WalBuffer::new());
        buffer.extend_from_slice(&[7; 8192]);
        let write =
            WalWrite { segment, offset_bytes: 0, buffer, end: WalPosition::new(segment, 8192) };
        let error = io::Error::from_raw_os_error;
        for (written, synced, is_repeated) in [
            (Err(error(libc::ENOSPC)), libc::ECANCELED, true),
            (Ok(4096), libc::ECANCELED, true),
            (Err(error(libc::EIO)), libc::ECANCELED, false),
            (Ok(8192), libc::ENOSPC, false),
        ] {
            let open = OpenSegment::new(tempfile::tempfile().unwrap(), Some(Arc::clone(&reserve)));
            let finished = open.finish(&write, written, || Err(error(synced)));
            assert_eq!(finished.is_ok(), is_repeated, "{finished:?}");
            assert_eq!(open.file.metadata().unwrap().len(), if is_repeated { 8192 } else { 0 });
        }
    }

    #[test]
    fn a_file_that_is_written_through_the_page_cache_is_flushed() {
        let file = tempfile::tempfile().unwrap();
        assert_eq!(SyncMode::of(&file), SyncMode::Fdatasync);
    }
}
