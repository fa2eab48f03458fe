//! Tests linearizable reads and leases: which round of heartbeats may confirm leadership for a read
//! or a lease renewal, the limit on waiting reads, and when a leader may expire a lease.

use api::wire::{Answer, Request};
use api::{PutRequest, RangeRequest};
use raft::{Body, EntryId, Index, Role};
use shard::input::ListenerKind;
use shard::limits::{READS_LOCAL_RESERVED, READS_MAX};
use sim::clients::binary::SimClient;
use sim::member::Storage;

use super::group::Group;
use super::scripted::{Scripted, append, heartbeat, refuse_dials, start};

fn get() -> Request<'static> {
    Request::Range(RangeRequest { key: b"k", ..RangeRequest::default() })
}

#[test]
fn a_read_joins_no_round_that_was_sent_before_it() {
    let mut group = Group::serving(3);
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    group.hold_inbound(leader, true);
    let first = group.send(leader, &mut client, &get());
    assert_eq!(group.response(leader, &mut client, first), None);
    // One step receives both the responses to the first round and a read that arrived after that
    // round was sent.
    let second = client.send(&get());
    client.flush(group.member(leader));
    group.deliver_held(leader);
    group.pump();
    assert!(group.response(leader, &mut client, first).is_some());
    assert_eq!(
        group.response(leader, &mut client, second),
        None,
        "that round is older than the read"
    );
    group.hold_inbound(leader, false);
    group.pump();
    assert!(
        group.response(leader, &mut client, second).expect("confirmed by its own round").is_ok()
    );
}

#[test]
fn a_serializable_read_waits_neither_for_a_quorum_nor_behind_other_reads() {
    let mut member = start(Storage::default(), 1_000_000);
    let mut leader = Scripted::join(&mut member, 2);
    leader.send_raft(&mut member, 1, append(EntryId::default(), &[1], 1));
    leader.send_raft(&mut member, 1, heartbeat(1));
    let mut client = SimClient::connect(&mut member);
    let mut linearizable = vec![client.send(&get())];
    client.flush(&mut member);
    leader.exchange(&mut member);
    let round = leader.received(&mut member).into_iter().find_map(|body| match body {
        Body::ReadIndexRequest { round, .. } => Some(round),
        _ => None,
    });
    let round = round.expect("the member requests a read index");
    // The read index is an entry that never arrives: the leader is gone, and so is the quorum.
    leader.send_raft(&mut member, 1, Body::ReadIndexResponse { round, index: Index(9) });
    linearizable.extend((0..100).map(|_| client.send(&get())));
    client.flush(&mut member);
    member.disconnect(leader.connection);
    member.settle();
    let local = RangeRequest { key: b"k", serializable: true, ..RangeRequest::default() };
    for wait_us in [0, 100_000, 20_000_000] {
        for _ in 0..wait_us / 10_000 {
            refuse_dials(&mut member);
            member.advance(10_000);
        }
        let asked = client.send(&Request::Range(local));
        client.flush(&mut member);
        member.settle();
        client.fetch(&mut member);
        assert!(
            client.outcome(asked).expect("an immediate response").is_ok(),
            "after {wait_us} us"
        );
    }
    let refused = linearizable.into_iter().map(|id| client.outcome(id).expect("time is over"));
    assert!(refused.into_iter().all(|outcome| outcome.is_err()));
}

/// The limit on outstanding calls per connection.
const CALLS_OF_ONE: usize = 4_096;

#[test]
fn waiting_reads_are_bounded_and_health_reports_the_overload() {
    let mut group = Group::serving(3);
    let leader = group.leader().unwrap();
    group.hold_inbound(leader, true);
    // No read can complete without responses from the followers.
    let capacity = READS_MAX - READS_LOCAL_RESERVED;
    let mut clients: Vec<_> =
        (0..=capacity / CALLS_OF_ONE).map(|_| group.connect(leader)).collect();
    for client in &mut clients {
        (0..CALLS_OF_ONE).for_each(|_| {
            client.send(&get());
        });
        client.flush(group.member(leader));
        group.pump();
    }
    let mut refused = 0;
    for client in &mut clients {
        client.fetch(group.member(leader));
        for (_, outcome) in client.outcomes.drain(..) {
            let message = outcome.expect_err("no round was confirmed").message;
            assert!(message.contains("no memory left"), "{message}");
            refused += 1;
        }
    }
    assert_eq!(refused, clients.len() * CALLS_OF_ONE - capacity);
    let health = group.http_get(leader, ListenerKind::Client, "/health");
    assert!(health.contains("RANGE ERROR:corestone: this member has no memory left"), "{health}");
    let members = group.http_get(leader, ListenerKind::Peer, "/members");
    assert!(members.starts_with("HTTP/1.1 200 "), "local reads have reserved capacity");
    group.hold_inbound(leader, false);
    group.advance(1_000_000);
    let health = group.http_get(leader, ListenerKind::Client, "/health?serializable=true");
    assert!(health.contains("\"health\":\"true\""), "{health}");
}

