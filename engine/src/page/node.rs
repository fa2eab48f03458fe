//! Reads and modifies one B+tree page: a slotted page whose cells are leaf entries or branch
//! children.
//!
//! The slots follow the page header, in key order, and the cells grow down from the end of the
//! page. Each slot holds a cell's offset and its key's *head*: the two bytes after the prefix that
//! all keys of the page share. Most comparisons in a search are decided by the head and never touch
//! the cell.
//!
//! Invariants:
//! - The offsets in a page are trusted. Every page that this module reads was either built by it or
//!   verified against the checksum in the parent page.
//! - A cell's encoding does not depend on its position, so cells move between pages unchanged.
//! - The page's free space follows exactly from three header fields: the number of cells (`count`),
//!   where the cells begin (`heap_start`), and the bytes left by removed cells (`garbage`).
//!
//! Source: `docs/format/page.md`.

use zerocopy::little_endian::U16;

use super::cache::{prefetch, prefetch_at};
use super::cells::CellList;
use super::layout::{
    BRANCH_CELL_FIXED_BYTES, LEAF_CELL_FIXED_BYTES, PAGE_CONTENT_BYTES, PAGE_HEADER_BYTES,
    RUN_REF_BYTES, RunRef, SLOT_BYTES, header, header_mut,
};
use super::limits::PREFIX_BYTES_MAX;
use super::map::{Checksum, PAGE_SIZE_BYTES, PageNumber};

/// The offset in a cell at which a typical key ends.
const CELL_FRONT_BYTES: usize = 48;

/// The flags of an entry, which are aggregated in the summaries of the branches above it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryFlags {
    /// Whether the entry has weight 1 instead of 0.
    pub has_weight: bool,
    /// Whether a trim must read this entry instead of freeing its leaf unread.
    pub visit: bool,
}

/// The totals of the entries in a key range or subtree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The number of entries.
    pub entries: u64,
    /// Sum of their weights.
    pub weight: u64,
    /// Whether any entry has its visit flag set, or has a long key.
    pub visit: bool,
}

impl Summary {
    /// Adds the totals of another range.
    pub fn add(&mut self, other: Summary) {
        self.entries += other.entries;
        self.weight += other.weight;
        self.visit |= other.visit;
    }
}

/// A key as a cell holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredKey<'p> {
    /// The whole key, or the prefix of a long one.
    pub inline: &'p [u8],
    /// The run that holds all of a long key.
    pub run: Option<RunRef>,
}

impl StoredKey<'_> {
    /// The key of a branch's first cell. It means "less than the next key", and is ignored when the
    /// page's prefix and heads are computed.
    pub const EMPTY: StoredKey<'static> = StoredKey { inline: &[], run: None };

    /// Whether the stored key is entirely inline and equals `key`.
    #[inline]
    pub fn is_short(&self, key: &[u8]) -> bool {
        self.run.is_none() && self.inline == key
    }

    /// The space that the key takes in a cell.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        self.inline.len() + if self.run.is_some() { RUN_REF_BYTES } else { 0 }
    }
}

/// An entry, borrowed from a page or a list of cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeafCell<'p> {
    /// Its key.
    pub key: StoredKey<'p>,
    /// Its value.
    pub value: &'p [u8],
    /// Its flags.
    pub flags: EntryFlags,
}

/// A child, borrowed from a page or a list of cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BranchCell<'p> {
    /// The separator: at most every key of this child, and greater than every key of the previous
    /// one. It is empty in the first cell.
    pub key: StoredKey<'p>,
    /// The child's page.
    pub child: PageNumber,
    /// The child's checksum; 0 while the child is dirty.
    pub checksum: Checksum,
    /// The totals of the child's subtree.
    pub summary: Summary,
}

