//! Visits a keyspace through every listener and protocol, as root and as two strangers.

use kit::fields::{list, number, text};
use kit::grpc::{Client, Method};
use kit::runtime::block_on;
use prost_reflect::DynamicMessage;

use super::calls::{self, Call, MAIN, OTHERS, RANGE, Target, WATCH};
use super::site::{Listener, Site};
use super::{CURRENT, FORMER};
use crate::query::RETRY;

/// The value in each keyspace. Its base64 is `ENCODED`.
const SECRET: &str = "secret";
const ENCODED: &str = "c2VjcmV0";
const REFUSALS: [&str; 5] = [
    "user name is empty",
    "invalid auth token",
    "authentication failed",
    "permission denied",
    "read-only standby",
];

/// A keyspace or a shard that holds a secret, and the token that root got with the former password.
pub struct Group {
    name: String,
    key: String,
    lease: i64,
    former_token: String,
}

/// Calls a group at the client port.
fn call(
    site: &Site,
    group: &str,
    token: &str,
    name: &str,
    request: &str,
) -> Result<DynamicMessage, String> {
    let url = site.url_of(group);
    let target = Target { address: &url, keyspace: Some(group) };
    block_on(async { target.grpc(&Client::lazy(&url), token, name, request).await })
}

fn login_request(password: &str) -> String {
    format!(r#"name: "root" password: "{password}""#)
}

/// Waits until the group accepts the password, and returns its token.
pub fn log_in(site: &Site, group: &str, password: &str) -> String {
    let login = || call(site, group, "", "Auth.Authenticate", &login_request(password));
    text(&RETRY.until(&format!("a login at {group}"), login), "token")
}

impl Group {
    /// Logs in with the former password, and writes a secret with a lease.
    pub fn fill(site: &Site, name: &str) -> Group {
        let former_token = log_in(site, name, FORMER);
        let call = |method, request: &str| call(site, name, &former_token, method, request);
        let lease = number(&RETRY.until("a lease", || call("Lease.LeaseGrant", "TTL: 3600")), "ID");
        // A shard takes only some tags.
        let mut keys = (0..64).map(|number| format!("{{key{number}}}"));
        let put = |key: &String| {
            call("KV.Put", &format!("key: {key:?} value: {SECRET:?} lease: {lease}"))
        };
        let key = keys.find(|key| put(key).is_ok()).expect(name);
        Group { name: name.to_owned(), key, lease, former_token }
    }

    /// The same data in another cluster, which still has the former password.
    pub fn copied_to(&self, site: &Site) -> Group {
        let former_token = log_in(site, &self.name, FORMER);
        Group { name: self.name.clone(), key: self.key.clone(), lease: self.lease, former_token }
    }

    fn request(&self, template: &str) -> String {
        let keyspace = self.name.split('/').next().unwrap();
        let lease = self.lease.to_string();
        template.replace("KEY", &self.key).replace("LEASE", &lease).replace("NAME", keyspace)
    }

    /// All that a stranger could have changed.
    fn state(&self, site: &Site, token: &str) -> String {
        let call = |name, request: &str| {
            RETRY.until(name, || call(site, &self.name, token, name, request))
        };
        let keys = call("KV.Range", r#"key: "\0" range_end: "\0""#);
        let lists = [
            list(&keys, "kvs"),
            list(&call("Lease.LeaseLeases", ""), "leases"),
            list(&call("Cluster.MemberList", ""), "members"),
            list(&call("Maintenance.Alarm", ""), "alarms"),
        ];
        let status = call("Auth.AuthStatus", "");
        let auth = ["enabled", "authRevision"].map(|field| status.get_field_by_name(field));
        format!(
            "{:?} {auth:?}",
            lists.map(|list| Vec::from_iter(list.iter().map(|it| it.to_string())))
        )
    }

    /// Returns what the strangers have achieved, or were refused for another reason than their credentials.
    pub fn visit(&self, site: &Site) -> Vec<String> {
        let token = log_in(site, &self.name, CURRENT);
        let before = self.state(site, &token);
        let is_thorough = ["default", "before", "fixed", "parts/0"].contains(&&self.name[..]);
        let mut findings = site.with_listeners(&self.name, async |listeners| {
            let mut findings = Vec::new();
            for (index, listener) in listeners.iter().enumerate() {
                let others = if index == 0 && is_thorough { OTHERS } else { &[] };
                self.enter_as_root(listener, &token).await;
                let outcomes = self.enter_as_strangers(listener, &[&MAIN, others].concat()).await;
                let is_refusal = |it: &String| REFUSALS.iter().any(|text| it.contains(text));
                let found = outcomes.into_iter().filter(|it| !is_refusal(it));
                findings.extend(found.map(|it| format!("{}, {}, {it}", self.name, listener.name)));
            }
            for address in &site.side_addresses(&self.name) {
                let target = Target { address, keyspace: Some(&self.name) };
                let read = self.read_by_http(target, &token, true).await.concat();
                assert!(!read.contains(SECRET) && !read.contains(ENCODED), "{address}: {read}");
            }
            findings
        });
        let after = self.state(site, &token);
        findings
            .extend((before != after).then(|| format!("{}: {before} became {after}", self.name)));
        findings
    }

    fn target<'a>(&'a self, listener: &'a Listener) -> Target<'a> {
        Target { address: &listener.address, keyspace: listener.needs_name.then_some(&self.name) }
    }

    /// Reads the key by gRPC, and then by the gateway and a WebSocket.
    async fn read_by_http(
        &self,
        target: Target<'_>,
        token: &str,
        has_gateway: bool,
    ) -> Vec<String> {
        let client = Client::lazy(&format!("http://{}", target.address));
        self.outcomes(target, &client, token, RANGE, has_gateway).await
    }

    /// Shows that each protocol of the listener leads to the secret.
    async fn enter_as_root(&self, listener: &Listener, token: &str) {
        let target = self.target(listener);
        for read in self.read_by_http(target, token, listener.has_gateway).await {
            assert!(
                read.contains(SECRET) || read.contains(ENCODED),
                "{}, {listener:?}: {read}",
                self.name
            );
        }
        let read = target.binary(Some(CURRENT)).get(&self.key).await.unwrap();
        assert_eq!(read.kvs.iter().next().unwrap().value, SECRET.as_bytes());
    }

    async fn enter_as_strangers(&self, listener: &Listener, calls: &[Call]) -> Vec<String> {
        let (target, client) =
            (self.target(listener), Client::lazy(&format!("http://{}", listener.address)));
        let login =
            ("Auth.Authenticate", "auth/authenticate", r#"name: "root" password: "former""#);
        let mut outcomes = self.outcomes(target, &client, "", login, listener.has_gateway).await;
        // In the binary protocol, a password is checked once, for the connection.
        outcomes.push(format!("login: {:?}", target.binary(Some(FORMER)).get(&self.key).await));
        outcomes.extend(calls::binary_calls(&target.binary(None), &self.key, self.lease).await);
        for (who, token) in [("no token", ""), ("former token", &self.former_token)] {
            let mut own = Vec::new();
            for call in calls {
                own.extend(
                    self.outcomes(target, &client, token, *call, listener.has_gateway).await,
                );
            }
            outcomes.extend(own.into_iter().map(|it| format!("{who}, {it}")));
        }
        outcomes
    }

    /// The outcome of one call in each protocol that has it, except the binary one.
    async fn outcomes(
        &self,
        target: Target<'_>,
        client: &Client,
        token: &str,
        (name, path, template): Call,
        has_gateway: bool,
    ) -> Vec<String> {
        let request = self.request(template);
        let response = target.grpc(client, token, name, &request).await;
        let mut outcomes = vec![format!("gRPC {name}: {:?}", response.map(|it| it.to_string()))];
        if has_gateway && !path.is_empty() {
            let request = Method::named(name).request(&request);
            outcomes.push(format!("WebSocket {path}: {}", target.websocket(token, path, &request)));
            // A refused watch leaves its stream open.
            if name != WATCH.0 {
                outcomes.push(format!("gateway {path}: {}", target.gateway(token, path, &request)));
            }
        }
        outcomes
    }
}
