//! Opens the page file, which holds a store's B+trees, and lets the event-loop thread read it
//! through a read-only memory map. `page_worker` writes the file, and `reads` loads its pages.
//!
//! A *step* is one call of the state machine that reads the pages.
//!
//! Reading through the map is sound for these reasons, which the SAFETY comments cite by number:
//! 1. No slice ever covers the whole map. Each read forms a slice over just the requested pages.
//! 2. A page is written only while no reference into its part of the map can exist. References end
//!    with their step, and writes are submitted after the step. Later steps do not read that part
//!    during the write: either no tree root reaches the page, or readers use an in-memory copy
//!    until the write is synced (`PagesSynced`).
//! 3. The file never shrinks while it is mapped. Only pages within both the map and the file's
//!    length are accessed. Installing a snapshot may replace the file and its map together, and a
//!    file that outgrows its map gets a larger one. Both happen under an exclusive borrow.
//! 4. Only this process uses the file, because the data directory is locked.
//! 5. The file is written with pwrite through the page cache, never with direct I/O or through the
//!    map, so the map shows what was written.
//!
//! Invariants:
//! - Every read verifies the pages against the checksum stored in their parent page, because the
//!   kernel may have reloaded them from disk at any time. The caller of `peek` verifies its copy instead.
//! - An unreadable page is returned as an error with its number.
//!
//! One read failure still ends the process with SIGBUS: the kernel evicts a page after a step has
//! verified it, and cannot read it back when that step uses it.
//!
//! Source: mmap(2), open(2).

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use engine::page::map::{
    Cause, Checksum, PAGE_SIZE_BYTES, Page, PageError, PageMap, PageNumber, checksum,
};
use engine::page::meta::choose_meta;
use engine::wal::record::Install;
use rustix::fs::{Advice, fadvise};

use super::checked_read::read_mapped;
use super::mapped_file::{MappedFile, SharedFile, Usage};
use super::page_cache;
use super::page_worker::PageWorker;
use super::space_reserve::{SpaceReserve, retry_if_full};
use super::staging_file::StagingFile;
use super::write_back::start_write_back;
use crate::base::error::Fault;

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

/// Opens the page file and reads its two meta pages. The store's quota only sets the size of the first map.
pub fn open(
    path: &Path,
    quota_bytes: u64,
    reserve: Option<Arc<SpaceReserve>>,
) -> io::Result<Opened> {
    let file = Unsynced::open(path, reserve)?;
    if let Some(parent) = path.parent() {
        crate::files::data_directory::sync_directory(parent)?;
    }
    file.finish(Usage::Own { quota_bytes })
}

/// A page file that is open, but may not be durable yet.
pub(super) struct Unsynced {
    file: File,
    path: PathBuf,
    meta: [Option<Vec<u8>>; 2],
    length_bytes: u64,
    reserve: Option<Arc<SpaceReserve>>,
}

impl Unsynced {
    /// Opens or creates the file. The caller must sync its directory.
    pub fn open(path: &Path, reserve: Option<Arc<SpaceReserve>>) -> io::Result<Unsynced> {
        let file = retry_if_full(reserve.as_ref(), || open_or_create(path))?;
        let length_bytes = file.metadata()?.len();
        // A failure of either call only costs time.
        let _ = fadvise(&file, 0, None, Advice::Random);
        if length_bytes <= SMALL_FILE_BYTES {
            let _ = fadvise(&file, 0, None, Advice::WillNeed);
        }
        let meta = [0, 1].map(|slot: u64| {
            let mut bytes = vec![0; PAGE_SIZE_BYTES];
            match file.read_exact_at(&mut bytes, slot * PAGE_SIZE_BYTES as u64) {
                Ok(()) => Some(bytes),
                Err(error) => (error.kind() == io::ErrorKind::UnexpectedEof).then(Vec::new),
            }
        });
        // Rewrite and sync the newest meta page, because the next checkpoint will overwrite pages that
        // the older one needs. Settling cannot drop a failed write that another program has mapped.
        let [slot_0, slot_1] = [0, 1].map(|slot| meta[slot].as_deref().unwrap_or_default());
        // If neither meta page is valid, the engine reports that later.
        if let Ok(Some(newest)) = choose_meta(slot_0, slot_1) {
            let bytes = meta[newest.slot() as usize].as_ref().expect("the chosen page was read");
            let offset = newest.slot() * PAGE_SIZE_BYTES as u64;
            retry_if_full(reserve.as_ref(), || file.write_all_at(bytes, offset))?;
        }
        Ok(Unsynced { file, path: path.to_path_buf(), meta, length_bytes, reserve })
    }

