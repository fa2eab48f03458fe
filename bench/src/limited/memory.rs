//! The `memory` command: compares corestone with etcd on a store that is larger than their memory
//! limit. One server is measured after the other, because each needs the whole disk.

use std::path::PathBuf;
use std::time::Duration;

use super::options::{ETCD_SNAPSHOT_ENTRIES, MEMBER_BYTES, Options, stored_bytes};
use super::phases;
use super::results::{self, Ratios, Results, Usage};
use super::run::Run;
use super::server::Server;
use crate::arguments::count;
use crate::cluster::member::Member;
use crate::cluster::{Kind, Program, go_heap_limit, go_settings};
use crate::compare::print;
use crate::error::BenchError;
use crate::load::{DataSet, Distribution, Operation, Plan};
use crate::report::{align, units};

/// Compare corestone with etcd on a store that is larger than their memory limit
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The etcd binary [default: etcd in PATH]
    #[arg(long, value_name = "PATH")]
    etcd: Option<PathBuf>,
    /// Measure only corestone
    #[arg(long, conflicts_with = "etcd")]
    without_etcd: bool,
    /// The number of keys
    #[arg(long, value_name = "N", default_value_t = 2_000_000, value_parser = count(1, 1 << 32))]
    keys: usize,
    /// The memory limit of each server, in MiB
    #[arg(long, value_name = "N", default_value_t = 640, value_parser = count(16, 1 << 24))]
    limit_mib: usize,
    #[command(flatten)]
    options: Options,
}

/// Measures both servers, and prints each phase and then a comparison.
///
/// # Errors
/// If the host or the input is unsuitable, a phase fails, or the run is interrupted.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let options = &arguments.options;
    let etcd = Program::Etcd(arguments.etcd.clone().unwrap_or("etcd".into()));
    let programs = [Some(options.servers.corestone()), (!arguments.without_etcd).then_some(etcd)];
    let versioned = |program: Program| program.version().map(|version| (program, version));
    let programs: Vec<_> =
        programs.into_iter().flatten().map(versioned).collect::<Result<_, _>>()?;
    let data = options.data(arguments.keys);
    // The second copy is for the history of the puts, and for etcd's WAL.
    let disk_bytes = MEMBER_BYTES + 2 * stored_bytes(&data);
    let mut run = Run::begin(options, &data, arguments.limit_mib, disk_bytes)?;
    let mut outcome = Ok(());
    for (program, version) in programs {
        let named = |error| BenchError::Other(format!("{}: {error}", program.name()));
        match measure(&mut run, options, &program, version, &data) {
            Err(BenchError::Interrupted) => return run.finish(Err(BenchError::Interrupted)),
            measured => outcome = outcome.and(measured.map_err(named)),
        }
    }
    run.results.ratios = ratios(&run.results.servers);
    print(&table(&run.results));
    run.finish(outcome)
}

fn measure<'a>(
    run: &mut Run<'a>,
    options: &'a Options,
    program: &Program,
    version: String,
    data: &DataSet,
) -> Result<(), BenchError> {
    let member = Member::start(&options.member(program.clone(), data))?;
    let server = &mut Server::new(member, run.cgroup()?, options, data.clone());
    run.add_server(program, version, server);
    run.require("fill", phases::fill(server))?;
    if program.kind() == Kind::Etcd {
        go_settings().into_iter().for_each(|note| run.warn(note));
        limit_heap(run, server);
        force_snapshot(server)?;
    }
    server.member.stop()?;
    run.ensure_running(server)?;
    run.record_store(server)?;
    let windows = [Duration::ZERO, options.seconds / 4];
    run.phase("first-gets", server, |server| phases::gets_for(server, windows))?;
    run.phase("scrub", server, |server| phases::await_scrub(server))?;
    run.phase("gets", server, |server| phases::gets(server))?;
    run.phase("puts", server, |server| phases::puts(server))
}

fn limit_heap(run: &mut Run<'_>, server: &mut Server<'_>) {
    if let Some((name, value)) = go_heap_limit(run.results.limit_bytes) {
        print(&format!("etcd starts with {name}={value}.\n"));
        run.server().variables.insert(name.clone(), value.clone());
        server.member.placement.variables.push((name, value));
    }
}

