//! What happens to an archive when the backup process is killed, falls behind a compaction, meets
//! another process, or outlives the retention.

use std::time::Duration;

use kit::archive::{Archive, UNKNOWN_TTL, now_us, revisions_in};
use kit::blocking::Client;
use kit::process::Cluster;
use kit::random;
use kit::tool::{CORESTONE, endpoint_of};
use kit::wait::wait_for;

use crate::model::Model;
use crate::{start, to_time};

#[test]
fn a_kill_loses_at_most_five_seconds_with_the_default_settings() {
    let (member, archive) = (start(), Archive::in_directory());
    let (client, mut model) = (Client::of(&member), Model::new("kill"));
    let backup = archive.spawn(&member, &[]);
    backup.wait_for("added a base");
    let kill_us = now_us() + model.random_between(5_500_000, 7_500_000);
    while now_us() < kill_us {
        model.write(&client, 1);
        // This sets the rate of the writes.
        std::thread::sleep(Duration::from_millis(20));
    }
    drop(backup);
    let archived = archive.verified_ranges()[0].1;
    assert!(model.acknowledged_by(kill_us - 5_000_000) <= archived);
    model.check(&archive.state_at("--latest"), archived);
    archive.follow(&member, &[]).stop();
    assert_eq!(archive.verified_ranges(), [(1, model.now.revision)]);
}

#[test]
fn kills_at_random_moments_leave_no_gap() {
    let (member, archive) = (start(), Archive::in_directory());
    let (client, mut model) = (Client::of(&member), Model::new("kills"));
    drop(archive.follow(&member, &[]));
    for _ in 0..20 {
        let backup = archive.spawn(&member, &["--flush-interval=10ms", "--base-interval=1ms"]);
        backup.wait_for("started the continuous backup");
        let duration = random::duration_below(&mut model.random, Duration::from_millis(100));
        let kill_us = now_us() + duration.as_micros() as i64;
        while now_us() < kill_us {
            model.write(&client, 1);
        }
    }
    archive.follow(&member, &[]).stop();
    assert_eq!(archive.verified_ranges(), [(1, model.now.revision)]);
    for _ in 0..4 {
        let revision = model.random_between(1, model.now.revision);
        model.check(&archive.state_at_revision(revision), revision);
    }
}

#[test]
fn the_backup_outlasts_the_member_that_it_follows() {
    let (mut cluster, archive) =
        (Cluster::start(&CORESTONE, 3, &["--cores=1"]), Archive::in_directory());
    let others = format!(
        "--endpoints={},{}",
        endpoint_of(&cluster.members()[0]),
        endpoint_of(&cluster.members()[1])
    );
    let backup = archive.follow(&cluster.members()[2], &[&others]);
    let line = backup.wait_for("following the keyspace");
    let followed = cluster.members().iter().position(|it| line.contains(&endpoint_of(it))).unwrap();
    let (client, mut model) =
        (Client::of(&cluster.members()[(followed + 1) % 3]), Model::new("failover"));
    model.write(&client, 20);
    cluster.member(followed).kill();
    // It catches up only once the others have a leader.
    backup.catch_up("default", 0);
    model.write(&client, 20);
    backup.stop();
    assert_eq!(archive.verified_ranges(), [(1, model.now.revision)]);
    model.check(&archive.state_at("--latest"), model.now.revision);
}

#[test]
fn a_compaction_past_the_archive_leaves_a_gap_that_is_shown() {
    let (member, archive) = (start(), Archive::in_directory());
    let (client, mut model) = (Client::of(&member), Model::new("compaction"));
    let backup = archive.follow(&member, &[]);
    model.write(&client, 9);
    backup.stop();
    model.write(&client, 10);
    let in_the_gap = to_time(now_us());
    client.compact(15);
    let backup = archive.follow(&member, &[]);
    assert_eq!(backup.metric("gaps_total", "default", 0), Some(1.0));
    model.write(&client, 10);
    backup.stop();
    assert_eq!(archive.verified_ranges(), [(1, 10), (20, 30)]);
    assert_eq!(revisions_in(&archive.survey("list")[0]["uncovered"]), [(11, 19)]);
    for moment in ["--to-revision=11", "--to-revision=19", &in_the_gap] {
        archive.try_restore(&[moment]).1.fails_with("covers nothing between revision 10 ");
    }
    for revision in [10, 25] {
        model.check(&archive.state_at_revision(revision), revision);
    }
}

fn two_processes_share(archive: &Archive) {
    let member = start();
    let (client, mut model) = (Client::of(&member), Model::new("two_processes"));
    let first = archive.follow(&member, &[]);
    model.write(&client, 10);
    let second = first.paused(|| {
        let second = archive.follow(&member, &[]);
        model.write(&client, 10);
        second.catch_up("default", 0);
        second
    });
    wait_for("one to give way", || {
        model.write(&client, 1);
        [&first, &second].iter().any(|it| it.has_logged("another process writes")).then_some(())
    });
    drop(second);
    model.write(&client, 10);
    first.catch_up("default", 0);
    first.stop();
    assert_eq!(archive.verified_ranges(), [(1, model.now.revision)]);
    model.check(&archive.state_at("--latest"), model.now.revision);
}

