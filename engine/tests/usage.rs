//! Compares the measurement of keys and history with a model, while entries are applied between its
//! slices.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api::{Command, PutRequest, Reject, VersionLayout};
use engine::auth::Interval;
use engine::engine::Step;
use engine::mvcc::budget::WorkBudget;
use engine::mvcc::read::usage::{
    KEY_BYTES_MAX, KeyUsage, Levels, PrefixUsage, Sizes, Usage, UsageOptions,
};

use crate::common::naive::Naive;
use crate::common::random::Pool;
use crate::common::{Random, Replica, genesis_with_range_tombstones, with_layout};

/// The sizes and the version of each key at `revision`, from the list of all events.
fn keys_at(naive: &Naive, revision: i64) -> BTreeMap<Vec<u8>, (Sizes, i64)> {
    let compacted = naive.states[naive.compacted.max(0) as usize].iter();
    let events = naive.events.iter().filter(|it| naive.compacted < it.main && it.main <= revision);
    let versions = compacted.map(|(key, kv)| (key, Some(kv)));
    let mut keys = BTreeMap::<_, (Sizes, i64)>::new();
    for (key, kv) in versions.chain(events.map(|event| (&event.key, event.kv.as_ref()))) {
        let (sizes, _) = keys.entry(key.clone()).or_default();
        sizes.old_versions += 1;
        sizes.history_bytes += (key.len() + kv.map_or(0, |kv| kv.value.len())) as u64;
    }
    for (key, kv) in &naive.states[revision as usize] {
        let (sizes, version) = keys.get_mut(key).unwrap();
        (sizes.keys, sizes.live_bytes) = (1, (key.len() + kv.value.len()) as u64);
        sizes.old_versions -= 1;
        sizes.history_bytes -= sizes.live_bytes;
        *version = kv.version;
    }
    keys
}

fn model(naive: &Naive, revision: i64, options: &UsageOptions) -> Usage {
    let (mut total, mut sums, mut keys) = (Sizes::default(), BTreeMap::new(), Vec::new());
    for (key, (sizes, version)) in keys_at(naive, revision) {
        let has_key =
            |it: &Interval| it.start <= key && it.end.as_ref().is_none_or(|end| key < *end);
        if !options.intervals.iter().any(has_key) {
            continue;
        }
        total += sizes;
        let (mut start, mut depth) = (options.levels.prefix.len(), 0);
        for at in 0..key.len().min(KEY_BYTES_MAX) {
            if key[at] == b'/' && start < at && depth < options.levels.depth {
                (start, depth) = (at + 1, depth + 1);
                *sums.entry((key[..start].to_vec(), depth)).or_default() += sizes;
            }
        }
        let is_truncated = KEY_BYTES_MAX < key.len();
        let key = key.into_iter().take(KEY_BYTES_MAX).collect();
        keys.push(KeyUsage { key, is_truncated, sizes, version });
    }
    let sums =
        sums.into_iter().map(|((prefix, depth), sizes)| PrefixUsage { prefix, depth, sizes });
    let mut prefixes: Vec<_> = sums.collect();
    let omitted_prefixes = prefixes.len().saturating_sub(options.prefixes_max) as u64;
    prefixes.sort_by_key(|it| (Reverse(it.sizes.live_bytes + it.sizes.history_bytes), it.depth));
    prefixes.truncate(options.prefixes_max);
    prefixes.sort_by_key(|it| it.prefix.clone());
    let best = |rank: fn(&KeyUsage) -> Option<(u64, i64)>| {
        let mut best: Vec<_> = keys.iter().filter(|key| rank(key).is_some()).cloned().collect();
        best.sort_by_key(|key| Reverse(rank(key)));
        best.into_iter().take(options.keys_max).collect()
    };
    Usage {
        revision,
        compact_revision: naive.compacted.max(0),
        total,
        prefixes,
        omitted_prefixes,
        largest_keys: best(|it| (0 < it.sizes.keys).then_some((it.sizes.live_bytes, 0))),
        rewritten_keys: best(|KeyUsage { sizes, version, .. }| {
            (0 < sizes.old_versions || 1 < *version).then_some((sizes.old_versions, *version))
        }),
    }
}

