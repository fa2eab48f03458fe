//! Inserts, replaces and removes single entries of a B+tree.
//!
//! A change first reads the whole path to its leaf. It then copies the pages on the path from the
//! root down, edits the leaf, and updates the *summaries* (the counts and flags that a branch keeps
//! for each child) from the leaf up. If the leaf overflows or becomes underfull, the `regroup`
//! module rebalances it.
//!
//! Invariants:
//! - The parent of a dirty page (one modified since the last checkpoint) is dirty.
//! - The summaries are exact, with one exception: the `append` module lets the entry counts on the
//!   path to the last leaf fall behind, and corrects them later.

use super::regroup::{self, Edit};
use super::search::{Location, Path, Step, descend};
use super::{EntryFlags, Summary, Tree};
use crate::page::cells::CellList;
use crate::page::layout::PageKind;
use crate::page::limits::{
    EVENT_BYTES_MAX, KEY_SIZE_BYTES_MAX, LONG_KEY_PREFIX_BYTES, MERGE_BELOW_BYTES,
};
use crate::page::map::PageError;
use crate::page::node::{
    LeafCell, Node, StoredKey, adjust_summary, maybe_insert_leaf, overwrite_entry, remove_cell,
    replace_child, replace_summary,
};
use crate::page::store::Store;

/// How a change to a page affects the summaries above it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delta {
    pub entries: i64,
    pub weight: i64,
    pub visit: VisitDelta,
}

/// How a change to a page affects the visit flags above it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VisitDelta {
    /// The flags do not change.
    Same,
    /// The subtree now has a flagged entry.
    Set,
    /// The subtree may have lost its last flagged entry, so the flag must be recomputed.
    Recompute,
}

impl Delta {
    /// The difference between two summaries.
    pub fn between(before: Summary, after: Summary) -> Delta {
        let visit = match (before.visit, after.visit) {
            (false, true) => VisitDelta::Set,
            (true, false) => VisitDelta::Recompute,
            _ => VisitDelta::Same,
        };
        Delta {
            entries: after.entries as i64 - before.entries as i64,
            weight: after.weight as i64 - before.weight as i64,
            visit,
        }
    }

    fn is_zero(&self) -> bool {
        self.entries == 0 && self.weight == 0 && self.visit == VisitDelta::Same
    }

    /// Applies the delta to a page's summary, and reduces it to what the parent still needs.
    /// `visit` recomputes the flag from the page's cells.
    fn correct(&mut self, sum: Summary, visit: impl FnOnce() -> bool) -> Summary {
        let after = Summary {
            entries: sum.entries.checked_add_signed(self.entries).expect("sums are exact"),
            weight: sum.weight.checked_add_signed(self.weight).expect("sums are exact"),
            visit: match self.visit {
                VisitDelta::Same => sum.visit,
                VisitDelta::Set => true,
                VisitDelta::Recompute => visit(),
            },
        };
        if after.visit == sum.visit {
            self.visit = VisitDelta::Same;
        }
        after
    }
}

impl Tree {
    /// Inserts or replaces. `value` is at most `VALUE_INLINE_BYTES_MAX`, `key` at most
    /// `KEY_SIZE_BYTES_MAX` long and may be empty. The run of a long key stays the same when its
    /// value is replaced. Returns whether the key was there.
    pub fn insert(
        &mut self,
        store: &mut Store,
        key: &[u8],
        value: &[u8],
        flags: EntryFlags,
    ) -> Result<bool, PageError> {
        let mut location = Location::default();
        self.locate(store, key, &mut location)?;
        self.insert_at(store, &mut location, key, value, flags)
    }

    /// Like [`Tree::insert`], at the location that [`Tree::locate`] found for `key`. The tree must
    /// not have changed since, and the location is invalid afterwards.
    pub fn insert_at(
        &mut self,
        store: &mut Store,
        location: &mut Location,
        key: &[u8],
        value: &[u8],
        flags: EntryFlags,
    ) -> Result<bool, PageError> {
        assert!(key.len() <= KEY_SIZE_BYTES_MAX && value.len() <= EVENT_BYTES_MAX);
        let path = &mut location.path;
        assert!(path.height == self.height as usize);
        if self.height == 0 {
            self.create_root(store, path);
        }
        if path.found {
            self.replace(store, path, value, flags)?;
            return Ok(true);
        }
        self.touch_path(store, path)?;
        let key = store_key(store, key, store.inline_keys.entry_bytes_max);
        let cell = LeafCell { key, value, flags };
        let leaf = path.leaf();
        let delta = Delta::between(Summary::default(), cell.summary());
        if maybe_insert_leaf(store.image_mut(leaf.page), leaf.slot, &cell) {
            self.update_summaries(store, path, leaf_depth(path), delta);
            return Ok(false);
        }
        let mut given = std::mem::take(&mut store.scratch[0]);
        given.clear();
        given.push_leaf(&cell);
        let edit = Edit { depth: leaf_depth(path), at: leaf.slot, drop: 0 };
        regroup::apply_edit(self, store, path, edit, given, delta)?;
        Ok(false)
    }

