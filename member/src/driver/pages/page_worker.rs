//! Performs all writes to the page file, which holds a store's B+trees, and to its staging file.
//! The jobs run on a worker thread, the *page thread*, and write through the kernel's page cache.
//!
//! Invariants:
//! - Jobs run in order, so a sync covers the writes submitted before it.
//! - Before a sync or an install is reported, a map of the whole file is on offer.
//! - Written pages are mapped, and a larger map has all cached pages mapped, so that the kernel keeps them.
//! - Outside a job, the write-back of every written page has at least begun, except on overlayfs.
//! - The pages are clean when their sync is reported, also under `--unsafe-no-fsync`. The kernel keeps a dirty
//!   page in memory even if it is evicted.
//!
//! Source: docs/design/storage.md.

use std::fs::File;
use std::io::IoSlice;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use engine::page::checkpoint::PageBytes;
use engine::page::map::PAGE_SIZE_BYTES;

use super::mapped_file::{MappedFile, SharedFile, Usage};
use super::space_reserve::{ReserveExtension, SpaceReserve, wait_if_full};
use super::staging_file::{InstallOutcome, StagedPages, StagingFile};
use super::write_back::WriteBack;
use super::{erase, page_cache};
use crate::base::error::Fault;
use crate::base::syncs;
use crate::driver::workers::thread::Worker;
use crate::files::data_directory::sync_directory;
use crate::files::presence;

/// A job for the page thread.
#[derive(Debug)]
pub enum PageJob {
    /// Write pages to the page file.
    Write {
        /// The first page number and the contents of each run, written in this order.
        pages: Vec<(u64, PageBytes)>,
    },
    /// Report that the earlier writes have been handled.
    EndPiece,
    /// Sync the page file.
    Sync {
        /// The checkpoint's interval.
        interval: u64,
    },
    /// Restore the space reserve, if the disk has enough space.
    RestoreReserve,
    /// Resize this file's extension of the space reserve.
    ExtendReserve {
        /// The new size.
        size_bytes: u64,
    },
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
    /// Make pages read as zeros.
    Erase {
        /// First page and count of each run.
        runs: Vec<(u64, u64)>,
        /// Afterwards, delete the staging file, and make that and all erasures durable.
        is_last: bool,
    },
    /// Map the pages that are in the page cache.
    MapCached {
        /// The pages to look at.
        pages: Range<u64>,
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
    /// The disk has finished all earlier writes but the last batch.
    PieceWritten,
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
    /// The extension of the space reserve has this size now.
    ReserveExtended {
        /// The size.
        size_bytes: u64,
    },
    /// The received pages are durable in the page file.
    Installed,
    /// An `Erase` has ended.
    Erased {
        /// The operating system's error, if it has failed.
        error: Option<String>,
    },
    /// Punching a hole failed. Only the first failure is reported.
    PunchFailed {
        /// The operating system's error.
        error: String,
    },
}

/// Performs all writes to the page file and its staging file, on the page thread.
#[derive(Debug)]
pub struct PageWorker {
    pub(super) file: Arc<File>,
    path: PathBuf,
    usage: Usage,
    /// The file's newest map, which the core may not have taken yet.
    mapped: Arc<MappedFile>,
    shared: Arc<SharedFile>,
    staging: StagingFile,
    reserve: Option<Arc<SpaceReserve>>,
    extension: ReserveExtension,
    /// A failed hole punch has already been reported.
    is_punch_failure_reported: bool,
    write_back: WriteBack,
    /// How long the pages of the checkpoint in progress took to sync.
    sync_took: Duration,
}

impl PageWorker {
    pub(super) fn new(
        path: &Path,
        usage: Usage,
        shared: Arc<SharedFile>,
        reserve: Option<Arc<SpaceReserve>>,
    ) -> PageWorker {
        let mapped = shared.current();
        PageWorker {
            file: Arc::clone(&mapped.file),
            path: path.to_path_buf(),
            usage,
            mapped,
            shared,
            staging: StagingFile::for_page_file(path).with_reserve(reserve.clone()),
            extension: ReserveExtension::new(reserve.clone()),
            reserve,
            is_punch_failure_reported: false,
            write_back: WriteBack::default(),
            sync_took: Duration::ZERO,
        }
    }

    /// The state that the worker shares with the file's readers.
    pub fn shared(&self) -> Arc<SharedFile> {
        Arc::clone(&self.shared)
    }

