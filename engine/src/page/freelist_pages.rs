//! Builds the pages that hold the freelist in a checkpoint, and reads them back when it is opened.

use zerocopy::little_endian::U16;
use zerocopy::{FromBytes, IntoBytes};

use super::checkpoint::{PageBytes, PageWrite};
use super::freelist::{BITMAP_WORDS, Bitmap, Extent, Freelist, Index, PENDING_ENTRIES};
use super::layout::{
    PAGE_HEADER_BYTES, PageKind, PageRef, checksum_page, header, header_mut, start_page,
};
use super::limits::{BITMAP_PAGES, INDEX_BITMAPS};
use super::map::{Checksum, PAGE_SIZE_BYTES, PageError, PageMap, PageNumber};
use super::meta::Meta;

/// Builds and checksums the freelist pages that changed in this interval. Returns the first page of
/// the pending list.
pub(super) fn write_freelist(
    freelist: &mut Freelist,
    interval: u64,
    writes: &mut Vec<PageWrite>,
) -> PageRef {
    let pending = write_pending_list(freelist, interval, writes);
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
    pending
}

/// Builds the list of freed pages, last page first, because each page holds the checksum of the
/// next.
fn write_pending_list(freelist: &Freelist, interval: u64, writes: &mut Vec<PageWrite>) -> PageRef {
    let mut next = PageRef::NONE;
    for (slot, &page) in freelist.list_pages.iter().enumerate().rev() {
        let start = (slot * PENDING_ENTRIES).min(freelist.pending_before.len());
        let end = (start + PENDING_ENTRIES).min(freelist.pending_before.len());
        let entries = &freelist.pending_before[start..end];
        let sum = write_page(page, interval, PageKind::Pending, writes, |content| {
            content[..16].copy_from_slice(next.as_bytes());
            for (bytes, extent) in content[16..].chunks_exact_mut(8).zip(entries) {
                let entry = (extent.first << 16) | (extent.pages - 1);
                bytes.copy_from_slice(&entry.to_le_bytes());
            }
            entries.len() as u16
        });
        next = PageRef::new(page, sum);
    }
    next
}

fn write_page(
    page: PageNumber,
    interval: u64,
    kind: PageKind,
    writes: &mut Vec<PageWrite>,
    fill: impl FnOnce(&mut [u8]) -> u16,
) -> Checksum {
    let mut bytes = [0; PAGE_SIZE_BYTES];
    start_page(&mut bytes, page, interval, kind, 0);
    let count = fill(&mut bytes[PAGE_HEADER_BYTES..]);
    header_mut(&mut bytes).count = U16::new(count);
    let sum = checksum_page(&mut bytes);
    writes.push(PageWrite { first: page, bytes: PageBytes::copy_from_slice(&bytes) });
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
            let extent = Extent { first: entry >> 16, pages: (entry & 0xffff) + 1 };
            freelist.pending_pages += extent.pages;
            freelist.pending_before.push(extent);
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
