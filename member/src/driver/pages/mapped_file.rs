//! Maps the page file, which holds the store's B+trees, into memory.
//!
//! Installing a Raft snapshot can replace the whole file by a rename. A worker thread then passes
//! the new file to the event-loop thread through [`SharedFile`]. The old file goes back the same
//! way, because unmapping and closing a large file is slow and may wait for the disk.
//!
//! Invariants:
//! - A map is several times as large as its file is expected to get. A file that outgrows its map all the
//!   same gets a larger one.
//! - The map has no advice of random access. With it, the kernel would ignore all use of the pages, and drop
//!   them before any other cache (from Linux 6.3 on). The price is that a major fault also reads the pages
//!   around the missing one, up to the disk's `read_ahead_kb`. `major_faults` keeps such faults rare.
//! - Only the event-loop thread switches to a new file, and it never closes an old one.
//! - No file is closed, and no other I/O is done, under the lock that the threads share.
//!
//! The `page_file` module explains why reading the mapped memory is sound.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use engine::page::map::PAGE_SIZE_BYTES;
use memmap2::{MmapOptions, MmapRaw};
use rustix::fs::{Advice, fadvise, fstatvfs};

use super::fault_signal;
use crate::base::descriptors::with_descriptor;
use crate::driver::wal::files::refuses_direct_io;
use crate::files::presence;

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
    incoming: Option<Arc<MappedFile>>,
    /// A larger map of the same file, for the map to take.
    larger: Option<Arc<MappedFile>>,
    /// Its predecessors, for the worker to drop.
    retired: Vec<Arc<MappedFile>>,
}

impl SharedFile {
    pub(super) fn new(current: Arc<MappedFile>) -> SharedFile {
        SharedFile {
            length_pages: AtomicU64::new(current.length_pages),
            may_be_dirty: AtomicBool::new(false),
            files: Mutex::new(Files { current, incoming: None, larger: None, retired: Vec::new() }),
        }
    }

    /// The file that the engine's map shows.
    pub(super) fn current(&self) -> Arc<MappedFile> {
        Arc::clone(&self.files().current)
    }

    /// Leaves a replacement for the map to take. For the worker.
    pub(super) fn offer(&self, new: Arc<MappedFile>) {
        let mut files = self.files();
        let unused = (files.incoming.replace(new), files.larger.take());
        drop(files);
        drop(unused);
    }

    /// Leaves a larger map of the worker's file for the map to take. For the worker.
    pub(super) fn offer_larger(&self, new: Arc<MappedFile>) {
        let mut files = self.files();
        let unused = match files.incoming.is_some() {
            true => files.incoming.replace(new),
            false => files.larger.replace(new),
        };
        drop(files);
        drop(unused);
    }

    /// Whether the file has outgrown its map, and `PageFileMap::switch_to_larger` is due.
    pub fn has_larger_map(&self) -> bool {
        self.files().larger.is_some()
    }

    /// If a replacement is waiting, puts it in `mapped`.
    pub(super) fn switch(&self, mapped: &mut Arc<MappedFile>) {
        let mut files = self.files();
        if let Some(new) = files.incoming.take() {
            self.length_pages.store(new.length_pages, Ordering::Release);
            files.replace_current(mapped, new);
        }
    }

    /// If a larger map is waiting, puts it in `mapped`.
    pub(super) fn switch_to_larger(&self, mapped: &mut Arc<MappedFile>) {
        let mut files = self.files();
        if let Some(new) = files.larger.take() {
            files.replace_current(mapped, new);
        }
    }

    /// Lets go of the replaced files. For the worker.
    pub(super) fn drop_retired(&self) {
        let retired = std::mem::take(&mut self.files().retired);
        drop(retired);
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().expect("a panic ends the process")
    }
}

impl Files {
    fn replace_current(&mut self, mapped: &mut Arc<MappedFile>, new: Arc<MappedFile>) {
        *mapped = new;
        self.retired.push(std::mem::replace(&mut self.current, Arc::clone(mapped)));
    }
}

/// Whose page file it is, which decides how much address space and how many descriptors it takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// That of a core's own keyspace: a map that should last for life, and a second descriptor for direct I/O.
    Own {
        /// The store's quota, or `u64::MAX`.
        quota_bytes: u64,
    },
    /// That of a hosted group: a map a few times its size, and one descriptor.
    Hosted,
}

/// How to read a file past the page cache.
#[derive(Debug)]
pub enum DirectAccess {
    /// Through this descriptor.
    Open(File),
    /// By opening this path for each read.
    ByPath(PathBuf),
    /// The file system refuses direct I/O.
    Refused,
}

