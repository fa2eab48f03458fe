//! Reads of the multi-version store: ranges, read-only transactions, history scans, HashKV and
//! backups.
//!
//! A read that may take long is split into *slices*, calls that each do a bounded amount of work.
//! Between slices it holds only a revision and a key or position, so log entries can be applied
//! meanwhile.

pub(crate) mod event_cursor;
pub mod hash;
pub mod history;
pub(crate) mod keys_at;
pub mod open_txn;
pub mod range;
pub(crate) mod sort;
pub mod txn_read;
pub mod versions_read;
