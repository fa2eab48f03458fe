//! `load`: runs one workload, and prints throughput, latency and server CPU time on one line. With
//! one client, it also measures the lowest latency that the disk and the network allow (see
//! [`crate::floor`]).
//!
//! Unless `--address` names running members, `load` starts members with empty data directories.
//! The server binary is the `corestone` in the same directory as this program, unless `--corestone` or
//! `--etcd` names another. The members are pinned to `--cores` cores, and the load generator runs on
//! the remaining cores. On running members, the keys stay, so that a later run can skip the fill.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;

use crate::affinity::{Cores, pin_to};
use crate::arguments::{Servers, members, seconds, tick};
use crate::client::{Endpoint, SecurityFlags};
use crate::cluster::member::{Member, Program, leader_of};
use crate::cluster::raise_file_limit;
use crate::error::BenchError;
use crate::floor::{Floor, FloorProbe};
use crate::host::is_stolen;
use crate::load::{
    DataSet, Distribution, KUBERNETES_OBJECT_SIZES_BYTES, Operation, Outcome, Pacing, Plan,
    Protocol, Running,
};
use crate::report;
use crate::statistics::median;

/// The command line.
#[derive(Debug, clap::Parser)]
#[command(about = "Runs one workload, and prints throughput and latency.")]
pub struct Arguments {
    /// Client protocol.
    #[arg(long, value_enum, default_value_t = Protocol::Grpc)]
    protocol: Protocol,
    /// What one call does.
    #[arg(long, value_enum, default_value_t = OperationName::Put)]
    operation: OperationName,
    /// Number of calls in flight, over all connections [default: 256; 4 for lists].
    #[arg(long)]
    clients: Option<usize>,
    /// Number of connections, at most one per client [default: 16 for gRPC, 4 for binary].
    #[arg(long)]
    connections: Option<usize>,
    /// Make this many calls per second, instead of keeping `--clients` calls in flight [default for
    /// watch: 200].
    #[arg(long)]
    rate: Option<u32>,
    /// At a fixed rate, send the calls of each such time together, such as 1ms.
    #[arg(long, value_parser = tick)]
    tick: Option<Duration>,
    /// Number of generator threads [default: one for each core that the member does not use].
    #[arg(long)]
    threads: Option<usize>,
    /// Measured duration, in seconds.
    #[arg(long, default_value = "5", value_parser = seconds(0.0, 1e7))]
    seconds: Duration,
    /// Warm-up time before the measurement, in seconds.
    #[arg(long, default_value = "1", value_parser = seconds(0.0, 1e7))]
    warmup_seconds: Duration,
    /// Number of distinct keys [default: 100000; 10000 for kubernetes].
    #[arg(long)]
    keys: Option<u64>,
    /// Key size in bytes. It is raised if the prefix and a key's number do not fit.
    #[arg(long, default_value_t = 16)]
    key_bytes: usize,
    /// Value size in bytes, or a range MIN-MAX [default: 256; 1024-16384 for kubernetes].
    #[arg(long, value_parser = sizes)]
    value_bytes: Option<RangeInclusive<usize>>,
    /// How calls choose their keys.
    #[arg(long, value_enum, default_value_t = Distribution::Uniform)]
    distribution: Distribution,
    /// Prefix of every key that is written.
    #[arg(long, default_value = "bench/")]
    prefix: String,
    /// Do not write the keys first, because an earlier run has left them at `--address`.
    #[arg(long, requires = "address")]
    no_fill: bool,
    /// For mixed: the share of gets.
    #[arg(long, default_value_t = 80)]
    get_percent: u8,
    /// For paged-list: the number of keys in a page.
    #[arg(long, default_value_t = 500)]
    page_keys: u32,
    /// For watch: the number of watchers, which share `--connections`.
    #[arg(long, default_value_t = 1000)]
    watchers: usize,
    /// For lock: the number of locks that the clients contend for.
    #[arg(long, default_value_t = 1)]
    locks: usize,
    /// For kubernetes: compact the whole store at this interval; 0 means never [default: 2; never
    /// with `--address`].
    #[arg(long, value_parser = seconds(0.0, 1e7))]
    compact_seconds: Option<Duration>,
    /// Meanwhile, let this many more clients list `--listed-keys` keys, each in one response.
    #[arg(long, default_value_t = 0)]
    listers: usize,
    /// The number of keys of 1 KiB that `--listers` list.
    #[arg(long, default_value_t = 100_000)]
    listed_keys: u64,
    /// Use running members instead of starting one: URLs or `host:port` (the port of `--protocol`),
    /// separated by commas.
    #[arg(long, value_delimiter = ',')]
    address: Vec<Endpoint>,
    /// Process IDs of the members at `--address`, for measuring their CPU time.
    #[arg(long, value_delimiter = ',')]
    pid: Vec<u32>,
    #[command(flatten)]
    security: SecurityFlags,
    /// Start this etcd binary instead of corestone.
    #[arg(long, conflicts_with = "corestone")]
    etcd: Option<PathBuf>,
    /// Number of members to start, 1 or 3. Connections are spread over them, beginning with the leader.
    #[arg(long, default_value_t = 1, value_parser = members, conflicts_with = "address")]
    members: usize,
    /// Number of cores that the started members share; 0 means all.
    #[arg(long, default_value_t = 1)]
    cores: usize,
    #[command(flatten)]
    servers: Servers,
    /// Do not measure the latency floor (one durable write plus one loopback round trip).
    #[arg(long)]
    no_floor: bool,
    /// Extra flags for the member, after `--`.
    #[arg(last = true)]
    flags: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum OperationName {
    /// Write one key.
    Put,
    /// Read one key, linearizably.
    Get,
    /// Read one key from the member's own state.
    SerializableGet,
    /// Compare-and-swap: write a key if its revision is unchanged, otherwise read it.
    #[value(alias = "swap")]
    Txn,
    /// Gets and puts.
    Mixed,
    /// List all keys in one response.
    List,
    /// List all keys in pages.
    PagedList,
    /// Write one key that all watchers watch. Latencies are those of the events.
    Watch,
    /// Grant a lease, write a key with it, keep it alive and revoke it.
    Lease,
    /// Acquire a contended lock, write a key and release the lock.
    Lock,
    /// One request of a mix like that of Kubernetes' API server.
    Kubernetes,
}

/// Runs the load and prints its line.
///
/// # Errors
/// If the arguments are invalid, the member cannot be started or reached, or the load fails.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let cores = Cores::allowed()?;
    let (theirs, ours) = (cores.of_member(arguments.cores), cores.of_load(arguments.cores));
    let mut plan = arguments.plan(ours.len())?;
    raise_file_limit(plan.connections.saturating_add(arguments.listers))?;
    let members = maybe_start(arguments)?;
    pin_to(ours)?;
    let mut processes = if members.is_empty() { arguments.pid.clone() } else { Vec::new() };
    for member in &members {
        plan.endpoints.push(match arguments.protocol {
            Protocol::Grpc => member.endpoint(),
            Protocol::Binary => member.binary_endpoint().ok_or_else(|| {
                BenchError::Usage("etcd has no binary protocol; use --protocol=grpc".to_owned())
            })?,
        });
        processes.push(member.process());
    }
    plan.check()?;
    let lists = (0 < arguments.listers).then(|| arguments.lists_beside(&plan));
    if !arguments.no_fill {
        if plan.operation.needs_fill() || plan.operation == Operation::Swap {
            plan.fill()?;
        }
        lists.iter().try_for_each(Plan::fill)?;
    }
    let is_one_request =
        matches!(plan.operation, Operation::Put | Operation::Get | Operation::Swap);
    let has_floor = is_one_request
        && plan.pacing == Pacing::Closed { outstanding: 1 }
        && lists.is_none()
        && !arguments.no_floor;
    let probe = has_floor
        .then(|| FloorProbe::new(&arguments.servers.directory, theirs, ours))
        .transpose()?;
    let title = title(arguments.operation, &plan);
    let lists = lists.map(Plan::start).transpose()?;
    let running = plan.start()?;
    let windows = [arguments.warmup_seconds, arguments.seconds];
    let line = running.measure(windows, &processes).and_then(|outcome| {
        let floor = probe.map(|probe| against_floor(&running, &probe)).transpose()?;
        Ok(format!("{title}: {}{}", describe(&outcome), floor.unwrap_or_default()))
    });
    let listed = lists.as_ref().map(Running::end_window);
    // If the load failed, report its error rather than the fact that it ended early.
    running.stop()?;
    lists.map(Running::stop).transpose()?;
    let beside = listed.map(|tally| {
        let outcome = Outcome { elapsed: tally.elapsed, tally, member_cpu: None };
        format!("; beside it, {} listers: {}", arguments.listers, describe(&outcome))
    });
    println!("{}{}", line?, beside.unwrap_or_default());
    Ok(())
}

