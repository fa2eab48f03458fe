//! Validates a page received in a snapshot and extracts its *links*. A link refers to a child page
//! or to an overflow run (consecutive pages that hold a long key or value).
//!
//! The sender is not trusted. It supplies the checksums as well as the pages, so a matching
//! checksum does not prove that a page is well formed.
//!
//! Invariants:
//! - A link carries the checksum that the parent page records for the linked page or run.
//! - An accepted page has the kind, level and page number that its parent requires, and is
//!   structurally valid.
//! - All links of an accepted page point to pages within the snapshot's page file.
//!
//! Source: `docs/format/page.md` and `docs/format/versions.md`.

use std::ops::Range;

use zerocopy::FromBytes;

use crate::mvcc::verify::check_owned_run;
use crate::page::check::{Malformed, check_node};
use crate::page::layout::{PAGE_HEADER_BYTES, PageKind, PageRef, RunRef, header};
use crate::page::limits::{BITMAP_PAGES, INDEX_BITMAPS, RUN_PAGES_MAX, TREE_HEIGHT_MAX};
use crate::page::map::{Checksum, PAGE_SIZE_BYTES, PageNumber, checksum};
use crate::page::meta::Meta;
use crate::page::node::{Node, StoredKey};

/// A request for a page or a run of pages with a given checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunRequest {
    /// Its first page.
    pub first: PageNumber,
    /// The number of pages, at least 1.
    pub count: u32,
    /// xxh3 of all its bytes.
    pub checksum: Checksum,
}

impl RunRequest {
    /// The numbers of its pages.
    pub fn pages(&self) -> Range<u64> {
        self.first.0..self.first.0 + u64::from(self.count)
    }

    /// Whether `bytes` are the requested content.
    pub fn matches(&self, bytes: &[u8]) -> bool {
        bytes.len() == self.count as usize * PAGE_SIZE_BYTES && checksum(bytes) == self.checksum
    }
}

/// The role that a parent expects a page to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageRole {
    /// A page of one of the trees.
    Tree { tree: u8, level: u8 },
    /// An overflow run, which has no structure.
    Run,
    /// A freelist index page that refers to this many bitmap pages.
    Index { bitmaps: u16 },
    /// A freelist bitmap page.
    Bitmap,
    /// A page of the list of freed pages.
    Pending,
}

/// A reference to a page or run, with the role that it must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub request: RunRequest,
    pub role: PageRole,
}

/// A page matches its checksum but does not fit its role, or has an invalid link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InvalidPage;

impl Link {
    fn page(page: PageNumber, checksum: Checksum, role: PageRole) -> Link {
        Link { request: RunRequest { first: page, count: 1, checksum }, role }
    }

    fn run(run: &RunRef) -> Link {
        let request =
            RunRequest { first: run.first(), count: run.pages(), checksum: run.checksum() };
        Link { request, role: PageRole::Run }
    }

    /// Whether the target lies within a file of `page_count` pages.
    pub fn is_within(&self, page_count: u64) -> bool {
        let RunRequest { first, count, .. } = self.request;
        2 <= first.0
            && 1 <= count
            && count <= RUN_PAGES_MAX
            && first.0 <= page_count
            && u64::from(count) <= page_count - first.0
    }

    /// The interval in which the page was allocated; `None` for an overflow run, which has no
    /// header.
    pub fn birth(&self, bytes: &[u8]) -> Option<u64> {
        (self.role != PageRole::Run).then(|| header(bytes).birth.get())
    }

    /// Validates the page and returns its links. `bytes` must match this link's checksum.
    pub fn children(&self, bytes: &[u8], page_count: u64) -> Result<Vec<Link>, InvalidPage> {
        assert!(bytes.len() == self.request.count as usize * PAGE_SIZE_BYTES);
        let mut links = Vec::new();
        match self.role {
            PageRole::Run | PageRole::Bitmap if self.matches_role(bytes) => {}
            PageRole::Tree { tree, level } if self.matches_role(bytes) => {
                let node = check_node(bytes).map_err(|Malformed| InvalidPage)?;
                tree_children(node, tree, level, &mut links).map_err(|Malformed| InvalidPage)?;
            }
            PageRole::Index { bitmaps } if self.matches_role(bytes) => {
                let content = &bytes[PAGE_HEADER_BYTES..];
                for reference in content.chunks_exact(PAGE_REF_BYTES).take(bitmaps.into()) {
                    push_reference(read_reference(reference), PageRole::Bitmap, &mut links);
                }
            }
            PageRole::Pending if self.matches_role(bytes) => {
                let content = &bytes[PAGE_HEADER_BYTES..];
                let next = read_reference(&content[..PAGE_REF_BYTES]);
                push_reference(next, PageRole::Pending, &mut links);
            }
            _ => return Err(InvalidPage),
        }
        match links.iter().all(|link| link.is_within(page_count)) {
            true => Ok(links),
            false => Err(InvalidPage),
        }
    }

    fn matches_role(&self, bytes: &[u8]) -> bool {
        let (kind, level) = match self.role {
            PageRole::Run => return true,
            PageRole::Tree { level: 0, .. } => (PageKind::Leaf, 0),
            PageRole::Tree { level, .. } => (PageKind::Branch, level),
            PageRole::Index { .. } => (PageKind::Index, 0),
            PageRole::Bitmap => (PageKind::Bitmap, 0),
            PageRole::Pending => (PageKind::Pending, 0),
        };
        let header = header(bytes);
        header.page.get() == self.request.first.0
            && header.kind == kind as u8
            && header.level == level
    }
}

