//! Tests auth tokens and watches on a member that was restored from a backup.
//!
//! corestone must refuse the JWTs of the corestone cluster that it replaces. Otherwise a JWT that was
//! valid must still be accepted, and one that a password change had invalidated must still be refused.
//! A new watch that starts at the backup's last revision must receive all events of that revision.
//!
//! The tests restore corestone's backups into etcd, and etcd's into corestone.

use std::path::Path;
use std::process::Command;

use kit::fields::{list, number, text, value};
use kit::grpc::{Client, Metadata, Method};
use kit::process::{IoDriver, Member, Program, etcdutl_binary};
use kit::runtime::{block_on, with_timeout};
use tonic::Code;

use crate::auth::{enable, login, rpc_as};
use crate::backup::{RESTORE_EXACTLY, corestone_snapshot, restore_flags, save, stdout_of};
use crate::real_etcd;

const CORESTONE: Program = Program::Corestone(IoDriver::Auto);

/// Calls `check` with a program that saves a backup and the programs that restore it.
pub fn for_each_source(check: fn(&Program, &[Program])) {
    let etcd = real_etcd().filter(|_| etcdutl_binary().is_some());
    check(&CORESTONE, &Vec::from_iter([CORESTONE].into_iter().chain(etcd.clone())));
    if let Some(etcd) = etcd {
        check(&etcd, &[CORESTONE]);
    }
}

/// A running member of `program` that its own tool has restored from `file`, at the exact revision.
pub fn restore(program: &Program, file: &Path, flags: &[&str]) -> Member {
    let mut member = Member::unstarted(program, flags);
    match program {
        Program::Corestone(_) => corestone_snapshot(RESTORE_EXACTLY, file, &restore_flags(&member)),
        Program::Etcd(_) => {
            let mut tool = Command::new(etcdutl_binary().unwrap());
            stdout_of(tool.args(["snapshot", "restore"]).args(restore_flags(&member)).arg(file));
        }
    }
    member.restart();
    member
}

/// A JWT names the auth revision at which it was issued. Only corestone's also name their store.
pub fn check_tokens(source: &Program, targets: &[Program]) {
    let folder = tempfile::tempdir().unwrap();
    let (file, key) = (folder.path().join("backup.db"), folder.path().join("key"));
    std::fs::write(&key, "the signing key of this test").unwrap();
    let tokens = format!("--auth-token=jwt,sign-method=HS256,priv-key={},ttl=1h", key.display());
    let flags = ["--bcrypt-cost=4", &tokens];
    let member = Member::start(source, &flags);
    let (revoked, current, revision, later) = block_on(async {
        let client = Client::connect(&member.client_url()).await;
        // These changes leave only a higher auth revision behind.
        for _ in 0..5 {
            client.rpc("Auth.RoleAdd", r#"name: "past""#).await.unwrap();
            client.rpc("Auth.RoleDelete", r#"role: "past""#).await.unwrap();
        }
        enable(&client).await;
        let revoked = login(&client, "ann", "pw").await.unwrap();
        change_password(&client, "second").await;
        let root = login(&client, "root", "top").await.unwrap();
        std::fs::write(&file, save(&client, &root).await).unwrap();
        let current = login(&client, "ann", "second").await.unwrap();
        let revision = auth_revision(&client).await;
        change_password(&client, "lost").await;
        (revoked, current, revision, login(&client, "ann", "lost").await.unwrap())
    });
    for target in targets {
        let restored = restore(target, &file, &flags);
        block_on(async {
            let client = Client::connect(&restored.client_url()).await;
            let read = async |token| rpc_as(&client, token, "KV.Range", r#"key: "a""#).await;
            assert_eq!(auth_revision(&client).await, revision, "{source:?} to {target:?}");
            if let (Program::Corestone(_), Program::Corestone(_)) = (source, target) {
                for token in [&later, &current, &revoked] {
                    assert_eq!(read(token).await, Code::Unauthenticated);
                }
                let fresh = login(&client, "ann", "second").await.unwrap();
                return assert_eq!(
                    rpc_as(&client, &fresh, "KV.Range", r#"key: "a""#).await,
                    Code::Ok
                );
            }
            assert_eq!(read(&revoked).await, Code::InvalidArgument, "{source:?} to {target:?}");
            assert_eq!(read(&current).await, Code::Ok, "{source:?} to {target:?}");
            change_password(&client, "third").await;
            assert_eq!(read(&current).await, Code::InvalidArgument, "{source:?} to {target:?}");
        });
    }
}

async fn change_password(client: &Client, password: &str) {
    let root = login(client, "root", "top").await.unwrap();
    let change = format!("name: \"ann\" password: {password:?}");
    assert_eq!(rpc_as(client, &root, "Auth.UserChangePassword", &change).await, Code::Ok);
}

async fn auth_revision(client: &Client) -> i64 {
    let (root, method) = (login(client, "root", "top").await.unwrap(), "Auth.AuthStatus");
    let method = Method::named(method);
    number(&client.call(&method, method.request(""), &root).await.unwrap(), "authRevision")
}

/// The last revision has deletions before and after a put. The store is compacted at that revision,
/// so that etcd's backup, like corestone's, holds the deletions but not the deleted values.
pub fn check_watch(source: &Program, targets: &[Program]) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup.db");
    let member = Member::start(source, &[]);
    let revision = block_on(async {
        let client = Client::connect(&member.client_url()).await;
        for key in ["a1", "a2", "kept", "z"] {
            client.rpc("KV.Put", &format!("key: {key:?}")).await.unwrap();
        }
        let txn = r#"success { request_delete_range { key: "a" range_end: "b" } }
                     success { request_put { key: "m" } }
                     success { request_delete_range { key: "z" } }"#;
        let revision = number(&client.rpc("KV.Txn", txn).await.unwrap(), "header.revision");
        client.rpc("KV.Compact", &format!("revision: {revision} physical: true")).await.unwrap();
        std::fs::write(&file, save(&client, &Metadata::new()).await).unwrap();
        revision
    });
    for target in targets {
        let restored = restore(target, &file, &[]);
        block_on(async {
            let client = Client::connect(&restored.client_url()).await;
            let put = client.rpc("KV.Put", r#"key: "later""#).await.unwrap();
            assert_eq!(number(&put, "header.revision"), revision + 1);
            let mut watch = client.open(&Method::named("Watch.Watch"), &Metadata::new());
            let range = r#"key: "\000" range_end: "\000""#;
            watch.send(&format!("create_request {{ {range} start_revision: {revision} }}")).await;
            let mut seen: Vec<String> = Vec::new();
            while seen.last().is_none_or(|last| last != "put later") {
                let message = with_timeout(watch.receive()).await.unwrap().unwrap();
                assert_eq!(number(&message, "compact_revision"), 0);
                seen.extend(list(&message, "events").iter().map(|event| {
                    let is_put = value(event, "type").as_enum_number() == Some(0);
                    format!("{} {}", if is_put { "put" } else { "delete" }, text(event, "kv.key"))
                }));
            }
            let expected = ["delete a1", "delete a2", "put m", "delete z", "put later"];
            assert_eq!(seen, expected, "{source:?} to {target:?}");
        });
    }
}
