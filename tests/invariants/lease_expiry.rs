//! Tests that leases expire on time: never early, and not much later because of leader changes,
//! restarts or many other leases.

use api::wire::{Answer, ClusterRequest, Request};
use raft::Role;

use super::group::{Group, id_of};

const SECOND_US: u64 = 1_000_000;
const LEASE: i64 = 7;

pub fn call(group: &mut Group, slot: usize, request: &Request<'_>) -> Answer {
    let mut client = group.connect(slot);
    group.call(slot, &mut client, request).expect("the call succeeds").1
}

pub fn grant(group: &mut Group, id: i64, ttl_s: i64) {
    let leader = group.leader().unwrap();
    call(group, leader, &Request::LeaseGrant { id, ttl_s });
}

/// Whole seconds that the lease has left; -1 once it is gone.
pub fn remaining_s(group: &mut Group, id: i64) -> i64 {
    let slot = group.slots()[0];
    match call(group, slot, &Request::LeaseTimeToLive { id, keys: false }) {
        Answer::LeaseTimeToLive(lease) => lease.ttl_s,
        other => panic!("{other:?}"),
    }
}

pub fn move_leader(group: &mut Group) {
    let (leader, target) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    let request = ClusterRequest::MoveLeader { target_id: id_of(target) };
    group.call(leader, &mut client, &request).expect("leadership moves");
}

pub fn restart_all(group: &mut Group, down_us: u64) {
    let slots = group.slots();
    slots.iter().for_each(|slot| group.lose_power(*slot));
    group.advance(down_us);
    slots.iter().for_each(|slot| group.start(*slot));
    group.run_until("all serve", |group| slots.iter().all(|slot| group.member(*slot).is_serving));
}

#[test]
fn a_lease_expires_although_leadership_moves_every_other_second() {
    let mut group = Group::serving(3);
    let granted_us = group.now_us;
    grant(&mut group, LEASE, 10);
    while 0 <= remaining_s(&mut group, LEASE) {
        assert!(group.now_us < granted_us + 18 * SECOND_US, "the lease outlives its TTL and grace");
        group.advance(2_100_000);
        move_leader(&mut group);
    }
    assert!(granted_us + 10 * SECOND_US <= group.now_us);
}

#[test]
fn an_abandoned_lease_ends_in_short_terms_while_another_is_renewed_without_a_pause() {
    let mut group = Group::serving(3);
    let granted_us = group.now_us;
    grant(&mut group, LEASE, 5);
    grant(&mut group, LEASE + 1, 5);
    while 0 <= remaining_s(&mut group, LEASE) {
        assert!(group.now_us < granted_us + 20 * SECOND_US, "the lease outlives its TTL and grace");
        for _ in 0..60 {
            call(&mut group, 0, &Request::LeaseKeepAlive { id: LEASE + 1 });
            group.advance(10_000);
        }
        move_leader(&mut group);
    }
    assert!(granted_us + 5 * SECOND_US <= group.now_us && 0 < remaining_s(&mut group, LEASE + 1));
}

#[test]
fn a_lease_lasts_its_ttl_from_a_late_response_although_the_leader_dies() {
    for request in
        [Request::LeaseKeepAlive { id: LEASE }, Request::LeaseGrant { id: LEASE + 1, ttl_s: 15 }]
    {
        let mut group = Group::serving(3);
        grant(&mut group, LEASE, 15);
        let leader = group.leader().unwrap();
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        let mut client = group.connect(leader);
        followers.iter().for_each(|slot| group.member(*slot).hold_disk(true));
        let id = group.send(leader, &mut client, &request);
        group.advance(6 * SECOND_US);
        followers.iter().for_each(|slot| group.member(*slot).hold_disk(false));
        assert!(group.wait(leader, &mut client, id).is_ok());
        group.kill(leader);
        group.advance(14_900_000);
        let lease = if matches!(request, Request::LeaseGrant { .. }) { LEASE + 1 } else { LEASE };
        assert!(0 <= remaining_s(&mut group, lease), "{request:?}");
    }
}

