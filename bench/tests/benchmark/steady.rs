//! Runs the steady workloads against both servers. It asserts no timing, so it passes with any build.

use std::path::Path;

use bench::results::{Results, Steady, SteadyRound, Stretch};
use kit::process::{IoDriver, Member, Program, corestone_binary, etcd_binary};
use kit::scrape::Scrape;

use crate::command::{bench, errors};

const QUICK: &str = "compare --out out --quick --rounds 1 --keys 1000";

#[test]
fn each_job_is_measured_while_it_runs() {
    let only = "steady-equal,steady-backup,steady-compaction,steady-hash";
    let other = format!("--other-corestone {}", corestone_binary().display());
    compare(only, &format!("--members 1 {other}"), &["corestone", "other corestone", "etcd"]);
}

/// Three members on one CPU have a rate that the learner can exceed on the generator's.
#[test]
fn a_new_member_catches_up_under_the_load() {
    compare("steady-new-member", "--members 3", &["corestone", "etcd"]);
}

#[test]
fn a_used_store_is_charged_for_the_same_time_as_its_calls() {
    let Some(etcd) = etcd_binary() else { return };
    let directory = tempfile::tempdir().unwrap();
    let only = "steady-used-1kib,steady-used-mix";
    let results = run_locally(directory.path(), only, "--used-rate 200 --seconds 0.4", &etcd);
    let rows =
        results.scenarios.iter().map(|it| (&*it.name, it.setup.members, it.load.value_bytes));
    let [fixed, mix] = ["steady-used-1kib", "steady-used-mix"];
    let expected = [(fixed, 1, Some(1024)), (mix, 1, None), (fixed, 3, Some(1024)), (mix, 3, None)];
    assert_eq!(Vec::from_iter(rows), expected);
    for scenario in &results.scenarios {
        assert_eq!((scenario.load.rate_per_s, scenario.measurements.len()), (Some(200.0), 2));
        for window in scenario.measurements.iter().flat_map(|it| &it.rounds) {
            assert!(0 < window.operations && window.failures == 0, "{window:?}");
            let share = window.rate_per_s * window.cpu_per_operation_us.unwrap() / 1e6;
            assert!((share - window.server_cpu_share.unwrap()).abs() < 1e-6, "{window:?}");
        }
    }
}

#[test]
fn a_used_store_is_compacted_while_it_is_aged_and_in_each_period() {
    let (member, directory) =
        (Member::start(&Program::Corestone(IoDriver::Auto), &[]), tempfile::tempdir().unwrap());
    let flags = format!("--used-rate 200 --allow-compaction --target used={}", member.client_url());
    let words = format!("{QUICK} --only steady-used-1kib {flags}");
    let output = bench(directory.path(), &words).output().unwrap();
    assert!(output.status.success(), "{}", errors(&output));
    let calls =
        Scrape::of(&member.client_url()).sum("grpc_server_started_total grpc_method=Compact");
    // Four age the store, three periods begin with one, and one ends the round.
    assert_eq!(calls, 8.0);
}

/// Measures `only` on local clusters, with the report in `directory/out`.
fn run_locally(directory: &Path, only: &str, flags: &str, etcd: &Path) -> Results {
    let mut command = bench(directory, &format!("{QUICK} --only {only} {flags}"));
    command.arg("--etcd").arg(etcd).arg("--corestone").arg(corestone_binary());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", errors(&output));
    let json = std::fs::read(directory.join("out/report.json")).unwrap();
    let results: Results = serde_json::from_slice(&json).unwrap();
    assert_eq!(results.skipped, []);
    results
}

fn compare(only: &str, flags: &str, servers: &[&str]) {
    let Some(etcd) = etcd_binary() else { return };
    let directory = tempfile::tempdir().unwrap();
    let results = run_locally(directory.path(), only, flags, &etcd);
    assert!(results.steady.iter().map(|steady| &steady.name).eq(only.split(',')));
    for steady in &results.steady {
        check(steady, servers);
    }
    let charts = std::fs::read_dir(directory.path().join("out/charts")).unwrap();
    let names = charts.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    assert_eq!(names.filter(|name| name.starts_with("steady")).count(), results.steady.len());
}

pub fn check(steady: &Steady, servers: &[&str]) {
    assert_eq!(steady.runs.iter().map(|run| &run.server).collect::<Vec<_>>(), servers);
    let slowest = steady.runs.iter().map(|run| run.capacity_per_s).fold(f64::MAX, f64::min);
    for run in &steady.runs {
        let capacity = if steady.name == "steady-equal" { slowest } else { run.capacity_per_s };
        assert!((run.offered_per_s - capacity / 2.0).abs() <= 1.0, "{run:?}");
        assert!(!run.rounds.is_empty());
        run.rounds.iter().for_each(|round| check_round(round, steady.job.is_some()));
    }
}

fn check_round(round: &SteadyRound, has_job: bool) {
    assert!(round.intervals.iter().map(|interval| interval.end_s).is_sorted());
    assert_eq!((round.during_job.is_some(), round.job_durations_s.is_empty()), (has_job, !has_job));
    let stretches = || [&round.alone].into_iter().chain(&round.during_job);
    assert!(stretches().all(|it| it.failures == 0 && it.operations <= it.latency.samples));
    assert!(0 < round.alone.latency.samples, "{round:?}");
    // The rests between the jobs are in the chart, but in no stretch.
    let measured_s: f64 = stretches().map(|stretch: &Stretch| stretch.duration_s).sum();
    let charted: u64 = round.intervals.iter().map(|interval| interval.operations).sum();
    let measured: u64 = stretches().map(|stretch| stretch.operations).sum();
    if has_job {
        assert!(measured <= charted && measured_s < round.intervals.last().unwrap().end_s);
    } else {
        assert_eq!(measured, charted);
    }
}
