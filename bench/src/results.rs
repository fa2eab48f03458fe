//! The results of `corestone-bench compare`, exactly as report.json stores them. The HTML page and
//! the Markdown summary are drawn from these types alone.
//!
//! Invariants:
//! - Within one [`FORMAT_VERSION`], fields are only added, and an added field has a default.
//! - A field's name ends in its unit: `_us`, `_s`, `_per_s`, `_bytes`, or `_share` for a fraction
//!   where 1 is one whole core or all calls.
//! - What was not measured is `None` (`null`), never zero. Every number is finite.
//! - `server` fields hold a [`Server::name`].
//! - No field holds a password.

use std::fmt;

use crate::statistics::{median, quantile};
use serde::{Deserialize, Serialize};

/// The version of report.json that this program writes and reads.
pub const FORMAT_VERSION: u32 = 1;

/// The percentiles in every [`Latency::percentiles`].
pub const PERCENTILES: [f64; 11] =
    [10.0, 25.0, 50.0, 75.0, 90.0, 95.0, 99.0, 99.5, 99.9, 99.95, 99.99];

/// One run of `compare`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Results {
    /// [`FORMAT_VERSION`].
    pub format_version: u32,
    /// Why the run ended early. The other fields then hold what was measured until then.
    pub incomplete: Option<String>,
    /// When the run began, in RFC 3339 and UTC.
    pub started_at: String,
    /// How long the run took.
    pub duration_s: f64,
    /// The options of the run.
    pub settings: Settings,
    /// The machine that generated the load. Unless `settings.remote`, it ran the servers too.
    pub host: Host,
    /// The least latency that the disk and the network allow. Absent for remote targets.
    pub floor: Option<Floor>,
    /// What was compared, in the order of presentation.
    pub servers: Vec<Server>,
    /// Workloads at a fixed concurrency or rate.
    pub scenarios: Vec<Scenario>,
    /// Latency against throughput.
    pub sweeps: Vec<Sweep>,
    /// The tail of the latency at half of the capacity.
    #[serde(default)]
    pub steady: Vec<Steady>,
    /// Latency over time, through a disturbance.
    pub timelines: Vec<Timeline>,
    /// What was selected but could not be measured.
    pub skipped: Vec<Skipped>,
    /// Reasons to distrust the measurements.
    pub warnings: Vec<Warning>,
}

/// The options of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// The version of `corestone-bench`.
    pub bench_version: String,
    /// The command line, with passwords replaced by `***`.
    pub command: Vec<String>,
    /// Whether the servers were running already (`--target`).
    pub remote: bool,
    /// Whether `--quick` was given.
    pub quick: bool,
    /// Rounds per measurement.
    pub rounds: u32,
    /// The shortest measured window of a round.
    pub round_s: f64,
    /// The time whose calls a fixed rate sent together (`--tick`).
    #[serde(default)]
    pub tick_us: Option<f64>,
    /// The directory that held the members' data. Absent for remote targets.
    pub data_directory: Option<String>,
    /// The CPUs that all members of a cluster shared. Empty for remote targets.
    pub server_cpus: Vec<usize>,
    /// The CPUs of the load generator.
    pub generator_cpus: Vec<usize>,
}

/// A machine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Host {
    /// The processor's model name.
    pub cpu_model: String,
    /// The number of CPUs that the run was allowed to use.
    pub cpus: usize,
    /// Installed memory.
    pub memory_bytes: u64,
    /// The kernel's release.
    pub kernel: String,
    /// The type of the data directory's file system.
    pub file_system: Option<String>,
    /// Further facts for people to read, such as the disk's model and write cache. The labels are
    /// not stable.
    pub details: Vec<Detail>,
}

/// A labelled fact for people to read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Detail {
    /// For example `Write cache`.
    pub label: String,
    /// For example `write back`.
    pub value: String,
}

/// Median latencies without a server. A durable put takes at least a write plus a round trip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Floor {
    /// One durable 4 KiB write in the data directory.
    pub durable_write_us: f64,
    /// One loopback round trip between the generator's CPUs and the servers'.
    pub round_trip_us: f64,
    /// A round trip to an echo server that makes a durable write before it responds.
    pub durable_echo_us: f64,
}

/// A program, or a running cluster, under test.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Server {
    /// `corestone`, `etcd`, or the NAME of `--target`.
    pub name: String,
    /// Which product it is.
    pub kind: ServerKind,
    /// The version that it reports.
    pub version: String,
    /// The path of its binary. Absent for a remote target.
    pub program: Option<String>,
    /// The clusters of this server that were measured.
    pub clusters: Vec<ClusterRecord>,
}

/// A product.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ServerKind {
    /// corestone.
    #[default]
    Corestone,
    /// etcd, or another server with its API.
    Etcd,
}

