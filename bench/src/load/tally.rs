//! The results of one time window of a load: latencies, counts, failures, and the evidence for
//! whether the generator or the server was the limit.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::thread_time::ThreadTime;
use crate::error::BenchError;
use crate::host::Stolen;

/// What a load recorded in one window.
#[derive(Clone, Debug)]
pub struct Tally {
    /// The window's length.
    pub elapsed: Duration,
    /// The number of failed attempts, and of calls that an open loop gave up before sending them.
    pub failures: u64,
    /// The error of the first failure.
    pub failure: Option<String>,
    /// The number of transactions whose comparison failed.
    pub guards_failed: u64,
    /// The calls of an open loop (for watches, the events) that were due but had not completed when
    /// the measurement ended. The latencies include their age at that time.
    pub pending: u64,
    /// The number of watch events received.
    pub events: u64,
    /// The size of the keys and values received.
    pub received_bytes: u64,
    pub(crate) calls: u64,
    /// When the last successful call completed.
    pub(super) last_call: Option<Instant>,
    /// The time of the busiest generator thread.
    pub(super) generator: ThreadTime,
    pub(crate) stolen: Stolen,
    latencies_ns: Histogram<u64>,
    send_delays_ns: Histogram<u64>,
}

impl Tally {
    /// The number of successful calls.
    pub fn calls(&self) -> u64 {
        self.calls
    }

    /// Successful calls per second.
    pub fn per_s(&self) -> f64 {
        if self.elapsed.is_zero() { 0.0 } else { self.calls as f64 / self.elapsed.as_secs_f64() }
    }

    /// The latency at `quantile`, such as 0.99; zero if there is no sample.
    pub fn latency(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.latencies_ns.value_at_quantile(quantile))
    }

    /// The longest latency.
    pub fn latency_max(&self) -> Duration {
        Duration::from_nanos(self.latencies_ns.max())
    }

    /// All latencies, to three significant digits.
    pub fn latencies_ns(&self) -> &Histogram<u64> {
        &self.latencies_ns
    }

    /// The share of the window, from 0 to 1, in which the busiest generator thread ran.
    pub fn generator_cpu_share(&self) -> f64 {
        self.share_of(self.generator.running)
    }

    /// The share of the window that a hypervisor took from this machine, if that is known.
    pub fn stolen_share(&self) -> Option<f64> {
        self.stolen.share_of(self.elapsed)
    }

    /// How long after its due time an open loop sent a call, at `quantile`. Waiting for the server
    /// to complete earlier calls does not count. Zero in a closed loop.
    pub fn send_delay(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.send_delays_ns.value_at_quantile(quantile))
    }

    /// Whether the results describe the generator rather than the server: a generator thread ran or
    /// waited for a CPU in 90 % of the window, or its send delay at p99 is above a millisecond and
    /// makes up half of the latency there.
    pub fn is_generator_limited(&self) -> bool {
        let delay = self.send_delay(0.99);
        let was_late = Duration::from_millis(1) < delay && self.latency(0.99) < 2 * delay;
        was_late || 0.9 <= self.share_of(self.generator.runnable())
    }

    /// Checks that no call failed.
    ///
    /// # Errors
    /// The first failure.
    pub fn check(&self) -> Result<(), BenchError> {
        self.failure.clone().map_or(Ok(()), |failure| Err(BenchError::Call(failure)))
    }

    /// Adds a later window, or another round.
    pub fn merge(&mut self, other: &Tally) {
        self.elapsed += other.elapsed;
        self.generator.running += other.generator.running;
        self.generator.waiting += other.generator.waiting;
        self.stolen.add(&other.stolen);
        self.add_counts(other);
    }

    /// Adds what another thread recorded in the same window.
    pub(super) fn add_counts(&mut self, other: &Tally) {
        self.calls += other.calls;
        self.last_call = self.last_call.max(other.last_call);
        self.failures += other.failures;
        self.failure = self.failure.take().or_else(|| other.failure.clone());
        self.guards_failed += other.guards_failed;
        self.pending += other.pending;
        self.events += other.events;
        self.received_bytes += other.received_bytes;
        self.latencies_ns.add(&other.latencies_ns).expect("the bounds are the same");
        self.send_delays_ns.add(&other.send_delays_ns).expect("the bounds are the same");
    }

    pub(crate) fn record_latency(&mut self, latency: Duration, count: u64) {
        self.latencies_ns.saturating_record_n(nanoseconds(latency), count);
    }

    pub(super) fn record_pending(&mut self, age: Duration, count: u64) {
        self.pending += count;
        self.record_latency(age, count);
    }

    pub(super) fn record_send_delay(&mut self, delay: Duration) {
        self.send_delays_ns.saturating_record(nanoseconds(delay));
    }

    pub(super) fn record_failure(&mut self, error: &dyn std::fmt::Display) {
        self.failures += 1;
        self.failure.get_or_insert_with(|| error.to_string());
    }

    fn share_of(&self, time: Duration) -> f64 {
        if self.elapsed.is_zero() { 0.0 } else { time.div_duration_f64(self.elapsed).min(1.0) }
    }
}

impl Default for Tally {
    fn default() -> Tally {
        let histogram = |digits| {
            Histogram::new_with_bounds(1, LATENCY_NS_MAX, digits).expect("the bounds are valid")
        };
        Tally {
            elapsed: Duration::ZERO,
            failures: 0,
            failure: None,
            guards_failed: 0,
            pending: 0,
            events: 0,
            received_bytes: 0,
            calls: 0,
            last_call: None,
            generator: ThreadTime::default(),
            stolen: Stolen::default(),
            latencies_ns: histogram(3),
            send_delays_ns: histogram(2),
        }
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Longer latencies are recorded as this value.
const LATENCY_NS_MAX: u64 = 600 * 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn window(running_ms: u64, waiting_ms: u64) -> Tally {
        let [running, waiting] = [running_ms, waiting_ms].map(Duration::from_millis);
        let generator = ThreadTime { running, waiting };
        Tally { elapsed: Duration::from_secs(1), generator, calls: 100, ..Tally::default() }
    }

    #[test]
    fn a_generator_that_never_rests_is_the_limit() {
        assert!(!window(800, 50).is_generator_limited());
        assert!(window(950, 0).is_generator_limited());
        assert!(window(500, 450).is_generator_limited());
    }

    #[test]
    fn a_late_generator_is_the_limit_only_if_that_explains_the_latency() {
        for (latency_ms, is_limited) in [(6, true), (50, false)] {
            let mut tally = window(100, 0);
            tally.record_send_delay(Duration::from_millis(5));
            tally.record_latency(Duration::from_millis(latency_ms), 1);
            assert_eq!(tally.is_generator_limited(), is_limited);
        }
    }

    #[test]
    fn merged_windows_average_their_rates_and_keep_the_first_error() {
        let (mut first, mut second) = (window(200, 0), window(800, 0));
        first.record_failure(&"first");
        second.record_failure(&"second");
        first.merge(&second);
        assert_eq!((first.per_s(), first.generator_cpu_share()), (100.0, 0.5));
        assert_eq!((first.failures, first.failure.as_deref()), (2, Some("first")));
    }
}
