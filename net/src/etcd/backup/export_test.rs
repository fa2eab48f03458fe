//! Tests that an exported backup holds the right records, even if pages of the store are fetched
//! or repaired during the export, or the store changes.

use std::ops::ControlFlow;

use api::{Command, DeleteRangeRequest, ProposalId, PutRequest, VersionLayout};
use engine::page::heap::HeapPages;
use engine::page::map::{PAGE_SIZE_BYTES, PageNumber};
use engine::page::meta::choose_meta;

use super::super::Reader;
use super::*;

const KEYS: i64 = 600;

pub(super) fn apply(engine: &mut Engine, command: &Command<'_>) {
    let mut entry = Vec::new();
    engine::command::encode(command, ProposalId::default(), &mut entry);
    let index = engine.applied_index() + 1;
    engine.apply(index, 1, &entry, &mut WorkBudget::unlimited(), None).unwrap();
}

pub(super) fn empty_store(range_tombstone_keys_min: u32) -> Engine {
    let mut engine = Engine::create(Box::new(HeapPages::new()), 1);
    let genesis = Command::Genesis {
        page_size_bytes: PAGE_SIZE_BYTES as u32,
        value_inline_bytes_max: 1_024,
        interval_pages_max: 10_000,
        interval_bytes_max: 1 << 30,
        range_tombstone_keys_min,
        version_layout: VersionLayout::NEWEST,
    };
    apply(&mut engine, &genesis);
    engine
}

/// Evicts pages and fetches those that were requested. Returns their number.
pub(super) fn fetch_pages(engine: &mut Engine) -> u64 {
    let (store, mut pages) = (engine.store_mut(), 0);
    while 0 < store.pager_mut().evict(u32::MAX) {}
    while let Some((fetch, _)) = store.pager_mut().start_fetch(0) {
        let is_read = store.heap().fetch(fetch.first, fetch.count);
        store.pager_mut().on_fetched(fetch, is_read);
        pages += u64::from(fetch.count);
    }
    pages
}

/// The pages of a store whose last revision deleted all keys but the first.
fn pages_after_deletion(range_tombstone_keys_min: u32) -> HeapPages {
    let mut engine = empty_store(range_tombstone_keys_min);
    for number in 0..KEYS {
        let key = format!("k{number:04}");
        let put = PutRequest { key: key.as_bytes(), value: &[7; 50], ..PutRequest::default() };
        apply(&mut engine, &Command::Put(put));
    }
    let delete = DeleteRangeRequest { key: b"k0001", range_end: b"l", prev_kv: false };
    apply(&mut engine, &Command::DeleteRange(delete));
    let mut pages = HeapPages::new();
    pages.write_plan(&engine.end_interval());
    pages
}

fn open(pages: HeapPages) -> Engine {
    let [slot_0, slot_1] = pages.meta_slots();
    Engine::open(Box::new(pages), &choose_meta(&slot_0, &slot_1).unwrap().unwrap()).unwrap()
}

fn flip(engine: &mut Engine, page: PageNumber) {
    engine.store_mut().heap_mut().page_mut(page)[2_000] ^= 1;
}

/// Runs an export, repairing each corrupt page that it hits. Returns the file and the number of
/// repairs.
fn export(engine: &mut Engine, mut export: Export, units: u32) -> (Vec<u8>, usize) {
    let (mut file, mut repaired) = (Vec::new(), 0);
    while !export.is_finished() {
        match export.step(engine, &mut WorkBudget::new(units)) {
            Ok(piece) => file.extend(piece.unwrap().into_iter().flat_map(|piece| piece.bytes)),
            Err(corruption) => {
                flip(engine, corruption.page);
                repaired += 1;
            }
        }
    }
    (file, repaired)
}

