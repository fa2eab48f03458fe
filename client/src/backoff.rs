//! Exponential backoff between connection attempts, with jitter so that many clients do not
//! reconnect at the same moment.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::Duration;

pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub(crate) fn new(min: Duration, max: Duration) -> Backoff {
        assert!(min <= max);
        Backoff { min, max, next: min }
    }

    /// Returns to the minimum delay.
    pub(crate) fn reset(&mut self) {
        self.next = self.min;
    }

    /// Returns a random delay between half of the current bound and the bound, then doubles the
    /// bound up to the maximum.
    pub(crate) fn next_delay(&mut self) -> Duration {
        let bound = self.next;
        self.next = (bound * 2).min(self.max);
        up_to_twice(bound / 2)
    }
}

pub(crate) fn random_bits() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// A random time between `least` and twice that.
pub(crate) fn up_to_twice(least: Duration) -> Duration {
    least + least / 1024 * u32::try_from(random_bits() % 1024).expect("below 1024")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_reset() {
        let (min, max) = (Duration::from_millis(10), Duration::from_millis(70));
        let mut backoff = Backoff::new(min, max);
        for bound_ms in [10, 20, 40, 70, 70] {
            let delay = backoff.next_delay();
            let bound = Duration::from_millis(bound_ms);
            assert!(bound / 2 <= delay && delay <= bound, "{delay:?} of {bound:?}");
        }
        backoff.reset();
        assert!(backoff.next_delay() <= min);
    }
}