    /// Like [`Tree::insert_at`] for a key that exists. If it has a run that a new key would not get, it moves
    /// into its leaf, and the run is freed.
    #[cold]
    pub fn replace_and_inline(
        &mut self,
        store: &mut Store,
        location: &mut Location,
        key: &[u8],
        value: &[u8],
        flags: EntryFlags,
    ) -> Result<(), PageError> {
        let path = &mut location.path;
        assert!(path.found && path.height == self.height as usize);
        self.touch_path(store, path)?;
        let (leaf, fits) = (path.leaf(), key.len() <= store.inline_keys.entry_bytes_max);
        let before = Node::new(store.image_mut(leaf.page)).leaf_cell(leaf.slot);
        let Some(run) = before.key.run.filter(|_| fits) else {
            return self.replace(store, path, value, flags);
        };
        let cell = LeafCell { key: StoredKey { inline: key, run: None }, value, flags };
        let delta = Delta::between(before.summary(), cell.summary());
        store.free_run(&run);
        let mut given = std::mem::take(&mut store.scratch[0]);
        given.clear();
        given.push_leaf(&cell);
        let edit = Edit { depth: leaf_depth(path), at: leaf.slot, drop: 1 };
        regroup::apply_edit(self, store, path, edit, given, delta)
    }

    /// Gives an empty tree its first leaf.
    fn create_root(&mut self, store: &mut Store, path: &mut Path) {
        self.root = store.allocate(PageKind::Leaf, 0);
        self.height = 1;
        path.height = 1;
        path.steps[0] = Step { page: self.root, slot: 0 };
    }

    fn replace(
        &mut self,
        store: &mut Store,
        path: &mut Path,
        value: &[u8],
        flags: EntryFlags,
    ) -> Result<(), PageError> {
        self.touch_path(store, path)?;
        let leaf = path.leaf();
        let image = store.image_mut(leaf.page);
        let before = Node::new(image).leaf_cell(leaf.slot);
        let cell = LeafCell { key: before.key, value, flags };
        let delta = Delta::between(before.summary(), cell.summary());
        if before.value.len() == value.len() {
            overwrite_entry(image, leaf.slot, value, flags);
            self.update_summaries(store, path, leaf_depth(path), delta);
            return Ok(());
        }
        let mut given = std::mem::take(&mut store.scratch[0]);
        let image = store.image_mut(leaf.page);
        let key = Node::new(image).leaf_cell(leaf.slot).key;
        given.clear();
        given.push_leaf(&LeafCell { key, value, flags });
        let edit = Edit { depth: leaf_depth(path), at: leaf.slot, drop: 1 };
        regroup::apply_edit(self, store, path, edit, given, delta)
    }

    /// Replaces consecutive entries of one leaf, starting at `location`, with `cells`, which have
    /// the same keys and visit flags. Their total weight changes by `weight_change`.
    pub(crate) fn replace_run(
        &mut self,
        store: &mut Store,
        location: &mut Location,
        cells: &CellList,
        weight_change: i64,
    ) -> Result<(), PageError> {
        let path = &mut location.path;
        assert!(path.found && path.height == self.height as usize && !cells.is_empty());
        self.touch_path(store, path)?;
        let mut given = std::mem::take(&mut store.scratch[0]);
        given.clear();
        given.push_list(cells);
        let delta = Delta { entries: 0, weight: weight_change, visit: VisitDelta::Same };
        let edit = Edit { depth: leaf_depth(path), at: path.leaf().slot, drop: cells.len() };
        regroup::apply_edit(self, store, path, edit, given, delta)
    }

    /// Removes `key` and its long-key run; returns whether it was there.
    pub fn remove(&mut self, store: &mut Store, key: &[u8]) -> Result<bool, PageError> {
        if self.height == 0 {
            return Ok(false);
        }
        let mut path = Path::default();
        descend(self, store, key, &mut path)?;
        if !path.found {
            return Ok(false);
        }
        self.touch_path(store, &mut path)?;
        let leaf = path.leaf();
        let image = store.image_mut(leaf.page);
        let before = Node::new(image).leaf_cell(leaf.slot);
        let run = before.key.run;
        let delta = Delta::between(before.summary(), Summary::default());
        remove_cell(image, leaf.slot);
        let is_underfull = Node::new(image).used_bytes() < MERGE_BELOW_BYTES;
        if let Some(run) = run {
            store.free_run(&run);
        }
        if is_underfull {
            self.merge_underfull(store, &mut path, delta)?;
        } else {
            self.update_summaries(store, &path, leaf_depth(&path), delta);
        }
        Ok(true)
    }

