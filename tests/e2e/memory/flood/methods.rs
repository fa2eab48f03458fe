//! The requests with which each method of gRPC and the gateway is flooded.
//!
//! `template` explains the notation, and `site` creates the keys, leases and accounts that they name.
//! A request that would stop the cluster from serving is made to fail its last check: it names a member
//! that does not exist, a peer URL that is taken, or an alarm that is not raised.

use net::etcd::method::Method;
use serde_json::{Value, json};

/// A method's route below `/v3/`, which is empty if the gateway has none, and a list of its requests.
#[rustfmt::skip]
pub fn requests(method: Method) -> (&'static str, Value) {
    let list = json!({"key": "k", "range_end": "l"});
    let leader = json!({"name": "*", "key": "*", "rev": 2, "lease": "LEASE"});
    match method {
        Method::Range => ("kv/range", json!([{"key": "*"}, list])),
        Method::RangeStream => ("", json!([{"key": "*"}, list])),
        Method::Put => ("kv/put", json!([
            {"key": "*", "lease": "LEASE"},
            {"key": "p", "value": "*", "prev_kv": true},
        ])),
        Method::DeleteRange => ("kv/deleterange", json!([{"key": "*", "prev_kv": true}])),
        Method::Txn => ("kv/txn", json!([
            {"success": [{"request_put": {"key": "t", "value": "*"}}, {"request_range": list}]},
            {"compare": [{"key": "*"}, "MANY"], "success": [{"request_range": list}]},
            {"success": [{"request_txn": {"compare": [{"key": "c"}, "MANY"]}}, "MANY"]},
        ])),
        Method::Compact => ("kv/compaction", json!([{"revision": 1, "physical": true}])),
        Method::Watch => ("watch", json!([
            {"create_request": {"key": "*"}},
            {"create_request": {"key": "*", "range_end": "\0", "start_revision": 1}},
            {"create_request": {"key": "k", "range_end": "l", "start_revision": 1}},
            {"cancel_request": {"watch_id": 1}},
            {"progress_request": {}},
        ])),
        Method::LeaseGrant => ("lease/grant", json!([{"TTL": 3600}])),
        Method::LeaseRevoke => ("lease/revoke", json!([{"ID": 999}])),
        Method::LeaseKeepAlive => ("lease/keepalive", json!([{"ID": "LEASE"}])),
        Method::LeaseTimeToLive => ("lease/timetolive", json!([{"ID": "LEASE", "keys": true}])),
        Method::LeaseLeases => ("lease/leases", json!([{}])),
        Method::MemberAdd => ("cluster/member/add", json!([{"peerURLs": "URLS", "isLearner": true}])),
        Method::MemberRemove => ("cluster/member/remove", json!([{"ID": 1}])),
        Method::MemberUpdate => ("cluster/member/update", json!([{"ID": 1, "peerURLs": "URLS"}])),
        Method::MemberList => ("cluster/member/list", json!([{"linearizable": true}])),
        Method::MemberPromote => ("cluster/member/promote", json!([{"ID": 1}])),
        Method::Alarm => ("maintenance/alarm", json!([{}, {"action": 2, "memberID": 1, "alarm": 1}])),
        Method::Status => ("maintenance/status", json!([{}])),
        Method::Defragment => ("maintenance/defragment", json!([{}])),
        Method::Hash => ("maintenance/hash", json!([{}])),
        Method::HashKv => ("maintenance/hashkv", json!([{}])),
        Method::Snapshot => ("maintenance/snapshot", json!([{}])),
        Method::MoveLeader => ("maintenance/transfer-leadership", json!([{"targetID": 1}])),
        Method::Downgrade => ("maintenance/downgrade", json!([{"version": "*"}])),
        Method::AuthEnable => ("auth/enable", json!([{}])),
        Method::AuthDisable => ("auth/disable", json!([{}])),
        Method::AuthStatus => ("auth/status", json!([{}])),
        Method::Authenticate => ("auth/authenticate", json!([
            {"name": "root", "password": "*"},
            {"name": "*", "password": "wrong"},
            {"name": "root", "password": crate::host::PASSWORD},
        ])),
        Method::UserAdd => ("auth/user/add", json!([
            {"name": "*", "password": "new"},
            {"name": "*", "options": {"no_password": true}},
            {"name": "new", "password": "*"},
        ])),
        Method::UserGet => ("auth/user/get", json!([{"name": "*"}])),
        Method::UserList => ("auth/user/list", json!([{}])),
        Method::UserDelete => ("auth/user/delete", json!([{"name": "*"}])),
        Method::UserChangePassword => ("auth/user/changepw", json!([
            {"name": "*", "password": "new"},
            {"name": "app", "hashedPassword": "*"},
        ])),
        Method::UserGrantRole => ("auth/user/grant", json!([{"user": "app", "role": "*"}])),
        Method::UserRevokeRole => ("auth/user/revoke", json!([{"name": "app", "role": "*"}])),
        Method::RoleAdd => ("auth/role/add", json!([{"name": "*"}])),
        Method::RoleGet => ("auth/role/get", json!([{"role": "*"}, {"role": "app"}])),
        Method::RoleList => ("auth/role/list", json!([{}])),
        Method::RoleDelete => ("auth/role/delete", json!([{"role": "*"}])),
        Method::RoleGrantPermission => ("auth/role/grant", json!([{"name": "app", "perm": {"key": "*"}}])),
        Method::RoleRevokePermission => ("auth/role/revoke", json!([{"role": "app", "key": "*"}])),
        Method::Campaign => ("election/campaign", json!([
            {"name": "*", "lease": "LEASE"},
            {"name": "k", "lease": "LEASE", "value": "*"},
        ])),
        Method::Proclaim => ("election/proclaim", json!([{"leader": leader, "value": "*"}])),
        Method::Leader => ("election/leader", json!([{"name": "*"}, {"name": "k"}])),
        Method::Observe => ("election/observe", json!([{"name": "*"}, {"name": "k"}])),
        Method::Resign => ("election/resign", json!([{"leader": leader}])),
        Method::Lock => ("lock/lock", json!([
            {"name": "*", "lease": "LEASE"},
            {"name": "k", "lease": "LEASE"},
        ])),
        Method::Unlock => ("lock/unlock", json!([{"key": "*"}])),
        Method::StandbyStatus => ("standby/status", json!([{}])),
        Method::StandbyPromote => ("standby/promote", json!([{"wait_ms": 60_000}])),
        Method::StandbyHistory => ("standby/history", json!([{}])),
        Method::StandbyLeases => ("standby/leases", json!([{}, {"ids": vec![1; 1_024]}])),
        Method::Usage => ("insight/usage", json!([{"prefix": "*"}])),
        Method::Top => ("insight/top", json!([{"prefix": "*"}])),
        Method::Overview => ("insight/overview", json!([{}])),
        Method::Logout => ("insight/logout", json!([{"token": "*"}, {"token": "a.1"}])),
        Method::KeyspacesSummary => ("keyspaces/summary", json!([{"survey": true}])),
        Method::KeyspacesUpdate => ("keyspaces/update", json!([
            {"name": "*", "retention": 2},
            {"name": "a", "retention": 2},
        ])),
        Method::KeyspacesConfigure => ("keyspaces/configure", json!([{"settings": {"name": "none"}, "user": "*"}])),
        Method::KeyspacesStatus => ("keyspaces/status", json!([{"name": "*"}, {"name": "a"}])),
        Method::KeyspacesResetRoot => ("keyspaces/reset-root", json!([{"name": "none", "root": {"common_name": "*"}}])),
        Method::Cut => ("cuts/cut", json!([{}])),
        Method::KeyspacesAccess => ("keyspaces/access", json!([{"name": "a", "ticket": "*"}])),
        Method::KeyspacesJoin => ("keyspaces/join", json!([{"peer_urls": "URLS"}])),
        Method::KeyspacesUpgrade => ("keyspaces/upgrade", json!([{"keep_open": ["*"], "inherit_root": ["a"]}])),
        Method::KeyspacesDisarm => ("keyspaces/disarm", json!([{"alarm": {"member_id": 1}}])),
        Method::Add => ("coordination/add", json!([{"key": "*", "delta": 1}])),
        Method::Append => ("coordination/append", json!([{"prefix": "*"}])),
        Method::Claim => ("coordination/claim", json!([{"prefix": "k", "marks": "m", "lease": 1, "limit": 128, "start": "*"}])),
        Method::PutWithTtl => ("coordination/put-with-ttl", json!([{"key": "p", "value": "*", "TTL": 3600}])),
        Method::ExtendedTxn => ("coordination/txn", json!([
            {"success": [{"request_add": {"key": "*"}}, {"request_range": list}]},
            {"success": [{"request_append": {"prefix": "q", "value": "*"}}, "MANY"]},
        ])),
        Method::List => ("coordination/list", json!([{"prefix": "*"}, {"prefix": "k", "delimiter": "!"}])),
        Method::HealthCheck | Method::HealthWatch => ("", json!([{"service": "*"}])),
        Method::HealthList => ("", json!([{}])),
    }
}
