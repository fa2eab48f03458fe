//! Takes a list of events to the watchers of an index, over as many steps as that needs. It first matches
//! the events to the watched ranges, and then visits the watchers of each range that has any.
//!
//! Watchers may come and go between two steps.
//!
//! Invariants:
//! - Every watcher that was in the index from the beginning is visited. A range's list is walked
//!   backwards, because a removal fills its gap from the end.
//! - A watcher that is visited twice gets its events once, because its `next` has moved on. For the same
//!   reason, one that came later gets none.

use std::ops::{ControlFlow, Range};

use api::EventList;

use super::effort::{Effort, SEARCH, VISIT};
use super::index::{Index, SharedRange};
use super::watcher::*;
use crate::mvcc::budget::Step;

/// The most matches that are recorded: 4 MiB. Their number is that of the events times that of the
/// overlapping ranges.
const LINKS_MAX: usize = 512 << 10;
/// The capacity that the lists keep between uses.
const KEPT_MAX: usize = 1 << 10;
const NONE: u32 = u32::MAX;

/// Whole revisions that are delivered together.
pub(super) struct Revisions<'e> {
    pub events: &'e EventList,
    pub first: i64,
    pub last: i64,
    /// The events were listed as their entries were applied, and not read from history.
    pub are_published: bool,
}

/// A range with events.
#[derive(Debug)]
struct Matched {
    target: u32,
    last_link: u32,
    /// The slots among which it has further events, once `links` is full.
    unrecorded: Range<u32>,
}

#[derive(Debug, Default)]
pub(super) struct FanOut {
    /// The search that is next, and the last range that it has found.
    searches: usize,
    paused_after: Option<SharedRange>,
    matched: Vec<Matched>,
    /// By target, its position in `matched`. A position counts only if that entry names the target.
    places: Vec<u32>,
    /// An event's slot, and the previous link of the same range.
    links: Vec<(u32, u32)>,
    /// The entries of `matched` that were begun. The last of them has `watchers_left`, and these `slots`.
    begun: usize,
    watchers_left: usize,
    slots: Vec<u32>,
    /// Those of `slots` that pass one watcher's filters.
    passed: Vec<u32>,
}

impl FanOut {
    pub fn size_bytes(&self) -> usize {
        size_of_val(&self.matched[..]) + size_of_val(&self.links[..])
    }

    #[inline]
    pub fn has_matches(&self) -> bool {
        !self.matched.is_empty()
    }

    /// Prepares for another list.
    #[inline]
    pub fn reset(&mut self) {
        (self.searches, self.begun, self.watchers_left) = (0, 0, 0);
        self.paused_after = None;
        if KEPT_MAX < self.links.len() {
            (self.matched, self.links, self.slots, self.passed) = Default::default();
        }
        self.matched.clear();
        self.links.clear();
    }

    /// Finds the ranges that have events. Returns whether it has finished.
    #[inline]
    pub fn match_events(&mut self, index: &Index, events: &EventList, effort: &mut Effort) -> bool {
        self.match_ranges(index, (events.len(), |slot| (events.event(slot).kv.key, &[])), effort)
    }

