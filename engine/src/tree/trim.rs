//! Removes the entries below a given key from the left edge of a B+tree, a bounded number of pages
//! at a time. Compaction uses it.
//!
//! Leaves that lie entirely below the key are freed whole, in batches that share a parent. The leaf
//! that straddles the key is trimmed entry by entry.
//!
//! An entry can carry a *visit* flag, which means that the caller must see the entry before it is
//! removed. A leaf with no flagged entries can be freed without being read.
//!
//! Invariant: a batch's flagged entries are passed to the caller before that batch changes the
//! tree.

use std::cmp::Ordering;
use std::ops::Range;

use super::change::Delta;
use super::regroup::{self, Edit};
use super::search::{Path, Step, compare, full_key, search_branch, search_leaf};
use super::{Summary, Tree};
use crate::page::cells::CellList;
use crate::page::layout::RunRef;
use crate::page::limits::TREE_HEIGHT_MAX;
use crate::page::map::{Checksum, PageError, PageNumber};
use crate::page::node::{Node, remove_cell};
use crate::page::store::Store;

/// The progress of a bounded removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trimmed {
    /// Nothing below the key is left.
    Done,
    /// The page budget was used up; call again.
    More,
}

/// Removes entries below `key`, freeing or reading about `pages_max` pages.
///
/// The key and value of each entry with the visit flag are passed to `on_flagged`, in order,
/// before the entry is removed. Leaves without such entries are freed unread. This frees the
/// runs of long keys; the caller frees the runs that values refer to.
pub fn trim_before(
    tree: &mut Tree,
    store: &mut Store,
    key: &[u8],
    pages_max: usize,
    on_flagged: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<Trimmed, PageError> {
    assert!(0 < pages_max);
    let mut pages_left = pages_max;
    while 0 < tree.height {
        let mut path = left_edge(tree, store)?;
        let leaves = match leaves_below(tree, store, &path, key)? {
            0 => {
                trim_leaf(tree, store, &mut path, key, on_flagged)?;
                return Ok(Trimmed::Done);
            }
            leaves => leaves.min(pages_left),
        };
        trim_leaves(tree, store, &mut path, leaves, Visited::Flagged, on_flagged)?;
        pages_left -= leaves;
        if pages_left == 0 {
            return Ok(Trimmed::More);
        }
    }
    Ok(Trimmed::Done)
}

/// Reads every page that [`trim_before`] may read for `keys.end` once the leaves before `keys.start`
/// are gone, and reports the same entries. If the pages are used up, returns the first key that stays.
pub fn preflight_trim(
    tree: &Tree,
    store: &Store,
    keys: Range<&[u8]>,
    pages_max: usize,
    on_flagged: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<Option<Vec<u8>>, PageError> {
    let mut preflight =
        TrimPreflight { store, keys, leaves_left: pages_max, on_flagged, next_key: None };
    if 0 < tree.height {
        preflight.visit(tree.root, tree.checksum, tree.height - 1)?;
    }
    Ok(preflight.next_key)
}

/// Whether at least `count` leaves lie wholly below `key`. It reads only branches.
pub fn has_leaves_before(
    tree: &Tree,
    store: &Store,
    key: &[u8],
    count: usize,
) -> Result<bool, PageError> {
    // The subtrees that begin at or below the key, with their heights. The leftmost is last.
    let mut subtrees = vec![((tree.root, tree.checksum), tree.height)];
    // The last leaf that is counted may straddle the key.
    let mut leaves = 0;
    while leaves <= count
        && let Some(((page, checksum), height)) = subtrees.pop()
    {
        if height <= 1 {
            leaves += 1;
            continue;
        }
        let branch = Node::new(store.page(page, checksum)?);
        let slots = 0..=search_branch(store, branch, key)?;
        subtrees.extend(slots.rev().map(|slot| (branch.child(slot), height - 1)));
    }
    Ok(count < leaves)
}

/// Removes up to `leaves_max` leaves from the left edge and returns the number of entries
/// removed. Each key and value is passed to `on_entry` first. This frees the runs of long keys;
/// the caller frees the runs that values refer to.
pub fn take_leaves(
    tree: &mut Tree,
    store: &mut Store,
    leaves_max: usize,
    on_entry: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<u64, PageError> {
    assert!(0 < leaves_max);
    let (before, mut leaves_left) = (tree.entries, leaves_max);
    while 0 < tree.height && 0 < leaves_left {
        let mut path = left_edge(tree, store)?;
        if path.height == 1 {
            let mut key_runs = Vec::new();
            let leaf = edge_node(tree, store, &path, 0)?;
            visit_entries(store, leaf, leaf.count(), Visited::All, &mut key_runs, on_entry)?;
            key_runs.iter().for_each(|run| store.free_run(run));
            store.free(tree.root);
            *tree = Tree::EMPTY;
            break;
        }
        let leaves = edge_node(tree, store, &path, path.height - 2)?.count().min(leaves_left);
        trim_leaves(tree, store, &mut path, leaves, Visited::All, on_entry)?;
        leaves_left -= leaves;
    }
    Ok(before - tree.entries)
}

/// Reads every page that [`take_leaves`] may read, and reports the same entries.
pub fn preflight_take_leaves(
    tree: &Tree,
    store: &Store,
    leaves_max: usize,
    on_entry: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), PageError> {
    let mut leaves_left = leaves_max;
    match tree.height {
        0 => Ok(()),
        height => preflight_edge(
            store,
            (tree.root, tree.checksum),
            height - 1,
            (&mut leaves_left, &mut [0; TREE_HEIGHT_MAX]),
            on_entry,
        ),
    }
}

/// The path to the first leaf. The leaf itself is not read.
pub(super) fn left_edge(tree: &Tree, store: &Store) -> Result<Path, PageError> {
    let height = tree.height as usize;
    let mut path =
        Path { steps: [Step::default(); TREE_HEIGHT_MAX], height, found: false, right_edge: false };
    let (mut page, mut checksum) = (tree.root, tree.checksum);
    for depth in 0..height {
        path.steps[depth] = Step { page, slot: 0 };
        if depth + 1 < height {
            (page, checksum) = Node::new(store.page(page, checksum)?).child(0);
        }
    }
    Ok(path)
}

/// How many leaves of the leftmost branch lie wholly below `key`.
fn leaves_below(tree: &Tree, store: &Store, path: &Path, key: &[u8]) -> Result<usize, PageError> {
    if path.height < 2 {
        return Ok(0);
    }
    let branch = edge_node(tree, store, path, path.height - 2)?;
    let slot = search_branch(store, branch, key)?;
    if slot + 1 < branch.count() {
        return Ok(slot);
    }
    // The last child ends where the next branch begins, at the first separator of the nearest
    // ancestor that has one.
    for depth in (0..path.height - 2).rev() {
        let node = edge_node(tree, store, path, depth)?;
        if 1 < node.count() {
            let below = compare(store, node.branch_key(1), key)? != Ordering::Greater;
            return Ok(slot + below as usize);
        }
    }
    Ok(slot)
}

fn edge_node<'s>(
    tree: &Tree,
    store: &'s Store,
    path: &Path,
    depth: usize,
) -> Result<Node<'s>, PageError> {
    let (mut page, mut checksum) = (tree.root, tree.checksum);
    for _ in 0..depth {
        (page, checksum) = Node::new(store.page(page, checksum)?).child(0);
    }
    assert!(page == path.steps[depth].page);
    Ok(Node::new(store.page(page, checksum)?))
}

/// Removes the first `leaves` leaves of the leftmost branch.
///
/// The pages that the removal needs are read before the tree is changed. The exception is a merge,
/// which reads its sibling page afterwards.
fn trim_leaves(
    tree: &mut Tree,
    store: &mut Store,
    path: &mut Path,
    leaves: usize,
    visited: Visited,
    on_entry: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), PageError> {
    let depth = path.height - 2;
    let mut key_runs = Vec::new();
    let branch = edge_node(tree, store, path, depth)?;
    for slot in 0..leaves {
        let cell = branch.branch_cell(slot);
        if cell.summary.visit || visited == Visited::All {
            let leaf = Node::new(store.page(cell.child, cell.checksum)?);
            visit_entries(store, leaf, leaf.count(), visited, &mut key_runs, on_entry)?;
        }
    }
    let gone = branch.summary_before(leaves);
    // End the path at the branch, because a leaf need not be copied to be freed.
    path.height = depth + 1;
    tree.touch_path(store, path)?;
    path.height = depth + 2;
    let page = path.steps[depth].page;
    for slot in 0..leaves {
        let cell = Node::new(store.image_mut(page)).branch_cell(slot);
        let (child, separator) = (cell.child, cell.key.run);
        store.free(child);
        key_runs.extend(separator);
    }
    key_runs.iter().for_each(|run| store.free_run(run));
    let delta = Delta::between(gone, Summary::default());
    let edit = Edit { depth, at: 0, drop: leaves };
    let mut given: CellList = std::mem::take(&mut store.scratch[0]);
    given.clear();
    regroup::apply_edit(tree, store, path, edit, given, delta)
}

/// Removes the entries below `key` from the first leaf.
fn trim_leaf(
    tree: &mut Tree,
    store: &mut Store,
    path: &mut Path,
    key: &[u8],
    on_flagged: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), PageError> {
    let leaf = edge_node(tree, store, path, path.height - 1)?;
    let (count, _) = search_leaf(store, leaf, key)?;
    if count == 0 {
        return Ok(());
    }
    let mut key_runs = Vec::new();
    visit_entries(store, leaf, count, Visited::Flagged, &mut key_runs, on_flagged)?;
    let gone = leaf.summary_before(count);
    tree.touch_path(store, path)?;
    let page = path.leaf().page;
    for _ in 0..count {
        remove_cell(store.image_mut(page), 0);
    }
    key_runs.iter().for_each(|run| store.free_run(run));
    // The remaining entries may be flagged too; the delta makes the flag be recomputed.
    let delta = Delta::between(gone, Summary::default());
    tree.merge_underfull(store, path, delta)
}

/// A dry run of a trim, which only reads.
struct TrimPreflight<'l> {
    store: &'l Store,
    keys: Range<&'l [u8]>,
    /// Leaves that the removal may still free.
    leaves_left: usize,
    on_flagged: &'l mut dyn FnMut(&[u8], &[u8]),
    next_key: Option<Vec<u8>>,
}

