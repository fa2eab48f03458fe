//! Cuts a key range out of a B+tree and returns it as a separate tree, at a cost that does not
//! depend on the number of entries.
//!
//! The pages on the paths to both ends of the range are split, and the subtrees between those paths
//! move without being read. The parts to the left and right of the range are then joined. The
//! shorter part becomes a subtree of the taller part, and parts of equal height get a common root.
//!
//! Invariants:
//! - A page that was split by a cut may be underfull, but is never empty.
//!
//! Source: splitting and concatenation of balanced trees (Knuth, volume 3, 6.2.3).

use super::change::{Delta, store_key};
use super::regroup::{self, Edit};
use super::search::{Path, descend, descend_right};
use super::{Summary, Tree, trim};
use crate::page::cells::CellList;
use crate::page::layout::{PAGE_CONTENT_BYTES, PageKind};
use crate::page::limits::CUT_HEIGHT_MAX;
use crate::page::map::{Checksum, PageError, PageNumber};
use crate::page::node::{
    BranchCell, Node, StoredKey, common_prefix, fill_cells, maybe_insert_bytes, remove_cell,
    replace_summary,
};
use crate::page::store::Store;

/// Takes the entries in `[start, end)` out of the tree, with the runs of their keys; `None` is
/// without end. O(height) pages change.
pub fn cut_range(
    tree: &mut Tree,
    store: &mut Store,
    start: &[u8],
    end: Option<&[u8]>,
) -> Result<Tree, PageError> {
    assert!(end.is_none_or(|end| start < end));
    let before = tree.summary();
    let mut taken = split_off(tree, store, start)?;
    if let Some(end) = end {
        let right = split_off(&mut taken, store, end)?;
        // The separator is greater than all keys before the range, and at most the first key
        // after it.
        let separator = &end[..common_prefix(start, end) + 1];
        join(tree, store, right, separator)?;
    }
    let mut after = tree.summary();
    after.add(taken.summary());
    assert!((before.entries, before.weight) == (after.entries, after.weight));
    Ok(taken)
}

/// Reads every page that [`cut_range`] may read.
pub fn preflight_cut(
    tree: &Tree,
    store: &Store,
    start: &[u8],
    end: Option<&[u8]>,
) -> Result<(), PageError> {
    for key in [Some(start), end].into_iter().flatten() {
        tree.preflight(store, key)?;
        // The entries next to the range become the edges of the remaining parts.
        let mut cursor = tree.cursor(store);
        if cursor.seek_at_or_before(key)? && cursor.key()? == key {
            cursor.prev()?;
        }
        if cursor.seek_at_or_after(key)? {
            tree.preflight(store, cursor.key()?)?;
        }
    }
    Ok(())
}

/// Moves the entries at or after `key` into a new tree.
fn split_off(tree: &mut Tree, store: &mut Store, key: &[u8]) -> Result<Tree, PageError> {
    if tree.height == 0 {
        return Ok(Tree::EMPTY);
    }
    let mut path = Path::default();
    let leaf_count = descend(tree, store, key, &mut path)?.count();
    if path.steps[..path.height].iter().all(|step| step.slot == 0) {
        return Ok(std::mem::replace(tree, Tree::EMPTY));
    }
    if path.right_edge && path.leaf().slot == leaf_count {
        return Ok(Tree::EMPTY);
    }
    tree.touch_path(store, &mut path)?;
    let mut cells = std::mem::take(&mut store.scratch[0]);
    let mut taken = None;
    for depth in (0..path.height).rev() {
        let step = path.steps[depth];
        let is_leaf = depth + 1 == path.height;
        let from = if is_leaf { step.slot } else { step.slot + 1 };
        taken = split_page(store, step.page, from, taken, &mut cells);
        if !is_leaf {
            update_split_child(store, step.page, step.slot, path.steps[depth + 1].page);
        }
    }
    store.scratch[0] = cells;
    let root = taken.expect("an entry at or after the key exists");
    let mut taken = Tree { root, height: tree.height, ..Tree::EMPTY };
    for tree in [&mut *tree, &mut taken] {
        let sum = Node::new(store.dirty_image(tree.root)).summary();
        (tree.entries, tree.weight, tree.visit) = (sum.entries, sum.weight, sum.visit);
        regroup::lower_root(tree, store);
    }
    Ok(taken)
}

/// Appends the tree `right` to `tree`. `separator` is greater than every key of `tree`, and at
/// most the first key of `right`.
fn join(
    tree: &mut Tree,
    store: &mut Store,
    right: Tree,
    separator: &[u8],
) -> Result<(), PageError> {
    if right.height == 0 {
        return Ok(());
    }
    if tree.height == 0 {
        *tree = right;
        return Ok(());
    }
    let separator = store_key(store, separator, store.inline_keys.separator_bytes_max);
    let mut given = std::mem::take(&mut store.scratch[0]);
    given.clear();
    if tree.height == right.height {
        let joined = join_equal(tree, store, &right, separator, &mut given);
        store.scratch[0] = given;
        return joined;
    }
    // The lower tree's root becomes a child on the edge of the higher one.
    let is_before = tree.height < right.height;
    let lower = if is_before { std::mem::replace(tree, right) } else { right };
    let mut path = Path::default();
    match is_before {
        true => path = trim::left_edge(tree, store)?,
        false => descend_right(tree, store, &mut path)?,
    }
    let depth = (tree.height - lower.height) as usize - 1;
    path.height = depth + 1;
    tree.touch_path(store, &mut path)?;
    path.height = tree.height as usize;
    let branch = Node::new(store.dirty_image(path.steps[depth].page));
    let edit = if is_before {
        given.push_branch(&as_child(&lower, store, StoredKey::EMPTY));
        given.push_branch(&BranchCell { key: separator, ..branch.branch_cell(0) });
        Edit { depth, at: 0, drop: 1 }
    } else {
        given.push_branch(&as_child(&lower, store, separator));
        Edit { depth, at: branch.count(), drop: 0 }
    };
    let delta = Delta::between(Summary::default(), lower.summary());
    regroup::apply_edit(tree, store, &mut path, edit, given, delta)
}

