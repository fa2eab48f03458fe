//! Seeded random choices for tests. Set `CORESTONE_TEST_SEED` to repeat a run's choices; the timing of
//! the processes still varies.

use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use api::random::Random;

/// Creates a generator from `CORESTONE_TEST_SEED`, or else from the clock, and prints the seed.
pub fn for_this_run(test: &str) -> Random {
    let seed = match std::env::var("CORESTONE_TEST_SEED") {
        Ok(text) => text.parse().expect("CORESTONE_TEST_SEED is a number"),
        Err(_) => {
            let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
            u64::from(since.subsec_nanos()) ^ since.as_secs() << 32
        }
    };
    println!("{test}: CORESTONE_TEST_SEED={seed}");
    Random::new(seed)
}

/// The range in `CORESTONE_TEST_SEEDS`, such as `0..200`, or else `default`.
pub fn seeds_or(default: Range<u64>) -> Range<u64> {
    let seeds = std::env::var("CORESTONE_TEST_SEEDS").map_or(default, |text| {
        let (first, end) = text.split_once("..").expect("CORESTONE_TEST_SEEDS is a range");
        first.parse().unwrap()..end.parse().unwrap()
    });
    assert!(!seeds.is_empty(), "CORESTONE_TEST_SEEDS does not include its end");
    seeds
}

/// Derives an independent generator for a task.
pub fn fork(random: &mut Random) -> Random {
    Random::new(random.bits())
}

/// Returns true with a probability of `percent` in 100.
pub fn chance(random: &mut Random, percent: u64) -> bool {
    random.below(100) < percent
}

/// Returns a duration below `end`, with microsecond resolution, or zero if `end` is zero.
pub fn duration_below(random: &mut Random, end: Duration) -> Duration {
    Duration::from_micros(random.below(u64::try_from(end.as_micros()).unwrap().max(1)))
}
