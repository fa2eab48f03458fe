//! Tests that log entries change users, roles and permissions, and that permissions are enforced
//! when entries are applied.

use api::{
    Access, AuthChange, Caller, Command, DeleteRangeRequest, PutRequest, RangeRequest, Reject,
    RequestOp, Response, RevokeCause, TxnRequest,
};

use crate::common::{Random, Replica};

const HASH: &str = "hash";

/// The rejection in a response, if any.
fn reject_of(response: &Response) -> Option<Reject> {
    match response {
        Response::Rejected { reject, .. } => Some(*reject),
        _ => None,
    }
}

fn change(replica: &mut Replica, change: AuthChange<'_>) -> Option<Reject> {
    reject_of(&replica.apply(&Command::Auth(change)).response)
}

/// Applies a command as the user `name`, with the current auth revision.
fn call(replica: &mut Replica, name: &str, command: Command<'_>) -> Option<Reject> {
    let caller = Caller { name, revision: replica.engine.auth().revision() };
    reject_of(&replica.apply(&Command::AsUser { caller, command: Box::new(command) }).response)
}

/// A replica with authentication enabled, in which `ann` may write `[a, c)` and read `b`.
pub fn with_auth_enabled() -> Replica {
    let mut replica = Replica::new(100);
    for name in ["root", "ann"] {
        assert_eq!(change(&mut replica, AuthChange::UserAdd { name, password_hash: HASH }), None);
        let role = if name == "root" { "root" } else { "r" };
        assert_eq!(change(&mut replica, AuthChange::RoleAdd { role }), None);
        assert_eq!(change(&mut replica, AuthChange::UserGrantRole { name, role }), None);
    }
    for (access, key, range_end) in [(Access::Write, b"a", &b"c"[..]), (Access::Read, b"b", b"")] {
        let grant = AuthChange::RoleGrantPermission { role: "r", access, key, range_end };
        assert_eq!(change(&mut replica, grant), None);
    }
    assert_eq!(change(&mut replica, AuthChange::Enable), None);
    replica
}

fn put<'a>(key: &'a [u8], lease: i64) -> Command<'a> {
    Command::Put(PutRequest { key, value: b"v", lease, ..PutRequest::default() })
}

#[test]
fn permissions_are_checked_when_the_entry_is_applied() {
    let mut replica = with_auth_enabled();
    let denied = Some(Reject::PermissionDenied);
    // The proposer of these entries did not know that authentication is enabled.
    assert_eq!(reject_of(&replica.apply(&put(b"a", 0)).response), Some(Reject::UserEmpty));
    let old = Caller { name: "root", revision: replica.engine.auth().revision() - 1 };
    let outcome = replica.apply(&Command::AsUser { caller: old, command: Box::new(put(b"a", 0)) });
    assert_eq!(reject_of(&outcome.response), Some(Reject::AuthOldRevision));
    assert_eq!(replica.engine.revision(), 1);

    assert_eq!(call(&mut replica, "ann", put(b"a", 0)), None);
    assert_eq!(call(&mut replica, "ann", put(b"c", 0)), denied);
    assert_eq!(call(&mut replica, "root", put(b"c", 0)), None);
    let delete = DeleteRangeRequest { key: b"a", range_end: b"c", prev_kv: true };
    assert_eq!(call(&mut replica, "ann", Command::DeleteRange(delete)), denied, "it reads too");
    let delete = DeleteRangeRequest { prev_kv: false, ..delete };
    assert_eq!(call(&mut replica, "ann", Command::DeleteRange(delete)), None);
    let read = |key| RequestOp::Range(RangeRequest { key, ..RangeRequest::default() });
    let txn = |key| Command::Txn(TxnRequest { failure: vec![read(key)], ..TxnRequest::default() });
    assert_eq!(call(&mut replica, "ann", txn(b"b")), None);
    assert_eq!(call(&mut replica, "ann", txn(b"a")), denied, "the branch that does not run counts");
    assert_eq!(call(&mut replica, "ann", Command::Compact { revision: 2 }), denied);
    assert_eq!(call(&mut replica, "ann", Command::Auth(AuthChange::Disable)), denied);
    // Internal commands need no caller.
    assert_eq!(reject_of(&replica.apply(&Command::Checkpoint).response), None);
}

#[test]
fn using_a_lease_needs_write_access_to_all_its_keys() {
    let mut replica = with_auth_enabled();
    assert_eq!(call(&mut replica, "ann", Command::LeaseGrant { id: 7, ttl_s: 60 }), None);
    assert_eq!(call(&mut replica, "ann", put(b"a", 7)), None);
    assert_eq!(call(&mut replica, "root", put(b"x", 7)), None);
    let denied = Some(Reject::PermissionDenied);
    assert_eq!(call(&mut replica, "ann", put(b"a", 7)), denied);
    let revoke = |cause| Command::LeaseRevoke { id: 7, cause };
    assert_eq!(call(&mut replica, "ann", revoke(RevokeCause::Client)), denied);
    // Expiry needs no permission.
    assert_eq!(reject_of(&replica.apply(&revoke(RevokeCause::Expired)).response), None);
}

