//! Writes to the multi-version store: puts, deletions and transactions.
//!
//! [`preflight`] reads the pages that a write will need before it is proposed, to find corruption
//! early. `prefetch` loads those pages into the CPU cache just before the write is applied, and
//! `run` executes the write.

pub(crate) mod deletion;
pub(crate) mod metered;
pub(crate) mod prefetch;
pub mod preflight;
pub(crate) mod range_tombstone;
pub(crate) mod run;
pub(crate) mod txn;
