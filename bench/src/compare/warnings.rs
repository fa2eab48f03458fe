//! Finds the reasons to distrust a run's results, and words them with their remedies.

use std::path::Path;

use crate::host::is_stolen;
use crate::results::{FlushVerdict, Focus, Measurement, Results, Scenario, Warning};

/// Rounds whose extremes are further apart than this share of the median get a warning.
const SPREAD_MAX: f64 = 0.3;
/// An idle cluster that uses more than this share of a core disturbs the measured one.
const NEIGHBOR_CPU_SHARE_MAX: f64 = 0.1;
/// A warning names at most this many jobs.
const NAMES_MAX: usize = 6;

/// What was noticed while the windows ran, and is not in their results.
#[derive(Debug, Default)]
pub(super) struct Observations {
    disturbed: Vec<String>,
    cut_short: Vec<String>,
}

impl Observations {
    pub fn note_window(&mut self, job: &str, neighbor_cpu_share: f64, is_cut_short: bool) {
        if NEIGHBOR_CPU_SHARE_MAX < neighbor_cpu_share {
            self.disturbed.push(job.to_owned());
        }
        if is_cut_short {
            self.cut_short.push(job.to_owned());
        }
    }
}

pub(super) fn warning(code: &str, message: impl Into<String>) -> Warning {
    Warning { code: code.to_owned(), message: message.into() }
}

/// The warnings that are known before anything is measured.
pub(super) fn about_setup(results: &Results, is_in_memory: bool) -> Vec<Warning> {
    let (settings, mut warnings) = (&results.settings, Vec::new());
    if is_in_memory {
        let file_system = results.host.file_system.as_deref().unwrap_or("tmpfs");
        warnings.push(warning("tmpfs", format!(
            "The data directory is in memory ({file_system}), so no write is durable and flushes \
             cost nothing. Pass --directory with a path on the disk that you want to measure."
        )));
    }
    let in_debug = |path: &str| Path::new(path).parent().is_some_and(|up| up.ends_with("debug"));
    let servers = results.servers.iter().filter_map(|server| server.program.as_deref());
    let generator = cfg!(debug_assertions).then_some("corestone-bench");
    for program in generator.into_iter().chain(servers.filter(|path| in_debug(path))) {
        warnings.push(warning("debug-build", format!(
            "{program} is an unoptimized build, and is many times slower than a release. Build it \
             with `cargo build --release`."
        )));
    }
    if settings.generator_cpus.iter().any(|cpu| settings.server_cpus.contains(cpu)) {
        warnings.push(warning(
            "shared-cpu",
            "The generator and the servers share a CPU, so they slow each other down. Lower \
             --server-cores, or use a machine with more CPUs.",
        ));
    }
    if settings.quick {
        warnings.push(warning(
            "quick",
            "A quick run has short rounds and little data, and does not wait for corestone's \
             checkpoints, so part of their cost is missing. Run without --quick for results to \
             quote.",
        ));
    }
    warnings
}

/// The warnings about what was measured.
pub(super) fn about_measurements(results: &Results, observations: Observations) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for server in &results.servers {
        let doubtful = server.clusters.iter().filter_map(|cluster| cluster.flush.as_ref());
        let doubtful = doubtful.filter(|flush| flush.verdict != FlushVerdict::Confirmed);
        if let Some(flush) = doubtful.max_by_key(|flush| flush.verdict == FlushVerdict::Refuted) {
            let (name, evidence) = (&server.name, &flush.explanation);
            let message =
                format!("It is not confirmed that {name} flushes every write. {evidence}");
            warnings.push(warning("flush", message));
        }
    }
    let scenarios_where = |test: fn(&Scenario, &Measurement) -> bool| -> Vec<String> {
        let applies =
            |scenario: &&Scenario| scenario.measurements.iter().any(|m| test(scenario, m));
        let title = |scenario: &Scenario| format!("{} ({})", scenario.name, scenario.setup);
        results.scenarios.iter().filter(applies).map(title).collect()
    };
    let mut failed = scenarios_where(|_, measurement| 0 < measurement.failures);
    for steady in &results.steady {
        let rounds = steady.runs.iter().flat_map(|run| &run.rounds);
        if rounds.flat_map(|round| &round.intervals).any(|interval| 0 < interval.failures) {
            failed.push(format!("{} ({})", steady.name, steady.setup));
        }
    }
    let findings = [
        (
            "failures",
            failed,
            "Calls failed",
            "report.json has their number, and an example for each scenario.",
        ),
        (
            "spread",
            scenarios_where(|scenario, measurement| SPREAD_MAX < spread(scenario, measurement)),
            "Rounds differ by more than 30 %",
            "Stop other work on the machine, or raise --seconds and --rounds.",
        ),
        (
            "stolen-time",
            with_stolen_time(results),
            "A hypervisor took over 2 % of a round's time",
            if results.settings.tick_us.is_some() {
                "Other machines on this host are busy. Measure again later."
            } else {
                "A virtual machine with a CPU quota pauses when its CPUs wake often. Pass --tick \
                 1ms to send fixed rates in ticks, or measure again later."
            },
        ),
        (
            "busy-neighbor",
            observations.disturbed,
            "The server that was not being measured used over a tenth of a core",
            "Measure these workloads again with --only.",
        ),
        (
            "short-window",
            observations.cut_short,
            "Rounds ended early, to stay within the quota and the disk,",
            "Provide more space, or measure fewer workloads with --only.",
        ),
    ];
    for (code, jobs, finding, remedy) in findings {
        if !jobs.is_empty() {
            warnings.push(warning(code, format!("{finding} in {}. {remedy}", enumerate(jobs))));
        }
    }
    warnings
}