impl TrimPreflight<'_> {
    /// Reads what the trim would read in a subtree. Returns false if the trim ends there.
    fn visit(
        &mut self,
        page: PageNumber,
        checksum: Checksum,
        level: u8,
    ) -> Result<bool, PageError> {
        let store = self.store;
        let node = Node::new(store.page(page, checksum)?);
        if level == 0 {
            let (count, _) = search_leaf(store, node, self.keys.end)?;
            visit_entries(store, node, count, Visited::Flagged, &mut Vec::new(), self.on_flagged)?;
            return Ok(count == node.count());
        }
        let last = search_branch(store, node, self.keys.end)?;
        let first = search_branch(store, node, self.keys.start)?;
        if level == 1 {
            // The leaves of the next trim are requested too, so that it need not wait for them.
            let leaves = (first..=last).filter(|slot| node.has_visit(*slot));
            leaves.for_each(|slot| store.read_ahead(node.child(slot).0, 1));
        }
        let mut goes_on = true;
        for slot in first..node.count() {
            let cell = node.branch_cell(slot);
            if !goes_on || last < slot || (level == 1 && self.leaves_left == 0) {
                // This page becomes the first one, or the rest of the previous page may merge with
                // it.
                let next = Node::new(store.page(cell.child, cell.checksum)?);
                if level == 1 && slot <= last && 0 < next.count() {
                    self.next_key = Some(full_key(store, next.leaf_cell(0).key)?.to_vec());
                }
                return Ok(false);
            }
            if level == 1 {
                self.leaves_left -= 1;
                let is_read = cell.summary.visit || slot == last;
                goes_on = !is_read || self.visit(cell.child, cell.checksum, 0)?;
            } else {
                goes_on = self.visit(cell.child, cell.checksum, level - 1)?;
            }
        }
        Ok(goes_on)
    }
}

