//! Code that only stores from older releases need. It must stay, because a member applies old log entries
//! during an upgrade, and a store keeps the layout with which it was created.
//!
//! | file | serves a store that |
//! |---|---|
//! | `dense_chain.rs` | was created before sparse jumps |
//! | `repack.rs` | had values before cluster version 8, and whose log has steps that pack them |
//!
//! Where an older version only takes another branch, that branch names its [`crate::feature::Feature`].

mod dense_chain;
pub(crate) mod repack;
