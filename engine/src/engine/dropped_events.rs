//! Lets a full store drop the events of its compact revision, which compaction otherwise keeps for watches.
//!
//! Those events, and the tombstones of the keys that they deleted, go with the next compaction. That needs a
//! newer revision, which NOSPACE may prevent.
//!
//! Invariants:
//! - Events are dropped only under NOSPACE, and only from cluster version 10 on.
//! - The revision stays, and so does every read of keys at it.
//!
//! Source: `docs/design/storage.md`.

use api::Command;

use super::{CompactMark, Engine};
use crate::feature::{Feature, Features};
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::event_cursor::EventCursor;
use crate::mvcc::version::{KeyRef, Position, Record};
use crate::page::limits::{KEY_INLINE_BYTES_MAX, LONG_KEY_PREFIX_BYTES};
use crate::page::map::{PAGE_SIZE_BYTES, PageError};

/// What an event or a tombstone takes in a leaf, besides its key.
const ENTRY_BYTES: usize = 64;
/// A deletion has an event and a tombstone, whose leaf may be half empty.
const DELETION_FACTOR: usize = 3;

/// A high estimate of the space that dropping the events of one compact revision frees, summed in slices.
#[derive(Clone, Copy, Debug, Default)]
pub struct EventsWeight {
    /// The first event that is not counted yet.
    next: Position,
    size_bytes: u64,
}

impl EventsWeight {
    /// The sum so far.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Whether this is the sum of all events of `revision`.
    pub fn is_complete_for(&self, revision: i64) -> bool {
        self.next == Position::last_of(revision)
    }
}

/// A high estimate of the space of an event, and of the version that it replaced.
pub(super) fn event_bytes(record: &Record<'_>) -> u64 {
    let (inline_bytes, run_pages) = match record.key {
        // The cursor reads a long key of a range tombstone, so this one may have a run.
        KeyRef::Inline(key) => (key.len(), usize::from(KEY_INLINE_BYTES_MAX < key.len())),
        KeyRef::Run(run) => (LONG_KEY_PREFIX_BYTES, run.pages() as usize),
    };
    let key_bytes = match record.is_deletion {
        true => DELETION_FACTOR * (ENTRY_BYTES + inline_bytes) + run_pages * PAGE_SIZE_BYTES,
        false => ENTRY_BYTES + inline_bytes,
    };
    let replaced = record.undo.and_then(|version| version.content);
    (key_bytes + replaced.map_or(0, |it| it.value.size_bytes())) as u64
}

impl Engine {
    /// The oldest revision from which a watch can start: the compact revision or, if its events were dropped,
    /// the next.
    #[inline]
    pub fn first_event_revision(&self) -> i64 {
        self.trees.first_event_revision()
    }

    /// The command that drops the events of the compact revision, if it would have that effect now.
    pub fn drop_events_command(&self) -> Option<Command<'static>> {
        let revision = self.compact_revision();
        let may_drop = self.cluster_version.has(Feature::DroppedEvents)
            && self.is_full()
            && 0 < revision
            && self.first_event_revision() == revision;
        may_drop.then_some(Command::CompactStep {
            mark_main: CompactMark::DROP_EVENTS,
            mark_sub: revision,
        })
    }

    /// Applies that command. The usual steps then remove the events.
    pub(super) fn drop_events(&mut self, revision: i64) {
        if revision == self.compact_revision() && self.drop_events_command().is_some() {
            self.trees.dropped_revision = Some(revision);
            self.trees.compact_mark = self.trees.compact_mark.min(Position::first_of(revision));
        }
    }

    /// Estimates the space that dropping the events of the compact revision would free. Each call adds events
    /// to `weight` until the budget is spent, and the next call continues there. If the compact revision has
    /// risen since the last call, the sum begins again, because it was of other events.
    pub fn weigh_events(
        &self,
        weight: &mut EventsWeight,
        budget: &mut WorkBudget,
    ) -> Result<(), PageError> {
        let revision = self.compact_revision();
        assert!(0 < revision && self.first_event_revision() == revision);
        if weight.next.main != revision {
            // A range tombstone also holds the tombstones of earlier deletions, which are not its events.
            let cut = self.trees.range_tombstones.iter().find(|it| it.revision == revision);
            let earlier = cut.map_or(0, |it| it.keys.entries - it.keys.weight);
            let size_bytes = earlier * PAGE_SIZE_BYTES as u64;
            *weight = EventsWeight { next: Position::first_of(revision), size_bytes };
        }
        let mut cursor = EventCursor::new(&self.trees);
        let mut on_event = cursor.seek(weight.next)?;
        while on_event && cursor.position()?.main == revision {
            let (at, size_bytes) = (cursor.position()?, event_bytes(&cursor.record()?));
            (weight.next, weight.size_bytes) = (at.successor(), weight.size_bytes + size_bytes);
            budget.spend(1);
            if budget.is_spent() {
                return Ok(());
            }
            on_event = cursor.next()?;
        }
        weight.next = Position::last_of(revision);
        Ok(())
    }
}
