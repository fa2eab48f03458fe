//! File I/O for the write-ahead log (WAL): preparing segment files, and writing to them durably.
//!
//! `engine::wal` defines the format and decides what to write. This module only performs the I/O.

pub mod faults;
pub mod files;
pub mod open_segments;
pub mod reclaim;
pub mod writer;
