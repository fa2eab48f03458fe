//! The data directory: whose it is, who uses it, and the identity of the member in it.
//!
//! Layout: `corestone.json` (identity), `lock`, `wal-0/` and `default.pages` of the default keyspace,
//! `wal-<name>/` and `<name>.pages` of each other one, `reserve`.
//! Invariants: a directory that is not ours is refused before anything is written into it; the
//! identity is written atomically (temporary file, sync, rename, sync of the directory), and every
//! other file but certificates is made after it, so a start killed at any moment can be repeated; a start
//! that is refused leaves no identity, and changes none; two processes never use one directory.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
pub use shard::keyspace::DEFAULT_NAME as DEFAULT_KEYSPACE;

use crate::error::DirectoryError;
use crate::identity::Identity;
use crate::wal_base;

/// An open, locked data directory.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    wal_base: PathBuf,
    /// Held for as long as the process lives; closing it gives the lock back.
    _lock: File,
    /// The same for a WAL that lies elsewhere.
    wal_lock: Option<File>,
    /// Who this member is.
    pub identity: Identity,
    /// The directory was made, or first used, by this start.
    pub is_new: bool,
    /// The identity is another than the one that was found.
    is_changed: bool,
}

/// What a start changes in the identity that it found, to be written when nothing refuses that start any more.
#[derive(Debug)]
pub struct IdentityChange {
    directory: PathBuf,
    identity: Identity,
}

impl IdentityChange {
    /// Makes it durable.
    ///
    /// # Errors
    /// The identity cannot be written.
    pub fn write(&self) -> Result<(), DirectoryError> {
        write_identity(&self.directory, &self.identity)
    }
}

impl DataDirectory {
    /// Opens `path`, making it where there is none. `born` is called for a new member only, which leaves
    /// nothing there that counts before [`DataDirectory::settle`].
    pub fn open<E: From<DirectoryError>>(
        path: &Path,
        wal_base: Option<&Path>,
        born: impl FnOnce() -> Result<Identity, E>,
    ) -> Result<DataDirectory, E> {
        make_directory(path)?;
        check_ours(path)?;
        let lock = take_lock(path, "data directory")?;
        let wal_base = wal_base.unwrap_or(path);
        let found = read_identity(&path.join(IDENTITY_NAME))?;
        let is_new = found.is_none();
        let (identity, wal_lock) = match found {
            Some(identity) => {
                let keyspaces = identity.keyspaces.iter().map(String::as_str);
                let keyspaces = std::iter::once(DEFAULT_KEYSPACE).chain(keyspaces);
                wal_base::check_logs(wal_base, path, keyspaces)?;
                let wal_lock = wal_base::take(wal_base, path, identity.birth_id)?;
                (identity, wal_lock)
            }
            None => {
                // Looked at again under the lock: only leftovers of a start that was cut short.
                check_ours(path)?;
                wal_base::check_unused(wal_base, path)?;
                (born()?, None)
            }
        };
        Ok(DataDirectory {
            path: path.to_path_buf(),
            wal_base: wal_base.to_path_buf(),
            _lock: lock,
            wal_lock,
            identity,
            is_new,
            is_changed: false,
        })
    }

    /// Writes a new member's identity, durably: now it is born, and its files can be made.
    ///
    /// # Errors
    /// The identity cannot be written, or the WAL's directory is another member's by now.
    pub fn commit_new_identity(&mut self) -> Result<(), DirectoryError> {
        if self.is_new {
            write_identity(&self.path, &self.identity)?;
            self.wal_lock = wal_base::take(&self.wal_base, &self.path, self.identity.birth_id)?;
        }
        Ok(())
    }

    /// Raises the epoch: this member no longer talks to those it leaves behind.
    pub fn raise_epoch(&mut self) {
        self.identity.epoch += 1;
        self.is_changed = true;
    }