#[test]
fn two_processes_share_a_directory() {
    two_processes_share(&Archive::in_directory());
}

#[test]
fn two_processes_share_s3() {
    Archive::in_s3().iter().for_each(two_processes_share);
}

fn retention_keeps_what_retained_moments_need(archive: &Archive) {
    let member = start();
    let (client, mut model) = (Client::of(&member), Model::new("retention"));
    let backup = archive.follow(&member, &["--base-interval=50ms", "--retention=1s"]);
    wait_for("the first bases to expire", || {
        model.write(&client, 3);
        let listed = &archive.survey("list")[0];
        assert!(listed["problems"][0].is_null(), "{listed}");
        let range = &listed["ranges"][0];
        let start: jiff::Timestamp = range["from_time"].as_str()?.parse().unwrap();
        let has_expired = 1 < range["from_revision"].as_i64()?;
        assert!(!has_expired || start.as_microsecond() <= now_us() - 1_000_000, "{listed}");
        (10 < range["from_revision"].as_i64()?).then_some(())
    });
    backup.stop();
    let [(first, last)] = archive.verified_ranges()[..] else { panic!("there is a gap") };
    assert_eq!(last, model.now.revision);
    model.check(&archive.state_at_revision(first), first);
    archive.try_restore(&["--to-revision=2"]).1.fails_with(&format!("begins at revision {first} "));
}

#[test]
fn retention_removes_files_from_a_directory() {
    let archive = Archive::in_directory();
    let group = archive.directory().join("keyspaces/default.0000000000000000.0-of-1");
    let partial = group.join("bases/0000000000000001-0000000000000001.db#1");
    let foreign = group.join("segments/notes.txt");
    for file in [&partial, &foreign] {
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, "").unwrap();
    }
    retention_keeps_what_retained_moments_need(&archive);
    assert!(!group.join("segments/0000000000000001.seg").exists());
    let mut bases = group.join("bases").read_dir().unwrap().map(|it| it.unwrap().file_name());
    assert!(!bases.any(|name| name.as_encoded_bytes().starts_with(b"0000000000000001-")));
    assert!(foreign.exists());
}

#[test]
fn retention_works_in_s3() {
    Archive::in_s3().iter().for_each(retention_keeps_what_retained_moments_need);
}

#[test]
fn the_backup_outlasts_an_unwritable_archive_and_a_corrupt_last_segment() {
    let (member, archive) = (start(), Archive::in_directory());
    let (client, mut model) = (Client::of(&member), Model::new("outage"));
    let backup = archive.follow(&member, &[]);
    let segments = archive.directory().join("keyspaces/default.0000000000000000.0-of-1/segments");
    // A file takes the directory's place.
    let aside = archive.scratch("aside");
    backup.paused(|| {
        std::fs::rename(&segments, &aside).and_then(|()| std::fs::write(&segments, "")).unwrap()
    });
    model.write(&client, 9);
    backup.wait_for("cannot write to the archive");
    backup.paused(|| {
        std::fs::remove_file(&segments).and_then(|()| std::fs::rename(&aside, &segments)).unwrap()
    });
    backup.catch_up("default", 0);
    backup.stop();
    assert_eq!(archive.verified_ranges(), [(1, 10)]);

    let files = segments.read_dir().unwrap().map(|it| it.unwrap().path());
    let last = files.filter(|it| it.extension().is_some_and(|it| it == "seg")).max().unwrap();
    std::fs::write(&last, "").unwrap();
    model.write(&client, 5);
    let backup = archive.follow(&member, &[]);
    assert!(
        backup.wait_for("missing or corrupt").contains(last.file_name().unwrap().to_str().unwrap())
    );
    backup.stop();
    assert_eq!(archive.state_at("--latest"), model.now);
}

#[test]
fn a_start_that_finds_the_newest_base_missing_saves_another() {
    let (member, archive) = (start(), Archive::in_directory());
    let (client, mut model) = (Client::of(&member), Model::new("lost_base"));
    let backup = archive.follow(&member, &[]);
    model.write(&client, 9);
    backup.stop();
    let lost = archive.survey("list")[0]["bases"][0]["path"].as_str().unwrap().to_owned();
    std::fs::remove_file(archive.directory().join(&lost)).unwrap();
    let backup = archive.follow(&member, &[]);
    assert!(backup.wait_for("missing or corrupt").contains(&lost));
    backup.wait_for("added a base");
    assert_eq!(archive.state_at("--latest"), model.now);

    // Revision 10 still belongs to the lost base, unless the new one is named.
    let listed = &archive.survey("list")[0];
    assert!(listed["ranges"][0]["from_time"].is_string(), "{listed}");
    assert_eq!(revisions_in(&listed["ranges"]), []);
    archive.try_restore(&["--to-revision=10"]).1.fails_with(&lost);
    let base = format!("--base={}", listed["bases"][1]["number"]);
    model.check(
        &Client::of(&archive.restore_exact(&["--to-revision=10", &base, UNKNOWN_TTL])).state(),
        10,
    );
    model.write(&client, 5);
    backup.stop();
    assert_eq!(revisions_in(&archive.survey("list")[0]["ranges"]), [(11, 15)]);
}
