//! `corestone-bench usage`: measures how much `corestone ctl usage` delays the other clients of a member.
//! Quiet periods alternate with periods in which one measurement follows another without a pause.
//!
//! Invariant: a measurement that does not count every key fails the run.
//!
//! Source: bench/README.md.

use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{UsageRequest, UsageResponse};

use crate::arguments::{Servers, seconds};
use crate::client::BlockingClient;
use crate::cluster::member::{Member, TIMEOUT};
use crate::error::BenchError;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Tally};
use crate::{interrupt, report};

/// The disk space that each key adds to a run.
const DISK_BYTES_PER_KEY: u64 = 1 << 10;
const ROUNDS: u32 = 4;

/// Measure the latency of other clients while `ctl usage` runs
#[derive(Debug, Parser)]
pub struct Arguments {
    /// The number of keys
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// The length of each period
    #[arg(long, default_value = "1", value_parser = seconds(0.01, 3600.0))]
    seconds: Duration,
    #[command(flatten)]
    servers: Servers,
}

/// Prints a Markdown table.
///
/// # Errors
/// If the member does not start, a call fails, or a measurement is wrong.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let servers = &arguments.servers;
    servers.check(&[servers.corestone()], arguments.keys * DISK_BYTES_PER_KEY)?;
    let member = Member::start(&servers.member(servers.corestone(), 1, &[]))?;
    let data = DataSet::new("/usage/", arguments.keys, [32, 256], Distribution::Uniform);
    let plan = Plan::new(vec![member.endpoint()], Operation::Get, data);
    plan.fill()?;
    let mut client = member.client()?;
    client.set_timeout(TIMEOUT);

    println!("{}; {} keys\n", report::machine(), arguments.keys);
    let mut table = report::table(&[
        "Other client",
        "Quiet p99, us",
        "p99 during usage, us",
        "Ratio",
        "One usage, ms",
    ]);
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
        quiet.check().and(busy.check())?;
        let [quiet_us, busy_us] = [&quiet, &busy].map(|it| it.latency(0.99).as_secs_f64() * 1e6);
        let (ratio, usage_ms) = (busy_us / quiet_us, (busy.elapsed / measurements).as_millis());
        table.add_row([
            label,
            &format!("{quiet_us:.0}"),
            &format!("{busy_us:.0}"),
            &format!("{ratio:.2}"),
            &usage_ms.to_string(),
        ]);
    }
    println!("{table}");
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