/// How a cluster was set up and what it showed outside the workloads.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// Its size and security.
    pub setup: Setup,
    /// Its client URLs.
    pub endpoints: Vec<String>,
    /// The arguments of its first member. Empty for a remote target.
    pub flags: Vec<String>,
    /// Resident memory of all members before any load.
    pub idle_memory_bytes: Option<u64>,
    /// The network's floor for a remote target: the median round trip to its members.
    pub round_trip_us: Option<f64>,
    /// Whether it flushed before it acknowledged.
    pub flush: Option<Flush>,
}

/// The size and security of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Setup {
    /// The number of members.
    pub members: usize,
    /// Whether connections use TLS. In a local cluster it is mutual, for clients and peers.
    pub tls: bool,
    /// Whether calls are made as an authenticated user.
    pub auth: bool,
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.members == 1 { "" } else { "s" };
        let tls = if self.tls { ", TLS" } else { "" };
        let auth = if self.auth { ", authentication" } else { "" };
        write!(f, "{} member{plural}{tls}{auth}", self.members)
    }
}

/// Evidence that a cluster flushes before it acknowledges, from puts sent one at a time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Flush {
    /// The conclusion.
    pub verdict: FlushVerdict,
    /// The evidence and its limits, in sentences.
    pub explanation: String,
    /// The number of puts.
    pub puts: u64,
    /// WAL syncs that the server counted meanwhile.
    pub server_syncs: Option<u64>,
    /// Flushes that the kernel counted on the disk meanwhile.
    pub device_flushes: Option<u64>,
    /// The fastest of the puts.
    pub fastest_put_us: Option<f64>,
}

/// What the evidence of flushing shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FlushVerdict {
    /// Every put was flushed.
    Confirmed,
    /// There is too little evidence.
    #[default]
    Unknown,
    /// Puts were acknowledged without a flush.
    Refuted,
}

/// A client protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Protocol {
    /// etcd's gRPC API.
    #[default]
    Grpc,
    /// corestone's binary protocol.
    Binary,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Protocol::Grpc => "gRPC",
            Protocol::Binary => "binary",
        })
    }
}

/// One workload on one setup. `name` and `setup` together are unique in a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Scenario {
    /// A stable name, as `--only` takes it: `put`, `list-whole`.
    pub name: String,
    /// The workload in a phrase, with its real sizes.
    pub description: String,
    /// What counts as one operation: `put`, `list`, `event`.
    pub operation: String,
    /// The figure that the scenario exists to show.
    pub focus: Focus,
    /// The clusters' size and security.
    pub setup: Setup,
    /// The load that was offered.
    pub load: Load,
    /// One per server and protocol.
    pub measurements: Vec<Measurement>,
}

/// The main figure of a scenario.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Focus {
    /// Server CPU per operation.
    #[default]
    Cpu,
    /// Latency.
    Latency,
    /// The rate at which the server's CPUs are full.
    Saturation,
}

/// The parameters of a load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Load {
    /// Connections.
    pub connections: usize,
    /// Calls in flight, in a closed loop.
    pub calls_in_flight: Option<usize>,
    /// The offered rate, in an open loop. Absent in a sweep, where it varies.
    pub rate_per_s: Option<f64>,
    /// Keys in the data set.
    pub keys: u64,
    /// The length of a key.
    pub key_bytes: usize,
    /// The length of a value. Absent if it varies.
    pub value_bytes: Option<usize>,
    /// How keys are chosen: `uniform` or `zipf`.
    pub distribution: String,
}

/// One server under one scenario, over all rounds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    /// The server.
    pub server: String,
    /// The protocol.
    pub protocol: Protocol,
    /// Operations per second.
    pub rate_per_s: Spread,
    /// The same with the work that the server has deferred; see [`Window::sustainable_per_s`].
    #[serde(default)]
    pub sustainable_per_s: Option<Spread>,
    /// The rounds' median latencies.
    pub p50_us: Spread,
    /// The rounds' 99th percentiles.
    pub p99_us: Spread,
    /// The latencies of all rounds together.
    pub latency: Latency,
    /// CPU time of all members per operation.
    pub cpu_per_operation_us: Option<Spread>,
    /// The cores that all members together kept busy.
    pub server_cpu_share: Option<Spread>,
    /// Resident memory of all members.
    pub memory_bytes: Option<Spread>,
    /// Bytes that all members wrote to storage per operation.
    pub written_per_operation_bytes: Option<Spread>,
    /// Reads and writes that the members' disks completed per operation.
    pub disk_requests_per_operation: Option<Spread>,
    /// Failed calls in all rounds.
    pub failures: u64,
    /// The error of one failed call.
    pub failure_example: Option<String>,
    /// Whether the generator was the limit in at least half of the rounds. The rate is then a lower
    /// bound, and the latencies are upper bounds.
    pub generator_limited: bool,
    /// Whether a round ended early, to stay within the quota or the disk.
    #[serde(default)]
    pub cut_short: bool,
    /// The rounds in order, without those that ended in their warm-up. Never empty.
    pub rounds: Vec<Window>,
}

