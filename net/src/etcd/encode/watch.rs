//! Encodes the responses on a watch stream: creation, cancellation, progress and events.
//!
//! A large batch of events may be split over several responses, and the `fragment` flag marks all
//! but the last. The encoder knows whether to set the flag only once a response is full. It
//! therefore writes the flag after the events, out of field-number order, which protobuf allows.

use std::iter::Peekable;

use api::{Event, EventType};

use super::kv::{key_value, key_value_field_size_bytes};
use super::{HEADER_SIZE_BYTES_MAX, Header};
use crate::etcd::decode::WatchFilters;
use crate::etcd::protobuf::writer;

const WATCH_ID_FIELD: u32 = 2;
const EVENTS_FIELD: u32 = 11;
const FRAGMENT_FIELD: u32 = 7;

/// Encoded size of the `fragment` field.
const FRAGMENT_SIZE_BYTES: usize = 2;

/// A watch response without events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchHead<'a> {
    /// The watch's ID; -1 for a failed creation and for the progress of a whole stream.
    pub watch_id: i64,
    /// The first response of a watch.
    pub created: bool,
    /// The last response of a watch.
    pub canceled: bool,
    /// For a watch that compaction has overtaken: the first revision that can still be watched.
    pub compact_revision: i64,
    /// For a failed creation: one of the texts in [`crate::etcd::cancel_reason`].
    pub cancel_reason: &'a str,
}

/// Writes an `etcdserverpb.WatchResponse` without events. With no flag set, it reports progress up
/// to the header's revision.
pub fn encode_watch(out: &mut Vec<u8>, header: &Header, head: &WatchHead<'_>) {
    header.encode(out);
    writer::int64(out, WATCH_ID_FIELD, head.watch_id);
    writer::boolean(out, 3, head.created);
    writer::boolean(out, 4, head.canceled);
    writer::int64(out, 5, head.compact_revision);
    writer::bytes(out, 6, head.cancel_reason.as_bytes());
}

/// Writes one `etcdserverpb.WatchResponse` with all events that pass the filters, however large.
/// Returns the number of events. If that is 0, nothing is written and nothing must be sent.
pub fn encode_watch_events<'a>(
    out: &mut Vec<u8>,
    header: &Header,
    watch_id: i64,
    filters: WatchFilters,
    prev_kv: bool,
    events: impl IntoIterator<Item = Event<'a>>,
) -> usize {
    let start = out.len();
    encode_watch(out, header, &WatchHead { watch_id, ..WatchHead::default() });
    let mut count = 0;
    for event in events.into_iter().filter_map(|event| apply_filters(event, filters, prev_kv)) {
        write_event(out, &event);
        count += 1;
    }
    if count == 0 {
        out.truncate(start);
    }
    count
}

/// Writes only the events of an `etcdserverpb.WatchResponse`. They follow what [`encode_watch`]
/// writes, and are the same for every watch.
pub fn encode_events<'a>(out: &mut Vec<u8>, events: impl IntoIterator<Item = Event<'a>>) {
    for event in events {
        write_event(out, &event);
    }
}

/// Marks the `etcdserverpb.WatchResponse` at the end of `out` as a fragment that others follow.
pub fn encode_fragment_flag(out: &mut Vec<u8>) {
    writer::boolean(out, FRAGMENT_FIELD, true);
}

/// An encoded `etcdserverpb.WatchResponse` with events, but without a watch ID. Watches that get the
/// same events each copy it, which costs far less than encoding them again.
#[derive(Debug)]
pub struct WatchTemplate {
    bytes: Vec<u8>,
    /// The watch ID goes here, between the header and the events.
    header_size_bytes: usize,
}

impl WatchTemplate {
    /// Encodes all of `events`, which take about `size_bytes`.
    pub fn new<'a>(
        header: &Header,
        events: impl IntoIterator<Item = Event<'a>>,
        size_bytes: usize,
    ) -> WatchTemplate {
        let mut bytes = Vec::with_capacity(HEADER_SIZE_BYTES_MAX + size_bytes);
        header.encode(&mut bytes);
        let header_size_bytes = bytes.len();
        encode_events(&mut bytes, events);
        WatchTemplate { bytes, header_size_bytes }
    }

    /// Writes the response for one watch.
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>, watch_id: i64) {
        let (header, events) = self.bytes.split_at(self.header_size_bytes);
        out.extend_from_slice(header);
        writer::int64(out, WATCH_ID_FIELD, watch_id);
        out.extend_from_slice(events);
    }
}

