//! Opens and locks a member's data directory. Also reads and writes the directory's identity file,
//! `corestone.json`, which records the member and cluster IDs.
//!
//! The directory holds a WAL and a page file for each keyspace (an independent store within the
//! cluster); `hosted` describes the files of those that were created at run time. The file `reserve`
//! keeps space for when the disk is full.
//!
//! Invariants:
//! - Other programs' files are left as they are. A directory with etcd's data, or with a member's
//!   files but no identity file, is refused before anything is written to it. `etcd_import` runs
//!   first, and may have made a member of etcd's data.
//! - Once a first start has created the WAL, a directory that lacks it is refused.
//! - The identity file is replaced atomically.
//! - A member's first start can be killed at any point and repeated.
//! - A refused start neither creates nor changes the identity file.
//! - Two processes never use the same directory.
//! - Once the directory is open, reading its files gives only what is on the disk.
//!
//! Source: docs/format/directory.md.

pub mod contents;
mod copy_mark;
pub(crate) mod force_mark;
pub mod hosted;
mod lock;
pub mod lone_marks;
pub mod new_path;
pub mod settle;

use std::collections::BTreeSet;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use hosted::HostedFiles;
pub(crate) use lock::{Lock, take_lock};
use rustix::io::retry_on_intr;
use rustix::rand::{GetRandomFlags, getrandom};
use serde_json::json;
use settle::FailedWrite;
pub use shard::keyspace::DEFAULT_NAME as DEFAULT_KEYSPACE;

use crate::base::descriptors::with_descriptor;
use crate::base::error::DirectoryError;
use crate::base::log::Logger;
use crate::base::syncs;
use crate::files::identity::Identity;
use crate::files::wal_base;

/// An open, locked data directory.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    wal_base: PathBuf,
    /// Held until the process exits.
    lock: Lock,
    /// The lock on the WAL directory, if that is outside the data directory.
    wal_lock: Option<Lock>,
    /// The failed writes of earlier processes that were found when the directory was opened.
    failed_writes: Vec<FailedWrite>,
    /// The member's identity.
    pub identity: Identity,
    /// The directory had no identity before this start.
    pub is_new: bool,
    /// This start forces a new cluster.
    pub is_forced: bool,
    /// `identity` differs from the one on disk.
    is_changed: bool,
}

/// A changed identity, to be written once nothing can refuse the start any more.
#[derive(Debug)]
pub struct IdentityChange {
    directory: PathBuf,
    identity: Identity,
}

impl IdentityChange {
    /// Writes the identity durably.
    ///
    /// # Errors
    /// The identity file cannot be written.
    pub fn write(&self) -> Result<(), DirectoryError> {
        write_identity(&self.directory, &self.identity)
    }
}

impl DataDirectory {
    /// Opens and locks `path`, creating it if necessary. If it has no identity, the closure is
    /// called to create one, which is not stored until [`DataDirectory::commit_new_identity`].
    pub fn open<E: From<DirectoryError>>(
        path: &Path,
        wal_base: Option<&Path>,
        new_identity: impl FnOnce() -> Result<Identity, E>,
    ) -> Result<DataDirectory, E> {
        make_directory(path)?;
        contents::check(path)?;
        let lock = take_lock(path, "data directory")?;
        let wal_base = wal_base.unwrap_or(path);
        let found = read_identity(&path.join(IDENTITY_NAME))?;
        let is_new = found.is_none();
        let mut failed_writes = Vec::new();
        let (identity, wal_lock) = match found {
            Some(identity) => {
                let keyspaces = identity.keyspaces.iter().map(String::as_str);
                let keyspaces = std::iter::once(DEFAULT_KEYSPACE).chain(keyspaces);
                wal_base::check_logs(wal_base, path, keyspaces)?;
                if !path.join(FIRST_START_NAME).exists() {
                    check_default_log(path, wal_base)?;
                }
                HostedFiles::new(path, wal_base).hosts_with_wals()?;
                let wal_lock = wal_base::take(wal_base, path, identity.birth_id)?;
                failed_writes.extend(settle::wals(wal_base)?);
                failed_writes.extend(settle::stores(path, lock.last_stop)?);
                (identity, wal_lock)
            }
            None => {
                // Another process may have written here before the lock was taken.
                contents::check(path)?;
                wal_base::check_unused(wal_base, path)?;
                (new_identity()?, None)
            }
        };
        Ok(DataDirectory {
            path: path.to_path_buf(),
            wal_base: wal_base.to_path_buf(),
            lock,
            wal_lock,
            failed_writes,
            identity,
            is_new,
            is_forced: false,
            is_changed: false,
        })
    }

