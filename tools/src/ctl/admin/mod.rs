//! The `corestone ctl` commands that the binary protocol has no calls for: `alarm`, `cluster check`,
//! `defrag`, `downgrade`, `follow`, `snapshot`, `usage`, `top`, `auth`, `user` and `role`.
//!
//! They use etcd's gRPC API, which a member serves on its binary port as well as on its client
//! port. They therefore work with the same endpoints and flags as the other commands.

mod alarm;
mod auth;
pub(super) mod check;
pub(super) mod client;
mod columns;
mod defrag;
mod downgrade;
mod follow;
pub(super) mod others;
mod report;
mod role;
mod shards;
pub(super) mod snapshot;
mod top;
mod usage;
mod usage_summaries;
mod user;

use std::io::Write;
use std::time::Duration;

use clap::Subcommand;
use corestone_client::ScopedOptions;

use super::printer::{Format, Printer};
use crate::common::failure::{EXIT_BAD_ARGUMENTS, Failure};

#[derive(Debug, Subcommand)]
pub(super) enum AdminCommand {
    /// Save a backup of a running cluster
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// List and disarm alarms
    #[command(subcommand)]
    Alarm(alarm::AlarmCommand),
    /// Make each endpoint return its free pages to the file system
    Defrag(defrag::DefragArguments),
    /// Show what takes the space: keys, live bytes and history bytes by prefix
    ///
    /// There is no time limit unless --command-timeout is given.
    Usage(usage::UsageArguments),
    /// Show the load: requests, bytes and latency by prefix, client and user
    ///
    /// Each member counts only its own clients, so give all endpoints, or use --cluster.
    Top(top::TopArguments),
    /// Show the state of a standby, or promote it
    #[command(subcommand, alias = "f")]
    Follow(follow::FollowCommand),
    /// Prepare an etcd cluster for an older release of etcd
    #[command(subcommand)]
    Downgrade(downgrade::DowngradeCommand),
    /// Turn authentication on or off
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    /// Manage users, their passwords and their roles
    #[command(subcommand)]
    User(user::UserCommand),
    /// Manage roles and their permissions
    #[command(subcommand)]
    Role(role::RoleCommand),
}

impl AdminCommand {
    /// Whether etcdctl accepts this output format for the command.
    pub(super) fn supports(&self, format: Format) -> bool {
        use auth::AuthCommand::{Disable, Enable, Status};
        use user::UserCommand::{Get, List};
        match self {
            // These print the same text in every format.
            Self::Snapshot(_) | Self::Defrag(_) | Self::Auth(Enable { .. } | Disable { .. }) => {
                true
            }
            Self::Downgrade(_)
            | Self::Auth(Status { .. })
            | Self::User(List { .. } | Get { detail: false, .. }) => {
                !matches!(format, Format::Table | Format::Fields)
            }
            Self::Follow(_) | Self::Usage(_) | Self::Top(_) => {
                matches!(format, Format::Simple | Format::Json)
            }
            Self::Alarm(_) | Self::User(_) | Self::Role(_) => format != Format::Table,
        }
    }
}

/// Runs a command. `command_timeout` is the flag's value, if it was given.
pub(super) async fn run<W: Write>(
    command: AdminCommand,
    options: ScopedOptions,
    command_timeout: Option<Duration>,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    match command {
        AdminCommand::Snapshot(command) => {
            snapshot::run(command, &options, command_timeout, printer).await
        }
        AdminCommand::Alarm(command) => alarm::run(command, &options, printer).await,
        AdminCommand::Defrag(arguments) => {
            defrag::run(&arguments, options.clone(), printer).await?;
            others::note_left_out(&options, "only the default keyspace was defragmented").await;
            Ok(())
        }
        AdminCommand::Follow(command) => {
            follow::run(command, &options, command_timeout, printer).await
        }
        AdminCommand::Usage(arguments) => {
            usage::run(arguments, &options, command_timeout, printer).await?;
            others::note_left_out(&options, "only the default keyspace was measured").await;
            Ok(())
        }
        AdminCommand::Top(arguments) => {
            others::note_left_out(&options, "only the default keyspace's load is shown").await;
            top::run(arguments, options, printer).await
        }
        AdminCommand::Downgrade(command) => downgrade::run(command, &options, printer).await,
        AdminCommand::Auth(command) => auth::run(command, &options, printer).await,
        AdminCommand::User(command) => user::run(command, &options, printer).await,
        AdminCommand::Role(command) => role::run(command, &options, printer).await,
    }
}

/// Returns exactly `N` positional arguments, or fails with `message`.
fn exactly<T, const N: usize>(words: Vec<T>, message: &str) -> Result<[T; N], Failure> {
    words.try_into().map_err(|_| refuse(message))
}

/// Returns the failure for arguments that cannot be used.
fn refuse(message: impl Into<String>) -> Failure {
    Failure::new(EXIT_BAD_ARGUMENTS, message)
}
