//! Manages the segment files of one WAL: opens them at startup, and creates, recycles and deletes
//! them on a worker thread. Recycling reuses an old segment's file under a new number, without
//! erasing its contents.
//!
//! Invariants:
//! - A file is renamed to its segment's name only after it has been extended to full size and
//!   synced. The directory is synced before the segment is used.
//!   `--unsafe-no-fsync` skips these syncs, and writes through the page cache.
//! - A segment that is refused for lack of space leaves no file.
//! - Once the member has lost a file, no path is used: it may lead into another member's directory.
//! - Only the frames written since the last segment was prepared can be in the page cache.
//!
//! Source: docs/format/wal.md.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::wal::buffer::WalBuffer;
use engine::wal::limits::SEGMENT_SIZE_BYTES;
use engine::wal::position::SegmentId;
use engine::wal::source::{ReadFailed, SegmentSource};
use engine::wal::writer::SegmentFile;
use rustix::fs::{
    Advice, FallocateFlags, MemfdFlags, SeekFrom, fadvise, fallocate, memfd_create, seek, statvfs,
};
use rustix::io::{Errno, retry_on_intr};
use shard::effect::{SegmentNeed, SegmentOrigin};

use super::open_segments::OpenSegment;
use crate::base::descriptors::with_descriptor;
use crate::base::error::{Fault, is_disk_full};
use crate::base::syncs;
use crate::driver::pages::space_reserve::{PLENTY_BYTES_PER_WAL, SpaceReserve, retry_if_full};
use crate::driver::workers::thread::Worker;
use crate::files::data_directory::hosted::write_marker;
use crate::files::data_directory::sync_directory;
use crate::files::presence;
use crate::files::segment_files::SegmentFiles;

/// How segment files are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// With direct I/O, bypassing the page cache.
    Direct,
    /// Through the page cache, because the file system does not support direct I/O.
    Buffered,
}

/// The directory of one WAL.
#[derive(Clone, Debug)]
pub struct WalDirectory {
    files: SegmentFiles,
    access: Access,
}

impl WalDirectory {
    /// Opens the directory, whose segments `DataDirectory::open` has settled, and tests for direct
    /// I/O. On a full disk the test may use part of `reserve`.
    pub fn open(path: &Path, reserve: Option<&Arc<SpaceReserve>>) -> io::Result<WalDirectory> {
        let access = probe_access(path, reserve)?;
        for entry in std::fs::read_dir(path)? {
            // Fail on an entry without readable metadata, which `segments` would silently skip.
            entry?.metadata()?;
        }
        sync_directory(path)?;
        Ok(WalDirectory { files: SegmentFiles::new(path), access })
    }

    /// Like [`WalDirectory::open`], for a directory that [`SegmentWorker::of_host`] creates on demand.
    pub fn open_if_exists(
        path: &Path,
        reserve: Option<&Arc<SpaceReserve>>,
    ) -> io::Result<WalDirectory> {
        match path.try_exists()? {
            true => WalDirectory::open(path, reserve),
            false => Ok(WalDirectory { files: SegmentFiles::new(path), access: Access::Buffered }),
        }
    }

    /// Whether segments use direct or buffered I/O.
    pub fn access(&self) -> Access {
        self.access
    }

    /// Creates the worker for this directory. Pass `reserve` only if it is on the same file system.
    pub fn worker(&self, reserve: Option<Arc<SpaceReserve>>) -> SegmentWorker {
        SegmentWorker {
            directory: self.clone(),
            zeros: WalBuffer::new(),
            reserve,
            has_leftovers: true,
            is_counted: false,
            last_requested: None,
            marker: None,
        }
    }

    /// Drops the segments from the page cache, where recovery and buffered writes leave them. A
    /// failure only costs memory.
    fn drop_cached(&self) {
        for segment in self.segments() {
            if let Ok(file) = File::open(self.files.path_of(segment.id)) {
                let _ = fadvise(file, 0, None, Advice::DontNeed);
            }
        }
    }

