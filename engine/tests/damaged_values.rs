//! Tests clients' reads of packed values whose leaves are damaged or outdated. Those reads check the value's
//! CRC instead of the leaf's checksum.

use std::collections::BTreeMap;

use api::*;
use engine::engine::{ApplyError, Engine};
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::point::Lookups;
use engine::mvcc::scrub::{Scrub, ScrubStep};
use engine::page::heap::HeapPages;
use engine::page::map::{PAGE_SIZE_BYTES, Page, PageError, PageNumber};
use engine::page::meta::{Meta, choose_meta};
use engine::page::survey::Survey;

use crate::common::{GENESIS, PACK, Random, Replica};

/// Each value begins with this, by which the test recognises the leaves.
const MARK: &[u8] = b"a packed value";

/// A store whose keys were overwritten in random order and compacted.
struct Used {
    engine: Engine,
    meta: Meta,
    values: BTreeMap<Vec<u8>, Vec<u8>>,
    leaves: Vec<PageNumber>,
    /// The leaves of earlier checkpoints.
    old_leaves: Vec<Page>,
}

fn leaves_in(pages: &HeapPages) -> impl Iterator<Item = (PageNumber, &Page)> {
    let is_leaf = |page: &Page| page.windows(MARK.len()).any(|bytes| bytes == MARK);
    (0..).map(PageNumber).zip(pages.bytes().as_chunks().0).filter(move |(_, page)| is_leaf(page))
}

impl Used {
    fn new(random: &mut Random, keys: u64) -> Used {
        let mut replica = Replica { verifies: false, ..Replica::with_genesis(&GENESIS, 1_000) };
        replica.apply(&PACK);
        let (mut values, mut old_leaves) = (BTreeMap::new(), Vec::new());
        for round in 0..3 {
            for number in 0..keys {
                let key = format!("{:05}", if round == 0 { number } else { random.below(keys) });
                let size = *random.pick(&[257, 300, 300, 300, 1_024, 5_000]);
                let mut value = MARK.to_vec();
                value.resize_with(size, || random.below(256) as u8);
                let put = PutRequest { key: key.as_bytes(), value: &value, ..Default::default() };
                replica.apply(&Command::Put(put));
                values.insert(key.into_bytes(), value);
            }
            replica.compact(replica.engine.revision());
            replica.apply(&Command::Checkpoint);
            old_leaves.extend(leaves_in(replica.engine.store().heap()).map(|(_, page)| *page));
        }
        let pages = replica.engine.store().heap();
        let [slot_0, slot_1] = pages.meta_slots();
        let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
        let mut leaves: Vec<_> = leaves_in(pages).map(|(number, _)| number).collect();
        // A restart leaves no page in the arena. The survey and a first read show that all are resident.
        let mut engine = Engine::open(Box::new(pages.clone()), &meta).unwrap();
        let mut survey = Survey::new(engine.store());
        while survey.step(engine.store_mut(), false).is_some() {}
        assert!(engine.store().pager().is_complete());
        engine.verify().unwrap();
        let mut used = Used { engine, meta, values, leaves: Vec::new(), old_leaves };
        let in_use = used.scrub().0;
        leaves.retain(|leaf| in_use.contains(leaf));
        used.leaves = leaves;
        used
    }

    fn page_mut(&mut self, page: PageNumber) -> &mut Page {
        self.engine.store_mut().heap_mut().page_mut(page)
    }

    /// Returns the pages that a scrub has read, and those that it has found corrupt.
    fn scrub(&self) -> (Vec<PageNumber>, Vec<PageNumber>) {
        let (disk, mut scrub, mut read) =
            (self.engine.store().heap(), Scrub::default(), Vec::new());
        loop {
            match self.engine.scrub_step(&mut scrub, Some(&self.meta), 64) {
                ScrubStep::Done => return (read, Vec::new()),
                ScrubStep::Corrupt(found) => {
                    return (read, found.iter().map(|it| it.page).collect());
                }
                ScrubStep::Read(runs) => runs.into_iter().for_each(|run| {
                    scrub.on_read(run, disk.read(run.first, run.count));
                    read.extend(run.pages().map(PageNumber));
                }),
            }
        }
    }

