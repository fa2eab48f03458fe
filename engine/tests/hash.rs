//! Tests that HashKV gives the naive store's hash with any window and whatever happens between its
//! slices, and counts the pages that it reads.

use std::cell::RefCell;
use std::collections::BTreeMap;

use api::*;
use engine::engine::{Engine, Step};
use engine::mvcc::budget::WorkBudget;
use engine::page::heap::HeapPages;
use engine::page::layout::{PageKind, header};
use engine::page::map::{Checksum, PageError, PageMap, PageNumber};
use engine::page::meta::choose_meta;

use crate::common::naive::Naive;
use crate::common::random::Pool;
use crate::common::{PACK, Random, Replica, WIDEN, genesis_with_range_tombstones, with_layout};

#[test]
fn any_window_gives_the_naive_hash_while_the_store_changes() {
    let (pool, mut hashed, mut refused, mut without_keys) = (Pool::new(), 0, 0, 0);
    for seed in 0..24 {
        let layout = if seed % 3 == 0 { VersionLayout::FullEvents } else { VersionLayout::NEWEST };
        let genesis = with_layout(genesis_with_range_tombstones(seed as u32 % 4), layout);
        let (mut replica, mut naive) = (Replica::with_genesis(&genesis, 1), Naive::new());
        replica.verifies = false;
        let (random, mut reads) = (&mut Random::new(seed), Vec::new());
        for step in 0..200 {
            if step == seed * 8 {
                replica.apply(&PACK);
            }
            if step == seed * 12 {
                replica.apply(&WIDEN);
            }
            if let Some(command) = replica.engine.drop_events_command() {
                replica.apply(&command);
            }
            let lowest = naive.compacted.max(1);
            let revision = lowest + random.below((naive.revision - lowest + 1) as u64) as i64;
            let requested = *random.pick(&[0, revision]);
            let mut read = replica.engine.hash_start(requested).unwrap();
            read.restart_with_window(*random.pick(&[0, 150, 600, 1_500, 1 << 20]));
            reads.push((read, requested, *random.pick(&[0, 3, 20, 1_000])));

            let command = pool.command(random, &naive);
            let mut advance = |engine: &Engine| {
                reads.retain_mut(|(read, requested, units)| {
                    match engine.hash_step(read, &mut WorkBudget::new(*units)).unwrap() {
                        Ok(Step::More) => return true,
                        Ok(Step::Done(hash)) => {
                            let at = hash.hash_revision;
                            assert!(*requested == 0 || *requested == at);
                            assert_eq!(hash.compact_revision, naive.compacted);
                            assert_eq!(hash.hash, naive.hash(at), "seed {seed}, revision {at}");
                            let has_no_key = naive.states[at as usize].is_empty();
                            without_keys += u32::from(has_no_key && 0 < naive.compacted);
                            hashed += 1;
                        }
                        Err(reject) => {
                            assert_eq!(reject, Reject::Compacted);
                            assert!((1..naive.compacted).contains(requested));
                            refused += 1;
                        }
                    }
                    false
                });
            };
            advance(&replica.engine);
            // The reads also continue while the entry is half applied.
            replica.apply_with(&command, advance);
            naive.apply(&command);
            if random.chance(20) {
                replica.remove_compacted();
            }
        }
    }
    assert!(
        2_000 < hashed && 50 < refused && 10 < without_keys,
        "{hashed} {refused} {without_keys}"
    );
}

/// A store and its naive copy, which are written in transactions of 100 changes.
struct Written {
    replica: Replica,
    naive: Naive,
}

/// Fills every value, so that their overflow pages can be recognised.
const VALUE_BYTE: u8 = 0xee;

impl Written {
    fn new() -> Written {
        let mut replica = Replica::with_genesis(&genesis_with_range_tombstones(50), 1_000);
        replica.verifies = false;
        Written { replica, naive: Naive::new() }
    }

    fn apply(&mut self, command: &Command<'_>) {
        assert_eq!(self.replica.apply(command).response, self.naive.apply(command));
    }

    /// Puts the keys with these numbers, but deletes every 23rd.
    fn write(&mut self, numbers: impl Iterator<Item = u32>, value_bytes: usize) {
        let keys: Vec<_> = numbers.map(u32::to_be_bytes).enumerate().collect();
        let value = &vec![VALUE_BYTE; value_bytes];
        for keys in keys.chunks(100) {
            let changes = keys.iter().map(|(index, key)| match index % 23 {
                0 => RequestOp::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
                _ => RequestOp::Put(PutRequest { key, value, ..Default::default() }),
            });
            let txn = TxnRequest { success: changes.collect(), ..Default::default() };
            self.apply(&Command::Txn(txn));
        }
    }

    fn compact(&mut self) {
        self.apply(&Command::Compact { revision: self.naive.revision });
    }

    fn delete_from(&mut self, number: u32) {
        let (key, range_end) = (&number.to_be_bytes(), b"\0");
        self.apply(&Command::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }));
    }

    /// Checks the hash and its memory, and returns the reads of a hash that is not sliced.
    fn reads(&mut self, revision: i64, window_bytes: usize) -> Reads {
        self.replica.apply(&Command::Checkpoint);
        let pages = self.replica.engine.store().heap().clone();
        let [slot_0, slot_1] = pages.meta_slots();
        let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
        let engine =
            Engine::open(Box::new(Counted { pages, reads: RefCell::default() }), &meta).unwrap();
        let expected = self.naive.hash(revision);
        for units in [10, u32::MAX] {
            engine.store().map().downcast::<Counted>().reads.take();
            let mut read = engine.hash_start(revision).unwrap();
            read.restart_with_window(window_bytes);
            loop {
                match engine.hash_step(&mut read, &mut WorkBudget::new(units)).unwrap().unwrap() {
                    Step::Done(hash) => break assert_eq!(hash.hash, expected),
                    // The last chunk may exceed the window.
                    Step::More => assert!(read.scratch_size_bytes() <= window_bytes + 8_000),
                }
            }
        }
        engine.store().map().downcast::<Counted>().reads.take()
    }
}

