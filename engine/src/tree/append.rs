//! A fast path for appending entries at the right edge of a B+tree. The history tree, which records
//! every change of a key, grows only this way.
//!
//! An `Edge` caches the path to the last leaf, and is *open* while it holds that path. A tree
//! stores its total number of entries, and each branch stores the number under each child. Most
//! appends defer updating these counts until the leaf is full or the edge is closed.
//!
//! Invariants:
//! - While an edge is open, the tree changes only by appends through that edge, and no interval
//!   ends.
//! - The total, and each count on the cached path, is too low by exactly the number of deferred
//!   updates.

use super::change::{Delta, VisitDelta, leaf_depth};
use super::regroup::{self, Edit};
use super::search::{Path, compare_bytes, descend_right};
use super::{EntryFlags, Summary, Tree};
use crate::page::layout::PageKind;
use crate::page::limits::{EVENT_BYTES_MAX, KEY_INLINE_BYTES_MAX};
use crate::page::map::{Checksum, PageError};
use crate::page::node::{
    BranchCell, LeafCell, Node, StoredKey, common_prefix, maybe_insert_joined,
};
use crate::page::open_runs::Stream;
use crate::page::store::Store;

/// The cached path to the last leaf of a tree. All pages on it are dirty.
///
/// Only the entry counts in the summaries above the leaf can be stale. Their weights and visit
/// flags (see `EntryFlags`) are always exact: an append that changes either updates them at once.
#[derive(Debug, Default)]
pub(crate) struct Edge {
    /// The path, whose height is 0 while the edge is closed.
    path: Path,
    /// Entries of the last leaf that the summaries above it do not count yet.
    uncounted_entries: u64,
    /// Whether the summaries above the leaf are known to have the visit flag set already.
    is_flagged: bool,
}

impl Edge {
    /// Whether the path is cached. Its pages are in memory, so the next append cannot hit a corrupt
    /// page.
    pub(crate) fn is_open(&self) -> bool {
        self.path.height != 0
    }

    /// The number of entries that the tree's summaries do not count yet.
    pub(crate) fn uncounted_entries(&self) -> u64 {
        self.uncounted_entries
    }

    /// A copy of `tree` with an exact entry count.
    pub(crate) fn settled(&self, tree: &Tree) -> Tree {
        Tree { entries: tree.entries + self.uncounted_entries, ..*tree }
    }

    /// Like [`append`], but takes the value in two parts and leaves the edge open.
    pub(crate) fn append(
        &mut self,
        tree: &mut Tree,
        store: &mut Store,
        key: &[u8],
        [value, more]: [&[u8]; 2],
        flags: EntryFlags,
    ) -> Result<(), PageError> {
        let value_size = value.len() + more.len();
        assert!(key.len() <= KEY_INLINE_BYTES_MAX && value_size <= EVENT_BYTES_MAX);
        if !self.is_open() {
            if tree.height < 2 {
                let was_there = tree.insert(store, key, &[value, more].concat(), flags)?;
                assert!(!was_there, "an appended key is above every other");
                return Ok(());
            }
            self.open(tree, store)?;
        }
        let cell = LeafCell { key: StoredKey { inline: key, run: None }, value, flags };
        let image = store.image_mut(self.path.leaf().page);
        let leaf = Node::new(image);
        let count = leaf.count();
        let last = leaf.leaf_key(count - 1);
        let is_above = last.run.is_none() && compare_bytes(last.inline, key).is_lt();
        assert!(is_above, "an appended key is above every other");
        if !maybe_insert_joined(image, count, &cell, more) {
            return self.append_leaf(tree, store, &cell, more);
        }
        // The next entry is likely to have a similar size, and that memory has been unused for an
        // interval.
        Node::new(image).prefetch_free_space(cell.size_bytes() + more.len());
        if flags.has_weight || (flags.visit && !self.is_flagged) {
            let delta = Delta::between(Summary::default(), cell.summary());
            tree.update_ancestors(store, &self.path, leaf_depth(&self.path), delta);
            self.is_flagged |= flags.visit;
        } else {
            self.uncounted_entries += 1;
        }
        Ok(())
    }

    /// Brings the summaries up to date and closes the edge. Call this before any change other than
    /// an append, and before the interval ends.
    pub(crate) fn close(&mut self, tree: &mut Tree, store: &mut Store) {
        if self.is_open() {
            self.count_appended(tree, store);
            *self = Edge::default();
        }
    }

    /// Adds the uncounted entries to the summaries above the last leaf.
    fn count_appended(&self, tree: &mut Tree, store: &mut Store) {
        if 0 < self.uncounted_entries {
            let entries = self.uncounted_entries as i64;
            let delta = Delta { entries, weight: 0, visit: VisitDelta::Same };
            tree.update_ancestors(store, &self.path, leaf_depth(&self.path), delta);
        }
    }

    /// Descends to the last leaf and makes the pages on the path dirty.
    #[inline(never)]
    fn open(&mut self, tree: &mut Tree, store: &mut Store) -> Result<(), PageError> {
        let Edge { path, .. } = &mut *self;
        let opened = descend_right(tree, store, path).and_then(|()| tree.touch_path(store, path));
        if opened.is_err() {
            *self = Edge::default();
        }
        opened
    }

