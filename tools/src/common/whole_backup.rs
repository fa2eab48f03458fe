//! The backup of every keyspace: a directory with the [directory of each](super::shards), and a list of their names.
//!
//! Invariant: the list also has the keyspaces that could not be saved, so a restore finds that they are missing.

use std::io;
use std::path::{Path, PathBuf};

use api::keyspace::{DEFAULT_NAME, is_valid_name};
use member::restore::SnapshotError;
use serde::{Deserialize, Serialize};

use super::shards::{self, PartDirectory};

const LIST_NAME: &str = "keyspaces.json";
const LIST_FORMAT: u64 = 1;

#[derive(Debug, Serialize, Deserialize)]
struct List {
    format: u64,
    keyspaces: Vec<String>,
}

/// A backup of every keyspace that is being written. It is removed if it is dropped before it is committed.
#[derive(Debug)]
pub(crate) struct WholeDirectory {
    directory: PartDirectory,
    list: List,
}

impl WholeDirectory {
    pub(crate) fn create(destination: &Path) -> io::Result<WholeDirectory> {
        let list = List { format: LIST_FORMAT, keyspaces: Vec::new() };
        Ok(WholeDirectory { directory: PartDirectory::create(destination)?, list })
    }

    /// Lists a keyspace, whose name must be valid. Returns where its directory is to be saved.
    pub(crate) fn add(&mut self, name: &str) -> PathBuf {
        assert!(is_name(name));
        self.list.keyspaces.push(name.to_owned());
        self.directory.path().join(name)
    }

    /// Adds the list, and makes the directory durable under its final name.
    pub(crate) fn commit(self) -> io::Result<()> {
        self.directory.commit_with(LIST_NAME, &self.list)
    }
}

/// Whether a keyspace can have this name, which is then safe in a path.
pub(crate) fn is_name(name: &str) -> bool {
    name == DEFAULT_NAME || is_valid_name(name)
}

/// Whether `path` is a backup of every keyspace. Operators also keep the output of `keyspace list` under the
/// list's name.
pub(crate) fn is_whole(path: &Path) -> bool {
    names(path).is_ok()
}

/// The keyspaces that the cluster had.
pub(crate) fn names(directory: &Path) -> Result<Vec<String>, SnapshotError> {
    let path = directory.join(LIST_NAME);
    let refused = |reason| SnapshotError::Backup {
        path: path.clone(),
        reason,
        remedy: "name a directory that `corestone ctl snapshot save --all` has written",
    };
    let list: List = shards::read_json(&path).map_err(|error| refused(error.to_string()))?;
    match list.format == LIST_FORMAT && list.keyspaces.iter().all(|name| is_name(name)) {
        true => Ok(list.keyspaces),
        false => Err(refused("this release cannot read it".to_owned())),
    }
}

/// The file of the default keyspace.
pub(crate) fn default_file(directory: &Path) -> PathBuf {
    shards::file_of(&directory.join(DEFAULT_NAME), 0)
}
