//! Tests of the page store alone: choosing the newest valid checkpoint when a file is opened,
//! crashing during a checkpoint, and reusing freed space.

use std::collections::BTreeMap;

use api::random::Random;
use engine::page::checkpoint::{CheckpointPlan, PageWrite};
use engine::page::heap::HeapPages;
use engine::page::layout::{PageRef, RunRef};
use engine::page::limits::{
    META_INDEXES_MAX, META_STATE_BYTES_MAX, PUNCH_PAGES_MIN, RANGE_TOMBSTONES_MAX, TREES,
};
use engine::page::map::{Checksum, PAGE_SIZE_BYTES, PageNumber};
use engine::page::meta::{Meta, MetaCorrupt, SlotState, choose_meta};
use engine::page::store::Store;
use engine::tree::verify::verify;
use engine::tree::{EntryFlags, Tree};

fn meta(interval: u64) -> Meta {
    Meta {
        group: 3,
        interval,
        applied_index: 10 * interval,
        page_count: 99,
        trees: [Tree { root: PageNumber(5), height: 2, visit: true, ..Tree::EMPTY }; TREES],
        range_tombstones: vec![
            Tree { root: PageNumber(6), height: 1, ..Tree::EMPTY };
            RANGE_TOMBSTONES_MAX
        ],
        state: vec![interval as u8; META_STATE_BYTES_MAX],
        pending: PageRef::new(PageNumber(7), Checksum(8)),
        indexes: [PageRef::new(PageNumber(9), Checksum(10)); META_INDEXES_MAX],
    }
}

const ZEROS: [u8; PAGE_SIZE_BYTES] = [0; PAGE_SIZE_BYTES];

#[test]
fn the_newest_valid_meta_page_is_chosen() {
    let (even, odd) = (meta(4).encode(), meta(5).encode());
    assert_eq!(choose_meta(&ZEROS, &ZEROS), Ok(None));
    assert_eq!(choose_meta(&even, &odd), Ok(Some(meta(5))));
    assert_eq!(choose_meta(&meta(6).encode(), &odd), Ok(Some(meta(6))));
    assert_eq!(choose_meta(&ZEROS, &odd), Ok(Some(meta(5))));
    assert_eq!(choose_meta(&even, &ZEROS), Ok(Some(meta(4))));
    // A meta page in the wrong slot is corrupt.
    let corrupt = MetaCorrupt { slots: [SlotState::Corrupt, SlotState::NeverWritten] };
    assert_eq!(choose_meta(&odd, &ZEROS), Err(corrupt));
    assert_eq!(choose_meta(&odd[..100], &ZEROS), Err(corrupt));
}

#[test]
fn every_flipped_byte_of_a_meta_page_is_found() {
    let even = meta(4).encode();
    let mut odd = meta(5).encode();
    for byte in 0..PAGE_SIZE_BYTES {
        odd[byte] ^= 1 << (byte % 8);
        assert_eq!(choose_meta(&even, &odd), Ok(Some(meta(4))), "byte {byte}");
        let corrupt = MetaCorrupt { slots: [SlotState::NeverWritten, SlotState::Corrupt] };
        assert_eq!(choose_meta(&ZEROS, &odd), Err(corrupt), "byte {byte}");
        odd[byte] ^= 1 << (byte % 8);
    }
}

#[test]
fn a_run_reference_is_checked_when_decoded() {
    let run = RunRef::new(PageNumber(12), 5_000, Checksum(1));
    assert_eq!(run.pages(), 2);
    assert_eq!(RunRef::decode(&run.encode()), Some(run));
    let mut altered = run.encode();
    altered[20] = 3;
    assert_eq!(RunRef::decode(&altered), None);
    assert_eq!(RunRef::decode(&run.encode()[1..]), None);
    assert_eq!(RunRef::decode(&[0xff; 24]), None);
}

type Model = BTreeMap<[u8; 4], Vec<u8>>;

/// A few hundred changes of the first tree.
fn change(store: &mut Store, tree: &mut Tree, model: &mut Model, random: &mut Random) {
    for _ in 0..300 {
        let key = ((random.bits() % 700) as u32).to_be_bytes();
        if random.bits().is_multiple_of(3) {
            tree.remove(store, &key).unwrap();
            model.remove(&key);
        } else {
            let value = vec![random.bits() as u8; (random.bits() % 300) as usize];
            tree.insert(store, &key, &value, EntryFlags::default()).unwrap();
            model.insert(key, value);
        }
    }
}

fn read_all(store: &Store, tree: Tree) -> Model {
    let mut cursor = tree.cursor(store);
    let mut all = Model::new();
    let mut on_entry = cursor.seek_first().unwrap();
    while on_entry {
        all.insert(cursor.key().unwrap().try_into().unwrap(), cursor.value().to_vec());
        on_entry = cursor.next().unwrap();
    }
    all
}

