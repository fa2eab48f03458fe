//! `three`: measures puts on a three-member corestone cluster and on a three-member etcd cluster.
//! It prints a Markdown table with the medians of each, and the ratios between the two.
//!
//! All three members share one CPU core, and the load generator runs on the remaining cores. Puts
//! are sent either to the leader only or to all members. CPU time per put is the sum over the three
//! processes.

use std::fmt::Write;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;

use crate::affinity::{Cores, pin_to};
use crate::client::Endpoint;
use crate::cluster::member::{Member, MemberOptions, Program, leader_of};
use crate::error::{BenchError, io_error};
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Protocol};
use crate::report::{self, median};

/// Measures puts on three members that share a core, and prints a Markdown table.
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
    /// Numbers of requests in flight, separated by commas. Each gets its own rows in the table.
    #[arg(long, value_delimiter = ',', default_value = "1,64,256")]
    clients: Vec<usize>,
    /// Directory in which to create data directories.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    directory: PathBuf,
    /// Also write the table to this file.
    #[arg(long)]
    output: Option<PathBuf>,
    /// Extra flags for every member, after `--`.
    #[arg(last = true)]
    flags: Vec<String>,
}

/// The members that clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Leader,
    All,
}

/// One load configuration.
#[derive(Clone, Copy, Debug)]
struct Case {
    protocol: Protocol,
    target: Target,
    clients: usize,
}

/// The results of one round, or the medians over all rounds.
#[derive(Clone, Copy, Debug)]
struct Summary {
    per_s: f64,
    p50_us: f64,
    p99_us: f64,
    cpu_us: f64,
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
        "{}. Three members on one core, load on the rest; puts, 16 B keys of {KEYS}, 256 B values; \
         medians of {} rounds of {} s.\n\n{TABLE_HEAD}",
        report::machine(),
        arguments.rounds,
        arguments.seconds
    );
    for case in cases(&arguments.clients) {
        let mut rounds: [Vec<Summary>; 2] = [Vec::new(), Vec::new()];
        for round in 0..arguments.rounds as usize {
            rounds[0].push(measure(arguments, case, round, &corestone)?);
            if let (Some(etcd), Protocol::Grpc) = (&etcd, case.protocol) {
                rounds[1].push(measure(arguments, case, round, etcd)?);
            }
        }
        let [ours, theirs] = rounds.map(|rounds| medians(&rounds));
        let lines = table.len();
        write_rows(&mut table, case, ours.expect("corestone is always measured"), theirs);
        eprint!("{}", &table[lines..]);
    }
    println!("{table}");
    match &arguments.output {
        None => Ok(()),
        Some(path) => std::fs::write(path, table).map_err(io_error("writing the table")),
    }
}

/// The gRPC cases run against both servers, and the binary-protocol cases only against corestone.
fn cases(clients: &[usize]) -> Vec<Case> {
    let mut cases = Vec::new();
    for protocol in [Protocol::Grpc, Protocol::Binary] {
        for target in [Target::Leader, Target::All] {
            let case = |&clients: &usize| Case { protocol, target, clients };
            cases.extend(clients.iter().map(case));
        }
    }
    cases
}

/// Measures one round. Leadership may move shortly after start-up, so a leader-only round is
/// repeated if the leader changed during it.
fn measure(
    arguments: &Arguments,
    case: Case,
    round: usize,
    program: &Program,
) -> Result<Summary, BenchError> {
    for _ in 0..ATTEMPTS_MAX {
        if let Some(summary) = measure_once(arguments, case, round, program)? {
            return Ok(summary);
        }
    }
    Err(BenchError::Member("the leader changed during every attempt at a round".to_owned()))
}

