//! Tests that reads, backups and applied entries that hit a corrupt page continue correctly once
//! the page is repaired.

use api::*;
use engine::command;
use engine::engine::{Applied, ApplyError, Engine, Step};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::history::SinkState;
use engine::mvcc::version::Position;
use engine::page::heap::HeapPages;
use engine::page::map::{PAGE_SIZE_BYTES, PageError};
use engine::page::meta::{Meta, choose_meta};

use crate::common::{PACK, Replica};

/// A checkpoint with small and large values, long keys, old versions and a pending compaction.
fn store() -> (HeapPages, Meta) {
    let mut replica = Replica { verifies: false, ..Replica::new(512) };
    for round in 0..3_u8 {
        if round == 2 {
            replica.apply(&PACK);
        }
        for key in 0..300_u32 {
            let mut name = format!("{key:05}");
            if key % 25 == 7 {
                name.extend(['k'; 900]);
            }
            let value = vec![round; if key % 40 == 0 { 9_000 } else { 200 }];
            replica.apply(&Command::Put(PutRequest {
                key: name.as_bytes(),
                value: &value,
                ..Default::default()
            }));
        }
    }
    replica.apply(&Command::Compact { revision: 350 });
    replica.apply(&Command::Checkpoint);
    let pages = replica.engine.store().heap().clone();
    let [slot_0, slot_1] = pages.meta_slots();
    let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
    (pages, meta)
}

fn alter(pages: &mut HeapPages, page: usize) {
    pages.bytes_mut()[page * PAGE_SIZE_BYTES + 2_000] ^= 1;
}

/// Whether a page belongs to the run that was reported as corrupt.
fn is_in(page: usize, corruption: &PageError) -> bool {
    let first = corruption.page.0;
    (first..first + u64::from(corruption.count)).contains(&(page as u64))
}

fn page_numbers(pages: &HeapPages) -> std::ops::Range<usize> {
    2..pages.bytes().len() / PAGE_SIZE_BYTES
}

/// Stores that open although one page is corrupt.
fn corrupt_stores() -> impl Iterator<Item = (usize, Engine, Meta)> {
    let (pages, meta) = store();
    page_numbers(&pages).skip(1).step_by(3).filter_map(move |page| {
        let mut altered = pages.clone();
        alter(&mut altered, page);
        Some((page, Engine::open(Box::new(altered), &meta).ok()?, meta.clone()))
    })
}

/// Runs slices until the work is done, and repairs `page` when a slice reports it. Returns the
/// result and whether that happened.
fn run<T>(
    engine: &mut Engine,
    page: usize,
    mut slice: impl FnMut(&Engine, &mut WorkBudget) -> Result<Step<T>, PageError>,
) -> (T, bool) {
    let mut has_met = false;
    loop {
        match slice(engine, &mut WorkBudget::new(9)) {
            Ok(Step::Done(result)) => return (result, has_met),
            Ok(Step::More) => {}
            Err(corruption) => {
                assert!(!has_met && is_in(page, &corruption));
                has_met = true;
                alter(engine.store_mut().heap_mut(), page);
            }
        }
    }
}

fn ranges() -> Vec<RangeRequest<'static>> {
    let all = RangeRequest { key: b"\0", range_end: b"\0", ..RangeRequest::default() };
    vec![
        all,
        RangeRequest { revision: 500, ..all },
        RangeRequest { limit: 30, ..all },
        RangeRequest { count_only: true, revision: 400, ..all },
        RangeRequest {
            sort_order: SortOrder::Descend,
            sort_target: SortTarget::Value,
            limit: 10,
            ..all
        },
        RangeRequest { key: b"00040", revision: 600, ..RangeRequest::default() },
    ]
}

#[test]
fn reads_resume_after_a_repair() {
    let (pages, meta) = store();
    let intact = Engine::open(Box::new(pages), &meta).unwrap();
    let expected: Vec<_> = ranges().iter().map(|range| intact.range(range).unwrap()).collect();
    let mut met = vec![0; expected.len()];
    for (page, mut engine, _) in corrupt_stores() {
        for (slot, range) in ranges().iter().enumerate() {
            let mut read = engine.range_start(range).unwrap();
            let (result, has_met) = run(&mut engine, page, |engine, budget| {
                engine.range_step(&mut read, budget).map(|step| step.unwrap())
            });
            assert_eq!(Ok(result), expected[slot], "range {slot}, page {page}");
            if has_met {
                met[slot] += 1;
                alter(engine.store_mut().heap_mut(), page);
            }
        }
    }
    assert!(met.iter().all(|count| 0 < *count), "{met:?}");
}

#[test]
fn transactions_and_hashes_resume_after_a_repair() {
    let (pages, meta) = store();
    let intact = Engine::open(Box::new(pages), &meta).unwrap();
    let txn = TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Greater,
            target: CompareTarget::Version,
            key: b"00100",
            range_end: b"00180",
            operand: Operand::Version(0),
        }],
        success: ranges().into_iter().map(RequestOp::Range).collect(),
        failure: Vec::new(),
    };
    let expected = (intact.txn_read(&txn).unwrap(), intact.hash_kv(700).unwrap());
    let mut met = [0; 2];
    for (page, mut engine, _) in corrupt_stores() {
        let mut read = engine.txn_read_start();
        let (result, has_met) = run(&mut engine, page, |engine, budget| {
            engine.txn_read_step(&txn, &mut read, budget).map(|step| step.unwrap())
        });
        assert_eq!(Ok(result), expected.0, "page {page}");
        if has_met {
            met[0] += 1;
            alter(engine.store_mut().heap_mut(), page);
        }
        let mut read = engine.hash_start(700).unwrap();
        let (hash, has_met) = run(&mut engine, page, |engine, budget| {
            engine.hash_step(&mut read, budget).map(|step| step.unwrap())
        });
        assert_eq!(Ok(hash), expected.1, "page {page}");
        met[1] += usize::from(has_met);
    }
    assert!(met.iter().all(|count| 10 < *count), "{met:?}");
}

