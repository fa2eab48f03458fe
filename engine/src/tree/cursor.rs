//! A cursor that moves forwards and backwards over the entries of a B+tree.
//!
//! Invariants:
//! - A cursor borrows the page store, so the tree cannot change while the cursor exists. A cursor
//!   therefore cannot be kept between passes of the event loop.
//! - A cursor holds the pages from the root to its leaf and allocates nothing. Keys and values are
//!   borrowed from the tree's pages or, if they are long, from their overflow pages.

use std::cmp::Ordering;

use super::search::{compare, full_key, search_branch, search_leaf};
use super::{EntryFlags, Summary, Tree};
use crate::page::cache::prefetch;
use crate::page::layout::RunRef;
use crate::page::limits::TREE_HEIGHT_MAX;
use crate::page::map::{Checksum, PAGE_SIZE_BYTES, PageError, PageNumber};
use crate::page::node::{LeafCell, Node};
use crate::page::store::Store;

/// A position in a tree: either on an entry, or off the tree.
#[derive(Debug)]
pub struct Cursor<'s> {
    store: &'s Store,
    tree: Tree,
    /// The path from the root (0) to the leaf (`height - 1`); meaningless off the tree.
    steps: [CursorStep<'s>; TREE_HEIGHT_MAX],
    on_entry: bool,
}

#[derive(Clone, Copy, Debug)]
struct CursorStep<'s> {
    page: &'s [u8],
    slot: usize,
}

/// The direction in which a cursor descends or moves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Left,
    Right,
}

impl<'s> Cursor<'s> {
    pub(super) fn new(store: &'s Store, tree: Tree) -> Cursor<'s> {
        let nowhere = CursorStep { page: &NO_PAGE, slot: 0 };
        Cursor { store, tree, steps: [nowhere; TREE_HEIGHT_MAX], on_entry: false }
    }

    fn height(&self) -> usize {
        self.tree.height as usize
    }

    /// Goes to the first entry; false if there is none.
    pub fn seek_first(&mut self) -> Result<bool, PageError> {
        self.on_entry = false;
        if 0 < self.height() {
            self.go_down(0, self.tree.root, self.tree.checksum, Direction::Left)?;
            self.on_entry = true;
        }
        Ok(self.on_entry)
    }

    /// Goes down from `page` at `depth` to the leftmost or rightmost entry below.
    fn go_down(
        &mut self,
        depth: usize,
        mut page: PageNumber,
        mut checksum: Checksum,
        direction: Direction,
    ) -> Result<(), PageError> {
        for depth in depth..self.height() {
            let bytes = self.store.page(page, checksum)?;
            let node = Node::new(bytes);
            assert!(0 < node.count(), "a page of a tree is never empty");
            let slot = if direction == Direction::Left { 0 } else { node.count() - 1 };
            self.steps[depth] = CursorStep { page: bytes, slot };
            if depth + 1 < self.height() {
                (page, checksum) = node.child(slot);
            }
        }
        Ok(())
    }

    /// Goes down to where `key` is or belongs; the leaf's slot may be one past its end.
    fn go_to(&mut self, key: &[u8]) -> Result<bool, PageError> {
        let (mut page, mut checksum) = (self.tree.root, self.tree.checksum);
        for depth in 0..self.height() {
            let bytes = self.store.page(page, checksum)?;
            let node = Node::new(bytes);
            if depth + 1 == self.height() {
                let (slot, found) = search_leaf(self.store, node, key)?;
                self.steps[depth] = CursorStep { page: bytes, slot };
                return Ok(found);
            }
            let slot = search_branch(self.store, node, key)?;
            self.steps[depth] = CursorStep { page: bytes, slot };
            (page, checksum) = node.child(slot);
        }
        Ok(false)
    }

    /// Goes to the first entry at or after `key`; false if there is none.
    pub fn seek_at_or_after(&mut self, key: &[u8]) -> Result<bool, PageError> {
        self.on_entry = false;
        if self.height() == 0 {
            return Ok(false);
        }
        self.go_to(key)?;
        let leaf = self.steps[self.height() - 1];
        self.on_entry = true;
        if leaf.slot == Node::new(leaf.page).count() {
            // All entries of this leaf are smaller, so step forward from its last one.
            self.steps[self.height() - 1].slot -= 1;
            return self.next();
        }
        Ok(true)
    }

    /// Goes to the last entry at or before `key`; false if there is none.
    pub fn seek_at_or_before(&mut self, key: &[u8]) -> Result<bool, PageError> {
        self.on_entry = false;
        if self.height() == 0 {
            return Ok(false);
        }
        let found = self.go_to(key)?;
        self.on_entry = true;
        if found { Ok(true) } else { self.prev() }
    }

    /// Goes to the weighted entry that has a total weight of `before` in front of it; false if
    /// there is none.
    pub fn seek_weight(&mut self, before: u64) -> Result<bool, PageError> {
        self.seek_rank(before, |summary| summary.weight)
    }

    /// Like [`Cursor::seek_weight`], for any total that `measure` takes from a summary.
    pub(crate) fn seek_rank(
        &mut self,
        before: u64,
        measure: impl Fn(Summary) -> u64,
    ) -> Result<bool, PageError> {
        self.on_entry = false;
        let Tree { entries, weight, visit, .. } = self.tree;
        if measure(Summary { entries, weight, visit }) <= before {
            return Ok(false);
        }
        let (mut page, mut checksum) = (self.tree.root, self.tree.checksum);
        let mut left = before;
        for depth in 0..self.height() {
            let bytes = self.store.page(page, checksum)?;
            let node = Node::new(bytes);
            let mut slot = 0;
            loop {
                let size = measure(match node.level() {
                    0 => node.leaf_cell(slot).summary(),
                    _ => node.branch_cell(slot).summary,
                });
                if left < size {
                    break;
                }
                left -= size;
                slot += 1;
            }
            self.steps[depth] = CursorStep { page: bytes, slot };
            if depth + 1 < self.height() {
                (page, checksum) = node.child(slot);
            }
        }
        self.on_entry = true;
        Ok(true)
    }

    /// Goes to the next entry; false (and off the tree) after the last.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<bool, PageError> {
        self.step(Direction::Right)
    }

