//! Histograms within a core's cells, and as Prometheus shows them.
//!
//! Invariant: one has a cell for each bound, one for what lies above all of them, and one for the sum, in
//! microseconds.

use std::fmt::Write;

use crate::metrics::counters::Counters;

/// Bounds of which each is twice the one before, as most of etcd's are.
pub(crate) fn exponential_bounds(
    start_us: u64,
    count: usize,
) -> impl ExactSizeIterator<Item = u64> {
    (0..count).map(move |slot| start_us << slot)
}

/// Counts something that took so long, in the histogram that begins `at` a cell.
pub(crate) fn observe(
    cells: &Counters,
    at: usize,
    mut bounds_us: impl ExactSizeIterator<Item = u64>,
    us: u64,
) {
    let count = bounds_us.len();
    let bucket = bounds_us.position(|bound_us| us <= bound_us).unwrap_or(count);
    cells.add(at + bucket, 1);
    cells.add(at + count + 1, us);
}

/// Adds the lines of one to the text. `labels` stand without braces and may be none; `cell` is one of its
/// cells, over all cores.
pub(crate) fn render(
    text: &mut String,
    name: &str,
    labels: &str,
    bounds_us: impl ExactSizeIterator<Item = u64>,
    cell: impl Fn(usize) -> u64,
) {
    let (comma, braced) = match labels {
        "" => ("", String::new()),
        labels => (",", format!("{{{labels}}}")),
    };
    let (count, mut total) = (bounds_us.len(), 0);
    for (bucket, bound_us) in bounds_us.enumerate() {
        total += cell(bucket);
        let bound = bound_us as f64 / 1e6;
        let _ = writeln!(text, "{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {total}");
    }
    total += cell(count);
    let sum = cell(count + 1) as f64 / 1e6;
    let _ = writeln!(text, "{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {total}");
    let _ = writeln!(text, "{name}_sum{braced} {sum}");
    let _ = writeln!(text, "{name}_count{braced} {total}");
}