/// A figure over several rounds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Spread {
    /// The median.
    pub median: f64,
    /// The smallest.
    pub min: f64,
    /// The largest.
    pub max: f64,
}

impl Spread {
    /// Summarises `values`. Returns `None` if there are none.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Option<Spread> {
        let values = Vec::from_iter(values);
        let [min, max] = [0.0, 1.0].map(|share| quantile(values.iter().copied(), share));
        (!values.is_empty()).then(|| Spread { median: median(values), min, max })
    }

    /// The distance between the extremes as a fraction of the median, or 0 if the median is 0.
    pub fn relative(&self) -> f64 {
        if 0.0 < self.median { (self.max - self.min) / self.median } else { 0.0 }
    }
}

/// A distribution of latencies. In an open loop they count from when a call was due.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    /// The number of latencies. A percentile p means little below 100 / (100 - p) samples.
    pub samples: u64,
    /// The mean.
    pub mean_us: f64,
    /// The largest.
    pub max_us: f64,
    /// One for each of [`PERCENTILES`], ascending. Empty if there are no samples.
    pub percentiles: Vec<Percentile>,
}

impl Latency {
    /// The latency at `percentile`, which is one of [`PERCENTILES`].
    pub fn at(&self, percentile: f64) -> Option<f64> {
        let found = self.percentiles.iter().find(|point| point.percentile == percentile);
        found.map(|point| point.latency_us)
    }
}

/// A point of a distribution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Percentile {
    /// From 0 to 100.
    pub percentile: f64,
    /// The latency that this many percent of the calls did not exceed.
    pub latency_us: f64,
}

/// One measured stretch of load: a round of a scenario, or a try of a sweep.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Window {
    /// Its length.
    pub duration_s: f64,
    /// Operations that succeeded.
    pub operations: u64,
    /// Calls that failed.
    pub failures: u64,
    /// `operations` divided by `duration_s`.
    pub rate_per_s: f64,
    /// That rate, but no more than the server's CPUs can keep up at `cpu_per_operation_us`. Only a closed
    /// loop that writes to a local cluster has it.
    #[serde(default)]
    pub sustainable_per_s: Option<f64>,
    /// The latencies.
    pub latency: Latency,
    /// CPU time of all members per operation, from before the warm-up until they were idle again.
    pub cpu_per_operation_us: Option<f64>,
    /// The part of that CPU time, in total, that the members used after the window had ended.
    pub deferred_cpu_s: Option<f64>,
    /// The cores that all members together kept busy during the window.
    pub server_cpu_share: Option<f64>,
    /// Resident memory of all members at the end, including mapped files.
    pub memory_bytes: Option<u64>,
    /// Bytes that all members wrote to storage per operation, including deferred writes.
    pub written_per_operation_bytes: Option<f64>,
    /// Reads and writes that the members' disks completed per operation, including those of other processes.
    pub disk_requests_per_operation: Option<f64>,
    /// The share of one core that the generator's busiest thread used.
    pub generator_cpu_share: f64,
    /// Why the generator was the limit, if it was.
    pub generator_limit: Option<GeneratorLimit>,
    /// The share of the time that a hypervisor took from the generator's machine, on the CPU that lost
    /// most. Absent for less than half a second.
    #[serde(default)]
    pub stolen_share: Option<f64>,
}

/// How the generator limited a figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GeneratorLimit {
    /// Its busiest thread was nearly full while the server was not.
    Cpu,
    /// It sent calls so late that its own delay is much of the latency.
    Late,
}

/// Open-loop runs of one workload at rising rates.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sweep {
    /// A stable name: `sweep-put`, `sweep-get`.
    pub name: String,
    /// The workload in a phrase.
    pub description: String,
    /// The clusters' size and security.
    pub setup: Setup,
    /// The load, without a rate.
    pub load: Load,
    /// The p99 that a rate must hold.
    pub p99_limit_us: f64,
    /// One per server and protocol.
    pub curves: Vec<Curve>,
}

/// One server's latency against throughput.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Curve {
    /// The server.
    pub server: String,
    /// The protocol.
    pub protocol: Protocol,
    /// The highest offered rate that held the p99. Absent if none did.
    pub highest_rate_per_s: Option<f64>,
    /// Whether the generator was the limit at the next rate, so that the server may hold more.
    pub generator_limited: bool,
    /// Whether a higher rate was tried and failed. If not, the search ran out of steps or quota.
    pub bounded: bool,
    /// One per offered rate, ascending.
    pub points: Vec<SweepPoint>,
}

