//! Formats numbers for people: three significant digits and a unit that suits their size.
//!
//! Sizes are not left to `bytesize`, which prints a fixed number of decimals. It shows both 1.16 and
//! 1.24 GiB as 1.2 GiB, although the report counts that difference as a win.
//!
//! Invariant: a value that is not finite is formatted as [`UNKNOWN`].

/// Stands for a value that was not measured.
pub const UNKNOWN: &str = "unknown";

/// Three significant digits without trailing zeros, with commas between thousands.
pub fn number(value: f64) -> String {
    if !value.is_finite() {
        return UNKNOWN.to_owned();
    }
    if value == 0.0 {
        return "0".to_owned();
    }
    let sign = if value < 0.0 { "−" } else { "" };
    let value = rounded(value.abs());
    if 100.0 <= value {
        return format!("{sign}{}", count(value.round() as u64));
    }
    let decimals = (2.0 - value.log10().floor()).min(6.0) as usize;
    format!("{sign}{}", format!("{value:.decimals$}").trim_end_matches('0').trim_end_matches('.'))
}

/// An exact count, with commas between thousands.
pub fn count(value: u64) -> String {
    match value / 1000 {
        0 => value.to_string(),
        thousands => format!("{},{:03}", count(thousands), value % 1000),
    }
}

/// A count and a noun with a regular plural: `1 round`, `3 rounds`.
pub fn counted(value: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(value), if value == 1 { "" } else { "s" })
}

/// A duration that is given in microseconds.
pub fn duration(value_us: f64) -> String {
    scaled(value_us, 1000.0, &[" µs", " ms", " s"])
}

/// A duration that is given in seconds.
pub fn seconds(value_s: f64) -> String {
    duration(value_s * 1e6)
}

/// A size in bytes.
pub fn bytes(value: f64) -> String {
    scaled(value, 1024.0, &[" B", " KiB", " MiB", " GiB", " TiB"])
}

/// The same for a whole number of bytes.
pub fn size(size_bytes: u64) -> String {
    bytes(size_bytes as f64)
}

/// A rate per second.
pub fn rate(per_s: f64) -> String {
    scaled(per_s, 1.0, &["/s"])
}

/// A number that is short enough for an axis: `500`, `20k`, `1M`.
pub fn short(value: f64) -> String {
    scaled(value, 1000.0, &["", "k", "M", "G"])
}

/// A fraction as a whole percentage.
pub fn percent(share: f64) -> String {
    scaled((share * 100.0).round(), 1.0, &[" %"])
}

/// A factor of at least 1.
pub fn times(factor: f64) -> String {
    let precision = if factor < 10.0 { 10.0 } else { 1.0 };
    scaled((factor * precision).round() / precision, 1.0, &["×"])
}

/// Formats `value` if there is one.
pub fn or_unknown<T>(value: Option<T>, format: impl FnOnce(T) -> String) -> String {
    value.map_or_else(|| UNKNOWN.to_owned(), format)
}

fn rounded(value: f64) -> f64 {
    format!("{value:.2e}").parse().unwrap_or(value)
}

fn scaled(mut value: f64, step: f64, units: &[&str]) -> String {
    if !value.is_finite() {
        return UNKNOWN.to_owned();
    }
    let mut unit = 0;
    while unit + 1 < units.len() && step <= value.abs().max(rounded(value.abs())) {
        value /= step;
        unit += 1;
    }
    number(value) + units[unit]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_three_digits_and_a_fitting_unit() {
        let durations = [0.0, 0.256, 12.34, 100.0, 999.7, 36_040.0, 2.5e9].map(duration);
        assert_eq!(
            durations,
            ["0 µs", "0.256 µs", "12.3 µs", "100 µs", "1 ms", "36 ms", "2,500 s"]
        );
        assert_eq!([300.0, 1024.0, 1.5e9].map(bytes), ["300 B", "1 KiB", "1.4 GiB"]);
        assert_eq!([1188, 1270].map(size), ["1.16 KiB", "1.24 KiB"]);
        assert_eq!([2.5, 38_249.0, 1_004_000.0].map(rate), ["2.5/s", "38,200/s", "1,000,000/s"]);
        assert_eq!([1.06, 4.24, 17.4].map(times), ["1.1×", "4.2×", "17×"]);
        assert_eq!([-2.0, 2e4].map(short), ["−2", "20k"]);
    }

    #[test]
    fn what_is_not_a_number_is_unknown() {
        for format in [number, duration, seconds, bytes, rate, short, percent, times] {
            assert_eq!([f64::NAN, f64::INFINITY].map(format), [UNKNOWN; 2]);
        }
    }
}
