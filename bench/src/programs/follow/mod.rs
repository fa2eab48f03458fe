//! `corestone-bench follow`: saturates etcd with puts while a corestone standby follows it. It measures
//! the standby's lag in steady state, during compactions and after a SIGKILL of either side's leader,
//! and compares HashKV after each of these phases.
//!
//! Invariant: a hash that differs, or that cannot be compared, fails the run.
//!
//! Source: docs/reference/bench.md.

mod samples;

use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use net::etcd::proto::etcdserverpb::{HashKvRequest, HashKvResponse};

use self::samples::{Sample, Sampler, lags_ms, longest_pause_ms, revision_of};
use super::keyspaces::parse_seconds;
use crate::client::{BlockingClient, Endpoint};
use crate::cluster::member::{Member, MemberOptions, Program, TIMEOUT, leader_of};
use crate::cluster::{check_directory, poll};
use crate::error::BenchError;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Running, Tally};
use crate::{interrupt, report};

/// The disk space that even the smallest run needs.
const DISK_BYTES_MIN: u64 = 512 << 20;
const CONNECTIONS: usize = 16;

/// Measure the lag of a standby that follows a saturated etcd
#[derive(Debug, Parser)]
pub struct Arguments {
    /// The etcd binary
    #[arg(long, value_name = "PATH")]
    etcd: PathBuf,
    /// The number of members on each side
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..=5))]
    members: u8,
    /// The number of puts in flight
    #[arg(long, default_value_t = 1_024, value_parser = value_parser!(u16).range(1..=16_384))]
    clients: u16,
    /// The number of keys
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1..=100_000_000))]
    keys: u64,
    /// The length of each phase
    #[arg(long, default_value = "5", value_parser = parse_seconds)]
    seconds: Duration,
    /// How often the phases are repeated
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The corestone binary [default: the one beside this program, or in PATH]
    #[arg(long, value_name = "PATH")]
    corestone: Option<PathBuf>,
    /// Where the members keep their data
    #[arg(long, value_name = "DIR", default_value = ".")]
    directory: PathBuf,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Steady,
    Compaction,
    StandbyKilled,
    SourceKilled,
}

impl Phase {
    const ALL: [Phase; 4] =
        [Phase::Steady, Phase::Compaction, Phase::StandbyKilled, Phase::SourceKilled];

    fn label(self) -> &'static str {
        match self {
            Phase::Steady => "Steady",
            Phase::Compaction => "etcd compacts",
            Phase::StandbyKilled => "Standby's leader killed",
            Phase::SourceKilled => "etcd's leader killed",
        }
    }
}

/// A row of the result: its periods, and the puts in them.
#[derive(Default)]
struct Row {
    windows: Vec<Range<Instant>>,
    puts: Tally,
}

/// The two clusters.
struct Pair {
    source: Vec<Member>,
    standby: Vec<Member>,
}

/// Runs the phases and prints a Markdown table.
///
/// # Errors
/// If a member does not start or exits, the standby does not catch up, or a hash differs.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    check_directory(&arguments.directory, DISK_BYTES_MIN)?;
    let mut pair = Pair::start(arguments)?;
    let samplers = [&pair.source, &pair.standby].map(|side| Sampler::start(addresses(side)));
    let load = start_load(arguments, &pair.source)?;
    interrupt::sleep(arguments.seconds / 5)?;
    let (mut rows, mut hashing, mut hashes) =
        (Phase::ALL.map(|_| Row::default()), Row::default(), 0);
    for _ in 0..arguments.rounds {
        for (phase, row) in Phase::ALL.into_iter().zip(&mut rows) {
            let first = revision_of(&mut client_of(&pair.standby[0])?)?;
            row.record(&load, || pair.run(phase, first, arguments.seconds))?;
            hashes += hashing.record(&load, || pair.compare_since(first))?;
        }
    }
    load.stop()?;
    let [source, standby] = samplers;
    let source = source.finish();
    // A standby responds to a linearizable read once it has its source's revision.
    pair.standby.iter_mut().try_for_each(Member::wait_until_ready)?;
    let standby = standby.finish();

    println!("{}; members on each side: {}\n", report::machine(), arguments.members);
    println!(
        "| Phase | Puts/s | Lag p50, ms | p99 | Highest | Longest pause of etcd, ms | Of the standby |\n\
         |---|---|---|---|---|---|---|"
    );
    for (phase, row) in Phase::ALL.into_iter().zip(&rows) {
        row.print(phase.label(), &source, &standby);
    }
    hashing.print("HashKV on both sides", &source, &standby);
    println!("\nHashKV was equal in all {hashes} comparisons.");
    Ok(())
}

