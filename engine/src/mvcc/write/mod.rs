//! The modules of this folder.

pub(crate) mod deletion;
pub(crate) mod metered;
pub(crate) mod prefetch;
pub mod preflight;
pub(crate) mod range_tombstone;
pub(crate) mod run;
pub(crate) mod txn;
