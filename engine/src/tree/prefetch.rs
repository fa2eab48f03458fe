//! Prefetches the B+tree paths of several keys into the CPU cache, before those keys are used.
//!
//! A single descent stalls on memory about a dozen times, because each address depends on the
//! previous read. Here several keys descend together, one level at a time, so that their cache
//! misses overlap. Each key's path is recorded as a [`PathHint`], so that the write need not search
//! the tree again.
//!
//! Invariants:
//! - Prefetching changes nothing. A value that it returns is the one that a search finds.
//! - Prefetching stops silently at a corrupt page. The write reports the corruption if it needs
//!   that page.
//! - A hint is used only if it leads to exactly the key sought, so a stale hint costs only time.

use super::Tree;
use super::search::{Heads, Location, Step, search_branch_by, search_leaf, search_leaf_by};
use crate::page::cache::prefetch;
use crate::page::node::Node;
use crate::page::store::Store;

/// The most keys prefetched together. More would evict each other from the L1 cache.
pub const PREFETCH_KEYS_MAX: usize = 16;

/// The slot at each level of the path to an entry, which saves a second search.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathHint {
    slots: [u16; HINT_LEVELS_MAX],
    /// The tree's height when the path was recorded; 0 if there is no path or it is too long.
    levels: u8,
}

impl PathHint {
    /// Records the slot taken at `depth`.
    #[inline]
    pub(super) fn record(&mut self, depth: usize, slot: usize) {
        if let Some(recorded) = self.slots.get_mut(depth) {
            *recorded = slot as u16;
        }
    }

    /// Marks the path as complete, for a tree of this height.
    #[inline]
    pub(super) fn end(&mut self, height: u8) {
        self.levels = if usize::from(height) <= HINT_LEVELS_MAX { height } else { 0 };
    }

    /// The recorded slot at `depth`, if the hint is for a tree of this height.
    #[inline]
    fn slot(&self, height: u8, depth: usize) -> Option<usize> {
        (self.levels == height).then(|| usize::from(self.slots[depth]))
    }
}

/// Prefetches the paths to up to [`PREFETCH_KEYS_MAX`] keys, following their hints where they
/// exist. Returns the values found and records a hint for each. A stale hint may cause its key
/// not to be found.
pub(crate) fn prefetch_paths<'s>(
    tree: &Tree,
    store: &'s Store,
    keys: &[&[u8]],
    hints: &mut [PathHint; PREFETCH_KEYS_MAX],
) -> [Option<&'s [u8]>; PREFETCH_KEYS_MAX] {
    assert!(keys.len() <= PREFETCH_KEYS_MAX);
    let mut values = [None; PREFETCH_KEYS_MAX];
    hints[keys.len()..].fill(PathHint::default());
    if tree.height == 0 || keys.is_empty() {
        return values;
    }
    let Ok(root) = store.page(tree.root, tree.checksum) else { return values };
    let mut pages = [Some(Node::new(root)); PREFETCH_KEYS_MAX];
    let leaf_depth = tree.height as usize - 1;
    for depth in 0..leaf_depth {
        let heads = prefetch_cells(tree, &pages, keys, hints, depth);
        let mut children = [None; PREFETCH_KEYS_MAX];
        for (number, key) in keys.iter().enumerate() {
            let known = hints[number].slot(tree.height, depth);
            let Some(page) = pages[number] else { continue };
            let Some(slot) = child_slot(store, page, key, known, heads[number]) else {
                continue;
            };
            hints[number].record(depth, slot);
            let child = page.child(slot);
            store.prefetch_slot(child.0);
            children[number] = Some(child);
        }
        for (page, child) in pages.iter_mut().zip(&children[..keys.len()]) {
            let child = child.and_then(|(page, checksum)| store.page(page, checksum).ok());
            *page = child.map(Node::new);
            match child {
                Some(branch) if depth + 1 < leaf_depth => prefetch(&branch[..BRANCH_FRONT_BYTES]),
                Some(leaf) => prefetch(&leaf[..LEAF_FRONT_BYTES]),
                None => {}
            }
        }
    }
    let heads = prefetch_cells(tree, &pages, keys, hints, leaf_depth);
    for (number, key) in keys.iter().enumerate() {
        let hint = &mut hints[number];
        let known = hint.slot(tree.height, leaf_depth);
        hint.levels = 0;
        let Some(leaf) = pages[number] else { continue };
        let Some((slot, value)) = value_of(store, leaf, key, known, heads[number]) else {
            // An insert compares the new key with the first one to update the shared prefix.
            leaf.prefetch_cell(0);
            leaf.prefetch_free_space(VALUE_BYTES);
            continue;
        };
        hint.record(leaf_depth, slot);
        hint.end(tree.height);
        prefetch(&value[..value.len().min(VALUE_BYTES)]);
        values[number] = Some(value);
    }
    values
}

