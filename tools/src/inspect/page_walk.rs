//! Walks the pages of a checkpoint (the B+trees as written to disk at one log index). The walk
//! continues past corrupt pages, so that `corestone inspect` can report all of them.
//!
//! Three checks are left to the storage engine's own verification, which [`super::pages`] runs
//! after the walk:
//! - Keys are in order.
//! - The overflow pages of a long key or value belong to only one tree entry.
//! - The overflow pages of metadata values, such as leases, users and members, are intact.
//!
//! Source: docs/format/page.md and docs/format/versions.md.

use engine::mvcc::version::{Record, Version, check_record, check_version};
use engine::page::check::check_node;
use engine::page::layout::{PAGE_HEADER_BYTES, PageKind, PageRef, RunRef, header};
use engine::page::limits::{BITMAP_PAGES, INDEX_BITMAPS, TREES};
use engine::page::map::{Checksum, PageError, PageNumber};
use engine::page::meta::Meta;
use engine::page::node::{Node, Summary};
use indicatif::ProgressBar;
use member::base::progress;
use member::files::reading::page_reader::PageReader;

/// What is wrong with a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    /// The page cannot be read, or its checksum differs from the one in its parent.
    #[error("{0}")]
    Corrupt(PageError),
    /// The checksum matches, but the header has the wrong page number, kind or level.
    #[error("page {} has the wrong number, kind or level", .0.0)]
    Misplaced(PageNumber),
    /// The page's totals differ from those that its parent records.
    #[error("page {} disagrees with its parent's totals", .0.0)]
    WrongSum(PageNumber),
    /// The checksum matches, but the contents are not a valid tree page.
    #[error("page {} is malformed", .0.0)]
    Malformed(PageNumber),
}

/// The page and entry counts of one tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TreeCount {
    pub(super) branches: u64,
    pub(super) leaves: u64,
    pub(super) run_pages: u64,
    pub(super) entries: u64,
}

/// The counts and faults that a walk found.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct WalkResult {
    /// Counts for each of the five trees, then for all range tombstones together.
    pub(super) trees: [TreeCount; TREES + 1],
    pub(super) freelist_pages: u64,
    /// The first [`FAULTS_KEPT_MAX`] faults.
    pub(super) faults: Vec<Fault>,
    pub(super) faults_count: u64,
}

/// Visits every page of a checkpoint.
pub(super) fn walk(reader: &PageReader, meta: &Meta) -> WalkResult {
    // The number of pages in use is not known yet, so the bar counts the trees' entries.
    let entries = meta.roots().fold(0, |sum, tree| tree.entries.saturating_add(sum));
    let bar = progress::percent("Verifying pages", entries);
    let mut walk = Walk { reader, found: WalkResult::default(), tree: 0, bar };
    for (slot, tree) in meta.roots().enumerate() {
        walk.tree = slot.min(RANGE_TOMBSTONES);
        if let Some(level) = tree.height.checked_sub(1) {
            let sum = Summary { entries: tree.entries, weight: tree.weight, visit: tree.visit };
            walk.subtree(tree.root, tree.checksum, level, sum);
        }
    }
    walk.freelist(meta);
    walk.pending(meta.pending);
    walk.found
}

struct Walk<'a> {
    reader: &'a PageReader,
    found: WalkResult,
    tree: usize,
    bar: ProgressBar,
}

