//! Estimates the space that compacting the oldest history would free.

use super::Engine;
use super::dropped_events::event_bytes;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::read::event_cursor::EventCursor;
use crate::mvcc::version::Position;
use crate::page::map::PageError;

/// Adjacent events that are weighed for one unit of work.
const EVENTS_PER_UNIT: u32 = 16;

/// The space of the events after a compact revision, and of the versions that they replaced, summed in slices.
#[derive(Clone, Copy, Debug, Default)]
pub struct HistoryWeight {
    compact_revision: Option<i64>,
    /// The first event that is not counted yet.
    next: Position,
    size_bytes: u64,
}

impl HistoryWeight {
    /// Whether this sum began at that compact revision.
    pub fn begins_at(&self, compact_revision: i64) -> bool {
        self.compact_revision == Some(compact_revision)
    }

    /// The last revision that is counted in full.
    pub fn revision(&self) -> i64 {
        self.next.main - 1
    }

    /// The sum so far.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }
}

impl Engine {
    /// The sum of no events, which begins at the present compact revision.
    pub fn empty_history_weight(&self) -> HistoryWeight {
        let next = Position::first_of(self.compact_revision().max(0) + 1);
        HistoryWeight { compact_revision: Some(self.compact_revision()), next, size_bytes: 0 }
    }

    /// Adds whole revisions to `weight`, up to `revision_max` or until it has `size_bytes`. Returns false if the
    /// budget has run out first.
    pub fn weigh_history(
        &self,
        weight: &mut HistoryWeight,
        (revision_max, size_bytes): (i64, u64),
        budget: &mut WorkBudget,
    ) -> Result<bool, PageError> {
        assert!(weight.begins_at(self.compact_revision()));
        let (mut cursor, mut events) = (EventCursor::new(&self.trees), 0_u32);
        let mut on_event = cursor.seek(weight.next)?;
        while on_event {
            let at = cursor.position()?;
            let is_within_revision =
                weight.next.main == at.main && weight.next != Position::first_of(at.main);
            if !is_within_revision {
                weight.next = Position::first_of(at.main);
                if revision_max < at.main || size_bytes <= weight.size_bytes {
                    weight.next.main = at.main.min(revision_max + 1);
                    return Ok(true);
                }
            }
            weight.size_bytes += event_bytes(&cursor.record()?);
            (weight.next, events) = (at.successor(), events + 1);
            budget.spend(u32::from(events % EVENTS_PER_UNIT == 1));
            if budget.is_spent() {
                return Ok(false);
            }
            on_event = cursor.next()?;
        }
        Ok(true)
    }
}
