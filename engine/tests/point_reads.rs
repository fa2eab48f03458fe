//! Tests gets whose keys are searched together. They must return what a range read returns.

use api::*;
use engine::engine::Engine;
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::point::Lookups;
use engine::tree::PREFETCH_KEYS_MAX;

use crate::common::{Random, Replica, genesis_with_range_tombstones};

/// A smaller index is searched one key at a time.
const KEYS: u64 = 12_000;

/// Some keys need an overflow run.
fn name(number: u64) -> Vec<u8> {
    format!("{number:08}{}", "k".repeat(if number % 50 == 1 { 2_000 } else { 0 })).into_bytes()
}

fn get(key: &[u8]) -> RangeRequest<'_> {
    RangeRequest { key, ..RangeRequest::default() }
}

fn filled() -> Replica {
    let mut replica = Replica::with_genesis(&genesis_with_range_tombstones(1_000), 16);
    replica.verifies = false;
    for number in 0..KEYS {
        let value =
            &vec![number as u8; if number % 10 == 3 { 5_000 } else { number as usize % 90 }];
        replica.apply(&Command::Put(PutRequest {
            key: &name(number),
            value,
            ..Default::default()
        }));
    }
    replica
}

/// Reads a random batch, and returns how many entries it found in advance.
fn check_batch(engine: &Engine, random: &mut Random, lookups: &mut Lookups) -> usize {
    let keys: Vec<_> = (0..random.below(20)).map(|_| name(random.below(KEYS + 500))).collect();
    let requests = keys.iter().map(|key| match random.below(10) {
        0 => None,
        1 => Some(RangeRequest { keys_only: true, ..get(key) }),
        2 => Some(RangeRequest { revision: 5, ..get(key) }),
        _ => Some(get(key)),
    });
    let requests: Vec<_> = requests.collect();
    engine.look_up(requests.iter().copied(), lookups);
    for (place, request) in requests.iter().take(PREFETCH_KEYS_MAX).enumerate() {
        let Some(request) = request else { continue };
        let read = engine.point_read(request, lookups.get(place), &mut WorkBudget::unlimited());
        let is_plain = *request == get(request.key);
        assert_eq!(read.unwrap(), is_plain.then(|| engine.range(request).unwrap().unwrap()));
    }
    (0..PREFETCH_KEYS_MAX).filter_map(|place| lookups.get(place)).count()
}

#[test]
fn a_batch_sees_only_whole_entries() {
    let (mut replica, mut random, mut lookups) = (filled(), Random::new(1), Lookups::default());
    let mut check = |engine: &Engine| -> usize {
        (0..40).map(|_| check_batch(engine, &mut random, &mut lookups)).sum()
    };
    let bounds = [0, 900, 2_000, 4_000].map(name);
    let delete = |key, range_end| DeleteRangeRequest { key, range_end, prev_kv: false };
    // This leaves a range tombstone. The transaction takes many slices, and puts some of its keys again.
    replica.apply(&Command::DeleteRange(delete(&bounds[2], &bounds[3])));
    let keys: Vec<_> = (3_940..4_060).map(name).collect();
    let mut success = vec![RequestOp::DeleteRange(delete(&bounds[0], &bounds[1]))];
    success.extend(keys.iter().map(|key| RequestOp::Put(PutRequest { key, ..Default::default() })));
    let txn = Command::Txn(TxnRequest { success, ..TxnRequest::default() });
    replica.apply_with(&txn, |engine| assert!(0 < check(engine)));
    assert!(10 < replica.slices && 0 < check(&replica.engine));
}

/// Each use of a mapped page verifies its checksum, which is the largest cost of a get.
#[test]
fn a_get_in_a_batch_reads_no_page_again() {
    let mut replica = filled();
    for _ in 0..3 {
        replica.apply(&Command::Checkpoint);
    }
    let (engine, keys, mut lookups) =
        (&mut replica.engine, [10, 7_000].map(name), Lookups::default());
    engine.look_up(keys.iter().map(|key| Some(get(key))), &mut lookups);
    let mut pages_read = |found| {
        engine.store_mut().pager_mut().take_counters();
        engine.point_read(&get(&keys[0]), found, &mut WorkBudget::unlimited()).unwrap().unwrap();
        engine.store_mut().pager_mut().take_counters().hits
    };
    assert_eq!(pages_read(lookups.get(0)), 0);
    assert!(0 < pages_read(None));
}
