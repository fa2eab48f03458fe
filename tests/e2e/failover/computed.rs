//! Counters, appends and puts with a TTL are exact through failovers, follow a keyspace's rules, and store
//! nothing that etcd does not know.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use corestone_client::{Client, Computed, Error, ExtendedOp, ExtendedTxn, Options, RangeRequest};
use kit::process::{Member, etcd, etcdutl_binary};
use kit::scrape::metric;
use kit::tool::{Outcome, Tool};
use kit::wait::TIMEOUT;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::support::{connect, enable_auth, options, run, run_within, start, until, user};
use crate::trio::Trio;

async fn counter(client: &Client) -> usize {
    let found = client.get("counter").await.unwrap();
    found.kvs.first().map_or(0, |kv| str::from_utf8(kv.value).unwrap().parse().unwrap())
}

/// Returns the sums that it has got, each with the key that the same write has appended.
async fn count(client: Client, is_done: Arc<AtomicBool>) -> Vec<(i64, Vec<u8>)> {
    let txn = ExtendedTxn::new()
        .then(ExtendedOp::add("counter", 1))
        .then(ExtendedOp::append("log/", "", 0));
    let mut results = Vec::new();
    while !is_done.load(Relaxed) {
        match &client.extended_txn(&txn).await.unwrap().computed[..] {
            [Computed::Sum(sum), Computed::Key(key)] => results.push((*sum, key.clone())),
            other => panic!("{other:?}"),
        }
    }
    results
}

#[test]
fn the_total_of_256_clients_is_exact_through_leader_kills() {
    run_within(3 * TIMEOUT, async {
        let (mut trio, is_done, mut writers) =
            (Trio::start().await, Arc::default(), JoinSet::new());
        let reader = connect(trio.options(0)).await;
        let mut clients = Vec::new();
        for number in 0..256 {
            clients
                .push(connect(Options { request_timeout: TIMEOUT, ..trio.options(number) }).await);
        }
        clients
            .into_iter()
            .for_each(|client| drop(writers.spawn(count(client, Arc::clone(&is_done)))));
        for _ in 0..3 {
            let before = counter(&reader).await;
            until(async || before + 1_000 < counter(&reader).await).await;
            let [leader, ..] = trio.roles(&reader).await;
            trio.members[leader].kill();
            trio.members[leader].restart();
        }
        is_done.store(true, Relaxed);
        let mut results = writers.join_all().await.concat();
        results.sort_unstable();
        println!("{} increments", results.len());
        assert!(results.iter().map(|it| it.0).eq(1..=results.len() as i64));
        assert_eq!(counter(&reader).await, results.len());
        let log = RangeRequest { key: b"log/", range_end: b"log0", ..RangeRequest::default() };
        let stored = reader.range(log).await.unwrap();
        assert!(stored.kvs.iter().map(|kv| kv.key).eq(results.iter().map(|it| &it.1[..])));
    });
}

#[test]
fn the_leases_of_deleted_keys_end_only_when_grants_would_be_refused() {
    run_within(3 * TIMEOUT, async {
        // Its 16 MiB for records hold about 174,000 leases.
        let member = start(&["--memory-budget-bytes=128MiB", "--auto-compaction-retention=1s"]);
        let client = connect(options([&member])).await;
        let granted = client.lease_grant(600).await.unwrap().id;
        let used = client.put_with_ttl("used", "", 600).await.unwrap().id;
        let keys = Vec::from_iter((0..100).map(|it| format!("k/{it}")));
        let puts = keys.iter().map(|key| ExtendedOp::put_with_ttl(key, "", 600));
        let puts = puts.fold(ExtendedTxn::new(), ExtendedTxn::then);
        let deletions = keys.iter().fold(ExtendedTxn::new(), ExtendedTxn::then_delete);
        let ended = || metric(&member.client_url(), "etcd_debugging_lease_revoked_total");
        for round in 0..2_200 {
            assert!(round != 1_500 || ended() == 0);
            client.extended_txn(&puts).await.unwrap();
            client.extended_txn(&deletions).await.unwrap();
        }
        assert!((40_000..80_000).contains(&ended()), "{}", ended());
        for lease in [granted, used] {
            client.lease_revoke(lease).await.unwrap();
        }
    });
}

fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, Error>, text: &str) {
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains(text), "{error}");
}

