//! Tests the *scrub*, the background pass that verifies a store's pages. When a scrub finishes,
//! every page in use has been verified, even if the store changed while its reads were in flight.

use std::cell::RefCell;
use std::collections::BTreeSet;

use api::*;
use engine::command;
use engine::engine::{Applied, Engine};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::scrub::{Scrub, ScrubStep};
use engine::page::checkpoint::PageWrite;
use engine::page::fetches::Fetch;
use engine::page::heap::HeapPages;
use engine::page::map::{Cause, Checksum, PAGE_SIZE_BYTES, PageError, PageMap, PageNumber};
use engine::page::meta::{Meta, choose_meta};

use crate::common::{PACK, RUNS, Random, Replica, WIDEN, genesis_with_range_tombstones};

const LEASE: i64 = 77;
const KEYS: u64 = 1_500;

/// An in-memory page map that records which pages were read, and which were written.
#[derive(Default)]
struct RecordedPages {
    pages: HeapPages,
    read: RefCell<BTreeSet<u64>>,
    written: BTreeSet<u64>,
}

impl PageMap for RecordedPages {
    fn pages(&self, first: PageNumber, count: u32, sum: Checksum) -> Result<&[u8], PageError> {
        self.read.borrow_mut().extend(Fetch { first, count }.pages());
        self.pages.pages(first, count, sum)
    }
}

fn recorded(pages: &HeapPages, meta: &Meta) -> Engine {
    Engine::open(Box::new(RecordedPages { pages: pages.clone(), ..Default::default() }), meta)
        .unwrap()
}

fn key_of(number: u64) -> Vec<u8> {
    let mut key = format!("{number:05}").into_bytes();
    if number.is_multiple_of(11) {
        key.resize(900, b'k');
    }
    key
}

fn put(random: &mut Random) -> (Vec<u8>, Vec<u8>, i64) {
    let size = *random.pick(&[0, 9, 200, 200, 200, 200, 3_000, 30_000]);
    let lease = if random.chance(10) { LEASE } else { 0 };
    (key_of(random.below(KEYS)), vec![size as u8; size], lease)
}

/// A checkpoint with short and long keys, small and large values, and range tombstones.
fn store() -> (HeapPages, Meta) {
    let mut replica = Replica::with_genesis(&genesis_with_range_tombstones(30), 512);
    replica.verifies = false;
    replica.apply(&Command::LeaseGrant { id: LEASE, ttl_s: 100 });
    let mut random = Random::new(5);
    for round in 0..6_000 {
        if round == 3_000 {
            replica.apply(&PACK);
        } else if round == 4_000 {
            replica.apply(&WIDEN);
        } else if round == 5_000 {
            replica.apply(&RUNS);
        }
        let (key, value, lease) = put(&mut random);
        let put = PutRequest { key: &key, value: &value, lease, ..Default::default() };
        replica.apply(&Command::Put(put));
        if round % 2_500 == 2_000 {
            let delete = DeleteRangeRequest { key: b"003", range_end: b"006", prev_kv: false };
            replica.apply(&Command::DeleteRange(delete));
        }
    }
    replica.apply(&Command::Checkpoint);
    checkpoint_of(&replica)
}

fn checkpoint_of(replica: &Replica) -> (HeapPages, Meta) {
    let pages = replica.engine.store().heap().clone();
    let [slot_0, slot_1] = pages.meta_slots();
    let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
    (pages, meta)
}

/// The most pages that a step asks for, before its last run.
const BATCH_PAGES: u32 = 20;

/// Scrubs `disk` to the end or to the first corrupt pages. Returns the reads.
fn scrub(
    engine: &Engine,
    (disk, meta): (&HeapPages, &Meta),
    scrub: &mut Scrub,
) -> Result<Vec<Fetch>, Vec<PageError>> {
    let mut all = Vec::new();
    for _ in 0..100_000 {
        match engine.scrub_step(scrub, Some(meta), BATCH_PAGES) {
            ScrubStep::Done => return Ok(all),
            ScrubStep::Corrupt(corrupt) => return Err(corrupt),
            ScrubStep::Read(reads) => {
                assert!(reads.iter().map(|read| read.count).sum::<u32>() < BATCH_PAGES + 8);
                reads.iter().for_each(|it| scrub.on_read(*it, disk.read(it.first, it.count)));
                all.extend(reads);
            }
        }
    }
    panic!("a scrub comes to an end");
}

