//! Tests that a cluster keeps committing when one member's disk is slow or hangs.
//!
//! Flags that exist only for tests make that member report its WAL syncs late or not at all
//! (docs/reference/configuration.md). The data directories are on tmpfs, so no real disk adds delay.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use kit::process::{Cluster, LogCapture, etcdctl_binary};

use crate::open_loop::{OpenLoopWriter, longest_gap};
use crate::query::{assert_same_hash, leader, median, member_id, retry_rpc, rpc, without};
use crate::{LONG_ELECTION_TIMEOUT, PAUSE_MAX, corestone, run_exclusively, run_in_pairs};

const ALL: [usize; 3] = [0, 1, 2];
const SLOW: usize = 0;
const SYNC_DELAY: Duration = Duration::from_millis(20);

/// One member takes 20 ms per sync, first as a follower and then as the leader. The other two form
/// a quorum, so commits do not wait for it.
#[test]
fn a_member_with_a_slow_disk_does_not_slow_commits() {
    let _guard = run_exclusively();
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[LONG_ELECTION_TIMEOUT]);
    let flag = format!("--test-wal-sync-delay-ms={}", SYNC_DELAY.as_millis());
    cluster.member(SLOW).add_flag(&flag);
    cluster.use_tmpfs();
    cluster.bootstrap().unwrap();
    for slow_leads in [false, true] {
        move_leader(&cluster, if slow_leads { SLOW } else { 1 });
        for through in ALL {
            let url = cluster.client_url(through);
            let puts = (0..PUTS).map(|number| {
                let begin = Instant::now();
                retry_rpc(&url, "KV.Put", &format!(r#"key: "k" value: "{number}""#));
                begin.elapsed()
            });
            let middle = median(puts.collect());
            println!("slow leads: {slow_leads}, put through {through}: {middle:?}");
            assert!(middle < SYNC_DELAY, "slow leads: {slow_leads}, through {through}: {middle:?}");
        }
        assert_eq!(leader(&cluster, &ALL) == SLOW, slow_leads, "leadership moved meanwhile");
    }
    // The slow member must sync its vote, but the election still waits for no timeout.
    move_leader(&cluster, 1);
    let writer = OpenLoopWriter::start(&cluster.client_url(2));
    writer.first_success(Instant::now());
    let begin = Instant::now();
    cluster.member(1).kill();
    let stall = writer.first_success(begin);
    writer.stop();
    println!("an election with a slow voter: {stall:?}");
    assert!(stall < PAUSE_MAX, "{stall:?}");
    cluster.member(1).restart();
    assert_same_hash(&cluster, &ALL);
}

/// The leader's disk hangs for 5 s. The followers commit without it, and then one of them takes
/// over.
#[test]
fn a_leader_whose_disk_hangs_hands_over_and_writes_go_on() {
    let _guard = run_in_pairs();
    let folder = tempfile::TempDir::new().unwrap();
    let hang_file = |member: usize| folder.path().join(format!("hang-{member}"));
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[]);
    for member in ALL {
        let flag = format!("--test-wal-hang-file={}", hang_file(member).display());
        cluster.member(member).add_flag(&flag);
    }
    cluster.use_tmpfs();
    cluster.bootstrap().unwrap();
    let mut gaps = Vec::new();
    for _ in 0..ROUNDS {
        let old = leader(&cluster, &ALL);
        let writers: Vec<OpenLoopWriter> = without(&ALL, old)
            .iter()
            .map(|&other| OpenLoopWriter::start(&cluster.client_url(other)))
            .collect();
        let all_write = || {
            for writer in &writers {
                writer.first_success(Instant::now());
            }
        };
        all_write();
        let begin = Instant::now();
        std::fs::write(hang_file(old), "").unwrap();
        while begin.elapsed() < HANG {
            all_write();
        }
        let end = Instant::now();
        std::fs::remove_file(hang_file(old)).unwrap();
        let samples = writers.into_iter().map(OpenLoopWriter::stop);
        let longest = samples.map(|samples| longest_gap(&samples, [begin, end])).max().unwrap();
        gaps.push(longest);
        assert_ne!(leader(&cluster, &without(&ALL, old)), old);
        // The old leader logs the reason.
        assert!(cluster.member(old).log().contains("the disk is stuck"));
        assert_same_hash(&cluster, &ALL);
    }
    println!("longest write gap when the leader's disk hangs for {HANG:?}: {gaps:?}");
    assert!(gaps.iter().all(|gap| *gap < HANG / 2), "{gaps:?}");
}

/// etcdctl uses etcd's Go client, and its watches require a leader.
#[test]
fn a_watch_of_etcds_client_leaves_a_follower_whose_disk_hangs_and_misses_nothing() {
    let Some(etcdctl) = etcdctl_binary("3.7") else { return };
    let _guard = run_in_pairs();
    let folder = tempfile::TempDir::new().unwrap();
    let hang_file = folder.path().join("hang");
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[]);
    cluster.member(SLOW).add_flag(&format!("--test-wal-hang-file={}", hang_file.display()));
    cluster.bootstrap().unwrap();
    move_leader(&cluster, 1);
    let (leader_url, values) = (cluster.client_url(1), Vec::from_iter(0..600));
    let put =
        |value| rpc(&leader_url, "KV.Put", &format!(r#"key: "k" value: "v{value}.""#)).unwrap();
    // The watch begins at the only endpoint that responds.
    cluster.member(2).kill();
    let endpoints = format!("--endpoints={},{}", cluster.client_url(SLOW), cluster.client_url(2));
    let mut watch = Command::new(etcdctl);
    watch.args([&endpoints, "watch", "k", "--rev=1"]).stdout(Stdio::piped());
    let mut watch = Killed(watch.spawn().unwrap());
    let output = LogCapture::start(watch.0.stdout.take().unwrap());
    put(values[0]);
    output.wait_for("v0.", Duration::from_secs(60)).unwrap();
    cluster.member(2).restart();
    std::fs::write(&hang_file, "").unwrap();
    values[1..].iter().for_each(|value| drop(put(*value)));
    output.wait_for("v599.", Duration::from_secs(60)).unwrap();
    let output = output.tail(usize::MAX);
    let seen = output.lines().filter_map(|line| line.strip_prefix('v')?.strip_suffix('.'));
    assert_eq!(Vec::from_iter(seen.map(|value| value.parse::<u32>().unwrap())), values);
    assert!(cluster.member(SLOW).log().contains("this member is behind the leader"));
}

/// A process that is killed when the test ends.
struct Killed(std::process::Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Transfers leadership to the member `to`.
pub fn move_leader(cluster: &Cluster, to: usize) {
    let old = leader(cluster, &ALL);
    if old != to {
        let target = member_id(&cluster.client_url(to));
        let target = format!("targetID: {target}");
        retry_rpc(&cluster.client_url(old), "Maintenance.MoveLeader", &target);
    }
    assert_eq!(leader(cluster, &ALL), to);
}

const PUTS: usize = 41;
const ROUNDS: usize = 3;
/// Longer than the minimum interval between two leadership transfers.
const HANG: Duration = Duration::from_secs(5);
