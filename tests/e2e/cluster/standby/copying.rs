//! Tests that a standby stays equal to its source through crashes, leader changes, compactions and
//! interrupted snapshots, and that it copies no other cluster.

use std::time::Duration;

use kit::fields::{id, list, text};
use kit::process::{Cluster, Member};
use kit::random::{duration_below, for_this_run, fork};

use super::writes::Writes;
use super::{
    assert_refused, assert_same, compact, contents, crash, ctl, ctl_json, delete_prefix,
    follow_flag, for_each_source, get, grant, head, put, put_hundreds, revoke, start_source,
    start_standby, urls, wait_for_equal_hash, wait_for_refusal,
};
use crate::query::{RETRY, WAIT, leader, member_id, metric_or_zero, retry_rpc, rpc};
use crate::{TIMEOUT, corestone, run_exclusively, run_in_pairs};

const ALL: [usize; 3] = [0, 1, 2];
const LOADING: &str = "still loading";
/// With it, the standby's quota stops the load of a snapshot of [`put_megabytes`] partway.
pub(super) const SMALL_QUOTA: &str = "--quota-backend-bytes=1500000";
const LARGE_QUOTA: &str = "--quota-backend-bytes=1000000000";

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillLeader,
    KillAll,
    MoveLeader,
}

impl Fault {
    fn apply(self, cluster: &mut Cluster) {
        let leader = leader(cluster, &ALL);
        match self {
            Fault::KillLeader => crash(cluster, &[leader]),
            Fault::KillAll => crash(cluster, &ALL),
            Fault::MoveLeader => {
                let target = member_id(&cluster.client_url((leader + 1) % 3));
                let request = format!("targetID: {target}");
                RETRY.until("the leader moves", || {
                    let url = cluster.client_url(crate::query::leader(cluster, &ALL));
                    rpc(&url, "Maintenance.MoveLeader", &request)
                });
            }
        }
    }
}

