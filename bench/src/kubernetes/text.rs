//! Formats trials and the result of a search for a terminal.

use super::results::{Capacity, Operation, Phase, Request, Results, Server, Trial};
use crate::client::printable;
use crate::report::align;
use crate::report::units::{count, counted, duration, number, or_unknown, percent, seconds, size};

impl Request {
    pub(super) fn name(self) -> &'static str {
        match self {
            Request::LeaseUpdate => "Lease update",
            Request::NodeUpdate => "Node update",
            Request::PodCreate => "Pod create",
            Request::PodUpdate => "Pod update",
            Request::PodDelete => "Pod delete",
            Request::EventCreate => "Event create",
            Request::Get => "get",
            Request::ConsistentRead => "consistent read",
            Request::Count => "count",
            Request::Compaction => "compaction",
            Request::WriteDuringOperation => "write during the operation",
        }
    }
}

impl Operation {
    pub(super) fn name(self) -> &'static str {
        match self {
            Operation::Backup => "backup",
            Operation::NewMember => "new member's catch-up",
        }
    }
}

impl Phase {
    pub(super) fn name(self) -> &'static str {
        match self {
            Phase::Fill => "fill",
            Phase::WarmUp => "warm-up",
            Phase::Measurement => "measurement",
            Phase::Verification => "verification",
        }
    }
}

pub(super) fn settings(results: &Results) -> String {
    format!(
        "{} on CPUs {:?} with {}; load on {:?}; {} measured per trial\n",
        counted(results.members as u64, "member"),
        results.server_cpus,
        results.limit_bytes.map_or("no memory limit".to_owned(), |it| size(it) + " each"),
        results.generator_cpus,
        seconds(results.measurement_s),
    )
}

pub(super) fn trial(server: &str, trial: &Trial) -> String {
    format!("\n{server}, {}", verdict(trial)) + &measurements(trial)
}

/// Each server's capacity with its last trial and what failed above it, and their ratio.
pub(super) fn summary(servers: &[Server]) -> String {
    let mut text = String::new();
    for server in servers {
        let Some(Capacity { nodes, failed_nodes, at_least }) = server.capacity else { continue };
        let result = match (nodes, at_least) {
            (0, _) => "passed at no size".to_owned(),
            (_, true) => format!("sustains at least {}", counted(nodes.into(), "node")),
            (_, false) => format!("sustains {}", counted(nodes.into(), "node")),
        };
        text += &format!("\nResult: {} {} {result}\n", server.name, printable(&server.version));
        let latest = |nodes| server.trials.iter().rev().filter(move |it| it.nodes == nodes);
        text.extend(latest(nodes).next().map(measurements));
        match failed_nodes {
            Some(failed) => {
                text.extend(latest(failed).take(2).map(|it| format!("  {}", verdict(it))))
            }
            None => text += "  No larger size was tried; see --max-nodes.\n",
        }
    }
    text + &ratio(servers).unwrap_or_default()
}

fn ratio(servers: &[Server]) -> Option<String> {
    let [first, second] = servers else { return None };
    let (a, b) = first.capacity.zip(second.capacity).filter(|(a, b)| 0 < a.nodes.min(b.nodes))?;
    let bound = match (a.at_least, b.at_least) {
        (false, false) => "",
        (true, false) => "at least ",
        (false, true) => "at most ",
        (true, true) => return None,
    };
    let ratio = number(f64::from(a.nodes) / f64::from(b.nodes));
    Some(format!("\n{} / {}: {bound}{ratio}\n", first.name, second.name))
}

fn verdict(trial: &Trial) -> String {
    let outcome = match trial.phase {
        _ if trial.failures.is_empty() => "passed".to_owned(),
        Phase::Verification => "FAILED".to_owned(),
        phase => format!("FAILED during the {}", phase.name()),
    };
    let limited = if trial.generator_limited { ", with the generator at its limit" } else { "" };
    let failures = indented(trial.failures.iter().map(|it| format!("- {}", it.message)));
    format!("{}: {outcome}{limited}\n{failures}", counted(trial.nodes.into(), "node"))
}

fn measurements(trial: &Trial) -> String {
    let mut grid =
        vec![["", "samples", "p50", "p99", "p99.9", "longest"].map(String::from).to_vec()];
    let requests = trial.requests.iter().map(|(request, latency)| (request.name(), latency));
    let latencies = requests.chain([("watch delivery", &trial.watch_delivery)]);
    for (name, it) in latencies.filter(|(_, latency)| 0 < latency.samples) {
        let times = [it.at(50.0), it.at(99.0), it.at(99.9), Some(it.max_us)];
        let times = times.map(|time| or_unknown(time, duration));
        grid.push([name.to_owned(), count(it.samples)].into_iter().chain(times).collect());
    }
    let mut lines = if 1 < grid.len() { align(&grid) } else { Vec::new() };
    lines.extend(trial.list.map(|it| {
        let method = if it.paged { "in pages" } else { "by RangeStream" };
        let (pods, time) = (count(it.pods), seconds(it.duration_s));
        format!("list: {pods} Pods, {} {method}, {time}", size(it.size_bytes))
    }));
    lines.extend(trial.operation.map(|it| {
        format!("{}: {}, {}", it.operation.name(), size(it.size_bytes), seconds(it.duration_s))
    }));
    lines.push(format!(
        "server: CPU per write {}, peak memory {} ({} anonymous), files {}",
        or_unknown(trial.cpu_per_write_us, duration),
        size(trial.peak_resident_bytes),
        size(trial.peak_anonymous_bytes),
        size(trial.peak_file_bytes),
    ));
    if trial.phase != Phase::Fill {
        let (share, delay) =
            (percent(trial.generator_cpu_share), duration(trial.generator_delay_us));
        lines.push(format!("generator: {share} of a core, {delay} late at p99"));
    }
    indented(lines)
}

fn indented(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| format!("    {}\n", printable(line.trim_end()))).collect()
}

#[cfg(test)]
mod tests {
    use super::super::results::Criterion;
    use super::*;

    #[test]
    fn the_summary_shows_what_failed_just_above_the_result() {
        let failed = |nodes, message: &str| Trial {
            nodes,
            phase: Phase::WarmUp,
            failures: vec![Criterion::Crash.failure(message.to_owned())],
            ..Trial::default()
        };
        let server = |name: &str, nodes, at_least| Server {
            name: name.to_owned(),
            version: "1".to_owned(),
            capacity: Some(Capacity { nodes, failed_nodes: Some(nodes + 1), at_least }),
            trials: vec![
                failed(2 * nodes, "far above"),
                failed(nodes + 1, "killed\x1b"),
                Trial { nodes, cpu_per_write_us: Some(7.0), ..Trial::default() },
            ],
            ..Server::default()
        };
        let text = summary(&[server("a", 9000, true), server("b", 2000, false)]);
        for part in [
            "a 1 sustains at least 9,000 nodes\n    server: CPU per write 7 µs",
            "b 1 sustains 2,000 nodes",
            "2,001 nodes: FAILED during the warm-up\n    - killed\\u{1b}\n",
            "a / b: at least 4.5",
        ] {
            assert!(text.contains(part), "{text}");
        }
        assert!(!text.contains("far above"));
        assert_eq!(ratio(&[server("a", 9000, true), server("b", 2000, true)]), None);
    }
}
