//! Tests the ways of saving round trips with real processes: writes and reads at followers, also beside
//! the last release, and leader priorities.

use kit::fields::number;
use kit::grpc::Client;
use kit::process::{Cluster, Release};
use kit::runtime::{block_on, with_timeout};

use crate::load::{Load, Record, verify};
use crate::query::{assert_same_hash, leader, member_id, retry_rpc};
use crate::{corestone, run_exclusively, run_in_pairs, three_members_on_tmpfs};

const ALL: [usize; 3] = [0, 1, 2];

/// Under each leader, writes through each member and at once reads at each member. A background load
/// continues from `records`, and returns its own.
fn assert_reads_follow_writes(cluster: &Cluster, records: Vec<Record>) -> Vec<Record> {
    let urls = ALL.map(|member| cluster.client_url(member));
    let load = Load::start(&urls, records);
    for url in &urls {
        let target = format!("targetID: {}", member_id(url));
        retry_rpc(&urls[leader(cluster, &ALL)], "Maintenance.MoveLeader", &target);
        urls.iter().for_each(|url| drop(retry_rpc(url, "KV.Put", r#"key: "k""#)));
        block_on(async {
            let clients = urls.each_ref().map(|url| Client::lazy(url));
            let revision = async |member: usize, method| {
                let response = with_timeout(clients[member % 3].rpc(method, r#"key: "k""#)).await;
                number(&response.unwrap(), "header.revision")
            };
            for round in 0..45 {
                assert!(revision(round, "KV.Put").await <= revision(round / 3, "KV.Range").await);
            }
        });
    }
    let records = load.stop();
    verify(cluster, &ALL, &records);
    assert_same_hash(cluster, &ALL);
    assert!(cluster.members().iter().all(|member| !member.log().contains("protocol error")));
    records
}

#[test]
fn a_write_through_any_member_is_read_at_every_other() {
    let _guard = run_exclusively();
    assert_reads_follow_writes(&three_members_on_tmpfs(), Vec::new());
}

#[test]
fn reads_follow_writes_beside_members_of_the_last_release() {
    let Some(released) = Release::last().binary() else { return };
    let _guard = run_exclusively();
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[]);
    cluster.use_tmpfs();
    ALL.iter().for_each(|number| cluster.member(*number).set_binary(Some(&released)));
    cluster.bootstrap().unwrap();
    let mut records = Vec::new();
    for number in [1, 2] {
        let member = cluster.member(number);
        member.terminate();
        member.set_binary(None);
        member.restart();
        records = assert_reads_follow_writes(&cluster, records);
    }
}

#[test]
fn leadership_returns_to_the_highest_priority_after_kill_9() {
    let _guard = run_in_pairs();
    let timeouts = ["--heartbeat-interval=50", "--election-timeout=500"];
    let mut cluster = Cluster::unstarted(&corestone(), 3, &timeouts);
    cluster.use_tmpfs();
    cluster.member(2).add_flag("--leader-priority=1");
    cluster.bootstrap().unwrap();
    let load = Load::start(&[cluster.client_url(0)], Vec::new());
    leader(&cluster, &[2]);
    cluster.member(2).kill();
    leader(&cluster, &[0, 1]);
    cluster.member(2).restart();
    leader(&cluster, &[2]);
    load.wait_for_new(20);
    verify(&cluster, &ALL, &load.stop());
}