#[test]
fn backup_contains_the_deletions_of_the_last_revision() {
    for range_tombstone_keys_min in [0, 100] {
        let mut engine = open(pages_after_deletion(range_tombstone_keys_min));
        let started = Export::new(&engine).unwrap();
        let (file, _) = export(&mut engine, started, 7);
        let mut records = Vec::new();
        let visit = |revision_key: &[u8], value: &[u8]| {
            let key = record::decode_key_value(value).unwrap().key;
            records.push((RevisionKey::decode(revision_key).unwrap(), key.to_vec()));
            ControlFlow::Continue(())
        };
        Reader::open(&file[..]).unwrap().for_each(record::KEYS, visit).unwrap();
        let expected = (0..KEYS).map(|number| {
            let revision_key = match number {
                0 => (RevisionKey { main: 2, sub: 0 }, false),
                _ => (RevisionKey { main: KEYS + 2, sub: number - 1 }, true),
            };
            (revision_key, format!("k{number:04}").into_bytes())
        });
        assert_eq!(records, expected.collect::<Vec<_>>());
    }
}

#[test]
fn repairing_pages_during_an_export_does_not_change_the_file() {
    for (range_tombstone_keys_min, units) in [(0, 3), (0, 100_000), (100, 3), (100, 100_000)] {
        let mut engine = open(pages_after_deletion(range_tombstone_keys_min));
        let started = Export::new(&engine).unwrap();
        let (intact, _) = export(&mut engine, started, units);

        let mut engine = open(pages_after_deletion(range_tombstone_keys_min));
        let started = Export::new(&engine).unwrap();
        (2..engine.store().pages()).for_each(|page| flip(&mut engine, PageNumber(page)));
        let (file, repaired) = export(&mut engine, started, units);
        assert!(10 < repaired, "{repaired} pages");
        assert!(
            file == intact,
            "range tombstones from {range_tombstone_keys_min} keys, {units} units per step"
        );
    }
}

#[test]
fn a_cold_store_that_is_written_to_gives_the_same_file_through_a_small_window() {
    let mut engine = open(pages_after_deletion(100));
    let put = |engine: &mut Engine, number: usize| {
        let key = format!("k{:04}", number * 37 % 400);
        let value = vec![number as u8; [0, 127, 128, 5_000, 17_000][number % 5]];
        let put = PutRequest { key: key.as_bytes(), value: &value, ..PutRequest::default() };
        apply(engine, &Command::Put(put));
    };
    (0..400).for_each(|number| put(&mut engine, number));
    let started = Export::new(&engine).unwrap();
    let mut paged = Export::with_window(&engine, 2_000).unwrap();
    let (intact, _) = export(&mut engine, started, 1_000);

    let plan = engine.end_interval();
    engine.store_mut().heap_mut().write_plan(&plan);
    engine.checkpoint_durable(plan.interval);
    engine.store_mut().pager_mut().set_capacity(32);
    let (mut file, mut misses) = (Vec::new(), 0);
    while !paged.is_finished() {
        fetch_pages(&mut engine);
        engine.store().heap().take_faults();
        let pager = engine.store().pager();
        let piece = pager.without_blocking(|| paged.step(&engine, &mut WorkBudget::new(50)));
        assert_eq!(engine.store().heap().take_faults(), []);
        assert!(paged.window_size_bytes() <= 3_500);
        match piece {
            Ok(piece) => file.extend(piece.unwrap().into_iter().flat_map(|piece| piece.bytes)),
            Err(_) => {
                misses += 1;
                put(&mut engine, 7 * misses + 1);
            }
        }
    }
    assert!(20 < misses, "{misses} misses");
    assert!(file == intact);
}

fn remove_while(engine: &mut Engine, may_step: impl Fn(&Engine) -> bool) -> usize {
    let mut steps = 0;
    while let Some(mark) = engine.compact_pending().filter(|_| may_step(engine)) {
        apply(engine, &Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub });
        steps += 1;
    }
    steps
}

