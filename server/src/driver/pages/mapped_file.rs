//! Maps the page file, which holds the store's B+trees, into memory.
//!
//! Installing a Raft snapshot can replace the whole file by a rename. A worker thread then passes
//! the new file to the event-loop thread through a shared slot, `Exchange`. The old file goes back
//! through the same slot, and the worker closes it.
//!
//! Invariants:
//! - Each file is mapped once. The mapping is far larger than the file, so the file can grow
//!   without remapping.
//! - Only the event-loop thread takes a new file from the slot, and only the worker takes an old
//!   one.
//!
//! The `page_file` module explains why reading the mapped memory is sound.

use std::fs::File;
use std::io;
use std::sync::Mutex;

use engine::page::map::PAGE_SIZE_BYTES;
use memmap2::{MmapOptions, MmapRaw};

/// The state that the page worker shares with the map for installing snapshots.
#[derive(Debug, Default)]
pub struct Installs {
    /// The file that is being handed over.
    pub exchange: Mutex<Exchange>,
}

/// A page file that is being handed between the worker and the map.
#[derive(Debug, Default)]
pub enum Exchange {
    /// No file is being handed over.
    #[default]
    None,
    /// The new page file, for the map to take.
    Incoming(MappedFile),
    /// The old page file, for the worker to drop. Unmapping and closing a large file is too slow
    /// for the core.
    Retired(MappedFile),
}

impl Exchange {
    /// Takes the old page file, if one is waiting.
    pub fn take_retired(&mut self) -> Option<MappedFile> {
        match std::mem::take(self) {
            Exchange::Retired(mapped) => Some(mapped),
            other => {
                *self = other;
                None
            }
        }
    }
}

/// A page file and its map.
#[derive(Debug)]
pub struct MappedFile {
    /// A read-only map that extends far beyond the end of the file.
    pub map: MmapRaw,
    /// The file.
    pub file: File,
    /// The file's length in pages when it was mapped.
    pub length_pages: u64,
}

impl MappedFile {
    /// Maps a file.
    ///
    /// # Errors
    /// Too little address space is available.
    pub fn new(file: File) -> io::Result<MappedFile> {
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
        Ok(MappedFile { map, file, length_pages })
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
