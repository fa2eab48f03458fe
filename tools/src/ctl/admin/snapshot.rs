//! The `corestone ctl snapshot save` command, which downloads backups from a running member: one file, the shards of
//! one keyspace, or every keyspace.
//!
//! Invariants:
//! - A file gets its name only after its SHA-256 checksum is verified and it is durable. Until
//!   then, an earlier file of that name is untouched.
//! - A failure, SIGINT or SIGTERM leaves no partial file behind.
//! - A backup that is less than what was asked for is kept, and the command fails.

mod all;
mod keyspace;
mod newer;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::keyspace::DEFAULT_NAME;
use clap::Subcommand;
use keyspace::{NO_QUORUM, Saved, Selected};

use super::client::within;
use super::others;
use super::{exactly, refuse};
use crate::common::directions::is_archive;
use crate::common::failure::{Cause, EXIT_INTERRUPTED, Failure};
use crate::common::part_file::PartFile;
use crate::common::signals::StopSignals;
use crate::common::terminal::{note, warn};
use crate::ctl::invocation::Invocation;
use crate::ctl::local::Replaced;
use crate::ctl::options::{CtlOptions, names_other};
use crate::ctl::output::LINE;
use crate::ctl::program::Program;

#[derive(Clone, Debug, Subcommand)]
pub(in crate::ctl) enum SnapshotCommand {
    /// Download a backup from one member, verify its checksum, and write it to a file
    ///
    /// Without --all, the backup holds one keyspace: the default one, or that of --keyspace. The
    /// download has no time limit unless --command-timeout is given. To examine or restore a backup,
    /// use `corestone snapshot` or `corestone ctl keyspace restore`.
    Save {
        /// The file to write; an existing file is replaced once the backup is complete, unless it is a newer
        /// backup of the same store. For a sharded keyspace or with --all, the directory to create
        #[arg(value_name = "FILE")]
        words: Vec<PathBuf>,
        /// Save every keyspace, with its quota, retention and limits
        #[arg(long)]
        all: bool,
    },
    #[command(hide = true)]
    Status(Replaced),
    #[command(hide = true)]
    Restore(Replaced),
}

pub(super) async fn run(command: SnapshotCommand, ctl: &Invocation) -> Result<(), Failure> {
    let (options, printer) = &ctl.start(LINE).await?;
    let time_limit = ctl.arguments.command_timeout;
    let SnapshotCommand::Save { words, all } = command else {
        unreachable!("the others are local")
    };
    let [path] = exactly(words, "snapshot save expects one argument <filename>")?;
    if all && names_other(ctl.arguments.keyspace.as_deref()) {
        return Err(refuse("--all saves every keyspace; remove it or --keyspace"));
    }
    if options.endpoints.len() != 1 {
        return Err(failure(format!(
            "snapshot must be requested to one selected node, not multiple [{}]",
            options.endpoints.join(" ")
        )));
    }
    let save = async {
        match all {
            true => all::save(&path, options, |line| printer.show(&line)).await.map(|()| None),
            false => save_one(&path, options, ctl.arguments.program).await.map(Some),
        }
    };
    let mut signals = StopSignals::catch()?;
    let version = tokio::select! {
        saved = within(time_limit.unwrap_or(Duration::MAX), Box::pin(save)) => {
            saved.map_err(|failure| {
                // The keyspaces that were reported as saved are removed too.
                let outcome = if all && failure.cause == Cause::Stalled { "; no backup was saved" } else { "" };
                failure.with_code(EXIT_INTERRUPTED).reworded(|why| format!("{why}{outcome}"))
            })?
        }
        _ = signals.next() => return Err(failure("interrupted by a signal; no backup was saved")),
    };
    printer.show(&format!("Snapshot saved at {}", path.display()))?;
    if let Some(version) = version.filter(|version| !version.is_empty()) {
        printer.show(&format!("Server version {version}"))?;
    }
    if !all && let Some(others) = others::names(options).await {
        let saved = options.keyspace.as_deref().unwrap_or(DEFAULT_NAME);
        warn(&format!(
            "this backup holds only the keyspace {saved}, and lacks {others}; `snapshot save --all \
             DIRECTORY` saves every keyspace"
        ));
    }
    Ok(())
}

/// Saves the selected keyspace or shard, and returns the storage version that the member reported.
async fn save_one(path: &Path, options: &CtlOptions, program: Program) -> Result<String, Failure> {
    let selected = Selected::find(options).await?;
    let saved = if selected.is_several_shards() {
        selected.save_directory(path, None).await?
    } else {
        let file = PartFile::create(path).map_err(|error| unwritable(path, &error))?;
        let download = selected.download(file).await?;
        let version = download.version.clone();
        let mut shortfall = download.may_be_behind.then(|| NO_QUORUM.to_owned());
        newer::commit(download, path)?;
        // etcdctl succeeds without a quorum.
        shortfall.take_if(|_| program == Program::Etcdctl).inspect(|text| note(text));
        Saved { version, shortfall }
    };
    match saved.shortfall {
        None => Ok(saved.version),
        Some(why) => Err(failure(format!("the backup was saved at {}, but {why}", path.display()))),
    }
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    let advice = match is_archive(path) {
        true => {
            "; name a local file, or fill an archive with `corestone backup run` (see docs/backup.md)"
        }
        false => "",
    };
    failure(format!("cannot write {}: {error}{advice}", path.display()))
}

/// etcdctl has one exit code for everything that goes wrong with a backup.
fn failure(message: impl Into<String>) -> Failure {
    Failure::new(EXIT_INTERRUPTED, message)
}
