//! A table of the properties of each gRPC method that matter when serving a client connection.
//! Examples are the state to release if an RPC ends early, and whether an RPC can be logged as
//! slow.
//!
//! Invariants:
//! - [`properties`] lists every method, so a new method does not compile until it is added there.

use net::etcd::method::Method;

use crate::call::Call;

/// How the session layer treats the RPCs of one method.
#[derive(Clone, Copy, Debug)]
pub(super) struct MethodProperties {
    /// What the replica holds for an RPC in progress.
    pub held: Held,
    /// A stream that the client resets counts against its limit on concurrent streams until the
    /// response arrives, because the write may be in the log.
    pub outlives_reset: bool,
    /// The RPC waits for other clients or another cluster by design, so it is never logged as slow.
    pub may_block: bool,
    /// The RPC only asks how the member is doing, so `top` leaves it out.
    pub is_monitoring: bool,
}

/// State in the replica that must be released when an RPC ends early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Held {
    /// Nothing, or only what a recipe releases itself.
    Nothing,
    /// A read, or a request to a standby's source thread, that may be queued or running.
    Read,
    /// A write, which may not be in a log yet.
    Write,
    /// The stream's watches.
    Watches,
}

impl Held {
    /// The call that releases this state.
    pub fn release(self) -> Option<Call> {
        match self {
            Held::Nothing => None,
            Held::Read => Some(Call::Abandon),
            Held::Write => Some(Call::Withdraw),
            Held::Watches => Some(Call::WatchStreamClosed),
        }
    }
}

pub(super) fn properties(method: Method) -> MethodProperties {
    let plain = MethodProperties {
        held: Held::Nothing,
        outlives_reset: false,
        may_block: false,
        is_monitoring: false,
    };
    match method {
        Method::Range
        | Method::RangeStream
        | Method::List
        | Method::Hash
        | Method::HashKv
        | Method::Usage
        | Method::LeaseLeases
        | Method::LeaseTimeToLive
        | Method::Snapshot => MethodProperties { held: Held::Read, ..plain },
        Method::Put
        | Method::DeleteRange
        | Method::Compact
        | Method::Add
        | Method::Append
        | Method::PutWithTtl
        | Method::ExtendedTxn => {
            MethodProperties { held: Held::Write, outlives_reset: true, ..plain }
        }
        // A transaction is a read or a write, depending on its operations.
        Method::Txn => MethodProperties { held: Held::Read, outlives_reset: true, ..plain },
        Method::Watch => MethodProperties { held: Held::Watches, ..plain },
        Method::Lock | Method::Campaign => MethodProperties { may_block: true, ..plain },
        Method::StandbyStatus | Method::StandbyPromote => {
            MethodProperties { held: Held::Read, may_block: true, ..plain }
        }
        Method::KeyspacesSummary | Method::KeyspacesStatus => {
            MethodProperties { is_monitoring: true, may_block: true, ..plain }
        }
        Method::Status | Method::Top | Method::Overview | Method::HealthCheck => {
            MethodProperties { is_monitoring: true, ..plain }
        }
        Method::LeaseGrant
        | Method::LeaseRevoke
        | Method::MemberAdd
        | Method::MemberRemove
        | Method::MemberUpdate
        | Method::MemberPromote
        | Method::Alarm
        | Method::MoveLeader
        | Method::AuthEnable
        | Method::AuthDisable
        | Method::UserAdd
        | Method::UserDelete
        | Method::UserChangePassword
        | Method::UserGrantRole
        | Method::UserRevokeRole
        | Method::RoleAdd
        | Method::RoleDelete
        | Method::RoleGrantPermission
        | Method::RoleRevokePermission
        | Method::KeyspacesUpdate
        | Method::KeyspacesConfigure => MethodProperties { held: Held::Write, ..plain },
        Method::StandbyHistory
        | Method::KeyspacesDisarm
        | Method::KeyspacesResetRoot
        | Method::KeyspacesAccess
        | Method::LeaseKeepAlive
        | Method::MemberList
        | Method::Defragment
        | Method::Downgrade
        | Method::AuthStatus
        | Method::Authenticate
        | Method::UserGet
        | Method::UserList
        | Method::RoleGet
        | Method::RoleList
        | Method::Proclaim
        | Method::Leader
        | Method::Observe
        | Method::Resign
        | Method::Unlock
        | Method::HealthWatch
        | Method::HealthList => plain,
    }
}