/// The pages that opening the checkpoint and verifying its trees read.
fn pages_in_use(pages: &HeapPages, meta: &Meta) -> BTreeSet<u64> {
    let engine = recorded(pages, meta);
    engine.verify().unwrap();
    engine.store().map().downcast::<RecordedPages>().read.take()
}

fn pages_of(reads: &[Fetch]) -> Vec<u64> {
    reads.iter().flat_map(|read| read.pages()).collect()
}

#[test]
fn a_scrub_reads_the_pages_in_use_about_once_and_leaves_the_cache_alone() {
    let (disk, meta) = store();
    let mut engine = Engine::open(Box::new(disk.clone()), &meta).unwrap();
    engine.store().heap().release(PageNumber(0), meta.page_count);
    engine.store_mut().pager_mut().take_counters();
    let reads = scrub(&engine, (&disk, &meta), &mut Scrub::default()).unwrap();
    let (read, in_use) = (pages_of(&reads), pages_in_use(&disk, &meta));
    assert!(BTreeSet::from_iter(read.iter().copied()) == in_use);
    assert!(read.len() < in_use.len() * 11 / 10, "{} reads of {}", read.len(), in_use.len());
    assert!(reads.iter().any(|read| 8 < read.count), "no run is as long, so some were joined");
    assert_eq!(engine.store().heap().take_faults(), []);
    let pager = engine.store_mut().pager_mut();
    assert!(!pager.has_queued_fetches() && pager.take_counters() == Default::default());
}

#[test]
fn a_scrub_finds_every_corrupt_page_that_is_in_use() {
    let (intact, meta) = store();
    let engine = Engine::open(Box::new(intact.clone()), &meta).unwrap();
    let in_use = pages_in_use(&intact, &meta);
    for is_unreadable in [false, true] {
        let mut disk = intact.clone();
        let mut corrupt = BTreeSet::from_iter((2..meta.page_count).step_by(17));
        for page in corrupt.iter().map(|page| PageNumber(*page)) {
            match is_unreadable {
                true => disk.make_unreadable(page),
                false => disk.page_mut(page)[2_000] ^= 1,
            }
        }
        assert!(20 < corrupt.intersection(&in_use).count() && !corrupt.is_subset(&in_use));
        let mut run = Scrub::default();
        while let Err(found) = scrub(&engine, (&disk, &meta), &mut run) {
            for PageError { page: first, count, cause, .. } in found {
                assert_eq!(cause == Cause::Unreadable, is_unreadable);
                let mut pages = Fetch { first, count }.pages();
                assert!(pages.any(|page| in_use.contains(&page) && corrupt.remove(&page)));
                let bytes = intact.read(first, count).unwrap().to_vec().into();
                disk.write(&PageWrite { first, bytes });
            }
            run.on_repaired();
        }
        assert!(corrupt.is_disjoint(&in_use));
    }
}

#[test]
fn a_scrub_goes_on_past_pages_that_cannot_be_repaired() {
    let (intact, meta) = store();
    let engine = Engine::open(Box::new(intact.clone()), &meta).unwrap();
    let in_use = pages_in_use(&intact, &meta);
    // These include the runs of long keys, by which the scrub finds its position.
    let is_long_key =
        |page: &&u64| intact.read(PageNumber(**page), 1).unwrap()[5..900] == [b'k'; 895];
    let lost = BTreeSet::from_iter(in_use.iter().filter(is_long_key).copied());
    assert!(100 < lost.len());
    let mut disk = intact.clone();
    lost.iter().for_each(|page| disk.page_mut(PageNumber(*page))[2_000] ^= 1);
    let (mut run, mut read, mut skipped) = (Scrub::default(), BTreeSet::new(), BTreeSet::new());
    for step in 0.. {
        assert!(step < 20_000, "a scrub comes to an end");
        match engine.scrub_step(&mut run, Some(&meta), BATCH_PAGES) {
            ScrubStep::Done => break,
            ScrubStep::Corrupt(corrupt) => corrupt.iter().for_each(|error| {
                skipped.insert(error.page.0);
                run.skip(error.page);
            }),
            ScrubStep::Read(reads) => {
                reads.iter().for_each(|it| run.on_read(*it, disk.read(it.first, it.count)));
                read.extend(pages_of(&reads));
            }
        }
    }
    assert!(skipped == lost && read == in_use);
}

