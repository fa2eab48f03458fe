//! B+tree lookups: key comparison, binary search within a page, descent from the root, and counting
//! the entries of a range.
//!
//! Invariants:
//! - A tree page holds only a prefix of a long key. A comparison reads the key's overflow pages
//!   only if the prefix does not decide the order.

use std::cmp::Ordering;
use std::hint::select_unpredictable;

use super::{Summary, Tree};
use crate::page::layout::SLOT_BYTES;
use crate::page::limits::TREE_HEIGHT_MAX;
use crate::page::map::{PageError, PageNumber};
use crate::page::node::{Node, StoredKey, word_of};
use crate::page::store::Store;

/// One level of a path.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Step {
    pub page: PageNumber,
    /// In a branch, the child taken. In a leaf, the entry's slot or its insertion point.
    pub slot: usize,
}

/// Where a key is or would be inserted, valid until the tree changes. It is filled through a
/// reference because it is too large to move cheaply.
#[derive(Clone, Debug, Default)]
pub struct Location {
    pub(super) path: Path,
}

impl Location {
    /// The entry's slot in its leaf.
    pub fn slot(&self) -> usize {
        self.path.leaf().slot
    }
}

/// The path from the root to an entry: `steps[0]` is the root and `steps[height - 1]` the leaf.
#[derive(Clone, Debug, Default)]
pub(super) struct Path {
    pub steps: [Step; TREE_HEIGHT_MAX],
    pub height: usize,
    /// Whether the leaf's slot holds the key itself.
    pub found: bool,
    /// Whether every branch's slot is its last.
    pub right_edge: bool,
}

impl Path {
    pub fn leaf(&self) -> Step {
        self.steps[self.height - 1]
    }
}

/// How a stored key compares with `key`.
#[inline]
pub(super) fn compare(
    store: &Store,
    stored: StoredKey<'_>,
    key: &[u8],
) -> Result<Ordering, PageError> {
    let Some(run) = stored.run else { return Ok(compare_bytes(stored.inline, key)) };
    let prefix_size = stored.inline.len();
    assert!(prefix_size < run.size_bytes());
    match stored.inline.cmp(&key[..key.len().min(prefix_size)]) {
        Ordering::Equal if prefix_size < key.len() => Ok(store.read_run(&run)?.cmp(key)),
        Ordering::Equal => Ok(Ordering::Greater),
        decided => Ok(decided),
    }
}

/// Equivalent to `one.cmp(other)`, but inlined, because keys usually differ within a few words.
#[inline]
pub(super) fn compare_bytes(mut one: &[u8], mut other: &[u8]) -> Ordering {
    // For keys of equal length, the overlapping last words decide if the earlier words tie.
    let last = match (one.last_chunk::<8>(), other.last_chunk::<8>()) {
        (Some(word), Some(other_word)) if one.len() == other.len() => Some((word, other_word)),
        _ => None,
    };
    while let (Some((word, rest)), Some((other_word, other_rest))) =
        (one.split_first_chunk::<8>(), other.split_first_chunk::<8>())
    {
        if word != other_word {
            return u64::from_be_bytes(*word).cmp(&u64::from_be_bytes(*other_word));
        }
        (one, other) = (rest, other_rest);
    }
    if let Some((word, other_word)) = last {
        return u64::from_be_bytes(*word).cmp(&u64::from_be_bytes(*other_word));
    }
    for (byte, other_byte) in one.iter().zip(other) {
        if byte != other_byte {
            return byte.cmp(other_byte);
        }
    }
    one.len().cmp(&other.len())
}

/// The full bytes of a stored key.
pub(super) fn full_key<'s>(store: &'s Store, stored: StoredKey<'s>) -> Result<&'s [u8], PageError> {
    match stored.run {
        None => Ok(stored.inline),
        Some(run) => store.read_run(&run),
    }
}

/// The result of searching a page's key heads: the candidate slots `low..high`, and the word of the
/// key that decides among them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Heads {
    word: u64,
    low: usize,
    high: usize,
}