    /// Starts the writes that [`Unsynced::finish`] waits for.
    pub fn start_io(&self) -> io::Result<()> {
        start_write_back(&self.file)
    }

    /// Syncs and maps the file.
    pub fn finish(self, usage: Usage) -> io::Result<Opened> {
        let Unsynced { file, path, meta, length_bytes, reserve } = self;
        if 0 < length_bytes {
            file.sync_data()?;
        }
        let mapped = Arc::new(MappedFile::new(Arc::new(file), &path, usage)?);
        let shared = Arc::new(SharedFile::new(Arc::clone(&mapped)));
        let worker = PageWorker::new(&path, usage, Arc::clone(&shared), reserve);
        Ok((PageFileMap { mapped, shared }, worker, meta))
    }
}

/// A file up to this size is read whole when it is opened, since its store will need most of it.
const SMALL_FILE_BYTES: u64 = 128 << 10;

/// The engine's read access to the page file.
#[derive(Debug)]
pub struct PageFileMap {
    mapped: Arc<MappedFile>,
    shared: Arc<SharedFile>,
}

impl PageFileMap {
    /// The state that the map shares with the file's worker and readers.
    pub fn shared(&self) -> Arc<SharedFile> {
        Arc::clone(&self.shared)
    }

    /// Lets the kernel read ahead, for a command that scans the file and may wait for the disk.
    pub fn allow_read_ahead(&self) {
        // A failure only costs time.
        let _ = fadvise(&self.mapped.file, 0, None, Advice::Normal);
    }

    /// The number of pages that lie within both the file and the map.
    fn length_pages(&self) -> u64 {
        self.shared.length_pages.load(Ordering::Acquire).min(self.mapped.size_pages())
    }

    fn is_within(&self, first: u64, count: u32) -> bool {
        first.checked_add(u64::from(count)).is_some_and(|end| end <= self.length_pages())
    }

    /// The mapped pages and what `read` makes of them, or `None` if they cannot be read.
    #[inline]
    fn read_through_map<T>(
        &self,
        first: PageNumber,
        count: u32,
        read: impl FnOnce(&[u8]) -> T,
    ) -> Option<(&[u8], T)> {
        assert!(1 <= count);
        if !self.is_within(first.0, count) {
            return None;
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
        unsafe { read_mapped(bytes, &self.mapped.file, offset, read) }.map(|result| (bytes, result))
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
        match self.read_through_map(first, count, checksum) {
            Some((bytes, found)) if found == expected => Ok(bytes),
            read => {
                let cause = Cause::of(read.map(|(_, found)| found));
                Err(PageError { page: first, count, expected, cause })
            }
        }
    }

    fn peek(&self, page: PageNumber, read: &mut dyn FnMut(&Page)) -> bool {
        let read = |bytes: &[u8]| read(bytes.try_into().expect("one page is read"));
        self.read_through_map(page, 1, read).is_some()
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

    fn probe(&self, first: PageNumber, cached: &mut [u8]) {
        let within = self.length_pages().saturating_sub(first.0).min(cached.len() as u64);
        let (within, beyond) = cached.split_at_mut(within as usize);
        page_cache::probe(&self.mapped, first.0, within);
        beyond.fill(0);
    }

    fn release(&self, first: PageNumber, count: u64) {
        let pages = first.0..first.0.saturating_add(count).min(self.length_pages());
        page_cache::evict(&self.mapped, pages, self.shared.may_be_dirty.load(Ordering::SeqCst));
    }

    fn refresh(&mut self) {
        // No reference into the old map exists, because `self` is borrowed exclusively.
        self.shared.switch(&mut self.mapped);
    }

    fn switch_to_larger(&mut self) {
        // No reference into the old map exists, because `self` is borrowed exclusively.
        self.shared.switch_to_larger(&mut self.mapped);
    }
}

#[cfg(test)]
#[path = "page_file_test.rs"]
mod tests;
