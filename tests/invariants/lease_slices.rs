//! Tests that work over all leases, or over all keys of one, is spread over steps and loses nothing.

use api::wire::{Answer, Request};
use api::{PutRequest, RequestOp, TxnRequest};
use shard::metrics::Scalar;
use sim::clients::binary::SimClient;

use super::auth::{self, call_now};
use super::group::Group;

/// A list of so many takes several slices, and is sent in pieces.
const LEASES: i64 = 24_000;

/// Grants the leases from 1 to `count`. Those with higher IDs expire earlier.
fn grant_all(group: &mut Group, count: i64, ttl_s: i64) -> SimClient {
    let mut client = group.connect(0);
    for id in (1..=count).rev() {
        client.send(&Request::LeaseGrant { id, ttl_s: ttl_s + (count - id) / 1_000 * 100 });
        if id % 1_000 == 1 {
            client.exchange(group.member(0));
            assert_eq!(client.outcomes.drain(..).filter(|(_, it)| it.is_ok()).count(), 1_000);
        }
    }
    client
}

#[test]
fn a_list_has_each_lease_once_although_some_are_renewed_between_its_slices() {
    let mut group = Group::serving(1);
    let mut client = grant_all(&mut group, LEASES, 600);
    let member = group.member(0);
    member.advance(500_000_000);
    let (list, mut steps) = (client.send(&Request::Leases), 0);
    let outcome = loop {
        // Each is among the first to expire, and then moves behind thousands of others.
        client.send(&Request::LeaseKeepAlive { id: LEASES - steps });
        client.flush(member);
        member.step();
        client.fetch(member);
        steps += 1;
        if let Some(outcome) = client.outcome(list) {
            break outcome;
        }
    };
    assert!(3 < steps, "the list took {steps} steps");
    let Ok((_, Answer::Leases(mut ids))) = outcome else { panic!("{outcome:?}") };
    let thousands = ids.iter().filter(|id| **id <= LEASES - steps).map(|id| (LEASES - id) / 1_000);
    assert!(thousands.is_sorted(), "the earliest deadline comes first");
    ids.sort_unstable();
    assert!(ids.into_iter().eq(1..=LEASES));
}

#[test]
fn a_user_gets_a_long_list_only_if_the_last_lease_has_no_forbidden_key() {
    let mut group = auth::with_users(Group::serving(1));
    grant_all(&mut group, LEASES, 600);
    call_now(&mut group, 0, "", "auth/enable", "{}");
    let [root, ann] = ["root", "ann"].map(|name| auth::login(&mut group, 0, name));
    for (key, listed) in [("YQ==", LEASES), ("Yg==", 0)] {
        call_now(&mut group, 0, &root, "kv/put", &format!(r#"{{"key":"{key}","lease":{LEASES}}}"#));
        let response = call_now(&mut group, 0, &ann, "lease/leases", "{}");
        assert_eq!(response.contains("permission denied"), listed == 0);
        assert_eq!(unchunked(&response).matches(r#""ID":"#).count() as i64, listed);
    }
}

/// The JSON of a response, without the sizes of its chunks.
fn unchunked(response: &str) -> String {
    response.split("\r\n").filter(|line| line.contains(['"', '}'])).collect()
}

#[test]
fn the_keys_of_a_lease_arrive_whole_at_the_leader_and_at_a_follower() {
    const KEYS: usize = 10_000;
    let mut group = Group::serving(2);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let mut client = group.connect(leader);
    group.call(leader, &mut client, &Request::LeaseGrant { id: 7, ttl_s: 600 }).unwrap();
    let keys: Vec<_> = (0..KEYS).map(|number| format!("key-{number:05}").into_bytes()).collect();
    for batch in keys.chunks(100) {
        let put = |key| RequestOp::Put(PutRequest { key, lease: 7, ..PutRequest::default() });
        let success = batch.iter().map(Vec::as_slice).map(put).collect();
        let txn = Request::Txn(TxnRequest { success, ..TxnRequest::default() });
        group.call(leader, &mut client, &txn).unwrap();
    }
    for slot in [leader, follower] {
        let (mut client, list) =
            (group.connect(slot), Request::LeaseTimeToLive { id: 7, keys: true });
        let Ok((_, Answer::LeaseTimeToLive(lease))) = group.call(slot, &mut client, &list) else {
            panic!("the list fails");
        };
        assert!(lease.keys == keys && lease.granted_ttl_s == 600);
    }
    let response = call_now(&mut group, leader, "", "lease/timetolive", r#"{"ID":7,"keys":true}"#);
    assert_eq!(unchunked(&response).matches(r#""a2V5"#).count(), KEYS);
}

#[test]
fn leases_that_expire_together_end_a_few_hundred_in_each_step() {
    let mut group = Group::serving(1);
    grant_all(&mut group, 3_000, 5);
    let member = group.member(0);
    member.hold_disk(true);
    let before = member.raft_status().last.index.0;
    member.advance(1_000_000_000);
    let in_flight = member.raft_status().last.index.0 - before;
    assert!((2_000..2_100).contains(&in_flight), "{in_flight} expiries share the round trip");
    member.hold_disk(false);
    for _ in 0..100 {
        let before = (member.raft_status().last.index.0, member.metric(Scalar::LeasesExpired));
        member.step();
        assert!(member.raft_status().last.index.0 - before.0 <= 300);
        assert!(member.metric(Scalar::LeasesExpired) - before.1 <= 300);
    }
    assert_eq!(member.metric(Scalar::LeasesExpired), 3_000);
}
