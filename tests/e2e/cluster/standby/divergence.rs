//! Tests that a standby stops, and keeps its data, when its source comes back with another history
//! under the same cluster ID, and that it goes on when the history is the same.

use std::path::Path;
use std::process::Command;

use kit::fields::list;
use kit::process::{Cluster, Program, corestone_binary, etcd_3_4_binary};
use prost_reflect::DynamicMessage;

use super::copying::{SMALL_QUOTA, kill_and_raise_quota, put_megabytes, wait_for_full_store};
use super::{
    ALL_KEYS, assert_probe, assert_refused, compact, contents, crash, ctl, ctl_json,
    for_each_source, get, head, put, revision_of, start_source, start_standby, urls,
    wait_for_refusal,
};
use crate::query::{retry_rpc, rpc};
use crate::{run_exclusively, run_in_pairs};

const EXACT: [&str; 1] = ["--bump-revision=0"];
const BUMP: [&str; 2] = ["--bump-revision=1000000", "--mark-compacted"];

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Saves a backup of the source, through a standby that has caught up with it.
fn save(standby: &Cluster, file: &Path) {
    head(&standby.client_url(0));
    ctl(&standby.members()[0], &format!("snapshot save {}", file.display())).unwrap();
}

/// Replaces the source by a cluster with the same flags, and so the same ID.
fn restore(source: &mut Cluster, file: &Path, flags: &[&str]) {
    let member = source.member(0);
    member.kill();
    std::fs::remove_dir_all(member.data_directory()).unwrap();
    let mut command = match member.program() {
        Program::Etcd(path) => Command::new(path.with_file_name("etcdutl")),
        Program::Corestone(_) => Command::new(corestone_binary()),
    };
    command.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(member.data_directory());
    command.args(["--name", member.name(), "--initial-cluster", &member.initial_cluster_entry()]);
    run(command.args(["--initial-advertise-peer-urls", &member.peer_url()]).args(flags));
    member.restart();
}

/// Replaces the source by an empty cluster with the same ID.
fn rebuild(source: &mut Cluster) {
    source.member(0).kill();
    std::fs::remove_dir_all(source.member(0).data_directory()).unwrap();
    source.member(0).restart();
}

fn assert_stopped(standby: &Cluster, kept: &(i64, Vec<DynamicMessage>)) {
    for member in standby.members() {
        let url = member.client_url();
        assert!(rpc(&url, "KV.Range", ALL_KEYS).is_err());
        wait_for_refusal(member, "follow status --no-hash", "State: diverged");
        assert_refused(ctl(member, "follow promote --fence"), "the source has another history");
        assert_probe(&url, "/readyz", 503, "another history");
        let served = retry_rpc(&url, "KV.Range", &format!("{ALL_KEYS} serializable: true"));
        assert!((revision_of(&served), list(&served, "kvs")) == *kept, "the keys have changed");
    }
}

#[test]
fn a_restored_source_that_has_passed_the_standby_stops_it() {
    let _guard = run_in_pairs();
    for_each_source(|program| {
        for (flags, is_compacted) in [(&EXACT[..], false), (&EXACT, true), (&BUMP, false)] {
            let (mut source, directory) = (start_source(program, 1), tempfile::tempdir().unwrap());
            let (url, file) = (source.client_url(0), directory.path().join("old.db"));
            let mut standby = start_standby(&source, 1, &[]);
            put(&url, "early", "");
            save(&standby, &file);
            put(&url, "lost", "");
            put(&url, "heartbeat", "");
            let kept = contents(&standby.client_url(0));

            standby.members()[0].pause();
            restore(&mut source, &file, flags);
            let last = ["other", "heartbeat", "a", "b"].map(|key| put(&url, key, ""))[3];
            if is_compacted {
                compact(&url, last);
            }
            standby.members()[0].resume();
            assert_stopped(&standby, &kept);

            source.member(0).kill();
            crash(&mut standby, &[0]);
            assert_stopped(&standby, &kept);
            let exactly = "follow promote --force --bump-revision=0";
            assert_refused(ctl(&standby.members()[0], exactly), "cannot keep its revision");
            ctl(&standby.members()[0], "follow promote --force").unwrap();
            assert!(contents(&standby.client_url(0)).1 == kept.1, "the keys have changed");
        }
    });
}

