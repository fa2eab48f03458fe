//! Tests *range tombstones*, which delete many keys at once by cutting their range out of the
//! B+tree and keeping it as a separate tree.
//!
//! Such a deletion must be as fast as deleting a few keys. It must also behave as if each key had
//! been deleted separately, which `model.rs` checks for responses, events and hashes.

use api::*;
use engine::engine::{EventsState, Step};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::history::{HistoryProgress, SinkState};
use engine::mvcc::version::Position;
use engine::page::limits::RANGE_TOMBSTONES_MAX;
use engine::watch::registry::Registry;
use engine::watch::watcher::{PrevKv, WatcherSpec};

use crate::catch_up::{Deliveries, catch_up_all};
use crate::common::{CUTS, RUNS, Replica, buffer, genesis_with_range_tombstones};

const KEYS: u32 = 30_000;

fn put<'a>(key: &'a [u8], lease: i64) -> Command<'a> {
    Command::Put(PutRequest { key, value: &[9; 60], lease, ..PutRequest::default() })
}

fn delete<'a>(key: &'a [u8], range_end: &'a [u8]) -> Command<'a> {
    Command::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

fn name(number: u32) -> Vec<u8> {
    format!("key/{number:08}").into_bytes()
}

fn filled() -> Replica {
    let mut replica = Replica::with_genesis(&genesis_with_range_tombstones(1_000), 512);
    replica.verifies = false;
    (0..KEYS).for_each(|number| {
        replica.apply(&put(&name(number), 0));
    });
    replica
}

#[test]
fn a_large_deletion_takes_one_slice_and_compaction_frees_it_in_steps() {
    let mut replica = filled();
    let before = replica.engine.revision();
    replica.apply(&Command::Checkpoint);
    let outcome = replica.apply(&delete(&name(100), &name(KEYS - 100)));
    let deleted = i64::from(KEYS) - 200;
    let want = DeleteRangeResponse { revision: before + 1, deleted, prev_kvs: KvList::default() };
    assert_eq!(outcome.response, Response::DeleteRange(want));
    assert_eq!((outcome.events, replica.slices), (EventsState::TooMany, 1));
    assert_eq!(outcome.changed_ranges, Some(vec![(name(100), name(KEYS - 100))]));
    assert!(replica.engine.store().dirty_pages() < 16);
    replica.engine.verify().unwrap();

    // A read at the old revision finds all keys, and counts them without visiting each.
    let all = RangeRequest { key: b"k", range_end: b"l", ..RangeRequest::default() };
    let old = RangeRequest { revision: before, limit: 3, ..all };
    let mut read = replica.engine.range_start(&old).unwrap();
    let mut budget = WorkBudget::new(64);
    let step = replica.engine.range_step(&mut read, &mut budget).unwrap();
    let Ok(Step::Done(response)) = step else { panic!("{step:?}") };
    assert_eq!((response.kvs.len(), response.count), (3, i64::from(KEYS)));
    assert_eq!(replica.engine.range(&all).unwrap().unwrap().count, 200);

    // A key that is put again starts at version 1.
    replica.apply(&put(&name(5_000), 0));
    let back = name(5_000);
    let kv = replica.engine.get(&back, 0, buffer()).unwrap().unwrap().unwrap();
    assert_eq!((kv.version, kv.create_revision), (1, before + 2));
    let kv = replica.engine.get(&back, before, buffer()).unwrap().unwrap().unwrap();
    assert_eq!((kv.version, kv.create_revision), (1, 5_002));

    // A late watch receives every deletion, however the scan is sliced.
    let mut from = Position::first_of(before + 1);
    let mut received = Vec::new();
    loop {
        let mut sink = |event: Event<'_>| {
            received.push((event.event_type, event.kv.key.to_vec(), event.prev_kv.is_some()));
            SinkState::Ready
        };
        let mut budget = WorkBudget::new(700);
        let progress = replica.engine.history(from, i64::MAX, &mut budget, &mut sink).unwrap();
        match progress.unwrap() {
            HistoryProgress::More { next } => from = next,
            HistoryProgress::Done => break,
        }
    }
    let want = (100..KEYS - 100).map(|number| (EventType::Delete, name(number), true));
    let want: Vec<_> = want.chain([(EventType::Put, name(5_000), false)]).collect();
    assert!(received == want);

    // Compacting to the deletion's revision keeps the range tombstone. A later compaction frees it
    // in bounded steps.
    let mut replica = replica.restarted(512);
    replica.compact(before + 1);
    assert_eq!(replica.engine.get(&back, before + 1, buffer()), Ok(Ok(None)));
    replica.engine.verify().unwrap();
    assert!(10 < replica.compact(before + 2));
    replica.engine.verify().unwrap();
    for _ in 0..3 {
        replica.apply(&Command::Checkpoint);
    }
    assert!(replica.engine.in_use_size_bytes() < replica.engine.db_size_bytes() / 10);
}

