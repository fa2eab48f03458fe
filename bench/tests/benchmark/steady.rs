//! Runs the steady workloads against both servers. It asserts no timing, so it passes with any build.

use bench::results::{Results, Steady, SteadyRound, Stretch};
use kit::process::{corestone_binary, etcd_binary};

use crate::command::{bench, errors};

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

fn compare(only: &str, flags: &str, servers: &[&str]) {
    let Some(etcd) = etcd_binary() else { return };
    let directory = tempfile::tempdir().unwrap();
    let words = format!("compare --out out --quick --rounds 1 --keys 1000 --only {only} {flags}");
    let mut command = bench(directory.path(), &words);
    command.arg("--etcd").arg(etcd).arg("--corestone").arg(corestone_binary());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", errors(&output));
    let out = directory.path().join("out");
    let results: Results =
        serde_json::from_slice(&std::fs::read(out.join("report.json")).unwrap()).unwrap();
    assert_eq!(results.skipped, []);
    assert!(results.steady.iter().map(|steady| &steady.name).eq(only.split(',')));
    for steady in &results.steady {
        check(steady, servers);
    }
    let charts = std::fs::read_dir(out.join("charts")).unwrap();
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