#[test]
fn a_standby_equals_its_source_through_crashes_and_compactions() {
    let _guard = run_exclusively();
    for_each_source(|program| {
        let mut random = for_this_run("standby");
        let mut source = start_source(program, 3);
        let url = source.client_url(0);
        let writes = Writes::start(urls(&source), fork(&mut random));
        grant(&url, 77, 900);
        put_hundreds(&url, "leased/", 12, "lease: 77");
        let mut standby = start_standby(&source, 3, &[]);
        put_hundreds(&url, "plain/", 12, r#"value: "v""#);

        // Each takes several of the standby's log entries, and is followed at once by a fault.
        let large_changes: [&dyn Fn(); 3] =
            [&|| revoke(&url, 77), &|| delete_prefix(&url, "plain/"), &|| {
                assert!(1 < put(&url, "large", &"x".repeat(3 << 20)))
            }];
        let mut faults = vec![Fault::KillLeader, Fault::KillAll, Fault::MoveLeader];
        for large_change in large_changes {
            let fault = faults.swap_remove(random.below(faults.len() as u64) as usize);
            println!("{fault:?}");
            let earlier = writes.advance(5);
            large_change();
            std::thread::sleep(duration_below(&mut random, Duration::from_millis(40)));
            fault.apply(&mut standby);
            compact(&url, earlier);
            std::thread::sleep(duration_below(&mut random, Duration::from_millis(200)));
            fault.apply(&mut source);
            writes.advance(10);
            wait_for_equal_hash(&standby.members()[random.below(3) as usize]);
        }
        // A standby of corestone begins without history, so HashKV needs a later compaction.
        compact(&url, writes.advance(1));
        writes.advance(30);
        writes.stop();
        // Orders the comparison after a write whose response was not awaited.
        urls(&source).iter().for_each(|url| assert!(1 < put(url, "last", "")));
        assert_same(&source, &standby);
    });
}

pub(super) fn put_megabytes(url: &str, prefix: &str) {
    put_hundreds(url, prefix, 3, &format!(r#"value: "{}""#, "v".repeat(10_000)));
}

/// Waits until the quota has stopped a load.
pub(super) fn wait_for_full_store(standby: &Cluster) {
    wait_for_refusal(&standby.members()[0], "follow status", "--quota-backend-bytes");
    assert!(ctl(&standby.members()[0], "follow status").unwrap_err().contains("State: loading"));
}

/// Kills the standby, and raises its quota for the next start.
pub(super) fn kill_and_raise_quota(standby: &mut Cluster) {
    let url = standby.client_url(0);
    for alarm in list(&retry_rpc(&url, "Maintenance.Alarm", "action: GET"), "alarms") {
        let request =
            format!("action: DEACTIVATE alarm: NOSPACE memberID: {}", id(&alarm, "memberID"));
        retry_rpc(&url, "Maintenance.Alarm", &request);
    }
    standby.member(0).kill();
    standby.member(0).add_flag(LARGE_QUOTA);
}

#[test]
fn nothing_is_served_before_the_first_snapshot_is_complete() {
    let _guard = run_in_pairs();
    for_each_source(|program| {
        let source = start_source(program, 1);
        let url = source.client_url(0);
        grant(&url, 5, 900);
        put_hundreds(&url, "early/", 1, "lease: 5");
        put_megabytes(&url, "large/");
        let mut standby = start_standby(&source, 1, &[SMALL_QUOTA]);
        wait_for_full_store(&standby);
        crash(&mut standby, &[0]);
        for (name, request) in [
            ("KV.Range", r#"key: "early/0/0""#),
            ("KV.Range", r#"key: "early/0/0" serializable: true"#),
            ("KV.Txn", r#"success { request_range { key: "early/0/0" } }"#),
            ("Lease.LeaseLeases", ""),
            ("Maintenance.HashKV", ""),
            ("Maintenance.Snapshot", ""),
            ("Cluster.MemberAdd", r#"peerURLs: "unix://absent:1" isLearner: true"#),
            ("Cluster.MemberRemove", "ID: 1"),
            ("Cluster.MemberPromote", "ID: 1"),
            ("Cluster.MemberUpdate", r#"ID: 1 peerURLs: "unix://absent:1""#),
        ] {
            assert_refused(rpc(&standby.client_url(0), name, request), LOADING);
        }
        let member = &standby.members()[0];
        assert_refused(ctl(member, "get early/0/0"), LOADING);
        assert_refused(ctl(member, "follow promote --fence --wait=1h"), LOADING);
        assert_refused(ctl(member, "follow promote --force"), LOADING);

        wait_for_full_store(&standby);
        kill_and_raise_quota(&mut standby);
        revoke(&url, 5);
        put(&url, "large/0/0", "again");
        compact(&url, put(&url, "later", ""));
        standby.member(0).restart();
        assert_same(&source, &standby);
        ctl(&standby.members()[0], "member add new --learner --peer-urls=unix://absent:1").unwrap();
    });
}

#[test]
fn a_standby_that_the_source_has_compacted_past_loads_a_new_snapshot() {
    let _guard = run_in_pairs();
    for_each_source(|program| {
        let mut random = for_this_run("standby");
        let source = start_source(program, 1);
        let url = source.client_url(0);
        grant(&url, 55, 900);
        put_hundreds(&url, "old/", 7, "lease: 55");
        put(&url, "again", "first");
        let mut standby = start_standby(&source, 1, &[SMALL_QUOTA]);
        let (revision, before) = contents(&standby.client_url(0));

        standby.member(0).kill();
        revoke(&url, 55);
        delete_prefix(&url, "again");
        put_megabytes(&url, "large/");
        compact(&url, put(&url, "later", ""));
        put(&url, "again", "second");
        standby.member(0).restart();
        wait_for_full_store(&standby);
        let request = format!("{} serializable: true", super::ALL_KEYS);
        let served = retry_rpc(&standby.client_url(0), "KV.Range", &request);
        assert!((super::revision_of(&served), list(&served, "kvs")) == (revision, before));
        assert_refused(ctl(&standby.members()[0], "follow promote --force"), "only a part");
        kill_and_raise_quota(&mut standby);

        let writes = Writes::start(urls(&source), fork(&mut random));
        for round in 0..3 {
            delete_prefix(&url, &format!("large/{round}/1"));
            compact(&url, writes.advance(20));
            standby.member(0).restart();
            standby.members()[0].log().wait_for("is loading a snapshot", TIMEOUT).unwrap();
            std::thread::sleep(duration_below(&mut random, Duration::from_millis(300)));
            standby.member(0).kill();
        }
        writes.stop();
        delete_prefix(&url, "large/0/");
        compact(&url, put(&url, "last", ""));
        standby.member(0).restart();
        assert_same(&source, &standby);
        assert_eq!(
            ctl_json(&standby.members()[0], "follow status")["comparison"]["method"],
            "hashkv"
        );
    });
}

/// etcd sends 1,000 revisions at a time to a watch that is behind, so the standby opens further ones.
#[test]
fn a_standby_that_has_caught_up_leaves_one_watch_on_its_source() {
    let _guard = run_in_pairs();
    for_each_source(|program| {
        let source = start_source(program, 1);
        let (mut standby, url) = (start_standby(&source, 1, &[]), source.client_url(0));
        head(&standby.client_url(0));
        standby.member(0).kill();
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| (0..270).for_each(|_| assert!(1 < put(&url, "k", ""))));
            }
        });
        standby.member(0).restart();
        // The hashes can be compared only from a common compaction on.
        compact(&url, head(&standby.client_url(0)));
        assert_same(&source, &standby);
        WAIT.until("one watch", || {
            match metric_or_zero(&url, "etcd_debugging_mvcc_watcher_total") {
                1 => Ok(()),
                watches => Err(watches),
            }
        });
    });
}

#[test]
fn another_cluster_is_not_followed() {
    let _guard = run_in_pairs();
    let (source, other) = (start_source(&corestone(), 1), start_source(&corestone(), 1));
    put(&source.client_url(0), "k", "source");
    (0..3).for_each(|_| assert!(1 < put(&other.client_url(0), "k", "other")));
    let mut standby = start_standby(&source, 1, &[]);
    let url = standby.client_url(0);
    assert_eq!(head(&url), 2);
    standby.member(0).add_flag(&follow_flag(&other));
    crash(&mut standby, &[0]);
    let reason = "but this standby is a copy of cluster";
    standby.members()[0].log().wait_for(reason, TIMEOUT).unwrap();
    for words in ["follow status", "follow promote --fence"] {
        assert_refused(ctl(&standby.members()[0], words), reason);
    }
    assert_refused(ctl(&standby.members()[0], "get k"), "cannot confirm that it is current");
    let kvs = list(&retry_rpc(&url, "KV.Range", r#"key: "k" serializable: true"#), "kvs");
    assert_eq!(text(&kvs[0], "value"), "source");
    rpc(&other.client_url(0), "KV.Put", r#"key: "unfenced""#).unwrap();
}

#[test]
fn an_existing_cluster_ignores_the_flag() {
    let _guard = run_in_pairs();
    let source = start_source(&corestone(), 1);
    put(&source.client_url(0), "k", "source");
    let mut member = Member::start(&corestone(), &[]);
    put(&member.client_url(), "k", "own");
    member.kill();
    member.add_flag(&follow_flag(&source));
    member.restart();
    member.log().wait_for("--follow is ignored", TIMEOUT).unwrap();
    assert_eq!(get(&member.client_url(), "k").unwrap(), "own");
    assert_eq!(put(&member.client_url(), "k", "still its own"), 3);
    assert_refused(ctl(&member, "follow promote --fence"), "not a standby");
}