#[test]
fn every_member_remembers_a_source_that_was_behind() {
    let _guard = run_exclusively();
    for_each_source(|program| {
        let mut source = start_source(program, 1);
        let (mut standby, url) = (start_standby(&source, 3, &[]), source.client_url(0));
        put(&url, "k", "");
        let kept = urls(&standby).iter().map(|url| contents(url)).collect::<Vec<_>>().remove(0);
        standby.member(2).kill();
        rebuild(&mut source);
        wait_for_refusal(&standby.members()[0], "follow status", "was behind the standby's");
        assert_probe(&standby.client_url(0), "/health", 503, "another history");
        // No comparison could find a difference after this.
        put(&url, "k", "");
        standby.member(2).restart();
        crash(&mut standby, &[0, 1, 2]);
        assert_stopped(&standby, &kept);
    });
}

#[test]
fn a_source_that_has_lost_a_compaction_stops_an_interrupted_load() {
    let _guard = run_in_pairs();
    for_each_source(|program| {
        let mut source = start_source(program, 1);
        let url = source.client_url(0);
        put_megabytes(&url, "large/");
        let compacted = put(&url, "k", "");
        compact(&url, compacted);
        let mut standby = start_standby(&source, 1, &[SMALL_QUOTA]);
        wait_for_full_store(&standby);
        kill_and_raise_quota(&mut standby);

        rebuild(&mut source);
        while put(&url, "other", "") <= compacted {}
        standby.member(0).restart();
        wait_for_refusal(&standby.members()[0], "follow status", "State: diverged");
        assert_refused(ctl(&standby.members()[0], "follow status"), "another history");
    });
}

#[test]
fn a_source_that_was_restored_without_a_loss_is_followed_and_replaced() {
    let _guard = run_in_pairs();
    for_each_source(|program| {
        let (mut source, directory) = (start_source(program, 1), tempfile::tempdir().unwrap());
        let (standby, url) = (start_standby(&source, 1, &[]), source.client_url(0));
        for (name, flags) in [("exact", &EXACT[..]), ("bumped", &BUMP)] {
            put(&url, name, "before");
            save(&standby, &directory.path().join(name));
            restore(&mut source, &directory.path().join(name), flags);
            put(&url, &format!("{name} later"), "");
            assert!(contents(&standby.client_url(0)) == contents(&url), "the keys differ");
        }
        compact(&url, put(&url, "last", ""));
        let promoted = ctl_json(&standby.members()[0], "follow promote --fence");
        assert_eq!(promoted["comparison"]["is_equal"], true);
    });
}

#[test]
fn a_deletion_at_the_compact_revision_of_an_old_etcd_is_not_missed() {
    let Some(etcd) = etcd_3_4_binary() else { return };
    let _guard = run_in_pairs();
    let source = start_source(&Program::Etcd(etcd), 1);
    let (mut standby, url) = (start_standby(&source, 1, &[]), source.client_url(0));
    put(&url, "old", "v");
    assert!(get(&standby.client_url(0), "old").is_some());
    standby.member(0).kill();
    let rename =
        r#"success { request_put { key: "new" } } success { request_delete_range { key: "old" } }"#;
    let revision = revision_of(&retry_rpc(&url, "KV.Txn", rename));
    retry_rpc(&url, "KV.Compact", &format!("revision: {revision} physical: true"));
    standby.member(0).restart();
    assert!(contents(&standby.client_url(0)) == contents(&url), "the keys differ");
}
