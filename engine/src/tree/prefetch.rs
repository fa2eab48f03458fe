//! Fetching what the next changes will read, many keys side by side.
//!
//! On its way down a change waits for memory about a dozen times, since each place is known only
//! from the one before it. Here several keys go down together, each one page in turn, so that the
//! processor fetches for all of them at once and the changes then find everything near.
//! Where a look ahead has left a trail to a key, it is followed instead of a search.
//! Invariants: nothing is changed and nothing is decided here; a page that is not what its parent
//! says ends the way of its key, and the change itself will meet it if it is on its way; a change
//! follows a trail only where that ends at the very key, so that one that is out of date costs time
//! and nothing else.

use super::Tree;
use super::search::{Heads, Location, Step, search_branch_by, search_leaf, search_leaf_by};
use crate::page::cache::prefetch;
use crate::page::map::PageMap;
use crate::page::node::Node;
use crate::page::store::Store;

/// Keys that go side by side: more would push each other out of the nearest cache.
pub const PREFETCH_KEYS_MAX: usize = 16;

/// The slots on the way down to an entry, so that it need not be searched for again.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathHint {
    slots: [u16; HINT_LEVELS_MAX],
    /// Height of the tree then; 0 where there is no way, or it is too long.
    levels: u8,
}

impl PathHint {
    /// One step down.
    #[inline]
    pub(super) fn record(&mut self, depth: usize, slot: usize) {
        if let Some(noted) = self.slots.get_mut(depth) {
            *noted = slot as u16;
        }
    }

    /// All steps down a tree of this height are noted.
    #[inline]
    pub(super) fn end(&mut self, height: u8) {
        self.levels = if usize::from(height) <= HINT_LEVELS_MAX { height } else { 0 };
    }

    /// The slot that it says, if it is one through a tree of this height.
    #[inline]
    fn slot(&self, height: u8, depth: usize) -> Option<usize> {
        (self.levels == height).then(|| usize::from(self.slots[depth]))
    }
}

impl Tree {
    /// Fetches the ways to up to [`APPROACH_KEYS_MAX`] keys, by their trails where there are any; answers
    /// the values of those that it finds, and leaves a trail to each. A trail that is out of date may
    /// lead astray: its key is not found then.
    pub(crate) fn prefetch_paths<'s, M: PageMap>(
        &self,
        store: &'s Store<M>,
        keys: &[&[u8]],
        trails: &mut [PathHint; PREFETCH_KEYS_MAX],
    ) -> [Option<&'s [u8]>; PREFETCH_KEYS_MAX] {
        assert!(keys.len() <= PREFETCH_KEYS_MAX);
        let mut values = [None; PREFETCH_KEYS_MAX];
        trails[keys.len()..].fill(PathHint::default());
        if self.height == 0 || keys.is_empty() {
            return values;
        }
        let Ok(root) = store.page(self.root, self.checksum) else { return values };
        let mut pages = [Some(Node::new(root)); PREFETCH_KEYS_MAX];
        let leaf_depth = self.height as usize - 1;
        for depth in 0..leaf_depth {
            let heads = self.prefetch_cells(&pages, keys, trails, depth);
            let mut children = [None; PREFETCH_KEYS_MAX];
            for (number, key) in keys.iter().enumerate() {
                let known = trails[number].slot(self.height, depth);
                let Some(page) = pages[number] else { continue };
                let Some(slot) = child_slot(store, page, key, known, heads[number]) else {
                    continue;
                };
                trails[number].record(depth, slot);
                let child = page.child(slot);
                store.prefetch_slot(child.0);
                children[number] = Some(child);
            }
            for (page, child) in pages.iter_mut().zip(&children[..keys.len()]) {
                let child = child.and_then(|(page, checksum)| store.page(page, checksum).ok());
                *page = child.map(Node::new);
                match child {
                    Some(branch) if depth + 1 < leaf_depth => {
                        prefetch(&branch[..BRANCH_FRONT_BYTES])
                    }
                    Some(leaf) => prefetch(&leaf[..LEAF_FRONT_BYTES]),
                    None => {}
                }
            }
        }
        let heads = self.prefetch_cells(&pages, keys, trails, leaf_depth);
        for (number, key) in keys.iter().enumerate() {
            let trail = &mut trails[number];
            let known = trail.slot(self.height, leaf_depth);
            trail.levels = 0;
            let Some(leaf) = pages[number] else { continue };
            let Some((slot, value)) = value_of(store, leaf, key, known, heads[number]) else {
                // A new key is compared with the first one, for the prefix that all share.
                leaf.prefetch_cell(0);
                leaf.prefetch_free_space(VALUE_BYTES);
                continue;
            };
            trail.record(leaf_depth, slot);
            trail.end(self.height);
            prefetch(&value[..value.len().min(VALUE_BYTES)]);
            values[number] = Some(value);
        }
        values
    }

    /// Looks at the heads in each key's page, and fetches the cells that they lead to.
    #[inline]
    fn prefetch_cells(
        &self,
        pages: &[Option<Node<'_>>; PREFETCH_KEYS_MAX],
        keys: &[&[u8]],
        trails: &[PathHint; PREFETCH_KEYS_MAX],
        depth: usize,
    ) -> [Heads; PREFETCH_KEYS_MAX] {
        // A branch's first cell has no key.
        let first = usize::from(depth + 1 < self.height as usize);
        let mut heads = [Heads::default(); PREFETCH_KEYS_MAX];
        for (number, key) in keys.iter().enumerate() {
            let Some(page) = pages[number] else { continue };
            if let Some(slot) = trails[number].slot(self.height, depth) {
                page.prefetch_cell(slot);
            } else {
                heads[number] = Heads::of(page, first, key);
                heads[number].prefetch_cells(page);
            }
        }
        heads
    }

    /// As [`Tree::locate`], where `trail` still leads to `key` itself.
    #[inline]
    pub(crate) fn locate_by_hint<'s, M: PageMap>(
        &self,
        store: &'s Store<M>,
        key: &[u8],
        trail: &PathHint,
        place: &mut Location,
    ) -> Option<&'s [u8]> {
        if self.height == 0 || trail.levels != self.height {
            return None;
        }
        let leaf_depth = self.height as usize - 1;
        let path = &mut place.path;
        (path.height, path.found, path.right_edge) = (leaf_depth + 1, true, true);
        let (mut page, mut checksum) = (self.root, self.checksum);
        for depth in 0..=leaf_depth {
            // A page that is broken is met, and told, on the ordinary way.
            let node = Node::new(store.page(page, checksum).ok()?);
            assert!(node.level() as usize == leaf_depth - depth);
            let (slot, count) = (trail.slots[depth] as usize, node.count());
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
}

