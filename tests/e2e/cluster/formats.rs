//! Tests that data directories and backups of every format version still open.

use std::path::PathBuf;
use std::process::Command;

use kit::fields::{list, number, text};
use kit::process::{Member, Release, corestone_binary};

use crate::query::{ctl, retry_rpc, rpc, wait_for_metric};
use crate::{corestone, run_in_pairs};

pub const NEWEST: u64 = api::ClusterVersion::NEWEST as u64;
/// The newest version that a release has frozen.
const RELEASED_MAX: u64 = 15;
const FORMAT_VERSIONS: std::ops::RangeInclusive<u64> = 1..=RELEASED_MAX;
/// A member raises a lower cluster version to this one before it serves.
pub const SERVED_MIN: u64 = 14;
const CLUSTER_VERSION: &str = "corestone_cluster_version";
pub const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../fixtures");

/// Returns an unstarted member, and a directory with the fixture's `data/` and `backup.db`.
pub fn unpacked(format: u64) -> (Member, PathBuf) {
    let member = Member::unstarted(&corestone(), &[]);
    let place = member.data_directory().with_file_name("fixture");
    std::fs::create_dir(&place).unwrap();
    let archive = format!("{FIXTURES}/format-{format}/fixture.tar.gz");
    let mut tar = Command::new("tar");
    assert!(
        tar.args(["--no-same-owner", "-xzf", &archive, "-C"])
            .arg(&place)
            .status()
            .unwrap()
            .success()
    );
    (member, place)
}

