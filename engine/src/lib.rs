//! The storage engine: the state machine, the page store and the write-ahead log (WAL) of one Raft
//! group.
//!
//! The crate does no I/O. It reads durable pages through [`page::map::PageMap`] and returns the
//! writes that the caller must perform.
//!
//! The layers, from the top: [`engine`]; [`mvcc`], [`lease`], [`auth`], `members`, `system`, `catalog`,
//! `writers`, [`watch`], `feature` and `legacy`; [`tree`]; [`page`]. [`wal`] is independent of them, and [`snapshot`] and [`salvage`] build on
//! them.
//!
//! Invariants:
//! - Each layer imports only from its own layer and from those below it.
//! - The crate uses no sockets, files, clocks or threads.
//! - The crate has no consensus logic: Raft indexes and terms are plain numbers that it stores.
#![forbid(unsafe_code)]

pub mod auth;
mod catalog;
pub mod command;
pub mod engine;
mod feature;
pub mod history_ids;
pub mod lease;
mod legacy;
pub mod limits;
mod members;
pub mod mvcc;
pub mod page;
pub mod salvage;
pub mod snapshot;
mod system;
pub mod tree;
pub mod wal;
pub mod watch;
mod writers;