impl<'p> LeafCell<'p> {
    /// Its size in a page, without the slot.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        LEAF_CELL_FIXED_BYTES + self.key.size_bytes() + self.value.len()
    }

    /// Reads a cell that begins at `bytes`.
    #[inline(always)]
    pub fn parse(bytes: &'p [u8]) -> LeafCell<'p> {
        let (fixed, rest) = bytes
            .split_first_chunk::<LEAF_CELL_FIXED_BYTES>()
            .expect("a cell lies within its page");
        let flags = fixed[4];
        let (key, rest) = parse_key(rest, read_u16(fixed, 0), flags & FLAG_LONG != 0);
        let entry_flags =
            EntryFlags { has_weight: flags & FLAG_WEIGHT != 0, visit: flags & FLAG_VISIT != 0 };
        LeafCell { key, value: &rest[..read_u16(fixed, 2)], flags: entry_flags }
    }

    /// Writes it to bytes of exactly its size.
    #[inline(always)]
    pub fn write(&self, bytes: &mut [u8]) {
        assert!(bytes.len() == self.size_bytes());
        write_u16(bytes, 0, self.key.inline.len());
        write_u16(bytes, 2, self.value.len());
        bytes[4] = leaf_flags(self.flags, self.key.run.is_some());
        let value_start = write_key(bytes, LEAF_CELL_FIXED_BYTES, &self.key);
        bytes[value_start..].copy_from_slice(self.value);
    }

    /// The entry's contribution to the summaries above it.
    pub fn summary(&self) -> Summary {
        let visit = self.flags.visit || self.key.run.is_some();
        Summary { entries: 1, weight: self.flags.has_weight as u64, visit }
    }
}

impl<'p> BranchCell<'p> {
    /// Its size in a page, without the slot.
    #[inline]
    pub fn size_bytes(&self) -> usize {
        BRANCH_CELL_FIXED_BYTES + self.key.size_bytes()
    }

    /// Reads a cell that begins at `bytes`.
    #[inline]
    pub fn parse(bytes: &'p [u8]) -> BranchCell<'p> {
        let word = read_u16(bytes, BRANCH_KEY_AT);
        BranchCell {
            key: branch_cell_key(bytes),
            child: PageNumber(read_u48(bytes, 0)),
            checksum: Checksum(read_u64(bytes, 6)),
            summary: Summary {
                entries: read_u48(bytes, BRANCH_ENTRIES_AT),
                weight: read_u48(bytes, BRANCH_WEIGHT_AT),
                visit: word & BRANCH_VISIT != 0,
            },
        }
    }

    /// Writes it to bytes of exactly its size.
    pub fn write(&self, bytes: &mut [u8]) {
        assert!(bytes.len() == self.size_bytes());
        write_u48(bytes, 0, self.child.0);
        write_u64(bytes, 6, self.checksum.0);
        write_u48(bytes, BRANCH_ENTRIES_AT, self.summary.entries);
        write_u48(bytes, BRANCH_WEIGHT_AT, self.summary.weight);
        let visit = if self.summary.visit { BRANCH_VISIT } else { 0 };
        let long = if self.key.run.is_some() { BRANCH_LONG } else { 0 };
        write_u16(bytes, BRANCH_KEY_AT, self.key.inline.len() | visit | long);
        let end = write_key(bytes, BRANCH_CELL_FIXED_BYTES, &self.key);
        assert!(end == bytes.len());
    }
}

/// A read-only view of a tree page.
#[derive(Clone, Copy, Debug)]
pub struct Node<'p> {
    page: &'p [u8; PAGE_SIZE_BYTES],
}

impl<'p> Node<'p> {
    /// Reads `page`, which is a tree's page.
    #[inline]
    pub fn new(page: &'p [u8]) -> Node<'p> {
        Node { page: page.try_into().expect("a page has the size of a page") }
    }

    /// The page itself.
    pub fn bytes(&self) -> &'p [u8] {
        self.page
    }

    /// Height over the leaves.
    #[inline]
    pub fn level(&self) -> u8 {
        header(self.page).level
    }

    /// Number of cells.
    #[inline]
    pub fn count(&self) -> usize {
        header(self.page).count.get() as usize
    }

    /// Bytes of content in use: cells and their slots.
    #[inline]
    pub fn used_bytes(&self) -> usize {
        let header = header(self.page);
        let heap = PAGE_SIZE_BYTES - header.heap_start.get() as usize;
        heap - header.garbage.get() as usize + SLOT_BYTES * header.count.get() as usize
    }

    /// Whether one more cell of `size_bytes` fits.
    #[inline]
    pub fn has_space(&self, size_bytes: usize) -> bool {
        self.used_bytes() + size_bytes + SLOT_BYTES <= PAGE_CONTENT_BYTES
    }

