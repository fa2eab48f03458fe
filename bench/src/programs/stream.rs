//! `stream`: measures how a snapshot transfer affects clients, and prints a Markdown table for each round.
//!
//! One member of three is stopped while the other two are filled with keys, so that it needs a
//! snapshot when it restarts. Puts go through the leader at a fixed rate before and during the
//! transfer, and serializable reads go to the member that receives the snapshot.
//!
//! The target is that the leader's p99 put latency at most doubles while 1 GiB is transferred.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;

use crate::affinity::{Cores, pin_to};
use crate::arguments::{Servers, seconds};
use crate::cluster::member::{Member, TIMEOUT, leader_of};
use crate::cluster::metrics::Metrics;
use crate::cluster::poll;
use crate::error::{BenchError, io_error};
use crate::interrupt;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Protocol, Running, Tally};
use crate::report::{self, ms};

/// Measures put latency during a snapshot transfer, and prints a Markdown table.
#[derive(Debug, Parser)]
pub struct Arguments {
    /// Total size of the values in the snapshot, in MiB.
    #[arg(long, default_value_t = 1024)]
    mebibytes: u64,
    /// Puts per second through the leader.
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// Duration of the baseline measurement before the transfer, in seconds.
    #[arg(long, default_value = "10", value_parser = seconds(0.01, 3600.0))]
    seconds: Duration,
    /// Number of cores that the members share; 0 means all, with the load on the last one.
    #[arg(long, default_value_t = 0)]
    cores: usize,
    /// Number of rounds, each with a new cluster.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    #[command(flatten)]
    servers: Servers,
    /// Directory for the receiver's data. Put it on a separate disk, as in a real cluster.
    #[arg(long)]
    receiver_directory: Option<PathBuf>,
    /// Also write the tables to this file.
    #[arg(long)]
    output: Option<PathBuf>,
    /// Extra flags for every member, after `--`.
    #[arg(last = true)]
    flags: Vec<String>,
}

/// The results of one round.
struct Round {
    before: Window,
    /// While the snapshot is being sent.
    streaming: Window,
    /// While the receiver installs the snapshot.
    installing: Window,
    sent_bytes: f64,
    /// The serializable reads at the receiver during the transfer.
    reads: Tally,
    /// Whether the measured member was still the leader at the end.
    is_same_leader: bool,
}

/// The measurements of one time window at the leader.
struct Window {
    puts: Tally,
    /// An upper bound for the p99 of WAL writes, including the sync.
    wal_ms: f64,
    /// An upper bound for the p99.9 of step durations.
    steps_ms: f64,
}

/// Divides a running load into consecutive windows.
struct WindowRecorder<'a> {
    load: &'a Running,
    leader: &'a Member,
    /// The leader's metrics when the current window began.
    metrics: Metrics,
}

impl WindowRecorder<'_> {
    /// Ends the current window, starts the next one, and returns the results.
    fn cut(&mut self) -> Result<Window, BenchError> {
        let puts = self.load.end_window();
        let before = std::mem::replace(&mut self.metrics, self.leader.metrics()?);
        self.load.begin_window();
        puts.check()?;
        let bound_ms =
            |name, share| self.metrics.buckets(name).since(&before.buckets(name)).bound_ms(share);
        Ok(Window { puts, wal_ms: bound_ms(WAL_SYNCS, 0.99), steps_ms: bound_ms(STEPS, 0.999) })
    }
}

/// Runs the measurements and prints their results.
///
/// # Errors
/// If a member does not start or a request fails.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let servers = &arguments.servers;
    servers.check(&[servers.corestone()], 0)?;
    let options = servers.member(servers.corestone(), arguments.cores, &arguments.flags);
    let mut text = format!(
        "{}. Three members on {} cores; {} MiB of 4 KiB values sent to one of them; {} puts/s of \
         256 B through the leader.\n",
        report::machine(),
        Cores::allowed()?.of_member(arguments.cores).len(),
        arguments.mebibytes,
        arguments.rate
    );
    print!("{text}");
    for _ in 0..arguments.rounds {
        // Use a new cluster, because a member is not sent pages that it already has.
        let mut members = Member::start_cluster(&options, MEMBERS)?;
        pin_to(Cores::allowed()?.of_load(arguments.cores))?;
        let table = format_round(&measure(arguments, &mut members)?);
        print!("{table}");
        text += &table;
    }
    match &arguments.output {
        None => Ok(()),
        Some(path) => std::fs::write(path, text).map_err(io_error("writing the tables")),
    }
}

