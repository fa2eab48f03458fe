//! The two meta pages at the start of a page file. Each describes one checkpoint by its tree roots
//! and freelist; the newer valid one is current.
//!
//! Invariants:
//! - Checkpoints are numbered, and checkpoint k is described in page k mod 2, so writing one meta
//!   page never touches the other.
//! - A meta page is written only after every page that it refers to is synced.
//!
//! Source: `docs/format/page.md`.

use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::layout::PageRef;
use super::limits::{
    META_INDEXES_MAX, META_STATE_BYTES_MAX, PAGE_FORMAT_VERSION, PAGES_MAX, RANGE_TOMBSTONES_MAX,
    TREES,
};
use super::map::{Checksum, PAGE_SIZE_BYTES, PageNumber, checksum};

/// The root and totals of one B+tree. This small value is stored in the meta page; the operations
/// on it are in [`crate::tree`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    /// The root page; 0 while the tree is empty.
    pub root: PageNumber,
    /// The checksum of the root at the last checkpoint; meaningless while the root is dirty.
    pub checksum: Checksum,
    /// Levels, leaves included; 0 while the tree is empty.
    pub height: u8,
    /// Whether any entry has its visit flag set.
    pub visit: bool,
    /// The number of entries.
    pub entries: u64,
    /// The sum of the entries' weights.
    pub weight: u64,
}

/// The decoded contents of a meta page: one checkpoint of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meta {
    /// The group whose pages these are.
    pub group: u64,
    /// The interval that this checkpoint ended, from 1.
    pub interval: u64,
    /// The last log index that the checkpoint includes.
    pub applied_index: u64,
    /// Pages of the file, the two meta pages and free ones included.
    pub page_count: u64,
    /// The trees: keys, history, system, values, garbage.
    pub trees: [Tree; TREES],
    /// The trees of the range tombstones, oldest first. There are at most `RANGE_TOMBSTONES_MAX`,
    /// and none is empty.
    pub range_tombstones: Vec<Tree>,
    /// The caller's state, opaque here.
    pub state: Vec<u8>,
    /// First page of the list of what was freed in `interval`.
    pub pending: PageRef,
    /// Index pages of the freelist.
    pub indexes: [PageRef; META_INDEXES_MAX],
}

/// What a slot for a meta page holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotState {
    /// Zeros only.
    NeverWritten,
    /// A valid meta page.
    Valid,
    /// Torn, altered, in an unknown format, or meant for the other slot.
    Corrupt,
}

/// No meta page can be read although one was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no valid meta page: the slots are {:?} and {:?}", slots[0], slots[1])]
pub struct MetaCorrupt {
    /// The states of the two slots. At least one is corrupt and neither is valid.
    pub slots: [SlotState; 2],
}

/// Picks the newer valid meta page from the two slots (pages 0 and 1). Returns `Ok(None)` if
/// neither was ever written.
///
/// A crash during a checkpoint can leave one corrupt slot next to a valid one. That loses nothing,
/// because the log is kept from the older checkpoint on. A corrupt slot next to an unwritten one
/// may be a torn first checkpoint: the caller may start from an empty store only if its log begins
/// at the first entry.
pub fn choose_meta(slot_0: &[u8], slot_1: &[u8]) -> Result<Option<Meta>, MetaCorrupt> {
    let metas = [check_meta(slot_0, 0), check_meta(slot_1, 1)];
    let slots = [slot_state(slot_0, &metas[0]), slot_state(slot_1, &metas[1])];
    let newest = metas.into_iter().flatten().max_by_key(|meta| meta.interval);
    if newest.is_none() && slots != [SlotState::NeverWritten; 2] {
        return Err(MetaCorrupt { slots });
    }
    Ok(newest)
}

fn slot_state(slot: &[u8], meta: &Option<Meta>) -> SlotState {
    match meta {
        Some(_) => SlotState::Valid,
        None if slot.iter().all(|&byte| byte == 0) => SlotState::NeverWritten,
        None => SlotState::Corrupt,
    }
}

/// Decodes one slot. Returns `None` unless it holds a valid meta page for that slot.
pub fn check_meta(slot: &[u8], slot_number: u64) -> Option<Meta> {
    let page = MetaPage::ref_from_bytes(slot).ok()?;
    let is_valid = page.magic.get() == META_MAGIC
        && page.checksum.get() == checksum(&slot[8..]).0
        && page.format_version.get() == PAGE_FORMAT_VERSION
        && page.page_size_bytes.get() as usize == PAGE_SIZE_BYTES
        && page.interval.get() % 2 == slot_number
        && 2 <= page.page_count.get()
        && page.page_count.get() <= PAGES_MAX
        && page.state_size_bytes.get() as usize <= META_STATE_BYTES_MAX
        && page.reserved.iter().all(|&byte| byte == 0);
    if !is_valid {
        return None;
    }
    let state_size_bytes = page.state_size_bytes.get() as usize;
    let ([keys, history, system], [values, garbage]) = (page.trees, page.value_trees);
    Some(Meta {
        group: page.group.get(),
        interval: page.interval.get(),
        applied_index: page.applied_index.get(),
        page_count: page.page_count.get(),
        trees: [keys, history, system, values, garbage].map(|root| root.tree()),
        range_tombstones: page
            .range_tombstones
            .iter()
            .map(TreeRoot::tree)
            .take_while(|tree| 0 < tree.height)
            .collect(),
        state: page.state[..state_size_bytes].to_vec(),
        pending: page.pending,
        indexes: page.indexes,
    })
}

