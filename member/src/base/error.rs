//! The errors that prevent a member from starting, and the faults that end a running one.
//!
//! Operators read these texts in the last line of the log, so each says what failed and, where
//! there is a remedy, what to do.

use std::io;
use std::path::PathBuf;

use shard::resource_plan::Shortage;
use thiserror::Error;

use crate::base::config_error::ConfigError;

/// Why a member cannot start.
#[derive(Debug, Error)]
pub enum StartError {
    /// A flag, an environment variable or the configuration file is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory or the WAL directory cannot be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// A listener cannot be bound. The text starts like etcd's.
    #[error(
        "listen tcp {address}: {error}; choose a free port of this host with --listen-client-urls, \
         or with the other --listen flag that has this address"
    )]
    Listen {
        /// The address from the listen URL.
        address: String,
        /// The operating system's error.
        error: io::Error,
    },
    /// `--io-driver=uring` is set, but io_uring is unavailable.
    #[error("the io_uring driver cannot run: {0}; use --io-driver=auto or --io-driver=portable")]
    Driver(String),
    /// The machine lacks something that the member needs.
    #[error("this member {0}")]
    Resources(Shortage),
    /// A system call failed.
    #[error("cannot {what}: {error}")]
    System {
        /// The operation, as a verb phrase.
        what: &'static str,
        /// The operating system's error.
        error: io::Error,
    },
    /// The shard cannot recover from its files.
    #[error("{0}")]
    Shard(String),
    /// `--force-new-cluster` would split a cluster that works. These are the names of its responding voters.
    #[error(
        "--force-new-cluster is refused, because the cluster still serves with a quorum ({}) and \
         would be split; nothing was changed. Remove the flag to start as a member of it. To force a \
         new cluster anyway, stop those members first, or give this one a new peer URL with \
         --initial-advertise-peer-urls if it is a copy",
        .0.join(", ")
    )]
    QuorumServes(Vec<String>),
    /// The other members refused this one, or could not be reached.
    #[error("{0}")]
    Bootstrap(String),
}

