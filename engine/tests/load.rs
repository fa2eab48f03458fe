//! Tests loading a new store with the MVCC history (the stored versions of each key) of an existing
//! store or of a backup.

use api::{Command, KeyValue, PutRequest, RangeRequest};
use engine::engine::{Engine, Step};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::history::SinkState;
use engine::mvcc::version::Position;

use crate::common::{Replica, buffer};

/// All key-values in the order in which they were written, read with a small window and budget.
fn versions(engine: &Engine, units: u32) -> Vec<(Position, Vec<u8>, Vec<u8>)> {
    let mut read = engine.versions_start(1_000);
    let mut versions = Vec::new();
    loop {
        let mut sink = |at: Position, kv: KeyValue<'_>| {
            versions.push((at, kv.key.to_vec(), kv.value.to_vec()));
            SinkState::Full
        };
        let mut budget = WorkBudget::new(units);
        match engine.versions_step(&mut read, &mut budget, &mut sink).unwrap().unwrap() {
            Step::Done(()) => return versions,
            Step::More => {}
        }
    }
}

fn put(replica: &mut Replica, key: &[u8], value: &[u8]) {
    replica.apply(&Command::Put(PutRequest { key, value, ..PutRequest::default() }));
}

#[test]
fn what_is_read_from_one_store_fills_another() {
    let mut replica = Replica::new(100);
    // One value in three is stored in an overflow run.
    let value = |slot: u32| vec![slot as u8; if slot.is_multiple_of(3) { 2_000 } else { 9 }];
    for slot in 0..400_u32 {
        put(&mut replica, &(slot % 150).wrapping_mul(0x9e37_79b1).to_be_bytes(), &value(slot));
    }
    replica.apply(&Command::Compact { revision: 300 });
    let read = versions(&replica.engine, 7);
    assert_eq!(read.len(), 150);
    assert!(read.is_sorted_by_key(|(at, ..)| *at));
    assert_eq!(read, versions(&replica.engine, u32::MAX));

    let mut copy = Replica::new(100);
    let list = RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() };
    let listed = replica.engine.range(&list).unwrap().unwrap();
    for (at, key, _) in &read {
        let kv = listed.kvs.iter().find(|kv| kv.key == key).unwrap();
        copy.engine.load(*at, kv, false).unwrap();
    }
    copy.engine.verify().unwrap();
    assert_eq!(copy.engine.range(&list).unwrap().unwrap(), listed);
    // The loaded store accepts further commands.
    copy.engine.load_revision(500);
    copy.compact(500);
    copy.engine.verify().unwrap();
    assert_eq!(copy.engine.range(&list).unwrap().unwrap().kvs, listed.kvs);
    put(&mut copy, b"new", b"");
    assert_eq!(copy.engine.get(b"new", 0, buffer()).unwrap().unwrap().unwrap().mod_revision, 501);
}

#[test]
fn a_history_with_deletions_is_loaded_as_it_was() {
    let mut replica = Replica::new(100);
    let engine = &mut replica.engine;
    let kv = |main: i64, create_revision: i64, version: i64| KeyValue {
        key: b"k",
        value: b"v",
        create_revision,
        mod_revision: main,
        version,
        lease: 0,
    };
    let at = |main| Position { main, sub: 0 };
    engine.load(at(5), kv(5, 3, 2), false).unwrap();
    engine.load(at(6), kv(6, 0, 0), true).unwrap();
    engine.load(at(7), kv(7, 0, 0), true).unwrap();
    engine.load(at(9), kv(9, 9, 1), false).unwrap();
    let version = |revision| {
        let found = engine.get(b"k", revision, buffer()).unwrap().unwrap();
        found.map(|kv| (kv.create_revision, kv.version))
    };
    assert_eq!([4, 5, 6, 8, 9].map(version), [None, Some((3, 2)), None, None, Some((9, 1))]);
    engine.verify().unwrap();
}

#[test]
fn no_version_is_skipped_whatever_the_key_sizes() {
    let mut replica = Replica::new(100);
    for slot in 0..200_u32 {
        let mut key = slot.wrapping_mul(0x9e37_79b1).to_be_bytes().to_vec();
        key.resize(4 + slot as usize % 7 * 50, b'k');
        put(&mut replica, &key, b"v");
    }
    let revisions: Vec<i64> =
        versions(&replica.engine, 50).iter().map(|(at, ..)| at.main).collect();
    assert_eq!(revisions, Vec::from_iter(2..=201));
}
