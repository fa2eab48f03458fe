//! The state of one member for another: [`send`] answers for pages of the newest checkpoint,
//! [`receive`] fetches those that differ into the side file, [`install`] puts them in place of the
//! store.
//!
//! Invariant: until all that was received is durable, the own store is what it was.
//! Source: storage.md, State transfer; replication.md, Damage 3.

pub(crate) mod install;
pub(crate) mod receive;
pub(crate) mod receiving;
pub(crate) mod send;
