//! Reads of the multi-version store: ranges, read-only transactions, history scans, HashKV and
//! backups.
//!
//! A long read is split into several calls (*slices*) that each do a bounded amount of work.
//! Between slices the read keeps only its revision and the key or position that it has reached, so
//! log entries can be applied meanwhile. A slice that fails on a page keeps its progress, so the
//! read continues from there once the page is fetched or repaired.

pub mod ahead;
mod by_revision;
mod client_values;
pub(crate) mod event_cursor;
pub mod hash;
pub mod history;
pub(crate) mod key_scan;
pub(crate) mod keys_at;
pub mod lease_keys;
pub mod open_txn;
mod passes;
pub mod point;
pub mod range;
pub(crate) mod repeated;
pub(crate) mod sort;
pub mod spill;
pub(crate) mod successors;
pub mod txn_read;
pub mod usage;
pub mod versions_read;
mod window;
