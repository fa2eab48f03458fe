//! Code that only clusters with an older cluster version, or with a store from one, need.
//!
//! | file | job |
//! |---|---|
//! | `refusals.rs` | keeps newer commands out of the log until the version switch |
//! | `repacking.rs` | packs the values that a store had before cluster version 8 |
//!
//! Where an older version only takes another branch, that branch names its [`api::Feature`].

pub(super) mod refusals;
pub(super) mod repacking;
