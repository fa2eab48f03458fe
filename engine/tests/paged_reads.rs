//! Tests reads of a store that does not fit in memory: they return what they return in memory, never
//! block, read ahead within their bounds, and leave hot pages in place.

use std::collections::VecDeque;

use api::*;
use engine::engine::{Applied, Engine, Step};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::history::SinkState;
use engine::page::fetches::Fetch;
use engine::page::holds::Hold;
use engine::page::map::{Cause, PageError};

use crate::common::{
    PACK, Random, Replica, WIDEN, genesis_with_range_tombstones, list_start, with_layout,
};

type Store = Engine;
type Sliced<T> = Result<Result<Step<T>, Reject>, PageError>;

const ALL: RangeRequest<'static> = RangeRequest {
    key: b"\0",
    range_end: b"\0",
    limit: 0,
    revision: 0,
    sort_order: SortOrder::None,
    sort_target: SortTarget::Key,
    serializable: false,
    keys_only: false,
    count_only: false,
    min_mod_revision: 0,
    max_mod_revision: 0,
    min_create_revision: 0,
    max_create_revision: 0,
};

fn put(replica: &mut Replica, key: &[u8], value: &[u8], lease: i64) {
    replica.apply(&Command::Put(PutRequest { key, value, lease, ..PutRequest::default() }));
}

/// Empties the memory, as the kernel may.
fn drop_cache(engine: &mut Store) {
    engine.store_mut().heap_mut().evict_all();
    let pager = engine.store_mut().pager_mut();
    let capacity = pager.capacity();
    pager.distrust();
    pager.set_capacity(0);
    while 0 < pager.evict(u32::MAX) {}
    pager.set_capacity(capacity);
}

/// A disk that completes fetches in the order in which they began.
#[derive(Default)]
struct Disk {
    in_flight: VecDeque<Fetch>,
    pages: u64,
}

impl Disk {
    /// The end of one step and the start of the next: evicts, and reads about `pages_max` pages.
    fn turn(&mut self, engine: &mut Store, pages_max: u64) {
        let (store, end) = (engine.store_mut(), self.pages.saturating_add(pages_max));
        while 0 < store.pager_mut().evict(u32::MAX) {}
        while let Some((fetch, _)) = store.pager_mut().start_fetch(0) {
            self.in_flight.push_back(fetch);
        }
        while self.pages < end
            && let Some(fetch) = self.in_flight.pop_front()
        {
            let is_read = store.heap().fetch(fetch.first, fetch.count);
            store.pager_mut().on_fetched(fetch, is_read);
            self.pages += u64::from(fetch.count);
        }
    }
}

// ---- the same results as in memory ----

const KEYS: u64 = 300;
const LEASES: i64 = 2;

fn key_of(number: u64) -> Vec<u8> {
    let padding = if number % 37 == 5 { 700 } else { 60 };
    [format!("{number:04}").into_bytes(), vec![b'k'; padding]].concat()
}

/// A store that is written to, and that loses pages, between the slices of its reads.
struct Busy {
    replica: Replica,
    random: Random,
    disk: Disk,
    misses: u32,
}

impl Busy {
    fn new(seed: u64) -> Busy {
        let layout = [VersionLayout::NEWEST, VersionLayout::FullEvents][seed as usize % 2];
        let genesis = with_layout(genesis_with_range_tombstones(20), layout);
        let mut replica = Replica::with_genesis(&genesis, 1_000);
        replica.verifies = false;
        for id in 1..=LEASES {
            replica.apply(&Command::LeaseGrant { id, ttl_s: 60 });
        }
        let mut busy =
            Busy { replica, random: Random::new(seed), disk: Disk::default(), misses: 0 };
        (0..KEYS).for_each(|_| busy.write());
        busy.replica.apply(if seed % 4 < 2 { &WIDEN } else { &PACK });
        (0..KEYS).for_each(|_| busy.write());
        busy
    }

    fn engine(&self) -> &Store {
        &self.replica.engine
    }