    /// Offsets and heads of the cells, in key order.
    #[inline]
    pub fn slots(&self) -> &'p [[u8; SLOT_BYTES]] {
        &self.page[PAGE_HEADER_BYTES..].as_chunks().0[..self.count()]
    }

    /// The head in a slot.
    #[inline]
    pub fn head_in(slot: [u8; SLOT_BYTES]) -> u16 {
        u16::from_le_bytes([slot[2], slot[3]])
    }

    #[inline(always)]
    fn slot(&self, slot: usize) -> [u8; SLOT_BYTES] {
        self.page[PAGE_HEADER_BYTES..].as_chunks::<SLOT_BYTES>().0[slot]
    }

    #[inline(always)]
    fn cell_start(&self, slot: usize) -> usize {
        let [low, high, ..] = self.slot(slot);
        u16::from_le_bytes([low, high]) as usize
    }

    /// The offset of a cell and its first `N` bytes. Cells are read so often that the bounds are
    /// checked only once.
    #[inline(always)]
    fn front<const N: usize>(&self, slot: usize) -> (usize, &'p [u8; N]) {
        let start = self.cell_start(slot);
        let front = self.page.get(start..start + N).and_then(|front| front.first_chunk());
        (start, front.expect("a cell lies within its page"))
    }

    /// Prefetches the start of a cell, if the slot exists.
    #[inline(always)]
    pub fn prefetch_cell(&self, slot: usize) {
        if slot < self.count() {
            let start = self.cell_start(slot);
            prefetch_at(self.page, start);
            prefetch_at(self.page, start + CELL_FRONT_BYTES);
        }
    }

    /// Prefetches the memory that a new cell of `size_bytes` would occupy.
    #[inline]
    pub fn prefetch_free_space(&self, size_bytes: usize) {
        let end = header(self.page).heap_start.get() as usize;
        prefetch(&self.page[end.saturating_sub(size_bytes)..end]);
    }

    /// The head of a cell's key.
    #[inline]
    pub fn head(&self, slot: usize) -> u16 {
        Node::head_in(self.slot(slot))
    }

    /// The length of [`Node::prefix`], if the page has any key.
    #[inline]
    pub fn prefix_size(&self) -> usize {
        header(self.page).prefix_size as usize
    }

    /// The prefix that all keys share, ignoring the first cell of a branch.
    #[inline]
    pub fn prefix(&self) -> &'p [u8] {
        let size = self.prefix_size();
        let first = (0 < self.level()) as usize;
        if size == 0 || self.count() <= first {
            return &[];
        }
        &self.key(first).inline[..size]
    }

    /// The key of a cell.
    #[inline(always)]
    pub fn key(&self, slot: usize) -> StoredKey<'p> {
        if self.level() == 0 { self.leaf_key(slot) } else { self.branch_key(slot) }
    }

    /// The key of a leaf's cell.
    #[inline(always)]
    pub fn leaf_key(&self, slot: usize) -> StoredKey<'p> {
        let (start, cell) = self.front::<LEAF_CELL_FIXED_BYTES>(slot);
        let rest = &self.page[start + LEAF_CELL_FIXED_BYTES..];
        parse_key(rest, read_u16(cell, 0), cell[4] & FLAG_LONG != 0).0
    }

    /// The offset and length of a cell's inline key, and whether the full key is in an overflow
    /// run.
    #[inline(always)]
    fn key_extent(&self, slot: usize, is_leaf: bool) -> (usize, usize, bool) {
        if is_leaf {
            let (start, cell) = self.front::<LEAF_CELL_FIXED_BYTES>(slot);
            return (start + LEAF_CELL_FIXED_BYTES, read_u16(cell, 0), cell[4] & FLAG_LONG != 0);
        }
        let (start, cell) = self.front::<BRANCH_CELL_FIXED_BYTES>(slot);
        let word = read_u16(cell, BRANCH_KEY_AT);
        let size = word & !(BRANCH_VISIT | BRANCH_LONG);
        (start + BRANCH_CELL_FIXED_BYTES, size, word & BRANCH_LONG != 0)
    }

    /// The inline part of a cell's key, and whether the full key is in an overflow run. The caller
    /// passes the kind of the page.
    #[inline(always)]
    pub fn inline_key(&self, slot: usize, is_leaf: bool) -> (&'p [u8], bool) {
        let (start, size, is_long) = self.key_extent(slot, is_leaf);
        (&self.page[start..start + size], is_long)
    }

    /// The [`word_of`] a cell's key, and the key's length after the prefix. Returns `None` if the
    /// key is in an overflow run, or too close to the end of the page for an 8-byte load.
    #[inline(always)]
    pub fn key_word(&self, slot: usize, is_leaf: bool, prefix_size: usize) -> Option<(u64, usize)> {
        let (start, size, is_long) = self.key_extent(slot, is_leaf);
        let rest_size = size.checked_sub(prefix_size).filter(|_| !is_long)?;
        let at = start + prefix_size;
        let word: &[u8; 8] = self.page.get(at..at + 8).and_then(|word| word.first_chunk())?;
        let word = u64::from_be_bytes(*word);
        // Mask out the bytes after the key.
        let word = if rest_size < 8 { word & !(u64::MAX >> (8 * rest_size)) } else { word };
        Some((word, rest_size))
    }

    /// A leaf's cell.
    #[inline(always)]
    pub fn leaf_cell(&self, slot: usize) -> LeafCell<'p> {
        assert!(slot < self.count());
        LeafCell::parse(&self.page[self.cell_start(slot)..])
    }

    /// The key of a branch's cell.
    #[inline(always)]
    pub fn branch_key(&self, slot: usize) -> StoredKey<'p> {
        branch_cell_key(&self.page[self.cell_start(slot)..])
    }

    /// A branch's cell.
    pub fn branch_cell(&self, slot: usize) -> BranchCell<'p> {
        assert!(slot < self.count());
        BranchCell::parse(&self.page[self.cell_start(slot)..])
    }

    /// The page number and checksum of a branch's child.
    #[inline]
    pub fn child(&self, slot: usize) -> (PageNumber, Checksum) {
        let (_, cell) = self.front::<BRANCH_CELL_FIXED_BYTES>(slot);
        (PageNumber(read_u48(cell, 0)), Checksum(read_u64(cell, 6)))
    }

    /// Whether any entry below a branch's child has its visit flag set, or has a long key.
    #[inline]
    pub fn has_visit(&self, slot: usize) -> bool {
        let (_, cell) = self.front::<BRANCH_CELL_FIXED_BYTES>(slot);
        read_u16(cell, BRANCH_KEY_AT) & BRANCH_VISIT != 0
    }

    /// Whether a leaf's entry, or any entry below a branch's child, has weight.
    #[inline]
    pub fn has_weight(&self, slot: usize) -> bool {
        if self.level() == 0 {
            return self.front::<LEAF_CELL_FIXED_BYTES>(slot).1[4] & FLAG_WEIGHT != 0;
        }
        0 < read_u48(self.front::<BRANCH_CELL_FIXED_BYTES>(slot).1, BRANCH_WEIGHT_AT)
    }

    /// The bytes of a cell of either kind.
    pub fn cell_bytes(&self, slot: usize) -> &'p [u8] {
        let start = self.cell_start(slot);
        &self.page[start..start + self.cell_size_bytes(slot)]
    }

    /// The size of a cell of either kind, without its slot.
    #[inline]
    pub fn cell_size_bytes(&self, slot: usize) -> usize {
        let cell = &self.page[self.cell_start(slot)..];
        let (fixed, is_long) = if self.level() == 0 {
            let sizes = read_u16(cell, 0) + read_u16(cell, 2);
            (LEAF_CELL_FIXED_BYTES + sizes, cell[4] & FLAG_LONG != 0)
        } else {
            let word = read_u16(cell, BRANCH_KEY_AT);
            let key_size = word & !(BRANCH_VISIT | BRANCH_LONG);
            (BRANCH_CELL_FIXED_BYTES + key_size, word & BRANCH_LONG != 0)
        };
        fixed + if is_long { RUN_REF_BYTES } else { 0 }
    }

    /// The totals of the cells before `slot`.
    pub fn summary_before(&self, slot: usize) -> Summary {
        assert!(slot <= self.count());
        let mut sum = Summary::default();
        if self.level() == 0 {
            for slot in 0..slot {
                let flags = self.page[self.cell_start(slot) + 4];
                sum.weight += (flags & FLAG_WEIGHT) as u64;
                sum.visit |= flags & (FLAG_VISIT | FLAG_LONG) != 0;
            }
            sum.entries = slot as u64;
        } else {
            (0..slot).for_each(|slot| sum.add(self.branch_cell(slot).summary));
        }
        sum
    }

    /// The totals of the page's subtree.
    pub fn summary(&self) -> Summary {
        self.summary_before(self.count())
    }
}

