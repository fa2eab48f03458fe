//! Points to the right one of `ctl snapshot`, `snapshot` and `backup`, for a user who has given a
//! command the words or the files of another.
//!
//! Invariant: this only explains a failure, and refuses nothing that would have worked.

use std::io::{self, Write};
use std::path::Path;

use clap::error::ErrorKind;
use member::files::data_directory::IDENTITY_NAME;

use super::{shards, whole_backup};

/// The file that identifies an archive.
pub(crate) const ARCHIVE_MARKER: &str = "corestone-archive.json";

pub(crate) const BACKUP_COMMANDS: &str = "
The commands for backups (docs/backup.md says which to use when):
  corestone ctl snapshot save FILE              Save a backup file from a running cluster
  corestone ctl snapshot save --all DIR         Save every keyspace, with its settings
  corestone ctl keyspace restore NAME FILE      Load a backup file into a running cluster
  corestone ctl keyspace restore --all DIR      Load every keyspace but the default one
  corestone snapshot status|restore FILE        Examine one, or create a member from it
  corestone snapshot salvage                    Make one from a stopped member's files
  corestone backup run --to ARCHIVE             Copy every change to an archive
  corestone backup list|verify --from ARCHIVE   Examine an archive
  corestone backup restore --from ARCHIVE       Create a member or a backup file from it";

/// Prints a usage error, and the commands if it is about a word that another may take.
pub(crate) fn print_usage_error(error: &clap::Error) -> io::Result<()> {
    error.print()?;
    if matches!(error.kind(), ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument) {
        writeln!(io::stderr(), "{BACKUP_COMMANDS}")?;
    }
    Ok(())
}

/// What a path leads to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    File,
    Shards,
    Whole,
    Archive,
    Member,
}

/// Says which command takes `path`, if it is of a known kind that is not `expected`.
pub(crate) fn misplaced(path: &Path, expected: &[Kind]) -> Option<String> {
    let (kind, what, advice) = if path.is_file() {
        let advice =
            "give a backup file to `corestone snapshot status` or `corestone snapshot restore`";
        (Kind::File, "a file, not an archive", advice)
    } else if is_archive(path) {
        let advice = "use `corestone backup list` or `corestone backup restore`, whose --output \
                      writes a backup file";
        (Kind::Archive, "the place of an archive, not a backup file", advice)
    } else if whole_backup::is_whole(path) {
        let advice = "give it to `corestone snapshot restore` and then to `corestone ctl keyspace restore \
                      --all`, or name one keyspace's directory or file in it";
        (Kind::Whole, "a backup of every keyspace", advice)
    } else if shards::file_of(path, 0).exists() {
        let advice = "load it with `corestone ctl keyspace restore`, or give one shard's file to \
                      `corestone snapshot`";
        (Kind::Shards, "the directory of one keyspace's backup", advice)
    } else if path.join(IDENTITY_NAME).exists() {
        let advice = "make a backup with `corestone ctl snapshot save`, or with `corestone snapshot \
                      salvage` if the member is stopped";
        (Kind::Member, "a member's data directory", advice)
    } else {
        return None;
    };
    (!expected.contains(&kind))
        .then(|| format!("{} is {what}; {advice} (see docs/backup.md)", path.display()))
}

pub(crate) fn is_archive(path: &Path) -> bool {
    path.starts_with("s3://") || path.join(ARCHIVE_MARKER).exists()
}
