//! Locates the files of one keyspace (one of the independent stores that a cluster can hold) in a
//! data directory, without locking or creating anything.

use std::path::{Path, PathBuf};

use engine::wal::position::GroupId;
use shard::keyspace::{Keyspace, is_valid_name};

use super::{InspectError, hosted};
use crate::data_directory::hosted::HostedFiles;
use crate::data_directory::{DEFAULT_KEYSPACE, IDENTITY_NAME, page_file_name, wal_name};

/// The paths of one keyspace's page file and WAL.
#[derive(Debug)]
pub(crate) struct KeyspacePaths {
    group: GroupId,
    page_file: PathBuf,
    wal_name: String,
    wal: PathBuf,
}

impl KeyspacePaths {
    /// Locates a keyspace in a data directory.
    ///
    /// # Errors
    /// Fails if the directory is not a member's data directory, or has no such keyspace.
    pub(crate) fn open(
        data_dir: &Path,
        wal_dir: Option<&Path>,
        keyspace: &str,
    ) -> Result<KeyspacePaths, InspectError> {
        if !data_dir.join(IDENTITY_NAME).is_file() {
            return Err(InspectError::NoMember(data_dir.to_path_buf()));
        }
        if keyspace != DEFAULT_KEYSPACE {
            let default = KeyspacePaths::open(data_dir, wal_dir, DEFAULT_KEYSPACE)?;
            if let Some(group) = hosted::group_of(keyspace, &default)? {
                let files = HostedFiles::new(data_dir, wal_dir.unwrap_or(data_dir));
                let wal = files.wal_directory(hosted::host_of(group, &files));
                let wal_name = wal.file_name().unwrap_or_default().display().to_string();
                let page_file = files.page_file(group);
                return Ok(KeyspacePaths {
                    group: GroupId(group.group()),
                    page_file,
                    wal_name,
                    wal,
                });
            }
        }
        // The other keyspaces' group IDs depend only on their names, so any cluster ID will do.
        let group = match keyspace {
            DEFAULT_KEYSPACE => Keyspace::default_of(0).group,
            name if is_valid_name(name) => Keyspace::named(name, 0).group,
            name => return Err(InspectError::NoKeyspace(name.to_owned())),
        };
        let wal_name = wal_name(keyspace);
        let wal = wal_dir.unwrap_or(data_dir).join(&wal_name);
        let page_file = data_dir.join(page_file_name(keyspace));
        if keyspace != DEFAULT_KEYSPACE && !wal.is_dir() && !page_file.is_file() {
            return Err(InspectError::NoKeyspace(keyspace.to_owned()));
        }
        Ok(KeyspacePaths { group: GroupId(group), page_file, wal_name, wal })
    }

    /// Returns the keyspace's Raft group.
    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the path of the page file.
    pub(crate) fn page_file(&self) -> &Path {
        &self.page_file
    }

    /// Returns the name and path of the WAL directory. It may not exist if the first start was
    /// interrupted.
    pub(crate) fn wal(&self) -> Option<(&str, &Path)> {
        self.wal.is_dir().then_some((self.wal_name.as_str(), self.wal.as_path()))
    }
}
