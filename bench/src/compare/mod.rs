//! `corestone-bench compare`: measures several servers under the same workloads, and writes the
//! report. `schedule` lists the jobs, `fleet` provides their clusters, and `scenario`, `sweep`,
//! `steady` and `timeline` measure them.
//!
//! Invariants:
//! - All input is checked before the first job.
//! - However a run ends, its clusters are ended or cleaned, and the finished jobs are written.
//! - A run that measured nothing leaves an earlier report in the same directory alone.
//!
//! Source: bench/README.md.

mod arguments;
mod burst;
mod catalog;
mod compacting;
mod contender;
mod cost;
mod disturbance;
mod facts;
mod fleet;
mod host_probe;
mod idle;
mod intervals;
mod progress;
mod resume;
mod scenario;
mod schedule;
mod search;
mod stage;
mod steady;
mod sweep;
mod timeline;
mod volume;
mod warnings;
mod window;

use std::io::Write;
use std::path::Path;
use std::time::Instant;

pub use arguments::Arguments;
pub(crate) use facts::host;
pub(crate) use window::latency;

use self::catalog::{Method, WORKLOADS};
use self::fleet::Fleet;
use self::progress::Progress;
use self::schedule::Job;
use self::stage::Stage;
use self::warnings::{Observations, warning};
use crate::error::BenchError;
use crate::results::{FORMAT_VERSION, Results, Settings};
use crate::{cluster, interrupt, report};

/// Runs the comparison that `arguments` describe.
///
/// # Errors
/// If the input is invalid, a server fails, or the run is interrupted. The report then holds the
/// jobs that had finished, and is marked as incomplete.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let (false, Some(out)) = (arguments.list, &arguments.out) else {
        let line = |workload: &catalog::Workload| {
            format!("{:18} {}\n", workload.name, workload.describe(arguments))
        };
        print(&WORKLOADS.iter().map(line).collect::<String>());
        return Ok(());
    };
    let start = Instant::now();
    let mut results = empty_results(arguments);
    schedule::check_names(arguments)?;
    let mut fleet = Fleet::open(arguments, &mut results)?;
    let jobs;
    (jobs, results.skipped) = schedule::jobs(arguments, &fleet.setups());
    let connections =
        |job: &Job| job.workload.connections + job.workload.idle_connections(arguments);
    let Some(connections) = jobs.iter().map(connections).max() else {
        return Err(nothing_measured(&results));
    };
    cluster::raise_file_limit(connections)?;
    check_writable(out)?;
    results.warnings.extend(warnings::about_setup(&results, fleet.is_in_memory));
    for warning in &results.warnings {
        eprintln!("Warning: {}", warning.message);
    }

    let mut observations = Observations::default();
    let outcome = run_jobs(arguments, &jobs, &mut fleet, &mut results, &mut observations);
    let leftovers = fleet.finish();
    for error in &leftovers {
        let _ = writeln!(std::io::stderr(), "corestone-bench: {error}");
        results.warnings.push(warning("cleanup", error.to_string()));
    }
    results.incomplete = outcome.as_ref().err().map(ToString::to_string);
    results.duration_s = start.elapsed().as_secs_f64();
    results.warnings.extend(warnings::about_measurements(&results, observations));
    let Results { scenarios, sweeps, steady, timelines, .. } = &results;
    if scenarios.is_empty() && sweeps.is_empty() && steady.is_empty() && timelines.is_empty() {
        return outcome.and(Err(nothing_measured(&results)));
    }
    print(&report::terminal_summary(&results));
    // If the disk is full, the cause matters more than the report that it prevented.
    match (write_report(&results, out), outcome) {
        (Err(unwritten), Err(cause)) => {
            Err(BenchError::Other(format!("{cause}; also, {unwritten}")))
        }
        (Ok(()), Ok(())) if !leftovers.is_empty() => {
            Err(BenchError::Other("the cleanup failed; see above".to_owned()))
        }
        (written, outcome) => outcome.and(written),
    }
}

