//! Stores latency histograms in an event-loop thread's array of metric counters and renders them in
//! the Prometheus text format.
//!
//! Invariants:
//! - A histogram with `n` bucket bounds occupies `n + 2` consecutive counters: one per bound, one
//!   for `+Inf`, and the sum in microseconds.
//! - Buckets are stored individually and made cumulative only when they are rendered.

use std::fmt::Write;

use crate::metrics::counters::Counters;

/// Returns `count` bucket bounds, each twice the previous one, as in most of etcd's histograms.
pub(crate) fn exponential_bounds(
    start_us: u64,
    count: usize,
) -> impl ExactSizeIterator<Item = u64> {
    (0..count).map(move |slot| start_us << slot)
}

/// Records a duration of `us` microseconds in the histogram that begins at index `at`.
pub(crate) fn observe(
    counters: &Counters,
    at: usize,
    mut bounds_us: impl ExactSizeIterator<Item = u64>,
    us: u64,
) {
    let count = bounds_us.len();
    let bucket = bounds_us.position(|bound_us| us <= bound_us).unwrap_or(count);
    counters.add(at + bucket, 1);
    counters.add(at + count + 1, us);
}

/// Appends one histogram's lines to `text`. `labels` has no braces and may be empty. The closure
/// returns the histogram's counter at an offset, summed over all cores.
pub(crate) fn render(
    text: &mut String,
    name: &str,
    labels: &str,
    bounds_us: impl ExactSizeIterator<Item = u64>,
    counter: impl Fn(usize) -> u64,
) {
    let (comma, braced) = match labels {
        "" => ("", String::new()),
        labels => (",", format!("{{{labels}}}")),
    };
    let (count, mut total) = (bounds_us.len(), 0);
    for (bucket, bound_us) in bounds_us.enumerate() {
        total += counter(bucket);
        let bound = bound_us as f64 / 1e6;
        let _ = writeln!(text, "{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {total}");
    }
    total += counter(count);
    let sum = counter(count + 1) as f64 / 1e6;
    let _ = writeln!(text, "{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {total}");
    let _ = writeln!(text, "{name}_sum{braced} {sum}");
    let _ = writeln!(text, "{name}_count{braced} {total}");
}