fn measure(arguments: &Arguments, members: &mut [Member]) -> Result<Round, BenchError> {
    let data =
        |prefix, keys| DataSet::new(prefix, keys, [16, VALUE_SIZE_BYTES], Distribution::Ascending);
    // Give the receiver some checkpointed data to serve before stopping it.
    let old = data("old/", 1_000);
    fill(members, old.clone())?;
    let leader = leader_of(members)?;
    members.swap(0, (leader + 1) % MEMBERS);
    let (receiver, others) = members.split_first_mut().expect("there are members");
    receiver.wait_for(&[CHECKPOINTS], 2.0)?;
    receiver.kill()?;
    if let Some(directory) = &arguments.receiver_directory {
        receiver.move_data(directory)?;
    }
    fill(others, data("sent/", (arguments.mebibytes << 20) / VALUE_SIZE_BYTES as u64))?;

    // The fill may have overloaded the leader's disk and moved leadership.
    let leader = &others[leader_of(others)?];
    let beside = DataSet::new("beside/", 10_000, [16, 256], Distribution::Uniform);
    let puts = Plan::new(vec![leader.endpoint()], Operation::Put, beside);
    let pacing = Pacing::Open { per_s: arguments.rate };
    let load = Plan { connections: 4, pacing, ..puts }.start()?;
    interrupt::sleep(WARM_UP)?;
    let mut windows = WindowRecorder { load: &load, leader, metrics: leader.metrics()? };
    load.begin_window();
    interrupt::sleep(arguments.seconds)?;
    let before = windows.cut()?;
    let sent_before = windows.metrics.sum(SENT_BYTES);
    receiver.relaunch()?;
    let reads = start_reads(receiver, &old)?;
    // The member has then received the complete snapshot, whether or not it is installed yet.
    receiver.wait_for(&[RECEIVED, INSTALLING], 1.0)?;
    let streaming = windows.cut()?;
    receiver.wait_until_ready()?;
    let installing = windows.cut()?;
    let (reads, sent_bytes) = (reads.stop()?, windows.metrics.sum(SENT_BYTES) - sent_before);
    load.stop()?;
    let is_same_leader = leader.is_leader()?;
    Ok(Round { before, streaming, installing, sent_bytes, reads, is_same_leader })
}

/// Writes the keys of `data` through the leader among `members`.
fn fill(members: &[Member], data: DataSet) -> Result<(), BenchError> {
    let endpoints = members[leader_of(members)?].binary_endpoint().into_iter().collect();
    let (keys, pacing) = (data.keys(), Pacing::Closed { outstanding: FILL_OUTSTANDING });
    let plan = Plan::new(endpoints, Operation::Put, data);
    Plan { protocol: Protocol::Binary, connections: 2, pacing, ..plan }.complete(keys)
}

/// Starts the reads at the receiver. It retries until the member accepts connections.
fn start_reads(receiver: &Member, data: &DataSet) -> Result<Running, BenchError> {
    let plan = Plan::new(vec![receiver.endpoint()], Operation::SerializableGet, data.clone());
    poll(TIMEOUT, || receiver.check().map(|()| receiver.client().ok()))?;
    Plan { connections: 1, pacing: Pacing::Open { per_s: READS_PER_S }, ..plan }.start()
}

fn format_round(round: &Round) -> String {
    let latencies = |it: &Tally| [it.latency(0.5), it.latency(0.99), it.latency_max()].map(ms);
    let p99 = |window: &Window| window.puts.latency(0.99).as_secs_f64();
    let sent_mb = round.sent_bytes / 1e6;
    let rate = sent_mb / round.streaming.puts.elapsed.as_secs_f64();
    let mut table = report::table(&HEAD);
    for (name, window, sent) in [
        ("before", &round.before, ""),
        ("streaming", &round.streaming, &format!(", {sent_mb:.0} MB, {rate:.0} MB/s")),
        ("installing", &round.installing, ""),
    ] {
        table.add_row([
            name.to_owned(),
            format!("{:.1} s{sent}", window.puts.elapsed.as_secs_f64()),
            latencies(&window.puts).join(", "),
            format!("**{:.2} x**", p99(window) / p99(&round.before)),
            format!("{:.0} ms", window.wal_ms),
            format!("{:.1} ms", window.steps_ms),
        ]);
    }
    let (reads, [_, p99, longest]) = (&round.reads, latencies(&round.reads));
    let moved = if round.is_same_leader { "" } else { " Leadership moved meanwhile." };
    format!(
        "\n{table}\n\nReads at the receiver: {}, p99 {p99}, longest {longest}, {} failed.{moved}\n",
        reads.calls(),
        reads.failures
    )
}

const MEMBERS: usize = 3;
const VALUE_SIZE_BYTES: usize = 4096;
const FILL_OUTSTANDING: usize = 128;
/// How long the load runs before the first window.
const WARM_UP: Duration = Duration::from_secs(3);
/// The rate of reads at the receiver.
const READS_PER_S: u32 = 500;

const SENT_BYTES: &str = "etcd_network_peer_sent_bytes_total";
const STEPS: &str = "corestone_step_duration_seconds";
const WAL_SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";
const CHECKPOINTS: &str = "corestone_checkpoints_total";
const INSTALLING: &str = "etcd_server_snapshot_apply_in_progress_total";
const RECEIVED: &str = "etcd_network_snapshot_receive_success";

const HEAD: [&str; 6] =
    ["", "took", "puts: p50, p99, longest", "p99", "log, 99 % below", "steps, 99.9 % below"];
