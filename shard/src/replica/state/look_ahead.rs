//! Fetches the pages of the log entries behind one that waits for a page. A follower, or a member
//! that replays its log after a start, thus has many fetches in flight although it applies one entry
//! at a time.
//!
//! Invariants:
//! - Looking ahead affects only how soon an entry is applied.
//! - The entries that are looked at, and the attempts for each, are bounded.
//!
//! Source: docs/design/memory.md.

use std::collections::VecDeque;
use std::ops::Range;

use engine::engine::Engine;
use engine::mvcc::budget::WorkBudget;
use engine::page::fetches::{FETCHES_IN_FLIGHT_MAX, Priority};
use engine::page::pager::OnMiss;
use raft::Entry;

use super::parked::Parked;
use crate::replica::state::step::STEP_WORK_UNITS;

/// The most entries beyond the applied one that are looked at.
const AHEAD_ENTRIES_MAX: u64 = 1_024;
/// The resident pages that are allowed for each, so that they are not evicted before their turn.
const PAGES_PER_ENTRY: u64 = 4;
/// The most entries that wait for a page at once: enough to keep the queue of fetches filled.
const AHEAD_PARKED_MAX: usize = 2 * FETCHES_IN_FLIGHT_MAX;
/// The most pages that one such entry waits for in turn.
const AHEAD_WAITS_MAX: u8 = 8;

#[derive(Debug, Default)]
pub(crate) struct LookAhead {
    /// The first entry that has not been looked at.
    next_index: u64,
    parked: Parked<Ahead>,
    resumed: VecDeque<Ahead>,
}

/// A later entry whose pages are being fetched.
#[derive(Clone, Copy, Debug)]
struct Ahead {
    index: u64,
    waits: u8,
}

impl LookAhead {
    /// Forgets the waiting entries before `index`.
    pub fn forget_before(&mut self, index: u64) {
        self.parked.take_if(|ahead| ahead.index < index);
    }

    /// Resumes the entries that wait for one of `pages`.
    pub fn resume(&mut self, pages: Range<u64>) {
        self.resumed.extend(self.parked.take_for(pages));
    }

    /// Requests the pages of `entries`, which are consecutive and not applied yet. Returns true if
    /// work is left for another step.
    #[inline(never)]
    pub fn run(&mut self, engine: &Engine, entries: &VecDeque<Entry>) -> bool {
        let Some(first) = entries.front().map(|entry| entry.index.0) else {
            self.resumed.clear();
            return false;
        };
        let pager = engine.store().pager();
        let count = AHEAD_ENTRIES_MAX.min(pager.capacity() / PAGES_PER_ENTRY);
        let end = first + count.min(entries.len() as u64);
        // The next entry requests its own pages.
        self.next_index = self.next_index.max(engine.applied_index() + 2).max(first);
        let mut budget = WorkBudget::new(STEP_WORK_UNITS);
        while !budget.is_spent() {
            let ahead = match self.resumed.pop_front() {
                Some(ahead) => ahead,
                None if self.next_index < end && self.parked.len() < AHEAD_PARKED_MAX => {
                    self.next_index += 1;
                    Ahead { index: self.next_index - 1, waits: 0 }
                }
                None => return false,
            };
            let slot = ahead.index.checked_sub(first);
            let Some(entry) = slot.and_then(|slot| entries.get(slot as usize)) else { continue };
            let read = || engine.look_ahead(&entry.data, &mut budget);
            // Only the next entry has the highest priority, or it would queue behind all these.
            // A corrupt page is reported when its entry is next.
            if let Err(error) = pager.with(OnMiss::Fetch(Priority::Request), read)
                && !error.is_corruption()
                && ahead.waits < AHEAD_WAITS_MAX
            {
                self.parked.park(error.page.0, Ahead { waits: ahead.waits + 1, ..ahead });
            }
        }
        true
    }
}
