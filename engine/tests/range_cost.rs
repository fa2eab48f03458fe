//! Tests that a range with a limit costs about what it returns, and that the shortcuts for this return
//! what the naive store does. Its stores have more keys than those of `model.rs`, which are too few for them.

use api::*;
use engine::engine::Step;
use engine::mvcc::budget::WorkBudget;
use engine::page::meta::choose_meta;

use crate::common::naive::Naive;
use crate::common::{Random, Replica, genesis_with_range_tombstones};

fn key_of(prefix: &str, number: u64) -> Vec<u8> {
    format!("{prefix}/{number:06}").into_bytes()
}

fn prefix() -> RangeRequest<'static> {
    RangeRequest { key: b"k/", range_end: b"k0", ..RangeRequest::default() }
}

fn descending(limit: i64) -> RangeRequest<'static> {
    RangeRequest { sort_order: SortOrder::Descend, limit, ..prefix() }
}

fn txn_of(success: Vec<RequestOp<'_>>) -> Command<'_> {
    Command::Txn(TxnRequest { success, ..TxnRequest::default() })
}

fn put_op(key: &[u8]) -> RequestOp<'_> {
    RequestOp::Put(PutRequest { key, value: b"value", ..PutRequest::default() })
}

fn put_all(replica: &mut Replica, prefix: &str, numbers: std::ops::Range<u64>) {
    let keys: Vec<_> = numbers.map(|number| key_of(prefix, number)).collect();
    for keys in keys.chunks(100) {
        replica.apply(&txn_of(keys.iter().map(|key| put_op(key)).collect()));
    }
}

/// A store with `keys` keys under the prefix, and a few on both sides of it.
fn filled(keys: u64) -> Replica {
    let genesis = genesis_with_range_tombstones(1_000);
    let mut replica = Replica { verifies: false, ..Replica::with_genesis(&genesis, 100_000) };
    for (prefix, count) in [("a", 10), ("k", keys), ("z", 10)] {
        put_all(&mut replica, prefix, 0..count);
    }
    replica
}

/// A range in slices of so many units, and the units that it has taken.
fn read(replica: &Replica, request: &RangeRequest<'_>, slice_units: u32) -> (RangeResponse, u32) {
    let (mut read, mut units) = (replica.engine.range_start(request).unwrap(), 0);
    loop {
        let mut budget = WorkBudget::new(slice_units);
        let step = replica.engine.range_step(&mut read, &mut budget).unwrap().unwrap();
        units += slice_units - budget.units_left();
        if let Step::Done(response) = step {
            return (response, units);
        }
    }
}

/// A client that reads a range page by page.
struct Pager {
    first: RangeRequest<'static>,
    key: Vec<u8>,
    range_end: Vec<u8>,
}

impl Pager {
    fn new(first: RangeRequest<'static>) -> Pager {
        Pager { first, key: first.key.to_vec(), range_end: first.range_end.to_vec() }
    }

    fn request(&self) -> RangeRequest<'_> {
        RangeRequest { key: &self.key, range_end: &self.range_end, ..self.first }
    }

    /// Returns whether another page follows.
    fn pass(&mut self, page: &RangeResponse) -> bool {
        match (page.kvs.iter().last(), self.first.sort_order) {
            (None, _) => {}
            (Some(last), SortOrder::Descend) => self.range_end = last.key.to_vec(),
            (Some(last), _) => self.key = [last.key, &[0]].concat(),
        }
        page.more
    }
}

#[test]
fn the_last_keys_cost_the_same_among_few_keys_and_among_many() {
    let costs = |keys: u64| {
        let mut replica = filled(keys);
        let cost = |replica: &Replica, request: RangeRequest<'_>, (last, count)| {
            let (response, units) = read(replica, &request, 1_000);
            assert_eq!(response.kvs.first().unwrap().key, key_of("k", last));
            assert_eq!((response.count as u64, response.more), (count, true));
            units
        };
        let (all, revision) = ((keys - 1, keys), replica.engine.revision());
        // The filter excludes the last 200 keys.
        let filtered = RangeRequest { max_mod_revision: revision - 3, ..descending(1) };
        let mut costs = vec![
            cost(&replica, descending(1), all),
            cost(&replica, descending(100), all),
            cost(&replica, filtered, (keys - 201, keys)),
        ];
        let old = RangeRequest { revision, ..descending(1) };
        put_all(&mut replica, "k", keys..keys + 100);
        costs.push(cost(&replica, old, all));
        let delete = DeleteRangeRequest { key: b"k/", range_end: b"k0", prev_kv: false };
        replica.apply(&Command::DeleteRange(delete));
        costs.push(cost(&replica, old, all));
        // A deletion in a transaction leaves a tombstone for each key.
        put_all(&mut replica, "k", 0..keys);
        let key = &key_of("k", 10);
        replica.apply(&txn_of(vec![RequestOp::DeleteRange(DeleteRangeRequest { key, ..delete })]));
        costs.push(cost(&replica, descending(1), (9, 10)));
        costs
    };
    let (few, many) = (costs(2_000), costs(20_000));
    assert_eq!(few, many);
    assert!(many[0] <= 10 && many.iter().all(|units| *units <= 300), "{many:?}");
}