    /// Creates a member with `identity` in the new directory `path`. The caller has checked that
    /// `wal_base` holds no other member's WAL.
    pub(crate) fn create(
        path: &Path,
        wal_base: Option<&Path>,
        identity: Identity,
    ) -> Result<DataDirectory, DirectoryError> {
        make_directory(path)?;
        let mut directory = DataDirectory {
            path: path.to_path_buf(),
            wal_base: wal_base.unwrap_or(path).to_path_buf(),
            lock: take_lock(path, "data directory")?,
            wal_lock: None,
            failed_writes: Vec::new(),
            identity,
            is_new: true,
            is_forced: false,
            is_changed: false,
        };
        directory.commit_new_identity()?;
        Ok(directory)
    }

    /// Logs the writes that failed after the previous process had last synced.
    pub fn report_failed_writes(&self, logger: &Logger) {
        for (path, error) in &self.failed_writes {
            logger.warn(
                "a write failed before this start; recovering from what is on the disk, so check \
                 the disk and its free space",
                &[("file", json!(path.display().to_string())), ("error", json!(error.to_string()))],
            );
        }
    }

    /// Lets the next start keep the page cache. Call this once every core has stopped without a fault.
    ///
    /// # Errors
    /// Syncs were skipped, and a file cannot be synced now.
    pub fn record_clean_stop(&self) -> Result<(), DirectoryError> {
        if syncs::are_skipped() {
            settle::sync_all(&self.path, &self.wal_base)?;
        }
        self.lock.record_clean_stop();
        Ok(())
    }

    /// Whether the member was made from etcd's data directory.
    pub fn is_imported(&self) -> bool {
        self.path.join(contents::IMPORT_RECEIPT_NAME).exists()
    }

    /// Durably writes the identity of a new member, after which its other files may be created.
    /// Does nothing for an existing member.
    ///
    /// Before this call, a first start creates only the lock file and self-signed certificates, so
    /// it can be repeated if it is killed.
    ///
    /// # Errors
    /// The identity cannot be written, or another member has taken the WAL directory meanwhile.
    pub fn commit_new_identity(&mut self) -> Result<(), DirectoryError> {
        if self.is_new {
            let marker = self.path.join(FIRST_START_NAME);
            let created = File::create(&marker).and_then(|_| sync_directory(&self.path));
            created.map_err(failed(&marker, "create"))?;
            write_identity(&self.path, &self.identity)?;
            self.wal_lock = wal_base::take(&self.wal_base, &self.path, self.identity.birth_id)?;
        }
        Ok(())
    }

    /// Raises the epoch for `--force-new-cluster`, so that this member no longer communicates with
    /// its former peers.
    pub fn raise_epoch(&mut self) {
        self.identity.epoch += 1;
        (self.is_forced, self.is_changed) = (true, true);
    }

    /// Sets the fixed keyspaces, and the names in the flags that are known to be none.
    pub fn set_keyspaces(&mut self, fixed: BTreeSet<String>, hosted: BTreeSet<String>) {
        let (keyspaces, hosted_keyspaces) = (Vec::from_iter(fixed), Vec::from_iter(hosted));
        let identity = Identity { keyspaces, hosted_keyspaces, ..self.identity.clone() };
        self.is_changed |= identity != self.identity;
        self.identity = identity;
    }

    /// Whether all peers have reported their fixed keyspaces to this member, at an earlier start.
    pub fn knows_fixed_keyspaces(&self) -> bool {
        !self.is_new && self.path.join(KEYSPACES_KNOWN_NAME).exists()
    }

