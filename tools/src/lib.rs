//! The subcommands of the `corestone` binary.
//!
//! - `ctl` is the command-line client.
//! - `inspect` examines a member's files, and `doctor` checks whether a host suits a member.
//! - `snapshot` restores a member from a backup, or salvages a backup from a member's files.
//! - `archive` is `corestone backup`, the continuous backup.
//! - `pod` has the steps of the Helm chart.
//! - `generate` writes man pages and shell completions.
#![deny(clippy::print_stdout, clippy::print_stderr, reason = "they panic if the reader has left")]

pub mod archive;
mod common;
pub mod ctl;
pub mod doctor;
pub mod generate;
pub mod inspect;
pub mod pod;
pub mod snapshot;
