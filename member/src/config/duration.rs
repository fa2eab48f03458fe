//! Parses the durations of every command, such as `1h30m`, `1.5s`, `7d` or `2 weeks`. Only `0` may omit the unit.
//!
//! This is not left to `jiff`, which refuses forms that etcd accepts, such as `.5s` and `1.5h30m`.

use std::time::Duration;

const DAY_NS: u128 = 86_400_000_000_000;

/// Parses a duration for a command's flag.
///
/// # Errors
/// It is invalid, negative or too large.
pub fn parse(text: &str) -> Result<Duration, &'static str> {
    let ns = parse_ns(text).and_then(|ns| u64::try_from(ns).ok());
    ns.map(Duration::from_nanos).ok_or("give a duration such as 500ms, 1h30m or 7d")
}

/// Parses a duration into microseconds. Returns `None` if it is invalid, negative or too large.
pub fn parse_us(text: &str) -> Option<u64> {
    u64::try_from(parse_ns(text)?).ok().map(|ns| ns / 1000)
}

/// Parses a duration into nanoseconds. Returns `None` if it is invalid or exceeds 292 years.
pub fn parse_ns(text: &str) -> Option<i64> {
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    if rest == "0" {
        return Some(0);
    }
    if rest.is_empty() {
        return None;
    }
    let mut total_ns: u128 = 0;
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, tail) = rest.split_at(digits);
        let unit_end = tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len());
        let (unit, next) = tail.split_at(unit_end);
        total_ns = total_ns.checked_add(scaled(number, unit_ns(unit.trim())?)?)?;
        rest = next;
    }
    let total_ns = i128::try_from(total_ns).ok()?;
    i64::try_from(if text.starts_with('-') { -total_ns } else { total_ns }).ok()
}

/// Formats a number of microseconds as Go formats a duration.
pub fn format_us(us: u64) -> String {
    let decimal = |value: u64, unit: u64| {
        let fraction = format!(".{:01$}", value % unit, unit.ilog10() as usize);
        format!("{}{}", value / unit, fraction.trim_end_matches('0').trim_end_matches('.'))
    };
    let seconds = decimal(us % 60_000_000, 1_000_000);
    match (us, us / 60_000_000) {
        (1..1_000, _) => format!("{us}\u{b5}s"),
        (1_000..1_000_000, _) => format!("{}ms", decimal(us, 1_000)),
        (_, 0) => format!("{seconds}s"),
        (_, minutes @ ..60) => format!("{minutes}m{seconds}s"),
        (_, minutes) => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// `M` is no unit, because it could mean minutes or months.
fn unit_ns(unit: &str) -> Option<u128> {
    Some(match unit {
        "ns" | "nsec" | "nanos" => 1,
        "us" | "\u{b5}s" | "\u{3bc}s" | "usec" => 1_000,
        "ms" | "msec" | "millis" => 1_000_000,
        "s" | "sec" | "secs" | "second" | "seconds" => 1_000_000_000,
        "m" | "min" | "mins" | "minute" | "minutes" => DAY_NS / 24 / 60,
        "h" | "hr" | "hrs" | "hour" | "hours" => DAY_NS / 24,
        "d" | "day" | "days" => DAY_NS,
        "w" | "wk" | "wks" | "week" | "weeks" => 7 * DAY_NS,
        "month" | "months" => DAY_NS * 3_044 / 100,
        "y" | "yr" | "yrs" | "year" | "years" => DAY_NS * 36_525 / 100,
        _ => return None,
    })
}

fn scaled(number: &str, unit: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }
    // Further digits are worth less than a nanosecond.
    let fraction = &fraction[..fraction.len().min(18)];
    let mut ns =
        if whole.is_empty() { 0 } else { whole.parse::<u128>().ok()?.checked_mul(unit)? };
    if !fraction.is_empty() {
        let scale = 10_u128.pow(u32::try_from(fraction.len()).ok()?);
        ns = ns.checked_add(fraction.parse::<u128>().ok()?.checked_mul(unit)? / scale)?;
    }
    Some(ns)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_as_go_writes_them() {
        for text in ["0s", "7\u{b5}s", "1.05ms", "100ms", "10s", "1.5s", "10m0s", "2h0m0.000001s"] {
            assert_eq!(format_us(parse_us(text).unwrap()), text);
        }
    }

    #[test]
    fn durations_are_read_as_go_reads_them() {
        for (text, us) in [
            ("0", Some(0)),
            ("0s", Some(0)),
            ("100ms", Some(100_000)),
            ("1h30m", Some(5_400_000_000)),
            ("1.5s", Some(1_500_000)),
            (".5s", Some(500_000)),
            ("5000000000ns", Some(5_000_000)),
            ("-0", Some(0)),
            ("+1.s", Some(1_000_000)),
            ("0.33333333333333333333333s", Some(333_333)),
            ("1.5h30m", Some(7_200_000_000)),
            ("1d", Some(86_400_000_000)),
            ("1 week 2s", Some(604_802_000_000)),
            ("5M", None),
            ("1s2", None),
            ("2562048h", None),
            ("10", None),
            ("", None),
            ("s", None),
            ("1x", None),
            ("-1s", None),
            ("99999999999999999999999h", None),
        ] {
            assert_eq!(parse_us(text), us, "{text:?}");
        }
    }
}
