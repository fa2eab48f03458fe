//! Snapshots: copying one member's checkpoint (its store as written to disk) to a member that is
//! too far behind to catch up from the log, or that has lost data.
//!
//! Replicas are identical page by page, so only the pages that differ are transferred. `send.rs`
//! serves pages, `receive.rs` fetches them into a temporary file (`staging.rs`), and `install.rs`
//! copies them over the store.
//!
//! Invariant: the local store is unchanged until everything that was received is durable.
//!
//! Source: docs/design/storage.md.

pub(super) mod install;
pub(super) mod receive;
pub(super) mod send;
mod staging;