#[test]
fn backups_resume_after_a_repair() {
    let (pages, meta) = store();
    let mut intact = Engine::open(Box::new(pages), &meta).unwrap();
    // All at once, and a few keys at a time.
    for window_size_bytes_max in [64 << 20, 10_000] {
        let (expected, _) = versions(&mut intact, 0, window_size_bytes_max);
        assert_eq!(expected.len(), 300);
        let mut met = 0;
        for (page, mut engine, _) in corrupt_stores() {
            let (emitted, has_met) = versions(&mut engine, page, window_size_bytes_max);
            assert!(emitted == expected, "page {page}");
            met += usize::from(has_met);
        }
        assert!(10 < met, "{met}");
    }
}

/// Reads the positions and keys that a backup would contain.
fn versions(
    engine: &mut Engine,
    page: usize,
    window_size_bytes_max: usize,
) -> (Vec<(Position, Vec<u8>)>, bool) {
    let mut read = engine.versions_start(window_size_bytes_max);
    let mut emitted = Vec::new();
    let (_, has_met) = run(engine, page, |engine, budget| {
        let mut sink = |at, kv: KeyValue<'_>| {
            emitted.push((at, kv.key.to_vec()));
            SinkState::Ready
        };
        engine.versions_step(&mut read, budget, &mut sink).map(|step| step.unwrap())
    });
    (emitted, has_met)
}

/// Entries that change many pages, including a compaction step.
fn entries(engine: &Engine) -> Vec<Vec<u8>> {
    let mark = engine.compact_pending().expect("something is to be removed");
    let put = |key| PutRequest { key, value: b"new", ..PutRequest::default() };
    let delete = |key, range_end| DeleteRangeRequest { key, range_end, prev_kv: false };
    let commands = [
        Command::Put(PutRequest { value: &[1; 5_000], ..put(b"00007") }),
        Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub },
        Command::DeleteRange(delete(b"00030", b"00120")),
        Command::Put(put(b"00077")),
        Command::DeleteRange(delete(b"00150", b"\0")),
    ];
    let encoded = commands.iter().map(|command| {
        let mut entry = Vec::new();
        command::encode(command, ProposalId::default(), &mut entry);
        entry
    });
    encoded.collect()
}

fn apply(engine: &mut Engine, entry: &[u8]) -> Result<(), ApplyError> {
    let index = engine.applied_index() + 1;
    let mut applied = engine.apply(index, 1, entry, &mut WorkBudget::new(20), None)?;
    while applied == Applied::More {
        applied = engine.apply_more(&mut WorkBudget::new(20), None)?;
    }
    Ok(())
}

/// What the end of the interval would write.
fn checkpoint_pages(engine: &mut Engine) -> Vec<(u64, Vec<u8>)> {
    let plan = engine.end_interval();
    let pages = plan.writes.iter().map(|write| (write.first.0, write.bytes.to_vec()));
    pages.chain([(plan.meta_slot.0, plan.meta.to_vec())]).collect()
}

#[test]
fn entries_applied_again_after_a_repair_produce_the_same_pages() {
    let (pages, meta) = store();
    let mut intact = Engine::open(Box::new(pages), &meta).unwrap();
    let entries = entries(&intact);
    entries.iter().for_each(|entry| apply(&mut intact, entry).unwrap());
    let revision = intact.revision();
    let expected = checkpoint_pages(&mut intact);
    let mut failed = vec![0; entries.len()];
    for (page, mut engine, meta) in corrupt_stores() {
        let met = entries.iter().position(|entry| match apply(&mut engine, entry) {
            Ok(()) => false,
            Err(ApplyError::Corruption(corruption)) => is_in(page, &corruption),
            Err(error) => panic!("page {page}: {error}"),
        });
        if let Some(slot) = met {
            failed[slot] += 1;
            alter(engine.store_mut().heap_mut(), page);
            engine.rewind(&meta).unwrap();
            assert_eq!(engine.applied_index(), meta.applied_index);
            entries.iter().for_each(|entry| apply(&mut engine, entry).unwrap());
        }
        assert_eq!(engine.revision(), revision);
        assert!(checkpoint_pages(&mut engine) == expected, "page {page} leaves other pages");
    }
    assert!(0 < failed[0] && 0 < failed[2] && 0 < failed[4], "{failed:?}");
}

#[test]
fn a_rewind_that_hits_a_corrupt_page_can_be_retried() {
    let (pages, meta) = store();
    let mut refused = 0;
    for page in page_numbers(&pages) {
        let mut engine = Engine::open(Box::new(pages.clone()), &meta).unwrap();
        entries(&engine).iter().for_each(|entry| apply(&mut engine, entry).unwrap());
        alter(engine.store_mut().heap_mut(), page);
        if engine.rewind(&meta).is_err() {
            refused += 1;
            alter(engine.store_mut().heap_mut(), page);
            engine.rewind(&meta).unwrap();
            assert!(engine.verify().is_ok());
        }
    }
    assert!(3 <= refused, "roots and the freelist: {refused}");
}
