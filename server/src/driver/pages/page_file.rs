//! Reads and writes the page file, which holds a store's B+trees. The event-loop thread reads it
//! through a read-only memory map, and a worker thread writes it through the kernel's page cache.
//!
//! A *step* is one call of the state machine that reads the pages.
//!
//! Reading through the map is sound for these reasons, which the SAFETY comments cite by number:
//! 1. No slice ever covers the whole map. Each read forms a slice over just the requested pages.
//! 2. A page is written only while no reference into its part of the map can exist. References end
//!    with their step, and writes are submitted after the step. Later steps do not read that part
//!    during the write: either no tree root reaches the page, or readers use an in-memory copy
//!    until the write is synced (`PagesSynced`).
//! 3. The file never shrinks while it is mapped. The map is far larger than the file, and only
//!    pages within the file's length are accessed. Installing a snapshot may replace the file and
//!    its map together, which happens under an exclusive borrow.
//! 4. Only this process uses the file, because the data directory is locked.
//! 5. The file is written with pwrite through the page cache, never with direct I/O or through the
//!    map, so the map shows what was written.
//!
//! Invariants:
//! - Every read verifies the pages against the checksum stored in their parent page, because the
//!   kernel may have reloaded them from disk at any time.
//! - An unreadable page is returned as an error with its number.
//!
//! One read failure still ends the process with SIGBUS: the kernel evicts a page after a step has
//! verified it, and cannot read it back when that step uses it.
//!
//! Source: mmap(2), open(2).

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

use engine::page::checkpoint::PageBytes;
use engine::page::map::{
    Cause, Checksum, PAGE_SIZE_BYTES, PageError, PageMap, PageNumber, checksum,
};
use engine::page::meta::choose_meta;
use engine::wal::record::Install;
use memmap2::UncheckedAdvice;
use rustix::fs::{Advice, fadvise};

use super::checked_read::checksum_mapped;
use super::fault_signal;
use super::mapped_file::{Exchange, Installs, MappedFile};
use super::space_reserve::{SpaceReserve, retry_if_full};
use super::staging_file::{InstallOutcome, StagedPages, StagingFile};
use super::write_back::WriteBack;
use crate::driver::workers::thread::Worker;
use crate::error::Fault;

/// A page file's map, its worker, and its two meta pages. A meta page is empty if it lies beyond
/// the end of the file, and `None` if reading it failed.
pub type Opened = (PageFileMap, PageWorker, [Option<Vec<u8>>; 2]);

/// Whether an earlier process left a staging file for the page file at `path`.
pub fn has_staging_file(path: &Path) -> bool {
    StagingFile::for_page_file(path).exists()
}

/// Completes an install that a crash interrupted, and returns whether there was one. Call this
/// before [`open`]. See [`StagingFile::resume_install`].
pub fn finish_install(
    path: &Path,
    install: Option<Install>,
    reserve: Option<Arc<SpaceReserve>>,
) -> Result<bool, Fault> {
    let pages = retry_if_full(reserve.as_ref(), || open_or_create(path))
        .map_err(|error| Fault::Pages { what: "open", first: 0, error })?;
    StagingFile::for_page_file(path).with_reserve(reserve).resume_install(&pages, install)
}