impl Heads {
    /// Searches the heads of the cells from `first` on, of which there may be none.
    #[inline(always)]
    pub fn of(node: Node<'_>, first: usize, key: &[u8]) -> Heads {
        // Assume that `key` has the page's prefix. That is checked later against the cell where the
        // search ends, which must be loaded anyway.
        let word = word_of(key, node.prefix_size());
        let (low, high) = same_heads(node.slots(), first, (word >> 48) as u16);
        Heads { word, low, high }
    }

    /// Prefetches the first cells that the search will compare.
    #[inline(always)]
    pub fn prefetch_cells(&self, node: Node<'_>) {
        if self.high - self.low <= 1 {
            return node.prefetch_cell(self.high.saturating_sub(1));
        }
        for quarter in 0..4 {
            node.prefetch_cell(self.low + (self.high - self.low) * quarter / 4);
        }
    }
}

/// Finds the first cell from `first` on whose key is at or after `key`, and whether it equals
/// `key`. `heads` must be for the same cells.
#[inline]
fn search<const IS_LEAF: bool>(
    store: &Store,
    node: Node<'_>,
    first: usize,
    key: &[u8],
    heads: Heads,
) -> Result<(usize, bool), PageError> {
    let count = node.count();
    if count <= first {
        return Ok((first, false));
    }
    let prefix_size = node.prefix_size();
    let Heads { word, mut low, mut high } = heads;
    let mut found = false;
    while low < high {
        let middle = (low + high) / 2;
        // Keys with the same head usually differ within their first word.
        let is_below = match node.key_word(middle, IS_LEAF, prefix_size) {
            Some((other, _)) if other != word => other < word,
            tied => {
                let is_complete = |size: usize| size <= 8 && prefix_size + size == key.len();
                let order = match tied {
                    Some((_, size)) if is_complete(size) => Ordering::Equal,
                    _ => compare_cell(store, node, middle, IS_LEAF, key)?,
                };
                if order == Ordering::Equal {
                    (low, found) = (middle, true);
                    break;
                }
                order == Ordering::Less
            }
        };
        // This branch is unpredictable. Conditional moves avoid mispredictions and let consecutive
        // searches overlap.
        low = select_unpredictable(is_below, middle + 1, low);
        high = select_unpredictable(is_below, high, middle);
    }
    if prefix_size == 0 {
        return Ok((low, found));
    }
    let end = if found { low } else { low.saturating_sub(1).max(first) };
    let prefix = &node.inline_key(end, IS_LEAF).0[..prefix_size];
    Ok(match compare_bytes(prefix, &key[..key.len().min(prefix_size)]) {
        Ordering::Less => (count, false),
        Ordering::Greater => (first, false),
        Ordering::Equal => (low, found),
    })
}

/// The range of slots from `first` on that have this head; an empty range at the insertion point if
/// there are none. Heads are sorted and usually decide alone, so this branch-free search leaves at
/// most one cell to compare in most cases.
#[inline(always)]
fn same_heads(slots: &[[u8; SLOT_BYTES]], first: usize, head: u16) -> (usize, usize) {
    let low = first + slots[first..].partition_point(|slot| Node::head_in(*slot) < head);
    let is_same = |slot: usize| slots.get(slot).is_some_and(|slot| Node::head_in(*slot) == head);
    let high = low + usize::from(is_same(low));
    if !is_same(high) {
        return (low, high);
    }
    (low, low + slots[low..].partition_point(|slot| Node::head_in(*slot) == head))
}

/// Compares a cell's key with `key`, assuming that `key` has the page's prefix. Not inlined,
/// because the search rarely needs it.
#[inline(never)]
fn compare_cell(
    store: &Store,
    node: Node<'_>,
    slot: usize,
    is_leaf: bool,
    key: &[u8],
) -> Result<Ordering, PageError> {
    let (short, is_long) = node.inline_key(slot, is_leaf);
    if is_long {
        return compare(store, node.key(slot), key);
    }
    let prefix_size = node.prefix_size();
    Ok(compare_bytes(&short[prefix_size..], key.get(prefix_size..).unwrap_or_default()))
}

