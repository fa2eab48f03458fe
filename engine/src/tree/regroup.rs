//! Rebalances B+tree pages that an edit has left too full or too empty. One algorithm splits,
//! redistributes and merges both leaves and branches.
//!
//! It gathers the *cells* (leaf entries or branch children) of the edited page, and possibly of one
//! neighbour, and writes them back as one to three pages. It then updates the parent's cells for
//! those pages. If that overfills the parent, the same algorithm runs one level up.
//!
//! The cases are:
//! - A cell appended to a full page at the right edge of the tree gets a new page.
//! - Any other overfull page moves cells to a neighbour if it can, which keeps pages fuller than
//!   splitting does. Otherwise it splits.
//! - An underfull page merges with a neighbour if together they fit in nine tenths of a page.
//!
//! Invariants:
//! - Rebalancing never fails for lack of space in a page.
//! - The separator key between two leaves is as short as possible.
//!
//! Source: B*-trees (Knuth, volume 3, 6.2.4).

use super::Tree;
use super::change::{Delta, store_key};
use super::search::{Path, full_key};
use crate::page::cells::CellList;
use crate::page::layout::{PAGE_CONTENT_BYTES, PageKind, SLOT_BYTES};
use crate::page::limits::{MERGE_BELOW_BYTES, SPREAD_FREE_BYTES_MIN, TREE_HEIGHT_MAX};
use crate::page::map::{Checksum, PageError, PageNumber};
use crate::page::node::{
    BranchCell, LeafCell, Node, StoredKey, clear_cells, common_prefix, fill_cells,
    insert_first_child, maybe_insert_bytes, remove_cell,
};
use crate::page::store::Store;

/// Replaces cells `at..at + drop` of the page at `depth` of a path. The new cells are passed
/// separately.
#[derive(Clone, Copy, Debug)]
pub(super) struct Edit {
    pub depth: usize,
    pub at: usize,
    pub drop: usize,
}

/// Pages whose cells are gathered: children `first..first + count` of the parent.
#[derive(Clone, Copy, Debug)]
struct Group {
    first: usize,
    count: usize,
    /// The index within the group of the page on the path.
    edited: usize,
    cut: Cut,
}

/// How to divide the gathered cells into pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    /// Into one page.
    Join,
    /// Into two of about equal size, if two are enough.
    Even,
    /// Into two of about equal size, or three.
    Split,
    /// The last cell goes to a page of its own.
    Append,
}

/// The end index of each page's share of the gathered cells.
#[derive(Clone, Copy, Debug)]
struct Cuts {
    ends: [usize; 3],
    count: usize,
}

/// Carries out `edit` with the cells `given`, regroups upwards as far as needed, and applies
/// `delta` to the summaries above.
pub(super) fn apply_edit(
    tree: &mut Tree,
    store: &mut Store,
    path: &mut Path,
    edit: Edit,
    mut given: CellList,
    delta: Delta,
) -> Result<(), PageError> {
    let mut gathered = std::mem::take(&mut store.scratch[1]);
    let result = apply_upwards(tree, store, path, edit, &mut given, &mut gathered, delta);
    store.scratch = [given, gathered];
    result
}

fn apply_upwards(
    tree: &mut Tree,
    store: &mut Store,
    path: &mut Path,
    mut edit: Edit,
    given: &mut CellList,
    gathered: &mut CellList,
    delta: Delta,
) -> Result<(), PageError> {
    loop {
        let page = path.steps[edit.depth].page;
        let fits = maybe_edit_page(store, page, edit, given);
        let group = if fits {
            let node = Node::new(store.image_mut(page));
            let (count, used) = (node.count(), node.used_bytes());
            if edit.depth == 0 {
                tree.update_root_summary(store, delta);
                lower_root(tree, store);
                return Ok(());
            }
            if count == 0 {
                edit = drop_page(store, path, edit.depth);
                given.clear();
                continue;
            }
            // Only a page that lost cells is merged. A new page at the right edge is small but
            // growing.
            let shrank = edit.depth + 1 == path.height || given.len() < edit.drop;
            let is_underfull = shrank && used < MERGE_BELOW_BYTES;
            let group = if is_underfull { choose_join(store, path, edit.depth)? } else { None };
            let Some(group) = group else {
                tree.update_summaries(store, path, edit.depth, delta);
                return Ok(());
            };
            given.clear();
            // The edit is already applied, so gather without it.
            gather(store, path, edit.depth, group, None, given, gathered)?;
            let cuts = cut(gathered, group.cut).expect("a join was measured before");
            write_back(store, path, edit.depth, group, cuts, given, gathered)?;
            group
        } else {
            regroup_full(store, path, edit, given, gathered)?
        };
        if edit.depth == 0 {
            raise_root(tree, store, given);
            tree.update_root_summary(store, delta);
            return Ok(());
        }
        edit = Edit { depth: edit.depth - 1, at: group.first, drop: group.count };
    }
}

