//! Multi-version concurrency control (MVCC): stores every version of a key, reads at any revision,
//! and compacts old versions.
//!
//! A store has five B+trees:
//! - `keys` maps each key to its newest version.
//! - `history` maps each (main revision, sub-revision) to the put or deletion made there. This
//!   event includes the key's previous version, as an *undo record*.
//! - `system` holds leases, alarms, members, keyspaces and the authentication state.
//! - `values` holds values of medium size back to back, and `garbage` lists its unused bytes.
//!
//! A read at revision R starts from a key's newest version and follows undo records back. It needs
//! only events newer than R, which compaction keeps for as long as R is readable.
//!
//! A deletion of many keys is a special case. Instead of writing an event per key, it moves the
//! keys into an additional tree, a *range tombstone*.
//!
//! Source: `docs/format/versions.md`.

pub mod budget;
pub(crate) mod chain;
pub(crate) mod compaction;
pub mod read;
pub mod scrub;
pub(crate) mod trees;
pub(crate) mod values;
pub(crate) mod verify;
pub mod version;
pub mod write;
