//! Validates the structure of an untrusted tree page, so that [`Node`] can read it without
//! panicking.
//!
//! A faulty or malicious member can send a malformed page with a correct checksum. Pages from other
//! members, and pages that `corestone inspect` reads, are therefore checked here first.
//!
//! Invariants:
//! - A valid page keeps all its cells (encoded entries) in its *heap*, the area at the end of the
//!   page.
//! - The heap of a valid page is exactly as large as its cells plus the space left by removed
//!   cells.
//! - All keys of a valid page share a prefix of the length that the page's header states.
//!
//! Source: `docs/format/page.md`.

use super::layout::{
    BRANCH_CELL_FIXED_BYTES, LEAF_CELL_FIXED_BYTES, PAGE_HEADER_BYTES, PageKind, RUN_REF_BYTES,
    RunRef, SLOT_BYTES, header,
};
use super::limits::{EVENT_BYTES_MAX, InlineKeys, PREFIX_BYTES_MAX};
use super::map::PAGE_SIZE_BYTES;
use super::node::{BRANCH_KEY_AT, BRANCH_LONG, BRANCH_VISIT, FLAG_LONG, Node};

/// The bytes are not a valid tree page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// The parts of a cell that validation needs.
struct Cell<'p> {
    key: &'p [u8],
    size_bytes: usize,
}

/// Validates an untrusted tree page.
///
/// These are not checked:
/// - the order of the keys;
/// - the key bytes that are cached in the slots;
/// - the entry counts and flags that a branch stores for its subtrees.
///
/// # Errors
/// [`Malformed`] if the page cannot be read safely.
pub fn check_node(page: &[u8]) -> Result<Node<'_>, Malformed> {
    if page.len() != PAGE_SIZE_BYTES {
        return Err(Malformed);
    }
    is_readable(page).filter(|is| *is).map(|_| Node::new(page)).ok_or(Malformed)
}

/// Returns `None` if a cell is truncated.
fn is_readable(page: &[u8]) -> Option<bool> {
    let header = header(page);
    let is_leaf = header.kind == PageKind::Leaf as u8 && header.level == 0;
    let is_branch = header.kind == PageKind::Branch as u8 && 0 < header.level;
    let count = usize::from(header.count.get());
    let heap_start = usize::from(header.heap_start.get());
    let prefix_size = usize::from(header.prefix_size);
    if !is_leaf && !is_branch
        || is_branch && count == 0
        || PREFIX_BYTES_MAX < prefix_size
        || PAGE_SIZE_BYTES < heap_start
        || heap_start < PAGE_HEADER_BYTES + SLOT_BYTES * count
    {
        return Some(false);
    }
    let slots = page[PAGE_HEADER_BYTES..].chunks_exact(SLOT_BYTES).take(count);
    let (mut used_bytes, mut prefix) = (usize::from(header.garbage.get()), None);
    for (slot, bytes) in slots.enumerate() {
        let start = usize::from(u16::from_le_bytes([bytes[0], bytes[1]]));
        if start < heap_start {
            return Some(false);
        }
        let bytes = page.get(start..)?;
        let cell = if is_leaf { leaf_cell(bytes)? } else { branch_cell(bytes)? };
        used_bytes += cell.size_bytes;
        if is_branch && slot == 0 {
            if cell.size_bytes != BRANCH_CELL_FIXED_BYTES {
                // The first child has no key: it covers everything below the second.
                return Some(false);
            }
            continue;
        }
        let begins = cell.key.get(..prefix_size)?;
        if *prefix.get_or_insert(begins) != begins {
            return Some(false);
        }
    }
    Some(used_bytes == PAGE_SIZE_BYTES - heap_start)
}

fn leaf_cell(bytes: &[u8]) -> Option<Cell<'_>> {
    let (fixed, rest) = bytes.split_first_chunk::<LEAF_CELL_FIXED_BYTES>()?;
    let key_size = usize::from(u16::from_le_bytes([fixed[0], fixed[1]]));
    let value_size = usize::from(u16::from_le_bytes([fixed[2], fixed[3]]));
    let (key, run_size) = checked_key(rest, key_size, fixed[4] & FLAG_LONG != 0)?;
    let content_size = key_size + run_size + value_size;
    let is_valid = key_size <= InlineKeys::WIDE.entry_bytes_max
        && value_size <= EVENT_BYTES_MAX
        && content_size <= rest.len();
    is_valid.then_some(Cell { key, size_bytes: LEAF_CELL_FIXED_BYTES + content_size })
}

fn branch_cell(bytes: &[u8]) -> Option<Cell<'_>> {
    let (fixed, rest) = bytes.split_first_chunk::<BRANCH_CELL_FIXED_BYTES>()?;
    let word = usize::from(u16::from_le_bytes([fixed[BRANCH_KEY_AT], fixed[BRANCH_KEY_AT + 1]]));
    let key_size = word & !(BRANCH_VISIT | BRANCH_LONG);
    let (key, run_size) = checked_key(rest, key_size, word & BRANCH_LONG != 0)?;
    let cell = Cell { key, size_bytes: BRANCH_CELL_FIXED_BYTES + key_size + run_size };
    (key_size <= InlineKeys::WIDE.separator_bytes_max).then_some(cell)
}

