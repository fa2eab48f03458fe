//! A structural check of all trees in a store, for tests and the simulator.
//!
//! An unreadable page is returned as an error. A violated invariant panics: every page has matched
//! its parent's checksum, so the cause must be a bug in this program.

use super::search::full_key;
use super::{EntryFlags, Summary, Tree};
use crate::page::layout::{PAGE_HEADER_BYTES, PageKind, RunRef, SLOT_BYTES, header};
use crate::page::map::{Checksum, PAGE_SIZE_BYTES, PageError, PageNumber};
use crate::page::node::{Node, StoredKey, head_of};
use crate::page::store::Store;

/// One bit per page, set when the page is reached.
#[derive(Debug)]
struct Reached {
    words: Vec<u64>,
    pages: u64,
}

impl Reached {
    fn new(page_count: u64) -> Reached {
        Reached { words: vec![0; page_count.div_ceil(64) as usize], pages: 0 }
    }

    fn mark(&mut self, first: PageNumber, pages: u64) {
        for page in first.0..first.0 + pages {
            let word = &mut self.words[(page / 64) as usize];
            assert!(*word & (1 << (page % 64)) == 0, "page {page} is reached twice");
            *word |= 1 << (page % 64);
        }
        self.pages += pages;
    }
}

/// An entry as [`verify`] passes it to its callback.
#[derive(Clone, Copy, Debug)]
pub struct VerifiedEntry<'s> {
    /// The index of its tree.
    pub tree: usize,
    /// Its full key.
    pub key: &'s [u8],
    /// Its value.
    pub value: &'s [u8],
    /// Its flags.
    pub flags: EntryFlags,
}

