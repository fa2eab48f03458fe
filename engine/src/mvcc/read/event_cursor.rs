//! A cursor over all of the store's events (puts and deletions) in revision order.
//!
//! It merges two sources. Most events are entries of the *history tree*, a B+tree ordered by
//! revision. A large deletion instead moves its keys into a tree of their own, called a *range
//! tombstone*. The cursor yields one delete event for each key that this deletion removed.
//!
//! Invariant: all events of one revision come from the same source.

use crate::mvcc::trees::Trees;
use crate::mvcc::version::{KeyRef, Position, Record, Version};
use crate::page::map::PageError;
use crate::tree::cursor::Cursor;

/// A position in the sequence of events.
#[derive(Debug)]
pub(crate) struct EventCursor<'s> {
    trees: &'s Trees,
    history: Cursor<'s>,
    /// The index of the next range tombstone to enter.
    next_tombstone: usize,
    /// The current key and position, while inside a range tombstone.
    tombstone: Option<(Cursor<'s>, Position)>,
}

impl<'s> EventCursor<'s> {
    /// Creates a cursor that is not positioned yet.
    pub(crate) fn new(trees: &'s Trees) -> EventCursor<'s> {
        let history = trees.history.cursor(&trees.store);
        EventCursor { trees, history, next_tombstone: 0, tombstone: None }
    }

    /// Goes to the first event at or after a position; false if there is none.
    pub(crate) fn seek(&mut self, from: Position) -> Result<bool, PageError> {
        self.history.seek_at_or_after(&from.to_key())?;
        let tombstones = &self.trees.range_tombstones;
        self.next_tombstone =
            tombstones.partition_point(|tombstone| tombstone.revision < from.main);
        self.tombstone = None;
        if tombstones
            .get(self.next_tombstone)
            .is_some_and(|tombstone| tombstone.revision == from.main)
        {
            self.enter(from.sub)?;
        }
        self.settle()
    }

    /// Goes to the next event; false after the last.
    pub(crate) fn next(&mut self) -> Result<bool, PageError> {
        match self.tombstone.take() {
            None => {
                self.history.next()?;
                self.history.prefetch_new_leaf();
            }
            Some((mut cursor, at)) => {
                let mut on_entry = cursor.next()?;
                while on_entry && !cursor.flags().has_weight {
                    on_entry = cursor.next()?;
                }
                let at = Position { sub: at.sub + 1, ..at };
                self.tombstone = on_entry.then_some((cursor, at));
            }
        }
        self.settle()
    }

    /// Enters the next range tombstone if its revision precedes the next history event.
    fn settle(&mut self) -> Result<bool, PageError> {
        if self.tombstone.is_some() {
            return Ok(true);
        }
        let on_history = self.history.is_on_entry();
        if let Some(next) = self.trees.range_tombstones.get(self.next_tombstone)
            && (!on_history || next.revision < self.history_position()?.main)
        {
            self.enter(0)?;
            assert!(self.tombstone.is_some(), "a range tombstone has a live key");
            return Ok(true);
        }
        Ok(on_history)
    }

    /// Moves to event `sub` of the next range tombstone, if it has that many.
    fn enter(&mut self, sub: u32) -> Result<(), PageError> {
        let next = self.trees.range_tombstones[self.next_tombstone];
        self.next_tombstone += 1;
        let mut cursor = next.keys.cursor(&self.trees.store);
        let at = Position { main: next.revision, sub };
        self.tombstone = cursor.seek_weight(sub.into())?.then_some((cursor, at));
        Ok(())
    }

    fn history_position(&self) -> Result<Position, PageError> {
        self.history.key().map(Position::from_key)
    }

    /// The position of the current event.
    pub(crate) fn position(&self) -> Result<Position, PageError> {
        match &self.tombstone {
            Some((_, at)) => Ok(*at),
            None => self.history_position(),
        }
    }

    /// The key that changed.
    pub(crate) fn key(&self) -> Result<&'s [u8], PageError> {
        match &self.tombstone {
            Some((cursor, _)) => cursor.key(),
            None => self.trees.event_key(Record::decode(self.history.value()).key),
        }
    }

    /// The version that the event replaced. This reads no page.
    pub(crate) fn replaced(&self) -> Option<Version<'s>> {
        match &self.tombstone {
            Some((cursor, _)) => Some(Version::decode(cursor.value())),
            None => Record::decode(self.history.value()).undo,
        }
    }

    /// The event as a record of history.
    #[inline]
    pub(crate) fn record(&self) -> Result<Record<'s>, PageError> {
        let Some((cursor, _)) = &self.tombstone else {
            return Ok(Record::decode(self.history.value()));
        };
        let (key, undo) = (KeyRef::Inline(cursor.key()?), self.replaced());
        Ok(Record { key, depth: 0, jump: None, is_deletion: true, content: None, undo })
    }
}
