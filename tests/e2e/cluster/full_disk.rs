//! Tests members whose disk fills up, in a cluster and with many cores. Such a member must raise
//! etcd's NOSPACE alarm and keep running. Writes resume once there is disk space.
//!
//! Source: docs/design/storage.md.

use std::io::Write;

use corestone_client::{DeleteRangeRequest, Options, RangeRequest, ShardedClient};
use kit::process::wal_frames::flip;
use kit::process::{Cluster, Member, Mount};
use kit::runtime::block_on;
use tonic::Code;

use crate::query::{
    WAIT, assert_same_hash, ctl, member_id, metric_or_zero, retry_rpc, rpc, wait_for_metric,
};
use crate::{TIMEOUT, corestone, run_exclusively};

const ALL: [usize; 3] = [0, 1, 2];
/// The initial disk size, the space reserve, and the size to which the disk is later grown.
const DISK: &str = "400m";
const RESERVE: &str = "--space-reserve-bytes=157286400";
const LARGER_DISK: &str = "remount,size=1200m";
const VALUE_SIZE_BYTES: usize = 500_000;
const VALUES_MAX: usize = 2_000;
const CHECKPOINTS: &str = "corestone_checkpoints_total";

#[test]
fn a_disk_that_runs_full_stops_writes_and_nothing_else() {
    let _guard = run_exclusively();
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[RESERVE]);
    let data = cluster.member(0).data_directory();
    std::fs::create_dir(&data).unwrap();
    let Some(mount) = Mount::tmpfs(DISK, &data) else { return };
    cluster.bootstrap().unwrap();
    let urls: Vec<String> = ALL.iter().map(|&member| cluster.client_url(member)).collect();
    let written = fill(&urls);
    assert!(50 < written, "{written} values before the disk was full");
    let log = cluster.member(0).log();
    assert!(log.contains("the member is using its space reserve"), "{}", log.tail(20));
    let (full, other) = (member_id(&urls[0]), member_id(&urls[1]));
    assert_ne!(full, other);
    let has_alarm = |url: &str| alarms(url).contains(&format!("{full}"));
    for url in &urls {
        assert!(is_refused(url) && has_alarm(url));
        let read = retry_rpc(url, "KV.Range", "key: 'full/' range_end: 'full0' count_only: true");
        assert!(format!("{read:?}").contains(&format!("I64({written})")), "{read:?}");
    }
    // Deletions are still accepted, because they are needed to free space.
    retry_rpc(&urls[1], "KV.DeleteRange", "key: 'full/0000' range_end: 'full/0010'");
    // The member can restart on the full disk. It stays full, whatever space the WAL returns.
    assert!(cluster.member(0).is_running());
    cluster.member(0).kill();
    cluster.member(0).add_flag("--space-reserve-bytes=419430400");
    cluster.member(0).restart();
    assert!(is_refused(&urls[0]));
    // An alarm that is disarmed while the disk is still full is raised again.
    let disarm = format!("action: DEACTIVATE memberID: {full} alarm: NOSPACE");
    let response = retry_rpc(&urls[2], "Maintenance.Alarm", &disarm);
    assert!(
        format!("{response:?}").contains(&format!("{full}")),
        "the alarm was raised: {response:?}"
    );
    WAIT.until("the alarm", || has_alarm(&urls[2]));
    for member in ALL {
        assert!(cluster.member(member).is_running());
    }
    mount.change(LARGER_DISK);
    WAIT.until("the reserve", || cluster.member(0).log().contains("the space reserve is restored"));
    WAIT.until("the end of the alarm", || !has_alarm(&urls[2]));
    for url in &urls {
        retry_rpc(url, "KV.Put", "key: 'after' value: '1'");
    }
    assert_same_hash(&cluster, &ALL);
    drop(cluster);
    drop(mount);
}