/// Checks the key order, separators, summaries, flags and headers of all `trees`. Also checks that
/// each page of the file is reached exactly once: as a tree page, in a run, as free, as pending or
/// as a freelist page.
///
/// `runs` lists the overflow runs that an entry's value owns, which are read too. Returns the
/// number of entries. Takes O(pages).
pub fn verify(
    store: &Store,
    trees: &[Tree],
    runs: &mut dyn FnMut(VerifiedEntry<'_>, &mut Vec<RunRef>),
) -> Result<u64, PageError> {
    verify_open(store, trees, (0, 0), runs)
}

/// Like [`verify`], while the tree at index `open_tree` has an open edge (see `append`) with
/// `uncounted_entries`. The totals in `trees` must be exact.
pub(crate) fn verify_open(
    store: &Store,
    trees: &[Tree],
    (open_tree, uncounted_entries): (usize, u64),
    runs: &mut dyn FnMut(VerifiedEntry<'_>, &mut Vec<RunRef>),
) -> Result<u64, PageError> {
    let mut walk = Walk {
        store,
        reached: Reached::new(store.counters().pages),
        tree: 0,
        uncounted_entries: 0,
        dirty_tree_pages: 0,
        last_key: None,
        owned: Vec::new(),
        runs,
    };
    let mut entries = 0;
    for (slot, tree) in trees.iter().enumerate() {
        walk.tree = slot;
        walk.uncounted_entries = if slot == open_tree { uncounted_entries } else { 0 };
        walk.last_key = None;
        let sum = Summary { entries: tree.entries, weight: tree.weight, visit: tree.visit };
        let found = match tree.height {
            0 => Summary::default(),
            height => walk.subtree(tree.root, tree.checksum, height - 1, StoredKey::EMPTY, None)?,
        };
        assert!(found == sum, "tree {slot} says {sum:?} and holds {found:?}");
        entries += sum.entries;
    }
    let Walk { mut reached, dirty_tree_pages, .. } = walk;
    assert!(dirty_tree_pages == store.dirty_tree_page_count(), "a dirty page has no parent");
    reached.mark(PageNumber(0), 2);
    store.for_each_other_page(&mut |first, pages| reached.mark(first, pages));
    assert!(reached.pages == store.counters().pages, "a page is not reached");
    Ok(entries)
}

struct Walk<'s, 'f> {
    store: &'s Store,
    reached: Reached,
    tree: usize,
    /// Entries that the summaries on the current tree's right edge do not count yet.
    uncounted_entries: u64,
    dirty_tree_pages: u64,
    last_key: Option<&'s [u8]>,
    owned: Vec<RunRef>,
    runs: &'f mut dyn FnMut(VerifiedEntry<'_>, &mut Vec<RunRef>),
}

impl<'s> Walk<'s, '_> {
    /// Checks a page and what is below it: keys lie in `[low, high)`.
    fn subtree(
        &mut self,
        page: PageNumber,
        checksum: Checksum,
        level: u8,
        low: StoredKey<'s>,
        high: Option<StoredKey<'s>>,
    ) -> Result<Summary, PageError> {
        self.reached.mark(page, 1);
        self.dirty_tree_pages += self.store.is_dirty(page) as u64;
        let bytes = self.store.page(page, checksum)?;
        let node = Node::new(bytes);
        verify_page(node, bytes, page, level);
        if level == 0 {
            self.leaf(node, low, high)?;
            return Ok(node.summary());
        }
        let is_dirty = self.store.is_dirty(page);
        let mut sum = Summary::default();
        for slot in 0..node.count() {
            let cell = node.branch_cell(slot);
            assert!((slot == 0) == (cell.key == StoredKey::EMPTY), "only a first child has no key");
            assert!(
                is_dirty || !self.store.is_dirty(cell.child),
                "a parent is as new as its child"
            );
            if let Some(run) = cell.key.run {
                self.run(&run)?;
            }
            let child_low = if slot == 0 { low } else { cell.key };
            let child_high =
                if slot + 1 < node.count() { Some(node.branch_key(slot + 1)) } else { high };
            let found =
                self.subtree(cell.child, cell.checksum, level - 1, child_low, child_high)?;
            let uncounted_entries = if child_high.is_none() { self.uncounted_entries } else { 0 };
            let entries = cell.summary.entries + uncounted_entries;
            let said = Summary { entries, ..cell.summary };
            assert!(found == said, "page {} has a wrong sum at {slot}", page.0);
            sum.add(found);
        }
        Ok(sum)
    }

    fn leaf(
        &mut self,
        leaf: Node<'s>,
        low: StoredKey<'s>,
        high: Option<StoredKey<'s>>,
    ) -> Result<(), PageError> {
        let low = full_key(self.store, low)?;
        let high = high.map(|high| full_key(self.store, high)).transpose()?;
        for slot in 0..leaf.count() {
            let cell = leaf.leaf_cell(slot);
            if let Some(run) = cell.key.run {
                self.run(&run)?;
            }
            let key = full_key(self.store, cell.key)?;
            assert!(key.starts_with(cell.key.inline), "a prefix is that of its key");
            assert!(low <= key && high.is_none_or(|high| key < high), "a separator separates");
            assert!(self.last_key.is_none_or(|last| last < key), "keys ascend");
            self.last_key = Some(key);
            let entry =
                VerifiedEntry { tree: self.tree, key, value: cell.value, flags: cell.flags };
            let mut owned = std::mem::take(&mut self.owned);
            (self.runs)(entry, &mut owned);
            for run in owned.drain(..) {
                self.run(&run)?;
            }
            self.owned = owned;
        }
        Ok(())
    }

    fn run(&mut self, run: &RunRef) -> Result<(), PageError> {
        self.store.read_run(run)?;
        self.reached.mark(run.first(), run.pages() as u64);
        Ok(())
    }
}

/// Checks one page's header and that its cells account for its bytes.
fn verify_page(node: Node<'_>, bytes: &[u8], page: PageNumber, level: u8) {
    let header = header(bytes);
    let kind = if level == 0 { PageKind::Leaf } else { PageKind::Branch };
    assert!(header.page.get() == page.0, "page {} has the wrong number in its header", page.0);
    assert!(header.kind == kind as u8 && header.level == level);
    assert!(header.reserved == [0; 32] && header.reserved_more == [0; 7]);
    assert!(0 < node.count(), "page {} is empty", page.0);
    let cells: usize = (0..node.count()).map(|slot| node.cell_bytes(slot).len()).sum();
    let heap = PAGE_SIZE_BYTES - header.heap_start.get() as usize;
    assert!(cells + header.garbage.get() as usize == heap, "page {} lost bytes", page.0);
    assert!(node.used_bytes() == cells + SLOT_BYTES * node.count());
    assert!(PAGE_HEADER_BYTES + SLOT_BYTES * node.count() <= header.heap_start.get() as usize);
    let prefix = node.prefix();
    for slot in (level != 0) as usize..node.count() {
        let key = node.key(slot).inline;
        assert!(key.starts_with(prefix), "page {} has a key outside its prefix", page.0);
        assert!(node.head(slot) == head_of(key, prefix.len()), "page {} has a wrong head", page.0);
    }
}
