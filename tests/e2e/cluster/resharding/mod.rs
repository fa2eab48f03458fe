//! Tests restoring a keyspace's backup into another number of shards, with authentication on.

mod checks;
mod files;
mod random;

use corestone_client::{Credentials, Options, ShardedClient};
use kit::blocking::Client;
use kit::process::{Member, etcd, etcdutl_binary};
use kit::tool::{Tool, binary_endpoint};
use serde_json::Value;

use crate::query::ctl;
use crate::{TIMEOUT, corestone, run_in_pairs};

/// A member, and `ctl` as the root of all its keyspaces.
struct Site {
    member: Member,
    root: Tool,
}

impl Site {
    fn start() -> Site {
        let mut member = Member::unstarted(&corestone(), &["--bcrypt-cost=4", "--cores=2"]);
        member.use_tmpfs();
        member.restart();
        Site { root: ctl(&member).with("--user=root:secret"), member }
    }

    fn path(&self, name: &str) -> String {
        self.member.data_directory().with_file_name(name).display().to_string()
    }

    /// Creates a keyspace in which the user ann may use the keys under `a/`.
    fn create(&self, name: &str, shards: u16) {
        ctl(&self.member).ok(&format!("keyspace create {name} --shards={shards}"));
        for words in [
            "user add root:secret",
            "user grant-role root root",
            "user add ann:own",
            "role add app",
            "role grant-permission app readwrite a/ --prefix",
            "user grant-role ann app",
            "auth enable",
        ] {
            ctl(&self.member).ok(&format!("--keyspace={name} {words}"));
        }
    }

    fn protect_cluster(&self) {
        for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
            ctl(&self.member).ok(words);
        }
    }

    /// Saves a keyspace as `file`, and returns that file's path.
    fn save(&self, name: &str, file: &str) -> String {
        self.root.ok(&format!("--keyspace={name} snapshot save {}", self.path(file)));
        self.path(file)
    }

    async fn connect(&self, keyspace: &str, name: &str, password: &str) -> ShardedClient {
        let credentials =
            Some(Credentials { name: name.to_owned(), password: password.to_owned() });
        let options = Options::new([binary_endpoint(&self.member)]);
        let options = Options { credentials, request_timeout: TIMEOUT, ..options };
        ShardedClient::connect(options.in_keyspace(keyspace)).await.unwrap()
    }
}

/// All keys, with their values, revisions, versions and leases.
fn keys(ctl: &Tool) -> Value {
    serde_json::from_str::<Value>(&ctl.ok("get '' --prefix -w json")).unwrap()["kvs"].take()
}

#[test]
fn shards_that_grant_different_access_are_not_merged() {
    let (_guard, site) = (run_in_pairs(), Site::start());
    site.create("old", 3);
    let last = site.root.with("--keyspace=old/2");
    // Each difference is named before the earlier ones.
    let differences = [
        (
            "role grant-permission app read b",
            r#"2 has a read permission of the role "app" for "b""#,
        ),
        ("user revoke-role ann app", r#"0 has the role "app" for the user "ann" and shard 2"#),
        ("role add other", r#"2 has the role "other" and shard 0"#),
        ("user add bob:own", r#"2 has the user "bob""#),
        ("auth disable", "0 has authentication on"),
    ];
    for (number, (change, named)) in differences.into_iter().enumerate() {
        last.ok(change);
        let backup = site.save("old", &number.to_string());
        site.root.fails(&format!("keyspace restore new {backup} --shards=1"), 1, named);
    }
    site.root.ok(&format!("keyspace restore new {} --shards=3", site.path("3")));
    let users = [0, 2].map(|shard| site.root.ok(&format!("--keyspace=new/{shard} user list")));
    assert_eq!(users, ["ann\nroot\n", "ann\nbob\nroot\n"]);
}

#[test]
fn a_wrong_bump_is_refused_before_the_keyspace_exists() {
    let (_guard, site) = (run_in_pairs(), Site::start());
    let restore = site.root.with(&format!("keyspace restore new {}", site.save("default", "a.db")));
    restore.fails("--bump-revision=0 --mark-compacted", 128, "needs a raised revision");
    restore.fails(&format!("--bump-revision={}", i64::MAX - 9), 1, "too large");
    // This is more than the clock can give.
    let amount = 200_000_000_000_000;
    restore.ok(&format!("--bump-revision={amount} --mark-compacted"));
    assert_eq!(Client::at(site.member.client_url(), Some("new")).state().revision, 1 + amount);
}

#[test]
fn four_shards_go_back_to_etcd() {
    let (Some(etcd), Some(etcdutl)) = (etcd(), etcdutl_binary()) else { return };
    let (_guard, site) = (run_in_pairs(), Site::start());
    site.create("four", 4);
    site.protect_cluster();
    let four = site.root.with("--keyspace=four");
    (0..12).for_each(|key| drop(four.ok(&format!("put a/{} {key}", key % 9))));
    four.ok("put --ttl=600 a/session open");
    site.root.ok(&format!("keyspace restore one {} --shards=1", site.save("four", "four")));

    let mut etcd = Member::unstarted(&etcd, &[]);
    Tool { words: vec![etcdutl.display().to_string()] }.ok(&format!(
        "snapshot restore {} --data-dir={} --initial-cluster={} --initial-advertise-peer-urls={}",
        site.save("one", "one.db"),
        etcd.data_directory().display(),
        etcd.initial_cluster_entry(),
        etcd.peer_url()
    ));
    etcd.restart();
    let [root, ann] = ["--user=root:secret", "--user=ann:own"].map(|it| ctl(&etcd).with(it));
    assert_eq!(keys(&root), keys(&four));
    assert_eq!(root.ok("lease list"), four.ok("lease list"));
    ann.ok("put a/0 later");
    ann.fails("put b later", 1, "permission denied");
}
