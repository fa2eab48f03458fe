//! Formats the settings and the phases of a run for a terminal.

use super::meter::COUNTERS;
use super::results::{Calls, Phase, Results, Usage};
use crate::report::units::{bytes, count, duration, or_unknown, rate, seconds, size};

pub(super) fn settings(results: &Results) -> String {
    format!(
        "{} keys of {} under a limit of {}; {} clients; members on CPUs {:?}, load on {:?}",
        count(results.keys),
        size(results.value_bytes),
        size(results.limit_bytes),
        results.clients,
        results.server_cpus,
        results.generator_cpus,
    )
}

/// A store's size, and its ratio to the limit. The ratio is rounded down.
pub(super) fn store(store_bytes: u64, limit_bytes: u64) -> String {
    let ratio = (100 * store_bytes / limit_bytes) as f64 / 100.0;
    format!("{}, {ratio:.2} times the limit", size(store_bytes))
}

/// Several lines, each with its newline.
pub(super) fn phase(phase: &Phase) -> String {
    let per_s = |amount: u64| amount as f64 / phase.duration_s;
    let headline = list([
        Some(seconds(phase.duration_s)),
        phase.error.as_ref().map(|error| format!("FAILED: {error}")),
        phase.keys.map(|keys| format!("{} keys, {}", count(keys), rate(per_s(keys)))),
        phase.transferred_bytes.map(|it| format!("{}, {}/s", size(it), bytes(per_s(it)))),
        phase.load.as_ref().map(calls),
        phase.idle_read_bytes_per_s.map(|it| format!("then reads {}/s when idle", bytes(it))),
        phase.store_bytes.map(|it| format!("store {}", size(it))),
    ]);
    let reads = list([
        phase.read_per_get_bytes.map(|it| format!("{} per get", bytes(it))),
        phase.read_per_cold_get_bytes.map(|it| format!("{} per cold get", bytes(it))),
    ]);
    let hot_key = list([phase.hot_key.as_ref().map(calls)]);
    let mut details = vec![("hot key".to_owned(), hot_key), ("disk reads".to_owned(), reads)];
    for (usage, member) in phase.members.iter().zip(["member", "new member"]) {
        let counter =
            |(name, label)| Some(format!("{label} {}", count(*usage.counters.get(name)?)));
        details.push((member.to_owned(), resources(usage)));
        details.push((format!("{member}'s counters"), list(COUNTERS.map(counter))));
    }
    let details = details.iter().filter(|(_, text)| !text.is_empty());
    let details: String = details.map(|(label, text)| format!("    {label}: {text}\n")).collect();
    format!("{}: {headline}\n{details}", phase.name)
}

fn calls(calls: &Calls) -> String {
    let at = |percentile| or_unknown(calls.latency.at(percentile), duration);
    list([
        Some(format!("{}, p50 {}, p99 {}", rate(calls.calls_per_s), at(50.0), at(99.0))),
        Some(format!("longest {}", duration(calls.latency.max_us))),
        calls.failure.as_ref().map(|text| format!("{} FAILED ({text})", count(calls.failures))),
        calls.generator_limited.then(|| "limited by the generator".to_owned()),
    ])
}

fn resources(usage: &Usage) -> String {
    let peaks = usage.peak_total_bytes.zip(usage.peak_anonymous_bytes);
    list([
        peaks.map(|(all, anonymous)| format!("peak {} ({} anonymous)", size(all), size(anonymous))),
        usage.memory_kills.map(|kills| format!("kills for memory {kills}")),
        usage.cpu_s.map(|cpu_s| format!("CPU {}", seconds(cpu_s))),
        usage.read_bytes.map(|it| format!("read {}", size(it))),
        usage.written_bytes.map(|it| format!("wrote {}", size(it))),
    ])
}

fn list<const N: usize>(parts: [Option<String>; N]) -> String {
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
