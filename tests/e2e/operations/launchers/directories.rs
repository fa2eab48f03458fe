//! Tests which contents of the data directory and the WAL directory a member starts beside.

use std::path::Path;
use std::process::Command;

use kit::process::Member;

use super::{CORESTONE, assert_refused, call, logged, named};

const ETCD_SEGMENT: &str = "0000000000000000-0000000000000000.wal";

fn create(directory: &Path, name: &str) {
    let path = directory.join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, name).unwrap();
}

fn names_in(directory: &Path) -> Vec<String> {
    let entries = directory.read_dir().unwrap();
    let mut names: Vec<_> =
        entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// A member without `--data-dir`, whose working directory is the parent of its usual one.
fn with_default_directory() -> Member {
    let mut member = named(&CORESTONE, "infra1");
    member.add_flag("--data-dir=");
    member.set_command_hook(|command: &mut Command| {
        let usual = command.get_args().find_map(|it| it.to_str()?.strip_prefix("--data-dir="));
        let parent = Path::new(usual.unwrap()).parent().unwrap().to_owned();
        command.current_dir(parent);
    });
    member
}

#[test]
fn a_launchers_files_survive_a_start_and_a_restart() {
    let mut member = named(&CORESTONE, "a");
    let data = member.data_directory();
    let wal = data.with_file_name("wal");
    member.add_flag(&format!("--wal-dir={}", wal.display()));
    let names = ["config", "name", "new_member_envs", "member_id", ".hidden", "snapshots/1.db"];
    let files = || names.iter().flat_map(|name| [(&data, name), (&wal, name)]);
    files().for_each(|(directory, name)| create(directory, name));
    member.restart();
    assert!(logged(&member, "other programs' files").contains("new_member_envs"));
    call(&member, "KV.Put", r#"key: "k" value: "kept""#).unwrap();
    member.kill();
    member.restart();
    assert!(call(&member, "KV.Range", r#"key: "k""#).unwrap().to_string().contains("kept"));
    for (directory, name) in files() {
        assert_eq!(std::fs::read_to_string(directory.join(name)).unwrap(), *name);
    }
}

#[test]
fn no_single_remaining_file_of_a_member_is_taken_for_an_empty_directory() {
    let mut member = named(&CORESTONE, "a");
    member.add_fixed_keyspace("events");
    member.restart();
    member.kill();
    let data = member.data_directory();
    let whole = data.with_file_name("whole");
    std::fs::rename(&data, &whole).unwrap();
    create(&data, "config");
    let names = names_in(&whole);
    assert!(6 < names.len(), "{names:?}");
    for name in names.iter().filter(|name| *name != "lock") {
        std::fs::rename(whole.join(name), data.join(name)).unwrap();
        let is_identity = name == "corestone.json";
        let text = if is_identity { "log of this member is missing" } else { "part of a member" };
        assert_refused(&mut member, text);
        std::fs::rename(data.join(name), whole.join(name)).unwrap();
        assert!(names_in(&data).iter().all(|it| it == "config" || it == "lock"));
    }
}

#[test]
fn etcds_wal_directory_is_refused() {
    let mut member = named(&CORESTONE, "a");
    let wal = member.data_directory().with_file_name("wal");
    create(&wal, ETCD_SEGMENT);
    member.add_flag(&format!("--wal-dir={}", wal.display()));
    assert_refused(&mut member, "belongs to etcd");
    assert_eq!(names_in(&wal), [ETCD_SEGMENT]);
}

#[test]
fn etcds_default_directory_stops_a_new_member_and_is_reported_by_an_existing_one() {
    let mut member = with_default_directory();
    let base = member.data_directory().parent().unwrap().to_owned();
    create(&base, "infra1.etcd/member/snap/db");
    assert_refused(&mut member, "etcd's default directory infra1.etcd holds etcd's data");
    assert_eq!(names_in(&base), ["infra1.etcd"]);
    // The remedy in the message.
    member.add_flag("--data-dir=infra1.corestone");
    member.restart();
    member.kill();
    member.add_flag("--data-dir=");
    member.restart();
    assert!(logged(&member, "found another store").contains("infra1.etcd"));
}

#[test]
fn a_store_inside_the_data_directory_is_refused_or_reported_at_every_start() {
    let mut member = named(&CORESTONE, "a");
    let data = member.data_directory();
    create(&data, "default.etcd/member/snap/db");
    assert_refused(&mut member, "data/default.etcd holds etcd's data");
    assert_eq!(names_in(&data), ["default.etcd"]);
    std::fs::rename(data.join("default.etcd"), data.join("etcd-old")).unwrap();
    for _ in 0..2 {
        member.restart();
        assert!(logged(&member, "found another store").contains("data/etcd-old"));
        member.kill();
    }
    std::fs::remove_dir_all(data.join("etcd-old")).unwrap();
    // As after `etcdutl snapshot restore` into the directory of a member.
    create(&member.data_directory(), "member/snap/db");
    member.restart();
    assert!(logged(&member, "found another store").contains("data/member"));
}
