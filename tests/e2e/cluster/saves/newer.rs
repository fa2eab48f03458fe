//! A backup does not replace a newer one of its store, and replaces any other file unless it is empty.

use std::fs;
use std::process::Command;

use kit::process::{Cluster, Member, etcd};
use kit::tool::{Tool, endpoint_of};

use super::{FLAGS, path, released, restored, start};
use crate::query::ctl;
use crate::{corestone, run_in_pairs};

fn revision_of(file: &str) -> i64 {
    let status = Tool::corestone().ok(&format!("snapshot status {file} -w json"));
    status.parse::<serde_json::Value>().unwrap()["revision"].as_i64().unwrap()
}

#[test]
fn a_member_without_a_quorum_saves_beside_a_newer_backup() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::start(&corestone(), 3, FLAGS);
    let [behind, current] = [0, 1].map(|number| ctl(&cluster.members()[number]));
    let [own, older] = ["own.db", "older.db"].map(|name| path(&cluster.members()[0], name));
    behind.ok("put early 1");
    cluster.member(0).pause();
    // Their open connections would still deliver the next write to the paused member.
    [1, 2].into_iter().for_each(|number| cluster.member(number).kill());
    [1, 2].into_iter().for_each(|number| cluster.member(number).spawn());
    cluster.member(1).wait_until_ready().unwrap();
    current.ok("put late 2");
    current.ok(&format!("snapshot save {own}"));
    // The last release writes no label.
    let unlabelled = released(&current).map(|ctl| ctl.ok(&format!("snapshot save {older}")));
    [1, 2].into_iter().for_each(|number| cluster.member(number).kill());
    cluster.member(0).resume();

    for file in [own].into_iter().chain(unlabelled.map(|_| older)) {
        let (newer, beside) = (fs::read(&file).unwrap(), format!("{file}.revision-2"));
        behind.fails(&format!("snapshot save {file}"), 5, &format!("is saved at {beside}."));
        assert!(fs::read(&file).unwrap() == newer);
        assert_eq!(revision_of(&beside), 2);
    }
}

#[test]
fn a_store_that_was_put_back_does_not_replace_a_backup_with_later_users() {
    let (_guard, mut member) = (run_in_pairs(), start());
    let (data, copy, file) =
        (member.data_directory(), path(&member, "copy"), path(&member, "a.db"));
    let (ctl, save) = (ctl(&member), format!("snapshot save {file}"));
    ctl.ok("put key value");
    member.terminate();
    assert!(Command::new("cp").arg("-a").arg(&data).arg(&copy).status().unwrap().success());
    member.restart();
    (0..5).for_each(|user| drop(ctl.ok(&format!("user add {user} --no-password"))));
    ctl.ok(&save);
    member.kill();
    fs::remove_dir_all(&data).unwrap();
    fs::rename(copy, data).unwrap();
    member.restart();
    ctl.fails(&save, 5, "because it is a newer backup");

    // A file that fails its checksum is not worth keeping.
    let mut bytes = fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&file, bytes).unwrap();
    ctl.ok(&save);
}

#[test]
fn another_store_replaces_the_file_without_a_word_unless_it_is_empty() {
    let (_guard, member) = (run_in_pairs(), start());
    let [early, file, pipe] = ["early.db", "a.db", "pipe"].map(|name| path(&member, name));
    let save = |at: &Member| {
        let saved = Tool::ctl_at(&endpoint_of(at)).run(&format!("snapshot save {file}"));
        assert_eq!(saved.succeeds().stderr, "");
        revision_of(&file)
    };
    ctl(&member).ok("put key 1");
    ctl(&member).ok(&format!("snapshot save {early}"));
    (2..5).for_each(|value| drop(ctl(&member).ok(&format!("put key {value}"))));
    let new = start();
    save(&member);
    ctl(&new).fails(&format!("snapshot save {file}"), 5, "because it is a newer backup");
    assert_eq!(revision_of(&file), 5, "an empty store has replaced the backup");
    ctl(&new).ok("put key other");
    let mut others = vec![(restored(&format!("{early} --bump-revision=0")), 2), (new, 2)];
    others.extend(etcd().map(|etcd| (Member::start(&etcd, &[]), 0)));
    for (other, revision) in others {
        assert_eq!([save(&member), save(&member), save(&other)], [5, 5, revision]);
    }
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    ctl(&member).fails(&format!("snapshot save {pipe}"), 5, "not a regular file");
}