/// Regroups a page that is too full for its edit.
fn regroup_full(
    store: &mut Store,
    path: &Path,
    edit: Edit,
    given: &mut CellList,
    gathered: &mut CellList,
) -> Result<Group, PageError> {
    assert!(!given.is_empty(), "a removal always fits");
    if let Some(group) = choose_spread(store, path, edit, given)? {
        gather(store, path, edit.depth, group, Some(edit), given, gathered)?;
        if let Some(cuts) = cut(gathered, group.cut) {
            write_back(store, path, edit.depth, group, cuts, given, gathered)?;
            return Ok(group);
        }
    }
    let count = Node::new(store.image_mut(path.steps[edit.depth].page)).count();
    let appends = path.right_edge && edit.at + edit.drop == count;
    let first = if edit.depth == 0 { 0 } else { path.steps[edit.depth - 1].slot };
    let group =
        Group { first, count: 1, edited: 0, cut: if appends { Cut::Append } else { Cut::Split } };
    gather(store, path, edit.depth, group, Some(edit), given, gathered)?;
    let cuts = match cut(gathered, group.cut) {
        Some(cuts) => cuts,
        None => cut(gathered, Cut::Split).expect("a page and one change fit three pages"),
    };
    write_back(store, path, edit.depth, group, cuts, given, gathered)?;
    Ok(group)
}

/// Writes the gathered cells back, allocating or freeing pages as `cuts` requires. Leaves the
/// parent's new cells in `parents`.
fn write_back(
    store: &mut Store,
    path: &Path,
    depth: usize,
    group: Group,
    cuts: Cuts,
    parents: &mut CellList,
    gathered: &CellList,
) -> Result<(), PageError> {
    parents.clear();
    let level = (path.height - 1 - depth) as u8;
    let kind = if level == 0 { PageKind::Leaf } else { PageKind::Branch };
    let mut pages = [PageNumber(0); 3];
    for (slot, page) in pages.iter_mut().enumerate().take(group.count) {
        *page = touch_member(store, path, depth, group, slot)?;
    }
    for page in &mut pages[group.count.min(cuts.count)..group.count] {
        store.free(*page);
    }
    for page in &mut pages[group.count.min(cuts.count)..cuts.count] {
        *page = store.allocate(kind, level);
    }
    let mut from = 0;
    for (slot, &page) in pages.iter().enumerate().take(cuts.count) {
        let to = cuts.ends[slot];
        fill_page(store, page, gathered, from, to);
        let summary = Node::new(store.image_mut(page)).summary();
        let cell =
            BranchCell { key: StoredKey::EMPTY, child: page, checksum: Checksum(0), summary };
        if slot == 0 {
            push_first_parent(store, path, depth, group, &cell, parents)?;
        } else if level == 0 {
            let below = LeafCell::parse(gathered.cell(from - 1)).key;
            let above = LeafCell::parse(gathered.cell(from)).key;
            push_separated(store, below, above, &cell, parents)?;
        } else {
            let key = BranchCell::parse(gathered.cell(from)).key;
            parents.push_branch(&BranchCell { key, ..cell });
        }
        from = to;
    }
    assert!(from == gathered.len());
    if level == 0 {
        free_separators(store, path, depth, group.first + 1..group.first + group.count);
    }
    Ok(())
}

/// Adds a new root with `cells` as its children.
pub(super) fn raise_root(tree: &mut Tree, store: &mut Store, cells: &CellList) {
    assert!(2 <= cells.len() && (tree.height as usize) < TREE_HEIGHT_MAX);
    tree.root = store.allocate(PageKind::Branch, tree.height);
    tree.height += 1;
    push_cells(store.image_mut(tree.root), cells);
}

