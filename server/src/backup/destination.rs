//! Where a member is made out of a backup: in a folder of its data directory, so on the same disk where one is
//! mounted there. What was made moves up when all of it is durable.
//!
//! Invariants: what lay there before is left alone; the identity moves last, and without it nobody starts there; a
//! try that failed or was cut short is not in the way of the next.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use super::SnapshotError;
use crate::config::Settings;
use crate::data_directory::{
    DEFAULT_KEYSPACE, IDENTITY_NAME, LOCK_NAME, make_directory, page_file_name, read_identity,
    sync_directory, take_lock, wal_name,
};
use crate::error::StartError;
use crate::wal_base;

/// See the file's head.
pub(super) struct Destination<'a> {
    data: &'a Path,
    /// Where the WAL lies, if elsewhere.
    pub wal: Option<&'a Path>,
    /// The folder.
    pub staging: PathBuf,
    /// The data directory was there before.
    existed_before: bool,
    /// Held while a member is made: neither another one nor a start comes in between.
    lock: Option<File>,
}

impl Destination<'_> {
    /// Refuses directories with anything in them but a disk's own and what an earlier try left; writes nothing.
    pub fn check(settings: &Settings) -> Result<Destination<'_>, SnapshotError> {
        let data = settings.data_directory.as_path();
        let wal = settings.wal_directory.as_deref().filter(|wal| *wal != data);
        let making = data.join(STAGING_NAME);
        let site =
            Destination { data, wal, staging: making, existed_before: data.exists(), lock: None };
        let mut left = if site.staging.exists() { site.created_names() } else { Vec::new() };
        left.extend(site.entry_leading_to_wal());
        if !is_empty_except(data, &left) {
            let reason = format!("data-dir \"{}\" not empty or could not be read", data.display());
            return Err(SnapshotError::Usage(reason));
        }
        // A log that lay there before would be taken for the new member's.
        if let Some(wal) = wal.filter(|wal| !is_empty_except(wal, &site.created_wal_names(wal))) {
            let reason = format!("wal-dir \"{}\" exists and is not empty", wal.display());
            return Err(SnapshotError::Usage(reason));
        }
        Ok(site)
    }

    /// Makes the data directory where there is none, takes it, and removes what an earlier try left.
    pub fn prepare(mut self, settings: &Settings) -> Result<Self, SnapshotError> {
        make_directory(self.data).map_err(StartError::Directory)?;
        let lock = take_lock(self.data, "data directory").map_err(StartError::Directory)?;
        self.lock = Some(lock);
        // Somebody may have been quicker.
        Destination::check(settings)?;
        self.clear().map_err(system("remove what an earlier try left"))?;
        Ok(self)
    }

    /// Takes back all that was made.
    pub fn roll_back(&self) {
        // Why it failed is told already, and the next try removes what is left now.
        let _ = self.clear();
        if !self.existed_before {
            let _ = std::fs::remove_file(self.data.join(LOCK_NAME));
            let _ = std::fs::remove_dir(self.data);
        }
    }

    /// Makes what was made the data directory's own.
    pub fn finish(&self) -> Result<(), SnapshotError> {
        let move_up = |name: &str| std::fs::rename(self.staging.join(name), self.data.join(name));
        let finish = || {
            move_up(&page_file_name(DEFAULT_KEYSPACE))?;
            if self.wal.is_none() {
                move_up(&wal_name(DEFAULT_KEYSPACE))?;
            }
            sync_directory(self.data)?;
            move_up(IDENTITY_NAME)?;
            sync_directory(self.data)
        };
        finish().map_err(system("move the member to its place"))?;
        // The member is whole, and does not look at it.
        let _ = std::fs::remove_dir_all(&self.staging);
        Ok(())
    }

    /// Only where the folder is, since that began in an empty directory, and nobody was born yet.
    fn clear(&self) -> io::Result<()> {
        if !self.staging.exists() || self.data.join(IDENTITY_NAME).exists() {
            return Ok(());
        }
        // The folder says whose the others are.
        if let Some(wal) = self.wal {
            self.created_wal_names(wal).iter().try_for_each(|name| remove(&wal.join(name)))?;
        }
        self.created_names().iter().try_for_each(|name| remove(&self.data.join(name)))
    }

    /// Names of what is made in the data directory, the folder last.
    fn created_names(&self) -> Vec<String> {
        let log = self.wal.is_none().then(|| wal_name(DEFAULT_KEYSPACE));
        let pages = [page_file_name(DEFAULT_KEYSPACE), STAGING_NAME.to_owned()];
        log.into_iter().chain(pages).collect()
    }

    /// Where the WAL lies inside of the data directory: the name there that leads to it, and to nothing else.
    fn entry_leading_to_wal(&self) -> Option<String> {
        let (data, wal) = (self.data.canonicalize().ok()?, self.wal?);
        // A try may have ended before all folders on the way were made.
        let end = wal.ancestors().find_map(|folder| folder.canonicalize().ok())?;
        if !end.starts_with(&data) || end == data || !(wal.exists() || is_empty_except(&end, &[])) {
            return None;
        }
        let mut place = end.as_path();
        loop {
            let name = place.file_name()?.to_string_lossy().into_owned();
            place = place.parent()?;
            if place == data {
                return Some(name);
            }
            if !is_empty_except(place, &[name]) {
                return None;
            }
        }
    }

    /// Names of what an earlier try made in the WAL's own directory.
    fn created_wal_names(&self, wal: &Path) -> Vec<String> {
        let identity = read_identity(&self.staging.join(IDENTITY_NAME)).ok().flatten();
        let is_own = identity.is_some_and(|made| wal_base::is_owned_by(wal, made.birth_id));
        let names = [wal_name(DEFAULT_KEYSPACE), wal_base::OWNER_NAME.to_owned()];
        names.into_iter().filter(|_| is_own).collect()
    }
}

/// Whether a directory is not there, or holds nothing but these and what lies in every one.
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

pub(super) fn system(what: &'static str) -> impl FnOnce(io::Error) -> SnapshotError {
    move |error| StartError::System { what, error }.into()
}

/// The folder.
const STAGING_NAME: &str = "restoring";
/// A new disk has the one, whoever looked for a log here before left the others.
const IGNORED_NAMES: &[&str] = &["lost+found", "lock", "owner.tmp"];