/// What a power cut may leave of a plan: any sectors of its pages, or all of them and any sectors
/// of its meta page.
fn crash(pages: &HeapPages, plan: &CheckpointPlan, random: &mut Random) -> HeapPages {
    let mut after = pages.clone();
    let meta = PageWrite { first: plan.meta_slot, bytes: plan.meta.clone() };
    let pages_synced = random.bits().is_multiple_of(2);
    for write in plan.writes.iter().chain([&meta]) {
        let is_meta = write.first == plan.meta_slot;
        if is_meta && !pages_synced {
            continue;
        }
        let start = write.first.0 as usize * PAGE_SIZE_BYTES;
        let length = after.bytes().len().max(start + write.bytes.len());
        after.bytes_mut().resize(length, 0);
        for (slot, sector) in write.bytes.chunks(512).enumerate() {
            if (pages_synced && !is_meta) || random.bits().is_multiple_of(2) {
                let at = start + slot * 512;
                after.bytes_mut()[at..at + sector.len()].copy_from_slice(sector);
            }
        }
    }
    after
}

#[test]
fn a_crash_in_the_middle_of_a_checkpoint_leaves_the_last_one() {
    let mut random = Random::new(77);
    let mut store = Store::create(Box::new(HeapPages::new()), 1);
    let mut trees = [Tree::EMPTY; TREES];
    let mut model = Model::new();
    let mut model_before = Model::new();
    let mut came_through = 0;
    for interval in 1..40 {
        change(&mut store, &mut trees[0], &mut model, &mut random);
        let plan = store.end_interval(&mut trees, interval, b"state");
        for _ in 0..8 {
            let pages = crash(store.heap(), &plan, &mut random);
            let [slot_0, slot_1] = pages.meta_slots();
            let found = match choose_meta(&slot_0, &slot_1) {
                Ok(found) => found,
                // The first checkpoint was torn.
                Err(corrupt) if interval == 1 => {
                    assert!(corrupt.slots.contains(&SlotState::NeverWritten));
                    continue;
                }
                Err(corrupt) => panic!("{corrupt}"),
            };
            let Some(meta) = found else {
                assert_eq!(interval, 1);
                continue;
            };
            let reopened = Store::open(Box::new(pages), &meta).unwrap();
            verify(&reopened, &meta.trees, &mut |_, _| ()).unwrap();
            came_through += (meta.interval == interval) as u32;
            let expected = if meta.interval == interval { &model } else { &model_before };
            assert!(read_all(&reopened, meta.trees[0]) == *expected);
            assert!(meta.interval == interval || meta.interval + 1 == interval);
            assert_eq!((meta.applied_index, &meta.state[..]), (meta.interval, &b"state"[..]));
        }
        store.heap_mut().write_plan(&plan);
        store.checkpoint_durable(interval);
        model_before = model.clone();
    }
    assert!(0 < came_through, "some meta pages were written completely");
}

#[test]
fn the_older_checkpoint_stays_intact_until_its_meta_page_is_overwritten() {
    let mut random = Random::new(78);
    let mut store = Store::create(Box::new(HeapPages::new()), 1);
    let mut trees = [Tree::EMPTY; TREES];
    let mut model = Model::new();
    let mut older: Option<(Meta, Model)> = None;
    for interval in 1..40 {
        change(&mut store, &mut trees[0], &mut model, &mut random);
        let plan = store.end_interval(&mut trees, interval, &[]);
        for write in &plan.writes {
            store.heap_mut().write(write);
        }
        // The pages of this interval are written; slots hold the last two meta pages still.
        if let Some((meta, model)) = &older {
            let reopened = Store::open(Box::new(store.heap().clone()), meta).unwrap();
            assert!(read_all(&reopened, meta.trees[0]) == *model);
        }
        let [slot_0, slot_1] = store.heap().meta_slots();
        older = choose_meta(&slot_0, &slot_1).unwrap().map(|meta| {
            let reopened = Store::open(Box::new(store.heap().clone()), &meta).unwrap();
            let model = read_all(&reopened, meta.trees[0]);
            (meta, model)
        });
        store.heap_mut().write_plan(&plan);
        store.checkpoint_durable(interval);
    }
}

#[test]
fn changes_go_on_while_a_plan_is_being_written() {
    let mut random = Random::new(79);
    let mut store = Store::create(Box::new(HeapPages::new()), 1);
    let mut trees = [Tree::EMPTY; TREES];
    let mut model = Model::new();
    for interval in 1..20 {
        change(&mut store, &mut trees[0], &mut model, &mut random);
        let plan = store.end_interval(&mut trees, interval, &[]);
        let planned: Vec<Vec<u8>> = plan.writes.iter().map(|write| write.bytes.to_vec()).collect();
        assert!(!store.may_end_interval());
        assert_eq!(store.free_run_from(PageNumber(0)), None);
        change(&mut store, &mut trees[0], &mut model, &mut random);
        assert!(read_all(&store, trees[0]) == model);
        let unchanged =
            plan.writes.iter().zip(&planned).all(|(write, planned)| *write.bytes == **planned);
        assert!(unchanged, "a page in a plan never changes");
        store.heap_mut().write_plan(&plan);
        store.checkpoint_durable(interval);
        assert!(store.may_end_interval());
        verify(&store, &trees, &mut |_, _| ()).unwrap();
        assert!(read_all(&store, trees[0]) == model);
    }
}

