//! Tests that watchers catch up from history, and that leases are listed, without blocking when
//! hardly any page stays in memory.

use std::sync::Arc;

use api::*;
use engine::engine::Engine;
use engine::lease::LeaseScan;
use engine::page::map::{PageMap, PageNumber};
use engine::page::meta::choose_meta;
use engine::watch::effort::Effort;
use engine::watch::registry::{PageWait, ReadLimits, Registry, Turn};
use engine::watch::watcher::*;

use crate::common::{Random, Replica, genesis_with_range_tombstones};

/// A store with overwritten keys, large values, and deletions with and without a range tombstone.
fn store() -> Replica {
    let mut replica = Replica::with_genesis(&genesis_with_range_tombstones(200), 512);
    replica.verifies = false;
    let mut random = Random::new(3);
    for round in 0..3_000 {
        let key = format!("{:04}", random.below(1_000)).into_bytes();
        let value = vec![round as u8; *random.pick(&[10, 300, 300, 300, 5_000])];
        replica.apply(&Command::Put(PutRequest { key: &key, value: &value, ..Default::default() }));
        let range_end: &[u8] = match round {
            1_500 => b"05",
            2_500 => b"02",
            _ => continue,
        };
        let delete = DeleteRangeRequest { key: b"00", range_end, prev_kv: false };
        replica.apply(&Command::DeleteRange(delete));
    }
    replica.apply(&Command::Checkpoint);
    replica
}

/// The newest checkpoint, with no page in memory.
fn cold(replica: &Replica, capacity: u64) -> Engine {
    let pages = replica.engine.store().heap().clone();
    let [slot_0, slot_1] = pages.meta_slots();
    let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
    let mut engine = Engine::open(Box::new(pages), &meta).unwrap();
    engine.store_mut().heap_mut().release(PageNumber(0), meta.page_count);
    engine.store_mut().pager_mut().distrust();
    engine.store_mut().pager_mut().set_capacity(capacity);
    engine
}

/// Evicts what does not fit, and then carries out the queued fetches.
fn fetch_all(engine: &mut Engine) {
    while 0 < engine.store_mut().pager_mut().evict(u32::MAX) {}
    while let Some((fetch, _)) = engine.store_mut().pager_mut().start_fetch(0) {
        let is_read = engine.store().heap().fetch(fetch.first, fetch.count);
        engine.store_mut().pager_mut().on_fetched(fetch, is_read);
    }
}

/// Takes every delivery.
#[derive(Default)]
pub struct Deliveries(pub Vec<(i64, EventList)>);

impl Recipients for Deliveries {
    fn takes_events(&self, _: WatchOwner, _: i64) -> bool {
        true
    }

    fn deliver(&mut self, delivery: &Delivery<'_>, events: &EventList, _: &mut Effort) -> Credit {
        let own = delivery.slots.iter().map(|slot| events.event(*slot as usize));
        self.0.push((delivery.tag, own.collect()));
        Credit::Taken
    }

    fn flush(&mut self, _: &Arc<EventList>, _: i64, _: Option<Part>) {}

    fn on_compacted(&mut self, watcher: CompactedWatcher) {
        panic!("{watcher:?}");
    }
}

/// Lets all watchers catch up. Returns their deliveries, and how often they had to wait.
pub fn catch_up_all(engine: &mut Engine, registry: &mut Registry) -> (Deliveries, usize) {
    let limits = ReadLimits { may_read: true, revision_bytes_max: usize::MAX };
    let (mut deliveries, mut waits) = (Deliveries::default(), 0);
    while 0 < registry.unsynced_count() {
        let effort = &mut Effort::new(75, u32::MAX);
        if let Turn::NeedsPage(miss) = registry.catch_up((engine, limits), &mut deliveries, effort)
        {
            waits += 1;
            assert!(!miss.is_corruption() && waits < 100_000);
            registry.await_page(PageWait { page: miss.page.0, retry_us: 1, is_lost: false });
            assert_eq!(registry.catch_up((engine, limits), &mut deliveries, effort), Turn::Idle);
            fetch_all(engine);
            registry.on_pages(miss.page.0..miss.page.0 + 1);
        }
    }
    (deliveries, waits)
}

/// The events that a watcher of all keys receives, and how often it had to wait.
fn catch_up(engine: &mut Engine, start_revision: i64, prev_kv: PrevKv) -> (EventList, usize) {
    let mut registry = Registry::new(engine.revision(), 0);
    let all = WatcherSpec { key: b"0", range_end: b"\0", start_revision, ..Default::default() };
    registry.add(&WatcherSpec { prev_kv, ..all }).unwrap();
    let (Deliveries(deliveries), waits) = catch_up_all(engine, &mut registry);
    assert_eq!(engine.store().heap().take_faults(), []);
    (deliveries.iter().flat_map(|(_, events)| events.iter()).collect(), waits)
}

#[test]
fn a_watcher_gets_each_event_once_however_few_pages_stay_in_memory() {
    let mut replica = store();
    for prev_kv in [PrevKv::Omit, PrevKv::Include] {
        let (expected, waits) = catch_up(&mut replica.engine, 1, prev_kv);
        assert!(3_400 < expected.len() && waits == 0);
        for capacity in [1, 40] {
            let (received, waits) = catch_up(&mut cold(&replica, capacity), 1, prev_kv);
            assert!(0 < waits && received.iter().eq(expected.iter()), "{capacity} pages");
        }
    }
}

#[test]
fn a_watcher_fetches_many_pages_for_each_wait() {
    let mut replica = store();
    for number in 0..300 {
        let key = format!("1{number:04}").into_bytes();
        let put = PutRequest { key: &key, value: &[1; 5_000], ..Default::default() };
        replica.apply(&Command::Put(put));
    }
    let deletion = DeleteRangeRequest { key: b"1", range_end: b"2", prev_kv: false };
    replica.apply(&Command::DeleteRange(deletion));
    replica.apply(&Command::Checkpoint);
    // The second watcher needs little else than the deleted values.
    for (start, prev_kv) in [(1, PrevKv::Omit), (replica.engine.revision(), PrevKv::Include)] {
        let mut engine = cold(&replica, 100_000);
        let (_, waits) = catch_up(&mut engine, start, prev_kv);
        let pages = engine.store().pager().resident_bytes() as usize / 4_096;
        assert!(5 * waits < pages, "{waits} waits for {pages} pages");
    }
}

#[test]
fn a_scan_of_the_leases_passes_each_once_and_reads_ahead() {
    let mut replica = Replica::new(512);
    replica.verifies = false;
    for id in (-3_000..3_000).filter(|id| *id != 0) {
        replica.apply(&Command::LeaseGrant { id, ttl_s: 100 });
    }
    replica.apply(&Command::Checkpoint);
    let expected = replica.engine.lease_ages().unwrap();
    for (capacity, waits_max) in [(1, 500), (100_000, 10)] {
        let mut engine = cold(&replica, capacity);
        let (mut scan, mut leases, mut waits) = (LeaseScan::default(), Vec::new(), 0);
        loop {
            let mut sink = |lease, age_ms| leases.push((lease, age_ms));
            let step = || engine.lease_ages_step(&mut scan, 1_000, &mut sink);
            match engine.store().pager().without_blocking(step) {
                Ok(true) => break,
                Ok(false) => {}
                Err(_) => {
                    waits += 1;
                    assert!(waits < waits_max, "{capacity} pages");
                    fetch_all(&mut engine);
                }
            }
        }
        assert!(0 < waits && leases == expected);
        assert_eq!(engine.store().heap().take_faults(), []);
    }
}
