//! A consistency check of a whole store. It is slow and meant for simulations and tests.
//!
//! A long key or value is stored in pages of its own, an *overflow run*. Past changes are stored as
//! events in the *history tree*. The check verifies that:
//! - every page is reached exactly once from the tree roots;
//! - each overflow run is owned by exactly one tree entry;
//! - each byte of the values tree belongs to exactly one version or is listed as garbage, and each
//!   stored CRC matches its value;
//! - the history tree refers only to overflow runs that have an owner;
//! - the stored key versions agree with the history tree, with each lease's list of keys, and with
//!   the flags of the tree entries.

use std::collections::BTreeMap;

use api::VersionLayout;

use super::compaction::sweep::garbage_span;
use super::trees::Trees;
use super::version::{
    Content, KeyRef, Position, Record, ValueRef, Version, check_record, check_version,
};
use crate::lease;
use crate::members;
use crate::page::check::Malformed;
use crate::page::layout::RunRef;
use crate::page::map::PageError;
use crate::tree::extents::{self, address_of};
use crate::tree::{Tree, verify};

/// Runs by their first page.
type Runs = BTreeMap<u64, RunRef>;

/// Indexes of the trees among the roots. Range tombstones follow them and have the format of the
/// keys tree.
pub(crate) const KEYS: usize = 0;
pub(crate) const HISTORY: usize = 1;
pub(crate) const SYSTEM: usize = 2;
pub(crate) const VALUES: usize = 3;
pub(crate) const GARBAGE: usize = 4;

/// Panics if an invariant is violated.
pub(crate) fn verify(trees: &Trees) -> Result<(), PageError> {
    let mut owned = Runs::new();
    let open = (HISTORY, trees.edge.uncounted_entries());
    verify::verify_open(&trees.store, &trees.roots(), open, &mut |entry, runs| {
        let first = runs.len();
        match owned_run(entry.tree, entry.key, entry.value) {
            Some(run) => runs.push(run),
            None => assert!(!holds_versions(entry.tree) || !entry.flags.visit),
        }
        for run in &runs[first..] {
            let other = owned.insert(run.first().0, *run);
            assert!(other.is_none(), "a run has two owners");
        }
    })?;
    let mut long_keys = Runs::new();
    let mut newest = BTreeMap::new();
    let mut last_revision = 0;
    for tombstone in &trees.range_tombstones {
        let is_going = tombstone.revision < trees.first_event_revision();
        assert!(last_revision < tombstone.revision && (is_going || 0 < tombstone.keys.weight));
        last_revision = tombstone.revision;
        verify_keys(trees, &tombstone.keys, Some(tombstone.revision), &mut long_keys, &mut newest)?;
    }
    verify_keys(trees, &trees.keys, None, &mut long_keys, &mut newest)?;
    verify_attachments(trees)?;
    verify_values(trees)?;
    verify_history(trees, &owned, &long_keys, &newest)
}

/// Whether the tree at this root index is the keys tree or a range tombstone.
fn holds_versions(tree: usize) -> bool {
    tree == KEYS || GARBAGE < tree
}

/// The overflow run that an entry's value owns. A prefix of the key is enough.
pub(crate) fn owned_run(tree: usize, key: &[u8], value: &[u8]) -> Option<RunRef> {
    match tree {
        HISTORY => Record::decode(value).undo.and_then(|version| version.run()),
        SYSTEM => members::owned_run(key, value),
        VALUES | GARBAGE => None,
        _ => Version::decode(value).run(),
    }
}

/// Like [`owned_run`], for an untrusted entry.
///
/// # Errors
/// [`Malformed`] if the entry is not valid for that tree.
pub(crate) fn check_owned_run(
    tree: usize,
    key: &[u8],
    value: &[u8],
) -> Result<Option<RunRef>, Malformed> {
    let is_valid = match tree {
        HISTORY => check_record(value),
        SYSTEM => members::check_owned_run(key, value),
        VALUES => key.len() == size_of::<u64>(),
        GARBAGE => key.len() == size_of::<u64>() && value.len() == key.len() && value < key,
        _ => check_version(value),
    };
    if is_valid { Ok(owned_run(tree, key, value)) } else { Err(Malformed) }
}

/// Checks the keys tree or a range tombstone, and records the position of each key's newest
/// version.
fn verify_keys(
    trees: &Trees,
    tree: &Tree,
    deleted_at: Option<i64>,
    long_keys: &mut Runs,
    newest: &mut BTreeMap<Vec<u8>, Vec<Position>>,
) -> Result<(), PageError> {
    let mut cursor = tree.cursor(&trees.store);
    let mut on_entry = cursor.seek_first()?;
    while on_entry {
        let (key, version) = (cursor.key()?, Version::decode(cursor.value()));
        assert!(cursor.flags().has_weight != version.is_tombstone());
        let found = tree.get(&trees.store, key)?.map(Version::decode);
        assert!(found.is_some_and(|found| found.at == version.at), "a search finds its key");
        assert!(
            deleted_at.is_none_or(|deleted_at| version.at.main < deleted_at),
            "a range tombstone is newer than its versions"
        );
        let positions = newest.entry(key.to_vec()).or_default();
        assert!(
            positions.last().is_none_or(|last| *last < version.at),
            "a key's versions ascend from tree to tree"
        );
        positions.push(version.at);
        if let Some(run) = cursor.key_run() {
            long_keys.insert(run.first().0, run);
        }
        if trees.first_event_revision() <= version.at.main {
            let record = trees.record(version.at)?;
            assert!(trees.event_key(record.key)? == key);
        } else if version.is_tombstone() && deleted_at.is_none() {
            // A tombstone stays until the compaction step that removes its event.
            let event = trees.history.get(&trees.store, &version.at.to_key())?;
            assert!(event.is_some(), "a tombstone outlived its event");
        }
        on_entry = cursor.next()?;
    }
    Ok(())
}

