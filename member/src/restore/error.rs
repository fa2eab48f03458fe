//! The error of reading a backup or building a member from it.

use std::path::PathBuf;

use engine::engine::ApplyError;
use engine::page::map::PageError;

use crate::base::config_error::ConfigError;
use crate::base::error::{Fault, StartError};
use crate::files::reading::ReadError;

/// Why a backup cannot be read or restored.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The arguments are invalid, or name directories that cannot be used.
    #[error("{0}")]
    Usage(String),
    /// A file cannot be read or written, or its contents are invalid.
    #[error("{0}: {1}")]
    File(PathBuf, String),
    /// The member's data directory cannot be created.
    #[error(transparent)]
    Start(#[from] StartError),
    /// A command cannot be applied to the new store.
    #[error("cannot load the data into the new store: {0}")]
    Store(#[from] ApplyError),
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
