//! `corestone-bench noisy-neighbour`: the latency of a quiet tenant while another one saturates their
//! core. The tenants are two keyspaces of corestone, or two prefixes of etcd.
//!
//! Invariants:
//! - Both servers get the same gRPC calls, and each round gets a new member.
//! - A quiet call's latency counts from the time at which it was due.
//!
//! Source: bench/README.md.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum, value_parser};
use corestone_client::KeyspaceOptions;

use super::{Goal, calls, print_figure};
use crate::affinity::{Cores, pin_to};
use crate::arguments::{Servers, seconds};
use crate::client::{BlockingClient, Security};
use crate::cluster::member::Member;
use crate::cluster::{Kind, PREFIX, Program, enable_auth};
use crate::error::BenchError;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Tally};
use crate::report;

const TENANTS: [&str; 2] = ["quiet", "noisy"];
const QUIET_PER_S: u32 = 500;
const QUIET_KEYS: u64 = 100;
/// The sizes of a key and of a value.
const SIZES_BYTES: [usize; 2] = [16, 256];
const RATIO_MAX: f64 = 5.0;

/// Measure a quiet tenant's latency beside one that saturates their core
#[derive(Debug, Parser)]
pub struct Arguments {
    /// What the noisy tenant does, one after the other
    #[arg(long, value_enum, value_delimiter = ',', default_value = "puts,lists,watches,logins")]
    noise: Vec<Noise>,
    /// The number of keys that the noisy tenant writes or lists
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u64).range(1..=10_000_000))]
    keys: u64,
    /// The length of each measured window
    #[arg(long, default_value = "3", value_parser = seconds(0.01, 3600.0))]
    seconds: Duration,
    /// How often a window alone and a window beside the noise alternate
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Also measure this etcd binary, with a prefix for each tenant
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    #[command(flatten)]
    servers: Servers,
    /// More flags for both servers, after `--`
    #[arg(last = true)]
    flags: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Noise {
    /// 1,024 puts in flight
    Puts,
    /// 16 lists of all keys in flight
    Lists,
    /// 16 puts in flight, each of which 1,000 watches receive
    Watches,
    /// 16 logins in flight
    Logins,
}

impl Noise {
    /// The operation, the calls in flight, and what is counted.
    fn load(self) -> (Operation, usize, &'static str) {
        match self {
            Noise::Puts => (Operation::Put, 1_024, "puts"),
            Noise::Lists => (Operation::List { page_keys: None }, 16, "lists"),
            Noise::Watches => (Operation::Watch { watchers: 1_000 }, 16, "watch events"),
            Noise::Logins => (Operation::Login, 16, "logins"),
        }
    }
}

/// The sums of all rounds.
#[derive(Default)]
struct Measured {
    alone: Tally,
    beside: Tally,
    noise: Tally,
    /// The member's CPU time during the noise.
    cpu: Duration,
}

/// Measures each kind of noise on each server, and prints the results.
///
/// # Errors
/// If a member does not start, or a load cannot be set up.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let programs = arguments.servers.and_etcd(&arguments.etcd);
    println!("{}; {}", arguments.servers.check(&programs, 0)?, report::machine());
    pin_to(Cores::allowed()?.of_load(1))?;
    for &noise in &arguments.noise {
        for program in &programs {
            let mut measured = Measured::default();
            for _ in 0..arguments.rounds {
                measure(arguments, program, noise, &mut measured)?;
            }
            print(program.kind(), noise, &measured);
        }
    }
    Ok(())
}

