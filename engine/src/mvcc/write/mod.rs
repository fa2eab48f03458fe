//! Writes to the multi-version store: puts, deletions and transactions.
//!
//! Three modules handle a write, in this order:
//! - Before the write is proposed, [`preflight`] reads the pages that it will need, to find
//!   corruption early.
//! - Just before the write is applied, `prefetch` loads those pages into the CPU cache.
//! - `run` executes the write.

pub(crate) mod deletion;
pub(crate) mod metered;
pub(crate) mod prefetch;
pub mod preflight;
pub(crate) mod range_tombstone;
pub(crate) mod run;
pub(crate) mod txn;