#[test]
fn later_writes_cost_a_list_in_pages_only_once() {
    const KEYS: u64 = 10_000;
    const WRITES: u64 = 5_000;
    const LISTS: u32 = 3;
    for sort_order in [SortOrder::None, SortOrder::Descend] {
        let mut replica = filled(KEYS);
        let revision = replica.engine.revision();
        // The lists take turns, and each has pages of its own size.
        let cost = |replica: &Replica| {
            let first = |number: i64| RangeRequest {
                revision,
                sort_order,
                limit: 100 + number,
                ..prefix()
            };
            let mut pagers: Vec<_> = (0..LISTS).map(|it| Pager::new(first(it.into()))).collect();
            let mut sum = 0;
            while !pagers.is_empty() {
                pagers.retain_mut(|pager| {
                    let (page, units) = read(replica, &pager.request(), 1_000);
                    sum += units;
                    pager.pass(&page)
                });
            }
            sum
        };
        let before = cost(&replica);
        put_all(&mut replica, "other", 0..WRITES);
        let after = cost(&replica);
        assert!(after <= before * 3 / 2 + WRITES as u32 / 8, "{before} units, and then {after}");
    }
}

#[test]
fn a_count_is_forgotten_with_the_state_that_it_is_of() {
    let mut replica = filled(1_000);
    replica.pages();
    let [slot_0, slot_1] = replica.engine.store().heap().meta_slots();
    let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
    for added in [1, 2] {
        put_all(&mut replica, "k", 1_000..1_000 + added);
        let request = RangeRequest { revision: replica.engine.revision(), limit: 1, ..prefix() };
        put_all(&mut replica, "other", 0..100);
        assert_eq!(read(&replica, &request, 1_000).0.count as u64, 1_000 + added);
        replica.engine.rewind(&meta).unwrap();
    }
}

const RANDOM_KEYS: u64 = 400;

/// The first page of a list at one of a few revisions, so that lists meet each other's counts.
fn first_page(random: &mut Random, naive: &Naive) -> RangeRequest<'static> {
    let lowest = naive.compacted.max(1);
    let mut revision = |percent| match random.chance(percent) {
        true => lowest.max(random.below(naive.revision as u64 + 1) as i64 / 8 * 8),
        false => 0,
    };
    RangeRequest {
        revision: revision(80),
        min_mod_revision: revision(15),
        max_create_revision: revision(15),
        key: random.pick::<&[u8]>(&[b"\0", b"k/", b"k/0001"]),
        range_end: random.pick::<&[u8]>(&[b"\0", b"k0", b"k/0003"]),
        limit: *random.pick(&[1, 7, 30, 90]),
        sort_order: *random.pick(&[SortOrder::None, SortOrder::Descend]),
        keys_only: random.chance(20),
        count_only: random.chance(10),
        ..RangeRequest::default()
    }
}

#[test]
fn pages_in_both_orders_match_the_naive_store() {
    for seed in 0..6 {
        let (mut random, mut naive) = (Random::new(seed), Naive::new());
        let genesis = genesis_with_range_tombstones(seed as u32 % 2 * 10);
        let mut replica = Replica { verifies: false, ..Replica::with_genesis(&genesis, 17) };
        let mut pagers: Vec<Pager> = Vec::new();
        for step in 0..120 {
            let first = random.below(RANDOM_KEYS);
            let keys: Vec<_> =
                (0..30).map(|it| key_of("k", (first + 7 * it) % RANDOM_KEYS)).collect();
            let (key, range_end) = (&keys[0], &key_of("k", first + random.below(60)));
            let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
            let mut ops: Vec<_> = keys.iter().map(|key| put_op(key)).collect();
            for pager in &pagers {
                ops.insert(
                    random.below(ops.len() as u64 + 1) as usize,
                    RequestOp::Range(pager.request()),
                );
            }
            let command = match random.below(20) {
                0..4 => Command::DeleteRange(delete),
                4 if 60 < step => Command::Compact { revision: naive.revision - 40 },
                _ => txn_of(ops),
            };
            assert_eq!(replica.apply(&command).response, naive.apply(&command), "seed {seed}");
            if random.chance(20) {
                replica.remove_compacted();
            }
            pagers.resize_with(4, || Pager::new(first_page(&mut random, &naive)));
            for _ in 0..3 {
                pagers.retain_mut(|pager| {
                    let Ok(expected) = naive.range(&pager.request()) else { return false };
                    let (page, _) = read(&replica, &pager.request(), 1 + random.below(40) as u32);
                    assert_eq!(page, expected, "seed {seed}: {:?}", pager.request());
                    pager.pass(&page)
                });
            }
        }
    }
}