    /// The same for `count` changed ranges, whose events are not listed.
    #[inline]
    pub fn match_ranges<'k>(
        &mut self,
        index: &Index,
        (count, range_of): (usize, impl Fn(usize) -> (&'k [u8], &'k [u8])),
        effort: &mut Effort,
    ) -> bool {
        while self.searches < count {
            if effort.is_spent() {
                return false;
            }
            effort.spend(SEARCH);
            let (slot, after) = (self.searches, self.paused_after.take());
            let end = index.search(range_of(slot), after.as_ref(), &mut |target| {
                self.record(target, slot as u32);
                effort.spend(2 * VISIT);
                if effort.is_spent() {
                    ControlFlow::Break(target)
                } else {
                    ControlFlow::Continue(())
                }
            });
            match end {
                ControlFlow::Break(target) => self.paused_after = Some(index.range(target).clone()),
                ControlFlow::Continue(()) => self.searches += 1,
            }
        }
        true
    }

    #[inline]
    fn record(&mut self, target: u32, slot: u32) {
        if self.places.len() <= target as usize {
            self.places.resize(target as usize + 1, 0);
        }
        let place = &mut self.places[target as usize];
        if self.matched.get(*place as usize).is_none_or(|it| it.target != target) {
            *place = self.matched.len() as u32;
            self.matched.push(Matched { target, last_link: NONE, unrecorded: 0..0 });
        }
        let matched = &mut self.matched[*place as usize];
        if self.links.len() < LINKS_MAX {
            self.links.push((slot, matched.last_link));
            matched.last_link = self.links.len() as u32 - 1;
        } else if matched.unrecorded.is_empty() {
            matched.unrecorded = slot..slot + 1;
        } else {
            matched.unrecorded.end = slot + 1;
        }
    }

    /// The slot of the next watcher that may have events, or `None` after the last. `events` is empty
    /// for changed ranges.
    #[inline]
    pub fn next_watcher(
        &mut self,
        index: &Index,
        events: &EventList,
        effort: &mut Effort,
    ) -> Step<Option<u32>> {
        loop {
            if self.watchers_left == 0 && self.begun == self.matched.len() {
                return Step::Done(None);
            }
            if effort.is_spent() {
                return Step::More;
            }
            if self.watchers_left == 0 {
                self.begin_range(index, events, effort);
            }
            effort.spend(VISIT);
            let watchers = index.watchers(self.matched[self.begun - 1].target);
            let left = &watchers[..self.watchers_left.min(watchers.len())];
            self.watchers_left = left.len().saturating_sub(1);
            if let Some(slot) = left.last() {
                return Step::Done(Some(*slot));
            }
        }
    }

    fn begin_range(&mut self, index: &Index, events: &EventList, effort: &mut Effort) {
        let Matched { target, last_link: mut link, ref unrecorded } = self.matched[self.begun];
        self.begun += 1;
        self.watchers_left = index.watchers(target).len();
        self.slots.clear();
        if self.watchers_left == 0 || events.is_empty() {
            return;
        }
        while let Some((slot, previous)) = self.links.get(link as usize) {
            self.slots.push(*slot);
            link = *previous;
        }
        self.slots.reverse();
        if !unrecorded.is_empty() {
            let range = index.range(target);
            let is_within = |slot: &u32| range.contains(events.event(*slot as usize).kv.key);
            self.slots.extend(unrecorded.clone().filter(is_within));
            effort.spend(unrecorded.len() as u32 * VISIT);
        }
    }

    /// The number of events in the range of the watcher that [`FanOut::next_watcher`] has returned.
    #[inline]
    pub fn events_count(&self) -> usize {
        self.slots.len()
    }

    /// Offers its events to the watcher that [`FanOut::next_watcher`] has returned. An error is the
    /// revision from which it must read history.
    #[inline]
    pub fn offer(
        &mut self,
        (watcher, range): (&mut Watcher, &SharedRange),
        Revisions { events, first, last, are_published }: &Revisions<'_>,
        recipients: &mut dyn Recipients,
        effort: &mut Effort,
    ) -> Result<(), i64> {
        let revision_of = |slot: u32| events.event(slot as usize).kv.mod_revision;
        let mut slots = &self.slots[..];
        if *first < watcher.next {
            slots = &slots[slots.partition_point(|slot| revision_of(*slot) < watcher.next)..];
            effort.spend(VISIT);
        }
        if !watcher.filters.passes_all() {
            let passes =
                |slot: &u32| watcher.filters.passes(events.event(*slot as usize).event_type);
            self.passed.clear();
            self.passed.extend(slots.iter().copied().filter(passes));
            effort.spend(slots.len() as u32 * VISIT);
            slots = &self.passed;
        }
        let (Some(&first_slot), Some(&last_slot)) = (slots.first(), slots.last()) else {
            return Ok(());
        };
        let is_late = *first <= watcher.late_revision
            && *are_published
            && revision_of(first_slot) <= watcher.late_revision;
        let Watcher { owner, tag, framing, prev_kv, .. } = *watcher;
        let delivery = Delivery { owner, tag, framing, prev_kv, range: range.bounds(), slots };
        if is_late || recipients.deliver(&delivery, events, effort) == Credit::Refused {
            return Err(revision_of(first_slot));
        }
        (watcher.next, watcher.had_events) = (last + 1, true);
        watcher.resume_revision = revision_of(last_slot) + 1;
        Ok(())
    }
}
