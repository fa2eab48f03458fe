//! The binary `corestone`, and the only crate that touches the OS: flags, files, sockets, clock,
//! threads. It takes no decision about terms, revisions or keys: those are made in `shard`.
//!
//! `config` says what to start, `bootstrap` makes the identity of a new member, `data_directory`
//! and `wal_base` say whose files there are, `segment_files` which of them are the log's, `cores` and `driver` run the shards,
//! which meet in `rendezvous`; `ctl` is the command line client,
//! `inspect` looks at the files of a member, `backup` makes one out of a backup.
//! Invariant: `unsafe` appears only in `driver` (the page file and the ring) and in `tls/peer_address.rs`.

pub mod backup;
pub mod bootstrap;
pub mod config;
pub mod cores;
pub mod ctl;
pub mod data_directory;
pub mod driver;
pub mod error;
pub mod identity;
pub mod inspect;
pub mod log;
pub mod log_file;
pub mod machine;
pub mod member;
pub mod rendezvous;
mod segment_files;
pub mod tls;
mod wal_base;
