//! Tests *cuts*, which move a key range out of a B+tree into a tree of its own. The results are
//! compared with ordered maps.
//!
//! Both trees must be valid after any sequence of cuts, writes and checkpoints. A cut must stay
//! cheap however many entries the range has.

use std::collections::BTreeMap;

use engine::page::heap::HeapPages;
use engine::page::limits::{InlineKeys, RANGE_TOMBSTONES_MAX, TREES};
use engine::page::meta::choose_meta;
use engine::page::store::Store;
use engine::tree::verify::verify;
use engine::tree::{EntryFlags, Tree, cut, trim};

use crate::common::Random;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// A tree, and what was cut out of it, oldest first.
struct World {
    store: Store,
    trees: Vec<Tree>,
    models: Vec<Model>,
}

impl World {
    fn new() -> World {
        let trees = vec![Tree::EMPTY; TREES];
        let models = vec![Model::new(); TREES];
        World { store: Store::create(Box::new(HeapPages::new()), 1), trees, models }
    }

    fn insert(&mut self, key: Vec<u8>, value: Vec<u8>) {
        let flags = flags_of(&value);
        self.trees[0].insert(&mut self.store, &key, &value, flags).unwrap();
        self.models[0].insert(key, value);
    }

    fn cut(&mut self, start: &[u8], end: Option<&[u8]>) {
        cut::preflight_cut(&self.trees[0], &self.store, start, end).unwrap();
        let taken = cut::cut_range(&mut self.trees[0], &mut self.store, start, end).unwrap();
        let mut model = self.models[0].split_off(start);
        if let Some(end) = end {
            self.models[0].append(&mut model.split_off(end));
        }
        assert_eq!((taken.entries, taken.height == 0), (model.len() as u64, model.is_empty()));
        if !model.is_empty() {
            self.trees.push(taken);
            self.models.push(model);
        }
    }

    /// Writes a checkpoint and reopens the store from it.
    fn reopen(&mut self) {
        let interval = self.store.interval();
        let plan = self.store.end_interval(&mut self.trees, interval, &[]);
        self.store.heap_mut().write_plan(&plan);
        self.store.checkpoint_durable(interval);
        let pages = self.store.heap().clone();
        let [slot_0, slot_1] = pages.meta_slots();
        let meta = choose_meta(&slot_0, &slot_1).unwrap().unwrap();
        assert_eq!(meta.roots().copied().collect::<Vec<_>>(), self.trees);
        self.store = Store::open(Box::new(pages), &meta).unwrap();
    }

    fn check(&self) {
        verify(&self.store, &self.trees, &mut |_, _| {}).unwrap();
        for (tree, model) in self.trees.iter().zip(&self.models) {
            let mut cursor = tree.cursor(&self.store);
            let mut on_entry = cursor.seek_first().unwrap();
            for (key, value) in model {
                assert!(on_entry && cursor.key().unwrap() == key && cursor.value() == value);
                on_entry = cursor.next().unwrap();
            }
            assert!(!on_entry);
            let weighing = model.iter().filter(|(_, value)| flags_of(value).has_weight);
            for (before, (key, _)) in weighing.enumerate().step_by(7) {
                assert!(cursor.seek_weight(before as u64).unwrap());
                assert_eq!(cursor.key().unwrap(), key);
            }
            assert!(!cursor.seek_weight(tree.weight).unwrap());
        }
    }

    /// Frees the oldest cut-out tree, a few leaves at a time.
    fn drop_oldest(&mut self, random: &mut Random) {
        let (mut tree, model) = (self.trees.remove(TREES), self.models.remove(TREES));
        let mut visited = Vec::new();
        while 0 < tree.height {
            let leaves_max = 1 + random.below(9) as usize;
            let mut preflighted = Vec::new();
            trim::preflight_take_leaves(&tree, &self.store, leaves_max, &mut |key, _| {
                preflighted.push(key.to_vec())
            })
            .unwrap();
            let before = visited.len();
            let mut on_entry = |key: &[u8], _: &[u8]| visited.push(key.to_vec());
            let taken =
                trim::take_leaves(&mut tree, &mut self.store, leaves_max, &mut on_entry).unwrap();
            assert!(0 < taken && taken as usize == visited.len() - before);
            assert_eq!(preflighted, visited[before..]);
        }
        assert!(visited.iter().eq(model.keys()));
    }
}