/// Adds one round to `sums`.
fn measure(
    arguments: &Arguments,
    program: &Program,
    noise: Noise,
    sums: &mut Measured,
) -> Result<(), BenchError> {
    let member = Member::start(&arguments.servers.member(program.clone(), 1, &arguments.flags))?;
    let [quiet, noisy] = prepare(&member, program.kind(), noise, arguments.keys)?;
    // A new member still prepares WAL files, which must not raise the latency alone.
    let windows = [arguments.seconds / 2, arguments.seconds];
    quiet.fill()?;
    let quiet = quiet.start()?;
    sums.alone.merge(&quiet.measure(windows, &[])?.tally);
    if noisy.operation.needs_fill() {
        noisy.fill()?;
    }
    let noisy = noisy.start_as_noise(Cores::allowed()?.of_load(1))?;
    let beside = quiet.measure(windows, &[member.process()])?;
    sums.noise.merge(&noisy.next_window());
    sums.beside.merge(&beside.tally);
    sums.cpu += beside.member_cpu.unwrap_or_default();
    quiet.stop().and(noisy.stop()).map(drop)
}

/// Sets up the tenants, and returns their loads. Only logins need authentication to be on.
fn prepare(member: &Member, kind: Kind, noise: Noise, keys: u64) -> Result<[Plan; 2], BenchError> {
    if kind == Kind::Corestone {
        calls::create(member, &TENANTS, KeyspaceOptions::default())?;
    }
    let endpoint = member.endpoint();
    let plan = |tenant, operation, keys, pacing| {
        let data =
            DataSet::new(&format!("{PREFIX}{tenant}/"), keys, SIZES_BYTES, Distribution::Uniform);
        Plan { pacing, ..Plan::new(vec![endpoint.with_keyspace(tenant)], operation, data) }
    };
    let (mixed, (operation, outstanding, _)) = (Operation::Mixed { get_percent: 50 }, noise.load());
    let mut quiet = plan(TENANTS[0], mixed, QUIET_KEYS, Pacing::Open { per_s: QUIET_PER_S });
    let mut noisy = plan(TENANTS[1], operation, keys, Pacing::Closed { outstanding });
    quiet.connections = 1;
    if noise == Noise::Logins {
        let protect = |plan: &Plan| -> Result<Security, BenchError> {
            let mut client = BlockingClient::open(&plan.endpoints[0], &plan.security)?;
            enable_auth(&mut client, &plan.security).map(|[_, user]| user)
        };
        quiet.security = protect(&quiet)?;
        noisy.security = if kind == Kind::Etcd { quiet.security.clone() } else { protect(&noisy)? };
    }
    Ok([quiet, noisy])
}

fn print(kind: Kind, noise: Noise, measured: &Measured) {
    let (Measured { alone, beside, noise: load, cpu }, (.., what)) = (measured, noise.load());
    let goal = |bound| if kind == Kind::Corestone { Goal::AtMost(bound) } else { Goal::None };
    let us = |tally: &Tally, quantile| tally.latency(quantile).as_secs_f64() * 1e6;
    let count = if noise == Noise::Watches { load.events } else { load.calls() };
    println!("\n{}: {QUIET_PER_S} puts and gets per second beside {what}", kind.name());
    for (label, value, unit) in [
        (&*format!("{what} of the noisy tenant"), count as f64 / load.elapsed.as_secs_f64(), "/s"),
        ("errors of the noisy tenant", load.failures as f64, ""),
        ("CPU of the member", 100.0 * cpu.div_duration_f64(beside.elapsed), "%"),
        ("p50 alone", us(alone, 0.5), "µs"),
        ("p50 beside the noise", us(beside, 0.5), "µs"),
        ("p99 alone", us(alone, 0.99), "µs"),
        ("p99 beside the noise", us(beside, 0.99), "µs"),
        (
            "p99 of the generator's own delay in sending",
            beside.send_delay(0.99).as_secs_f64() * 1e6,
            "µs",
        ),
    ] {
        print_figure(label, value, unit, Goal::None);
    }
    print_figure("p99, ratio", us(beside, 0.99) / us(alone, 0.99), "×", goal(RATIO_MAX));
    print_figure(
        "errors of the quiet tenant",
        (alone.failures + beside.failures) as f64,
        "",
        goal(0.0),
    );
    if let Some(failure) = beside.failure.as_ref().or(alone.failure.as_ref()) {
        println!("  one of them: {failure}");
    }
}
