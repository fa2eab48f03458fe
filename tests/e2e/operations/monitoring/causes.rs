//! Injects the causes of etcd's alerts, and checks the metrics that those alerts read.

use kit::process::{Cluster, Member};
use kit::scrape::Scrape;

use super::{CORESTONE, rpc, try_rpc};
use crate::tracer::Tracer;

const COMMIT: &str = "etcd_disk_backend_commit_duration_seconds";
const CHECKPOINT: &str = "corestone_checkpoint_duration_seconds";

fn start_on_tmpfs() -> Member {
    let mut member = Member::unstarted(&CORESTONE, &[]);
    member.use_tmpfs();
    member.restart();
    member
}

#[test]
fn the_pacing_of_a_checkpoint_is_not_commit_time() {
    let member = start_on_tmpfs();
    let url = member.client_url();
    // At the fastest pace, writing these takes 0.3 s.
    for key in 0..20 {
        rpc(&url, "KV.Put", &format!(r#"key: "{key}" value: "{}""#, "v".repeat(1 << 20)));
    }
    let scrape = Scrape::wait_for(&url, &format!("{CHECKPOINT}_sum"), 0.25);
    let [commits_s, checkpoints_s] =
        [COMMIT, CHECKPOINT].map(|it| scrape.sum(&format!("{it}_sum")));
    assert!(0.0 < commits_s && 0.2 < checkpoints_s - commits_s, "{commits_s} of {checkpoints_s}");
    assert_eq!(scrape.above(COMMIT, "0.256"), 0.0);
}

#[test]
fn a_slow_sync_of_the_page_file_is_commit_time() {
    let member = start_on_tmpfs();
    let url = member.client_url();
    // Either sync of a commit is within the alert's bound, but their sum is not.
    let options = ["-etrace=fdatasync", "-einject=fdatasync:delay_exit=150000"];
    let Some(tracer) = Tracer::attach(&member, "pages", &options) else { return };
    rpc(&url, "KV.Put", r#"key: "a""#);
    let scrape = Scrape::wait_for(&url, &format!("{COMMIT}_sum"), 0.6);
    assert!(0.0 < scrape.above(COMMIT, "0.256"));
    tracer.finish(member);
}

/// Some files in /proc take longer to read with each connection.
#[test]
fn a_scrape_does_not_make_the_core_read_proc() {
    let member = Member::start(&CORESTONE, &["--cores=1"]);
    let Some(tracer) = Tracer::attach(&member, "core-0", &["-etrace=%file,accept4"]) else {
        return;
    };
    assert!(0.0 < Scrape::of(&member.client_url()).sum("process_open_fds"));
    let calls = tracer.finish(member);
    assert!(calls.contains("accept4") && !calls.contains("/proc/self/"), "{calls}");
}

#[test]
fn losing_members_shows_in_the_metrics_of_the_last() {
    let mut cluster = Cluster::start(&CORESTONE, 3, &[]);
    let urls = [0, 1, 2].map(|member| cluster.client_url(member));
    let round_trips = "etcd_network_peer_round_trip_time_seconds_count";
    let leads = |url: &String| {
        Scrape::wait_for(url, "etcd_server_has_leader", 1.0).sum("etcd_server_is_leader") == 1.0
    };
    let leader = urls.iter().position(leads).unwrap();
    let healthy = Scrape::wait_for(&urls[leader], round_trips, 2.0);
    let (failures, changes) =
        ("etcd_network_peer_sent_failures_total", "etcd_server_leader_changes_seen_total");
    assert_eq!(healthy.sum("etcd_server_proposals_failed_total"), 0.0);

    let (last, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let changes_before = Scrape::of(&urls[last]).sum(changes);
    cluster.member(leader).kill();
    Scrape::wait_for(&urls[last], changes, changes_before + 1.0);

    let failures_before = Scrape::of(&urls[last]).sum(failures);
    cluster.member(other).kill();
    try_rpc(&urls[last], "KV.Put", r#"key: "a""#).unwrap_err();
    let scrape = Scrape::wait_until(&urls[last], "etcd_server_has_leader", |it| it == 0.0);
    assert!(failures_before < scrape.sum(failures));
    assert_eq!(scrape.sum("etcd_server_proposals_failed_total"), 1.0);
    assert_eq!(scrape.sum("grpc_server_handled_total grpc_method=Put grpc_code=Unavailable"), 1.0);
    assert_eq!(scrape.above("grpc_server_handling_seconds", "0.25"), 1.0);
}