    fn write(&mut self) {
        let Busy { replica, random, .. } = self;
        let number = random.below(KEYS);
        let (key, end) = (key_of(number), key_of(number + 1 + random.below(50)));
        let delete = |range_end| DeleteRangeRequest { key: &key, range_end, prev_kv: false };
        match random.below(200) {
            0 => drop(replica.apply(&Command::DeleteRange(delete(&end)))),
            1..10 => drop(replica.apply(&Command::DeleteRange(delete(&[])))),
            10..14 => drop(replica.remove_compacted()),
            _ => {
                let size = *random.pick(&[0, 30, 300, 300, 600, 1_100, 9_000]);
                let value = vec![random.below(256) as u8; size];
                put(replica, &key, &value, random.below(LEASES as u64 + 1) as i64);
            }
        }
    }

    /// Runs a read as a shard does, with a capacity of a few pages.
    fn run<R, T>(
        &mut self,
        read: &mut R,
        place: fn(&R) -> u64,
        mut step: impl FnMut(&Store, &mut R, &mut WorkBudget) -> Sliced<T>,
    ) -> Result<T, Reject> {
        let capacity = *self.random.pick(&[0, 2, 8, 64]);
        self.replica.engine.store_mut().pager_mut().set_capacity(capacity);
        drop_cache(&mut self.replica.engine);
        let mut stuck = (0, Hold::default());
        for _ in 0..100_000 {
            let mut budget = WorkBudget::new(*self.random.pick(&[1, 20, 3_000]));
            let (engine, store) = (self.engine(), self.engine().store());
            store.heap().take_faults();
            let sliced = store.pager().without_blocking(|| step(engine, read, &mut budget));
            assert_eq!(store.heap().take_faults(), []);
            match sliced {
                Ok(Ok(Step::Done(result))) => return Ok(result),
                Ok(Ok(Step::More)) => {}
                Ok(Err(reject)) => return Err(reject),
                Err(PageError { page, count, cause, .. }) => {
                    assert_eq!(cause, Cause::NotResident);
                    if stuck.0 != place(read) {
                        stuck = (place(read), Hold::default());
                    }
                    store.pager().hold(Fetch { first: page, count }, &mut stuck.1);
                    self.misses += 1;
                }
            }
            match self.random.below(100) {
                0 => drop_cache(&mut self.replica.engine),
                1..8 => self.write(),
                _ => {}
            }
            self.disk.turn(&mut self.replica.engine, 1 + self.random.below(20));
        }
        panic!("the read does not end");
    }

