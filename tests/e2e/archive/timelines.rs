//! What an archive does when the cluster's history is replaced under the same cluster ID.

use std::path::Path;
use std::process::Command;

use kit::archive::{Archive, EXACT, OFTEN, UNKNOWN_TTL, now_us};
use kit::blocking::Client;
use kit::process::{Member, Program, etcd_binary};
use kit::tool::Outcome;
use kit::wait::wait_for;
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb::{StatusRequest, StatusResponse};
use serde_json::json;

use crate::model::Model;
use crate::{RAISED_MIN, ctl, start, to_time};

/// Stops the member, replaces the directory `to` with a copy of `from`, and starts the member.
fn copy_while_stopped(member: &mut Member, from: &Path, to: &Path) {
    member.terminate();
    if to.exists() {
        std::fs::remove_dir_all(to).unwrap();
    }
    Outcome::checked(Command::new("cp").arg("-a").args([from, to])).succeeds();
    member.restart();
}

fn set_aside(member: &mut Member, archive: &Archive) {
    copy_while_stopped(member, &member.data_directory(), &archive.scratch("copy"));
}

fn put_back(member: &mut Member, archive: &Archive) {
    copy_while_stopped(member, &archive.scratch("copy"), &member.data_directory());
}

/// Both histories end with the same change at revision 4.
fn a_fork_begins_a_timeline(mut member: Member, reason: &str) {
    let archive = Archive::in_directory();
    let backup = archive.follow(&member, &[]);
    Client::of(&member).put("shared");
    set_aside(&mut member, &archive);
    let write = |member: &Member, key| {
        let client = Client::of(member);
        client.put(key);
        client.put("heartbeat");
        client.state()
    };
    let old = write(&member, "old");
    backup.catch_up("default", 0);
    let old_time = to_time(now_us());
    backup.stop();
    assert_eq!(archive.verified_ranges(), [(1, 4)]);

    put_back(&mut member, &archive);
    let (new, between) = (write(&member, "new"), to_time(now_us()));
    let backup = archive.follow(&member, &[]);
    assert!(backup.wait_for("beginning a new timeline").contains(reason));
    assert_eq!(backup.metric("timeline", "default", 0), Some(2.0));
    let new_time = to_time(now_us());
    backup.stop();
    let newest = write(&member, "newest");
    archive.follow(&member, &[]).stop();

    assert_eq!(archive.verified_ranges(), [(1, 4), (4, 6)]);
    assert_eq!(archive.survey("list")[0]["timelines"], json!(["1", "2"]));
    let listed =
        Outcome::checked(&mut archive.command("verify", &["--timeline=1"])).succeeds().stdout;
    assert!(listed.contains("revisions 1 to 4") && !listed.contains("4 to 6"), "{listed}");
    archive.try_restore(&["--to-revision=4"]).1.fails_with("give --timeline one of 1, 2");
    archive.try_restore(&["--latest", "--timeline=3"]).1.fails_with("has no timeline 3");
    archive.try_restore(&[&between]).1.fails_with("in timeline 1 ends at revision 4");
    for (flags, expected) in [
        (&["--latest"][..], &newest),
        (&["--to-revision=6"], &newest),
        (&["--to-revision=4", "--timeline=2"], &new),
        (&[&new_time], &new),
        (&["--latest", "--timeline=1"], &old),
        (&[&old_time], &old),
    ] {
        assert_eq!(Client::of(&archive.restore_exact(flags)).state(), *expected, "{flags:?}");
    }

    let _backup = archive.follow(&member, &["--retention=100ms"]);
    wait_for("the old timeline to expire", || {
        (archive.survey("list")[0]["timelines"] == json!(["2"])).then_some(())
    });
}

#[test]
fn a_fork_of_corestone_is_found_by_its_history_ids() {
    a_fork_begins_a_timeline(start(), "another leader wrote its revision 4");
}

#[test]
fn a_fork_of_etcd_is_found_by_its_keys() {
    let Some(etcd) = etcd_binary() else { return };
    a_fork_begins_a_timeline(Member::start(&Program::Etcd(etcd), &[]), "other keys at revision 4");
}

/// Clients write `rewritten` to the empty store before the backup sees it.
fn an_empty_start_is_not_restored_by_default(mut member: Member, rewritten: &[&str]) {
    let archive = Archive::in_directory();
    ["config", "order"].into_iter().for_each(|key| Client::of(&member).put(key));
    archive.follow(&member, &[]).stop();
    let old = Client::of(&member).state();
    member.kill();
    std::fs::remove_dir_all(member.data_directory()).unwrap();
    member.restart();
    rewritten.iter().for_each(|key| Client::of(&member).put(key));
    let backup = archive.follow(&member, &[]);
    Client::of(&member).put("later");
    backup.stop();

    let refusal = archive.try_restore(&["--latest"]).1.fails_with("began empty");
    assert!(refusal.stderr.contains("give --timeline 1 for the data from before"), "{refusal:?}");
    for (timeline, expected) in
        [("--timeline=1", old), ("--timeline=2", Client::of(&member).state())]
    {
        assert_eq!(Client::of(&archive.restore_exact(&["--latest", timeline])).state(), expected);
    }
}