    /// Puts an entry into a new leaf after the full last one, and closes the edge.
    #[inline(never)]
    fn append_leaf(
        &mut self,
        tree: &mut Tree,
        store: &mut Store,
        cell: &LeafCell<'_>,
        more: &[u8],
    ) -> Result<(), PageError> {
        self.count_appended(tree, store);
        let Edge { mut path, .. } = std::mem::take(self);
        let leaf = path.leaf().page;
        let full = Node::new(store.dirty_image(leaf));
        let common = common_prefix(full.leaf_key(full.count() - 1).inline, cell.key.inline);
        let page = store.allocate_in(Stream::History, PageKind::Leaf, 0);
        let fits = maybe_insert_joined(store.image_mut(page), 0, cell, more);
        assert!(fits, "an entry fits in an empty page");
        Node::new(store.dirty_image(page)).prefetch_free_space(cell.size_bytes() + more.len());
        // The full leaf will not change until it is trimmed, and it is in the CPU cache now.
        store.checksum_leaf(leaf);
        let mut given = std::mem::take(&mut store.scratch[0]);
        given.clear();
        given.push_branch(&BranchCell {
            key: StoredKey { inline: &cell.key.inline[..common + 1], run: None },
            child: page,
            checksum: Checksum(0),
            summary: cell.summary(),
        });
        let depth = leaf_depth(&path) - 1;
        let edit = Edit { depth, at: path.steps[depth].slot + 1, drop: 0 };
        let delta = Delta::between(Summary::default(), cell.summary());
        regroup::apply_edit(tree, store, &mut path, edit, given, delta)
    }
}

/// Appends an entry. `key` must be greater than all other keys, and all keys of the tree must
/// be at most `KEY_INLINE_BYTES_MAX` long.
///
/// If the last leaf is full, the entry gets a new leaf and no cells move.
pub fn append(
    tree: &mut Tree,
    store: &mut Store,
    key: &[u8],
    value: &[u8],
    flags: EntryFlags,
) -> Result<(), PageError> {
    let mut edge = Edge::default();
    edge.append(tree, store, key, [value, &[]], flags)?;
    edge.close(tree, store);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::page::heap::HeapPages;
    use crate::tree::verify::verify_open;
    use crate::tree::{Trimmed, trim};

    /// Ends the interval of a store with one tree.
    fn end_interval(store: &mut Store, tree: &mut Tree) {
        let mut trees = [Tree::EMPTY; crate::page::limits::TREES];
        trees[1] = *tree;
        let plan = store.end_interval(&mut trees, 1, &[]);
        *tree = trees[1];
        store.heap_mut().write_plan(&plan);
        store.checkpoint_durable(plan.interval);
    }

    /// Uses all flag combinations over several leaves, intervals and trims. The pages must equal
    /// those of a tree whose summaries are always exact.
    #[test]
    fn an_open_edge_produces_the_same_pages() {
        let mut stores = [1, 1].map(|group| Store::create(Box::new(HeapPages::new()), group));
        let mut trees = [Tree::EMPTY; 2];
        let mut edge = Edge::default();
        let mut uncounted_max = 0;
        for number in 1..=8_000_u64 {
            let value = vec![number as u8; (number * 37 % 300) as usize];
            let parts = value.split_at(value.len() / 2);
            let flags = EntryFlags {
                has_weight: number.is_multiple_of(101),
                visit: number.is_multiple_of(17),
            };
            let key = number.to_be_bytes();
            edge.append(&mut trees[0], &mut stores[0], &key, [parts.0, parts.1], flags).unwrap();
            append(&mut trees[1], &mut stores[1], &key, &value, flags).unwrap();
            let sums = [edge.settled(&trees[0]), trees[1]]
                .map(|tree| (tree.height, tree.entries, tree.weight, tree.visit));
            assert_eq!(sums[0], sums[1]);
            uncounted_max = uncounted_max.max(edge.uncounted_entries());
            if number.is_multiple_of(501) {
                let roots = [Tree::EMPTY, edge.settled(&trees[0]), Tree::EMPTY];
                let open = (1, edge.uncounted_entries());
                verify_open(&stores[0], &roots, open, &mut |_, _| ()).unwrap();
            }
            let (trims, ends) = (number.is_multiple_of(1_300), number.is_multiple_of(2_000));
            if trims || ends {
                edge.close(&mut trees[0], &mut stores[0]);
            }
            let bound = (number / 3).to_be_bytes();
            for (tree, store) in trees.iter_mut().zip(&mut stores) {
                let mut trim_some =
                    || trim::trim_before(tree, store, &bound, 7, &mut |_, _| ()).unwrap();
                while trims && trim_some() == Trimmed::More {}
                if ends {
                    end_interval(store, tree);
                }
            }
        }
        assert!(5 < uncounted_max && 2 < trees[0].height);
        assert!(stores[0].heap().bytes() == stores[1].heap().bytes());
    }
}
