//! What a restore into a running cluster checks before it begins, and while it runs.

use std::process::Command;

use corestone_client::{ExtendedOp, ExtendedTxn, Options};
use kit::blocking::Client;
use kit::process::{Cluster, Member, Mount, Release};
use kit::runtime::block_on;
use kit::tool::{Running, binary_endpoint};
use tokio::task::JoinSet;

use super::Site;
use crate::query::ctl;
use crate::{TIMEOUT, corestone, run_in_pairs};

/// Puts hundreds of keys with values of this size into the default keyspace.
fn load(member: &Member, hundreds: usize, size_bytes: usize, has_ttl: bool) {
    block_on(async {
        let options =
            Options { request_timeout: TIMEOUT, ..Options::new([binary_endpoint(member)]) };
        let (client, value) = (options.in_order().connect().await.unwrap(), vec![7; size_bytes]);
        for hundred in 0..hundreds {
            let keys = Vec::from_iter((0..100).map(|key| format!("k/{hundred:04}{key:02}")));
            let txn = keys.iter().fold(ExtendedTxn::new(), |txn, key| match has_ttl {
                true => txn.then(ExtendedOp::put_with_ttl(key, &value, 3_600)),
                false => txn.then_put(key, &value),
            });
            client.extended_txn(&txn).await.unwrap();
        }
    });
}

fn save(member: &Member, directory: &tempfile::TempDir) -> String {
    let path = directory.path().join("backup").display().to_string();
    ctl(member).ok(&format!("snapshot save {path}"));
    path
}

/// A real restore must fail a little below the least quota that the check accepts, and succeed a little above it.
#[test]
fn a_quota_is_refused_if_and_only_if_the_backup_cannot_fit() {
    let _guard = run_in_pairs();
    let cases = [
        (1_000, 0, false),
        (600, 0, true),
        (300, 200, false),
        (100, 600, false),
        (20, 3_600, false),
    ];
    for (hundreds, size_bytes, has_ttl) in cases {
        let site = Site::start();
        load(&site.member, hundreds, size_bytes, has_ttl);
        let file = site.save("default", "a.db");
        let restore = |name: &str, quota_bytes: u64| {
            site.root.with(&format!(
                "keyspace restore {name} {file} --quota-backend-bytes={quota_bytes}"
            ))
        };
        let refusal =
            restore("none", 1_000_000).run("--check-only").fails_with("needs a quota of at least ");
        let (_, need) = refusal.stderr.split_once("at least ").unwrap();
        let need_bytes = (need.split_once(" MB").unwrap().0.parse::<f64>().unwrap() * 1e6) as u64;
        restore("below", need_bytes / 100 * 80).fails(
            "--skip-space-check",
            1,
            "needs a larger quota",
        );
        // Leases have random IDs, so their leaves are not full.
        let percent = if has_ttl { 125 } else { 115 };
        restore("above", need_bytes / 100 * percent).ok("--write-out=simple");
    }
}

#[test]
fn a_restore_that_does_not_fit_is_refused_or_stops_and_the_live_keyspace_takes_writes() {
    let (_guard, directory) = (run_in_pairs(), tempfile::tempdir().unwrap());
    let mut member = Member::unstarted(&corestone(), &["--cores=1", "--space-reserve-bytes=16MiB"]);
    let Some(_disk) = Mount::tmpfs("224m", member.data_directory().parent().unwrap()) else {
        return;
    };
    let source = Site::start();
    load(&source.member, 100, 9_000, false);
    let backup = save(&source.member, &directory);
    member.restart();
    let (ctl, restore) = (ctl(&member), |name| format!("keyspace restore {name} {backup}"));
    ctl.ok(&restore("live"));
    ctl.fails(&restore("copy"), 1, "of disk space at member default, where");
    assert_eq!(
        ctl.ok(&format!("{} --check-only", restore("live"))),
        "Keyspace live can be restored\n"
    );
    assert!(!ctl.ok("keyspace list").contains("copy"));

    // What is free then is less than the second copy, whatever the estimate.
    let filler = member.data_directory().with_file_name("filler");
    std::fs::write(&filler, vec![1; 40 << 20]).unwrap();
    ctl.fails(&format!("{} --skip-space-check", restore("copy")), 1, "the restore has stopped");
    ctl.ok("put k v");
    ctl.ok("put k v --keyspace=live");
    assert_eq!(ctl.ok("alarm list"), "");
    std::fs::remove_file(filler).unwrap();
    for name in ["copy", "live"] {
        ctl.ok(&format!("keyspace drop {name} --yes"));
    }
    ctl.ok(&restore("live"));
    member.kill();
}

#[test]
fn ordinary_leases_go_to_every_shard_and_are_counted() {
    let (_guard, directory) = (run_in_pairs(), tempfile::tempdir().unwrap());
    let flags = ["--cores=1", "--memory-budget-bytes=128MiB"];
    let source = Member::start(&corestone(), &flags);
    block_on(async {
        let options =
            Options { request_timeout: TIMEOUT, ..Options::new([binary_endpoint(&source)]) };
        let (client, mut grants) = (options.in_order().connect().await.unwrap(), JoinSet::new());
        for client in std::iter::repeat_n(client, 3_001) {
            grants.spawn(async move { client.lease_grant(3_600).await.unwrap() });
        }
        grants.join_all().await;
    });
    let (backup, new) = (save(&source, &directory), Member::start(&corestone(), &flags));
    let restore = ctl(&new).with(&format!("keyspace restore wide {backup}"));
    restore.fails("--shards=64", 1, "of memory for 192064 leases");
    restore.ok("--shards=2");
    let leases = Client::at(new.client_url(), Some("wide/1")).leases().unwrap();
    assert!(leases == Client::of(&source).leases().unwrap(), "the IDs differ");
    assert_eq!(ctl(&new).run("cluster upgrade").succeeds().stderr, "");
}