fn open_or_create(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Opens the page file and reads its two meta pages.
pub fn open(path: &Path, reserve: Option<Arc<SpaceReserve>>) -> io::Result<Opened> {
    let file = retry_if_full(reserve.as_ref(), || open_or_create(path))?;
    if let Some(parent) = path.parent() {
        crate::data_directory::sync_directory(parent)?;
    }
    let pages = file.metadata()?.len() / PAGE_SIZE_BYTES as u64;
    let length_pages = Arc::new(AtomicU64::new(pages));
    let meta = [0, 1].map(|slot: u64| {
        let mut bytes = vec![0; PAGE_SIZE_BYTES];
        match file.read_exact_at(&mut bytes, slot * PAGE_SIZE_BYTES as u64) {
            Ok(()) => Some(bytes),
            Err(error) => (error.kind() == io::ErrorKind::UnexpectedEof).then(Vec::new),
        }
    });
    // Rewrite and sync the newest meta page. After a failed sync it may exist only in the page
    // cache, yet the next checkpoint will overwrite pages that the older meta page needs.
    let [slot_0, slot_1] = [0, 1].map(|slot| meta[slot].as_deref().unwrap_or_default());
    // If neither meta page is valid, the engine reports that later.
    if let Ok(Some(newest)) = choose_meta(slot_0, slot_1) {
        let bytes = meta[newest.slot() as usize].as_ref().expect("the chosen meta page was read");
        let offset = newest.slot() * PAGE_SIZE_BYTES as u64;
        retry_if_full(reserve.as_ref(), || file.write_all_at(bytes, offset))?;
    }
    file.sync_data()?;
    let installs = Arc::new(Installs::default());
    let worker = PageWorker {
        file: file.try_clone()?,
        length_pages: Arc::clone(&length_pages),
        installs: Arc::clone(&installs),
        staging: StagingFile::for_page_file(path).with_reserve(reserve.clone()),
        reserve,
        is_punch_failure_reported: false,
        write_back: WriteBack::default(),
        sync_took: Duration::ZERO,
    };
    Ok((PageFileMap::new(file, length_pages, installs)?, worker, meta))
}

/// The engine's read access to the page file.
#[derive(Debug)]
pub struct PageFileMap {
    mapped: MappedFile,
    /// The file's length in whole pages. The worker raises it after each write.
    length_pages: Arc<AtomicU64>,
    /// Where the worker leaves a replacement file.
    installs: Arc<Installs>,
}

impl PageFileMap {
    fn new(
        file: File,
        length_pages: Arc<AtomicU64>,
        installs: Arc<Installs>,
    ) -> io::Result<PageFileMap> {
        let mapped = MappedFile::new(file)?;
        fault_signal::register_map(mapped.map.as_ptr(), mapped.map.len());
        Ok(PageFileMap { mapped, length_pages, installs })
    }

    /// Whether the pages lie within the file and the map.
    fn is_within(&self, first: u64, count: u32) -> bool {
        let Some(end) = first.checked_add(u64::from(count)) else { return false };
        let reserved_pages = (self.mapped.map.len() / PAGE_SIZE_BYTES) as u64;
        end <= self.length_pages.load(Ordering::Acquire) && end <= reserved_pages
    }

    /// Reads whole pages with pread and verifies their checksum.
    fn read(
        &self,
        first: PageNumber,
        bytes: &mut [u8],
        expected: Checksum,
    ) -> Result<(), PageError> {
        let read = self.mapped.file.read_exact_at(bytes, first.0 * PAGE_SIZE_BYTES as u64);
        let found = read.ok().map(|()| checksum(bytes));
        if found == Some(expected) {
            return Ok(());
        }
        let count = (bytes.len() / PAGE_SIZE_BYTES) as u32;
        Err(PageError { page: first, count, expected, cause: Cause::of(found) })
    }
}

impl PageMap for PageFileMap {
    fn pages(&self, first: PageNumber, count: u32, expected: Checksum) -> Result<&[u8], PageError> {
        assert!(1 <= count);
        if !self.is_within(first.0, count) {
            return Err(PageError { page: first, count, expected, cause: Cause::Unreadable });
        }
        let offset = usize::try_from(first.0).expect("within the map") * PAGE_SIZE_BYTES;
        let size_bytes = count as usize * PAGE_SIZE_BYTES;
        let map = &self.mapped.map;
        assert!(offset + size_bytes <= map.len());
        // SAFETY: the range lies within the map (asserted) and within the file (`is_within`; the
        // file never shrinks, point 3). The map lives as long as `self`, and nothing writes these
        // pages while the reference lives (point 2).
        let bytes = unsafe { std::slice::from_raw_parts(map.as_ptr().add(offset), size_bytes) };
        // SAFETY: `bytes` lie at `offset` of the file's shared read-only map, which only the core
        // that owns the store uses.
        match unsafe { checksum_mapped(bytes, &self.mapped.file, offset) } {
            found if found == Some(expected) => Ok(bytes),
            found => Err(PageError { page: first, count, expected, cause: Cause::of(found) }),
        }
    }

    fn read_copy(
        &self,
        first: PageNumber,
        count: u32,
        expected: Checksum,
    ) -> Result<Vec<u8>, PageError> {
        if !self.is_within(first.0, count) {
            return Err(PageError { page: first, count, expected, cause: Cause::Unreadable });
        }
        let mut bytes = vec![0; count as usize * PAGE_SIZE_BYTES];
        self.read(first, &mut bytes, expected)?;
        Ok(bytes)
    }

    fn release(&self, first: PageNumber, count: u64) {
        let offset = usize::try_from(first.0).expect("within the map") * PAGE_SIZE_BYTES;
        let size_bytes = usize::try_from(count).expect("within the map") * PAGE_SIZE_BYTES;
        assert!(offset + size_bytes <= self.mapped.map.len());
        // SAFETY: the map is shared and read-only, so dropped pages are read from the file again.
        // The engine releases only free pages, to which no reference exists (point 2).
        let advised = unsafe {
            self.mapped.map.unchecked_advise_range(UncheckedAdvice::DontNeed, offset, size_bytes)
        };
        // A failure only costs memory.
        drop(advised);
    }

    fn will_need(&self, first: PageNumber, count: u64) {
        let Some(end) = first.0.checked_add(count) else { return };
        if end <= self.length_pages.load(Ordering::Acquire) {
            let (offset, length) =
                (first.0 * PAGE_SIZE_BYTES as u64, count * PAGE_SIZE_BYTES as u64);
            // If read-ahead fails, the pages are read on first use.
            let _ = fadvise(&self.mapped.file, offset, NonZeroU64::new(length), Advice::WillNeed);
        }
    }

    fn refresh(&mut self) {
        let mut exchange = self.installs.exchange.lock().expect("a panic ends the process");
        *exchange = match std::mem::take(&mut *exchange) {
            Exchange::Incoming(mapped) => {
                self.length_pages.store(mapped.length_pages, Ordering::Release);
                fault_signal::unregister_map(self.mapped.map.as_ptr());
                fault_signal::register_map(mapped.map.as_ptr(), mapped.map.len());
                // No reference into the old map exists, because `self` is borrowed exclusively.
                Exchange::Retired(std::mem::replace(&mut self.mapped, mapped))
            }
            other => other,
        };
    }
}

impl Drop for PageFileMap {
    fn drop(&mut self) {
        fault_signal::unregister_map(self.mapped.map.as_ptr());
    }
}

/// A job for the page thread. Jobs run in order, so a sync covers the writes submitted before it.
#[derive(Debug)]
pub enum PageJob {
    /// Write pages to the page file.
    Write {
        /// The first page number and the contents of each run, written in this order.
        pages: Vec<(u64, PageBytes)>,
    },
    /// Sync the page file.
    Sync {
        /// The checkpoint's interval.
        interval: u64,
    },
    /// Restore the space reserve, if the disk has enough space.
    RestoreReserve,
    /// Write a meta page and sync.
    Meta {
        /// The checkpoint's interval.
        interval: u64,
        /// The meta page's slot, 0 or 1.
        slot: u64,
        /// The meta page's contents.
        bytes: PageBytes,
    },
    /// Release the disk space of free pages by punching holes.
    Punch {
        /// First page and count of each run.
        runs: Vec<(u64, u64)>,
    },
    /// Write received pages to the staging file.
    StagingWrite {
        /// The first page number.
        first: u64,
        /// The contents, a whole number of pages.
        bytes: PageBytes,
        /// The write may use the space reserve.
        is_urgent: bool,
    },
    /// Sync the staging file.
    StagingSync {
        /// Identifies the sync in its report.
        number: u64,
    },
    /// Check that the disk has space for the corresponding `Install`. The next `StagingSync`
    /// reports the result.
    CheckSpace {
        /// The first page and page count of each run, in ascending order.
        runs: Vec<(u64, u64)>,
        /// As in `Install`.
        snapshot_pages: Option<u64>,
    },
    /// Durably install runs of pages from the staging file.
    Install {
        /// The first page and page count of each run, in ascending order.
        runs: Vec<(u64, u64)>,
        /// The snapshot's total page count, if the staging file holds its meta page and directory.
        snapshot_pages: Option<u64>,
    },
    /// Delete the staging file.
    StagingDiscard,
}

/// A report from the page thread.
#[derive(Debug, PartialEq, Eq)]
pub enum PageReport {
    /// All writes before the sync are durable.
    Synced {
        /// The checkpoint's interval.
        interval: u64,
    },
    /// The meta page is durable.
    MetaSynced {
        /// The checkpoint's interval.
        interval: u64,
        /// How long the disk took to sync the checkpoint's pages, and to write and sync the meta
        /// page. Write-back leaves the sync few pages, so this does not grow with the checkpoint.
        commit_took: Duration,
    },
    /// All earlier writes to the staging file are durable.
    StagingSynced {
        /// The number in the `StagingSync` job.
        number: u64,
        /// How long the sync took.
        took: Duration,
    },
    /// The staging file cannot be installed, because the disk lacks space.
    StagingOutOfSpace {
        /// The number in the `StagingSync` job.
        number: u64,
    },
    /// The received pages are durable in the page file.
    Installed,
    /// Punching a hole failed. Only the first failure is reported.
    PunchFailed {
        /// The operating system's error.
        error: String,
    },
}

/// Performs all writes to the page file and its staging file, on the page thread.
#[derive(Debug)]
pub struct PageWorker {
    file: File,
    length_pages: Arc<AtomicU64>,
    installs: Arc<Installs>,
    staging: StagingFile,
    reserve: Option<Arc<SpaceReserve>>,
    /// A failed hole punch has already been reported.
    is_punch_failure_reported: bool,
    write_back: WriteBack,
    /// How long the pages of the checkpoint in progress took to sync.
    sync_took: Duration,
}

impl PageWorker {
    fn write(&self, first: u64, bytes: &[u8]) -> Result<(), Fault> {
        assert!(bytes.len().is_multiple_of(PAGE_SIZE_BYTES));
        let offset = first * PAGE_SIZE_BYTES as u64;
        retry_if_full(self.reserve.as_ref(), || self.file.write_all_at(bytes, offset))
            .map_err(|error| Fault::Pages { what: "write", first, error })?;
        let end = first + (bytes.len() / PAGE_SIZE_BYTES) as u64;
        self.length_pages.fetch_max(end, Ordering::Release);
        Ok(())
    }

    /// Writes runs of pages, combining adjacent runs into one system call.
    fn write_runs(&mut self, pages: &[(u64, PageBytes)]) -> Result<(), Fault> {
        let pages_of = |bytes: &PageBytes| (bytes.len() / PAGE_SIZE_BYTES) as u64;
        let mut rest = pages;
        while let Some(((first, bytes), _)) = rest.split_first() {
            assert!(2 <= *first, "pages 0 and 1 are the meta pages");
            let mut end = first + pages_of(bytes);
            let mut count = 1;
            while let Some((next, bytes)) = rest.get(count)
                && *next == end
                && count < BUFFERS_PER_WRITE_MAX
            {
                end += pages_of(bytes);
                count += 1;
            }
            let (group, behind) = rest.split_at(count);
            self.write_group(*first, group)?;
            rest = behind;
        }
        let begun = self.write_back.start_remainder(&self.file);
        begun.map_err(|error| Fault::Pages { what: "start write-back", first: 2, error })
    }

    fn write_group(&mut self, first: u64, group: &[(u64, PageBytes)]) -> Result<(), Fault> {
        let slices: Vec<_> = group.iter().map(|(_, bytes)| IoSlice::new(bytes)).collect();
        let size_bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        let offset = first * PAGE_SIZE_BYTES as u64;
        let written = loop {
            match rustix::io::pwritev(&self.file, &slices, offset) {
                Err(rustix::io::Errno::INTR) => {}
                // The fallback below retries with the space reserve.
                Err(rustix::io::Errno::NOSPC | rustix::io::Errno::DQUOT) => break 0,
                Err(error) => {
                    return Err(Fault::Pages { what: "write", first, error: error.into() });
                }
                Ok(written) => break written,
            }
        };
        if written < size_bytes {
            // After a short write or a full disk, write run by run, so that an error names the
            // right page.
            for (first, bytes) in group {
                self.write(*first, bytes)?;
            }
        }
        let end = first + (size_bytes / PAGE_SIZE_BYTES) as u64;
        self.length_pages.fetch_max(end, Ordering::Release);
        let begun = self.write_back.wrote(&self.file, size_bytes);
        begun.map(drop).map_err(|error| Fault::Pages { what: "start write-back", first, error })
    }

    fn sync(&self, first: u64) -> Result<(), Fault> {
        self.file.sync_data().map_err(|error| Fault::Pages { what: "sync", first, error })
    }

    fn install(&mut self, staged: StagedPages<'_>) -> Result<(), Fault> {
        match self.staging.install(&self.file, staged)? {
            InstallOutcome::Copied { end } if staged.runs.is_empty() => assert!(end == 2),
            InstallOutcome::Copied { end } => {
                self.length_pages.fetch_max(end, Ordering::Release);
            }
            InstallOutcome::Renamed(file) => {
                let mapped = file.try_clone().and_then(MappedFile::new);
                let mapped = mapped.map_err(|error| {
                    let what = "map the installed snapshot";
                    Fault::Pages { what, first: 2, error }
                })?;
                self.file = file;
                // The map switches to the new file when the store is reopened.
                *self.exchange() = Exchange::Incoming(mapped);
            }
        }
        Ok(())
    }

    fn exchange(&self) -> MutexGuard<'_, Exchange> {
        self.installs.exchange.lock().expect("a panic ends the process")
    }

    /// Unmaps and closes the replaced page file on this thread.
    fn drop_retired_file(&self) {
        let old = self.exchange().take_retired();
        drop(old);
    }

    /// Punches holes for free pages. A failure only costs disk space, and is not fatal: a full file
    /// system may lack the space even to record a hole.
    fn punch(&mut self, runs: &[(u64, u64)]) -> Option<PageReport> {
        use rustix::fs::{FallocateFlags, fallocate};
        use rustix::io::Errno;
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let page_size = PAGE_SIZE_BYTES as u64;
        let mut failure = None;
        for (first, pages) in runs {
            let punched = fallocate(&self.file, flags, first * page_size, pages * page_size);
            // A file system without hole punching is not worth a warning.
            failure = failure.or(punched
                .err()
                .filter(|error| ![Errno::OPNOTSUPP, Errno::NOSYS].contains(error)));
        }
        let error = failure.filter(|_| !self.is_punch_failure_reported)?.to_string();
        self.is_punch_failure_reported = true;
        Some(PageReport::PunchFailed { error })
    }
}

