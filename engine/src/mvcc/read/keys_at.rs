//! A cursor over the keys that may have existed at a given revision R, in key order.
//!
//! The store's `keys` tree holds the newest version of each key, but a large deletion moves its
//! keys into a separate tree, a *range tombstone*. The cursor therefore merges the `keys` tree with
//! all range tombstones created after R.
//!
//! The cursor yields each key once, with a version that may be newer than R. The caller goes back
//! from that version to the version at R.

use std::cmp::Ordering;

use crate::mvcc::trees::Trees;
use crate::mvcc::version::Version;
use crate::mvcc::write::range_tombstone::RangeTombstone;
use crate::page::map::PageError;
use crate::tree::Tree;
use crate::tree::cursor::Cursor;

impl Trees {
    /// The trees that hold the keys of `revision`.
    pub(super) fn key_trees(&self, revision: i64) -> impl Iterator<Item = &Tree> + Clone {
        let later = self.range_tombstones.iter().filter(move |it| revision < it.revision);
        [&self.keys].into_iter().chain(later.map(|it| &it.keys))
    }
}

/// A position among the keys of a revision. It allocates nothing unless newer range tombstones
/// exist.
#[derive(Debug)]
pub(crate) struct KeysAt<'s> {
    current: Cursor<'s>,
    /// Oldest first.
    tombstones: Vec<Cursor<'s>>,
    /// All range tombstones. The last ones are those of `tombstones`.
    all_tombstones: &'s [RangeTombstone],
    /// The index of the range tombstone that holds the current key; `None` for the keys tree.
    selected: Option<usize>,
}

impl<'s> KeysAt<'s> {
    /// Creates a cursor over the keys of `revision` that is not positioned yet.
    pub(crate) fn new(trees: &'s Trees, revision: i64) -> KeysAt<'s> {
        let tombstones =
            trees.range_tombstones.iter().filter(|tombstone| revision < tombstone.revision);
        KeysAt {
            current: trees.keys.cursor(&trees.store),
            tombstones: tombstones.map(|tombstone| tombstone.keys.cursor(&trees.store)).collect(),
            all_tombstones: &trees.range_tombstones,
            selected: None,
        }
    }

    /// Goes to the first key at or after `key`; false if there is none.
    pub(crate) fn seek_at_or_after(&mut self, key: &[u8]) -> Result<bool, PageError> {
        let on_current = self.current.seek_at_or_after(key)?;
        if self.tombstones.is_empty() {
            return Ok(on_current);
        }
        for cursor in &mut self.tombstones {
            cursor.seek_at_or_after(key)?;
        }
        self.choose()
    }

    /// Goes to the next key; false after the last.
    pub(crate) fn next(&mut self) -> Result<bool, PageError> {
        if self.tombstones.is_empty() {
            return self.current.next();
        }
        let key = self.key()?;
        for cursor in self.tombstones.iter_mut().chain([&mut self.current]) {
            if cursor.is_on_entry() && cursor.compare_key(key)? == Ordering::Equal {
                cursor.next()?;
            }
        }
        self.choose()
    }

    /// Goes to the next key that is live now, and skips the tombstones. It may return false instead if no
    /// live key lies before `end`. The caller must still compare the key with `end`. No range tombstone
    /// may be newer than the revision.
    pub(crate) fn next_live(&mut self, end: Option<&[u8]>) -> Result<bool, PageError> {
        assert!(self.tombstones.is_empty());
        self.current.next_weighted(end)
    }

    /// The current key.
    pub(crate) fn key(&self) -> Result<&'s [u8], PageError> {
        self.cursor().key()
    }

    /// The current key's newest version in the tree that holds its state at the revision.
    pub(crate) fn newest(&self) -> Version<'s> {
        Version::decode(self.cursor().value())
    }

    /// The newest versions of some of the next keys, for which no page is read.
    pub(crate) fn coming(&self) -> impl Iterator<Item = Version<'s>> + use<'s> {
        self.cursor().later_values().map(Version::decode)
    }

    /// The current key's entries in the range tombstones, each with the tombstone's revision.
    pub(crate) fn deleted_entries(&self) -> Result<Vec<(i64, Version<'s>)>, PageError> {
        let mut entries = Vec::new();
        for (cursor, tombstone) in
            self.tombstones.iter().rev().zip(self.all_tombstones.iter().rev())
        {
            entries.extend(self.entry_in(cursor)?.map(|version| (tombstone.revision, version)));
        }
        Ok(entries)
    }

    /// The current key's entry in the keys tree.
    pub(crate) fn undeleted_entry(&self) -> Result<Option<Version<'s>>, PageError> {
        if self.selected.is_none() { Ok(Some(self.newest())) } else { self.entry_in(&self.current) }
    }

    fn entry_in(&self, cursor: &Cursor<'s>) -> Result<Option<Version<'s>>, PageError> {
        let has_key = cursor.is_on_entry() && cursor.key()? == self.key()?;
        Ok(has_key.then(|| Version::decode(cursor.value())))
    }

    fn cursor(&self) -> &Cursor<'s> {
        self.selected.map_or(&self.current, |slot| &self.tombstones[slot])
    }

    /// Selects the smallest key. On a tie, the oldest range tombstone wins.
    ///
    /// A key that was deleted and written again can be in several trees. The oldest tombstone holds
    /// the key as it was before the first of those deletions, so its version is the closest to the
    /// cursor's revision.
    fn choose(&mut self) -> Result<bool, PageError> {
        let mut least = if self.current.is_on_entry() { Some(self.current.key()?) } else { None };
        self.selected = None;
        for (slot, cursor) in self.tombstones.iter().enumerate().rev() {
            if !cursor.is_on_entry() {
                continue;
            }
            let key = cursor.key()?;
            if least.is_none_or(|least| key <= least) {
                (least, self.selected) = (Some(key), Some(slot));
            }
        }
        Ok(least.is_some())
    }
}
