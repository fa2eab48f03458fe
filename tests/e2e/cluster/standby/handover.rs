//! Tests what clients rely on across a cut-over besides keys: their leases, the Raft term and the quota.

use kit::fields::{id, number};
use kit::process::{Cluster, Program};

use super::{
    QUICK_ELECTIONS, assert_refused, crash, ctl, follow_flag, for_each_source, get, grant, head,
    leases, put, put_hundreds, revoke, start_source, start_standby, urls,
};
use crate::query::{RETRY, leader, retry_rpc, rpc};
use crate::{TIMEOUT, corestone, run_exclusively};

fn lock(url: &str, lease: i64, ttl_s: i64) {
    grant(url, lease, ttl_s);
    retry_rpc(url, "KV.Put", &format!(r#"key: "lock/{lease}" lease: {lease}"#));
}

fn wait_for_release(url: &str, lease: i64) {
    RETRY.until("the lock expires", || get(url, &format!("lock/{lease}")).map_or(Ok(()), Err));
}

#[test]
fn a_lock_is_held_for_as_long_as_the_source_renews_it() {
    let _guard = run_exclusively();
    for_each_source(|program| {
        let source = start_source(program, 1);
        let (mut standby, source_url) = (start_standby(&source, 3, &[]), source.client_url(0));
        let url = standby.client_url(0);
        head(&url);
        for url in urls(&standby) {
            assert_refused(rpc(&url, "Lease.LeaseKeepAlive", "ID: 1"), super::READ_ONLY);
        }
        lock(&source_url, 1, 3);
        std::thread::scope(|scope| {
            let cut_over = scope.spawn(|| {
                // A fenced corestone renews nothing.
                let is_etcd = matches!(program, Program::Etcd(_));
                let words =
                    if is_etcd { "follow promote --fence" } else { "follow promote --fence=false" };
                ctl(&standby.members()[0], words).unwrap();
                let first = leader(&standby, &[0, 1, 2]);
                crash(&mut standby, &[first]);
                // By the end of this lease, the inherited one would have expired.
                lock(&url, 2, 5);
                wait_for_release(&url, 2);
                assert!(get(&url, "lock/1").is_some());
            });
            RETRY.until("the cut-over", || {
                assert_eq!(
                    number(&retry_rpc(&source_url, "Lease.LeaseKeepAlive", "ID: 1"), "TTL"),
                    3
                );
                cut_over.is_finished()
            });
        });
        wait_for_release(&url, 1);
        standby.members()[0].log().wait_for("--follow may be removed", TIMEOUT).unwrap();
    });
}

#[test]
fn a_fenced_corestone_renews_no_lease_and_keeps_none_alive() {
    let _guard = run_exclusively();
    let source = start_source(&corestone(), 3);
    let standby = start_standby(&source, 1, &[]);
    head(&standby.client_url(0));
    lock(&source.client_url(0), 1, 900);
    lock(&source.client_url(0), 2, 2);
    ctl(&standby.members()[0], "follow promote --fence").unwrap();
    for url in urls(&source) {
        head(&url);
        assert_refused(rpc(&url, "Lease.LeaseKeepAlive", "ID: 1"), "corrupt");
    }
    assert_refused(ctl(&source.members()[0], "lease keep-alive --once 1"), "corrupt");
    wait_for_release(&standby.client_url(0), 2);
}

#[test]
fn a_source_that_becomes_the_standby_keeps_no_lease_alive() {
    let _guard = run_exclusively();
    let mut old = start_source(&corestone(), 1);
    let mut new = start_standby(&old, 1, &[]);
    lock(&old.client_url(0), 1, 900);
    head(&new.client_url(0));
    ctl(&new.members()[0], "follow promote --fence").unwrap();
    old.member(0).kill();
    std::fs::remove_dir_all(old.member(0).data_directory()).unwrap();
    old.member(0).add_flag(&follow_flag(&new));
    old.member(0).restart();
    head(&old.client_url(0));
    let chained = start_standby(&old, 1, &[]);
    head(&chained.client_url(0));
    assert_refused(ctl(&chained.members()[0], "follow promote --fence"), "a standby itself");
    crash(&mut new, &[0]);
    new.members()[0].log().wait_for("keeps no lease alive", TIMEOUT).unwrap();
}

#[test]
fn a_key_arrives_with_the_current_ttl_of_its_lease() {
    let _guard = run_exclusively();
    for_each_source(|program| {
        let source = start_source(program, 1);
        let (standby, source_url) = (start_standby(&source, 1, &[]), source.client_url(0));
        let url = standby.client_url(0);
        head(&url);
        for lease in 1..6 {
            lock(&source_url, lease, 100 + lease);
            head(&url);
            assert!(leases(&url).contains(&(lease, 100 + lease, 1)));
        }
        (1..6).for_each(|lease| revoke(&source_url, lease));
        lock(&source_url, 1, 200);
        grant(&source_url, 2, 300);
        RETRY.until("the leases are copied", || match leases(&url) {
            found if found == [(1, 200, 1), (2, 300, 0)] => Ok(()),
            found => Err(found),
        });
    });
}

#[test]
fn a_standby_with_the_sources_cluster_id_has_a_higher_term() {
    let _guard = run_exclusively();
    for_each_source(|program| {
        let mut source = start_source(program, 1);
        (0..3).for_each(|_| crash(&mut source, &[0]));
        let member = &source.members()[0];
        let same_identity = [
            &format!("--initial-advertise-peer-urls={}", member.peer_url())[..],
            &format!("--initial-cluster={}", member.initial_cluster_entry()),
        ];
        let standby = start_standby(&source, 1, &same_identity);
        let [theirs, own] =
            [&source, &standby].map(|it| retry_rpc(&it.client_url(0), "KV.Range", r#"key: "k""#));
        assert_eq!(id(&own, "header.cluster_id"), id(&theirs, "header.cluster_id"));
        assert!(id(&theirs, "header.raft_term") < id(&own, "header.raft_term"));
    });
}

#[test]
fn a_standby_follows_beyond_the_sources_quota_but_is_not_promoted_there() {
    let Some(etcd) = kit::process::etcd_binary() else { return };
    let (_guard, quota) = (run_exclusively(), "--quota-backend-bytes=6000000");
    let source =
        Cluster::start(&Program::Etcd(etcd), 1, &[&QUICK_ELECTIONS[..], &[quota]].concat());
    let (mut standby, url) = (start_standby(&source, 1, &[quota]), source.client_url(0));
    // With its lease, a key of this size takes two pages here, and one in etcd.
    grant(&url, 1, 3_600);
    put_hundreds(&url, &"k".repeat(2_010), 10, r#"value: "v" lease: 1"#);
    assert_eq!(head(&standby.client_url(0)), head(&url));
    standby.members()[0].log().wait_for("has reached its quota", TIMEOUT).unwrap();
    assert_refused(ctl(&standby.members()[0], "follow promote --fence"), "--quota-backend-bytes");
    put(&url, "not fenced", "");
    standby.member(0).add_flag("--quota-backend-bytes=20000000");
    crash(&mut standby, &[0]);
    head(&standby.client_url(0));
    ctl(&standby.members()[0], "follow promote --fence").unwrap();
    put(&standby.client_url(0), "promoted", "");
}
