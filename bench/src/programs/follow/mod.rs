//! `corestone-bench follow`: saturates etcd with puts while a corestone standby follows it. It measures
//! the standby's lag in steady state, during compactions and after a SIGKILL of either side's leader,
//! and compares HashKV after each of these phases.
//!
//! Invariant: a hash that differs, or that cannot be compared, fails the run.
//!
//! Source: bench/README.md.

mod samples;

use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Parser, value_parser};
use net::etcd::proto::etcdserverpb::{HashKvRequest, HashKvResponse};

use self::samples::{Sample, Sampler, lags_ms, longest_pause_ms, revision_of};
use crate::arguments::{Servers, seconds};
use crate::client::{BlockingClient, Endpoint};
use crate::cluster::member::{Member, Program, TIMEOUT, leader_of};
use crate::cluster::poll;
use crate::error::BenchError;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Running, Tally};
use crate::statistics::quantile;
use crate::{interrupt, report};

const CONNECTIONS: usize = 16;
const HEAD: [&str; 7] = [
    "Phase",
    "Puts/s",
    "Lag p50, ms",
    "p99",
    "Highest",
    "Longest pause of etcd, ms",
    "Of the standby",
];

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
    #[arg(long, default_value = "5", value_parser = seconds(0.01, 3600.0))]
    seconds: Duration,
    /// How often the phases are repeated
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    servers: Servers,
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
    let mut pair = Pair::start(arguments)?;
    let samplers = [&pair.source, &pair.standby].map(|side| Sampler::start(endpoints(side)));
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
    let mut table = report::table(&HEAD);
    for (phase, row) in Phase::ALL.into_iter().zip(&rows) {
        table.add_row(row.cells(phase.label(), &source, &standby));
    }
    table.add_row(hashing.cells("HashKV on both sides", &source, &standby));
    println!("{table}\n\nHashKV was equal in all {hashes} comparisons.");
    Ok(())
}

fn start_load(arguments: &Arguments, source: &[Member]) -> Result<Running, BenchError> {
    let data = DataSet::new("follow/", arguments.keys, [16, 256], Distribution::Uniform);
    let outstanding = usize::from(arguments.clients);
    let plan = Plan::new(endpoints(source), Operation::Put, data);
    let connections = CONNECTIONS.min(outstanding);
    Plan { connections, pacing: Pacing::Closed { outstanding }, ..plan }.start()
}

fn endpoints(members: &[Member]) -> Vec<Endpoint> {
    members.iter().map(Member::endpoint).collect()
}

fn client_of(member: &Member) -> Result<BlockingClient, BenchError> {
    let mut client = member.client()?;
    client.set_timeout(TIMEOUT);
    Ok(client)
}

impl Pair {
    fn start(arguments: &Arguments) -> Result<Pair, BenchError> {
        let (servers, etcd) = (&arguments.servers, Program::Etcd(arguments.etcd.clone()));
        servers.check(&[etcd.clone(), servers.corestone()], 0)?;
        let start = |program, flags: &[String]| {
            Member::start_cluster(&servers.member(program, 0, flags), arguments.members.into())
        };
        let source = start(etcd, &[])?;
        let urls = Vec::from_iter(source.iter().map(|member| member.endpoint().authority()));
        let standby = start(servers.corestone(), &[format!("--follow={}", urls.join(","))])?;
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

    fn cells(&self, label: &str, source: &[Sample], standby: &[Sample]) -> Vec<String> {
        let lags = || self.windows.iter().flat_map(|window| lags_ms(source, standby, window));
        let [p50, p99, highest] = [0.5, 0.99, 1.0].map(|share| quantile(lags(), share));
        let pause = |samples| {
            self.windows.iter().map(|window| longest_pause_ms(samples, window)).fold(0.0, f64::max)
        };
        let values = [self.puts.per_s(), p50, p99, highest, pause(source), pause(standby)];
        [label.to_owned()].into_iter().chain(values.map(|value| format!("{value:.0}"))).collect()
    }
}