impl Arguments {
    /// The plan for `--address`, with `cores` cores for the generator.
    fn plan(&self, cores: usize) -> Result<Plan, BenchError> {
        let security = self.security.load()?;
        if self.address.is_empty() && (security.has_tls() || security.user().is_some()) {
            return Err(BenchError::Usage("the TLS and user flags need --address".to_owned()));
        }
        let operation = self.operation();
        let (keys, sizes) = match operation {
            Operation::Kubernetes { .. } => (10_000, KUBERNETES_OBJECT_SIZES_BYTES),
            _ => (100_000, 256..=256),
        };
        let keys = self.keys.unwrap_or(keys);
        let data = DataSet::new(&self.prefix, keys, [self.key_bytes, 0], self.distribution)
            .with_value_sizes(self.value_bytes.clone().unwrap_or(sizes));
        let is_watch = matches!(operation, Operation::Watch { .. });
        let is_list = matches!(operation, Operation::List { .. });
        let clients = self.clients.unwrap_or(if is_list { 4 } else { 256 });
        let rate = self.rate.or((is_watch && self.clients.is_none()).then_some(200));
        let connections_max = match (rate, self.clients) {
            _ if is_watch => self.watchers,
            (Some(_), None) => usize::MAX,
            _ => clients,
        };
        let connections = self.connections.unwrap_or(match self.protocol {
            Protocol::Grpc => 16,
            Protocol::Binary => 4,
        });
        Ok(Plan {
            security,
            protocol: self.protocol,
            connections: connections.clamp(1, connections_max.max(1)),
            pacing: rate
                .map_or(Pacing::Closed { outstanding: clients }, |per_s| Pacing::Open { per_s }),
            tick: self.tick,
            threads: self.threads.unwrap_or(cores),
            ..Plan::new(self.address.clone(), operation, data)
        })
    }

