//! Groups outgoing watch events into one message per core (event-loop thread). Each core then
//! encodes the events for the watch streams that it serves.
//!
//! A watch is left out of the message if its stream has no flow-control credit, or if its events do
//! not fit in the memory budget for responses. Such a watch catches up later from the store's
//! history.
//!
//! Invariant: the memory for encoding a message is reserved from that budget in advance, and stays
//! reserved until the receiving core has encoded the message.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::{EventList, MemoryBudget, UNCHARGED_RESPONSE_BYTES_MAX};
use engine::watch::effort::{BYTES_PER_POINT, EVENT, Effort, RESPONSE};
use engine::watch::watcher::{
    CompactedWatcher, Credit, Delivery, Framing, Part, PrevKv, Recipients, WatchOwner,
};

use super::streams::Streams;
use super::{access, parts};
use crate::call::{Message, WatchBatch, WatchDelivery};
use crate::ids::{ConnectionId, CoreId};
use crate::limits::{SHARED_EVENTS_BYTES_MIN, UNSENT_BYTES_MAX};
use crate::replica::state::context::Context;
use crate::replica::state::step::Outbox;

/// What an event takes of the credit besides its bytes.
const EVENT_OVERHEAD_BYTES: usize = 64;
/// Shared bytes that one connection copies ahead of its client: into frames, and for the driver.
const FRAMED_BYTES_MAX: usize = 2 * UNSENT_BYTES_MAX;
/// A delivery of shared events costs the effort of at most this many bytes. Each step's batch has its own
/// encoding, so a large event must reach many watches in one. The sessions pace its sending.
const SHARED_PAID_BYTES_MAX: usize = 64 << 10;

/// Deliveries of one list of events, by core.
pub(super) struct Batches<'w> {
    cx: &'w Context,
    streams: &'w mut Streams,
    outbox: &'w mut Outbox,
    /// Some watches may have lost their access, and not have been ended yet.
    checks_access: bool,
    memory: &'w MemoryBudget,
    /// Of the budget, with the deliveries so far and without the list itself.
    used_bytes: usize,
    /// Ascending.
    by_core: Vec<(CoreId, CoreBatch)>,
    /// The stream of the last delivery.
    last_owner: WatchOwner,
    /// A stream that has received the last part of a revision.
    pub released: Option<WatchOwner>,
    pub compacted: Vec<CompactedWatcher>,
}

#[derive(Default)]
struct CoreBatch {
    batch: WatchBatch,
    cost_bytes: usize,
    /// The events of the last delivery. Watches of one range follow each other and reuse them.
    last: Selection,
    /// What each connection was charged for copies of shared bytes.
    framed_bytes: BTreeMap<ConnectionId, usize>,
}

/// Some events of the list. The arrays have one element without and one with previous key-values.
#[derive(Clone, Copy, Default)]
struct Selection {
    slots_start: usize,
    size_bytes: [usize; 2],
    /// Whether the shared encoding is paid for.
    is_encoded: [bool; 2],
}

impl<'w> Batches<'w> {
    /// The list must not be charged to `memory` at this point.
    pub fn new(
        cx: &'w Context,
        (streams, outbox): (&'w mut Streams, &'w mut Outbox),
        memory: &'w MemoryBudget,
        checks_access: bool,
    ) -> Batches<'w> {
        Batches {
            cx,
            streams,
            outbox,
            checks_access,
            memory,
            used_bytes: memory.used_bytes(),
            by_core: Vec::new(),
            last_owner: WatchOwner::default(),
            released: None,
            compacted: Vec::new(),
        }
    }
}

