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
mod done;
mod downgrade;
mod follow;
pub(super) mod others;
mod role;
mod shards;
pub(super) mod snapshot;
mod top;
mod usage;
mod usage_summaries;
mod user;

use clap::Subcommand;

use super::invocation::Invocation;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, Failure};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum AdminCommand {
    /// Save a backup of a running cluster
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// List and disarm alarms
    #[command(subcommand)]
    Alarm(alarm::AlarmCommand),
    /// Make each endpoint erase compacted values from its files, and return its free space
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

pub(super) async fn run(command: AdminCommand, ctl: &Invocation) -> Result<(), Failure> {
    match command {
        AdminCommand::Snapshot(command) => snapshot::run(command, ctl).await,
        AdminCommand::Alarm(command) => alarm::run(command, ctl).await,
        AdminCommand::Defrag(arguments) => defrag::run(&arguments, ctl).await,
        AdminCommand::Follow(command) => follow::run(command, ctl).await,
        AdminCommand::Usage(arguments) => usage::run(arguments, ctl).await,
        AdminCommand::Top(arguments) => top::run(arguments, ctl).await,
        AdminCommand::Downgrade(command) => downgrade::run(command, ctl).await,
        AdminCommand::Auth(command) => auth::run(command, ctl).await,
        AdminCommand::User(command) => user::run(command, ctl).await,
        AdminCommand::Role(command) => role::run(command, ctl).await,
    }
}

/// Returns exactly `N` positional arguments, or fails with `message`.
fn exactly<T, const N: usize>(words: Vec<T>, message: &str) -> Result<[T; N], Failure> {
    words.try_into().map_err(|_| refuse(message))
}

/// Returns the failure for arguments that cannot be used.
pub(super) fn refuse(message: impl Into<String>) -> Failure {
    Failure::new(EXIT_BAD_ARGUMENTS, message)
}
