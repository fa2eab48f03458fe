//! Delivers the published revisions to the synced watchers, in *rounds*. A round is usually one revision,
//! and ends in the step that applies it. When a step's effort does not suffice, later revisions wait in
//! a backlog. There they are joined into larger rounds, which cost less for each event.
//!
//! Invariants:
//! - Every synced watcher has all its events up to `delivered`.
//! - The rounds follow `delivered` and each other without a gap, up to the last revision published.
//! - The backlog does not depend on any client. A watcher whose stream refuses events becomes unsynced.
//! - The backlog is bounded without making its publisher wait. While it exceeds its limit, the watchers
//!   that have events in the oldest round become unsynced, which costs far less than a delivery.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use api::{EventList, KeyRange};

use super::effort::{BYTES_PER_POINT, Effort, MOVE, SEARCH, VISIT};
use super::fan_out::{FanOut, Revisions};
use super::slice::REVISIONS_MAX;
use super::table::Table;
use super::watcher::{Recipients, WatcherState};
use crate::mvcc::budget::Step;

/// Waiting revisions are joined up to this size.
const JOINED_BYTES_MAX: usize = 64 << 10;
/// The events of a revision, and the ranges of an event, from which its effort is estimated.
const SAMPLES_MAX: usize = 16;

#[derive(Debug)]
enum Changes {
    Listed(Arc<EventList>),
    /// The watchers of these events must read them from history, because the backlog is over its limit.
    Shed(Arc<EventList>),
    /// The watchers of these ranges must read the revisions from history.
    Unlisted(Vec<KeyRange>),
}

#[derive(Debug)]
struct Round {
    last: i64,
    changes: Changes,
    load: Load,
}

/// What revisions cost while they wait.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// Their memory.
    pub size_bytes: usize,
    /// An estimate of the effort of delivering them.
    pub points: u64,
}

#[derive(Debug, Default)]
pub(super) struct Feed {
    delivered: i64,
    /// The round in progress, which `fan_out` belongs to.
    current: Option<Round>,
    fan_out: FanOut,
    backlog: VecDeque<Round>,
    backlog_load: Load,
    /// The estimated effort of the events that the feed has left to the passes. It counts only unsynced watchers
    /// whose streams have credit. [`Feed::take_passed_points`] resets it.
    passed_points: u64,
}

impl Feed {
    /// A feed that has nothing to deliver up to `revision`.
    pub fn at(revision: i64) -> Feed {
        Feed { delivered: revision, ..Feed::default() }
    }

    /// Passes over revisions that no watcher wants.
    #[inline]
    pub fn skip_to(&mut self, revision: i64) {
        assert!(self.is_idle());
        self.delivered = revision;
    }

    #[inline]
    pub fn delivered(&self) -> i64 {
        self.delivered
    }

    /// The last revision whose round has begun. A watcher that needs only later ones can become synced.
    pub fn begun(&self) -> i64 {
        self.current.as_ref().map_or(self.delivered, |round| round.last)
    }

    #[inline]
    pub fn is_between_rounds(&self) -> bool {
        self.current.is_none()
    }

    #[inline]
    pub fn is_idle(&self) -> bool {
        self.current.is_none() && self.backlog.is_empty()
    }

    #[inline]
    pub fn backlog(&self) -> Load {
        self.backlog_load
    }

    #[inline]
    pub fn take_passed_points(&mut self) -> u64 {
        std::mem::take(&mut self.passed_points)
    }

    pub fn size_bytes(&self) -> usize {
        let current_bytes = self.current.as_ref().map_or(0, |round| round.load.size_bytes);
        self.backlog_load.size_bytes + current_bytes + self.fan_out.size_bytes()
    }

    /// Begins the round of a revision, in an idle feed. If no watcher wants any of `events`, the caller keeps that
    /// list, and can reuse its memory.
    #[inline]
    pub fn begin(&mut self, table: &Table, events: &mut EventList, effort: &mut Effort) {
        if self.fan_out.match_events(&table.index, events, effort) && !self.fan_out.has_matches() {
            self.delivered = table.revision;
            return self.fan_out.reset();
        }
        let load = Load { size_bytes: events.size_bytes(), points: 0 };
        let changes = Changes::Listed(Arc::new(std::mem::take(events)));
        self.current = Some(Round { last: table.revision, changes, load });
    }

    /// Adds a revision to the backlog.
    pub fn push(&mut self, table: &Table, events: &mut EventList, effort: &mut Effort) {
        let watchers = sample_watchers(table, events, effort);
        // If the sample has covered every event, no watcher wants any, and none need be kept.
        if watchers == 0 && events.len() <= SAMPLES_MAX {
            events.clear();
        }
        let size_bytes = events.size_bytes();
        let points = watchers * size_bytes.div_ceil(BYTES_PER_POINT) as u64;
        let load = Load { size_bytes, points };
        self.backlog_load.add(load);
        if let Some(Round { last, changes, load: joined_load }) = self.backlog.back_mut() {
            let list = match changes {
                Changes::Listed(list) => Arc::get_mut(list),
                Changes::Shed(_) | Changes::Unlisted(_) => None,
            };
            let fits = |list: &&mut EventList| {
                list.len() < REVISIONS_MAX && list.size_bytes() + size_bytes <= JOINED_BYTES_MAX
            };
            if let Some(list) = list.filter(|list| events.is_empty() || fits(list)) {
                events.iter().for_each(|event| list.push(event));
                *last = table.revision;
                return joined_load.add(load);
            }
        }
        let changes = Changes::Listed(Arc::new(std::mem::take(events)));
        self.backlog.push_back(Round { last: table.revision, changes, load });
    }