/// The first entry of a leaf at or after `key`, and whether it is `key`.
#[inline]
pub(super) fn search_leaf(
    store: &Store,
    leaf: Node<'_>,
    key: &[u8],
) -> Result<(usize, bool), PageError> {
    search_leaf_by(store, leaf, key, Heads::of(leaf, 0, key))
}

/// Like [`search_leaf`], with the heads already searched.
#[inline]
pub(super) fn search_leaf_by(
    store: &Store,
    leaf: Node<'_>,
    key: &[u8],
    heads: Heads,
) -> Result<(usize, bool), PageError> {
    search::<true>(store, leaf, 0, key, heads)
}

/// The child of a branch in which `key` belongs: the last with a separator at or below it.
#[inline]
pub(super) fn search_branch(
    store: &Store,
    branch: Node<'_>,
    key: &[u8],
) -> Result<usize, PageError> {
    assert!(0 < branch.count(), "a branch has a child");
    search_branch_by(store, branch, key, Heads::of(branch, 1, key))
}

/// Like [`search_branch`], with the heads already searched.
#[inline]
pub(super) fn search_branch_by(
    store: &Store,
    branch: Node<'_>,
    key: &[u8],
    heads: Heads,
) -> Result<usize, PageError> {
    let (slot, found) = search::<false>(store, branch, 1, key, heads)?;
    Ok(if found { slot } else { slot - 1 })
}

/// Descends to the position after the last entry. The tree must not be empty.
pub(super) fn descend_right(tree: &Tree, store: &Store, path: &mut Path) -> Result<(), PageError> {
    let height = tree.height as usize;
    assert!(0 < height && height <= TREE_HEIGHT_MAX);
    (path.height, path.found, path.right_edge) = (height, false, true);
    let (mut page, mut checksum) = (tree.root, tree.checksum);
    for (depth, step) in path.steps.iter_mut().enumerate().take(height) {
        let node = Node::new(store.page(page, checksum)?);
        assert!(node.level() as usize == height - 1 - depth);
        if depth == height - 1 {
            *step = Step { page, slot: node.count() };
            break;
        }
        let slot = node.count() - 1;
        *step = Step { page, slot };
        (page, checksum) = node.child(slot);
    }
    Ok(())
}

/// Descends to where `key` is or would be inserted, and returns the leaf. The tree must not be
/// empty.
#[inline]
pub(super) fn descend<'s>(
    tree: &Tree,
    store: &'s Store,
    key: &[u8],
    path: &mut Path,
) -> Result<Node<'s>, PageError> {
    let height = tree.height as usize;
    assert!(0 < height, "an empty tree has no pages");
    assert!(height <= TREE_HEIGHT_MAX);
    (path.height, path.right_edge) = (height, true);
    let (mut page, mut checksum) = (tree.root, tree.checksum);
    for depth in 0..height - 1 {
        let node = Node::new(store.page(page, checksum)?);
        assert!(node.level() as usize == height - 1 - depth);
        let slot = search_branch(store, node, key)?;
        path.steps[depth] = Step { page, slot };
        path.right_edge &= slot + 1 == node.count();
        (page, checksum) = node.child(slot);
    }
    let leaf = Node::new(store.page(page, checksum)?);
    assert!(leaf.level() == 0);
    let (slot, found) = search_leaf(store, leaf, key)?;
    path.steps[height - 1] = Step { page, slot };
    path.found = found;
    Ok(leaf)
}

