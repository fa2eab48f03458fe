//! Queues the *fetches* of a store: reads that bring pages from the disk into memory while the
//! event loop goes on.
//!
//! Invariants:
//! - A run is queued or in flight at most once, however many readers wait for it.
//! - A fetch starts only after all fetches of a higher priority.
//! - The queues and the fetches in flight are bounded. A request past the bound is dropped, and its
//!   reader times out or asks again.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use super::map::PageNumber;

/// The most fetches in flight. It keeps an NVMe disk busy, and is below the kernel's queue depth.
pub const FETCHES_IN_FLIGHT_MAX: usize = 128;
/// No further fetch starts while this many pages are in flight: 4 MiB.
const PAGES_IN_FLIGHT_MAX: u64 = 1_024;
/// The same limit for a background fetch, which leaves the disk's queue to clients.
const BACKGROUND_PAGES_IN_FLIGHT_MAX: u64 = 64;
/// The most queued fetches of each priority.
const QUEUED_MAX: [usize; 4] = [64 << 10, 128 << 10, 4 << 10, 4 << 10];

/// What a fetch is for, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// A committed entry waits, and all later entries with it.
    Apply,
    /// A request waits.
    Request,
    /// A client's scan will need the pages soon.
    ReadAhead,
    /// Nothing waits, or a background job will need the pages soon.
    Background,
}

/// Consecutive pages to read from the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fetch {
    /// The first page.
    pub first: PageNumber,
    /// The number of pages.
    pub count: u32,
}

impl Fetch {
    /// The numbers of the pages.
    pub fn pages(self) -> std::ops::Range<u64> {
        self.first.0..self.first.0 + u64::from(self.count)
    }
}

#[derive(Debug, Default)]
pub(super) struct Fetches {
    /// By priority. An entry is stale if its fetch has since been given a higher one.
    queues: [VecDeque<Fetch>; 4],
    queued: BTreeMap<Fetch, Priority>,
    in_flight: BTreeMap<Fetch, Started>,
    pages_in_flight: u64,
}

/// A fetch in flight.
#[derive(Clone, Copy, Debug)]
pub(super) struct Started {
    pub at_us: u64,
    pub priority: Priority,
    /// The page file may have been replaced since.
    pub is_obsolete: bool,
}

impl Fetches {
    pub fn has(&self, fetch: Fetch) -> bool {
        self.is_in_flight(fetch) || self.queued.contains_key(&fetch)
    }

    /// Whether the run is being fetched, perhaps as part of a longer one that a scan requested.
    fn is_in_flight(&self, fetch: Fetch) -> bool {
        let nearest = self.in_flight.range(..=Fetch { count: u32::MAX, ..fetch }).next_back();
        nearest.is_some_and(|(nearest, _)| fetch.pages().end <= nearest.pages().end)
    }

    #[inline]
    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub fn has_background(&self) -> bool {
        !self.queues[Priority::Background as usize].is_empty()
            || self.in_flight.values().any(|started| started.priority == Priority::Background)
    }

    /// Queues a fetch, or raises its priority.
    pub fn request(&mut self, fetch: Fetch, priority: Priority) {
        let is_in_flight = self.is_in_flight(fetch);
        let queue = &mut self.queues[priority as usize];
        if is_in_flight || QUEUED_MAX[priority as usize] <= queue.len() {
            return;
        }
        match self.queued.entry(fetch) {
            Entry::Occupied(known) if *known.get() <= priority => return,
            entry => *entry.or_insert(priority) = priority,
        }
        queue.push_back(fetch);
    }

    /// Starts the most urgent fetch, if the limits allow one.
    pub fn start_next(&mut self, now_us: u64) -> Option<(Fetch, Priority)> {
        use Priority::{Apply, Background, ReadAhead, Request};
        for priority in [Apply, Request, ReadAhead, Background] {
            let pages_max = match priority {
                Background => BACKGROUND_PAGES_IN_FLIGHT_MAX,
                Apply | Request | ReadAhead => PAGES_IN_FLIGHT_MAX,
            };
            let queue = &mut self.queues[priority as usize];
            while let Some(&fetch) = queue.front() {
                if self.queued.get(&fetch) != Some(&priority) {
                    queue.pop_front();
                    continue;
                }
                if FETCHES_IN_FLIGHT_MAX <= self.in_flight.len()
                    || pages_max <= self.pages_in_flight
                {
                    return None;
                }
                queue.pop_front();
                self.queued.remove(&fetch);
                self.in_flight
                    .insert(fetch, Started { at_us: now_us, priority, is_obsolete: false });
                self.pages_in_flight += u64::from(fetch.count);
                return Some((fetch, priority));
            }
        }
        None
    }

    pub fn finish(&mut self, fetch: Fetch) -> Started {
        let started = self.in_flight.remove(&fetch).expect("a fetch completes once");
        self.pages_in_flight -= u64::from(fetch.count);
        if self.queued.is_empty() {
            // Whatever is left is stale.
            self.queues.iter_mut().for_each(VecDeque::clear);
        }
        started
    }

    pub fn oldest_start_us(&self) -> Option<u64> {
        self.in_flight.values().map(|started| started.at_us).min()
    }

    pub fn make_obsolete(&mut self) {
        self.in_flight.values_mut().for_each(|started| started.is_obsolete = true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(number: u64) -> Fetch {
        Fetch { first: PageNumber(number), count: 1 }
    }

    fn start_all(fetches: &mut Fetches) -> Vec<u64> {
        std::iter::from_fn(|| fetches.start_next(0)).map(|(fetch, _)| fetch.first.0).collect()
    }

    #[test]
    fn each_run_starts_once_in_the_order_of_its_highest_priority() {
        let mut fetches = Fetches::default();
        fetches.request(page(2), Priority::Background);
        fetches.request(page(3), Priority::ReadAhead);
        fetches.request(page(4), Priority::ReadAhead);
        fetches.request(page(5), Priority::Request);
        fetches.request(page(4), Priority::Apply);
        fetches.request(page(5), Priority::Background);
        assert_eq!(start_all(&mut fetches), [4, 5, 3, 2]);
        fetches.request(page(2), Priority::Apply);
        assert!(!fetches.has_queued(), "the page is in flight");
    }

    #[test]
    fn fetches_in_flight_are_bounded_and_background_work_leaves_capacity() {
        let mut fetches = Fetches::default();
        (0..1_000).for_each(|number| fetches.request(page(number), Priority::Background));
        assert_eq!(start_all(&mut fetches).len() as u64, BACKGROUND_PAGES_IN_FLIGHT_MAX);
        (1_000..2_000).for_each(|number| fetches.request(page(number), Priority::Request));
        assert_eq!(start_all(&mut fetches), (1_000..1_064).collect::<Vec<_>>());
        fetches.finish(page(0));
        assert_eq!(start_all(&mut fetches), [1_064]);
    }
}