/// Makes small puts until etcd has taken a Raft snapshot. It loads all entries after its last one
/// when it starts, and the fill's large transactions alone could exceed its limit.
fn force_snapshot(server: &Server<'_>) -> Result<(), BenchError> {
    let data = DataSet::new("padding/", 1, [0, 0], Distribution::Uniform);
    // A store with fewer keys has only a few transactions.
    let calls = server.data.keys().min(ETCD_SNAPSHOT_ENTRIES * 11 / 10);
    Plan::new(vec![server.member.endpoint()], Operation::Put, data).complete(calls)
}

fn ratios(servers: &[results::Server]) -> Option<Ratios> {
    Some(Ratios {
        gets: ratio(servers, |it| per_s(it, "gets")),
        puts: ratio(servers, |it| per_s(it, "puts")),
        hot_key_p50: ratio(servers, |it| hot_key_us(it, 50.0)),
        hot_key_p99: ratio(servers, |it| hot_key_us(it, 99.0)),
    })
    .filter(|_| servers.len() == 2)
}

/// Takes one result from a server's phases.
type Reader = fn(&results::Server) -> Option<f64>;

fn ratio(servers: &[results::Server], read: Reader) -> Option<f64> {
    let [corestone, etcd] = servers else { return None };
    Some(read(corestone)? / read(etcd)?).filter(|ratio| ratio.is_finite())
}

fn table(results: &Results) -> String {
    let servers = &results.servers;
    let row = |label: &str, format: fn(f64) -> String, read: Reader| {
        let cells = servers.iter().map(|server| units::or_unknown(read(server), format));
        let ratio = ratio(servers, read).map(units::number).unwrap_or_default();
        [label.to_owned()].into_iter().chain(cells).chain([ratio]).collect()
    };
    let names = servers.iter().map(|server| server.name.as_str());
    let last = if servers.len() == 2 { "corestone / etcd" } else { "" };
    let grid = [
        [""].into_iter().chain(names).chain([last]).map(str::to_owned).collect(),
        row("store", units::bytes, |it| Some(it.store_bytes? as f64)),
        row("cold start", units::seconds, |it| Some(it.phase("start")?.duration_s)),
        row("random gets after the start", units::rate, |it| per_s(it, "first-gets")),
        row("random gets", units::rate, |it| per_s(it, "gets")),
        row("random puts", units::rate, |it| per_s(it, "puts")),
        row("hot key beside the gets, p50", units::duration, |it| hot_key_us(it, 50.0)),
        row("hot key beside the gets, p99", units::duration, |it| hot_key_us(it, 99.0)),
        row("read per get", units::bytes, |it| it.phase("gets")?.read_per_get_bytes),
        row("read per cold get", units::bytes, |it| it.phase("gets")?.read_per_cold_get_bytes),
        row("peak memory", units::bytes, |it| all(it, |it| it.peak_total_bytes).reduce(f64::max)),
        row("peak anonymous memory", units::bytes, |it| {
            all(it, |it| it.peak_anonymous_bytes).reduce(f64::max)
        }),
        row("kills for memory", units::number, |it| {
            all(it, |it| it.memory_kills).reduce(|sum, kills| sum + kills)
        }),
    ];
    align(&grid).iter().fold("\n".to_owned(), |text, line| text + line.trim_end() + "\n")
}

fn per_s(server: &results::Server, phase: &str) -> Option<f64> {
    Some(server.phase(phase)?.load.as_ref()?.calls_per_s)
}

fn hot_key_us(server: &results::Server, percentile: f64) -> Option<f64> {
    server.phase("gets")?.hot_key.as_ref()?.latency.at(percentile)
}

/// One field of every phase that has it.
fn all(server: &results::Server, field: fn(&Usage) -> Option<u64>) -> impl Iterator<Item = f64> {
    let usages = server.phases.iter().flat_map(|phase| &phase.members);
    usages.filter_map(field).map(|value| value as f64)
}
