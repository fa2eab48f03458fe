//! Verifies the pages of one B+tree in key order, a batch at a time, including the overflow pages
//! of long keys and values.
//!
//! Each batch resumes at the key where the previous batch stopped, so the tree may change in
//! between. A change writes new pages. The pages that remain keep their keys, so the scan cannot
//! skip them.
//!
//! Invariants:
//! - A complete scan verifies every page that stayed in the tree throughout the scan.

use super::Tree;
use super::search::{full_key, search_branch, search_leaf};
use crate::page::layout::RunRef;
use crate::page::map::{PageError, PageMap};
use crate::page::node::Node;
use crate::page::store::Store;

/// Returns the overflow run that a value owns, given the entry's key and value.
pub(crate) type OwnedRun<'f> = &'f dyn Fn(&[u8], &[u8]) -> Option<RunRef>;

/// The limits and progress of one batch.
pub(crate) struct ScrubBatch<'f> {
    pub owned_run: OwnedRun<'f>,
    /// The batch ends after this many pages. It may exceed that by one run.
    pub pages_max: u64,
    /// Leaves and pages of runs that were read.
    pub pages: u64,
    /// Whether readahead was requested for the next runs. Runs are read only after that.
    pub are_runs_prefetched: bool,
}

/// Verifies pages from the entry at or after `from`, staying below one parent of leaves.
/// Returns the key to continue from, or `None` at the end. It returns `from` again if it only
/// requested readahead.
pub(crate) fn scrub_batch<M: PageMap>(
    tree: &Tree,
    store: &Store<M>,
    from: &[u8],
    batch: &mut ScrubBatch<'_>,
) -> Result<Option<Vec<u8>>, PageError> {
    if tree.height == 0 {
        return Ok(None);
    }
    // The upper bound of the current subtree.
    let mut end = None;
    let (mut page, mut checksum) = (tree.root, tree.checksum);
    for level in (1..tree.height).rev() {
        let branch = Node::new(store.scrub_page(page, checksum)?);
        assert!(branch.level() == level);
        scrub_separators(store, branch)?;
        let slot = search_branch(store, branch, from)?;
        if level == 1 {
            return match scrub_leaves(store, branch, slot, from, batch)? {
                None => Ok(end),
                next => Ok(next),
            };
        }
        if slot + 1 < branch.count() {
            end = Some(full_key(store, branch.branch_key(slot + 1))?.to_vec());
        }
        (page, checksum) = branch.child(slot);
    }
    scrub_leaf(store, Node::new(store.scrub_page(page, checksum)?), from, batch)
}

/// Requests readahead for the leaves that [`scrub_batch`] will read next, so that it does
/// not wait for the disk. Corrupt pages are left for the scrub to report.
pub(crate) fn prefetch_scrub<M: PageMap>(
    tree: &Tree,
    store: &Store<M>,
    from: &[u8],
    leaves: usize,
) {
    let (mut page, mut checksum) = (tree.root, tree.checksum);
    for level in (1..tree.height).rev() {
        let Ok(branch) = store.page(page, checksum).map(Node::new) else { return };
        let Ok(slot) = search_branch(store, branch, from) else { return };
        if level == 1 {
            let children = (slot..branch.count()).take(leaves).map(|slot| branch.child(slot).0);
            children.for_each(|leaf| store.map().will_need(leaf, 1));
        }
        (page, checksum) = branch.child(slot);
    }
}

/// Reads the long separators of a branch.
fn scrub_separators<M: PageMap>(store: &Store<M>, branch: Node<'_>) -> Result<(), PageError> {
    for slot in 1..branch.count() {
        if let Some(run) = branch.branch_key(slot).run {
            store.scrub_run(&run)?;
        }
    }
    Ok(())
}

/// Verifies the leaves of a branch from `slot` on. Returns the key at which it stopped, or `None`
/// after the last leaf.
fn scrub_leaves<M: PageMap>(
    store: &Store<M>,
    branch: Node<'_>,
    slot: usize,
    from: &[u8],
    batch: &mut ScrubBatch<'_>,
) -> Result<Option<Vec<u8>>, PageError> {
    let first = slot;
    for slot in slot..branch.count() {
        if batch.pages_max <= batch.pages {
            batch.are_runs_prefetched = false;
            return Ok(Some(full_key(store, branch.branch_key(slot))?.to_vec()));
        }
        let (page, checksum) = branch.child(slot);
        let leaf = Node::new(store.scrub_page(page, checksum)?);
        batch.are_runs_prefetched &= slot == first;
        if let Some(next) = scrub_leaf(store, leaf, from, batch)? {
            return Ok(Some(next));
        }
    }
    batch.are_runs_prefetched = false;
    Ok(None)
}

/// Verifies the runs of a leaf's entries from `from` on. Returns the key at which it stopped, or
/// `None` after the last entry.
fn scrub_leaf<M: PageMap>(
    store: &Store<M>,
    leaf: Node<'_>,
    from: &[u8],
    batch: &mut ScrubBatch<'_>,
) -> Result<Option<Vec<u8>>, PageError> {
    assert!(leaf.level() == 0);
    let (first, _) = search_leaf(store, leaf, from)?;
    batch.pages += 1;
    for slot in first..leaf.count() {
        for run in runs_of(leaf, slot, batch.owned_run) {
            if !batch.are_runs_prefetched || (first < slot && batch.pages_max <= batch.pages) {
                prefetch_runs(store, leaf, slot, batch);
                return Ok(Some(full_key(store, leaf.leaf_key(slot))?.to_vec()));
            }
            store.scrub_run(&run)?;
            batch.pages += u64::from(run.pages());
        }
    }
    Ok(None)
}

/// The runs that an entry owns, of its key and of its value.
fn runs_of(leaf: Node<'_>, slot: usize, owned_run: OwnedRun<'_>) -> impl Iterator<Item = RunRef> {
    let cell = leaf.leaf_cell(slot);
    [cell.key.run, owned_run(cell.key.inline, cell.value)].into_iter().flatten()
}

/// Requests readahead for the next runs, so that the scrub does not wait for the disk.
fn prefetch_runs<M: PageMap>(
    store: &Store<M>,
    leaf: Node<'_>,
    slot: usize,
    batch: &mut ScrubBatch<'_>,
) {
    let mut pages = 0;
    for run in (slot..leaf.count()).flat_map(|slot| runs_of(leaf, slot, batch.owned_run)) {
        if batch.pages_max <= pages {
            break;
        }
        store.map().will_need(run.first(), run.pages().into());
        pages += u64::from(run.pages());
    }
    batch.are_runs_prefetched = true;
}
