//! Runs a target as a test: on its seeds, its regression inputs, and mutations of its seeds.
//!
//! Invariant: every run tries the same inputs.

use std::panic::catch_unwind;

use api::random::Random;

use crate::{Target, golden};

pub fn check(target: &Target, mutations: usize) {
    let seeds = target.checked_seeds();
    let regressions = format!("tests/fuzz/regressions/{}", target.name);
    if golden::path(&regressions).exists() {
        for file in golden::files(&regressions) {
            let input = std::fs::read(&file).unwrap();
            assert!(catch_unwind(|| (target.run)(&input)).is_ok(), "{}", file.display());
        }
    }
    let mut random = Random::new(1);
    let mut refused = 0;
    for seed in seeds.iter().cycle().take(mutations) {
        let input = mutate(seed.clone(), &mut random);
        let Ok(is_accepted) = catch_unwind(|| (target.run)(&input)) else {
            let hex: String = input.iter().map(|byte| format!("{byte:02x}")).collect();
            panic!("{} fails on this input, which `xxd -r -p` decodes: {hex}", target.name);
        };
        refused += usize::from(!is_accepted);
    }
    assert!(0 < refused, "{} accepts every input, so its seeds are not checked", target.name);
}

/// Makes up to three edits. Most keep the size, so that the lengths in the input stay right.
fn mutate(mut input: Vec<u8>, random: &mut Random) -> Vec<u8> {
    let mut below = |bound: usize| random.below(bound as u64) as usize;
    for _ in 0..=below(3) {
        let at = below(input.len());
        let end = input.len().min(at + 1 + below(8));
        match below(10) {
            0 => input.truncate(end),
            1 => drop(input.drain(at + 1..end)),
            2 => input.insert(at, below(256) as u8),
            3 => input[at..end].fill([0, 0xff][below(2)]),
            4 | 5 => input[at] = [0, 1, 0x7f, 0x80, 0xff][below(5)],
            _ => input[at] ^= 1 << below(8),
        }
    }
    input
}
