//! The reasons why etcd's data is not imported, each with its remedy.

use std::io;
use std::path::{Path, PathBuf};

use crate::base::error::StartError;
use crate::restore::SnapshotError;

/// Why an import fails, or why a member does not start beside etcd's data.
#[derive(Debug, thiserror::Error)]
pub(super) enum ImportError {
    #[error(
        "--import-etcd-data finds no member/snap/db in {}, so this member would begin an empty \
         store; correct --data-dir or mount its disk, or remove the flag to start empty",
        .0.display()
    )]
    Absent(PathBuf),
    #[error("{} is locked, so etcd is still running; stop it first", .0.display())]
    Running(PathBuf),
    #[error("cannot read {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
    #[error(
        "{}: {reason}. If etcd starts on these files, stop it with SIGTERM and try again. Otherwise \
         import the other members, or restore a backup",
        path.display()
    )]
    Corrupt { path: PathBuf, reason: String },
    #[error(
        "{} has no WAL; set --wal-dir as for etcd. If the WAL is lost, run `corestone snapshot \
         restore --skip-hash-check` on snap/db, with a new --data-dir",
        .0.display()
    )]
    NoWal(PathBuf),
    #[error(
        "both {} and --wal-dir hold a WAL of etcd; move away the one that does not belong to the \
         database",
        .0.display()
    )]
    TwoWals(PathBuf),
    #[error(
        "member {0:x} is not in its own member list: it was removed, or has not received the \
         cluster's data yet. Import the other members, then add this one with an empty data \
         directory"
    )]
    NotMember(u64),
    #[error(
        "the other members have other data than this restored one; restore the same backup on all \
         members, with the same --initial-cluster"
    )]
    OtherBackup,
    #[error(
        "{} is not the data that the member in {} came from: etcd has run on it since the import, \
         or it was restored. To serve it, stop all members and delete corestone's files on each \
         (corestone.json, etcd-import.json, *.pages*, groups, reserve, wal-*, and owner in \
         --wal-dir). To keep corestone's data, move that directory away",
        member.display(),
        data.display()
    )]
    Changed { member: PathBuf, data: PathBuf },
    #[error(transparent)]
    Build(#[from] SnapshotError),
    #[error(transparent)]
    Start(#[from] StartError),
}

impl ImportError {
    pub fn unreadable(path: &Path, error: io::Error) -> ImportError {
        ImportError::Unreadable { path: path.to_path_buf(), error }
    }

    /// Returns a function that rejects `path` for a reason.
    pub fn corrupt(path: &Path) -> impl FnOnce(String) -> ImportError {
        move |reason| ImportError::Corrupt { path: path.to_path_buf(), reason }
    }
}
