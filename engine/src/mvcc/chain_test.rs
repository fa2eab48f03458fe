//! Tests the links from each version of a key to its older versions: that they lead to every
//! version, and that reads and writes need few history lookups.

use std::cell::Cell;

use super::*;
use crate::mvcc::trees::{Change, NullSink};
use crate::page::heap::HeapPages;
use crate::page::map::{Checksum, PageMap, PageNumber};
use crate::page::store::Store;
use crate::tree::{EntryFlags, Tree};

/// Counts reads of durable pages.
struct CountingPages {
    pages: HeapPages,
    reads: Cell<u64>,
}

impl PageMap for CountingPages {
    fn pages(&self, first: PageNumber, count: u32, sum: Checksum) -> Result<&[u8], PageError> {
        self.reads.set(self.reads.get() + 1);
        self.pages.pages(first, count, sum)
    }
}

const DENSE_AND_SPARSE: [VersionLayout; 2] =
    [VersionLayout::CompactsReplaced, VersionLayout::SparseJumps];

fn empty(version_layout: VersionLayout) -> Trees {
    let map = CountingPages { pages: HeapPages::new(), reads: Cell::new(0) };
    let store = Store::create(Box::new(map), 1).without_verified_copies();
    Trees { version_layout, ..Trees::new(store, [Tree::EMPTY; 5], 0) }
}

fn put(trees: &mut Trees, main: i64) {
    let value = main.to_le_bytes();
    let change = Change::Put { value: Some(&value), lease: None };
    assert!(trees.change(Position::first_of(main), b"k", change, &mut NullSink).unwrap());
}

/// Writes a checkpoint, after which every page is read through the map.
fn checkpoint(trees: &mut Trees) {
    trees.freeze_interval(1, &[]);
    let plan = trees.seal_some(u32::MAX).unwrap();
    trees.store.map_mut().downcast_mut::<CountingPages>().pages.write_plan(&plan);
    trees.store.checkpoint_durable(plan.interval);
}

/// Counts the history lookups of `work`, which is given the newest version.
fn searches<'s>(trees: &'s Trees, work: impl FnOnce(Version<'s>)) -> u64 {
    let newest = trees.newest(b"k").unwrap().unwrap();
    trees.store.map().downcast::<CountingPages>().reads.set(0);
    work(newest);
    trees.store.map().downcast::<CountingPages>().reads.get() / u64::from(trees.history.height)
}

fn read_at(trees: &Trees, revision: i64) -> u64 {
    searches(trees, |newest| {
        let version = trees.version_at(newest, revision).unwrap().unwrap();
        let content = version.content.unwrap();
        assert_eq!((version.at.main, content.version), (revision, revision));
        assert_eq!(trees.value(content.value, &mut Vec::new()).unwrap(), revision.to_le_bytes());
    })
}

#[test]
fn old_reads_stay_cheap_with_and_without_compactions() {
    for version_layout in DENSE_AND_SPARSE {
        for (changes, kept) in [(30, 30), (1_000, 1_000), (20_000, 20_000), (20_000, 700_i64)] {
            let mut trees = empty(version_layout);
            for main in 1..=changes {
                trees.compact_revision = (main / 300 * 300 - kept).max(0);
                trees.compact_mark = Position::first_of(trees.compact_revision);
                put(&mut trees, main);
            }
            checkpoint(&mut trees);
            let revisions = trees.compact_revision.max(1)..=changes;
            let steps: Vec<_> = revisions.map(|revision| read_at(&trees, revision)).collect();
            let most = *steps.iter().max().unwrap();
            let mean = steps.iter().sum::<u64>() as f64 / steps.len() as f64;
            println!(
                "{version_layout:?}, {changes} changes, {kept} kept: {mean:.1} searches, up to {most}"
            );
            assert!(0 < most && most <= u64::from(2 * kept.ilog2() + CHAIN_STRIDE));
        }
    }
}

#[test]
fn few_changes_read_history_and_none_more_than_its_preflight() {
    let [dense, sparse] = DENSE_AND_SPARSE.map(|version_layout| {
        let mut trees = empty(version_layout);
        let mut total = 0;
        for main in 1..=1_000 {
            put(&mut trees, main);
            checkpoint(&mut trees);
            let read = searches(&trees, |newest| assert!(trees.chain_after(Some(&newest)).is_ok()));
            let preflighted =
                searches(&trees, |newest| assert!(trees.preflight_chain(&newest).is_ok()));
            assert!(read <= preflighted && preflighted <= 2);
            total += read;
        }
        total
    });
    assert!(0 < sparse && 4 * sparse < dense, "{sparse} searches, and {dense}");
}

#[test]
fn a_key_may_change_more_often_than_its_chain_can_count() {
    for version_layout in DENSE_AND_SPARSE {
        let mut trees = empty(version_layout);
        (1..=20).for_each(|main| put(&mut trees, main));
        // Pretend that two billion changes came before.
        let newest = trees.newest(b"k").unwrap().unwrap();
        let chain = Chain { depth: CHAIN_DEPTH_MAX, jump: None, next_jump: None };
        let mut bytes = Vec::new();
        Version { chain, ..newest }.encode(&mut bytes);
        let flags = EntryFlags { has_weight: true, visit: false };
        assert!(trees.keys.insert(&mut trees.store, b"k", &bytes, flags).unwrap());
        trees.preflight_change(b"k", 0).unwrap();

        (21..=60).for_each(|main| put(&mut trees, main));
        assert_eq!(trees.newest(b"k").unwrap().unwrap().chain.depth, 39);
        for revision in 1..=60 {
            read_at(&trees, revision);
        }
    }
}

#[test]
fn a_jump_goes_to_the_predecessor_or_over_two_equal_spans() {
    let mut jumps = vec![0_usize];
    for before in 0..5_000 {
        let (near, far) = (jumps[before], jumps[jumps[before]]);
        jumps.push(if before - near == near - far { far } else { before });
        assert_eq!(skew_binary_jump(before as u32 + 1) as usize, jumps[before + 1]);
    }
}
