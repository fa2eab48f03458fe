//! The median and the quantiles of a few values. A load's latencies are too many to keep, and go to
//! a histogram instead.
//!
//! Invariant: without values, the result is NaN, which a report shows as unknown.

/// The middle value, or the mean of the two middle ones.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let values = sorted(values);
    let Some(last) = values.len().checked_sub(1) else { return f64::NAN };
    values[last / 2].midpoint(values[values.len() / 2])
}

/// The smallest value that is at least as large as `share` of them.
pub fn quantile(values: impl IntoIterator<Item = f64>, share: f64) -> f64 {
    let values = sorted(values);
    let rank = (values.len() as f64 * share).ceil() as usize;
    values.get(rank.saturating_sub(1)).copied().unwrap_or(f64::NAN)
}

fn sorted(values: impl IntoIterator<Item = f64>) -> Vec<f64> {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_hold_for_odd_even_infinite_and_no_values() {
        let values = [4.0, f64::INFINITY, 1.0, 2.0];
        assert_eq!([median(values), median([5.0, 1.0, 2.0])], [3.0, 2.0]);
        assert_eq!([0.0, 0.5, 0.99].map(|it| quantile(values, it)), [1.0, 2.0, f64::INFINITY]);
        assert!(median([]).is_nan() && quantile([], 0.5).is_nan());
    }
}
