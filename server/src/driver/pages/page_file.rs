//! The page file: mapped read-only, written through the page cache, verified before use.
//!
//! The argument for the map, made once:
//! 1. No slice over the whole map is ever formed; one over the pages asked for is formed from the
//!    base pointer, when they are asked for.
//! 2. A page of the file is written only while no reference to it can exist: it is free for every
//!    root, or its reader is served from the heap until `PagesSynced`; and no reference outlives a
//!    step, while effects are submitted after it.
//! 3. The file is never made shorter while it is mapped; it only grows. The map is reserved once,
//!    far larger than the file, and only pages within the file's length are touched. Another file
//!    with the state of a transfer takes its place as a whole, with a map of its own, while the map
//!    is borrowed for that alone.
//! 4. One process has the file: the data directory is locked.
//! 5. The file is written with pwrite through the page cache, never directly and never by the map,
//!    so the map shows what was written.
//!
//! Invariant: what is returned was compared with its parent's checksum by the same call, since the
//! kernel may have read it from the disk again at any time. A page that cannot be read is an error
//! with its number. A signal ends the process only if the kernel drops a page between that check and
//! its use in the same step, and the disk then fails to give it back.
//! Source: style rules, section on mapped memory; mmap(2), open(2).

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};

use engine::page::checkpoint::PageBytes;
use engine::page::map::{Checksum, Corruption, PAGE_SIZE_BYTES, PageMap, PageNumber, checksum};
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

/// A page file's map, its worker, and its two meta pages; one beyond the end of the file is
/// empty, and one that the disk cannot read is `None`.
pub type Opened = (PageFileMap, PageWorker, [Option<Vec<u8>>; 2]);

/// Whether an earlier process left a side file behind.
pub fn has_staging_file(path: &Path) -> bool {
    StagingFile::for_page_file(path).exists()
}

/// Does what a crash left undone of an install (see [`SideFile::finish`]), and says whether there
/// was something. To be called before [`open`].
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
    // After a sync that failed, what is read here may lie in the page cache alone; and the next checkpoint
    // writes over pages that only the one before this needs.
    let [slot_0, slot_1] = [0, 1].map(|slot| meta[slot].as_deref().unwrap_or_default());
    // Without a valid one there is nothing to repeat; the engine says what is wrong with them.
    if let Ok(Some(newest)) = choose_meta(slot_0, slot_1) {
        let bytes = meta[newest.slot() as usize].as_ref().expect("it is valid");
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
    };
    Ok((PageFileMap::new(file, length_pages, installs)?, worker, meta))
}

/// The map, as the engine sees it.
#[derive(Debug)]
pub struct PageFileMap {
    mapped: MappedFile,
    /// Whole pages in the file; raised by the worker after it wrote.
    length_pages: Arc<AtomicU64>,
    /// What the worker put into its place.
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

    /// Reads whole pages from the file and compares them.
    fn read(
        &self,
        first: PageNumber,
        bytes: &mut [u8],
        expected: Checksum,
    ) -> Result<(), Corruption> {
        let read = self.mapped.file.read_exact_at(bytes, first.0 * PAGE_SIZE_BYTES as u64);
        let found = read.ok().map(|()| checksum(bytes));
        if found == Some(expected) {
            return Ok(());
        }
        let count = (bytes.len() / PAGE_SIZE_BYTES) as u32;
        Err(Corruption { page: first, count, expected, found })
    }
}

impl PageMap for PageFileMap {
    fn pages(
        &self,
        first: PageNumber,
        count: u32,
        expected: Checksum,
    ) -> Result<&[u8], Corruption> {
        assert!(1 <= count);
        if !self.is_within(first.0, count) {
            return Err(Corruption { page: first, count, expected, found: None });
        }
        let offset = usize::try_from(first.0).expect("within the map") * PAGE_SIZE_BYTES;
        let size_bytes = count as usize * PAGE_SIZE_BYTES;
        let map = &self.mapped.map;
        assert!(offset + size_bytes <= map.len());
        // SAFETY: the range lies within the map (asserted) and within the file (`is_within`; the
        // file never gets shorter, point 3), the map lives as long as `self`, and nothing writes
        // these pages while the reference lives (point 2). Breaches of 3 are caught by
        // `what_lies_beyond_the_file_is_an_error_not_a_signal`.
        let bytes = unsafe { std::slice::from_raw_parts(map.as_ptr().add(offset), size_bytes) };
        // SAFETY: `bytes` lie at `offset` of the file's shared read-only map, which only the core that
        // owns the store uses.
        match unsafe { checksum_mapped(bytes, &self.mapped.file, offset) } {
            found if found == Some(expected) => Ok(bytes),
            found => Err(Corruption { page: first, count, expected, found }),
        }
    }

