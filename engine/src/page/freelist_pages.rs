//! Builds the pages that hold the freelist in a checkpoint, and reads them back when it is opened.

use std::collections::BTreeMap;

use zerocopy::little_endian::U16;
use zerocopy::{FromBytes, IntoBytes};

use super::checkpoint::PageBytes;
use super::freelist::{BITMAP_WORDS, Bitmap, Freelist, Index};
use super::layout::{
    PAGE_HEADER_BYTES, PageKind, PageRef, checksum_page, header, header_mut, start_page,
};
use super::limits::{BITMAP_PAGES, INDEX_BITMAPS};
use super::map::{Checksum, PAGE_SIZE_BYTES, PageError, PageMap, PageNumber};
use super::meta::Meta;
use super::pending::{Entries, PENDING_ENTRIES};

/// Pages of the freelist that a checkpoint is to write.
pub(super) type FreelistWrites = BTreeMap<PageNumber, PageBytes>;

/// Builds and checksums the bitmap and index pages that changed in this interval.
pub(super) fn write_bitmaps(freelist: &mut Freelist, interval: u64, writes: &mut FreelistWrites) {
    for bitmap in freelist.bitmaps.iter_mut().filter(|bitmap| bitmap.touched) {
        bitmap.touched = false;
        let page = bitmap.reference.page();
        let sum = write_page(page, interval, PageKind::Bitmap, writes, |content| {
            for (bytes, word) in content.chunks_exact_mut(8).zip(bitmap.words.iter()) {
                bytes.copy_from_slice(&word.to_le_bytes());
            }
            0
        });
        bitmap.reference = PageRef::new(page, sum);
    }
    for (slot, index) in freelist.indexes.iter_mut().enumerate().filter(|(_, i)| i.touched) {
        index.touched = false;
        let page = index.reference.page();
        let first = slot * INDEX_BITMAPS;
        let end = freelist.bitmaps.len().min(first + INDEX_BITMAPS);
        let sum = write_page(page, interval, PageKind::Index, writes, |content| {
            for (bytes, bitmap) in content.chunks_exact_mut(16).zip(&freelist.bitmaps[first..end]) {
                bytes.copy_from_slice(bitmap.reference.as_bytes());
            }
            (end - first) as u16
        });
        index.reference = PageRef::new(page, sum);
    }
}

/// Builds the pages of a pending list, last page first, because each holds the checksum of the next.
#[derive(Debug)]
pub(super) struct PendingList {
    pub entries: Entries,
    /// The pages that are not built yet.
    pub pages: Vec<PageNumber>,
    /// The page that was built last.
    pub first: PageRef,
}

impl PendingList {
    /// Builds one more page, once the entries are complete. Returns false if none is left.
    pub fn write_page(&mut self, interval: u64, writes: &mut FreelistWrites) -> bool {
        let list = &mut self.entries.list;
        assert!(list.len() <= self.pages.len() * PENDING_ENTRIES);
        let Some(page) = self.pages.pop() else { return false };
        let entries = list.drain(list.len().min(self.pages.len() * PENDING_ENTRIES)..);
        let sum = write_page(page, interval, PageKind::Pending, writes, |content| {
            let count = entries.len() as u16;
            content[..16].copy_from_slice(self.first.as_bytes());
            for (bytes, extent) in content[16..].chunks_exact_mut(8).zip(entries) {
                let entry = (extent.first << 16) | (extent.pages - 1);
                bytes.copy_from_slice(&entry.to_le_bytes());
            }
            count
        });
        self.first = PageRef::new(page, sum);
        true
    }
}

fn write_page(
    page: PageNumber,
    interval: u64,
    kind: PageKind,
    writes: &mut FreelistWrites,
    fill: impl FnOnce(&mut [u8]) -> u16,
) -> Checksum {
    let mut bytes = [0; PAGE_SIZE_BYTES];
    start_page(&mut bytes, page, interval, kind, 0);
    let count = fill(&mut bytes[PAGE_HEADER_BYTES..]);
    header_mut(&mut bytes).count = U16::new(count);
    let sum = checksum_page(&mut bytes);
    writes.insert(page, PageBytes::copy_from_slice(&bytes));
    sum
}

