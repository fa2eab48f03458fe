//! The requests that a stranger tries, in each protocol.

use std::net::TcpStream;

use base64::prelude::{BASE64_STANDARD, Engine};
use corestone_client::{Credentials, Options, WatchRequest};
use kit::grpc::{Client, Method, descriptors};
use kit::http;
use kit::runtime::with_timeout;
use kit::wait::TIMEOUT;
use prost_reflect::{DynamicMessage, Value};
use serde_json::json;
use tungstenite::{ClientRequestBuilder, Message};

/// A method, its path in the JSON gateway, and a valid request.
pub type Call = (&'static str, &'static str, &'static str);

pub const RANGE: Call = ("KV.Range", "kv/range", r#"key: "KEY" serializable: true"#);
pub const WATCH: Call = ("Watch.Watch", "watch", r#"create_request { key: "KEY" }"#);
/// The calls that are tried at every listener.
pub const MAIN: [Call; 4] = [
    RANGE,
    WATCH,
    ("KV.Put", "kv/put", r#"key: "KEY" value: "x""#),
    ("KV.DeleteRange", "kv/deleterange", r#"key: "KEY""#),
];
/// The calls that are tried at one listener of each kind of keyspace.
#[rustfmt::skip]
pub const OTHERS: &[Call] = &[
    ("KV.RangeStream", "", r#"key: "KEY""#),
    ("KV.Txn", "kv/txn", r#"compare { key: "KEY" } failure { request_range { key: "KEY" } }"#),
    ("KV.Compact", "kv/compaction", "revision: 1"),
    ("Lease.LeaseGrant", "lease/grant", "TTL: 600"),
    ("Lease.LeaseRevoke", "lease/revoke", "ID: LEASE"),
    ("Lease.LeaseKeepAlive", "lease/keepalive", "ID: LEASE"),
    ("Lease.LeaseTimeToLive", "lease/timetolive", "ID: LEASE keys: true"),
    ("Lease.LeaseLeases", "lease/leases", ""),
    ("Cluster.MemberAdd", "cluster/member/add", r#"peerURLs: "http://127.0.0.1:1" isLearner: true"#),
    ("Cluster.MemberRemove", "cluster/member/remove", "ID: 1"),
    ("Cluster.MemberUpdate", "cluster/member/update", r#"ID: 1 peerURLs: "http://127.0.0.1:1""#),
    ("Cluster.MemberPromote", "cluster/member/promote", "ID: 1"),
    ("Maintenance.Alarm", "maintenance/alarm", "action: ACTIVATE memberID: 1 alarm: NOSPACE"),
    ("Maintenance.Defragment", "maintenance/defragment", ""),
    ("Maintenance.Hash", "maintenance/hash", ""),
    ("Maintenance.HashKV", "maintenance/hashkv", ""),
    ("Maintenance.Snapshot", "maintenance/snapshot", ""),
    ("Maintenance.MoveLeader", "maintenance/transfer-leadership", "targetID: 1"),
    ("Maintenance.Downgrade", "maintenance/downgrade", r#"action: ENABLE version: "3.6""#),
    ("Auth.AuthEnable", "auth/enable", ""),
    ("Auth.AuthDisable", "auth/disable", ""),
    ("Auth.UserAdd", "auth/user/add", r#"name: "eve" password: "x""#),
    ("Auth.UserGet", "auth/user/get", r#"name: "root""#),
    ("Auth.UserList", "auth/user/list", ""),
    ("Auth.UserDelete", "auth/user/delete", r#"name: "eve""#),
    ("Auth.UserChangePassword", "auth/user/changepw", r#"name: "root" password: "x""#),
    ("Auth.UserGrantRole", "auth/user/grant", r#"user: "eve" role: "root""#),
    ("Auth.UserRevokeRole", "auth/user/revoke", r#"name: "eve" role: "root""#),
    ("Auth.RoleAdd", "auth/role/add", r#"name: "r""#),
    ("Auth.RoleGet", "auth/role/get", r#"role: "root""#),
    ("Auth.RoleList", "auth/role/list", ""),
    ("Auth.RoleDelete", "auth/role/delete", r#"role: "r""#),
    ("Auth.RoleGrantPermission", "auth/role/grant", r#"name: "r" perm { key: "KEY" }"#),
    ("Auth.RoleRevokePermission", "auth/role/revoke", r#"role: "r" key: "KEY""#),
    ("Election.Campaign", "election/campaign", r#"name: "KEY" lease: LEASE"#),
    ("Election.Proclaim", "election/proclaim", r#"leader { name: "KEY" key: "KEY" rev: 1 lease: LEASE }"#),
    ("Election.Leader", "election/leader", r#"name: "KEY""#),
    ("Election.Observe", "election/observe", r#"name: "KEY""#),
    ("Election.Resign", "election/resign", r#"leader { name: "KEY" key: "KEY" rev: 1 lease: LEASE }"#),
    ("Lock.Lock", "lock/lock", r#"name: "KEY" lease: LEASE"#),
    ("Lock.Unlock", "lock/unlock", r#"key: "KEY""#),
    ("Standby.Status", "standby/status", ""),
    ("Standby.Promote", "standby/promote", "bump_revision: 1"),
    ("Standby.History", "standby/history", ""),
    ("Standby.Leases", "standby/leases", ""),
    ("Insight.Usage", "insight/usage", ""),
    ("Insight.Top", "insight/top", ""),
    ("Keyspaces.Summary", "keyspaces/summary", ""),
    ("Keyspaces.Update", "keyspaces/update", r#"name: "NAME" changes_quota: true"#),
    ("Keyspaces.Disarm", "keyspaces/disarm", "alarm { member_id: 1 }"),
    ("Keyspaces.Configure", "keyspaces/configure", r#"settings { name: "after" } open: ON"#),
    ("Keyspaces.Status", "keyspaces/status", r#"name: "NAME""#),
    ("Keyspaces.ResetRoot", "keyspaces/reset-root", r#"name: "NAME" root { common_name: "eve" }"#),
    ("Keyspaces.Access", "keyspaces/access", r#"name: "NAME" ticket: "operator-0123456789abcdef0123456789abcdef""#),
    ("Keyspaces.Upgrade", "keyspaces/upgrade", ""),
    ("Keyspaces.Join", "keyspaces/join", r#"peer_urls: "http://127.0.0.1:1""#),
    ("Cuts.Cut", "cuts/cut", ""),
    ("Coordination.Add", "coordination/add", r#"key: "KEY" delta: 1"#),
    ("Coordination.Append", "coordination/append", r#"prefix: "KEY/""#),
    ("Coordination.PutWithTTL", "coordination/put-with-ttl", r#"key: "KEY" TTL: 600"#),
    ("Coordination.Claim", "coordination/claim", r#"prefix: "KEY/" marks: "KEY-" limit: 1 lease: LEASE"#),
    ("Coordination.Txn", "coordination/txn", r#"compare { key: "KEY" }"#),
    ("Coordination.List", "coordination/list", r#"prefix: "KEY""#),
];
/// The methods that need no login. They show no key, value, lease or user.
const PUBLIC: [&str; 9] = [
    "Auth.Authenticate",
    "Auth.AuthStatus",
    "Cluster.MemberList",
    "Maintenance.Status",
    "Insight.Overview",
    "Insight.Logout",
    "Health.Check",
    "Health.Watch",
    "Health.List",
];

/// Checks that a new method cannot stay untested.
pub fn assert_complete() {
    for service in descriptors().services() {
        for name in service.methods().map(|it| format!("{}.{}", service.name(), it.name())) {
            let is_tried = MAIN.iter().chain(OTHERS).any(|(tried, ..)| *tried == name);
            assert!(is_tried || PUBLIC.contains(&&name[..]), "add {name} to the calls");
        }
    }
}

/// Where a request goes: a plain TCP address, and the keyspace that the request names, if any.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    pub address: &'a str,
    pub keyspace: Option<&'a str>,
}

impl Target<'_> {
    fn headers(self, token: &str) -> Vec<(String, String)> {
        let pairs = [("corestone-keyspace", self.keyspace.unwrap_or("")), ("authorization", token)];
        let pairs = pairs.into_iter().filter(|(_, value)| !value.is_empty());
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The first response of a gRPC call, or its error.
    pub async fn grpc(
        self,
        client: &Client,
        token: &str,
        name: &str,
        request: &str,
    ) -> Result<DynamicMessage, String> {
        let mut stream = client.open(&Method::named(name), &self.headers(token));
        stream.send(request).await;
        if !name.ends_with(".Watch") {
            stream.half_close();
        }
        let response = with_timeout(stream.receive()).await.ok_or("no response")?;
        response.map_err(|status| status.message().to_owned())
    }

    /// The gateway's response. A call that is served as a stream would not end.
    pub fn gateway(self, token: &str, path: &str, request: &DynamicMessage) -> String {
        let headers = self.headers(token).into_iter().map(|(name, it)| format!("{name}: {it}\r\n"));
        let (path, body) = (format!("/v3/{path}"), json_of(request).to_string());
        let response = http::try_post(self.address, &path, &String::from_iter(headers), &body);
        response.map_or_else(|error| error.to_string(), |response| response.text)
    }

    /// The first message of the same call over a WebSocket.
    pub fn websocket(self, token: &str, path: &str, request: &DynamicMessage) -> String {
        let stream = TcpStream::connect(self.address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let url = format!("ws://{}/v3/{path}", self.address).parse().unwrap();
        let headers = self.headers(token).into_iter();
        let opening = headers
            .fold(ClientRequestBuilder::new(url), |it, (name, text)| it.with_header(name, text));
        match tungstenite::client(opening, stream) {
            Ok((mut socket, _)) => {
                socket.send(Message::text(json_of(request).to_string())).unwrap();
                socket.read().map_or_else(|error| error.to_string(), |message| message.to_string())
            }
            Err(error) => error.to_string(),
        }
    }

    /// A client of the binary protocol, which logs in as root if it has a password.
    pub fn binary(self, password: Option<&str>) -> corestone_client::Client {
        let credentials =
            password.map(|it| Credentials { name: "root".to_owned(), password: it.to_owned() });
        let options =
            Options { credentials, request_timeout: TIMEOUT, ..Options::new([self.address]) };
        match self.keyspace {
            Some(name) => corestone_client::Client::lazy_scoped(options.in_keyspace(name)),
            None => corestone_client::Client::lazy(options),
        }
        .unwrap()
    }
}

/// The outcomes of the binary protocol's requests.
pub async fn binary_calls(client: &corestone_client::Client, key: &str, lease: i64) -> Vec<String> {
    let watch = async {
        let request =
            WatchRequest { key: key.into(), start_revision: 1, ..WatchRequest::default() };
        with_timeout(client.watch(request).await?.next()).await.transpose()
    };
    vec![
        format!("get: {:?}", client.get(key).await),
        format!("watch: {:?}", watch.await),
        format!("put: {:?}", client.put(key, "x").await),
        format!("delete: {:?}", client.delete(key).await),
        format!("compact: {:?}", client.compact(1).await),
        format!("grant: {:?}", client.lease_grant(600).await),
        format!("revoke: {:?}", client.lease_revoke(lease).await),
        format!("lease keys: {:?}", client.lease_keys(lease).await),
        format!("leases: {:?}", client.leases().await),
        format!("remove member: {:?}", client.member_remove(1).await),
        format!("upgrade: {:?}", client.cluster_upgrade().await),
    ]
}

fn json_of(message: &DynamicMessage) -> serde_json::Value {
    message.fields().map(|(field, value)| (field.name().to_owned(), json_value(value))).collect()
}

fn json_value(value: &Value) -> serde_json::Value {
    match value {
        Value::Bool(it) => json!(it),
        Value::I64(it) => json!(it),
        Value::U64(it) => json!(it),
        Value::EnumNumber(it) => json!(it),
        Value::String(it) => json!(it),
        Value::Bytes(it) => json!(BASE64_STANDARD.encode(it)),
        Value::Message(it) => json_of(it),
        Value::List(items) => items.iter().map(json_value).collect(),
        other => panic!("no request has {other:?}"),
    }
}
