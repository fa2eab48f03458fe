//! Tests the *scrub*, the background pass that verifies a store's pages. When a scrub finishes,
//! every page in use has been verified, even if the store changed meanwhile.

#![allow(clippy::unwrap_used)]

mod common;

use std::cell::RefCell;
use std::collections::BTreeSet;

use api::*;
use common::{Random, Replica, genesis_with_range_tombstones};
use engine::command;
use engine::engine::{Applied, Engine};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::scrub::Scrub;
use engine::page::heap::HeapPages;
use engine::page::map::{Checksum, PAGE_SIZE_BYTES, PageError, PageMap, PageNumber};
use engine::page::meta::{Meta, choose_meta};

const LEASE: i64 = 77;
const KEYS: u64 = 1_500;

/// An in-memory page map that records which pages were read, or written by this process.
struct KnownPages {
    pages: HeapPages,
    known: RefCell<BTreeSet<u64>>,
}

impl PageMap for KnownPages {
    fn pages(&self, first: PageNumber, count: u32, sum: Checksum) -> Result<&[u8], PageError> {
        self.record(first, count);
        self.pages.pages(first, count, sum)
    }
}

impl KnownPages {
    fn record(&self, first: PageNumber, count: u32) {
        self.known.borrow_mut().extend(first.0..first.0 + u64::from(count));
    }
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
        let (key, value, lease) = put(&mut random);
        let put = PutRequest { key: &key, value: &value, lease, ..Default::default() };
        replica.apply(&Command::Put(put));
        if round % 2_500 == 2_000 {
            let delete = DeleteRangeRequest { key: b"003", range_end: b"006", prev_kv: false };
            replica.apply(&Command::DeleteRange(delete));
        }
    }
    replica.apply(&Command::Checkpoint);
    let pages = replica.engine.store().map().clone();
    let [slot_0, slot_1] = pages.meta_slots();
    let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
    (pages, meta)
}

/// Scrubs to the end or to the first corrupt page.
fn scrub<M: PageMap>(engine: &Engine<M>, scrub: &mut Scrub) -> Result<(), PageError> {
    for _ in 0..100_000 {
        if engine.scrub_step(scrub, 5)? {
            return Ok(());
        }
    }
    panic!("a scrub comes to an end");
}

#[test]
fn a_scrub_finds_every_corrupt_page_that_is_in_use() {
    let (pages, meta) = store();
    let (mut corrupt, mut free) = (0, 0);
    for page in (2..pages.bytes().len() / PAGE_SIZE_BYTES).step_by(17) {
        let mut altered = pages.clone();
        altered.bytes_mut()[page * PAGE_SIZE_BYTES + 2_000] ^= 1;
        let Ok(mut engine) = Engine::open(altered, &meta) else { continue };
        let mut run = Scrub::default();
        let found = scrub(&engine, &mut run);
        assert_eq!(found.is_ok(), engine.verify().is_ok(), "page {page}");
        let Err(corruption) = found else {
            free += 1;
            continue;
        };
        let run_pages = corruption.page.0..corruption.page.0 + u64::from(corruption.count);
        assert!(run_pages.contains(&(page as u64)));
        corrupt += 1;
        // The scrub resumes once the page is repaired.
        engine.store_mut().map_mut().bytes_mut()[page * PAGE_SIZE_BYTES + 2_000] ^= 1;
        scrub(&engine, &mut run).unwrap();
    }
    assert!(20 < corrupt && 0 < free, "{corrupt} in use, {free} free");
}

fn apply(engine: &mut Engine<KnownPages>, command: &Command<'_>) {
    let mut entry = Vec::new();
    command::encode(command, ProposalId::default(), &mut entry);
    let index = engine.applied_index() + 1;
    let mut applied = engine.apply(index, 1, &entry, &mut WorkBudget::unlimited(), None).unwrap();
    while applied == Applied::More {
        applied = engine.apply_more(&mut WorkBudget::unlimited(), None).unwrap();
    }
    if engine.interval_is_full() {
        let plan = engine.end_interval();
        let map = engine.store_mut().map_mut();
        map.pages.write_plan(&plan);
        for write in &plan.writes {
            map.record(write.first, (write.bytes.len() / PAGE_SIZE_BYTES) as u32);
        }
        engine.checkpoint_durable(plan.interval);
    }
}

/// Applies one random change, which may move pages between trees without reading them.
fn change(engine: &mut Engine<KnownPages>, random: &mut Random) {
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
    for seed in 0..20 {
        let known = RefCell::default();
        let mut engine = Engine::open(KnownPages { pages: pages.clone(), known }, &meta).unwrap();
        let mut random = Random::new(seed);
        let mut run = Scrub::default();
        let changes_max = *random.pick(&[1, 2, 8]);
        let mut steps = 0;
        while !engine.scrub_step(&mut run, 20).unwrap() {
            (0..random.below(changes_max + 1)).for_each(|_| change(&mut engine, &mut random));
            steps += 1;
            assert!(steps < 20_000, "a scrub comes to an end");
        }
        let known = engine.store().map().known.take();
        engine.verify().unwrap();
        let in_use = engine.store().map().known.take();
        let missed: Vec<_> = in_use.difference(&known).collect();
        assert!(missed.is_empty(), "seed {seed}: {missed:?} of {}", in_use.len());
    }
}
