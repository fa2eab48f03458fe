//! Scans past events in revision order, for watchers that are catching up.

use api::{Event, EventType, KeyValue};

use super::event_cursor::EventCursor;
use super::successors::Successors;
use crate::limits::WORK_UNIT_SIZE_BYTES;
use crate::mvcc::budget::WorkBudget;
use crate::mvcc::trees::Trees;
use crate::mvcc::version::{Content, Position};
use crate::page::map::PageError;
use crate::tree::read_ahead::window_pages_max;

/// The progress of a history scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryProgress {
    /// All events up to the upper bound were passed to the sink.
    Done,
    /// The budget is spent, the sink is full, or the next page cannot be read. The scan may have
    /// stopped inside a revision: a revision's events are complete only if `next` is in a later one.
    More {
        /// The position at or after which the next event is.
        next: Position,
    },
}

/// Whether a sink can take more events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SinkState {
    /// The sink can take more.
    Ready,
    /// The sink took this event and wants no more for now.
    Full,
}

/// The receiver of a history scan's events.
pub trait EventSink {
    /// Whether the sink wants the events of `key`. Other events are skipped without looking up
    /// their values.
    fn wants(&self, _key: &[u8]) -> bool {
        true
    }
    /// Whether the sink wants the previous key-value for events of `key`. If not, it is not read.
    fn wants_prev_kv(&self, _key: &[u8]) -> bool {
        true
    }
    /// Whether the scan must stop before a wanted event of this type. Unlike with
    /// [`SinkState::Full`], the sink then knows that another event follows.
    fn declines(&mut self, _event_type: EventType) -> bool {
        false
    }
    /// Takes the next wanted event.
    fn on_event(&mut self, event: Event<'_>) -> SinkState;
}

impl<F: FnMut(Event<'_>) -> SinkState> EventSink for F {
    fn on_event(&mut self, event: Event<'_>) -> SinkState {
        self(event)
    }
}

/// Passes the events from `from` through main revision `to` to `sink`. A page that is missing or corrupt is
/// an error only if the scan has not advanced, so it can always continue without a gap or a repeat.
pub(crate) fn scan(
    trees: &Trees,
    from: Position,
    to: i64,
    budget: &mut WorkBudget,
    sink: &mut dyn EventSink,
) -> Result<HistoryProgress, PageError> {
    scan_with(trees, &mut Successors::default(), (from, to), budget, sink)
}

/// Like [`scan`], for a caller that keeps the `successors` between slices.
pub(crate) fn scan_with(
    trees: &Trees,
    successors: &mut Successors,
    (from, to): (Position, i64),
    budget: &mut WorkBudget,
    sink: &mut dyn EventSink,
) -> Result<HistoryProgress, PageError> {
    let mut next = from;
    successors.move_to(from);
    match scan_from(trees, successors, &mut next, to, budget, sink) {
        Err(_) if next != from => Ok(HistoryProgress::More { next }),
        result => result,
    }
}

/// Keeps `next` past the events that are done, and at or before the others.
fn scan_from(
    trees: &Trees,
    successors: &mut Successors,
    next: &mut Position,
    to: i64,
    budget: &mut WorkBudget,
    sink: &mut dyn EventSink,
) -> Result<HistoryProgress, PageError> {
    assert!(trees.is_intact(next.main));
    let mut cursor = EventCursor::new(trees);
    let mut on_event = cursor.seek(*next)?;
    budget.spend(1);
    let mut state = SinkState::Ready;
    let mut is_first = true;
    let (mut buffer, mut previous_buffer) = (Vec::new(), Vec::new());
    while on_event {
        let at = cursor.position()?;
        if to < at.main {
            break;
        }
        if !is_first && (budget.is_spent() || state == SinkState::Full) {
            return Ok(HistoryProgress::More { next: at });
        }
        is_first = false;
        *next = at;
        let after = Position { sub: at.sub + 1, ..at };
        let record = cursor.record()?;
        let key = trees.event_key(record.key)?;
        if !sink.wants(key) {
            budget.spend(1);
            *next = after;
            on_event = cursor.next()?;
            continue;
        }
        let event_type = if record.is_deletion { EventType::Delete } else { EventType::Put };
        if sink.declines(event_type) {
            return Ok(HistoryProgress::More { next: at });
        }
        let content = match record.content {
            None if !record.is_deletion => {
                Some(successors.content_of(trees, key, (at, record.depth), &|it| sink.wants(it))?)
            }
            content => content,
        };
        // As in etcd, events at the compact revision have no previous value, even if it is still
        // stored.
        let has_prev_kv = trees.compact_revision < at.main && sink.wants_prev_kv(key);
        let before = match has_prev_kv {
            true => trees.before_event(content.as_ref(), record.undo, at.main)?,
            false => None,
        };
        let prev_kv = match &before {
            Some(version) => Some(
                trees
                    .key_value(key, version, &mut previous_buffer)
                    .inspect_err(|_| read_previous_ahead(trees, &mut cursor, to, sink))?,
            ),
            None => None,
        };
        let kv = kv(trees, key, at, content, &mut buffer)?;
        let event = Event { event_type, kv, prev_kv };
        let size_bytes = event.kv.value.len() + prev_kv.map_or(0, |kv| kv.value.len());
        budget.spend(EVENT_UNITS + (size_bytes / WORK_UNIT_SIZE_BYTES) as u32);
        state = sink.on_event(event);
        *next = after;
        on_event = cursor.next()?;
    }
    Ok(HistoryProgress::Done)
}

/// Requests the pages of the previous values of the events after `cursor`, which would
/// otherwise be fetched one at a time.
#[cold]
fn read_previous_ahead(trees: &Trees, cursor: &mut EventCursor<'_>, to: i64, sink: &dyn EventSink) {
    let (pages_max, mut pages) = (window_pages_max(&trees.store), 0);
    let _: Result<(), PageError> = trees.store.pager().looking_ahead(|| {
        for _ in 0..PREVIOUS_AHEAD_EVENTS {
            if pages_max <= pages || !cursor.next()? || to < cursor.position()?.main {
                break;
            }
            if let Some(content) = cursor.replaced().and_then(|version| version.content)
                && sink.wants_prev_kv(cursor.key()?)
            {
                pages += u64::from(trees.read_value_ahead(content.value));
            }
        }
        Ok(())
    });
}

/// The events that are examined for previous values to request.
const PREVIOUS_AHEAD_EVENTS: usize = 128;

/// Work units per event: one for the event and one for looking up its value.
pub(crate) const EVENT_UNITS: u32 = 2;

fn kv<'s>(
    trees: &'s Trees,
    key: &'s [u8],
    at: Position,
    content: Option<Content<'s>>,
    buffer: &'s mut Vec<u8>,
) -> Result<KeyValue<'s>, PageError> {
    Ok(match content {
        None => KeyValue { key, mod_revision: at.main, ..KeyValue::default() },
        Some(content) => KeyValue {
            key,
            value: trees.value(content.value, buffer)?,
            create_revision: content.create,
            mod_revision: at.main,
            version: content.version,
            lease: content.lease,
        },
    })
}