/// The inline bytes of a key, and the size of the reference to its overflow run.
fn checked_key(bytes: &[u8], key_size: usize, is_long: bool) -> Option<(&[u8], usize)> {
    let (key, rest) = bytes.split_at_checked(key_size)?;
    if !is_long {
        return Some((key, 0));
    }
    RunRef::decode(rest.get(..RUN_REF_BYTES)?).map(|_| (key, RUN_REF_BYTES))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::page::layout::{header_mut, start_page};
    use crate::page::map::{Checksum, PageNumber};
    use crate::page::node::{
        BranchCell, EntryFlags, LeafCell, StoredKey, Summary, insert_first_child,
        maybe_insert_bytes, maybe_insert_leaf, remove_cell,
    };

    fn page(kind: PageKind, level: u8) -> Vec<u8> {
        let mut page = vec![0; PAGE_SIZE_BYTES];
        start_page(&mut page, PageNumber(9), 3, kind, level);
        page
    }

    fn leaf() -> Vec<u8> {
        let mut page = page(PageKind::Leaf, 0);
        let run = Some(RunRef::new(PageNumber(40), 5_000, Checksum(7)));
        for number in 0..30_u8 {
            let inline = [b"prefix-".as_slice(), &[number; 20]].concat();
            let key = StoredKey { inline: &inline, run: run.filter(|_| number % 5 == 0) };
            let cell = LeafCell { key, value: &[number; 40], flags: EntryFlags::default() };
            assert!(maybe_insert_leaf(&mut page, usize::from(number), &cell));
        }
        remove_cell(&mut page, 11);
        page
    }

    fn branch() -> Vec<u8> {
        let mut page = page(PageKind::Branch, 2);
        for number in 0..30_u8 {
            let inline = [b"pre-".as_slice(), &[number; 9]].concat();
            let cell = BranchCell {
                key: StoredKey { inline: &inline, run: None },
                child: PageNumber(100 + u64::from(number)),
                checksum: Checksum(8),
                summary: Summary { entries: 3, weight: 2, visit: true },
            };
            if number == 0 {
                insert_first_child(&mut page, &cell);
                continue;
            }
            let mut bytes = vec![0; cell.size_bytes()];
            cell.write(&mut bytes);
            assert!(maybe_insert_bytes(&mut page, usize::from(number), &bytes));
        }
        page
    }

    /// Performs every read operation on a page that passed validation.
    fn read_all(node: Node<'_>) {
        assert!(node.used_bytes() <= PAGE_SIZE_BYTES - PAGE_HEADER_BYTES);
        node.summary();
        for slot in 0..node.count() {
            node.cell_bytes(slot);
            let first = usize::from(0 < node.level());
            assert!(slot < first || node.key(slot).inline.starts_with(node.prefix()));
            if node.level() == 0 {
                node.leaf_cell(slot);
            } else {
                node.branch_cell(slot);
                node.child(slot);
            }
        }
    }

    #[test]
    fn valid_pages_pass_and_malformed_ones_do_not() {
        for page in [leaf(), branch(), page(PageKind::Leaf, 0)] {
            read_all(check_node(&page).expect("it is a page"));
            assert!(check_node(&page[..4_095]).is_err());
        }
        assert!(check_node(&page(PageKind::Branch, 1)).is_err(), "a branch has a child");
        assert!(check_node(&page(PageKind::Index, 0)).is_err());
        let mut long = leaf();
        header_mut(&mut long).count.set(u16::MAX);
        assert!(check_node(&long).is_err());
        let mut free = leaf();
        header_mut(&mut free).garbage.set(0);
        assert!(check_node(&free).is_err(), "the garbage count must be exact");
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 4_000, ..ProptestConfig::default() })]

        #[test]
        fn altered_pages_never_make_a_reader_panic(
            changes in proptest::collection::vec((0_usize..PAGE_SIZE_BYTES, any::<u8>()), 0..4),
            in_head in proptest::collection::vec((24_usize..240, any::<u8>()), 0..3),
            is_branch in any::<bool>(),
        ) {
            let mut page = if is_branch { branch() } else { leaf() };
            for (at, byte) in changes.into_iter().chain(in_head) {
                page[at] = byte;
            }
            if let Ok(node) = check_node(&page) {
                read_all(node);
            }
        }

        #[test]
        fn random_bytes_never_make_a_reader_panic(bytes in proptest::collection::vec(any::<u8>(), PAGE_SIZE_BYTES)) {
            let mut bytes = bytes;
            for (kind, level) in [(PageKind::Leaf, 0), (PageKind::Branch, 1)] {
                (bytes[24], bytes[25]) = (kind as u8, level);
                if let Ok(node) = check_node(&bytes) {
                    read_all(node);
                }
            }
        }
    }
}