    fn open_for_writing(&self, path: &Path, is_new: bool) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(is_new).mode(0o600);
        if self.access == Access::Direct && !syncs::are_skipped() {
            options.custom_flags(libc::O_DIRECT);
        }
        with_descriptor(|| options.open(path))
    }
}

/// Deletes the incomplete segments of an earlier process.
pub(super) fn clear_leftovers(directory: &Path) -> io::Result<()> {
    for entry in with_descriptor(|| std::fs::read_dir(directory))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(PREPARING_PREFIX) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Tests for direct I/O by writing and syncing one block, as the WAL will.
fn probe_access(path: &Path, reserve: Option<&Arc<SpaceReserve>>) -> io::Result<Access> {
    let probe_path = path.join(format!("{PREPARING_PREFIX}probe"));
    let direct = || -> io::Result<()> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .custom_flags(libc::O_DIRECT)
            .open(&probe_path)?;
        let block = WalBuffer::zeroed(engine::wal::limits::BLOCK_SIZE_BYTES);
        file.write_all_at(block.as_bytes(), 0)?;
        file.sync_data()
    };
    let access = match retry_if_full(reserve, || with_descriptor(direct)) {
        Ok(()) => Access::Direct,
        Err(error) if refuses_direct_io(&error) => Access::Buffered,
        Err(error) => return Err(error),
    };
    remove_if_exists(&probe_path)?;
    Ok(access)
}

