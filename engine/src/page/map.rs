//! [`PageMap`], the interface through which the engine reads durable pages, and the basic types for
//! page numbers, checksums and page errors.
//!
//! Invariants:
//! - Every read verifies the pages against the checksum that the caller expects, because a page can
//!   become corrupt at any time. The exception is [`PageMap::peek`], whose caller verifies what it takes.
//! - The caller keeps no reference to a page from one pass of its event loop to the next.
//! - Consecutive pages that are read together (a *run*) are contiguous in memory.

use std::any::{Any, type_name};
use std::fmt;

/// Size of a page in the page file and in memory.
pub const PAGE_SIZE_BYTES: usize = 4096;

/// The bytes of one page.
pub type Page = [u8; PAGE_SIZE_BYTES];

/// Number of a page in a group's page file; pages 0 and 1 are the meta pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageNumber(pub u64);

/// xxh3 (64 bits) of a page's or a run's bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checksum(pub u64);

/// A page or run that a read could not use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageError {
    /// The first page of the run.
    pub page: PageNumber,
    /// The number of pages in the run.
    pub count: u32,
    /// The checksum in the parent.
    pub expected: Checksum,
    /// What is wrong.
    pub cause: Cause,
}

/// Why a read could not use a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The page is not in memory, and a fetch has been requested. Only a reader that has chosen not
    /// to block gets this; see [`Pager::without_blocking`](super::pager::Pager::without_blocking).
    NotResident,
    /// The disk reports an error, or the file ends before the page.
    Unreadable,
    /// The page has this checksum instead of the expected one.
    Mismatch(Checksum),
}

impl Cause {
    /// The cause of a failed verification that found this checksum, or could not read the page.
    pub fn of(found: Option<Checksum>) -> Cause {
        found.map_or(Cause::Unreadable, Cause::Mismatch)
    }
}

impl PageError {
    /// Whether the page needs a repair. Otherwise it only has to be fetched.
    pub fn is_corruption(&self) -> bool {
        self.cause != Cause::NotResident
    }
}

impl fmt::Display for PageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let page = self.page.0;
        match self.cause {
            Cause::NotResident => write!(f, "page {page} is not in memory yet"),
            Cause::Unreadable => write!(
                f,
                "page {page} cannot be read: the disk reports a read error, or the page file is truncated"
            ),
            Cause::Mismatch(found) => write!(
                f,
                "page {page} is corrupt: its checksum is {:016x}, expected {:016x}",
                found.0, self.expected.0
            ),
        }
    }
}

impl std::error::Error for PageError {}

/// Checksum of a page or a run.
pub fn checksum(bytes: &[u8]) -> Checksum {
    Checksum(xxhash_rust::xxh3::xxh3_64(bytes))
}

/// Durable pages, read-only. Production maps the page file; tests keep it on the heap.
///
/// A store holds its map as a trait object, so that the store is compiled once. The indirect call costs
/// little, because a read that reaches the map also checksums a page.
pub trait PageMap: Any {
    /// The bytes of `count` pages from `first`, contiguous. Every call verifies them against
    /// `expected`.
    fn pages(&self, first: PageNumber, count: u32, expected: Checksum) -> Result<&[u8], PageError>;

    /// Lends a page to `read` without verifying it. It may hold any bytes, and change meanwhile. Returns false if
    /// `read` has not run or the page was unreadable.
    fn peek(&self, _page: PageNumber, _read: &mut dyn FnMut(&Page)) -> bool {
        false
    }

    /// A verified copy of `count` pages from `first`, for a reader that will not need them again,
    /// such as a snapshot.
    fn read_copy(
        &self,
        first: PageNumber,
        count: u32,
        expected: Checksum,
    ) -> Result<Vec<u8>, PageError> {
        self.pages(first, count, expected).map(<[u8]>::to_vec)
    }

    /// Sets each element of `cached` to 1 if its page, counting from `first`, can be read without
    /// waiting for the disk, and to 0 otherwise. This never waits for the disk itself.
    fn probe(&self, _first: PageNumber, cached: &mut [u8]) {
        cached.fill(1);
    }

    /// Gives up the memory that holds the pages. Their next read goes to the disk.
    fn release(&self, _first: PageNumber, _count: u64) {}

    /// Called before a checkpoint is reopened. Installing a snapshot may have replaced the file
    /// behind the map.
    fn refresh(&mut self) {}

    /// Takes the larger map that was made for a file that has grown, if there is one.
    fn switch_to_larger(&mut self) {}

    /// Drops the map's own copies of pages, if they take too much memory.
    fn trim(&mut self) {}
}

impl dyn PageMap {
    /// The map as the type that its creator gave the store. Panics for any other type.
    pub fn downcast<M: PageMap>(&self) -> &M {
        let map: &dyn Any = self;
        map.downcast_ref().unwrap_or_else(|| panic!("the map is not a {}", type_name::<M>()))
    }

    /// Like `downcast`, for a caller that changes the map.
    pub fn downcast_mut<M: PageMap>(&mut self) -> &mut M {
        let map: &mut dyn Any = self;
        map.downcast_mut().unwrap_or_else(|| panic!("the map is not a {}", type_name::<M>()))
    }
}

impl fmt::Debug for dyn PageMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PageMap").finish_non_exhaustive()
    }
}
