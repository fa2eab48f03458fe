//! Seeded random choices for tests. Set `CORESTONE_TEST_SEED` to repeat a run's choices; the timing of
//! the processes still varies.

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
