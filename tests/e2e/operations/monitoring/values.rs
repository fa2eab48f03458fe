//! Checks the values of the metrics after known requests, and the log lines of compactions.

use std::time::{SystemTime, UNIX_EPOCH};

use kit::grpc::{Client, Method};
use kit::http;
use kit::process::{IoDriver, Member, Program};
use kit::runtime::block_on_within;
use kit::scrape::Scrape;
use kit::wait::TIMEOUT;
use serde_json::Value;

use super::{CORESTONE, rpc, try_rpc};

fn assert_sums(scrape: &Scrape, expected: &[(&str, f64)]) {
    let found: Vec<_> = expected.iter().map(|(it, _)| (*it, scrape.sum(it))).collect();
    assert_eq!(found, expected);
}

fn log_line(member: &Member, message: &str) -> Value {
    let line = member.log().wait_for(message, TIMEOUT);
    serde_json::from_str(&line.unwrap_or_else(|| panic!("{}", member.log().tail(20)))).unwrap()
}

#[test]
fn requests_are_counted_and_timed() {
    let member = Member::start(&CORESTONE, &[]);
    let url = member.client_url();
    rpc(&url, "KV.Put", r#"key: "a" value: "123""#);
    try_rpc(&url, "KV.Put", r#"key: "a" value: "refused" lease: 99"#).unwrap_err();
    let put = r#"request_put { key: "bb" value: "4567" }"#;
    let skipped = r#"request_put { key: "c" value: "not on the branch that runs" }"#;
    let (delete, range) = (r#"request_delete_range { key: "a" }"#, r#"request_range { key: "a" }"#);
    let nested = format!("request_txn {{ success {{ {put} }} }}");
    rpc(
        &url,
        "KV.Txn",
        &format!("success {{ {nested} }} success {{ {delete} }} failure {{ {skipped} }}"),
    );
    rpc(&url, "KV.Txn", &format!("success {{ {range} }} success {{ {range} }}"));
    rpc(&url, "KV.Range", r#"key: "bb""#);
    try_rpc(&url, "KV.Range", r#"key: "bb" revision: 99"#).unwrap_err();
    rpc(&url, "Lease.LeaseGrant", "TTL: 600");
    rpc(&url, "Auth.RoleAdd", r#"name: "r""#);
    rpc(&url, "Maintenance.Hash", "");
    rpc(&url, "Maintenance.HashKV", "");
    rpc(&url, "Maintenance.HashKV", "");
    let scrape = Scrape::wait_for(&url, "etcd_debugging_mvcc_total_put_size_in_bytes", 10.0);
    assert_sums(
        &scrape,
        &[
            ("etcd_debugging_mvcc_total_put_size_in_bytes", 10.0),
            ("etcd_mvcc_put_total", 2.0),
            ("etcd_mvcc_delete_total", 1.0),
            ("etcd_mvcc_range_total", 4.0),
            ("etcd_server_apply_duration_seconds_count op=Put success=true", 1.0),
            ("etcd_server_apply_duration_seconds_count op=Put success=false", 1.0),
            ("etcd_server_apply_duration_seconds_count op=Txn success=true", 1.0),
            ("etcd_server_apply_duration_seconds_count op=LeaseGrant", 1.0),
            ("etcd_server_apply_duration_seconds_count op=AuthRoleAdd", 1.0),
            ("etcd_server_range_duration_seconds_count success=true", 1.0),
            ("etcd_server_range_duration_seconds_count success=false", 1.0),
            ("etcd_debugging_lease_ttl_total_sum", 600.0),
            ("etcd_mvcc_hash_duration_seconds_count", 1.0),
            ("etcd_mvcc_hash_rev_duration_seconds_count", 2.0),
        ],
    );
    let steps_s = scrape.sum("corestone_step_duration_seconds_sum");
    for timed in
        ["etcd_server_apply_duration_seconds_sum op=Txn", "etcd_server_range_duration_seconds_sum"]
    {
        assert!(0.0 < scrape.sum(timed) && scrape.sum(timed) < steps_s, "{timed}");
    }
    assert!(0.0 < scrape.sum("process_network_receive_bytes_total"));
}

#[test]
fn both_drivers_time_each_wal_write() {
    for driver in [IoDriver::Auto, IoDriver::Portable] {
        let member = Member::start(&Program::Corestone(driver), &["--test-wal-sync-delay-ms=20"]);
        let url = member.client_url();
        rpc(&url, "KV.Put", r#"key: "a""#);
        let scrape = Scrape::of(&url);
        let (write, sync) =
            ("etcd_disk_wal_write_duration_seconds", "etcd_disk_wal_fsync_duration_seconds");
        let [writes, syncs] = [write, sync].map(|name| scrape.sum(&format!("{name}_count")));
        assert!(0.0 < syncs && (writes == syncs || writes == syncs + 1.0), "{writes} and {syncs}");
        assert!(0.0 < scrape.sum(&format!("{write}_sum")));
        assert_eq!(scrape.above(sync, "0.016"), syncs, "a slow sync shows in etcd's alert");
    }
}

#[test]
fn a_compaction_is_logged_and_timed() {
    let member = Member::start(&CORESTONE, &[]);
    let url = member.client_url();
    let unix_time_s = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as f64;
    (0..6).for_each(|_| rpc(&url, "KV.Put", r#"key: "a""#));
    assert_eq!(Scrape::of(&url).sum("etcd_debugging_mvcc_db_compaction_last"), 0.0);
    let before_s = unix_time_s();
    rpc(&url, "KV.Compact", "revision: 7 physical: true");
    let scrape = Scrape::of(&url);
    assert_sums(
        &scrape,
        &[
            ("etcd_debugging_mvcc_db_compaction_keys_total", 5.0),
            ("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count", 1.0),
            ("etcd_server_apply_duration_seconds_count op=Compaction", 1.0),
        ],
    );
    assert!(0.0 < scrape.sum("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds_sum"));
    let last_s = scrape.sum("etcd_debugging_mvcc_db_compaction_last");
    assert!(before_s - 1.0 <= last_s && last_s <= unix_time_s(), "{last_s}");
    assert_eq!(log_line(&member, "compacted the history")["compact-revision"], 7);
    let finished = log_line(&member, "finished scheduled compaction");
    assert_eq!(finished["compact-revision"], 7);
    assert_eq!(finished["number-of-keys-compacted"], 5);
    assert!(finished["took"].as_str().unwrap().ends_with("ms"));
}

#[test]
fn an_automatic_compaction_is_logged() {
    let member = Member::start(&CORESTONE, &["--auto-compaction-retention=1s"]);
    let starting = log_line(&member, "starting auto periodic compaction");
    let completed = log_line(&member, "completed auto periodic compaction");
    let finished = log_line(&member, "finished scheduled compaction");
    assert_eq!(starting["compact-period"], "1s");
    assert!(completed["took"].is_string());
    assert_eq!(
        [&starting["revision"], &completed["revision"], &finished["compact-revision"]],
        [1; 3]
    );
}

#[test]
fn backups_and_defragmentations_are_timed() {
    let member = Member::start(&CORESTONE, &[]);
    let url = member.client_url();
    rpc(&url, "KV.Put", &format!(r#"key: "a" value: "{}""#, "v".repeat(1 << 20)));
    let pieces = block_on_within(TIMEOUT, async {
        let client = Client::connect(&url).await;
        let mut stream = client.open(&Method::named("Maintenance.Snapshot"), &Vec::new());
        stream.send("").await;
        stream.half_close();
        let mut pieces = 0;
        while let Some(piece) = stream.receive().await {
            piece.unwrap();
            pieces += 1;
        }
        pieces
    });
    assert!(1 < pieces);
    rpc(&url, "Maintenance.Defragment", "");
    log_line(&member, "starting defragment");
    log_line(&member, "finished defragment");
    let scrape = Scrape::wait_until(&url, "etcd_disk_defrag_inflight", |it| it == 0.0);
    assert_sums(
        &scrape,
        &[
            ("etcd_disk_backend_snapshot_duration_seconds_count", 1.0),
            ("etcd_disk_backend_defrag_duration_seconds_count", 1.0),
        ],
    );
}

#[test]
fn an_unfinished_backup_is_an_open_read() {
    let member = Member::start(&CORESTONE, &[]);
    let (url, open) = (member.client_url(), "etcd_mvcc_db_open_read_transactions");
    // More than the connection's buffers and flow control windows hold.
    for key in 0..12 {
        rpc(&url, "KV.Put", &format!(r#"key: "{key}" value: "{}""#, "v".repeat(1 << 20)));
    }
    block_on_within(TIMEOUT, async {
        let client = Client::connect(&url).await;
        let mut stream = client.open(&Method::named("Maintenance.Snapshot"), &Vec::new());
        stream.send("").await;
        stream.half_close();
        stream.receive().await.unwrap().unwrap();
        // This blocks the client's only thread, so the download stalls.
        Scrape::wait_until(&url, open, |it| it == 1.0);
    });
    Scrape::wait_until(&url, open, |it| it == 0.0);
}

#[test]
fn health_checks_and_alarms_are_reported() {
    let member = Member::start(&CORESTONE, &[]);
    let (url, alarms) = (member.client_url(), "etcd_debugging_server_alarms");
    http::get(&url, "/livez");
    http::get(&url, "/readyz?exclude=non_learner");
    rpc(&url, "Maintenance.Alarm", "action: ACTIVATE memberID: 171 alarm: CORRUPT");
    http::get(&url, "/readyz/data_corruption");
    let scrape = Scrape::wait_for(&url, &format!("{alarms} alarm_type=CORRUPT server_id=ab"), 1.0);
    assert_sums(
        &scrape,
        &[
            ("etcd_server_healthchecks_total type=livez status=success", 1.0),
            ("etcd_server_healthchecks_total type=readyz status=success", 3.0),
            ("etcd_server_healthchecks_total name=data_corruption status=error", 1.0),
            ("etcd_server_healthcheck name=serializable_read", 2.0),
            ("etcd_server_healthcheck name=data_corruption", 0.0),
        ],
    );
    rpc(&url, "Maintenance.Alarm", "action: DEACTIVATE memberID: 171 alarm: CORRUPT");
    Scrape::wait_until(&url, alarms, |it| it == 0.0);
}

#[test]
fn waiting_for_a_lock_is_not_a_slow_request() {
    let member = Member::start(&CORESTONE, &[]);
    let url = member.client_url();
    rpc(&url, "Lease.LeaseGrant", "ID: 5 TTL: 600");
    rpc(&url, "Lock.Lock", r#"name: "l" lease: 5"#);
    assert_sums(
        &Scrape::of(&url),
        &[
            ("grpc_server_handled_total grpc_method=Lock grpc_code=OK", 1.0),
            ("grpc_server_handling_seconds_count grpc_method=Lock", 0.0),
            ("grpc_server_handling_seconds_count grpc_method=LeaseGrant", 1.0),
        ],
    );
}

#[test]
fn a_hung_wal_is_reported_by_a_single_member() {
    let folder = tempfile::TempDir::new().unwrap();
    let hang_file = folder.path().join("hang");
    let member =
        Member::start(&CORESTONE, &[&format!("--test-wal-hang-file={}", hang_file.display())]);
    let (url, stalled) = (member.client_url(), "corestone_disk_stalled");
    std::fs::write(&hang_file, "").unwrap();
    std::thread::scope(|scope| {
        // On a busy machine the put may time out before the hang ends.
        scope.spawn(|| try_rpc(&url, "KV.Put", r#"key: "a""#).is_ok());
        Scrape::wait_for(&url, stalled, 1.0);
        assert_eq!(log_line(&member, "the disk has stalled")["overdue"], "WAL write");
        assert!(http::get(&url, "/health").body().contains("DISK STALLED"));
        assert!(
            http::get(&url, "/readyz").body().contains("[-]linearizable_read failed: disk stalled")
        );
        assert_eq!(http::get(&url, "/livez").body(), "ok\n");
        std::fs::remove_file(&hang_file).unwrap();
    });
    Scrape::wait_until(&url, stalled, |it| it == 0.0);
    assert_eq!(http::get(&url, "/readyz").body(), "ok\n");
}
