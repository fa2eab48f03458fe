//! The shards of a backup are of one moment, or the backup says that they are not.

use std::sync::mpsc::{self, TryRecvError};

use api::keyspace::shard_of;
use corestone_client::{Options, ShardedClient};
use kit::process::{Cluster, Release, etcdutl_binary};
use kit::runtime::block_on;
use kit::tool::{Tool, binary_endpoint};

use super::{FLAGS, path, released, start, unstarted};
use crate::query::ctl;
use crate::{TIMEOUT, corestone, run_in_pairs};

const SHARDS: u16 = 4;
const SEPARATE: &str = "are of separate moments";

fn key_in(shard: u16) -> String {
    let mut keys = (0..1_000).map(|number| format!("item/{number}"));
    keys.find(|key| shard_of(key.as_bytes(), SHARDS) == shard).unwrap()
}

#[test]
fn a_backup_with_a_write_has_all_earlier_writes_to_other_shards() {
    let _guard = run_in_pairs();
    let mut cluster = Cluster::unstarted(&corestone(), 3, FLAGS);
    cluster.use_tmpfs();
    cluster.bootstrap().unwrap();
    let members = cluster.members();
    let (root, backup) = (ctl(&members[0]), |number| path(&members[0], &format!("{number}")));
    root.ok(&format!("keyspace create users --shards={SHARDS}"));
    let options = Options::new(members.iter().map(binary_endpoint));
    let options = Options { request_timeout: TIMEOUT, ..options }.in_keyspace("users");
    let (running, stopped) = mpsc::channel::<()>();
    let (begin, begun) = mpsc::channel();
    // Each write begins when the last is acknowledged, and goes to the next shard.
    let writer = std::thread::spawn(move || {
        block_on(async {
            let client = ShardedClient::connect(options).await.unwrap();
            // These make each shard's download outlast a few writes.
            for number in 0..16 {
                client.put(format!("large/{number}"), vec![7; 200_000]).await.unwrap();
            }
            for (number, shard) in (0_u32..).zip((0..SHARDS).cycle()) {
                client.put_with_ttl(key_in(shard), number.to_string(), 3_600).await.unwrap();
                if number == u32::from(SHARDS) {
                    begin.send(()).unwrap();
                }
                if stopped.try_recv() != Err(TryRecvError::Empty) {
                    break;
                }
            }
        });
    });
    begun.recv_timeout(TIMEOUT).unwrap();
    for number in 0..6 {
        ctl(&members[number % 3]).ok(&format!("--keyspace=users snapshot save {}", backup(number)));
    }
    drop(running);
    writer.join().unwrap();

    for number in 0..6 {
        let restore = format!("keyspace restore copy-{number} {} --shards=1", backup(number));
        assert_eq!(root.run(&restore).succeeds().stderr, "");
        let values =
            root.ok(&format!("--keyspace=copy-{number} get item/ --prefix --print-value-only"));
        let mut last = Vec::from_iter(values.lines().map(|value| value.parse::<u32>().unwrap()));
        last.sort_unstable();
        assert_eq!(last, Vec::from_iter((last[0]..).take(SHARDS.into())), "backup {number}");
    }
}

#[test]
fn a_member_without_a_quorum_saves_all_it_has_and_fails() {
    let _guard = run_in_pairs();
    let (mut cluster, new) = (Cluster::start(&corestone(), 2, FLAGS), start());
    let (old, [shards, all]) =
        (ctl(&cluster.members()[0]), ["shards", "all"].map(|it| path(&new, it)));
    old.ok("keyspace create users --shards=2");
    old.ok("--keyspace=users put key value");
    cluster.member(1).kill();
    let old = Tool::ctl_at(&binary_endpoint(&cluster.members()[0]));
    let saves =
        [format!("--keyspace=users snapshot save {shards}"), format!("snapshot save --all {all}")];
    let [one, whole] = saves.map(|line| old.start(&line));
    one.ends_with(5, SEPARATE);
    whole.ends_with(5, "is incomplete for default, users");

    for (name, source) in [("copy", format!("copy {shards}")), ("users", format!("--all {all}"))] {
        let restored = ctl(&new).run(&format!("keyspace restore {source}")).succeeds();
        assert!(restored.stderr.contains(SEPARATE), "{restored:?}");
        assert_eq!(restored.stderr.contains("lacks the settings of users"), name == "users");
        assert_eq!(ctl(&new).ok(&format!("--keyspace={name} get key")), "key\nvalue\n");
    }
}

#[test]
fn backups_pass_between_this_release_and_the_last() {
    let Some(binary) = Release::last().binary() else { return };
    let (_guard, mut older, new) = (run_in_pairs(), unstarted(), start());
    older.set_binary(Some(&binary));
    older.restart();
    let (at_older, at_new) = (ctl(&older), ctl(&new));
    let [sent, theirs, ours] = ["sent", "theirs", "ours"].map(|name| path(&new, name));
    at_older.ok("keyspace create users --shards=2 --max-keys=77");
    at_older.ok("--keyspace=users put key value");
    at_older.fails(&format!("snapshot save --all {sent}"), 5, "a release before 0.3.0");
    released(&at_older).unwrap().ok(&format!("--keyspace=users snapshot save {theirs}"));
    for (name, source) in [("sent", format!("{sent}/users")), ("theirs", theirs)] {
        let restored = at_new.run(&format!("keyspace restore {name} {source}")).succeeds();
        assert!(restored.stderr.contains(SEPARATE), "{restored:?}");
        assert_eq!(at_new.ok(&format!("--keyspace={name} get key")), "key\nvalue\n");
    }
    assert!(at_new.ok("keyspace status sent").contains(", 77, "));
    // The files have labels, although an older member has sent them.
    for name in ["manifest.json", "shard-1.db"] {
        std::fs::remove_file(format!("{sent}/users/{name}")).unwrap();
    }
    at_new.fails(&format!("keyspace restore part {sent}/users"), 1, "the keyspace had 2 shards");

    at_new.ok(&format!("snapshot save --all {ours}"));
    released(&at_older).unwrap().ok(&format!("keyspace restore back {ours}/sent"));
    assert_eq!(at_older.ok("--keyspace=back get key"), "key\nvalue\n");
    let Some(etcdutl) = etcdutl_binary() else { return };
    let restore =
        format!("snapshot restore {ours}/sent/shard-1.db --data-dir={}", path(&new, "etcd"));
    Tool { words: vec![etcdutl.display().to_string()] }.ok(&restore);
}
