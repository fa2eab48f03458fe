//! Tests disaster recovery: data directories that are rolled back to an old copy, wiped, or
//! restarted with `--force-new-cluster`.

use std::path::{Path, PathBuf};
use std::process::Command;

use kit::fields::number;
use kit::process::Cluster;

use crate::load::{Load, verify};
use crate::query::{assert_same_hash, leader, member_id, retry_rpc, without};
use crate::{TIMEOUT, run_in_pairs, three_members};

const ALL: [usize; 3] = [0, 1, 2];

pub fn copy(from: &Path, to: &Path) {
    assert!(
        Command::new("cp")
            .args(["-a", "--sparse=always"])
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
}

/// Stops a member, copies its data directory, and restarts it. Returns the path of the copy.
fn take_copy(cluster: &mut Cluster, number: usize) -> PathBuf {
    let member = cluster.member(number);
    let saved = member.data_directory().with_file_name("copy");
    member.terminate();
    copy(&member.data_directory(), &saved);
    member.restart();
    saved
}

fn roll_back(cluster: &mut Cluster, number: usize, saved: &Path) {
    let directory = cluster.member(number).data_directory();
    std::fs::remove_dir_all(&directory).unwrap();
    copy(saved, &directory);
}

#[test]
fn a_member_rolled_back_under_load_catches_up() {
    let _guard = run_in_pairs();
    let mut cluster = three_members();
    let urls: Vec<String> = ALL.iter().map(|number| cluster.client_url(*number)).collect();
    let load = Load::start(&urls, Vec::new());
    let saved = take_copy(&mut cluster, 1);
    // Roll back to the same copy twice: the second rollback must be detected too.
    for _ in 0..2 {
        load.wait_for_new(200);
        cluster.member(1).kill();
        roll_back(&mut cluster, 1, &saved);
        cluster.member(1).restart();
        let log = cluster.member(1).log();
        assert!(log.contains("older than a peer remembers") && log.contains("votes again"));
    }
    cluster.member(0).kill();
    load.wait_for_new(200);
    cluster.member(0).restart();
    verify(&cluster, &ALL, &load.stop());
    assert_same_hash(&cluster, &ALL);
}

#[test]
fn a_cluster_with_every_directory_rolled_back_recovers() {
    let _guard = run_in_pairs();
    let mut cluster = three_members();
    let saved = ALL.map(|member| {
        retry_rpc(&cluster.client_url(member), "KV.Put", &format!(r#"key: "k{member}""#));
        take_copy(&mut cluster, member)
    });
    retry_rpc(&cluster.client_url(0), "KV.Put", r#"key: "k-after-the-copies""#);
    for member in ALL {
        cluster.member(member).kill();
        roll_back(&mut cluster, member, &saved[member]);
    }
    ALL.iter().for_each(|member| cluster.member(*member).spawn());
    ALL.iter().for_each(|member| cluster.member(*member).wait_until_ready().unwrap());
    let keys = retry_rpc(&cluster.client_url(0), "KV.Range", r#"key: "k" range_end: "l""#);
    assert_eq!(number(&keys, "count"), 3, "the newest copy has three keys");
    retry_rpc(&cluster.client_url(1), "KV.Put", r#"key: "new""#);
    assert_same_hash(&cluster, &ALL);
}

#[test]
fn a_wiped_member_exits_and_logs_the_remedy_at_every_start() {
    let _guard = run_in_pairs();
    let mut cluster = three_members();
    let id = member_id(&cluster.client_url(2));
    let all: Vec<String> =
        cluster.members().iter().map(|member| member.initial_cluster_entry()).collect();
    let member = cluster.member(2);
    member.kill();
    std::fs::remove_dir_all(member.data_directory()).unwrap();
    member.set_initial_cluster(&all.join(","), true);
    for _ in 0..2 {
        member.spawn();
        assert!(member.wait_for_exit(TIMEOUT).is_some_and(|status| !status.success()));
        assert!(member.log().wait_for(&format!("member remove {id:x}"), TIMEOUT).is_some());
    }
    retry_rpc(&cluster.client_url(0), "KV.Put", r#"key: "the others go on""#);
}

#[test]
fn a_removed_member_can_be_forced_and_restarted() {
    let _guard = run_in_pairs();
    let mut cluster = three_members();
    let removed = leader(&cluster, &ALL);
    let url = cluster.client_url(removed);
    retry_rpc(&url, "KV.Put", r#"key: "kept""#);
    retry_rpc(&url, "Cluster.MemberRemove", &format!("ID: {}", member_id(&url)));
    cluster.member(removed).wait_for_exit(TIMEOUT).expect("a removed member exits");
    without(&ALL, removed).into_iter().for_each(|other| cluster.member(other).kill());
    let member = cluster.member(removed);
    for flag in ["--force-new-cluster=true", "--force-new-cluster=false"] {
        member.add_flag(flag);
        member.restart();
        assert_eq!(number(&retry_rpc(&url, "KV.Range", r#"key: "kept""#), "count"), 1);
        retry_rpc(&url, "KV.Put", r#"key: "forced""#);
        member.kill();
    }
}
