//! Tests that each etcd release restores a corestone backup and then serves the same keys, leases
//! and users. `CORESTONE_TEST_OLDER_ETCD` lists the older releases' binaries, separated by colons.

use std::path::{Path, PathBuf};
use std::process::Command;

use kit::process::{
    Member, Program, corestone_binary, etcd_binary, etcdctl_binary, older_etcd_binaries,
};
use kit::skip;
use serde_json::{Value, json};

use super::{CORESTONE, post, unstarted};

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Each program that can restore a backup here, with the tool that does it.
fn restorers() -> Vec<(Program, PathBuf)> {
    let mut found = vec![(CORESTONE, corestone_binary().to_owned())];
    for etcd in older_etcd_binaries().into_iter().chain(etcd_binary()) {
        // Before 3.5, etcdctl restored backups.
        let tools = ["etcdutl", "etcdctl"].map(|tool| etcd.with_file_name(tool));
        match tools.into_iter().find(|tool| tool.exists()) {
            Some(tool) => found.push((Program::Etcd(etcd), tool)),
            None => skip("etcdutl is not installed"),
        }
    }
    found
}

fn restore(program: &Program, tool: &Path, backup: &Path) -> Member {
    let mut member = unstarted(program, &[]);
    let mut command = Command::new(tool);
    command
        .args(["snapshot", "restore"])
        .arg(backup)
        .arg("--data-dir")
        .arg(member.data_directory());
    command.args(matches!(program, Program::Corestone(_)).then_some("--bump-revision=0"));
    command.args(["--initial-cluster", &member.initial_cluster_entry()]);
    run(command.args(["--initial-advertise-peer-urls", &member.peer_url()]));
    member.restart();
    member
}

fn log_in(member: &Member, name: &str) -> String {
    let response =
        post(member, "auth/authenticate", "", &json!({"name": name, "password": "word"}));
    response["token"].as_str().unwrap_or_else(|| panic!("{response}")).to_owned()
}

/// What a client can see of the store. Keys and values are base64.
fn contents(member: &Member) -> Value {
    let (root, ann) = (log_in(member, "root"), log_in(member, "ann"));
    let all = post(member, "kv/range", &root, &json!({"key": "AA==", "range_end": "AA=="}));
    let lease = post(member, "lease/timetolive", &root, &json!({"ID": 7, "keys": true}));
    let may_read =
        |key| post(member, "kv/range", &ann, &json!({"key": key})).get("header").is_some();
    json!({
        "revision": all["header"]["revision"],
        "keys": all["kvs"],
        "lease": [lease["grantedTTL"], lease["keys"]],
        "users": post(member, "auth/user/list", &root, &json!({}))["users"],
        "roles": post(member, "auth/user/get", &root, &json!({"name": "ann"}))["roles"],
        "permissions": post(member, "auth/role/get", &root, &json!({"role": "reader"}))["perm"],
        "ann reads": [may_read("YQ=="), may_read("Yg==")],
    })
}

#[test]
fn a_backup_is_restored_by_every_etcd_release() {
    let Some(etcdctl) = etcdctl_binary("3.7") else { return };
    let mut source = unstarted(&CORESTONE, &[]);
    source.restart();
    for (path, body) in [
        ("lease/grant", json!({"ID": 7, "TTL": 3600})),
        ("kv/put", json!({"key": "YQ==", "value": "MQ=="})),
        ("kv/put", json!({"key": "YQ==", "value": "eHh4".repeat(5000)})),
        ("kv/put", json!({"key": "Yg==", "value": "Mg==", "lease": 7})),
        ("kv/put", json!({"key": "Yw==", "value": "Mw=="})),
        ("kv/deleterange", json!({"key": "Yw=="})),
        ("auth/user/add", json!({"name": "root", "password": "word"})),
        ("auth/user/add", json!({"name": "ann", "password": "word"})),
        ("auth/user/add", json!({"name": "bob", "options": {"no_password": true}})),
        ("auth/role/add", json!({"name": "root"})),
        ("auth/role/add", json!({"name": "reader"})),
        ("auth/role/grant", json!({"name": "reader", "perm": {"permType": "READ", "key": "YQ=="}})),
        ("auth/user/grant", json!({"user": "root", "role": "root"})),
        ("auth/user/grant", json!({"user": "ann", "role": "reader"})),
        ("auth/enable", json!({})),
    ] {
        let response = post(&source, path, "", &body);
        assert!(response.get("header").is_some(), "{path}: {response}");
    }
    let expected = contents(&source);
    assert_eq!(expected["keys"].as_array().unwrap().len(), 2);
    assert_eq!(expected["lease"], json!(["3600", ["Yg=="]]));
    assert_eq!(expected["ann reads"], json!([true, false]));

    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup.db");
    let mut save = Command::new(etcdctl);
    save.args(["--endpoints", &source.client_url(), "--user=root:word", "--dial-timeout=60s"]);
    run(save.args(["snapshot", "save"]).arg(&backup));
    for (program, tool) in restorers() {
        let mut member = restore(&program, &tool, &backup);
        assert_eq!(contents(&member), expected, "{program:?}");
        let root = log_in(&member, "root");
        let revoked = post(&member, "lease/revoke", &root, &json!({"ID": 7}));
        assert_eq!(revoked["header"]["revision"], "7", "{program:?}");
        member.terminate();
        member.restart();
        assert_eq!(contents(&member)["keys"], json!([expected["keys"][0]]), "{program:?}");
    }
}