    /// Goes to the next entry that has weight, without reading the subtrees that have none. Returns false (and
    /// is off the tree) if there is none, or if its leaf lies wholly at or after `end`.
    pub fn next_weighted(&mut self, end: Option<&[u8]>) -> Result<bool, PageError> {
        assert!(self.on_entry, "a cursor off the tree must seek");
        self.on_entry = false;
        let mut depth = self.height() - 1;
        let mut from = self.steps[depth].slot + 1;
        loop {
            let node = Node::new(self.steps[depth].page);
            let Some(slot) = (from..node.count()).find(|slot| node.has_weight(*slot)) else {
                let Some(above) = depth.checked_sub(1) else { return Ok(false) };
                (depth, from) = (above, self.steps[above].slot + 1);
                continue;
            };
            self.steps[depth].slot = slot;
            if node.level() == 0 {
                self.on_entry = true;
                return Ok(true);
            }
            if let Some(end) = end
                && 0 < slot
                && compare(self.store, node.branch_key(slot), end)?.is_ge()
            {
                return Ok(false);
            }
            let (child, checksum) = node.child(slot);
            (depth, from) = (depth + 1, 0);
            self.steps[depth].page = self.store.page(child, checksum)?;
        }
    }

    /// Goes to the entry before; false (and off the tree) before the first.
    pub fn prev(&mut self) -> Result<bool, PageError> {
        self.step(Direction::Left)
    }

    fn step(&mut self, direction: Direction) -> Result<bool, PageError> {
        assert!(self.on_entry, "a cursor off the tree must seek");
        let height = self.height();
        // If a read fails, the cursor must be off the tree and not half moved.
        self.on_entry = false;
        for depth in (0..height).rev() {
            let step = self.steps[depth];
            let node = Node::new(step.page);
            let slot = match direction {
                Direction::Right if step.slot + 1 < node.count() => step.slot + 1,
                Direction::Left if 0 < step.slot => step.slot - 1,
                _ => continue,
            };
            self.steps[depth].slot = slot;
            if depth + 1 < height {
                let (child, checksum) = node.child(slot);
                let edge =
                    if direction == Direction::Right { Direction::Left } else { Direction::Right };
                self.go_down(depth + 1, child, checksum, edge)?;
            }
            self.on_entry = true;
            return Ok(true);
        }
        Ok(false)
    }

    /// Whether the cursor is on an entry.
    pub fn is_on_entry(&self) -> bool {
        self.on_entry
    }

    /// Whether the entry is the first of its leaf.
    pub(crate) fn begins_leaf(&self) -> bool {
        assert!(self.on_entry, "a cursor off the tree has no entry");
        self.steps[self.height() - 1].slot == 0
    }

    /// For a scan: at the first entry of a leaf, prefetches the others into the CPU cache. Their cells may
    /// lie in any order, so the CPU does not foresee them.
    #[inline]
    pub(crate) fn prefetch_new_leaf(&self) {
        if self.on_entry && self.begins_leaf() {
            prefetch(self.steps[self.height() - 1].page);
        }
    }

    #[inline(always)]
    fn entry(&self) -> LeafCell<'s> {
        assert!(self.on_entry, "a cursor off the tree has no entry");
        let leaf = self.steps[self.height() - 1];
        Node::new(leaf.page).leaf_cell(leaf.slot)
    }

    /// The entry's full key. Panics off the tree.
    pub fn key(&self) -> Result<&'s [u8], PageError> {
        full_key(self.store, self.entry().key)
    }

    /// How the entry's key compares with `key`: a long key's run is read only when prefixes tie.
    pub fn compare_key(&self, key: &[u8]) -> Result<Ordering, PageError> {
        compare(self.store, self.entry().key, key)
    }

    /// The overflow run of a long key; `None` for an inline key.
    pub fn key_run(&self) -> Option<RunRef> {
        self.entry().key.run
    }

    /// The entry's value. Panics off the tree.
    pub fn value(&self) -> &'s [u8] {
        self.entry().value
    }

    /// The values of the later entries in the same leaf.
    pub(crate) fn later_values(&self) -> impl Iterator<Item = &'s [u8]> + use<'s> {
        assert!(self.on_entry, "a cursor off the tree has no entry");
        let CursorStep { page, slot } = self.steps[self.height() - 1];
        let leaf = Node::new(page);
        (slot + 1..leaf.count()).map(move |slot| leaf.leaf_cell(slot).value)
    }

    /// The entry's flags. Panics off the tree.
    pub fn flags(&self) -> EntryFlags {
        self.entry().flags
    }
}

/// The placeholder for unused steps of a path.
static NO_PAGE: [u8; PAGE_SIZE_BYTES] = [0; PAGE_SIZE_BYTES];