#[test]
fn a_name_without_a_user_may_use_leases_but_no_keys() {
    let mut replica = with_auth_enabled();
    let denied = Some(Reject::PermissionDenied);
    let revoke = Command::LeaseRevoke { id: 7, cause: RevokeCause::Client };
    assert_eq!(call(&mut replica, "bob", Command::LeaseGrant { id: 7, ttl_s: 60 }), None);
    assert_eq!(call(&mut replica, "bob", put(b"a", 7)), denied);
    assert_eq!(call(&mut replica, "ann", put(b"a", 7)), None);
    assert_eq!(call(&mut replica, "bob", revoke.clone()), denied);
    let delete = DeleteRangeRequest { key: b"a", ..DeleteRangeRequest::default() };
    assert_eq!(call(&mut replica, "ann", Command::DeleteRange(delete)), None);
    assert_eq!(call(&mut replica, "bob", revoke), None);
    let compact = Command::Compact { revision: 2 };
    assert_eq!(call(&mut replica, "bob", compact), Some(Reject::UserNotFound));
}

#[test]
fn root_cannot_be_removed_while_auth_is_enabled() {
    let mut replica = Replica::new(100);
    let root = "root";
    assert_eq!(change(&mut replica, AuthChange::Enable), Some(Reject::RootUserMissing));
    change(&mut replica, AuthChange::UserAdd { name: root, password_hash: HASH });
    assert_eq!(change(&mut replica, AuthChange::Enable), Some(Reject::RootRoleMissing));
    let mut replica = with_auth_enabled();
    let guarded = Some(Reject::InvalidAuthManagement);
    for change in [
        AuthChange::UserDelete { name: root },
        AuthChange::UserRevokeRole { name: root, role: root },
        AuthChange::RoleDelete { role: root },
    ] {
        assert_eq!(call(&mut replica, root, Command::Auth(change)), guarded);
    }
}

#[test]
fn a_token_needs_the_current_password() {
    let mut replica = with_auth_enabled();
    let authenticate = |password_hash| {
        Command::Auth(AuthChange::Authenticate { name: "ann", password_hash, nonce: "n" })
    };
    let outcome = replica.apply(&authenticate(HASH));
    let token = format!("n.{}", replica.engine.applied_index());
    let name = "ann".to_string();
    assert_eq!(outcome.response, Response::Authenticated { revision: 1, name, token });
    let refused = replica.apply(&authenticate("another")).response;
    assert_eq!(reject_of(&refused), Some(Reject::AuthFailed));
}

/// After any sequence of changes and checkpoints, the system tree must match the state in memory.
#[test]
fn users_and_roles_survive_a_restart() {
    for seed in 0..30 {
        let mut random = Random::new(seed);
        let mut replica = Replica::new(100);
        for step in 0..120 {
            let names = ["", "root", "ann", "bob", "a name that is longer than the others"];
            let (name, role) = (*random.pick(&names), *random.pick(&names));
            let key = *random.pick(&[&b"a"[..], b"b", &[7; 600]]);
            let range_end = *random.pick(&[&b""[..], b"\0", b"c"]);
            let access = *random.pick(&[Access::Read, Access::Write, Access::ReadWrite]);
            let next = match random.below(12) {
                0 => AuthChange::UserDelete { name },
                1 => AuthChange::RoleDelete { role },
                2 => AuthChange::Enable,
                3 => AuthChange::Disable,
                4 => AuthChange::UserRevokeRole { name, role },
                5 => AuthChange::RoleRevokePermission { role, key, range_end },
                6 => AuthChange::UserChangePassword { name, password_hash: "new" },
                7 | 8 => AuthChange::UserGrantRole { name, role },
                9 => AuthChange::UserAdd { name, password_hash: HASH },
                10 => AuthChange::RoleAdd { role },
                _ => AuthChange::RoleGrantPermission { role, access, key, range_end },
            };
            let before = replica.engine.auth().clone();
            let refused = call(&mut replica, "root", Command::Auth(next));
            let after = replica.engine.auth();
            assert!(refused.is_none() || *after == before, "{next:?} was refused and changed it");
            assert!(after.revision() - before.revision() <= 1);
            if step % 40 == 39 {
                replica.apply(&Command::Checkpoint);
            }
        }
        assert_eq!(replica.restarted(100).engine.auth(), replica.engine.auth(), "seed {seed}");
    }
}
