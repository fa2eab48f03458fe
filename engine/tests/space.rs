//! Tests what keys and their deletion cost: the space of long keys, the events that keep an emptied store full,
//! and the work of scans over deleted keys.

use api::*;
use engine::engine::{EventsWeight, Step};
use engine::mvcc::budget::WorkBudget;

use crate::common::{Random, Replica, WIDEN, genesis_with_range_tombstones, next_repack_step};

const EVERYTHING: DeleteRangeRequest<'static> =
    DeleteRangeRequest { key: b"\0", range_end: b"\0", prev_kv: false };

fn store() -> Replica {
    let genesis = genesis_with_range_tombstones(1_000);
    let mut replica = Replica { verifies: false, ..Replica::with_genesis(&genesis, 1_000) };
    replica.apply(&Command::LeaseGrant { id: 1, ttl_s: 60 });
    replica
}

fn random_keys(count: usize, size_bytes: usize) -> Vec<Vec<u8>> {
    let mut random = Random::new(1);
    let key = |_| format!("{:x<size_bytes$}", random.below(1 << 24) << 24 | random.below(1 << 24));
    (0..count).map(key).map(String::into_bytes).collect()
}

fn put_all(replica: &mut Replica, keys: &[Vec<u8>], value: &[u8], lease: i64) {
    for key in keys {
        replica.apply(&Command::Put(PutRequest { key, value, lease, ..PutRequest::default() }));
    }
}

/// Compacts at the newest revision, and returns the bytes in use.
fn compacted_bytes(replica: &mut Replica) -> u64 {
    replica.compact(replica.engine.revision());
    replica.engine.verify().unwrap();
    replica.engine.in_use_size_bytes()
}

fn set_alarm(replica: &mut Replica, action: AlarmAction) {
    replica.apply(&Command::Alarm { action, member_id: 1, alarm: AlarmType::NoSpace });
}

#[test]
fn long_keys_cost_about_their_size_and_twice_that_with_a_lease() {
    for (size_bytes, lease) in [(508, 1), (520, 0), (700, 1), (1_200, 0), (1_900, 0), (3_900, 0)] {
        let mut replica = store();
        replica.apply(&WIDEN);
        put_all(&mut replica, &random_keys(1_000, size_bytes), b"12345678", lease);
        let ratio = compacted_bytes(&mut replica) as f64 / (1_000 * size_bytes) as f64;
        assert!(ratio < 1.6 * (1 + lease) as f64, "{size_bytes} bytes take {ratio} times that");
    }
}

#[test]
fn an_older_long_key_moves_into_its_leaf_when_it_is_written_after_a_compaction() {
    let (mut replica, keys) = (store(), random_keys(500, 600));
    put_all(&mut replica, &keys, b"old", 0);
    replica.apply(&WIDEN);
    // Their events still borrow their runs.
    put_all(&mut replica, &keys, b"new", 0);
    put_all(&mut replica, &[b"other".into()], b"", 0);
    assert!(500 * 4_096 < compacted_bytes(&mut replica));
    put_all(&mut replica, &keys, b"newer", 0);
    assert!(compacted_bytes(&mut replica) < 500 * 1_000);
}

#[test]
fn repacking_leaves_the_values_that_it_would_make_larger() {
    for (size_bytes, percent_max) in [(300, 100), (400, 100), (900, 100), (1_100, 35)] {
        let mut replica = store();
        let keys: Vec<_> = (0..2_000_u32).map(|number| number.to_be_bytes().into()).collect();
        put_all(&mut replica, &keys, &vec![7; size_bytes], 0);
        let before = compacted_bytes(&mut replica);
        replica.apply(&WIDEN);
        while let Some(from) = next_repack_step(&replica.engine) {
            replica.apply(&Command::RepackStep { from: &from });
        }
        let after = compacted_bytes(&mut replica);
        assert!(after <= before * percent_max / 100, "{size_bytes}: from {before} to {after}");
    }
}

