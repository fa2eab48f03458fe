//! Requests the pages that a forward scan of a B+tree will need, before the scan reaches them.
//!
//! Three *lanes* run ahead of the scan. The first requests leaves and branches. The second passes the
//! entries of the leaves that have arrived to the caller, who requests the other pages that each
//! entry needs. The third repeats that for lookups that take two fetches in a row. Each lane goes
//! half as far as the one before, so that the pages of that one have had time to arrive.
//!
//! A lane remembers its place as a *rank*: the number of entries before it. A change of the tree
//! shifts ranks, which at worst leaves a page for the scan to fetch itself.
//!
//! Invariants:
//! - Reading ahead never blocks, never fails, and counts as no use of a leaf.
//! - A lane stays within the scan's end and limit, and within its window of pages.
//!
//! Source: `docs/design/memory.md`.

use std::collections::VecDeque;

use super::Tree;
use super::search::{compare, full_key, search_branch, search_leaf};
use crate::page::map::{Checksum, PageError, PageNumber};
use crate::page::node::{Node, StoredKey};
use crate::page::store::Store;

/// The window begins at the first size and grows with the scan up to the second, 2 MiB.
const WINDOW_PAGES_MIN: u64 = 32;
const WINDOW_PAGES_MAX: u64 = 512;
/// One scan's window takes at most this fraction of the resident pages.
const CAPACITY_SHARE: u64 = 16;
/// A lane is refilled in this many parts.
const PARTS_PER_WINDOW: u32 = 8;
/// The most adjacent leaves in one fetch: 128 KiB.
const FETCH_PAGES_MAX: u32 = 32;
/// The branches that are requested after the one that the first lane is in.
const BRANCHES_AHEAD: usize = 2;

/// What a forward scan has still to read.
#[derive(Clone, Copy, Debug)]
pub struct Scan<'k> {
    /// The key at which the scan continues.
    pub from: &'k [u8],
    /// The key before which it ends.
    pub end: Option<&'k [u8]>,
    /// The most entries that it is expected to read.
    pub entries_max: u64,
}

/// Looks up what a scan will need for an entry's key and value. Returns about how many pages that is.
pub type Visit<'v> = dyn FnMut(&[u8], &[u8]) -> Result<u32, PageError> + 'v;

/// How far the pages of one scan have been requested.
///
/// Call it at the end of each slice that leaves the scan unfinished. A scan that ends in its first
/// slice then pays nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadAhead(Option<Box<Lanes>>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Lanes {
    lanes: [Lane; 3],
    /// The scan's rank at the last call.
    rank: u64,
    /// The pages of the lanes that the scan has passed.
    passed_pages: u64,
    /// Whether a visit has missed a page, so that the third lane has work.
    has_missed: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Lane {
    /// The parts that the scan has not passed: the rank at which each ends, and its pages.
    parts: VecDeque<(u64, u32)>,
    pages: u32,
}

impl ReadAhead {
    /// Requests the coming leaves and branches.
    #[inline]
    pub fn leaves(&mut self, store: &Store, tree: &Tree, scan: Scan<'_>) {
        if !store.pager().is_complete() {
            self.run(store, tree, scan, None);
        }
    }

    /// As [`ReadAhead::leaves`], and passes coming entries to `visit`. A page that `visit` misses is
    /// requested, and the entry is visited once more later.
    #[inline]
    pub fn entries(&mut self, store: &Store, tree: &Tree, scan: Scan<'_>, visit: &mut Visit<'_>) {
        if !store.pager().is_complete() {
            self.run(store, tree, scan, Some(visit));
        }
    }

    #[inline(never)]
    fn run(&mut self, store: &Store, tree: &Tree, scan: Scan<'_>, visit: Option<&mut Visit<'_>>) {
        if 0 < tree.height && scan.end.is_none_or(|end| scan.from < end) {
            let lanes = self.0.get_or_insert_default();
            store.pager().looking_ahead(|| lanes.refill(store, tree, scan, visit));
        }
    }
}

/// The most pages that one reader of `store` should have requested in advance.
pub(crate) fn window_pages_max(store: &Store) -> u64 {
    (store.pager().capacity() / CAPACITY_SHARE).clamp(1, WINDOW_PAGES_MAX)
}

impl Lanes {
    fn refill(
        &mut self,
        store: &Store,
        tree: &Tree,
        scan: Scan<'_>,
        mut visit: Option<&mut Visit<'_>>,
    ) {
        let Ok(rank) = rank_of(store, tree, scan.from) else { return };
        if rank < std::mem::replace(&mut self.rank, rank) {
            self.lanes = Default::default();
        }
        for (number, lane) in self.lanes.iter_mut().enumerate() {
            self.passed_pages += u64::from(lane.pass(rank));
            let window = (WINDOW_PAGES_MIN + self.passed_pages).min(window_pages_max(store));
            let window = (window as u32 >> number).max(1);
            let visit = match (number, &mut visit) {
                (0, _) => None,
                (_, Some(visit)) if number == 1 || self.has_missed => Some(&mut **visit),
                _ => return,
            };
            let part_pages = window.div_ceil(PARTS_PER_WINDOW);
            if window < lane.pages + part_pages {
                continue;
            }
            let mut walk = Walk {
                store,
                end: scan.end,
                end_rank: rank.saturating_add(scan.entries_max),
                next: lane.parts.back().map_or(rank, |(end, _)| *end),
                lane,
                window,
                part_pages,
                pages: 0,
                visit,
                has_missed: &mut self.has_missed,
                adjacent: AdjacentLeaves::default(),
            };
            walk.page(tree.root, tree.checksum, 0);
            walk.end_part();
            walk.adjacent.request(store);
        }
    }
}

