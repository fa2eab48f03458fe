//! A directory for the WAL outside of the data directory: whose it is, and who uses it.
//!
//! Invariants: two processes never use one directory; the first member that uses one leaves its name
//! there, and no other one writes into it; a log that was begun is never begun again because its directory
//! is not there. Source: `docs/format/directory.md`.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::data_directory::{
    IDENTITY_NAME, failed, make_directory, page_file_name, replace_file, take_lock, wal_name,
};
use crate::error::DirectoryError;
use crate::segment_files::is_segment;

/// Refuses a directory where another member's log lies, for a member that has none yet; writes nothing.
pub(crate) fn check_unused(base: &Path, data: &Path) -> Result<(), DirectoryError> {
    if is_same(base, data) {
        return Ok(());
    }
    let entries = match std::fs::read_dir(base) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(failed(base, READ))?,
    };
    for entry in entries {
        let name = entry.map_err(failed(base, READ))?.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("wal-") || [OWNER_NAME, IDENTITY_NAME].contains(&&*name) {
            return Err(DirectoryError::WalTaken(base.to_path_buf()));
        }
    }
    Ok(())
}

/// Refuses a directory without a log that this member has: its disk is not mounted, or the log lies elsewhere.
/// A keyspace's page file is made after its log was begun, so who has the one had the other. Writes nothing.
pub(crate) fn check_logs<'a>(
    base: &Path,
    data: &Path,
    mut keyspaces: impl Iterator<Item = &'a str>,
) -> Result<(), DirectoryError> {
    keyspaces.try_for_each(|keyspace| {
        let (log, pages) = (base.join(wal_name(keyspace)), data.join(page_file_name(keyspace)));
        if pages.try_exists().map_err(failed(&pages, "look for"))? && !is_begun(&log)? {
            return Err(DirectoryError::WalMissing(log));
        }
        Ok(())
    })
}

/// Makes the directory of a log where there is none, and leaves word there that one was begun: its first
/// segment comes later, and a disk that is not mounted leaves an empty directory behind.
pub(crate) fn begin_log(log: &Path) -> Result<(), DirectoryError> {
    make_directory(log)?;
    if is_begun(log)? {
        return Ok(());
    }
    let begun = log.join(BEGUN_NAME);
    replace_file(&begun, "").map_err(failed(&begun, "write"))
}

