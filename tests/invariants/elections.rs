//! Tests elections and leadership transfers, such as fast failover when the leader's process is
//! gone, and a transfer away from a leader whose disk is stuck.
//!
//! One further test checks that a member queues a bounded number of bytes for a peer that does not
//! read them.

use api::wire::Request;
use api::{Command, ProposalId, PutRequest};
use engine::command;
use raft::{Body, EntryId, ReplicaId, Role};
use shard::input::ListenerKind;
use shard::limits::UNSENT_BYTES_MAX;
use sim::clients::grpc::http2::{Event, Http2, Http2Options};
use sim::clients::grpc::request;
use sim::member::{SimMember, Storage};
use sim::model::watch::WatchSpec;

use super::group::Group;
use super::scripted::{MEMBER, Scripted, append, heartbeat, hello_of, refuse_dials, start};

/// What happens when the follower redials its leader after losing the connection.
#[derive(Clone, Copy, Debug)]
enum Redial {
    Refused,
    SameIncarnation,
    LaterIncarnation,
    Silence,
}

/// Whether a follower that lost its connection to the leader requests pre-votes within `us`.
fn campaigns_within(us: u64, redial: Redial) -> bool {
    let mut member = start(Storage::default(), 1_000_000);
    let mut leader = Scripted::join(&mut member, 2);
    let mut other = Scripted::join(&mut member, 3);
    leader.send_raft(&mut member, 1, append(EntryId::default(), &[1], 1));
    leader.send_raft(&mut member, 1, heartbeat(1));
    other.received(&mut member);
    member.disconnect(leader.connection);
    member.settle();
    let mut hello = hello_of(2);
    match redial {
        Redial::Refused => refuse_dials(&mut member),
        Redial::Silence => {}
        Redial::SameIncarnation => drop(Scripted::accept(&mut member, &hello)),
        Redial::LaterIncarnation => {
            hello.incarnation += 1;
            drop(Scripted::accept(&mut member, &hello));
        }
    }
    let term = member.raft_status().term;
    for _ in 0..us / 10_000 {
        member.advance(10_000);
    }
    assert_eq!(member.raft_status().term, term, "a hint counts for no vote");
    other.received(&mut member).iter().any(|body| matches!(body, Body::PreVoteRequest { .. }))
}

#[test]
fn a_leader_whose_process_is_gone_is_replaced_at_once() {
    assert!(campaigns_within(80_000, Redial::Refused));
    assert!(campaigns_within(80_000, Redial::LaterIncarnation));
}

#[test]
fn a_lost_connection_alone_starts_no_election() {
    assert!(!campaigns_within(800_000, Redial::SameIncarnation));
    assert!(!campaigns_within(800_000, Redial::Silence));
    assert!(campaigns_within(1_400_000, Redial::Silence), "the election timeout does");
}

fn put(key: &[u8]) -> Request<'_> {
    Request::Put(PutRequest { key, value: b"v", ..PutRequest::default() })
}

#[test]
fn a_leader_with_a_stuck_disk_transfers_leadership() {
    let mut group = Group::serving(3);
    group.advance(300_000);
    let old = group.leader().unwrap();
    let mut client = group.connect(old);
    group.member(old).hold_disk(true);
    let id = group.send(old, &mut client, &put(b"a"));
    let us =
        group.run_until("another leads", |group| group.leader().is_some_and(|slot| slot != old));
    assert!((1_000_000..1_100_000).contains(&us), "it took {us} us, not an election timeout");
    assert!(group.response(old, &mut client, id).is_some(), "the others committed it");
    let new = group.leader().unwrap();
    let mut client = group.connect(new);
    let id = group.send(new, &mut client, &put(b"b"));
    assert!(
        group.response(new, &mut client, id).expect("no write waits for the stuck disk").is_ok()
    );
}

#[test]
fn slow_syncs_neither_move_leadership_nor_delay_writes() {
    let mut group = Group::serving(3);
    let leader = group.leader().unwrap();
    let term = group.member(leader).raft_status().term;
    let mut client = group.connect(leader);
    for _ in 0..10 {
        group.member(leader).hold_disk(true);
        for _ in 0..8 {
            let id = group.send(leader, &mut client, &put(b"a"));
            group.advance(100_000);
            assert!(group.response(leader, &mut client, id).is_some_and(|outcome| outcome.is_ok()));
        }
        group.member(leader).hold_disk(false);
        group.advance(2_000_000);
    }
    assert_eq!(group.member(leader).raft_status().term, term);
}

#[test]
fn leadership_transfers_are_rate_limited() {
    let mut group = Group::serving(3);
    let mut waits_us = Vec::new();
    for _ in 0..2 {
        let old = group.leader().unwrap();
        let mut client = group.connect(old);
        group.member(old).hold_disk(true);
        group.send(old, &mut client, &put(b"a"));
        let has_moved = |group: &mut Group| group.leader().is_some_and(|slot| slot != old);
        waits_us.push(group.run_until("another member leads", has_moved));
        group.member(old).hold_disk(false);
    }
    assert!(
        waits_us[0] < 1_100_000 && (2_900_000..3_100_000).contains(&waits_us[1]),
        "{waits_us:?}"
    );
}

