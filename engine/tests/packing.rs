//! Tests packed values: the space that they take, the sweep that removes them, and repacking.
//!
//! `PACKING_STORE_MIB=8 cargo test --workspace --test storage space_per_byte -- --nocapture`
//! measures more sizes on a larger store, and prints the table of `docs/reference/sizing.md`.

use api::*;
use engine::engine::CompactMark;
use engine::page::map::PAGE_SIZE_BYTES;

use crate::common::{GENESIS, Random, Replica, next_repack_step};

const KEY_BYTES: usize = 32;

/// A store with numbered keys, and what each should hold.
struct Filled {
    replica: Replica,
    random: Random,
    noise: Vec<u8>,
    /// The part of `noise` that each key has. It is empty for a deleted key.
    values: Vec<std::ops::Range<usize>>,
}

fn key_of(number: usize) -> Vec<u8> {
    format!("{number:0KEY_BYTES$}").into_bytes()
}

impl Filled {
    /// Writes the keys in a random order.
    fn new(version: ClusterVersion, keys: usize, size_bytes: usize) -> Filled {
        let mut replica = Replica { verifies: false, ..Replica::with_genesis(&GENESIS, 1_000) };
        replica.apply(&Command::ClusterUpgrade(version));
        let mut random = Random::new(size_bytes as u64);
        let noise = (0..size_bytes + 30_000).map(|_| random.below(256) as u8).collect();
        let mut order: Vec<usize> = (0..keys).collect();
        order.sort_by_cached_key(|_| random.below(u64::MAX));
        let mut filled = Filled { replica, random, noise, values: vec![0..0; keys] };
        order.into_iter().for_each(|number| filled.write(number, size_bytes));
        filled.compact();
        filled
    }

    /// Puts a value, or deletes the key if the size is 0.
    fn write(&mut self, number: usize, size_bytes: usize) {
        let start = self.random.below(5_000) as usize;
        self.values[number] = start..start + size_bytes;
        let (key, value) = (&key_of(number)[..], &self.noise[start..start + size_bytes]);
        self.replica.apply(&match size_bytes {
            0 => Command::DeleteRange(DeleteRangeRequest { key, ..Default::default() }),
            _ => Command::Put(PutRequest { key, value, ..Default::default() }),
        });
        self.replica.log.clear();
    }

    fn write_some(&mut self, percent: u64, size_bytes: usize) {
        for number in 0..self.values.len() {
            if self.random.chance(percent) {
                self.write(number, size_bytes);
            }
        }
    }

    fn compact(&mut self) -> u32 {
        self.replica.compact(self.replica.engine.revision())
    }

    fn set_alarm(&mut self, action: AlarmAction) {
        self.replica.apply(&Command::Alarm { action, member_id: 1, alarm: AlarmType::NoSpace });
    }

    fn mark(&self) -> CompactMark {
        self.replica.engine.compact_pending().expect("a step is due")
    }

    fn step(&mut self) {
        let CompactMark { main, sub } = self.mark();
        self.replica.apply(&Command::CompactStep { mark_main: main, mark_sub: sub });
    }

    /// Deletes some keys, and compacts until a sweep is next.
    fn compact_until_sweep(&mut self, percent: u64) {
        self.write_some(percent, 0);
        self.replica.apply(&Command::Compact { revision: self.replica.engine.revision() });
        assert!(!self.mark().is_sweep(), "history goes first");
        while !self.mark().is_sweep() {
            self.step();
        }
    }

    fn live_bytes(&self) -> f64 {
        let live = self.values.iter().filter(|value| !value.is_empty());
        live.map(|value| (KEY_BYTES + value.len()) as f64).sum()
    }

    /// The space in use per byte of the live keys and values, beyond what any store needs: the meta
    /// pages, the freelist and the roots.
    fn space_per_byte(&self) -> f64 {
        let fixed_bytes = 10 * PAGE_SIZE_BYTES as u64;
        (self.replica.engine.in_use_size_bytes() - fixed_bytes) as f64 / self.live_bytes()
    }

