//! Tests that an idle member wakes rarely, and still keeps Raft's time.

use std::collections::BTreeSet;

use raft::Role;

use super::group::Group;

const SECOND_US: u64 = 1_000_000;

fn idle_group() -> Group {
    let mut group = Group::serving(3);
    group.advance(2 * SECOND_US);
    group
}

#[test]
fn an_idle_member_sleeps_through_most_ticks() {
    let (mut group, mut wake_ups) = (idle_group(), [const { BTreeSet::new() }; 3]);
    for _ in 0..500 {
        group.advance(2_000);
        for (slot, times) in wake_ups.iter_mut().enumerate() {
            let member = group.member(slot);
            times.insert(member.now_us() + member.wakes_after_us().unwrap());
        }
    }
    let counts = wake_ups.map(|times| times.len());
    assert!(counts.iter().all(|count| *count <= 40), "wake-ups in a second: {counts:?}");
}

#[test]
fn a_follower_that_sleeps_through_ticks_campaigns_on_time() {
    let mut group = idle_group();
    let slot = group.follower();
    let follower = group.member(slot);
    let began_us = follower.now_us();
    while follower.raft_status().role == Role::Follower {
        assert!(follower.now_us() < began_us + 3 * SECOND_US / 2, "it has lost ticks");
        follower.advance(follower.wakes_after_us().unwrap());
    }
    // The last heartbeat came up to 100 ms before the start.
    assert!(began_us + 900_000 <= follower.now_us());
}

#[test]
fn a_long_pause_of_an_idle_follower_starts_no_election() {
    let mut group = idle_group();
    let slot = group.follower();
    let follower = group.member(slot);
    follower.advance(3_600 * SECOND_US);
    assert_eq!(follower.raft_status().role, Role::Follower);
}
