//! The phases `shards` and `cores`: what more shards cost one core, and what more cores gain.
//!
//! Invariant: the two cases of a comparison alternate, and each run has a new member.

use corestone_client::KeyspaceOptions;

use super::calls;
use super::workload::Workload;
use super::{Arguments, Goal, print_figure};
use crate::affinity::Cores;
use crate::cluster::cpu_time_of;
use crate::cluster::member::Member;
use crate::error::BenchError;
use crate::interrupt;
use crate::load::{Operation, Plan, Running};
use crate::programs::step::cores::puts_per_s;
use crate::report::units::counted;
use crate::statistics::median;

const KEYSPACE: &str = "sharded";
const CROSS_CORE_CALLS: &str = "corestone_cross_core_calls_total";
const WAL_SYNCS: &str = "corestone_wal_writes_total";
const SHARDS_DEFAULT: u16 = 16;
/// What each core should complete, as a share of what one core completes alone.
const EFFICIENCY_MIN: f64 = 0.85;

/// One run over real connections.
struct Run {
    puts_per_s: f64,
    cpu_per_put_us: f64,
    syncs_per_put: f64,
    /// Counted from before the load connected.
    cross_core_calls: u64,
}

pub fn run_shards(arguments: &Arguments) -> Result<(), BenchError> {
    let shards = arguments.shards.unwrap_or(SHARDS_DEFAULT);
    println!("shards: 1 and {shards} on one core");
    let cases = [1, shards].map(|shards| arguments.workload(1, shards));
    let runs = alternate(arguments, cases, |case| measure(arguments, case))?;
    let names = cases.map(|case| counted(case.shards.into(), "shard"));
    compare(("puts", "/s"), &names, medians(&runs, |run| run.puts_per_s), Goal::None);
    let cpu_us = medians(&runs, |run| run.cpu_per_put_us);
    compare(("CPU per put", "µs"), &names, cpu_us, Goal::AtMost(1.3));
    let syncs = medians(&runs, |run| 1e3 * run.syncs_per_put);
    compare(("WAL syncs per 1,000 puts", ""), &names, syncs, Goal::AtMost(1.1));
    Ok(())
}

pub fn run_cores(arguments: &Arguments) -> Result<(), BenchError> {
    let (cores, shards) = (arguments.cores, arguments.shards.unwrap_or(arguments.cores));
    let cases = [arguments.workload(1, shards / cores), arguments.workload(cores, shards)];
    let names = cases.map(|case| counted(case.cores.into(), "core"));
    println!("cores: {} on {}", counted(shards.into(), "shard"), names[1]);
    let cpus = Cores::allowed()?.count();
    if cpus < usize::from(cores) {
        println!("  note: there are fewer CPUs than cores, so no figure shows scaling");
    } else if cpus == usize::from(cores) {
        println!("  note: over connections, the load shares the member's CPUs");
    }
    let runs = alternate(arguments, cases, |case| measure(arguments, case))?;
    let rates = medians(&runs, |run| run.puts_per_s);
    compare(("puts over connections", "/s"), &names, rates, Goal::None);
    let crossed: u64 = runs[1].iter().map(|run| run.cross_core_calls).sum();
    print_figure(CROSS_CORE_CALLS, crossed as f64, "", Goal::AtMost(0.0));
    let rates = alternate(arguments, cases, |case| puts_per_s(case, arguments.puts))?.map(median);
    let goal = Goal::AtLeast(EFFICIENCY_MIN * f64::from(cores));
    compare(("puts in process", "/s"), &names, rates, goal);
    Ok(())
}

fn alternate<T>(
    arguments: &Arguments,
    cases: [Workload; 2],
    measure: impl Fn(Workload) -> Result<T, BenchError>,
) -> Result<[Vec<T>; 2], BenchError> {
    let mut results = [Vec::new(), Vec::new()];
    for _ in 0..arguments.rounds {
        for (case, results) in cases.into_iter().zip(&mut results) {
            results.push(measure(case)?);
        }
    }
    Ok(results)
}

fn medians(runs: &[Vec<Run>; 2], figure: fn(&Run) -> f64) -> [f64; 2] {
    runs.each_ref().map(|runs| median(runs.iter().map(figure)))
}

/// Prints a figure of both cases, and the ratio of the second to the first.
fn compare((label, unit): (&str, &str), names: &[String; 2], values: [f64; 2], goal: Goal) {
    for (name, value) in names.iter().zip(values) {
        print_figure(&format!("{label}, {name}"), value, unit, Goal::None);
    }
    print_figure(&format!("{label}, ratio"), values[1] / values[0], "×", goal);
}

fn measure(arguments: &Arguments, workload: Workload) -> Result<Run, BenchError> {
    let member = arguments.start_member(workload.cores)?;
    let options = KeyspaceOptions { shards: workload.shards, ..KeyspaceOptions::default() };
    calls::create(&member, &[KEYSPACE], options)?;
    let crossed = counter(&member, CROSS_CORE_CALLS)?;
    let plans = workload.warm_up(&member, KEYSPACE, Operation::Put)?;
    let loads = plans.into_iter().map(Plan::start).collect::<Result<Vec<_>, _>>()?;
    let sample = || -> Result<_, BenchError> {
        let syncs = counter(&member, WAL_SYNCS)?;
        let tallies: Vec<_> = loads.iter().map(Running::next_window).collect();
        tallies.iter().try_for_each(|tally| tally.check())?;
        Ok((tallies, cpu_time_of(member.process())?, syncs))
    };
    let (_, cpu_before, syncs_before) = sample()?;
    interrupt::sleep(arguments.seconds)?;
    let (tallies, cpu_after, syncs_after) = sample()?;
    loads.into_iter().try_for_each(|load| load.stop().map(drop))?;
    let puts = tallies.iter().map(|tally| tally.calls() as f64).sum::<f64>();
    Ok(Run {
        puts_per_s: tallies.iter().map(|tally| tally.per_s()).sum(),
        cpu_per_put_us: (cpu_after - cpu_before).as_secs_f64() * 1e6 / puts,
        syncs_per_put: (syncs_after - syncs_before) as f64 / puts,
        cross_core_calls: counter(&member, CROSS_CORE_CALLS)? - crossed,
    })
}

fn counter(member: &Member, name: &str) -> Result<u64, BenchError> {
    member.check()?;
    let value = member.metrics()?.count(name);
    value.ok_or_else(|| BenchError::Member(format!("it does not report the metric {name}")))
}