    fn read_copy(
        &self,
        first: PageNumber,
        count: u32,
        expected: Checksum,
    ) -> Result<Vec<u8>, Corruption> {
        if !self.is_within(first.0, count) {
            return Err(Corruption { page: first, count, expected, found: None });
        }
        let mut bytes = vec![0; count as usize * PAGE_SIZE_BYTES];
        self.read(first, &mut bytes, expected)?;
        Ok(bytes)
    }

    fn release(&self, first: PageNumber, count: u64) {
        let offset = usize::try_from(first.0).expect("within the map") * PAGE_SIZE_BYTES;
        let size_bytes = usize::try_from(count).expect("within the map") * PAGE_SIZE_BYTES;
        assert!(offset + size_bytes <= self.mapped.map.len());
        // SAFETY: the map is shared and read-only, so what is dropped is read from the file again;
        // the engine names free pages only, to which no reference lives (point 2).
        let advised = unsafe {
            self.mapped.map.unchecked_advise_range(UncheckedAdvice::DontNeed, offset, size_bytes)
        };
        // Memory that is not let go is a cost, not a fault.
        drop(advised);
    }

    fn will_need(&self, first: PageNumber, count: u64) {
        let Some(end) = first.0.checked_add(count) else { return };
        if end <= self.length_pages.load(Ordering::Acquire) {
            let (offset, length) =
                (first.0 * PAGE_SIZE_BYTES as u64, count * PAGE_SIZE_BYTES as u64);
            // What is not read ahead is read when it is used.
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
                // No reference into the old map lives: `self` is borrowed for this alone.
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

/// What the page thread is told. Done in this order, so that a sync covers the writes before it.
#[derive(Debug)]
pub enum PageJob {
    /// Write pages to their places: first page and whole pages of each.
    Write {
        /// In the order given.
        pages: Vec<(u64, PageBytes)>,
    },
    /// Sync what was written.
    Sync {
        /// The checkpoint's interval.
        interval: u64,
    },
    /// Make the space reserve whole again, if there is room.
    RestoreReserve,
    /// Write a meta page and sync.
    Meta {
        /// The checkpoint's interval.
        interval: u64,
        /// 0 or 1.
        slot: u64,
        /// One page.
        bytes: PageBytes,
    },
    /// Give the space of pages back.
    Punch {
        /// First page and count of each run.
        runs: Vec<(u64, u64)>,
    },
    /// Write pages of a transfer into the side file.
    StagingWrite {
        /// First page.
        first: u64,
        /// Whole pages.
        bytes: PageBytes,
        /// It may take of the space reserve.
        is_urgent: bool,
    },
    /// Sync the side file.
    StagingSync {
        /// Number of the sync.
        number: u64,
    },
    /// Look whether the disk has room for an install of this.
    CheckSpace {
        /// First page and count of each, ascending.
        runs: Vec<(u64, u64)>,
        /// As in `Install`.
        snapshot_pages: Option<u64>,
    },
    /// Put runs of pages from the side file into their places, durably.
    Install {
        /// First page and count of each, ascending.
        runs: Vec<(u64, u64)>,
        /// Pages of the checkpoint that is in the side file, if that has all that belongs to one.
        snapshot_pages: Option<u64>,
    },
    /// Delete the side file.
    StagingDiscard,
}

/// What it reports.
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
    },
    /// What was written into the side file before is durable.
    StagingSynced {
        /// Number of the sync.
        number: u64,
    },
    /// The same sync, but the disk had no room for something before it.
    StagingOutOfSpace {
        /// Number of the sync.
        number: u64,
    },
    /// The runs lie in their places and are durable there.
    Installed,
    /// Space could not be given back. Told once.
    PunchFailed {
        /// Why.
        error: String,
    },
}

/// Writes, syncs and punches, off the core.
#[derive(Debug)]
pub struct PageWorker {
    file: File,
    length_pages: Arc<AtomicU64>,
    installs: Arc<Installs>,
    staging: StagingFile,
    reserve: Option<Arc<SpaceReserve>>,
    /// It was told that space could not be given back.
    is_punch_failure_reported: bool,
    write_back: WriteBack,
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

    /// Writes pages, those that lie side by side in one call.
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
        begun.map_err(|error| Fault::Pages { what: "write back", first: 2, error })
    }

    fn write_group(&mut self, first: u64, group: &[(u64, PageBytes)]) -> Result<(), Fault> {
        let slices: Vec<_> = group.iter().map(|(_, bytes)| IoSlice::new(bytes)).collect();
        let size_bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        let offset = first * PAGE_SIZE_BYTES as u64;
        let written = loop {
            match rustix::io::pwritev(&self.file, &slices, offset) {
                Err(rustix::io::Errno::INTR) => {}
                // Page by page there is room, or the fault's place is named.
                Err(rustix::io::Errno::NOSPC | rustix::io::Errno::DQUOT) => break 0,
                Err(error) => {
                    return Err(Fault::Pages { what: "write", first, error: error.into() });
                }
                Ok(written) => break written,
            }
        };
        if written < size_bytes {
            // What a signal or a full disk cut short goes page by page, which names the fault.
            for (first, bytes) in group {
                self.write(*first, bytes)?;
            }
        }
        let end = first + (size_bytes / PAGE_SIZE_BYTES) as u64;
        self.length_pages.fetch_max(end, Ordering::Release);
        let begun = self.write_back.wrote(&self.file, size_bytes);
        begun.map(drop).map_err(|error| Fault::Pages { what: "write back", first, error })
    }

