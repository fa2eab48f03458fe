//! Collects the events that a pass reads from history, until it has some whole revisions to deliver.
//!
//! Invariants:
//! - Only whole revisions are delivered, except to a watcher that gets a large revision in *parts*.
//! - A slice holds a bounded number of bytes. A revision with a single event always fits.

use api::{Event, EventList, EventListMark, EventType};

use super::index::Index;
use super::watcher::{Part, WatchFilters};
use crate::mvcc::read::history::{EventSink, HistoryProgress, SinkState};
use crate::mvcc::version::Position;

/// The most revisions with events in one response, as in etcd.
pub const REVISIONS_MAX: usize = 1000;
/// Bytes of events after which a slice takes no further revision. One revision may be larger.
pub(super) const SLICE_BYTES: usize = 1 << 20;
/// Bytes of events after which a part takes no further event.
const PART_BYTES: usize = 512 << 10;

#[derive(Debug, Default)]
pub(super) struct Slice {
    pub events: EventList,
    start: Position,
    /// Where reading continues.
    pub position: Position,
    /// Set if this is a part of a revision.
    pub part: Option<Part>,
    /// The revision of the last event, and where its events begin in the list.
    last: i64,
    last_mark: EventListMark,
    /// Revisions with events in the list.
    revisions: usize,
    /// Set when the slice is full: the first revision whose events were not taken.
    stopped_at: Option<i64>,
    /// The revision at which the slice stopped is too large to hold.
    has_overflowed: bool,
}

/// The state of a slice after a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SliceState {
    /// No revision is complete yet.
    Unfinished,
    /// The list has every wanted event up to this revision.
    Complete(i64),
    /// The first revision is too large to hold.
    TooLarge,
}

impl Slice {
    /// A slice that begins with revision `first`, or the part of it that begins at `first_sub`.
    pub fn new(first: i64, first_sub: Option<u32>) -> Slice {
        let start = Position { main: first, sub: first_sub.unwrap_or(0) };
        let part = first_sub.map(|_| Part { revision: first, has_more: false });
        Slice { start, position: start, part, ..Slice::default() }
    }

    pub fn first(&self) -> i64 {
        self.start.main
    }

    pub fn is_at_start(&self) -> bool {
        self.position == self.start
    }

    /// Goes back to the start, and drops the events.
    pub fn rewind(&mut self) {
        *self = Slice::new(self.start.main, self.part.map(|_| self.start.sub));
    }

    /// Records the progress of a read up to revision `to`.
    pub fn on_read(&mut self, progress: HistoryProgress, to: i64) -> SliceState {
        let complete = match progress {
            HistoryProgress::Done => to,
            HistoryProgress::More { next } => {
                self.position = next;
                next.main - 1
            }
        };
        if self.part.is_some_and(|part| part.has_more) {
            return SliceState::Complete(self.first());
        }
        let complete = self.stopped_at.map_or(complete, |revision| revision - 1);
        if complete < self.first() {
            return if self.has_overflowed { SliceState::TooLarge } else { SliceState::Unfinished };
        }
        if complete < self.last {
            self.events.truncate(self.last_mark);
        }
        SliceState::Complete(complete)
    }
}

/// Adds to a slice the events that the watchers of a pass want.
pub(super) struct Collector<'p> {
    pub slice: &'p mut Slice,
    pub index: &'p Index,
    pub prev_kv_index: &'p Index,
    /// The events that no watcher wants.
    pub filters: WatchFilters,
    /// Bytes that the events of one revision may take.
    pub revision_bytes_max: usize,
}

impl EventSink for Collector<'_> {
    fn wants(&self, key: &[u8]) -> bool {
        self.index.wants(key)
    }

    fn wants_prev_kv(&self, key: &[u8]) -> bool {
        self.prev_kv_index.wants(key)
    }

    fn declines(&mut self, event_type: EventType) -> bool {
        let Some(part) = &mut self.slice.part else { return false };
        part.has_more =
            PART_BYTES <= self.slice.events.size_bytes() && self.filters.passes(event_type);
        part.has_more
    }

    fn on_event(&mut self, event: Event<'_>) -> SinkState {
        let (slice, revision) = (&mut *self.slice, event.kv.mod_revision);
        assert!(slice.stopped_at.is_none() && slice.last.max(slice.first()) <= revision);
        if !self.filters.passes(event.event_type) {
            return SinkState::Ready;
        }
        let size_bytes = slice.events.size_bytes();
        if slice.last < revision {
            if REVISIONS_MAX <= slice.revisions || SLICE_BYTES <= size_bytes {
                slice.stopped_at = Some(revision);
                return SinkState::Full;
            }
            (slice.last, slice.last_mark) = (revision, slice.events.mark());
            slice.revisions += 1;
        } else if slice.part.is_none()
            && self.revision_bytes_max
                < size_bytes - slice.last_mark.size_bytes() + event.packed_size_bytes()
        {
            (slice.stopped_at, slice.has_overflowed) = (Some(revision), true);
            return SinkState::Full;
        }
        slice.events.push(event);
        SinkState::Ready
    }
}