/// Inserts an entry at `slot`. Returns false if the page is too full.
pub fn maybe_insert_leaf(page: &mut [u8], slot: usize, cell: &LeafCell<'_>) -> bool {
    let Some(bytes) = maybe_open_cell(page, slot, cell.size_bytes()) else { return false };
    cell.write(bytes);
    index_key(page, slot, cell.key.inline);
    true
}

/// Like [`maybe_insert_leaf`], with `more` appended to the value. This avoids concatenating a long
/// value first.
pub fn maybe_insert_joined(page: &mut [u8], slot: usize, cell: &LeafCell<'_>, more: &[u8]) -> bool {
    let size = cell.size_bytes();
    let Some(bytes) = maybe_open_cell(page, slot, size + more.len()) else { return false };
    let (front, end) = bytes.split_at_mut(size);
    cell.write(front);
    end.copy_from_slice(more);
    write_u16(bytes, 2, cell.value.len() + more.len());
    index_key(page, slot, cell.key.inline);
    true
}

/// Inserts an encoded cell at `slot`. Returns false if the page is too full.
pub fn maybe_insert_bytes(page: &mut [u8], slot: usize, cell: &[u8]) -> bool {
    let Some(bytes) = maybe_open_cell(page, slot, cell.len()) else { return false };
    bytes.copy_from_slice(cell);
    let is_leaf = Node::new(page).level() == 0;
    let key = if is_leaf { LeafCell::parse(cell).key } else { branch_cell_key(cell) };
    index_key(page, slot, key.inline);
    true
}

