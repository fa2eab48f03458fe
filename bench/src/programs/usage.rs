//! `corestone-bench usage`: measures how much `corestone ctl usage` delays the other clients of a member.
//! Quiet periods alternate with periods in which one measurement follows another without a pause.
//!
//! Invariant: a measurement that does not count every key fails the run.
//!
//! Source: docs/reference/bench.md.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{UsageRequest, UsageResponse};

use super::keyspaces::parse_seconds;
use crate::client::{BlockingClient, Endpoint};
use crate::cluster::check_directory;
use crate::cluster::member::{Member, MemberOptions, Program, TIMEOUT};
use crate::error::BenchError;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Tally};
use crate::{interrupt, report};

/// The disk space that a run needs, and what each key adds.
const DISK_BYTES_MIN: u64 = 512 << 20;
const DISK_BYTES_PER_KEY: u64 = 1 << 10;
const ROUNDS: u32 = 4;

/// Measure the latency of other clients while `ctl usage` runs
#[derive(Debug, Parser)]
pub struct Arguments {
    /// The number of keys
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// The length of each period
    #[arg(long, default_value = "1", value_parser = parse_seconds)]
    seconds: Duration,
    /// The corestone binary [default: the one beside this program, or in PATH]
    #[arg(long, value_name = "PATH")]
    corestone: Option<PathBuf>,
    /// Where the member keeps its data
    #[arg(long, value_name = "DIR", default_value = ".")]
    directory: PathBuf,
}

/// Prints a Markdown table.
///
/// # Errors
/// If the member does not start, a call fails, or a measurement is wrong.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    check_directory(&arguments.directory, DISK_BYTES_MIN + arguments.keys * DISK_BYTES_PER_KEY)?;
    let program = Program::corestone(arguments.corestone.clone());
    let directory = arguments.directory.clone();
    let member = Member::start(&MemberOptions { program, cores: 1, directory, flags: Vec::new() })?;
    let data = DataSet::new("/usage/", arguments.keys, [32, 256], Distribution::Uniform);
    let plan = Plan::new(vec![Endpoint::parse(&member.client_address())?], Operation::Get, data);
    plan.fill()?;
    let mut client = BlockingClient::connect(&member.client_address())?;
    client.set_timeout(TIMEOUT);

    println!("{}; {} keys\n", report::machine(), arguments.keys);
    println!(
        "| Other client | Quiet p99, us | p99 during usage, us | Ratio | One usage, ms |\n\
         |---|---|---|---|---|"
    );
    for (label, operation) in [("Get", Operation::Get), ("Put", Operation::Put)] {
        let pacing = Pacing::Closed { outstanding: 1 };
        let load =
            Plan { operation, pacing, connections: 1, threads: 1, ..plan.clone() }.start()?;
        interrupt::sleep(arguments.seconds)?;
        let (mut quiet, mut busy, mut measurements) = (Tally::default(), Tally::default(), 0);
        for _ in 0..ROUNDS {
            load.begin_window();
            interrupt::sleep(arguments.seconds)?;
            quiet.merge(&load.next_window());
            let end = Instant::now() + arguments.seconds;
            while measurements == 0 || Instant::now() < end {
                measure(&mut client, arguments.keys)?;
                measurements += 1;
            }
            busy.merge(&load.next_window());
        }
        load.stop()?;
        if let Some(failure) = quiet.failure.as_ref().or(busy.failure.as_ref()) {
            return Err(BenchError::Other(format!("a call of the other client failed: {failure}")));
        }
        let [quiet_us, busy_us] = [&quiet, &busy].map(|it| it.latency(0.99).as_secs_f64() * 1e6);
        let (ratio, usage_ms) = (busy_us / quiet_us, (busy.elapsed / measurements).as_millis());
        println!("| {label} | {quiet_us:.0} | {busy_us:.0} | {ratio:.2} | {usage_ms} |");
    }
    Ok(())
}

fn measure(client: &mut BlockingClient, keys: u64) -> Result<(), BenchError> {
    let request = UsageRequest { depth: 2, ..UsageRequest::default() };
    let usage: UsageResponse = client.call(Method::Usage.path(), &request)?;
    match usage.total.unwrap_or_default().keys {
        counted if counted == keys as i64 => Ok(()),
        counted => Err(BenchError::Other(format!("usage counted {counted} of {keys} keys"))),
    }
}
