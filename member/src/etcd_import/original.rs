//! Finds etcd's files for a member's settings, and opens them for reading.
//!
//! Invariants:
//! - Nothing here writes to the disk.
//! - While an [`Original`] is open, etcd neither runs on its files nor can start on them.

use std::fs::File;
use std::path::{Path, PathBuf};

use net::etcd::backup::record;
use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::io::Errno;

use super::ImportError;
use super::wal::{self, Log, Position};
use crate::config::Settings;
use crate::files::data_directory::contents::{ETCD_DATABASE_IN_MEMBER, ETCD_MEMBER_NAME};
use crate::restore::file::BackupFile;

/// Where etcd's files are.
#[derive(Debug)]
pub(super) struct Location {
    /// The directory `member` in etcd's data directory.
    pub member: PathBuf,
    /// `--wal-dir`, which may hold etcd's WAL.
    wal_flag: Option<PathBuf>,
}

/// etcd's files, open and locked.
pub(super) struct Original {
    /// The newest database: `snap/db`, or a snapshot that etcd had received but not installed.
    pub database: BackupFile,
    /// The last entry whose effects the database holds.
    pub applied: Position,
    pub log: Log,
    /// A shared lock on `snap/db`, which etcd locks exclusively.
    _lock: File,
}

impl Location {
    /// Looks for a database in the data directory, and then in etcd's default directory.
    pub fn find(settings: &Settings) -> Option<Location> {
        let directories =
            [Some(&settings.data_directory), settings.etcd_default_directory.as_ref()];
        let mut locations = directories.into_iter().flatten().map(|directory| Location {
            member: directory.join(ETCD_MEMBER_NAME),
            wal_flag: settings.wal_directory.clone(),
        });
        locations.find(|location| location.database().exists())
    }

    pub fn database(&self) -> PathBuf {
        self.member.join(ETCD_DATABASE_IN_MEMBER)
    }

    /// Whether `etcdutl snapshot restore` made these files, and etcd has elected no leader since.
    pub fn is_fresh_restore(&self) -> bool {
        // Ignore which WAL is meant, so that `open` gets to explain a conflict.
        self.wals().iter().any(|segments| {
            segments.len() == 1 && wal::read(segments, u64::MAX).is_ok_and(|it| it.is_fresh_restore)
        })
    }

    /// The segments of each WAL that was found.
    fn wals(&self) -> Vec<Vec<PathBuf>> {
        let directories = self.wal_flag.iter().cloned().chain([self.member.join("wal")]);
        let mut directories: Vec<_> = directories.filter_map(|it| it.canonicalize().ok()).collect();
        directories.dedup();
        let wals = directories.iter().map(|directory| wal::segments_in(directory));
        wals.filter(|segments| !segments.is_empty()).collect()
    }

    /// Locks the files, and reads the WAL.
    pub fn open(&self) -> Result<Original, ImportError> {
        let path = self.database();
        let lock = open_locked(&path, |file| flock(file, FlockOperation::NonBlockingLockShared))?;
        let segments = match &self.wals()[..] {
            [segments] => segments.clone(),
            [] => return Err(ImportError::NoWal(self.member.clone())),
            _ => return Err(ImportError::TwoWals(self.member.join("wal"))),
        };
        // etcd holds this lock even while a defragmentation replaces the database.
        let newest = segments.last().expect("a WAL has a segment");
        open_locked(newest, |file| fcntl_lock(file, FlockOperation::NonBlockingLockShared))?;
        let (mut database, mut applied) = open_database(&path)?;
        let log = wal::read(&segments, applied.index)?;
        if applied.index < log.snapshot.index {
            let received = path.with_file_name(format!("{:016x}.snap.db", log.snapshot.index));
            if received.exists() {
                (database, applied) = open_database(&received)?;
            }
        }
        if applied.index < log.snapshot.index {
            let (applied, first) = (applied.index, log.snapshot.index + 1);
            let reason = format!("it ends at entry {applied}, but the WAL begins at entry {first}");
            return Err(ImportError::corrupt(&path)(reason));
        }
        Ok(Original { database, applied, log, _lock: lock })
    }
}

impl Original {
    /// The highest Raft term that the member has seen.
    pub fn term(&self) -> u64 {
        self.log.term.max(self.log.last.term).max(self.applied.term)
    }

    /// The end of the member's log. A database from the leader may be ahead of the WAL.
    pub fn last(&self) -> Position {
        let Position { term, index } = self.log.last;
        match index < self.applied.index && !self.log.is_fresh_restore {
            true => Position { term: term.max(self.applied.term), index: self.applied.index },
            false => self.log.last,
        }
    }
}

fn open_locked(
    path: &Path,
    lock: impl FnOnce(&File) -> rustix::io::Result<()>,
) -> Result<File, ImportError> {
    let file = File::open(path).map_err(|error| ImportError::unreadable(path, error))?;
    match lock(&file) {
        Ok(()) => Ok(file),
        Err(Errno::WOULDBLOCK | Errno::ACCESS) => Err(ImportError::Running(path.to_path_buf())),
        Err(error) => Err(ImportError::unreadable(path, error.into())),
    }
}

/// Opens a database, and reads its last applied entry. etcd 3.4 does not store that entry's term.
fn open_database(path: &Path) -> Result<(BackupFile, Position), ImportError> {
    let database = BackupFile::open(path, true)?;
    let mut applied = Position::default();
    database.for_each(record::META, |key, value| {
        let field = match key {
            record::APPLIED_INDEX => &mut applied.index,
            record::APPLIED_TERM => &mut applied.term,
            _ => return Ok(()),
        };
        let bytes = value.try_into().map_err(|_| database.refuse("its applied index is corrupt"));
        *field = u64::from_be_bytes(bytes?);
        Ok(())
    })?;
    Ok((database, applied))
}
