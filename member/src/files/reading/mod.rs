//! Reads a member's files without locking or changing them, so the member may be running.

pub mod catalog;
pub mod members;
pub mod page_reader;
pub mod paths;

use std::io;
use std::path::PathBuf;

/// How many times data that fails verification is read before it counts as corrupt.
pub const READ_ATTEMPTS_MAX: usize = 5;

/// Why a member's files cannot be found or read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The path is not a corestone data directory.
    #[error("{0} is not a corestone data directory")]
    NoMember(PathBuf),
    /// The member has no keyspace of this name.
    #[error("the member has no keyspace {0}")]
    NoKeyspace(String),
    /// A file cannot be opened or listed.
    #[error("{0} cannot be read: {1}")]
    Unreadable(PathBuf, io::Error),
}