    fn range<'a>(&mut self, [first, end]: &'a [Vec<u8>; 2]) -> RangeRequest<'a> {
        let (lowest, newest) = (self.engine().compact_revision().max(1), self.engine().revision());
        let random = &mut self.random;
        let mut revision = |percent| match random.chance(percent) {
            true => lowest + random.below((newest - lowest + 1) as u64) as i64,
            false => 0,
        };
        RangeRequest {
            revision: revision(50),
            min_mod_revision: revision(15),
            key: first,
            range_end: random.pick::<&[u8]>(&[b"", b"\0", end, end]),
            limit: *random.pick(&[0, 0, 1, 10]),
            sort_order: *random.pick(&[SortOrder::None, SortOrder::None, SortOrder::Descend]),
            sort_target: *random.pick(&[SortTarget::Key, SortTarget::Key, SortTarget::Value]),
            keys_only: random.chance(20),
            count_only: random.chance(20),
            ..ALL
        }
    }

    fn bounds(&mut self) -> [Vec<u8>; 2] {
        let first = self.random.below(KEYS);
        [key_of(first), key_of(first + self.random.below(KEYS / 2))]
    }

    fn check_range(&mut self) {
        let bounds = self.bounds();
        let request = self.range(&bounds);
        let expected = self.engine().range(&request).unwrap();
        let mut read = self.engine().range_start(&request).unwrap();
        assert!(self.run(&mut read, |it| it.place(), Store::range_step) == expected, "{request:?}");
    }

    /// Reads an old revision in pages, whose counts come from those before them.
    fn check_pages(&mut self, sort_order: SortOrder) {
        let revision = self.engine().revision() - 150;
        let all = RangeRequest { revision, sort_order, ..ALL };
        let all = self.engine().range(&all).unwrap().unwrap().kvs;
        let (mut key, mut end, mut rest) = (vec![0], vec![0], &all.iter().collect::<Vec<_>>()[..]);
        while !rest.is_empty() {
            let (key_now, range_end) = (&key.clone(), &end.clone());
            let request =
                RangeRequest { key: key_now, range_end, revision, sort_order, limit: 20, ..ALL };
            let mut read = self.engine().range_start(&request).unwrap();
            let page = self.run(&mut read, |it| it.place(), Store::range_step).unwrap();
            assert_eq!((page.count, page.more), (rest.len() as i64, 20 < rest.len()));
            let rows = rest.split_off(..rest.len().min(20)).unwrap();
            assert!(page.kvs.iter().eq(rows.iter().copied()));
            match (sort_order, rows[rows.len() - 1].key) {
                (SortOrder::Descend, last) => end = last.to_vec(),
                (_, last) => key = [last, &[0]].concat(),
            }
        }
    }

    fn check_listing(&mut self) {
        let bounds = self.bounds();
        let RangeRequest { key, range_end, limit, revision, keys_only, .. } = self.range(&bounds);
        let delimiter = *self.random.pick::<&[u8]>(&[b"1", b"5", b"0k", b"/"]);
        let (prefix, start, end, serializable) = (b"0", key, range_end, false);
        let request =
            ListRequest { prefix, delimiter, start, end, limit, revision, serializable, keys_only };
        let [mut warm, mut read] = [(); 2].map(|()| list_start(self.engine(), &request).unwrap());
        let expected = loop {
            let step = self.engine().range_step(&mut warm, &mut WorkBudget::unlimited());
            if let Step::Done(expected) = step.unwrap().unwrap() {
                break Ok(expected);
            }
        };
        assert!(self.run(&mut read, |it| it.place(), Store::range_step) == expected, "{request:?}");
    }

    fn check_txn(&mut self) {
        let bounds = [self.bounds(), self.bounds(), self.bounds()];
        let [guarded, success, failure] = bounds.each_ref().map(|bounds| self.range(bounds));
        let (key, range_end) = (guarded.key, guarded.range_end);
        let (result, target) = (CompareResult::NotEqual, CompareTarget::Value);
        let guard = Compare { result, target, key, range_end, operand: Operand::Value(b"absent") };
        let txn = TxnRequest {
            compare: vec![guard, Compare { key: success.key, range_end: b"", ..guard }],
            success: vec![RequestOp::Range(success), RequestOp::Range(guarded)],
            failure: vec![RequestOp::Range(failure)],
        };
        let expected = self.engine().txn_read(&txn).unwrap();
        let step =
            |engine: &Store, read: &mut _, budget: &mut _| engine.txn_read_step(&txn, read, budget);
        assert!(self.run(&mut self.engine().txn_read_start(), |it| it.place(), step) == expected);
    }

    fn check_open_txn(&mut self) {
        let write = PutRequest { key: b"0100", value: b"open", ..PutRequest::default() };
        let success = vec![RequestOp::Put(write), RequestOp::Range(ALL)];
        let (txn, mut entry) = (TxnRequest { success, ..TxnRequest::default() }, Vec::new());
        engine::command::encode(&Command::Txn(txn), ProposalId::default(), &mut entry);
        let engine = &mut self.replica.engine;
        let index = engine.applied_index() + 1;
        let mut applied = engine.apply(index, 1, &entry, &mut WorkBudget::new(5), None).unwrap();
        let mut open = loop {
            match applied {
                Applied::Done(outcome) => break *outcome.open.expect("the range is long"),
                Applied::More => {
                    applied = engine.apply_more(&mut WorkBudget::new(5), None).unwrap()
                }
            }
        };
        let expected = ResponseOp::Range(engine.range(&ALL).unwrap().unwrap());
        let response = self.run(&mut open, |it| it.place(), Store::open_txn_step).unwrap();
        assert!(matches!(response, api::Response::Txn(txn) if txn.responses[1] == expected));
    }

    fn check_hash(&mut self) {
        for (age, window_bytes) in [(0, 1 << 20), (30, 2_000)] {
            let revision = self.engine().revision() - age;
            let expected = self.engine().hash_kv(revision).unwrap().unwrap().hash;
            let mut read = self.engine().hash_start(revision).unwrap();
            read.restart_with_window(window_bytes);
            let hashed = self.run(&mut read, |it| it.place(), Store::hash_step);
            assert_eq!(hashed.unwrap().hash, expected);
        }
    }

    fn check_versions(&mut self) {
        let all = self.engine().range(&ALL).unwrap().unwrap().kvs;
        let mut expected: Vec<_> = all.iter().collect();
        expected.sort_by_key(|kv| kv.mod_revision);
        let size_of = |kv: &KeyValue<'_>, value_size| (kv.key.len() + value_size) as u32;
        let window_bytes = [2_000, 1 << 20][self.engine().revision() as usize % 2];
        let mut versions = self.engine().versions_start(window_bytes);
        let mut measured = Vec::new();
        let step = |engine: &Store, read: &mut _, budget: &mut _| {
            engine.sizes_step(read, budget, size_of, &mut |_, size| measured.push(size))
        };
        self.run(&mut versions, |it| it.place(), step).unwrap();
        let mut rest = expected.iter();
        let step = |engine: &Store, read: &mut _, budget: &mut _| {
            engine.versions_step(read, budget, &mut |_, kv| {
                assert!(rest.next() == Some(&kv));
                SinkState::Ready
            })
        };
        self.run(&mut versions, |it| it.place(), step).unwrap();
        assert_eq!(rest.len(), 0);
        assert!(measured.into_iter().eq(expected.iter().map(|kv| size_of(kv, kv.value.len()))));
    }

    /// Returns false if a range tombstone ended the read.
    fn check_lease_keys(&mut self) -> bool {
        let mut expected = Vec::new();
        self.engine().lease_keys(1, &mut |key| expected.push(key.to_vec())).unwrap();
        let mut read = self.engine().lease_keys_start(1);
        let listed = self.run(&mut read, |it| it.place(), Store::lease_keys_step);
        let Ok(mut keys) = listed else { return false };
        assert_eq!((keys.len(), keys.size_bytes()), (expected.len(), expected.concat().len()));
        assert!(std::iter::from_fn(|| keys.pop_first().map(Vec::from)).eq(expected));
        true
    }
}

