//! *Seals* an interval that has ended: checksums its pages and builds the plan of its checkpoint, in
//! slices, while the next interval changes the trees.
//!
//! The interval's pages are *frozen* meanwhile. They are read from memory and copied before a change,
//! like any page of an earlier interval. A parent stores its children's checksums, so they are
//! checksummed bottom-up. A copy that was made before then refers to frozen children by outdated
//! checksums. No read of a page in memory uses those, and the last stage corrects them.
//!
//! Invariants:
//! - Sealing allocates and frees no page, so the pages do not depend on where its slices fall.
//! - A checksummed frozen page refers only to checksummed pages.
//! - When the plan is returned, every reference to a page that is not dirty has that page's checksum.

use super::arena::Arena;
use super::checkpoint::{CheckpointPlan, PageWrite};
use super::layout::{PageKind, checksum_page, header};
use super::limits::TREE_HEIGHT_MAX;
use super::map::{Checksum, PAGE_SIZE_BYTES, PageNumber};
use super::meta::{Meta, Tree};
use super::node::{Node, set_child_checksum, zero_free_space};
use super::pager::Pager;

/// The work of a slice is counted in steps of about one cache miss. Checksumming a page takes this
/// many, which is one work unit.
pub(super) const CHECKSUM_WORK: u64 = 8;
/// Looking up all children of a branch.
const BRANCH_WORK: u64 = 2 * CHECKSUM_WORK;
/// This many page numbers are sorted in the time of one step.
const SORTED_PER_WORK: u64 = 8;

/// Checksums a tree page. Its free space may hold bytes from the buffer's previous use. They are
/// zeroed here and not at allocation, because by now little free space is left.
pub(super) fn checksum_node(page: &mut [u8]) -> Checksum {
    zero_free_space(page);
    checksum_page(page)
}

/// The pages that an interval has allocated.
#[derive(Debug, Default)]
pub(super) struct DirtyPages {
    /// First pages, in the order of allocation; some were freed since.
    pub firsts: Vec<PageNumber>,
    /// The number of tree pages and of overflow pages that are still in use.
    pub tree_pages: u64,
    pub run_pages: u64,
    /// The branches among those tree pages.
    pub branches: u64,
    /// How many pages were allocated as copies. Some may have been freed since.
    pub copies: u64,
}

/// An interval that is being sealed.
#[derive(Debug)]
pub(super) struct Seal {
    /// Its roots get their checksums one by one.
    meta: Meta,
    frozen: DirtyPages,
    writes: Vec<PageWrite>,
    /// The first page and the length of what was written early.
    written: Vec<(PageNumber, u32)>,
    /// The freelist's pages, which were built when the interval ended.
    freelist_writes: Vec<PageWrite>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Checksumming(Walk),
    Sorting,
    /// The images go into the plan, from this entry of the frozen pages on.
    Sharing(usize),
    Correcting(Corrections),
}

/// The progress of checksumming, children first. It relies on each frozen tree page being reachable by
/// exactly one path from the roots.
#[derive(Debug, Default)]
struct Walk {
    trees_done: usize,
    pages_done: u64,
    /// The path to the next page, with the next child's slot in each branch.
    path: Vec<(PageNumber, usize)>,
}

/// The dirty pages that may hold outdated checksums.
#[derive(Debug)]
struct Corrections {
    /// The first this many pages of the new interval.
    count: usize,
    /// Pages that have changed since the last slice. A change can move a reference from a branch that
    /// awaits its correction to one that has had it.
    changed: Vec<PageNumber>,
}

impl Seal {
    pub fn new(meta: Meta, frozen: DirtyPages, freelist_writes: Vec<PageWrite>) -> Seal {
        let writes = Vec::with_capacity(frozen.firsts.len() + freelist_writes.len());
        let (written, stage) = (Vec::new(), Stage::Checksumming(Walk::default()));
        Seal { meta, frozen, writes, written, freelist_writes, stage }
    }

    /// Records that a dirty page is about to change.
    #[inline(never)]
    pub fn on_change(&mut self, page: PageNumber) {
        if let Stage::Correcting(corrections) = &mut self.stage {
            corrections.changed.push(page);
        }
    }

    /// Does about `work_max` steps of work. Returns true when only [`Seal::finish`] is left, which must
    /// then follow before any change. `dirty` lists the pages of the new interval.
    pub fn advance(
        &mut self,
        arena: &mut Arena,
        pager: &mut Pager,
        dirty: &[PageNumber],
        work_max: u64,
    ) -> bool {
        if let Stage::Correcting(Corrections { changed, .. }) = &mut self.stage {
            // This takes less than the changes did. It is not counted, so that every slice makes progress.
            changed.sort_unstable();
            changed.dedup();
            for page in changed.drain(..) {
                correct_branch(arena, page);
            }
        }
        let mut work = 0;
        while work < work_max {
            match &mut self.stage {
                Stage::Checksumming(walk) => match self.meta.roots_mut().nth(walk.trees_done) {
                    Some(tree) => work += walk.advance(arena, tree),
                    None => {
                        assert!(walk.pages_done == self.frozen.tree_pages, "a page has no parent");
                        arena.on_all_checksummed();
                        self.stage = Stage::Sorting;
                    }
                },
                Stage::Sorting => {
                    // The lowest free page is allocated first, so the list is made of long sorted runs.
                    self.frozen.firsts.sort();
                    self.frozen.firsts.dedup();
                    work += self.frozen.firsts.len() as u64 / SORTED_PER_WORK;
                    self.stage = Stage::Sharing(0);
                }
                Stage::Sharing(next) => match self.frozen.firsts.get(*next) {
                    Some(&first) => {
                        // A page that is neither frozen nor written was freed in its own interval.
                        if let Some(bytes) = arena.share(first) {
                            plan_write(&mut self.writes, pager, PageWrite { first, bytes });
                        } else if let Some(pages) = arena.written_pages(first) {
                            self.written.push((first, pages));
                        }
                        *next += 1;
                        work += 2;
                    }
                    None => {
                        let corrections = Corrections { count: dirty.len(), changed: Vec::new() };
                        self.stage = Stage::Correcting(corrections);
                    }
                },
                Stage::Correcting(Corrections { count: 0, .. }) => return true,
                Stage::Correcting(Corrections { count, .. }) => {
                    *count -= 1;
                    work += correct_branch(arena, dirty[*count]);
                }
            }
        }
        false
    }