impl Lane {
    /// Drops the parts before `rank`, and returns their pages.
    fn pass(&mut self, rank: u64) -> u32 {
        let before = self.pages;
        while let Some(&(_, pages)) = self.parts.front().filter(|(end, _)| *end <= rank) {
            self.parts.pop_front();
            self.pages -= pages;
        }
        before - self.pages
    }
}

/// The rank of `key`. If its leaf is not in memory, this is the rank of that leaf.
fn rank_of(store: &Store, tree: &Tree, key: &[u8]) -> Result<u64, PageError> {
    let (mut page, mut checksum, mut rank) = (tree.root, tree.checksum, 0);
    for _ in 1..tree.height {
        let branch = Node::new(store.page(page, checksum)?);
        let slot = search_branch(store, branch, key)?;
        rank += branch.summary_before(slot).entries;
        (page, checksum) = branch.child(slot);
    }
    let found =
        store.page(page, checksum).and_then(|leaf| search_leaf(store, Node::new(leaf), key));
    Ok(rank + found.map_or(0, |(slot, _)| slot as u64))
}

/// One refill of a lane. Its methods return `None` when it must stop.
struct Walk<'a, 'v> {
    store: &'a Store,
    end: Option<&'a [u8]>,
    end_rank: u64,
    /// The rank of the first entry that the lane has not covered.
    next: u64,
    lane: &'a mut Lane,
    window: u32,
    part_pages: u32,
    /// The pages of the part that is being filled.
    pages: u32,
    /// `None` in the lane of leaves.
    visit: Option<&'a mut Visit<'v>>,
    has_missed: &'a mut bool,
    adjacent: AdjacentLeaves,
}

impl Walk<'_, '_> {
    /// Covers the subtree whose first entry has `rank`.
    fn page(&mut self, page: PageNumber, checksum: Checksum, mut rank: u64) -> Option<()> {
        let node = Node::new(self.store.page(page, checksum).ok()?);
        if node.level() == 0 {
            return self.leaf(node, rank);
        }
        for slot in 0..node.count() {
            let cell = node.branch_cell(slot);
            let after = rank + cell.summary.entries;
            if self.next < after {
                self.may_enter(cell.key)?;
                if self.visit.is_none() && node.level() == 1 {
                    self.adjacent.add(self.store, cell.child);
                    self.cover(after, 1);
                } else {
                    if self.visit.is_none() && node.level() == 2 {
                        self.request_branches(node, slot + 1, after);
                    }
                    self.page(cell.child, cell.checksum, rank)?;
                }
            }
            rank = after;
        }
        Some(())
    }

    fn leaf(&mut self, leaf: Node<'_>, rank: u64) -> Option<()> {
        for slot in self.next.saturating_sub(rank) as usize..leaf.count() {
            let cell = leaf.leaf_cell(slot);
            self.may_enter(cell.key)?;
            let visit = self.visit.as_mut()?;
            let visited = full_key(self.store, cell.key).and_then(|key| visit(key, cell.value));
            *self.has_missed |= visited.is_err();
            let own_pages = u32::from(slot == 0) + cell.key.run.map_or(0, |run| run.pages());
            self.cover(rank + slot as u64 + 1, own_pages + visited.unwrap_or(1));
        }
        Some(())
    }

    /// Whether the lane goes on to entries from `key`.
    fn may_enter(&self, key: StoredKey<'_>) -> Option<()> {
        let is_in_window = self.lane.pages + self.pages < self.window;
        (is_in_window && self.is_in_scan(self.next, key)).then_some(())
    }

    /// A long key that cannot be compared yet counts as part of the scan.
    fn is_in_scan(&self, rank: u64, key: StoredKey<'_>) -> bool {
        let is_past = |end| compare(self.store, key, end).is_ok_and(|order| order.is_ge());
        rank < self.end_rank && !self.end.is_some_and(is_past)
    }

    /// Requests the children of `parent` from `first` on, which has `rank`.
    fn request_branches(&self, parent: Node<'_>, first: usize, mut rank: u64) {
        for cell in (first..parent.count()).take(BRANCHES_AHEAD).map(|at| parent.branch_cell(at)) {
            if !self.is_in_scan(rank, cell.key) {
                return;
            }
            self.store.read_ahead(cell.child, 1);
            rank += cell.summary.entries;
        }
    }

    /// Records that the entries before `rank` are covered, with `pages` more pages.
    fn cover(&mut self, rank: u64, pages: u32) {
        self.next = rank;
        self.pages += pages;
        if self.part_pages <= self.pages {
            self.end_part();
        }
    }

    fn end_part(&mut self) {
        let pages = std::mem::take(&mut self.pages);
        self.lane.pages += pages;
        match self.lane.parts.back_mut() {
            Some((end, _)) if pages == 0 => *end = self.next,
            _ => self.lane.parts.push_back((self.next, pages)),
        }
    }
}

/// Leaves that are adjacent in the file and not requested yet. They share one fetch.
#[derive(Debug, Default)]
pub(super) struct AdjacentLeaves {
    first: PageNumber,
    count: u32,
}

impl AdjacentLeaves {
    /// Adds a leaf if it is missing. Requests the others first unless it can join them.
    pub(super) fn add(&mut self, store: &Store, leaf: PageNumber) {
        if !store.needs_fetch(leaf) {
            return;
        }
        if self.first.0 + u64::from(self.count) != leaf.0 || FETCH_PAGES_MAX <= self.count {
            self.request(store);
            self.first = leaf;
        }
        self.count += 1;
    }

    pub(super) fn request(&mut self, store: &Store) {
        let count = std::mem::take(&mut self.count);
        if 0 < count {
            store.read_ahead(self.first, count);
        }
    }
}