/// Checks that no byte of a packed value is missing, leaked or shared, and the CRCs of all values.
fn verify_values(trees: &Trees) -> Result<(), PageError> {
    let (mut stored, mut owned, mut live_bytes) = (Vec::new(), Vec::new(), 0);
    for (index, tree) in trees.roots().iter().enumerate().filter(|(index, _)| *index != SYSTEM) {
        let mut cursor = tree.cursor(&trees.store);
        let mut on_entry = cursor.seek_first()?;
        while on_entry {
            let (entry, mut version) = (cursor.value(), None);
            match index {
                VALUES => {
                    let start = address_of(cursor.key()?);
                    stored.push(start..start + entry.len() as u64);
                }
                GARBAGE => owned.push(garbage_span(cursor.key()?, entry)),
                HISTORY => version = Record::decode(entry).undo,
                _ => version = Some(Version::decode(entry)),
            }
            if let Some(Content { value, .. }) = version.and_then(|version| version.content)
                && let Some(crc) = value.crc()
            {
                let found = crc32c::crc32c(trees.value(value, &mut Vec::new())?);
                assert!(found == crc, "a value differs from its CRC");
                if let ValueRef::Packed(packed) = value {
                    owned.push(packed.span());
                    live_bytes += u64::from(packed.size_bytes);
                }
            }
            on_entry = cursor.next()?;
        }
    }
    extents::join(&mut stored);
    extents::join(&mut owned);
    assert!(stored == owned, "the values tree has other bytes than the values and the garbage");
    assert!(stored.last().is_none_or(|last| last.end <= trees.packing.next_address));
    assert!(live_bytes == trees.packing.live_bytes);
    let stored_bytes: u64 = stored.iter().map(|span| span.end - span.start).sum();
    assert!(trees.sweeps.garbage_bytes <= stored_bytes - live_bytes);
    Ok(())
}

/// Checks that live keys are attached to their leases, and that any other attachment is of a key
/// under a range tombstone.
fn verify_attachments(trees: &Trees) -> Result<(), PageError> {
    let mut cursor = trees.keys.cursor(&trees.store);
    let mut on_entry = cursor.seek_first()?;
    while on_entry {
        let content = Version::decode(cursor.value()).content;
        if let Some(Content { lease, .. }) = content.filter(|content| content.lease != 0) {
            let key = cursor.key()?;
            let attached = lease::is_attached(&trees.store, &trees.system, lease, key)?;
            assert!(attached, "a key with a lease is attached to it");
        }
        on_entry = cursor.next()?;
    }
    for lease in lease::all(&trees.store, &trees.system)? {
        let mut keys = Vec::new();
        let mut sink = |key: &[u8]| keys.push(key.to_vec());
        lease::for_each_key(&trees.store, &trees.system, lease.id, &mut sink)?;
        for key in keys {
            let mut is_named = trees.is_leased_by(lease.id, &key)?;
            for tombstone in &trees.range_tombstones {
                let version = tombstone.keys.get(&trees.store, &key)?.map(Version::decode);
                let content = version.and_then(|version| version.content);
                is_named |= content.is_some_and(|content| content.lease == lease.id);
            }
            assert!(
                is_named,
                "an attached key names its lease, or did so before a range tombstone"
            );
        }
    }
    Ok(())
}

fn verify_history(
    trees: &Trees,
    owned: &Runs,
    long_keys: &Runs,
    newest: &BTreeMap<Vec<u8>, Vec<Position>>,
) -> Result<(), PageError> {
    let is_in = |runs: &Runs, run: RunRef| runs.get(&run.first().0) == Some(&run);
    let mut cursor = trees.history.cursor(&trees.store);
    let mut on_entry = cursor.seek_first()?;
    while on_entry {
        let at = Position::from_key(cursor.key()?);
        let record = Record::decode(cursor.value());
        let visit = Record::needs_visit(record.is_deletion, record.undo.as_ref());
        assert!(cursor.flags().visit == visit && !cursor.flags().has_weight);
        if let Some(Content { value: ValueRef::Run(run), .. }) = record.content {
            assert!(is_in(owned, run), "an event borrows a value that no one owns");
        }
        if let KeyRef::Run(run) = record.key {
            assert!(is_in(long_keys, run), "an event borrows a key that no one owns");
        }
        assert!(record.undo.is_none_or(|undo| undo.at < at));
        let key = trees.event_key(record.key)?;
        assert!(match trees.version_layout {
            VersionLayout::FullEvents =>
                record.content.is_some() || record.is_deletion || trees.is_packing,
            _ => record.content.is_none(),
        });
        if !record.is_deletion && trees.first_event_revision() <= at.main {
            let content = trees.content_of(key, at)?;
            assert!(record.content.is_none_or(|repeated| repeated == content));
        }
        let newest = newest.get(key).and_then(|newest| newest.last());
        assert!(newest.is_some_and(|newest| at <= *newest), "an event's key has no entry");
        let is_range_tombstone =
            trees.range_tombstones.iter().any(|tombstone| tombstone.revision == at.main);
        assert!(!is_range_tombstone, "the revision of a range tombstone has no other events");
        on_entry = cursor.next()?;
    }
    Ok(())
}