fn measure_once(
    arguments: &Arguments,
    case: Case,
    round: usize,
    program: &Program,
) -> Result<Option<Summary>, BenchError> {
    let cores = Cores::allowed()?;
    let options = MemberOptions {
        program: program.clone(),
        cores: 1,
        directory: arguments.directory.clone(),
        flags: arguments.flags.clone(),
    };
    let members = Member::start_cluster(&options, MEMBERS)?;
    pin_to(cores.of_load(1))?;
    let leader = leader_of(&members)?;
    let loaded = match case.target {
        Target::Leader => vec![&members[leader]],
        // A single client uses only the first member, so rotate the order by round, starting with
        // the leader.
        Target::All => (0..MEMBERS).map(|at| &members[(leader + round + at) % MEMBERS]).collect(),
    };
    let address = |member: &Member| match case.protocol {
        Protocol::Grpc => member.client_address(),
        Protocol::Binary => member.binary_address().expect("corestone has a binary port"),
    };
    let addresses: Vec<String> = loaded.into_iter().map(address).collect();
    let connections = match case.protocol {
        Protocol::Grpc => GRPC_CONNECTIONS,
        Protocol::Binary => BINARY_CONNECTIONS,
    };
    let endpoints =
        addresses.iter().map(|address| Endpoint::parse(address)).collect::<Result<_, _>>()?;
    let data = DataSet::new("three/", KEYS, [16, 256], Distribution::Uniform);
    let plan = Plan {
        protocol: case.protocol,
        connections: connections.min(case.clients),
        pacing: Pacing::Closed { outstanding: case.clients },
        ..Plan::new(endpoints, Operation::Put, data)
    };
    let processes: Vec<u32> = members.iter().map(Member::process).collect();
    let windows = [Duration::from_secs(1), Duration::from_secs_f64(arguments.seconds)];
    let outcome = plan.run(windows, &processes)?;
    if let Some(failure) = outcome.tally.failure {
        return Err(BenchError::Call(failure));
    }
    if matches!(case.target, Target::Leader) && leader_of(&members)? != leader {
        return Ok(None);
    }
    let us = |part| outcome.tally.latency(part).as_secs_f64() * 1e6;
    Ok(Some(Summary {
        per_s: outcome.per_s(),
        p50_us: us(0.5),
        p99_us: us(0.99),
        cpu_us: outcome.cpu_us().expect("the processes are known"),
    }))
}

fn medians(rounds: &[Summary]) -> Option<Summary> {
    let of = |field: fn(&Summary) -> f64| median(rounds.iter().map(field).collect());
    (!rounds.is_empty()).then(|| Summary {
        per_s: of(|round| round.per_s),
        p50_us: of(|round| round.p50_us),
        p99_us: of(|round| round.p99_us),
        cpu_us: of(|round| round.cpu_us),
    })
}

fn write_rows(table: &mut String, case: Case, ours: Summary, theirs: Option<Summary>) {
    let target = match case.target {
        Target::Leader => "the leader",
        Target::All => "all members",
    };
    let protocol = format!("{:?}", case.protocol).to_lowercase();
    let title = format!("{protocol}, {} calls through {target}", case.clients);
    let mut row = |name: &str, summary: Summary| {
        writeln!(
            table,
            "| {title} | {name} | {:.0} | {:.0} | {:.0} | {:.1} |",
            summary.per_s, summary.p50_us, summary.p99_us, summary.cpu_us
        )
        .expect("writing to a String cannot fail");
    };
    row("corestone", ours);
    let Some(theirs) = theirs else { return };
    row("etcd", theirs);
    writeln!(
        table,
        "| {title} | gain | **{:.2} x** | **{:.2} x** | **{:.2} x** | **{:.2} x** |",
        ours.per_s / theirs.per_s,
        theirs.p50_us / ours.p50_us,
        theirs.p99_us / ours.p99_us,
        theirs.cpu_us / ours.cpu_us
    )
    .expect("writing to a String cannot fail");
}

const MEMBERS: usize = 3;
/// The maximum number of attempts per round.
const ATTEMPTS_MAX: usize = 5;
const KEYS: u64 = 100_000;
/// The maximum number of connections. There are never more connections than clients.
const GRPC_CONNECTIONS: usize = 15;
const BINARY_CONNECTIONS: usize = 6;

const TABLE_HEAD: &str = "\
| puts | server | ops/s | p50 us | p99 us | cpu of all us/put |
|---|---|---|---|---|---|
";