    /// Updates the tree after a leaf lost cells, merging the leaf with a neighbour if it is
    /// underfull.
    pub(super) fn merge_underfull(
        &mut self,
        store: &mut Store,
        path: &mut Path,
        delta: Delta,
    ) -> Result<(), PageError> {
        let mut given = std::mem::take(&mut store.scratch[0]);
        given.clear();
        let edit = Edit { depth: leaf_depth(path), at: 0, drop: 0 };
        regroup::apply_edit(self, store, path, edit, given, delta)
    }

    /// Makes the pages on the path dirty, from the root down.
    #[inline(always)]
    pub(super) fn touch_path(
        &mut self,
        store: &mut Store,
        path: &mut Path,
    ) -> Result<(), PageError> {
        // The ancestors of a dirty page are dirty too.
        if store.is_writable(path.leaf().page) {
            return Ok(());
        }
        self.touch_pages(store, path)
    }

    /// The slow path of [`Tree::touch_path`], taken once per interval for each leaf.
    #[inline(never)]
    fn touch_pages(&mut self, store: &mut Store, path: &mut Path) -> Result<(), PageError> {
        for depth in 0..path.height {
            let page = path.steps[depth].page;
            if store.is_writable(page) {
                continue;
            }
            if depth == 0 {
                self.root = store.touch(page, self.checksum)?;
                path.steps[0].page = self.root;
                continue;
            }
            let parent = path.steps[depth - 1];
            let (child, checksum) = Node::new(store.image_mut(parent.page)).child(parent.slot);
            assert!(child == page);
            let copy = store.touch(page, checksum)?;
            replace_child(store.image_mut(parent.page), parent.slot, copy);
            path.steps[depth].page = copy;
        }
        Ok(())
    }

    /// Applies `delta` to the summaries above the page at `depth`, including the tree's own.
    #[inline(always)]
    pub(super) fn update_summaries(
        &mut self,
        store: &mut Store,
        path: &Path,
        depth: usize,
        delta: Delta,
    ) {
        // Replacing a value usually changes no summary.
        if !delta.is_zero() {
            self.update_ancestors(store, path, depth, delta);
        }
    }

    /// The slow path of [`Tree::update_summaries`], for a delta that is not zero.
    pub(super) fn update_ancestors(
        &mut self,
        store: &mut Store,
        path: &Path,
        depth: usize,
        mut delta: Delta,
    ) {
        for parent in path.steps[..depth].iter().rev() {
            if delta.visit == VisitDelta::Same {
                let image = store.image_mut(parent.page);
                adjust_summary(image, parent.slot, delta.entries, delta.weight);
                continue;
            }
            let (sum, visit_below) = {
                let node = Node::new(store.dirty_image(parent.page));
                let sum = node.branch_cell(parent.slot).summary;
                let child = node.child(parent.slot).0;
                let recomputes = delta.visit == VisitDelta::Recompute;
                (sum, recomputes && Node::new(store.dirty_image(child)).summary().visit)
            };
            let after = delta.correct(sum, || visit_below);
            replace_summary(store.image_mut(parent.page), parent.slot, after);
            if delta.is_zero() {
                return;
            }
        }
        self.update_root_summary(store, delta);
    }

    /// Applies `delta` to the tree's own summary. The root must be dirty.
    #[inline]
    pub(super) fn update_root_summary(&mut self, store: &mut Store, mut delta: Delta) {
        let sum = Summary { entries: self.entries, weight: self.weight, visit: self.visit };
        let root = self.root;
        let after = delta.correct(sum, || Node::new(store.dirty_image(root)).summary().visit);
        self.entries = after.entries;
        self.weight = after.weight;
        self.visit = after.visit;
    }
}

pub(super) fn leaf_depth(path: &Path) -> usize {
    path.height - 1
}

/// A new key as its cell holds it. A key that exceeds `inline_bytes_max` is written to a run.
#[inline]
pub(super) fn store_key<'k>(
    store: &mut Store,
    key: &'k [u8],
    inline_bytes_max: usize,
) -> StoredKey<'k> {
    if key.len() <= inline_bytes_max {
        return StoredKey { inline: key, run: None };
    }
    StoredKey { inline: &key[..LONG_KEY_PREFIX_BYTES], run: Some(store.write_run(key)) }
}