/// The pages after the new edge that are read on each level. The leaves go in several batches, and a merge
/// after one gives the edge new neighbours for the next.
const FOLLOWING_PAGES: u8 = 2;

/// Reads the first leaves of a subtree, and the following pages that the new edge may merge with. It counts
/// those in `following`, by level.
fn preflight_edge(
    store: &Store,
    (page, checksum): (PageNumber, Checksum),
    level: u8,
    (leaves_left, following): (&mut usize, &mut [u8; TREE_HEIGHT_MAX]),
    on_entry: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), PageError> {
    let node = Node::new(store.page(page, checksum)?);
    if level == 0 && *leaves_left == 0 {
        return Ok(());
    } else if level == 0 {
        *leaves_left -= 1;
        return visit_entries(store, node, node.count(), Visited::All, &mut Vec::new(), on_entry);
    }
    if level == 1 {
        (0..node.count().min(*leaves_left))
            .for_each(|slot| store.read_ahead(node.child(slot).0, 1));
    }
    for slot in 0..node.count() {
        let (child, checksum) = node.child(slot);
        if *leaves_left == 0 {
            if following[..level.into()].iter().all(|pages| FOLLOWING_PAGES <= *pages) {
                break;
            }
            following[usize::from(level) - 1] += 1;
        }
        preflight_edge(store, (child, checksum), level - 1, (leaves_left, following), on_entry)?;
    }
    Ok(())
}

/// Which entries are passed to the caller before their removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Visited {
    /// Those with the visit flag.
    Flagged,
    All,
}

/// Passes the wanted ones among a leaf's first `count` entries to `on_entry`, and collects the runs
/// of long keys.
fn visit_entries(
    store: &Store,
    leaf: Node<'_>,
    count: usize,
    visited: Visited,
    key_runs: &mut Vec<RunRef>,
    on_entry: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), PageError> {
    for slot in 0..count {
        let cell = leaf.leaf_cell(slot);
        if cell.flags.visit || visited == Visited::All {
            on_entry(full_key(store, cell.key)?, cell.value);
        }
        key_runs.extend(cell.key.run);
    }
    Ok(())
}
