//! Cuts a running load into short intervals, for a chart of latency over time.
//!
//! Invariant: a call counts in the interval in which it ends, with its latency from when it was due. A
//! stall therefore shows as empty intervals followed by a peak.

use std::time::{Duration, Instant};

use super::Arguments;
use super::disturbance::Event;
use super::window::microseconds;
use crate::error::BenchError;
use crate::interrupt;
use crate::load::{Running, Tally};
use crate::results::Interval;

/// The nominal length of an interval.
pub(super) fn interval(arguments: &Arguments) -> Duration {
    (arguments.round() / 5).clamp(Duration::from_millis(100), Duration::from_secs(1))
}

/// Records the intervals, and sums them up in stretches.
pub(super) struct Recorder<'a> {
    running: &'a Running,
    interval: Duration,
    pub start: Instant,
    pub intervals: Vec<Interval>,
    /// The calls of the intervals since the last [`Recorder::end_stretch`].
    stretch: Tally,
}

impl<'a> Recorder<'a> {
    pub fn new(running: &'a Running, interval: Duration) -> Recorder<'a> {
        let start = running.begin_window();
        Recorder { running, interval, start, intervals: Vec::new(), stretch: Tally::default() }
    }

    /// Records intervals until `is_done`, which receives the time since the start, or until the
    /// load ends.
    pub fn record_until(&mut self, is_done: impl Fn(Duration) -> bool) -> Result<(), BenchError> {
        while !is_done(self.start.elapsed()) && !self.running.is_finished() {
            interrupt::sleep(self.rest_of_interval())?;
            self.push(&self.running.next_window());
        }
        Ok(())
    }

    /// Records intervals for `duration`, counted from the start of the current one.
    pub fn record_for(&mut self, duration: Duration) -> Result<(), BenchError> {
        let end = self.start.elapsed() + self.rest_of_interval() + duration;
        let end = end.saturating_sub(self.interval);
        self.record_until(|elapsed| end <= elapsed)
    }

    /// Records intervals, and returns as soon as `event` ends.
    pub fn record_during(&mut self, event: &Event) -> Result<(), BenchError> {
        while !event.ends_within(self.rest_of_interval()) && !self.running.is_finished() {
            interrupt::check()?;
            self.push(&self.running.next_window());
        }
        Ok(())
    }

    /// Ends the current interval without calls, because the load was paused.
    pub fn skip(&mut self) {
        self.running.begin_window();
        self.intervals.push(self.interval_of(&Tally::default()));
    }

    /// Returns the calls since the previous stretch. Those that are overdue count with their age, so
    /// that a stall belongs to the stretch in which it happens. The next interval has them too.
    pub fn end_stretch(&mut self) -> Tally {
        let rest = self.running.end_window();
        self.stretch.merge(&rest);
        if 0 < rest.calls() + rest.failures {
            self.intervals.push(self.interval_of(&rest));
        }
        std::mem::take(&mut self.stretch)
    }

    fn rest_of_interval(&self) -> Duration {
        let into_interval = self.start.elapsed().as_nanos() % self.interval.as_nanos();
        self.interval - Duration::from_nanos(into_interval as u64)
    }

    fn push(&mut self, tally: &Tally) {
        self.intervals.push(self.interval_of(tally));
        self.stretch.merge(tally);
    }

    fn interval_of(&self, tally: &Tally) -> Interval {
        let if_any = |latency| (0 < tally.calls()).then(|| microseconds(latency));
        Interval {
            end_s: self.start.elapsed().as_secs_f64(),
            operations: tally.calls(),
            failures: tally.failures,
            p50_us: if_any(tally.latency(0.5)),
            p99_us: if_any(tally.latency(0.99)),
            max_us: if_any(tally.latency_max()),
        }
    }

    /// The calls of the open stretch, without those in flight.
    pub fn stretch(&self) -> &Tally {
        &self.stretch
    }
}
