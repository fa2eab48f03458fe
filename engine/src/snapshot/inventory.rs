//! Records which pages the receiver of a snapshot has, in about 23 bytes per page.
//!
//! A run of pages is either *staged* (received and written to the staging file) or *local* (found in
//! the receiver's own page file, with everything below it). The links of a staged run are kept too,
//! so that a walk of a newer checkpoint can pass through it without reading it again.
//!
//! Invariants:
//! - Staged runs do not overlap. A new run displaces those that it overwrites.
//! - The table grows and is freed in chunks, so no call takes long however large the store is.

use std::collections::BTreeMap;

use super::RunRequest;
use super::link::{Link, PageRole};
use crate::page::limits::{PAGES_MAX, RUN_PAGES_MAX};
use crate::page::map::{Checksum, PageNumber};

/// The pages that one chunk describes.
const CHUNK_PAGES: usize = 4_096;
/// The most chunks that one call frees.
const CHUNKS_FREED_MAX: usize = 64;
/// An estimate of what the map and the allocator add to each list of children.
const CHILDREN_OVERHEAD_BYTES: usize = 64;

const _: () = assert!(PAGES_MAX <= u32::MAX as u64 && RUN_PAGES_MAX <= u16::MAX as u32);

#[derive(Debug, Default)]
pub(super) struct Inventory {
    chunks: Vec<Option<Box<Chunk>>>,
    /// The chunks of a cleared table that have not been freed yet.
    retired: Vec<Option<Box<Chunk>>>,
    /// The memory of all chunks, retired ones included.
    chunks_size_bytes: usize,
}

#[derive(Debug)]
struct Chunk {
    staged: [Staged; CHUNK_PAGES],
    /// The checksum of the staged or local run that begins at each page.
    checksums: [Checksum; CHUNK_PAGES],
    /// The first pages of local runs.
    local: Bits,
    /// The staged pages that the current walk has reached.
    reached: Bits,
    /// The links of the staged runs that have any, by first page.
    children: BTreeMap<u64, Children>,
}

/// What the staging file holds at a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Staged {
    Nothing,
    First,
    /// A later page of a run.
    Rest,
}

#[derive(Debug)]
struct Bits([u64; CHUNK_PAGES / 64]);

#[derive(Debug)]
struct Children {
    /// The role of every child that is not an overflow run.
    role: PageRole,
    links: Box<[PackedLink]>,
}

#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed)]
struct PackedLink {
    checksum: u64,
    first: u32,
    /// The length of an overflow run, or 0 for a page with a role.
    run_pages: u16,
}

impl Bits {
    const NONE: Bits = Bits([0; CHUNK_PAGES / 64]);

    fn get(&self, at: usize) -> bool {
        self.0[at / 64] >> (at % 64) & 1 == 1
    }

    fn set(&mut self, at: usize, is_set: bool) {
        self.0[at / 64] = self.0[at / 64] & !(1 << (at % 64)) | u64::from(is_set) << (at % 64);
    }
}

impl Children {
    fn pack(links: &[Link]) -> Children {
        let mut roles = links.iter().map(|link| link.role).filter(|role| *role != PageRole::Run);
        let role = roles.next().unwrap_or(PageRole::Run);
        assert!(roles.all(|other| other == role), "the children of a page are on one level");
        let pack = |Link { request, role }: &Link| PackedLink {
            checksum: request.checksum.0,
            first: request.first.0 as u32,
            run_pages: if *role == PageRole::Run { request.count as u16 } else { 0 },
        };
        Children { role, links: links.iter().map(pack).collect() }
    }

    fn unpack(&self) -> impl DoubleEndedIterator<Item = Link> {
        self.links.iter().map(|&PackedLink { checksum, first, run_pages }| Link {
            request: RunRequest {
                first: PageNumber(first.into()),
                count: run_pages.max(1).into(),
                checksum: Checksum(checksum),
            },
            role: if run_pages == 0 { self.role } else { PageRole::Run },
        })
    }

    fn size_bytes(&self) -> usize {
        size_of_val(&*self.links) + CHILDREN_OVERHEAD_BYTES
    }
}

impl Inventory {
    /// The chunk that describes a page, and the page's place in it.
    fn find(&self, page: u64) -> Option<(&Chunk, usize)> {
        let chunk = self.chunks.get(page as usize / CHUNK_PAGES)?.as_deref()?;
        Some((chunk, page as usize % CHUNK_PAGES))
    }