/// Calls `read` for each page of a checkpoint's freelist, except those that are known only from a
/// page for which it has returned `None`.
pub(crate) fn request_freelist<'m>(
    meta: &Meta,
    read: &mut impl FnMut(PageNumber, Checksum) -> Option<&'m [u8]>,
) {
    let mut references_in = |reference: PageRef| {
        let page = (!reference.is_none()).then(|| read(reference.page(), reference.checksum()));
        let content = page.flatten().map_or(&[][..], |page| &page[PAGE_HEADER_BYTES..]);
        let decode = |bytes| PageRef::read_from_bytes(bytes).expect("16 bytes are a reference");
        content.chunks_exact(16).map(decode)
    };
    let mut next = Some(meta.pending);
    while let Some(reference) = next {
        next = references_in(reference).next();
    }
    let bitmaps = meta.page_count.div_ceil(BITMAP_PAGES) as usize;
    for (index, first) in meta.indexes.iter().zip((0..bitmaps).step_by(INDEX_BITMAPS)) {
        for bitmap in references_in(*index).take(bitmaps - first) {
            let _ = references_in(bitmap);
        }
    }
}

/// Reads the freelist of a checkpoint.
pub(super) fn read_freelist(map: &dyn PageMap, meta: &Meta) -> Result<Freelist, PageError> {
    let mut freelist = Freelist { page_count: meta.page_count, ..Freelist::default() };
    let bitmaps = meta.page_count.div_ceil(BITMAP_PAGES) as usize;
    for reference in &meta.indexes[..bitmaps.div_ceil(INDEX_BITMAPS)] {
        freelist.indexes.push(Index { reference: *reference, touched: false });
        let first = freelist.bitmaps.len();
        let count = INDEX_BITMAPS.min(bitmaps - first);
        let mut references = [PageRef::NONE; INDEX_BITMAPS];
        if !reference.is_none() {
            let content = read_content(map, *reference, PageKind::Index)?;
            for (reference, bytes) in references.iter_mut().zip(content.chunks_exact(16)) {
                *reference = PageRef::read_from_bytes(bytes).expect("16 bytes are a reference");
            }
        }
        for reference in &references[..count] {
            let bitmap = read_bitmap(map, *reference)?;
            freelist.free += bitmap.free;
            freelist.bitmaps.push(bitmap);
        }
    }
    read_pending(map, meta.pending, &mut freelist)?;
    Ok(freelist)
}

fn read_bitmap(map: &dyn PageMap, reference: PageRef) -> Result<Bitmap, PageError> {
    let mut words = Box::new([0; BITMAP_WORDS]);
    if !reference.is_none() {
        let content = read_content(map, reference, PageKind::Bitmap)?;
        for (word, bytes) in words.iter_mut().zip(content.chunks_exact(8)) {
            let mut buffer = [0; 8];
            buffer.copy_from_slice(bytes);
            *word = u64::from_le_bytes(buffer);
        }
    }
    Ok(Bitmap::with_words(reference, words))
}

fn read_pending(
    map: &dyn PageMap,
    first: PageRef,
    freelist: &mut Freelist,
) -> Result<(), PageError> {
    let mut next = first;
    while !next.is_none() {
        let page = map.pages(next.page(), 1, next.checksum())?;
        let count = header(page).count.get() as usize;
        let content = read_content(map, next, PageKind::Pending)?;
        freelist.list_pages.push(next.page());
        for bytes in content[16..].chunks_exact(8).take(count) {
            let mut buffer = [0; 8];
            buffer.copy_from_slice(bytes);
            let entry = u64::from_le_bytes(buffer);
            freelist.pending_before.insert(entry >> 16, (entry & 0xffff) + 1);
        }
        next = PageRef::read_from_bytes(&content[..16]).expect("16 bytes are a reference");
    }
    Ok(())
}

/// Reads and verifies a freelist page, and returns the bytes after its header.
fn read_content(map: &dyn PageMap, reference: PageRef, kind: PageKind) -> Result<&[u8], PageError> {
    let page = map.pages(reference.page(), 1, reference.checksum())?;
    let header = header(page);
    assert!(header.page.get() == reference.page().0 && header.kind == kind as u8);
    Ok(&page[PAGE_HEADER_BYTES..])
}
