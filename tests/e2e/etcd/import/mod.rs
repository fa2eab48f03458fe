//! Tests starting corestone on the data directories of real etcd members.
//!
//! Each test asks etcd for everything that an import must keep, and expects the same responses from
//! corestone. `CORESTONE_TEST_OLDER_ETCD` adds older releases, as binaries separated by colons, and
//! `CORESTONE_TEST_ETCD_3_4` adds etcd 3.4.

mod cluster;
mod rules;
mod single;
mod terms;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kit::fields::{id, is_set, list, number, text, value};
use kit::grpc::{Client, Metadata, Method};
use kit::process::{IoDriver, Member, Program, StartError, etcd_3_4_binary, older_etcd_binaries};
use kit::runtime::block_on;
use kit::wait::Wait;
use prost_reflect::DynamicMessage;

use crate::auth::login;
use crate::real_etcd;

const CORESTONE: Program = Program::Corestone(IoDriver::Auto);
const FLAGS: &[&str] = &["--bcrypt-cost=4", "--heartbeat-interval=20", "--election-timeout=200"];
const TIMEOUT: Duration = Duration::from_secs(60);

/// The installed releases of etcd.
fn releases() -> Vec<Program> {
    let older = older_etcd_binaries().into_iter().chain(etcd_3_4_binary());
    real_etcd().into_iter().chain(older.map(Program::Etcd)).collect()
}

/// Makes the next start an import. The variable, unlike the flag, lets etcd start again later.
fn switch_to_corestone(member: &mut Member) {
    member.set_program(CORESTONE);
    member.set_command_hook(|command| {
        command.env("ETCD_IMPORT_ETCD_DATA", "true");
    });
}

/// Starts the member, and expects it to exit with `text` in its log, but without the fatal line after
/// which launchers delete the data.
fn assert_refused(member: &mut Member, text: &str) {
    match member.try_restart() {
        Err(StartError::Exited(log)) => {
            assert!(log.contains(text) && !log.contains("\"fatal\""), "{log}");
        }
        other => panic!("expected {text:?}: {other:?}"),
    }
}

/// A client with root's token, if authentication is on.
struct Session {
    client: Client,
    token: Metadata,
}

impl Session {
    async fn open(member: &Member) -> Session {
        let client = Client::connect(&member.client_url()).await;
        let token = login(&client, "root", "top").await.unwrap_or_default();
        Session { client, token }
    }

    async fn try_call(&self, name: &str, request: &str) -> Option<DynamicMessage> {
        let method = Method::named(name);
        self.client.call(&method, method.request(request), &self.token).await.ok()
    }

    async fn call(&self, name: &str, request: &str) -> DynamicMessage {
        let method = Method::named(name);
        let response = self.client.call(&method, method.request(request), &self.token).await;
        response.unwrap_or_else(|status| panic!("{name} {request}: {status:?}"))
    }
}

fn call(member: &Member, name: &str, request: &str) -> DynamicMessage {
    block_on(async { Session::open(member).await.call(name, request).await })
}

/// Writes a key. Just after a member has stopped, the others may first have to elect a leader.
fn put(member: &Member, key: &str) {
    block_on(async {
        let session = Session::open(member).await;
        let read = async || session.try_call("KV.Range", r#"key: "leader""#).await;
        Wait::up_to(TIMEOUT).until_async("a leader", read).await;
        session.call("KV.Put", &format!("key: {key:?} value: \"v\"")).await;
    });
}

fn has_key(member: &Member, key: &str) -> bool {
    number(&call(member, "KV.Range", &format!("key: {key:?}")), "count") == 1
}

/// Everything about the member's cluster that an import keeps, as lines of text.
fn state_of(member: &Member) -> Vec<String> {
    block_on(async {
        let session = Session::open(member).await;
        let all = session.call("KV.Range", r#"key: "\000" range_end: "\000""#).await;
        let (cluster, revision) = (id(&all, "header.cluster_id"), number(&all, "header.revision"));
        let mut lines = vec![format!("cluster {cluster:x} at revision {revision}")];
        lines.extend(list(&all, "kvs").iter().map(ToString::to_string));
        let hash = session.call("Maintenance.HashKV", "").await;
        let compacted = number(&hash, "compact_revision");
        lines.push(format!("hash {:?} since {compacted}", value(&hash, "hash")));
        for lease in list(&session.call("Lease.LeaseLeases", "").await, "leases") {
            let request = format!("ID: {} keys: true", number(&lease, "ID"));
            let about = session.call("Lease.LeaseTimeToLive", &request).await;
            let keys = value(&about, "keys").as_list().unwrap().len();
            lines.push(format!("{request}: {keys} keys, TTL {}", number(&about, "grantedTTL")));
        }
        for (kind, names, field, part) in
            [("User", "users", "name", "roles"), ("Role", "roles", "role", "perm")]
        {
            let names = value(&session.call(&format!("Auth.{kind}List"), "").await, names);
            for name in names.as_list().unwrap().iter().map(|name| name.as_str().unwrap()) {
                let request = format!("{field}: {name:?}");
                let mut about = session.call(&format!("Auth.{kind}Get"), &request).await;
                about.clear_field_by_name("header");
                // Releases differ in whether they list the implied permission of this role.
                if (part, name) != ("perm", "root") {
                    lines.push(format!("{kind} {name}: {about}"));
                }
            }
        }
        lines.push(format!("authentication: {}", !session.token.is_empty()));
        for it in list(&session.call("Cluster.MemberList", "").await, "members") {
            let (name, urls) = (text(&it, "name"), value(&it, "peerURLs"));
            let is_learner = is_set(&it, "isLearner");
            lines.push(format!("member {:x} {name} {urls:?} learner {is_learner}", id(&it, "ID")));
        }
        lines.sort();
        lines
    })
}

/// The size, checksum and modification time of each of etcd's files below `directories`.
fn etcd_files(directories: &[&Path]) -> BTreeMap<PathBuf, String> {
    let mut files = BTreeMap::new();
    for entry in directories.iter().flat_map(|directory| directory.read_dir().unwrap()) {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if ["wal-0", "lock", "owner"].contains(&name) {
            continue;
        } else if path.is_dir() {
            files.extend(etcd_files(&[&path]));
        } else {
            let (bytes, about) = (std::fs::read(&path).unwrap(), path.metadata().unwrap());
            let hash = xxhash_rust::xxh3::xxh3_64(&bytes);
            files.insert(path, format!("{} {hash:x} {:?}", bytes.len(), about.modified().unwrap()));
        }
    }
    files
}
