//! `compare`: runs the same loads against one corestone member and one etcd member, and prints a
//! Markdown table of medians and their ratios.
//!
//! The two servers alternate within each case, so that noise on the machine affects both.

use std::fmt::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;

use crate::affinity::{Cores, pin_to};
use crate::client::Endpoint;
use crate::cluster::member::{Member, MemberOptions, Program};
use crate::error::{BenchError, io_error};
use crate::floor::FloorProbe;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Protocol};
use crate::report::{self, median};

/// Runs the same loads on corestone and etcd, and prints a Markdown table.
#[derive(Debug, Parser)]
pub struct Arguments {
    /// Path of an etcd binary to compare with.
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Path of the corestone binary [default: the one next to this program].
    #[arg(long)]
    program: Option<PathBuf>,
    /// Number of times each case is measured.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Measured duration of each run, in seconds.
    #[arg(long, default_value_t = 4.0)]
    seconds: f64,
    /// Directory in which to create data directories.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    directory: PathBuf,
    /// Also write the table to this file.
    #[arg(long)]
    output: Option<PathBuf>,
}

/// One load configuration.
#[derive(Clone, Copy, Debug)]
struct Case {
    operation: Operation,
    protocol: Protocol,
    clients: usize,
    connections: usize,
}

const fn case(
    operation: Operation,
    protocol: Protocol,
    [clients, connections]: [usize; 2],
) -> Case {
    Case { operation, protocol, clients, connections }
}

use Operation::{Get, Put, Swap};
use Protocol::{Binary, Grpc};

/// The gRPC cases run against both servers, and the binary-protocol cases only against corestone.
const CASES: [Case; 12] = [
    case(Put, Grpc, [1, 1]),
    case(Put, Grpc, [64, 16]),
    case(Put, Grpc, [256, 16]),
    case(Get, Grpc, [64, 16]),
    case(Swap, Grpc, [64, 16]),
    case(Put, Binary, [1, 1]),
    case(Put, Binary, [64, 4]),
    case(Put, Binary, [256, 4]),
    case(Put, Binary, [256, 256]),
    case(Get, Binary, [64, 4]),
    case(Get, Binary, [256, 4]),
    case(Swap, Binary, [64, 4]),
];

/// The results of one round, or the medians over all rounds.
#[derive(Clone, Copy, Debug)]
struct Summary {
    per_s: f64,
    p50_us: f64,
    p99_us: f64,
    cpu_us: f64,
    floor_us: f64,
}

/// Runs the measurements and prints their results.
///
/// # Errors
/// If a member does not start or a request fails.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let corestone = arguments.program.clone().map(Program::Corestone);
    let corestone = corestone.map_or_else(Program::sibling, Ok)?;
    let etcd = arguments.etcd.clone().map(Program::Etcd);
    let mut table = format!(
        "{}. Member on one core, load on the rest; 16 B keys of 100,000, 256 B values; medians of \
         {} rounds of {} s.\n\n{TABLE_HEAD}",
        report::machine(),
        arguments.rounds,
        arguments.seconds
    );
    for case in CASES {
        let mut rounds: [Vec<Summary>; 2] = [Vec::new(), Vec::new()];
        for _ in 0..arguments.rounds {
            rounds[0].push(measure(arguments, case, &corestone)?);
            if let (Some(etcd), Protocol::Grpc) = (&etcd, case.protocol) {
                rounds[1].push(measure(arguments, case, etcd)?);
            }
        }
        let [ours, theirs] = rounds.map(|rounds| medians(&rounds));
        let ours = ours.expect("corestone is measured in every case");
        let lines = table.len();
        write_rows(&mut table, case, ours, theirs);
        eprint!("{}", &table[lines..]);
    }
    println!("{table}");
    match &arguments.output {
        None => Ok(()),
        Some(path) => std::fs::write(path, table).map_err(io_error("writing the table")),
    }
}

