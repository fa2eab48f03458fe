//! Builds the *plan* of a checkpoint: the page writes that make the store's changes since the
//! previous checkpoint durable.
//!
//! The caller must do the following, in this order:
//! 1. Write all pages in the plan's `writes` to the page file, in any order and in pieces of any
//!    size.
//! 2. Sync the page file.
//! 3. Write `meta`, the page that holds the tree roots, at page `meta_slot`, and sync again.
//! 4. Call `Store::checkpoint_durable` with the plan's `interval` field, which identifies it.
//!
//! Once a later plan has begun, the caller must write nothing more from this plan. A failed sync
//! must end the process.

use super::map::{PAGE_SIZE_BYTES, PageNumber};

/// Immutable whole pages, shared between their writers and readers.
pub type PageBytes = bytes::Bytes;

/// Contiguous pages to write.
#[derive(Clone, Debug)]
pub struct PageWrite {
    /// The number of the first page, which is also its offset in the file, in pages.
    pub first: PageNumber,
    /// Whole pages.
    pub bytes: PageBytes,
}

impl PageWrite {
    /// The number of pages.
    #[inline]
    pub fn pages(&self) -> u64 {
        (self.bytes.len() / PAGE_SIZE_BYTES) as u64
    }
}

/// One checkpoint: the pages changed in an interval, and the meta page that refers to them.
#[derive(Clone, Debug)]
pub struct CheckpointPlan {
    /// The interval that ended.
    pub interval: u64,
    /// The last log index that the checkpoint includes.
    pub applied_index: u64,
    /// Length the page file needs, in pages, before anything is written.
    pub page_count: u64,
    /// Pages by ascending number.
    pub writes: Vec<PageWrite>,
    /// Page number of `meta`: `interval` mod 2.
    pub meta_slot: PageNumber,
    /// The meta page.
    pub meta: PageBytes,
}
