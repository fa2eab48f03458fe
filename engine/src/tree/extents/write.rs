//! Changes a tree of extents: appends bytes, and rewrites leaves without their garbage.
//!
//! Invariant: both fill the preceding leaf before they begin a new one. Only the last leaf of
//! consecutive rewrites can have free space.

use super::{Span, Subtree, address_of, siblings, subtract};
use crate::page::layout::{LEAF_CELL_FIXED_BYTES, PAGE_CONTENT_BYTES, PageKind, SLOT_BYTES};
use crate::page::limits::VALUE_INLINE_BYTES_MAX;
use crate::page::map::{Checksum, PageError};
use crate::page::node::{
    BranchCell, LeafCell, Node, StoredKey, insert_first_child, maybe_insert_bytes,
    maybe_insert_leaf, remove_cell,
};
use crate::page::open_runs::Stream;
use crate::page::store::Store;
use crate::tree::change::{Delta, leaf_depth};
use crate::tree::read_ahead::AdjacentLeaves;
use crate::tree::regroup::{self, Edit};
use crate::tree::search::{Path, Step, descend, descend_right};
use crate::tree::{EntryFlags, Misses, Summary, Tree};

/// The space that an extent takes in a leaf besides its bytes.
const EXTENT_FIXED_BYTES: usize = SLOT_BYTES + LEAF_CELL_FIXED_BYTES + size_of::<u64>();

/// Bytes that wait for a leaf.
struct Unwritten<'a> {
    bytes: &'a [u8],
    /// Their addresses. The first span may be partly written.
    spans: &'a [Span],
    /// The address after the last byte that was written.
    written_to: u64,
}

impl Unwritten<'_> {
    fn next_address(&self) -> Option<u64> {
        self.spans.first().map(|span| span.start.max(self.written_to))
    }

    /// Moves as much as fits to the end of a leaf, and returns the totals of the new entries.
    fn fill(&mut self, leaf: &mut [u8]) -> Summary {
        let mut added = Summary::default();
        while let Some(address) = self.next_address()
            && let free_bytes @ 1.. = free_bytes(Node::new(leaf))
        {
            let span_bytes = (self.spans[0].end - address) as usize;
            let size = span_bytes.min(free_bytes).min(VALUE_INLINE_BYTES_MAX);
            let key = StoredKey { inline: &address.to_be_bytes(), run: None };
            let cell = LeafCell { key, value: &self.bytes[..size], flags: EntryFlags::default() };
            assert!(maybe_insert_leaf(leaf, Node::new(leaf).count(), &cell));
            added.entries += 1;
            self.bytes = &self.bytes[size..];
            self.spans = &self.spans[usize::from(size == span_bytes)..];
            self.written_to = address + size as u64;
        }
        added
    }

    /// Fills the leaf at the end of `path`.
    fn top_up(
        &mut self,
        tree: &mut Tree,
        store: &mut Store,
        path: &mut Path,
    ) -> Result<(), PageError> {
        tree.touch_path(store, path)?;
        let added = self.fill(store.image_mut(path.leaf().page));
        let delta = Delta::between(Summary::default(), added);
        tree.update_summaries(store, path, leaf_depth(path), delta);
        Ok(())
    }
}

/// The most bytes that one more extent in this leaf can have.
fn free_bytes(leaf: Node<'_>) -> usize {
    PAGE_CONTENT_BYTES.saturating_sub(leaf.used_bytes() + EXTENT_FIXED_BYTES)
}

/// Stores `bytes` from `address` on, which is above every address that the tree has had. It reads what
/// [`Tree::preflight_append`] does.
pub(crate) fn append(
    tree: &mut Tree,
    store: &mut Store,
    address: u64,
    bytes: &[u8],
) -> Result<(), PageError> {
    assert!(!bytes.is_empty());
    if tree.height == 0 {
        (tree.root, tree.height) = (store.allocate(PageKind::Leaf, 0), 1);
    }
    let (span, mut path) = (address..address + bytes.len() as u64, Path::default());
    let mut unwritten = Unwritten { bytes, spans: std::slice::from_ref(&span), written_to: 0 };
    descend_right(tree, store, &mut path)?;
    unwritten.top_up(tree, store, &mut path)?;
    if unwritten.bytes.is_empty() {
        return Ok(());
    }
    store.checksum_leaf(path.leaf().page);
    splice(tree, store, &mut path, 0, unwritten)
}

/// The leaves within `span` that have the same parent as the first.
fn first_siblings(tree: &Tree, store: &Store, span: &Span) -> Result<Vec<Subtree>, PageError> {
    let mut leaves = siblings(tree, store, span.start)?;
    leaves.retain(|leaf| span.start < leaf.bounds.end && leaf.bounds.start < span.end);
    Ok(leaves)
}

/// Whether a leaf may have other bytes than `garbage`. If not, it is freed unread.
fn may_be_live(leaf: &Subtree, garbage: &[Span]) -> bool {
    subtract(leaf.bounds.clone(), garbage).next().is_some()
}

/// Packs the leaves of `span` into as few as possible, without the bytes of `garbage`. `span` begins
/// and ends between leaves.
pub(crate) fn rewrite(
    tree: &mut Tree,
    store: &mut Store,
    mut span: Span,
    garbage: &[Span],
) -> Result<(), PageError> {
    while !span.is_empty() {
        let leaves = first_siblings(tree, store, &span)?;
        let (bytes, spans) = store.pager().scanning(|| live_bytes(store, &leaves, garbage))?;
        let mut unwritten = Unwritten { bytes: &bytes, spans: &spans, written_to: 0 };
        let (start, mut path) = (leaves[0].bounds.start, Path::default());
        if 0 < start
            && !bytes.is_empty()
            && 0 < free_bytes(descend(tree, store, &(start - 1).to_be_bytes(), &mut path)?)
        {
            unwritten.top_up(tree, store, &mut path)?;
        }
        descend(tree, store, &start.to_be_bytes(), &mut path)?;
        // An edit at the right edge would count as an append.
        path.right_edge = false;
        tree.touch_path(store, &mut path)?;
        if start < unwritten.written_to {
            raise_separator(store, &path, unwritten.written_to);
        }
        splice(tree, store, &mut path, leaves.len(), unwritten)?;
        span.start = leaves[leaves.len() - 1].bounds.end;
    }
    Ok(())
}

