//! The errors of `corestone backup`. A defect of the archive is kept apart from a failure to reach
//! it, because `verify` lists the former and gives up on the latter.

use std::fmt;

use member::restore::SnapshotError;

/// Why an operation on an archive failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ArchiveError {
    /// The request cannot be met, and repeating it does not help.
    #[error("{0}")]
    Refused(String),
    /// The storage, the source or a temporary file failed.
    #[error("{0}")]
    Failed(String),
    /// The storage has no space for a write.
    #[error("{0}")]
    Full(String),
    #[error(transparent)]
    Defect(#[from] Defect),
}

impl ArchiveError {
    /// The message of a refused restore, which says what to do.
    pub(super) fn with_remedy(&self) -> String {
        match self {
            ArchiveError::Refused(message) => message.clone(),
            ArchiveError::Failed(message) | ArchiveError::Full(message) => format!(
                "{message}; check the location, its permissions and its free space, and restore again"
            ),
            ArchiveError::Defect(defect) => format!(
                "{defect}; choose another moment or --base from those that `corestone backup \
                 verify` shows"
            ),
        }
    }
}

/// A file of the archive that is missing or corrupt.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
#[error("{path}: {reason}")]
pub(super) struct Defect {
    /// The number of the segment, or for a base that of the segment that added it.
    pub sequence: u64,
    /// The path within the archive.
    pub path: String,
    pub reason: String,
}

impl From<SnapshotError> for ArchiveError {
    fn from(error: SnapshotError) -> ArchiveError {
        ArchiveError::Failed(error.to_string())
    }
}

impl From<tonic::Status> for ArchiveError {
    fn from(status: tonic::Status) -> ArchiveError {
        ArchiveError::Failed(status.message().to_owned())
    }
}

pub(super) fn failed(what: impl fmt::Display, cause: impl fmt::Display) -> ArchiveError {
    ArchiveError::Failed(format!("{what}: {cause}"))
}

/// Separates a defect, which the caller notes, from the errors that end its work.
pub(super) fn defect_of<T>(
    result: Result<T, ArchiveError>,
) -> Result<Result<T, Defect>, ArchiveError> {
    match result {
        Err(ArchiveError::Defect(defect)) => Ok(Err(defect)),
        other => other.map(Ok),
    }
}

/// Runs long work on another thread, so that the other groups are followed meanwhile.
pub(super) async fn in_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("a panic ends the process")
}