    fn run(&mut self, job: PageJob) -> Result<Option<PageReport>, Fault> {
        let started = Instant::now();
        Ok(match job {
            PageJob::Write { pages } => {
                self.write_runs(&pages)?;
                None
            }
            PageJob::EndPiece => Some(PageReport::PieceWritten),
            PageJob::Sync { interval } => {
                self.sync(2)?;
                self.sync_took = started.elapsed();
                self.enlarge_map()?;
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
            PageJob::Erase { runs, is_last } => Some(self.erase(&runs, is_last)?),
            PageJob::MapCached { pages } => {
                page_cache::map_cached(&self.mapped, pages);
                None
            }
            PageJob::RestoreReserve => {
                if let Some(reserve) = &self.reserve {
                    let fault =
                        |error| Fault::Pages { what: "restore the space reserve", first: 0, error };
                    reserve.restore().map_err(fault)?;
                }
                None
            }
            PageJob::ExtendReserve { size_bytes } => {
                Some(PageReport::ReserveExtended { size_bytes: self.extension.resize(size_bytes) })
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
                None
            }
        })
    }

    fn write(&self, first: u64, bytes: &[u8]) -> Result<(), Fault> {
        assert!(bytes.len().is_multiple_of(PAGE_SIZE_BYTES));
        let offset = first * PAGE_SIZE_BYTES as u64;
        wait_if_full(self.reserve.as_ref(), || self.file.write_all_at(bytes, offset))
            .map_err(|error| Fault::Pages { what: "write", first, error })?;
        let end = first + (bytes.len() / PAGE_SIZE_BYTES) as u64;
        self.shared.length_pages.fetch_max(end, Ordering::Release);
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
        self.shared.length_pages.fetch_max(end, Ordering::Release);
        page_cache::map(&self.mapped, first..end);
        let begun = self.write_back.wrote(&self.file, size_bytes).map(drop);
        begun.map_err(|error| Fault::Pages { what: "start write-back", first, error })
    }

    fn sync(&self, first: u64) -> Result<(), Fault> {
        let synced = match syncs::are_skipped() {
            true => self.write_back.finish(&self.file),
            false => self.file.sync_data(),
        };
        synced.map_err(|error| Fault::Pages { what: "sync", first, error })
    }

    fn install(&mut self, staged: StagedPages<'_>) -> Result<(), Fault> {
        match self.staging.install(&self.file, staged)? {
            InstallOutcome::Copied { end } if staged.runs.is_empty() => assert!(end == 2),
            InstallOutcome::Copied { end } => {
                self.shared.length_pages.fetch_max(end, Ordering::Release);
                self.enlarge_map()?;
            }
            InstallOutcome::Renamed(file) => {
                self.file = Arc::new(file);
                let mapped = self.map("map the installed snapshot")?;
                // The map switches to the new file when the store is reopened.
                self.shared.offer(mapped);
            }
        }
        Ok(())
    }

    /// Offers a larger map if the file has outgrown its own.
    fn enlarge_map(&mut self) -> Result<(), Fault> {
        let length_pages = self.shared.length_pages.load(Ordering::Acquire);
        if self.mapped.size_pages() < length_pages {
            let mapped = self.map("map the grown file")?;
            page_cache::map_cached(&mapped, 0..length_pages);
            self.shared.offer_larger(mapped);
        }
        Ok(())
    }

    fn map(&mut self, what: &'static str) -> Result<Arc<MappedFile>, Fault> {
        let mapped = MappedFile::new(Arc::clone(&self.file), &self.path, self.usage);
        self.mapped = Arc::new(mapped.map_err(|error| Fault::Pages { what, first: 2, error })?);
        Ok(Arc::clone(&self.mapped))
    }

    /// A failed sync is fatal, because it may have taken the only report of a failed write.
    fn erase(&mut self, runs: &[(u64, u64)], is_last: bool) -> Result<PageReport, Fault> {
        let fault = |error| Fault::Pages { what: "sync", first: 2, error };
        let erased = erase::erase(&self.file, runs);
        if is_last || !matches!(erased, Ok(false)) {
            self.file.sync_all().map_err(fault)?;
        }
        if is_last {
            self.staging.discard()?;
            let directory = self.path.parent().expect("a page file is in a directory");
            match sync_directory(directory) {
                Err(error) if !presence::is_loss(directory, &error) => return Err(fault(error)),
                _ => {}
            }
        }
        Ok(PageReport::Erased { error: erased.err().map(|error| error.to_string()) })
    }

    /// Punches holes for free pages. A failure only costs disk space, and is not fatal: a full file
    /// system may lack the space even to record a hole.
    fn punch(&mut self, runs: &[(u64, u64)]) -> Option<PageReport> {
        use rustix::io::Errno;
        let mut failure = None;
        for run in runs {
            let punched = erase::punch(&self.file, erase::bytes_of(*run));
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

    /// Merges hole punches, and requests to map pages. The shard waits for neither, so it can request them
    /// faster than the disk completes the jobs before them.
    fn merge(waiting: &mut PageJob, next: PageJob) -> Option<PageJob> {
        match (waiting, next) {
            (PageJob::Punch { runs }, PageJob::Punch { runs: more }) => {
                runs.extend(more);
                None
            }
            (PageJob::MapCached { pages }, PageJob::MapCached { pages: more }) => {
                *pages = pages.start.min(more.start)..pages.end.max(more.end);
                None
            }
            (_, next) => Some(next),
        }
    }

    fn on_idle(&mut self) {
        self.shared.drop_retired();
    }

    fn work(&mut self, job: PageJob) -> Result<Option<PageReport>, Fault> {
        self.shared.drop_retired();
        let writes = matches!(
            job,
            PageJob::Write { .. }
                | PageJob::Meta { .. }
                | PageJob::Install { .. }
                | PageJob::Erase { .. }
        );
        self.shared.may_be_dirty.store(writes, Ordering::SeqCst);
        let report = self.run(job)?;
        self.shared.may_be_dirty.store(false, Ordering::SeqCst);
        Ok(report)
    }
}

/// The most buffers in one vectored write, well below the kernel's `IOV_MAX`.
const BUFFERS_PER_WRITE_MAX: usize = 256;
