//! Tests that writes resume when the leader gets SIGKILL, SIGSTOP or SIGTERM, and that only a frozen leader
//! costs an election timeout.
//!
//! The members' data is on tmpfs, so that disk stalls are not counted.

use std::time::Instant;

use crate::open_loop::{OpenLoopWriter, longest_gap};
use crate::query::{assert_same_hash, leader, retry_rpc, without};
use crate::{
    LONG_ELECTION_TIMEOUT, PAUSE_MAX, run_in_pairs, three_members_on_tmpfs,
    three_members_on_tmpfs_with,
};

const ALL: [usize; 3] = [0, 1, 2];

/// The followers see the connection close and the port refuse, so they skip the election timeout.
#[test]
fn a_killed_leader_is_replaced_before_the_election_timeout() {
    let _guard = run_in_pairs();
    let mut cluster = three_members_on_tmpfs_with(&[LONG_ELECTION_TIMEOUT]);
    let mut stalls = Vec::new();
    for round in 0..4 {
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
    assert!(stalls.iter().all(|stall| *stall < PAUSE_MAX), "{stalls:?}");
    assert_same_hash(&cluster, &ALL);
}

/// The connections stay open, so the followers must wait for the election timeout.
#[test]
fn a_paused_leader_is_replaced() {
    let _guard = run_in_pairs();
    let cluster = three_members_on_tmpfs();
    let mut stalls = Vec::new();
    for round in 0..2 {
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
    assert!(stalls.iter().all(|stall| *stall < PAUSE_MAX), "{stalls:?}");
    assert_same_hash(&cluster, &ALL);
}

/// The leader transfers leadership before it exits, so no write fails or waits long.
#[test]
fn a_terminated_leader_transfers_leadership() {
    let _guard = run_in_pairs();
    let mut cluster = three_members_on_tmpfs_with(&[LONG_ELECTION_TIMEOUT]);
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
    assert!(stalls.iter().all(|stall| *stall < PAUSE_MAX), "{stalls:?}");
    assert_same_hash(&cluster, &ALL);
}