#[test]
fn less_than_the_granted_ttl_remains_at_the_instant_of_a_renewal() {
    let mut group = Group::serving(1);
    grant(&mut group, LEASE, 90);
    call(&mut group, 0, &Request::LeaseKeepAlive { id: LEASE });
    assert_eq!(remaining_s(&mut group, LEASE), 89);
}

#[test]
fn a_restart_keeps_the_remaining_ttl_and_does_not_count_the_downtime() {
    for members in [1, 3] {
        let mut group = Group::serving(members);
        grant(&mut group, LEASE, 60);
        // This renewal is too late to hold the lease.
        group.advance(35 * SECOND_US);
        call(&mut group, 0, &Request::LeaseKeepAlive { id: LEASE });
        group.advance(25 * SECOND_US);
        restart_all(&mut group, 100 * SECOND_US);
        let remaining_s = remaining_s(&mut group, LEASE);
        assert!((35..=39).contains(&remaining_s), "{members} members: {remaining_s} s");
    }
}

#[test]
fn a_lease_that_is_about_to_expire_gets_a_grace_period_after_a_restart() {
    let mut group = Group::serving(1);
    grant(&mut group, LEASE, 10);
    group.advance(9_900_000);
    restart_all(&mut group, 0);
    group.advance(2_500_000);
    let renewed = call(&mut group, 0, &Request::LeaseKeepAlive { id: LEASE });
    assert_eq!(renewed, Answer::LeaseKeepAlive { id: LEASE, ttl_s: 10 });
}

#[test]
fn a_new_leader_never_expires_a_renewed_lease_early() {
    // Try several positions of the renewal between two ticks of the lease clock.
    for phase_us in [100_000, 500_000, 950_000] {
        let mut group = Group::serving(3);
        grant(&mut group, LEASE, 10);
        group.advance(6 * SECOND_US + phase_us);
        let (renewed_us, follower) = (group.now_us, group.follower());
        call(&mut group, follower, &Request::LeaseKeepAlive { id: LEASE });
        group.advance(2_200_000 - phase_us);
        move_leader(&mut group);
        group.advance(renewed_us + 9_990_000 - group.now_us);
        assert!(0 <= remaining_s(&mut group, LEASE), "renewed {phase_us} us after a tick");
        group.advance(3 * SECOND_US);
        assert_eq!(remaining_s(&mut group, LEASE), -1);
    }
}

#[test]
fn a_renewal_is_acknowledged_only_when_it_is_durable_and_in_its_order() {
    let mut group = Group::serving(1);
    grant(&mut group, LEASE, 10);
    let mut client = group.connect(0);
    group.member(0).hold_disk(true);
    let ids =
        [LEASE, LEASE + 1].map(|id| group.send(0, &mut client, &Request::LeaseKeepAlive { id }));
    group.advance(500_000);
    client.fetch(group.member(0));
    assert_eq!(client.outcomes, []);
    group.member(0).hold_disk(false);
    group.advance(10_000);
    client.fetch(group.member(0));
    let responses = client.outcomes.iter().map(|(id, outcome)| (*id, outcome.clone().unwrap().1));
    let expected = [
        (ids[0], Answer::LeaseKeepAlive { id: LEASE, ttl_s: 10 }),
        (ids[1], Answer::LeaseKeepAlive { id: LEASE + 1, ttl_s: 0 }),
    ];
    assert_eq!(responses.collect::<Vec<_>>(), expected);
}

#[test]
fn a_lease_behind_twenty_thousand_others_expires_on_time() {
    let mut group = Group::serving(3);
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let granted_us = group.now_us;
    for id in 100..20_100 {
        let request = client.send(&Request::LeaseGrant { id, ttl_s: 5 });
        if id % 500 == 99 {
            client.flush(group.member(leader));
            group.pump();
            group.wait(leader, &mut client, request).expect("the grant succeeds");
            client.outcomes.clear();
        }
    }
    grant(&mut group, LEASE, 5);
    group.advance(granted_us + 5_300_000 - group.now_us);
    assert_eq!(call(&mut group, leader, &Request::Leases), Answer::Leases(Vec::new()));
    assert_eq!(group.member(leader).raft_status().role, Role::Leader);
}