#[test]
fn a_corrupt_page_on_a_full_disk_is_repaired_using_the_reserve() {
    let _guard = run_exclusively();
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[RESERVE]);
    let data = cluster.member(0).data_directory();
    std::fs::create_dir(&data).unwrap();
    let Some(mount) = Mount::tmpfs(DISK, &data) else { return };
    // Keep the WAL elsewhere, or it would free space before any page is read.
    let wal = data.with_file_name("wal");
    cluster.member(0).add_flag(&format!("--wal-dir={}", wal.display()));
    cluster.bootstrap().unwrap();
    let url = cluster.client_url(0);
    let value = "v".repeat(20_000);
    for slot in 0..20 {
        retry_rpc(&url, "KV.Put", &format!("key: 'corrupt/{slot}' value: '{value}'"));
    }
    // The idle checkpoints move all values into the page file.
    wait_for_metric(&url, CHECKPOINTS, metric_or_zero(&url, CHECKPOINTS) + 2);
    cluster.member(0).kill();
    let pages = data.join("default.pages");
    let bytes = std::fs::read(&pages).unwrap();
    let at = bytes.windows(3_000).position(|bytes| bytes.iter().all(|byte| *byte == b'v'));
    flip(&pages, at.expect("values are stored uncompressed") as u64 + 1_000);
    // The member tolerates a file of this name in its data directory.
    let mut rest = std::fs::File::create(data.join("lost+found")).unwrap();
    while rest.write_all(&[0; 4096]).is_ok() {}
    cluster.member(0).restart();
    let repaired = "repaired a corrupt page from another member";
    WAIT.until("the repair", || cluster.member(0).log().contains(repaired));
    let read = "key: 'corrupt/' range_end: 'corrupt0' serializable: true";
    assert!(format!("{:?}", retry_rpc(&url, "KV.Range", read)).contains("I64(20)"));
    assert!(cluster.member(0).is_running());
    drop(cluster);
    drop(mount);
}

#[test]
fn a_member_with_any_number_of_cores_recovers_from_a_disk_that_it_has_filled() {
    let _guard = run_exclusively();
    // Without a size and without a fixed keyspace, the reserve begins small.
    let sized =
        [(1, "200m"), (4, "250m"), (64, "1700m")].map(|(cores, disk)| (cores, disk, "32MiB"));
    for (cores, disk, reserve) in sized.into_iter().chain([(4, "400m", "")]) {
        let flags = [format!("--cores={cores}"), format!("--space-reserve-bytes={reserve}")];
        let mut member = Member::unstarted(&corestone(), &[&flags[0], &flags[1]]);
        let has_fixed = 1 < cores && !reserve.is_empty();
        if has_fixed {
            member.add_fixed_keyspace("fixed");
        }
        let Some(_mount) = start_with_shards(&mut member, disk, cores) else { return };
        let written = put_until_refused(&member, VALUES_MAX);
        assert!((100..VALUES_MAX).contains(&written), "{cores} cores took {written} values");
        for _ in 0..3 {
            assert_eq!(count_keys(&member), written);
            if has_fixed {
                retry_rpc(&member.keyspace_url(), "KV.Range", "key: 'any'");
            }
            member.kill();
            member.restart();
        }
        block_on(async {
            let client = connect(&member).await;
            let all = DeleteRangeRequest { key: b"\0", range_end: b"\0", prev_kv: false };
            client.compact(&client.delete_range(all).await.unwrap().cursor).await.unwrap();
        });
        wait_until_writable(&member);
        member.kill();
    }
}

