//! Remembers that a data directory was found to be a copy of a running member.
//!
//! A supervisor restarts a copy that has exited. Without the mark, the cluster would admit it as soon
//! as the original restarts.
//!
//! Invariant: the mark is an empty file, so that a full disk can take it. Its name has the directory's
//! ID and epoch, so it does not apply to a forced cluster or to a later member in the same directory.
//!
//! Source: docs/format/directory.md.

use std::fs::File;
use std::path::PathBuf;

use super::{DataDirectory, failed, sync_directory};
use crate::base::error::DirectoryError;

impl DataDirectory {
    /// Durably marks the directory as a copy.
    pub(crate) fn mark_as_copy(&self) -> Result<(), DirectoryError> {
        let mark = self.copy_mark();
        File::create(&mark)
            .and_then(|_| sync_directory(&self.path))
            .map_err(failed(&mark, "create"))
    }

    /// Refuses a directory that is marked as a copy.
    pub(crate) fn check_copy_mark(&self) -> Result<(), DirectoryError> {
        if self.copy_mark().exists() { Err(self.copy_error()) } else { Ok(()) }
    }

    pub(crate) fn copy_error(&self) -> DirectoryError {
        DirectoryError::Copy { member_id: self.identity.member_id, mark: self.copy_mark() }
    }

    /// This leaves no mark, because a member that has moved does not know its new URL yet.
    pub(crate) fn possible_copy_error(&self) -> DirectoryError {
        DirectoryError::PossibleCopy(self.identity.member_id)
    }

    fn copy_mark(&self) -> PathBuf {
        self.path.join(format!("copy-{:x}-{}", self.identity.birth_id, self.identity.epoch))
    }
}
