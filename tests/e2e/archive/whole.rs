//! Restores every keyspace of an archive with its settings.

use kit::archive::{Archive, EXACT, OFTEN, now_us, unstarted};
use kit::process::Member;
use kit::tool::Outcome;
use kit::wait::wait_for;

use crate::{ctl, start, to_time};

/// The settings of all keyspaces, without the IDs and what a member measures.
fn settings_of(member: &Member, names: &[&str]) -> Vec<String> {
    let of = |name| {
        let json = |words: String| -> serde_json::Value {
            serde_json::from_str(&ctl(member).ok(&format!("{words} -w json"))).unwrap()
        };
        let status = json(format!("keyspace status {name}"));
        let limits = status["limits"].as_array().unwrap().iter().filter(|it| !it["max"].is_null());
        let limits = Vec::from_iter(limits.map(|it| format!("{} {}", it["limit"], it["max"])));
        let list = ctl(member).ok("keyspace list");
        let row = list.lines().find(|it| it.starts_with(name)).unwrap().to_owned();
        format!("{:?} {limits:?}", Vec::from_iter(row.split(", ").skip(2).take(2)))
    };
    names.iter().copied().map(of).collect()
}

#[test]
fn every_keyspace_comes_back_after_an_empty_start() {
    let (mut member, archive) = (start(), Archive::in_directory());
    for words in ["put key value", "keyspace create users --shards=2", "--keyspace=users put a b"] {
        ctl(&member).ok(words);
    }
    let backup = archive.follow(&member, &[]);
    (0..2).for_each(|shard| backup.catch_up("users", shard));
    member.kill();
    std::fs::remove_dir_all(member.data_directory()).unwrap();
    member.restart();
    backup.wait_for("beginning a new timeline");
    backup.wait_for("the keyspace was dropped");
    backup.catch_up("default", 0);
    backup.stop();

    let mut latest = archive.command("restore", &["--latest", "--all", "--output"]);
    let refusal = Outcome::checked(latest.arg(archive.scratch("latest"))).fails_with("began empty");
    let time = refusal.stderr.split("ends at ").nth(1).unwrap().split(',').next().unwrap();
    let directory = archive.save("before", &["--all", &format!("--to-time={time}")]);
    for (name, key, expected) in [("default", "key", "key\nvalue\n"), ("users", "a", "a\nb\n")] {
        ctl(&member).ok(&format!("keyspace restore old-{name} {}", directory.join(name).display()));
        assert_eq!(ctl(&member).ok(&format!("--keyspace=old-{name} get {key}")), expected);
    }
}

#[test]
fn a_keyspace_that_was_created_while_the_backup_was_stopped_is_not_left_out_in_silence() {
    let (member, archive) = (start(), Archive::in_directory());
    let backup = archive.follow(&member, &[]);
    let before = to_time(now_us());
    backup.catch_up("default", 0);
    backup.stop();
    ctl(&member).ok("keyspace create orders");
    ctl(&member).ok("--keyspace=orders put order paid");
    let stopped = to_time(now_us());
    let backup = archive.follow(&member, &[]);
    backup.catch_up("orders", 0);
    backup.stop();

    assert!(!archive.save("before", &["--all", &before]).join("orders").exists());
    let mut restore = archive.command("restore", &[&stopped, "--all", "--output"]);
    Outcome::checked(restore.arg(archive.scratch("stopped"))).fails_with("but lacks orders");
    assert!(archive.scratch("stopped").join("default").exists());
}

#[test]
fn a_keyspace_that_the_backup_missed_while_it_ran_is_not_left_out_in_silence() {
    let (member, archives) = (start(), [(); 2].map(|()| Archive::in_directory()));
    let partial = archives[0].follow(&member, &["--keyspace=default"]);
    let frozen = archives[1].follow(&member, &[]);
    let moment = frozen.paused(|| {
        ctl(&member).ok("keyspace create orders");
        // A restore to a time may lack the changes of the last 5 s.
        let moment_us = now_us() + 5_000_000;
        wait_for("the moment", || (moment_us < now_us()).then_some(()));
        to_time(moment_us)
    });
    partial.catch_up("default", 0);
    partial.stop();
    for (archive, backup) in archives.iter().zip([archives[0].follow(&member, &[]), frozen]) {
        ["default", "orders"].into_iter().for_each(|name| backup.catch_up(name, 0));
        backup.stop();
        let mut restore = archive.command("restore", &[&moment, "--all", "--output"]);
        Outcome::checked(restore.arg(archive.scratch("all"))).fails_with("but lacks orders");
    }
}