#[test]
fn every_read_returns_what_it_returns_in_memory() {
    for seed in 0..2 {
        let mut busy = Busy::new(seed);
        for _ in 0..2 {
            (0..12).for_each(|_| busy.check_range());
            (0..4).for_each(|_| busy.check_txn());
            assert!((0..4).filter(|_| busy.check_lease_keys()).count() != 0);
            busy.check_open_txn();
            busy.check_versions();
            let revision = busy.engine().revision() - 100;
            busy.replica.apply(&Command::Compact { revision });
            busy.check_hash();
        }
        assert!(1_000 < busy.misses, "{} misses", busy.misses);
    }
}

#[test]
fn the_pages_of_a_list_return_what_it_returns_in_memory() {
    for seed in 0..2 {
        let mut busy = Busy::new(seed);
        [SortOrder::Ascend, SortOrder::Descend].into_iter().for_each(|it| busy.check_pages(it));
        assert!(100 < busy.misses, "{} misses", busy.misses);
    }
}

#[test]
fn a_listing_returns_what_it_returns_in_memory() {
    for seed in 0..2 {
        let mut busy = Busy::new(seed);
        (0..30).for_each(|_| busy.check_listing());
        assert!(30 < busy.misses, "{} misses", busy.misses);
    }
}

// ---- the cost of cold reads ----

