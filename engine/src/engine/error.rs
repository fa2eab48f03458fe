//! The errors that stop a store from opening a checkpoint or applying a log entry.

use crate::command::Malformed;
use crate::mvcc::write::check::WriteError;
use crate::page::map::PageError;

/// Why an entry could not be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The entry needs a page that is being fetched or is corrupt. The store is intact, and the entry
    /// can continue when the page is there. Only the `try_` methods return this.
    #[error(transparent)]
    Waiting(PageError),
    /// A page is corrupt: repair it, reopen the checkpoint and replay the log.
    #[error(transparent)]
    Corruption(#[from] PageError),
    /// This binary cannot decode a committed entry.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The group's first entry is not a `Genesis` that this binary supports.
    #[error("the first log entry does not set storage parameters that this release supports")]
    Genesis,
}

impl From<WriteError> for ApplyError {
    fn from(error: WriteError) -> ApplyError {
        match error {
            WriteError::Waiting(error) => ApplyError::Waiting(error),
            WriteError::Corruption(corruption) => ApplyError::Corruption(corruption),
        }
    }
}

/// Why a checkpoint cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// A page is corrupt.
    #[error(transparent)]
    Corruption(#[from] PageError),
    /// The group state in the meta page has an unknown format.
    #[error("the checkpoint has an unknown format: a newer corestone wrote it")]
    State,
}