    fn check(&self) {
        let engine = &self.replica.engine;
        engine.verify().unwrap();
        let all = RangeRequest { key: b"\0", range_end: b"\0", ..Default::default() };
        let listed = engine.range(&all).unwrap().unwrap().kvs;
        let live = self.values.iter().filter(|value| !value.is_empty());
        assert!(listed.iter().map(|kv| kv.value).eq(live.map(|value| &self.noise[value.clone()])));
    }
}

#[test]
fn the_space_per_byte_stays_low_through_288_rounds_of_updates_and_compaction() {
    let store_mib = std::env::var_os("PACKING_STORE_MIB");
    let store_mib = store_mib.map(|text| text.to_str().unwrap().parse().unwrap());
    let mut sizes = vec![512, 1_100, 3_511, 4_300];
    if store_mib.is_some() {
        sizes.extend([257, 600, 1_024, 2_200, 4_096, 9_000, 21_065, 21_066, 100_000, 1_000_000]);
    }
    let versions = [ClusterVersion::V8, ClusterVersion::V14];
    for (size, version) in sizes.into_iter().flat_map(|size| versions.map(|it| (size, it))) {
        let keys = (store_mib.unwrap_or(1_usize) << 20) / size;
        let mut filled = Filled::new(version, keys, size);
        let (fresh, mut worst) = (filled.space_per_byte(), 0.0_f64);
        for round in 0..288 {
            filled.write_some(if round == 100 { 100 } else { [1, 3, 10][round / 8 % 3] }, size);
            filled.compact();
            worst = worst.max(filled.space_per_byte());
        }
        filled.check();
        let (last, file) = (filled.space_per_byte(), filled.replica.engine.db_size_bytes() as f64);
        let file = file / filled.live_bytes();
        println!(
            "{size}, {version:?}: fresh {fresh:.3}, last {last:.3}, worst {worst:.3}, length {file:.2}"
        );
        // Lazy sweeps leave up to a third of the values' pages to garbage.
        let bound = if size < 512 { 1.5 } else { 1.3 };
        let lazy_bound = if version == ClusterVersion::V8 { bound } else { bound + 0.4 };
        assert!(fresh <= bound && worst <= lazy_bound, "values of {size} bytes");
        // The full rewrite needs space for two copies. The other rounds must reuse that.
        assert!(
            file < 3.0 + (lazy_bound - bound) + 1.0 / store_mib.unwrap_or(1) as f64,
            "values of {size} bytes"
        );
    }
}

#[test]
fn values_of_every_size_are_stored_tightly() {
    let next = |size: &usize| Some(size + size / 9).filter(|size| *size <= 1_100_000);
    for size in std::iter::successors(Some(512), next) {
        let filled = Filled::new(ClusterVersion::V8, 1 + 400_000 / size, size);
        filled.check();
        assert!(filled.space_per_byte() <= 1.25, "{size}: {}", filled.space_per_byte());
    }
}

#[test]
fn the_few_survivors_of_many_branches_share_their_leaves() {
    // The values tree has four levels.
    let mut filled = Filled::new(ClusterVersion::V8, 5_000, 9_000);
    for number in (0..5_000).step_by(50) {
        filled.write(number, 600);
        (1..50).for_each(|offset| filled.write(number + offset, 9_000));
    }
    (0..5_000).filter(|number| number % 50 != 0).for_each(|number| filled.write(number, 0));
    filled.compact();
    filled.check();
    assert!(filled.space_per_byte() < 1.6, "{}", filled.space_per_byte());
    filled.write_some(100, 0);
    filled.compact();
    assert!(filled.replica.engine.store().pages_in_use() <= 10);
    filled.write(0, 600);
    filled.check();
}

#[test]
fn a_little_garbage_is_swept_only_in_a_full_store() {
    for version in [ClusterVersion::V8, ClusterVersion::V14] {
        let mut filled = Filled::new(version, 2_000, 2_000);
        filled.write(0, 0);
        assert!(filled.compact() <= 2, "one value is not worth a sweep");
        filled.write_some(4, 0);
        filled.compact();
        let before = filled.space_per_byte();
        filled.set_alarm(AlarmAction::Activate);
        filled.write(1, 0);
        filled.compact();
        filled.check();
        assert!(filled.space_per_byte() + 0.025 < before, "{before}, {}", filled.space_per_byte());
    }
}