/// What a restore of every keyspace at the archive's end prints.
fn save_latest(archive: &Archive) -> Outcome {
    let mut latest = archive.command("restore", &["--latest", "--all", "--output"]);
    Outcome::checked(latest.arg(archive.scratch("latest"))).succeeds()
}

#[test]
fn a_keyspace_that_was_lost_with_its_cluster_is_not_taken_for_a_dropped_one() {
    let (mut member, archive) = (start(), Archive::in_directory());
    ctl(&member).ok("keyspace create users");
    ctl(&member).ok("--keyspace=users put a b");
    let backup = archive.follow(&member, &[]);
    ["default", "users"].into_iter().for_each(|name| backup.catch_up(name, 0));
    member.kill();
    std::fs::remove_dir_all(member.data_directory()).unwrap();
    member.restart();
    backup.wait_for("the keyspace was dropped");
    backup.catch_up("default", 0);
    backup.stop();

    assert!(save_latest(&archive).stderr.contains("keyspace users ends before that moment"));
    let directory = archive.scratch("latest").join("users");
    ctl(&member).ok(&format!("keyspace restore users {}", directory.display()));
    assert_eq!(ctl(&member).ok("--keyspace=users get a"), "a\nb\n");
}

#[test]
fn the_keyspaces_of_two_backups_in_one_archive_all_come_back() {
    let (member, archive) = (start(), Archive::in_directory());
    ["a", "b"]
        .into_iter()
        .for_each(|name| drop(ctl(&member).ok(&format!("keyspace create {name}"))));
    let first = archive.follow(&member, &["--keyspace=default,a"]);
    first.catch_up("a", 0);
    let second = archive.spawn(&member, &[OFTEN, "--keyspace=b"]);
    second.catch_up("b", 0);
    first.stop();
    second.stop();
    let saved = save_latest(&archive);
    assert!(saved.stdout.contains("keyspaces a, b, default in"), "{saved:?}");
}

#[test]
fn every_keyspace_comes_back_with_the_settings_of_the_moment() {
    let (member, archive) = (start(), Archive::in_directory());
    for words in [
        "keyspace create orders --quota-backend-bytes=64MiB --auto-compaction-retention=1h --max-keys=500",
        "keyspace create users --shards=2 --max-watches=7",
        "keyspace update default --max-leases=90",
        "--keyspace=orders put order paid",
        "--keyspace=users put user known",
    ] {
        ctl(&member).ok(words);
    }
    let names = ["default", "orders", "users"];
    let expected = settings_of(&member, &names);
    let backup = archive.follow(&member, &[]);
    let catch_up =
        |groups: &[(&str, u16)]| groups.iter().for_each(|it| backup.catch_up(it.0, it.1));
    catch_up(&[("orders", 0), ("users", 0), ("users", 1)]);
    let wait_for_warning = |text: &str| {
        wait_for(text, || {
            let said = archive.try_restore(&["--keyspace=orders", "--latest"]).1.succeeds().stderr;
            (said.contains("had settings that this result lacks") && said.contains(text))
                .then_some(())
        });
    };
    wait_for_warning(r#""keys":500"#);
    let before = to_time(now_us());
    ctl(&member).ok("keyspace update orders --max-keys=2");
    wait_for_warning(r#""keys":2"#);
    ctl(&member).ok("keyspace drop --yes orders");
    ctl(&member).ok("keyspace create later");
    catch_up(&[("later", 0)]);
    backup.stop();

    let latest = save_latest(&archive);
    assert!(latest.stdout.contains("keyspaces default, later, users in"), "{latest:?}");
    assert!(latest.stderr.contains("did not follow orders"), "{latest:?}");

    let (directory, mut restored) = (archive.save("before", &[&before, "--all"]), unstarted());
    let mut command = kit::archive::corestone();
    command.args(["snapshot", "restore", EXACT]).arg(&directory);
    command.args(["--initial-advertise-peer-urls", &restored.peer_url(), "--data-dir"]);
    Outcome::checked(command.arg(restored.data_directory())).succeeds();
    restored.restart();
    ctl(&restored).ok(&format!("keyspace restore --all {}", directory.display()));
    assert_eq!(settings_of(&restored, &names), expected);
    assert!(!ctl(&restored).ok("keyspace list").contains("later"));
    assert_eq!(ctl(&restored).ok("--keyspace=orders get order"), "order\npaid\n");
    assert_eq!(ctl(&restored).ok("--keyspace=users get user"), "user\nknown\n");
}
