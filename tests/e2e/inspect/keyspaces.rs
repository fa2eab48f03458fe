//! Tests that the offline commands cover every keyspace of a member, or name those they leave out.

use kit::process::Cluster;

use crate::shell::{GROUPS, Shell};
use crate::{inspect, start};

/// A stopped member in which each group holds its own name.
fn stopped() -> (Shell, Cluster) {
    let (shell, mut cluster) = Shell::with_cluster(1);
    GROUPS.iter().for_each(|group| shell.put(&cluster.members()[0], group, "", group));
    cluster.member(0).terminate();
    (shell, cluster)
}

#[test]
fn every_group_is_inspected_or_reported_as_missing() {
    let (shell, cluster) = stopped();
    let data = cluster.members()[0].data_directory();
    for command in ["meta", "pages", "wal"] {
        inspect(&[command], &data).expect(0, &GROUPS);
    }
    let log = inspect(&["log"], &data).expect(0, &[]);
    assert!(log.stderr.contains("--keyspace` for events, orders, users"), "{log:?}");
    assert_eq!(inspect(&["log", "--keyspace=default"], &data).stderr, "");
    inspect(&["log", "--keyspace=users"], &data).expect(2, &["from users/0 to users/1"]);

    std::fs::write(data.join("events.pages"), [1; 8192]).unwrap();
    inspect(&["pages"], &data).expect(1, &["keyspace events:\nDAMAGED", "users/1"]);
    inspect(&["pages", "--keyspace=users"], &data).expect(0, &["users/0", "users/1"]);
    inspect(&["compare"], &data).expect(1, &["Rebuild m0", "Warning"]);
    std::fs::write(data.join("events.pages"), []).unwrap();

    std::fs::remove_dir_all(data.join("wal-1")).unwrap();
    inspect(&["wal"], &data).expect(1, &["wal-1: MISSING", "keyspace orders: its log is lost"]);
    std::fs::remove_file(data.join("wal-1.begun")).unwrap();
    let page_files = data.join("groups").read_dir().unwrap().map(|entry| entry.unwrap().path());
    // `users/0` has slot 2.
    for path in page_files.filter(|path| !path.to_str().unwrap().ends_with("2.pages")) {
        std::fs::remove_file(path).unwrap();
    }
    for command in ["meta", "pages", "wal", "report"] {
        inspect(&[command], &data).expect(1, &["keyspace users/1: this member holds none"]);
    }
    let lost = inspect(&["compare"], &data).expect(1, &["usable data of keyspace users/1"]);
    assert!(!lost.text.contains("keyspace drop"), "{lost:?}");
    let salvage = format!("corestone snapshot salvage --keyspace=users {} users", data.display());
    shell.run(&salvage).expect(2, &["nothing of keyspace users/1"]);
    assert_eq!(shell.path().read_dir().unwrap().count(), 0);

    std::fs::remove_dir_all(data.join("wal-events")).unwrap();
    let doctor =
        format!("corestone doctor --json --skip=sync-latency --data-dir={}", data.display());
    let doctor = shell.run(&doctor).expect(2, &["wal-events", "missing: events, orders, users/1"]);
    let wanted = regex::Regex::new(r#""wanted_bytes": ?(\d+)"#).unwrap();
    let wanted_bytes: u64 = wanted.captures(&doctor.text).unwrap()[1].parse().unwrap();
    assert!(7_000_000_000 + 4 * shard::limits::QUOTA_DEFAULT_BYTES <= wanted_bytes);

    // Without the catalog, the groups go by their IDs.
    std::fs::remove_dir_all(data.join("wal-0")).unwrap();
    std::fs::remove_file(data.join("default.pages")).unwrap();
    inspect(&["wal"], &data).expect(1, &["MISSING: keyspace 4000"]);
    inspect(&["compare"], &data).expect(2, &["restore a backup"]);
}

#[test]
fn a_salvage_prints_the_commands_that_save_the_other_keyspaces() {
    let (shell, cluster) = stopped();
    let data = cluster.members()[0].data_directory();
    let salvage = format!("corestone snapshot salvage {} saved", data.display());
    for command in shell.run(&salvage).expect(0, &[]).stderr.lines().skip(1) {
        assert_eq!(shell.run(command).expect(0, &["saved 1 key"]).stderr, "");
    }
    let member = start();
    let restore = |words: &str| shell.ctl(&member, "default", &format!("keyspace restore {words}"));
    for words in ["copy saved.events", "orders saved.orders", "users saved.users"] {
        restore(words).expect(0, &[]);
    }
    assert_eq!(shell.get(&member, "copy", ""), "events");
    GROUPS[2..].iter().for_each(|group| assert_eq!(shell.get(&member, group, ""), *group));

    shell.run("corestone snapshot status saved.users").expect(1, &["keyspace restore"]);
    shell.run("rm saved.users/manifest.json").expect(0, &[]);
    restore("other saved.users").expect(0, &["separate moments"]);
    shell.run("rm saved.users/shard-1.db").expect(0, &[]);
    restore("third saved.users").expect(1, &["shard-1.db: it is missing"]);
}
