//! Restores random revisions and times, from a directory and from S3, and compares them with the model.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use kit::archive::{Archive, EXACT, OFTEN, S3_KEY, S3_SECRET, UNKNOWN_TTL, now_us};
use kit::blocking::Client;
use kit::process::{Member, Program, etcd_binary, etcdutl_binary};
use kit::tool::Outcome;
use kit::wait::wait_for;

use crate::model::Model;
use crate::{ctl, start, to_time};

/// Backs up a random workload, with several bases, compactions and a kill of the backup process. Then
/// restores `count` revisions and `count` times.
fn restores_equal_the_model(archive: &Archive, member: &Member, count: usize) {
    let (client, mut model) = (Client::of(member), Model::new("restores_equal_the_model"));
    model.write(&client, 30);
    let flags = ["--base-interval=200ms"];
    let mut backup = archive.follow(member, &flags);
    // Moments at which the backup had caught up, so that their state is known exactly.
    let mut settled = vec![(now_us(), model.now.clone())];
    for round in 0..10 {
        if round == 4 {
            drop(backup);
            model.write(&client, 10);
            backup = archive.spawn(member, &[OFTEN, flags[0]]);
        }
        model.write(&client, 25);
        backup.catch_up("default", 0);
        settled.push((now_us(), model.now.clone()));
        if round % 3 == 0 {
            client.compact(model.now.revision - round % 2);
        }
    }
    wait_for("a second base", || {
        (1 < archive.survey("list")[0]["bases"].as_array()?.len()).then_some(())
    });
    backup.stop();
    let (first, last) = (settled[0].1.revision, model.now.revision);
    assert_eq!(archive.verified_ranges(), [(first, last)]);

    for number in 0..count {
        let revision = [first, last].get(number).copied();
        let revision = revision.unwrap_or_else(|| model.random_between(first, last));
        model.check(&archive.state_at_revision(revision), revision);
    }
    for number in 0..count {
        let round = model.random_between(0, 9) as usize;
        let ((start_us, before), (end_us, after)) = (&settled[round], &settled[round + 1]);
        if number % 2 == 0 {
            assert_eq!(archive.state_at(&to_time(*end_us)), *after);
            continue;
        }
        // Writes were under way, so the backup may not have known of the latest ones.
        let time_us = model.random_between(*start_us, *end_us);
        let (mut restored, outcome) = archive.try_restore(&[&to_time(time_us), EXACT, UNKNOWN_TTL]);
        if round == 4 && 5_000_000 < end_us - start_us && !outcome.is_success() {
            outcome.fails_with("the backup was not following");
            continue;
        }
        outcome.succeeds();
        restored.restart();
        let state = Client::of(&restored).state();
        assert!((before.revision..=model.sent_by(time_us)).contains(&state.revision));
        model.check(&state, state.revision);
    }
    assert_eq!(archive.state_at("--latest"), model.now);
}

#[test]
fn restores_from_a_directory_equal_the_model() {
    let archive = Archive::in_directory();
    restores_equal_the_model(&archive, &start(), 20);
    assert_private(archive.directory());
}

fn assert_private(path: &Path) {
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{path:?}");
    path.read_dir().into_iter().flatten().for_each(|entry| assert_private(&entry.unwrap().path()));
}

#[test]
fn restores_from_s3_equal_the_model() {
    if let Some(archive) = Archive::in_s3() {
        restores_equal_the_model(&archive, &start(), 20);
    }
}

#[test]
fn restores_of_etcd_equal_the_model_and_etcd_takes_them_back() {
    let Some(etcd) = etcd_binary() else { return };
    let archive = Archive::in_directory();
    let program = Program::Etcd(etcd);
    restores_equal_the_model(&archive, &Member::start(&program, &[]), 4);
    let Some(etcdutl) = etcdutl_binary() else { return };
    let mut member = Member::unstarted(&program, &[]);
    let mut command = Command::new(etcdutl);
    command
        .args(["snapshot", "restore"])
        .arg(archive.save("backup.db", &["--to-revision=200", UNKNOWN_TTL]));
    command.args(["--initial-cluster", &member.initial_cluster_entry()]);
    command.args(["--initial-advertise-peer-urls", &member.peer_url(), "--data-dir"]);
    Outcome::checked(command.arg(member.data_directory())).succeeds();
    member.restart();
    assert_eq!(Client::of(&member).state(), archive.state_at_revision(200));
}

