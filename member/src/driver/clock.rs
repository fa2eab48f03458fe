//! The event loops' monotonic clock, which counts microseconds from the start of the process.

use std::time::{Duration, Instant};

/// A monotonic clock. All copies show the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    /// Starts a clock at one second, so that a timestamp is never 0.
    pub fn start() -> Clock {
        Clock { start: Instant::now() }
    }

    /// The current time in microseconds.
    pub fn now_us(&self) -> u64 {
        let elapsed = self.start.elapsed().as_micros();
        1_000_000 + u64::try_from(elapsed).expect("a process does not run for 500,000 years")
    }

    /// The time left until `at_us`, or zero if that has passed.
    pub fn until(&self, at_us: u64) -> Duration {
        Duration::from_micros(at_us.saturating_sub(self.now_us()))
    }
}
