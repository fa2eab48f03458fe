//! The keys that a read at a revision looks at, in order.
//!
//! What a deletion buried after the revision is looked at first, the oldest burial before the others
//! and today's keys last: the first of them that has a key at all knows its state then.
//! Source: [`crate::mvcc::write::range_tombstone`].

use std::cmp::Ordering;

use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Version};
use crate::page::map::{Corruption, PageMap};
use crate::tree::cursor::Cursor;

/// A place among the keys of a revision. Nothing is allocated where nothing was buried since.
#[derive(Debug)]
pub(crate) struct KeysAt<'s, M> {
    current: Cursor<'s, M>,
    /// Oldest first.
    tombstones: Vec<Cursor<'s, M>>,
    /// Which of the buried ones it stands on; `None` is today's.
    selected: Option<usize>,
}

impl<M: PageMap> Trees<M> {
    /// The keys of a revision, from no place yet.
    pub(crate) fn keys_at(&self, revision: i64) -> KeysAt<'_, M> {
        let buried = self.range_tombstones.iter().filter(|buried| revision < buried.revision);
        KeysAt {
            current: self.keys.cursor(&self.store),
            tombstones: buried.map(|buried| buried.keys.cursor(&self.store)).collect(),
            selected: None,
        }
    }

    /// The version of a key that a read at `revision` sees; `None` if it was not live then.
    pub(crate) fn get_at(
        &self,
        key: &[u8],
        revision: i64,
    ) -> Result<Option<Version<'_>>, Corruption> {
        self.get_up_to(key, Position::last_of(revision))
    }

    /// The last version of a key up to a position; `None` if it was not live then.
    pub(crate) fn get_up_to(
        &self,
        key: &[u8],
        last: Position,
    ) -> Result<Option<Version<'_>>, Corruption> {
        for buried in self.range_tombstones.iter().filter(|buried| last.main < buried.revision) {
            if let Some(newest) = buried.keys.get(&self.store, key)? {
                return self.version_up_to(Version::decode(newest), last);
            }
        }
        match self.newest(key)? {
            Some(newest) => self.version_up_to(newest, last),
            None => Ok(None),
        }
    }
}

impl<'s, M: PageMap> KeysAt<'s, M> {
    /// Goes to the first key at or after `key`; false if there is none.
    pub(crate) fn seek_at_or_after(&mut self, key: &[u8]) -> Result<bool, Corruption> {
        let on_today = self.current.seek_at_or_after(key)?;
        if self.tombstones.is_empty() {
            return Ok(on_today);
        }
        for cursor in &mut self.tombstones {
            cursor.seek_at_or_after(key)?;
        }
        self.choose()
    }

    /// Goes to the next key; false after the last.
    pub(crate) fn next(&mut self) -> Result<bool, Corruption> {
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

    /// The key.
    pub(crate) fn key(&self) -> Result<&'s [u8], Corruption> {
        self.cursor().key()
    }

    /// Its newest version in the tree that knows its state at the revision.
    pub(crate) fn newest(&self) -> Version<'s> {
        Version::decode(self.cursor().value())
    }

    fn cursor(&self) -> &Cursor<'s, M> {
        self.selected.map_or(&self.current, |slot| &self.tombstones[slot])
    }

    /// Stands on the least key; among equal ones on the oldest burial's.
    fn choose(&mut self) -> Result<bool, Corruption> {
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
