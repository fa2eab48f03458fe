//! `corestone inspect`: prints the contents of a member's files and reports corruption in them.
//!
//! The exit code is 0 if everything is intact, 1 if something is corrupt, and 2 if the arguments
//! are invalid or the files cannot be read at all.
//!
//! Invariants:
//! - Files are opened read-only and no lock is taken, so the member may be running, stopped or
//!   killed.
//! - Data that fails verification is read again, up to `READ_ATTEMPTS_MAX` times, because a
//!   running member may be writing it.
//!
//! Source: docs/format/wal.md, docs/format/page.md and docs/format/command.md.

mod hosted;
mod log;
mod members;
mod meta;
mod page_reader;
mod page_walk;
mod pages;
mod paths;
mod segments;
mod wal;

use std::ffi::OsString;
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, CommandFactory, Parser, Subcommand};
pub(crate) use hosted::find_record;
pub(crate) use members::recorded_members;
pub(crate) use page_reader::{CopiedPages, PageReader, Slot};
pub(crate) use paths::KeyspacePaths;
pub(crate) use segments::{WithProgress, is_truncated};

use crate::data_directory::DEFAULT_KEYSPACE;

/// Print and verify a member's files without changing them. The member may be running.
#[derive(Debug, Parser)]
#[command(name = "corestone inspect", subcommand_required = true, arg_required_else_help = true)]
#[command(max_term_width = 100)]
#[command(after_help = "Exit status: 0 intact, 1 corruption was found, 2 the inspection failed")]
struct InspectArguments {
    #[command(subcommand)]
    command: InspectCommand,
}

#[derive(Debug, Subcommand)]
enum InspectCommand {
    /// Print the checkpoints that the page file's two meta pages record
    Meta(Target),
    /// Print the write-ahead log's segments, Raft groups and corrupt ranges
    Wal(Target),
    /// Verify every page of the newest checkpoint, and list the corrupt ones
    Pages(Target),
    /// Print the replicated log as JSON lines, followed by the commit index
    Log(Target),
}

#[derive(Debug, Args)]
struct Target {
    /// The member's data directory
    data_dir: PathBuf,
    /// The WAL directory, if the member was started with --wal-dir
    #[arg(long)]
    wal_dir: Option<PathBuf>,
    /// The keyspace to inspect: NAME, NAME/SHARD, or the ID of a page file in groups/
    #[arg(long, default_value = DEFAULT_KEYSPACE)]
    keyspace: String,
}

impl Target {
    fn open(&self) -> Result<KeyspacePaths, InspectError> {
        KeyspacePaths::open(&self.data_dir, self.wal_dir.as_deref(), &self.keyspace)
    }
}

/// The outcome of an inspection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// The path is not a corestone data directory.
    #[error("{0} is not a corestone data directory")]
    NoMember(PathBuf),
    /// The member has no keyspace of this name.
    #[error("the member has no keyspace {0}")]
    NoKeyspace(String),
    /// The name does not select one shard of the keyspace.
    #[error("name one shard of the keyspace, from {keyspace}/0 to {keyspace}/{last}")]
    NoShard { keyspace: String, last: u16 },
    /// A file cannot be opened or listed.
    #[error("{0} cannot be read: {1}")]
    Unreadable(PathBuf, io::Error),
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
    let mut out = BufWriter::new(io::stdout().lock());
    let outcome = run(&arguments.command, &mut out, &mut io::stderr());
    match outcome.and_then(|verdict| Ok(out.flush().map(|()| verdict)?)) {
        Ok(Verdict::Intact) => ExitCode::SUCCESS,
        Ok(Verdict::Corrupt) => ExitCode::from(EXIT_CORRUPT),
        Err(error) => {
            // If the message cannot be written, the exit code still reports the failure.
            let _ = writeln!(io::stderr(), "Error: {error}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// Writes the report to `out`. The `log` command writes only JSON there, and reports corruption to
/// `notes`.
fn run(
    command: &InspectCommand,
    out: &mut impl Write,
    notes: &mut impl Write,
) -> Result<Verdict, InspectError> {
    match command {
        InspectCommand::Meta(at) => meta::inspect(&at.open()?, out),
        InspectCommand::Wal(at) => wal::inspect(&at.open()?, out),
        InspectCommand::Pages(at) => pages::inspect(&at.open()?, out),
        InspectCommand::Log(at) => log::inspect(&at.open()?, out, notes),
    }
}

const EXIT_CORRUPT: u8 = 1;
const EXIT_FAILED: u8 = 2;

/// How many times data that fails verification is read before it counts as corrupt.
const READ_ATTEMPTS_MAX: usize = 5;
