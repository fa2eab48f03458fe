//! `corestone inspect`: prints the contents of a member's files and reports corruption in them.
//!
//! The exit code is 0 if everything is intact, 1 if something is corrupt or missing, and 2 if the
//! arguments are invalid or the files cannot be read at all.
//!
//! Invariants:
//! - Without `--keyspace`, a command covers every keyspace or names those that it leaves out.
//! - Files are opened read-only. Except for `report` and `compare`, no lock is taken, so the member
//!   may be running, stopped or killed.
//! - Data that fails verification is read again, up to `READ_ATTEMPTS_MAX` times, because a
//!   running member may be writing it.
//!
//! Source: docs/format/wal.md, docs/format/page.md and docs/format/command.md.

mod compare;
mod group;
mod inventory;
mod log;
mod meta;
mod page_walk;
mod pages;
mod segments;
mod stopped;
mod wal;

use std::ffi::OsString;
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, CommandFactory, Parser, Subcommand};
use group::Absence;
pub(crate) use group::Group;
pub(crate) use inventory::Inventory;
use member::base::error::DirectoryError;
use member::files::reading::ReadError;
use member::files::reading::paths::KeyspacePaths;

use crate::common::terminal::{Terminal, report_error};
pub(crate) use segments::{WithProgress, is_truncated};
pub(crate) use stopped::lock_stopped;

/// Print and verify a member's files without changing them.
#[derive(Debug, Parser)]
#[command(name = "corestone inspect", subcommand_required = true, arg_required_else_help = true)]
#[command(max_term_width = 100)]
#[command(
    after_help = "Exit status: 0 intact, 1 data is corrupt or missing, 2 the inspection failed"
)]
struct InspectArguments {
    #[command(subcommand)]
    command: InspectCommand,
}

#[derive(Debug, Subcommand)]
enum InspectCommand {
    /// Print the checkpoints that each page file's two meta pages record
    Meta(Target),
    /// Print each write-ahead log's segments, Raft groups and corrupt ranges
    Wal(Target),
    /// Verify every page of each keyspace's newest checkpoint, and list the corrupt ones
    Pages(Target),
    /// Print one keyspace's replicated log as JSON lines, followed by the commit index
    Log(Target),
    /// Print how far a stopped member is in each keyspace, as JSON for `inspect compare`
    Report(Directories),
    /// Show which stopped member is ahead in which keyspace, and how to force a new cluster with
    /// the newest copy of each
    #[command(after_help = "Exit status: 0 the steps keep all that these members hold, 1 the \
                            warnings name what may be lost, 2 the comparison failed")]
    Compare {
        /// Each remaining member's data directory, or a file with its `inspect report`
        #[arg(required = true, value_name = "DATA_DIR|REPORT")]
        members: Vec<PathBuf>,
        /// The output format
        #[arg(short, long, value_name = "FORMAT", default_value = "table")]
        write_out: compare::Format,
    },
}

#[derive(Debug, Args)]
struct Directories {
    /// The member's data directory
    data_dir: PathBuf,
    /// The WAL directory, if the member was started with --wal-dir
    #[arg(long)]
    wal_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct Target {
    #[command(flatten)]
    at: Directories,
    /// Only this keyspace: NAME, NAME/SHARD, or the ID of a page file in groups/ [default: all; for
    /// `log`, the default keyspace]
    #[arg(long)]
    keyspace: Option<String>,
}

impl Target {
    fn open(&self) -> Result<Inventory, InspectError> {
        Inventory::read(&self.at.data_dir, self.at.wal_dir.as_deref())
    }

    fn groups<'a>(&self, inventory: &'a Inventory) -> Result<Vec<&'a Group>, InspectError> {
        match &self.keyspace {
            Some(name) => inventory.select(name),
            None => Ok(inventory.groups.iter().collect()),
        }
    }
}

/// The outcome of an inspection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Intact,
    Corrupt,
}

impl Verdict {
    fn corrupt_if(condition: bool) -> Verdict {
        if condition { Verdict::Corrupt } else { Verdict::Intact }
    }
}

/// Why an inspection could not be completed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InspectError {
    /// The member's files cannot be found or read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The name does not select one shard of the keyspace.
    #[error("name one shard of the keyspace, from {keyspace}/0 to {keyspace}/{last}")]
    NoShard { keyspace: String, last: u16 },
    /// The environment names a keyspace, but the command line does not.
    #[error("{0}")]
    Unchosen(String),
    /// The command needs a stopped member.
    #[error("a member is running in {0}; stop it first")]
    Running(PathBuf),
    /// `--wal-dir` names the wrong directory.
    #[error("the WAL in {wal} belongs to another member, not the one in {data}")]
    ForeignWal { wal: PathBuf, data: PathBuf },
    /// The file is not a member's report.
    #[error(
        "{0} is not a report that this release reads ({1}); write it with `corestone inspect report`"
    )]
    NoReport(PathBuf, String),
    /// The logs of two members say nothing about each other.
    #[error("{0} and {1} cannot be compared, because {2}; leave one out")]
    Incomparable(PathBuf, PathBuf, &'static str),
    /// There is no member to continue with.
    #[error(
        "no member has usable data of the default keyspace; if they ran with --wal-dir, compare \
         the output of `corestone inspect report --wal-dir`, and otherwise restore a backup"
    )]
    NothingToRecover,
    /// The identity or the list of page files cannot be read.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The report cannot be written.
    #[error("the report cannot be written: {0}")]
    Report(#[from] io::Error),
}