#[test]
fn a_lazy_sweep_waits_for_a_third_of_garbage_or_for_a_lower_threshold() {
    let mut filled = Filled::new(ClusterVersion::V14, 4_000, 2_000);
    let garbage_bytes = |filled: &Filled| filled.replica.engine.judged_garbage_bytes();
    let delete_every = |filled: &mut Filled, stride: usize, first: usize| {
        (first..4_000).step_by(stride).for_each(|number| filled.write(number, 0));
        filled.compact();
    };
    delete_every(&mut filled, 5, 0);
    assert_eq!(garbage_bytes(&filled), 800 * 2_000);
    assert_eq!(filled.replica.engine.tighten_command(3_200 * 2_000 / 2), None, "that is a third");

    // Each request leaves no more than it names, and is not made twice.
    for size_bytes_max in [2_500_000, 1_000_000, 0] {
        let command = filled.replica.engine.tighten_command(size_bytes_max).unwrap();
        filled.replica.apply(&command);
        filled.replica = Replica { verifies: false, ..restarted_without_log(&mut filled.replica) };
        assert_eq!(filled.replica.engine.tighten_command(size_bytes_max), None);
        filled.replica.remove_compacted();
        assert_eq!(garbage_bytes(&filled) == 800 * 2_000, size_bytes_max == 2_500_000);
        assert!(garbage_bytes(&filled) <= size_bytes_max.max(50_000), "{}", garbage_bytes(&filled));
        filled.replica.apply(&command);
        assert_eq!(filled.replica.engine.compact_pending(), None);
    }
    assert!(filled.space_per_byte() < 1.15, "{}", filled.space_per_byte());

    delete_every(&mut filled, 5, 1);
    assert!(700 * 2_000 < garbage_bytes(&filled), "the next compaction's sweep is lazy again");
    delete_every(&mut filled, 5, 2);
    assert!(filled.space_per_byte() < 1.2, "{}", filled.space_per_byte());
    filled.check();
}

#[test]
fn from_version_15_on_a_tightened_sweep_continues_where_it_is() {
    for (version, continues) in [(ClusterVersion::V14, false), (ClusterVersion::V15, true)] {
        let mut filled = Filled::new(version, 12_000, 2_000);
        filled.compact_until_sweep(20);
        filled.step();
        let (mark, tighten) = (filled.mark(), filled.replica.engine.tighten_command(0).unwrap());
        filled.replica.apply(&tighten);
        filled.replica = Replica { verifies: false, ..restarted_without_log(&mut filled.replica) };
        assert!(0 < mark.sub && filled.mark().sub == if continues { mark.sub } else { 0 });
        assert_eq!(filled.replica.engine.tighten_command(0), None);
        filled.replica.remove_compacted();
        // What it had passed is swept by a second request, and then there is no third.
        assert_eq!(filled.replica.engine.tighten_command(0).is_some(), continues);
        filled.replica.apply(&tighten);
        filled.replica.remove_compacted();
        assert_eq!(filled.replica.engine.tighten_command(0), None);
        assert!(filled.space_per_byte() < 1.15, "{}", filled.space_per_byte());
        filled.check();
    }
}

/// Opens a checkpoint of all that `replica` has applied.
fn restarted_without_log(replica: &mut Replica) -> Replica {
    replica.apply(&Command::Checkpoint);
    replica.log.resize(replica.engine.applied_index() as usize, Vec::new());
    replica.restarted(1_000)
}

#[test]
fn a_compaction_stays_hurried_until_its_sweep_ends() {
    let mut filled = Filled::new(ClusterVersion::V14, 2_000, 2_000);
    assert_eq!(filled.replica.engine.hurry_command(), None);
    filled.write_some(50, 0);
    filled.replica.apply(&Command::Compact { revision: filled.replica.engine.revision() });
    let hurry = filled.replica.engine.hurry_command().unwrap();
    filled.replica.apply(&hurry);
    filled.replica = Replica { verifies: false, ..restarted_without_log(&mut filled.replica) };
    while filled.replica.engine.compact_pending().is_some() {
        assert!(filled.replica.engine.is_compaction_hurried());
        filled.step();
    }
    assert!(!filled.replica.engine.is_compaction_hurried());
    filled.replica.apply(&hurry);
    assert!(!filled.replica.engine.is_compaction_hurried(), "a late request changes nothing");
}