    fn find_or_add(&mut self, page: u64) -> (&mut Chunk, usize) {
        assert!(page < PAGES_MAX);
        let number = page as usize / CHUNK_PAGES;
        if self.chunks.len() <= number {
            self.chunks.resize_with(number + 1, || None);
        }
        let chunk = self.chunks[number].get_or_insert_with(|| {
            self.chunks_size_bytes += size_of::<Chunk>();
            Box::new(Chunk {
                staged: [Staged::Nothing; CHUNK_PAGES],
                checksums: [Checksum(0); CHUNK_PAGES],
                local: Bits::NONE,
                reached: Bits::NONE,
                children: BTreeMap::new(),
            })
        });
        (chunk, page as usize % CHUNK_PAGES)
    }

    fn staged_at(&self, page: u64) -> Staged {
        self.find(page).map_or(Staged::Nothing, |(chunk, at)| chunk.staged[at])
    }

    pub fn is_staged(&self, run: RunRequest) -> bool {
        let is_first = |(chunk, at): (&Chunk, usize)| {
            chunk.staged[at] == Staged::First && chunk.checksums[at] == run.checksum
        };
        let rest = (run.first.0 + 1..).take_while(|page| self.staged_at(*page) == Staged::Rest);
        self.find(run.first.0).is_some_and(is_first) && 1 + rest.count() == run.count as usize
    }

    pub fn is_local(&self, run: RunRequest) -> bool {
        self.find(run.first.0)
            .is_some_and(|(chunk, at)| chunk.local.get(at) && chunk.checksums[at] == run.checksum)
    }

    /// The links of the staged run that begins at `first`.
    pub fn children(&self, first: PageNumber) -> impl DoubleEndedIterator<Item = Link> {
        let children = self.find(first.0).and_then(|(chunk, _)| chunk.children.get(&first.0));
        children.into_iter().flat_map(Children::unpack)
    }

    pub fn add_staged(&mut self, run: RunRequest, children: &[Link]) {
        for page in run.pages() {
            self.unstage(page);
            let (chunk, at) = self.find_or_add(page);
            chunk.staged[at] = if page == run.first.0 { Staged::First } else { Staged::Rest };
            chunk.local.set(at, false);
        }
        let (chunk, at) = self.find_or_add(run.first.0);
        chunk.checksums[at] = run.checksum;
        if !children.is_empty() {
            let children = Children::pack(children);
            let size_bytes = children.size_bytes();
            chunk.children.insert(run.first.0, children);
            self.chunks_size_bytes += size_bytes;
        }
    }

    pub fn add_local(&mut self, run: RunRequest) {
        self.unstage(run.first.0);
        let (chunk, at) = self.find_or_add(run.first.0);
        chunk.checksums[at] = run.checksum;
        chunk.local.set(at, true);
    }

    /// Forgets the staged run that includes `page`, if there is one.
    fn unstage(&mut self, mut page: u64) {
        while self.staged_at(page) == Staged::Rest {
            page -= 1;
        }
        let mut expected = Staged::First;
        while self.staged_at(page) == expected {
            let (chunk, at) = self.find_or_add(page);
            chunk.staged[at] = Staged::Nothing;
            let children = chunk.children.remove(&page);
            self.chunks_size_bytes -= children.as_ref().map_or(0, Children::size_bytes);
            (page, expected) = (page + 1, Staged::Rest);
        }
    }

    /// Records that the walk has reached a staged run. Returns false if it had reached any of its
    /// pages before.
    pub fn reach(&mut self, run: RunRequest) -> bool {
        run.pages().all(|page| {
            let (chunk, at) = self.find_or_add(page);
            let is_new = !chunk.reached.get(at);
            chunk.reached.set(at, true);
            is_new
        })
    }

    /// The reached pages as first page and count, ascending, with adjacent ones merged.
    pub fn reached_runs(&self) -> Vec<(u64, u64)> {
        let mut runs: Vec<(u64, u64)> = Vec::new();
        for (number, chunk) in self.chunks.iter().enumerate() {
            let Some(chunk) = chunk else { continue };
            for (base, mut word) in
                ((number * CHUNK_PAGES) as u64..).step_by(64).zip(chunk.reached.0)
            {
                while word != 0 {
                    let skipped = word.trailing_zeros();
                    let ones = (word >> skipped).trailing_ones();
                    word &= u64::MAX.unbounded_shl(skipped + ones);
                    let (first, count) = (base + u64::from(skipped), u64::from(ones));
                    match runs.last_mut() {
                        Some((last, pages)) if *last + *pages == first => *pages += count,
                        _ => runs.push((first, count)),
                    }
                }
            }
        }
        runs
    }

