//! Versions of keys: what a change writes, what a read at a revision sees, what compaction takes
//! away.
//!
//! Three trees: `keys` (key to its newest version), `history` ((main, sub) to the event, with the
//! version it replaced as an undo record) and `system` (leases, alarms, members). A read at R starts
//! from the newest version and goes back by undo records, all of them newer than R and so never
//! compacted. A deletion of many keys buries them as a tree of their own instead.

pub mod budget;
pub(crate) mod chain;
pub(crate) mod compaction;
pub(crate) mod members;
pub mod read;
pub mod scrub;
pub(crate) mod system;
pub(crate) mod trees;
pub(crate) mod verify;
pub mod version;
pub mod write;