/// Reads every page that [`rewrite`] may read, also after a rewrite of the leaves before `span`.
pub(crate) fn preflight_rewrite(
    tree: &Tree,
    store: &Store,
    mut span: Span,
    garbage: &[Span],
) -> Result<(), PageError> {
    let mut misses = Misses::default();
    while !span.is_empty() {
        misses.note(tree.preflight_in_batch(store, &span.start.to_be_bytes()));
        let mut leaves = first_siblings(tree, store, &span)?;
        span.start = leaves[leaves.len() - 1].bounds.end;
        leaves.retain(|leaf| may_be_live(leaf, garbage));
        if store.pager().may_miss() {
            let mut adjacent = AdjacentLeaves::default();
            leaves.iter().for_each(|leaf| adjacent.add(store, leaf.page));
            adjacent.request(store);
        }
        // Waiting for the leaf that was requested last saves most of the other waits.
        let read_all = || leaves.iter().rev().try_for_each(|leaf| leaf.read(store).map(drop));
        misses.note(store.pager().scanning(read_all));
    }
    misses.finish()
}

/// The bytes of `leaves` that are not garbage, and their addresses.
fn live_bytes(
    store: &Store,
    leaves: &[Subtree],
    garbage: &[Span],
) -> Result<(Vec<u8>, Vec<Span>), PageError> {
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    for leaf in leaves.iter().filter(|leaf| may_be_live(leaf, garbage)) {
        let copy = store.copy_page(leaf.page, leaf.checksum)?;
        let leaf = Node::new(&copy);
        for cell in (0..leaf.count()).map(|slot| leaf.leaf_cell(slot)) {
            let start = address_of(cell.key.inline);
            for live in subtract(start..start + cell.value.len() as u64, garbage) {
                let offsets = (live.start - start) as usize..(live.end - start) as usize;
                bytes.extend_from_slice(&cell.value[offsets]);
                spans.push(live);
            }
        }
    }
    super::join(&mut spans);
    Ok((bytes, spans))
}

/// Moves the separator before the leaf of a dirty `path` up to `address`.
fn raise_separator(store: &mut Store, path: &Path, address: u64) {
    let step = path.steps[..leaf_depth(path)].iter().rfind(|step| 0 < step.slot);
    let Step { page, slot } = *step.expect("a leaf precedes this one");
    let branch = store.image_mut(page);
    let key = StoredKey { inline: &address.to_be_bytes(), run: None };
    let cell = BranchCell { key, ..Node::new(branch).branch_cell(slot) };
    let mut bytes = vec![0; cell.size_bytes()];
    cell.write(&mut bytes);
    remove_cell(branch, slot);
    assert!(maybe_insert_bytes(branch, slot, &bytes), "all separators have the same size");
}

/// Writes new leaves in place of `dropped` siblings from the leaf of a dirty `path` on. If none is
/// dropped, the new ones follow that leaf.
fn splice(
    tree: &mut Tree,
    store: &mut Store,
    path: &mut Path,
    dropped: usize,
    mut unwritten: Unwritten<'_>,
) -> Result<(), PageError> {
    if tree.height == 1 {
        add_parent(tree, store, path);
    }
    let depth = leaf_depth(path) - 1;
    let Step { page: parent, slot } = path.steps[depth];
    let (mut before, mut after) = (Summary::default(), Summary::default());
    for slot in slot..slot + dropped {
        let cell = Node::new(store.dirty_image(parent)).branch_cell(slot);
        before.add(cell.summary);
        store.free(cell.child);
    }
    let mut given = std::mem::take(&mut store.scratch[0]);
    given.clear();
    let stream = if dropped == 0 { Stream::Values } else { Stream::Swept };
    while let Some(address) = unwritten.next_address().map(u64::to_be_bytes) {
        let child = store.allocate_in(stream, PageKind::Leaf, 0);
        let summary = unwritten.fill(store.image_mut(child));
        if !unwritten.bytes.is_empty() {
            // The leaf is full, and in the CPU cache now.
            store.checksum_leaf(child);
        }
        let key = match given.is_empty() && 0 < dropped {
            true => Node::new(store.dirty_image(parent)).branch_key(slot),
            false => StoredKey { inline: &address, run: None },
        };
        given.push_branch(&BranchCell { key, child, checksum: Checksum(0), summary });
        after.add(summary);
    }
    let edit = Edit { depth, at: slot + usize::from(dropped == 0), drop: dropped };
    regroup::apply_edit(tree, store, path, edit, given, Delta::between(before, after))
}

/// Puts a branch above a dirty root leaf. The edit that follows removes it if it has no second child.
fn add_parent(tree: &mut Tree, store: &mut Store, path: &mut Path) {
    let (key, summary) = (StoredKey::EMPTY, tree.summary());
    let cell = BranchCell { key, child: tree.root, checksum: Checksum(0), summary };
    (tree.root, tree.height) = (store.allocate(PageKind::Branch, 1), 2);
    insert_first_child(store.image_mut(tree.root), &cell);
    (path.steps[1], path.height) = (path.steps[0], 2);
    path.steps[0] = Step { page: tree.root, slot: 0 };
}