impl Walk<'_> {
    fn fault(&mut self, fault: Fault) {
        self.found.faults_count += 1;
        if self.found.faults.len() < FAULTS_KEPT_MAX {
            self.found.faults.push(fault);
        }
    }

    fn page(&mut self, page: PageNumber, checksum: Checksum) -> Option<Box<[u8]>> {
        match self.reader.pages(page, 1, checksum) {
            Ok(bytes) => Some(bytes),
            Err(corruption) => {
                self.fault(Fault::Corrupt(corruption));
                None
            }
        }
    }

    /// Visits a tree page and its descendants. `level` is 0 at the leaves, which bounds the
    /// recursion.
    fn subtree(&mut self, page: PageNumber, checksum: Checksum, level: u8, sum: Summary) {
        let Some(bytes) = self.page(page, checksum) else { return };
        let kind = if level == 0 { PageKind::Leaf } else { PageKind::Branch };
        if !is_page(&bytes, page, kind, level) {
            return self.fault(Fault::Misplaced(page));
        }
        let Ok(node) = check_node(&bytes) else { return self.fault(Fault::Malformed(page)) };
        if node.summary() != sum {
            self.fault(Fault::WrongSum(page));
        }
        if level == 0 {
            self.found.trees[self.tree].leaves += 1;
            return self.leaf(page, node);
        }
        self.found.trees[self.tree].branches += 1;
        for slot in 0..node.count() {
            let cell = node.branch_cell(slot);
            if let Some(run) = cell.key.run {
                self.run(&run);
            }
            self.subtree(cell.child, cell.checksum, level - 1, cell.summary);
        }
    }

    fn leaf(&mut self, page: PageNumber, leaf: Node<'_>) {
        self.bar.inc(leaf.count() as u64);
        for slot in 0..leaf.count() {
            let cell = leaf.leaf_cell(slot);
            self.found.trees[self.tree].entries += 1;
            if let Some(run) = cell.key.run {
                self.run(&run);
            }
            let is_valid = match self.tree {
                KEYS | RANGE_TOMBSTONES => check_version(cell.value),
                HISTORY => check_record(cell.value),
                _ => true,
            };
            if !is_valid {
                return self.fault(Fault::Malformed(page));
            }
            let owned = match self.tree {
                KEYS | RANGE_TOMBSTONES => Version::decode(cell.value).run(),
                HISTORY => Record::decode(cell.value).undo.and_then(|version| version.run()),
                _ => None,
            };
            if let Some(run) = owned {
                self.run(&run);
            }
        }
    }

    fn run(&mut self, run: &RunRef) {
        self.found.trees[self.tree].run_pages += u64::from(run.pages());
        if let Err(corruption) = self.reader.pages(run.first(), run.pages(), run.checksum()) {
            self.fault(Fault::Corrupt(corruption));
        }
    }

    /// Reads a freelist page and returns the bytes after its header.
    fn content(&mut self, page_ref: PageRef, kind: PageKind) -> Option<Box<[u8]>> {
        if page_ref.is_none() {
            return None;
        }
        let bytes = self.page(page_ref.page(), page_ref.checksum())?;
        if !is_page(&bytes, page_ref.page(), kind, 0) {
            self.fault(Fault::Misplaced(page_ref.page()));
            return None;
        }
        self.found.freelist_pages += 1;
        Some(Box::from(&bytes[PAGE_HEADER_BYTES..]))
    }

    fn freelist(&mut self, meta: &Meta) {
        let bitmaps = meta.page_count.div_ceil(BITMAP_PAGES) as usize;
        for (slot, page_ref) in meta.indexes[..bitmaps.div_ceil(INDEX_BITMAPS)].iter().enumerate() {
            let Some(content) = self.content(*page_ref, PageKind::Index) else { continue };
            let count = INDEX_BITMAPS.min(bitmaps - slot * INDEX_BITMAPS);
            for bytes in content.chunks_exact(REFERENCE_SIZE_BYTES).take(count) {
                self.content(reference(bytes), PageKind::Bitmap);
            }
        }
    }

    /// Follows the chain of pages that list freed pages. Each holds the checksum of the next, so
    /// the chain cannot loop.
    fn pending(&mut self, first: PageRef) {
        let mut next = first;
        while let Some(content) = self.content(next, PageKind::Pending) {
            next = reference(&content[..REFERENCE_SIZE_BYTES]);
        }
    }
}

fn is_page(bytes: &[u8], page: PageNumber, kind: PageKind, level: u8) -> bool {
    let header = header(bytes);
    header.page.get() == page.0 && header.kind == kind as u8 && header.level == level
}

fn reference(bytes: &[u8]) -> PageRef {
    let number = |at: usize| {
        let field: [u8; 8] = bytes[at..at + 8].try_into().expect("eight bytes");
        u64::from_le_bytes(field)
    };
    PageRef::new(PageNumber(number(0)), Checksum(number(8)))
}

const KEYS: usize = 0;
const HISTORY: usize = 1;
const RANGE_TOMBSTONES: usize = TREES;

/// The size of a page reference: a page number and a checksum.
const REFERENCE_SIZE_BYTES: usize = 16;

/// The most faults that are listed; further ones are only counted.
const FAULTS_KEPT_MAX: usize = 1_000;
