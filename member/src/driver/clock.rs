//! The event loops' monotonic clock, which counts microseconds from the start of the process, and the time of day.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The time of day, in microseconds since the Unix epoch.
pub fn unix_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
}

/// A monotonic clock. All copies show the same time.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
}

impl Clock {
    /// What a clock shows at its start, so that a timestamp is never 0.
    pub const START_US: u64 = 1_000_000;

    /// Starts a clock.
    pub fn start() -> Clock {
        Clock { start: Instant::now() }
    }

    /// The current time in microseconds.
    pub fn now_us(&self) -> u64 {
        let elapsed = self.start.elapsed().as_micros();
        Clock::START_US + u64::try_from(elapsed).expect("a process does not run for 500,000 years")
    }

    /// The time left until `at_us`, or zero if that has passed.
    pub fn until(&self, at_us: u64) -> Duration {
        Duration::from_micros(at_us.saturating_sub(self.now_us()))
    }
}