/// Removes roots that have a single child, and a root that is empty.
pub(super) fn lower_root(tree: &mut Tree, store: &mut Store) {
    while 0 < tree.height && store.is_writable(tree.root) {
        let node = Node::new(store.image_mut(tree.root));
        let count = node.count();
        if count == 0 {
            assert!(tree.entries == 0);
            store.free(tree.root);
            *tree = Tree::EMPTY;
            return;
        }
        if tree.height == 1 || 1 < count {
            return;
        }
        let (child, checksum) = node.child(0);
        store.free(tree.root);
        tree.root = child;
        tree.checksum = checksum;
        tree.height -= 1;
    }
}

/// Applies an edit within its page. Returns false if it does not fit.
fn maybe_edit_page(store: &mut Store, page: PageNumber, edit: Edit, given: &CellList) -> bool {
    let image = store.image_mut(page);
    let node = Node::new(image);
    let is_branch = 0 < node.level();
    let dropped: usize =
        (edit.at..edit.at + edit.drop).map(|slot| node.cell_size_bytes(slot) + SLOT_BYTES).sum();
    if PAGE_CONTENT_BYTES < node.used_bytes() - dropped + given.size_bytes(0, given.len()) {
        return false;
    }
    if !is_branch && 0 < edit.drop && edit.drop == node.count() && !given.is_empty() {
        clear_cells(image);
        fill_cells(image, given, 0, given.len());
        return true;
    }
    for _ in 0..edit.drop {
        remove_cell(image, edit.at);
    }
    for slot in 0..given.len() {
        let cell = given.cell(slot);
        assert!(
            maybe_insert_bytes(image, edit.at + slot, cell),
            "the free space was checked above"
        );
    }
    let lost_first = is_branch && edit.at == 0 && given.is_empty() && 0 < edit.drop;
    if lost_first && 0 < Node::new(image).count() {
        clear_first_key(store, page);
    }
    true
}

/// Removes the separator of a branch's first cell.
fn clear_first_key(store: &mut Store, page: PageNumber) {
    let image = store.image_mut(page);
    let before = Node::new(image).branch_cell(0);
    let run = before.key.run;
    let (child, checksum, summary) = (before.child, before.checksum, before.summary);
    let cell = BranchCell { key: StoredKey::EMPTY, child, checksum, summary };
    remove_cell(image, 0);
    insert_first_child(image, &cell);
    if let Some(run) = run {
        store.free_run(&run);
    }
}

/// Frees an empty page and returns the edit that removes it from its parent.
fn drop_page(store: &mut Store, path: &Path, depth: usize) -> Edit {
    let parent = path.steps[depth - 1];
    store.free(path.steps[depth].page);
    free_separators(store, path, depth, parent.slot..parent.slot + 1);
    Edit { depth: depth - 1, at: parent.slot, drop: 1 }
}

/// Frees the runs of separators that the parent of the page at `depth` is about to lose.
///
/// A run is the overflow pages of a long separator. It is freed when the separator is recomputed;
/// a separator that only moves keeps its run.
fn free_separators(store: &mut Store, path: &Path, depth: usize, slots: std::ops::Range<usize>) {
    for slot in slots {
        let parent = Node::new(store.image_mut(path.steps[depth - 1].page));
        if let Some(run) = parent.branch_key(slot).run {
            store.free_run(&run);
        }
    }
}

/// The neighbours of the page at `depth`, left one first: slot and bytes in use, with the bytes
/// that the separator between them would take inside a branch.
fn neighbours(
    store: &Store,
    path: &Path,
    depth: usize,
) -> Result<[Option<(usize, usize)>; 2], PageError> {
    let parent_step = path.steps[depth - 1];
    let parent = Node::new(store.page(parent_step.page, Checksum(0))?);
    let mut found = [None; 2];
    let left = parent_step.slot.checked_sub(1);
    let right = Some(parent_step.slot + 1).filter(|&slot| slot < parent.count());
    for (neighbour, slot) in found.iter_mut().zip([left, right]) {
        let Some(slot) = slot else { continue };
        let (page, checksum) = parent.child(slot);
        let node = Node::new(store.page(page, checksum)?);
        let separator = parent.branch_key(slot.max(parent_step.slot)).size_bytes();
        let extra = if node.level() == 0 { 0 } else { separator };
        *neighbour = Some((slot, node.used_bytes() + extra));
    }
    Ok(found)
}