fn remove_if_exists(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Whether the error of an open or a write with `O_DIRECT` means that the file system lacks direct
/// I/O.
pub fn refuses_direct_io(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidInput || error.raw_os_error() == Some(libc::EOPNOTSUPP)
}

impl SegmentSource for WalDirectory {
    fn segments(&self) -> Vec<SegmentFile> {
        self.files.segments()
    }

    fn read(
        &self,
        segment: SegmentId,
        offset_bytes: u64,
        bytes: &mut [u8],
    ) -> Result<(), ReadFailed> {
        self.files.read(segment, offset_bytes, bytes)
    }
}

/// A job for the segment thread.
#[derive(Debug)]
pub enum SegmentJob {
    /// Create a segment file of full length, with every byte written.
    Prepare {
        /// The new segment.
        segment: SegmentId,
        /// The file's length.
        size_bytes: u64,
        /// Whether to create a new file or recycle an old one.
        origin: SegmentOrigin,
        /// Which disk space it may take.
        need: SegmentNeed,
    },
    /// Close the file of a released segment. Some file systems wait for the disk to do that.
    Close(Arc<OpenSegment>),
    /// Delete the file of a released segment.
    Delete {
        /// The segment to delete.
        segment: SegmentId,
    },
    /// Make the earlier deletions durable.
    SyncDeletions,
}

/// The result of a job.
#[derive(Debug)]
pub enum SegmentReport {
    /// The segment can be written.
    Ready(SegmentReady),
    /// The disk lacks the space. A file that was to be recycled has been deleted.
    Refused,
    /// The earlier deletions are durable.
    DeletionsSynced,
}

/// A prepared segment that is ready for writes.
#[derive(Debug)]
pub struct SegmentReady {
    /// The segment's ID.
    pub segment: SegmentId,
    /// Its file, open for writing.
    pub open: OpenSegment,
}

/// Creates, recycles and deletes segment files.
#[derive(Debug)]
pub struct SegmentWorker {
    directory: WalDirectory,
    zeros: WalBuffer,
    reserve: Option<Arc<SpaceReserve>>,
    /// Incomplete segments of an earlier process may still exist. The first `Prepare` job deletes
    /// them, so that a refused start changes nothing.
    has_leftovers: bool,
    /// The reserve counts this WAL as being in use.
    is_counted: bool,
    /// When the previous segment was requested, and its size.
    last_requested: Option<(Instant, u64)>,
    /// The file that will record that this WAL exists, until the first segment is prepared.
    marker: Option<PathBuf>,
}

impl Worker for SegmentWorker {
    type Job = SegmentJob;
    type Report = SegmentReport;
    const NAME: &'static str = "wal-segments";

    fn work(&mut self, job: SegmentJob) -> Result<Option<SegmentReport>, Fault> {
        match job {
            SegmentJob::Prepare { segment, size_bytes, origin, need } => {
                let file = SegmentFile { id: segment, size_bytes };
                let report =
                    match (!self.has_lost_files()).then(|| self.prepare(file, origin, need)) {
                        Some(Err(error))
                            if presence::is_loss(self.directory.files.directory(), &error) =>
                        {
                            substitute(segment, need)
                        }
                        Some(report) => report,
                        None => substitute(segment, need),
                    };
                report.map(Some).map_err(|error| Fault::WalSegment { segment: segment.0, error })
            }
            SegmentJob::Close(open) => {
                drop(open);
                Ok(None)
            }
            SegmentJob::SyncDeletions => {
                let directory = self.directory.files.directory();
                match (!self.has_lost_files()).then(|| sync_directory(directory)) {
                    Some(Err(error)) if !presence::is_loss(directory, &error) => {
                        Err(Fault::Shard(format!("cannot sync {}: {error}", directory.display())))
                    }
                    _ => Ok(Some(SegmentReport::DeletionsSynced)),
                }
            }
            SegmentJob::Delete { .. } if self.has_lost_files() => Ok(None),
            SegmentJob::Delete { segment } => {
                let path = self.directory.files.path_of(segment);
                presence::forget(&path);
                remove_if_exists(&path)
                    .map(|()| None)
                    .map_err(|error| Fault::WalSegment { segment: segment.0, error })
            }
        }
    }
}

/// Responds to a request of a member that has lost its files. It acknowledges no write, but a backup may need
/// a login, which is a log entry. A WAL that waits therefore gets a segment in memory.
fn substitute(segment: SegmentId, need: SegmentNeed) -> io::Result<SegmentReport> {
    if need < SegmentNeed::Urgent {
        return Ok(SegmentReport::Refused);
    }
    let file = with_descriptor(|| Ok(memfd_create("wal", MemfdFlags::CLOEXEC)?))?;
    Ok(SegmentReport::Ready(SegmentReady { segment, open: OpenSegment::new(file.into(), None) }))
}

impl SegmentWorker {
    /// Makes this the worker of a WAL that exists only once a hosted group needs it. It creates the
    /// directory before the first segment, and the file `marker` after it.
    #[must_use]
    pub fn of_host(self, marker: PathBuf) -> SegmentWorker {
        SegmentWorker { marker: Some(marker), ..self }
    }

    /// Creates a segment on the calling thread, for a caller that cannot wait for disk space.
    pub fn create(&mut self, segment: SegmentFile) -> Result<SegmentReady, Fault> {
        self.write_file(segment, SegmentOrigin::Fresh, SegmentNeed::Urgent)
            .and_then(|file| self.publish(segment.id, file))
            .map_err(|error| Fault::WalSegment { segment: segment.id.0, error })
    }

    fn has_lost_files(&self) -> bool {
        presence::review(Some(self.directory.files.directory()))
    }

    /// Creates the directory if necessary, and tests it for direct I/O.
    fn create_directory(&mut self) -> io::Result<()> {
        let (path, reserve) = (self.directory.files.directory(), self.reserve.as_ref());
        let create = || std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        retry_if_full(reserve, create)?;
        sync_directory(path.parent().expect("a WAL directory has a parent"))?;
        self.directory.access = probe_access(path, reserve)?;
        Ok(())
    }

    fn prepare(
        &mut self,
        segment: SegmentFile,
        origin: SegmentOrigin,
        need: SegmentNeed,
    ) -> io::Result<SegmentReport> {
        if let SegmentOrigin::Recycled(old) = origin {
            presence::forget(&self.directory.files.path_of(old));
        }
        if self.has_space(segment.size_bytes, origin, need) {
            // Without a reserve no alarm is raised, so a WAL that waited would do so unnoticed.
            let may_refuse = need < SegmentNeed::Urgent
                || self.reserve.as_ref().is_some_and(|reserve| reserve.is_enabled());
            match self.write_file(segment, origin, need) {
                Err(error) if is_disk_full(&error) && may_refuse => {}
                file => return self.publish(segment.id, file?).map(SegmentReport::Ready),
            }
        }
        remove_if_exists(&self.source_path(segment.id, origin))?;
        Ok(SegmentReport::Refused)
    }

    /// Whether the disk's free space allows an attempt. It does if it is unknown.
    fn has_space(&mut self, size_bytes: u64, origin: SegmentOrigin, need: SegmentNeed) -> bool {
        let reserve = self.reserve.as_deref();
        if let Some(reserve) = reserve
            && !std::mem::replace(&mut self.is_counted, true)
        {
            reserve.add_wal();
        }
        reserve.into_iter().for_each(SpaceReserve::review_spills);
        let disk = statvfs(self.directory.files.directory()).ok();
        let Some(disk) = disk.filter(|disk| 0 < disk.f_blocks) else { return true };
        if let Some(reserve) = reserve {
            reserve.check_headroom(&disk);
        }
        let free_bytes = disk.f_bavail * disk.f_frsize;
        match need {
            SegmentNeed::Optional => {
                reserve.map_or(1, SpaceReserve::wals) * PLENTY_BYTES_PER_WAL <= free_bytes
            }
            // The first segment that does not fit uses the reserve, which raises the alarm. The rest
            // of the reserve is for the writes that were already accepted.
            SegmentNeed::Ahead => {
                origin != SegmentOrigin::Fresh
                    || size_bytes <= free_bytes
                    || !reserve.is_some_and(SpaceReserve::is_depleted)
            }
            SegmentNeed::Urgent => true,
        }
    }

    /// The path of a segment's file until it is complete.
    fn source_path(&self, segment: SegmentId, origin: SegmentOrigin) -> PathBuf {
        match origin {
            SegmentOrigin::Fresh => {
                let name = format!("{PREPARING_PREFIX}{:016x}", segment.0);
                self.directory.files.directory().join(name)
            }
            SegmentOrigin::Recycled(old) => self.directory.files.path_of(old),
        }
    }

    /// Gives a segment's file its length, and then its name.
    fn write_file(
        &mut self,
        segment: SegmentFile,
        origin: SegmentOrigin,
        need: SegmentNeed,
    ) -> io::Result<File> {
        assert!(segment.size_bytes.is_multiple_of(engine::wal::limits::BLOCK_SIZE_BYTES as u64));
        if self.has_leftovers {
            if self.marker.is_some() {
                self.create_directory()?;
            }
            clear_leftovers(self.directory.files.directory())?;
            self.has_leftovers = false;
        }
        let path = self.directory.files.path_of(segment.id);
        assert!(!path.exists(), "segment IDs are never reused");
        let source = self.source_path(segment.id, origin);
        // On a full XFS, creating and renaming a file fail too.
        let open = || self.directory.open_for_writing(&source, origin == SegmentOrigin::Fresh);
        let file = self.with_reserve(need, open)?;
        // A start on a full disk may have made a hole at the end of a file that is now recycled.
        let hole = seek(&file, SeekFrom::Hole(0)).ok();
        let hole =
            hole.filter(|at| at.is_multiple_of(engine::wal::limits::BLOCK_SIZE_BYTES as u64));
        self.fill(&file, hole.unwrap_or(file.metadata()?.len()), segment.size_bytes, need)?;
        retry_if_full(self.reserve.as_ref(), || std::fs::rename(&source, &path))?;
        Ok(file)
    }

    /// Makes the name of a complete segment durable.
    fn publish(&mut self, segment: SegmentId, file: File) -> io::Result<SegmentReady> {
        // The marker must not be durable before the segment, or a start would find a WAL missing.
        let is_synced = !syncs::are_skipped() || self.marker.is_some();
        if is_synced {
            sync_directory(self.directory.files.directory())?;
        }
        if let Some(marker) = self.marker.take() {
            retry_if_full(self.reserve.as_ref(), || with_descriptor(|| write_marker(&marker)))?;
        }
        if is_synced {
            self.directory.drop_cached();
        }
        let open = OpenSegment::new(file, self.reserve.clone());
        presence::watch(&self.directory.files.path_of(segment), &open.file);
        Ok(SegmentReady { segment, open })
    }

    fn with_reserve<T>(
        &self,
        need: SegmentNeed,
        mut work: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        match &self.reserve {
            Some(reserve) if need != SegmentNeed::Optional => reserve.retry_sparingly(work),
            _ => work(),
        }
    }

    /// The pause between two chunks while a segment is filled.
    ///
    /// A segment is requested when its predecessor starts being used, and the WAL stalls if it is
    /// not ready in time. Filling therefore takes only a fraction of the time that the previous
    /// segment lasted. A small segment leaves no time for pauses.
    fn pause(&mut self, size_bytes: u64) -> Duration {
        let previous = self.last_requested.replace((Instant::now(), size_bytes));
        let large = previous.filter(|(_, bytes)| SEGMENT_SIZE_BYTES <= size_bytes.min(*bytes));
        let lasted = large.map_or(Duration::ZERO, |(at, _)| at.elapsed());
        let pieces = u32::try_from(size_bytes / FILL_CHUNK_BYTES as u64).unwrap_or(u32::MAX);
        (lasted / FILL_SHARE).min(FILL_TIME_MAX) / pieces.max(1)
    }

    /// Writes zeros from `start` to `end` and syncs. An unwritten extent would cost a file system
    /// journal commit at every WAL sync.
    fn fill(&mut self, file: &File, start: u64, end: u64, need: SegmentNeed) -> io::Result<()> {
        let pause = self.pause(end);
        if start < end {
            self.with_reserve(need, || allocate(file, start, end - start))?;
        }
        if self.zeros.size_bytes() == 0 {
            self.zeros.resize(FILL_CHUNK_BYTES);
        }
        let mut offset = start;
        while offset < end {
            let size = (end - offset).min(FILL_CHUNK_BYTES as u64);
            let size = usize::try_from(size).expect("at most one chunk");
            let zeros = &self.zeros.as_bytes()[..size];
            self.with_reserve(need, || file.write_all_at(zeros, offset))?;
            offset += size as u64;
            std::thread::sleep(pause);
        }
        syncs::unless_skipped(|| file.sync_all())
    }
}

/// Allocates the space in one call where the file system supports that, which also detects a full
/// disk early.
fn allocate(file: &File, start: u64, size_bytes: u64) -> io::Result<()> {
    match retry_on_intr(|| fallocate(file, FallocateFlags::KEEP_SIZE, start, size_bytes)) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        allocated => Ok(allocated?),
    }
}

