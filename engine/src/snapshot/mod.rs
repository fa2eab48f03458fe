//! Transfers a Raft snapshot from one member's page file to another's. The snapshot is a
//! *checkpoint*: the store as written to disk at one log index.
//!
//! The receiver ([`sink`]) walks the checkpoint's B+trees from their roots, and requests pages by
//! number and checksum. It skips the pages that it already has, which works because replicas have
//! identical pages at the same log index. The sender ([`source`]) serves the requests from its page
//! file.
//!
//! Received pages are collected in a temporary *staging file*, and then installed in the receiver's
//! page file. A [`manifest`] lists the staged pages, so that the install can start again after a
//! crash.
//!
//! Source: `docs/design/replication.md`.

mod inventory;
mod link;
pub mod manifest;
pub mod sink;
pub mod source;

pub use link::RunRequest;