/// Pairs a full page with its emptier neighbour, if that has enough free space to be worth it.
fn choose_spread(
    store: &mut Store,
    path: &Path,
    edit: Edit,
    given: &CellList,
) -> Result<Option<Group>, PageError> {
    let node = Node::new(store.page(path.steps[edit.depth].page, Checksum(0))?);
    let appends = path.right_edge && edit.at + edit.drop == node.count();
    if edit.depth == 0 || appends {
        return Ok(None);
    }
    let edited = path.steps[edit.depth - 1].slot;
    let dropped: usize =
        (edit.at..edit.at + edit.drop).map(|slot| node.cell_size_bytes(slot) + SLOT_BYTES).sum();
    let size_bytes = node.used_bytes() - dropped + given.size_bytes(0, given.len());
    let emptier = neighbours(store, path, edit.depth)?
        .into_iter()
        .flatten()
        .filter(|&(_, used)| used + SPREAD_FREE_BYTES_MIN <= PAGE_CONTENT_BYTES)
        .filter(|&(_, used)| used + size_bytes <= 2 * PAGE_CONTENT_BYTES)
        .min_by_key(|&(_, used)| used);
    Ok(emptier.map(|(slot, _)| pair(edited, slot, Cut::Even)))
}

/// Pairs an underfull page with a neighbour: to merge them or, if the page is nearly empty, to even
/// them out.
fn choose_join(store: &mut Store, path: &Path, depth: usize) -> Result<Option<Group>, PageError> {
    let edited = path.steps[depth - 1].slot;
    let used = Node::new(store.image_mut(path.steps[depth].page)).used_bytes();
    let found = neighbours(store, path, depth)?;
    let emptier = found.into_iter().flatten().min_by_key(|&(_, used)| used);
    if let Some((slot, other)) = emptier.filter(|(_, other)| used + other <= JOIN_BYTES_MAX) {
        assert!(other <= PAGE_CONTENT_BYTES);
        return Ok(Some(pair(edited, slot, Cut::Join)));
    }
    if EVEN_BELOW_BYTES <= used {
        return Ok(None);
    }
    // Both neighbours are well filled, so evening out leaves neither page underfull.
    Ok(emptier
        .filter(|(_, other)| used + other <= 2 * PAGE_CONTENT_BYTES - EVEN_BELOW_BYTES)
        .map(|(slot, _)| pair(edited, slot, Cut::Split)))
}

fn pair(edited: usize, other: usize, cut: Cut) -> Group {
    let first = edited.min(other);
    Group { first, count: 2, edited: edited - first, cut }
}

/// Gathers the cells of a group in order. With an edit, `given` replaces the cells that it drops.
fn gather(
    store: &Store,
    path: &Path,
    depth: usize,
    group: Group,
    edit: Option<Edit>,
    given: &CellList,
    gathered: &mut CellList,
) -> Result<(), PageError> {
    gathered.clear();
    for member in 0..group.count {
        let edited = member == group.edited;
        let (page, checksum) = member_page(store, path, depth, group, member)?;
        let node = Node::new(store.page(page, checksum)?);
        let edit = edit.filter(|_| edited);
        let (drop_from, drop_to) = edit.map_or((0, 0), |edit| (edit.at, edit.at + edit.drop));
        let first = gathered.len();
        for slot in 0..node.count() {
            if edit.is_some_and(|edit| edit.at == slot) {
                gathered.push_list(given);
            }
            if slot < drop_from || drop_to <= slot {
                gathered.push(node.cell_bytes(slot));
            }
        }
        if edit.is_some_and(|edit| edit.at == node.count()) {
            gathered.push_list(given);
        }
        if 0 < node.level() && 0 < member {
            // The neighbour's first child is no longer first, so it needs its separator from the
            // parent.
            let parent = Node::new(store.page(path.steps[depth - 1].page, Checksum(0))?);
            gathered.replace_branch_key(first, parent.branch_key(group.first + member));
        }
    }
    Ok(())
}

