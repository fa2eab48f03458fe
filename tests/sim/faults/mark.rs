//! The mark by which a simulated store diverges: a text in the reserved bytes of a page of the system
//! tree, which holds leases, users and members.
//!
//! Copy-on-write preserves the mark, and it changes no response. It moves down the tree when its page
//! splits, and a snapshot takes it to other members.

use engine::page::heap::HeapPages;
use engine::page::layout::{checksum_page, header_mut};
use engine::page::map::{Checksum, PageNumber, checksum};
use engine::page::meta::Meta;
use engine::page::node::{Node, set_child_checksum};

/// The position of the system tree among the roots.
pub(crate) const SYSTEM_TREE: usize = 2;
/// No fault of the product writes these bytes by accident.
const MARK: [u8; 32] = *b"the simulator changed this page.";

/// Marks a page, and returns the checksum that its parent must store.
pub(crate) fn plant(page: &mut [u8]) -> Checksum {
    header_mut(page).reserved = MARK;
    checksum_page(page)
}

/// Removes every mark from a checkpoint, and corrects the checksums above it. Corrupt pages stay as they are.
pub(crate) fn erase(pages: &mut HeapPages, meta: &mut Meta) {
    let tree = &mut meta.trees[SYSTEM_TREE];
    if 0 < tree.height {
        tree.checksum = erase_from(pages, tree.root, tree.checksum).unwrap_or(tree.checksum);
    }
}

/// Returns the new checksum of a subtree's root, if the subtree had a mark.
fn erase_from(pages: &mut HeapPages, number: PageNumber, expected: Checksum) -> Option<Checksum> {
    let mut page = pages.read(number, 1).filter(|page| checksum(page) == expected)?.to_vec();
    let mut has_changed = header_mut(&mut page).reserved == MARK;
    if has_changed {
        header_mut(&mut page).reserved.fill(0);
    }
    let node = Node::new(&page);
    let children = if node.level() == 0 { 0 } else { node.count() };
    for slot in 0..children {
        let (child, expected) = Node::new(&page).child(slot);
        if let Some(changed) = erase_from(pages, child, expected) {
            set_child_checksum(&mut page, slot, changed);
            has_changed = true;
        }
    }
    has_changed.then(|| {
        let changed = checksum_page(&mut page);
        pages.page_mut(number).copy_from_slice(&page);
        changed
    })
}
