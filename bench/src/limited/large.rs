//! The `large` command: takes one large corestone store through a fill, random calls, a crash, a
//! compaction, a backup and a new member's catch-up, all under a memory limit.
//!
//! Invariant: after every phase, the data directory is that of a cluster with one voter and all
//! keys, so a kept directory can run any phase again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::meter::{Meter, calls};
use super::options::{MEMBER_BYTES, Options, stored_bytes};
use super::results::Phase;
use super::run::Run;
use super::server::Server;
use super::{catch_up, phases};
use crate::arguments::count;
use crate::client::{Connection, Consistency, printable};
use crate::cluster::member::{Member, Placement};
use crate::cluster::{allocated_size_bytes, drop_from_cache, unusable_directory};
use crate::compare::print;
use crate::error::BenchError;
use crate::load::{Operation, Plan};

/// Measure a crash, a compaction, a backup and a catch-up of one large store under a memory limit
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The number of keys
    #[arg(long, value_name = "N", default_value_t = 20_000_000, value_parser = count(1, 1 << 32))]
    keys: usize,
    /// The memory limit of each member, in MiB
    #[arg(long, value_name = "N", default_value_t = 2048, value_parser = count(16, 1 << 24))]
    limit_mib: usize,
    /// The phases to run, in this order. An empty store is always filled first
    #[arg(long, value_name = "NAME,...", value_enum, value_delimiter = ',')]
    #[arg(default_value = "gets,puts,restart,compaction,backup,catch-up")]
    phases: Vec<Choice>,
    /// The random puts before the compaction [default: a hundredth of --keys]
    #[arg(long, value_name = "N", value_parser = count(1, 1 << 32))]
    overwrites: Option<usize>,
    /// Keep the store in corestone-bench-large under --directory, and use the one that is there
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    options: Options,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Choice {
    /// Nothing but the fill of an empty store
    Fill,
    /// Wait until the scrub after a start has ended
    Scrub,
    /// Random gets
    Gets,
    /// Random puts
    Puts,
    /// SIGKILL during random puts, and a start with a cold cache
    Restart,
    /// Overwrite random keys, and compact until the old versions are removed
    Compaction,
    /// Download a backup and verify its checksum, without storing it
    Backup,
    /// Add a member, wait until it has the store, and compare samples
    CatchUp,
}

/// Runs the phases, and prints each as it ends.
///
/// # Errors
/// If the host or the input is unsuitable, a phase fails, or the run is interrupted.
pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let (options, data) = (&arguments.options, arguments.options.data(arguments.keys));
    let version = options.servers.corestone().version()?;
    let kept = arguments.keep.then(|| options.servers.directory.join(KEPT_DIRECTORY));
    let kept_bytes = kept.as_deref().and_then(|it| allocated_size_bytes(it).ok()).unwrap_or(0);
    let copies = 1 + u64::from(arguments.phases.contains(&Choice::CatchUp));
    let disk_bytes = (copies * (MEMBER_BYTES + stored_bytes(&data))).saturating_sub(kept_bytes);
    let mut run = Run::begin(options, &data, arguments.limit_mib, disk_bytes)?;
    let outcome = open(&mut run, arguments, version, kept).and_then(|mut server| {
        let mut choices = arguments.phases.iter();
        choices.try_for_each(|choice| run_phase(&mut run, arguments, &mut server, *choice))
    });
    run.finish(outcome)
}

/// Starts the member under its limit, and fills it if it is empty.
fn open<'a>(
    run: &mut Run<'a>,
    arguments: &'a Arguments,
    version: String,
    kept: Option<PathBuf>,
) -> Result<Server<'a>, BenchError> {
    let (options, data) = (&arguments.options, arguments.options.data(arguments.keys));
    if let Some(kept) = &kept {
        std::fs::create_dir_all(kept).map_err(|error| unusable_directory(kept, &error))?;
        drop_from_cache(kept)?;
        print(&format!("The store stays in {}.\n", printable(&kept.to_string_lossy())));
    }
    let (program, cgroup) = (options.servers.corestone(), run.cgroup()?);
    let placement = Placement { kept: kept.clone(), ..Placement::within(&cgroup) };
    let member = Member::launch_at(&options.member(program.clone(), &data), placement)?;
    let mut server = Server::new(member, cgroup, options, data);
    run.add_server(&program, version, &server);
    let meter = Meter::with_launched(&[], Some(&server), None);
    let started = server.member.wait_until_ready_within(options.timeout());
    run.require("start", Ok(meter.finish(&[&server], started.map(|()| Phase::default()))))?;
    match (server.member.client()?.count_prefix(server.data.prefix().as_bytes())?, &kept) {
        (keys @ 1.., Some(kept)) => check_kept(&server, keys.cast_unsigned(), kept)?,
        _ => run.require("fill", phases::fill(&server))?,
    }
    run.record_store(&server)?;
    Ok(server)
}