    /// Reads every key in each way, and checks what arrives. Returns the errors of the gets and of the list.
    fn read(&self) -> (Vec<PageError>, Option<PageError>) {
        let (mut errors, mut lookups) = (Vec::new(), Lookups::default());
        let get = |key| RangeRequest { key, ..Default::default() };
        for batch in Vec::from_iter(&self.values).chunks(16) {
            self.engine.look_up(batch.iter().map(|(key, _)| Some(get(key))), &mut lookups);
            for (place, (key, value)) in batch.iter().enumerate() {
                let mut budget = WorkBudget::unlimited();
                match self.engine.point_read(&get(key), lookups.get(place), &mut budget) {
                    Ok(got) => assert!(got.unwrap().kvs.first().unwrap().value == *value),
                    Err(error) => errors.push(error),
                }
            }
        }
        let listed =
            self.engine.range(&RangeRequest { range_end: b"\0", ..get(b"\0") }).map(|listed| {
                let kvs = listed.unwrap().kvs;
                assert!(kvs.iter().map(|kv| kv.value).eq(self.values.values()));
            });
        (errors, listed.err())
    }

    /// Checks the reads while `leaf` has other bytes, and that the scrub finds it. Then repairs it. Returns
    /// the number of gets that failed.
    fn check_with(&mut self, leaf: PageNumber, damage: impl FnOnce(&mut Page)) -> usize {
        let intact = *self.page_mut(leaf);
        damage(self.page_mut(leaf));
        let is_damaged = *self.page_mut(leaf) != intact;
        let (gets, list) = self.read();
        assert!(gets.iter().chain(&list).all(|error| error.page == leaf && error.is_corruption()));
        assert!(gets.is_empty() || list.is_some());
        assert_eq!(self.scrub().1, Vec::from_iter(is_damaged.then_some(leaf)));
        assert_eq!(self.engine.verify().is_err(), is_damaged);
        *self.page_mut(leaf) = intact;
        gets.len()
    }
}

#[test]
fn damage_to_any_byte_of_a_leaf_gives_the_right_value_or_an_error() {
    let random = &mut Random::new(1);
    let mut used = Used::new(random, 24);
    let mut failures = BTreeMap::new();
    for at in 0..PAGE_SIZE_BYTES {
        let leaf = *random.pick(&used.leaves);
        let failed = used.check_with(leaf, |page| page[at] ^= 1 + random.below(255) as u8);
        *failures.entry(failed.min(2)).or_insert(0) += 1;
    }
    // A byte belongs to one value at most, unless it locates others.
    assert!(2_000 < failures[&1] && failures.get(&2).is_none_or(|it| *it < 200), "{failures:?}");
    assert_eq!(used.read(), (Vec::new(), None));
}

#[test]
fn old_and_random_leaves_give_the_right_value_or_an_error() {
    for seed in 0..4 {
        let random = &mut Random::new(seed);
        // The largest store has enough keys for gets to be prefetched together.
        let mut used = Used::new(random, if seed == 0 { 8_500 } else { 60 });
        let mut failed = 0;
        for _ in 0..if seed == 0 { 5 } else { 200 } {
            let (leaf, old) = (*random.pick(&used.leaves), *random.pick(&used.old_leaves));
            let (from, size) = (random.below(150) as usize, random.below(60) as usize);
            failed += used.check_with(leaf, |page| match random.below(5) {
                0 => *page = old,
                1 => page[..512].copy_from_slice(&old[..512]),
                2 => page.fill(*random.pick(&[0, 255])),
                3 => page.fill_with(|| random.below(256) as u8),
                _ => page[from..from + size].fill_with(|| random.below(256) as u8),
            });
        }
        assert!(0 < failed);
        assert_eq!(used.read(), (Vec::new(), None));
    }
}

#[test]
fn applying_verifies_the_whole_leaf_although_a_client_can_read_its_value() {
    let mut used = Used::new(&mut Random::new(2), 24);
    for leaf in used.leaves.clone() {
        // These bytes of the header are reserved.
        used.page_mut(leaf)[60] ^= 1;
    }
    assert_eq!(used.read().0, []);
    let put = PutRequest { key: b"00003", prev_kv: true, ..Default::default() };
    let mut entry = Vec::new();
    engine::command::encode(&Command::Put(put), ProposalId::default(), &mut entry);
    let index = used.engine.applied_index() + 1;
    let applied = used.engine.apply(index, 1, &entry, &mut WorkBudget::unlimited(), None);
    assert!(matches!(applied, Err(ApplyError::Corruption(it)) if used.leaves.contains(&it.page)));
}
