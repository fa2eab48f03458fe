//! Maps the page file, which holds the store's B+trees, into memory.
//!
//! Installing a Raft snapshot can replace the whole file by a rename. A worker thread then passes
//! the new file to the event-loop thread through [`SharedFile`]. The old file goes back the same
//! way, because unmapping and closing a large file is slow and may wait for the disk.
//!
//! Invariants:
//! - Each file is mapped once. The mapping is far larger than the file, so the file can grow
//!   without remapping.
//! - Only the event-loop thread switches to a new file, and it never closes an old one.
//! - No file is closed, and no other I/O is done, under the lock that the threads share.
//!
//! The `page_file` module explains why reading the mapped memory is sound.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use engine::page::map::PAGE_SIZE_BYTES;
use memmap2::{MmapOptions, MmapRaw};
use rustix::fs::{Advice, fadvise};

use crate::driver::wal::files::refuses_direct_io;

/// The state that a page file's worker shares with its readers.
#[derive(Debug)]
pub struct SharedFile {
    /// The file's length in whole pages. The worker raises it after each write.
    pub(super) length_pages: AtomicU64,
    /// The worker is writing, so the page cache may hold pages whose write-back has not begun.
    pub(super) may_be_dirty: AtomicBool,
    files: Mutex<Files>,
}

#[derive(Debug)]
struct Files {
    /// The file that the engine's map shows.
    current: Arc<MappedFile>,
    /// Its replacement, for the map to take.
    incoming: Option<MappedFile>,
    /// Its predecessor, for the worker to drop.
    retired: Option<Arc<MappedFile>>,
}

impl SharedFile {
    pub(super) fn new(current: Arc<MappedFile>) -> SharedFile {
        SharedFile {
            length_pages: AtomicU64::new(current.length_pages),
            may_be_dirty: AtomicBool::new(false),
            files: Mutex::new(Files { current, incoming: None, retired: None }),
        }
    }

    /// The file that the engine's map shows.
    pub(super) fn current(&self) -> Arc<MappedFile> {
        Arc::clone(&self.files().current)
    }

    /// Leaves a replacement for the map to take. For the worker.
    pub(super) fn offer(&self, new: MappedFile) {
        let mut files = self.files();
        let unused = (files.incoming.replace(new), files.retired.take());
        drop(files);
        drop(unused);
    }

    /// If a replacement is waiting, shows it to `before`, and then puts it in `mapped`.
    pub(super) fn switch(&self, mapped: &mut Arc<MappedFile>, before: impl FnOnce(&MappedFile)) {
        let mut files = self.files();
        let Some(new) = files.incoming.take() else { return };
        before(&new);
        self.length_pages.store(new.length_pages, Ordering::Release);
        *mapped = Arc::new(new);
        files.retired = Some(std::mem::replace(&mut files.current, Arc::clone(mapped)));
    }

    /// Lets go of the replaced file. For the worker.
    pub(super) fn drop_retired(&self) {
        let retired = self.files().retired.take();
        drop(retired);
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().expect("a panic ends the process")
    }
}

/// A page file and its map.
#[derive(Debug)]
pub struct MappedFile {
    /// A read-only map that extends far beyond the end of the file.
    pub map: MmapRaw,
    /// The file.
    pub file: File,
    /// The file opened for direct I/O, unless the file system refuses that.
    pub direct: Option<File>,
    /// The file's length in pages when it was mapped.
    pub length_pages: u64,
}

impl MappedFile {
    /// Maps the file that is at `path`, and turns off the kernel's read-ahead for it.
    ///
    /// # Errors
    /// Too little address space is available, or the file cannot be opened a second time.
    pub fn new(file: File, path: &Path) -> io::Result<MappedFile> {
        let mut reserved_bytes = RESERVED_BYTES;
        let map = loop {
            match map(&file, reserved_bytes) {
                Ok(map) => break map,
                // Address space may be limited, so retry with half the size.
                Err(_) if RESERVED_BYTES_MIN < reserved_bytes => reserved_bytes /= 2,
                Err(error) => return Err(error),
            }
        };
        let length_pages = file.metadata()?.len() / PAGE_SIZE_BYTES as u64;
        // A failure only makes reads larger than necessary.
        let _ = map.advise(memmap2::Advice::Random);
        let _ = fadvise(&file, 0, None, Advice::Random);
        let direct = match File::options().read(true).custom_flags(libc::O_DIRECT).open(path) {
            Err(error) if refuses_direct_io(&error) => None,
            opened => Some(opened?),
        };
        Ok(MappedFile { map, file, direct, length_pages })
    }
}

/// Maps `size_bytes` of the file read-only. `PageFileMap::is_within` keeps reads inside the file's
/// actual length.
fn map(file: &File, size_bytes: usize) -> io::Result<MmapRaw> {
    MmapOptions::new().len(size_bytes).no_reserve_swap().map_raw_read_only(file)
}

/// The address space to reserve, which limits how large a page file can grow.
const RESERVED_BYTES: usize = 1 << 40;
const RESERVED_BYTES_MIN: usize = 1 << 32;
