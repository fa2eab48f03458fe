//! Maps the URL paths of the JSON gateway to gRPC methods.

use crate::etcd::method::Method;

/// Returns the method for a path without its query string. `/v3beta/` is an alias of `/v3/`. The
/// gateway serves only POST.
pub fn method_of_path(path: &str) -> Option<Method> {
    let name = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))?;
    Method::ALL.iter().copied().find(|method| paths_of(*method).contains(&name))
}

/// The paths of a method below `/v3/`. Empty if the gateway does not serve the method.
fn paths_of(method: Method) -> &'static [&'static str] {
    match method {
        Method::Range => &["kv/range"],
        Method::Put => &["kv/put"],
        Method::DeleteRange => &["kv/deleterange"],
        Method::Txn => &["kv/txn"],
        Method::Compact => &["kv/compaction"],
        Method::Watch => &["watch"],
        Method::LeaseGrant => &["lease/grant"],
        Method::LeaseRevoke => &["lease/revoke", "kv/lease/revoke"],
        Method::LeaseKeepAlive => &["lease/keepalive"],
        Method::LeaseTimeToLive => &["lease/timetolive", "kv/lease/timetolive"],
        Method::LeaseLeases => &["lease/leases", "kv/lease/leases"],
        Method::MemberAdd => &["cluster/member/add"],
        Method::MemberRemove => &["cluster/member/remove"],
        Method::MemberUpdate => &["cluster/member/update"],
        Method::MemberList => &["cluster/member/list"],
        Method::MemberPromote => &["cluster/member/promote"],
        Method::Alarm => &["maintenance/alarm"],
        Method::Status => &["maintenance/status"],
        Method::Defragment => &["maintenance/defragment"],
        Method::Hash => &["maintenance/hash"],
        Method::HashKv => &["maintenance/hashkv"],
        Method::Snapshot => &["maintenance/snapshot"],
        Method::MoveLeader => &["maintenance/transfer-leadership"],
        Method::Downgrade => &["maintenance/downgrade"],
        Method::AuthEnable => &["auth/enable"],
        Method::AuthDisable => &["auth/disable"],
        Method::AuthStatus => &["auth/status"],
        Method::Authenticate => &["auth/authenticate"],
        Method::UserAdd => &["auth/user/add"],
        Method::UserGet => &["auth/user/get"],
        Method::UserList => &["auth/user/list"],
        Method::UserDelete => &["auth/user/delete"],
        Method::UserChangePassword => &["auth/user/changepw"],
        Method::UserGrantRole => &["auth/user/grant"],
        Method::UserRevokeRole => &["auth/user/revoke"],
        Method::RoleAdd => &["auth/role/add"],
        Method::RoleGet => &["auth/role/get"],
        Method::RoleList => &["auth/role/list"],
        Method::RoleDelete => &["auth/role/delete"],
        Method::RoleGrantPermission => &["auth/role/grant"],
        Method::RoleRevokePermission => &["auth/role/revoke"],
        Method::Campaign => &["election/campaign"],
        Method::Proclaim => &["election/proclaim"],
        Method::Leader => &["election/leader"],
        Method::Observe => &["election/observe"],
        Method::Resign => &["election/resign"],
        Method::Lock => &["lock/lock"],
        Method::Unlock => &["lock/unlock"],
        Method::StandbyStatus => &["standby/status"],
        Method::StandbyPromote => &["standby/promote"],
        Method::StandbyHistory => &["standby/history"],
        Method::Usage => &["insight/usage"],
        Method::Top => &["insight/top"],
        Method::Overview => &["insight/overview"],
        Method::KeyspacesSummary => &["keyspaces/summary"],
        Method::KeyspacesUpdate => &["keyspaces/update"],
        Method::KeyspacesDisarm => &["keyspaces/disarm"],
        Method::KeyspacesConfigure => &["keyspaces/configure"],
        Method::KeyspacesStatus => &["keyspaces/status"],
        Method::KeyspacesResetRoot => &["keyspaces/reset-root"],
        Method::KeyspacesAccess => &["keyspaces/access"],
        Method::Add => &["coordination/add"],
        Method::Append => &["coordination/append"],
        Method::PutWithTtl => &["coordination/put-with-ttl"],
        Method::ExtendedTxn => &["coordination/txn"],
        Method::List => &["coordination/list"],
        Method::RangeStream | Method::HealthCheck | Method::HealthWatch | Method::HealthList => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_leads_to_its_own_method() {
        for method in Method::ALL.iter().copied() {
            for name in paths_of(method) {
                assert_eq!(method_of_path(&format!("/v3/{name}")), Some(method), "{name}");
            }
        }
    }

    #[test]
    fn only_exact_paths_with_a_known_prefix_match() {
        let names = [
            ("/v3/kv/range", Some(Method::Range)),
            ("/v3beta/kv/range", Some(Method::Range)),
            ("/v3/kv/lease/timetolive", Some(Method::LeaseTimeToLive)),
            ("/v3/maintenance/transfer-leadership", Some(Method::MoveLeader)),
            ("/v3alpha/kv/range", None),
            ("/v3/kv/range/", None),
            ("/v3/", None),
            ("/v2/keys", None),
        ];
        for (path, method) in names {
            assert_eq!(method_of_path(path), method, "{path}");
        }
    }
}