    /// Takes further keyspaces in, where that is safe ([`Identity::may_get_keyspaces`]).
    pub fn add_keyspaces<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        let mut keyspaces = self.identity.keyspaces.clone();
        keyspaces.extend(names.map(str::to_owned));
        keyspaces.sort();
        keyspaces.dedup();
        if self.identity.may_add_keyspaces() && keyspaces != self.identity.keyspaces {
            self.identity.keyspaces = keyspaces;
            self.is_changed = true;
        }
    }

    /// What this start changes for good in a member that was born before.
    pub fn pending_change(&self) -> Option<IdentityChange> {
        let is_changed = self.is_changed && !self.is_new;
        is_changed.then(|| IdentityChange {
            directory: self.path.clone(),
            identity: self.identity.clone(),
        })
    }

    /// The directory of a keyspace's WAL, made and begun where there is none; before the keyspace's page file, which
    /// tells later starts that there is a log.
    pub fn wal_directory(&self, keyspace: &str) -> Result<PathBuf, DirectoryError> {
        let path = self.wal_base.join(wal_name(keyspace));
        wal_base::begin_log(&path)?;
        Ok(path)
    }

    /// The page file of a keyspace.
    pub fn page_file(&self, keyspace: &str) -> PathBuf {
        self.path.join(page_file_name(keyspace))
    }

    /// The directory itself.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Name of the directory with a keyspace's WAL.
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

/// Makes a directory that only its owner may enter, and its name durable, and those of all that were made
/// for it.
pub(crate) fn make_directory(path: &Path) -> Result<(), DirectoryError> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.is_dir();
    let missing: Vec<_> = path.ancestors().take_while(is_missing).collect();
    if missing.is_empty() {
        return Ok(());
    }
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(failed(path, "make the data directory"))?;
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
    File::open(path)?.sync_all()
}

/// Refuses a directory that holds anything but our files; writes nothing.
fn check_ours(path: &Path) -> Result<(), DirectoryError> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(path).map_err(failed(path, "read the data directory"))? {
        let entry = entry.map_err(failed(path, "read the data directory"))?;
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    if names.iter().any(|name| name == IDENTITY_NAME) {
        return Ok(());
    }
    if names.iter().any(|name| name == "member") {
        return Err(DirectoryError::Etcd(path.to_path_buf()));
    }
    match names.into_iter().find(|name| !BEFORE_IDENTITY.contains(&name.as_str())) {
        Some(entry) => Err(DirectoryError::Foreign { path: path.to_path_buf(), entry }),
        None => Ok(()),
    }
}

/// Locks a directory for this process; `what` it is for is told to the next one who tries.
pub(crate) fn take_lock(path: &Path, what: &'static str) -> Result<File, DirectoryError> {
    let lock_path = path.join(LOCK_NAME);
    let mut lock = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&lock_path)
        .map_err(failed(&lock_path, "write to the data directory"))?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut text = String::new();
            let pid = lock.read_to_string(&mut text).ok().and_then(|_| text.trim().parse().ok());
            return Err(DirectoryError::Locked { what, path: path.to_path_buf(), pid });
        }
        Err(error) => return Err(failed(&lock_path, "lock")(error.into())),
    }
    // The pid is a kindness to the next one who tries; the lock itself is the kernel's, and a full disk
    // is no reason to do without it.
    let pid = format!("{}\n", std::process::id());
    let _ =
        lock.set_len(0).and_then(|()| lock.rewind()).and_then(|()| lock.write_all(pid.as_bytes()));
    Ok(lock)
}

pub(crate) fn read_identity(path: &Path) -> Result<Option<Identity>, DirectoryError> {
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed(path, "read the identity file")(error)),
    };
    Identity::parse(&text)
        .map(Some)
        .map_err(|reason| DirectoryError::Identity { path: path.to_path_buf(), reason })
}

fn write_identity(directory: &Path, identity: &Identity) -> Result<(), DirectoryError> {
    replace_file(&directory.join(IDENTITY_NAME), &identity.render())
        .map_err(failed(directory, "write the identity file into"))
}

/// Writes a file that only its owner reads, whole or not at all.
///
/// # Errors
/// The operating system's.
pub fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    // One that an earlier attempt left behind may be anybody's to read.
    match std::fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&temporary)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&temporary, path)?;
    sync_directory(path.parent().expect("a file stands in a directory"))
}

