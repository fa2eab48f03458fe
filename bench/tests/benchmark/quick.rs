//! Runs `corestone-bench compare --quick` against both servers, and checks the report's shape and
//! consistency. It asserts no timing, so it passes with any build on any machine.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use bench::results::{
    Curve, FORMAT_VERSION, FlushVerdict, Latency, Measurement, PERCENTILES, Protocol, Results,
    Spread, Trace,
};
use kit::process::{corestone_binary, etcd_binary};
use serde_json::Value;

const SERVERS: [&str; 2] = ["corestone", "etcd"];

#[test]
fn a_quick_run_writes_a_complete_report() {
    let Some(etcd) = etcd_binary() else { return };
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path();
    let output = Command::new(crate::bench_binary())
        .args(["compare", "--quick", "--etcd"])
        .args([&etcd, Path::new("--corestone"), corestone_binary(), Path::new("--out"), out])
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(printed.ends_with(&format!("Report: {}/report.html\n", out.display())), "{printed}");
    let files = std::fs::read_dir(out).unwrap().map(|entry| entry.unwrap().file_name());
    let expected = ["charts", "report.html", "report.json", "summary.md"];
    assert_eq!(files.collect::<BTreeSet<_>>(), expected.map(Into::into).into());

    let json = std::fs::read(out.join("report.json")).unwrap();
    check_documented_paths(&serde_json::from_slice(&json).unwrap());
    let results: Results = serde_json::from_slice(&json).unwrap();
    check_conditions(&results);
    check_coverage(&results);
    for scenario in &results.scenarios {
        let over_grpc = scenario.measurements.iter().filter(|m| m.protocol == Protocol::Grpc);
        assert_eq!(over_grpc.map(|m| &m.server).collect::<Vec<_>>(), SERVERS);
        for measurement in &scenario.measurements {
            check_measurement(&scenario.name, measurement, results.settings.rounds);
        }
    }
    for sweep in &results.sweeps {
        assert_eq!(sweep.curves.iter().map(|curve| &curve.server).collect::<Vec<_>>(), SERVERS);
        sweep.curves.iter().for_each(|curve| check_curve(curve, sweep.p99_limit_us));
    }
    results.steady.iter().for_each(|steady| crate::steady::check(steady, &SERVERS));
    for timeline in &results.timelines {
        assert_eq!(timeline.traces.iter().map(|trace| &trace.server).collect::<Vec<_>>(), SERVERS);
        timeline.traces.iter().for_each(check_trace);
    }

    crate::page::check(out);
    std::fs::remove_file(out.join("report.html")).unwrap();
    assert!(
        Command::new(crate::bench_binary())
            .arg("report")
            .arg(out)
            .output()
            .unwrap()
            .status
            .success()
    );
    assert!(out.join("report.html").is_file());
}

/// The names that users' scripts rely on. The Rust types alone would not notice a rename.
fn check_documented_paths(json: &Value) {
    for path in [
        "/format_version",
        "/host/memory_bytes",
        "/floor/durable_write_us",
        "/servers/0/clusters/0/flush/puts",
        "/scenarios/0/setup/members",
        "/scenarios/0/measurements/0/rate_per_s/median",
        "/scenarios/0/measurements/0/cpu_per_operation_us/max",
        "/scenarios/0/measurements/0/memory_bytes/min",
        "/scenarios/0/measurements/0/latency/percentiles/10/latency_us",
        "/scenarios/0/measurements/0/rounds/1/generator_cpu_share",
        "/sweeps/0/curves/1/points/0/offered_per_s",
        "/steady/0/runs/1/rounds/1/alone/generator_delay_p99_us",
        "/steady/0/runs/0/rounds/0/alone/host_latency/samples",
        "/timelines/0/traces/1/intervals/0/end_s",
    ] {
        assert!(json.pointer(path).is_some_and(Value::is_number), "{path}");
    }
}

fn check_conditions(results: &Results) {
    assert_eq!((results.format_version, &results.incomplete), (FORMAT_VERSION, &None));
    assert_eq!(results.skipped, []);
    results.started_at.parse::<jiff::Timestamp>().unwrap();
    assert!(0.0 < results.floor.unwrap().round_trip_us && !results.host.kernel.is_empty());
    let is_warned = |code| results.warnings.iter().any(|warning| warning.code == code);
    assert!(is_warned("quick"));
    assert!(is_warned("debug-build") || !cfg!(debug_assertions));
    for server in &results.servers {
        assert!(!server.version.is_empty());
        let setups = server.clusters.iter().map(|cluster| cluster.setup.to_string());
        assert_eq!(setups.collect::<Vec<_>>(), ["1 member", "3 members", "3 members, TLS"]);
        for cluster in &server.clusters {
            assert!(!cluster.flags.is_empty());
            assert_eq!(cluster.endpoints.len(), cluster.setup.members);
            assert!(
                cluster.flush.as_ref().unwrap().verdict == FlushVerdict::Confirmed
                    || is_warned("flush")
            );
        }
    }
}

