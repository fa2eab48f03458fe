//! Tests what members do about links, disks and peers that fail in part, and about clients that have left.

use net::peer::PeerMessage;
use shard::input::ConnectionId;
use shard::metrics::Scalar;
use sim::member::Storage;

use super::auth::{self, call_now, login, received, send};
use super::group::{Group, id_of};
use super::scripted::{Scripted, refuse_dials, start};

const SECOND_US: u64 = 1_000_000;
const PUT: &str = r#"{"key":"YQ==","value":"MQ=="}"#;
const GET: &str = r#"{"key":"YQ=="}"#;
const LEASE: &str = r#"{"ID":7}"#;
const BEHIND: &str = "this member is behind the leader";

/// The slots of the leader and of the two followers.
fn roles(group: &mut Group) -> [usize; 3] {
    let leader = group.leader().unwrap();
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

fn sever(group: &mut Group, one: usize, other: usize) {
    group.hold(one, other, true);
    group.hold(other, one, true);
}

/// Sends a request and waits for its response.
fn call(group: &mut Group, slot: usize, token: &str, path: &str, body: &str) -> String {
    let connection = send(group, slot, token, path, body);
    let response = (0..1_000).find_map(|_| {
        group.advance(10_000);
        Some(received(group, slot, connection)).filter(|it| !it.is_empty())
    });
    response.expect("a response arrives")
}

/// Puts `a` at `slot` for some seconds. Returns the longest wait.
fn write_for(group: &mut Group, slot: usize, token: &str, seconds: u64) -> u64 {
    let (until_us, mut longest_us) = (group.now_us + seconds * SECOND_US, 0);
    while group.now_us < until_us {
        let begun_us = group.now_us;
        let response = call(group, slot, token, "kv/put", PUT);
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        longest_us = longest_us.max(group.now_us - begun_us);
    }
    longest_us
}

#[test]
fn only_a_connection_that_carries_nothing_is_replaced_for_its_silence() {
    for trickles in [false, true] {
        let mut member = start(Storage::default(), SECOND_US);
        let mut peer = Scripted::join(&mut member, 2);
        peer.send(&PeerMessage::Summary { sequence: 1, summary: vec![0; 1_000].into() });
        let frame = peer.take_frame();
        for tick in 0..1_000 {
            // One message takes all of the ten seconds.
            if trickles && tick % 50 == 0 {
                member.receive(peer.connection, vec![frame[tick / 50]]);
            }
            member.advance(10_000);
            refuse_dials(&mut member);
        }
        assert_eq!(member.is_connected(peer.connection), trickles);
    }
}

#[test]
fn no_member_is_removed_that_a_frozen_member_or_a_broken_link_makes_necessary() {
    for is_frozen in [true, false] {
        let mut group = Group::serving_with(3, |config| config.raft.is_strict_reconfig = true);
        let [leader, one, other] = roles(&mut group);
        group.advance(6 * SECOND_US);
        match is_frozen {
            true => group.isolate(other, true),
            false => sever(&mut group, one, other),
        }
        // The connections are still open.
        group.advance(2 * SECOND_US);
        let mut remove = |slot| {
            call(
                &mut group,
                leader,
                "",
                "cluster/member/remove",
                &format!(r#"{{"ID":{}}}"#, id_of(slot)),
            )
        };
        let response = remove(if is_frozen { one } else { leader });
        assert!(response.contains("unhealthy cluster"), "{response}");
        assert!(remove(other).starts_with("HTTP/1.1 200 "));
    }
}

fn move_leader(group: &mut Group, leader: usize, target: usize) -> ConnectionId {
    let body = format!(r#"{{"targetID":{}}}"#, id_of(target));
    send(group, leader, "", "maintenance/transfer-leadership", &body)
}

#[test]
fn a_transfer_to_a_dead_or_half_connected_member_is_refused_without_a_pause() {
    for is_dead in [true, false] {
        let mut group = Group::serving(3);
        let [leader, target, other] = roles(&mut group);
        if is_dead {
            group.kill(target)
        } else {
            sever(&mut group, target, other)
        }
        group.advance(2 * SECOND_US);
        let moving = move_leader(&mut group, leader, target);
        assert!(write_for(&mut group, leader, "", 4) <= 20_000);
        assert!(received(&mut group, leader, moving).contains("cannot reach another voter"));
        assert_eq!(group.leader(), Some(leader));
    }
}

#[test]
fn a_transfer_that_fails_pauses_writes_for_one_election_timeout() {
    let mut group = Group::serving(3);
    let [leader, target, _] = roles(&mut group);
    // The target responds, but never has the whole log.
    group.member(target).hold_disk(true);
    call(&mut group, leader, "", "kv/put", PUT);
    let moving = move_leader(&mut group, leader, target);
    assert!((SECOND_US / 2..=SECOND_US + 10_000).contains(&write_for(&mut group, leader, "", 1)));
    assert!(received(&mut group, leader, moving).contains("leader transfer took too long"));
    assert!(write_for(&mut group, leader, "", 7) <= 20_000);
}

#[test]
fn a_leader_that_must_leave_prefers_a_successor_that_reaches_all_but_takes_any() {
    for (count, is_stuck) in [(3, false), (3, true), (5, false), (5, true)] {
        let mut group = Group::serving(count);
        let leader = group.leader().unwrap();
        let followers: Vec<_> = (1..count).map(|it| (leader + it) % count).collect();
        // Of five members, only the second follower reaches all.
        let cut_off = followers.iter().skip(1).rev().take(2);
        cut_off.for_each(|other| sever(&mut group, followers[0], *other));
        group.advance(2 * SECOND_US);
        if is_stuck {
            group.member(leader).hold_disk(true);
            call(&mut group, leader, "", "kv/put", PUT);
        } else {
            group.member(leader).shut_down();
        }
        group.run_until("the leader leaves", |group| group.leader() != Some(leader));
        if count == 5 {
            assert_eq!(group.next_leader(leader), followers[1]);
        }
    }
}

#[test]
fn a_preferred_member_leads_only_while_it_reaches_the_others() {
    let mut group = Group::serving(3);
    let [leader, preferred, other] = roles(&mut group);
    group.kill(preferred);
    group.configs[preferred].raft.leader_priority = 9;
    sever(&mut group, preferred, other);
    group.start(preferred);
    write_for(&mut group, other, "", 15);
    assert_eq!(group.leader(), Some(leader));
    group.isolate(preferred, false);
    assert_eq!(group.next_leader(leader), preferred);
}

#[test]
fn a_member_with_a_hung_disk_sends_clients_away_and_passes_on_authorized_renewals() {
    let mut group = auth::group();
    let [leader, hung, _] = roles(&mut group);
    call(&mut group, leader, "", "lease/grant", r#"{"ID":7,"TTL":60}"#);
    call(&mut group, leader, "", "kv/put", r#"{"key":"YQ==","lease":7}"#);
    call(&mut group, leader, "", "auth/enable", "{}");
    let (root, ann) = (login(&mut group, leader, "root"), login(&mut group, leader, "ann"));
    group.advance(SECOND_US);
    group.member(hung).hold_disk(true);
    for _ in 0..1_100 {
        call(&mut group, leader, &root, "kv/put", r#"{"key":"Yg=="}"#);
    }
    let newer = login(&mut group, leader, "root");
    for (token, path, body) in [
        (&*root, "kv/put", PUT),
        (&root, "kv/range", GET),
        (&root, "maintenance/snapshot", "{}"),
        (&newer, "lease/keepalive", LEASE),
        ("", "auth/authenticate", r#"{"name":"ann","password":"pw"}"#),
    ] {
        let begun_us = group.now_us;
        let response = call(&mut group, hung, token, path, body);
        let is_read = !["kv/put", "lease/keepalive"].contains(&path);
        assert_eq!((group.now_us - begun_us) / (SECOND_US / 2), u64::from(is_read), "{path}");
        assert!(
            response.contains(BEHIND) && response.contains(r#""code":14"#),
            "{path}: {response}"
        );
    }
    let stored = call(&mut group, leader, &root, "kv/range", GET);
    assert!(stored.contains(r#""version":"1""#), "the refused put was applied: {stored}");
    let stale =
        call_now(&mut group, hung, &root, "kv/range", r#"{"key":"YQ==","serializable":true}"#);
    assert!(stale.starts_with("HTTP/1.1 200 "), "{stale}");

    let is_renewed = |group: &mut Group, token: &str| {
        call(group, hung, token, "lease/keepalive", LEASE).contains(r#""TTL":"60""#)
    };
    assert!(is_renewed(&mut group, &ann) && !is_renewed(&mut group, ""));
    call(&mut group, leader, &root, "auth/user/revoke", r#"{"name":"ann","role":"r"}"#);
    assert!(!is_renewed(&mut group, &ann) && is_renewed(&mut group, &root));
    call(&mut group, leader, &root, "auth/user/changepw", r#"{"name":"root","password":"pw"}"#);
    assert!(!is_renewed(&mut group, &root));

    group.member(hung).hold_disk(false);
    group.advance(SECOND_US);
    let root = login(&mut group, hung, "root");
    write_for(&mut group, hung, &root, 1);
    let log = &group.member(hung).log;
    assert_eq!(
        [BEHIND, "caught up with the leader"]
            .map(|text| log.iter().filter(|it| it.contains(text)).count()),
        [1, 1]
    );
}

#[test]
fn no_client_is_sent_away_while_all_disks_hang() {
    let mut group = Group::serving(3);
    let [leader, ..] = roles(&mut group);
    (0..3).for_each(|slot| group.member(slot).hold_disk(true));
    for _ in 0..600 {
        send(&mut group, leader, "", "kv/put", PUT);
        group.advance(10_000);
    }
    let puts = [0, 1, 2].map(|slot| send(&mut group, slot, "", "kv/put", PUT));
    (0..3).for_each(|slot| group.member(slot).hold_disk(false));
    group.advance(SECOND_US);
    for (slot, put) in puts.into_iter().enumerate() {
        let response = received(&mut group, slot, put);
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    }
}

#[test]
fn a_write_whose_client_has_left_is_not_sent_for_the_first_time_or_again() {
    for (was_sent, has_left) in [(false, true), (true, true), (false, false), (true, false)] {
        let mut group = Group::serving(3);
        let [leader, follower, _] = roles(&mut group);
        group.hold(follower, leader, true);
        if !was_sent {
            group.isolate(follower, true);
            group.advance(2_500_000);
        }
        let put = send(&mut group, follower, "", "kv/put", PUT);
        if has_left {
            group.member(follower).disconnect(put);
        }
        if was_sent {
            group.kill(leader);
        }
        group.advance(100_000);
        group.isolate(follower, false);
        group.advance(3 * SECOND_US);
        assert_eq!(
            call(&mut group, follower, "", "kv/range", GET).contains("kvs"),
            !has_left,
            "{was_sent}"
        );
    }
}

#[test]
fn the_key_of_a_waiter_that_has_left_is_still_removed() {
    let mut group = Group::serving(3);
    let [leader, follower, _] = roles(&mut group);
    call(&mut group, leader, "", "lock/lock", r#"{"name":"bA=="}"#);
    let waiter = send(&mut group, follower, "", "lock/lock", r#"{"name":"bA=="}"#);
    group.isolate(follower, true);
    group.advance(2_500_000);
    let keys = |group: &mut Group| {
        call(group, leader, "", "kv/range", r#"{"key":"bA==","range_end":"bQ=="}"#)
    };
    assert!(keys(&mut group).contains(r#""count":"2""#));
    group.member(follower).disconnect(waiter);
    group.advance(100_000);
    group.isolate(follower, false);
    group.advance(2 * SECOND_US);
    assert!(keys(&mut group).contains(r#""count":"1""#));
}

#[test]
fn a_backup_waits_for_acknowledged_writes_and_is_marked_without_a_quorum() {
    for has_quorum in [true, false] {
        let mut group = Group::serving(3);
        let [leader, follower, _] = roles(&mut group);
        group.isolate(follower, true);
        call(&mut group, leader, "", "kv/put", PUT);
        let backup = send(&mut group, follower, "", "maintenance/snapshot", "{}");
        group.advance(SECOND_US / 2);
        assert_eq!(received(&mut group, follower, backup), "");
        group.isolate(follower, !has_quorum);
        group.advance(2 * SECOND_US);
        let response = received(&mut group, follower, backup);
        assert!(response.contains("blob"), "{response}");
        assert_eq!(response.contains(r#""may_be_behind":true"#), !has_quorum);
        let is_logged = group
            .member(follower)
            .log
            .iter()
            .any(|line| line.contains("may lack acknowledged writes"));
        assert_eq!(
            (is_logged, group.member(follower).metric(Scalar::Puts)),
            (!has_quorum, has_quorum.into())
        );
    }
}

#[test]
fn calls_outlast_six_seconds_without_packets() {
    let mut group = Group::serving_with(3, |it| it.raft.election_timeout_us = SECOND_US);
    let [leader, follower, _] = roles(&mut group);
    sever(&mut group, leader, follower);
    let put = send(&mut group, follower, "", "kv/put", PUT);
    group.advance(6 * SECOND_US);
    group.hold(leader, follower, false);
    group.hold(follower, leader, false);
    group.advance(SECOND_US / 2);
    let response = received(&mut group, follower, put);
    assert!(response.contains(r#""revision":"2""#), "{response}");
}

#[test]
fn a_member_that_lags_briefly_sends_away_only_a_renewal_that_would_wait() {
    let mut group = auth::group();
    let [leader, hung, _] = roles(&mut group);
    call(&mut group, leader, "", "auth/enable", "{}");
    let root = login(&mut group, leader, "root");
    group.advance(SECOND_US);
    group.member(hung).hold_disk(true);
    while !group.member(hung).log.iter().any(|line| line.contains("lags behind the leader")) {
        assert!(call(&mut group, leader, &root, "kv/put", PUT).starts_with("HTTP/1.1 200 "));
        assert!(group.now_us < 100 * SECOND_US);
    }
    let newer = login(&mut group, leader, "root");
    assert!(call_now(&mut group, hung, &newer, "lease/keepalive", LEASE).contains(BEHIND));
    let calls = [(&root, "kv/put", PUT), (&root, "kv/range", GET), (&newer, "kv/range", GET)];
    let calls = calls.map(|(token, path, body)| send(&mut group, hung, token, path, body));
    group.advance(SECOND_US);
    group.member(hung).hold_disk(false);
    group.advance(SECOND_US);
    for response in calls.map(|call| received(&mut group, hung, call)) {
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    }
}

#[test]
fn a_member_with_a_long_heartbeat_interval_is_not_taken_for_silent() {
    let mut group = Group::serving_with(3, |it| {
        let interval_us = if it.member_id == id_of(2) { 2 * SECOND_US } else { 50_000 };
        (it.raft.heartbeat_interval_us, it.raft.election_timeout_us) =
            (interval_us, 10 * interval_us);
    });
    group.advance(10 * SECOND_US);
    for slot in 0..3 {
        let log = &group.member(slot).log;
        assert!(!log.iter().any(|line| line.contains("became inactive")), "{log:?}");
    }
}
