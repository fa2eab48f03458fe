//! Holds the contents (*images*) of modified pages in memory until a checkpoint has made them
//! durable.
//!
//! An *interval* is the span between two checkpoints. When an interval ends, its images are *frozen*.
//! They then get their checksums, and are shared with the checkpoint writer.
//!
//! Invariants:
//! - An image is in one of three tables: *open* (being modified), frozen without a checksum, or
//!   *checksummed*.
//! - An image from the current interval may be modified. Modifying it discards its checksum and makes it
//!   open again, as a copy if it is being [written early](super::early).
//! - A page that was written early keeps its checksum here, and nothing else.
//! - A checksummed image from an earlier interval never changes, because the checkpoint writer may be
//!   reading it.

use super::cache::{prefetch, prefetch_at};
use super::checkpoint::PageBytes;
use super::layout::PAGE_HEADER_BYTES;
use super::map::{Checksum, PAGE_SIZE_BYTES, PageNumber};
use super::table::PageTable;

/// Images by the number of their first page.
#[derive(Debug, Default)]
pub(super) struct Arena {
    /// Open images have their own table, with one word per page. Every tree descent consults it, so
    /// it stays in the CPU cache.
    open: OpenImages,
    /// The images that were open when the last interval ended, until they are checksummed.
    frozen: OpenImages,
    checksummed: PageTable<Checksummed, CHECKSUMMED_CHUNK_PAGES>,
    bytes: u64,
    /// The number of intervals that have ended.
    generation: u64,
    /// Buffers of released pages, kept for reuse. Only as many are kept as the last interval
    /// needed, so an idle store keeps almost none.
    spare: Vec<Memory>,
    /// How many of them are still to be freed.
    surplus: usize,
    /// The most spare buffers, if the memory budget has set a bound.
    spare_pages_max: Option<usize>,
}

type OpenImages = PageTable<Box<[u8; PAGE_SIZE_BYTES]>, OPEN_CHUNK_PAGES>;

#[derive(Debug)]
struct Checksummed {
    memory: Memory,
    /// The checksum that the parent stores.
    checksum: Checksum,
    /// The arena's generation when the page was allocated.
    generation: u64,
}

/// The buffer of an image.
#[derive(Debug)]
enum Memory {
    /// An image that no plan holds yet. It is not reference-counted, because checking for sharing
    /// on each change would need an atomic operation that waits for all earlier writes.
    Owned(Box<[u8]>),
    /// An image that a plan may hold.
    Shared(PageBytes),
    /// The image is in the file alone.
    Written { pages: u32 },
}

/// Where the contents of a page are.
pub(super) enum Place<'a> {
    Memory(&'a [u8]),
    /// In the file. The checksum is that of an early write, which the page's parent may not have yet.
    File(Option<Checksum>),
}

impl Memory {
    #[inline]
    fn bytes(&self) -> Option<&[u8]> {
        match self {
            Memory::Owned(bytes) => Some(bytes),
            Memory::Shared(bytes) => Some(bytes),
            Memory::Written { .. } => None,
        }
    }
}