/// Every workload that `--list` prints is in the report, except for the long ones and those that
/// run only on request.
fn check_coverage(results: &Results) {
    let list =
        Command::new(crate::bench_binary()).args(["compare", "--list"]).output().unwrap().stdout;
    let list = String::from_utf8(list).unwrap();
    let mut listed: BTreeSet<&str> = list.lines().filter_map(|it| it.split(' ').next()).collect();
    listed.retain(|name| !name.starts_with("steady") || *name == "steady-short");
    listed.retain(|name| !name.starts_with("watch-resume"));
    let on_request = [
        "put-large-store",
        "put-few-iops",
        "put-beside-idle",
        "counter",
        "queue",
        "jobs",
        "leader-freeze",
    ];
    let not_quick = ["get-used", "list-used", "get-1kib", "put-1kib", "burst"];
    let light = ["watch-replay", "keep-alive", "idle-leases", "put-rare"];
    assert!(on_request.iter().chain(&not_quick).chain(&light).all(|name| listed.remove(name)));
    let measured = (results.scenarios.iter().map(|scenario| &*scenario.name))
        .chain(results.sweeps.iter().map(|sweep| &*sweep.name))
        .chain(results.steady.iter().map(|steady| &*steady.name))
        .chain(results.timelines.iter().map(|timeline| &*timeline.name));
    assert_eq!(measured.collect::<BTreeSet<_>>(), listed);
    let mut measurements = results.scenarios.iter().flat_map(|scenario| &scenario.measurements);
    assert!(measurements.any(|measurement| measurement.protocol == Protocol::Binary));
}

fn check_measurement(scenario: &str, measurement: &Measurement, rounds: u32) {
    let context = format!("{scenario}: {measurement:?}");
    let windows = &measurement.rounds;
    assert_eq!(windows.len(), rounds as usize, "{context}");
    for window in windows {
        let operations = window.rate_per_s * window.duration_s;
        assert!((operations - window.operations as f64).abs() < 0.5, "{context}");
        if scenario == "put-saturation" {
            let cores =
                window.sustainable_per_s.unwrap() * window.cpu_per_operation_us.unwrap() / 1e6;
            assert!(
                cores < 1.001,
                "the throughput takes more than the server's one core: {context}"
            );
        }
    }
    let rates = Spread::of(windows.iter().map(|window| window.rate_per_s)).unwrap();
    assert_eq!((measurement.rate_per_s.min, measurement.rate_per_s.max), (rates.min, rates.max));
    assert!(0.0 < rates.max, "{context}");
    if measurement.protocol == Protocol::Grpc {
        assert!(0.0 < measurement.memory_bytes.unwrap().min, "{context}");
    }
    let samples: u64 = windows.iter().map(|window| window.latency.samples).sum();
    assert_eq!(measurement.latency.samples, samples, "{context}");
    check_latency(&measurement.latency);
    let has_cpu = measurement.cpu_per_operation_us.is_some_and(|cpu| 0.0 < cpu.min);
    assert_eq!(has_cpu, scenario != "put-beside-lists", "{context}");
}

fn check_latency(latency: &Latency) {
    let points = &latency.percentiles;
    assert_eq!(points.iter().map(|point| point.percentile).collect::<Vec<_>>(), PERCENTILES);
    assert!(points.iter().map(|point| point.latency_us).chain([latency.max_us]).is_sorted());
}

fn check_curve(curve: &Curve, p99_limit_us: f64) {
    assert!(curve.points.iter().map(|point| point.offered_per_s).is_sorted(), "{curve:?}");
    assert!(!curve.points.is_empty());
    for point in &curve.points {
        if point.held {
            assert!(point.window.latency.at(99.0).unwrap() <= p99_limit_us, "{point:?}");
        } else {
            assert!(!point.other_tries.is_empty(), "one window decided: {point:?}");
        }
    }
    let highest = curve.points.iter().rfind(|point| point.held);
    assert_eq!(curve.highest_rate_per_s, highest.map(|point| point.offered_per_s));
}

fn check_trace(trace: &Trace) {
    let end_s = trace.intervals.last().unwrap().end_s;
    assert!(
        [0.0, trace.event_start_s, trace.event_end_s, end_s].is_sorted_by(|a, b| a < b),
        "{trace:?}"
    );
    assert!(trace.intervals.iter().map(|interval| interval.end_s).is_sorted());
    assert!(trace.intervals.iter().any(|interval| 0 < interval.operations), "{trace:?}");
    for interval in &trace.intervals {
        assert_eq!(interval.p99_us.is_some(), 0 < interval.operations);
    }
}
