//! Counts the keys of a range that a read has not passed, because its limit stopped it. Of three methods,
//! it takes the one that reads the fewest entries:
//!
//! - It corrects the number of keys that are live now by the events since the read's revision. For example,
//!   if 1,000 keys are live, and 3 were created and 1 was deleted since, the count is 998.
//! - It scans the keys.
//! - It scans the keys that a count in `remembered.rs` leaves out.
//!
//! Invariant: after a page could not be read, the count resumes where it stopped.

use super::span::Span;
use crate::mvcc::budget::{Step, WorkBudget};
use crate::mvcc::read::ahead::EventsAhead;
use crate::mvcc::read::key_scan::{ENTRIES_PER_UNIT, KeyScan, Next, SliceEnd};
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Position, Record};
use crate::page::map::PageError;

/// Reading this many entries costs no more than using a remembered count.
const CHEAP_ENTRIES_MAX: u64 = 64;

/// A count in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Count {
    revision: i64,
    /// The first change that the read does not see.
    first_unseen: Position,
    rest: Span,
    /// The read's whole range, if the result is worth remembering.
    range: Option<Span>,
    /// The result, once the method has added its part.
    counted: i64,
    method: Method,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Method {
    Events {
        next: Position,
        /// Whether the count has reached the newest event once. It may have to do so again, if it then waits
        /// for a page and more events arrive.
        has_reached_last: bool,
        ahead: EventsAhead,
    },
    Keys {
        scan: KeyScan,
        end: Option<Vec<u8>>,
    },
}

impl Count {
    /// Begins to count `rest`, which is the first or last part of `range`. The other part has `passed` keys.
    /// The read sees `revision`, and `later_changes` of the next one.
    pub(super) fn new(
        trees: &Trees,
        (revision, later_changes): (i64, u32),
        range: Span,
        rest: Span,
        passed: i64,
    ) -> Result<Count, PageError> {
        let first_unseen = Position { main: revision + 1, sub: later_changes };
        let events =
            trees.settled_history().count_range(&trees.store, &first_unseen.to_key(), None)?;
        let keys = rest.summary(trees, revision)?.entries;
        let by_keys = |Span { start, end }| {
            let mut scan = KeyScan::default();
            scan.later_changes = later_changes;
            scan.start_at(&start);
            Method::Keys { scan, end }
        };
        // Only a costly count is remembered or looked up. That is safe: it has events that the read does not
        // see, so no entry in progress can still add to the state that the read does see.
        let is_costly = CHEAP_ENTRIES_MAX < events.min(keys);
        let known = is_costly.then(|| trees.counts.find(first_unseen, &range)).flatten();
        let (counted, method) = match known {
            Some((count, gap)) if gap.summary(trees, revision)?.entries < events.min(keys) => {
                (count - passed, by_keys(gap))
            }
            _ if keys < events => (0, by_keys(rest.clone())),
            _ => {
                let ahead = EventsAhead::default();
                (0, Method::Events { next: first_unseen, has_reached_last: false, ahead })
            }
        };
        Ok(Count {
            revision,
            first_unseen,
            rest,
            range: is_costly.then_some(range),
            counted,
            method,
        })
    }

    /// A number that changes when the count advances.
    pub(super) fn place(&self) -> u64 {
        match &self.method {
            Method::Events { has_reached_last: true, .. } => 0,
            Method::Events { next, .. } => (next.main as u64) << 32 ^ u64::from(next.sub),
            Method::Keys { scan, .. } => scan.place(),
        }
    }

    pub(super) fn size_bytes(&self) -> usize {
        let method_bytes = match &self.method {
            Method::Events { .. } => 0,
            Method::Keys { scan, end } => scan.next_key().len() + end.as_ref().map_or(0, Vec::len),
        };
        let range_bytes = self.range.as_ref().map_or(0, Span::size_bytes);
        size_of::<Count>() + self.rest.size_bytes() + range_bytes + method_bytes
    }

    /// Requests the pages that the next slices will need.
    pub(super) fn read_ahead(&mut self, trees: &Trees) {
        match &mut self.method {
            Method::Events { next, ahead, .. } => ahead.run(trees, *next, i64::MAX, &|_| false),
            Method::Keys { scan, end } => {
                scan.read_ahead(trees, self.revision, end.as_deref(), u64::MAX, &|_| false)
            }
        }
    }

    /// One slice.
    pub(super) fn step(
        &mut self,
        trees: &Trees,
        budget: &mut WorkBudget,
    ) -> Result<Step<i64>, PageError> {
        let Count { revision, rest, counted, .. } = self;
        match &mut self.method {
            Method::Events { next, has_reached_last, .. } => {
                let pager = trees.store.pager();
                if !pager.scanning(|| undo_events(trees, rest, next, counted, budget))? {
                    return Ok(Step::More);
                }
                // New events may arrive between slices, so the live keys are counted in the slice that
                // reaches the last. Those under later range tombstones count as live.
                *has_reached_last = true;
                let live = pager.scanning(|| rest.summary(trees, *revision))?.weight;
                *counted += i64::try_from(live).expect("fewer than 2^63 keys");
            }
            Method::Keys { scan, end } => {
                let ended = scan.slice(trees, *revision, budget, end.as_deref(), |_, _, _| {
                    *counted += 1;
                    Ok(Next::Continue)
                })?;
                if ended != SliceEnd::EndOfRange {
                    return Ok(Step::More);
                }
            }
        }
        assert!(0 <= self.counted);
        if let Some(range) = &self.range {
            trees.counts.insert(self.first_unseen, range, &self.rest, self.counted);
        }
        Ok(Step::Done(self.counted))
    }
}

/// Subtracts the keys that the events from `next` on have created in `span`, and adds those that they
/// have deleted. Returns whether it has passed the last event.
fn undo_events(
    trees: &Trees,
    span: &Span,
    next: &mut Position,
    counted: &mut i64,
    budget: &mut WorkBudget,
) -> Result<bool, PageError> {
    let mut cursor = trees.history.cursor(&trees.store);
    let mut on_entry = cursor.seek_at_or_after(&next.to_key())?;
    budget.spend(1);
    let mut steps = 0_u32;
    while on_entry {
        let at = Position::from_key(cursor.key()?);
        steps += 1;
        if steps.is_multiple_of(ENTRIES_PER_UNIT) {
            budget.spend(1);
            if budget.is_spent() {
                *next = at;
                return Ok(false);
            }
        }
        let record = Record::decode(cursor.value());
        if span.has(trees.event_key(record.key)?) {
            let was_live = record.undo.is_some_and(|version| !version.is_tombstone());
            *counted += i64::from(was_live) - i64::from(!record.is_deletion);
        }
        *next = at.successor();
        on_entry = cursor.next()?;
    }
    Ok(true)
}