impl Arena {
    #[inline(always)]
    pub fn find(&self, page: PageNumber) -> Place<'_> {
        if let Some(image) = self.open.get(page).or_else(|| self.frozen.get(page)) {
            return Place::Memory(&image[..]);
        }
        let Some(image) = self.checksummed.get(page) else { return Place::File(None) };
        image.memory.bytes().map_or(Place::File(Some(image.checksum)), Place::Memory)
    }

    /// The image that begins at `page`.
    #[inline(always)]
    pub fn image(&self, page: PageNumber) -> Option<&[u8]> {
        match self.find(page) {
            Place::Memory(image) => Some(image),
            Place::File(_) => None,
        }
    }

    /// The length of the page or run at `first`, if it was written early and has no image.
    #[inline]
    pub fn written_pages(&self, first: PageNumber) -> Option<u32> {
        match self.checksummed.get(first)?.memory {
            Memory::Written { pages } => Some(pages),
            Memory::Owned(_) | Memory::Shared(_) => None,
        }
    }

    /// Prefetches the table slot that [`Arena::image`] reads first.
    #[inline]
    pub fn prefetch_slot(&self, page: PageNumber) {
        self.open.prefetch(page);
    }

    /// Whether `page` has an image of the current interval without a checksum.
    #[inline]
    pub fn is_open(&self, page: PageNumber) -> bool {
        self.open.get(page).is_some()
    }

    /// Whether `page` is of the current interval, and has its image.
    #[inline]
    pub fn is_writable(&self, page: PageNumber) -> bool {
        self.is_open(page) || self.is_dirty(page) && self.written_pages(page).is_none()
    }

    /// Whether `page` is of the current interval.
    #[inline]
    pub fn is_dirty(&self, page: PageNumber) -> bool {
        self.is_open(page)
            || self.checksummed.get(page).is_some_and(|image| image.generation == self.generation)
    }

    /// Computes the checksum of the open image at `page` with the given function, and stores it.
    pub fn checksum_open(
        &mut self,
        page: PageNumber,
        checksum: impl FnOnce(&mut [u8]) -> Checksum,
    ) {
        let mut bytes = self.open.remove(page).expect("an image is checksummed once");
        let checksum = checksum(&mut bytes[..]);
        self.insert_checksummed(page, bytes, checksum, self.generation);
    }

    /// The mutable image of a page of the current interval. This invalidates its checksum.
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
        assert!(image.generation == self.generation, "a page of an earlier interval never changes");
        let bytes = match image.memory {
            Memory::Owned(bytes) => bytes,
            Memory::Shared(bytes) => Box::from(&bytes[..]),
            Memory::Written { .. } => panic!("a page to be changed was touched"),
        };
        self.open.insert(page, bytes.try_into().expect("a run is never changed"));
    }

    /// Ends the interval, whose images become frozen.
    pub fn freeze(&mut self) {
        assert!(self.frozen.is_empty(), "the last interval is sealed");
        self.frozen = std::mem::take(&mut self.open);
        self.generation += 1;
    }

    /// Whether `page` has a frozen image without a checksum.
    pub fn awaits_checksum(&self, page: PageNumber) -> bool {
        self.frozen.get(page).is_some()
    }

    /// A frozen image without a checksum, which has yet to get those of its children.
    pub fn frozen_mut(&mut self, page: PageNumber) -> &mut [u8] {
        &mut self.frozen.get_mut(page).expect("the page awaits its checksum")[..]
    }

    /// Like [`Arena::checksum_open`], for a frozen image.
    pub fn checksum_frozen(
        &mut self,
        page: PageNumber,
        checksum: impl FnOnce(&mut [u8]) -> Checksum,
    ) {
        let mut bytes = self.frozen.remove(page).expect("an image is checksummed once");
        let checksum = checksum(&mut bytes[..]);
        self.insert_checksummed(page, bytes, checksum, self.generation - 1);
    }

    /// Frees the table of frozen images, which must be empty.
    pub fn on_all_checksummed(&mut self) {
        assert!(std::mem::take(&mut self.frozen).is_empty(), "a page has no parent");
    }

    /// The checksum of `page`, if it is of the last interval and has one.
    pub fn frozen_checksum(&self, page: PageNumber) -> Option<Checksum> {
        let image = self.checksummed.get(page)?;
        (image.generation + 1 == self.generation).then_some(image.checksum)
    }

    /// Shares the image at `page` with the checkpoint's plan, if it is of the last interval.
    pub fn share(&mut self, page: PageNumber) -> Option<PageBytes> {
        self.share_of(self.generation - 1, page)
    }

    /// Shares the image at `page` for an early write, if it is of the current interval, has a checksum
    /// and is not shared yet.
    pub fn share_early(&mut self, page: PageNumber) -> Option<PageBytes> {
        self.share_of(self.generation, page)
    }

    fn share_of(&mut self, generation: u64, page: PageNumber) -> Option<PageBytes> {
        let image =
            self.checksummed.get_mut(page).filter(|image| image.generation == generation)?;
        let Memory::Owned(bytes) = &mut image.memory else { return None };
        let shared = PageBytes::from(std::mem::take(bytes));
        image.memory = Memory::Shared(shared.clone());
        Some(shared)
    }

    /// An early write has ended. Drops the image at `page` unless it has changed, and returns its length.
    pub fn drop_written(&mut self, page: PageNumber) -> Option<u32> {
        let image = self.checksummed.get_mut(page)?;
        let Memory::Shared(bytes) = &image.memory else { return None };
        let pages = (bytes.len() / PAGE_SIZE_BYTES) as u32;
        let memory = std::mem::replace(&mut image.memory, Memory::Written { pages });
        self.release(memory);
        Some(pages)
    }

    /// Adds an image of the current interval at an unused page number. An overflow run must come
    /// with its checksum.
    pub fn insert(&mut self, page: PageNumber, bytes: Box<[u8]>, checksum: Option<Checksum>) {
        assert!(bytes.len().is_multiple_of(PAGE_SIZE_BYTES));
        assert!(matches!(self.find(page), Place::File(None)), "a page in use was allocated");
        self.bytes += bytes.len() as u64;
        match checksum {
            Some(checksum) => self.insert_checksummed(page, bytes, checksum, self.generation),
            None => {
                self.open.insert(page, bytes.try_into().expect("a run comes with its checksum"))
            }
        }
    }

    fn insert_checksummed(
        &mut self,
        page: PageNumber,
        bytes: Box<[u8]>,
        checksum: Checksum,
        generation: u64,
    ) {
        let memory = Memory::Owned(bytes);
        self.checksummed.insert(page, Checksummed { memory, checksum, generation });
    }

    /// Removes an image and keeps its buffer for reuse.
    pub fn remove(&mut self, page: PageNumber) {
        let memory = match self.open.remove(page) {
            Some(bytes) => Memory::Owned(bytes),
            None => self.checksummed.remove(page).expect("an image is removed once").memory,
        };
        self.release(memory);
    }

    fn release(&mut self, memory: Memory) {
        let size_bytes = memory.bytes().map_or(0, <[u8]>::len);
        self.bytes -= size_bytes as u64;
        let spare_pages_max = self.spare_pages_max.unwrap_or(SPARE_PAGES_MAX);
        if size_bytes == PAGE_SIZE_BYTES && self.spare.len() < spare_pages_max {
            self.spare.push(memory);
        }
    }

    /// Prefetches both ends of the next spare buffer, where a new page's header and first cell go.
    pub fn prefetch_spare(&self) {
        if let Some(bytes) = self.spare.last().and_then(Memory::bytes) {
            prefetch_at(bytes, 0);
            prefetch_at(bytes, PAGE_HEADER_BYTES);
            prefetch(&bytes[PAGE_SIZE_BYTES - FIRST_CELL_BYTES..]);
        }
    }

    /// Takes a spare page buffer, if there is one. Its content is arbitrary.
    pub fn take_spare(&mut self) -> Option<Box<[u8]>> {
        self.spare.pop().and_then(|memory| match memory {
            Memory::Owned(page) => Some(page),
            // A buffer that a plan still shares cannot be reused, so it is dropped.
            Memory::Shared(page) => {
                page.is_unique().then(|| Vec::<u8>::from(page).into_boxed_slice())
            }
            Memory::Written { .. } => None,
        })
    }

    /// Leaves all but `pages_max` spare buffers to [`Arena::free_surplus`].
    pub fn keep_spare(&mut self, pages_max: usize) {
        self.surplus = self.spare.len().saturating_sub(pages_max);
        if self.surplus == 0 {
            self.spare.shrink_to(pages_max);
        }
    }

    /// Frees up to `pages_max` of those buffers, and returns their number.
    pub fn free_surplus(&mut self, pages_max: usize) -> usize {
        self.surplus = self.surplus.min(self.spare.len());
        let pages = pages_max.min(self.surplus);
        self.spare.truncate(self.spare.len() - pages);
        self.surplus -= pages;
        if 0 < pages && self.surplus == 0 {
            self.spare.shrink_to_fit();
        }
        pages
    }

    /// Adds no spare buffer beyond `pages_max` from now on.
    pub fn limit_spare(&mut self, pages_max: usize) {
        self.spare_pages_max = Some(pages_max);
    }

    /// The memory of the images, the spare buffers and the tables.
    pub fn memory_bytes(&self) -> u64 {
        let tables_bytes =
            self.open.size_bytes() + self.frozen.size_bytes() + self.checksummed.size_bytes();
        self.bytes + (self.spare.len() * PAGE_SIZE_BYTES + tables_bytes) as u64
    }

    /// Bytes of all images.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// Pages per table chunk, which makes a chunk about 2 KiB. Chunks are small because an interval's
/// pages may be far apart.
const OPEN_CHUNK_PAGES: usize = 256;
const CHECKSUMMED_CHUNK_PAGES: usize = 32;

/// The size of a typical cell.
const FIRST_CELL_BYTES: usize = 384;

/// The default bound on spare page buffers: a little more than one interval needs, 128 MiB.
const SPARE_PAGES_MAX: usize = 32 << 10;