/// How often each page was read.
#[derive(Default)]
struct Reads {
    leaves: BTreeMap<u64, usize>,
    values: BTreeMap<u64, usize>,
}

/// The reads of pages that had been read before.
fn repeats(reads: &BTreeMap<u64, usize>) -> usize {
    assert!(10 < reads.len());
    reads.values().sum::<usize>() - reads.len()
}

struct Counted {
    pages: HeapPages,
    reads: RefCell<Reads>,
}

impl PageMap for Counted {
    fn pages(&self, first: PageNumber, count: u32, expected: Checksum) -> Result<&[u8], PageError> {
        let (bytes, mut reads) =
            (self.pages.pages(first, count, expected)?, self.reads.borrow_mut());
        if bytes.starts_with(&[VALUE_BYTE; 100]) {
            *reads.values.entry(first.0).or_default() += 1;
        } else if header(bytes).kind == PageKind::Leaf as u8 {
            *reads.leaves.entry(first.0).or_default() += 1;
        }
        Ok(bytes)
    }
}

/// `count` of the first `keys` numbers, in no particular order.
fn scattered(count: u32, keys: u32) -> impl Iterator<Item = u32> {
    (0..count).map(move |number| number * 1_231 % keys)
}

#[test]
fn a_hash_reads_each_page_once_if_its_keys_fit_in_the_window() {
    const WINDOW_BYTES: usize = 1_500 * 32 + 8_000;
    let mut store = Written::new();
    store.write(scattered(1_500, 1_500), 1_100);
    store.compact();
    store.write(scattered(900, 1_500), 300);
    store.write(scattered(900, 700), 1_100);
    let earlier = store.naive.revision;
    store.delete_from(1_200);
    store.write(scattered(300, 1_500), 30);
    for revision in [store.naive.compacted, earlier, store.naive.revision] {
        let reads = store.reads(revision, WINDOW_BYTES);
        // The scan of history seeks again after the hash's revision.
        assert!(repeats(&reads.leaves) <= 3 && repeats(&reads.values) == 0);
    }
    // That no key is live is known only after a pass.
    store.delete_from(0);
    let reads = store.reads(store.naive.revision, WINDOW_BYTES);
    assert_eq!((reads.leaves.values().max(), repeats(&reads.values)), (Some(&2), 0));
}

#[test]
fn a_long_history_of_few_keys_needs_one_pass() {
    let mut store = Written::new();
    store.write(scattered(20_000, 300), 8);
    assert_eq!(repeats(&store.reads(store.naive.revision, 30_000).leaves), 0);
}

/// Adjacent versions share a digest, unless a deletion, a long value or the end of a chunk lies between.
#[test]
fn keys_that_are_written_again_in_the_same_order_give_the_naive_hash() {
    for keys in [1, 100, 700] {
        let mut store = Written::new();
        store.replica.apply(&PACK);
        store.apply(&Command::LeaseGrant { id: -7, ttl_s: 60 });
        let random = &mut Random::new(keys.into());
        for round in 0..1_500 / keys.max(5) + 2 {
            let names = Vec::from_iter((0..keys).map(u32::to_be_bytes));
            let changes = names.iter().map(|key| {
                let value = &[VALUE_BYTE; 5_000][..*random.pick(&[0, 9, 9, 9, 200, 256])];
                let put =
                    PutRequest { key, value, lease: *random.pick(&[0, -7]), ..Default::default() };
                match random.below(if round % 2 == 0 { 30 } else { 900 }) {
                    0 => RequestOp::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
                    1 => RequestOp::Put(PutRequest { value: &[VALUE_BYTE; 5_000], ..put }),
                    _ => RequestOp::Put(put),
                }
            });
            store.apply(&Command::Txn(TxnRequest {
                success: changes.collect(),
                ..Default::default()
            }));
        }
        for window_bytes in [10_000, 1 << 20] {
            store.reads(store.naive.revision, window_bytes);
            store.reads(store.naive.revision - 1, window_bytes);
        }
    }
}

#[test]
fn further_passes_repeat_the_leaves_but_not_the_values() {
    // For a quarter of the keys.
    const WINDOW_BYTES: usize = 500 * 32;
    // In descending order, each version that a pass meets is the earliest so far.
    for numbers in [Vec::from_iter(scattered(2_000, 2_000)), Vec::from_iter((0..2_000).rev())] {
        let mut store = Written::new();
        store.write(numbers.into_iter(), 1_100);
        let recent = store.reads(store.naive.revision, WINDOW_BYTES);
        assert_eq!(repeats(&recent.values), 0);
        store.compact();
        let old = store.reads(store.naive.revision, WINDOW_BYTES);
        assert!(repeats(&old.values) < old.values.len());
        for reads in [recent, old] {
            let passes = reads.leaves.into_values().max().unwrap();
            assert!((3..=5).contains(&passes), "{passes} passes");
        }
    }
}
