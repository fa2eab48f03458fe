//! Versions of keys: what a change writes, what a read at a revision sees, what compaction takes
//! away.
//!
//! Three trees: `keys` (key to its newest version), `history` ((main, sub) to the event, with the
//! version it replaced as an undo record) and `system` (leases, alarms, members). A read at R starts
//! from the newest version and goes back by undo records, all of them newer than R and so never
//! compacted. A deletion of many keys buries them as a tree of their own instead.

pub(crate) mod approach;
pub mod budget;
pub(crate) mod buried;
pub(crate) mod chain;
pub(crate) mod compaction;
pub(crate) mod deletion;
pub(crate) mod event_cursor;
pub mod hash;
pub mod history;
pub(crate) mod keys_at;
pub(crate) mod members;
pub(crate) mod metered;
pub mod open_txn;
pub mod prefetch;
pub mod range;
pub(crate) mod replaced;
pub(crate) mod run;
pub mod scrub;
mod sort;
pub(crate) mod system;
pub(crate) mod trees;
pub(crate) mod txn;
pub mod txn_read;
pub(crate) mod verify;
pub mod version;
pub mod versions_read;
