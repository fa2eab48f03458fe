//! The errors that stop a store from opening a checkpoint or applying a log entry.

use crate::command::Malformed;
use crate::page::map::PageError;

/// Why an entry could not be applied. The replica cannot continue applying.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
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