/// Inserts a branch's first child, without its key. The page must have space for it.
pub fn insert_first_child(page: &mut [u8], cell: &BranchCell<'_>) {
    let cell = BranchCell { key: StoredKey::EMPTY, ..*cell };
    let bytes = maybe_open_cell(page, 0, cell.size_bytes());
    cell.write(bytes.expect("the caller checked the free space"));
    index_key(page, 0, &[]);
}

/// Fills an empty page with `cells[from..to]`, which must fit. The first cell of a branch loses its
/// key.
pub fn fill_cells(page: &mut [u8], cells: &CellList, from: usize, to: usize) {
    assert!(header(page).count.get() == 0 && from < to && to <= cells.len());
    let is_branch = 0 < header(page).level;
    let mut start = PAGE_SIZE_BYTES;
    for (slot, bytes) in (from..to).map(|slot| cells.cell(slot)).enumerate() {
        let slot_at = PAGE_HEADER_BYTES + SLOT_BYTES * slot;
        if slot == 0 && is_branch {
            let cell = BranchCell { key: StoredKey::EMPTY, ..BranchCell::parse(bytes) };
            start -= cell.size_bytes();
            cell.write(&mut page[start..PAGE_SIZE_BYTES]);
        } else {
            start -= bytes.len();
            page[start..start + bytes.len()].copy_from_slice(bytes);
        }
        assert!(slot_at + SLOT_BYTES <= start);
        write_u16(page, slot_at, start);
    }
    let count = to - from;
    let header = header_mut(page);
    header.count = U16::new(count as u16);
    header.heap_start = U16::new(start as u16);
    index_keys(page);
    zero_free_space(page);
}

/// Sets prefix and heads of a page from all its keys.
fn index_keys(page: &mut [u8]) {
    if 0 < header(page).level {
        write_u16(page, PAGE_HEADER_BYTES + 2, 0);
    }
    let node = Node::new(page);
    let (count, first) = (node.count(), (0 < node.level()) as usize);
    if count <= first {
        return;
    }
    // Keys are in order: what the first and the last share, all share.
    let shared = common_prefix(node.key(first).inline, node.key(count - 1).inline);
    set_prefix(page, shared.min(PREFIX_BYTES_MAX));
}