#[test]
fn the_lease_of_a_put_follows_its_key_and_a_released_client_renews_it() {
    let (_guard, site) = (run_in_pairs(), Site::start());
    let granted = site.root.ok("put --ttl=600 session open");
    let lease = granted.split(' ').nth(1).unwrap();
    site.root.ok(&format!("keyspace restore wide {} --shards=4", site.save("default", "a.db")));
    let has_lease =
        |shard: &u16| site.root.ok(&format!("lease list --keyspace=wide/{shard}")).contains(lease);
    assert_eq!(Vec::from_iter((0..4).filter(has_lease)), [api::keyspace::shard_of(b"session", 4)]);
    let Some(released) = Release::last().binary() else { return };
    let mut renew = Command::new(released);
    renew.args(["ctl", "--keyspace=wide", "--endpoints", &binary_endpoint(&site.member)]);
    Running::start(renew.args(["lease", "keep-alive", lease]))
        .line_with("keepalived with TTL(600)");
}

#[test]
fn a_member_that_is_down_causes_only_a_warning() {
    let (_guard, directory) = (run_in_pairs(), tempfile::tempdir().unwrap());
    let mut cluster = Cluster::start(&corestone(), 3, &["--cores=1"]);
    let (backup, down) =
        (save(&cluster.members()[0], &directory), cluster.members()[2].name().to_owned());
    cluster.member(2).kill();
    let restore = format!("keyspace restore copy {backup} --shards=2");
    ctl(&cluster.members()[0]).wait_for("put k v", "OK");
    let restored = ctl(&cluster.members()[0]).run(&restore).succeeds();
    assert!(restored.stderr.ends_with(&format!("not reported theirs: {down}\n")), "{restored:?}");
}

#[test]
fn a_split_or_a_merge_that_would_hide_a_queue_or_a_semaphore_is_refused() {
    let (_guard, site) = (run_in_pairs(), Site::start());
    for words in ["queue add mail job", "queue add app/{tagged} job", "put exports/permits/0000 ''"]
    {
        site.root.ok(words);
    }
    let split = site.root.with(&format!("keyspace restore wide {}", site.save("default", "a.db")));
    split.fails("--shards=2", 1, r#"under "exports/", "mail/", which"#);
    split.fails("--shards=2 --check-only", 1, "with --shards 1");
    split.ok("--shards=2 --skip-queue-check");

    site.root.ok("queue add later job --keyspace=wide");
    let merge = site.root.with(&format!("keyspace restore one {}", site.save("wide", "wide")));
    merge.fails("--shards=1", 1, r#"under "{later}/", which"#);
    merge.ok("--shards=3");
}

#[test]
fn a_folder_without_its_manifest_is_restored_only_if_it_is_complete() {
    let (_guard, site) = (run_in_pairs(), Site::start());
    site.root.ok("keyspace create four --shards=4");
    site.root.ok("put only key --keyspace=four");
    let backup = site.save("four", "four");
    let path = |name| format!("{backup}/{name}");
    let restore = site.root.with(&format!("keyspace restore copy {backup}"));
    for name in ["manifest.json", "shard-2.db", "shard-3.db"] {
        std::fs::remove_file(path(name)).unwrap();
    }
    for flags in ["--shards=2", "--saved-shards=2"] {
        restore.fails(flags, 1, "shard-2.db: it is missing, and the keyspace had 4 shards");
    }
    site.save("four/3", "four/shard-3.db");
    site.save("four/1", "four/shard-2.db");
    restore.fails("--shards=4", 1, "it is shard 1 of 4, not 2 of 4");
    let alone = site.root.run(&format!("keyspace restore part {}", path("shard-2.db"))).succeeds();
    assert!(alone.stderr.contains("holds only shard 1 of a keyspace with 4"), "{alone:?}");
    site.save("four/2", "four/shard-2.db");
    restore.fails("--saved-shards=2", 1, "is 4; remove --saved-shards");
    let restored = restore.run("--shards=2").succeeds();
    assert!(restored.stderr.contains("are of separate moments"), "{restored:?}");
    assert_eq!(site.root.ok("get only --keyspace=copy"), "only\nkey\n");
}

#[test]
fn each_restore_under_a_name_begins_above_the_last() {
    let (_guard, site) = (run_in_pairs(), Site::start());
    let restore = format!("keyspace restore app {}", site.save("default", "a.db"));
    let revision_with = |flags: &str| {
        assert_eq!(site.root.run(&format!("{restore}{flags}")).succeeds().stderr, "");
        let app = Client::at(site.member.client_url(), Some("app"));
        app.put("key");
        let revision = app.state().revision;
        site.root.ok("keyspace drop app --yes");
        revision
    };
    let flags = [" --bump-revision=0", "", "", " --bump-revision=1000 --mark-compacted"];
    let revisions = flags.map(revision_with);
    assert!(revisions[0] == 2 && revisions.is_sorted_by(|a, b| a < b), "{revisions:?}");
}