/// Random bits from the system, for what must differ between births and starts.
pub fn random_u64() -> io::Result<u64> {
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

/// The file that says whose a directory is.
pub const IDENTITY_NAME: &str = "corestone.json";
/// Where `replace_file` begins.
const IDENTITY_TEMPORARY_NAME: &str = "corestone.json.tmp";
pub(crate) const LOCK_NAME: &str = "lock";
/// Where self-made certificates lie: a port is bound with them, before anybody is born.
pub const CERTIFICATES_NAME: &str = "fixtures";
/// What may lie in a directory whose identity was not yet written, or in a fresh mount point.
const BEFORE_IDENTITY: &[&str] =
    &[LOCK_NAME, IDENTITY_TEMPORARY_NAME, CERTIFICATES_NAME, "lost+found"];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{FORMAT_VERSION, KnownMember, StoredOrigin};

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
            epoch: 0,
            birth: None,
            checks_peer_addresses: true,
        }
    }

    /// As a start that goes well.
    fn open(path: &Path) -> Result<DataDirectory, DirectoryError> {
        let mut directory = DataDirectory::open(path, None, new_identity)?;
        directory.commit_new_identity()?;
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
        assert_eq!(listing(&path), ["corestone.json", "lock"]);
        drop(first);
        let born_again = || -> Result<Identity, DirectoryError> { panic!("born once") };
        let again = DataDirectory::open(&path, None, born_again).unwrap();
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
        // This start is refused.
        open(base.path()).unwrap().raise_epoch();
        let again = open(base.path()).unwrap();
        assert_eq!(again.identity, Identity { epoch: 2, ..identity() });
    }

    /// Of several founders each would have to found them at the same moment.
    #[test]
    fn keyspaces_can_be_added_unless_there_were_several_initial_members() {
        let known = |id| KnownMember { id, name: String::new(), peer_urls: Vec::new() };
        let births = [
            (None, true),
            (Some(StoredOrigin::Founder(vec![known(2)])), true),
            (Some(StoredOrigin::Joiner(vec![known(1), known(3)])), true),
            (Some(StoredOrigin::Founder(vec![known(1), known(2)])), false),
        ];
        for (birth, may_grow) in births {
            let base = tempfile::tempdir().unwrap();
            let born = || Ok::<_, DirectoryError>(Identity { birth, ..identity() });
            DataDirectory::open(base.path(), None, born).unwrap().commit_new_identity().unwrap();
            let mut directory = open(base.path()).unwrap();
            directory.add_keyspaces(["leases", "events"].into_iter());
            directory.add_keyspaces(["events"].into_iter());
            assert_eq!(directory.pending_change().is_some(), may_grow);
            directory.pending_change().map_or(Ok(()), |change| change.write()).unwrap();
            drop(directory);
            let again = open(base.path()).unwrap();
            let expected: &[&str] = if may_grow { &["events", "leases"] } else { &[] };
            assert_eq!(again.identity.keyspaces, expected);
        }
    }

    #[test]
    fn a_failed_bootstrap_leaves_the_directory_reusable() {
        let base = tempfile::tempdir().unwrap();
        let reason = || DirectoryError::Foreign { path: PathBuf::new(), entry: "x".to_owned() };
        let failed = DataDirectory::open(base.path(), None, || Err(reason()));
        assert!(matches!(failed, Err(DirectoryError::Foreign { .. })), "{failed:?}");
        // Nor is one born whose start is refused later.
        drop(DataDirectory::open(base.path(), None, new_identity).unwrap());
        std::fs::create_dir(base.path().join(CERTIFICATES_NAME)).unwrap();
        assert!(open(base.path()).unwrap().is_new);
        assert!(!open(base.path()).unwrap().is_new);
    }

    #[test]
    fn the_lock_error_names_the_pid_of_the_holder() {
        let base = tempfile::tempdir().unwrap();
        let _held = open(base.path()).unwrap();
        // flock belongs to the open file, so a second open in this process stands for another.
        match open(base.path()) {
            Err(DirectoryError::Locked { pid, .. }) => assert_eq!(pid, Some(std::process::id())),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn foreign_directories_are_refused_and_left_as_they_are() {
        for (name, text) in [("member", "etcdctl snapshot save"), ("notes.txt", "notes.txt")] {
            let base = tempfile::tempdir().unwrap();
            std::fs::create_dir(base.path().join(name)).unwrap();
            let error = open(base.path()).unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
            assert_eq!(listing(base.path()), [name]);
        }
    }

    #[test]
    fn a_start_cut_short_before_its_identity_can_be_repeated() {
        let base = tempfile::tempdir().unwrap();
        std::fs::write(base.path().join("lock"), "77\n").unwrap();
        std::fs::write(base.path().join("corestone.json.tmp"), "{\"format_ver").unwrap();
        assert!(open(base.path()).unwrap().is_new);
        assert_eq!(listing(base.path()), ["corestone.json", "lock"]);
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
