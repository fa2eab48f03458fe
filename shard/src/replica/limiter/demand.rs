//! Decides which limits a call counts against.
//!
//! Invariants:
//! - Nothing that takes access away, keeps a lease alive or reports on health counts against any.
//! - The match over [`Call`] is exhaustive, so a new call does not compile until it is decided here.

use api::{AuthChange, Command, RangeRequest};
use engine::command;

use super::keys;
use crate::call::{AdminRead, AuthCall, Call, CutCall, InsightCall, LeaseQuery, ProposalClass};
use crate::memory::SMALL_CALL_BYTES_MAX;
use crate::replica::state::context::Context;

pub(super) enum Demand<'c> {
    /// It concerns the member or an open stream, so no policy applies.
    Outside,
    /// It counts against no limit.
    Free,
    Read,
    Watch,
    /// A login as this user.
    Login(&'c str),
    /// A write, with its command if that exists yet.
    Write(Option<Command<'c>>),
}

/// Permissions are checked only when an entry is applied, so entries are free only for a caller who
/// may make them.
pub(super) fn of(call: &Call, is_root: impl Fn() -> bool) -> Demand<'_> {
    match call {
        Call::Propose { class: ProposalClass::Cleanup, .. } => Demand::Outside,
        Call::Propose { command, .. } => match command::decode(command).ok().map(|it| it.1) {
            Some(Command::LeaseRevoke { .. } | Command::Auth(AuthChange::Logout { .. })) => {
                Demand::Free
            }
            Some(
                Command::Alarm { .. }
                | Command::Auth(
                    AuthChange::Enable
                    | AuthChange::UserDelete { .. }
                    | AuthChange::UserChangePassword { .. }
                    | AuthChange::UserRevokeRole { .. }
                    | AuthChange::RoleDelete { .. }
                    | AuthChange::RoleRevokePermission { .. },
                ),
            ) if command.len() <= SMALL_CALL_BYTES_MAX && is_root() => Demand::Free,
            command => Demand::Write(command),
        },
        Call::Auth(call) => match call {
            AuthCall::Status => Demand::Outside,
            AuthCall::UserChangePassword { .. } => Demand::Free,
            AuthCall::UserAdd { .. } => Demand::Write(None),
            AuthCall::Authenticate { name, .. } | AuthCall::Login { name, .. } => {
                Demand::Login(name)
            }
            AuthCall::UserList
            | AuthCall::UserGet { .. }
            | AuthCall::RoleList
            | AuthCall::RoleGet { .. } => Demand::Read,
        },
        Call::Insight(call) => match **call {
            InsightCall::Usage { .. } => Demand::Read,
            InsightCall::Top(_) | InsightCall::Overview => Demand::Free,
        },
        Call::Range(_)
        | Call::ReadTxn { .. }
        | Call::LeaseTimeToLive { keys: true, .. }
        | Call::Admin(AdminRead::Leases(LeaseQuery::Ids | LeaseQuery::Page(_)))
        | Call::Hash
        | Call::HashKv { .. }
        | Call::Backup { .. }
        | Call::Cut(CutCall::Take { .. }) => Demand::Read,
        Call::Cut(_) => Demand::Outside,
        Call::WatchCreate(_) => Demand::Watch,
        // A promoted standby keeps a lease alive for as long as this shows it alive.
        Call::LeaseTimeToLive { keys: false, .. } => Demand::Free,
        // A copy asks for the TTL of each new key, and the write was counted.
        Call::Admin(AdminRead::Leases(LeaseQuery::Among(_))) => Demand::Free,
        Call::LeaseKeepAlive { .. } | Call::Defragment | Call::MoveLeader { .. } => Demand::Free,
        Call::Status
        | Call::Health { .. }
        | Call::Admin(AdminRead::Alarms(_) | AdminRead::Members { .. })
        | Call::MemberChange(_)
        | Call::ClusterUpgrade
        | Call::Downgrade(_)
        | Call::Keyspace(_)
        | Call::Standby(_)
        | Call::NextChunk(_)
        | Call::WatchCancel { .. }
        | Call::WatchProgress(_)
        | Call::WatchCredit { .. }
        | Call::WatchStreamClosed
        | Call::Withdraw
        | Call::Abandon
        | Call::AbandonAll => Demand::Outside,
        Call::Claimed(..) | Call::Observed(_) => unreachable!("the call was unwrapped"),
    }
}

/// Whether a call is the read with which `endpoint health` probes, and finds nothing. A read that finds
/// a key would be a way around the limit.
pub(super) fn is_probe(cx: &Context, call: &Call) -> bool {
    let Call::Range(range) = call else { return false };
    let RangeRequest { key, range_end, revision, .. } = range.request();
    matches!((key, range_end, revision), (b"health", b"" | b"health\x01", 0))
        && keys::count(cx, key, range_end).unwrap_or(0) == 0
}