/// Asserts that the member holds what `tests/fixtures/make.sh` wrote.
fn assert_contents(url: &str) {
    let all = retry_rpc(url, "KV.Range", r#"key: "a" range_end: "z""#);
    let kvs = list(&all, "kvs");
    let found =
        kvs.iter().map(|kv| (text(kv, "key"), text(kv, "value"), number(kv, "mod_revision")));
    let large = "x".repeat(20_000);
    let expected = [
        ("compacted", "new", 3),
        ("in-the-wal", "value", 8),
        ("large", &large, 5),
        ("leased", "value", 4),
    ];
    let expected =
        expected.map(|(key, value, revision)| (key.to_owned(), value.to_owned(), revision));
    assert_eq!(found.collect::<Vec<_>>(), expected);
    let lease =
        retry_rpc(url, "Lease.LeaseTimeToLive", &format!("ID: {}", number(&kvs[3], "lease")));
    assert!((86_000..=86_400).contains(&number(&lease, "TTL")), "{lease:?}");
    assert!(format!("{:?}", retry_rpc(url, "Auth.UserGet", r#"name: "ann""#)).contains("reader"));
    let role = retry_rpc(url, "Auth.RoleGet", r#"role: "reader""#);
    assert_eq!(text(&list(&role, "perm")[0], "key"), "large");
}

/// Asserts that the member holds the keyspaces that `tests/fixtures/make.sh` created.
fn assert_keyspaces(member: &Member) {
    let list = ctl(member).ok("keyspace list");
    assert!(
        list.contains("plain") && list.contains("sharded") && !list.contains("dropped"),
        "{list}"
    );
    let all =
        |keyspace| ctl(member).run_words(&["--keyspace", keyspace, "get", "--prefix", ""]).result();
    assert_eq!(all("plain").unwrap(), "early\nvalue\nin-the-wal\nvalue\n");
    assert_eq!(all("sharded").unwrap(), "a\n1\nb\n1\nc\n1\nd\n1\n");
}

/// Asserts that each keyspace reaches the version at which it is served, and goes no further.
fn assert_raised(member: &Member, format: u64) {
    let line = format!("\"ClusterVersion\" : {}\n", format.max(SERVED_MIN));
    for row in ctl(member).ok("keyspace list").lines() {
        let [name, shards, ..] = row.split(", ").collect::<Vec<_>>()[..] else { panic!("{row}") };
        let user = if ["limited", "guarded", "inheriting"].contains(&name) {
            " --user=root:secret"
        } else {
            ""
        };
        for shard in 0..shards.parse::<u16>().unwrap() {
            let ctl = ctl(member).with(&format!("--keyspace={name}/{shard}{user}"));
            ctl.wait_for("endpoint status -w fields", &line);
        }
    }
}

#[test]
fn a_data_directory_of_every_format_opens_and_upgrades() {
    let _guard = run_in_pairs();
    for format in FORMAT_VERSIONS {
        let (mut member, place) = unpacked(format);
        std::fs::rename(place.join("data"), member.data_directory()).unwrap();
        member.add_flag("--max-request-bytes=3000000");
        member.restart();
        let url = member.client_url();
        assert_contents(&url);
        let history = retry_rpc(&url, "KV.Range", r#"key: "deleted" revision: 6"#);
        assert_eq!(number(&history, "count"), 1);
        assert!(rpc(&url, "KV.Range", r#"key: "compacted" revision: 2"#).is_err());
        assert_raised(&member, format);
        // Release 0.1.0 could not apply a value above 2 MiB.
        let large_put = format!(r#"key: "~" value: "{}""#, "x".repeat((2 << 20) + 1));
        rpc(&url, "KV.Put", &large_put).unwrap();
        let upgraded = ctl(&member).ok("cluster upgrade");
        assert!(upgraded.ends_with(&format!("is at cluster version {NEWEST}\n")), "{upgraded}");
        wait_for_metric(&url, CLUSTER_VERSION, NEWEST);
        member.kill();
        member.restart();
        assert_contents(&url);
        if 3 <= format {
            let settings =
                if 6 <= format { "plain, 1, 200 MB, 10m" } else { "plain, 1, 100 MB, 10m" };
            assert!(ctl(&member).ok("keyspace list").contains(settings));
            assert_keyspaces(&member);
        }
        if 7 <= format {
            let status = ctl(&member).ok("keyspace status limited");
            for row in ["on (required)", "-, keys, 0, 100,", "ann, watches, 0, 5,"] {
                assert!(status.contains(row), "{status}");
            }
            ctl(&member).ok("--keyspace=limited --user=root:secret user get app");
        }
        if 8 <= format {
            let numbers: String = (1..1_000).map(|number| format!("{number},")).collect();
            let row = |key| format!("{key}\n{}{key}\n", &numbers[..3_000]);
            let all = ctl(&member).ok("--keyspace=packed get --prefix ''");
            assert!(all == (1_000..1_040).map(row).collect::<String>());
        }
        if 10 <= format {
            let wide = ctl(&member).with("--keyspace=wide");
            let row = |size: usize| format!("{}\n{size}\n", "0".repeat(size));
            let all = wide.ok("get --prefix ''");
            assert!(all == [600, 1_500, 1_900, 2_500].map(row).concat());
            // The dropped events would leave the quota no space for this.
            wide.ok(&format!("put new {}", "v".repeat(100_000)));
        }
        if 11 <= format {
            let get = [
                "--command-timeout=30s",
                "--keyspace=guarded",
                "--user=root:secret",
                "get",
                "stamped",
            ];
            assert_eq!(ctl(&member).run_words(&get).result().unwrap(), "stamped\nonce\n");
        }
        if 13 <= format {
            let claimed = ctl(&member).with("--keyspace=claimed");
            let leases = claimed.ok("lease list");
            assert!(leases.starts_with("found 2 leases"), "{leases}");
            let claim = format!(
                "claim q/jobs/ q/claims/ --limit=9 --lease={}",
                leases.lines().last().unwrap()
            );
            assert_eq!(claimed.ok(&claim), "q/jobs/0000000000000000003-00000\nsecond\n");
        }
        if 12 <= format {
            let all = ctl(&member).ok("--keyspace=computed get --prefix ''");
            let expected =
                "counter\n42\nqueue/0000000000000000003-00000\nfirst\nregistered\nvalue\n";
            assert_eq!(all, expected);
            let status = ctl(&member).ok("keyspace status computed");
            assert!(
                status.lines().any(|it| it.contains("txn-ops") && it.contains("200")),
                "{status}"
            );
        }
        if 15 <= format {
            let inheriting = ctl(&member).with("--keyspace=inheriting");
            inheriting.fails("put key value", 1, "user name is empty");
            inheriting.ok("--user=root:secret put key value");
            let public = ctl(&member).with("--keyspace=public");
            assert_eq!(public.ok("get --prefix ''"), "held\nvalue\n");
            let before = public.ok("get --prefix many/ --rev=42 --count-only -w fields");
            assert!(before.contains("\"Count\" : 5120\n"), "{before}");
            let leases = public.ok("lease list");
            let lease = public.ok(&format!("lease timetolive {}", leases.lines().last().unwrap()));
            assert!(lease.contains("TTL(86400s)"), "{lease}");
            let list = ctl(&member).ok("keyspace list");
            assert!(
                list.lines().any(|it| it.starts_with("public") && it.ends_with("(marked open)")),
                "{list}"
            );
        }
        ctl(&member).ok("keyspace create added");
        let status = ctl(&member).ok("endpoint status");
        assert!(
            status.ends_with(&format!(", {}, {NEWEST}, {NEWEST}\n", shard::config::RELEASE)),
            "{status}"
        );
    }
}

#[test]
fn the_data_directory_of_a_standby_opens_and_is_promoted() {
    let _guard = run_in_pairs();
    for format in 4..=RELEASED_MAX {
        let (mut member, place) = unpacked(format);
        std::fs::rename(place.join("standby"), member.data_directory()).unwrap();
        // Its source is gone. The member's own peer port stands for it.
        member.add_flag(&format!("--follow={}", member.peer_url()));
        member.restart();
        assert!(ctl(&member).run("put ~ v").result().unwrap_err().contains("read-only standby"));
        assert_raised(&member, format);
        ctl(&member).ok("follow promote --force");
        assert_contents(&member.client_url());
        ctl(&member).ok("put ~ v");
    }
}

#[test]
fn the_data_directory_of_a_standby_goes_on_following_through_upgrades() {
    let _guard = run_in_pairs();
    let older = Release::last().binary();
    for format in 4..=RELEASED_MAX {
        let ((mut source, place), mut standby) =
            (unpacked(format), Member::unstarted(&corestone(), &[]));
        std::fs::rename(place.join("data"), source.data_directory()).unwrap();
        std::fs::rename(place.join("standby"), standby.data_directory()).unwrap();
        standby.add_flag(&format!("--follow={}", source.client_url()));
        for round in 0..3 {
            // The standby is upgraded first, while the source keeps its cluster version.
            let is_older = round == 0 && format <= Release::last().cluster_version;
            source.set_binary(older.as_deref().filter(|_| is_older));
            source.restart();
            standby.restart();
            retry_rpc(&source.client_url(), "KV.Put", &format!(r#"key: "~{round}""#));
            let found = retry_rpc(&standby.client_url(), "KV.Range", r#"key: "~" range_end: "~~""#);
            assert_eq!(number(&found, "count"), round + 1);
            assert_contents(&standby.client_url());
            ctl(if round == 0 { &standby } else { &source }).ok("cluster upgrade");
            standby.kill();
            source.kill();
        }
    }
}

#[test]
fn a_backup_of_every_format_restores() {
    let _guard = run_in_pairs();
    for format in FORMAT_VERSIONS {
        let (mut member, place) = unpacked(format);
        let mut restore = Command::new(corestone_binary());
        restore.args(["snapshot", "restore"]).arg(place.join("backup.db"));
        let output = restore.arg("--data-dir").arg(member.data_directory()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        member.restart();
        assert_contents(&member.client_url());
        wait_for_metric(&member.client_url(), CLUSTER_VERSION, NEWEST);
    }
}