#[test]
fn an_emptied_store_gives_up_its_last_events_only_under_nospace() {
    let in_txn =
        TxnRequest { success: vec![RequestOp::DeleteRange(EVERYTHING)], ..Default::default() };
    let revoke = Command::LeaseRevoke { id: 1, cause: RevokeCause::Client };
    for command in [Command::DeleteRange(EVERYTHING), Command::Txn(in_txn), revoke] {
        for (count, size_bytes) in [(20_000, 20), (1_500, 900), (1_100, 2_100)] {
            let mut replica = store();
            replica.apply(&WIDEN);
            put_all(&mut replica, &random_keys(count, size_bytes), b"12345678", 1);
            replica.apply(&command);
            let (revision, kept_bytes) = (replica.engine.revision(), compacted_bytes(&mut replica));
            let drop = Command::CompactStep { mark_main: -5, mark_sub: revision };
            replica.apply(&drop);
            assert_eq!(replica.engine.first_event_revision(), revision);

            set_alarm(&mut replica, AlarmAction::Activate);
            let mut weight = EventsWeight::default();
            while !weight.is_complete_for(revision) {
                replica.engine.weigh_events(&mut weight, &mut WorkBudget::new(100)).unwrap();
            }
            assert_eq!(replica.engine.drop_events_command(), Some(drop.clone()));
            replica.apply(&drop);
            replica.apply(&replica.engine.compact_pending().unwrap().step());
            replica.apply(&Command::Checkpoint);
            replica = Replica { verifies: false, ..replica.restarted(1_000) };
            replica.remove_compacted();
            replica.engine.verify().unwrap();
            let (engine, left_bytes) = (&replica.engine, replica.engine.in_use_size_bytes());
            assert!(left_bytes < 50_000 && 500_000 < kept_bytes, "{left_bytes} of {kept_bytes}");
            assert!(kept_bytes - left_bytes <= weight.size_bytes(), "{kept_bytes}, {weight:?}");
            let revisions = [engine.revision(), engine.compact_revision()];
            assert_eq!((revisions, engine.first_event_revision()), ([revision; 2], revision + 1));
        }
    }
}

/// The work units of applying a command.
fn units_of(replica: &mut Replica, command: &Command<'_>) -> u32 {
    replica.slice_units = 1;
    replica.apply(command);
    replica.slices
}

#[test]
fn the_work_of_a_scan_does_not_grow_with_the_deleted_keys_in_its_range() {
    let mut replica = store();
    let keys: Vec<Vec<u8>> = (0..30_000).map(|number| format!("q/{number:05}").into()).collect();
    put_all(&mut replica, &keys, b"job", 0);
    put_all(&mut replica, &[b"z".into()], b"", 0);
    let consumed = DeleteRangeRequest { key: b"q/", range_end: &keys[29_000], prev_kv: true };
    replica.apply(&Command::DeleteRange(consumed));
    for mut replica in [replica.restarted(1_000), replica] {
        let head = RangeRequest { key: b"q/", range_end: b"q0", limit: 1, ..Default::default() };
        let mut read = replica.engine.range_start(&head).unwrap();
        let step = replica.engine.range_step(&mut read, &mut WorkBudget::new(5)).unwrap();
        let Ok(Step::Done(response)) = step else { panic!("the head takes one short slice") };
        assert_eq!(
            (response.kvs.iter().next().unwrap().key, response.count),
            (&*keys[29_000], 1_000)
        );

        let is_empty = Compare {
            result: CompareResult::Equal,
            target: CompareTarget::Version,
            key: consumed.key,
            range_end: consumed.range_end,
            operand: Operand::Version(0),
        };
        let txn = TxnRequest { compare: vec![is_empty], ..TxnRequest::default() };
        assert!(replica.engine.txn_read(&txn).unwrap().unwrap().succeeded);
        assert!(units_of(&mut replica, &Command::Txn(txn)) < 4);
        assert!(units_of(&mut replica, &Command::DeleteRange(consumed)) < 4);
    }
}