#[test]
fn counters_and_free_runs_are_accurate() {
    let mut store = Store::create(Box::new(HeapPages::new()), 1);
    let mut trees = [Tree::EMPTY; TREES];
    assert_eq!((store.counters().pages, store.dirty_pages()), (2, 0));
    let run = store.write_run(&[9; 40 * PAGE_SIZE_BYTES]);
    let runs = [run.encode(), store.write_run(&[1]).encode()].concat();
    trees[0].insert(&mut store, b"owner", &runs, EntryFlags::default()).unwrap();
    assert_eq!(store.dirty_pages(), 40 + 1 + 1);
    assert_eq!(store.counters().arena_bytes, 42 * PAGE_SIZE_BYTES as u64);
    let finish = |store: &mut Store, trees: &mut [Tree; TREES], interval| {
        let plan = store.end_interval(trees, interval, &[]);
        store.heap_mut().write_plan(&plan);
        store.checkpoint_durable(interval);
        assert_eq!(store.counters().arena_bytes, 0);
        assert_eq!(store.dirty_pages(), 0);
    };
    finish(&mut store, &mut trees, 1);
    assert_eq!(store.read_run(&run).unwrap(), [9; 40 * PAGE_SIZE_BYTES]);
    store.free_run(&run);
    assert_eq!(store.counters().pages_pending, 40);
    finish(&mut store, &mut trees, 2);
    assert_eq!(punchable_run(&store, PageNumber(0)), None, "the older meta page reaches it");
    finish(&mut store, &mut trees, 3);
    let (first, pages) = punchable_run(&store, PageNumber(0)).unwrap();
    assert!(run.first() <= first && PUNCH_PAGES_MIN as u64 <= pages && pages <= 40);
    assert_eq!(punchable_run(&store, PageNumber(first.0 + pages)), None);
    // Pages allocated and freed in the same interval are free at once.
    let free = store.counters().pages_free;
    let again = store.write_run(&[8; 20 * PAGE_SIZE_BYTES]);
    assert!(run.first() <= again.first() && again.first().0 < run.first().0 + 40);
    store.free_run(&again);
    let touched = store.counters().pages_dirty;
    assert_eq!(store.counters().pages_free + touched, free);
}

/// The next free run that is worth a hole in the file.
fn punchable_run(store: &Store, from: PageNumber) -> Option<(PageNumber, u64)> {
    let next =
        |(first, pages): &(PageNumber, u64)| store.free_run_from(PageNumber(first.0 + pages));
    std::iter::successors(store.free_run_from(from), next)
        .find(|(_, pages)| u64::from(PUNCH_PAGES_MIN) <= *pages)
}

#[test]
fn a_slice_of_sealing_checksums_no_more_pages_than_it_may() {
    let mut store = Store::create(Box::new(HeapPages::new()), 1);
    let mut trees = [Tree::EMPTY; TREES];
    for number in 0..20_000_u32 {
        let key = number.wrapping_mul(0x9e37_79b1).to_be_bytes();
        trees[0].insert(&mut store, &key, &[7; 300], Default::default()).unwrap();
    }
    let pages = store.dirty_pages() as usize;
    store.freeze_interval(&trees, 1, &[]);
    let slices = (1..).find(|_| store.seal_some(&mut trees, 100).is_some()).unwrap();
    assert!(1_000 < pages && (pages / 100..pages / 50).contains(&slices), "{slices} for {pages}");
}

#[test]
fn what_a_large_checkpoint_leaves_in_memory_is_tidied_in_slices() {
    const PAGES: u64 = 12_000;
    let mut store = Store::create(Box::new(HeapPages::new()), 1);
    let checkpoint = |store: &mut Store| {
        let plan = store.end_interval(&mut [Tree::EMPTY; TREES], store.interval(), &[]);
        store.heap_mut().write_plan(&plan);
        store.checkpoint_durable(plan.interval);
    };
    // Returns the most pages by which a slice has changed `size_bytes`, and their final number.
    let tidy = |store: &mut Store, size_bytes: fn(&Store) -> u64| {
        let mut largest = 0;
        loop {
            let (before, units) = (size_bytes(store), store.tidy_some(10));
            largest = largest.max(before.abs_diff(size_bytes(store)) / 4_096);
            if units < 10 {
                return (largest, size_bytes(store) / 4_096);
            }
        }
    };
    (0..PAGES).for_each(|_| _ = store.write_run(b"a page"));
    checkpoint(&mut store);
    assert_eq!(tidy(&mut store, |store| store.pager().resident_bytes()), (160, PAGES));
    // The next interval needs none of the buffers.
    checkpoint(&mut store);
    assert_eq!(tidy(&mut store, Store::arena_memory_bytes), (40, 0));
}
