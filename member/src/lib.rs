//! Runs a member. This crate handles everything that a member needs from the operating system: flags,
//! files, sockets, time and threads. Decisions about Raft terms, revisions and keys are made in the
//! `shard` crate.
//!
//! A module imports only those above it in this list:
//!
//! - `base` has the errors, the log and facts about the host.
//! - `files` opens and locks the member's directories.
//! - `tls` loads and verifies certificates.
//! - `remote` calls another cluster.
//! - `config` parses the flags.
//! - `driver` is the event loop, which performs a shard's I/O.
//! - `start` finds the member's identity, binds its ports and starts its cores.
//! - `checkup` watches the certificates, tries new connections to the peers, and compares their clocks.
//! - `restore` builds a member's files from a backup.
//! - `etcd_import` converts etcd's data directory.
//! - `standby` copies another cluster into this one.
//! - `member` runs one member from startup to exit.
//!
//! `tests/tidy.rs` checks that order, and lists the files that may use `unsafe`.
#![deny(clippy::print_stdout, clippy::print_stderr, reason = "they panic if the reader has left")]

pub mod base;
pub mod checkup;
pub mod config;
pub mod driver;
mod etcd_import;
pub mod files;
mod member;
pub mod remote;
pub mod restore;
mod standby;
pub mod start;
pub mod tls;

#[doc(hidden)]
pub use etcd_import::fuzz::fuzz_import;
pub use member::{Ended, run};
pub use start::resources::monitor::Allocator;
