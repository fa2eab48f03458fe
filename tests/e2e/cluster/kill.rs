//! Tests that a cluster survives SIGKILL of the leader, of a follower and then of every member,
//! while clients write through all members. Each acknowledged write must survive exactly once,
//! revisions must never decrease, and all members must end with the same data.

use crate::load::{Load, verify};
use crate::query::{assert_same_hash, leader, without};
use crate::{run_in_pairs, three_members};

const ALL: [usize; 3] = [0, 1, 2];
/// How many acknowledged writes, over all writers, to wait for between two kills.
const WRITES: usize = 150;

#[test]
fn kill_9_of_leader_follower_and_all_in_a_row_loses_nothing() {
    let _guard = run_in_pairs();
    let mut cluster = three_members();
    let urls: Vec<String> = ALL.iter().map(|&member| cluster.client_url(member)).collect();
    let load = Load::start(&urls, Vec::new());
    load.wait_for_new(WRITES);

    let first = leader(&cluster, &ALL);
    cluster.member(first).kill();
    load.wait_for_new(WRITES);
    cluster.member(first).restart();
    load.wait_for_new(WRITES);

    let second = leader(&cluster, &ALL);
    let follower = without(&ALL, second)[0];
    cluster.member(follower).kill();
    load.wait_for_new(WRITES);
    cluster.member(follower).restart();
    load.wait_for_new(WRITES);

    // Kill one member at a time, then all at once.
    for member in ALL {
        cluster.member(member).kill();
        load.wait_for_new(WRITES);
        cluster.member(member).restart();
    }
    for round in 0..2 {
        load.wait_for_new(WRITES);
        ALL.iter().for_each(|&member| cluster.member(member).kill());
        // Restart in both orders. The first member to start finds no peer.
        let order = if round == 0 { [0, 1, 2] } else { [2, 1, 0] };
        order.iter().for_each(|&member| cluster.member(member).spawn());
        for member in order {
            cluster.member(member).wait_until_ready().unwrap();
        }
    }
    load.wait_for_new(WRITES);
    let records = load.stop();
    verify(&cluster, &ALL, &records);
    assert_same_hash(&cluster, &ALL);
}