    /// Adds the revisions up to `last` to the backlog, without their events. `None` is all keys.
    pub fn push_unlisted(&mut self, last: i64, ranges: Option<&[KeyRange]>) {
        let all = [(Vec::new(), vec![0])];
        if let Some(round) = self.backlog.back_mut()
            && matches!(&round.changes, Changes::Unlisted(ranges) if *ranges == all)
        {
            return round.last = last;
        }
        let ranges = ranges.unwrap_or(&all).to_vec();
        let keys_bytes: usize = ranges.iter().map(|(key, end)| key.len() + end.len()).sum();
        let size_bytes = size_of::<Round>() + size_of_val(&ranges[..]) + keys_bytes;
        let load = Load { size_bytes, points: 0 };
        self.backlog_load.add(load);
        self.backlog.push_back(Round { last, changes: Changes::Unlisted(ranges), load });
    }

    /// Begins the oldest round of the backlog, and sheds it if the rest exceeds `backlog_max`. Returns false
    /// if there is no round.
    pub fn begin_next(&mut self, backlog_max: Load) -> bool {
        assert!(self.is_between_rounds());
        let Some(mut round) = self.backlog.pop_front() else { return false };
        self.backlog_load.size_bytes -= round.load.size_bytes;
        self.backlog_load.points -= round.load.points;
        if self.backlog_load.exceeds(backlog_max)
            && let Changes::Listed(events) = round.changes
        {
            round.changes = Changes::Shed(events);
        }
        self.current = Some(round);
        true
    }

    /// Continues the round in progress.
    #[inline]
    pub fn deliver(
        &mut self,
        table: &mut Table,
        recipients: &mut dyn Recipients,
        effort: &mut Effort,
    ) {
        let round = self.current.as_ref().expect("a round has begun");
        let (first, last, fan_out) = (self.delivered + 1, round.last, &mut self.fan_out);
        let is_done = match &round.changes {
            Changes::Listed(events) => {
                let revisions = Revisions { events, first, last, are_published: true };
                let mut passed = 0;
                let is_done =
                    offer_listed(fan_out, table, &revisions, recipients, &mut passed, effort);
                if 0 < passed {
                    let event_bytes = events.size_bytes() / events.len();
                    self.passed_points += passed * event_bytes.div_ceil(BYTES_PER_POINT) as u64;
                }
                recipients.flush(events, last, None);
                is_done
            }
            Changes::Shed(events) => {
                fan_out.match_events(&table.index, events, effort)
                    && unsync_matched(fan_out, table, (first, last), effort)
            }
            Changes::Unlisted(ranges) => {
                let range_of = |number: usize| (&ranges[number].0[..], &ranges[number].1[..]);
                fan_out.match_ranges(&table.index, (ranges.len(), range_of), effort)
                    && unsync_matched(fan_out, table, (first, last), effort)
            }
        };
        if is_done {
            (self.delivered, self.current) = (last, None);
            self.fan_out.reset();
        }
    }
}

impl Load {
    /// No load exceeds this.
    pub const MAX: Load = Load { size_bytes: usize::MAX, points: u64::MAX };

    /// Whether the memory or the effort is above that of `limit`.
    #[inline]
    pub fn exceeds(self, limit: Load) -> bool {
        limit.size_bytes < self.size_bytes || limit.points < self.points
    }

    fn add(&mut self, other: Load) {
        self.size_bytes += other.size_bytes;
        self.points += other.points;
    }
}

/// Offers a round's events to their synced watchers, and returns whether it has reached all of those. `passed` counts the events that are left to the passes
/// for watchers with credit.
#[inline]
fn offer_listed(
    fan_out: &mut FanOut,
    table: &mut Table,
    revisions: &Revisions<'_>,
    recipients: &mut dyn Recipients,
    passed: &mut u64,
    effort: &mut Effort,
) -> bool {
    if !fan_out.match_events(&table.index, revisions.events, effort) {
        return false;
    }
    while let Step::Done(next) = fan_out.next_watcher(&table.index, revisions.events, effort) {
        let Some(slot) = next else { return true };
        let (watcher, range) = table.with_range(slot);
        match watcher.state {
            WatcherState::Synced => {
                if let Err(revision) =
                    fan_out.offer((watcher, range), revisions, recipients, effort)
                {
                    table.block(slot, revision);
                    effort.spend(MOVE);
                }
            }
            WatcherState::Blocked { .. } => {}
            _ => *passed += fan_out.events_count() as u64,
        }
    }
    false
}

/// Lets the watchers that `fan_out` has matched read some revisions from history. Returns whether it has
/// finished.
#[cold]
fn unsync_matched(
    fan_out: &mut FanOut,
    table: &mut Table,
    (first, last): (i64, i64),
    effort: &mut Effort,
) -> bool {
    let no_events = EventList::default();
    while let Step::Done(next) = fan_out.next_watcher(&table.index, &no_events, effort) {
        let Some(slot) = next else { return true };
        let watcher = table.watcher(slot);
        if watcher.state == WatcherState::Synced && watcher.next <= last {
            table.enqueue(slot, first);
            effort.spend(MOVE);
        }
    }
    false
}

/// About how many watchers each event has. It is 0 only if none of the sampled events has one.
fn sample_watchers(table: &Table, events: &EventList, effort: &mut Effort) -> u64 {
    let (samples, mut watchers) = (events.len().min(SAMPLES_MAX), 0);
    for event in events.iter().take(samples) {
        let mut ranges = 0;
        let _ = table.index.search((event.kv.key, &[]), None, &mut |target| {
            watchers += table.index.watchers(target).len();
            ranges += 1;
            if ranges < SAMPLES_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(target)
            }
        });
        effort.spend(SEARCH + ranges as u32 * VISIT);
    }
    watchers.div_ceil(samples.max(1)) as u64
}
