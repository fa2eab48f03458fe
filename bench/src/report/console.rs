//! Formats single measurements and a description of the machine, for programs that print lines.

use std::fs::read_to_string;
use std::time::Duration;

use crate::load::Outcome;

/// Formats a duration in microseconds, with one decimal.
pub fn us(duration: Duration) -> String {
    format!("{:.1} us", duration.as_secs_f64() * 1e6)
}

/// Formats a duration in milliseconds, with two decimals.
pub fn ms(duration: Duration) -> String {
    format!("{:.2} ms", duration.as_secs_f64() * 1e3)
}

/// Formats a size in MiB.
pub fn mib(size_bytes: u64) -> String {
    format!("{:.1} MiB", size_bytes as f64 / (1024.0 * 1024.0))
}

/// The median; for an even count, the upper of the two middle values.
///
/// # Panics
/// If `values` is empty.
pub fn median(mut values: Vec<f64>) -> f64 {
    assert!(!values.is_empty());
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Formats the results of a load as one line.
pub fn line(outcome: &Outcome) -> String {
    let tally = &outcome.tally;
    let mut line = format!(
        "{:.0} ops/s, p50 {}, p99 {}",
        outcome.per_s(),
        us(tally.latency(0.5)),
        us(tally.latency(0.99))
    );
    if let Some(cpu_us) = outcome.cpu_us() {
        line += &format!(", server cpu {cpu_us:.2} us/op");
    }
    if 0 < tally.failures {
        let text = tally.failure.as_deref().unwrap_or("");
        line += &format!(", {} FAILED ({text})", tally.failures);
    }
    if 0 < tally.guards_failed {
        line += &format!(", {} guards failed", tally.guards_failed);
    }
    line
}

/// Describes the machine's CPUs, memory and kernel version.
pub fn machine() -> String {
    let read = |path: &str| read_to_string(path).unwrap_or_default();
    let cpuinfo = read("/proc/cpuinfo");
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name"));
    let model = model.map_or("unknown", |line| line.trim_start_matches(['\t', ' ', ':'])).trim();
    let cores = cpuinfo.lines().filter(|line| line.starts_with("processor")).count();
    let meminfo = read("/proc/meminfo");
    let memory_kib = meminfo.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok());
    let release = read("/proc/sys/kernel/osrelease");
    // Drop the vendor suffix after the version.
    let kernel = release.trim().split('-').next().unwrap_or("").to_owned();
    format!(
        "{cores} cores ({model}), {:.0} GiB of memory, Linux {kernel}",
        memory_kib.unwrap_or(0) as f64 / (1024.0 * 1024.0)
    )
}