/// A cold store of 3,000 keys, which were written in no particular order.
fn cold_store(value_size_bytes: usize, capacity: u64) -> Replica {
    let mut genesis = genesis_with_range_tombstones(0);
    if let Command::Genesis { interval_pages_max, interval_bytes_max, .. } = &mut genesis {
        (*interval_pages_max, *interval_bytes_max) = (1 << 20, 1 << 40);
    }
    let mut replica = Replica::with_genesis(&genesis, 1_000);
    replica.verifies = false;
    write_all(&mut replica, value_size_bytes);
    replica.engine.store_mut().pager_mut().set_capacity(capacity);
    replica
}

fn write_all(replica: &mut Replica, value_size_bytes: usize) {
    for number in 0..3_000 {
        let key = format!("{:04}", number * 1_231 % 3_000);
        put(replica, key.as_bytes(), &vec![1; value_size_bytes], 0);
    }
    replica.apply(&Command::Checkpoint);
    drop_cache(&mut replica.engine);
    replica.engine.store().heap().take_faults();
}

/// The pages that the disk reads in one turn.
const PAGES_PER_TURN: u64 = 16;

/// Runs a read, and returns the pages fetched and the turns of the disk that it took.
fn cost<T>(
    engine: &mut Store,
    mut step: impl FnMut(&Store, &mut WorkBudget) -> Sliced<T>,
) -> [u64; 2] {
    let (mut disk, mut turns) = (Disk::default(), 0);
    loop {
        let pager = engine.store().pager();
        let sliced = pager.without_blocking(|| step(engine, &mut WorkBudget::new(3_000)));
        if let Ok(Ok(Step::Done(_))) = sliced {
            disk.turn(engine, u64::MAX);
            assert_eq!(engine.store().heap().take_faults(), []);
            return [disk.pages, turns];
        }
        disk.turn(engine, PAGES_PER_TURN);
        turns += 1;
    }
}

fn range_cost(engine: &mut Store, request: RangeRequest<'_>) -> [u64; 2] {
    let mut read = engine.range_start(&request).unwrap();
    cost(engine, |engine, budget| engine.range_step(&mut read, budget))
}

#[test]
fn a_get_and_a_small_range_fetch_only_what_they_need() {
    let engine = &mut cold_store(1_000, 10_000).engine;
    let get = RangeRequest { key: b"1500", range_end: b"", ..ALL };
    assert_eq!(range_cost(engine, get), [3, 3], "the tree has three levels");
    // Ten rows lie in up to six leaves. Counting the rest reads a path in each of two trees.
    for (request, most) in [
        (RangeRequest { range_end: b"1510", ..get }, [9, 4]),
        (RangeRequest { range_end: b"\0", limit: 10, ..get }, [12, 7]),
    ] {
        drop_cache(engine);
        let [pages, turns] = range_cost(engine, request);
        assert!(pages <= most[0] && turns <= most[1], "{pages} pages in {turns} turns");
    }
}

#[test]
fn the_last_keys_of_a_range_are_fetched_alone_and_ahead() {
    let engine = &mut cold_store(1_000, 10_000).engine;
    let last = RangeRequest { sort_order: SortOrder::Descend, limit: 1, ..ALL };
    let [pages, _] = range_cost(engine, last);
    assert!(pages <= 12, "{pages} pages");
    drop_cache(engine);
    let [pages, turns] = range_cost(engine, RangeRequest { limit: 1_000, ..last });
    assert!(pages <= 550 && turns <= 16 + pages / PAGES_PER_TURN * 5 / 4, "{pages} in {turns}");
}

#[test]
fn packed_values_are_read_ahead_of_a_list_and_not_at_all_for_a_hash() {
    let mut replica = cold_store(0, 10_000);
    replica.apply(&PACK);
    write_all(&mut replica, 4_300);
    let engine = &mut replica.engine;
    let [_, turns] = range_cost(engine, RangeRequest { key: b"1500", range_end: b"", ..ALL });
    assert!(turns <= 6, "one turn for each level of two trees, not {turns}");
    drop_cache(engine);
    let [pages, turns] = range_cost(engine, ALL);
    assert!(pages < 3_600 && turns <= 12 + pages / PAGES_PER_TURN * 5 / 4, "{pages} in {turns}");
    drop_cache(engine);
    let mut read = engine.hash_start(0).unwrap();
    let [pages, _] = cost(engine, |it, budget| it.hash_step(&mut read, budget));
    assert!(pages < 200, "{pages} pages");
}

