//! Tests membership changes: growing from one member to five and back under load, replacing a
//! member that lost its disk, and growing again after `--force-new-cluster`.

use std::time::Duration;

use kit::fields::{id, list, number};
use kit::process::{Cluster, Member};

use crate::load::{Load, verify};
use crate::query::{assert_same_hash, ctl, leader, member_id, retry_rpc, rpc};
use crate::{corestone, run_in_pairs, three_members};

/// Clients write through the first member while four others are added and removed. The current
/// leader is removed whenever it is not the first member.
#[test]
fn a_cluster_grows_to_five_and_shrinks_back_under_load() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 1, &[]);
    // The second member is added within the first second, before any idle checkpoint.
    let urls = vec![cluster.client_url(0); WRITERS];
    let load = Load::start(&urls, Vec::new());
    load.wait_for_new(WRITES);
    let mut present = vec![0];
    while present.len() < 5 {
        let joiner = add(&mut cluster, &present);
        present.push(joiner);
        load.wait_for_new(WRITES);
        assert_eq!(member_count(&cluster, joiner), present.len());
    }
    assert_same_hash(&cluster, &present);
    // The first member stays and ends up as the leader.
    while 1 < present.len() {
        let leading = leader(&cluster, &present);
        let removed = if leading == 0 { present[1] } else { leading };
        let removed_id = member_id(&cluster.client_url(removed));
        retry_rpc(&cluster.client_url(0), "Cluster.MemberRemove", &format!("ID: {removed_id}"));
        present.retain(|&member| member != removed);
        load.wait_for_new(WRITES);
        assert_stopped(&mut cluster, removed);
        assert_eq!(member_count(&cluster, 0), present.len());
    }
    let records = load.stop();
    verify(&cluster, &present, &records);
}

/// A wiped member has forgotten its votes and acknowledgements. It must refuse to start with its
/// old ID, and can only rejoin as a new member.
#[test]
fn a_member_that_lost_its_disk_comes_back_as_a_new_one() {
    let _guard = run_in_pairs();
    let mut cluster = three_members();
    let urls: Vec<String> = (0..3).map(|member| cluster.client_url(member)).collect();
    let load = Load::start(&urls[..2], Vec::new());
    load.wait_for_new(WRITES);
    let lost = 2;
    let lost_id = member_id(&urls[lost]);
    cluster.member(lost).kill();
    std::fs::remove_dir_all(cluster.member(lost).data_directory()).unwrap();
    cluster.member(lost).spawn();
    let refusal = cluster.member(lost).log().wait_for(ALREADY_BOOTSTRAPPED, REFUSAL_TIMEOUT);
    assert!(refusal.is_some(), "{}", cluster.member(lost).log().tail(5));
    let status = cluster.member(lost).wait_for_exit(REFUSAL_TIMEOUT);
    assert!(status.is_some_and(|status| !status.success()), "{status:?}");
    load.wait_for_new(WRITES);

    retry_rpc(&urls[0], "Cluster.MemberRemove", &format!("ID: {lost_id}"));
    let joiner = add(&mut cluster, &[0, 1]);
    assert_ne!(member_id(&cluster.client_url(joiner)), lost_id);
    load.wait_for_new(WRITES);
    let records = load.stop();
    verify(&cluster, &[0, 1, joiner], &records);
    assert_same_hash(&cluster, &[0, 1, joiner]);
}

/// Two of three members are lost. The survivor forces a new cluster with its data and adds members.
#[test]
fn members_can_be_added_after_force_new_cluster() {
    let _guard = run_in_pairs();
    let mut cluster = three_members();
    retry_rpc(&cluster.client_url(0), "KV.Put", r#"key: "kept" value: "1""#);
    assert_same_hash(&cluster, &[0, 1, 2]);
    (0..3).for_each(|member| cluster.member(member).kill());
    for is_forced in [true, false] {
        let survivor = cluster.member(0);
        survivor.add_flag(&format!("--force-new-cluster={is_forced}"));
        survivor.restart();
        assert_eq!(member_count(&cluster, 0), 1);
        cluster.member(0).kill();
    }
    cluster.member(0).restart();
    let second = add(&mut cluster, &[0]);
    let third = add(&mut cluster, &[0, second]);
    retry_rpc(&cluster.client_url(third), "KV.Put", r#"key: "new" value: "2""#);
    assert_same_hash(&cluster, &[0, second, third]);
    let kept = retry_rpc(&cluster.client_url(third), "KV.Range", r#"key: "kept""#);
    assert_eq!(number(&kept, "count"), 1);
    // A member of the old cluster cannot disturb the new one.
    cluster.member(1).spawn();
    retry_rpc(&cluster.client_url(0), "KV.Put", r#"key: "new" value: "3""#);
    assert_eq!(member_count(&cluster, third), 3);
}

#[test]
fn a_forced_member_takes_its_advertised_peer_url_unless_that_is_the_default() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 1, &[]);
    let (member, moved) = (cluster.member(0), "http://127.0.0.2:1");
    for (is_forced, advertised) in [(true, moved), (false, moved), (true, "http://localhost:2380")]
    {
        member.kill();
        member.add_flag(&format!("--force-new-cluster={is_forced}"));
        member.add_flag(&format!("--initial-advertise-peer-urls={advertised}"));
        member.restart();
        assert_eq!(member.log().contains("forced a new cluster"), is_forced);
        let listed = ctl(member).ok("member list");
        assert!(listed.contains(moved), "{listed}");
    }
}

/// Adds a member to the cluster and waits until it serves.
fn add(cluster: &mut Cluster, present: &[usize]) -> usize {
    add_candidate(cluster, present, cluster.candidate())
}

pub fn add_candidate(
    cluster: &mut Cluster,
    present: &[usize],
    candidate: kit::process::Member,
) -> usize {
    let urls = format!("peerURLs: {:?}", candidate.peer_url());
    let added = retry_rpc(&cluster.client_url(present[0]), "Cluster.MemberAdd", &urls);
    let joiner = cluster.join(present, candidate);
    cluster.member(joiner).wait_until_ready().unwrap();
    let wanted = id(&added, "member.ID");
    assert_eq!(member_id(&cluster.client_url(joiner)), wanted);
    joiner
}

fn member_count(cluster: &Cluster, through: usize) -> usize {
    let members =
        retry_rpc(&cluster.client_url(through), "Cluster.MemberList", "linearizable: true");
    assert!(0 <= number(&members, "header.revision"));
    list(&members, "members").len()
}

/// Asserts that a removed member exits, as etcd's does, and serves no requests.
fn assert_stopped(cluster: &mut Cluster, removed: usize) {
    let url = cluster.client_url(removed);
    let member: &mut Member = cluster.member(removed);
    let ended = member.wait_for_exit(EXIT_TIMEOUT);
    assert!(ended.is_some(), "a removed member still runs:\n{}", member.log().tail(10));
    assert!(rpc(&url, "KV.Put", r#"key: "late" value: "1""#).is_err());
}

const WRITERS: usize = 2;
/// How many acknowledged writes to wait for between two membership changes.
const WRITES: usize = 60;
/// The error of a member that has no data but finds its ID in the running cluster.
const ALREADY_BOOTSTRAPPED: &str = "has already been bootstrapped";
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(10);
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);