#[test]
fn a_scrub_ends_although_all_keys_share_a_long_prefix() {
    let mut replica = Replica::new(512);
    replica.verifies = false;
    for number in 0..1_000 {
        let key = format!("{number:k>900}").into_bytes();
        replica.apply(&Command::Put(PutRequest { key: &key, ..Default::default() }));
    }
    replica.apply(&Command::Checkpoint);
    let (disk, meta) = checkpoint_of(&replica);
    let engine = Engine::open(Box::new(disk.clone()), &meta).unwrap();
    let read = pages_of(&scrub(&engine, (&disk, &meta), &mut Scrub::default()).unwrap());
    let in_use = pages_in_use(&disk, &meta);
    assert!(read.len() < 2 * in_use.len(), "{} reads of {}", read.len(), in_use.len());
    assert!(BTreeSet::from_iter(read) == in_use);
}

fn apply(engine: &mut Engine, command: &Command<'_>) {
    let mut entry = Vec::new();
    command::encode(command, ProposalId::default(), &mut entry);
    let index = engine.applied_index() + 1;
    let mut applied = engine.apply(index, 1, &entry, &mut WorkBudget::unlimited(), None).unwrap();
    while applied == Applied::More {
        applied = engine.apply_more(&mut WorkBudget::unlimited(), None).unwrap();
    }
    if engine.interval_is_full() {
        let plan = engine.end_interval();
        let map = engine.store_mut().map_mut().downcast_mut::<RecordedPages>();
        map.pages.write_plan(&plan);
        for write in &plan.writes {
            let count = (write.bytes.len() / PAGE_SIZE_BYTES) as u32;
            map.written.extend(Fetch { first: write.first, count }.pages());
        }
        engine.checkpoint_durable(plan.interval);
    }
}

/// Applies one random change, which may move pages between trees without reading them.
fn change(engine: &mut Engine, random: &mut Random) {
    let first = key_of(random.below(KEYS));
    match random.below(100) {
        0..70 => {
            let (key, value, lease) = put(random);
            let put = PutRequest { key: &key, value: &value, lease, ..Default::default() };
            apply(engine, &Command::Put(put));
        }
        70..80 => {
            let delete = DeleteRangeRequest { key: &first, range_end: b"", prev_kv: false };
            apply(engine, &Command::DeleteRange(delete));
        }
        80..82 => {
            let end = key_of(random.below(KEYS));
            let delete = DeleteRangeRequest { key: &first, range_end: &end, prev_kv: false };
            apply(engine, &Command::DeleteRange(delete));
        }
        82..84 => {
            let back = random.below(1_000) as i64;
            apply(engine, &Command::Compact { revision: engine.revision() - back });
        }
        _ => {
            if let Some(mark) = engine.compact_pending() {
                let step = Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub };
                apply(engine, &step);
            }
        }
    }
}

#[test]
fn nothing_slips_past_a_scrub_while_the_store_changes() {
    let (pages, meta) = store();
    for seed in 0..12 {
        let mut engine = recorded(&pages, &meta);
        let mut random = Random::new(seed);
        let mut run = Scrub::default();
        let changes_max = *random.pick(&[1, 2, 8]);
        let mut known = BTreeSet::new();
        for step in 0.. {
            assert!(step < 20_000, "a scrub comes to an end");
            let reads = match engine.scrub_step(&mut run, None, BATCH_PAGES) {
                ScrubStep::Done => break,
                ScrubStep::Read(reads) => reads,
                ScrubStep::Corrupt(corrupt) => panic!("seed {seed}: {corrupt:?} are intact"),
            };
            // Some reads are in flight for so long that their pages are reused.
            let changes = if random.chance(2) { 100 } else { random.below(changes_max + 1) };
            (0..changes).for_each(|_| change(&mut engine, &mut random));
            let disk = &engine.store().map().downcast::<RecordedPages>().pages;
            reads.iter().for_each(|it| run.on_read(*it, disk.read(it.first, it.count)));
            known.extend(pages_of(&reads));
        }
        known.extend(&engine.store().map().downcast::<RecordedPages>().written);
        // Borrowing the map mutably also drops the verified copies, which would hide reads.
        engine.store_mut().map_mut().downcast_mut::<RecordedPages>().read.take();
        engine.verify().unwrap();
        let in_use = engine.store().map().downcast::<RecordedPages>().read.take();
        let missed: Vec<_> = in_use.difference(&known).collect();
        assert!(missed.is_empty(), "seed {seed}: {missed:?} of {}", in_use.len());
    }
}