#[test]
fn from_version_15_any_deletion_gets_one_if_it_is_the_last_operation_and_the_only_change() {
    let all = DeleteRangeRequest { key: b"a", range_end: b"z", prev_kv: false };
    let (with_prev_kv, deletion) =
        (DeleteRangeRequest { prev_kv: true, ..all }, RequestOp::DeleteRange(all));
    let range = RequestOp::Range(RangeRequest { key: b"a", ..Default::default() });
    let other = RequestOp::Put(PutRequest { key: b"z", ..Default::default() });
    let txn = |ops: &[&RequestOp<'static>]| {
        let success = ops.iter().copied().cloned().collect();
        Command::Txn(TxnRequest { success, ..Default::default() })
    };
    let cases = [
        (Command::DeleteRange(with_prev_kv), true),
        (txn(&[&deletion]), true),
        (txn(&[&range, &RequestOp::DeleteRange(with_prev_kv)]), true),
        (txn(&[&deletion, &range]), false),
        (txn(&[&other, &deletion]), false),
        (txn(&[&deletion, &other]), false),
    ];
    for (command, is_cut) in cases {
        let [before, after] = [RUNS, CUTS].map(|upgrade| {
            let mut replica = Replica::with_genesis(&genesis_with_range_tombstones(3), 1);
            for command in [upgrade, put(b"a", 0), put(b"b", 0), put(b"c", 0)] {
                replica.apply(&command);
            }
            let outcome = replica.apply(&command);
            replica.engine.verify().unwrap();
            outcome
        });
        assert_eq!(before.response, after.response);
        assert_eq!([before, after].map(|it| it.events == EventsState::TooMany), [false, is_cut]);
    }
}

/// A member that does not respond, or has no memory for the response, reads no previous values.
#[test]
fn the_pages_do_not_depend_on_whether_prev_kv_is_read() {
    let delete = DeleteRangeRequest { key: b"key/", range_end: b"key0", prev_kv: true };
    let pages = [0, 1, 2].map(|member| {
        let mut replica = Replica::with_genesis(&genesis_with_range_tombstones(100), 20);
        replica.verifies = false;
        replica.apply(&CUTS);
        (0..4_000).for_each(|number| _ = replica.apply(&put(&name(number), 0)));
        match member {
            1 => replica.engine.respond_only_to(2, 2),
            2 => replica.engine.limit_responses(MemoryBudget::new(300_000, 0)),
            _ => {}
        }
        let outcome = replica.apply(&Command::DeleteRange(delete));
        assert_eq!((outcome.events, outcome.memory.is_err()), (EventsState::TooMany, member == 2));
        let Response::DeleteRange(done) = outcome.response else { panic!("it is refused") };
        assert_eq!((done.deleted, done.prev_kvs.len()), (4_000, [4_000, 0, 0][member]));
        replica.pages()
    });
    assert!(pages[0] == pages[1] && pages[0] == pages[2]);
}

/// An operator who deletes and compacts because the store is full needs the disk space at once,
/// although the deletion's events stay for watchers.
#[test]
fn compacting_to_a_deletion_frees_its_disk_space() {
    let value = [7; 900];
    let end = name(4_000);
    for keys_min in [1_000, 1_000_000] {
        let mut replica = Replica::with_genesis(&genesis_with_range_tombstones(keys_min), 512);
        replica.verifies = false;
        replica.apply(&Command::LeaseGrant { id: 5, ttl_s: 60 });
        let large = vec![8; 30_000];
        for number in 0..4_000 {
            let (value, lease) = if number % 400 == 0 { (&large[..], 5) } else { (&value[..], 0) };
            let key = name(number);
            let put = PutRequest { key: &key, value, lease, ..PutRequest::default() };
            replica.apply(&Command::Put(put));
        }
        let full_bytes = replica.engine.in_use_size_bytes();
        replica.apply(&delete(b"key/", &end));
        let revision = replica.engine.revision();
        replica.compact(revision);
        replica.engine.verify().unwrap();
        for _ in 0..3 {
            replica.apply(&Command::Checkpoint);
        }
        let left_bytes = replica.engine.in_use_size_bytes();
        assert!(left_bytes < full_bytes / 3, "{left_bytes} of {full_bytes}");
        let mut sink = |key: &[u8]| panic!("{key:?} is gone");
        replica.engine.lease_keys(5, &mut sink).unwrap();
        let mut received = 0;
        let mut sink = |event: Event<'_>| {
            assert_eq!((event.event_type, event.kv.key), (EventType::Delete, &name(received)[..]));
            received += 1;
            SinkState::Ready
        };
        let (from, mut budget) = (Position::first_of(revision), WorkBudget::unlimited());
        replica.engine.history(from, revision, &mut budget, &mut sink).unwrap().unwrap();
        assert_eq!(received, 4_000);
        // The next compaction removes the events too.
        replica.apply(&put(b"z", 0));
        replica.compact(revision + 1);
        replica.engine.verify().unwrap();
    }
}

