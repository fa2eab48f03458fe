//! The write-ahead log (WAL): its format, its writer and crash recovery.
//!
//! The log is a sequence of *segment* files. A segment holds checksummed [`frame`]s, each of which
//! contains [`record`]s such as Raft entries and hard states. Each start of the process is a new
//! *run* and begins a new segment. [`writer`] produces frames and [`recovery`] reads them back;
//! neither touches a file.
//!
//! A WAL holds the logs of all Raft groups of one core, so each record names its group.
//!
//! Source: `docs/format/wal.md`.

mod assembly;
pub mod buffer;
pub mod frame;
pub mod group;
pub mod limits;
mod pending;
pub mod position;
pub mod record;
pub mod recovered;
pub mod recovery;
mod scan;
pub mod source;
pub mod writer;
