//! Measures how long writes stall when the leader gets SIGKILL, SIGSTOP or SIGTERM.
//!
//! The members use the default timeouts. Their data is on tmpfs, so that disk stalls are not
//! counted.

use std::time::{Duration, Instant};

use crate::open_loop::{OpenLoopWriter, longest_gap};
use crate::query::{assert_same_hash, leader, median, retry_rpc, without};
use crate::{run_exclusively, three_members_on_tmpfs};

const ALL: [usize; 3] = [0, 1, 2];
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The followers see the connection close and the port refuse, so they skip the election timeout.
#[test]
fn a_killed_leader_is_replaced_in_300_ms() {
    let _guard = run_exclusively();
    let mut cluster = three_members_on_tmpfs();
    let mut stalls = Vec::new();
    for round in 0..10 {
        let old = leader(&cluster, &ALL);
        let others = without(&ALL, old);
        let url = cluster.client_url(others[round % 2]);
        retry_rpc(&url, "KV.Put", r#"key: "before" value: "1""#);
        let writer = OpenLoopWriter::start(&url);
        writer.first_success(Instant::now());
        let begin = Instant::now();
        cluster.member(old).kill();
        stalls.push(writer.first_success(begin));
        writer.stop();
        cluster.member(old).restart();
    }
    println!("writes again after SIGKILL of the leader: {stalls:?}");
    assert!(median(stalls.clone()) < Duration::from_millis(300), "{stalls:?}");
    assert_same_hash(&cluster, &ALL);
}

/// The connections stay open, so the followers must wait for the election timeout.
#[test]
fn a_paused_leader_is_replaced_in_one_and_a_half_election_timeouts() {
    let _guard = run_exclusively();
    let cluster = three_members_on_tmpfs();
    let mut stalls = Vec::new();
    // Enough rounds that a stall of the machine itself does not decide the median.
    for round in 0..9 {
        let old = leader(&cluster, &ALL);
        let others = without(&ALL, old);
        let url = cluster.client_url(others[round % 2]);
        let writer = OpenLoopWriter::start(&url);
        writer.first_success(Instant::now());
        let begin = Instant::now();
        cluster.members()[old].pause();
        stalls.push(writer.first_success(begin));
        writer.stop();
        cluster.members()[old].resume();
        retry_rpc(&cluster.client_url(old), "KV.Range", r#"key: "any""#);
    }
    println!("writes again after SIGSTOP of the leader: {stalls:?}");
    assert!(median(stalls.clone()) < ELECTION_TIMEOUT * 3 / 2, "{stalls:?}");
    assert_same_hash(&cluster, &ALL);
}

/// The leader transfers leadership before it exits, so no write fails or waits long.
#[test]
fn a_terminated_leader_transfers_leadership_in_50_ms() {
    let _guard = run_exclusively();
    let mut cluster = three_members_on_tmpfs();
    let mut stalls = Vec::new();
    for round in 0..5 {
        let old = leader(&cluster, &ALL);
        let others = without(&ALL, old);
        let writer = OpenLoopWriter::start(&cluster.client_url(others[round % 2]));
        writer.first_success(Instant::now());
        let begin = Instant::now();
        cluster.member(old).terminate();
        writer.first_success(Instant::now());
        let end = Instant::now();
        let samples = writer.stop();
        stalls.push(longest_gap(&samples, [begin, end]));
        let failed: Vec<_> = samples.iter().filter_map(|sample| sample.error.as_ref()).collect();
        assert!(failed.is_empty(), "round {round}: {failed:?}");
        cluster.member(old).restart();
    }
    println!("writes stall when the leader stops: {stalls:?}");
    assert!(median(stalls.clone()) < Duration::from_millis(50), "{stalls:?}");
    assert_same_hash(&cluster, &ALL);
}
