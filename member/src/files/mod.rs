//! Names, locks and reads the files in a member's data and WAL directories.
//!
//! Source: docs/format/directory.md.

pub mod data_directory;
pub mod identity;
pub(crate) mod presence;
pub mod reading;
pub mod segment_files;
pub mod wal_base;