/// The page number and checksum of a member of a group.
fn member_page(
    store: &Store,
    path: &Path,
    depth: usize,
    group: Group,
    member: usize,
) -> Result<(PageNumber, Checksum), PageError> {
    if member == group.edited {
        return Ok((path.steps[depth].page, Checksum(0)));
    }
    let parent = Node::new(store.page(path.steps[depth - 1].page, Checksum(0))?);
    Ok(parent.child(group.first + member))
}

/// Makes a member of a group dirty. The caller replaces its cell in the parent.
fn touch_member(
    store: &mut Store,
    path: &Path,
    depth: usize,
    group: Group,
    member: usize,
) -> Result<PageNumber, PageError> {
    let (page, checksum) = member_page(store, path, depth, group, member)?;
    store.touch(page, checksum)
}

/// Chooses where to divide the cells. Returns `None` if they do not fit in the requested manner.
fn cut(cells: &CellList, method: Cut) -> Option<Cuts> {
    let count = cells.len();
    let fits = |from, to| cells.size_bytes(from, to) <= PAGE_CONTENT_BYTES;
    let two = |end| Cuts { ends: [end, count, 0], count: 2 };
    match method {
        Cut::Join => fits(0, count).then_some(Cuts { ends: [count, 0, 0], count: 1 }),
        Cut::Append => fits(0, count - 1).then(|| two(count - 1)),
        Cut::Even | Cut::Split => {
            let even = (1..count)
                .filter(|&end| fits(0, end) && fits(end, count))
                .min_by_key(|&end| cells.size_bytes(0, end).abs_diff(cells.size_bytes(end, count)));
            if even.is_some() || method == Cut::Even {
                return even.map(two);
            }
            // Cells so big that two pages are not enough.
            let first = (1..count).rev().find(|&end| fits(0, end))?;
            let second = (first + 1..count).rev().find(|&end| fits(first, end))?;
            fits(second, count).then_some(Cuts { ends: [first, second, count], count: 3 })
        }
    }
}

/// Replaces a page's cells with `cells[from..to]`. The key of a branch's first cell has moved to
/// the parent.
fn fill_page(store: &mut Store, page: PageNumber, cells: &CellList, from: usize, to: usize) {
    let image = store.image_mut(page);
    clear_cells(image);
    fill_cells(image, cells, from, to);
}

fn push_cells(image: &mut [u8], cells: &CellList) {
    for slot in 0..cells.len() {
        assert!(maybe_insert_bytes(image, slot, cells.cell(slot)), "three children fit a page");
    }
}

/// The parent's cell for a group's first page keeps its separator.
fn push_first_parent(
    store: &Store,
    path: &Path,
    depth: usize,
    group: Group,
    cell: &BranchCell<'_>,
    parents: &mut CellList,
) -> Result<(), PageError> {
    if depth == 0 {
        parents.push_branch(cell);
        return Ok(());
    }
    let parent = Node::new(store.page(path.steps[depth - 1].page, Checksum(0))?);
    parents.push_branch(&BranchCell { key: parent.branch_key(group.first), ..*cell });
    Ok(())
}

/// The parent's cell for a leaf whose first key is `above` and whose left neighbour ends with
/// `below`: the separator is `above` up to the first byte that differs.
fn push_separated(
    store: &mut Store,
    below: StoredKey<'_>,
    above: StoredKey<'_>,
    cell: &BranchCell<'_>,
    parents: &mut CellList,
) -> Result<(), PageError> {
    let common = common_prefix(below.inline, above.inline);
    let below_ends = common == below.inline.len();
    let copy;
    let separator = if common < above.inline.len() && (!below_ends || below.run.is_none()) {
        &above.inline[..common + 1]
    } else {
        let above = full_key(store, above)?;
        copy = above[..common_prefix(full_key(store, below)?, above) + 1].to_vec();
        &copy
    };
    let key = store_key(store, separator, store.inline_keys.separator_bytes_max);
    parents.push_branch(&BranchCell { key, ..*cell });
    Ok(())
}

/// Two pages are merged if together they fit in this size, which leaves space for later inserts.
const JOIN_BYTES_MAX: usize = PAGE_CONTENT_BYTES * 9 / 10;

/// Below this size, a page that cannot be merged takes cells from a neighbour.
const EVEN_BELOW_BYTES: usize = PAGE_CONTENT_BYTES / 5;

const _: () = assert!(EVEN_BELOW_BYTES < MERGE_BELOW_BYTES);
