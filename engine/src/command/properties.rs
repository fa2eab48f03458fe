//! Classifies each command by the permission that it needs and the store states that forbid it.
//!
//! Invariant: the table is part of the log's meaning, so a released command's row never changes.

use api::{
    AuthChange, Command, DeleteRangeRequest, ExtendedTxn, FenceRequest, PutRequest, RevokeCause,
    TxnRequest,
};

use super::standby;

pub(crate) struct Properties<'c> {
    pub permission: Permission<'c>,
    pub alarms: Alarms<'c>,
    /// Whether an import and a standby forbid the command.
    pub changes_contents: bool,
}

/// What the caller needs while authentication is on.
pub(crate) enum Permission<'c> {
    /// The command is internal, or is checked before it is proposed.
    Unchecked,
    Login,
    Root,
    /// Access to these keys.
    On(Keys<'c>),
}

/// The keys that a command reads or changes.
pub(crate) enum Keys<'c> {
    Put(&'c PutRequest<'c>),
    Delete(&'c DeleteRangeRequest<'c>),
    Txn(&'c TxnRequest<'c>),
    Extended(&'c ExtendedTxn<'c>),
    Fence(&'c FenceRequest<'c>),
    OfLease(i64),
}

/// The alarms that forbid a command.
pub(crate) enum Alarms<'c> {
    Neither,
    Corrupt,
    Both,
    /// CORRUPT, and NOSPACE if the transaction has a put.
    BothIfPut(&'c TxnRequest<'c>),
}

#[inline]
pub(crate) fn properties<'c>(command: &'c Command<'c>) -> Properties<'c> {
    use Alarms::{Both, BothIfPut, Corrupt, Neither};
    use Permission::{Login, On, Root, Unchecked};

    let (permission, alarms, changes_contents) = match command {
        Command::Put(put) => (On(Keys::Put(put)), Both, true),
        Command::DeleteRange(delete) => (On(Keys::Delete(delete)), Corrupt, true),
        Command::Txn(txn) => (On(Keys::Txn(txn)), BothIfPut(txn), true),
        Command::Extended(it) => (On(Keys::Extended(it)), BothIfPut(it.placeholders()), true),
        Command::Fence(step @ FenceRequest::Raise { .. }) => (On(Keys::Fence(step)), Both, true),
        Command::Fence(step) => (On(Keys::Fence(step)), Corrupt, true),
        Command::Compact { .. } => (Root, Corrupt, true),
        Command::LeaseGrant { .. } => (Login, Both, true),
        Command::LeaseRevoke { id, cause: RevokeCause::Client } => {
            (On(Keys::OfLease(*id)), Corrupt, true)
        }
        Command::LeaseRevoke { cause: RevokeCause::Expired, .. } => (Unchecked, Corrupt, true),
        Command::TrimLeases { .. } => (Unchecked, Corrupt, true),
        Command::LeaseTick { .. }
        | Command::LeaseRenew { .. }
        | Command::LeaseAges { .. }
        | Command::RootReset(_)
        | Command::RequireRaise(_) => (Unchecked, Neither, true),
        Command::Auth(AuthChange::Authenticate { .. } | AuthChange::Logout { .. }) => {
            (Unchecked, Neither, false)
        }
        Command::Auth(_) => (Root, Neither, true),
        Command::Alarm { .. } => (Root, Neither, false),
        Command::KeyspaceCreate { .. } => (Root, Both, true),
        Command::KeyspaceConfigure(configuration) if configuration.creates() => (Root, Both, true),
        Command::KeyspaceConfigure(_) => (Root, Corrupt, true),
        Command::KeyspaceUpdate { .. } | Command::KeyspaceDrop { .. } => (Root, Corrupt, false),
        Command::Import { .. } => (Root, Both, false),
        Command::Standby { step } if standby::takes_space(step) => (Unchecked, Both, false),
        Command::Standby { .. } => (Unchecked, Corrupt, false),
        Command::Genesis { .. }
        | Command::ImportBegin
        | Command::CompactStep { .. }
        | Command::RepackStep { .. }
        | Command::MembersBootstrap { .. }
        | Command::MemberPublish { .. }
        | Command::MemberAdd { .. }
        | Command::MemberJoin { .. }
        | Command::MemberRemove { .. }
        | Command::MemberPromote { .. }
        | Command::MemberUpdate { .. }
        | Command::MembersReset(_)
        | Command::ClusterUpgrade(_)
        | Command::TrimWriters { .. }
        | Command::LoginKey(_)
        | Command::Protection(_)
        | Command::ResetFences
        | Command::SpaceAlarm { .. }
        | Command::RaiseRevision { .. }
        | Command::Checkpoint
        | Command::AsUser { .. } => (Unchecked, Neither, false),
    };
    Properties { permission, alarms, changes_contents }
}