#[test]
fn an_empty_start_of_corestone_needs_a_timeline() {
    an_empty_start_is_not_restored_by_default(start(), &[]);
    an_empty_start_is_not_restored_by_default(start(), &["config", "a", "b"]);
}

#[test]
fn an_empty_start_of_etcd_needs_a_timeline() {
    let Some(etcd) = etcd_binary() else { return };
    let member = Member::start(&Program::Etcd(etcd), &[]);
    an_empty_start_is_not_restored_by_default(member, &["a", "b", "c"]);
}

#[test]
fn a_restored_cluster_begins_a_timeline_and_another_cluster_is_refused() {
    let (mut member, archive) = (start(), Archive::in_directory());
    let backup = archive.follow(&member, &[]);
    Model::new("restored").write(&Client::of(&member), 9);
    backup.catch_up("default", 0);
    for flags in [&["--to-revision=5", EXACT, UNKNOWN_TTL][..], &["--latest", "--timeline=2"]] {
        // The same flags give the restored cluster the same ID.
        member.kill();
        std::fs::remove_dir_all(member.data_directory()).unwrap();
        let mut restore = archive.command("restore", flags);
        restore.args(["--initial-advertise-peer-urls", &member.peer_url(), "--data-dir"]);
        Outcome::checked(restore.arg(member.data_directory())).succeeds();
        member.restart();
        backup.catch_up("default", 0);
    }
    assert_eq!(backup.metric("gaps_total", "default", 0), Some(2.0));
    backup.stop();
    let raised = Client::of(&member).state();
    assert!(RAISED_MIN < raised.revision);
    assert_eq!(archive.verified_ranges(), [(1, 10), (5, 5), (raised.revision, raised.revision)]);
    assert_eq!(archive.state_at("--latest"), raised);
    let (before, other) = (archive.survey("verify"), start());
    assert_eq!(before[0]["timelines"], json!(["1", "2", "3"]));
    archive.spawn(&other, &[OFTEN]).fails_with("is the archive of cluster");
    assert_eq!(archive.survey("verify"), before);
    std::fs::remove_file(archive.directory().join("corestone-archive.json")).unwrap();
    archive.spawn(&other, &[OFTEN]).fails_with("is the archive of cluster");
}

#[test]
fn a_shard_that_lost_nothing_changes_the_timeline_with_the_others() {
    let (mut member, archive) = (start(), Archive::in_directory());
    let write = |member: &Member, count| {
        (0..count)
            .for_each(|key| drop(ctl(member).ok(&format!("--keyspace users put {key} {count}"))));
    };
    let back_up = |member: &Member| {
        let backup = archive.follow(member, &[]);
        (0..2).for_each(|shard| backup.catch_up("users", shard));
        backup.stop();
    };
    let states = |member: &Member, name: &str| {
        [0, 1].map(|it| Client::at(member.client_url(), Some(&format!("{name}/{it}"))).state())
    };
    ctl(&member).ok("keyspace create users --shards 2");
    write(&member, 6);
    set_aside(&mut member, &archive);
    write(&member, 1);
    back_up(&member);
    let old = states(&member, "users");
    put_back(&mut member, &archive);
    write(&member, 7);
    back_up(&member);
    let new = states(&member, "users");
    assert!(old[0] != new[0] && old[1] != new[1]);
    for (name, flags, expected) in [("old", &["--timeline=1"][..], old), ("new", &[], new)] {
        let directory = archive.save(name, &[&["--keyspace=users", "--latest"], flags].concat());
        ctl(&member).ok(&format!("keyspace restore {name} {} {EXACT}", directory.display()));
        assert_eq!(states(&member, name), expected);
    }
}

#[test]
fn a_keyspace_that_gets_an_old_id_begins_a_timeline() {
    let (mut member, archive) = (start(), Archive::in_directory());
    set_aside(&mut member, &archive);
    for shards in [1, 1, 2] {
        put_back(&mut member, &archive);
        // An ID comes from the position in the log.
        let client = Client::of(&member);
        while client.call::<StatusResponse>(Method::Status, StatusRequest {}).raft_index < 60 {
            client.put("filler");
        }
        ctl(&member).ok(&format!("keyspace create orders --shards {shards}"));
        ctl(&member).ok("--keyspace orders put same change");
        let backup = archive.follow(&member, &[]);
        (0..shards).for_each(|shard| backup.catch_up("orders", shard));
        backup.stop();
    }
    let timelines: Vec<_> =
        archive.survey("verify")[1..].iter().map(|it| it["timelines"].clone()).collect();
    assert_eq!(timelines, [json!(["1", "2"]), json!(["3"]), json!(["3"])]);
    assert!(archive.save("new", &["--keyspace=orders", "--latest"]).is_dir());
    assert!(archive.save("old", &["--keyspace=orders", "--latest", "--timeline=2"]).is_file());
}