impl Worker for PageWorker {
    type Job = PageJob;
    type Report = PageReport;
    const NAME: &'static str = "pages";

    /// Merges hole punches. Their number is unbounded, and the shard can request them faster than
    /// the disk completes them.
    fn merge(waiting: &mut PageJob, next: PageJob) -> Option<PageJob> {
        match (waiting, next) {
            (PageJob::Punch { runs }, PageJob::Punch { runs: more }) => {
                runs.extend(more);
                None
            }
            (_, next) => Some(next),
        }
    }

    /// Returns free heap memory to the operating system. The page arena is freed after a
    /// checkpoint, and an idle store will not need it soon.
    fn on_idle(&mut self) {
        #[cfg(target_env = "gnu")]
        // SAFETY: the call has no precondition and touches free memory only.
        unsafe {
            libc::malloc_trim(0);
        }
    }

    fn work(&mut self, job: PageJob) -> Result<Option<PageReport>, Fault> {
        let started = Instant::now();
        Ok(match job {
            PageJob::Write { pages } => {
                self.write_runs(&pages)?;
                None
            }
            PageJob::Sync { interval } => {
                self.sync(2)?;
                self.sync_took = started.elapsed();
                Some(PageReport::Synced { interval })
            }
            PageJob::Meta { interval, slot, bytes } => {
                assert!(slot < 2);
                assert!(bytes.len() == PAGE_SIZE_BYTES);
                self.write(slot, &bytes)?;
                self.sync(slot)?;
                let commit_took = std::mem::take(&mut self.sync_took) + started.elapsed();
                Some(PageReport::MetaSynced { interval, commit_took })
            }
            PageJob::Punch { runs } => self.punch(&runs),
            PageJob::RestoreReserve => {
                if let Some(reserve) = &self.reserve {
                    let fault =
                        |error| Fault::Pages { what: "restore the space reserve", first: 0, error };
                    reserve.restore().map_err(fault)?;
                }
                None
            }
            PageJob::StagingWrite { first, bytes, is_urgent } => {
                self.staging.write(first, &bytes, is_urgent)?;
                None
            }
            PageJob::StagingSync { number } => Some(match self.staging.sync()? {
                true => PageReport::StagingSynced { number, took: started.elapsed() },
                false => PageReport::StagingOutOfSpace { number },
            }),
            PageJob::CheckSpace { runs, snapshot_pages } => {
                self.staging
                    .check_space(&self.file, StagedPages { runs: &runs, snapshot_pages })?;
                None
            }
            PageJob::Install { runs, snapshot_pages } => {
                self.install(StagedPages { runs: &runs, snapshot_pages })?;
                Some(PageReport::Installed)
            }
            PageJob::StagingDiscard => {
                self.staging.discard()?;
                self.drop_retired_file();
                None
            }
        })
    }
}

/// The most buffers in one vectored write, well below the kernel's `IOV_MAX`.
const BUFFERS_PER_WRITE_MAX: usize = 256;

#[cfg(test)]
#[path = "page_file_test.rs"]
mod tests;