/// Searches the key heads in each key's page, and prefetches the candidate cells.
#[inline]
fn prefetch_cells(
    tree: &Tree,
    pages: &[Option<Node<'_>>; PREFETCH_KEYS_MAX],
    keys: &[&[u8]],
    hints: &[PathHint; PREFETCH_KEYS_MAX],
    depth: usize,
) -> [Heads; PREFETCH_KEYS_MAX] {
    // A branch's first cell has no key.
    let first = usize::from(depth + 1 < tree.height as usize);
    let mut heads = [Heads::default(); PREFETCH_KEYS_MAX];
    for (number, key) in keys.iter().enumerate() {
        let Some(page) = pages[number] else { continue };
        if let Some(slot) = hints[number].slot(tree.height, depth) {
            page.prefetch_cell(slot);
        } else {
            heads[number] = Heads::of(page, first, key);
            heads[number].prefetch_cells(page);
        }
    }
    heads
}

/// Like [`Tree::locate`], but follows `hint`. Returns `None` unless that still leads to `key`.
#[inline]
pub(crate) fn locate_by_hint<'s>(
    tree: &Tree,
    store: &'s Store,
    key: &[u8],
    hint: &PathHint,
    location: &mut Location,
) -> Option<&'s [u8]> {
    if tree.height == 0 || hint.levels != tree.height {
        return None;
    }
    let leaf_depth = tree.height as usize - 1;
    let path = &mut location.path;
    (path.height, path.found, path.right_edge) = (leaf_depth + 1, true, true);
    let (mut page, mut checksum) = (tree.root, tree.checksum);
    for depth in 0..=leaf_depth {
        // The ordinary search will find and report a corrupt page.
        let node = Node::new(store.page(page, checksum).ok()?);
        assert!(node.level() as usize == leaf_depth - depth);
        let (slot, count) = (hint.slots[depth] as usize, node.count());
        if count <= slot {
            return None;
        }
        path.steps[depth] = Step { page, slot };
        if depth == leaf_depth {
            let cell = node.leaf_cell(slot);
            return cell.key.is_short(key).then_some(cell.value);
        }
        path.right_edge &= slot + 1 == count;
        (page, checksum) = node.child(slot);
    }
    unreachable!("the leaf is the last")
}

/// The slot of the child that covers `key`: the `known` slot if there is one, otherwise the result
/// of a search by `heads`.
#[inline]
fn child_slot(
    store: &Store,
    node: Node<'_>,
    key: &[u8],
    known: Option<usize>,
    heads: Heads,
) -> Option<usize> {
    match known {
        Some(slot) => Some(slot).filter(|slot| *slot < node.count()),
        None => search_branch_by(store, node, key, heads).ok(),
    }
}

/// The slot and value of `key`. Tries the `known` slot first, or searches by `heads`.
#[inline]
fn value_of<'s>(
    store: &'s Store,
    leaf: Node<'s>,
    key: &[u8],
    known: Option<usize>,
    heads: Heads,
) -> Option<(usize, &'s [u8])> {
    let (slot, is_found) = match known {
        None => search_leaf_by(store, leaf, key, heads).ok()?,
        Some(slot) if slot < leaf.count() && leaf.leaf_key(slot).is_short(key) => (slot, true),
        Some(_) => search_leaf(store, leaf, key).ok()?,
    };
    is_found.then(|| (slot, leaf.leaf_cell(slot).value))
}

