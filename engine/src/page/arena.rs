//! Images of pages that are not durable yet.
//!
//! Pages that are being changed have a table of their own, of a word a page: every step down a tree looks
//! there, so it is to stay in the caches. The memory of single pages is kept for the next interval, as much
//! as the last one used: a store at rest keeps next to none.
//! Invariants: an image is open or sealed, never both; one of the current interval has one owner and may be
//! changed, which opens it again; one of an earlier interval is shared with its checkpoint's plan and never
//! changes.

use std::hint::black_box;

use super::cache::{prefetch, prefetch_at};
use super::checkpoint::PageBytes;
use super::layout::PAGE_HEADER_BYTES;
use super::map::{Checksum, PAGE_SIZE_BYTES, PageNumber};
use super::table::PageTable;

/// Images by the number of their first page.
#[derive(Debug, Default)]
pub(super) struct Arena {
    open: PageTable<Box<[u8; PAGE_SIZE_BYTES]>, OPEN_CHUNK_PAGES>,
    checksummed: PageTable<Checksummed, CHECKSUMMED_CHUNK_PAGES>,
    bytes: u64,
    /// Seals that a change undid since an interval last ended.
    checksums_invalidated: usize,
    /// Memory of pages that were let go.
    spare: Vec<Memory>,
    /// New pages for which the allocator holds memory ready.
    reserved_pages: usize,
}

#[derive(Debug)]
struct Checksummed {
    memory: Memory,
    /// What its parent keeps of the content.
    checksum: Checksum,
}

/// Where the bytes of an image lie.
#[derive(Debug)]
enum Memory {
    /// One of the current interval. To ask at each change whether somebody shares it would be an atomic
    /// exchange, which waits for all writes before it.
    Owned(Box<[u8]>),
    /// One of an earlier interval.
    Shared(PageBytes),
}

impl Memory {
    #[inline]
    fn bytes(&self) -> &[u8] {
        match self {
            Memory::Owned(bytes) => bytes,
            Memory::Shared(bytes) => bytes,
        }
    }
}

impl Arena {
    /// The image that begins at `page`.
    #[inline(always)]
    pub fn image(&self, page: PageNumber) -> Option<&[u8]> {
        match self.open.get(page) {
            Some(image) => Some(&image[..]),
            None => self.checksummed.get(page).map(|image| image.memory.bytes()),
        }
    }

    /// Asks for the memory that [`Arena::image`] will read first.
    #[inline]
    pub fn prefetch_slot(&self, page: PageNumber) {
        self.open.prefetch(page);
    }

    /// Whether there is an image at `page` without a seal.
    #[inline]
    pub fn is_open(&self, page: PageNumber) -> bool {
        self.open.get(page).is_some()
    }

    /// Whether there is an image at `page`, of the current interval.
    #[inline]
    pub fn is_dirty(&self, page: PageNumber) -> bool {
        self.is_open(page)
            || self
                .checksummed
                .get(page)
                .is_some_and(|image| matches!(image.memory, Memory::Owned(_)))
    }

    /// Checksum of a sealed image's content.
    #[inline]
    pub fn checksum_of(&self, page: PageNumber) -> Option<Checksum> {
        self.checksummed.get(page).map(|image| image.checksum)
    }

    /// Seals the open image at `page` by what `seal` does with it.
    pub fn set_checksum(
        &mut self,
        page: PageNumber,
        seal: impl FnOnce(&mut [u8]) -> Checksum,
    ) -> Checksum {
        let mut bytes = self.open.remove(page).expect("a page is sealed once");
        let seal = seal(&mut bytes[..]);
        self.checksummed.insert(page, Checksummed { memory: Memory::Owned(bytes), checksum: seal });
        seal
    }

    /// The image at `page`, one of the current interval, to change it.
    #[inline(always)]
    pub fn image_mut(&mut self, page: PageNumber) -> &mut [u8] {
        if !self.is_open(page) {
            self.reopen(page);
        }
        &mut self.open.get_mut(page).expect("it is open by now")[..]
    }

    #[inline(never)]
    fn reopen(&mut self, page: PageNumber) {
        let image = self.checksummed.remove(page).expect("a page to be changed was touched");
        let Memory::Owned(bytes) = image.memory else {
            panic!("what a checkpoint holds is never changed")
        };
        self.open.insert(page, bytes.try_into().expect("a run is never changed"));
        self.checksums_invalidated += 1;
    }

