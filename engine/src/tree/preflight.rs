//! Reads the pages that a change of a B+tree may need, before anything is modified. Such a
//! *preflight* finds the pages that are corrupt or not in memory while the change can still wait.
//!
//! A change needs the path to its leaf. It needs the pages beside that path only if it leaves the
//! leaf too full or too empty.
//!
//! Invariants:
//! - A preflight changes nothing.
//! - A preflight may read a page that the change turns out not to need.

use super::search::{Path, descend, descend_right, full_key, search_branch, search_leaf};
use super::{PathHint, Tree};
use crate::page::layout::{LEAF_CELL_FIXED_BYTES, PAGE_CONTENT_BYTES, SLOT_BYTES};
use crate::page::limits::{KEY_INLINE_BYTES_MAX, LONG_KEY_PREFIX_BYTES, MERGE_BELOW_BYTES};
use crate::page::map::PageError;
use crate::page::node::Node;
use crate::page::store::Store;

/// The most pages that a preflight reads on each side of the path, at each level.
const REACH_MAX: usize = 2;

/// Collects the errors of independent reads, so that all their pages are fetched at once.
#[derive(Debug, Default)]
pub(crate) struct Misses(Option<PageError>);

impl Misses {
    /// Returns the value of a read, or records its error.
    pub(crate) fn note<T>(&mut self, read: Result<T, PageError>) -> Option<T> {
        if !self.0.is_some_and(|known| known.is_corruption()) {
            self.0 = read.as_ref().err().copied().or(self.0);
        }
        read.ok()
    }

    /// Fails with the first corrupt page, or else with the last miss, whose fetch starts last.
    pub(crate) fn finish(self) -> Result<(), PageError> {
        self.0.map_or(Ok(()), Err)
    }
}

/// Adjacent pages of one level, with the page on the path in the middle.
type Row<'s> = [Option<Node<'s>>; 2 * REACH_MAX + 1];