/// Sets the prefix that all keys share, and all heads after it.
fn set_prefix(page: &mut [u8], prefix_size: usize) {
    header_mut(page).prefix_size = prefix_size as u8;
    let (count, first) = (Node::new(page).count(), (0 < header(page).level) as usize);
    for slot in first..count {
        let head = head_of(Node::new(page).key(slot).inline, prefix_size);
        write_u16(page, PAGE_HEADER_BYTES + SLOT_BYTES * slot + 2, head as usize);
    }
}

/// Allocates a cell of `size_bytes` at `slot` and returns its bytes.
#[inline(always)]
fn maybe_open_cell(page: &mut [u8], slot: usize, size_bytes: usize) -> Option<&mut [u8]> {
    let node = Node::new(page);
    let count = node.count();
    assert!(slot <= count);
    if !node.has_space(size_bytes) {
        return None;
    }
    let slots_end = PAGE_HEADER_BYTES + SLOT_BYTES * count;
    if (header(page).heap_start.get() as usize) < slots_end + SLOT_BYTES + size_bytes {
        defragment(page);
    }
    let start = header(page).heap_start.get() as usize - size_bytes;
    assert!(slots_end + SLOT_BYTES <= start);
    let slot_at = PAGE_HEADER_BYTES + SLOT_BYTES * slot;
    if slot < count {
        page.copy_within(slot_at..slots_end, slot_at + SLOT_BYTES);
    }
    write_u16(page, slot_at, start);
    let header = header_mut(page);
    header.count = U16::new(count as u16 + 1);
    header.heap_start = U16::new(start as u16);
    Some(&mut page[start..start + size_bytes])
}

/// Sets the head of `key`, which was just inserted at `slot`, and shortens the page's prefix if the
/// key does not share it.
fn index_key(page: &mut [u8], slot: usize, key: &[u8]) {
    let node = Node::new(page);
    let is_leaf = node.level() == 0;
    let first = !is_leaf as usize;
    if slot < first {
        write_u16(page, PAGE_HEADER_BYTES + SLOT_BYTES * slot + 2, 0);
        return;
    }
    let other = if slot == first { first + 1 } else { first };
    let before = node.prefix_size();
    let prefix_size = if node.count() <= other {
        key.len().min(PREFIX_BYTES_MAX)
    } else {
        let other = node.inline_key(other, is_leaf).0;
        // Include one word beyond the prefix, so that only whole words are compared.
        common_prefix(&other[..other.len().min(before + 8)], key).min(before)
    };
    if prefix_size == before {
        let head = head_of(key, prefix_size);
        write_u16(page, PAGE_HEADER_BYTES + SLOT_BYTES * slot + 2, head as usize);
        return;
    }
    set_prefix(page, prefix_size);
}

/// The length of the common prefix of two keys.
#[inline]
pub fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    let (words, other_words) = (one.as_chunks::<8>().0, other.as_chunks::<8>().0);
    let mut size = 0;
    for (word, other_word) in words.iter().zip(other_words) {
        let differing = u64::from_le_bytes(*word) ^ u64::from_le_bytes(*other_word);
        if differing != 0 {
            return size + differing.trailing_zeros() as usize / 8;
        }
        size += 8;
    }
    size + one[size..].iter().zip(&other[size..]).take_while(|(byte, other)| byte == other).count()
}

/// The two bytes of a key after its page's prefix, zeros after its end. A smaller key never has a
/// greater head; equal heads decide nothing.
#[inline]
pub fn head_of(key: &[u8], prefix_size: usize) -> u16 {
    let byte = |at: usize| key.get(at).copied().unwrap_or(0) as u16;
    (byte(prefix_size) << 8) | byte(prefix_size + 1)
}

