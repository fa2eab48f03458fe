//! Deletes the keys of a range, one B+tree leaf at a time.
//!
//! A deletion of a million keys is a single log entry that blocks all other writes, so it must be
//! fast. One edit of a leaf therefore marks all of that leaf's keys in the range as deleted.
//!
//! Invariants:
//! - A deletion can pause between leaves. It writes the same pages wherever it pauses, so all
//!   replicas end with identical pages.

use api::DeleteRangeRequest;

use crate::mvcc::trees::{ChangeSink, Scratch, Trees};
use crate::mvcc::version::{KeyRef, Position, Record, Version};
use crate::page::map::PageError;
use crate::page::node::{LeafCell, Node};
use crate::tree::read_ahead::{ReadAhead, Scan};
use crate::tree::{EntryFlags, Location};

/// The result of deleting from one leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeafDeletion {
    /// The number of live keys deleted, each of which used one position.
    pub(crate) deleted: u32,
    /// The number of entries examined.
    pub(crate) entries: u32,
}

/// Advances `key` to the next live key of a deletion that ends at `end`, and returns whether there is one.
pub(crate) fn next_live_key(
    trees: &Trees,
    delete: &DeleteRangeRequest<'_>,
    key: &mut Vec<u8>,
    end: Option<&[u8]>,
) -> Result<bool, PageError> {
    if delete.range_end.is_empty() {
        return Ok(trees.live(key)?.is_some());
    }
    let search = || {
        let mut cursor = trees.keys.cursor(&trees.store);
        let is_found = cursor.seek_at_or_after(key)?
            && (cursor.flags().has_weight || cursor.next_weighted(end)?);
        is_found.then(|| cursor.key()).transpose()
    };
    let next = search().inspect_err(|_| read_ahead(trees, key, end))?;
    let next = next.filter(|next| end.is_none_or(|end| *next < end));
    Ok(next.inspect(|next| (*next).clone_into(key)).is_some())
}

/// Requests the next leaves of a deletion that has missed a page.
pub(super) fn read_ahead(trees: &Trees, from: &[u8], end: Option<&[u8]>) {
    let scan = Scan { from, end, entries_max: u64::MAX };
    ReadAhead::default().leaves(&trees.store, &trees.keys, scan);
}

/// Deletes the live keys from `key`, which must be live, up to `end` or the end of its leaf.
/// The deletions get consecutive positions starting at `from`. Sets `last_key` to the last key
/// examined.
pub(crate) fn delete_leaf(
    trees: &mut Trees,
    from: Position,
    key: &[u8],
    end: Option<&[u8]>,
    sink: &mut dyn ChangeSink,
    last_key: &mut Vec<u8>,
) -> Result<LeafDeletion, PageError> {
    assert!(trees.compact_revision < from.main && end.is_none_or(|end| key < end));
    let mut scratch = trees.scratch.take().unwrap_or_default();
    let mut location = Location::default();
    let leaf = trees.keys.locate_leaf(&trees.store, key, &mut location)?;
    scratch.leaf.clear();
    scratch.leaf.extend_from_slice(leaf);
    let deleted = delete_leaf_with(trees, &mut location, from, end, sink, last_key, &mut scratch);
    trees.scratch = Some(scratch);
    deleted
}

fn delete_leaf_with(
    trees: &mut Trees,
    location: &mut Location,
    from: Position,
    end: Option<&[u8]>,
    sink: &mut dyn ChangeSink,
    last_key: &mut Vec<u8>,
    scratch: &mut Scratch,
) -> Result<LeafDeletion, PageError> {
    let Scratch { version, record, leaf, cells, .. } = scratch;
    let leaf = Node::new(leaf);
    let mut deleted = 0;
    cells.clear();
    for slot in location.slot()..leaf.count() {
        let cell = leaf.leaf_cell(slot);
        let key = trees.keys.full_key(&trees.store, cell.key)?;
        if end.is_some_and(|end| end <= key) {
            break;
        }
        last_key.clear();
        last_key.extend_from_slice(key);
        let replaced = Version::decode(cell.value);
        if replaced.is_tombstone() {
            cells.push_leaf(&cell);
            continue;
        }
        let sub = from.sub.checked_add(deleted).expect("fewer than 2^32 changes");
        let at = Position { sub, ..from };
        trees.notify_sink(at, key, None, Some(&replaced), sink)?;
        record_deletion(trees, at, last_key, &cell, &replaced, [version, record])?;
        cells.push_leaf(&LeafCell { value: version, flags: TOMBSTONE_FLAGS, ..cell });
        deleted += 1;
    }
    assert!(0 < deleted, "the first key is live");
    trees.last_deletion = from.main;
    let entries = cells.len() as u32;
    trees.keys.replace_run(&mut trees.store, location, cells, -i64::from(deleted))?;
    Ok(LeafDeletion { deleted, entries })
}

/// Encodes a key's tombstone, appends its event and detaches its lease. The caller updates the
/// keys tree.
fn record_deletion(
    trees: &mut Trees,
    at: Position,
    key: &[u8],
    cell: &LeafCell<'_>,
    replaced: &Version<'_>,
    [version_bytes, record_bytes]: [&mut Vec<u8>; 2],
) -> Result<(), PageError> {
    assert!(replaced.at < at);
    let chain = trees.chain_after(Some(replaced))?;
    Version { at, chain, content: None }.encode(version_bytes);
    let record = Record {
        key: cell.key.run.map_or(KeyRef::Inline(key), KeyRef::Run),
        depth: chain.depth,
        jump: trees.jump_of_event(&chain),
        is_deletion: true,
        content: None,
        undo: None,
    };
    record.encode(cell.value, record_bytes);
    let flags = EntryFlags { has_weight: false, visit: Record::needs_visit(true, Some(replaced)) };
    let Trees { store, history, edge, .. } = trees;
    edge.append(history, store, &at.to_key(), [record_bytes.as_slice(), &[]], flags)?;
    let lease = replaced.content.map_or(0, |content| content.lease);
    trees.move_attachment(key, lease, 0)
}

/// A tombstone has weight 0.
const TOMBSTONE_FLAGS: EntryFlags = EntryFlags { has_weight: false, visit: false };
