//! Tests clusters with two keyspaces. A keyspace is an independent key-value store with its own
//! Raft group. All keyspaces of a cluster have the same members.

use std::time::Duration;

use kit::fields::{list, number, text};
use kit::process::Cluster;

use crate::load::{Load, verify_at};
use crate::query::{RETRY, member_id, metric_or_zero, retry_rpc};
use crate::{corestone, run_exclusively, run_in_pairs};

const NAME: &str = "events";
const WRITES: usize = 60;
const LARGE_PUTS: usize = 35;
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);

fn cluster_of(size: usize) -> Cluster {
    let mut cluster = Cluster::unstarted(&corestone(), size, &[]);
    (0..size).for_each(|member| cluster.member(member).add_keyspace(NAME));
    cluster.bootstrap().unwrap();
    cluster
}

fn urls(cluster: &Cluster, members: &[usize]) -> Vec<String> {
    members.iter().map(|&member| cluster.members()[member].keyspace_url()).collect()
}

fn value_of(url: &str) -> Option<String> {
    let found = retry_rpc(url, "KV.Range", r#"key: "shared""#);
    list(&found, "kvs").first().map(|kv| text(kv, "value"))
}

#[test]
fn keyspaces_are_independent_on_every_member() {
    let _guard = run_in_pairs();
    let mut cluster = cluster_of(3);
    let keyspace = urls(&cluster, &[0, 1, 2]);
    for round in 1..=5 {
        let put = format!(r#"key: "shared" value: "{round}""#);
        retry_rpc(&keyspace[round % 3], "KV.Put", &put);
    }
    retry_rpc(&cluster.client_url(0), "KV.Put", r#"key: "shared" value: "default""#);
    (0..3).for_each(|member| cluster.member(member).kill());
    (0..3).for_each(|member| cluster.member(member).spawn());
    for (member, own) in keyspace.iter().enumerate() {
        let default = cluster.client_url(member);
        assert_eq!(value_of(own).as_deref(), Some("5"), "through member {member}");
        assert_eq!(value_of(&default).as_deref(), Some("default"));
        let revision =
            |url: &str| number(&retry_rpc(url, "KV.Range", r#"key: "a""#), "header.revision");
        assert_eq!((revision(own), revision(&default)), (6, 2));
        let current = "etcd_debugging_mvcc_current_revision";
        assert!(
            2 < metric_or_zero(own, current) && metric_or_zero(&default, current) <= 2,
            "metrics are per keyspace"
        );
    }
}

/// Members are added and removed through the default keyspace while clients write to the other one.
/// The cluster starts as one member, which gains the second keyspace at a restart.
#[test]
fn a_keyspace_follows_the_members_under_load() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 1, &[]);
    cluster.member(0).terminate();
    cluster.member(0).add_keyspace(NAME);
    cluster.member(0).restart();
    let load = Load::start(&urls(&cluster, &[0, 0]), Vec::new());
    load.wait_for_new(WRITES);
    let mut present = vec![0];
    while present.len() < 3 {
        let mut candidate = cluster.candidate();
        candidate.add_keyspace(NAME);
        let added = format!("peerURLs: {:?}", candidate.peer_url());
        retry_rpc(&cluster.client_url(0), "Cluster.MemberAdd", &added);
        let joiner = cluster.join(&present, candidate);
        cluster.member(joiner).wait_until_ready().unwrap();
        present.push(joiner);
        load.wait_for_new(WRITES);
        wait_for_members(&cluster, &present);
    }
    while 1 < present.len() {
        let removed = present.pop().unwrap();
        let id = member_id(&cluster.client_url(removed));
        retry_rpc(&cluster.client_url(0), "Cluster.MemberRemove", &format!("ID: {id}"));
        let member = cluster.member(removed);
        let ended = member.wait_for_exit(EXIT_TIMEOUT);
        assert!(ended.is_some(), "a removed member still runs:\n{}", member.log().tail(10));
        load.wait_for_new(WRITES);
        wait_for_members(&cluster, &present);
    }
    let records = load.stop();
    verify_at(&urls(&cluster, &present), &records);
}

/// An operator may stop a `--force-new-cluster` run as soon as it logs that it is ready. By then
/// the other keyspace must have dropped its peers too, even if it has a long log to replay.
#[test]
fn every_keyspace_has_dropped_its_peers_when_a_forced_member_is_ready() {
    let _guard = run_exclusively();
    let mut cluster = cluster_of(3);
    let keyspace = cluster.members()[0].keyspace_url();
    let large = "x".repeat(1_400_000);
    for key in 0..LARGE_PUTS {
        retry_rpc(&keyspace, "KV.Put", &format!(r#"key: "{key}" value: "{large}""#));
    }
    (0..3).for_each(|member| cluster.member(member).kill());
    for is_forced in [true, false] {
        let survivor = cluster.member(0);
        survivor.add_flag(&format!("--force-new-cluster={is_forced}"));
        survivor.restart();
        if is_forced {
            survivor.kill();
        }
    }
    for url in [keyspace, cluster.client_url(0)] {
        retry_rpc(&url, "KV.Put", r#"key: "shared" value: "alone""#);
    }
}

/// Waits until the keyspace lists as many members as `present`, on each of them.
fn wait_for_members(cluster: &Cluster, present: &[usize]) {
    for url in urls(cluster, present) {
        let count = || list(&retry_rpc(&url, "Cluster.MemberList", ""), "members").len();
        RETRY.until(&format!("{url} lists the right members"), || count() == present.len());
    }
}