/// The most levels in a hint. Higher trees get no hints.
const HINT_LEVELS_MAX: usize = 8;
/// The header and slots of a typical page, where a search begins.
const BRANCH_FRONT_BYTES: usize = 448;
const LEAF_FRONT_BYTES: usize = 128;
/// Bytes of a value to prefetch, since replacing it copies it. The hardware prefetches the rest of
/// a longer one.
const VALUE_BYTES: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::heap::HeapPages;
    use crate::page::layout::header;
    use crate::page::limits::KEY_INLINE_BYTES_MAX;
    use crate::page::meta::check_meta;
    use crate::tree::EntryFlags;

    /// Trees of one, two and three levels, keys that are there and keys that are not.
    #[test]
    fn prefetching_finds_what_a_single_search_finds() {
        for entries in [0, 1, 40, 5_000] {
            let mut store = Store::create(Box::new(HeapPages::new()), 1);
            let mut tree = Tree::EMPTY;
            let flags = EntryFlags { has_weight: true, visit: false };
            for number in 0..entries {
                let (key, value) = (key_of(2 * number), vec![number as u8; number % 700]);
                tree.insert(&mut store, &key, &value, flags).unwrap();
            }
            for first in (0..2 * entries + 20).step_by(37) {
                let keys: Vec<_> = (0..PREFETCH_KEYS_MAX).map(|n| key_of(first + 3 * n)).collect();
                let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
                let mut hints = Default::default();
                let values = prefetch_paths(&tree, &store, &keys, &mut hints);
                for ((key, value), hint) in keys.iter().zip(values).zip(&hints) {
                    assert_eq!(value, tree.get(&store, key).unwrap());
                    let (mut location, mut other) = (Location::default(), Location::default());
                    let by_hint = locate_by_hint(&tree, &store, key, hint, &mut location);
                    let is_long = KEY_INLINE_BYTES_MAX < key.len();
                    assert_eq!(by_hint, value.filter(|_| !is_long));
                    tree.locate(&store, key, &mut other).unwrap();
                    if by_hint.is_some() {
                        assert_eq!(format!("{location:?}"), format!("{other:?}"));
                    }
                }
                // The recorded hints lead to the same values.
                assert_eq!(prefetch_paths(&tree, &store, &keys, &mut hints), values);
                let values = prefetch_paths(&tree, &store, &keys[..3], &mut hints);
                assert_eq!(values[3..], [None; PREFETCH_KEYS_MAX - 3]);
                assert!(hints[3..].iter().all(|hint| hint.levels == 0));
            }
        }
    }

    /// Entries and pages change between the prefetch and the lookup. A hint must find either what a
    /// search finds or nothing.
    #[test]
    fn a_stale_hint_is_not_followed() {
        let mut store = Store::create(Box::new(HeapPages::new()), 1);
        let mut tree = Tree::EMPTY;
        let flags = EntryFlags { has_weight: true, visit: false };
        for number in 0..4_000 {
            tree.insert(&mut store, &key_of(2 * number), &[7; 90], flags).unwrap();
        }
        let (mut followed, mut refused) = (0, 0);
        for round in 0..1_000 {
            let keys: Vec<_> = (0..PREFETCH_KEYS_MAX).map(|n| key_of(2 * round + 2 * n)).collect();
            let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            let mut hints = Default::default();
            prefetch_paths(&tree, &store, &keys, &mut hints);
            if round.is_multiple_of(2) {
                tree.insert(&mut store, &key_of(3 * round + 1), &[8; 600], flags).unwrap();
            } else {
                tree.remove(&mut store, keys[round % PREFETCH_KEYS_MAX]).unwrap();
            }
            let mut old_hints = hints;
            let by_old_hints = prefetch_paths(&tree, &store, &keys, &mut old_hints);
            for ((key, hint), by_old_hint) in keys.iter().zip(&hints).zip(by_old_hints) {
                let mut other = Location::default();
                let value = tree.locate(&store, key, &mut other).unwrap();
                assert!(by_old_hint.is_none() || by_old_hint == value);
                let mut location = Location::default();
                match locate_by_hint(&tree, &store, key, hint, &mut location) {
                    None => refused += 1,
                    by_hint => {
                        followed += 1;
                        assert_eq!(by_hint, value);
                        assert_eq!(format!("{location:?}"), format!("{other:?}"));
                    }
                }
            }
        }
        assert!(1_000 < followed && 1_000 < refused, "{followed} and {refused}");
    }

    /// Every seventh key is long, so comparing it needs its overflow run.
    fn key_of(number: usize) -> Vec<u8> {
        let mut key = format!("{:08}", number * 7919 % 100_003).into_bytes();
        if number.is_multiple_of(7) {
            key.resize(KEY_INLINE_BYTES_MAX + 1 + number % 50, b'x');
        }
        key
    }

    #[test]
    fn a_corrupt_page_stops_only_the_keys_below_it() {
        let mut store = Store::create(Box::new(HeapPages::new()), 1);
        let mut trees = [Tree::EMPTY; crate::page::limits::TREES];
        for number in 0..2_000 {
            let flags = EntryFlags { has_weight: true, visit: false };
            trees[0].insert(&mut store, &key_of(14 * number + 1), &[7; 100], flags).unwrap();
        }
        let plan = store.end_interval(&mut trees, 1, &[]);
        store.heap_mut().write_plan(&plan);
        store.checkpoint_durable(plan.interval);
        let corrupt = tree_leaf(&store, &trees[0], &key_of(15));
        let intact: Vec<_> = (0..2_000)
            .map(|number| key_of(14 * number + 1))
            .filter(|key| tree_leaf(&store, &trees[0], key) != corrupt)
            .take(4)
            .collect();
        let meta = check_meta(&plan.meta, plan.interval % 2).unwrap();
        let mut map = store.heap().clone();
        map.bytes_mut()[corrupt as usize * 4096 + 100] ^= 1;
        let store = Store::open(Box::new(map), &meta).unwrap();
        let corrupt_key = key_of(15);
        let mut keys: Vec<&[u8]> = intact.iter().map(Vec::as_slice).collect();
        keys.push(&corrupt_key);
        let mut hints = Default::default();
        let values = prefetch_paths(&meta.trees[0], &store, &keys, &mut hints);
        assert!(values[..4].iter().all(|value| *value == Some(&[7; 100])));
        assert_eq!(values[4], None);
        assert!(meta.trees[0].get(&store, &corrupt_key).is_err());
    }

    fn tree_leaf(store: &Store, tree: &Tree, key: &[u8]) -> u64 {
        let leaf = tree.locate_leaf(store, key, &mut Location::default()).unwrap();
        header(leaf).page.get()
    }
}
