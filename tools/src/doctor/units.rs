//! Formats sizes, durations and CPU lists for `corestone doctor`, and summarises latency samples.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::finding::Finding;

/// A summary of at least one measured duration.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Latency {
    pub samples: usize,
    pub p50_us: u64,
    pub p99_us: u64,
    pub max_us: u64,
}

impl Latency {
    pub(super) fn of(mut samples: Vec<Duration>) -> Option<Latency> {
        samples.sort_unstable();
        let percentile = |percent: usize| {
            let rank = (samples.len() * percent).div_ceil(100);
            Some(samples.get(rank.checked_sub(1)?)?.as_micros() as u64)
        };
        Some(Latency {
            samples: samples.len(),
            p50_us: percentile(50)?,
            p99_us: percentile(99)?,
            max_us: percentile(100)?,
        })
    }

    /// Adds the measurements to a finding's values.
    pub(super) fn attach(&self, finding: Finding) -> Finding {
        let finding = finding.value("samples", self.samples).value("p50_us", self.p50_us);
        finding.value("p99_us", self.p99_us).value("max_us", self.max_us)
    }
}

pub(super) fn duration(us: u64) -> String {
    match us {
        0..1_000 => format!("{us} µs"),
        1_000..1_000_000 => format!("{} ms", rounded(us as f64 / 1e3)),
        _ => format!("{} s", rounded(us as f64 / 1e6)),
    }
}

pub(super) fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string().replace(".0 ", " ")
}

/// Keeps one decimal place below 100.
fn rounded(value: f64) -> f64 {
    if value < 100.0 { (value * 10.0).round() / 10.0 } else { value.round() }
}

/// Writes a number and a noun whose plural ends in "s".
pub(super) fn count(number: impl Into<u64>, noun: &str) -> String {
    let number = number.into();
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Parses the kernel's list format, such as `0-3,8`.
pub(super) fn parse_cpus(list: &str) -> BTreeSet<usize> {
    let range = |item: &str| {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        Some(usize::from(first.parse::<u16>().ok()?)..=usize::from(last.parse::<u16>().ok()?))
    };
    list.trim().split(',').filter_map(range).flatten().collect()
}

/// Writes the kernel's list format.
pub(super) fn cpu_list(cpus: &BTreeSet<usize>) -> String {
    let cpus: Vec<_> = cpus.iter().collect();
    let runs = cpus.chunk_by(|one, next| **one + 1 == **next).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    runs.collect::<Vec<_>>().join(",")
}

/// Writes "CPU 1" or "CPUs 0-3".
pub(super) fn named_cpus(cpus: &BTreeSet<usize>) -> String {
    format!("CPU{} {}", if cpus.len() == 1 { "" } else { "s" }, cpu_list(cpus))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_by_nearest_rank() {
        let latency = Latency::of((1..=200).rev().map(Duration::from_micros).collect()).unwrap();
        assert_eq!((latency.p50_us, latency.p99_us, latency.max_us), (100, 198, 200));
        assert_eq!(Latency::of(vec![Duration::from_micros(7)]).unwrap().p50_us, 7);
        assert!(Latency::of(Vec::new()).is_none());
    }

    #[test]
    fn quantities_are_short() {
        assert_eq!([999, 1_250, 10_000_000].map(duration), ["999 µs", "1.3 ms", "10 s"]);
        assert_eq!([0, 1536, 320 << 20].map(size), ["0 B", "1.5 KiB", "320 MiB"]);
        assert_eq!(cpu_list(&parse_cpus("0-2,3,8,10-11\n")), "0-3,8,10-11");
        assert!(parse_cpus("").is_empty());
    }
}
