//! Prepares the writes of a checkpoint: checksums the modified (dirty) pages, and builds the
//! freelist pages and the meta page, which holds the tree roots. This module also reads the
//! freelist back when a checkpoint is opened.
//!
//! A parent stores its children's checksums, so the dirty pages are checksummed in one bottom-up
//! pass, which may span several calls. The store checksums some leaves earlier, if they are
//! unlikely to change again.
//!
//! Invariants:
//! - Branch pages are checksummed only during the pass.
//! - A checksummed page refers only to checksummed pages.
//! - No page changes from the start of the pass until the checkpoint's writes are prepared.

use zerocopy::little_endian::{U16, U64};
use zerocopy::{FromBytes, IntoBytes};

use super::checkpoint::{CheckpointPlan, PageBytes, PageWrite};
use super::freelist::{BITMAP_WORDS, Bitmap, Extent, Freelist, Index, PENDING_ENTRIES};
use super::layout::{
    PAGE_HEADER_BYTES, PageKind, PageRef, checksum_page, header, header_mut, start_page,
};
use super::limits::{
    BITMAP_PAGES, INDEX_BITMAPS, META_INDEXES_MAX, META_STATE_BYTES_MAX, TREE_HEIGHT_MAX,
};
use super::map::{Checksum, PAGE_SIZE_BYTES, PageError, PageMap, PageNumber};
use super::meta::{Meta, Tree};
use super::node::{Node, set_child_checksum, zero_free_space};
use super::store::Store;

/// Checksums a tree page. Its free space may hold bytes from the buffer's previous use. They are
/// zeroed here and not at allocation, because by now little free space is left.
pub(super) fn checksum_node(page: &mut [u8]) -> Checksum {
    zero_free_space(page);
    checksum_page(page)
}

/// Gives a copied page its new number and interval, and clears its checksum.
pub(super) fn renew_header(page: &mut [u8], number: PageNumber, birth: u64) {
    let header = header_mut(page);
    header.checksum = U64::new(0);
    header.page = U64::new(number.0);
    header.birth = U64::new(birth);
}

/// The progress of checksumming an interval's pages, children first.
#[derive(Debug, Default)]
pub(super) struct ChecksumProgress {
    /// The root checksums of the finished trees.
    roots: Vec<Checksum>,
    /// The path to the next page, with the next child's slot in each branch.
    path: Vec<(PageNumber, usize)>,
    /// Pages that are done.
    pages_done: u64,
    /// The work so far; checksumming one page counts as `CHECKSUM_WORK`.
    work: u64,
}

/// The cost of checksumming a page, relative to copying an early leaf checksum into its parent.
const CHECKSUM_WORK: u64 = 8;

/// Checksums up to `pages_max` pages and returns true when all dirty pages are done. No page may
/// change after the first call.
///
/// The pass relies on each dirty tree page being reachable by exactly one path from the roots.
/// That need not hold for the overflow pages of a long key or value.
pub(super) fn checksum_some<M: PageMap>(
    store: &mut Store<M>,
    trees: &[Tree],
    pages_max: u64,
) -> bool {
    let mut progress = store.checksum_progress.take().unwrap_or_default();
    let work_max = progress.work.saturating_add(pages_max.saturating_mul(CHECKSUM_WORK));
    while progress.roots.len() < trees.len() && progress.work < work_max {
        let tree = &trees[progress.roots.len()];
        if progress.path.is_empty() {
            if tree.height == 0 || !store.is_dirty(tree.root) {
                progress.roots.push(tree.checksum);
                continue;
            }
            assert!(tree.height as usize <= TREE_HEIGHT_MAX);
            progress.path.push((tree.root, 0));
        }
        checksum_next(store, &mut progress);
    }
    let is_done = progress.roots.len() == trees.len();
    if is_done {
        assert!(progress.pages_done == store.dirty_tree_pages, "a dirty page has no parent");
    }
    store.checksum_progress = Some(progress);
    is_done
}