/// The base and the changes after it are each larger than what one request carries.
fn large_files_are_split(archive: &Archive) {
    let (member, mut model) = (start(), Model::new("large_files_are_split"));
    let client = Client::of(&member);
    let mut fill = |first: u8| {
        (first..first + 9).for_each(|it| model.put(&client, &it.to_string(), vec![it; 1 << 20]));
    };
    fill(0);
    archive.follow(&member, &[]).stop();
    fill(5);
    archive.follow(&member, &[]).stop();
    assert!(archive.state_at("--latest") == model.now);
}

#[test]
fn large_files_are_split_in_a_directory() {
    large_files_are_split(&Archive::in_directory());
}

#[test]
fn large_files_are_split_in_s3_and_errors_show_no_credentials() {
    let Some(mut archive) = Archive::in_s3() else { return };
    large_files_are_split(&archive);
    for (secret, error) in [("x", "403"), ("\n", "AWS_SECRET_ACCESS_KEY contains a line break")] {
        archive.variables.push(("AWS_SECRET_ACCESS_KEY", format!("{S3_SECRET}{secret}")));
        let refused = Outcome::checked(&mut archive.command("list", &[])).fails_with(error);
        assert!(!refused.stderr.contains(S3_KEY) && !refused.stderr.contains(S3_SECRET));
    }
}

#[test]
fn a_revision_that_is_larger_than_a_segment_is_restored_and_continued() {
    let (mut member, archive) = (kit::archive::unstarted(), Archive::in_directory());
    member.restart();
    let (client, count) = (Client::of(&member), 500);
    (0..count).for_each(|number| client.put(&format!("long/{number:040000}")));
    let backup = archive.follow(&member, &[]);
    ctl(&member).ok("del --prefix long/");
    backup.catch_up("default", 0);
    backup.stop();
    client.put("after");
    archive.follow(&member, &[]).stop();
    assert_eq!(archive.verified_ranges(), [(count + 1, count + 3)]);
    assert!(archive.state_at("--latest") == client.state());
    let segments = archive.directory().join("keyspaces/default.0000000000000000.0-of-1/segments");
    let sizes = segments.read_dir().unwrap().map(|it| it.unwrap().metadata().unwrap().len());
    assert!(sizes.max().unwrap() < count as u64 * 40_000);
}

#[test]
fn missing_credentials_are_not_requested_from_a_disabled_metadata_service() {
    // One listener stands for both S3 and the metadata service.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let mut command = kit::archive::corestone();
    command.env("AWS_ENDPOINT_URL", &url).env("AWS_METADATA_ENDPOINT", &url);
    Outcome::checked(command.args(["backup", "list", "--from=s3://bucket/prefix"]))
        .fails_with("there are no credentials for S3");
    listener.set_nonblocking(true).unwrap();
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[test]
fn members_get_identical_pages_while_the_archive_grows() {
    let (member, archive) = (start(), Archive::in_directory());
    let (client, mut model) = (Client::of(&member), Model::new("identical_pages"));
    let backup = archive.follow(&member, &["--base-interval=1ms"]);
    model.write(&client, 40);
    backup.catch_up("default", 0);
    let cluster = "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2";
    let revision = format!("--to-revision={}", model.now.revision);
    let pages_of = |name: &str, port: u16, moment: &str| {
        let directory = archive.scratch(&format!("{name}{moment}"));
        let mut command = archive.command("restore", &[moment, cluster, "--name", name]);
        command.arg(format!("--initial-advertise-peer-urls=http://127.0.0.1:{port}"));
        let outcome = Outcome::checked(command.arg("--data-dir").arg(&directory));
        (outcome, std::fs::read(directory.join("default.pages")).ok())
    };
    let first = pages_of("a", 1, &revision).1.unwrap();
    // This changes the users of the same revision, and so adds a base with that revision.
    ctl(&member).ok("role add later");
    let changed_s = now_us() as f64 / 1e6;
    wait_for("a new base", || {
        backup.metric("base_timestamp_seconds", "default", 0).filter(|it| changed_s < *it)
    });
    model.write(&client, 10);
    backup.stop();
    assert!(pages_of("b", 2, &revision).1.unwrap() == first);
    pages_of("b", 2, "--latest").0.fails_with("could be restored to different moments");
}
