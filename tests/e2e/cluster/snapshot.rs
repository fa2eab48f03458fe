//! Tests snapshot transfer. A member that is new, or that needs entries the leader has discarded,
//! receives a snapshot and ends with the same data as the others.

use std::time::Duration;

use engine::page::map::PAGE_SIZE_BYTES;
use engine::page::meta::choose_meta;
use kit::grpc::Method;
use kit::process::Member;
use net::etcd::proto::etcdserverpb::request_op::Request;
use net::etcd::proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

use crate::corruption::{corrupt_leaves, is_clean, write_and_checkpoint};
use crate::load::{Load, verify};
use crate::query::{
    assert_same_hash, leader, member_id, retry_call, retry_rpc, wait_for_metric, without,
};
use crate::{run_exclusively, three_members};

const ALL: [usize; 3] = [0, 1, 2];
/// Each transaction is about 1 MB, so together they exceed the log that a leader keeps.
const LARGE_WRITES: usize = 150;
const KEYS_PER_WRITE: usize = 100;
const VALUE_SIZE_BYTES: usize = 11_000;
const INSTALLED: &str = "installed a snapshot";
const LOG_TIMEOUT: Duration = Duration::from_secs(30);

/// Writes enough data that the leader discards its earlier entries.
fn outgrow_the_log(url: &str, round: usize) {
    let filling = "x".repeat(VALUE_SIZE_BYTES);
    for write in 0..LARGE_WRITES {
        let put = |key: usize| {
            let value = format!("{round}-{write}-{key}-{filling}");
            let key = format!("big/{write}/{key}").into();
            let put = PutRequest { key, value: value.into(), ..PutRequest::default() };
            RequestOp { request: Some(Request::RequestPut(put)) }
        };
        // Parsing this much text would be slow in an unoptimised build.
        let success = (0..KEYS_PER_WRITE).map(put).collect();
        let mut txn = Method::named("KV.Txn").request("");
        txn.transcode_from(&TxnRequest { success, ..TxnRequest::default() }).unwrap();
        retry_call(url, "KV.Txn", &txn);
    }
}

#[test]
fn a_lagging_member_catches_up_by_snapshot_while_clients_write() {
    let _guard = run_exclusively();
    let mut cluster = three_members();
    let lagging = without(&ALL, leader(&cluster, &ALL))[0];
    let others = without(&ALL, lagging);
    let urls: Vec<String> = others.iter().map(|&member| cluster.client_url(member)).collect();
    let load = Load::start(&urls, Vec::new());
    load.wait_for_new(20);
    cluster.member(lagging).kill();
    outgrow_the_log(&urls[0], 0);
    cluster.member(lagging).restart();
    let log = cluster.members()[lagging].log();
    assert!(log.wait_for(INSTALLED, LOG_TIMEOUT).is_some(), "it received a snapshot");
    for timed in ["etcd_snap_db_save_total", "etcd_snap_db_fsync"] {
        wait_for_metric(
            &cluster.client_url(lagging),
            &format!("{timed}_duration_seconds_count"),
            1,
        );
    }
    load.wait_for_new(100);
    // Repeat, and kill the member during the snapshot transfer.
    cluster.member(lagging).kill();
    outgrow_the_log(&urls[0], 1);
    cluster.member(lagging).spawn();
    cluster.members()[lagging].log().wait_for("fetching a snapshot", LOG_TIMEOUT);
    cluster.member(lagging).kill();
    cluster.member(lagging).restart();
    load.wait_for_new(20);
    let records = load.stop();
    verify(&cluster, &ALL, &records);
    assert_same_hash(&cluster, &ALL);
}

/// Whether the page file ends before the last page of its newest checkpoint.
fn ends_early(member: &Member) -> bool {
    let file = std::fs::read(member.data_directory().join("default.pages")).unwrap();
    let (slot_0, slot_1) = file[..2 * PAGE_SIZE_BYTES].split_at(PAGE_SIZE_BYTES);
    let meta = choose_meta(slot_0, slot_1).unwrap().unwrap();
    file.len() < meta.page_count as usize * PAGE_SIZE_BYTES
}

#[test]
fn a_file_whose_last_run_was_never_written_is_sent_reopened_and_repaired() {
    let _guard = run_exclusively();
    let mut cluster = three_members();
    let lagging = without(&ALL, leader(&cluster, &ALL))[0];
    let others = without(&ALL, lagging);
    let urls: Vec<String> = others.iter().map(|&member| cluster.client_url(member)).collect();
    cluster.member(lagging).kill();
    let mut records = Vec::new();
    // The last run is used up by chance in about one round of 64.
    let is_short = (0..4).any(|round| {
        outgrow_the_log(&urls[0], round);
        records = write_and_checkpoint(&urls, std::mem::take(&mut records));
        ends_early(&cluster.members()[others[0]])
    });
    assert!(is_short);
    cluster.member(lagging).restart();
    assert!(cluster.members()[lagging].log().wait_for(INSTALLED, LOG_TIMEOUT).is_some());

    ALL.iter().for_each(|&member| cluster.member(member).kill());
    assert!(ALL.iter().all(|&member| is_clean(&mut cluster, member)));
    assert!(0 < corrupt_leaves(&mut cluster, others[0]));
    ALL.iter().for_each(|&member| cluster.member(member).spawn());
    ALL.iter().for_each(|&member| cluster.member(member).wait_until_ready().unwrap());
    verify(&cluster, &ALL, &records);
    assert_same_hash(&cluster, &ALL);
    wait_for_metric(&urls[0], "corestone_pages_repaired_total", 1);
    verify(&cluster, &ALL, &write_and_checkpoint(&urls, records));
    for member in cluster.members() {
        assert!(!member.log().contains("found data inconsistency"), "{}", member.log().tail(20));
    }
}

#[test]
fn a_member_without_its_disk_is_refused_and_comes_back_as_a_new_one() {
    let _guard = run_exclusively();
    let mut cluster = three_members();
    outgrow_the_log(&cluster.client_url(0), 0);
    let (lost, url) = (2, cluster.client_url(0));
    let lost_id = member_id(&cluster.client_url(lost));
    cluster.member(lost).kill();
    std::fs::remove_dir_all(cluster.member(lost).data_directory()).unwrap();
    // A member that has forgotten its votes must not vote again.
    assert!(cluster.member(lost).try_restart().is_err(), "a wiped member must not start");
    retry_rpc(&url, "Cluster.MemberRemove", &format!("ID: {lost_id}"));
    let candidate = cluster.candidate();
    let peer_url = candidate.peer_url();
    retry_rpc(&url, "Cluster.MemberAdd", &format!(r#"peerURLs: "{peer_url}""#));
    let joined = cluster.join(&[0, 1], candidate);
    cluster.member(joined).wait_until_ready().unwrap();
    assert!(cluster.members()[joined].log().wait_for(INSTALLED, LOG_TIMEOUT).is_some());
    let revision = assert_same_hash(&cluster, &[0, 1, joined]);
    // The new member counts towards the quorum: writes continue with another member down.
    cluster.member(1).kill();
    outgrow_the_log(&cluster.client_url(joined), 1);
    cluster.member(1).restart();
    assert!(revision < assert_same_hash(&cluster, &[0, 1, joined]));
}