fn start_load(arguments: &Arguments, source: &[Member]) -> Result<Running, BenchError> {
    let endpoints = addresses(source).into_iter().map(|address| Endpoint::parse(&address));
    let data = DataSet::new("follow/", arguments.keys, [16, 256], Distribution::Uniform);
    let outstanding = usize::from(arguments.clients);
    let plan = Plan::new(endpoints.collect::<Result<_, _>>()?, Operation::Put, data);
    let connections = CONNECTIONS.min(outstanding);
    Plan { connections, pacing: Pacing::Closed { outstanding }, ..plan }.start()
}

fn addresses(members: &[Member]) -> Vec<String> {
    members.iter().map(Member::client_address).collect()
}

fn client_of(member: &Member) -> Result<BlockingClient, BenchError> {
    let mut client = BlockingClient::connect(&member.client_address())?;
    client.set_timeout(TIMEOUT);
    Ok(client)
}

impl Pair {
    fn start(arguments: &Arguments) -> Result<Pair, BenchError> {
        let start = |program: Program, flags| {
            program.version()?;
            let directory = arguments.directory.clone();
            let options = MemberOptions { program, cores: 0, directory, flags };
            Member::start_cluster(&options, arguments.members.into())
        };
        let source = start(Program::Etcd(arguments.etcd.clone()), Vec::new())?;
        let follow = format!("--follow={}", addresses(&source).join(","));
        let standby = start(Program::corestone(arguments.corestone.clone()), vec![follow])?;
        Ok(Pair { source, standby })
    }

    /// Causes the phase's event, and lets `length` pass. `revision` is one that both sides have.
    fn run(&mut self, phase: Phase, revision: i64, length: Duration) -> Result<(), BenchError> {
        let end = Instant::now() + length;
        let restart_leader = |members: &mut [Member]| members[leader_of(members)?].relaunch();
        match phase {
            Phase::Steady => {}
            Phase::Compaction => {
                let mut client = client_of(&self.source[leader_of(&self.source)?])?;
                client.run(async |it| it.compact(revision, false).await)?;
            }
            Phase::StandbyKilled => restart_leader(&mut self.standby)?,
            Phase::SourceKilled => restart_leader(&mut self.source)?,
        }
        interrupt::sleep(end.saturating_duration_since(Instant::now()))?;
        self.source.iter_mut().chain(&mut self.standby).try_for_each(Member::wait_until_ready)
    }

    /// Compares each member of the standby with the source, at the standby's revision and halfway
    /// between `first` and that. Returns the number of comparisons.
    fn compare_since(&self, first: i64) -> Result<usize, BenchError> {
        let last = revision_of(&mut client_of(&self.standby[0])?)?;
        let revisions = [(first + 1).midpoint(last).min(last), last];
        for revision in revisions {
            let expected = hash_of(&self.source[0], revision, None)?;
            for member in &self.standby {
                let hash = hash_of(member, revision, Some(expected.compact_revision))?.hash;
                if hash != expected.hash {
                    return Err(BenchError::Other(format!(
                        "at revision {revision}, the standby's HashKV is {hash} and etcd's is {}",
                        expected.hash
                    )));
                }
            }
        }
        Ok(revisions.len() * self.standby.len())
    }
}

/// A member's hash, once it has `revision` and has compacted at `compact_revision`, if that is given.
fn hash_of(
    member: &Member,
    revision: i64,
    compact_revision: Option<i64>,
) -> Result<HashKvResponse, BenchError> {
    let mut client = client_of(member)?;
    let hash = poll(TIMEOUT, || {
        if revision_of(&mut client)? < revision {
            return Ok(None);
        }
        let hash: HashKvResponse =
            client.call("/etcdserverpb.Maintenance/HashKV", &HashKvRequest { revision })?;
        Ok(compact_revision.is_none_or(|it| it == hash.compact_revision).then_some(hash))
    })?;
    let text =
        || format!("a member did not reach revision {revision} and etcd's compaction in time");
    hash.ok_or_else(|| BenchError::Member(text()))
}

impl Row {
    /// Adds the time that `work` takes to the row.
    fn record<T>(
        &mut self,
        load: &Running,
        work: impl FnOnce() -> Result<T, BenchError>,
    ) -> Result<T, BenchError> {
        let begin = load.begin_window();
        let result = work()?;
        self.windows.push(begin..Instant::now());
        self.puts.merge(&load.next_window());
        Ok(result)
    }

    fn print(&self, label: &str, source: &[Sample], standby: &[Sample]) {
        let mut lags: Vec<_> =
            self.windows.iter().flat_map(|window| lags_ms(source, standby, window)).collect();
        lags.sort_by(f64::total_cmp);
        let lag = |percent: usize| {
            let rank = (lags.len() * percent).div_ceil(100).saturating_sub(1);
            lags.get(rank).copied().unwrap_or(f64::NAN)
        };
        let pause = |samples| {
            self.windows.iter().map(|window| longest_pause_ms(samples, window)).fold(0.0, f64::max)
        };
        let values = [self.puts.per_s(), lag(50), lag(99), lag(100), pause(source), pause(standby)];
        println!("| {label} | {} |", values.map(|value| format!("{value:.0}")).join(" | "));
    }
}
