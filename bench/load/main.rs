//! `load`: sends one workload to one member, and prints throughput, latency and server CPU time on
//! one line. With one client, it also measures the lowest latency that the disk and the network
//! allow (see [`bench::floor`]).
//!
//! Unless `--address` names a running member, `load` starts a member with an empty data directory.
//! The server binary is the `corestone` in the same directory as `load`, unless `--program` or
//! `--etcd` names another. The member is pinned to `--cores` cores, and the load generator runs on
//! the remaining cores.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use bench::affinity::{Cores, pin_to};
use bench::error::BenchError;
use bench::floor::{Floor, FloorProbe};
use bench::load::{Operation, Pacing, Plan, Protocol, Running};
use bench::member::{Member, MemberOptions, Program};
use bench::report::{self, median};
use bench::workload::{KeyOrder, Workload};
use clap::Parser;

#[derive(Debug, Parser)]
#[command(about = "Runs one load on one member, and prints throughput and latency.")]
struct Arguments {
    /// Client protocol.
    #[arg(long, value_enum, default_value_t = Protocol::Grpc)]
    protocol: Protocol,
    /// Type of request.
    #[arg(long, value_enum, default_value_t = Operation::Put)]
    operation: Operation,
    /// Number of requests in flight, over all connections.
    #[arg(long, default_value_t = 256)]
    clients: usize,
    /// Number of connections, at most one per client [default: 16 for gRPC, 4 for binary].
    #[arg(long)]
    connections: Option<usize>,
    /// Send this many requests per second, instead of keeping `--clients` requests in flight.
    #[arg(long)]
    rate: Option<u32>,
    /// Measured duration, in seconds.
    #[arg(long, default_value_t = 5.0)]
    seconds: f64,
    /// Warm-up time before the measurement, in seconds.
    #[arg(long, default_value_t = 1.0)]
    warmup_seconds: f64,
    /// Number of distinct keys.
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    /// Key size in bytes.
    #[arg(long, default_value_t = 16)]
    key_bytes: usize,
    /// Value size in bytes.
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Use the running member at this `host:port` (the port of `--protocol`) instead of starting
    /// one.
    #[arg(long)]
    address: Option<String>,
    /// Process ID of the member at `--address`, for measuring its CPU time.
    #[arg(long)]
    pid: Option<u32>,
    /// Path of the corestone binary [default: the one next to this program].
    #[arg(long)]
    program: Option<PathBuf>,
    /// Start this etcd binary instead of corestone.
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Number of cores for the started member; 0 means all.
    #[arg(long, default_value_t = 1)]
    cores: usize,
    /// Directory in which to create the member's data directory.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    directory: PathBuf,
    /// Do not measure the latency floor (one durable write plus one loopback round trip).
    #[arg(long)]
    no_floor: bool,
    /// Extra flags for the member, after `--`.
    #[arg(last = true)]
    flags: Vec<String>,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(line) => {
            println!("{line}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("load: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<String, BenchError> {
    let cores = Cores::allowed()?;
    let member = maybe_start(arguments)?;
    pin_to(cores.of_load(arguments.cores))?;
    let (address, process) = match &member {
        None => (
            arguments.address.clone().expect("--address is set if no member was started"),
            arguments.pid,
        ),
        Some(member) => {
            let address = match arguments.protocol {
                Protocol::Grpc => member.client_address(),
                Protocol::Binary => member.binary_address().ok_or_else(|| {
                    BenchError::Usage("etcd has no binary protocol; use --protocol=grpc".to_owned())
                })?,
            };
            (address, Some(member.process()))
        }
    };
    let plan = plan_of(arguments, address);
    if arguments.operation != Operation::Put {
        fill(&plan)?;
    }
    let has_floor = plan.pacing == Pacing::Closed { outstanding: 1 } && !arguments.no_floor;
    let (theirs, ours) = (cores.of_member(arguments.cores), cores.of_load(arguments.cores));
    let probe =
        has_floor.then(|| FloorProbe::new(&arguments.directory, theirs, ours)).transpose()?;
    let seconds = [arguments.warmup_seconds, arguments.seconds].map(Duration::from_secs_f64);
    let running = plan.start()?;
    let line = running.measure(seconds, process.as_slice()).and_then(|outcome| {
        let floor = probe.map(|probe| against_floor(&running, &probe)).transpose()?;
        Ok(format!("{}: {}{}", title(arguments), report::line(&outcome), floor.unwrap_or_default()))
    });
    // If the load failed, report its error rather than the fact that it ended early.
    running.stop()?;
    line
}

/// Alternates short measurements of the load and of the floor, and formats the medians.
///
/// A shared disk's speed can change by half within seconds, so a floor measured before or after the
/// load would not be comparable.
fn against_floor(running: &Running, probe: &FloorProbe<'_>) -> Result<String, BenchError> {
    let mut turns = Vec::with_capacity(TURNS);
    for _ in 0..TURNS {
        let floor = running.pause_for(|| probe.measure(TURN_SAMPLES))?;
        let tally = running.measure([Duration::ZERO, TURN_TIME], &[])?.tally;
        // A turn may complete no request if requests take longer than the turn.
        turns.extend((0 < tally.calls()).then(|| (tally.latency(0.5), floor)));
    }
    if turns.is_empty() {
        return Err(BenchError::Call(
            "no request completed while the floor was being measured".to_owned(),
        ));
    }
    let describe = |of: fn(&Floor) -> Duration| {
        let times = turns.iter().map(|(_, floor)| of(floor).as_secs_f64());
        let multiples = turns.iter().map(|(p50, floor)| p50.div_duration_f64(of(floor)));
        let time = Duration::from_secs_f64(median(times.collect()));
        format!("{} (p50 is {:.2} x)", report::us(time), median(multiples.collect()))
    };
    let (floor, echo) = (describe(Floor::sum), describe(|floor| floor.writing_echo));
    Ok(format!("; in turn with it: floor {floor}, an echo that writes {echo}"))
}

fn maybe_start(arguments: &Arguments) -> Result<Option<Member>, BenchError> {
    if arguments.address.is_some() {
        return Ok(None);
    }
    let program = match (&arguments.program, &arguments.etcd) {
        (None, None) => Program::sibling()?,
        (Some(path), None) => Program::Corestone(path.clone()),
        (None, Some(path)) => Program::Etcd(path.clone()),
        (Some(_), Some(_)) => {
            return Err(BenchError::Usage("pass either --program or --etcd, not both".to_owned()));
        }
    };
    let options = MemberOptions {
        program,
        cores: arguments.cores,
        directory: arguments.directory.clone(),
        flags: arguments.flags.clone(),
    };
    Member::start(&options).map(Some)
}

fn plan_of(arguments: &Arguments, address: String) -> Plan {
    let sizes = [arguments.key_bytes, arguments.value_bytes];
    let usual = match arguments.protocol {
        Protocol::Grpc => 16,
        Protocol::Binary => 4,
    };
    let connections = arguments.connections.unwrap_or(usual).clamp(1, arguments.clients.max(1));
    let closed = Pacing::Closed { outstanding: arguments.clients };
    Plan {
        protocol: arguments.protocol,
        addresses: vec![address],
        operation: arguments.operation,
        workload: Workload::new("bench/", arguments.keys, sizes, KeyOrder::Random),
        connections,
        pacing: arguments.rate.map_or(closed, |per_s| Pacing::Open { per_s }),
        calls: None,
    }
}

/// Writes every key once, so that reads find a value.
fn fill(plan: &Plan) -> Result<(), BenchError> {
    let fill = Plan {
        operation: Operation::Put,
        workload: plan.workload.ordered(KeyOrder::Ascending),
        pacing: Pacing::Closed { outstanding: 256.max(plan.connections) },
        calls: Some(plan.workload.keys()),
        ..plan.clone()
    };
    let tally = fill.start()?.join()?;
    match tally.failure {
        None => Ok(()),
        Some(text) => Err(BenchError::Call(text)),
    }
}

fn title(arguments: &Arguments) -> String {
    let loops = match arguments.rate {
        None => format!("{} clients", arguments.clients),
        Some(rate) => format!("{rate}/s"),
    };
    format!("{:?} {:?}, {loops}", arguments.operation, arguments.protocol).to_lowercase()
}

/// The number of turns, the floor samples per turn, and the duration of the load per turn.
const TURNS: usize = 60;
const TURN_SAMPLES: u64 = 60;
const TURN_TIME: Duration = Duration::from_millis(30);
