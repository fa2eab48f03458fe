//! The library behind the `corestone` binary. It handles everything that a member needs from the
//! operating system: command-line flags, files, sockets, time and threads. Decisions about Raft
//! terms, revisions and keys are made in the `shard` crate.
//!
//! - `config` parses the flags, and `member` runs one member from startup to exit.
//! - `bootstrap` and `identity` determine and record the member and cluster IDs. `data_directory`
//!   and `wal_base` open and lock the member's directories.
//! - `resources` checks that the machine has what the member needs.
//! - `cores` starts the event-loop threads, each with one instance of the `shard` crate's state
//!   machine, and `host_wals` reads their WALs. `driver` is the event loop, which performs the state
//!   machine's I/O.
//! - `ctl` is the command-line client, `inspect` examines a member's files, and `backup` restores a
//!   member from a backup. `doctor` checks whether a host suits a member.
//! - `source` reads another cluster, for `standby` and for `archive`, the continuous backup.
//!   `etcd_import` converts etcd's data directory.
//! - `grpc_client` calls etcd's gRPC API, and `generate` writes man pages and shell completions.
//!
//! `tests/tidy.rs` lists the files that may use `unsafe`.

pub mod archive;
pub mod audit;
pub mod backup;
pub mod bootstrap;
pub mod config;
mod console;
pub mod cores;
pub mod ctl;
pub mod data_directory;
pub mod doctor;
pub mod driver;
pub mod error;
mod etcd_import;
pub mod generate;
pub mod grpc_client;

mod host_wals;
pub mod identity;
pub mod inspect;
mod keyspace_flags;
mod listeners;
pub mod log;
pub mod log_file;
pub mod machine;
pub mod member;
pub mod rendezvous;
mod resources;
mod safe_text;
mod segment_files;
mod shard_config;
pub mod source;
mod standby;
#[cfg(target_env = "gnu")]
pub mod static_resolver;
pub mod tls;
mod wal_base;
