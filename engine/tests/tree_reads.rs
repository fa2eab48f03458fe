//! Tests which pages B+tree operations read. There are two rules:
//! - A change is preceded by a *preflight*, which reads pages in advance to find corruption early.
//!   The change must read no page that its preflight did not read.
//! - A *trim* removes entries in bulk from the left edge of a tree. It must free whole leaves
//!   without reading them, except for leaves with an entry that is flagged as needing to be read.

use api::random::Random;
use engine::page::limits::TREES;
use engine::page::store::Store;
use engine::tree::verify::verify;
use engine::tree::{EntryFlags, Tree, Trimmed, trim};

use crate::common::watched::WatchedPages;

type Watched = (Store, [Tree; TREES]);

fn end_interval((store, trees): &mut Watched) {
    let interval = store.interval();
    let plan = store.end_interval(trees, interval, &[]);
    store.map_mut().downcast_mut::<WatchedPages>().write_plan(&plan);
    store.checkpoint_durable(interval);
}

fn start() -> Watched {
    (Store::create(Box::new(WatchedPages::default()), 1), [Tree::EMPTY; TREES])
}

/// A key of 420 bytes, so that branches are small and the tree is high, or of 620.
fn key(number: u64) -> Vec<u8> {
    let prefix = vec![b'k'; if number.is_multiple_of(9) { 600 } else { 400 }];
    [&prefix[..], &number.to_be_bytes(), &[0; 12]].concat()
}

#[test]
fn a_change_reads_only_what_its_preflight_read() {
    let mut watched = start();
    let mut random = Random::new(4);
    for _ in 0..3_000 {
        let (store, trees) = &mut watched;
        let number = random.bits() % 4_000;
        trees[0].insert(store, &key(number), &[1; 300], EntryFlags::default()).unwrap();
    }
    assert!(4 <= watched.1[0].height);
    end_interval(&mut watched);
    let (mut inserted, mut removed) = (0, 0);
    for round in 0..6_000u64 {
        let (store, trees) = &mut watched;
        let number = random.bits() % 4_000;
        let size = (random.bits() % 1_900) as usize;
        store.map().downcast::<WatchedPages>().forget_reads();
        trees[0].preflight(store, &key(number)).unwrap();
        store.map().downcast::<WatchedPages>().refuses.set(true);
        // First it grows, then it shrinks: splits and joins.
        if random.bits() % 4 < if round < 3_000 { 3 } else { 1 } {
            trees[0].insert(store, &key(number), &vec![2; size], EntryFlags::default()).unwrap();
            inserted += 1;
        } else {
            removed += trees[0].remove(store, &key(number)).unwrap() as u64;
        }
        store.map().downcast::<WatchedPages>().refuses.set(false);
        if round % 10 == 0 {
            end_interval(&mut watched);
        }
    }
    let (store, trees) = &watched;
    verify(store, trees, &mut |_, _| ()).unwrap();
    assert!(1_000 < inserted && 1_000 < removed);
}

#[test]
fn a_trim_reads_no_leaf_without_a_flag() {
    let mut watched = start();
    let entries = 40_000u64;
    let flagged = 20_000u64;
    for number in 0..entries {
        let (store, trees) = &mut watched;
        let flags = EntryFlags { has_weight: true, visit: number == flagged };
        trees[0].insert(store, &number.to_be_bytes(), &[3; 200], flags).unwrap();
    }
    assert!(3 <= watched.1[0].height);
    end_interval(&mut watched);
    let mut visited = Vec::new();
    let mut rounds = 0;
    let (mut left_before, pages_max) = (entries, 100);
    loop {
        let (store, trees) = &mut watched;
        let mut on_flagged = |key: &[u8], _: &[u8]| visited.push(key.to_vec());
        let key = 30_000u64.to_be_bytes();
        let trimmed =
            trim::trim_before(&mut trees[0], store, &key, pages_max, &mut on_flagged).unwrap();
        let left = trees[0].entries;
        // A leaf holds up to 18 of them.
        assert!(left < left_before && left_before - left <= (pages_max as u64 + 1) * 18);
        left_before = left;
        rounds += 1;
        if trimmed == Trimmed::Done {
            break;
        }
        let (store, trees) = &watched;
        assert_eq!(trees[0].weight_range(store, &[], None).unwrap(), left);
    }
    assert_eq!(watched.1[0].entries, entries - 30_000);
    assert_eq!(visited, [flagged.to_be_bytes()]);
    assert!(30_000 / (pages_max as u64 * 18) <= rounds);
    // The flagged leaf, the leaf at the key's position, and that leaf's neighbour.
    assert!(
        watched.0.map().downcast::<WatchedPages>().leaves_read() <= 3,
        "{} leaves",
        watched.0.map().downcast::<WatchedPages>().leaves_read()
    );
    verify(&watched.0, &watched.1, &mut |_, _| ()).unwrap();
}

#[test]
fn a_trim_removes_all_that_lies_below_whatever_the_branches_are() {
    let mut random = Random::new(6);
    for round in 0..12 {
        let mut watched = start();
        let (store, trees) = &mut watched;
        let entries = 500 + random.bits() % 1_500;
        for number in 0..entries {
            trees[0].insert(store, &key(number * 2), &[3; 900], EntryFlags::default()).unwrap();
        }
        // Removals in the middle leave branches with few children.
        let start = random.bits() % entries;
        for number in start..entries.min(start + round * 100) {
            assert!(trees[0].remove(store, &key(number * 2)).unwrap());
        }
        let mut number = 0;
        while 0 < trees[0].entries {
            let mut cursor = trees[0].cursor(store);
            number += random.bits() % (entries / 4);
            let ahead = if number < entries * 2 { key(number) } else { vec![b'z'] };
            let is_behind = !cursor.seek_at_or_before(&ahead).unwrap();
            let expected = trees[0].count_range(store, &ahead, None).unwrap();
            let pages_max = 1 + (random.bits() % 50) as usize;
            let before = trees[0].entries;
            while trim::trim_before(&mut trees[0], store, &ahead, pages_max, &mut |_, _| ())
                .unwrap()
                == Trimmed::More
            {}
            assert_eq!(trees[0].entries, expected);
            assert!(!is_behind || before == expected);
            verify(store, trees, &mut |_, _| ()).unwrap();
        }
    }
}
