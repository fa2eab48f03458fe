//! `corestone inspect`: what a member's files hold, and what of it is damaged.
//!
//! Invariants: files are opened for reading alone and no lock is taken, so that a running, stopped
//! or killed member may be looked at; nothing is written but the report. What a running member
//! changes underneath is read again a bounded number of times ([`READ_ATTEMPTS_MAX`]); damage that
//! stays where it is counts.
//! Exit status: 0 everything is whole, 1 something is damaged, 2 the question makes no sense or the
//! files cannot be read at all.
//! Source: docs/format/{wal,page,command}.md.

mod log;
mod meta;
mod page_reader;
mod page_walk;
mod pages;
mod paths;
mod segments;
mod wal;

use std::ffi::OsString;
use std::fmt;
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
pub(crate) use page_reader::{CopiedPages, PageReader, Slot};
pub(crate) use paths::KeyspacePaths;
pub(crate) use segments::is_truncated;

use crate::data_directory::DEFAULT_KEYSPACE;

/// Looks at the data of a member without touching it.
#[derive(Debug, Parser)]
#[command(name = "corestone inspect", subcommand_required = true, arg_required_else_help = true)]
struct InspectArguments {
    #[command(subcommand)]
    question: InspectCommand,
}

#[derive(Debug, Subcommand)]
enum InspectCommand {
    /// Both meta pages: which checkpoints the page file holds
    Meta(Target),
    /// The write-ahead log: segments, groups, holes, torn tail
    Wal(Target),
    /// Every page of the newest checkpoint: counts, and broken pages by number
    Pages(Target),
    /// The replicated log as lines of JSON, then the commit index
    Log(Target),
}

#[derive(Debug, Args)]
struct Target {
    /// The member's data directory
    data_dir: PathBuf,
    /// Where the WAL lies, if the member was started with --wal-dir
    #[arg(long)]
    wal_dir: Option<PathBuf>,
    /// Which keyspace
    #[arg(long, default_value = DEFAULT_KEYSPACE)]
    keyspace: String,
}

impl Target {
    fn open(&self) -> Result<KeyspacePaths, InspectError> {
        KeyspacePaths::open(&self.data_dir, self.wal_dir.as_deref(), &self.keyspace)
    }
}

/// What a look at the files came to.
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

/// Why there is no answer.
#[derive(Debug)]
pub(crate) enum InspectError {
    /// The path is no data directory of ours.
    NoMember(PathBuf),
    /// The member has none of this name.
    NoKeyspace(String),
    /// A file cannot be opened or listed.
    Unreadable(PathBuf, io::Error),
    /// The report cannot be written.
    Report(io::Error),
}

impl fmt::Display for InspectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InspectError::NoMember(path) => {
                write!(f, "{} is no data directory of a corestone member", path.display())
            }
            InspectError::NoKeyspace(name) => write!(f, "the member has no keyspace {name}"),
            InspectError::Unreadable(path, error) => {
                write!(f, "{} cannot be read: {error}", path.display())
            }
            InspectError::Report(error) => write!(f, "the report cannot be written: {error}"),
        }
    }
}

impl From<io::Error> for InspectError {
    fn from(error: io::Error) -> InspectError {
        InspectError::Report(error)
    }
}

/// Parses the words after `corestone inspect` and answers.
pub fn run_from(words: impl IntoIterator<Item = OsString>) -> ExitCode {
    let name = OsString::from("corestone inspect");
    let arguments = match InspectArguments::try_parse_from(std::iter::once(name).chain(words)) {
        Ok(arguments) => arguments,
        Err(error) => {
            // When nobody reads the explanation, the exit code still tells.
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { EXIT_FAILED } else { 0 });
        }
    };
    let mut out = BufWriter::new(io::stdout().lock());
    let answered = run(&arguments.question, &mut out, &mut io::stderr());
    match answered.and_then(|verdict| Ok(out.flush().map(|()| verdict)?)) {
        Ok(Verdict::Intact) => ExitCode::SUCCESS,
        Ok(Verdict::Corrupt) => ExitCode::from(EXIT_CORRUPT),
        Err(error) => {
            // As above.
            let _ = writeln!(io::stderr(), "Error: {error}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// The report goes to `out`; `log` keeps that to lines of JSON and tells of damage in `notes`.
fn run(
    question: &InspectCommand,
    out: &mut impl Write,
    notes: &mut impl Write,
) -> Result<Verdict, InspectError> {
    match question {
        InspectCommand::Meta(at) => meta::inspect(&at.open()?, out),
        InspectCommand::Wal(at) => wal::inspect(&at.open()?, out),
        InspectCommand::Pages(at) => pages::inspect(&at.open()?, out),
        InspectCommand::Log(at) => log::inspect(&at.open()?, out, notes),
    }
}

const EXIT_CORRUPT: u8 = 1;
const EXIT_FAILED: u8 = 2;

/// How often something is read that does not verify, before it counts as damaged.
const READ_ATTEMPTS_MAX: usize = 5;
