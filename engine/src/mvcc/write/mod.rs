//! Writes to the multi-version store: puts, deletions and transactions.
//!
//! These modules handle a write, in this order:
//! - Before the write is proposed, [`preflight`] reads the pages that it will need, to find
//!   corruption early. `look_ahead` requests those that are not in memory.
//! - Just before the write is applied, `prefetch` loads its pages into the CPU cache.
//! - `run` executes the write. Before each change, `check` makes it wait for the pages that `needs`
//!   names.

pub(crate) mod check;
pub(crate) mod claim;
pub(crate) mod computed;
pub(crate) mod deletion;
mod key_cover;
pub(crate) mod look_ahead;
pub(crate) mod metered;
pub(crate) mod needs;
pub(crate) mod prefetch;
pub mod preflight;
pub(crate) mod range_tombstone;
pub(crate) mod run;
pub(crate) mod txn;
