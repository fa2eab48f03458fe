//! Tests that leases which are renewed on time, and idle groups with leases, need no disk, and that this ends
//! no lease early.

use api::PutRequest;
use api::wire::{Answer, Request};

use super::group::Group;
use super::hosting_member::HostingMember;
use super::lease_expiry::{call, grant, move_leader, remaining_s, restart_all};
use super::routing::http;

const SECOND_US: u64 = 1_000_000;
const LEASE: i64 = 7;
const RENEW: Request<'static> = Request::LeaseKeepAlive { id: LEASE };

/// Advances time in longer slices than [`Group::advance`].
pub fn idle(group: &mut Group, us: u64) {
    let until_us = group.now_us + us;
    while group.now_us < until_us {
        group.now_us = until_us.min(group.now_us + 50_000) - 1;
        group.advance(1);
    }
}

pub fn put(group: &mut Group, slot: usize) {
    call(group, slot, &Request::Put(PutRequest { key: b"k", ..PutRequest::default() }));
}

/// Kills the leader, starts it again, and waits until another serves.
pub fn crash_leader(group: &mut Group) {
    let leader = group.leader().unwrap();
    group.lose_power(leader);
    group.start(leader);
    group.run_until("it serves", |group| group.member(leader).is_serving);
}

fn last_index(group: &mut Group) -> u64 {
    let leader = group.leader().unwrap();
    group.member(leader).raft_status().last.index.0
}

/// A group with a held lease, and its leader.
fn holding(members: usize, ttl_s: i64) -> (Group, usize) {
    let mut group = Group::serving(members);
    let leader = group.leader().unwrap();
    grant(&mut group, LEASE, ttl_s);
    call(&mut group, leader, &RENEW);
    (group, leader)
}

fn hold_followers_disks(group: &mut Group, leader: usize, is_held: bool) {
    (1..3).for_each(|step| group.member((leader + step) % 3).hold_disk(is_held));
}

#[test]
fn a_thousand_leases_that_are_renewed_on_time_make_no_entry_after_their_first_renewal() {
    let mut group = Group::serving(3);
    let slots = [group.leader().unwrap(), group.follower()];
    let mut clients = slots.map(|slot| group.connect(slot));
    let mut send_all = |group: &mut Group, side: usize, request: fn(i64) -> Request<'static>| {
        let client = &mut clients[side];
        let ids: Vec<_> = (1..=1_000).map(|id| client.send(&request(id))).collect();
        client.flush(group.member(slots[side]));
        for id in ids {
            let response = group.wait(slots[side], client, id).unwrap().1;
            use Answer::{LeaseGrant, LeaseKeepAlive};
            assert!(matches!(response, LeaseGrant { .. } | LeaseKeepAlive { ttl_s: 15, .. }));
        }
        client.outcomes.clear();
    };
    send_all(&mut group, 0, |id| Request::LeaseGrant { id, ttl_s: 15 });
    send_all(&mut group, 0, |id| Request::LeaseKeepAlive { id });
    // The store takes its checkpoints.
    for round in 0..8 {
        idle(&mut group, 5 * SECOND_US);
        send_all(&mut group, round % 2, |id| Request::LeaseKeepAlive { id });
    }
    let written = |group: &mut Group| [0, 1, 2].map(|slot| group.member(slot).disk_ops.len());
    let before = (last_index(&mut group), written(&mut group));
    for round in 0..12 {
        idle(&mut group, 5 * SECOND_US);
        send_all(&mut group, round % 2, |id| Request::LeaseKeepAlive { id });
    }
    assert_eq!((last_index(&mut group), written(&mut group)), before);
}

#[test]
fn only_the_first_renewal_in_each_term_is_an_entry() {
    let (mut group, _) = holding(3, 30);
    for _ in 0..2 {
        let before = last_index(&mut group);
        (0..3).for_each(|slot| drop(call(&mut group, slot, &RENEW)));
        assert_eq!(last_index(&mut group), before);
        move_leader(&mut group);
        call(&mut group, 0, &RENEW);
    }
}

#[test]
fn a_client_keeps_a_lease_of_five_seconds_while_the_only_disk_is_frozen_for_eight() {
    let (mut group, _) = holding(1, 5);
    grant(&mut group, LEASE + 1, 60);
    let (mut holder, mut other) = (group.connect(0), group.connect(0));
    group.member(0).hold_disk(true);
    let logged = group.send(0, &mut other, &Request::LeaseKeepAlive { id: LEASE + 1 });
    for _ in 0..5 {
        group.advance(1_600_000);
        let id = group.send(0, &mut holder, &RENEW);
        let renewed = group.response(0, &mut holder, id).expect("it needs no disk");
        assert_eq!(renewed.unwrap().1, Answer::LeaseKeepAlive { id: LEASE, ttl_s: 5 });
    }
    assert!(!matches!(group.response(0, &mut other, logged), Some(Ok(_))));
    restart_all(&mut group, 0);
    assert_eq!(remaining_s(&mut group, LEASE), 4);
}

