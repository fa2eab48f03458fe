//! Caches the encoding of watch events, so that events that go to many watches are encoded only
//! once.
//!
//! Invariants:
//! - A protobuf encoding that several connections share counts only once against the memory limit
//!   for responses. It counts until all of those connections have sent it.
//! - Only small events get a template or a line of JSON, which lives no longer than their batch.

use std::sync::Arc;

use api::wire::{EventsMessage, WireResponseHeader};
use api::{Charge, Event, MemoryBudget};
use bytes::Bytes;
use net::etcd::encode::{Header, WatchTemplate, encode_events};
use net::etcd::json::WatchLine;

use super::large_response::LARGE_RESPONSE_BYTES_MIN;
use super::response;
use crate::call::{WatchBatch, WatchDelivery};
use crate::limits::SHARED_EVENTS_BYTES_MIN;
use crate::session::Context;

/// Encoded events, which are charged to the budget until they are dropped.
struct Encoded {
    bytes: Vec<u8>,
    _charge: Charge,
}

impl AsRef<[u8]> for Encoded {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Caches the encodings for the most recent delivery of a batch. That suffices because deliveries
/// with the same events are adjacent. The arrays are indexed by whether previous key-values are
/// included.
#[derive(Default)]
pub(crate) struct SharedEvents {
    slots_start: u32,
    template: [Option<WatchTemplate>; 2],
    protobuf: [Option<Bytes>; 2],
    binary: [Option<Arc<EventsMessage>>; 2],
    json: [Option<WatchLine>; 2],
    /// Holds a line with its watch ID.
    line: Vec<u8>,
    /// The number and the size of the events that were converted to JSON and not reported yet.
    converted: (usize, usize),
}

impl SharedEvents {
    /// The `WatchResponse` of a small delivery, for its watch to copy. `header` is the batch's.
    #[inline]
    pub fn template(
        &mut self,
        batch: &WatchBatch,
        delivery: &WatchDelivery,
        header: &Header,
    ) -> &WatchTemplate {
        self.select(delivery);
        self.template[usize::from(delivery.prev_kv)].get_or_insert_with(|| {
            assert!(delivery.size_bytes < SHARED_EVENTS_BYTES_MIN);
            WatchTemplate::new(header, events_of(batch, delivery), delivery.size_bytes)
        })
    }

    /// The events of a delivery as the fields that end a `WatchResponse`.
    pub fn protobuf(
        &mut self,
        batch: &WatchBatch,
        delivery: &WatchDelivery,
        memory: &MemoryBudget,
    ) -> Bytes {
        self.select(delivery);
        let encode = || {
            let mut bytes = Vec::with_capacity(delivery.size_bytes);
            encode_events(&mut bytes, events_of(batch, delivery));
            Bytes::from_owner(Encoded { _charge: memory.charge(bytes.len()), bytes })
        };
        self.protobuf[usize::from(delivery.prev_kv)].get_or_insert_with(encode).clone()
    }

    /// The events of a delivery for the binary protocol. Each watch that holds the message is
    /// charged for it, since it will copy all of it at once.
    #[inline]
    pub fn binary(&mut self, batch: &WatchBatch, delivery: &WatchDelivery) -> &Arc<EventsMessage> {
        self.select(delivery);
        self.binary[usize::from(delivery.prev_kv)].get_or_insert_with(|| {
            let header =
                WireResponseHeader { revision: batch.header_revision, raft_term: batch.raft_term };
            let encode = if batch.has_more { EventsMessage::fragment } else { EventsMessage::new };
            Arc::new(encode(header, &events_of(batch, delivery).collect()))
        })
    }

    /// The gateway's line for a delivery, unless that is too large to be converted at once.
    pub fn json(
        &mut self,
        batch: &WatchBatch,
        delivery: &WatchDelivery,
        context: &Context,
    ) -> Option<&[u8]> {
        self.select(delivery);
        let line = &mut self.json[usize::from(delivery.prev_kv)];
        if line.is_none() {
            self.converted.0 += delivery.slots_count as usize;
            self.converted.1 += delivery.size_bytes;
        }
        if LARGE_RESPONSE_BYTES_MIN <= delivery.size_bytes {
            return None;
        }
        let line = line.get_or_insert_with(|| {
            let mut message = Vec::with_capacity(delivery.size_bytes);
            let anonymous = WatchDelivery { watch_id: 0, ..*delivery };
            response::encode_events(&mut message, batch, &anonymous, context);
            WatchLine::new(&message).expect("this server encoded the message")
        });
        Some(line.for_watch(delivery.watch_id, &mut self.line))
    }

    /// The number and the size of the events that were converted to JSON since the last call.
    #[inline]
    pub fn take_converted(&mut self) -> (usize, usize) {
        std::mem::take(&mut self.converted)
    }

    fn select(&mut self, delivery: &WatchDelivery) {
        if self.slots_start != delivery.slots_start {
            self.slots_start = delivery.slots_start;
            (self.template, self.protobuf, self.binary, self.json) = Default::default();
        }
    }
}

/// The events of a delivery, with previous key-values only if its watch asked for them.
fn events_of<'a>(
    batch: &'a WatchBatch,
    delivery: &WatchDelivery,
) -> impl Iterator<Item = Event<'a>> {
    let wants_previous = delivery.prev_kv;
    let events = delivery.events(batch);
    events.map(move |event| Event { prev_kv: event.prev_kv.filter(|_| wants_previous), ..event })
}

#[cfg(test)]
mod tests {
    use api::{EventType, KeyValue};
    use net::etcd::decode::WatchFilters;
    use net::etcd::encode::encode_watch_events;

    use super::*;
    use crate::call::Origin;
    use crate::input::{ConnectionId, CoreId};

    #[test]
    fn adjacent_watches_with_the_same_events_share_one_encoding() {
        let events = [b"a", b"b"].map(|key| {
            let kv = KeyValue { key, value: b"new", mod_revision: 5, ..KeyValue::default() };
            let prev_kv = Some(KeyValue { value: b"old", mod_revision: 4, ..kv });
            Event { event_type: EventType::Put, kv, prev_kv }
        });
        let events = Arc::new(events.into_iter().collect());
        let batch = WatchBatch { events, slots: vec![0, 1], ..WatchBatch::default() };
        let mut shared = SharedEvents::default();
        // Each call offers another header, so a response shows which call encoded it.
        let header = |revision| Header { revision, ..Header::default() };
        for (watch_id, slots_start, prev_kv, encoded_by) in [
            (0, 0, false, 0),
            (1, 0, true, 1),
            (2, 0, false, 0),
            (3, 0, true, 1),
            (4, 1, true, 4),
            (5, 1, true, 4),
        ] {
            let delivery = WatchDelivery {
                origin: Origin {
                    core: CoreId(0),
                    group: Default::default(),
                    connection: ConnectionId(1),
                    stream: 1,
                },
                watch_id,
                slots_start,
                slots_count: 1,
                size_bytes: 100,
                prev_kv,
                fragment: false,
                is_shared: false,
            };
            let (mut sent, mut wanted) = (Vec::new(), Vec::new());
            shared.template(&batch, &delivery, &header(watch_id)).encode(&mut sent, watch_id);
            let (filters, events) = (WatchFilters::default(), delivery.events(&batch));
            encode_watch_events(
                &mut wanted,
                &header(encoded_by),
                watch_id,
                filters,
                prev_kv,
                events,
            );
            assert_eq!(sent, wanted, "watch {watch_id}");
        }
    }
}