/// Draws the report in `directory` again from its report.json.
///
/// # Errors
/// If that file cannot be read or has another format version, or the report cannot be written.
pub fn redraw(directory: &Path) -> Result<(), BenchError> {
    #[derive(serde::Deserialize)]
    struct Versioned {
        format_version: u32,
    }
    let path = directory.join("report.json");
    let unreadable =
        |cause: String| BenchError::Other(format!("cannot read {}: {cause}", path.display()));
    let json = std::fs::read(&path).map_err(|error| unreadable(error.to_string()))?;
    let invalid = |error: serde_json::Error| unreadable(error.to_string());
    let version = serde_json::from_slice::<Versioned>(&json).map_err(invalid)?.format_version;
    if version != FORMAT_VERSION {
        return Err(unreadable(format!(
            "it has format version {version}, and this program reads version {FORMAT_VERSION}; \
             use the corestone-bench that wrote it"
        )));
    }
    write_report(&serde_json::from_slice(&json).map_err(invalid)?, directory)
}

fn empty_results(arguments: &Arguments) -> Results {
    let words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    Results {
        format_version: FORMAT_VERSION,
        started_at: format!("{:.0}", jiff::Timestamp::now()),
        settings: Settings {
            bench_version: env!("CARGO_PKG_VERSION").to_owned(),
            command: arguments::recorded_command(words),
            remote: arguments.is_remote(),
            quick: arguments.quick,
            rounds: arguments.rounds() as u32,
            round_s: arguments.round().as_secs_f64(),
            tick_us: arguments.tick.map(window::microseconds),
            ..Settings::default()
        },
        ..Results::default()
    }
}

fn run_jobs<'a>(
    arguments: &'a Arguments,
    jobs: &[Job],
    fleet: &mut Fleet<'a>,
    results: &mut Results,
    observations: &mut Observations,
) -> Result<(), BenchError> {
    let estimates = jobs.iter().map(|job| (job.title(), job.estimate_s(arguments)));
    let mut progress = Progress::new(estimates.collect());
    for (index, job) in jobs.iter().enumerate() {
        progress.begin_job(index);
        let progress = &progress;
        let outcome = fleet.prepare(&jobs[index..], results, progress).and_then(|contenders| {
            let stage = &mut Stage { job, arguments, contenders, progress, observations };
            match job.workload.method {
                _ if stage.contenders.is_empty() => {}
                Method::Rounds(_)
                | Method::BesideLists
                | Method::BesideIdle
                | Method::FewIops
                | Method::Compacting
                | Method::Rare
                | Method::Rest
                | Method::Resume(_) => scenario::run(stage, results)?,
                Method::Sweep => sweep::run(stage, results)?,
                Method::Steady(rate, job) => steady::run(stage, (rate, job), results)?,
                Method::Timeline(_) | Method::Burst => {
                    results.timelines.push(timeline::run(stage)?)
                }
            }
            Ok(())
        });
        interrupt::check()?;
        outcome.map_err(|error| BenchError::Other(format!("{}: {error}", job.title())))?;
    }
    Ok(())
}

fn nothing_measured(results: &Results) -> BenchError {
    let reasons =
        results.skipped.iter().map(|skipped| format!("\n  {}: {}", skipped.name, skipped.reason));
    BenchError::Usage(format!("no workload was measured:{}", reasons.collect::<String>()))
}

fn check_writable(out: &Path) -> Result<(), BenchError> {
    let probe = || {
        std::fs::create_dir_all(out)?;
        tempfile::tempfile_in(out)?.write_all(&[0; 1 << 20])
    };
    probe().map_err(|error| {
        BenchError::Usage(format!(
            "cannot write to {}: {error}; choose another --out",
            out.display()
        ))
    })
}

fn write_report(results: &Results, out: &Path) -> Result<(), BenchError> {
    report::write(results, out).map_err(|error| BenchError::Other(error.to_string()))?;
    let state = if results.incomplete.is_some() { "Incomplete report" } else { "Report" };
    print(&format!("{state}: {}\n", out.join("report.html").display()));
    Ok(())
}

/// Prints to standard output. A closed pipe must not cost a finished run its report.
pub(crate) fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}