#[test]
fn a_renewal_in_memory_does_not_overtake_a_logged_one_of_its_connection() {
    let (mut group, _) = holding(1, 10);
    grant(&mut group, LEASE + 1, 10);
    let mut client = group.connect(0);
    group.member(0).hold_disk(true);
    let ids =
        [LEASE + 1, LEASE].map(|id| group.send(0, &mut client, &Request::LeaseKeepAlive { id }));
    group.member(0).hold_disk(false);
    group.advance(10_000);
    client.fetch(group.member(0));
    assert_eq!(client.outcomes.iter().map(|(id, _)| *id).collect::<Vec<_>>(), ids);
}

#[test]
fn a_lease_is_not_renewed_in_memory_before_the_entry_that_holds_it_is_applied() {
    let mut group = Group::serving(1);
    grant(&mut group, LEASE, 10);
    group.member(0).hold_disk(true);
    for _ in 0..2 {
        let mut client = group.connect(0);
        let id = group.send(0, &mut client, &RENEW);
        assert_eq!(group.response(0, &mut client, id), None);
    }
}

#[test]
fn a_renewal_is_logged_once_the_release_of_its_lease_is_appended() {
    let (mut group, leader) = holding(3, 20);
    idle(&mut group, 9_800_000);
    hold_followers_disks(&mut group, leader, true);
    group.advance(500_000);
    let mut client = group.connect(leader);
    let id = group.send(leader, &mut client, &RENEW);
    group.advance(200_000);
    assert_eq!(group.response(leader, &mut client, id), None);
    hold_followers_disks(&mut group, leader, false);
    group.wait(leader, &mut client, id).unwrap();
    crash_leader(&mut group);
    assert_eq!(remaining_s(&mut group, LEASE), 19);
}

#[test]
fn a_lease_stays_released_if_that_follows_the_slow_entry_that_holds_it() {
    let mut group = Group::serving(1);
    grant(&mut group, LEASE, 2);
    let mut client = group.connect(0);
    group.member(0).hold_disk(true);
    let id = group.send(0, &mut client, &RENEW);
    group.advance(1_200_000);
    group.member(0).hold_disk(false);
    group.wait(0, &mut client, id).unwrap();
    group.member(0).hold_disk(true);
    let id = group.send(0, &mut client, &RENEW);
    assert_eq!(group.response(0, &mut client, id), None);
}

#[test]
fn a_renewal_that_has_waited_for_an_election_timeout_is_logged() {
    let (mut group, leader) = holding(3, 60);
    idle(&mut group, 20 * SECOND_US);
    let (mut client, before) = (group.connect(leader), last_index(&mut group));
    group.hold_inbound(leader, true);
    let id = group.send(leader, &mut client, &RENEW);
    group.advance(1_010_000);
    group.hold_inbound(leader, false);
    group.wait(leader, &mut client, id).unwrap();
    assert_eq!(group.leader(), Some(leader));
    assert!(before < last_index(&mut group));
}

#[test]
fn a_replaced_leader_acknowledges_no_renewal_of_a_held_lease() {
    let (mut group, leader) = holding(3, 60);
    let mut client = group.connect(leader);
    group.isolate(leader, true);
    let id = group.send(leader, &mut client, &RENEW);
    group.next_leader(leader);
    assert!(!matches!(group.response(leader, &mut client, id), Some(Ok(_))));
}

#[test]
fn a_new_leader_gives_a_held_lease_its_whole_ttl_only_until_half_of_it_has_passed() {
    for (silent_s, expected_s) in [(14, 29..=29), (16, 13..=16)] {
        let (mut group, leader) = holding(3, 30);
        for _ in 0..3 {
            idle(&mut group, 10 * SECOND_US);
            put(&mut group, leader);
            call(&mut group, leader, &RENEW);
        }
        idle(&mut group, silent_s * SECOND_US);
        move_leader(&mut group);
        let remaining_s = remaining_s(&mut group, LEASE);
        assert!(expected_s.contains(&remaining_s), "{remaining_s} s after {silent_s} s");
    }
}

#[test]
fn a_new_leader_allows_an_election_timeout_for_a_late_response_of_the_old_one() {
    let (mut group, _) = holding(3, 10);
    move_leader(&mut group);
    idle(&mut group, 10_900_000);
    assert_eq!(remaining_s(&mut group, LEASE), 0);
    idle(&mut group, 400_000);
    assert_eq!(remaining_s(&mut group, LEASE), -1);
}