/// Returns the syntax of `corestone inspect`, for manual pages and shell completions.
pub fn command() -> clap::Command {
    InspectArguments::command()
}

/// Parses the arguments after `corestone inspect` and runs the command.
pub fn run_from(words: impl IntoIterator<Item = OsString>) -> ExitCode {
    let name = OsString::from("corestone inspect");
    let arguments = match InspectArguments::try_parse_from(std::iter::once(name).chain(words)) {
        Ok(arguments) => arguments,
        Err(error) => {
            // If the message cannot be written, the exit code still reports the failure.
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { EXIT_FAILED } else { 0 });
        }
    };
    let mut out = Terminal(BufWriter::new(io::stdout().lock()));
    let outcome = run(&arguments.command, &mut out, &mut Terminal(io::stderr()));
    match outcome.and_then(|verdict| Ok(out.flush().map(|()| verdict)?)) {
        Ok(Verdict::Intact) => ExitCode::SUCCESS,
        Ok(Verdict::Corrupt) => ExitCode::from(EXIT_CORRUPT),
        Err(error) => {
            report_error(error);
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// Writes the report to `out`. A command that can write JSON there reports problems to `notes`.
fn run(
    command: &InspectCommand,
    out: &mut impl Write,
    notes: &mut impl Write,
) -> Result<Verdict, InspectError> {
    match command {
        InspectCommand::Meta(target) => inspect_page_files(target, meta::inspect, out),
        InspectCommand::Pages(target) => inspect_page_files(target, pages::inspect, out),
        InspectCommand::Wal(target) => inspect_wals(target, out),
        InspectCommand::Log(target) => inspect_log(target, out, notes),
        InspectCommand::Report(at) => {
            compare::report(&at.data_dir, at.wal_dir.as_deref(), out, notes)
        }
        InspectCommand::Compare { members, write_out } => {
            compare::compare(members, *write_out, out, notes)
        }
    }
}

fn inspect_page_files<W: Write>(
    target: &Target,
    inspect: fn(&KeyspacePaths, &mut W) -> Result<Verdict, InspectError>,
    out: &mut W,
) -> Result<Verdict, InspectError> {
    let inventory = target.open()?;
    let (groups, mut worst) = (target.groups(&inventory)?, Verdict::Intact);
    for group in &groups {
        if 1 < groups.len() {
            writeln!(out, "keyspace {}:", group.name())?;
        }
        worst = worst.max(match inspect(&group.paths, out) {
            // A checkpoint can be verified without the WAL, and so without --wal-dir.
            Ok(Verdict::Intact) if group.absence() != Some(Absence::Log) || !group.has_data() => {
                show_absence(group, out)?
            }
            Err(error @ InspectError::Read(ReadError::Unreadable(..))) if 1 < groups.len() => {
                writeln!(out, "DAMAGED: {error}")?;
                Verdict::Corrupt
            }
            verdict => verdict?,
        });
    }
    Ok(worst)
}

fn inspect_wals(target: &Target, out: &mut impl Write) -> Result<Verdict, InspectError> {
    let inventory = target.open()?;
    let (groups, mut worst) = (target.groups(&inventory)?, Verdict::Intact);
    for path in &inventory.wals {
        if target.keyspace.is_none() || groups.iter().any(|group| group.paths.wal == *path) {
            worst = worst.max(wal::inspect(path, &inventory.groups, out)?);
        }
    }
    for group in groups {
        worst = worst.max(show_absence(group, out)?);
    }
    Ok(worst)
}

fn inspect_log(
    target: &Target,
    out: &mut impl Write,
    notes: &mut impl Write,
) -> Result<Verdict, InspectError> {
    let inventory = target.open()?;
    let groups = inventory.select_or_default(target.keyspace.as_deref())?;
    let [group] = groups[..] else { return Err(groups[0].no_shard()) };
    let others = inventory.other_keyspaces().join(", ");
    if target.keyspace.is_none() && !others.is_empty() {
        writeln!(
            notes,
            "Note: this is the default keyspace's log; use `corestone inspect log --keyspace` for \
             {others}"
        )?;
    }
    Ok(log::inspect(&group.paths, out, notes)?.max(show_absence(group, notes)?))
}

fn show_absence(group: &Group, out: &mut impl Write) -> io::Result<Verdict> {
    let Some(absence) = group.absence() else { return Ok(Verdict::Intact) };
    writeln!(out, "MISSING: keyspace {}: {absence}", group.name())?;
    Ok(Verdict::Corrupt)
}

const EXIT_CORRUPT: u8 = 1;
const EXIT_FAILED: u8 = 2;