/// A page file and its map.
#[derive(Debug)]
pub struct MappedFile {
    /// A read-only map that extends beyond the end of the file.
    pub map: MmapRaw,
    /// The file.
    pub file: Arc<File>,
    /// The file, for direct I/O.
    pub direct: DirectAccess,
    /// The file's length in pages when it was mapped.
    pub length_pages: u64,
}

impl MappedFile {
    /// Maps the file that is at `path`, and turns off the kernel's read-ahead for fetches from it.
    ///
    /// # Errors
    /// Too little address space is available, or the file cannot be opened a second time.
    pub fn new(file: Arc<File>, path: &Path, usage: Usage) -> io::Result<MappedFile> {
        let length_bytes = file.metadata()?.len();
        let (direct, expected_bytes) = match usage {
            Usage::Own { quota_bytes } => {
                let direct = match with_descriptor(|| open_direct(path)) {
                    Err(error) if refuses_direct_io(&error) => DirectAccess::Refused,
                    opened => DirectAccess::Open(opened?),
                };
                (direct, reach_bytes(&file, quota_bytes))
            }
            Usage::Hosted => (DirectAccess::ByPath(path.to_path_buf()), 0),
        };
        let size_of = |bytes: u64| (bytes as usize).max(MAP_BYTES_MIN).next_power_of_two();
        let wanted_bytes = MARGIN_FACTOR * size_of(length_bytes.max(expected_bytes));
        let map = map(&file, size_of(length_bytes), wanted_bytes)?;
        // A failure only makes reads larger than necessary.
        let _ = fadvise(&file, 0, None, Advice::Random);
        fault_signal::register_map(map.as_ptr(), map.len());
        presence::watch(path, &file);
        Ok(MappedFile { map, file, direct, length_pages: length_bytes / PAGE_SIZE_BYTES as u64 })
    }

    /// The size of the map in pages.
    pub fn size_pages(&self) -> u64 {
        (self.map.len() / PAGE_SIZE_BYTES) as u64
    }

    /// Opens `path` for direct I/O, unless that fails or a snapshot has put another file there.
    pub(super) fn reopen_direct(&self, path: &Path) -> Option<File> {
        let (direct, own) = (open_direct(path).ok()?, self.file.metadata().ok()?);
        (direct.metadata().ok()?.ino() == own.ino()).then_some(direct)
    }
}

impl Drop for MappedFile {
    fn drop(&mut self) {
        fault_signal::unregister_map(self.map.as_ptr());
    }
}

fn open_direct(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_DIRECT).open(path)
}

/// The size that a store can reach: its quota, or its whole disk if that is smaller.
fn reach_bytes(file: &File, quota_bytes: u64) -> u64 {
    let disk_bytes = fstatvfs(file).map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
    // Some file systems report no size.
    let disk_bytes = if disk_bytes == 0 { u64::MAX } else { disk_bytes };
    quota_bytes.min(disk_bytes).min(REACH_BYTES_MAX)
}

/// Maps the file read-only, with `wanted_bytes` of address space. Under a limit on that space, the size is
/// halved until the map leaves [`SPARE_BYTES`] free, but not below `needed_bytes`.
/// `PageFileMap::is_within` keeps reads inside the file's actual length.
fn map(file: &File, needed_bytes: usize, wanted_bytes: usize) -> io::Result<MmapRaw> {
    let map =
        |size_bytes| MmapOptions::new().len(size_bytes).no_reserve_swap().map_raw_read_only(file);
    let mut size_bytes = wanted_bytes;
    while needed_bytes < size_bytes {
        // The trial map is dropped at once.
        let has_space = address_space_limit().is_none() || map(size_bytes + SPARE_BYTES).is_ok();
        if has_space && let Ok(mapped) = map(size_bytes) {
            return Ok(mapped);
        }
        size_bytes /= 2;
    }
    map(needed_bytes).map_err(|error| match error.kind() {
        io::ErrorKind::OutOfMemory => {
            let message = format!(
                "no {} MiB of address space are left to map the file (see ulimit -v and \
                 vm.max_map_count)",
                needed_bytes >> 20
            );
            io::Error::new(error.kind(), message)
        }
        _ => error,
    })
}

fn address_space_limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::As).current
}

/// A map is this many times the size that its file is expected to reach, rounded up to a power of two. For
/// example, a quota of 2 GiB gets 8 GiB, and a hosted file of 3 MiB gets 16 MiB.
const MARGIN_FACTOR: usize = 4;
const MAP_BYTES_MIN: usize = 1 << 20;
/// A store without a quota, on a huge disk, starts with a map of 1 TiB.
const REACH_BYTES_MAX: u64 = 256 << 30;
/// The address space that a map's margin leaves to the heap and to the threads' stacks.
const SPARE_BYTES: usize = 1 << 30;