#[test]
fn a_held_lease_ends_although_no_term_lasts_for_half_of_its_ttl() {
    let (mut group, _) = holding(3, 20);
    let renewed_us = group.now_us;
    while 0 <= remaining_s(&mut group, LEASE) {
        assert!(group.now_us < renewed_us + 35 * SECOND_US, "leader changes keep it alive");
        idle(&mut group, 2_500_000);
        move_leader(&mut group);
    }
    assert!(renewed_us + 20 * SECOND_US <= group.now_us);
}

#[test]
fn a_lease_that_is_renewed_rarely_is_not_held() {
    let mut group = Group::serving(1);
    grant(&mut group, LEASE, 60);
    idle(&mut group, 31 * SECOND_US);
    call(&mut group, 0, &RENEW);
    idle(&mut group, 20 * SECOND_US);
    restart_all(&mut group, 0);
    assert!((39..=44).contains(&remaining_s(&mut group, LEASE)));
}

#[test]
fn the_idle_time_before_a_grant_ages_the_other_leases_but_not_the_new_one() {
    let mut group = Group::serving(3);
    grant(&mut group, LEASE, 3_600);
    idle(&mut group, 40 * SECOND_US);
    let follower = group.follower();
    call(&mut group, follower, &Request::LeaseGrant { id: LEASE + 1, ttl_s: 3_600 });
    idle(&mut group, 5 * SECOND_US);
    put(&mut group, follower);
    move_leader(&mut group);
    assert!((3_554..=3_557).contains(&remaining_s(&mut group, LEASE)));
    assert!((3_594..=3_597).contains(&remaining_s(&mut group, LEASE + 1)));
}

#[test]
fn a_long_tick_does_not_count_the_time_for_which_a_grant_waited() {
    let mut group = Group::serving(1);
    // The checkpoints of the start would bring a tick, which drops the wait by another rule.
    idle(&mut group, 5 * SECOND_US);
    grant(&mut group, LEASE, 3_600);
    let mut client = group.connect(0);
    group.member(0).hold_disk(true);
    let id = group.send(0, &mut client, &Request::LeaseGrant { id: LEASE + 1, ttl_s: 3_600 });
    group.advance(6 * SECOND_US);
    group.member(0).hold_disk(false);
    group.wait(0, &mut client, id).unwrap();
    idle(&mut group, 10 * SECOND_US);
    put(&mut group, 0);
    restart_all(&mut group, 0);
    assert!((3_589..=3_592).contains(&remaining_s(&mut group, LEASE + 1)));
}

#[test]
fn short_terms_age_a_long_lease() {
    let mut group = Group::serving(3);
    grant(&mut group, LEASE, 3_600);
    for _ in 0..5 {
        move_leader(&mut group);
        idle(&mut group, 10 * SECOND_US);
    }
    move_leader(&mut group);
    assert!((3_549..=3_577).contains(&remaining_s(&mut group, LEASE)));
}

#[test]
fn an_idle_keyspace_with_a_long_lease_writes_almost_nothing_and_ends_it_on_time() {
    let mut member = HostingMember::start();
    member.create("a", 1);
    member.publish(&[1, 2]);
    member.run_for(2 * SECOND_US);
    let connection = member.connect(1, &[]);
    let post = |member: &mut HostingMember, path, body| {
        let response = member.exchange(connection, &[&http(path, "a", body)]);
        let response = String::from_utf8(response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        response
    };
    let last_index = |member: &mut HostingMember| {
        let status = post(member, "/v3/maintenance/status", "{}");
        let (_, rest) = status.split_once(r#""raftIndex":""#).unwrap();
        rest.split('"').next().unwrap().parse::<u64>().unwrap()
    };
    post(&mut member, "/v3/lease/grant", r#"{"TTL":"3600"}"#);
    member.run_for(100 * SECOND_US);
    let before = last_index(&mut member);
    member.run_for(100 * SECOND_US);
    assert_eq!(last_index(&mut member), before + 1, "the clock ticks once in 128 s");
    post(&mut member, "/v3/lease/grant", r#"{"ID":7,"TTL":"135"}"#);
    post(&mut member, "/v3/kv/put", r#"{"key":"aw==","lease":7}"#);
    let watcher = member.connect(1, &[]);
    member.exchange(watcher, &[&http("/v3/watch", "a", r#"{"create_request":{"key":"aw=="}}"#)]);
    for (us, is_deleted) in [(134_900_000, false), (400_000, true)] {
        member.run_for(us);
        assert_eq!(
            String::from_utf8(member.take_sent(watcher)).unwrap().contains("DELETE"),
            is_deleted
        );
    }
}