impl Tree {
    /// Finds the location of `key` for [`Tree::insert_at`], and returns its value if it exists.
    pub fn locate<'s>(
        &self,
        store: &'s Store,
        key: &[u8],
        location: &mut Location,
    ) -> Result<Option<&'s [u8]>, PageError> {
        let path = &mut location.path;
        if self.height == 0 {
            (path.height, path.found, path.right_edge) = (0, false, true);
            return Ok(None);
        }
        let leaf = descend(self, store, key, path)?;
        Ok(path.found.then(|| leaf.leaf_cell(path.leaf().slot).value))
    }

    /// Finds the location of `key`, which must exist, and returns its leaf.
    pub(crate) fn locate_leaf<'s>(
        &self,
        store: &'s Store,
        key: &[u8],
        location: &mut Location,
    ) -> Result<&'s [u8], PageError> {
        let leaf = descend(self, store, key, &mut location.path)?;
        assert!(location.path.found);
        Ok(leaf.bytes())
    }

    /// The full bytes of a key stored in this tree.
    pub(crate) fn full_key<'s>(
        &self,
        store: &'s Store,
        stored: StoredKey<'s>,
    ) -> Result<&'s [u8], PageError> {
        full_key(store, stored)
    }

    /// The value of `key`.
    pub fn get<'s>(&self, store: &'s Store, key: &[u8]) -> Result<Option<&'s [u8]>, PageError> {
        let (mut page, mut checksum) = (self.root, self.checksum);
        for level in (0..self.height).rev() {
            let node = Node::new(store.page(page, checksum)?);
            assert!(node.level() == level);
            if level == 0 {
                let (slot, found) = search_leaf(store, node, key)?;
                return Ok(found.then(|| node.leaf_cell(slot).value));
            }
            (page, checksum) = node.child(search_branch(store, node, key)?);
        }
        Ok(None)
    }

    /// The totals of the entries before `key`.
    fn summary_below(&self, store: &Store, key: &[u8]) -> Result<Summary, PageError> {
        let mut sum = Summary::default();
        let (mut page, mut checksum) = (self.root, self.checksum);
        for level in (0..self.height).rev() {
            let node = Node::new(store.page(page, checksum)?);
            let slot = if level == 0 {
                search_leaf(store, node, key)?.0
            } else {
                search_branch(store, node, key)?
            };
            sum.add(node.summary_before(slot));
            if 0 < level {
                (page, checksum) = node.child(slot);
            }
        }
        Ok(sum)
    }

    /// The totals of the entries in `[start, end)`, in O(log n); `None` is unbounded. The visit
    /// flag may include entries before `start`.
    pub fn range_summary(
        &self,
        store: &Store,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Result<Summary, PageError> {
        if end.is_some_and(|end| end <= start) {
            return Ok(Summary::default());
        }
        let total = Summary { entries: self.entries, weight: self.weight, visit: self.visit };
        let upper = match end {
            Some(end) => self.summary_below(store, end)?,
            None => total,
        };
        if start.is_empty() {
            return Ok(upper);
        }
        let lower = self.summary_below(store, start)?;
        assert!(lower.entries <= upper.entries && lower.weight <= upper.weight);
        Ok(Summary {
            entries: upper.entries - lower.entries,
            weight: upper.weight - lower.weight,
            visit: upper.visit,
        })
    }

    /// Entries in `[start, end)`.
    pub fn count_range(
        &self,
        store: &Store,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Result<u64, PageError> {
        Ok(self.range_summary(store, start, end)?.entries)
    }

    /// Sum of the weights in `[start, end)`.
    pub fn weight_range(
        &self,
        store: &Store,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Result<u64, PageError> {
        Ok(self.range_summary(store, start, end)?.weight)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uses keys with few distinct bytes, including zero. Whenever two words differ, they must
    /// order as their keys do.
    #[test]
    fn words_sort_like_keys() {
        for prefix in [b"".as_slice(), b"pre", b"a prefix of all"] {
            let mut keys = Vec::new();
            for size in 0..=10_usize {
                for number in 0..40_usize {
                    let mut key = prefix.to_vec();
                    key.extend((0..size).map(|at| [0_u8, 1, 255][(number >> at) % 3]));
                    keys.push(key);
                }
            }
            for one in &keys {
                for other in &keys {
                    let word = word_of(one, prefix.len());
                    let other_word = word_of(other, prefix.len());
                    assert!(word == other_word || word.cmp(&other_word) == one.cmp(other));
                    assert_eq!(compare_bytes(one, other), one.cmp(other));
                }
            }
        }
    }
}