/// Why a data directory or a WAL directory cannot be used.
#[derive(Debug, Error)]
pub enum DirectoryError {
    /// Another process had this member's ID, and responded at a peer URL that may be outdated.
    #[error(
        "this data directory is a copy of member {0:x}, which still runs at the peer URL that the \
         directory has stored. If the member has moved here, stop the other process for good, and \
         start this one again. To make the copy a cluster of its own, start it once with \
         --force-new-cluster and its own --initial-advertise-peer-urls"
    )]
    PossibleCopy(u64),
    /// Another process had this member's ID, and responded at its stored peer URL.
    #[error(
        "this data directory is a copy of member {member_id:x}: another process responded at that \
         member's stored peer URL. To make the copy a cluster of its own, start it once with \
         --force-new-cluster and its own --initial-advertise-peer-urls. To have it replace the \
         original, stop the original for good, delete {} and start the copy again",
        mark.display()
    )]
    Copy {
        /// The ID that both have.
        member_id: u64,
        /// The file that records the finding.
        mark: PathBuf,
    },
    /// A directory would be created under a path that the operator has hardly meant.
    #[error(
        "{flag} {path:?} does not exist, and its path {stray}; nothing was created. Correct the flag \
         or its environment file, or create the directory yourself if the path is right"
    )]
    StrayCharacters {
        /// The flag that names the directory.
        flag: &'static str,
        /// The directory.
        path: PathBuf,
        /// What is wrong with the path, as a verb phrase.
        stray: &'static str,
    },
    /// The directory belongs to etcd.
    #[error(
        "data directory {} belongs to etcd (it contains {entry}); nothing was changed. \
         {MIGRATION}, with the --data-dir that holds member/",
        path.display()
    )]
    Etcd {
        /// The directory.
        path: PathBuf,
        /// The entry that shows it.
        entry: String,
    },
    /// The WAL directory belongs to etcd.
    #[error(
        "WAL directory {} belongs to etcd; nothing was changed. {MIGRATION}, with etcd's \
         --data-dir. To start with an empty store instead, set a new --wal-dir",
        .0.display()
    )]
    EtcdWal(PathBuf),
    /// `--data-dir` is not set, and the directory that etcd would use holds etcd's data.
    #[error(
        "--data-dir is not set, and etcd's default directory {} holds etcd's data; nothing \
         was changed. {MIGRATION}. To start with an empty store instead, set \
         --data-dir={}",
        found.display(),
        own.display()
    )]
    EtcdDefault {
        /// etcd's default directory.
        found: PathBuf,
        /// corestone's default directory.
        own: PathBuf,
    },
    /// `--data-dir` is not set, and the directory that etcd would use holds a corestone member.
    #[error(
        "--data-dir is not set, and etcd's default directory {0} holds a corestone member; nothing \
         was changed. Set --data-dir={0} to start that member, or --data-dir={1} to start with an \
         empty store",
        found.display(),
        own.display()
    )]
    MemberInEtcdDefault {
        /// etcd's default directory.
        found: PathBuf,
        /// corestone's default directory.
        own: PathBuf,
    },
    /// A new member's data directory has a subdirectory that holds a corestone member.
    #[error(
        "data directory {0} holds no member, but {1} holds a corestone member; nothing was \
         changed. Set --data-dir={1} to start that member, or move it away to start with an empty \
         store",
        path.display(),
        found.display()
    )]
    MemberBelow {
        /// The data directory.
        path: PathBuf,
        /// The subdirectory.
        found: PathBuf,
    },
    /// A new member's data directory has a subdirectory `NAME.etcd` that holds etcd's data.
    #[error(
        "data directory {} holds no member, but {} holds etcd's data; nothing was changed. \
         {MIGRATION}, with that directory as --data-dir. To start with an empty store instead, \
         move it away",
        path.display(),
        found.display()
    )]
    EtcdBelow {
        /// The data directory.
        path: PathBuf,
        /// The subdirectory.
        found: PathBuf,
    },
    /// The directory has some of a member's files, but no identity file.
    #[error(
        "data directory {} holds part of a member: it contains {entry:?} but no corestone.json; \
         nothing was changed. Correct --data-dir or put corestone.json back. To start a new member \
         here, delete the old member's files first",
        path.display()
    )]
    IdentityMissing {
        /// The directory.
        path: PathBuf,
        /// The name of one of the member's files.
        entry: String,
    },
    /// A restore into the directory is running or was interrupted.
    #[error(
        "data directory {} holds an unfinished restore; nothing was changed. Run `corestone \
         snapshot restore` again",
        .0.display()
    )]
    RestoreUnfinished(PathBuf),
    /// An import into the directory was interrupted, and etcd's data is gone.
    #[error(
        "data directory {} holds an unfinished import of etcd's data; nothing was changed. Put \
         etcd's data back, and start with --import-etcd-data",
        .0.display()
    )]
    ImportUnfinished(PathBuf),
    /// etcd's data cannot be imported, or has changed since its import.
    #[error("cannot start on etcd's data, which was left as it is: {0}")]
    Import(String),
    /// Another process holds the directory's lock.
    #[error(
        "{what} {} is in use by {}; stop that process or use another directory",
        path.display(),
        lock_holder(*pid)
    )]
    Locked {
        /// "data directory" or "WAL directory".
        what: &'static str,
        /// The directory.
        path: PathBuf,
        /// The process that holds the lock, if known.
        pid: Option<u32>,
    },
    /// The WAL directory belongs to another member.
    #[error(
        "WAL directory {} holds the log of another member; nothing was changed. Set --wal-dir to \
         an empty or new directory, or empty this one if that member no longer exists",
        .0.display()
    )]
    WalTaken(PathBuf),
    /// A keyspace that once had a WAL has none.
    #[error(
        "the log of this member is missing: {} contains no WAL; nothing was changed. Mount the \
         WAL's disk or correct --wal-dir (omit it if the WAL is in the data directory). If the WAL \
         is lost, remove this member from the cluster and add a new one",
        .0.display()
    )]
    WalMissing(PathBuf),
    /// The member has an identity, but no WAL, page file or reserve. Either they are lost, or the
    /// first start was interrupted under a release that did not mark it as unfinished.
    #[error(
        "{}. If this member has never served, its first start was interrupted: delete {} and start \
         it again",
        DirectoryError::WalMissing(log.clone()),
        identity.display()
    )]
    OnlyIdentity {
        /// The directory that should hold the WAL.
        log: PathBuf,
        /// The identity file.
        identity: PathBuf,
    },
    /// The identity file cannot be parsed.
    #[error("identity file {} cannot be used: {reason}", path.display())]
    Identity {
        /// The identity file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A file operation failed.
    #[error("cannot {what} {}: {error}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operation, as a verb phrase that takes the path as its object.
        what: &'static str,
        /// The operating system's error.
        error: io::Error,
    },
}

