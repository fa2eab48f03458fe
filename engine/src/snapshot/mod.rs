//! Snapshots: copies a checkpoint from one member's page file to another's, requesting pages by
//! number and checksum.
//!
//! The receiver ([`sink`]) walks the checkpoint from its meta page (which holds the tree roots),
//! requests the pages that it lacks, and stores them in a temporary *staging file*. The sender
//! ([`source`]) serves them from its page file. The staging file has a [`manifest`], so that an
//! install can resume after a crash. Replicas have identical pages at the same log index, so pages
//! that the receiver already has are not sent.
//!
//! Source: `docs/design/replication.md`.

mod link;
pub mod manifest;
pub mod sink;
pub mod source;

pub use link::RunRequest;
