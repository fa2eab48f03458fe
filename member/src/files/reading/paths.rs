//! Locates the files of one keyspace (one of the independent stores that a cluster can hold) in a
//! data directory, without locking or creating anything.

use std::path::{Path, PathBuf};

use engine::wal::position::GroupId;
use shard::keyspace::{Keyspace, is_valid_name};

use super::ReadError;
use crate::files::data_directory::{DEFAULT_KEYSPACE, IDENTITY_NAME, page_file_name, wal_name};

/// The paths of one keyspace's page file and WAL.
#[derive(Debug)]
pub struct KeyspacePaths {
    /// The keyspace's Raft group.
    pub group: GroupId,
    /// The page file.
    pub page_file: PathBuf,
    /// The WAL directory.
    pub wal: PathBuf,
}

impl KeyspacePaths {
    /// Locates the default keyspace or a fixed one. Its files need not exist.
    ///
    /// # Errors
    /// Fails if the directory is not a member's data directory, or the name is invalid.
    pub fn open(
        data_dir: &Path,
        wal_dir: Option<&Path>,
        keyspace: &str,
    ) -> Result<KeyspacePaths, ReadError> {
        if !data_dir.join(IDENTITY_NAME).is_file() {
            return Err(ReadError::NoMember(data_dir.to_path_buf()));
        }
        // These keyspaces' group IDs depend only on their names, so any cluster ID will do.
        let group = match keyspace {
            DEFAULT_KEYSPACE => Keyspace::default_of(0).group,
            name if is_valid_name(name) => Keyspace::named(name, 0).group,
            name => return Err(ReadError::NoKeyspace(name.to_owned())),
        };
        let wal = wal_dir.unwrap_or(data_dir).join(wal_name(keyspace));
        let page_file = data_dir.join(page_file_name(keyspace));
        Ok(KeyspacePaths { group: GroupId(group), page_file, wal })
    }

    /// Returns the name and path of the WAL directory. It may not exist if the first start was
    /// interrupted.
    pub fn existing_wal(&self) -> Option<(&str, &Path)> {
        self.wal.is_dir().then_some((self.wal.file_name()?.to_str()?, self.wal.as_path()))
    }
}
