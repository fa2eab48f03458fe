//! Chooses an axis's range and round ticks, and maps values to pixels for plotters.
//!
//! plotters' own logarithmic axis would label only the powers of ten, so latencies from 120 to 900 µs
//! would have no label at all. If it may use more labels, it adds all nine multiples, which overlap.
//!
//! Invariant: whatever the values, an axis has a finite, non-empty range, and maps every value to
//! a pixel within it.

use std::ops::Range;

use plotters::coord::ranged1d::{KeyPointHint, NoDefaultFormatting, Ranged, ValueFormatter};

/// The most ticks that fit a narrow chart.
const MAX_TICKS: usize = 8;
/// Values are clamped to this magnitude, and on a logarithmic axis also to its reciprocal.
const LARGEST: f64 = 1e12;

/// A linear or logarithmic axis.
#[derive(Clone)]
pub struct Axis {
    low: f64,
    high: f64,
    is_logarithmic: bool,
    ticks: Vec<f64>,
    format: fn(f64) -> String,
}

impl Axis {
    /// A logarithmic axis that covers the positive ones of `values`.
    pub fn logarithmic(values: impl IntoIterator<Item = f64>, format: fn(f64) -> String) -> Axis {
        let positive = values.into_iter().filter(|&value| 0.0 < value);
        let (min, max) = extremes(positive, LARGEST.recip()).unwrap_or((1.0, 10.0));
        let round: Vec<f64> = (-13..=13)
            .flat_map(|exponent| [1.0, 2.0, 5.0].map(|digit| digit * 10f64.powi(exponent)))
            .collect();
        let first = round.partition_point(|&tick| tick <= min) - 1;
        let last = round.partition_point(|&tick| tick < max).max(first + 1);
        // Every third round number is a power of ten.
        let count = last - first + 1;
        let stride = if count <= MAX_TICKS { 1 } else { 3 * count.div_ceil(3 * MAX_TICKS) };
        let ticks = (first..=last).filter(|index| index % stride == 0).map(|index| round[index]);
        let (low, high) = (round[first], round[last]);
        Axis { low, high, is_logarithmic: true, ticks: ticks.collect(), format }
    }

    /// A logarithmic axis that starts at `low` and ends at the last of `ticks`.
    pub fn with_ticks(low: f64, ticks: Vec<f64>, format: fn(f64) -> String) -> Axis {
        let high = ticks.last().copied().unwrap_or(low).max(2.0 * low);
        Axis { low, high, is_logarithmic: true, ticks, format }
    }

    /// A linear axis that covers zero and `values`.
    pub fn linear(values: impl IntoIterator<Item = f64>, format: fn(f64) -> String) -> Axis {
        let (low, high) = extremes(values.into_iter().chain([0.0]), -LARGEST).unwrap_or_default();
        let high = high.max(low + 1e-3);
        let least = (high - low) / (MAX_TICKS - 1) as f64;
        let power = 10f64.powf(least.log10().floor());
        let steps = [1.0, 2.0, 5.0].map(|digit| digit * power);
        let step = steps.into_iter().find(|&step| least <= step).unwrap_or(10.0 * power);
        let ticks = (low / step).ceil() as i32..=(high / step).floor() as i32;
        let ticks = ticks.map(|index| f64::from(index) * step).collect();
        Axis { low, high, is_logarithmic: false, ticks, format }
    }

    /// The ticks with their labels.
    pub fn labels(&self) -> impl Iterator<Item = (f64, String)> {
        self.ticks.iter().map(|&tick| (tick, (self.format)(tick)))
    }
}

fn extremes(values: impl Iterator<Item = f64>, least: f64) -> Option<(f64, f64)> {
    let values = values.filter(|value| value.is_finite()).map(|it| it.clamp(least, LARGEST));
    values.map(|it| (it, it)).reduce(|(min, max), (it, _)| (min.min(it), max.max(it)))
}

impl Ranged for Axis {
    type FormatOption = NoDefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, (from, to): (i32, i32)) -> i32 {
        let scale = |value: f64| if self.is_logarithmic { value.ln() } else { value };
        let value = value.max(self.low).min(self.high);
        let share = (scale(value) - scale(self.low)) / (scale(self.high) - scale(self.low));
        from + (share * f64::from(to - from)).round() as i32
    }

    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        if hint.weight().allow_light_points() { Vec::new() } else { self.ticks.clone() }
    }

    fn range(&self) -> Range<f64> {
        self.low..self.high
    }
}

impl ValueFormatter<f64> for Axis {
    fn format_ext(&self, value: &f64) -> String {
        (self.format)(*value)
    }
}

#[cfg(test)]
mod tests {
    use plotters::coord::combinators::{IntoLogRange, LogCoord};
    use plotters::coord::ranged1d::BoldPoints;

    use super::*;
    use crate::report::units;

    fn labels(axis: &Axis) -> Vec<String> {
        axis.labels().map(|(_, label)| label).collect()
    }

    #[test]
    fn ticks_are_round() {
        let narrow = Axis::logarithmic([230.0, 1800.0], units::duration);
        assert_eq!(labels(&narrow), ["200 µs", "500 µs", "1 ms", "2 ms"]);
        let wide = Axis::logarithmic([70.0, 1.5e5], units::duration);
        assert_eq!(labels(&wide), ["100 µs", "1 ms", "10 ms", "100 ms"]);
        assert_eq!(labels(&Axis::linear([-2.5, 6.1], units::number)), ["−2", "0", "2", "4", "6"]);
    }

    #[test]
    fn a_range_within_a_power_of_ten_has_labels_unlike_in_plotters() {
        let theirs = LogCoord::from((120.0..900.0).log_scale());
        assert_eq!(theirs.key_points(BoldPoints(MAX_TICKS)), [0.0; 0]);
        let ours = Axis::logarithmic([120.0, 900.0], units::duration);
        assert_eq!(labels(&ours), ["100 µs", "200 µs", "500 µs", "1 ms"]);
    }

    #[test]
    fn any_values_give_a_usable_axis() {
        let odd = [0.0, -1.0, 1.0, f64::NAN, f64::INFINITY, f64::MAX, f64::MIN, f64::MIN_POSITIVE];
        for values in odd.chunks(1).chain([&odd[..], &[]]) {
            let values = || values.iter().copied();
            for axis in
                [Axis::logarithmic(values(), units::short), Axis::linear(values(), units::short)]
            {
                assert!(axis.low < axis.high && (1..=MAX_TICKS).contains(&axis.ticks.len()));
                assert!(odd.iter().all(|value| (10..=90).contains(&axis.map(value, (10, 90)))));
            }
        }
    }
}
