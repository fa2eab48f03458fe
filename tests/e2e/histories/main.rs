//! Runs a source, a standby and a continuous backup as real processes under seeded faults, and checks that
//! neither follower ever gives a state that the source did not have. `tests/TRACK_RECORD.md` lists the
//! faults and the checks.
//!
//! `CORESTONE_TEST_SEEDS=0..200` chooses the seeds.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

mod backup;
mod clock;
mod model;
mod oracle;
mod plan;
mod programs;
mod rollbacks;
mod run;
mod source;
mod standby;
mod writes;

use std::collections::BTreeMap;
use std::io::Write;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use api::random::Random;
use oracle::{Oracle, Report, Violation};
use plan::Plan;
use programs::SourceTools;

const TIMEOUT: Duration = Duration::from_secs(60);
const SEEDS: Range<u64> = 0..6;
/// A seed spends most of its time waiting.
const SEEDS_PER_CPU: usize = 3;

#[test]
fn followers_give_only_states_that_the_source_had() {
    let seeds = kit::random::seeds_or(SEEDS);
    let (seeds, reports) = (Mutex::new(seeds), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..SEEDS_PER_CPU * std::thread::available_parallelism().unwrap().get() {
            scope.spawn(|| {
                for seed in std::iter::from_fn(|| seeds.lock().unwrap().next()) {
                    let report = run_seed(seed);
                    reports.lock().unwrap().push((seed, report));
                }
            });
        }
    });
    let (mut counts, mut failures) = (BTreeMap::<_, u64>::new(), Vec::new());
    for (seed, report) in reports.into_inner().unwrap() {
        report
            .counts
            .into_iter()
            .for_each(|(what, count)| *counts.entry(what).or_default() += count);
        let worst = report.findings.into_iter().min_by_key(|(violation, _)| *violation);
        failures.extend(worst.map(|(violation, text)| (violation, seed, text)));
    }
    counts.iter().for_each(|(what, count)| show(&format!("{what}: {count}")));
    failures.sort();
    let lines = failures.iter().map(|(kind, seed, text)| format!("seed {seed}: {kind:?}: {text}"));
    assert!(failures.is_empty(), "{}", lines.collect::<Vec<_>>().join("\n"));
}

#[test]
fn the_default_seeds_have_every_fault() {
    let plans: Vec<_> = SEEDS.map(|seed| Plan::new(seed, &mut Random::new(seed))).collect();
    for fault in plan::HARMLESS.into_iter().chain(plan::HARMFUL) {
        assert!(plans.iter().any(|plan| plan.has(fault)), "{fault:?}");
    }
}

fn run_seed(seed: u64) -> Report {
    let (oracle, mut random, start) = (Oracle::default(), Random::new(seed), Instant::now());
    let plan = Plan::new(seed, &mut random);
    let losses = if plan.is_lossless { "without" } else { "with" };
    let kind = format!("{:?} {losses} losses", plan.source);
    let Some(tools) = SourceTools::find(plan.source) else { return Report::default() };
    oracle.count(format!("seeds: {kind}"));
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run::run(&plan, tools, random, &oracle)))
        && !oracle.has_failed()
    {
        oracle.fail(Violation::Panic, panic.downcast_ref().cloned().unwrap_or_default());
    }
    let (has_failed, report) = (oracle.has_failed(), oracle.into_report());
    if has_failed {
        println!(
            "the trace of CORESTONE_TEST_SEEDS={seed}..{}:\n{}",
            seed + 1,
            report.trace.join("\n")
        );
    }
    let result = if has_failed { "FAILED" } else { "passed" };
    show(&format!("seed {seed}, {kind}: {result} in {:.0?}", start.elapsed()));
    report
}

/// Prints a line that the test harness does not capture.
fn show(line: &str) {
    std::io::stderr().write_all(format!("{line}\n").as_bytes()).unwrap();
}
