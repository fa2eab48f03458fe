//! Transfers Raft snapshots to a member that has lost data or is too far behind to catch up from
//! the log. A snapshot is another member's *checkpoint*: its store as written to disk.
//!
//! The same log produces the same pages on every member, so the receiver fetches only the pages
//! that it does not already have. `send.rs` serves pages, `receive.rs` fetches them into a
//! temporary file (`staging.rs`), and `install.rs` copies them over the store. Both sides read the
//! local store through `reader.rs`.
//!
//! Invariant: the local store is unchanged until everything that was received is durable.
//!
//! Source: docs/design/replication.md.

pub(super) mod install;
mod reader;
pub(super) mod receive;
pub(super) mod send;
mod staging;
