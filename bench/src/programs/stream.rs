//! `stream`: measures how a snapshot transfer affects clients, and prints a Markdown table.
//!
//! One member of three is stopped while the other two are filled with keys, so that it needs a
//! snapshot when it restarts. Puts go through the leader at a fixed rate before and during the
//! transfer, and serializable reads go to the member that receives the snapshot.
//!
//! The target is that the leader's p99 put latency at most doubles while 1 GiB is transferred.

use std::fmt::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use clap::Parser;

use crate::affinity::{Cores, pin_to};
use crate::client::{BlockingClient, Endpoint};
use crate::cluster::member::{Member, MemberOptions, Program, TIMEOUT, leader_of, wait_for};
use crate::cluster::metrics::{Buckets, fetch};
use crate::error::{BenchError, io_error};
use crate::interrupt;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Protocol, Running, Tally};
use crate::report;

/// Measures put latency during a snapshot transfer, and prints a Markdown table.
#[derive(Debug, Parser)]
pub struct Arguments {
    /// Path of the corestone binary [default: the one next to this program].
    #[arg(long)]
    program: Option<PathBuf>,
    /// Total size of the values in the snapshot, in MiB.
    #[arg(long, default_value_t = 1024)]
    mebibytes: u64,
    /// Puts per second through the leader.
    #[arg(long, default_value_t = 500)]
    rate: u32,
    /// Duration of the baseline measurement before the transfer, in seconds.
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Number of cores that the members share; 0 means all, with the load on the last one.
    #[arg(long, default_value_t = 0)]
    cores: usize,
    /// Number of rounds, each with a new cluster.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Directory in which to create data directories.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    directory: PathBuf,
    /// Directory for the receiver's data. Put it on a separate disk, as in a real cluster.
    #[arg(long)]
    receiver_directory: Option<PathBuf>,
    /// Also write the table to this file.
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
    reads: Reads,
    /// Whether the measured member was still the leader at the end.
    is_same_leader: bool,
}

/// The measurements of one time window at the leader.
struct Window {
    puts: Tally,
    elapsed: Duration,
    /// An upper bound for the p99 of WAL writes, including the sync.
    wal_ms: f64,
    /// An upper bound for the p99.9 of step durations.
    steps_ms: f64,
}

/// Divides a running load into consecutive windows.
struct WindowRecorder<'a> {
    load: &'a Running,
    leader: String,
    begin: Instant,
    wal: Buckets,
    steps: Buckets,
}

impl<'a> WindowRecorder<'a> {
    fn start(load: &'a Running, leader: &Member) -> Result<WindowRecorder<'a>, BenchError> {
        let leader = leader.client_address();
        let wal = Buckets::fetch(&leader, WAL_SYNCS)?;
        let steps = Buckets::fetch(&leader, STEPS)?;
        Ok(WindowRecorder { load, leader, begin: load.begin_window(), wal, steps })
    }

    /// Ends the current window, starts the next one, and returns the results.
    fn cut(&mut self) -> Result<Window, BenchError> {
        let (puts, elapsed) = (self.load.end_window(), self.begin.elapsed());
        let wal = Buckets::fetch(&self.leader, WAL_SYNCS)?;
        let steps = Buckets::fetch(&self.leader, STEPS)?;
        if let Some(failure) = &puts.failure {
            return Err(BenchError::Call(failure.clone()));
        }
        let window = Window {
            puts,
            elapsed,
            wal_ms: wal.since(&self.wal).bound_ms(0.99),
            steps_ms: steps.since(&self.steps).bound_ms(0.999),
        };
        (self.wal, self.steps, self.begin) = (wal, steps, self.load.begin_window());
        Ok(window)
    }
}

/// The latencies of serializable reads at the receiver during the transfer.
#[derive(Default)]
struct Reads {
    latencies: Vec<Duration>,
}

/// Runs the measurements and prints their results.
///
/// # Errors
/// If a member does not start or a request fails.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let program = arguments.program.clone().map(Program::Corestone);
    let options = MemberOptions {
        program: program.map_or_else(Program::sibling, Ok)?,
        cores: arguments.cores,
        directory: arguments.directory.clone(),
        flags: arguments.flags.clone(),
    };
    let mut table = format!(
        "{}. Three members on {} cores; {} MiB of 4 KiB values sent to one of them; {} puts/s of \
         256 B through the leader.\n\n{TABLE_HEAD}",
        report::machine(),
        Cores::allowed()?.of_member(arguments.cores).len(),
        arguments.mebibytes,
        arguments.rate
    );
    for _ in 0..arguments.rounds {
        // Use a new cluster, because a member is not sent pages that it already has.
        let mut members = Member::start_cluster(&options, MEMBERS)?;
        pin_to(Cores::allowed()?.of_load(arguments.cores))?;
        let round = measure(arguments, &mut members)?;
        let lines = table.len();
        write_row(&mut table, &round);
        eprint!("{}", &table[lines..]);
    }
    println!("{table}");
    match &arguments.output {
        None => Ok(()),
        Some(path) => std::fs::write(path, table).map_err(io_error("writing the table")),
    }
}