/// Splits the events of one response into fragments, encoding one fragment per call.
///
/// A fragment stays below the given size unless a single event is larger.
pub struct WatchFragments<'a, I: Iterator<Item = Event<'a>>> {
    header: Header,
    watch_id: i64,
    filters: WatchFilters,
    prev_kv: bool,
    size_max_bytes: usize,
    events: Peekable<I>,
}

impl<'a, I: Iterator<Item = Event<'a>>> WatchFragments<'a, I> {
    /// Prepares to encode the events that pass the filters. `size_max_bytes` is the message size at
    /// which etcd splits, which is its receive limit.
    pub fn new(
        header: Header,
        watch_id: i64,
        filters: WatchFilters,
        prev_kv: bool,
        size_max_bytes: usize,
        events: I,
    ) -> WatchFragments<'a, I> {
        let events = events.peekable();
        WatchFragments { header, watch_id, filters, prev_kv, size_max_bytes, events }
    }

    /// Writes the next fragment as an `etcdserverpb.WatchResponse`. Returns false if none is left.
    pub fn encode_next(&mut self, out: &mut Vec<u8>) -> bool {
        if self.is_finished() {
            return false;
        }
        let start = out.len();
        let head = WatchHead { watch_id: self.watch_id, ..WatchHead::default() };
        encode_watch(out, &self.header, &head);
        let mut count = 0;
        while let Some(event) = self.peek_filtered() {
            let size = out.len() - start + event_field_size_bytes(&event) + FRAGMENT_SIZE_BYTES;
            if 0 < count && self.size_max_bytes <= size {
                encode_fragment_flag(out);
                break;
            }
            write_event(out, &event);
            self.events.next();
            count += 1;
        }
        assert!(0 < count, "every piece holds an event");
        true
    }

    /// Whether all events are written. The last fragment has no flag, but space for one.
    pub fn is_finished(&mut self) -> bool {
        self.peek_filtered().is_none()
    }

    /// Returns the next event that passes the filters, without consuming it.
    fn peek_filtered(&mut self) -> Option<Event<'a>> {
        loop {
            let event = *self.events.peek()?;
            if let Some(event) = apply_filters(event, self.filters, self.prev_kv) {
                return Some(event);
            }
            self.events.next();
        }
    }
}

/// Returns `None` if the event is filtered out. Drops its previous version unless `prev_kv` is set.
fn apply_filters<'a>(event: Event<'a>, filters: WatchFilters, prev_kv: bool) -> Option<Event<'a>> {
    let is_left_out = match event.event_type {
        EventType::Put => filters.no_put,
        EventType::Delete => filters.no_delete,
    };
    if is_left_out {
        return None;
    }
    Some(Event { prev_kv: if prev_kv { event.prev_kv } else { None }, ..event })
}

fn event_type_number(event: &Event<'_>) -> u64 {
    match event.event_type {
        EventType::Put => 0,
        EventType::Delete => 1,
    }
}

fn event_size_bytes(event: &Event<'_>) -> usize {
    let prev_kv_size = event.prev_kv.map_or(0, |prev_kv| key_value_field_size_bytes(3, &prev_kv));
    writer::uint64_size_bytes(1, event_type_number(event))
        + key_value_field_size_bytes(2, &event.kv)
        + prev_kv_size
}

fn event_field_size_bytes(event: &Event<'_>) -> usize {
    writer::length_delimited_size_bytes(EVENTS_FIELD, event_size_bytes(event))
}

fn write_event(out: &mut Vec<u8>, event: &Event<'_>) {
    let size = event_size_bytes(event);
    writer::message_head(out, EVENTS_FIELD, size);
    let start = out.len();
    writer::uint64(out, 1, event_type_number(event));
    key_value(out, 2, &event.kv);
    if let Some(prev_kv) = &event.prev_kv {
        key_value(out, 3, prev_kv);
    }
    assert!(out.len() - start == size, "an event takes the size computed for it");
}
