//! Tests that leaders move to the members with the highest `--leader-priority`, and only when that is
//! wanted.

use api::PutRequest;
use api::wire::Request;
use sim::trace::{Level, Trace};
use sim::world::World;

use super::group::{Group, id_of};
use super::hosted_cluster::quiet_plan;

const SECOND_US: u64 = 1_000_000;

/// Three members that the first one leads.
fn led_by_first(priorities: [u16; 3]) -> Group {
    let mut group = Group::serving_with(3, |config| {
        config.raft.leader_priority = priorities[config.member_id as usize - 1];
    });
    seconds_until_leader(&mut group, 0);
    group.advance(SECOND_US);
    group
}

#[track_caller]
fn seconds_until_leader(group: &mut Group, slot: usize) -> u64 {
    let leads = |_: &u64| {
        group.advance(SECOND_US);
        group.leader() == Some(slot)
    };
    (1..100).find(leads).expect("the member becomes the leader")
}

/// Writes for half a minute, and asserts that the leader serves each write at once.
#[track_caller]
fn assert_stays(group: &mut Group, leader: usize) {
    let mut client = group.connect(leader);
    for _ in 0..60 {
        let put = Request::Put(PutRequest { key: b"k", ..PutRequest::default() });
        let id = group.send(leader, &mut client, &put);
        group.advance(SECOND_US / 2);
        assert!(matches!(group.response(leader, &mut client, id), Some(Ok(_))));
        assert_eq!(group.leader(), Some(leader));
    }
}

fn move_leader(group: &mut Group, target: usize) {
    let (leader, body) = (group.leader().unwrap(), format!(r#"{{"targetID":{}}}"#, id_of(target)));
    group.http_post(leader, "/v3/maintenance/transfer-leadership", &body);
    assert_eq!(seconds_until_leader(group, target), 1);
}

#[test]
fn the_next_priority_leads_while_the_highest_is_down() {
    for (priorities, second) in [([9, 5, 0], 1), ([9, 0, 5], 2)] {
        let mut group = led_by_first(priorities);
        group.kill(0);
        seconds_until_leader(&mut group, second);
        assert_stays(&mut group, second);
        group.start(0);
        assert!((5..15).contains(&seconds_until_leader(&mut group, 0)));
        assert_stays(&mut group, 0);
    }
}

#[test]
fn a_frozen_member_is_no_target_until_it_is_back() {
    let mut group = led_by_first([9, 0, 0]);
    group.isolate(0, true);
    let leader = group.next_leader(0);
    assert_stays(&mut group, leader);
    group.isolate(0, false);
    assert!(5 <= seconds_until_leader(&mut group, 0));
}

#[test]
fn a_member_whose_disk_hangs_is_no_target() {
    let mut group = led_by_first([9, 0, 0]);
    group.kill(0);
    let leader = group.next_leader(0);
    group.start(0);
    group.advance(2 * SECOND_US);
    group.member(0).hold_disk(true);
    assert_stays(&mut group, leader);
    group.member(0).hold_disk(false);
    seconds_until_leader(&mut group, 0);
}

#[test]
fn an_operators_transfer_lasts_until_the_preferred_member_restarts() {
    let mut group = led_by_first([9, 0, 0]);
    for target in [1, 2] {
        move_leader(&mut group, target);
        assert_stays(&mut group, target);
    }
    group.kill(0);
    group.start(0);
    seconds_until_leader(&mut group, 0);
}

#[test]
fn a_member_that_keeps_failing_waits_longer_each_time() {
    let mut group = led_by_first([9, 5, 0]);
    let waits = [0; 3].map(|_| {
        group.kill(0);
        seconds_until_leader(&mut group, 1);
        group.start(0);
        seconds_until_leader(&mut group, 0)
    });
    assert!(waits[0] + 3 < waits[1] && waits[1] + 6 < waits[2], "{waits:?}");
}

#[test]
fn a_stopping_leader_hands_over_to_the_next_priority() {
    for (priorities, second) in [([9, 5, 0], 1), ([9, 0, 5], 2)] {
        let mut group = led_by_first(priorities);
        group.advance(SECOND_US / 2);
        group.member(0).shut_down();
        assert_eq!(group.next_leader(0), second);
    }
}

#[test]
fn the_groups_of_all_keyspaces_spread_over_the_members_of_the_highest_priority() {
    for (priorities, expected) in [(&[0, 0, 1], &[2][..]), (&[1, 1, 0], &[0, 1])] {
        let mut plan = quiet_plan(1);
        (plan.leader_priorities, plan.has_fixed_keyspace) = (priorities, true);
        (plan.keyspaces.as_mut().unwrap().groups_max, plan.calm_us) = (8, 8 * SECOND_US);
        let mut world = World::new(plan, Trace::new(Level::Faults, false));
        world.run().unwrap();
        let leaders =
            world.clients.tenants.iter().map(|it| world.members.leader(it.group).unwrap());
        assert_eq!(Vec::from_iter(std::collections::BTreeSet::from_iter(leaders)), expected);
    }
}
