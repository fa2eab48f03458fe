//! Writes to the multi-version store: puts, deletions and transactions.
//!
//! [`preflight`] verifies the pages of a write before it is proposed. `prefetch` loads them into
//! the CPU cache just before it is applied, and `run` executes it.

pub(crate) mod deletion;
pub(crate) mod metered;
pub(crate) mod prefetch;
pub mod preflight;
pub(crate) mod range_tombstone;
pub(crate) mod run;
pub(crate) mod txn;