/// A fatal error in a running member. A failure that concerns only one request is never one.
///
/// The operation is never retried, because the disk's contents are unknown after a failed write or
/// sync. The process exits, and the next start recovers from what is durable.
#[derive(Debug, Error)]
pub enum Fault {
    /// A WAL write failed or was short.
    #[error(
        "WAL write of {size_bytes} bytes at offset {offset_bytes} of segment {segment} failed: \
         {error}; {}",
        disk_remedy(error)
    )]
    WalWrite {
        /// The segment's ID.
        segment: u64,
        /// The offset in the segment.
        offset_bytes: u64,
        /// The size of the write.
        size_bytes: usize,
        /// The operating system's error.
        error: io::Error,
    },
    /// A WAL sync failed.
    #[error("WAL sync of segment {segment} failed: {error}; {}", disk_remedy(error))]
    WalSync {
        /// The segment's ID.
        segment: u64,
        /// The operating system's error.
        error: io::Error,
    },
    /// A WAL segment could not be created, recycled or deleted.
    #[error("cannot create or delete WAL segment {segment}: {error}; {}", disk_remedy(error))]
    WalSegment {
        /// The segment's ID.
        segment: u64,
        /// The operating system's error.
        error: io::Error,
    },
    /// An operation on the page file or its staging file failed.
    #[error("page file: cannot {what} (from page {first}): {error}; {}", disk_remedy(error))]
    Pages {
        /// The operation, as a verb phrase.
        what: &'static str,
        /// The first page affected.
        first: u64,
        /// The operating system's error.
        error: io::Error,
    },
    /// Pages received from a peer cannot be read back from the staging file.
    #[error("cannot read the staging file from page {first}: {error}; {}", disk_remedy(error))]
    StagingFile {
        /// The first page of the run that was being read.
        first: u64,
        /// The operating system's error.
        error: io::Error,
    },
    /// A system call of the event loop failed, such as epoll, listen or starting a thread.
    #[error("a system call of the event loop failed: {0}")]
    EventLoop(io::Error),
    /// The shard cannot continue safely.
    #[error("{0}")]
    Shard(String),
    /// The data directory is a copy. [`DirectoryError::Copy`] has the remedy.
    #[error("another process responds at this member's stored peer URL")]
    Copy,
    /// The member's own records say so. [`DirectoryError::PossibleCopy`] has the remedy.
    #[error("another process responds at the peer URL in this member's records")]
    PossibleCopy,
    /// The named thread exited.
    #[error("the {0} thread exited unexpectedly")]
    ThreadEnded(&'static str),
}

/// Returns a function that wraps the error of the system call described by `what`.
pub(crate) fn system(what: &'static str) -> impl FnOnce(io::Error) -> StartError {
    move |error| StartError::System { what, error }
}

/// Whether an error means that the disk or a disk quota is full.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn disk_remedy(error: &io::Error) -> &'static str {
    if is_disk_full(error) {
        "free disk space and restart the member; acknowledged writes are durable"
    } else {
        "check the disk and restart the member; acknowledged writes are durable"
    }
}

fn lock_holder(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".to_owned(), |pid| format!("the process with pid {pid}"))
}

/// How to move etcd's data to corestone.
pub(crate) const MIGRATION: &str =
    "To migrate, stop etcd and start corestone with --import-etcd-data";