fn flags_of(value: &[u8]) -> EntryFlags {
    EntryFlags { has_weight: !value.len().is_multiple_of(3), visit: value.len().is_multiple_of(11) }
}

/// A key of varying length. Long separators make the trees high.
fn key(random: &mut Random) -> Vec<u8> {
    let number = random.below(4_000);
    let mut own = Random::new(number);
    let prefix = *own.pick(&[0, 0, 0, 3, 60, 300, 505, 900]);
    [vec![b'p'; prefix], number.wrapping_mul(0x9e37_79b9).to_be_bytes()[4..].to_vec()].concat()
}

#[test]
fn cuts_leave_valid_trees() {
    for seed in 0..20 {
        let mut random = Random::new(seed);
        let mut world = World::new();
        let mut height = 0;
        for round in 0..30 {
            if seed % 2 == 1 && 10 <= round {
                world.store.inline_keys = InlineKeys::WIDE;
            }
            for _ in 0..random.below(700) {
                let value = vec![7; random.below(400) as usize];
                world.insert(key(&mut random), value);
            }
            height = height.max(world.trees[0].height);
            let (one, other) = (key(&mut random), key(&mut random));
            let (start, end) = (one.clone().min(other.clone()), one.max(other));
            match random.below(8) {
                0 => world.cut(&start, None),
                1 => world.cut(b"", Some(&end)),
                2 => world.cut(b"", None),
                _ if start < end => world.cut(&start, Some(&end)),
                _ => {}
            }
            if random.chance(30) {
                let keys: Vec<_> = world.models[0].keys().step_by(3).cloned().collect();
                for key in keys {
                    assert!(world.trees[0].remove(&mut world.store, &key).unwrap());
                    world.models[0].remove(&key);
                }
            }
            if random.chance(40) {
                world.check();
                world.reopen();
            }
            while TREES + RANGE_TOMBSTONES_MAX < world.trees.len() + 1
                || (TREES < world.trees.len() && random.chance(30))
            {
                world.drop_oldest(&mut random);
            }
        }
        world.check();
        assert!(3 <= height, "seed {seed}: height {height}");
    }
}

#[test]
fn a_cut_costs_the_same_however_much_it_takes() {
    let mut world = World::new();
    for number in 0..50_000_u32 {
        world.insert(number.to_be_bytes().to_vec(), vec![1; 100]);
    }
    world.reopen();
    world.cut(&100_u32.to_be_bytes(), Some(&49_000_u32.to_be_bytes()));
    assert!(world.trees[0].entries == 1_100 && world.trees[TREES].entries == 48_900);
    assert!(world.store.dirty_pages() <= 12, "{} pages", world.store.dirty_pages());
    world.check();
}

#[test]
fn cuts_from_the_outside_in_leave_a_low_tree() {
    let (regions, keys_of_each) = (120_u32, 400);
    let mut world = World::new();
    for number in 0..regions * keys_of_each {
        world.insert(number.to_be_bytes().to_vec(), vec![1; 100]);
    }
    let (mut height, mut random) = (0, Random::new(1));
    for turn in 0..regions {
        // The first, the last, the second, the last but one: each leaves a key on either side.
        let region = if turn % 2 == 0 { turn / 2 } else { regions - 1 - turn / 2 };
        let first = region * keys_of_each;
        let end = (first + keys_of_each - 1).to_be_bytes();
        world.cut(&(first + 1).to_be_bytes(), Some(&end));
        height = height.max(world.trees[0].height);
        if turn % 8 == 7 {
            world.check();
            world.reopen();
            (0..8).for_each(|_| world.drop_oldest(&mut random));
        }
    }
    assert!(height <= 15, "height {height}");
}
