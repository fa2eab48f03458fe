//! `corestone doctor`: checks whether a host suits a member, and says what to change and why.
//!
//! It takes a member's flags, so that it checks the directories, cores and peers that the member
//! would use. Each topic's module first gathers facts, from files below a `Host`'s root or
//! from a `probe`, and then judges them without any I/O.
//!
//! Invariants:
//! - Nothing on the host changes, and no lock is taken, so a member may be running.
//! - Only child processes touch the member's directories, each for a limited time.
//! - Only the configured peers are contacted.
//! - What cannot be determined is neither a pass nor a failure.
//!
//! Source: docs/reference/doctor.md.

mod cgroup;
mod cpu;
mod directory;
mod disk;
mod file_system;
mod finding;
mod host;
mod interrupts;
mod keyspaces;
mod limits;
mod page_size;
mod peers;
mod placement;
mod probe;
mod report;
mod storage;
mod swap;
mod sync;
mod system_calls;
mod units;
mod uring;

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use directory::StoredMember;
use finding::{Check, Finding, Status};
use host::Host;
use keyspaces::Keyspaces;
use member::base::config_error::ConfigError;
use member::base::machine::{self, Cpus};
use member::base::progress;
use member::config::{self, Invocation, Settings};
use member::driver::threads::task_limit;
use member::start::resources;
use probe::Job;
use report::Report;
use storage::Storage;

use crate::common::terminal::say;

/// Check whether this host suits a member, and say what to change and why. Nothing is changed.
#[derive(Debug, Parser)]
#[command(name = "corestone doctor", max_term_width = 100, after_help = AFTER_HELP)]
#[command(args_override_self = true)]
struct Arguments {
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    /// Leave these checks out of the report and the exit status
    #[arg(long, value_name = "CHECKS", value_delimiter = ',')]
    skip: Vec<Check>,
}

const AFTER_HELP: &str = "\
Every other flag and ETCD_ variable of a member is accepted too. Run the command as the member's \
user and with the member's flags. The member may be running.

Exit status: 0 pass, 1 warning, 2 failure, 64 invalid flags or settings, 74 no report was written";

/// Returns the syntax of `corestone doctor`, with those of a member's flags that matter most.
pub fn command() -> clap::Command {
    let flags = [
        ("data-dir", "DIR", "The data directory. If it is missing, its nearest parent is checked"),
        ("wal-dir", "DIR", "The WAL directory, if it is not the data directory"),
        ("initial-cluster", "MEMBERS", "The peers, unless the data directory holds a member"),
        ("config-file", "FILE", "Read the member's settings from this YAML file"),
    ];
    let flag = |(name, value, help)| clap::Arg::new(name).long(name).value_name(value).help(help);
    Arguments::command().args(flags.map(flag))
}

/// Runs the command with the arguments that follow `doctor`.
pub fn run(arguments: &[String], environment: &[(String, String)]) -> ExitCode {
    if let [flag, job] = arguments
        && flag == probe::FLAG
    {
        return probe::serve(job);
    }
    let (own, for_member) = split(arguments);
    let own = match Arguments::try_parse_from(own) {
        Ok(own) => own,
        Err(error) => return refuse(&ConfigError::Usage(error.render().to_string())),
    };
    let settings = match config::read(&for_member, environment) {
        Ok(Invocation::Run(values)) => Settings::check(values),
        Ok(Invocation::Help(_)) => return print(&command().render_help().to_string(), 0),
        Ok(Invocation::Version) => {
            return print(concat!("corestone ", env!("CARGO_PKG_VERSION"), "\n"), 0);
        }
        Err(error) => Err(error),
    };
    let report = match settings.and_then(|settings| examine(&settings, &own.skip)) {
        Ok(report) => report,
        Err(error) => return refuse(&error),
    };
    let variable = |name: &str| environment.iter().find(|it| it.0 == name).map_or("", |it| &it.1);
    let has_colour =
        io::stdout().is_terminal() && variable("NO_COLOR").is_empty() && variable("TERM") != "dumb";
    let text = if own.json { report.to_json() } else { report.to_text(has_colour) };
    let code = match report.status() {
        Status::Pass | Status::Unknown => 0,
        Status::Warning => 1,
        Status::Failure => 2,
    };
    print(&text, code)
}

/// Separates this command's own flags, with a program name before them, from the member's.
fn split(arguments: &[String]) -> (Vec<String>, Vec<String>) {
    let (mut own, mut for_member) = (vec!["corestone doctor".to_owned()], Vec::new());
    let mut arguments = arguments.iter().cloned();
    while let Some(argument) = arguments.next() {
        match argument.split('=').next() {
            _ if argument == "--skip" => own.extend([argument].into_iter().chain(arguments.next())),
            Some("--json" | "--skip") => own.push(argument),
            _ => for_member.push(argument),
        }
    }
    (own, for_member)
}