fn options(prefix: &[u8], depth: usize, intervals: Vec<Interval>) -> UsageOptions {
    let levels = Levels { prefix: prefix.to_vec(), separator: b'/', depth };
    UsageOptions { levels, intervals, prefixes_max: 4, keys_max: 3 }
}

fn random_options(random: &mut Random) -> UsageOptions {
    let prefix = random.pick(&["", "", "a", "a/", "e", "none"]).as_bytes();
    let readable = match random.chance(70) {
        true => vec![Interval::default()],
        false => [&b"a/b"[..], b"c", b"e/", b"\xff"].map(Interval::of_prefix).to_vec(),
    };
    let wanted = Interval::of_prefix(prefix);
    let intervals = readable.iter().filter_map(|it| it.intersection(&wanted)).collect();
    options(prefix, random.below(4) as usize, intervals)
}

#[test]
fn usage_equals_the_model_at_the_revision_at_which_it_began() {
    let mut pool = Pool::new();
    let paths =
        ["/x/1", "a/", "a//b/c", "a/b/1", "a/b/2", "a/c/1", "a0/1", "c/d/e/f", "e/1", "e/2"];
    pool.keys.extend(paths.map(Vec::from));
    pool.keys.extend([b"\xff\xff/1".to_vec(), [b"e/", &[b'l'; KEY_BYTES_MAX][..], b"/1"].concat()]);
    let (mut compared, mut interleaved) = (0, 0);
    for seed in 0..24 {
        let genesis = genesis_with_range_tombstones([0, 2][seed % 2]);
        let layout = [VersionLayout::NEWEST, VersionLayout::NEWEST, VersionLayout::FullEvents];
        let mut replica = Replica::with_genesis(&with_layout(genesis, layout[seed % 3]), 50);
        replica.verifies = false;
        let (mut naive, mut random) = (Naive::new(), Random::new(seed as u64));
        let mut running = None;
        for _ in 0..400 {
            let command = pool.command(&mut random, &naive);
            naive.apply(&command);
            replica.apply(&command);
            if random.chance(5) {
                replica.remove_compacted();
            }
            let engine = &replica.engine;
            let read =
                running.get_or_insert_with(|| engine.usage_start(random_options(&mut random)));
            for _ in 0..random.below(12) {
                match engine.usage_step(read, &mut WorkBudget::new(3)).unwrap() {
                    Ok(Step::More) => continue,
                    Ok(Step::Done(usage)) => {
                        assert_eq!(usage, model(&naive, usage.revision, read.options()), "{seed}");
                        compared += 1;
                        interleaved += u32::from(usage.revision < naive.revision);
                    }
                    Err(reject) => assert_eq!(reject, Reject::Compacted),
                }
                running = None;
                break;
            }
        }
    }
    assert!(2_000 < compared && 500 < interleaved, "{compared} {interleaved}");
}

#[test]
fn a_long_history_takes_many_slices_and_repeated_compactions_end_the_read() {
    let mut replica = Replica::new(1_000);
    replica.verifies = false;
    for _ in 0..500 {
        replica.apply(&Command::Put(PutRequest { key: b"hot", ..PutRequest::default() }));
    }
    let everything = || options(b"", 1, vec![Interval::default()]);
    let (mut read, mut slices) = (replica.engine.usage_start(everything()), 1);
    let usage = loop {
        match replica.engine.usage_step(&mut read, &mut WorkBudget::new(10)).unwrap().unwrap() {
            Step::More => slices += 1,
            Step::Done(usage) => break usage,
        }
    };
    assert!(usage.total.old_versions == 499 && 50 <= slices, "{usage:?} {slices}");

    let mut read = replica.engine.usage_start(everything());
    let steps = (2..6).map(|revision| {
        replica.compact(revision);
        replica.engine.usage_step(&mut read, &mut WorkBudget::new(10)).unwrap()
    });
    let more = || Ok(Step::More);
    assert_eq!(steps.collect::<Vec<_>>(), [more(), more(), more(), Err(Reject::Compacted)]);
}
