//! Caches the encoding of watch events, so that events that go to many watches are encoded only
//! once.
//!
//! Invariants:
//! - A protobuf encoding that several connections share counts only once against the memory limit
//!   for responses. It counts until all of those connections have sent it.

use std::sync::Arc;

use api::{Charge, Event, EventList, MemoryBudget};
use bytes::Bytes;
use net::etcd::encode::encode_events;

use crate::call::{WatchBatch, WatchDelivery};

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
    protobuf: [Option<Bytes>; 2],
    packed: [Option<Arc<EventList>>; 2],
}

impl SharedEvents {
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

    /// The events of a delivery as a list, for the binary protocol. Each watch that holds the list is
    /// charged for it, since it will copy all of it at once.
    pub fn packed(&mut self, batch: &WatchBatch, delivery: &WatchDelivery) -> Arc<EventList> {
        self.select(delivery);
        let copy = || Arc::new(events_of(batch, delivery).collect());
        Arc::clone(self.packed[usize::from(delivery.prev_kv)].get_or_insert_with(copy))
    }

    fn select(&mut self, delivery: &WatchDelivery) {
        if self.slots_start != delivery.slots_start {
            *self = SharedEvents { slots_start: delivery.slots_start, ..SharedEvents::default() };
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