/// Whether there is a segment, or word of one to come.
fn is_begun(log: &Path) -> Result<bool, DirectoryError> {
    let entries = match std::fs::read_dir(log) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries.map_err(failed(log, READ))?,
    };
    for entry in entries {
        let name = entry.map_err(failed(log, READ))?.file_name();
        if name == BEGUN_NAME || is_segment(&name) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Makes the directory where there is none, and takes it for the member that was born as `birth_id`; none
/// is the lock where the data directory's is enough.
pub(crate) fn take(
    base: &Path,
    data: &Path,
    birth_id: u64,
) -> Result<Option<File>, DirectoryError> {
    make_directory(base)?;
    if is_same(base, data) {
        return Ok(None);
    }
    let lock = take_lock(base, "WAL directory")?;
    let owner = owner_text(birth_id);
    let owner_path = base.join(OWNER_NAME);
    match std::fs::read_to_string(&owner_path) {
        Ok(found) if found == owner => Ok(Some(lock)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if base.join(IDENTITY_NAME).exists() {
                return Err(DirectoryError::WalTaken(base.to_path_buf()));
            }
            replace_file(&owner_path, &owner).map_err(failed(&owner_path, "write"))?;
            Ok(Some(lock))
        }
        Ok(_) => Err(DirectoryError::WalTaken(base.to_path_buf())),
        Err(error) => Err(failed(&owner_path, "read")(error)),
    }
}

/// Whether the directory was taken for the member that was born as `birth_id`.
pub(crate) fn is_owned_by(base: &Path, birth_id: u64) -> bool {
    let owner = std::fs::read_to_string(base.join(OWNER_NAME));
    owner.is_ok_and(|owner| owner == owner_text(birth_id))
}

fn owner_text(birth_id: u64) -> String {
    format!("{birth_id:016x}\n")
}

fn is_same(base: &Path, data: &Path) -> bool {
    let (base, data) = (base.canonicalize(), data.canonicalize());
    base.is_ok_and(|base| data.is_ok_and(|data| base == data))
}

/// The file that says whose the directory is.
pub(crate) const OWNER_NAME: &str = "owner";
/// The file that says that a log was begun.
const BEGUN_NAME: &str = "begun";
const READ: &str = "read the WAL directory";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_process_and_one_member() {
        let base = tempfile::tempdir().unwrap();
        let (data, wal) = (base.path().join("data"), base.path().join("wal"));
        check_unused(&wal, &data).unwrap();
        assert!(!wal.exists(), "looking makes nothing");
        let lock = take(&wal, &data, 7).unwrap();
        for birth_id in [7, 8] {
            let error = take(&wal, &data, birth_id).unwrap_err().to_string();
            assert!(error.contains("WAL directory") && error.contains("in use by"), "{error}");
        }
        drop(lock);
        assert!(take(&wal, &data, 7).unwrap().is_some());
        assert!(matches!(take(&wal, &data, 8), Err(DirectoryError::WalTaken(path)) if path == wal));
        assert!(matches!(check_unused(&wal, &data), Err(DirectoryError::WalTaken(_))));
    }

    #[test]
    fn the_data_directory_itself_is_locked_already() {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir(data.path().join("wal-0")).unwrap();
        let _lock = take_lock(data.path(), "data directory").unwrap();
        check_unused(&data.path().join("."), data.path()).unwrap();
        assert!(take(&data.path().join("."), data.path(), 7).unwrap().is_none());
        assert!(!data.path().join(OWNER_NAME).exists());
    }

    #[test]
    fn a_missing_wal_is_detected() {
        let base = tempfile::tempdir().unwrap();
        let (data, wal) = (base.path().join("data"), base.path().join("wal"));
        std::fs::create_dir_all(&data).unwrap();
        let check = |base: &Path| check_logs(base, &data, ["default", "events"].into_iter());
        // A first start that was cut short, and a keyspace that is new.
        check(&wal).unwrap();
        std::fs::write(data.join("default.pages"), "").unwrap();
        assert!(
            matches!(check(&wal), Err(DirectoryError::WalMissing(path)) if path == wal.join("wal-0"))
        );
        assert!(!wal.exists(), "looking makes nothing");
        // A disk that is mounted at the log itself.
        std::fs::create_dir_all(wal.join("wal-0/lost+found")).unwrap();
        assert!(matches!(check(&wal), Err(DirectoryError::WalMissing(_))));
        begin_log(&wal.join("wal-0")).unwrap();
        check(&wal).unwrap();
        // As earlier versions left it.
        std::fs::remove_file(wal.join("wal-0/begun")).unwrap();
        std::fs::write(wal.join("wal-0/0000000000000001.wal"), "").unwrap();
        begin_log(&wal.join("wal-0")).unwrap();
        check(&wal).unwrap();
        assert!(!wal.join("wal-0/begun").exists());
        assert!(
            matches!(check(&data), Err(DirectoryError::WalMissing(_))),
            "the flag was forgotten"
        );
        std::fs::write(data.join("events.pages"), "").unwrap();
        assert!(
            matches!(check(&wal), Err(DirectoryError::WalMissing(path)) if path.ends_with("wal-events"))
        );
    }

    /// As a member leaves them that knew of no owners.
    #[test]
    fn a_wal_without_an_owner_file_is_refused_to_a_new_member() {
        let base = tempfile::tempdir().unwrap();
        let data = base.path().join("data");
        std::fs::create_dir(base.path().join("wal-0")).unwrap();
        assert!(matches!(check_unused(base.path(), &data), Err(DirectoryError::WalTaken(_))));
        assert!(take(base.path(), &data, 7).unwrap().is_some(), "its own takes it on");
        assert!(take(base.path(), &data, 8).is_err());
    }
}