fn measure(arguments: &Arguments, members: &mut [Member]) -> Result<Round, BenchError> {
    let leader = leader_of(members)?;
    let receiver = (leader + 1) % MEMBERS;
    let receiver_address = members[receiver].client_address();
    // Give the receiver some checkpointed data to serve before stopping it.
    fill(&members[leader], "old/", 1_000)?;
    wait_for(&receiver_address, CHECKPOINTS, 2.0)?;
    members[receiver].kill()?;
    if let Some(directory) = &arguments.receiver_directory {
        members[receiver].move_data(directory)?;
    }
    fill(&members[leader], "sent/", (arguments.mebibytes << 20) / VALUE_SIZE_BYTES as u64)?;

    // The fill may have overloaded the leader's disk and moved leadership.
    let leader = leader_of(members)?;
    let leader_address = members[leader].client_address();
    let load = start_load(arguments, &members[leader])?;
    interrupt::sleep(WARM_UP)?;
    let mut windows = WindowRecorder::start(&load, &members[leader])?;
    interrupt::sleep(Duration::from_secs_f64(arguments.seconds))?;
    let before = windows.cut()?;
    let sent_before = sum_of(&fetch(&leader_address)?, SENT_BYTES);
    let reader = Reader::start(receiver_address.clone())?;
    members[receiver].relaunch()?;
    wait_until_received(&receiver_address)?;
    let streaming = windows.cut()?;
    members[receiver].wait_until_ready()?;
    let installing = windows.cut()?;
    let reads = reader.stop();
    let sent_bytes = sum_of(&fetch(&leader_address)?, SENT_BYTES) - sent_before;
    load.stop()?;
    let is_same_leader = members[leader].is_leader()?;
    Ok(Round { before, streaming, installing, sent_bytes, reads, is_same_leader })
}

/// Waits until the member has received the complete snapshot, whether or not it is installed yet.
fn wait_until_received(address: &str) -> Result<(), BenchError> {
    let begin = Instant::now();
    while begin.elapsed() < TIMEOUT {
        // Ignore errors, because the member may still be starting.
        let text = fetch(address).unwrap_or_default();
        if 1.0 <= sum_of(&text, INSTALLING) + sum_of(&text, RECEIVED) {
            return Ok(());
        }
        interrupt::sleep(READ_INTERVAL)?;
    }
    Err(BenchError::Member("the snapshot transfer did not finish in time".to_owned()))
}

/// Writes `keys` keys through the leader.
fn fill(leader: &Member, prefix: &str, keys: u64) -> Result<(), BenchError> {
    let endpoints = leader
        .binary_address()
        .iter()
        .map(|address| Endpoint::parse(address))
        .collect::<Result<_, _>>()?;
    let data = DataSet::new(prefix, keys, [16, VALUE_SIZE_BYTES], Distribution::Ascending);
    let plan = Plan {
        protocol: Protocol::Binary,
        connections: 2,
        pacing: Pacing::Closed { outstanding: FILL_OUTSTANDING },
        calls: Some(keys),
        ..Plan::new(endpoints, Operation::Put, data)
    };
    let tally = plan.start()?.join()?;
    match tally.failure {
        Some(failure) => Err(BenchError::Call(failure)),
        None => Ok(()),
    }
}

