//! `snapshot save --all`, and `keyspace restore --all`.

use corestone_client::{KeyspaceOptions, Options};
use kit::runtime::block_on;
use kit::tool::{Tool, binary_endpoint};
use serde_json::Value;

use super::{path, restored, start, unstarted};
use crate::query::ctl;
use crate::run_in_pairs;

const NAMES: [&str; 4] = ["default", "events", "orders", "users"];

/// What `keyspace list` and `keyspace status` show of the settings.
fn settings(ctl: &Tool) -> Vec<Value> {
    let mut list: Value = ctl.ok("keyspace list -w json").parse().unwrap();
    let of_keyspace = |listed: &mut Value| {
        let name = listed["name"].as_str().unwrap();
        let mut status: Value = ctl.ok(&format!("keyspace status {name} -w json")).parse().unwrap();
        for limit in status["limits"].as_array_mut().unwrap() {
            (limit["used"], limit["exceeded"]) = (Value::Null, Value::Null);
        }
        status["cores"].take();
        ["id", "droppable", "restored"].iter().for_each(|field| drop(listed[field].take()));
        Value::Array(vec![listed.take(), status])
    };
    list["keyspaces"].as_array_mut().unwrap().iter_mut().map(of_keyspace).collect()
}

#[test]
fn every_keyspace_comes_back_with_its_settings() {
    let (_guard, mut old) = (run_in_pairs(), unstarted());
    old.add_fixed_keyspace("events");
    old.restart();
    let [open, backup, password] = ["open", "backup", "password"].map(|name| path(&old, name));
    Tool::ctl_at(&old.keyspace_url()).ok("put key events");
    let saved = ctl(&old).run(&format!("snapshot save --all {open}")).succeeds();
    let lines =
        format!("Keyspace default saved\nKeyspace events saved\nSnapshot saved at {open}\n");
    assert_eq!((saved.stdout, &saved.stderr[..]), (lines, ""));

    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        ctl(&old).ok(words);
    }
    std::fs::write(&password, "own").unwrap();
    let root = ctl(&old).with("--user=root:secret");
    let as_root_of = |ctl: Tool, name| {
        let password = if name == "orders" { "own" } else { "secret" };
        ctl.with(&format!("--keyspace={name} --user=root:{password}"))
    };
    for words in [
        &format!("create orders --root-password-file={password} --require-auth --max-txn-ops=500"),
        "update orders --quota-backend-bytes=64MiB --auto-compaction-retention=10m --max-keys=900",
        "update orders --for-user=* --max-leases=5 --max-watches=6",
        "update orders --for-user=ann --max-leases=7 --max-keys=8",
        "update orders --for-user=bob --max-leases=-1 --max-watches=-1",
        "create users --shards=3 --auto-compaction-mode=revision --auto-compaction-retention=50",
        "update events --max-watches=30 --limit-mode=warn",
        "update users --open",
        "update default --max-connections=40 --require-auth",
    ] {
        root.ok(&format!("keyspace {words}"));
    }
    for name in ["default", "orders", "users"] {
        as_root_of(ctl(&old), name).ok(&format!("put key {name}"));
    }
    root.ok("keyspace update users --state=read-only");
    root.ok("user add ann:ann");
    ctl(&old).fails(
        &format!("--user=ann:ann snapshot save --all {backup}"),
        5,
        "the cluster's root",
    );
    assert_eq!(root.run(&format!("snapshot save --all {backup}")).succeeds().stderr, "");

    let new = restored(&backup);
    let new_root = ctl(&new).with("--user=root:secret");
    let restore = format!("keyspace restore --all {backup}");
    assert_eq!(
        new_root.ok(&format!("{restore} --check-only")).matches("can be restored").count(),
        3
    );
    assert_eq!(settings(&new_root).len(), 1);
    let done = new_root.run(&restore).succeeds();
    assert!(!done.stderr.contains("Warning"), "{done:?}");
    assert_eq!(settings(&new_root), settings(&root));
    assert!(new_root.ok("keyspace status orders").contains("0, bob, leases, 0, -, -"));
    assert_eq!(ctl(&new).ok("--keyspace=users get key"), "key\nusers\n");
    for name in NAMES {
        assert_eq!(as_root_of(ctl(&new), name).ok("get key"), format!("key\n{name}\n"));
    }

    new_root.ok(&format!(
        "keyspace restore copy {backup}/orders --max-keys=11 --quota-backend-bytes=-1"
    ));
    assert!(new_root.ok("keyspace list").contains("copy, 1, unlimited, 10m"));
    let status = new_root.ok("keyspace status copy");
    assert!(status.contains("0, -, keys, 1, 11, -") && status.contains("(required)"), "{status}");
}

#[test]
fn a_keyspace_that_is_left_out_fails_the_command_and_costs_no_other() {
    let (_guard, old) = (run_in_pairs(), start());
    let (backup, root) = (path(&old, "backup"), ctl(&old));
    block_on(async {
        let client = Options::new([binary_endpoint(&old)]).in_order().connect().await.unwrap();
        let unfinished = KeyspaceOptions { is_restored: true, ..KeyspaceOptions::default() };
        client.keyspace_create("broken", unfinished).await.unwrap();
    });
    for words in ["put key default", "keyspace create orders", "keyspace create users"] {
        root.ok(words);
    }
    root.ok("--keyspace=users put key users");
    root.fails(
        &format!("--keyspace=users snapshot save --all {backup}"),
        128,
        "remove it or --keyspace",
    );
    root.fails(&format!("snapshot save --all {backup}"), 5, "is incomplete for broken;");
    root.fails(&format!("snapshot save --all {backup}"), 5, "new or empty directory");

    let (restore, empty) = (format!("keyspace restore --all {backup}"), start());
    ctl(&empty).fails(&restore, 1, "Nothing was restored");
    assert_eq!(ctl(&empty).ok("keyspace list").lines().count(), 1);

    let new = restored(&backup);
    let root = ctl(&new);
    root.fails(&format!("{restore} --shards=2"), 128, "the settings come from the backup");
    root.fails(&format!("keyspace restore copy {backup}"), 1, "is a backup of every keyspace");
    root.fails(
        &format!("{restore}/users"),
        1,
        "that `corestone ctl snapshot save --all` has written",
    );
    root.ok("keyspace create orders");
    root.ok("--keyspace=orders put key live");
    let partial =
        root.run(&restore).fails_with("these keyspaces were not restored: broken, orders;");
    assert_eq!(partial.stdout, "Keyspace users restored\n");
    for (name, value) in [("default", "default"), ("orders", "live"), ("users", "users")] {
        assert_eq!(root.ok(&format!("--keyspace={name} get key")), format!("key\n{value}\n"));
    }
}