impl Meta {
    /// The slot, which is also the page number, of this meta page.
    pub fn slot(&self) -> u64 {
        self.interval % 2
    }

    /// All trees: those of [`Meta::trees`], then the range tombstones.
    pub fn roots(&self) -> impl Iterator<Item = &Tree> {
        self.trees.iter().chain(&self.range_tombstones)
    }

    pub(super) fn roots_mut(&mut self) -> impl Iterator<Item = &mut Tree> {
        self.trees.iter_mut().chain(&mut self.range_tombstones)
    }

    /// The bytes of the meta page.
    pub fn encode(&self) -> Vec<u8> {
        assert!(self.state.len() <= META_STATE_BYTES_MAX);
        assert!(2 <= self.page_count && self.page_count <= PAGES_MAX);
        assert!(self.range_tombstones.len() <= RANGE_TOMBSTONES_MAX);
        assert!(
            self.range_tombstones.iter().all(|tree| 0 < tree.height),
            "an empty tree is not kept"
        );
        let mut page = MetaPage::new_zeroed();
        page.magic = U64::new(META_MAGIC);
        page.format_version = U32::new(PAGE_FORMAT_VERSION);
        page.page_size_bytes = U32::new(PAGE_SIZE_BYTES as u32);
        page.group = U64::new(self.group);
        page.interval = U64::new(self.interval);
        page.applied_index = U64::new(self.applied_index);
        page.page_count = U64::new(self.page_count);
        let [first @ .., values, garbage] = self.trees.map(|tree| TreeRoot::of(&tree));
        (page.trees, page.value_trees) = (first, [values, garbage]);
        for (root, tree) in page.range_tombstones.iter_mut().zip(&self.range_tombstones) {
            *root = TreeRoot::of(tree);
        }
        page.pending = self.pending;
        page.indexes = self.indexes;
        page.state_size_bytes = U16::new(self.state.len() as u16);
        page.state[..self.state.len()].copy_from_slice(&self.state);
        page.checksum = U64::new(checksum(&page.as_bytes()[8..]).0);
        page.as_bytes().to_vec()
    }
}

impl TreeRoot {
    fn of(tree: &Tree) -> TreeRoot {
        TreeRoot {
            root: U64::new(tree.root.0),
            checksum: U64::new(tree.checksum.0),
            entries: U64::new(tree.entries),
            weight: U64::new(tree.weight),
            height: tree.height,
            visit: tree.visit as u8,
            reserved: [0; 6],
        }
    }

    fn tree(&self) -> Tree {
        Tree {
            root: PageNumber(self.root.get()),
            checksum: Checksum(self.checksum.get()),
            height: self.height,
            visit: self.visit == 1,
            entries: self.entries.get(),
            weight: self.weight.get(),
        }
    }
}

/// "cspage01" read as a little-endian number.
const META_MAGIC: u64 = 0x3130_6567_6170_7363;

#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct TreeRoot {
    root: U64,
    checksum: U64,
    entries: U64,
    weight: U64,
    height: u8,
    visit: u8,
    reserved: [u8; 6],
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct MetaPage {
    checksum: U64,
    magic: U64,
    format_version: U32,
    page_size_bytes: U32,
    group: U64,
    interval: U64,
    applied_index: U64,
    page_count: U64,
    trees: [TreeRoot; TREES - 2],
    pending: PageRef,
    indexes: [PageRef; META_INDEXES_MAX],
    state_size_bytes: U16,
    state: [u8; META_STATE_BYTES_MAX],
    /// Earlier releases ignore these bytes, and then refuse the state's cluster version. In `reserved`,
    /// they would take the roots for corruption.
    value_trees: [TreeRoot; 2],
    range_tombstones: [TreeRoot; RANGE_TOMBSTONES_MAX],
    reserved: [u8; META_RESERVED_BYTES],
}

const META_RESERVED_BYTES: usize = PAGE_SIZE_BYTES
    - 7 * 8
    - (TREES + RANGE_TOMBSTONES_MAX) * 40
    - 16
    - META_INDEXES_MAX * 16
    - 2
    - META_STATE_BYTES_MAX;

const _: () = assert!(size_of::<TreeRoot>() == 40);
const _: () = assert!(size_of::<MetaPage>() == PAGE_SIZE_BYTES);