    /// How often a change undid a seal in the current interval.
    pub fn checksums_invalidated(&self) -> usize {
        self.checksums_invalidated
    }

    /// Shares the image at `page` with the plan of the current interval, which ends.
    pub fn share(&mut self, page: PageNumber) -> Option<PageBytes> {
        assert!(!self.is_open(page), "all is sealed when an interval ends");
        self.checksums_invalidated = 0;
        let image = self.checksummed.get_mut(page)?;
        let Memory::Owned(bytes) = &mut image.memory else { panic!("an image is shared once") };
        let shared = PageBytes::from(std::mem::take(bytes));
        image.memory = Memory::Shared(shared.clone());
        Some(shared)
    }

    /// Puts an image of the current interval in; there was none at its number. A run comes sealed.
    pub fn insert(&mut self, page: PageNumber, bytes: Box<[u8]>, seal: Option<Checksum>) {
        assert!(bytes.len().is_multiple_of(PAGE_SIZE_BYTES));
        assert!(self.image(page).is_none(), "a page in use was allocated");
        self.bytes += bytes.len() as u64;
        match seal {
            Some(seal) => self
                .checksummed
                .insert(page, Checksummed { memory: Memory::Owned(bytes), checksum: seal }),
            None => self.open.insert(page, bytes.try_into().expect("a run comes sealed")),
        }
    }

    /// Lets an image go and returns its size.
    pub fn remove(&mut self, page: PageNumber) -> usize {
        let memory = match self.open.remove(page) {
            Some(bytes) => Memory::Owned(bytes),
            None => self.checksummed.remove(page).expect("an image is removed once").memory,
        };
        let size_bytes = memory.bytes().len();
        self.bytes -= size_bytes as u64;
        if size_bytes == PAGE_SIZE_BYTES && self.spare.len() < SPARE_PAGES_MAX {
            self.spare.push(memory);
        }
        size_bytes
    }

    /// Asks for the ends of the memory that is taken next: a new page's header and first cell go there.
    pub fn prefetch_spare(&self) {
        if let Some(memory) = self.spare.last() {
            prefetch_at(memory.bytes(), 0);
            prefetch_at(memory.bytes(), PAGE_HEADER_BYTES);
            prefetch(&memory.bytes()[PAGE_SIZE_BYTES - FIRST_CELL_BYTES..]);
        }
    }

    /// Memory for one page, with any content, if some was kept.
    pub fn take_spare(&mut self) -> Option<Box<[u8]>> {
        let spare = self.spare.pop().and_then(|memory| match memory {
            Memory::Owned(page) => Some(page),
            // What a plan still shares is not ours yet: it is let go.
            Memory::Shared(page) => {
                page.is_unique().then(|| Vec::<u8>::from(page).into_boxed_slice())
            }
        });
        if spare.is_none() {
            self.reserve_heap();
        }
        spare
    }

    /// A thread's heap grows by what is missing, which for pages is one at a time, each by a call of
    /// the system. What was taken and given back stays with the heap: so it grows in strides.
    fn reserve_heap(&mut self) {
        if self.reserved_pages == 0 {
            self.reserved_pages = STRIDE_PAGES;
            let page_size_bytes = PAGE_SIZE_BYTES + ALLOCATED_BYTES;
            let stride = Vec::<u8>::with_capacity(STRIDE_PAGES * page_size_bytes);
            drop(black_box(stride));
        }
        self.reserved_pages -= 1;
    }

    /// Gives back the memory of all but so many pages.
    pub fn keep_spare(&mut self, pages_max: usize) {
        self.spare.truncate(pages_max);
        self.spare.shrink_to(pages_max);
    }

    /// Bytes of all images.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// New pages for which memory is had at once: below what allocators give straight back (128 KiB).
const STRIDE_PAGES: usize = 28;
/// What the allocator adds to a page.
const ALLOCATED_BYTES: usize = 16;

/// Pages of one chunk of each table, some 2 KiB: few, since the pages of an interval may lie far apart.
const OPEN_CHUNK_PAGES: usize = 256;
const CHECKSUMMED_CHUNK_PAGES: usize = 32;

/// A cell of middling size.
const FIRST_CELL_BYTES: usize = 384;

/// Memory of single pages that is kept: an interval's and some more, 128 MiB.
const SPARE_PAGES_MAX: usize = 32 << 10;
