//! Decides what a client's command costs before it is proposed: memory while it is in progress, and
//! space and memory for the records that it adds.
//!
//! Invariant: a command that takes a right away or frees memory adds no record, and so is accepted
//! even if the quota or the memory for records is used up.

use api::{AlarmAction, Charge, Command, allocated_bytes};
use engine::command::{self, Operation};

use super::pending::PENDING_BYTES;
use crate::call::ProposalClass;
use crate::memory::Pool;
use crate::replica::access::is_root;
use crate::replica::state::context::Context;
use crate::replica::state::identity::Identity;

/// Whether the operation adds to the users and roles.
#[inline]
pub(super) fn adds_account(operation: Option<Operation>) -> bool {
    use Operation::{AuthRoleAdd, AuthRoleGrantPermission, AuthUserAdd, AuthUserGrantRole};
    matches!(
        operation,
        Some(AuthUserAdd | AuthUserGrantRole | AuthRoleAdd | AuthRoleGrantPermission)
    )
}

/// Charges an encoded command until it is applied. `None` means that it must be refused.
#[inline]
pub(super) fn charge(
    cx: &mut Context,
    (entry, operation): (&[u8], Option<Operation>),
    class: ProposalClass,
    identity: &Identity,
) -> Option<Charge> {
    let size_bytes = PENDING_BYTES + allocated_bytes(entry.len());
    if operation == Some(Operation::Txn) && command::computes_lease(entry) {
        // Most of the entry is no record, so it is charged as a call if its leases have space.
        drop(cx.memory.try_charge(Pool::Records, PENDING_BYTES)?);
    }
    let adds_record = match operation {
        Some(Operation::LeaseGrant) => true,
        Some(Operation::Alarm) => command::decode(entry).is_ok_and(|(_, it)| raises_alarm(&it)),
        _ => adds_account(operation),
    };
    if adds_record && !matches!(identity, Identity::Member) {
        // The records of the commands in progress must fit too.
        return cx.memory.try_charge(Pool::Records, size_bytes);
    }
    cx.charge_call(identity, size_bytes, |cx| {
        if operation == Some(Operation::LeaseRevoke) || class == ProposalClass::Cleanup {
            return Some(Pool::Upkeep);
        }
        (revokes_access(operation) && is_root(cx, identity)).then_some(Pool::Revocations)
    })
}

pub(super) fn revokes_access(operation: Option<Operation>) -> bool {
    matches!(
        operation,
        Some(
            Operation::AuthEnable
                | Operation::AuthUserDelete
                | Operation::AuthUserChangePassword
                | Operation::AuthUserRevokeRole
                | Operation::AuthRoleDelete
                | Operation::AuthRoleRevokePermission
        )
    )
}

fn raises_alarm(command: &Command<'_>) -> bool {
    match command {
        Command::AsUser { command, .. } => raises_alarm(command),
        command => matches!(command, Command::Alarm { action: AlarmAction::Activate, .. }),
    }
}