#[test]
fn a_member_without_a_leader_reports_it_at_once_and_still_hashes() {
    let mut group = Group::serving(3);
    let mut client = group.connect(0);
    let put = PutRequest { key: b"k", value: b"v", ..PutRequest::default() };
    group.call(0, &mut client, &Request::Put(put)).expect("the put succeeds");
    let lone = group.follower();
    let hash = |group: &mut Group, revision| {
        let body = format!("{{\"revision\":\"{revision}\"}}");
        group.http_post(lone, "/v3/maintenance/hashkv", &body)
    };
    group.advance(1_000_000);
    let before = hash(&mut group, 2);
    assert!(before.contains("\"hash\":"), "{before}");
    group.isolate(lone, true);
    group.advance(5_000_000);
    let health = group.http_get(lone, ListenerKind::Client, "/health");
    assert!(health.contains("RAFT NO LEADER"), "{health}");
    let local = group.http_get(lone, ListenerKind::Client, "/health?serializable=true");
    assert!(local.contains("\"health\":\"true\""), "{local}");
    assert_eq!(group.http_get(lone, ListenerKind::Client, "/readyz"), "", "it waits for a leader");
    let hash_of =
        |response: &str| response.split_once("\"hash\":").map(|(_, rest)| rest.to_owned());
    assert_eq!(hash_of(&hash(&mut group, 2)), hash_of(&before));
    let future = hash(&mut group, 3);
    assert!(future.contains("mvcc: required revision is a future revision"), "{future}");
}

/// Grants a lease of two seconds at `slot` and attaches `k` to it.
fn lease(group: &mut Group, slot: usize, client: &mut SimClient) -> i64 {
    let granted = group.call(slot, client, &Request::LeaseGrant { id: 0, ttl_s: 2 });
    let Ok((_, Answer::LeaseGrant { id, ttl_s: 2 })) = granted else {
        panic!("not granted: {granted:?}");
    };
    let put = PutRequest { key: b"k", value: b"v", lease: id, ..PutRequest::default() };
    group.call(slot, client, &Request::Put(put)).expect("the put succeeds");
    id
}

fn has_key(group: &mut Group, slot: usize) -> bool {
    let mut client = group.connect(slot);
    match group.call(slot, &mut client, &get()).expect("the read succeeds") {
        (_, Answer::Range(range)) => !range.kvs.is_empty(),
        other => panic!("not a range: {other:?}"),
    }
}

#[test]
fn a_renewal_waits_for_a_quorum_and_its_ttl_starts_then() {
    let mut group = Group::serving(3);
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let id = lease(&mut group, leader, &mut client);
    group.advance(1_000_000);
    group.hold_inbound(leader, true);
    let renewal = group.send(leader, &mut client, &Request::LeaseKeepAlive { id });
    group.advance(600_000);
    assert_eq!(group.response(leader, &mut client, renewal), None, "another leader may be there");
    group.hold_inbound(leader, false);
    let renewed = group.wait(leader, &mut client, renewal);
    assert!(matches!(renewed, Ok((_, Answer::LeaseKeepAlive { ttl_s: 2, .. }))), "{renewed:?}");
    group.advance(1_900_000);
    assert!(has_key(&mut group, leader), "two seconds from the confirmation are not over");
    group.advance(1_000_000);
    assert!(!has_key(&mut group, leader));
}