/// Descends to the next dirty child of the last page on the path or, if there is none, checksums
/// that page.
fn checksum_next<M: PageMap>(store: &mut Store<M>, progress: &mut ChecksumProgress) {
    let (page, from) = *progress.path.last().expect("the path is not empty");
    let node = Node::new(store.dirty_image(page));
    let (level, count) = (node.level(), node.count());
    if 0 < level {
        for slot in from..count {
            let (child, _) = Node::new(store.dirty_image(page)).child(slot);
            if !store.is_dirty(child) {
                continue;
            }
            if let Some(sum) = store.arena.checksum_of(child) {
                assert!(level == 1, "only leaves are checksummed early");
                set_child_checksum(store.arena.image_mut(page), slot, sum);
                progress.pages_done += 1;
                progress.work += 1;
                continue;
            }
            progress.path.last_mut().expect("the path is not empty").1 = slot;
            progress.path.push((child, 0));
            return;
        }
    }
    let sum = match store.arena.checksum_of(page) {
        Some(sum) => {
            assert!(
                level == 0 && progress.path.len() == 1,
                "only a root leaf can be checksummed here already"
            );
            sum
        }
        None => store.arena.set_checksum(page, |image| {
            assert!(header(image).page.get() == page.0);
            checksum_node(image)
        }),
    };
    progress.pages_done += 1;
    progress.work += CHECKSUM_WORK;
    progress.path.pop();
    match progress.path.last_mut() {
        Some((parent, slot)) => {
            set_child_checksum(store.arena.image_mut(*parent), *slot, sum);
            *slot += 1;
        }
        None => {
            progress.roots.push(sum);
        }
    }
}

/// Checksums the remaining pages, builds the plan and resets the state for the next interval; see
/// [`Store::end_interval`].
pub(super) fn end_interval<M: PageMap>(
    store: &mut Store<M>,
    trees: &mut [Tree],
    applied_index: u64,
    state: &[u8],
) -> CheckpointPlan {
    assert!(state.len() <= META_STATE_BYTES_MAX);
    assert!(checksum_some(store, trees, u64::MAX));
    let progress = store.checksum_progress.take().expect("checksum_some stored its progress");
    for (tree, checksum) in trees.iter_mut().zip(progress.roots) {
        tree.checksum = checksum;
    }
    let mut writes = share_dirty(store);
    store.freelist.end_interval();
    let pending = write_freelist(&mut store.freelist, store.interval, &mut writes);
    writes.sort_unstable_by_key(|write| write.first);
    let mut indexes = [PageRef::NONE; META_INDEXES_MAX];
    for (slot, index) in store.freelist.indexes.iter().enumerate() {
        indexes[slot] = index.reference;
    }
    let (first, range_tombstones) = trees.split_first_chunk().expect("a group has all its trees");
    let meta = Meta {
        group: store.group,
        interval: store.interval,
        applied_index,
        page_count: store.freelist.page_count,
        trees: *first,
        range_tombstones: range_tombstones.to_vec(),
        state: state.to_vec(),
        pending,
        indexes,
    };
    CheckpointPlan {
        interval: meta.interval,
        applied_index,
        page_count: meta.page_count,
        writes,
        meta_slot: PageNumber(meta.slot()),
        meta: meta.encode().into(),
    }
}

/// Shares the interval's images with the plan.
fn share_dirty<M: PageMap>(store: &mut Store<M>) -> Vec<PageWrite> {
    let mut dirty = std::mem::take(&mut store.dirty);
    dirty.sort_unstable();
    dirty.dedup();
    let mut writes = Vec::with_capacity(dirty.len());
    let mut pages = 0;
    assert!(store.in_flight.is_empty());
    for &first in &dirty {
        // A page without an image was freed after its allocation.
        let Some(bytes) = store.arena.share(first) else { continue };
        pages += (bytes.len() / PAGE_SIZE_BYTES) as u64;
        store.in_flight.push(first);
        writes.push(PageWrite { first, bytes });
    }
    assert!(pages == store.dirty_pages());
    store.dirty_tree_pages = 0;
    store.dirty_run_pages = 0;
    store.dirty_seen = 0;
    dirty.clear();
    store.dirty = dirty;
    writes
}

/// Builds and checksums the freelist pages that changed in this interval. Returns the first page of
/// the pending list.
fn write_freelist(freelist: &mut Freelist, interval: u64, writes: &mut Vec<PageWrite>) -> PageRef {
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
pub(super) fn read_freelist<M: PageMap>(map: &M, meta: &Meta) -> Result<Freelist, PageError> {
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

fn read_bitmap<M: PageMap>(map: &M, reference: PageRef) -> Result<Bitmap, PageError> {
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

fn read_pending<M: PageMap>(
    map: &M,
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
fn read_content<M: PageMap>(
    map: &M,
    reference: PageRef,
    kind: PageKind,
) -> Result<&[u8], PageError> {
    let page = map.pages(reference.page(), 1, reference.checksum())?;
    let header = header(page);
    assert!(header.page.get() == reference.page().0 && header.kind == kind as u8);
    Ok(&page[PAGE_HEADER_BYTES..])
}