fn measure(arguments: &Arguments, case: Case, program: &Program) -> Result<Summary, BenchError> {
    let cores = Cores::allowed()?;
    let options = MemberOptions {
        program: program.clone(),
        cores: 1,
        directory: arguments.directory.clone(),
        flags: Vec::new(),
    };
    let member = Member::start(&options)?;
    pin_to(cores.of_load(1))?;
    let address = match case.protocol {
        Protocol::Grpc => member.client_address(),
        Protocol::Binary => member.binary_address().expect("corestone has a binary port"),
    };
    let endpoints = vec![Endpoint::parse(&address)?];
    let data = DataSet::new("compare/", KEYS, [16, 256], Distribution::Uniform);
    let plan = Plan {
        protocol: case.protocol,
        connections: case.connections,
        pacing: Pacing::Closed { outstanding: case.clients },
        ..Plan::new(endpoints, case.operation, data)
    };
    if case.operation == Operation::Get {
        plan.fill()?;
    }
    let probe = FloorProbe::new(&arguments.directory, cores.of_member(1), cores.of_load(1))?;
    let floor = probe.measure(FLOOR_SAMPLES)?;
    let windows = [Duration::from_secs(1), Duration::from_secs_f64(arguments.seconds)];
    let outcome = plan.run(windows, &[member.process()])?;
    if let Some(failure) = outcome.tally.failure {
        return Err(BenchError::Call(failure));
    }
    let us = |part| outcome.tally.latency(part).as_secs_f64() * 1e6;
    Ok(Summary {
        per_s: outcome.per_s(),
        p50_us: us(0.5),
        p99_us: us(0.99),
        cpu_us: outcome.cpu_us().unwrap_or(f64::NAN),
        floor_us: floor.sum().as_secs_f64() * 1e6,
    })
}

fn medians(rounds: &[Summary]) -> Option<Summary> {
    let of = |field: fn(&Summary) -> f64| median(rounds.iter().map(field).collect());
    (!rounds.is_empty()).then(|| Summary {
        per_s: of(|round| round.per_s),
        p50_us: of(|round| round.p50_us),
        p99_us: of(|round| round.p99_us),
        cpu_us: of(|round| round.cpu_us),
        floor_us: of(|round| round.floor_us),
    })
}

fn write_rows(table: &mut String, case: Case, ours: Summary, theirs: Option<Summary>) {
    let operation = match case.operation {
        Swap => "txn".to_owned(),
        other => format!("{other:?}"),
    };
    let title =
        format!("{operation}, {:?}, {} calls on {}", case.protocol, case.clients, case.connections);
    let title = title.to_lowercase();
    let mut row = |name: &str, per_s: String, rest: [String; 4]| {
        let [p50, p99, cpu, floor] = rest;
        writeln!(table, "| {title} | {name} | {per_s} | {p50} | {p99} | {cpu} | {floor} |")
            .expect("writing to a String cannot fail");
    };
    let mut summary = |name: &str, summary: Summary| {
        let rest = [summary.p50_us, summary.p99_us, summary.cpu_us, summary.floor_us];
        let rest = rest.map(|field| format!("{field:.1}"));
        row(name, format!("{:.0}", summary.per_s), rest);
    };
    summary("corestone", ours);
    let Some(theirs) = theirs else { return };
    summary("etcd", theirs);
    let ratio = |part: f64, whole: f64| format!("**{:.2} x**", part / whole);
    let rest = [
        ratio(theirs.p50_us, ours.p50_us),
        ratio(theirs.p99_us, ours.p99_us),
        ratio(theirs.cpu_us, ours.cpu_us),
        String::new(),
    ];
    row("gain", ratio(ours.per_s, theirs.per_s), rest);
}

const KEYS: u64 = 100_000;
const FLOOR_SAMPLES: u64 = 500;

const TABLE_HEAD: &str = "\
| load | server | ops/s | p50 us | p99 us | server cpu us/op | floor us |
|---|---|---|---|---|---|---|
";