/// One offered rate.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SweepPoint {
    /// The rate at which calls were due.
    pub offered_per_s: f64,
    /// Whether `window` kept up with the rate within the p99 limit, without failures.
    pub held: bool,
    /// The try that decided: the one that held, or else the one with the lowest p99.
    pub window: Window,
    /// The other tries at this rate. None of them held.
    pub other_tries: Vec<Window>,
}

/// Puts at half of a server's capacity, alone and then through a background job.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Steady {
    /// A stable name: `steady`, `steady-backup`.
    pub name: String,
    /// The load and the job in a phrase.
    pub description: String,
    /// The clusters' size and security.
    pub setup: Setup,
    /// The load, without a rate.
    pub load: Load,
    /// What runs in the background, such as `backup`.
    pub job: Option<String>,
    /// The length of an interval, unless a job begins or ends in it.
    pub interval_s: f64,
    /// One per server, over gRPC.
    pub runs: Vec<SteadyRun>,
}

/// One server under a steady workload.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SteadyRun {
    /// The server.
    pub server: String,
    /// Its rate in a closed loop of 1,024 calls.
    pub capacity_per_s: f64,
    /// The rate at which calls were due in the rounds.
    pub offered_per_s: f64,
    /// The rounds in order. Never empty.
    pub rounds: Vec<SteadyRound>,
}

/// One round of a steady workload.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SteadyRound {
    /// The time before the first job.
    pub alone: Stretch,
    /// All runs of the job together, without the rests between them.
    pub during_job: Option<Stretch>,
    /// How long each run of the job took.
    pub job_durations_s: Vec<f64>,
    /// Consecutive intervals of the whole round. Times count from its start.
    pub intervals: Vec<Interval>,
}

/// The calls of a part of a round, and what may have delayed them outside the server.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Stretch {
    /// Its length.
    pub duration_s: f64,
    /// Calls that succeeded.
    pub operations: u64,
    /// Calls that failed.
    pub failures: u64,
    /// The latencies, with the age of the calls that were still waiting at its end.
    pub latency: Latency,
    /// How late the generator sent calls, at the 99th percentile.
    pub generator_delay_p99_us: f64,
    /// Whether the generator was the limit.
    pub generator_limited: bool,
    /// Durable 4 KiB writes to the servers' disk in the same time. No samples for a remote target.
    pub host_latency: Latency,
    /// As in [`Window`].
    #[serde(default)]
    pub stolen_share: Option<f64>,
}

/// Calls at a fixed rate through one disturbance: gets in `burst`, and otherwise puts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Timeline {
    /// A stable name: `compaction`, `backup`, `burst`, `leader-kill`.
    pub name: String,
    /// The load and the disturbance in a phrase.
    pub description: String,
    /// The clusters' size and security.
    pub setup: Setup,
    /// The load.
    pub load: Load,
    /// The nominal length of an interval.
    pub interval_s: f64,
    /// One per server, over gRPC. Their lengths can differ.
    pub traces: Vec<Trace>,
}

/// One server's timeline. Times count from its start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Trace {
    /// The server.
    pub server: String,
    /// When the disturbance began.
    pub event_start_s: f64,
    /// When the compaction, backup or burst had finished, or a put succeeded under a new leader.
    pub event_end_s: f64,
    /// Whether the generator was the limit.
    pub generator_limited: bool,
    /// Calls that were still waiting for a response at the end. They are in no interval.
    pub unfinished_calls: u64,
    /// As in [`Window`].
    #[serde(default)]
    pub stolen_share: Option<f64>,
    /// Consecutive intervals.
    pub intervals: Vec<Interval>,
}

/// The calls that ended in a short stretch of time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Interval {
    /// When the interval ended.
    pub end_s: f64,
    /// Calls that succeeded.
    pub operations: u64,
    /// Calls that failed.
    pub failures: u64,
    /// The median latency. Absent, like the next two, if no call succeeded.
    pub p50_us: Option<f64>,
    /// The 99th percentile.
    pub p99_us: Option<f64>,
    /// The largest latency.
    pub max_us: Option<f64>,
}

/// Something that was not measured.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Skipped {
    /// The name of the workload.
    pub name: String,
    /// The server, if the others were measured.
    pub server: Option<String>,
    /// Why, and how to have it measured.
    pub reason: String,
}

/// A reason to distrust the measurements.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Warning {
    /// A stable name: `tmpfs`, `debug-build`, `shared-cpu`, `spread`, `flush`, `failures`,
    /// `busy-neighbor`, `short-window`, `stolen-time`, `missing`, `cluster`, `quick`, `cleanup`,
    /// `shared-core`. More can be added.
    pub code: String,
    /// What is wrong and what to do, in sentences.
    pub message: String,
}