#[test]
fn compactions_do_not_change_the_file_until_their_removal_reaches_its_revision() {
    let write = |engine: &mut Engine, count: usize| {
        for number in 0..count {
            let key = format!("k{:04}", number * number % 301);
            let value = vec![number as u8; [900, 700, 5_000][number % 3]];
            let put = PutRequest { key: key.as_bytes(), value: &value, ..PutRequest::default() };
            apply(engine, &Command::Put(put));
        }
    };
    let delete =
        Command::DeleteRange(DeleteRangeRequest { key: b"k0100", range_end: b"l", prev_kv: false });
    for round in 0..24 {
        let mut engine = open(pages_after_deletion([0, 50][round % 2]));
        write(&mut engine, 1_000 + 9 * round);
        if round % 3 == 0 {
            apply(&mut engine, &delete);
        }
        let revision = engine.revision();
        let [first, second, mut third] = [0; 3].map(|_| Export::new(&engine).unwrap());
        let (intact, _) = export(&mut engine, first, 100);
        let mut steps = 0;
        if round % 5 == 0 {
            apply(&mut engine, &Command::Compact { revision });
            steps += remove_while(&mut engine, |_| true);
        }
        for _ in 0..2 {
            write(&mut engine, 400);
            apply(&mut engine, &delete);
            let newest = engine.revision();
            apply(&mut engine, &Command::Compact { revision: newest });
            steps += remove_while(&mut engine, |it| it.next_step_spares(revision).unwrap());
        }
        assert!(2 < steps, "round {round}: older history is removed meanwhile");
        assert!(export(&mut engine, second, 100).0 == intact, "round {round}");
        let withheld = remove_while(&mut engine, |it| !it.is_removed(revision));
        assert!((1..=3).contains(&withheld), "round {round}: {withheld} steps");
        assert_eq!(third.step(&engine, &mut WorkBudget::new(100)), Ok(Err(Reject::Compacted)));
    }
}

#[test]
fn a_backup_has_the_puts_of_a_revision_whose_events_were_dropped() {
    use api::{AlarmAction, AlarmType, ClusterVersion, RequestOp, TxnRequest};
    let put = |key| RequestOp::Put(PutRequest { key, ..PutRequest::default() });
    let delete = RequestOp::DeleteRange(DeleteRangeRequest { key: b"k0000", ..Default::default() });
    let last = |sub, is_deletion| (RevisionKey { main: KEYS + 3, sub }, is_deletion);
    for (success, expected) in [
        (vec![delete.clone()], vec![last(0, true)]),
        (vec![put(b"a"), delete, put(b"b")], vec![last(0, false), last(2, false)]),
    ] {
        let mut engine = open(pages_after_deletion(0));
        let alarm = AlarmType::NoSpace;
        for command in [
            Command::ClusterUpgrade(ClusterVersion::V10),
            Command::Txn(TxnRequest { success, ..TxnRequest::default() }),
            Command::Compact { revision: KEYS + 3 },
            Command::Alarm { action: AlarmAction::Activate, member_id: 1, alarm },
        ] {
            apply(&mut engine, &command);
        }
        let mut earlier = Export::new(&engine).unwrap();
        let drop = engine.drop_events_command().unwrap();
        apply(&mut engine, &drop);
        remove_while(&mut engine, |_| true);
        let step = earlier.step(&engine, &mut WorkBudget::unlimited());
        assert_eq!(step, Ok(Err(Reject::Compacted)));

        let started = Export::new(&engine).unwrap();
        let (file, _) = export(&mut engine, started, 7);
        let (reader, mut records, mut names) = (Reader::open(&file[..]).unwrap(), vec![], vec![]);
        let visit = |key: &[u8], _: &[u8]| {
            records.push(RevisionKey::decode(key).unwrap());
            ControlFlow::Continue(())
        };
        reader.for_each(record::KEYS, visit).unwrap();
        let visit = |key: &[u8], _: &[u8]| {
            names.push(key.to_vec());
            ControlFlow::Continue(())
        };
        reader.for_each(record::META, visit).unwrap();
        assert_eq!((records, &names[1][..]), (expected, record::LACKS_DELETIONS));
    }
}

#[test]
fn the_copy_of_the_leases_counts_as_memory() {
    let mut engine = empty_store(u32::MAX);
    let empty_bytes = Export::new(&engine).unwrap().size_bytes();
    for id in 1..=KEYS {
        apply(&mut engine, &Command::LeaseGrant { id, ttl_s: 60 });
    }
    let size_bytes = Export::new(&engine).unwrap().size_bytes();
    assert!(empty_bytes + KEYS as usize * size_of::<Lease>() <= size_bytes);
}
