//! Walks one B+tree in key order for a *scrub*, the background pass that verifies a store. The walk
//! covers branches, leaves, and the overflow runs of long keys and values.
//!
//! A walk reads modified pages from memory and all others from the scrub's copies of the disk. It
//! begins at the key that the previous walk reached, so the tree may change in between. A change
//! writes new pages. The pages that remain keep their keys, so the walks cannot pass over them.
//!
//! Invariants:
//! - A walk reaches a key only if everything before that key is verified or skipped.
//! - Together, the walks cover every page that stayed in the tree throughout, except those below a
//!   skipped page.

use std::cmp::Ordering;

use super::Tree;
use crate::page::layout::RunRef;
use crate::page::map::{Checksum, PageNumber};
use crate::page::node::{Node, StoredKey};
use crate::page::scrub::{DiskCopies, Found, Target};
use crate::page::store::Store;

/// The branches and leaves that one walk visits, unless it needs more to make progress.
const NODES_MAX: u32 = 256;

/// Returns the overflow run that a value owns, given the entry's key and value.
pub(crate) type OwnedRun<'f> = &'f dyn Fn(&[u8], &[u8]) -> Option<RunRef>;

/// Walks `tree` from the key `position` on, and advances `position`. Returns true if the rest of the
/// tree is verified.
pub(crate) fn walk(
    tree: &Tree,
    store: &Store,
    owned_run: OwnedRun<'_>,
    position: &mut Vec<u8>,
    copies: &mut DiskCopies,
) -> bool {
    let from = position.clone();
    let mut walk =
        Walk { store, owned_run, copies, from: &from, position, has_gap: false, nodes: 0 };
    tree.height == 0
        || walk.node(tree.root, tree.checksum, tree.height - 1, true).is_some() && !walk.has_gap
}

/// The state of one walk. Its methods return `None` to end it.
struct Walk<'w> {
    store: &'w Store,
    owned_run: OwnedRun<'w>,
    copies: &'w mut DiskCopies,
    from: &'w [u8],
    position: &'w mut Vec<u8>,
    /// A page was pending. The walk goes on only to ask for more pages.
    has_gap: bool,
    nodes: u32,
}

impl Walk<'_> {
    /// Passes the content of a target to `visit`. Returns `Err` with what was found otherwise.
    fn with<T>(
        &mut self,
        target: Target,
        visit: impl FnOnce(&mut Self, &[u8]) -> T,
    ) -> Result<T, Found> {
        let store = self.store;
        if let Some(image) = store.image(target.run.first) {
            return Ok(visit(self, image));
        }
        match self.copies.find(target) {
            Found::Intact(bytes) => Ok(visit(self, &bytes)),
            found => {
                self.has_gap |= matches!(found, Found::Pending);
                Err(found)
            }
        }
    }

    /// Visits a subtree. If `is_seeking`, it may have keys before `from`.
    fn node(&mut self, page: PageNumber, sum: Checksum, level: u8, is_seeking: bool) -> Option<()> {
        self.nodes += 1;
        if NODES_MAX < self.nodes && (self.has_gap || self.from != self.position.as_slice()) {
            return None;
        }
        let was_full = self.copies.is_full();
        let target = Target::page(page, self.store.checksum_in_file(page, sum));
        let visited = self.with(target, |walk, bytes| {
            let node = Node::new(bytes);
            assert!(node.level() == level);
            if level == 0 { walk.leaf(node, is_seeking) } else { walk.branch(node, is_seeking) }
        });
        match visited {
            Ok(visited) => visited,
            Err(Found::Skipped) => Some(()),
            // The children of a pending branch will fill the next batch.
            Err(_) => (level == 0 && !was_full).then_some(()),
        }
    }

    fn branch(&mut self, branch: Node<'_>, mut is_seeking: bool) -> Option<()> {
        let first = if is_seeking { self.seek(branch, 1)? } else { 0 };
        for slot in first..branch.count() {
            // If a separator is skipped, `from` may be on either side of it.
            if first < slot && self.reach(branch.branch_key(slot)) {
                is_seeking = false;
            }
            let (child, checksum) = branch.child(slot);
            self.node(child, checksum, branch.level() - 1, is_seeking)?;
        }
        Some(())
    }

    fn leaf(&mut self, leaf: Node<'_>, is_seeking: bool) -> Option<()> {
        let first = if is_seeking { self.seek(leaf, 0)? } else { 0 };
        for slot in first..leaf.count() {
            if self.has_gap && self.copies.is_full() {
                break;
            }
            let cell = leaf.leaf_cell(slot);
            let value_run = (self.owned_run)(cell.key.inline, cell.value);
            if cell.key.run.is_some() || value_run.is_some() {
                self.reach(cell.key);
            }
            if let Some(run) = value_run {
                // A pending run leaves a gap, and nothing needs the content.
                let _ = self.with(Target::run(&run, false), |_, _| ());
            }
        }
        Some(())
    }

    /// Verifies a key and, unless there is a gap before it, makes it the position. Returns false if
    /// the key is skipped.
    fn reach(&mut self, key: StoredKey<'_>) -> bool {
        let advance = |walk: &mut Self, key: &[u8]| {
            if !walk.has_gap && walk.position.as_slice() < key {
                key.clone_into(walk.position);
            }
        };
        let Some(run) = key.run else {
            advance(self, key.inline);
            return true;
        };
        let visit = |walk: &mut Self, bytes: &[u8]| advance(walk, &bytes[..run.size_bytes()]);
        !matches!(self.with(Target::run(&run, true), visit), Err(Found::Skipped))
    }

    /// The last slot from `first` on whose key is at or before `from`, or else 0. Skipped keys are
    /// left out.
    fn seek(&mut self, node: Node<'_>, first: usize) -> Option<usize> {
        let is_known = |slot: &usize| {
            !node.key(*slot).run.is_some_and(|run| self.copies.is_skipped(Target::run(&run, true)))
        };
        let slots: Vec<usize> = (first..node.count()).filter(is_known).collect();
        let (mut low, mut high) = (0, slots.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.compare(node.key(slots[middle]))? {
                Ordering::Greater => high = middle,
                Ordering::Less | Ordering::Equal => low = middle + 1,
            }
        }
        Some(slots[..low].last().copied().unwrap_or(0))
    }

    /// Compares a key with `from`. A long key is read only if its prefix does not decide.
    fn compare(&mut self, key: StoredKey<'_>) -> Option<Ordering> {
        let from = self.from;
        let Some(run) = key.run.filter(|_| from.starts_with(key.inline)) else {
            return Some(key.inline.cmp(from));
        };
        let compare = |_: &mut Self, bytes: &[u8]| bytes[..run.size_bytes()].cmp(from);
        self.with(Target::run(&run, true), compare).inspect_err(|_| self.copies.keep_intact()).ok()
    }
}
