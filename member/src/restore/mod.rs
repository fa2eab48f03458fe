//! Reads a backup and builds a member's files from it. The `snapshot` and `backup` commands, the
//! import of etcd's data and a standby all use this.

pub mod accounts;
pub mod build;
pub mod contents;
pub mod destination;
mod error;
pub mod file;
pub mod new_store;
pub mod versions;

pub use error::SnapshotError;
