//! The error of reading a backup or building a member from it.

use std::path::{Path, PathBuf};

use engine::engine::ApplyError;
use engine::page::map::PageError;

use crate::base::config_error::ConfigError;
use crate::base::error::{Fault, StartError};
use crate::files::reading::ReadError;

/// Why a backup cannot be read or restored.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The arguments are invalid, or name directories that cannot be used. The text says what to do.
    #[error("{0}")]
    Usage(String),
    /// A file cannot be read or written.
    #[error("{0}: {1}")]
    File(PathBuf, String),
    /// A backup's contents cannot be used.
    #[error("{path}: {reason}")]
    Backup {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
        /// What to do if the user has named the file.
        remedy: &'static str,
    },
    /// The member's data directory cannot be created.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A command cannot be applied to the new store.
    #[error("cannot load the data into the new store: {0}")]
    Store(#[from] ApplyError),
}

impl SnapshotError {
    /// The error of a backup whose contents are invalid.
    pub fn invalid(path: &Path, reason: impl ToString) -> SnapshotError {
        let remedy = "copy or save the backup again, or use another one";
        SnapshotError::Backup { path: path.into(), reason: reason.to_string(), remedy }
    }

    /// The message of a refused restore, which says what to do.
    pub fn with_remedy(&self) -> String {
        let remedy = match self {
            SnapshotError::Usage(message) => return message.clone(),
            SnapshotError::Backup { remedy, .. } => remedy,
            SnapshotError::File(..) => "check the path and its permissions",
            SnapshotError::Start(StartError::Config(_)) => {
                "give the name, URLs and --initial-cluster that the member will start with"
            }
            SnapshotError::Start(_) | SnapshotError::Store(_) => {
                "restore again, into directories that are writable, unused and have free space"
            }
        };
        format!("{self}; {remedy}")
    }
}

impl From<ConfigError> for SnapshotError {
    fn from(error: ConfigError) -> SnapshotError {
        SnapshotError::Start(error.into())
    }
}

impl From<Fault> for SnapshotError {
    fn from(fault: Fault) -> SnapshotError {
        SnapshotError::Start(StartError::Shard(fault.to_string()))
    }
}

impl From<PageError> for SnapshotError {
    fn from(corruption: PageError) -> SnapshotError {
        SnapshotError::Store(corruption.into())
    }
}

impl From<ReadError> for SnapshotError {
    fn from(error: ReadError) -> SnapshotError {
        SnapshotError::Usage(error.to_string())
    }
}