impl Tree {
    /// Reads every page that an insert or removal of `key` may read, and returns its value if it
    /// exists. Neighbouring pages are only verified, apart from reading their long keys.
    pub fn preflight<'s>(
        &self,
        store: &'s Store,
        key: &[u8],
    ) -> Result<Option<&'s [u8]>, PageError> {
        self.preflight_with_hint(store, key, &mut PathHint::default())
    }

    /// Like [`Tree::preflight`], and records the path to the key if it exists.
    pub(crate) fn preflight_with_hint<'s>(
        &self,
        store: &'s Store,
        key: &[u8],
        hint: &mut PathHint,
    ) -> Result<Option<&'s [u8]>, PageError> {
        self.preflight_within(store, key, 1, hint)
    }

    /// Like [`Tree::preflight`], for one of several edits that are made without a pause. It reaches
    /// further, because a merge by an earlier edit gives a page new neighbours.
    pub(crate) fn preflight_in_batch(&self, store: &Store, key: &[u8]) -> Result<(), PageError> {
        self.preflight_within(store, key, REACH_MAX, &mut PathHint::default()).map(drop)
    }

    /// Reads the path to `key`, and `reach` pages on each side of it.
    fn preflight_within<'s>(
        &self,
        store: &'s Store,
        key: &[u8],
        reach: usize,
        hint: &mut PathHint,
    ) -> Result<Option<&'s [u8]>, PageError> {
        if self.height == 0 {
            return Ok(None);
        }
        // A shorter key never ties with the prefix of a long separator.
        let may_tie = LONG_KEY_PREFIX_BYTES < key.len();
        let mut misses = Misses::default();
        let mut node = Node::new(store.page(self.root, self.checksum)?);
        let mut row = Row::default();
        row[REACH_MAX] = Some(node);
        if if self.height == 1 { self.visit } else { may_tie } {
            misses.note(read_long_keys(store, node));
        }
        for level in (1..self.height).rev() {
            assert!(node.level() == level);
            let slot = search_branch(store, node, key)?;
            hint.record((self.height - 1 - level) as usize, slot);
            let parents = std::mem::take(&mut row);
            for (place, found) in
                row.iter_mut().enumerate().skip(REACH_MAX - reach).take(2 * reach + 1)
            {
                let near = (slot + place) as isize - REACH_MAX as isize;
                let Some((parent, near)) = parent_of(&parents, near) else { continue };
                let (page, checksum) = parent.child(near);
                *found = misses.note(store.page(page, checksum)).map(Node::new);
                // The visit flag is also set for long keys.
                let has_long_keys = if level == 1 { parent.has_visit(near) } else { may_tie };
                if let Some(child) = found.filter(|_| has_long_keys) {
                    misses.note(read_long_keys(store, child));
                }
            }
            let Some(child) = row[REACH_MAX] else { break };
            node = child;
        }
        misses.finish()?;
        let (slot, found) = search_leaf(store, node, key)?;
        if !found {
            return Ok(None);
        }
        hint.record(self.height as usize - 1, slot);
        hint.end(self.height);
        Ok(Some(node.leaf_cell(slot).value))
    }

    /// Reads every page that one insert of `key` may read if it is the next change. `value_size`
    /// receives the key's current value, and returns the size of the new one.
    pub(crate) fn preflight_insert<'s>(
        &self,
        store: &'s Store,
        key: &[u8],
        value_size: impl FnOnce(Option<&'s [u8]>) -> Result<usize, PageError>,
    ) -> Result<(), PageError> {
        if self.height == 0 {
            return value_size(None).map(drop);
        }
        let mut path = Path::default();
        let leaf = descend(self, store, key, &mut path)?;
        let old = path.found.then(|| leaf.leaf_cell(path.leaf().slot).value);
        let (size, used) = (value_size(old)?, leaf.used_bytes());
        let may_regroup = match old {
            Some(old) => old.len() != size && !is_balanced(used - old.len() + size),
            None => {
                PAGE_CONTENT_BYTES < used + SLOT_BYTES + LEAF_CELL_FIXED_BYTES + key.len() + size
            }
        };
        // A search for a long key after the insert may compare it with other long keys.
        if may_regroup || KEY_INLINE_BYTES_MAX < key.len() {
            self.preflight(store, key)?;
        }
        Ok(())
    }

    /// Reads every page that one removal of `key` may read if it is the next change.
    pub(crate) fn preflight_remove(&self, store: &Store, key: &[u8]) -> Result<(), PageError> {
        if self.height == 0 {
            return Ok(());
        }
        let mut path = Path::default();
        let leaf = descend(self, store, key, &mut path)?;
        if !path.found {
            return Ok(());
        }
        let removed = leaf.cell_size_bytes(path.leaf().slot) + SLOT_BYTES;
        self.preflight_resize(store, key, leaf.used_bytes() - removed)
    }

    /// Reads what an edit of the leaf of `key` may read besides its path, given the bytes that the
    /// leaf's cells take afterwards.
    pub(crate) fn preflight_resize(
        &self,
        store: &Store,
        key: &[u8],
        used_bytes: usize,
    ) -> Result<(), PageError> {
        if !is_balanced(used_bytes) {
            self.preflight(store, key)?;
        }
        Ok(())
    }

    /// Reads every page that an append may read.
    pub fn preflight_append(&self, store: &Store) -> Result<(), PageError> {
        if 0 < self.height {
            descend_right(self, store, &mut Path::default())?;
        }
        Ok(())
    }

    /// Reads every page that scanning or editing the few keys with this first byte may read.
    pub(crate) fn preflight_prefix(&self, store: &Store, prefix: u8) -> Result<(), PageError> {
        self.preflight_in_batch(store, &[prefix])?;
        self.preflight_in_batch(store, &[prefix + 1])?;
        let mut cursor = self.cursor(store);
        let mut on_entry = cursor.seek_at_or_after(&[prefix])?;
        while on_entry && cursor.key()?.first() == Some(&prefix) {
            on_entry = cursor.next()?;
        }
        Ok(())
    }
}

/// Whether a leaf whose cells take this many bytes is left as it is.
fn is_balanced(used_bytes: usize) -> bool {
    (MERGE_BELOW_BYTES..=PAGE_CONTENT_BYTES).contains(&used_bytes)
}

/// The branch and the slot of a child, which `slot` counts from the first child of the row's middle.
fn parent_of<'s>(row: &Row<'s>, mut slot: isize) -> Option<(Node<'s>, usize)> {
    let mut place = REACH_MAX;
    while slot < 0 {
        place = place.checked_sub(1)?;
        slot += row[place]?.count() as isize;
    }
    let mut slot = slot as usize;
    loop {
        let node = (*row.get(place)?)?;
        if slot < node.count() {
            return Some((node, slot));
        }
        (place, slot) = (place + 1, slot - node.count());
    }
}

/// Reads the runs of a page's long keys. A new separator may have to be computed from those of a
/// leaf. Once a change has moved the cells of a branch, a search may compare with any of them.
fn read_long_keys(store: &Store, node: Node<'_>) -> Result<(), PageError> {
    let mut misses = Misses::default();
    for slot in 0..node.count() {
        misses.note(full_key(store, node.key(slot)));
    }
    misses.finish()
}
