//! `corestone backup`: keeps a continuous backup of a cluster in a directory or an S3 bucket, the
//! *archive*, and restores any moment from it.
//!
//! Each keyspace or shard, here called a *group*, has its own series of numbered *segments*. They
//! hold its revisions, and refer to *bases*, which are ordinary backup files. A restore applies the
//! segments to a base. When the group's history is replaced, the series begins a new *timeline*.
//! `docs/format/archive.md` describes the files.
//!
//! Invariants:
//! - A segment or base never changes, and only `run` creates or removes files.
//! - A missing or corrupt file that a restore needs ends the restore with an error that names it.

mod choice;
mod cuts;
mod empty_start;
mod error;
#[doc(hidden)]
pub mod fuzz;
mod group;
mod leases;
#[cfg(test)]
mod leases_test;
mod listing;
mod moment;
mod periods;
mod rebuild;
mod report;
mod restore;
mod run;
mod segment;
mod series;
mod store;
mod survey;
#[cfg(test)]
mod tests;
mod time;
mod whole;

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, CommandFactory, Parser, Subcommand};
use error::ArchiveError;
use store::{Scratch, Store};
use survey::Depth;

use crate::common::terminal::{self, Terminal, report_error};

/// Keep a continuous backup of a cluster, and restore any moment from it.
#[derive(Debug, Parser)]
#[command(name = "corestone backup", subcommand_required = true, arg_required_else_help = true)]
#[command(max_term_width = 100)]
struct BackupArguments {
    /// Where to keep temporary files; it needs space for three backups [default: $TMPDIR, or /tmp]
    #[arg(long, global = true, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Copy every change of a corestone or etcd cluster to an archive, until stopped
    Run(run::RunArguments),
    /// Create a member's data directory, or a backup file, from one moment of an archive
    Restore(restore::RestoreArguments),
    /// Show which revisions and times an archive can restore
    #[command(after_help = EXIT_STATUS)]
    List(SurveyArguments),
    /// Read and check every file of an archive, and show what it can restore
    #[command(after_help = EXIT_STATUS)]
    Verify(SurveyArguments),
}

const EXIT_STATUS: &str = "Exit status: 0 no problem was found, 1 a file or a keyspace is missing, a file is corrupt, or \
     the command failed";

#[derive(Debug, Args)]
struct SurveyArguments {
    /// The archive: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "ARCHIVE")]
    from: String,
    /// Only this keyspace, or NAME/SHARD for one of its shards [default: all]
    #[arg(long, value_name = "NAME")]
    keyspace: Option<group::Selector>,
    /// Only this timeline [default: all]
    #[arg(long, value_name = "NAME", value_parser = series::parse_timeline)]
    timeline: Option<u64>,
    /// The output format
    #[arg(short, long, value_name = "FORMAT", default_value = "simple")]
    write_out: report::Format,
}

/// Returns the syntax of `corestone backup`, for manual pages and shell completions.
pub fn command() -> clap::Command {
    BackupArguments::command()
}

/// Parses the arguments after `corestone backup` and runs the command.
pub fn run_from(words: impl IntoIterator<Item = OsString>) -> ExitCode {
    let words = std::iter::once(OsString::from("corestone backup")).chain(words);
    // If a message cannot be written, the exit code still reports the outcome.
    match BackupArguments::try_parse_from(words).map(execute) {
        Ok(Ok(code)) => code,
        Ok(Err(error)) => {
            report_error(error);
            ExitCode::FAILURE
        }
        Err(usage) => {
            let _ = crate::common::directions::print_usage_error(&usage);
            ExitCode::from(u8::from(usage.use_stderr()))
        }
    }
}

fn execute(arguments: BackupArguments) -> Result<ExitCode, ArchiveError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error::failed("cannot start the runtime", error))?;
    let scratch = Scratch::new(arguments.temp_dir);
    let done = match arguments.command {
        BackupCommand::Run(arguments) => runtime.block_on(run::run(arguments, scratch)),
        BackupCommand::Restore(arguments) => {
            let line = restore::restore(&arguments, &scratch, &runtime)
                .map_err(|error| ArchiveError::Refused(error.with_remedy()))?;
            terminal::show(line);
            Ok(ExitCode::SUCCESS)
        }
        BackupCommand::List(arguments) => runtime.block_on(show(&arguments, Depth::Names)),
        BackupCommand::Verify(arguments) => {
            runtime.block_on(show(&arguments, Depth::Contents(&scratch)))
        }
    };
    // A thread that is stuck in a hung file system must not keep the process from ending.
    runtime.shutdown_background();
    done
}

async fn show(arguments: &SurveyArguments, depth: Depth<'_>) -> Result<ExitCode, ArchiveError> {
    let store = Store::open(&arguments.from)?;
    let survey =
        survey::survey(&store, arguments.keyspace.as_ref(), arguments.timeline, depth).await?;
    let _ = report::print(&survey, arguments.write_out, &mut Terminal(io::stdout()));
    let _ = report::warn(&survey, &mut Terminal(io::stderr()));
    let is_intact = survey.timelines().all(|timeline| timeline.defects.is_empty());
    Ok(ExitCode::from(u8::from(!is_intact)))
}