    /// Records that they have, if the stored identity has the result. Without the record, as on a full disk,
    /// the next start only asks again.
    pub fn mark_fixed_keyspaces_known(&self) {
        if self.pending_change().is_none() {
            let _ = File::create(self.path.join(KEYSPACES_KNOWN_NAME));
        }
    }

    /// The change that this start makes to an existing member's identity, if any.
    pub fn pending_change(&self) -> Option<IdentityChange> {
        let is_changed = self.is_changed && !self.is_new;
        is_changed.then(|| IdentityChange {
            directory: self.path.clone(),
            identity: self.identity.clone(),
        })
    }

    /// Returns a keyspace's WAL directory, initialising it if necessary. Call this before creating
    /// the keyspace's page file, whose existence makes later starts expect a WAL.
    pub fn wal_directory(&self, keyspace: &str) -> Result<PathBuf, DirectoryError> {
        let path = self.wal_base.join(wal_name(keyspace));
        wal_base::begin_log(&path)?;
        let marker = self.path.join(FIRST_START_NAME);
        if keyspace == DEFAULT_KEYSPACE && marker.exists() {
            let removed = std::fs::remove_file(&marker).and_then(|()| sync_directory(&self.path));
            removed.map_err(failed(&marker, "remove"))?;
        }
        Ok(path)
    }

    /// The page file of a keyspace.
    pub fn page_file(&self, keyspace: &str) -> PathBuf {
        self.path.join(page_file_name(keyspace))
    }

    /// Where the files of the hosted groups are.
    pub fn hosted_files(&self) -> HostedFiles {
        HostedFiles::new(&self.path, &self.wal_base)
    }

    /// The path of the data directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Refuses an existing member whose default keyspace has no WAL.
fn check_default_log(path: &Path, wal_base: &Path) -> Result<(), DirectoryError> {
    match wal_base::check_log(wal_base, DEFAULT_KEYSPACE) {
        Err(DirectoryError::WalMissing(log)) if !contents::may_have_served(path) => {
            Err(DirectoryError::OnlyIdentity { log, identity: path.join(IDENTITY_NAME) })
        }
        result => result,
    }
}

/// Name of the directory with a keyspace's WAL.
/// It is `wal-0` for the default keyspace and `wal-<name>` for the others.
pub fn wal_name(keyspace: &str) -> String {
    let name = if keyspace == DEFAULT_KEYSPACE { "0" } else { keyspace };
    format!("wal-{name}")
}

/// Name of a keyspace's page file.
pub fn page_file_name(keyspace: &str) -> String {
    format!("{keyspace}.pages")
}

pub(crate) fn failed(path: &Path, what: &'static str) -> impl FnOnce(io::Error) -> DirectoryError {
    move |error| DirectoryError::Io { path: path.to_path_buf(), what, error }
}

/// Creates a directory and any missing parents with mode 0700, and makes their names durable.
pub fn make_directory(path: &Path) -> Result<(), DirectoryError> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.is_dir();
    let missing: Vec<_> = path.ancestors().take_while(is_missing).collect();
    if missing.is_empty() {
        return Ok(());
    }
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(failed(path, "create the directory"))?;
    missing.into_iter().try_for_each(|made| {
        let parent = match made.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        sync_directory(parent).map_err(failed(parent, "sync the directory"))
    })
}

/// Makes the names in a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    with_descriptor(|| File::open(path))?.sync_all()
}

/// Reads an identity file. Returns `None` if it does not exist.
pub fn read_identity(path: &Path) -> Result<Option<Identity>, DirectoryError> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(path, "read the identity file")(error)),
    };
    Identity::parse(&text)
        .map(Some)
        .map_err(|reason| DirectoryError::Identity { path: path.to_path_buf(), reason })
}

pub(crate) fn write_identity(directory: &Path, identity: &Identity) -> Result<(), DirectoryError> {
    replace_file(&directory.join(IDENTITY_NAME), &identity.render())
        .map_err(failed(directory, "write the identity file into"))
}

/// Atomically and durably replaces a file, with mode 0600.
///
/// # Errors
/// A file operation fails.
pub fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    // A leftover temporary file may have wider permissions, so it is not reused.
    match std::fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&temporary, path)?;
    sync_directory(path.parent().expect("a file path has a parent"))
}