#[test]
fn the_leader_stays_when_all_disks_are_stuck() {
    let mut group = Group::serving(3);
    group.advance(300_000);
    let leader = group.leader().unwrap();
    let term = group.member(leader).raft_status().term;
    let mut client = group.connect(leader);
    for slot in 0..3 {
        group.member(slot).hold_disk(true);
    }
    let id = group.send(leader, &mut client, &put(b"a"));
    group.advance(3_000_000);
    let status = group.member(leader).raft_status();
    assert_eq!((status.role, status.term, status.transfer_target), (Role::Leader, term, None));
    assert_eq!(group.response(leader, &mut client, id), None);
    for slot in 0..3 {
        group.member(slot).hold_disk(false);
    }
    assert!(group.wait(leader, &mut client, id).is_ok());
}

#[test]
fn a_member_with_a_stuck_disk_does_not_campaign() {
    let mut member = start(Storage::default(), 1_000_000);
    let mut leader = Scripted::join(&mut member, 2);
    let mut other = Scripted::join(&mut member, 3);
    member.hold_disk(true);
    leader.send_raft(&mut member, 1, append(EntryId::default(), &[1], 1));
    let campaigns = |member: &mut SimMember, other: &mut Scripted| {
        (0..300).any(|_| {
            member.advance(10_000);
            let received = other.received(member);
            received.iter().any(|body| matches!(body, Body::PreVoteRequest { .. }))
        })
    };
    assert!(!campaigns(&mut member, &mut other));
    // It does not campaign on TimeoutNow either.
    leader.send_raft(&mut member, 1, Body::TimeoutNow);
    assert_eq!(member.raft_status().role, Role::Follower);
    member.hold_disk(false);
    assert!(campaigns(&mut member, &mut other));
}

#[test]
fn bytes_for_a_peer_that_does_not_read_are_bounded() {
    let mut member = start(Storage::default(), 1_000_000);
    let mut reader = Scripted::join(&mut member, 3);
    reader.elect(&mut member);
    let mut stalled = Scripted::join(&mut member, 2);
    for _ in 0..20 {
        member.advance(20_000);
        reader.follow(&mut member);
        stalled.follow(&mut member);
    }
    member.stall(stalled.connection);
    let value = vec![7; 1 << 20];
    for counter in 1..=32 {
        let mut bytes = Vec::new();
        let request = PutRequest { key: b"a", value: &value, ..PutRequest::default() };
        let id = ProposalId { member_id: 3, incarnation: 1, counter };
        command::encode(&Command::Put(request), id, &mut bytes);
        reader.propose(&member, bytes);
        reader.follow(&mut member);
        member.advance(10_000);
    }
    reader.follow(&mut member);
    assert!(32 < member.raft_status().commit.0, "the other one is a quorum with it");
    let unread = member.take_sent(stalled.connection).len();
    assert!(unread <= 4 * UNSENT_BYTES_MAX, "{unread} bytes were handed to the driver");
    assert!(UNSENT_BYTES_MAX <= unread, "it was sent as much as it may be");
}

/// The watches of etcdctl and Kubernetes require a leader and are not retried without one, so the
/// short gap between two leaders must not refuse them.
#[test]
fn a_watch_that_requires_a_leader_is_not_refused_during_an_election() {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().expect("it serves"), group.follower());
    let options = Http2Options {
        uses_table: false,
        allows_table: false,
        window_bytes: 65_535,
        connection_window_bytes: 65_535,
        is_slow: false,
    };
    let watch = |group: &mut Group| {
        let mut http2 = Http2::new(options.clone());
        let id = http2.open("/etcdserverpb.Watch/Watch", &[("hasleader", "true".to_string())]);
        let spec = WatchSpec {
            key: b"a".to_vec(),
            range_end: Vec::new(),
            wants_previous: false,
            is_without_puts: false,
            is_without_deletes: false,
        };
        let message = request::watch(&spec, 0, 0);
        let size = u32::try_from(message.len()).expect("a short message");
        http2.send(id, &[&[0][..], &size.to_be_bytes(), &message].concat(), false);
        let connection = group.member(follower).connect(ListenerKind::Client);
        group.member(follower).receive(connection, http2.take_output());
        group.pump();
        let sent = group.member(follower).take_sent(connection);
        let mut is_refused = false;
        http2.feed(&sent, &mut |event| {
            is_refused |= matches!(event, Event::Fields(_, _, true));
        });
        !is_refused
    };
    assert!(watch(&mut group));
    // The follower learns that the leader is gone, and no successor can be elected yet.
    let other = (0..3).find(|slot| ![leader, follower].contains(slot)).expect("there are three");
    group.isolate(other, true);
    group.kill(leader);
    group.advance(200_000);
    assert_eq!(group.member(follower).raft_status().leader, None);
    assert!(watch(&mut group), "one may come at any moment");
    group.advance(2_000_000);
    assert!(!watch(&mut group), "none came");
}

#[test]
fn a_stopping_leader_retries_a_declined_transfer() {
    let mut member = start(Storage::default(), 1_000_000);
    let mut other = Scripted::join(&mut member, 2);
    other.elect(&mut member);
    member.shut_down();
    let mut attempts = 0;
    for _ in 0..50 {
        member.advance(10_000);
        for (term, body) in other.received_with_terms(&mut member) {
            match body {
                // The peer declines, as a member does that must not campaign now.
                Body::TimeoutNow => {
                    attempts += 1;
                    other.queue(term, Body::TransferRequest { target: ReplicaId(MEMBER) });
                }
                body => other.acknowledge(term, body),
            }
        }
        other.exchange(&mut member);
    }
    assert!(1 < attempts, "only {attempts} transfer attempts");
}