/// The jobs that have a round with stolen time.
fn with_stolen_time(results: &Results) -> Vec<String> {
    let scenarios = results.scenarios.iter().map(|it| {
        let mut rounds = it.measurements.iter().flat_map(|it| &it.rounds);
        (&it.name, it.setup, rounds.any(|it| is_stolen(it.stolen_share)))
    });
    let sweeps = results.sweeps.iter().map(|it| {
        let mut points = it.curves.iter().flat_map(|it| &it.points);
        (&it.name, it.setup, points.any(|it| is_stolen(it.window.stolen_share)))
    });
    let steady = results.steady.iter().map(|it| {
        let rounds = it.runs.iter().flat_map(|it| &it.rounds);
        let mut stretches = rounds.flat_map(|it| it.during_job.iter().chain([&it.alone]));
        (&it.name, it.setup, stretches.any(|it| is_stolen(it.stolen_share)))
    });
    let timelines = (results.timelines.iter())
        .map(|it| (&it.name, it.setup, it.traces.iter().any(|it| is_stolen(it.stolen_share))));
    let jobs = scenarios.chain(sweeps).chain(steady).chain(timelines);
    jobs.filter(|job| job.2).map(|(name, setup, _)| format!("{name} ({setup})")).collect()
}

/// The relative spread of the scenario's main result.
fn spread(scenario: &Scenario, measurement: &Measurement) -> f64 {
    match (scenario.focus, measurement.cpu_per_operation_us) {
        (Focus::Cpu, Some(cpu)) => cpu.relative(),
        (Focus::Latency, _) => measurement.p50_us.relative(),
        _ => measurement.rate_per_s.relative(),
    }
}

fn enumerate(mut names: Vec<String>) -> String {
    names.dedup();
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::{ClusterRecord, Flush, Server, Spread, Window};

    fn codes(warnings: &[Warning]) -> Vec<&str> {
        warnings.iter().map(|warning| warning.code.as_str()).collect()
    }

    #[test]
    fn tmpfs_and_a_shared_cpu_are_reported() {
        let mut results = Results::default();
        (results.settings.server_cpus, results.settings.generator_cpus) = (vec![0], vec![1]);
        assert!(codes(&about_setup(&results, false)).iter().all(|code| *code == "debug-build"));
        results.settings.generator_cpus = vec![0];
        let warnings = about_setup(&results, true);
        assert!(codes(&warnings).contains(&"tmpfs") && codes(&warnings).contains(&"shared-cpu"));
    }

    #[test]
    fn stolen_time_is_reported_with_the_option_that_avoids_it() {
        let warnings = |share| {
            let rounds =
                vec![Window::default(), Window { stolen_share: Some(share), ..Window::default() }];
            let measurements = vec![Measurement { rounds, ..Measurement::default() }];
            let scenarios = vec![Scenario { measurements, ..Scenario::default() }];
            about_measurements(
                &Results { scenarios, ..Results::default() },
                Observations::default(),
            )
        };
        assert!(warnings(0.02).is_empty());
        assert_eq!(codes(&warnings(0.03)), ["stolen-time"]);
        assert!(warnings(0.03)[0].message.contains("--tick 1ms"));
    }

    #[test]
    fn doubtful_flushes_and_uneven_rounds_are_reported() {
        let warnings = |verdict, cpu_us: [f64; 3]| {
            let flush = Some(Flush { verdict, ..Flush::default() });
            let clusters = vec![ClusterRecord { flush, ..ClusterRecord::default() }];
            let cpu_per_operation_us = Spread::of(cpu_us);
            let measurements = vec![Measurement { cpu_per_operation_us, ..Measurement::default() }];
            let results = Results {
                servers: vec![Server { clusters, ..Server::default() }],
                scenarios: vec![Scenario { measurements, ..Scenario::default() }],
                ..Results::default()
            };
            about_measurements(&results, Observations::default())
        };
        assert!(warnings(FlushVerdict::Confirmed, [9.0, 10.0, 11.0]).is_empty());
        assert_eq!(codes(&warnings(FlushVerdict::Unknown, [9.0, 10.0, 14.0])), ["flush", "spread"]);
    }
}
