//! Keeps a member from starting while a command reads its files.

use std::fs::File;
use std::io;
use std::path::Path;

use member::files::data_directory::{IDENTITY_NAME, LOCK_NAME, read_identity};
use member::files::reading::ReadError;
use member::files::wal_base;
use rustix::fs::{FlockOperation, flock};

use super::InspectError;

/// Takes the data directory's lock in shared mode, without writing. If there is no lock file, no
/// member is running.
///
/// # Errors
/// The member is running, or `wal` belongs to another member.
pub(crate) fn lock_stopped(data: &Path, wal: Option<&Path>) -> Result<Option<File>, InspectError> {
    // A corrupt identity file must not prevent a salvage.
    if let (Some(wal), Ok(Some(identity))) = (wal, read_identity(&data.join(IDENTITY_NAME)))
        && std::fs::read(wal.join(wal_base::OWNER_NAME)).is_ok()
        && !wal_base::is_owned_by(wal, identity.birth_id)
    {
        return Err(InspectError::ForeignWal { wal: wal.into(), data: data.into() });
    }
    let path = data.join(LOCK_NAME);
    let failed = |error: io::Error| ReadError::Unreadable(path.clone(), error);
    let lock = match File::open(&path) {
        Err(_) if path.symlink_metadata().is_err() => return Ok(None),
        opened => opened.map_err(failed)?,
    };
    match flock(&lock, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(Some(lock)),
        Err(rustix::io::Errno::WOULDBLOCK) => Err(InspectError::Running(data.into())),
        Err(error) => Err(failed(error.into()).into()),
    }
}