fn examine(settings: &Settings, skipped: &[Check]) -> Result<Report, ConfigError> {
    let _spinner = progress::spinner("Checking the host");
    let wants = |check| !skipped.contains(&check);
    // A member raises the limit too.
    machine::raise_file_limit();
    let (data, wal) = (&settings.data_directory, &settings.wal_directory);
    let job = Job::ReadMember { data: data.clone(), wal: wal.clone() };
    let stored: Result<Option<StoredMember>, _> = probe::run(&job);
    let member = stored.as_ref().ok().and_then(Option::as_ref);
    let peers = peers::configured(settings, member)?;
    // Reading a long WAL may time out, which must not hide the member's process.
    let pid = probe::run::<Option<u32>>(&Job::FindProcess { data: data.clone() });
    let host = Host::new(Path::new("/"), pid.ok().flatten());
    let keyspaces = member.map_or(0, |member| member.other_keyspaces);
    let placement = cpu::Placement::read(&host, |cpus: &Cpus| {
        cpus.cores_with_keyspaces(settings.cores, keyspaces)
    });
    let storage = Storage::examine(&host, settings, &wants);
    let rings = uring::Rings::test(settings.io_driver, storage.writable_wal(), placement.cores);

    let kernel = uring::Kernel::read(&host);
    let mut findings = vec![kernel.judge(&rings, settings.io_driver)];
    findings.extend(wants(Check::SystemCalls).then(system_calls::check));
    findings.push(rings.judge(&kernel, settings.io_driver));
    let limits = limits::Limits::read(&host);
    findings.push(limits.judge_memlock(settings.io_driver, &rings, placement.cores));
    let job = Job::ReadKeyspaces { data: data.clone(), wal: wal.clone() };
    let held = member.map(|_| probe::run(&job).unwrap_or_else(Keyspaces::unknown));
    let held = held.unwrap_or_default();
    let plan = resources::plan_of(settings, placement.cores, keyspaces, settings.io_driver);
    let plan = plan.with_groups(held.groups(), &vec![plan.hosts(); peers::number_of(&peers)]);
    findings.push(limits.judge_open_files(plan));
    findings.push(limits::judge_tasks(plan, task_limit(host.member_pid())));
    findings.extend(storage.judge(settings, &held, plan));
    if let Err(error) = &stored {
        findings.push(directory::judge_unread_member(data, error));
    }
    // An import expects etcd's files in the WAL directory and in etcd's default directory.
    let may_import = settings.imports_etcd_data && member.is_none();
    let is_usable = |it: &Finding| it.check != Check::Directory || it.status == Status::Pass;
    if !may_import && findings.iter().all(is_usable) {
        let etcd = settings.etcd_default_directory.clone();
        let job = Job::FindConflict { data: data.clone(), wal: wal.clone(), etcd };
        let conflict = probe::run::<Option<String>>(&job).ok().flatten();
        findings.extend(conflict.map(|conflict| directory::judge_conflict(data, &conflict)));
    }
    findings.extend(held.judge().map(|finding| finding.about(data.display())));
    let pins = placement::Pins::read(&host, &placement, settings.pin);
    findings.push(pins.judge(&placement));
    findings.push(cpu::judge_governors(&cpu::read_governors(&host, &placement)));
    let cgroups = cgroup::Cgroups::read(&host);
    findings.push(cgroups.judge_cpu(placement.cores));
    findings.push(cgroups.judge_memory(settings.memory, plan));
    findings.push(page_size::judge(rustix::param::page_size(), settings.memory.budget_bytes()));
    findings.push(cgroups.judge_io(&storage.device_numbers()));
    let devices = interrupts::read(&host, &storage.disks());
    findings.extend(interrupts::judge(&devices, &placement, pins.is_pinned()));
    findings.push(swap::Swap::read(&host).judge());
    findings.push(cpu::ClockSource::read(&host).judge());
    if wants(Check::PeerRoundTrip) {
        let timing = peers::Timing::of(settings, storage.median_sync_us());
        findings.extend(peers.judge(&peers.measure(), timing));
    }
    findings.retain(|finding| wants(finding.check));
    findings.sort_by_key(|finding: &Finding| finding.check);
    Ok(Report::new(settings, host.member_pid(), findings))
}

fn print(text: &str, code: u8) -> ExitCode {
    match io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush()) {
        Ok(()) => ExitCode::from(code),
        Err(error) => {
            say(format_args!("Error: the report cannot be written: {error}"));
            ExitCode::from(EXIT_NOT_WRITTEN)
        }
    }
}

fn refuse(error: &ConfigError) -> ExitCode {
    say(error.to_string().trim_end());
    ExitCode::from(EXIT_USAGE)
}

/// `EX_USAGE` and `EX_IOERR` of sysexits.h. A member's own codes for invalid settings, 1 and 2,
/// mean a warning and a failure here.
const EXIT_USAGE: u8 = 64;
const EXIT_NOT_WRITTEN: u8 = 74;
