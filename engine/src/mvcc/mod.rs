//! Multi-version concurrency control (MVCC): stores every version of a key, reads at any revision,
//! and compacts old versions.
//!
//! A store has three B+trees:
//! - `keys` maps each key to its newest version.
//! - `history` maps each position (main revision, sub-revision) to the event that happened there.
//!   The event also holds the version that it replaced, as an *undo record*.
//! - `system` holds leases, alarms, members and the authentication state.
//!
//! A read at revision R starts from the newest version and follows undo records back. Those records
//! are all newer than R, so they cannot have been compacted.
//!
//! A deletion of many keys writes no event per key. It moves the keys into a separate tree, a
//! *range tombstone*.
//!
//! Source: `docs/format/versions.md`.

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