#[test]
fn long_reads_keep_the_disk_busy() {
    let assert_busy = |what: &str, [pages, turns]: [u64; 2], pages_max: u64| {
        let summary = format!("{what}: {pages} pages in {turns} turns");
        assert!(turns <= 12 + pages / PAGES_PER_TURN * 5 / 4, "{summary}");
        assert!(pages_max / 2 < pages && pages <= pages_max, "{summary}");
    };
    // Values in the leaves, and values in overflow pages.
    for (value_size_bytes, pages) in [(1_000, 1_500), (2_000, 3_150)] {
        let mut replica = cold_store(value_size_bytes, 10_000);
        let engine = &mut replica.engine;
        assert_busy("a range", range_cost(engine, ALL), pages);
        drop_cache(engine);
        let mut read = engine.versions_start(1 << 20);
        let step = |engine: &Store, budget: &mut _| {
            engine.versions_step(&mut read, budget, &mut |_, _| SinkState::Ready)
        };
        let [fetched, turns] = cost(engine, step);
        assert_busy("a backup", [fetched, turns], pages);
        drop_cache(engine);
        let mut read = engine.hash_start(0).unwrap();
        assert_busy(
            "a hash",
            cost(engine, |it, budget| it.hash_step(&mut read, budget)),
            pages + 50,
        );
        let old = RangeRequest { revision: engine.revision(), ..ALL };
        write_all(&mut replica, value_size_bytes);
        assert_busy("an old range", range_cost(&mut replica.engine, old), pages + 1_100);
        let engine = &mut replica.engine;
        drop_cache(engine);
        let mut read = engine.hash_start(0).unwrap();
        let hash_cost = cost(engine, |it, budget| it.hash_step(&mut read, budget));
        assert_busy("a hash of replaced versions", hash_cost, 2 * pages);
    }
}

#[test]
fn a_list_reads_ahead_of_resident_pages_that_the_kernel_has_dropped() {
    for value_size_bytes in [1_000, 2_000] {
        let engine = &mut cold_store(value_size_bytes, 10_000).engine;
        let [_, cold_turns] = range_cost(engine, ALL);
        engine.store_mut().heap_mut().evict_all();
        engine.store_mut().pager_mut().distrust();
        let [_, turns] = range_cost(engine, ALL);
        assert!(turns <= cold_turns * 5 / 4, "{turns} turns, and {cold_turns} from a cold start");
    }
}

#[test]
fn a_range_without_values_fetches_no_overflow_page() {
    let engine = &mut cold_store(2_000, 10_000).engine;
    let [pages, _] = range_cost(engine, RangeRequest { keys_only: true, ..ALL });
    assert!(pages < 150, "{pages} pages");
}

#[test]
fn hot_pages_survive_a_scan_a_hash_and_a_backup() {
    let engine = &mut cold_store(1_000, 200).engine;
    let read_hot_keys = |engine: &mut Store| -> u64 {
        let keys = (0..3_000).step_by(50).map(|number| format!("{number:04}"));
        keys.map(|key| {
            range_cost(engine, RangeRequest { key: key.as_bytes(), range_end: b"", ..ALL })[0]
        })
        .sum()
    };
    assert!(60 <= read_hot_keys(engine));
    assert_eq!(read_hot_keys(engine), 0);
    assert!(1_000 < range_cost(engine, ALL)[0]);
    let mut read = engine.hash_start(0).unwrap();
    cost(engine, |engine, budget| engine.hash_step(&mut read, budget));
    let mut read = engine.versions_start(20_000);
    cost(engine, |it, budget| it.versions_step(&mut read, budget, &mut |_, _| SinkState::Ready));
    assert_eq!(read_hot_keys(engine), 0);
}