fn start_load(arguments: &Arguments, leader: &Member) -> Result<Running, BenchError> {
    let endpoints = vec![Endpoint::parse(&leader.client_address())?];
    let data = DataSet::new("beside/", 10_000, [16, 256], Distribution::Uniform);
    let plan = Plan {
        connections: 4,
        pacing: Pacing::Open { per_s: arguments.rate },
        ..Plan::new(endpoints, Operation::Put, data)
    };
    plan.start()
}

/// A thread that reads one key repeatedly and records the latencies.
struct Reader {
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<Reads>,
}

impl Reader {
    fn start(address: String) -> Result<Reader, BenchError> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let theirs = is_stopped.clone();
        let thread = std::thread::Builder::new()
            .name("reads".to_owned())
            .spawn(move || {
                let mut reads = Reads::default();
                while !theirs.load(Ordering::Relaxed) {
                    // Retry until the member accepts connections.
                    let Ok(mut client) = BlockingClient::connect(&address) else {
                        std::thread::sleep(READ_INTERVAL);
                        continue;
                    };
                    while !theirs.load(Ordering::Relaxed) {
                        let begin = Instant::now();
                        if client.get_serializable(b"old/000000000000").is_err() {
                            break;
                        }
                        reads.latencies.push(begin.elapsed());
                        std::thread::sleep(READ_INTERVAL);
                    }
                }
                reads
            })
            .map_err(io_error("starting the reader thread"))?;
        Ok(Reader { is_stopped, thread })
    }

    fn stop(self) -> Reads {
        self.is_stopped.store(true, Ordering::Relaxed);
        self.thread.join().expect("the reader thread does not panic")
    }
}

impl Reads {
    /// Formats the count, the p99 and the maximum.
    fn line(mut self: Reads) -> String {
        self.latencies.sort_unstable();
        let Some(longest) = self.latencies.last() else { return "none".to_owned() };
        let p99 = self.latencies[(self.latencies.len() - 1) * 99 / 100];
        format!("{}: {}, {}", self.latencies.len(), report::ms(p99), report::ms(*longest))
    }
}

/// The sum of a metric over all its labels.
fn sum_of(text: &str, name: &str) -> f64 {
    let values = text.lines().filter(|line| line.starts_with(name));
    values.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum()
}

fn write_row(table: &mut String, round: &Round) {
    let p99 = |window: &Window| window.puts.latency(0.99).as_secs_f64();
    let reads = Reads { latencies: round.reads.latencies.clone() }.line();
    let mut row = |name: &str, window: &Window, sent: &str| {
        writeln!(
            table,
            "| {name} | {:.1} s{sent} | {}, {}, {} | **{:.2} x** | {:.0} ms | {:.1} ms |",
            window.elapsed.as_secs_f64(),
            report::ms(window.puts.latency(0.5)),
            report::ms(window.puts.latency(0.99)),
            report::ms(window.puts.latency_max()),
            p99(window) / p99(&round.before),
            window.wal_ms,
            window.steps_ms
        )
        .expect("writing to a String cannot fail");
    };
    let sent_mb = round.sent_bytes / 1e6;
    let rate = sent_mb / round.streaming.elapsed.as_secs_f64();
    row("before", &round.before, "");
    row("streaming", &round.streaming, &format!(", {sent_mb:.0} MB, {rate:.0} MB/s"));
    row("installing", &round.installing, "");
    let moved = if round.is_same_leader { "" } else { "leadership moved meanwhile" };
    writeln!(table, "| reads at the receiver | {reads} | {moved} | | | |")
        .expect("writing to a String cannot fail");
}

const MEMBERS: usize = 3;
const VALUE_SIZE_BYTES: usize = 4096;
const FILL_OUTSTANDING: usize = 128;
/// How long the load runs before the first window.
const WARM_UP: Duration = Duration::from_secs(3);
/// The pause between two reads at the receiver.
const READ_INTERVAL: Duration = Duration::from_millis(2);

const SENT_BYTES: &str = "etcd_network_peer_sent_bytes_total{";
const STEPS: &str = "corestone_step_duration_seconds";
const WAL_SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";
const CHECKPOINTS: &str = "corestone_checkpoints_total";
const INSTALLING: &str = "etcd_server_snapshot_apply_in_progress_total";
const RECEIVED: &str = "etcd_network_snapshot_receive_success{";

const TABLE_HEAD: &str = "\
| | took | puts: p50, p99, longest | p99 | log, 99 % below | steps, 99.9 % below |
|---|---|---|---|---|---|
";
