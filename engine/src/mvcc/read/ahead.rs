//! Reads ahead of scans over keys and over events: their leaves, the history that old versions are
//! in, and the pages of the values that the scan will return.
//!
//! A scan calls these at the end of each slice that leaves it unfinished.
//!
//! Invariant: reading ahead affects only when pages arrive, never what a scan returns.

use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Record, Version};
use crate::page::map::PageError;
use crate::tree::read_ahead::{ReadAhead, Scan, Visit};

/// After a transaction has missed a page, this many of its further keys are looked up in advance.
pub(crate) const TXN_KEYS_AHEAD: usize = 32;

/// The read-ahead of a scan with a [`KeysAt`](super::keys_at::KeysAt) cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeysAhead {
    /// For the keys tree, and then for each range tombstone that the scan reads.
    trees: Vec<ReadAhead>,
}

impl KeysAhead {
    /// Reads ahead of a scan at `revision`, which must be intact.
    pub(crate) fn run(
        &mut self,
        trees: &Trees,
        revision: i64,
        scan: Scan<'_>,
        needs_value: &dyn Fn(&Version<'_>) -> bool,
    ) {
        if trees.store.pager().is_complete() {
            return;
        }
        let mut visit = |_: &[u8], entry: &[u8]| {
            let newest = Version::decode(entry);
            let version = trees.version_at(newest, revision)?.filter(needs_value);
            let content = version.and_then(|version| version.content);
            let value_pages =
                content.map_or(Ok(0), |content| trees.request_value(content.value))?;
            Ok(u32::from(revision < newest.at.main) + value_pages)
        };
        let scanned = trees.key_trees(revision);
        self.trees.resize_with(scanned.clone().count(), ReadAhead::default);
        for (tree, ahead) in scanned.zip(&mut self.trees) {
            ahead.entries(&trees.store, tree, scan, &mut visit);
        }
    }
}

/// The read-ahead of a scan over events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventsAhead {
    history: ReadAhead,
    tombstone: ReadAhead,
}

impl EventsAhead {
    /// Reads ahead of a scan from `from` through main revision `to`. The scan needs the values of the
    /// keys that it `wants`.
    pub(crate) fn run(
        &mut self,
        trees: &Trees,
        from: Position,
        to: i64,
        wants: &dyn Fn(&[u8]) -> bool,
    ) {
        self.run_with(trees, from, to, None, &mut |at, entry| {
            let (at, record) = (Position::from_key(at), Record::decode(entry));
            let key = trees.event_key(record.key)?;
            if record.is_deletion || at.main < trees.first_event_revision() || !wants(key) {
                return Ok(0);
            }
            Ok(match record.content {
                Some(content) => trees.read_value_ahead(content.value),
                None => 1 + trees.request_value(trees.content_of(key, at)?.value)?,
            })
        });
    }

    /// Like [`EventsAhead::run`], for a scan that needs the replaced versions that it `wants`.
    pub(crate) fn run_for_replaced(
        &mut self,
        trees: &Trees,
        from: Position,
        to: i64,
        wants: &dyn Fn(&Version<'_>) -> bool,
    ) {
        let value_ahead = |replaced: Option<Version<'_>>| {
            let content = replaced.filter(wants).and_then(|version| version.content);
            content.map_or(0, |content| trees.read_value_ahead(content.value))
        };
        let mut on_deleted = |_: &[u8], entry: &[u8]| Ok(value_ahead(Some(Version::decode(entry))));
        self.run_with(trees, from, to, Some(&mut on_deleted), &mut |_, entry| {
            let record = Record::decode(entry);
            trees.event_key(record.key)?;
            Ok(value_ahead(record.undo))
        });
    }

    /// Visits the coming entries of history, and those of the range tombstone that the scan is in.
    fn run_with(
        &mut self,
        trees: &Trees,
        from: Position,
        to: i64,
        on_deleted: Option<&mut Visit<'_>>,
        on_event: &mut Visit<'_>,
    ) {
        let store = &trees.store;
        if store.pager().is_complete() || from.main < trees.first_event_revision().max(0) {
            return;
        }
        if let Some(tombstone) = trees.range_tombstones.iter().find(|it| it.revision == from.main) {
            let _: Result<(), PageError> = store.pager().looking_ahead(|| {
                let mut cursor = tombstone.keys.cursor(store);
                if cursor.seek_weight(from.sub.into())? {
                    let scan = Scan { from: cursor.key()?, end: None, entries_max: u64::MAX };
                    match on_deleted {
                        Some(visit) => self.tombstone.entries(store, &tombstone.keys, scan, visit),
                        None => self.tombstone.leaves(store, &tombstone.keys, scan),
                    }
                }
                Ok(())
            });
        }
        let (from, end) = (from.to_key(), Position::first_of(to.saturating_add(1)).to_key());
        let scan = Scan { from: &from, end: Some(&end), entries_max: u64::MAX };
        self.history.entries(store, &trees.history, scan, on_event);
    }
}

impl Trees {
    /// Requests the next page that a read of `key` at `revision` would miss, and fails with it. If
    /// only the value is missing, requests its pages and returns their number.
    pub(crate) fn look_ahead(
        &self,
        key: &[u8],
        revision: i64,
        needs_value: bool,
    ) -> Result<u32, PageError> {
        let version = self.store.pager().looking_ahead(|| self.get_at(key, revision))?;
        let content = version.filter(|_| needs_value).and_then(|version| version.content);
        content.map_or(Ok(0), |content| self.request_value(content.value))
    }
}