#[test]
fn a_thorough_sweep_yields_to_a_compaction_and_ends_with_the_alarm() {
    let mut filled = Filled::new(ClusterVersion::V8, 2_000, 2_000);
    filled.set_alarm(AlarmAction::Activate);
    filled.compact_until_sweep(2);
    filled.compact_until_sweep(2);
    filled.set_alarm(AlarmAction::Deactivate);
    let before = filled.space_per_byte();
    filled.replica.remove_compacted();
    filled.check();
    assert!(before < filled.space_per_byte() + 0.015, "{before}, {}", filled.space_per_byte());
}

#[test]
fn a_purge_pauses_for_a_compaction_and_continues_where_it_was() {
    let mut filled = Filled::new(ClusterVersion::V8, 2_000, 2_000);
    filled.replica.apply(&filled.replica.engine.purge_command().unwrap());
    filled.compact_until_sweep(3);
    while !filled.mark().is_purge() {
        filled.step();
    }
    filled.step();
    let paused = filled.mark();
    filled.compact_until_sweep(3);
    while !filled.mark().is_purge() {
        filled.step();
    }
    assert!(0 < paused.sub && filled.mark() == paused);
    filled.replica.remove_compacted();
    filled.check();
}

#[test]
fn garbage_is_swept_although_the_removal_of_history_never_catches_up() {
    let mut filled = Filled::new(ClusterVersion::V8, 200, 2_000);
    for _ in 0..20 {
        filled.write_some(100, 2_000);
        let replica = &mut filled.replica;
        let revision = replica.engine.revision();
        replica.apply(&Command::Compact { revision });
        while let Some(mark) = replica.engine.compact_pending().filter(|it| it.main < revision) {
            assert!(!mark.is_sweep() || replica.engine.next_step_spares(1).unwrap());
            replica.apply(&Command::CompactStep { mark_main: mark.main, mark_sub: mark.sub });
        }
    }
    assert!(filled.space_per_byte() < 2.5, "{}", filled.space_per_byte());
}

#[test]
fn repacking_frees_space_in_small_steps_and_changes_no_read() {
    for size in [600, 1_024, 1_100, 4_300] {
        let mut filled = Filled::new(ClusterVersion::V7, 1_500, size);
        let before = filled.space_per_byte();
        filled.write_some(5, size);
        let revision = filled.replica.engine.revision();
        let hash = filled.replica.engine.hash_kv(revision).unwrap().unwrap().hash;
        filled.replica.apply(&Command::ClusterUpgrade(ClusterVersion::V8));
        let mut steps = 0;
        while let Some(from) = next_repack_step(&filled.replica.engine) {
            filled.replica.apply(&Command::RepackStep { from: &from });
            filled.write(steps * 37 % 1_500, size);
            steps += 1;
        }
        assert!(1_500 * size / 150_000 <= steps);
        assert_eq!(filled.replica.engine.hash_kv(revision).unwrap().unwrap().hash, hash);
        filled.compact();
        filled.check();
        let after = filled.space_per_byte();
        assert!(after <= 1.3 && 1.4 < before, "{size} bytes: from {before} to {after}");
    }
}

#[test]
fn the_marks_of_a_whole_phase_can_be_predicted_before_its_first_step() {
    for (size_bytes, percent) in [(400, 100), (1_100, 50), (3_000, 90)] {
        let mut filled = Filled::new(ClusterVersion::V8, 10_000, size_bytes);
        (0..3).for_each(|_| filled.write_some(percent, size_bytes));
        filled.replica.apply(&Command::Compact { revision: filled.replica.engine.revision() });
        // For history, and for the sweep.
        let mut predicted = [0, 0];
        while let Some(first) = filled.replica.engine.compact_pending() {
            let predict = |mark: &CompactMark| filled.replica.engine.predict_step(*mark).unwrap();
            let marks: Vec<_> = std::iter::successors(Some(first), predict).collect();
            predicted[usize::from(first.is_sweep())] += marks.len() - 1;
            for mark in marks {
                assert_eq!(filled.mark(), mark);
                filled.step();
            }
        }
        assert!(predicted.iter().all(|count| 5 <= *count), "{predicted:?}");
        filled.check();
    }
}
