//! Tests what an operator sees of the keyspaces that are created at run time: their series, their
//! part in the member's totals, and their log lines.

use std::io::Write;
use std::process::{Command, Stdio};

use ::tests::process::{Member, corestone_binary};

use super::scrape::Scrape;
use super::{CORESTONE, TIMEOUT, promtool};

const MIB: usize = 1 << 20;

/// Runs `corestone ctl`, which must succeed, and returns its output.
fn ctl(member: &Member, arguments: &[&str], input: &[u8]) -> Vec<u8> {
    let (host, port) = member.binary_address();
    let mut child = Command::new(corestone_binary())
        .args(["ctl", &format!("--endpoints={host}:{port}"), "--command-timeout=60s"])
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{arguments:?}");
    output.stdout
}

#[test]
fn each_shard_has_its_series_and_a_restart_logs_none_of_them() {
    let mut member = Member::start(&CORESTONE, &["--cores=2"]);
    let url = member.client_url();
    ctl(&member, &["keyspace", "create", "wide", "--shards=6"], b"");
    ctl(&member, &["keyspace", "create", "one", "--quota-backend-bytes=50000000"], b"");
    ctl(&member, &["--keyspace=one", "put", "a", "1"], b"");
    let scrape = Scrape::wait_for(&url, "corestone_keyspace_revision keyspace=one shard=0", 2.0);
    assert_eq!(scrape.sum("corestone_keyspace_puts_total keyspace=one"), 1.0);
    assert_eq!(scrape.sum("corestone_keyspace_keys"), 1.0);
    assert_eq!(scrape.sum("corestone_keyspace_quota_bytes keyspace=one"), 5e7);
    assert_eq!(scrape.sum("etcd_debugging_mvcc_current_revision"), 1.0);
    if let Some(output) = promtool(&["check", "metrics"], &scrape.0) {
        let findings = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(3) && !findings.contains("corestone_"), "{findings}");
    }
    Scrape::wait_for(&url, "corestone_checkpoints_total", 7.0);
    member.kill();
    member.restart();
    Scrape::wait_for(&url, "corestone_keyspace_is_leader", 7.0);
    Scrape::wait_for(&url, "corestone_hosted_groups_quiescent", 7.0);
    ctl(&member, &["keyspace", "drop", "wide", "--yes"], b"");
    let scrape = Scrape::wait_until(&url, "corestone_hosted_groups", |groups| groups == 1.0);
    assert!(!scrape.0.contains("wide"));
    member.log().wait_for("dropped a keyspace", TIMEOUT).unwrap();
    let log = member.log().tail(usize::MAX);
    // A slow disk or a slow request is worth a line.
    let is_routine = |line: &&str| line.contains(r#""level":"info""#) && !line.contains("disk");
    assert!(!log.lines().filter(is_routine).any(|line| line.contains(r#""keyspace":"#)), "{log}");
}

#[test]
fn keyspaces_on_several_cores_divide_the_resident_pages() {
    const RESIDENT: &str = "corestone_memory_used_bytes kind=resident_pages";
    let resident = format!("--test-resident-bytes={}", 4 * MIB);
    let member = Member::start(&CORESTONE, &["--cores=2", &resident]);
    let (url, keys) = (member.client_url(), ["a", "b", "c", "d", "e"]);
    let keyspaces = ["first", "second", "third"];
    let value_of = |name: &str| name.repeat(MIB / name.len()).into_bytes();
    for name in keyspaces {
        ctl(&member, &["keyspace", "create", name], b"");
        for key in keys {
            ctl(&member, &["--keyspace", name, "put", key], &value_of(name));
        }
    }
    Scrape::wait_for(&url, "corestone_keyspace_size_in_use_bytes", (14 * MIB) as f64);
    let dirty = "corestone_memory_used_bytes kind=dirty_pages";
    Scrape::wait_until(&url, dirty, |bytes| bytes < (MIB / 2) as f64);
    let is_divided = |bytes: f64| (3 * MIB..9 * MIB / 2).contains(&(bytes as usize));
    let scrape = Scrape::wait_until(&url, RESIDENT, is_divided);
    assert!(2_000.0 < scrape.sum("corestone_page_cache_evicted_pages_total"));
    for name in keyspaces {
        let found = ctl(&member, &["--keyspace", name, "get", "e", "--print-value-only"], b"");
        assert!(found.trim_ascii_end() == value_of(name));
    }
}