#[test]
fn a_new_leader_handles_no_lease_before_its_first_entry_commits() {
    let mut group = Group::serving(3);
    let old = group.leader().unwrap();
    let mut client = group.connect(old);
    let id = lease(&mut group, old, &mut client);
    group.advance(1_700_000);
    let others: Vec<_> = group.slots().into_iter().filter(|slot| *slot != old).collect();
    let [new, other] = others[..] else { panic!("there are three") };
    // Make `other` lack an entry, so that it cannot be elected.
    group.hold(old, other, true);
    let put = PutRequest { key: b"other", value: b"v", ..PutRequest::default() };
    group.call(old, &mut client, &Request::Put(put)).expect("the put succeeds");
    group.kill(old);
    // `new` receives the votes and nothing after them, so its first entry is not committed.
    group.hold(other, new, true);
    for _ in 0..1_000 {
        let role = group.member(new).raft_status().role;
        if role == Role::Leader {
            break;
        }
        if role != Role::Follower {
            group.deliver_held(new);
        }
        group.advance(2_000);
    }
    let status = group.member(new).raft_status();
    assert_eq!((status.role, status.commit < status.last.index), (Role::Leader, true));
    let mut client = group.connect(new);
    let asked = group.send(new, &mut client, &Request::LeaseKeepAlive { id });
    group.advance(700_000);
    let waits = group.member(new).raft_status();
    assert_eq!(
        waits.last, status.last,
        "the lease ran out by its own clock, and it proposes nothing"
    );
    assert_eq!(group.response(new, &mut client, asked), None);
    group.hold(other, new, false);
    let renewed = group.wait(new, &mut client, asked);
    assert!(matches!(renewed, Ok((_, Answer::LeaseKeepAlive { ttl_s: 2, .. }))), "{renewed:?}");
    group.advance(1_900_000);
    assert!(has_key(&mut group, new));
    group.advance(1_700_000);
    assert!(!has_key(&mut group, new));
}

#[test]
fn an_uncommitted_expiry_is_dropped_with_its_term() {
    let mut group = Group::serving(3);
    let old = group.leader().unwrap();
    let mut client = group.connect(old);
    lease(&mut group, old, &mut client);
    group.advance(1_600_000);
    group.isolate(old, true);
    let before = group.member(old).raft_status().last;
    // The old leader does not know yet that it was replaced, and proposes the expiry in its term.
    group.advance(1_000_000);
    let status = group.member(old).raft_status();
    assert!(before.index < status.last.index && status.commit < status.last.index);
    let new = group.next_leader(old);
    group.isolate(old, false);
    group.cut(old);
    // The new leader keeps the lease for now, and the old proposal is not forwarded to it.
    group.advance(1_800_000);
    assert_eq!(group.leader(), Some(new));
    assert!(has_key(&mut group, new));
    group.advance(2_500_000);
    assert!(!has_key(&mut group, new));
}

/// Raises or disarms the CORRUPT alarm, which forbids all writes.
fn corrupt_alarm(group: &mut Group, slot: usize, action: &str) {
    let body = format!("{{\"action\":\"{action}\",\"alarm\":\"CORRUPT\",\"memberID\":\"1\"}}");
    let response = group.http_post(slot, "/v3/maintenance/alarm", &body);
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

/// The lease's keys exist until the revocation is applied. A client that considered the lease gone
/// earlier could write its own keys next to them.
#[test]
fn a_lease_is_reported_expired_only_once_its_keys_are_deleted() {
    let mut group = Group::serving(1);
    let mut client = group.connect(0);
    let id = lease(&mut group, 0, &mut client);
    group.advance(1_500_000);
    group.member(0).hold_disk(true);
    group.advance(1_500_000);
    let renewal = group.send(0, &mut client, &Request::LeaseKeepAlive { id });
    group.advance(1_000_000);
    assert_eq!(group.response(0, &mut client, renewal), None);
    assert!(has_key(&mut group, 0));
    group.member(0).hold_disk(false);
    let renewed = group.wait(0, &mut client, renewal);
    assert!(matches!(renewed, Ok((_, Answer::LeaseKeepAlive { ttl_s: 0, .. }))), "{renewed:?}");
    assert!(!has_key(&mut group, 0));
}

#[test]
fn a_lease_that_expires_during_a_corrupt_alarm_is_revoked_afterwards() {
    let mut group = Group::serving(3);
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    lease(&mut group, leader, &mut client);
    corrupt_alarm(&mut group, leader, "ACTIVATE");
    group.advance(5_000_000);
    assert!(has_key(&mut group, leader), "nothing changes");
    corrupt_alarm(&mut group, leader, "DEACTIVATE");
    group.run_until("its key goes", |group| !has_key(group, leader));
}
