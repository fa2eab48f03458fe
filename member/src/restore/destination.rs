//! Prepares the directories that a restore or an import of etcd's data writes to, and commits or
//! rolls back the result.
//!
//! The member is built in a staging subdirectory of the data directory, which is on the same file
//! system even if the data directory is a mount point. Its files move up into the data directory
//! once they are all durable.
//!
//! Invariants:
//! - Files that a restore did not create are never changed or removed.
//! - The identity file (`corestone.json`, with the member's IDs) moves last, and no member starts
//!   on the restored files without it.
//! - A failed or interrupted restore does not block the next one.

use std::io;
use std::path::{Path, PathBuf};

use super::SnapshotError;
use crate::base::error::StartError;
use crate::config::Settings;
use crate::files::data_directory::contents::{self, IMPORT_RECEIPT_NAME, IMPORT_STAGING_NAME};
use crate::files::data_directory::force_mark::{FORCE_MARK_NAME, ForceMark};
use crate::files::data_directory::{
    DEFAULT_KEYSPACE, DataDirectory, IDENTITY_NAME, LOCK_NAME, Lock, make_directory, new_path,
    page_file_name, read_identity, sync_directory, take_lock, wal_name,
};
use crate::files::identity::Identity;
use crate::files::wal_base;

/// The directories of the member that is being restored.
pub struct Destination<'a> {
    data: &'a Path,
    /// The WAL directory, if it is not the data directory.
    pub wal: Option<&'a Path>,
    /// The subdirectory in which the member is built.
    pub staging: PathBuf,
    /// Whether the data directory existed before the restore.
    existed_before: bool,
    /// The data directory's lock, which keeps out other restores and starting members.
    lock: Option<Lock>,
}

