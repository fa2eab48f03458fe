//! Reads the pages that one change of keys needs if it is the next change: a put, a deletion, or the
//! deletion of a leaf's keys. It reads as few as it can, because each may cost a disk read.
//!
//! Invariant: nothing is changed, and no event is reported.

use api::{KeyValue, PutRequest};

use crate::lease;
use crate::mvcc::trees::{ChangeSink, Trees};
use crate::mvcc::version::{Content, Position, ValueRef, Version};
use crate::page::map::PageError;
use crate::page::node::Node;
use crate::tree::{Location, Misses};

/// What a change reports besides changing the store. Either may need the replaced value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outputs {
    pub(crate) previous: bool,
    pub(crate) event: bool,
}

impl ChangeSink for Outputs {
    fn wants_previous(&self) -> bool {
        self.previous
    }

    fn on_previous(&mut self, _previous: KeyValue<'_>) {}

    fn wants_event(&self) -> bool {
        self.event
    }

    fn on_event(&mut self, _kv: KeyValue<'_>, _prev_kv: Option<KeyValue<'_>>, _deleted: bool) {}
}

/// Reads what a put at position `at` needs.
#[inline(never)]
pub(crate) fn put(
    trees: &Trees,
    at: Position,
    put: &PutRequest<'_>,
    outputs: Outputs,
) -> Result<(), PageError> {
    let mut misses = Misses::default();
    misses.note(append(trees));
    let inserted = trees.keys.preflight_insert(&trees.store, put.key, |replaced| {
        let replaced = replaced.map(Version::decode);
        let old = replaced.and_then(|version| version.content);
        let mut buffer = Vec::new();
        let value = match old {
            Some(old) if put.ignore_value => trees.value(old.value, &mut buffer)?,
            _ => put.value,
        };
        let old_lease = old.map_or(0, |old| old.lease);
        let content = Content {
            create: old.map_or(at.main, |old| old.create),
            version: old.map_or(1, |old| old.version + 1),
            lease: if put.ignore_lease { old_lease } else { put.lease },
            value: ValueRef::Inline(value),
        };
        misses.note(move_attachment(trees, put.key, old_lease, content.lease));
        version_size(trees, at, put.key, Some(content), replaced.as_ref(), outputs)
    });
    misses.note(inserted);
    misses.finish()
}

/// Reads what revoking a lease needs for one of its attachments.
pub(crate) fn revoked_key(
    trees: &Trees,
    at: Position,
    (lease, key): (i64, &[u8]),
    outputs: Outputs,
) -> Result<(), PageError> {
    let mut misses = Misses::default();
    misses.note(append(trees));
    misses.note(move_attachment(trees, key, lease, 0));
    misses.note(trees.keys.preflight_insert(&trees.store, key, |replaced| {
        version_size(trees, at, key, None, replaced.map(Version::decode).as_ref(), outputs)
    }));
    misses.finish()
}

/// Reads what [`super::deletion::delete_leaf`] needs with the same arguments.
#[inline(never)]
pub(crate) fn deleted_leaf(
    trees: &Trees,
    mut at: Position,
    first_key: &[u8],
    end: Option<&[u8]>,
    outputs: Outputs,
) -> Result<(), PageError> {
    let Trees { store, keys, system, .. } = trees;
    let mut location = Location::default();
    let leaf = Node::new(keys.locate_leaf(store, first_key, &mut location)?);
    let (mut misses, mut used_bytes, mut leased) =
        (Misses::default(), leaf.used_bytes(), Vec::new());
    misses.note(append(trees));
    for slot in location.slot()..leaf.count() {
        let cell = leaf.leaf_cell(slot);
        let Some(key) = misses.note(keys.full_key(store, cell.key)) else { continue };
        if end.is_some_and(|end| end <= key) {
            break;
        }
        let replaced = Version::decode(cell.value);
        let Some(content) = replaced.content else { continue };
        if let Some(size) =
            misses.note(version_size(trees, at, key, None, Some(&replaced), outputs))
        {
            used_bytes = used_bytes + size - cell.value.len();
        }
        if content.lease != 0 {
            leased.push(lease::attached_key(content.lease, key));
        }
        at.sub = at.sub.saturating_add(1);
    }
    misses.note(keys.preflight_resize(store, first_key, used_bytes));
    for attachment in &leased {
        misses.note(match leased.len() {
            1 => system.preflight_remove(store, attachment),
            _ => system.preflight_in_batch(store, attachment),
        });
    }
    misses.finish()
}

/// Reads what writing a lease's record needs.
pub(crate) fn lease_record(trees: &Trees, id: i64) -> Result<(), PageError> {
    /// A TTL and the time of the last renewal.
    const RECORD_SIZE_BYTES: usize = 16;
    if id == 0 {
        return Ok(());
    }
    trees.system.preflight_insert(&trees.store, &lease::record_key(id), |_| Ok(RECORD_SIZE_BYTES))
}

/// Reads what appending events needs.
fn append(trees: &Trees) -> Result<(), PageError> {
    if trees.edge.is_open() { Ok(()) } else { trees.history.preflight_append(&trees.store) }
}

fn move_attachment(trees: &Trees, key: &[u8], old: i64, new: i64) -> Result<(), PageError> {
    let Trees { store, system, .. } = trees;
    match (old, new) {
        _ if old == new => Ok(()),
        (0, _) => system.preflight_insert(store, &lease::attached_key(new, key), |_| Ok(0)),
        (_, 0) => system.preflight_remove(store, &lease::attached_key(old, key)),
        _ => {
            let mut misses = Misses::default();
            for id in [old, new] {
                misses.note(system.preflight_in_batch(store, &lease::attached_key(id, key)));
            }
            misses.finish()
        }
    }
}

/// Reads what reporting and linking a new version needs, and returns its size in the keys tree.
fn version_size(
    trees: &Trees,
    at: Position,
    key: &[u8],
    content: Option<Content<'_>>,
    replaced: Option<&Version<'_>>,
    mut outputs: Outputs,
) -> Result<usize, PageError> {
    let notified = trees.notify_sink(at, key, content.as_ref(), replaced, &mut outputs);
    let chain = trees.chain_after(replaced)?;
    notified?;
    // The value or its reference is counted and not copied.
    let value_size = trees.preflight_store(content.map_or(0, |it| it.value.size_bytes()))?;
    let value = ValueRef::Inline(&[]);
    let mut bytes = Vec::with_capacity(128);
    Version { at, chain, content: content.map(|content| Content { value, ..content }) }
        .encode(&mut bytes);
    Ok(bytes.len() + value_size)
}
