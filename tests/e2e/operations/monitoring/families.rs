//! Compares the set of metrics with etcd's, and checks their text with Prometheus's linter.

use std::collections::BTreeSet;

use kit::http;
use kit::process::{Cluster, Program, etcd_binary};
use kit::scrape::Scrape;

use super::{CORESTONE, promtool, read, rpc};

/// Starts three members, does what makes the metrics with labels appear, and scrapes one.
fn scrape_used_cluster(program: &Program) -> Scrape {
    let cluster = Cluster::start(program, 3, &["--metrics=extensive"]);
    let url = cluster.client_url(0);
    rpc(&url, "KV.Put", r#"key: "a" value: "1""#);
    rpc(&url, "KV.Range", r#"key: "a""#);
    http::get(&url, "/readyz");
    rpc(&url, "Maintenance.Alarm", "action: ACTIVATE memberID: 7 alarm: NOSPACE");
    Scrape::wait_for(&url, "etcd_debugging_server_alarms alarm_type=NOSPACE server_id=7", 1.0)
}

#[test]
fn every_metric_of_etcd_has_the_same_shape_or_is_listed_as_absent() {
    let Some(etcd) = etcd_binary() else { return };
    let theirs = scrape_used_cluster(&Program::Etcd(etcd)).families();
    let ours = scrape_used_cluster(&CORESTONE).families();
    let page = read("docs/reference/metrics.md");
    let (_, table) = page.split_once("## Absent metrics of etcd").unwrap();
    let cells = table.lines().filter_map(|row| row.split('|').nth(1));
    let absent: Vec<_> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    let is_absent = |name: &str| {
        absent.iter().any(|it| it.strip_suffix('*').map_or(*it == name, |it| name.starts_with(it)))
    };
    assert!(100 < theirs.len(), "{:?}", theirs.keys());
    for (name, family) in &theirs {
        assert_eq!(ours.get(name), (!is_absent(name)).then_some(family), "{name}");
    }
}

/// The metrics whose names or labels break Prometheus's conventions in etcd too.
const UNCONVENTIONAL: &[&str] = &[
    "etcd_debugging_lease_ttl_total",
    "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_disk_wal_write_bytes_total",
    "etcd_network_snapshot_receive_failures",
    "etcd_network_snapshot_receive_inflights_total",
    "etcd_network_snapshot_receive_success",
    "etcd_network_snapshot_send_failures",
    "etcd_network_snapshot_send_inflights_total",
    "etcd_network_snapshot_send_success",
    "etcd_server_health_failures",
    "etcd_server_health_success",
    "etcd_server_learner_promote_failures",
    "etcd_server_learner_promote_successes",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_snapshot_apply_in_progress_total",
];

#[test]
fn promtool_parses_the_metrics_and_objects_only_to_names_of_etcd() {
    let scrape = scrape_used_cluster(&CORESTONE);
    let Some(output) = promtool(&["check", "metrics"], &scrape.0) else { return };
    let findings = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(3), "3 means lint, 1 a syntax error: {findings}");
    let mut names = BTreeSet::new();
    for finding in findings.lines() {
        let (name, problem) = finding.split_once(' ').unwrap();
        assert!(
            problem.contains("\"_total\" suffix") || problem.contains("base unit"),
            "{finding}"
        );
        names.insert(name);
    }
    assert_eq!(Vec::from_iter(names), UNCONVENTIONAL);
}