impl Destination<'_> {
    /// Checks that the directories are empty, apart from `IGNORED_NAMES` and the leftovers of an
    /// earlier attempt. Writes nothing.
    pub fn check(settings: &Settings) -> Result<Destination<'_>, SnapshotError> {
        let data = settings.data_directory.as_path();
        let wal = settings.wal_directory.as_deref().filter(|wal| *wal != data);
        new_path::check(data, wal).map_err(StartError::Directory)?;
        let staging = data.join(STAGING_NAME);
        let destination =
            Destination { data, wal, staging, existed_before: data.exists(), lock: None };
        let mut leftovers =
            if destination.staging.exists() { destination.created_names() } else { Vec::new() };
        leftovers.extend(destination.entry_leading_to_wal());
        if !is_empty_except(data, &leftovers) {
            let reason = format!(
                "data-dir \"{}\" not empty or could not be read; give --data-dir a new directory, \
                 or stop its member and move this one away",
                data.display()
            );
            return Err(SnapshotError::Usage(reason));
        }
        // An existing WAL would be mistaken for the new member's.
        if let Some(wal) =
            wal.filter(|wal| !is_empty_except(wal, &destination.created_wal_names(wal)))
        {
            let reason = format!(
                "wal-dir \"{}\" exists and is not empty; give --wal-dir a new directory, or stop its \
                 member and move this one away",
                wal.display()
            );
            return Err(SnapshotError::Usage(reason));
        }
        Ok(destination)
    }

    /// Creates the data directory if needed, locks it, and removes the leftovers of an earlier
    /// attempt.
    pub fn prepare(mut self, settings: &Settings) -> Result<Self, SnapshotError> {
        make_directory(self.data).map_err(StartError::Directory)?;
        let lock = take_lock(self.data, "data directory").map_err(StartError::Directory)?;
        self.lock = Some(lock);
        // Another process may have written here before the lock was taken.
        Destination::check(settings)?;
        self.clear()?;
        Ok(self)
    }

    /// Prepares the directories for an import. They may hold the files of etcd and of other
    /// programs, but no part of a member.
    pub fn beside_etcd(settings: &Settings) -> Result<Destination<'_>, SnapshotError> {
        let data = settings.data_directory.as_path();
        let (staging, existed_before) = (data.join(IMPORT_STAGING_NAME), data.exists());
        make_directory(data).map_err(StartError::Directory)?;
        let lock = Some(take_lock(data, "data directory").map_err(StartError::Directory)?);
        let wal = settings.wal_directory.as_deref().filter(|wal| !wal_base::is_same(wal, data));
        let destination = Destination { data, wal, staging, existed_before, lock };
        destination.clear()?;
        contents::check_no_member(data)
            .and_then(|()| wal.map_or(Ok(()), |wal| wal_base::check_no_member(wal, data).map(drop)))
            .map_err(StartError::Directory)?;
        Ok(destination)
    }

    /// Creates a member without a store in the staging directory. Also returns its WAL directory.
    pub fn begin_member(
        &self,
        identity: Identity,
    ) -> Result<(DataDirectory, PathBuf), SnapshotError> {
        let directory = DataDirectory::create(&self.staging, self.wal, identity);
        let directory = directory.map_err(StartError::Directory)?;
        let wal_path = directory.wal_directory(DEFAULT_KEYSPACE).map_err(StartError::Directory)?;
        Ok((directory, wal_path))
    }

    /// Removes everything that this restore created.
    pub fn roll_back(&self) {
        // The caller reports the original error, and the next attempt removes any leftovers.
        let _ = self.clear();
        if !self.existed_before {
            let _ = std::fs::remove_file(self.data.join(LOCK_NAME));
            let _ = std::fs::remove_dir(self.data);
        }
    }

    /// Moves a restored member into the data directory. If it has peers, it ignores a leftover
    /// `--force-new-cluster`.
    pub fn finish(&self) -> Result<(), SnapshotError> {
        let staged = read_identity(&self.staging.join(IDENTITY_NAME));
        if let Some(identity) = staged.map_err(StartError::Directory)? {
            ForceMark::write_for_restored(&self.staging, &identity)
                .map_err(system("record the restore"))?;
        }
        self.move_into_place()
    }

    /// Moves the member's files from the staging directory into the data directory.
    pub(crate) fn move_into_place(&self) -> Result<(), SnapshotError> {
        let move_up = |name: &str| std::fs::rename(self.staging.join(name), self.data.join(name));
        let finish = || {
            for name in [&page_file_name(DEFAULT_KEYSPACE), IMPORT_RECEIPT_NAME, FORCE_MARK_NAME] {
                if self.staging.join(name).try_exists()? {
                    move_up(name)?;
                }
            }
            if self.wal.is_none() {
                move_up(&wal_name(DEFAULT_KEYSPACE))?;
            }
            sync_directory(self.data)?;
            move_up(IDENTITY_NAME)?;
            sync_directory(self.data)
        };
        finish().map_err(system("move the restored files into the data directory"))?;
        self.lock.iter().for_each(Lock::record_clean_stop);
        // The member is complete, and it ignores a leftover staging directory.
        let _ = std::fs::remove_dir_all(&self.staging);
        Ok(())
    }

    /// Removes an unfinished restore's files. The staging directory proves that a restore began in
    /// a directory without a member, and the missing identity file proves that it did not finish.
    pub fn clear(&self) -> Result<(), SnapshotError> {
        self.remove_created().map_err(system("remove the files of an earlier attempt"))
    }

    fn remove_created(&self) -> io::Result<()> {
        if !self.staging.exists() || self.data.join(IDENTITY_NAME).exists() {
            return Ok(());
        }
        // The staging directory marks the other files as leftovers, so it goes last.
        if let Some(wal) = self.wal {
            self.created_wal_names(wal).iter().try_for_each(|name| remove(&wal.join(name)))?;
        }
        self.created_names().iter().try_for_each(|name| remove(&self.data.join(name)))
    }

    /// Returns the names that a restore creates in the data directory, the staging directory last.
    fn created_names(&self) -> Vec<String> {
        let log = self.wal.is_none().then(|| wal_name(DEFAULT_KEYSPACE));
        let staging = self.staging.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let records = [IMPORT_RECEIPT_NAME, FORCE_MARK_NAME].map(str::to_owned);
        log.into_iter().chain(records).chain([page_file_name(DEFAULT_KEYSPACE), staging]).collect()
    }

    /// If the WAL directory is inside the data directory, returns the data directory's entry that
    /// leads to it, provided that the directories in between contain nothing else.
    fn entry_leading_to_wal(&self) -> Option<String> {
        let (data, wal) = (self.data.canonicalize().ok()?, self.wal?);
        // An earlier attempt may have created only part of the path.
        let end = wal.ancestors().find_map(|directory| directory.canonicalize().ok())?;
        if !end.starts_with(&data) || end == data || !(wal.exists() || is_empty_except(&end, &[])) {
            return None;
        }
        let mut directory = end.as_path();
        loop {
            let name = directory.file_name()?.to_string_lossy().into_owned();
            directory = directory.parent()?;
            if directory == data {
                return Some(name);
            }
            if !is_empty_except(directory, &[name]) {
                return None;
            }
        }
    }

    /// Returns the names that an earlier attempt created in the separate WAL directory.
    fn created_wal_names(&self, wal: &Path) -> Vec<String> {
        let identity = read_identity(&self.staging.join(IDENTITY_NAME)).ok().flatten();
        let is_own = identity.is_some_and(|identity| wal_base::is_owned_by(wal, identity.birth_id));
        let names = [wal_name(DEFAULT_KEYSPACE), wal_base::OWNER_NAME.to_owned()];
        names.into_iter().filter(|_| is_own).collect()
    }
}

/// Whether a directory is absent, or contains only `names` and [`IGNORED_NAMES`].
fn is_empty_except(path: &Path, names: &[String]) -> bool {
    let is_known = |entry: io::Result<std::fs::DirEntry>| {
        let name = entry.map(|entry| entry.file_name().to_string_lossy().into_owned());
        name.is_ok_and(|name| names.contains(&name) || IGNORED_NAMES.contains(&&*name))
    };
    match path.read_dir() {
        Ok(mut entries) => entries.all(is_known),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

fn remove(path: &Path) -> io::Result<()> {
    let removed =
        if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

pub(crate) fn system(what: &'static str) -> impl FnOnce(io::Error) -> SnapshotError {
    move |error| StartError::System { what, error }.into()
}

/// The name of the staging directory.
const STAGING_NAME: &str = "restoring";
/// Entries that an empty directory may have: `lost+found` on a new file system, and the files that
/// an attempt to claim the directory leaves.
const IGNORED_NAMES: &[&str] = &["lost+found", "lock", "owner.tmp"];
