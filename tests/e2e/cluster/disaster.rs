//! Tests disaster recovery: data directories that are rolled back to an old copy, wiped, or
//! restarted with `--force-new-cluster`.

use std::path::{Path, PathBuf};
use std::process::Command;

use ::tests::process::Cluster;

use crate::ask::{assert_equal, insist, leader, member_id, without};
use crate::load::{Load, verify};
use crate::read::number;
use crate::{PATIENCE, alone, three};

const ALL: [usize; 3] = [0, 1, 2];

fn copy(from: &Path, to: &Path) {
    assert!(
        Command::new("cp")
            .args(["-a", "--sparse=always"])
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
}

/// Stops a member for a copy of its directory, and starts it again.
fn take_copy(cluster: &mut Cluster, number: usize) -> PathBuf {
    let member = cluster.member(number);
    let saved = member.data_directory().with_file_name("copy");
    member.terminate();
    copy(&member.data_directory(), &saved);
    member.restart();
    saved
}

fn put_back(cluster: &mut Cluster, number: usize, saved: &Path) {
    let directory = cluster.member(number).data_directory();
    std::fs::remove_dir_all(&directory).unwrap();
    copy(saved, &directory);
}

#[test]
fn a_member_that_is_put_back_under_load_catches_up() {
    let _turn = alone();
    let mut cluster = three();
    let urls: Vec<String> = ALL.iter().map(|number| cluster.client_url(*number)).collect();
    let load = Load::start(&urls, Vec::new());
    let saved = take_copy(&mut cluster, 1);
    // Roll back to the same copy twice: the second rollback must be detected too.
    for _ in 0..2 {
        load.wait_for_new(200);
        cluster.member(1).kill();
        put_back(&mut cluster, 1, &saved);
        cluster.member(1).restart();
        let log = cluster.member(1).log();
        assert!(log.contains("older than a peer remembers") && log.contains("votes again"));
    }
    cluster.member(0).kill();
    load.wait_for_new(200);
    cluster.member(0).restart();
    verify(&cluster, &ALL, &load.stop());
    assert_equal(&cluster, &ALL);
}

#[test]
fn a_cluster_whose_directories_are_all_put_back_recovers() {
    let _turn = alone();
    let mut cluster = three();
    let saved = ALL.map(|member| {
        insist(&cluster.client_url(member), "KV.Put", &format!(r#"key: "k{member}""#));
        take_copy(&mut cluster, member)
    });
    insist(&cluster.client_url(0), "KV.Put", r#"key: "k-after-the-copies""#);
    for member in ALL {
        cluster.member(member).kill();
        put_back(&mut cluster, member, &saved[member]);
    }
    ALL.iter().for_each(|member| cluster.member(*member).spawn());
    ALL.iter().for_each(|member| cluster.member(*member).wait_until_ready().unwrap());
    let keys = insist(&cluster.client_url(0), "KV.Range", r#"key: "k" range_end: "l""#);
    assert_eq!(number(&keys, "count"), 3, "the newest copy has three keys");
    insist(&cluster.client_url(1), "KV.Put", r#"key: "new""#);
    assert_equal(&cluster, &ALL);
}

#[test]
fn a_wiped_member_ends_with_the_remedy_at_every_start() {
    let _turn = alone();
    let mut cluster = three();
    let id = member_id(&cluster.client_url(2));
    let all: Vec<String> =
        cluster.members().iter().map(|member| member.in_initial_cluster()).collect();
    let member = cluster.member(2);
    member.kill();
    std::fs::remove_dir_all(member.data_directory()).unwrap();
    member.change_cluster(&all.join(","), true);
    for _ in 0..2 {
        member.spawn();
        assert!(member.wait_until_ended(PATIENCE).is_some_and(|status| !status.success()));
        assert!(member.log().wait_for(&format!("member remove {id:x}"), PATIENCE).is_some());
    }
    insist(&cluster.client_url(0), "KV.Put", r#"key: "the others go on""#);
}

#[test]
fn a_removed_member_can_be_forced_and_restarted() {
    let _turn = alone();
    let mut cluster = three();
    let removed = leader(&cluster, &ALL);
    let url = cluster.client_url(removed);
    insist(&url, "KV.Put", r#"key: "kept""#);
    insist(&url, "Cluster.MemberRemove", &format!("ID: {}", member_id(&url)));
    cluster.member(removed).wait_until_ended(PATIENCE).expect("a removed member ends");
    without(&ALL, removed).into_iter().for_each(|other| cluster.member(other).kill());
    let member = cluster.member(removed);
    for flag in ["--force-new-cluster=true", "--force-new-cluster=false"] {
        member.add_flag(flag);
        member.restart();
        assert_eq!(number(&insist(&url, "KV.Range", r#"key: "kept""#), "count"), 1);
        insist(&url, "KV.Put", r#"key: "forced""#);
        member.kill();
    }
}