/// The reserve is far too small for the pages that the checkpoints have to write.
#[test]
fn a_member_waits_for_space_when_its_reserve_is_used_up() {
    let _guard = run_exclusively();
    let mut member =
        Member::unstarted(&corestone(), &["--cores=4", "--space-reserve-bytes=1048576"]);
    let Some(_mount) = start_with_shards(&mut member, "200m", 4) else { return };
    assert_eq!(count_keys(&member), 0);
    let data = member.data_directory();
    let has_next = |host| data.join(format!("wal-{host}/0000000000000002.wal")).exists();
    WAIT.until("the next segments", || (0..4).all(has_next));
    let mut filler = std::fs::File::create(data.join("lost+found")).unwrap();
    while filler.write_all(&[0; 65_536]).is_ok() {}
    let written = put_until_refused(&member, 20);
    WAIT.until("the alarm", || {
        alarms(&member.client_url()).contains(&member_id(&member.client_url()).to_string())
    });
    assert_eq!(count_keys(&member), written);
    filler.set_len(0).unwrap();
    drop(filler);
    wait_until_writable(&member);
    member.kill();
}

#[test]
fn a_request_that_no_small_segment_holds_is_written_while_space_is_short() {
    let _guard = run_exclusively();
    let mut member = Member::unstarted(&corestone(), &["--cores=1", "--max-request-bytes=8000000"]);
    let Some(_mount) = start_with_shards(&mut member, "200m", 1) else { return };
    block_on(async { connect(&member).await.put("large", vec![7; 6_000_000]).await.unwrap() });
    member.kill();
    member.restart();
    assert_eq!(count_keys(&member), 1);
    member.kill();
}

/// Starts the member on a disk of its own, and creates the keyspace `wide`.
pub fn start_with_shards(member: &mut Member, disk: &str, shards: u16) -> Option<Mount> {
    std::fs::create_dir(member.data_directory()).unwrap();
    let mount = Mount::tmpfs(disk, &member.data_directory())?;
    member.restart();
    ctl(member).ok(&format!("keyspace create wide --shards={shards}"));
    Some(mount)
}

pub async fn connect(member: &Member) -> ShardedClient {
    let (host, port) = member.binary_address();
    let options = Options { request_timeout: TIMEOUT, ..Options::new([format!("{host}:{port}")]) };
    ShardedClient::connect(options.in_keyspace("wide")).await.unwrap()
}

/// Puts up to `count` values into `wide`. Returns how many there was space for.
fn put_until_refused(member: &Member, count: usize) -> usize {
    block_on(async {
        let (client, value) = (connect(member).await, vec![7; VALUE_SIZE_BYTES]);
        for slot in 0..count {
            if let Err(error) = client.put(slot.to_string(), &value).await {
                let log = member.log().tail(20);
                assert_eq!(error.to_string(), api::status::NO_SPACE.message, "{log}");
                return slot;
            }
        }
        count
    })
}

fn count_keys(member: &Member) -> usize {
    let all =
        RangeRequest { key: b"\0", range_end: b"\0", count_only: true, ..RangeRequest::default() };
    let range = block_on(async { connect(member).await.range(all).await });
    range.unwrap_or_else(|error| panic!("{error}\n{}", member.log().tail(20))).count as usize
}

fn wait_until_writable(member: &Member) {
    WAIT.until("writes succeed again", || put_until_refused(member, 20) == 20);
}

/// Puts through the members in rotation until a put is refused. Returns how many succeeded.
fn fill(urls: &[String]) -> usize {
    let value = "v".repeat(VALUE_SIZE_BYTES);
    for slot in 0..VALUES_MAX {
        let put = format!("key: 'full/{slot:04}' value: '{value}'");
        match rpc(&urls[slot % urls.len()], "KV.Put", &put) {
            Ok(_) => {}
            Err(status) => {
                assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
                assert_eq!(status.message(), "etcdserver: mvcc: database space exceeded");
                return slot;
            }
        }
    }
    panic!("{VALUES_MAX} values were all accepted");
}

fn is_refused(url: &str) -> bool {
    let refused = rpc(url, "KV.Put", "key: 'more' value: 'than fits'");
    refused.is_err_and(|status| status.code() == Code::ResourceExhausted)
}

fn alarms(url: &str) -> String {
    format!("{:?}", retry_rpc(url, "Maintenance.Alarm", "action: GET"))
}
