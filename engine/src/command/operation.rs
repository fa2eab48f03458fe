//! Classifies a log entry by the operation that it performs, without decoding its fields. The
//! metrics report applied entries by operation.

use api::AuthChange;

use super::auth;
use super::decode::take_header;
use super::kind::*;
use super::reader::Reader;

macro_rules! operations {
    ($($variant:ident),* $(,)?) => {
        /// What a log entry does. Except for `CompactStep`, the names are those of etcd's requests.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        pub enum Operation { $($variant),* }

        impl Operation {
            /// The name of each operation, indexed by its discriminant.
            pub const NAMES: &[&str] = &[$(stringify!($variant)),*];
        }
    };
}

operations! {
    Put, DeleteRange, Txn, Compaction, CompactStep, LeaseGrant, LeaseRevoke, Alarm,
    ClusterVersionSet, ClusterMemberAttrSet, Authenticate, AuthEnable, AuthDisable, AuthUserAdd,
    AuthUserDelete, AuthUserChangePassword, AuthUserGrantRole, AuthUserRevokeRole, AuthRoleAdd,
    AuthRoleDelete, AuthRoleGrantPermission, AuthRoleRevokePermission,
}

/// The operation of an entry. `None` for a malformed entry, and for one that only maintains the
/// group: its genesis, membership, keyspaces, checkpoints and lease time.
#[inline]
pub fn operation(entry: &[u8]) -> Option<Operation> {
    let (kind, mut reader) = kind_and_fields(entry)?;
    Some(match kind {
        KIND_PUT => Operation::Put,
        KIND_DELETE_RANGE => Operation::DeleteRange,
        KIND_TXN | KIND_EXTENDED | KIND_FENCE => Operation::Txn,
        KIND_COMPACT => Operation::Compaction,
        KIND_COMPACT_STEP => Operation::CompactStep,
        KIND_LEASE_GRANT => Operation::LeaseGrant,
        KIND_LEASE_REVOKE => Operation::LeaseRevoke,
        KIND_ALARM | KIND_SPACE_ALARM => Operation::Alarm,
        KIND_CLUSTER_UPGRADE => Operation::ClusterVersionSet,
        KIND_MEMBER_PUBLISH | KIND_MEMBER_PUBLISH_BINARY => Operation::ClusterMemberAttrSet,
        KIND_AUTH => return auth_operation(&mut reader),
        _ => return None,
    })
}

/// Whether an entry is a client's change of keys or leases, or a batch of such changes from another cluster.
#[inline]
pub fn is_write(entry: &[u8]) -> bool {
    matches!(
        kind_and_fields(entry),
        Some((
            KIND_PUT
                | KIND_DELETE_RANGE
                | KIND_TXN
                | KIND_EXTENDED
                | KIND_FENCE
                | KIND_LEASE_GRANT
                | KIND_LEASE_REVOKE
                | KIND_IMPORT
                | KIND_STANDBY,
            _
        ))
    )
}

/// Whether an entry is an extended transaction that may grant a lease.
#[inline]
pub fn computes_lease(entry: &[u8]) -> bool {
    let Some((KIND_EXTENDED, mut fields)) = kind_and_fields(entry) else { return false };
    fields.i64().is_ok_and(|first_lease| first_lease != 0)
}

/// The kind of an entry's command, whether it has a caller or not, and the command's fields.
#[inline(always)]
fn kind_and_fields(entry: &[u8]) -> Option<(u8, Reader<'_>)> {
    let mut reader = Reader { rest: entry };
    let (mut kind, _) = take_header(&mut reader).ok()?;
    if kind == KIND_AS_USER {
        reader.u64().ok()?;
        reader.bytes().ok()?;
        kind = reader.u8().ok()?;
    }
    Some((kind, reader))
}

#[cold]
fn auth_operation(reader: &mut Reader<'_>) -> Option<Operation> {
    Some(match auth::take(reader).ok()? {
        AuthChange::Enable => Operation::AuthEnable,
        AuthChange::Disable => Operation::AuthDisable,
        AuthChange::UserAdd { .. } => Operation::AuthUserAdd,
        AuthChange::UserDelete { .. } => Operation::AuthUserDelete,
        AuthChange::UserChangePassword { .. } => Operation::AuthUserChangePassword,
        AuthChange::UserGrantRole { .. } => Operation::AuthUserGrantRole,
        AuthChange::UserRevokeRole { .. } => Operation::AuthUserRevokeRole,
        AuthChange::RoleAdd { .. } => Operation::AuthRoleAdd,
        AuthChange::RoleDelete { .. } => Operation::AuthRoleDelete,
        AuthChange::RoleGrantPermission { .. } => Operation::AuthRoleGrantPermission,
        AuthChange::RoleRevokePermission { .. } => Operation::AuthRoleRevokePermission,
        AuthChange::Authenticate { .. } => Operation::Authenticate,
        // etcd has no such request.
        AuthChange::Logout { .. } => return None,
    })
}

#[cfg(test)]
mod tests {
    use api::{Caller, Command, ProposalId};

    use super::*;
    use crate::command::encode;

    #[test]
    fn an_entry_has_the_same_operation_with_and_without_a_caller() {
        for (command, expected) in [
            (Command::Compact { revision: 7 }, Some(Operation::Compaction)),
            (Command::LeaseGrant { id: 1, ttl_s: 5 }, Some(Operation::LeaseGrant)),
            (Command::Auth(AuthChange::RoleAdd { role: "r" }), Some(Operation::AuthRoleAdd)),
            (Command::Checkpoint, None),
        ] {
            let caller = Caller { name: "root", revision: 3 };
            let as_user = Command::AsUser { caller, command: Box::new(command.clone()) };
            for command in [command, as_user] {
                let mut entry = Vec::new();
                encode(&command, ProposalId::default(), &mut entry);
                assert_eq!(operation(&entry), expected, "{command:?}");
                assert_eq!(operation(&entry[..10]), None);
            }
        }
        assert_eq!(Operation::NAMES[Operation::AuthRoleAdd as usize], "AuthRoleAdd");
    }
}
