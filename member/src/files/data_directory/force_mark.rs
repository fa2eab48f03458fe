//! Remembers that `--force-new-cluster` has acted, until the member starts without it.
//!
//! The file has the epoch on its first line, and then the peer URLs that the member advertised.
//!
//! Invariant: a mark applies only in its epoch, so a copy whose forced start was cut short is forced again.
//!
//! Source: docs/format/directory.md.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::{DataDirectory, failed, replace_file, sync_directory};
use crate::base::error::DirectoryError;
use crate::files::identity::{Identity, StoredOrigin};

pub(crate) const FORCE_MARK_NAME: &str = "forced";

/// The mark of a directory in one epoch. Its file need not exist.
#[derive(Debug)]
pub(crate) struct ForceMark {
    directory: PathBuf,
    epoch: u64,
}

impl ForceMark {
    pub fn of(directory: &DataDirectory) -> ForceMark {
        ForceMark { directory: directory.path.clone(), epoch: directory.identity.epoch }
    }

    /// Sets the mark of a member that was restored with others. They have not met yet, so no quorum would show that
    /// the flag is only a leftover.
    pub fn write_for_restored(directory: &Path, identity: &Identity) -> io::Result<()> {
        let Some(StoredOrigin::Founder(members)) = &identity.birth else { return Ok(()) };
        let own = members.iter().find(|it| it.id == identity.member_id && 1 < members.len());
        let mark = ForceMark { directory: directory.to_owned(), epoch: identity.epoch };
        own.map_or(Ok(()), |own| mark.write(&own.peer_urls))
    }

    pub fn path(&self) -> PathBuf {
        self.directory.join(FORCE_MARK_NAME)
    }

    /// The peer URLs in the mark, if it is set.
    pub fn read(&self) -> Result<Option<Vec<String>>, DirectoryError> {
        let text = match std::fs::read_to_string(self.path()) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text.map_err(failed(&self.path(), "read"))?,
        };
        let mut lines = text.lines().map(str::to_owned);
        Ok((lines.next() == Some(self.epoch.to_string())).then(|| lines.collect()))
    }

    /// Durably sets the mark.
    pub fn write(&self, peer_urls: &[String]) -> io::Result<()> {
        replace_file(&self.path(), &format!("{}\n{}\n", self.epoch, peer_urls.join("\n")))
    }

    /// Durably removes the mark, if there is one.
    pub fn remove(&self) -> Result<(), DirectoryError> {
        match std::fs::remove_file(self.path()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed
                .and_then(|()| sync_directory(&self.directory))
                .map_err(failed(&self.path(), "remove")),
        }
    }
}
