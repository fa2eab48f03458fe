//! Tests writes whose pages are not in memory. They wait for their fetches, many at a time, before
//! they are proposed or applied, and hold up as little other work as they can.

use api::wire::{Answer, Request};
use api::{DeleteRangeRequest, PutRequest, RangeRequest};
use shard::metrics::Scalar;
use sim::clients::binary::SimClient;
use sim::member::keep_resident;

use super::group::Group;

/// With five keys to a leaf, the store is larger than `RESIDENT_PAGES`.
const KEYS: u32 = 4_000;
const RESIDENT_PAGES: u64 = 640;

fn key(number: u32) -> Vec<u8> {
    format!("key-{number:04}{:500}", "").into_bytes()
}

fn put<'a>(key: &'a [u8], value: &'a [u8]) -> Request<'a> {
    Request::Put(PutRequest { key, value, ..PutRequest::default() })
}

fn send_puts(client: &mut SimClient, numbers: impl Iterator<Item = u32>, fill: u8) {
    for number in numbers {
        client.send(&put(&key(number), &[fill; 256]));
    }
}

/// Sends what the client has queued, and waits until it has `count` responses, all successful.
fn complete(group: &mut Group, slot: usize, client: &mut SimClient, count: usize) {
    client.flush(group.member(slot));
    let begin_us = group.now_us;
    while client.outcomes.len() < count {
        assert!(group.now_us < begin_us + 5_000_000, "no response arrived");
        group.advance(2_000);
        client.fetch(group.member(slot));
    }
    for (_, outcome) in client.outcomes.drain(..) {
        outcome.expect("the write succeeds");
    }
}

/// An idle group whose members have no leaf in memory, with its leader and a client of the leader.
fn cold(count: usize) -> (Group, usize, SimClient) {
    let mut group = Group::serving_with(count, |config| keep_resident(config, RESIDENT_PAGES));
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    for first in (0..KEYS).step_by(100) {
        send_puts(&mut client, first..first + 100, 1);
        complete(&mut group, leader, &mut client, 100);
    }
    group.advance(3_000_000);
    for slot in group.slots() {
        group.member(slot).drop_cache();
    }
    // These writes bring in the branches.
    send_puts(&mut client, (0..KEYS).step_by(90), 2);
    complete(&mut group, leader, &mut client, KEYS.div_ceil(90) as usize);
    group.advance(200_000);
    for slot in group.slots() {
        group.member(slot).take_faults();
    }
    (group, leader, client)
}

/// The first byte of a key's value, by a serializable read.
fn fill_of(group: &mut Group, slot: usize, number: u32) -> Option<u8> {
    let mut client = group.connect(slot);
    let range = RangeRequest { key: &key(number), serializable: true, ..RangeRequest::default() };
    match group.call(slot, &mut client, &Request::Range(range)) {
        Ok((_, Answer::Range(range))) => range.kvs.iter().next().map(|kv| kv.value[0]),
        other => panic!("{other:?}"),
    }
}

/// Keys in 160 leaves that `cold` has not brought in.
fn scattered() -> impl Iterator<Item = u32> {
    (0..160).map(|number| 10 * number + 7)
}

#[test]
fn a_follower_fetches_the_pages_of_many_entries_at_once() {
    let (mut group, leader, mut client) = cold(3);
    let follower = group.follower();
    group.member(follower).reads.hold_fetches(true);
    send_puts(&mut client, scattered(), 3);
    complete(&mut group, leader, &mut client, 160);
    group.advance(200_000);
    assert_eq!(group.member(follower).reads.held_fetches().len(), 128);
    assert_ne!(group.member(follower).wakes_after_us(), Some(0), "the wait spins");
    assert_eq!(fill_of(&mut group, follower, 0), Some(2), "reads go on");
    group.member(follower).reads.hold_fetches(false);
    group.pump();
    for number in scattered() {
        assert_eq!(fill_of(&mut group, follower, number), Some(3));
    }
    assert_eq!(group.member(follower).metric(Scalar::PagesCorrupt), 0);
}

#[test]
fn a_hot_write_passes_cold_ones_but_not_an_earlier_write_of_its_key() {
    let (mut group, leader, mut client) = cold(1);
    group.member(leader).reads.hold_fetches(true);
    send_puts(&mut client, scattered(), 3);
    let deleted = key(7);
    let delete = DeleteRangeRequest { key: &deleted, range_end: b"", prev_kv: false };
    client.send(&Request::DeleteRange(delete));
    send_puts(&mut client, [0].into_iter(), 4);
    complete(&mut group, leader, &mut client, 1);
    assert_eq!(fill_of(&mut group, leader, 0), Some(4));
    assert_eq!(group.member(leader).reads.held_fetches().len(), 128);
    group.member(leader).reads.hold_fetches(false);
    complete(&mut group, leader, &mut client, 161);
    assert_eq!(group.member(leader).take_faults(), [0_u64; 0]);
    assert_eq!(fill_of(&mut group, leader, 7), None);
}