/// Checks that a kept store with `keys` keys is the one that the options describe.
fn check_kept(server: &Server<'_>, keys: u64, kept: &Path) -> Result<(), BenchError> {
    let mut key = Vec::new();
    server.data.write_key(0, &mut key);
    let value_bytes =
        server.call(async |it| it.get(&key, Consistency::Linearizable).await)?.value_bytes;
    if (keys, value_bytes) == (server.data.keys(), server.options.value_bytes as u64) {
        return Ok(());
    }
    Err(BenchError::Usage(format!(
        "{} holds {keys} keys of {value_bytes} bytes; give --keys and --value-bytes these numbers, \
         or remove the directory",
        printable(&kept.to_string_lossy())
    )))
}

fn run_phase<'a>(
    run: &mut Run<'a>,
    arguments: &Arguments,
    server: &mut Server<'a>,
    choice: Choice,
) -> Result<(), BenchError> {
    match choice {
        Choice::Fill => Ok(()),
        Choice::Scrub => run.phase("scrub", server, |server| phases::await_scrub(server)),
        Choice::Gets => run.phase("gets", server, |server| phases::gets(server)),
        Choice::Puts => run.phase("puts", server, |server| phases::puts(server)),
        Choice::Restart => run.phase("restart", server, restart),
        Choice::Compaction => {
            let puts = arguments.overwrites.unwrap_or(arguments.keys.div_ceil(100)) as u64;
            run.phase("overwrites", server, |server| overwrite(server, puts))?;
            run.phase("compaction", server, |server| compact(server))
        }
        Choice::Backup => run.phase("backup", server, |server| back_up(server)),
        Choice::CatchUp => catch_up::run(run, server),
    }
}

/// Kills the member during random puts, and times its start. No revision may be lost.
fn restart(server: &mut Server<'_>) -> Result<Phase, BenchError> {
    let load = server.random(Operation::Put).start()?;
    server.wait(server.options.seconds / 2)?;
    let revision = server.revision()?;
    server.member.kill()?;
    drop(load);
    let mut phase = phases::cold_start(server)?;
    if phase.error.is_none() && server.revision()? < revision {
        phase.error = Some(format!("the member has lost revision {revision}"));
    }
    Ok(phase)
}

fn overwrite(server: &Server<'_>, puts: u64) -> Result<Phase, BenchError> {
    let plan = Plan { calls: Some(puts), ..server.random(Operation::Put) };
    let meter = Meter::start(&[server], Some(server.read_hot_key()?));
    let work = plan.start().and_then(|load| {
        while !load.is_finished() {
            server.wait(Duration::from_millis(50))?;
        }
        Ok(Phase { load: Some(calls(&load.join()?)), ..Phase::default() })
    });
    Ok(meter.finish(&[server], work))
}

fn compact(server: &Server<'_>) -> Result<Phase, BenchError> {
    let revision = server.revision()?;
    let meter = Meter::start(&[server], Some(server.read_hot_key()?));
    let work = server.call(async |connection| connection.compact(revision, true).await);
    Ok(meter.finish(&[server], work.map(|()| Phase::default())))
}

fn back_up(server: &Server<'_>) -> Result<Phase, BenchError> {
    let meter = Meter::start(&[server], Some(server.read_hot_key()?));
    let work = server.call(Connection::verified_snapshot).and_then(|size_bytes| {
        if size_bytes < server.data.live_size_bytes() {
            let text = format!("the backup has only {size_bytes} bytes, so it lacks keys");
            return Err(BenchError::Other(text));
        }
        Ok(Phase { transferred_bytes: Some(size_bytes), ..Phase::default() })
    });
    Ok(meter.finish(&[server], work))
}

const KEPT_DIRECTORY: &str = "corestone-bench-large";