impl Recipients for Batches<'_> {
    fn takes_events(&self, owner: WatchOwner, tag: i64) -> bool {
        self.streams[owner].takes_events(tag)
    }

    fn deliver(
        &mut self,
        delivery: &Delivery<'_>,
        events: &EventList,
        effort: &mut Effort,
    ) -> Credit {
        let stream = &mut self.streams[delivery.owner];
        if !stream.takes_events(delivery.tag)
            || (self.checks_access
                && access::check(self.cx, stream, delivery.range, effort).is_err())
        {
            return Credit::Refused;
        }
        let (origin, Framing { fragment, shares_events }) = (stream.origin, delivery.framing);
        let place = self.by_core.binary_search_by_key(&origin.core, |(core, _)| *core);
        let slot = place.unwrap_or_else(|slot| {
            self.by_core.insert(slot, (origin.core, CoreBatch::default()));
            slot
        });
        let core = &mut self.by_core[slot].1;
        if core.batch.slots[core.last.slots_start..] != *delivery.slots {
            let has_deliveries =
                |last: &WatchDelivery| last.slots_start as usize == core.last.slots_start;
            if !core.batch.deliveries.last().is_some_and(has_deliveries) {
                core.batch.slots.truncate(core.last.slots_start);
            }
            core.last = Selection::of(delivery.slots, events, core.batch.slots.len());
            core.batch.slots.extend_from_slice(delivery.slots);
            effort.spend(EVENT * delivery.slots.len() as u32);
        }
        let prev_kv = delivery.prev_kv == PrevKv::Include;
        let size_bytes = core.last.size_bytes[usize::from(prev_kv)];
        let is_shared = shares_events && SHARED_EVENTS_BYTES_MIN <= size_bytes;
        let (mut copied_bytes, mut encoded_bytes) = (size_bytes, 0);
        if is_shared {
            let framed_bytes = core.framed_bytes.get(&origin.connection).copied().unwrap_or(0);
            copied_bytes = size_bytes.min(FRAMED_BYTES_MAX - framed_bytes);
            encoded_bytes = if core.last.is_encoded[usize::from(prev_kv)] { 0 } else { size_bytes };
        }
        let cost_bytes = copied_bytes + encoded_bytes;
        if !fits_budget(self.memory, self.used_bytes, cost_bytes) {
            return Credit::Refused;
        }
        if is_shared {
            *core.framed_bytes.entry(origin.connection).or_default() += copied_bytes;
            core.last.is_encoded[usize::from(prev_kv)] = true;
        }
        let paid_bytes = if is_shared { cost_bytes.min(SHARED_PAID_BYTES_MAX) } else { cost_bytes };
        effort.spend(RESPONSE + (paid_bytes / BYTES_PER_POINT) as u32);
        (self.used_bytes, self.last_owner) = (self.used_bytes + cost_bytes, delivery.owner);
        core.cost_bytes += cost_bytes;
        stream.credit_bytes -= size_bytes as i64;
        core.batch.deliveries.push(WatchDelivery {
            origin,
            watch_id: delivery.tag,
            slots_start: core.last.slots_start as u32,
            slots_count: delivery.slots.len() as u32,
            size_bytes,
            prev_kv,
            fragment,
            is_shared,
        });
        Credit::Taken
    }

    /// Sends the batches, which share the list.
    fn flush(&mut self, events: &Arc<EventList>, last_revision: i64, part: Option<Part>) {
        for (core, CoreBatch { mut batch, cost_bytes, .. }) in self.by_core.drain(..) {
            let Some(last) = batch.deliveries.last() else { continue };
            match part {
                Some(Part { revision, has_more: true }) => {
                    parts::reserve(&mut self.streams[self.last_owner], last.watch_id, revision);
                    batch.has_more = true;
                }
                Some(_) => self.released = Some(self.last_owner),
                None => {}
            }
            (batch.raft_term, batch.header_revision) = (self.cx.term(), last_revision);
            batch.events = Arc::clone(events);
            let size_bytes = cost_bytes + events.size_bytes();
            if UNCHARGED_RESPONSE_BYTES_MAX < size_bytes {
                batch.charge = self.memory.charge(size_bytes);
            }
            self.outbox.push((core, Message::Events(Box::new(batch))));
        }
    }

    fn on_compacted(&mut self, watcher: CompactedWatcher) {
        self.compacted.push(watcher);
    }
}

/// Large deliveries stop at the high-water mark, which leaves memory for reads. Small ones may use
/// half of the reserve, so that slow clients do not delay the events of others. Either may exceed
/// its bound once, so an event of any size is delivered.
fn fits_budget(memory: &MemoryBudget, used_bytes: usize, cost_bytes: usize) -> bool {
    match cost_bytes {
        0 => true,
        1..SHARED_EVENTS_BYTES_MIN => {
            used_bytes < memory.limit_bytes().midpoint(memory.ceiling_bytes())
        }
        _ if used_bytes + cost_bytes <= memory.high_water_bytes() => true,
        _ => used_bytes < memory.high_water_bytes() && !memory.is_overdrawn(),
    }
}

impl Selection {
    fn of(slots: &[u32], events: &EventList, slots_start: usize) -> Selection {
        let (mut size_bytes, mut prev_bytes) = (0, 0);
        for event in slots.iter().map(|slot| events.event(*slot as usize)) {
            size_bytes += event.kv.key.len() + event.kv.value.len() + EVENT_OVERHEAD_BYTES;
            prev_bytes += event.prev_kv.map_or(0, |kv| kv.key.len() + kv.value.len());
        }
        let size_bytes = [size_bytes, size_bytes + prev_bytes];
        Selection { slots_start, size_bytes, is_encoded: [false; 2] }
    }
}