    pub fn forget_reached(&mut self) {
        self.chunks.iter_mut().flatten().for_each(|chunk| chunk.reached = Bits::NONE);
    }

    pub fn forget_local(&mut self) {
        self.chunks.iter_mut().flatten().for_each(|chunk| chunk.local = Bits::NONE);
    }

    /// Forgets everything. [`Inventory::free_some`] returns the memory.
    pub fn clear(&mut self) {
        self.retired.extend(std::mem::take(&mut self.chunks).into_iter().filter(Option::is_some));
    }

    #[inline]
    pub fn has_retired(&self) -> bool {
        !self.retired.is_empty()
    }

    #[cold]
    pub fn free_some(&mut self) {
        let kept = self.retired.len().saturating_sub(CHUNKS_FREED_MAX);
        for chunk in self.retired.drain(kept..).flatten() {
            let children: usize = chunk.children.values().map(Children::size_bytes).sum();
            self.chunks_size_bytes -= size_of::<Chunk>() + children;
        }
    }

    pub fn size_bytes(&self) -> usize {
        self.chunks_size_bytes + size_of_val(self.chunks.as_slice())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn run(first: u64, count: u32, checksum: u64) -> RunRequest {
        RunRequest { first: PageNumber(first), count, checksum: Checksum(checksum) }
    }

    #[test]
    fn a_page_takes_under_25_bytes_and_the_memory_is_freed_in_pieces() {
        const PAGES: u64 = 300_000;
        const FAN_OUT: u64 = 60;
        let mut inventory = Inventory::default();
        let role = PageRole::Tree { tree: 0, level: 0 };
        for branch in (0..PAGES).step_by(FAN_OUT as usize) {
            let leaves = branch + 1..branch + FAN_OUT;
            let links: Vec<_> =
                leaves.map(|page| Link { request: run(page, 1, page), role }).collect();
            inventory.add_staged(run(branch, 1, branch), &links);
            links.iter().for_each(|link| inventory.add_staged(link.request, &[]));
            assert!(inventory.children(PageNumber(branch)).eq(links));
        }
        let size_bytes = inventory.size_bytes();
        assert!(size_bytes < 25 * PAGES as usize, "{size_bytes} bytes");
        inventory.clear();
        assert!(!inventory.is_staged(run(1, 1, 1)));
        inventory.free_some();
        assert!(inventory.has_retired() && inventory.size_bytes() < size_bytes / 2);
        inventory.free_some();
        assert_eq!((inventory.has_retired(), inventory.size_bytes()), (false, 0));
    }

    proptest! {
        /// The runs lie on both sides of a chunk's end.
        #[test]
        fn a_run_is_staged_until_another_overlaps_it(
            added in proptest::collection::vec((3_990..4_200_u64, 1..80_u32, any::<bool>()), 1..30),
        ) {
            let mut inventory = Inventory::default();
            let (mut all, mut kept) = (Vec::new(), Vec::<RunRequest>::new());
            for (checksum, (first, count, is_local)) in (0..).zip(added) {
                let new = run(first, if is_local { 1 } else { count }, checksum);
                kept.retain(|old| old.pages().all(|page| !new.pages().contains(&page)));
                if is_local {
                    inventory.add_local(new);
                } else {
                    inventory.add_staged(new, &[Link { request: new, role: PageRole::Run }]);
                    kept.push(new);
                }
                prop_assert_eq!(inventory.is_local(new), is_local);
                all.push(new);
            }
            for old in all {
                prop_assert_eq!(inventory.is_staged(old), kept.contains(&old));
                let longer = RunRequest { count: old.count + 1, ..old };
                prop_assert!(!inventory.is_staged(longer));
            }
            for old in &kept {
                prop_assert!(inventory.children(old.first).map(|link| link.request).eq([*old]));
                prop_assert!(inventory.reach(*old) && !inventory.reach(*old));
            }
            let runs = inventory.reached_runs();
            prop_assert!(runs.is_sorted_by(|one, next| one.0 + one.1 < next.0));
            let pages: BTreeSet<u64> = kept.iter().flat_map(|old| old.pages()).collect();
            prop_assert!(runs.iter().flat_map(|(first, count)| *first..first + count).eq(pages));
        }
    }
}
