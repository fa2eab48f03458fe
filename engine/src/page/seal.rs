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
use super::checkpoint::{CheckpointPlan, PageBytes, PageWrite};
use super::freelist_pages::{FreelistWrites, PendingList};
use super::layout::{PageKind, checksum_page, header};
use super::limits::{BITMAP_PAGES, TREE_HEIGHT_MAX};
use super::map::{Checksum, PAGE_SIZE_BYTES, PageNumber};
use super::meta::{Meta, Tree};
use super::node::{Node, set_child_checksum, zero_free_space};
use super::page_set::PageSet;
use super::pager::Pager;

/// The work of a slice is counted in steps of about one cache miss. Checksumming a page takes this
/// many, which is one work unit.
pub(super) const CHECKSUM_WORK: u64 = 8;
/// Looking up all children of a branch.
const BRANCH_WORK: u64 = 2 * CHECKSUM_WORK;
/// This many page numbers are sorted in the time of one step.
const SORTED_PER_WORK: usize = 4;
/// A search in a set of pages passes this many in that time.
const SKIPPED_PER_WORK: u64 = 2_048;
/// Filling and checksumming a page of the pending list.
const LIST_PAGE_WORK: u64 = 5 * CHECKSUM_WORK;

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
    /// The first pages of `frozen` and of `freelist_writes`.
    sorted: PageSet,
    /// The first pages of all that the arena holds of the interval, and the number of their pages.
    held: Vec<PageNumber>,
    held_pages: u64,
    /// The freelist's pages, until they go into the plan.
    freelist_writes: FreelistWrites,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The pending list is built.
    Listing(Box<PendingList>),
    Checksumming(Walk),
    Sorting,
    /// The images go into the plan, from this page on.
    Sharing(u64),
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
    pub fn new(
        meta: Meta,
        frozen: DirtyPages,
        freelist_writes: FreelistWrites,
        list: PendingList,
    ) -> Seal {
        let count = frozen.firsts.len();
        Seal {
            meta,
            frozen,
            writes: Vec::with_capacity(count + freelist_writes.len() + list.pages.len()),
            sorted: PageSet::default(),
            held: Vec::with_capacity(count),
            held_pages: 0,
            freelist_writes,
            stage: Stage::Listing(Box::new(list)),
        }
    }

    /// Records that a dirty page is about to change.
    #[inline(never)]
    pub fn on_change(&mut self, page: PageNumber) {
        if let Stage::Correcting(corrections) = &mut self.stage {
            corrections.changed.push(page);
        }
    }

    /// Does about `work_max` steps of work. Returns true when only [`Seal::finish`] is left, which must
    /// then follow before any change. The new interval has allocated `dirty`, and has `freed` others.
    pub fn advance(
        &mut self,
        arena: &mut Arena,
        pager: &mut Pager,
        (dirty, freed): (&[PageNumber], &PageSet),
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
                Stage::Listing(list) => {
                    let end_of =
                        |list: &PendingList| list.entries.list.last().map_or(0, |it| it.end());
                    let from = end_of(list);
                    if list.entries.advance() {
                        work += 1 + search_work(end_of(list) - from);
                    } else if list.write_page(self.meta.interval, &mut self.freelist_writes) {
                        work += LIST_PAGE_WORK;
                    } else {
                        self.meta.pending = list.first;
                        self.frozen.firsts.extend(self.freelist_writes.keys());
                        self.stage = Stage::Checksumming(Walk::default());
                    }
                }
                Stage::Checksumming(walk) => match self.meta.roots_mut().nth(walk.trees_done) {
                    Some(tree) => work += walk.advance(arena, tree),
                    None => {
                        assert!(walk.pages_done == self.frozen.tree_pages, "a page has no parent");
                        arena.on_all_checksummed();
                        self.stage = Stage::Sorting;
                    }
                },
                Stage::Sorting if self.frozen.firsts.is_empty() => self.stage = Stage::Sharing(0),
                Stage::Sorting => {
                    let rest = self.frozen.firsts.len().saturating_sub(SORTED_PER_WORK);
                    for first in self.frozen.firsts.drain(rest..) {
                        self.sorted.insert(first.0, 1);
                    }
                    work += 1;
                }
                Stage::Sharing(next) => match self.sorted.next(*next) {
                    Some(first) => {
                        work += 2 + search_work(first - std::mem::replace(next, first + 1));
                        self.share(arena, pager, freed, PageNumber(first));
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

    /// Adds the page or run at `first` to the plan, unless it was written early, or freed in its own interval.
    fn share(&mut self, arena: &mut Arena, pager: &mut Pager, freed: &PageSet, first: PageNumber) {
        let image = arena.share(first);
        let pages_of = |bytes: &PageBytes| (bytes.len() / PAGE_SIZE_BYTES) as u32;
        if let Some(pages) = image.as_ref().map(pages_of).or_else(|| arena.written_pages(first)) {
            self.held.push(first);
            self.held_pages += u64::from(pages);
        }
        let Some(bytes) = image.or_else(|| self.freelist_writes.remove(&first)) else { return };
        // Every descent needs the branches, and rewriting gives them new numbers. An overflow run may look
        // like one, which costs only a little memory.
        let is_branch = pages_of(&bytes) == 1 && header(&bytes).kind == PageKind::Branch as u8;
        pager.on_planned(first, pages_of(&bytes), is_branch);
        // That has marked it as in use.
        if freed.has(first.0) {
            pager.on_freed(first, pages_of(&bytes));
        }
        self.writes.push(PageWrite { first, bytes });
    }

    /// Corrects the checksums in `roots`, the trees as they are now. Returns the plan, and the first pages
    /// of all that the arena holds of the interval.
    pub fn finish<'t>(
        self,
        arena: &Arena,
        roots: impl Iterator<Item = &'t mut Tree>,
    ) -> (CheckpointPlan, Vec<PageNumber>) {
        for tree in roots.filter(|tree| 0 < tree.height) {
            tree.checksum = arena.frozen_checksum(tree.root).unwrap_or(tree.checksum);
        }
        assert!(self.held_pages == self.frozen.tree_pages + self.frozen.run_pages);
        assert!(self.freelist_writes.is_empty());
        let plan = CheckpointPlan {
            interval: self.meta.interval,
            applied_index: self.meta.applied_index,
            page_count: self.meta.page_count,
            writes: self.writes,
            meta_slot: PageNumber(self.meta.slot()),
            meta: self.meta.encode().into(),
        };
        (plan, self.held)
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

/// The work of finding a page that is this far from the last. Parts of a set that are empty take none.
fn search_work(distance: u64) -> u64 {
    distance.min(BITMAP_PAGES) / SKIPPED_PER_WORK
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