/// Like [`join`], for trees of the same height.
fn join_equal(
    tree: &mut Tree,
    store: &mut Store,
    right: &Tree,
    separator: StoredKey<'_>,
    given: &mut CellList,
) -> Result<(), PageError> {
    let is_merged = MERGED_HEIGHT_MIN <= tree.height
        && maybe_merge_roots(tree, store, right, separator, given)?;
    if !is_merged {
        given.clear();
        given.push_branch(&as_child(tree, store, StoredKey::EMPTY));
        given.push_branch(&as_child(right, store, separator));
        regroup::raise_root(tree, store, given);
    }
    tree.entries += right.entries;
    tree.weight += right.weight;
    tree.visit |= right.visit;
    Ok(())
}

/// Appends the children of the root of `right` to the root of `tree`, if they fit in one page.
/// The trees have the same height.
fn maybe_merge_roots(
    tree: &mut Tree,
    store: &mut Store,
    right: &Tree,
    separator: StoredKey<'_>,
    given: &mut CellList,
) -> Result<bool, PageError> {
    assert!(1 < tree.height && tree.height == right.height);
    let node = Node::new(store.page(right.root, right.checksum)?);
    given.clear();
    (0..node.count()).for_each(|slot| given.push(node.cell_bytes(slot)));
    given.replace_branch_key(0, separator);
    let node = Node::new(store.page(tree.root, tree.checksum)?);
    let (count, used_bytes) = (node.count(), node.used_bytes());
    if PAGE_CONTENT_BYTES < used_bytes + given.size_bytes(0, given.len()) {
        return Ok(false);
    }
    tree.root = store.touch(tree.root, tree.checksum)?;
    for slot in 0..given.len() {
        let image = store.image_mut(tree.root);
        let is_in = maybe_insert_bytes(image, count + slot, given.cell(slot));
        assert!(is_in, "the free space was checked above");
    }
    store.free(right.root);
    Ok(true)
}

/// A branch cell that refers to the root of `tree`.
fn as_child<'k>(tree: &Tree, store: &Store, key: StoredKey<'k>) -> BranchCell<'k> {
    let checksum = if store.is_dirty(tree.root) { Checksum(0) } else { tree.checksum };
    BranchCell { key, child: tree.root, checksum, summary: tree.summary() }
}

/// From this height on, a join merges two roots that fit in one page instead of adding a level.
/// Otherwise every second cut could add a level, however small the tree. Lower trees still grow, so
/// that their pages equal those that older releases build from the same log.
const MERGED_HEIGHT_MIN: u8 = 15;

const _: () = assert!((MERGED_HEIGHT_MIN as usize) < CUT_HEIGHT_MAX);

/// Moves the cells at or after `from` to a new page, preceded by the child `first` that the split
/// one level down produced. Returns `None` if the new page would be empty.
fn split_page(
    store: &mut Store,
    page: PageNumber,
    from: usize,
    first: Option<PageNumber>,
    cells: &mut CellList,
) -> Option<PageNumber> {
    let node = Node::new(store.dirty_image(page));
    let (level, count) = (node.level(), node.count());
    cells.clear();
    if let Some(child) = first {
        let summary = Node::new(store.dirty_image(child)).summary();
        let key = StoredKey::EMPTY;
        cells.push_branch(&BranchCell { key, child, checksum: Checksum(0), summary });
    }
    (from..count).for_each(|slot| cells.push(node.cell_bytes(slot)));
    // The first child of a page has no separator.
    let is_separator_gone = 0 < level && first.is_none() && from < count;
    let gone = if is_separator_gone { node.branch_key(from).run } else { None };
    if cells.is_empty() {
        return None;
    }
    for slot in (from..count).rev() {
        remove_cell(store.image_mut(page), slot);
    }
    if let Some(run) = gone {
        store.free_run(&run);
    }
    let kind = if level == 0 { PageKind::Leaf } else { PageKind::Branch };
    let taken = store.allocate(kind, level);
    fill_cells(store.image_mut(taken), cells, 0, cells.len());
    Some(taken)
}

/// Updates the last cell of a branch after its child was split, or removes the cell if the child is
/// now empty.
fn update_split_child(store: &mut Store, branch: PageNumber, slot: usize, child: PageNumber) {
    let node = Node::new(store.dirty_image(child));
    if 0 < node.count() {
        let summary = node.summary();
        return replace_summary(store.image_mut(branch), slot, summary);
    }
    let run = Node::new(store.dirty_image(branch)).branch_key(slot).run;
    remove_cell(store.image_mut(branch), slot);
    store.free(child);
    if let Some(run) = run {
        store.free_run(&run);
    }
}
