//! Tests that a watch reads history with a few lookups per event, however many keys there are and however often
//! each has changed.

use api::*;
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::history::{EventSink, HistoryProgress, SinkState};
use engine::mvcc::version::Position;
use engine::watch::history::{History, Reader};

use crate::common::{PACK, Random, Replica, genesis_with_range_tombstones};

/// A store with about `events` changes of `keys` keys, and the events that its entries gave.
fn written(keys: u64, events: u64, is_in_order: bool) -> (Replica, EventList) {
    let mut replica = Replica::with_genesis(&genesis_with_range_tombstones(0), 10_000);
    replica.verifies = false;
    replica.apply(&PACK);
    let (random, mut all, mut next) = (&mut Random::new(keys), EventList::default(), 0);
    while (all.len() as u64) < events {
        let mut numbers = Vec::new();
        for _ in 0..=random.below(keys.min(40)) {
            next = if is_in_order { (next + 1) % keys } else { random.below(keys) };
            if !numbers.contains(&next.to_be_bytes()) {
                numbers.push(next.to_be_bytes());
            }
        }
        let value = all.len().to_be_bytes().repeat(if random.chance(2) { 40 } else { 1 });
        let changes = numbers.iter().map(|key| match random.chance(3) {
            true => RequestOp::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
            false => RequestOp::Put(PutRequest { key, value: &value, ..Default::default() }),
        });
        replica
            .apply(&Command::Txn(TxnRequest { success: changes.collect(), ..Default::default() }));
        replica.events.iter().for_each(|event| all.push(event));
    }
    (replica, all)
}

/// Takes the events of one key in `stride`.
struct Watch {
    stride: u8,
    wants_prev_kv: bool,
    events: EventList,
    /// The last event's revision, and where that begins in the list.
    last: (i64, EventListMark),
}

impl EventSink for Watch {
    fn wants(&self, key: &[u8]) -> bool {
        key[7].is_multiple_of(self.stride)
    }

    fn wants_prev_kv(&self, _: &[u8]) -> bool {
        self.wants_prev_kv
    }

    fn on_event(&mut self, event: Event<'_>) -> SinkState {
        if self.last.0 < event.kv.mod_revision {
            self.last = (event.kv.mod_revision, self.events.mark());
        }
        self.events.push(event);
        SinkState::Ready
    }
}

/// Checks the events that a watch reads, and returns the pages that it looks at for each. Like a pass, it
/// reads an unfinished revision again.
fn replay(replica: &mut Replica, all: &EventList, stride: u8, wants_prev_kv: bool) -> u64 {
    let (events, last) = Default::default();
    let (mut watch, mut reader) =
        (Watch { stride, wants_prev_kv, events, last }, Reader::default());
    let (engine, mut from) = (&mut replica.engine, Position::first_of(1));
    engine.store_mut().pager_mut().take_counters();
    while let HistoryProgress::More { next } = engine
        .read(&mut reader, (from, i64::MAX), &mut WorkBudget::new(400), &mut watch)
        .unwrap()
        .unwrap()
    {
        if watch.last.0 == next.main {
            watch.events.truncate(watch.last.1);
        }
        from = Position::first_of(next.main);
        assert!(reader.size_bytes() < 1 << 20);
    }
    let wanted = all.iter().filter(|event| watch.wants(event.kv.key));
    let wanted = wanted.map(|it| Event { prev_kv: it.prev_kv.filter(|_| wants_prev_kv), ..it });
    assert!(watch.events.iter().eq(wanted));
    engine.store_mut().pager_mut().take_counters().hits / watch.events.len() as u64
}

#[test]
fn an_event_takes_a_few_lookups_with_any_number_of_keys_and_versions() {
    for (keys, is_in_order) in [(1, true), (30, true), (30, false), (700, true), (700, false)] {
        let (mut replica, all) = written(keys, 12_000, is_in_order);
        replica.apply(&Command::Checkpoint);
        for (stride, wants_prev_kv) in [(1, false), (1, true), (3, true)] {
            // A lookup in history takes three pages, and walking back takes 4 to 20 lookups here.
            let pages = replay(&mut replica, &all, stride, wants_prev_kv);
            assert!((1..=6).contains(&pages), "{pages} pages with {keys} keys and stride {stride}");
        }
    }
}