/// The links of a meta page: the roots of the trees and of the freelist.
pub(super) fn roots(meta: &Meta) -> Result<Vec<Link>, InvalidPage> {
    let mut links = Vec::new();
    for (tree, root) in meta.roots().enumerate() {
        let Some(level) = root.height.checked_sub(1) else { continue };
        if TREE_HEIGHT_MAX < root.height.into() {
            return Err(InvalidPage);
        }
        let role = PageRole::Tree { tree: tree as u8, level };
        links.push(Link::page(root.root, root.checksum, role));
    }
    let bitmaps = meta.page_count.div_ceil(BITMAP_PAGES) as usize;
    for (slot, reference) in meta.indexes[..bitmaps.div_ceil(INDEX_BITMAPS)].iter().enumerate() {
        let count = INDEX_BITMAPS.min(bitmaps - slot * INDEX_BITMAPS);
        push_reference(*reference, PageRole::Index { bitmaps: count as u16 }, &mut links);
    }
    push_reference(meta.pending, PageRole::Pending, &mut links);
    match links.iter().all(|link| link.is_within(meta.page_count)) {
        true => Ok(links),
        false => Err(InvalidPage),
    }
}

fn tree_children(
    node: Node<'_>,
    tree: u8,
    level: u8,
    links: &mut Vec<Link>,
) -> Result<(), Malformed> {
    let key_run = |key: StoredKey<'_>| key.run.map(|run| Link::run(&run));
    for slot in 0..node.count() {
        if level == 0 {
            let cell = node.leaf_cell(slot);
            links.extend(key_run(cell.key));
            let owned = check_owned_run(tree.into(), cell.key.inline, cell.value)?;
            links.extend(owned.map(|run| Link::run(&run)));
        } else {
            let cell = node.branch_cell(slot);
            links.extend(key_run(cell.key));
            let role = PageRole::Tree { tree, level: level - 1 };
            links.push(Link::page(cell.child, cell.checksum, role));
        }
    }
    Ok(())
}

fn push_reference(reference: PageRef, role: PageRole, links: &mut Vec<Link>) {
    if !reference.is_none() {
        links.push(Link::page(reference.page(), reference.checksum(), role));
    }
}

fn read_reference(bytes: &[u8]) -> PageRef {
    PageRef::read_from_bytes(bytes).expect("the caller cut a reference's size")
}

const PAGE_REF_BYTES: usize = size_of::<PageRef>();

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::page::layout::start_page;
    use crate::page::node::{EntryFlags, LeafCell, maybe_insert_leaf};

    fn link(role: PageRole) -> Link {
        Link::page(PageNumber(9), Checksum(0), role)
    }

    fn page(kind: PageKind, level: u8) -> Vec<u8> {
        let mut page = vec![0; PAGE_SIZE_BYTES];
        start_page(&mut page, PageNumber(9), 3, kind, level);
        page
    }

    /// A structurally valid leaf with arbitrary values.
    fn leaf(values: &[Vec<u8>]) -> Vec<u8> {
        let mut page = page(PageKind::Leaf, 0);
        for (slot, value) in values.iter().enumerate() {
            let key = StoredKey { inline: &[b'M', slot as u8], run: None };
            let cell = LeafCell { key, value, flags: EntryFlags::default() };
            assert!(maybe_insert_leaf(&mut page, slot, &cell));
        }
        page
    }

    #[test]
    fn entries_that_do_not_fit_their_tree_are_invalid() {
        let leaf = leaf(&[vec![3, 1, 2, 3]]);
        for tree in 0..5 {
            let found = link(PageRole::Tree { tree, level: 0 }).children(&leaf, 100);
            assert_eq!(found, Err(InvalidPage), "tree {tree}");
        }
        assert_eq!(
            link(PageRole::Tree { tree: 0, level: 1 }).children(&leaf, 100),
            Err(InvalidPage)
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

        #[test]
        fn arbitrary_entries_never_make_a_receiver_panic(
            values in proptest::collection::vec(
                proptest::collection::vec(prop_oneof![0_u8..64, any::<u8>()], 0..120), 1..20),
            tree in 0_u8..5,
        ) {
            let _ = link(PageRole::Tree { tree, level: 0 }).children(&leaf(&values), 100);
        }

        #[test]
        fn arbitrary_pages_never_make_a_receiver_panic(
            bytes in proptest::collection::vec(any::<u8>(), PAGE_SIZE_BYTES),
            role in 0_usize..5,
        ) {
            let (kind, level, role) = [
                (PageKind::Leaf, 0, PageRole::Tree { tree: 0, level: 0 }),
                (PageKind::Branch, 3, PageRole::Tree { tree: 1, level: 3 }),
                (PageKind::Index, 0, PageRole::Index { bitmaps: u16::MAX }),
                (PageKind::Bitmap, 0, PageRole::Bitmap),
                (PageKind::Pending, 0, PageRole::Pending),
            ][role];
            let mut bytes = bytes;
            bytes[8..26].copy_from_slice(&page(kind, level)[8..26]);
            let _ = link(role).children(&bytes, 100);
        }
    }
}