const PREPARING_PREFIX: &str = "preparing-";
/// The size of each write while filling. A concurrent WAL sync waits behind at most this much.
const FILL_CHUNK_BYTES: usize = 128 << 10;
/// Filling a segment is spread over a quarter of the previous segment's lifetime, but at most
/// `FILL_TIME_MAX`, because clients may speed up.
const FILL_SHARE: u32 = 4;
const FILL_TIME_MAX: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    fn names(path: &Path) -> Vec<String> {
        let mut names: Vec<_> = std::fs::read_dir(path)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    fn prepare(
        directory: &WalDirectory,
        segment: u64,
        size_bytes: u64,
        origin: SegmentOrigin,
    ) -> Result<SegmentReady, Fault> {
        let segment = SegmentId(segment);
        let job = SegmentJob::Prepare { segment, size_bytes, origin, need: SegmentNeed::Urgent };
        match directory.worker(None).work(job)? {
            Some(SegmentReport::Ready(ready)) => Ok(ready),
            report => panic!("{report:?}"),
        }
    }

    #[test]
    fn a_new_segment_is_zero_filled_and_then_renamed() {
        let base = tempfile::tempdir().unwrap();
        let directory = WalDirectory::open(base.path(), None).unwrap();
        let size_bytes = (FILL_CHUNK_BYTES + 8192) as u64;
        prepare(&directory, 26, size_bytes, SegmentOrigin::Fresh).unwrap();
        assert_eq!(names(base.path()), ["000000000000001a.wal"]);
        assert_eq!(directory.segments(), [SegmentFile { id: SegmentId(26), size_bytes }]);
        let mut bytes = vec![1; 4096];
        directory.read(SegmentId(26), size_bytes - 4096, &mut bytes).unwrap();
        assert!(bytes.iter().all(|byte| *byte == 0));
        assert_eq!(directory.read(SegmentId(26), size_bytes, &mut bytes), Err(ReadFailed));
        assert_eq!(directory.read(SegmentId(27), 0, &mut bytes), Err(ReadFailed));
    }

    #[test]
    fn a_recycled_segment_keeps_its_old_bytes_and_grows() {
        let base = tempfile::tempdir().unwrap();
        let directory = WalDirectory::open(base.path(), None).unwrap();
        let first = prepare(&directory, 1, 8192, SegmentOrigin::Fresh).unwrap();
        let mut block = WalBuffer::new();
        block.extend_from_slice(&[7; 4096]);
        first.open.file.write_all_at(block.as_bytes(), 4096).unwrap();
        prepare(&directory, 9, 16384, SegmentOrigin::Recycled(SegmentId(1))).unwrap();
        assert_eq!(names(base.path()), ["0000000000000009.wal"]);
        let mut bytes = vec![0; 16384];
        directory.read(SegmentId(9), 0, &mut bytes).unwrap();
        assert_eq!(bytes[4096], 7);
        assert_eq!(bytes[8192..], [0; 8192]);
    }

    #[test]
    fn leftovers_are_deleted_by_the_first_prepare_not_by_open() {
        let base = tempfile::tempdir().unwrap();
        std::fs::write(base.path().join("preparing-0000000000000003"), [0; 100]).unwrap();
        let directory = WalDirectory::open(base.path(), None).unwrap();
        assert_eq!(names(base.path()), ["preparing-0000000000000003"]);
        assert!(directory.segments().is_empty());
        prepare(&directory, 3, 4096, SegmentOrigin::Fresh).unwrap();
        assert_eq!(names(base.path()), ["0000000000000003.wal"]);
    }

    #[test]
    fn the_wal_of_a_host_is_created_with_its_first_segment() {
        let base = tempfile::tempdir().unwrap();
        let directory = WalDirectory::open_if_exists(&base.path().join("wal-1"), None).unwrap();
        let mut worker = directory.worker(None).of_host(base.path().join("wal-1.begun"));
        assert!(names(base.path()).is_empty());
        worker.create(SegmentFile { id: SegmentId(1), size_bytes: 4096 }).unwrap();
        assert_eq!(names(base.path()), ["wal-1", "wal-1.begun"]);
        assert_eq!(directory.segments().len(), 1);
    }

    #[test]
    fn deleting_a_segment_is_idempotent() {
        let base = tempfile::tempdir().unwrap();
        let directory = WalDirectory::open(base.path(), None).unwrap();
        prepare(&directory, 2, 4096, SegmentOrigin::Fresh).unwrap();
        for _ in 0..2 {
            let job = SegmentJob::Delete { segment: SegmentId(2) };
            assert!(directory.worker(None).work(job).unwrap().is_none());
        }
        assert!(names(base.path()).is_empty());
    }

    #[test]
    fn a_file_system_without_direct_io_is_written_through_the_cache() {
        // An unwritable directory is an error, not a reason to fall back to buffered I/O.
        assert!(WalDirectory::open(Path::new("/proc/self/task"), None).is_err());
        let shm = Path::new("/dev/shm");
        if shm.is_dir() {
            let base = tempfile::tempdir_in(shm).unwrap();
            let directory = WalDirectory::open(base.path(), None).unwrap();
            // tmpfs supports direct I/O since Linux 6.6, so either mode may be chosen.
            let ready = prepare(&directory, 1, 8192, SegmentOrigin::Fresh).unwrap();
            assert_eq!(ready.open.file.metadata().unwrap().len(), 8192);
        }
    }
}