/// The child in which `key` belongs: at the `known` slot, if there is one, else where `heads` lead.
#[inline]
fn child_slot<M: PageMap>(
    store: &Store<M>,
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

/// The value of `key`, which may stand at the `known` slot, else where `heads` lead.
#[inline]
fn value_of<'s, M: PageMap>(
    store: &'s Store<M>,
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

/// Levels of a trail; higher trees have none.
const HINT_LEVELS_MAX: usize = 8;
/// Header and slots of a page of middling entries: where a search begins.
const BRANCH_FRONT_BYTES: usize = 448;
const LEAF_FRONT_BYTES: usize = 128;
/// A value that is copied when it is replaced; the rest of a longer one comes by itself.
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
            let mut store = Store::create(HeapPages::new(), 1);
            let mut tree = Tree::EMPTY;
            let mark = EntryFlags { has_weight: true, visit: false };
            for number in 0..entries {
                let (key, value) = (key_of(2 * number), vec![number as u8; number % 700]);
                tree.insert(&mut store, &key, &value, mark).unwrap();
            }
            for first in (0..2 * entries + 20).step_by(37) {
                let keys: Vec<_> = (0..PREFETCH_KEYS_MAX).map(|n| key_of(first + 3 * n)).collect();
                let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
                let mut trails = Default::default();
                let values = tree.prefetch_paths(&store, &keys, &mut trails);
                for ((key, value), trail) in keys.iter().zip(values).zip(&trails) {
                    assert_eq!(value, tree.get(&store, key).unwrap());
                    let (mut place, mut other) = (Location::default(), Location::default());
                    let by_trail = tree.locate_by_hint(&store, key, trail, &mut place);
                    let is_long = KEY_INLINE_BYTES_MAX < key.len();
                    assert_eq!(by_trail, value.filter(|_| !is_long));
                    tree.locate(&store, key, &mut other).unwrap();
                    if by_trail.is_some() {
                        assert_eq!(format!("{place:?}"), format!("{other:?}"));
                    }
                }
                // The trails lead there again.
                assert_eq!(tree.prefetch_paths(&store, &keys, &mut trails), values);
                let values = tree.prefetch_paths(&store, &keys[..3], &mut trails);
                assert_eq!(values[3..], [None; PREFETCH_KEYS_MAX - 3]);
                assert!(trails[3..].iter().all(|trail| trail.levels == 0));
            }
        }
    }

    /// Entries come and go, pages split and join between the approach and the change: what a trail
    /// finds is what a search finds, or nothing.
    #[test]
    fn a_stale_hint_is_not_followed() {
        let mut store = Store::create(HeapPages::new(), 1);
        let mut tree = Tree::EMPTY;
        let mark = EntryFlags { has_weight: true, visit: false };
        for number in 0..4_000 {
            tree.insert(&mut store, &key_of(2 * number), &[7; 90], mark).unwrap();
        }
        let (mut followed, mut refused) = (0, 0);
        for round in 0..1_000 {
            let keys: Vec<_> = (0..PREFETCH_KEYS_MAX).map(|n| key_of(2 * round + 2 * n)).collect();
            let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            let mut trails = Default::default();
            tree.prefetch_paths(&store, &keys, &mut trails);
            if round.is_multiple_of(2) {
                tree.insert(&mut store, &key_of(3 * round + 1), &[8; 600], mark).unwrap();
            } else {
                tree.remove(&mut store, keys[round % PREFETCH_KEYS_MAX]).unwrap();
            }
            let mut old_trails = trails;
            let by_old_trails = tree.prefetch_paths(&store, &keys, &mut old_trails);
            for ((key, trail), by_old_trail) in keys.iter().zip(&trails).zip(by_old_trails) {
                let mut other = Location::default();
                let value = tree.locate(&store, key, &mut other).unwrap();
                assert!(by_old_trail.is_none() || by_old_trail == value);
                let mut place = Location::default();
                match tree.locate_by_hint(&store, key, trail, &mut place) {
                    None => refused += 1,
                    by_trail => {
                        followed += 1;
                        assert_eq!(by_trail, value);
                        assert_eq!(format!("{place:?}"), format!("{other:?}"));
                    }
                }
            }
        }
        assert!(1_000 < followed && 1_000 < refused, "{followed} and {refused}");
    }

    /// Every seventh is a long one, whose run decides.
    fn key_of(number: usize) -> Vec<u8> {
        let mut key = format!("{:08}", number * 7919 % 100_003).into_bytes();
        if number.is_multiple_of(7) {
            key.resize(KEY_INLINE_BYTES_MAX + 1 + number % 50, b'x');
        }
        key
    }

    #[test]
    fn a_corrupt_page_stops_only_the_keys_below_it() {
        let mut store = Store::create(HeapPages::new(), 1);
        let mut trees = [Tree::EMPTY; 3];
        for number in 0..2_000 {
            let mark = EntryFlags { has_weight: true, visit: false };
            trees[0].insert(&mut store, &key_of(14 * number + 1), &[7; 100], mark).unwrap();
        }
        let plan = store.end_interval(&mut trees, 1, &[]);
        store.map_mut().write_plan(&plan);
        store.checkpoint_durable(plan.interval);
        let broken = tree_leaf(&store, &trees[0], &key_of(15));
        let sound: Vec<_> = (0..2_000)
            .map(|number| key_of(14 * number + 1))
            .filter(|key| tree_leaf(&store, &trees[0], key) != broken)
            .take(4)
            .collect();
        let meta = check_meta(&plan.meta, plan.interval % 2).unwrap();
        let mut map = store.map().clone();
        map.bytes_mut()[broken as usize * 4096 + 100] ^= 1;
        let store = Store::open(map, &meta).unwrap();
        let broken_key = key_of(15);
        let mut keys: Vec<&[u8]> = sound.iter().map(Vec::as_slice).collect();
        keys.push(&broken_key);
        let mut trails = Default::default();
        let values = meta.trees[0].prefetch_paths(&store, &keys, &mut trails);
        assert!(values[..4].iter().all(|value| *value == Some(&[7; 100])));
        assert_eq!(values[4], None);
        assert!(meta.trees[0].get(&store, &broken_key).is_err());
    }

    fn tree_leaf(store: &Store<HeapPages>, tree: &Tree, key: &[u8]) -> u64 {
        let leaf = tree.locate_leaf(store, key, &mut Location::default()).unwrap();
        header(leaf).page.get()
    }
}