    fn operation(&self) -> Operation {
        match self.operation {
            OperationName::Put => Operation::Put,
            OperationName::Get => Operation::Get,
            OperationName::SerializableGet => Operation::SerializableGet,
            OperationName::Txn => Operation::Swap,
            OperationName::Mixed => Operation::Mixed { get_percent: self.get_percent },
            OperationName::List => Operation::List { page_keys: None },
            OperationName::PagedList => Operation::List { page_keys: Some(self.page_keys) },
            OperationName::Watch => Operation::Watch { watchers: self.watchers },
            OperationName::Lease => Operation::Lease,
            OperationName::Lock => Operation::Lock { locks: self.locks },
            OperationName::Kubernetes => {
                // A compaction affects every client of a store, so a running one must opt in.
                let usual = self.address.is_empty().then_some(Duration::from_secs(2));
                let compact_every = self.compact_seconds.or(usual).filter(|time| !time.is_zero());
                Operation::Kubernetes { compact_every }
            }
        }
    }

    fn lists_beside(&self, plan: &Plan) -> Plan {
        let (prefix, sizes) = (format!("{}listed/", self.prefix), [self.key_bytes, 1024]);
        Plan {
            operation: Operation::List { page_keys: None },
            data: DataSet::new(&prefix, self.listed_keys, sizes, Distribution::Uniform),
            connections: self.listers,
            pacing: Pacing::Closed { outstanding: self.listers },
            ..plan.clone()
        }
    }
}

fn sizes(text: &str) -> Result<RangeInclusive<usize>, &'static str> {
    let (least, most) = text.split_once('-').unwrap_or((text, text));
    let sizes = least.parse().ok().zip(most.parse().ok()).map(|(least, most)| least..=most);
    sizes.ok_or("expected a number of bytes, or a range such as 1024-16384")
}

fn title(name: OperationName, plan: &Plan) -> String {
    let name = name.to_possible_value().expect("no operation is hidden");
    let loops = match plan.pacing {
        Pacing::Closed { outstanding } => format!("{outstanding} clients"),
        Pacing::Open { per_s } => format!("{per_s}/s"),
    };
    format!("{} {}, {loops}", name.get_name(), plan.protocol)
}

fn describe(outcome: &Outcome) -> String {
    let (tally, seconds) = (&outcome.tally, outcome.elapsed.as_secs_f64());
    let mut line = report::line(outcome);
    if 0 < tally.events {
        line += &format!(", {:.0} events/s", tally.events as f64 / seconds);
    }
    if 0 < tally.received_bytes {
        line += &format!(", received {:.1} MB/s", tally.received_bytes as f64 / 1e6 / seconds);
    }
    line += &format!(", generator cpu {:.0} %", 100.0 * tally.generator_cpu_share());
    if tally.is_generator_limited() {
        line += " (THE GENERATOR WAS THE LIMIT)";
    }
    if let Some(share) = tally.stolen_share().filter(|share| is_stolen(Some(*share))) {
        line += &format!(
            " ({:.0} % OF THE TIME WAS STOLEN; at a fixed rate, try --tick 1ms)",
            100.0 * share
        );
    }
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
    let describe = |of: fn(&Floor) -> f64| {
        let time_us = median(turns.iter().map(|(_, floor)| of(floor)));
        let multiple = median(turns.iter().map(|(p50, floor)| p50.as_secs_f64() * 1e6 / of(floor)));
        format!("{time_us:.1} us (p50 is {multiple:.2} x)")
    };
    let (floor, echo) = (describe(Floor::sum_us), describe(|floor| floor.writing_echo_us));
    Ok(format!("; in turn with it: floor {floor}, an echo that writes {echo}"))
}

/// Starts the members, unless they run already. The leader comes first.
fn maybe_start(arguments: &Arguments) -> Result<Vec<Member>, BenchError> {
    if !arguments.address.is_empty() {
        return Ok(Vec::new());
    }
    let Arguments { servers, etcd, cores, flags, .. } = arguments;
    let program = etcd.clone().map_or_else(|| servers.corestone(), Program::Etcd);
    let options = servers.member(program, *cores, flags);
    let mut members = Member::start_cluster(&options, arguments.members)?;
    let leader = leader_of(&members)?;
    members.swap(0, leader);
    Ok(members)
}

/// The number of turns, the floor samples per turn, and the duration of the load per turn.
const TURNS: usize = 60;
const TURN_SAMPLES: u64 = 60;
const TURN_TIME: Duration = Duration::from_millis(30);
