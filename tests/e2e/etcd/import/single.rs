//! Tests the import of a cluster with one voter: what it keeps, what it refuses, and kills in the
//! middle of it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use api::random::Random;
use kit::fields::{id, list};
use kit::grpc::Metadata;
use kit::process::{Member, Program, StartError, etcdutl_binary};
use kit::runtime::block_on;

use super::{
    CORESTONE, FLAGS, Session, TIMEOUT, assert_refused, call, etcd_files, has_key, put, releases,
    state_of, switch_to_corestone,
};
use crate::auth::{enable, login};
use crate::backup::{restore_flags, save, stdout_of};
use crate::real_etcd;

/// Makes requests of every kind that reaches the log, of which etcd rejects some when it applies them.
fn change_everything(member: &Member) {
    block_on(async {
        let mut session = Session::open(member).await;
        let gone = r#"peerURLs: "http://127.0.0.1:1" isLearner: true"#;
        let gone = id(&session.call("Cluster.MemberAdd", gone).await, "member.ID");
        let txn = r#"compare { key: "a" target: VERSION version: 2 }
                     success { request_put { key: "b" lease: 7 } }
                     success { request_delete_range { key: "d" } }"#;
        // A write separates the membership changes: etcd 3.4 may drop one that directly follows another.
        for (name, request, is_accepted) in [
            ("Lease.LeaseGrant", "ID: 7 TTL: 900", true),
            ("Cluster.MemberRemove", &*format!("ID: {gone}"), true),
            ("Lease.LeaseGrant", "ID: 8 TTL: 800", true),
            ("Cluster.MemberAdd", r#"peerURLs: "http://127.0.0.1:2" isLearner: true"#, true),
            ("KV.Put", r#"key: "a" value: "1""#, true),
            ("Cluster.MemberAdd", r#"peerURLs: "http://127.0.0.1:3" isLearner: true"#, false),
            ("KV.Put", r#"key: "a" value: "2""#, true),
            ("KV.Put", r#"key: "d""#, true),
            ("KV.Put", r#"key: "e" lease: 8"#, true),
            ("KV.Compact", "revision: 3 physical: true", true),
            ("KV.Put", r#"key: "f" lease: 9"#, false),
            ("KV.Txn", txn, true),
            ("Lease.LeaseRevoke", "ID: 8", true),
            ("Maintenance.Alarm", "action: ACTIVATE memberID: 1 alarm: NOSPACE", true),
            ("KV.Put", r#"key: "no space""#, false),
            ("Maintenance.Alarm", "action: DEACTIVATE memberID: 1 alarm: NOSPACE", true),
            ("Auth.RoleAdd", r#"name: "past""#, true),
            ("Auth.RoleDelete", r#"role: "past""#, true),
        ] {
            assert_eq!(session.try_call(name, request).await.is_some(), is_accepted, "{request}");
        }
        enable(&session.client).await;
        session.token = login(&session.client, "root", "top").await.unwrap();
        session.call("Auth.UserChangePassword", r#"name: "ann" password: "new""#).await;
        session.token = login(&session.client, "ann", "new").await.unwrap();
        session.call("KV.Put", r#"key: "a" value: "ann's""#).await;
        assert!(session.try_call("KV.Put", r#"key: "forbidden""#).await.is_none());
        assert!(session.try_call("Auth.RoleAdd", r#"name: "forbidden""#).await.is_none());
        session.token = login(&session.client, "root", "top").await.unwrap();
        session.call("KV.DeleteRange", r#"key: "b""#).await;
        session.call("KV.Put", r#"key: "c" lease: 7"#).await;
        session.call("Lease.LeaseGrant", "ID: 10 TTL: 700").await;
    });
}

pub(super) fn database_of(member: &Member) -> PathBuf {
    member.data_directory().join("member/snap/db")
}

/// How etcd's database relates to its WAL at the import.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Database {
    Current,
    /// It lacks all the changes, as after a crash.
    Behind,
    /// The current one is a snapshot from the leader that is not installed yet.
    Received,
}

fn check_import(etcd: &Program, database: Database) {
    let folder = tempfile::tempdir().unwrap();
    let wal = folder.path().join("wal");
    let mut member = Member::unstarted(etcd, FLAGS);
    if database != Database::Behind {
        member.add_flag("--snapshot-count=7");
    }
    if database == Database::Current {
        member.add_flag(&format!("--wal-dir={}", wal.display()));
    }
    member.restart();
    put(&member, "first");
    member.terminate();
    let old = std::fs::read(database_of(&member)).unwrap();
    member.restart();
    change_everything(&member);
    let expected = state_of(&member);
    member.terminate();
    if database == Database::Received {
        let snapshots = etcd_files(&[database_of(&member).parent().unwrap()]).into_keys();
        let newest = snapshots.filter(|it| it.extension().is_some_and(|it| it == "snap")).max();
        let newest = newest.unwrap().to_str().unwrap().rsplit('-').next().unwrap().to_owned();
        let received = database_of(&member).with_file_name(format!("{newest}.db"));
        std::fs::rename(database_of(&member), received).unwrap();
    }
    if database != Database::Current {
        std::fs::write(database_of(&member), old).unwrap();
    }
    let directories = [&member.data_directory().join("member"), folder.path()];
    let files = etcd_files(&directories);

    member.set_program(CORESTONE);
    assert_refused(&mut member, "start corestone with --import-etcd-data");
    member.add_flag("--import-etcd-data");
    member.restart();
    assert_eq!(state_of(&member), expected, "{etcd:?} {database:?}");
    block_on(async { login(&Session::open(&member).await.client, "ann", "new").await.unwrap() });
    put(&member, "later");
    member.kill();
    member.restart();
    assert!(has_key(&member, "later"), "the second start imported again");
    assert!(!member.log().contains("found another store"));
    assert_eq!(etcd_files(&directories), files);
}

#[test]
fn a_stopped_member_is_imported_and_its_files_stay_as_they_are() {
    releases().iter().for_each(|etcd| check_import(etcd, Database::Current));
}

#[test]
fn entries_that_the_database_lacks_are_applied() {
    releases().iter().for_each(|etcd| check_import(etcd, Database::Behind));
}

#[test]
fn a_received_snapshot_replaces_the_database() {
    releases().iter().for_each(|etcd| check_import(etcd, Database::Received));
}

#[test]
fn etcds_default_directory_is_imported_and_only_the_corrupt_alarm_stays() {
    let Some(etcd) = real_etcd() else { return };
    let mut member = Member::start(&etcd, FLAGS);
    put(&member, "kept");
    for alarm in ["NOSPACE", "CORRUPT"] {
        call(&member, "Maintenance.Alarm", &format!("action: ACTIVATE memberID: 1 alarm: {alarm}"));
    }
    member.terminate();
    let data = member.data_directory();
    std::fs::rename(&data, data.with_file_name("default.etcd")).unwrap();
    member.set_program(CORESTONE);
    member.add_flag("--import-etcd-data");
    member.add_flag("--data-dir=");
    member.set_command_hook(|command| {
        let flag = command.get_args().find_map(|it| it.to_str()?.strip_prefix("--data-dir="));
        let parent = Path::new(flag.unwrap()).parent().unwrap().to_owned();
        command.current_dir(parent);
    });
    member.restart();
    assert!(data.with_file_name("corestone.data").join("corestone.json").exists());
    let alarms = list(&call(&member, "Maintenance.Alarm", "action: GET"), "alarms");
    assert!(alarms.len() == 1 && alarms[0].to_string().contains("CORRUPT"), "{alarms:?}");
    call(&member, "Maintenance.Alarm", "action: DEACTIVATE memberID: 1 alarm: CORRUPT");
    assert!(has_key(&member, "kept"));
}

#[test]
fn a_running_etcd_is_refused_and_so_is_data_that_changed_after_the_import() {
    let Some(etcd) = real_etcd() else { return };
    let mut member = Member::start(&etcd, FLAGS);
    let data = member.data_directory();
    let flags = [&format!("--data-dir={}", data.display()), "--import-etcd-data"];
    assert_refused(&mut Member::unstarted(&CORESTONE, &flags), "etcd is still running");
    assert_eq!(data.read_dir().unwrap().count(), 1);
    member.terminate();
    switch_to_corestone(&mut member);
    member.restart();
    put(&member, "corestone's");
    member.terminate();
    // A copy of the directory is no change.
    let database = std::fs::File::open(data.join("member/snap/db")).unwrap();
    database.set_modified(std::time::SystemTime::now()).unwrap();
    member.restart();
    member.terminate();

    member.set_program(etcd);
    member.restart();
    put(&member, "etcd's");
    member.terminate();
    member.set_program(CORESTONE);
    assert_refused(&mut member, "etcd has run on it since the import");
    // Both remedies work.
    std::fs::rename(data.join("member"), data.with_file_name("away")).unwrap();
    member.restart();
    assert!(has_key(&member, "corestone's"));
    member.terminate();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::create_dir(&data).unwrap();
    std::fs::rename(data.with_file_name("away"), data.join("member")).unwrap();
    member.restart();
    assert!(has_key(&member, "etcd's") && !has_key(&member, "corestone's"));
}

#[test]
fn a_restored_directory_is_imported_without_the_flag_but_never_ignored() {
    let Some(tool) = etcdutl_binary() else { return };
    let mut member = Member::start(&CORESTONE, FLAGS);
    let data = member.data_directory();
    let (backup, restored) = (data.with_file_name("backup.db"), data.with_file_name("restored"));
    put(&member, "kept");
    let bytes =
        block_on(async { save(&Session::open(&member).await.client, &Metadata::new()).await });
    std::fs::write(&backup, bytes).unwrap();
    // First beside a member that was never imported, and then beside the import of the same backup.
    for _ in 0..2 {
        put(&member, "lost");
        member.terminate();
        let mut restore = Command::new(&tool);
        restore.args(["snapshot", "restore"]).arg(&backup).args(restore_flags(&member));
        stdout_of(restore.arg("--data-dir").arg(&restored));
        let _ = std::fs::remove_dir_all(data.join("member"));
        std::fs::rename(restored.join("member"), data.join("member")).unwrap();
        assert_refused(&mut member, "or it was restored");
        std::fs::rename(data.join("member"), restored.join("member")).unwrap();
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&restored, &data).unwrap();
        member.restart();
        assert!(has_key(&member, "kept") && !has_key(&member, "lost"));
    }
}

/// Removes what an import added to the data directory and to the WAL directory.
fn remove_import(member: &Member, wal: &Path) {
    for entry in [&member.data_directory(), wal].iter().flat_map(|it| it.read_dir().unwrap()) {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.ends_with("member") {
            std::fs::remove_dir_all(path).unwrap();
        } else if path.is_file() && path.extension().is_none_or(|it| it != "wal") {
            std::fs::remove_file(path).unwrap();
        }
    }
}

#[test]
fn an_import_that_is_killed_at_any_moment_is_finished_by_the_next_start() {
    let Some(etcd) = real_etcd() else { return };
    let folder = tempfile::tempdir().unwrap();
    let wal = folder.path().join("wal");
    let mut member = Member::unstarted(&etcd, FLAGS);
    member.add_flag(&format!("--wal-dir={}", wal.display()));
    member.restart();
    change_everything(&member);
    let expected = state_of(&member);
    member.terminate();
    switch_to_corestone(&mut member);
    let begin = |member: &mut Member| {
        member.spawn();
        member.log().wait_for("importing etcd's data", TIMEOUT).unwrap();
        Instant::now()
    };
    let began = begin(&mut member);
    member.log().wait_for("starting corestone", TIMEOUT).unwrap();
    let duration_us = began.elapsed().as_micros() as u64;
    let mut random = Random::new(u64::from(std::process::id()));
    let mut unfinished = 0;
    for round in 0..8 {
        member.kill();
        remove_import(&member, &wal);
        // Later kills also hit the removal of the leftovers.
        for _ in 0..4 {
            begin(&mut member);
            // The pause chooses the moment of the kill. The first is at once.
            let pause_us = if round == 0 { 0 } else { random.below(duration_us + 1) };
            std::thread::sleep(std::time::Duration::from_micros(pause_us));
            member.kill();
            if member.data_directory().join("corestone.json").exists() {
                break;
            }
            unfinished += 1;
        }
        member.restart();
        assert_eq!(state_of(&member), expected);
        assert!(!member.data_directory().join("importing").exists());
    }
    assert!(0 < unfinished, "no kill came in time");
}

#[test]
fn empty_and_corrupt_snap_files_are_passed_over() {
    for etcd in releases() {
        let mut member = Member::start(&etcd, &[FLAGS, &["--snapshot-count=7"]].concat());
        change_everything(&member);
        let expected = state_of(&member);
        member.terminate();
        switch_to_corestone(&mut member);
        let data = member.data_directory();
        let files = etcd_files(&[&data.join("member/snap")]).into_keys().rev();
        let files =
            Vec::from_iter(files.filter(|it| it.extension().is_some_and(|it| it == "snap")));
        for (broken, contents) in [(&files[..1], ""), (&files[..], "noise")] {
            broken.iter().for_each(|path| std::fs::write(path, contents).unwrap());
            member.restart();
            assert_eq!(state_of(&member), expected, "{etcd:?}");
            member.kill();
            remove_import(&member, &data);
        }
    }
}

#[test]
fn corrupt_files_are_refused_without_a_panic_and_leave_no_member() {
    let Some(etcd) = real_etcd() else { return };
    let mut member = Member::unstarted(&etcd, FLAGS);
    member.add_flag("--snapshot-count=7");
    member.restart();
    change_everything(&member);
    member.terminate();
    switch_to_corestone(&mut member);
    let data = member.data_directory();
    let files = etcd_files(&[&data]);
    let newest = |end: &str| files.keys().rfind(|it| it.to_str().unwrap().ends_with(end)).unwrap();
    for path in [newest("/db"), newest(".wal")] {
        let mut whole = std::fs::read(path).unwrap();
        // Drop the zeros that etcd allocates ahead.
        whole.truncate(1 << 20);
        let mut noise = whole.clone();
        noise.iter_mut().skip(60).step_by(4).take(2_000).for_each(|byte| *byte ^= 0x55);
        for bad in [&[][..], &whole[..30], &noise] {
            std::fs::write(path, bad).unwrap();
            let Err(StartError::Exited(log)) = member.try_restart() else { panic!("{path:?}") };
            assert!(log.contains("cannot start on etcd's data"), "{log}");
            assert!(!data.join("corestone.json").exists() && !data.join("importing").exists());
        }
        std::fs::write(path, whole).unwrap();
    }
    member.restart();
}

#[test]
fn an_import_that_finds_nothing_starts_no_empty_cluster_but_joins_one() {
    let mut member = Member::unstarted(&CORESTONE, &["--import-etcd-data"]);
    assert_refused(&mut member, "would begin an empty store");

    let first = Member::start(&CORESTONE, FLAGS);
    put(&first, "kept");
    call(&first, "Cluster.MemberAdd", &format!("peerURLs: {:?}", member.peer_url()));
    member.add_flag("--name=second");
    let members = format!("{}={},second={}", first.name(), first.peer_url(), member.peer_url());
    member.set_initial_cluster(&members, true);
    member.restart();
    assert!(has_key(&member, "kept"));
}
