//! `corestone-bench round-trips`: the latency of gets and puts at the leader and at a follower, with a
//! delay between three members. Clients are not delayed.
//!
//! Invariant: a failed call or a change of leader fails the run.
//!
//! Source: bench/README.md.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, value_parser};

use crate::arguments::{Servers, seconds};
use crate::cluster::member::{Member, Program};
use crate::error::BenchError;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Tally};
use crate::{interrupt, report};

const DATA_BYTES: u64 = 512 << 20;
const KEYS: u64 = 256;
/// The gets per second at each member under the mixed load, and then the puts. The rates are primes, so
/// that the calls meet in every phase.
const MIXED_RATES: [u32; 6] = [89, 97, 101, 103, 107, 109];
/// The loads that are shown: gets at the leader and at a follower, and then puts.
const SHOWN: [usize; 4] = [0, 1, 3, 4];
const HEAD: [&str; 7] = [
    "Round trip",
    "Load",
    "Server",
    "Get, leader",
    "Get, follower",
    "Put, leader",
    "Put, follower",
];

/// Measure gets and puts at the leader and at a follower, with a delay between the members
#[derive(Debug, Parser)]
pub struct Arguments {
    /// The round-trip times between the members, in milliseconds
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "1,2,20")]
    #[arg(value_parser = value_parser!(u64).range(1..=200))]
    milliseconds: Vec<u64>,
    /// How long each load is measured
    #[arg(long, default_value = "2", value_parser = seconds(0.01, 3600.0))]
    seconds: Duration,
    /// Also measure this etcd binary
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    #[command(flatten)]
    servers: Servers,
}

/// Prints a Markdown table.
///
/// # Errors
/// If a cluster does not start, a call fails, or the leader changes.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let programs = arguments.servers.and_etcd(&arguments.etcd);
    arguments.servers.check(&programs, DATA_BYTES)?;
    println!("{}\nLatency in round trips: the median, and p99 in parentheses\n", report::machine());
    let mut table = report::table(&HEAD);
    let outcome = arguments.milliseconds.iter().try_for_each(|&ms| {
        let round_trip = Duration::from_millis(ms);
        let cell = |tally: &Tally| {
            let [median, p99] =
                [0.5, 0.99].map(|at| tally.latency(at).div_duration_f64(round_trip));
            format!("{median:.2} ({p99:.2})")
        };
        for program in &programs {
            let rows = measure_cluster(arguments, program, round_trip)?;
            for (load, row) in ["one call", "mixed"].into_iter().zip(rows) {
                let labels = [format!("{ms} ms"), load.to_owned(), program.name().to_owned()];
                table.add_row(labels.into_iter().chain(row.iter().map(cell)));
            }
        }
        Ok(())
    });
    println!("{table}");
    outcome
}

/// The [`SHOWN`] loads, each by itself and then under the mixed load.
fn measure_cluster(
    arguments: &Arguments,
    program: &Program,
    round_trip: Duration,
) -> Result<[Vec<Tally>; 2], BenchError> {
    let options = arguments.servers.member(program.clone(), 0, &[]);
    let (mut members, _relays) = Member::start_cluster_apart(&options, 3, round_trip)?;
    members.sort_by_cached_key(|member| !member.is_leader().unwrap_or(false));
    let data = DataSet::new("/round-trips/", KEYS, [32, 256], Distribution::Uniform);
    let mut plans = Vec::new();
    for (load, per_s) in MIXED_RATES.into_iter().enumerate() {
        let operation = if load < 3 { Operation::Get } else { Operation::Put };
        let plan = Plan::new(vec![members[load % 3].endpoint()], operation, data.clone());
        plans.push(Plan { connections: 1, pacing: Pacing::Open { per_s }, ..plan });
    }
    plans[0].fill()?;
    let mut alone = Vec::new();
    for load in SHOWN {
        let plan = Plan { pacing: Pacing::Closed { outstanding: 1 }, ..plans[load].clone() };
        alone.extend(measure(&[plan], arguments.seconds)?);
    }
    let mut mixed = measure(&plans, arguments.seconds)?;
    if !members[0].is_leader()? {
        return Err(BenchError::Other("the leader changed; repeat the run on an idle host".into()));
    }
    Ok([alone, SHOWN.map(|load| std::mem::take(&mut mixed[load])).into()])
}

/// Runs some loads at the same time, until each has completed a call and `duration` has passed.
fn measure(plans: &[Plan], duration: Duration) -> Result<Vec<Tally>, BenchError> {
    let loads = plans.iter().map(|plan| plan.clone().start()).collect::<Result<Vec<_>, _>>()?;
    interrupt::sleep(duration / 8)?;
    loads.iter().for_each(|load| _ = load.begin_window());
    let mut tallies: Vec<_> = loads.iter().map(|_| Tally::default()).collect();
    while tallies.iter().any(|tally| tally.calls() == 0 && tally.failure.is_none()) {
        interrupt::sleep(duration)?;
        tallies.iter_mut().zip(&loads).for_each(|(tally, load)| tally.merge(&load.next_window()));
    }
    loads.into_iter().try_for_each(|load| load.stop().map(drop))?;
    tallies.iter().try_for_each(Tally::check).map(|()| tallies)
}