    fn sync(&self, first: u64) -> Result<(), Fault> {
        self.file.sync_data().map_err(|error| Fault::Pages { what: "sync", first, error })
    }

    fn install(&mut self, received: StagedPages<'_>) -> Result<(), Fault> {
        match self.staging.install(&self.file, received)? {
            InstallOutcome::Copied { end } if received.runs.is_empty() => assert!(end == 2),
            InstallOutcome::Copied { end } => {
                self.length_pages.fetch_max(end, Ordering::Release);
            }
            InstallOutcome::Renamed(file) => {
                let mapped = file.try_clone().and_then(MappedFile::new);
                let mapped = mapped.map_err(|error| {
                    let what = "map of what was received";
                    Fault::Pages { what, first: 2, error }
                })?;
                self.file = file;
                // The map takes it when the store is opened again.
                *self.exchange() = Exchange::Incoming(mapped);
            }
        }
        Ok(())
    }

    fn exchange(&self) -> MutexGuard<'_, Exchange> {
        self.installs.exchange.lock().expect("a panic ends the process")
    }

    /// Ends what was the page file before another one took its place, on this thread.
    fn drop_retired_file(&self) {
        let old = self.exchange().take_retired();
        drop(old);
    }

    /// Space that is not given back is a cost, not a fault: a full disk may have no room even for the
    /// note that something is free.
    fn punch(&mut self, runs: &[(u64, u64)]) -> Option<PageReport> {
        use rustix::fs::{FallocateFlags, fallocate};
        use rustix::io::Errno;
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let page_size = PAGE_SIZE_BYTES as u64;
        let mut failure = None;
        for (first, pages) in runs {
            let punched = fallocate(&self.file, flags, first * page_size, pages * page_size);
            // Where there is no such thing nobody misses it.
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

    /// Free pages may lie in any number of runs, and they are given back faster than a disk takes it.
    fn merge(waiting: &mut PageJob, next: PageJob) -> Option<PageJob> {
        match (waiting, next) {
            (PageJob::Punch { runs }, PageJob::Punch { runs: more }) => {
                runs.extend(more);
                None
            }
            (_, next) => Some(next),
        }
    }

    /// After a checkpoint the arena's memory is free: the store has come to rest, so it is given
    /// back to the system.
    fn on_idle(&mut self) {
        #[cfg(target_env = "gnu")]
        // SAFETY: the call has no precondition and touches free memory only.
        unsafe {
            libc::malloc_trim(0);
        }
    }

    fn work(&mut self, order: PageJob) -> Result<Option<PageReport>, Fault> {
        Ok(match order {
            PageJob::Write { pages } => {
                self.write_runs(&pages)?;
                None
            }
            PageJob::Sync { interval } => {
                self.sync(2)?;
                Some(PageReport::Synced { interval })
            }
            PageJob::Meta { interval, slot, bytes } => {
                assert!(slot < 2);
                assert!(bytes.len() == PAGE_SIZE_BYTES);
                self.write(slot, &bytes)?;
                self.sync(slot)?;
                Some(PageReport::MetaSynced { interval })
            }
            PageJob::Punch { runs } => self.punch(&runs),
            PageJob::RestoreReserve => {
                if let Some(reserve) = &self.reserve {
                    let fault = |error| Fault::Pages { what: "reserve", first: 0, error };
                    reserve.restore().map_err(fault)?;
                }
                None
            }
            PageJob::StagingWrite { first, bytes, is_urgent } => {
                self.staging.write(first, &bytes, is_urgent)?;
                None
            }
            PageJob::StagingSync { number } => Some(match self.staging.sync()? {
                true => PageReport::StagingSynced { number },
                false => PageReport::StagingOutOfSpace { number },
            }),
            PageJob::CheckSpace { runs, snapshot_pages: whole_pages } => {
                self.staging.check_space(
                    &self.file,
                    StagedPages { runs: &runs, snapshot_pages: whole_pages },
                )?;
                None
            }
            PageJob::Install { runs, snapshot_pages: whole_pages } => {
                self.install(StagedPages { runs: &runs, snapshot_pages: whole_pages })?;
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

/// Pages and runs written in one call: within what the kernel takes.
const BUFFERS_PER_WRITE_MAX: usize = 256;

#[cfg(test)]
#[path = "page_file_test.rs"]
mod tests;