/// The first eight bytes of a key after its page's prefix, padded with zeros, as a big-endian
/// number. Of two keys with that prefix, the smaller never has the greater word; equal words decide
/// nothing. The two high bytes are the head.
#[inline]
pub fn word_of(key: &[u8], prefix_size: usize) -> u64 {
    let rest = key.get(prefix_size..).unwrap_or_default();
    match (rest.first_chunk::<8>(), key.last_chunk::<8>()) {
        (Some(word), _) => u64::from_be_bytes(*word),
        // The rest is the end of the key's last eight bytes.
        (None, Some(last)) if !rest.is_empty() => {
            u64::from_be_bytes(*last) << (64 - 8 * rest.len())
        }
        _ => rest.iter().rev().fold(0_u64, |word, byte| (word >> 8) | (u64::from(*byte) << 56)),
    }
}

/// Removes the cell at `slot`; its bytes become garbage.
pub fn remove_cell(page: &mut [u8], slot: usize) {
    let node = Node::new(page);
    let count = node.count();
    assert!(slot < count);
    let start = node.cell_start(slot);
    let size = node.cell_size_bytes(slot);
    let slot_at = PAGE_HEADER_BYTES + SLOT_BYTES * slot;
    let slots_end = PAGE_HEADER_BYTES + SLOT_BYTES * count;
    page.copy_within(slot_at + SLOT_BYTES..slots_end, slot_at);
    page[slots_end - SLOT_BYTES..slots_end].fill(0);
    page[start..start + size].fill(0);
    let header = header_mut(page);
    header.count = U16::new(count as u16 - 1);
    if header.heap_start.get() as usize == start {
        header.heap_start = U16::new((start + size) as u16);
    } else {
        header.garbage = U16::new(header.garbage.get() + size as u16);
    }
    if count == 1 {
        header.heap_start = U16::new(PAGE_SIZE_BYTES as u16);
        header.garbage = U16::new(0);
        header.prefix_size = 0;
    }
}

/// Removes all cells so that the page can be refilled. [`zero_free_space`] must follow.
pub fn clear_cells(page: &mut [u8]) {
    let header = header_mut(page);
    header.count = U16::new(0);
    header.heap_start = U16::new(PAGE_SIZE_BYTES as u16);
    header.garbage = U16::new(0);
    header.prefix_size = 0;
}

/// Zeroes the gap between the slots and the cells.
pub fn zero_free_space(page: &mut [u8]) {
    let (count, start) = (header(page).count.get(), header(page).heap_start.get());
    page[PAGE_HEADER_BYTES + SLOT_BYTES * count as usize..start as usize].fill(0);
}

/// Moves the cells together at the page's end, so that all free bytes are contiguous.
fn defragment(page: &mut [u8]) {
    let mut copy = [0u8; PAGE_SIZE_BYTES];
    copy.copy_from_slice(page);
    let old = Node::new(&copy);
    let mut start = PAGE_SIZE_BYTES;
    for slot in 0..old.count() {
        let cell = old.cell_bytes(slot);
        start -= cell.len();
        page[start..start + cell.len()].copy_from_slice(cell);
        write_u16(page, PAGE_HEADER_BYTES + SLOT_BYTES * slot, start);
    }
    let header = header_mut(page);
    header.heap_start = U16::new(start as u16);
    header.garbage = U16::new(0);
    zero_free_space(page);
}

/// Overwrites an entry's flags and value. The new value must have the same length.
pub fn overwrite_entry(page: &mut [u8], slot: usize, value: &[u8], entry_flags: EntryFlags) {
    let node = Node::new(page);
    let start = node.cell_start(slot);
    let cell = node.leaf_cell(slot);
    assert!(cell.value.len() == value.len());
    let end = start + cell.size_bytes();
    let flags = leaf_flags(entry_flags, cell.key.run.is_some());
    page[end - value.len()..end].copy_from_slice(value);
    page[start + 4] = flags;
}

/// Points a branch cell at a dirty page, which has no checksum yet.
pub fn replace_child(page: &mut [u8], slot: usize, child: PageNumber) {
    let start = Node::new(page).cell_start(slot);
    write_u48(page, start, child.0);
    write_u64(page, start + 6, 0);
}

/// Stores a child's checksum in its branch cell.
pub fn set_child_checksum(page: &mut [u8], slot: usize, checksum: Checksum) {
    let start = Node::new(page).cell_start(slot);
    write_u64(page, start + 6, checksum.0);
}