    /// Corrects the checksums in `roots`, the trees as they are now. Returns the plan, and the first pages
    /// of all that the arena holds of the interval.
    pub fn finish<'t>(
        mut self,
        arena: &Arena,
        pager: &mut Pager,
        roots: impl Iterator<Item = &'t mut Tree>,
    ) -> (CheckpointPlan, Vec<PageNumber>) {
        for tree in roots.filter(|tree| 0 < tree.height) {
            tree.checksum = arena.frozen_checksum(tree.root).unwrap_or(tree.checksum);
        }
        let written = self.written.iter().map(|(first, _)| *first);
        let held = self.writes.iter().map(|write| write.first).chain(written).collect();
        let written_pages: u64 = self.written.iter().map(|(_, pages)| u64::from(*pages)).sum();
        let size_bytes: usize = self.writes.iter().map(|write| write.bytes.len()).sum();
        let pages = self.frozen.tree_pages + self.frozen.run_pages;
        assert!((size_bytes / PAGE_SIZE_BYTES) as u64 + written_pages == pages);
        for write in self.freelist_writes {
            plan_write(&mut self.writes, pager, write);
        }
        // Only the freelist's pages are out of order.
        self.writes.sort_by_key(|write| write.first);
        let plan = CheckpointPlan {
            interval: self.meta.interval,
            applied_index: self.meta.applied_index,
            page_count: self.meta.page_count,
            writes: self.writes,
            meta_slot: PageNumber(self.meta.slot()),
            meta: self.meta.encode().into(),
        };
        (plan, held)
    }
}

impl Walk {
    /// Descends to the next frozen page of `tree` that lacks a checksum or, if the last page on the path
    /// has no such child, checksums that page. Returns the work.
    fn advance(&mut self, arena: &mut Arena, tree: &mut Tree) -> u64 {
        let Some((page, slot)) = self.path.last_mut() else {
            self.begin_tree(arena, tree);
            return 1;
        };
        let (page, mut work) = (*page, 0);
        let node = Node::new(arena.frozen_mut(page));
        let children = if node.level() == 0 { 0 } else { node.count() };
        while *slot < children {
            let (child, _) = Node::new(arena.frozen_mut(page)).child(*slot);
            if arena.awaits_checksum(child) {
                self.path.push((child, 0));
                return work;
            }
            if let Some(sum) = arena.frozen_checksum(child) {
                set_child_checksum(arena.frozen_mut(page), *slot, sum);
                self.pages_done += 1;
                work += 1;
            }
            *slot += 1;
        }
        // The parent, or the root, gets the checksum in the next call.
        self.path.pop();
        arena.checksum_frozen(page, |image| {
            assert!(header(image).page.get() == page.0);
            checksum_node(image)
        });
        work + CHECKSUM_WORK + if children == 0 { 0 } else { BRANCH_WORK }
    }

    fn begin_tree(&mut self, arena: &Arena, tree: &mut Tree) {
        assert!(tree.height as usize <= TREE_HEIGHT_MAX);
        if 0 < tree.height && arena.awaits_checksum(tree.root) {
            return self.path.push((tree.root, 0));
        }
        if let Some(sum) = arena.frozen_checksum(tree.root).filter(|_| 0 < tree.height) {
            tree.checksum = sum;
            self.pages_done += 1;
        }
        self.trees_done += 1;
    }
}

fn plan_write(writes: &mut Vec<PageWrite>, pager: &mut Pager, write: PageWrite) {
    // Every descent needs the branches, and rewriting gives them new numbers. An overflow run may look
    // like one, which costs only a little memory.
    let is_branch =
        write.bytes.len() == PAGE_SIZE_BYTES && header(&write.bytes).kind == PageKind::Branch as u8;
    pager.on_planned(write.first, (write.bytes.len() / PAGE_SIZE_BYTES) as u32, is_branch);
    writes.push(write);
}

/// If `page` is a dirty branch, gives it the checksums of its frozen children. Returns the work.
fn correct_branch(arena: &mut Arena, page: PageNumber) -> u64 {
    // Only leaves and runs get their checksums before their interval ends.
    if !arena.is_open(page) || header(arena.image_mut(page)).level == 0 {
        return 1;
    }
    for slot in 0..Node::new(arena.image_mut(page)).count() {
        let (child, _) = Node::new(arena.image_mut(page)).child(slot);
        if let Some(sum) = arena.frozen_checksum(child) {
            set_child_checksum(arena.image_mut(page), slot, sum);
        }
    }
    BRANCH_WORK
}
