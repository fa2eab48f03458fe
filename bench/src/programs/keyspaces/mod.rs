//! `corestone-bench keyspaces`: measures keyspaces that are created at run time, and prints each
//! figure beside its goal. This file has the command line and the output; each phase starts members
//! of its own.
//!
//! Invariant: a figure that could not be measured never meets its goal.
//!
//! Source: bench/README.md.

mod calls;
mod idle;
mod isolation;
pub mod noisy_neighbour;
mod scaling;
pub(super) mod workload;

use std::time::Duration;

use api::keyspace::{GROUPS_MAX, SHARDS_MAX};
use clap::{Parser, ValueEnum, value_parser};

use self::workload::Workload;
use crate::affinity::{Cores, pin_to};
use crate::arguments::{Servers, seconds};
use crate::cluster::member::{Member, MemberOptions};
use crate::cluster::raise_file_limit;
use crate::error::BenchError;
use crate::report::{self, units};

/// The most cores of a member.
const CORES_MAX: i64 = 64;

/// Measure many keyspaces, shards and cores against their goals
#[derive(Debug, Parser)]
pub struct Arguments {
    /// The phases to run, in this order
    #[arg(long, value_enum, value_delimiter = ',', default_value = "idle,shards,cores,isolation")]
    phases: Vec<Phase>,
    /// The number of keyspaces in `idle`
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u16).range(1..=i64::from(GROUPS_MAX)))]
    keyspaces: u16,
    /// The number of shards [default: 16 in `shards`, one per core in `cores`]
    #[arg(long, value_parser = value_parser!(u16).range(1..=i64::from(SHARDS_MAX)))]
    shards: Option<u16>,
    /// The number of cores that `cores` compares with one
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u16).range(1..=CORES_MAX))]
    cores: u16,
    /// The number of keys per core
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// The number of puts in flight per core
    #[arg(long, default_value_t = 256, value_parser = value_parser!(u16).range(1..=4_096))]
    clients: u16,
    /// The length of each measured window
    #[arg(long, default_value = "5", value_parser = seconds(0.01, 3600.0))]
    seconds: Duration,
    /// The number of puts per core that are measured in process
    #[arg(long, default_value_t = 500_000, value_parser = value_parser!(u64).range(1..))]
    puts: u64,
    /// How often `shards` and `cores` measure each case
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    servers: Servers,
    /// More flags for every member, after `--`
    #[arg(last = true)]
    flags: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Phase {
    /// The cost of idle keyspaces on three members, and their recovery from SIGKILL
    Idle,
    /// CPU per put and WAL syncs of many shards on one core
    Shards,
    /// Calls that cross cores, and the puts of several cores
    Cores,
    /// The latency of a quiet keyspace beside a busy one
    Isolation,
}

impl Arguments {
    /// The options of a member on `cpus` CPUs, or on all of them if that is 0.
    fn member_options(&self, cpus: usize) -> MemberOptions {
        self.servers.member(self.servers.corestone(), cpus, &self.flags)
    }

    /// Starts a one-member cluster on `cores` CPUs, and moves this thread to the others.
    fn start_member(&self, cores: u16) -> Result<Member, BenchError> {
        let mut options = self.member_options(cores.into());
        options.flags.push(format!("--cores={cores}"));
        pin_to(Cores::allowed()?.of_load(cores.into()))?;
        Member::start(&options)
    }

    fn workload(&self, cores: u16, shards: u16) -> Workload {
        Workload { cores, shards, keys: self.keys, clients: self.clients.into() }
    }
}

/// Runs the phases and prints their results.
///
/// # Errors
/// If the arguments do not fit together, a member does not start, or a request fails.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let is_uneven = arguments.shards.is_some_and(|shards| !shards.is_multiple_of(arguments.cores));
    if is_uneven && arguments.phases.contains(&Phase::Cores) {
        let text = "the phase `cores` needs --shards to be a multiple of --cores";
        return Err(BenchError::Usage(text.to_owned()));
    }
    let version = arguments.servers.check(&[arguments.servers.corestone()], 0)?;
    raise_file_limit(0)?;
    let cpus = Cores::allowed()?;
    println!("{version}; {}", report::machine());
    for phase in &arguments.phases {
        println!();
        pin_to(cpus.of_member(0))?;
        match phase {
            Phase::Idle => idle::run(arguments),
            Phase::Shards => scaling::run_shards(arguments),
            Phase::Cores => scaling::run_cores(arguments),
            Phase::Isolation => isolation::run(arguments),
        }?;
    }
    Ok(())
}

/// What a figure should be, in its own unit.
#[derive(Clone, Copy, Debug)]
enum Goal {
    None,
    AtMost(f64),
    Under(f64),
    AtLeast(f64),
}

fn print_figure(label: &str, value: f64, unit: &str, goal: Goal) {
    println!("{}", figure(label, value, unit, goal));
}

fn figure(label: &str, value: f64, unit: &str, goal: Goal) -> String {
    let line = format!("  {label:<50} {:>10} {unit:<3}", units::number(value));
    let (relation, bound, is_met) = match goal {
        Goal::None => return line.trim_end().to_owned(),
        Goal::AtMost(bound) => ("at most", bound, value <= bound),
        Goal::Under(bound) => ("under", bound, value < bound),
        Goal::AtLeast(bound) => ("at least", bound, bound <= value),
    };
    let verdict = if is_met && value.is_finite() { "met" } else { "MISSED" };
    format!("{line}  goal: {relation} {}, {verdict}", units::number(bound))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_measured_figure_within_its_bound_meets_the_goal() {
        let is_met = |value, goal| figure("it", value, "s", goal).ends_with(", met");
        assert!(is_met(2.0, Goal::AtMost(2.0)) && !is_met(2.001, Goal::AtMost(2.0)));
        assert!(is_met(9.9, Goal::Under(10.0)) && !is_met(10.0, Goal::Under(10.0)));
        assert!(is_met(1.7, Goal::AtLeast(1.7)) && !is_met(1.69, Goal::AtLeast(1.7)));
        assert!(!is_met(f64::INFINITY, Goal::AtLeast(1.7)) && !is_met(f64::NAN, Goal::AtMost(1.0)));
    }
}
