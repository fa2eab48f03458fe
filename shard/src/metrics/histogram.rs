//! Stores histograms in an event-loop thread's array of metric counters and renders them in
//! the Prometheus text format.
//!
//! Invariants:
//! - A histogram with `n` bucket bounds occupies `n + 2` consecutive counters: one per bound, one
//!   for `+Inf`, and the sum.
//! - Buckets are stored individually and made cumulative only when they are rendered.

use std::fmt::Write;

use crate::metrics::counters::Counters;

/// The unit in which a histogram is rendered.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Unit {
    /// Seconds, recorded as microseconds.
    Seconds,
    /// Milliseconds, recorded as microseconds.
    Milliseconds,
    /// Seconds, recorded as seconds.
    WholeSeconds,
}

impl Unit {
    fn convert(self, recorded: u64) -> f64 {
        match self {
            Unit::Seconds => recorded as f64 / 1e6,
            Unit::Milliseconds => recorded as f64 / 1e3,
            Unit::WholeSeconds => recorded as f64,
        }
    }
}

/// Returns `count` bucket bounds, each twice the previous one, as in most of etcd's histograms.
pub(crate) fn exponential_bounds(first: u64, count: usize) -> impl ExactSizeIterator<Item = u64> {
    (0..count).map(move |slot| first << slot)
}

/// Records `value`, `times` times, in the histogram that begins at index `at`.
pub(crate) fn observe(
    counters: &Counters,
    at: usize,
    mut bounds: impl ExactSizeIterator<Item = u64>,
    value: u64,
    times: u64,
) {
    let count = bounds.len();
    let bucket = bounds.position(|bound| value <= bound).unwrap_or(count);
    counters.add(at + bucket, times);
    counters.add(at + count + 1, value * times);
}

/// Appends one histogram's lines to `text`. `labels` has no braces and may be empty. The closure
/// returns the histogram's counter at an offset, summed over all cores.
pub(crate) fn render(
    text: &mut String,
    name: &str,
    labels: &str,
    unit: Unit,
    bounds: impl ExactSizeIterator<Item = u64>,
    counter: impl Fn(usize) -> u64,
) {
    let (comma, braced) = match labels {
        "" => ("", String::new()),
        labels => (",", format!("{{{labels}}}")),
    };
    let (count, mut total) = (bounds.len(), 0);
    for (bucket, bound) in bounds.enumerate() {
        total += counter(bucket);
        let bound = unit.convert(bound);
        let _ = writeln!(text, "{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {total}");
    }
    total += counter(count);
    let sum = unit.convert(counter(count + 1));
    let _ = writeln!(text, "{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {total}");
    let _ = writeln!(text, "{name}_sum{braced} {sum}");
    let _ = writeln!(text, "{name}_count{braced} {total}");
}