#[test]
fn a_write_of_several_keys_keeps_its_place_among_the_writes_of_its_connection() {
    let (mut group, leader, mut client) = cold(1);
    group.member(leader).reads.hold_fetches(true);
    let (first, end) = (key(0), key(9));
    let delete = DeleteRangeRequest { key: &first, range_end: &end, prev_kv: false };
    send_puts(&mut client, [7].into_iter(), 3);
    client.send(&Request::DeleteRange(delete));
    send_puts(&mut client, [0].into_iter(), 4);
    client.flush(group.member(leader));
    let mut other = group.connect(leader);
    send_puts(&mut other, [90].into_iter(), 5);
    complete(&mut group, leader, &mut other, 1);
    client.fetch(group.member(leader));
    assert!(client.outcomes.is_empty());
    group.member(leader).reads.hold_fetches(false);
    complete(&mut group, leader, &mut client, 3);
    assert_eq!([0, 7].map(|number| fill_of(&mut group, leader, number)), [Some(4), None]);
}

#[test]
fn a_leader_steps_down_for_a_fetch_that_hangs_but_not_for_many_slow_ones() {
    let (mut group, leader, _) = cold(3);
    let follower = group.follower();
    let mut client = group.connect(follower);
    group.member(leader).reads.hold_fetches(true);
    send_puts(&mut client, scattered().take(12), 3);
    complete(&mut group, follower, &mut client, 12);
    for _ in 0..8 {
        group.advance(400_000);
        let oldest = group.member(leader).reads.held_fetches()[0];
        assert!(group.member(leader).reads.release_fetch(oldest.first));
        assert_eq!(group.leader(), Some(leader));
    }
    group.next_leader(leader);
}

#[test]
fn an_entry_waits_for_the_repair_of_a_cold_page_without_a_replay() {
    let (mut group, leader, mut client) = cold(3);
    let follower = group.follower();
    group.member(follower).reads.hold_fetches(true);
    send_puts(&mut client, [7].into_iter(), 3);
    complete(&mut group, leader, &mut client, 1);
    group.advance(200_000);
    let member = group.member(follower);
    member.decay_page(member.reads.held_fetches()[0].first);
    member.reads.hold_fetches(false);
    group.run_until("it is repaired", |group| {
        group.member(follower).metric(Scalar::PagesRepaired) == 1
    });
    group.advance(10_000);
    assert_eq!(fill_of(&mut group, follower, 7), Some(3));
    assert!(!group.member(follower).log.iter().any(|line| line.contains("replaying")));
}

/// A group whose leader finds that lease 7 has just expired, and has its fetches of the 900 keys held.
fn expiring(count: usize) -> Group {
    let (mut group, leader, mut client) = cold(count);
    let granted_us = group.now_us;
    client.send(&Request::LeaseGrant { id: 7, ttl_s: 5 });
    for number in 1_000..1_900 {
        client.send(&Request::Put(PutRequest {
            key: &key(number)[..80],
            lease: 7,
            ..Default::default()
        }));
    }
    complete(&mut group, leader, &mut client, 901);
    group.advance(3_000_000);
    group.member(leader).drop_cache();
    send_puts(&mut client, [0].into_iter(), 3);
    complete(&mut group, leader, &mut client, 1);
    group.advance(granted_us + 4_900_000 - group.now_us);
    group.member(leader).reads.hold_fetches(true);
    group.run_until("the expiry begins", |it| !it.member(leader).reads.held_fetches().is_empty());
    group
}

fn log_waits(group: &mut Group) -> bool {
    let status = group.member(0).raft_status();
    status.applied < status.commit
}

#[test]
fn an_expiry_fetches_the_pages_of_its_keys_before_it_enters_the_log() {
    let (mut group, mut waits) = (expiring(1), Vec::new());
    while group.member(0).metric(Scalar::LeasesExpired) == 0 {
        assert!(waits.len() < 100, "the lease does not expire");
        waits.push(log_waits(&mut group));
        for fetch in group.member(0).reads.held_fetches() {
            group.member(0).reads.release_fetch(fetch.first);
        }
        group.pump();
    }
    // A merge may need a neighbouring page as well.
    assert!(4 * waits.iter().filter(|waits| **waits).count() < waits.len(), "{waits:?}");
}

#[test]
fn an_expiry_is_proposed_although_its_fetches_hang() {
    let mut group = expiring(1);
    assert!(!log_waits(&mut group));
    group.advance(600_000);
    assert!(log_waits(&mut group));
}

#[test]
fn an_expiry_that_has_waited_spares_a_new_lease_with_the_same_id() {
    for wait_us in [0, 600_000] {
        let mut group = expiring(3);
        let (leader, follower) = (group.leader().unwrap(), group.follower());
        let mut client = group.connect(follower);
        for request in [Request::LeaseRevoke { id: 7 }, Request::LeaseGrant { id: 7, ttl_s: 60 }] {
            group.call(follower, &mut client, &request).unwrap();
        }
        group.advance(wait_us);
        group.member(leader).reads.hold_fetches(false);
        group.advance(1_000_000);
        assert_eq!(group.member(leader).metric(Scalar::LeasesRevoked), 1);
    }
}