/// Stores a child's summary in its branch cell.
pub fn replace_summary(page: &mut [u8], slot: usize, summary: Summary) {
    let start = Node::new(page).cell_start(slot);
    write_u48(page, start + BRANCH_ENTRIES_AT, summary.entries);
    write_u48(page, start + BRANCH_WEIGHT_AT, summary.weight);
    let visit = if summary.visit { BRANCH_VISIT } else { 0 };
    let word = read_u16(page, start + BRANCH_KEY_AT) & !BRANCH_VISIT;
    write_u16(page, start + BRANCH_KEY_AT, word | visit);
}

/// Adds to the entry count and weight in a branch cell. The visit flag does not change.
#[inline]
pub fn adjust_summary(page: &mut [u8], slot: usize, entries: i64, weight: i64) {
    let start = Node::new(page).cell_start(slot);
    let cell = &mut page[start..start + BRANCH_CELL_FIXED_BYTES];
    for (at, change) in [(BRANCH_ENTRIES_AT, entries), (BRANCH_WEIGHT_AT, weight)] {
        if change != 0 {
            let sum = read_u48(cell, at).checked_add_signed(change);
            write_u48(cell, at, sum.expect("sums are exact"));
        }
    }
}

fn leaf_flags(entry_flags: EntryFlags, is_long: bool) -> u8 {
    let weight_flag = if entry_flags.has_weight { FLAG_WEIGHT } else { 0 };
    let visit = if entry_flags.visit { FLAG_VISIT } else { 0 };
    let long = if is_long { FLAG_LONG } else { 0 };
    weight_flag | visit | long
}

#[inline(always)]
fn branch_cell_key(cell: &[u8]) -> StoredKey<'_> {
    let word = read_u16(cell, BRANCH_KEY_AT);
    let key_size = word & !(BRANCH_VISIT | BRANCH_LONG);
    parse_key(&cell[BRANCH_CELL_FIXED_BYTES..], key_size, word & BRANCH_LONG != 0).0
}

#[inline(always)]
fn parse_key(bytes: &[u8], key_size: usize, is_long: bool) -> (StoredKey<'_>, &[u8]) {
    let (inline, rest) = bytes.split_at(key_size);
    if !is_long {
        return (StoredKey { inline, run: None }, rest);
    }
    let (run, rest) = rest.split_at(RUN_REF_BYTES);
    let run = RunRef::decode(run).expect("a long key's cell holds a run reference");
    (StoredKey { inline, run: Some(run) }, rest)
}

fn write_key(bytes: &mut [u8], start: usize, key: &StoredKey<'_>) -> usize {
    let inline_end = start + key.inline.len();
    bytes[start..inline_end].copy_from_slice(key.inline);
    let Some(run) = key.run else { return inline_end };
    bytes[inline_end..inline_end + RUN_REF_BYTES].copy_from_slice(&run.encode());
    inline_end + RUN_REF_BYTES
}

#[inline]
fn read_u16(bytes: &[u8], at: usize) -> usize {
    let word = bytes[at..].first_chunk().expect("a cell lies within its page");
    u16::from_le_bytes(*word) as usize
}

fn write_u16(bytes: &mut [u8], at: usize, value: usize) {
    assert!(value <= u16::MAX as usize);
    bytes[at..at + 2].copy_from_slice(&(value as u16).to_le_bytes());
}

#[inline]
fn read_u64(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

fn write_u64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

#[inline]
fn read_u48(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word[..6].copy_from_slice(&bytes[at..at + 6]);
    u64::from_le_bytes(word)
}

fn write_u48(bytes: &mut [u8], at: usize, value: u64) {
    assert!(value < 1 << 48);
    bytes[at..at + 6].copy_from_slice(&value.to_le_bytes()[..6]);
}

const BRANCH_ENTRIES_AT: usize = 14;
const BRANCH_WEIGHT_AT: usize = 20;
pub(super) const BRANCH_KEY_AT: usize = 26;

/// Upper bits of a branch cell's word at [`BRANCH_KEY_AT`]; the others are the key's size.
pub(super) const BRANCH_VISIT: usize = 1 << 15;
pub(super) const BRANCH_LONG: usize = 1 << 14;

const FLAG_WEIGHT: u8 = 1;
const FLAG_VISIT: u8 = 2;
pub(super) const FLAG_LONG: u8 = 4;