#[test]
fn catch_up_reads_prev_kv_only_for_watchers_that_want_it() {
    let mut replica = filled();
    replica.apply(&delete(b"key/", b"key0"));
    let revision = replica.engine.revision();
    let mut registry = Registry::new(revision, 0);
    let all = WatcherSpec {
        key: b"key/",
        range_end: b"key0",
        start_revision: revision,
        ..WatcherSpec::default()
    };
    let (first, end) = (name(100), name(103));
    let some = WatcherSpec { key: &first, range_end: &end, prev_kv: PrevKv::Include, ..all };
    registry.add(&all).unwrap();
    registry.add(&WatcherSpec { tag: 1, ..some }).unwrap();

    let (Deliveries(mut received), _) = catch_up_all(&mut replica.engine, &mut registry);
    received.sort_by_key(|(tag, _)| *tag);
    assert_eq!(Vec::from_iter(received.iter().map(|(_, it)| it.len())), [KEYS as usize, 3]);
    let events = &received[0].1;
    let with_prev_kv = events.iter().filter(|event| event.prev_kv.is_some());
    let with_prev_kv: Vec<_> = with_prev_kv.map(|event| event.kv.key.to_vec()).collect();
    assert_eq!(with_prev_kv, [name(100), name(101), name(102)]);
}

#[test]
fn a_lease_no_longer_holds_keys_under_a_range_tombstone() {
    let mut replica = filled();
    for id in [7, 8] {
        replica.apply(&Command::LeaseGrant { id, ttl_s: 60 });
    }
    (0..2_000).for_each(|number| {
        replica.apply(&put(&name(number), 7));
    });
    replica.apply(&delete(b"key/", b"key0"));
    replica.apply(&put(&name(1), 7));
    replica.apply(&put(&name(2), 8));
    replica.apply(&put(&name(3), 0));
    let held = |replica: &Replica, id| {
        let mut keys = Vec::new();
        replica.engine.lease_keys(id, &mut |key| keys.push(key.to_vec())).unwrap();
        keys
    };
    assert_eq!((held(&replica, 7), held(&replica, 8)), (vec![name(1)], vec![name(2)]));
    let mut other = replica.restarted(512);
    // One store drops the stale attachments by compaction, the other by the revoke.
    let revision = replica.engine.revision();
    replica.compact(revision);
    replica.engine.verify().unwrap();
    for replica in [&mut replica, &mut other] {
        let revoke = Command::LeaseRevoke { id: 7, cause: RevokeCause::Client };
        let outcome = replica.apply(&revoke);
        assert_eq!(outcome.response, Response::LeaseRevoke { revision: revision + 1 });
        let is_live =
            |number| replica.engine.get(&name(number), 0, buffer()).unwrap().unwrap().is_some();
        assert_eq!([1, 2, 3].map(is_live), [false, true, true]);
        replica.engine.verify().unwrap();
    }
}

#[test]
fn at_the_range_tombstone_limit_a_deletion_goes_leaf_by_leaf() {
    let mut replica = Replica::with_genesis(&genesis_with_range_tombstones(2), 100_000);
    for round in 0..RANGE_TOMBSTONES_MAX + 2 {
        for key in [b"a", b"b", b"c"] {
            replica.apply(&put(key, 0));
        }
        let outcome = replica.apply(&delete(b"a", b"z"));
        let is_range_tombstone = outcome.events == EventsState::TooMany;
        assert_eq!(is_range_tombstone, round < RANGE_TOMBSTONES_MAX);
        assert!(matches!(outcome.response, Response::DeleteRange(done) if done.deleted == 3));
    }
    replica.engine.verify().unwrap();
    let first = replica.engine.get(b"b", 4, buffer()).unwrap().unwrap().unwrap();
    assert_eq!((first.create_revision, first.version), (3, 1));
    let revision = replica.engine.revision();
    replica.compact(revision);
    replica.engine.verify().unwrap();
    for key in [b"a", b"b", b"c"] {
        replica.apply(&put(key, 0));
    }
    assert_eq!(replica.apply(&delete(b"a", b"z")).events, EventsState::TooMany);
}

/// While compaction frees a range tombstone, the remaining part may contain only keys that were
/// deleted earlier.
#[test]
fn a_member_restarts_after_any_compaction_step() {
    let mut replica = Replica::with_genesis(&genesis_with_range_tombstones(1_000), 512);
    replica.verifies = false;
    (0..7_000).for_each(|number| {
        replica.apply(&put(&name(number), 0));
    });
    (2_000..7_000).for_each(|number| {
        replica.apply(&delete(&name(number), b""));
    });
    replica.apply(&delete(&name(0), &name(7_000)));
    replica.apply(&put(b"other", 0));
    replica.apply(&Command::Compact { revision: replica.engine.revision() });
    let mut steps = 0;
    while let Some(mark) = replica.engine.compact_pending() {
        replica.apply(&Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub });
        replica.apply(&Command::Checkpoint);
        replica.engine.verify().unwrap();
        let restarted = replica.restarted(512);
        assert_eq!(restarted.engine.compact_pending(), replica.engine.compact_pending());
        steps += 1;
    }
    assert!(8 < steps, "{steps} steps");
}
