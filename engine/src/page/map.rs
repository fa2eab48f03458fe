//! [`PageMap`], the interface through which the engine reads durable pages, and the basic types for
//! page numbers, checksums and corruption.
//!
//! Invariants:
//! - Every read verifies the pages against the checksum that the caller expects, because a page can
//!   become corrupt at any time.
//! - The caller keeps no reference to a page from one pass of its event loop to the next.
//! - Consecutive pages that are read together (a *run*) are contiguous in memory.

use std::fmt;

/// Size of a page in the page file and in memory.
pub const PAGE_SIZE_BYTES: usize = 4096;

/// Number of a page in a group's page file; pages 0 and 1 are the meta pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageNumber(pub u64);

/// xxh3 (64 bits) of a page's or a run's bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum(pub u64);

/// A page or run that does not match the checksum in its parent, or cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// The first page of the corrupt run.
    pub page: PageNumber,
    /// The number of pages in the run.
    pub count: u32,
    /// The checksum in the parent.
    pub expected: Checksum,
    /// The actual checksum; `None` if the pages could not be read.
    pub found: Option<Checksum>,
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.found {
            Some(found) => write!(
                f,
                "page {} is corrupt: its checksum is {:016x}, expected {:016x}",
                self.page.0, found.0, self.expected.0
            ),
            None => write!(
                f,
                "page {} cannot be read: the disk reports a read error, or the page file is truncated",
                self.page.0
            ),
        }
    }
}

impl std::error::Error for Corruption {}

/// Checksum of a page or a run.
pub fn checksum(bytes: &[u8]) -> Checksum {
    Checksum(xxhash_rust::xxh3::xxh3_64(bytes))
}

/// Durable pages, read-only. Production maps the page file; tests keep it on the heap.
pub trait PageMap {
    /// The bytes of `count` pages from `first`, contiguous. Every call verifies them against
    /// `expected`.
    fn pages(&self, first: PageNumber, count: u32, expected: Checksum)
    -> Result<&[u8], Corruption>;

    /// A verified copy of `count` pages from `first`, for a reader that will not need them again,
    /// such as a snapshot or a scrub.
    fn read_copy(
        &self,
        first: PageNumber,
        count: u32,
        expected: Checksum,
    ) -> Result<Vec<u8>, Corruption> {
        self.pages(first, count, expected).map(<[u8]>::to_vec)
    }

    /// A hint that no checkpoint uses the pages any more, so their memory may be released.
    fn release(&self, _first: PageNumber, _count: u64) {}

    /// A hint that the pages will be read soon, so the map may start readahead.
    fn will_need(&self, _first: PageNumber, _count: u64) {}

    /// Called before a checkpoint is reopened. Installing a snapshot may have replaced the file
    /// behind the map.
    fn refresh(&mut self) {}
}
