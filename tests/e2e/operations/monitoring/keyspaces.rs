//! Tests what an operator sees of the keyspaces that are created at run time: their series, their
//! part in the member's totals, and their log lines.

use kit::process::Member;
use kit::scrape::Scrape;
use kit::tool::Tool;
use kit::wait::TIMEOUT;

use super::{CORESTONE, promtool};

const MIB: usize = 1 << 20;

#[test]
fn each_shard_has_its_series_and_a_restart_logs_none_of_them() {
    let mut member = Member::start(&CORESTONE, &["--cores=2"]);
    let ctl = Tool::ctl_within(&member, TIMEOUT);
    let url = member.client_url();
    ctl.ok("keyspace create wide --shards=6");
    ctl.ok("keyspace create one --quota-backend-bytes=50000000");
    ctl.ok("--keyspace=one put a 1");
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
    ctl.ok("keyspace drop wide --yes");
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
    let ctl = Tool::ctl_within(&member, TIMEOUT);
    let (url, keys) = (member.client_url(), ["a", "b", "c", "d", "e"]);
    let keyspaces = ["first", "second", "third"];
    let value_of = |name: &str| name.repeat(MIB / name.len());
    for name in keyspaces {
        ctl.ok(&format!("keyspace create {name}"));
        for key in keys {
            ctl.ok(&format!("--keyspace {name} put {key} < {}", value_of(name)));
        }
    }
    Scrape::wait_for(&url, "corestone_keyspace_size_in_use_bytes", (14 * MIB) as f64);
    let dirty = "corestone_memory_used_bytes kind=dirty_pages";
    Scrape::wait_until(&url, dirty, |bytes| bytes < (MIB / 2) as f64);
    let is_divided = |bytes: f64| (3 * MIB..9 * MIB / 2).contains(&(bytes as usize));
    let scrape = Scrape::wait_until(&url, RESIDENT, is_divided);
    assert!(2_000.0 < scrape.sum("corestone_page_cache_evicted_pages_total"));
    for name in keyspaces {
        let found = ctl.ok(&format!("--keyspace {name} get e --print-value-only"));
        assert!(found.trim_ascii_end() == value_of(name));
    }
}