#[test]
fn a_tenant_s_limits_count_their_keys_and_leases_and_the_audit_log_names_them() {
    run(async {
        let audit_log = tempfile::NamedTempFile::new().unwrap();
        let mut member = start(&[&format!("--audit-log={}", audit_log.path().display())]);
        let ctl = Tool::ctl(&member);
        enable_auth(&ctl);
        let as_user =
            async |name| connect(Options { credentials: user(name), ..options([&member]) }).await;
        let (ann, bob) = (as_user("ann").await, as_user("bob").await);
        let update = "--user=root:secret keyspace update default --for-user=ann";
        ctl.ok(&format!("{update} --max-keys=4 --max-leases=2"));
        assert_refused(bob.add("n", 1).await, "permission denied");
        assert_refused(ann.append("A/", "").await, "permission denied");

        let lease = ann.put_with_ttl("q/", "", 600).await.unwrap().id;
        let txn = ExtendedTxn::new().then(ExtendedOp::put_with_ttl("q/", "", 600));
        let twice = txn.clone().then(ExtendedOp::put_with_ttl("t", "", 600));
        assert_refused(ann.extended_txn(&twice).await, "too many requests");
        ann.extended_txn(&txn.then(ExtendedOp::add("n", 41))).await.unwrap();
        assert_refused(ann.put_with_ttl("q/", "", 600).await, "too many requests");
        let key = ann.append("q/", "").await.unwrap().body;
        ann.append("q/", "").await.unwrap();
        // The prefix is a key too, but the append would not replace it.
        assert_refused(ann.append("q/", "").await, "near its --max-keys");
        assert_eq!(ann.add("n", 1).await.unwrap().body, 42);

        member.terminate();
        let lines = std::fs::read_to_string(audit_log.path()).unwrap();
        let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let done: Vec<_> =
            lines.filter(|it| it["operation"] == "txn" && it["result"] == "ok").collect();
        assert_eq!(done[0]["leases"], json!([{"lease": format!("{lease:x}"), "ttl": 600}]));
        assert_eq!(done[1]["keys"][1], json!({"action": "add", "key": "n"}));
        assert_eq!(
            done[2]["keys"],
            json!([{"action": "append", "key": str::from_utf8(&key).unwrap()}])
        );
    });
}

#[test]
fn a_key_expires_with_its_ttl_after_a_crash() {
    run(async {
        let mut member = start(&[]);
        let client = connect(options([&member])).await;
        let is_gone = async |key| client.get(key).await.unwrap().count == 0;
        client.put_with_ttl("before", "", 2).await.unwrap();
        member.kill();
        member.restart();
        client.put_with_ttl("after", "1", 2).await.unwrap();
        client.add("after", 1).await.unwrap();
        until(async || is_gone("before").await && is_gone("after").await).await;
        assert!(client.leases().await.unwrap().is_empty());
    });
}

#[test]
fn etcd_restores_a_backup_with_equal_keys_and_leases() {
    let (Some(program), Some(etcdutl)) = (etcd(), etcdutl_binary()) else { return };
    run(async {
        let (member, directory) = (start(&[]), tempfile::tempdir().unwrap());
        let client =
            options([&member]).in_keyspace("default").in_order().connect_sharded().await.unwrap();
        let lock = client.session(600).await.unwrap().lock("lock").await.unwrap();
        for number in 0..20 {
            let key = format!("registered/{}", number % 15);
            let txn = ExtendedTxn::new()
                .then(ExtendedOp::add("counter", -number))
                .then(ExtendedOp::append("queue/", "first", 0))
                .then(ExtendedOp::append("queue/", "second", lock.holder().kv().lease))
                .then(ExtendedOp::put_with_ttl(&key, "address", 900 + number));
            client.fenced(&lock).extended_txn(&txn).await.unwrap();
        }
        let (mut back, file) = (Member::unstarted(&program, &[]), directory.path().join("back.db"));
        Tool::ctl(&member).ok(&format!("snapshot save {}", file.display()));
        let mut restore = Command::new(etcdutl);
        restore
            .args(["snapshot", "restore"])
            .arg(file)
            .arg("--data-dir")
            .arg(back.data_directory());
        restore.args(["--initial-cluster", &back.initial_cluster_entry()]);
        restore.args(["--initial-advertise-peer-urls", &back.peer_url()]);
        assert_eq!(Outcome::of(&mut restore, "").code, 0);
        back.restart();
        let [ours, etcds] = [&member, &back].map(|it| contents(&Tool::ctl_at(&it.client_url())));
        assert_eq!((ours.0.as_array().unwrap().len(), ours.1.len()), (57, 21));
        assert_eq!(ours, etcds);
    });
}

/// All key-values, and each lease's ID, granted TTL and keys.
fn contents(ctl: &Tool) -> (Value, Vec<(i64, Value, Vec<String>)>) {
    let read =
        |line: &str| serde_json::from_str::<Value>(&ctl.ok(&format!("{line} -w json"))).unwrap();
    let listed = read("lease list");
    let ids = listed["leases"].as_array().unwrap().iter().map(|it| it["id"].as_i64().unwrap());
    let lease = |id| {
        let lease = read(&format!("lease timetolive --keys {id:x}"));
        let mut keys =
            Vec::from_iter(lease["keys"].as_array().into_iter().flatten().map(Value::to_string));
        keys.sort_unstable();
        (id, lease["granted-ttl"].as_i64().unwrap().into(), keys)
    };
    let mut leases = Vec::from_iter(ids.map(lease));
    leases.sort_unstable_by_key(|it| it.0);
    (read("get --from-key !")["kvs"].take(), leases)
}