/// Returns 64 random bits from the operating system.
pub fn random_u64() -> io::Result<u64> {
    random_bytes().map(u64::from_le_bytes)
}

/// Returns random bytes that are fit for secrets. This needs no file descriptor, unlike the `getrandom`
/// crate in a static program, and so `bcrypt::hash`.
pub fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let (mut bytes, mut filled) = ([0_u8; N], 0);
    while filled < N {
        filled += retry_on_intr(|| getrandom(&mut bytes[filled..], GetRandomFlags::empty()))?;
    }
    Ok(bytes)
}

/// The name of the identity file.
pub const IDENTITY_NAME: &str = "corestone.json";
/// An empty file that exists from before the identity is written until the WAL exists. It
/// distinguishes an interrupted first start from a member that has lost its other files.
const FIRST_START_NAME: &str = "corestone.new";
/// An empty file which says that the identity lists all fixed keyspaces. Release 0.2.4 would refuse a field.
const KEYSPACES_KNOWN_NAME: &str = "keyspaces.known";
/// The name of the file that a member locks in each of its directories.
pub const LOCK_NAME: &str = "lock";
/// The directory for self-signed certificates. They are needed to bind the ports, before the
/// identity is written.
pub const CERTIFICATES_NAME: &str = "fixtures";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::identity::FORMAT_VERSION;

    fn new_identity() -> Result<Identity, DirectoryError> {
        Ok(identity())
    }

    fn identity() -> Identity {
        Identity {
            format_version: FORMAT_VERSION,
            birth_id: 1,
            cluster_id: 0xcdf8_1819_4e3a_8c32,
            member_id: 2,
            name: "m".to_owned(),
            cores: 1,
            keyspaces: Vec::new(),
            hosted_keyspaces: Vec::new(),
            epoch: 0,
            birth: None,
            checks_peer_addresses: true,
        }
    }

    /// Opens the directory as a successful start does.
    fn open(path: &Path) -> Result<DataDirectory, DirectoryError> {
        let mut directory = DataDirectory::open(path, None, new_identity)?;
        directory.commit_new_identity()?;
        directory.wal_directory(DEFAULT_KEYSPACE)?;
        Ok(directory)
    }

    fn listing(path: &Path) -> Vec<String> {
        let mut names: Vec<_> = std::fs::read_dir(path)
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn an_identity_is_written_once_and_found_again() {
        let base = tempfile::tempdir().unwrap();
        let path = base.path().join("a/b");
        let first = open(&path).unwrap();
        assert!(first.is_new);
        assert_eq!(listing(&path), ["corestone.json", "lock", "wal-0"]);
        drop(first);
        let never_called =
            || -> Result<Identity, DirectoryError> { panic!("the identity already exists") };
        let again = DataDirectory::open(&path, None, never_called).unwrap();
        assert!(!again.is_new);
        assert_eq!(again.identity, identity());
        let text = std::fs::read_to_string(path.join("corestone.json")).unwrap();
        assert!(text.contains("cdf818194e3a8c32"), "{text}");
    }

    #[test]
    fn a_raised_epoch_persists_once_written() {
        let base = tempfile::tempdir().unwrap();
        assert!(open(base.path()).unwrap().pending_change().is_none());
        for epoch in 1..=2 {
            let mut directory = open(base.path()).unwrap();
            directory.raise_epoch();
            assert_eq!(directory.identity.epoch, epoch);
            directory.pending_change().unwrap().write().unwrap();
        }
        // Simulates a start that is refused before it writes the change.
        open(base.path()).unwrap().raise_epoch();
        let again = open(base.path()).unwrap();
        assert_eq!(again.identity, Identity { epoch: 2, ..identity() });
    }

    #[test]
    fn the_fixed_keyspaces_count_as_known_only_once_they_are_stored() {
        let base = tempfile::tempdir().unwrap();
        drop(open(base.path()).unwrap());
        for is_stored in [false, true] {
            let mut directory = open(base.path()).unwrap();
            directory.set_keyspaces(["events".to_owned()].into(), BTreeSet::new());
            directory.mark_fixed_keyspaces_known();
            assert_eq!(directory.knows_fixed_keyspaces(), is_stored);
            directory.pending_change().map_or(Ok(()), |change| change.write()).unwrap();
        }
    }

    #[test]
    fn a_failed_bootstrap_leaves_the_directory_reusable() {
        let base = tempfile::tempdir().unwrap();
        let reason = || DirectoryError::WalTaken(PathBuf::new());
        let failed = DataDirectory::open(base.path(), None, || Err(reason()));
        assert!(matches!(failed, Err(DirectoryError::WalTaken(_))), "{failed:?}");
        // A start that is refused after creating its identity does not store it either.
        drop(DataDirectory::open(base.path(), None, new_identity).unwrap());
        std::fs::create_dir(base.path().join(CERTIFICATES_NAME)).unwrap();
        assert!(open(base.path()).unwrap().is_new);
        assert!(!open(base.path()).unwrap().is_new);
    }

    #[test]
    fn the_lock_error_names_the_pid_of_the_holder() {
        let base = tempfile::tempdir().unwrap();
        let _held = open(base.path()).unwrap();
        // A flock belongs to the open file, so opening again in this process acts like a second
        // process.
        match open(base.path()) {
            Err(DirectoryError::Locked { pid, .. }) => assert_eq!(pid, Some(std::process::id())),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_missing_wal_is_accepted_only_while_the_first_start_is_unfinished() {
        let base = tempfile::tempdir().unwrap();
        let first = DataDirectory::open(base.path(), None, new_identity);
        first.unwrap().commit_new_identity().unwrap();
        assert!(!open(base.path()).unwrap().is_new);
        std::fs::remove_dir_all(base.path().join("wal-0")).unwrap();
        for name in ["default.pages", "reserve"] {
            std::fs::write(base.path().join(name), "").unwrap();
            assert!(matches!(open(base.path()), Err(DirectoryError::WalMissing(_))), "{name}");
            std::fs::remove_file(base.path().join(name)).unwrap();
        }
        // Without those files, the member may never have served, and the remedy for that works.
        let identity = base.path().join(IDENTITY_NAME);
        let error = open(base.path()).unwrap_err().to_string();
        assert!(error.starts_with("the log of this member is missing"), "{error}");
        assert!(error.contains(&format!("delete {}", identity.display())), "{error}");
        std::fs::remove_file(identity).unwrap();
        assert!(open(base.path()).unwrap().is_new);
    }

    #[test]
    fn a_start_cut_short_before_its_identity_can_be_repeated() {
        let base = tempfile::tempdir().unwrap();
        std::fs::write(base.path().join("lock"), "77\n").unwrap();
        std::fs::write(base.path().join("corestone.json.tmp"), "{\"format_ver").unwrap();
        assert!(open(base.path()).unwrap().is_new);
        assert_eq!(listing(base.path()), ["corestone.json", "lock", "wal-0"]);
    }

    #[test]
    fn invalid_identity_files_are_explained() {
        for (text, part) in [
            ("{}", "no format version"),
            ("{\"format_version\": 9, \"future\": 1}", "format version 9"),
            ("{\"format_version\": 1}", "missing field"),
            ("not json", "expected"),
        ] {
            let base = tempfile::tempdir().unwrap();
            std::fs::write(base.path().join("corestone.json"), text).unwrap();
            let error = open(base.path()).unwrap_err().to_string();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    #[test]
    fn the_wal_may_be_outside_the_data_directory() {
        let (base, wal) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let directory =
            DataDirectory::open(base.path(), Some(&wal.path().join("w")), new_identity).unwrap();
        for (keyspace, name) in [(DEFAULT_KEYSPACE, "w/wal-0"), ("events", "w/wal-events")] {
            assert_eq!(directory.wal_directory(keyspace).unwrap(), wal.path().join(name));
            assert!(wal.path().join(name).is_dir());
        }
    }

    #[test]
    fn the_error_for_an_unwritable_directory_names_it() {
        let error = open(Path::new("/proc/self/corestone")).unwrap_err();
        assert!(matches!(error, DirectoryError::Io { .. }), "{error}");
        assert!(error.to_string().contains("/proc/self/corestone"), "{error}");
    }
}
