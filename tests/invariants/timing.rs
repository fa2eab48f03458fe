//! Tests behaviour that depends on timing: short election timeouts, paused processes, disks that
//! hang for a long time, and a leader's heartbeats when it has only learners as peers.

use std::collections::BTreeSet;

use api::PutRequest;
use api::wire::{Answer, ClusterRequest, Request};
use raft::{Body, Role};
use shard::config::{Config, RaftOptions};
use sim::member::{SimMember, Storage};

use super::group::{Group, id_of, initial_config, url_of};
use super::scripted::{Scripted, refuse_dials};

fn put() -> Request<'static> {
    Request::Put(PutRequest { key: b"k", value: b"v", ..PutRequest::default() })
}

/// Two members with equal timeouts could split the vote forever.
#[test]
fn short_election_timeouts_are_randomized() {
    let mut waits = BTreeSet::new();
    for seed in 0..30 {
        let config = Config {
            seed,
            raft: RaftOptions {
                heartbeat_interval_us: 10_000,
                election_timeout_us: 50_000,
                ..initial_config(0, 3).raft
            },
            ..initial_config(0, 3)
        };
        let mut member = SimMember::start(config, Storage::default(), 1_000_000).unwrap();
        refuse_dials(&mut member);
        let mut other = Scripted::join(&mut member, 2);
        let begin_us = member.now_us();
        let campaigns = |body: &Body| matches!(body, Body::PreVoteRequest { .. });
        while !other.received(&mut member).iter().any(campaigns) {
            assert!(member.now_us() < begin_us + 200_000);
            member.advance(500);
        }
        waits.insert((member.now_us() - begin_us) / 1_000);
    }
    assert!(8 <= waits.len(), "{waits:?} ms");
}

/// Time that a write spent waiting while the process was paused says nothing about the disk.
#[test]
fn a_briefly_paused_leader_keeps_leading() {
    let mut group = Group::serving(3);
    group.advance(300_000);
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    group.member(leader).hold_disk(true);
    let first = group.send(leader, &mut client, &put());
    let second = group.send(leader, &mut client, &put());
    // The process is paused for 80 ms. The write in flight completed long before, and the next one
    // never began.
    assert!(group.member(leader).sync_one());
    group.member(leader).advance(80_000);
    group.member(leader).hold_disk(false);
    group.advance(100_000);
    let status = group.member(leader).raft_status();
    assert_eq!((status.role, status.transfer_target), (Role::Leader, None));
    for id in [first, second] {
        assert!(group.wait(leader, &mut client, id).is_ok());
    }
}

/// Applying the removal is enough for the followers to know that they have no leader.
#[test]
fn a_leader_that_is_removed_is_succeeded_at_once() {
    let mut group = Group::serving(3);
    group.advance(300_000);
    let old = group.leader().unwrap();
    let mut client = group.connect(old);
    let remove = ClusterRequest::MemberRemove { id: id_of(old) };
    group.call(old, &mut client, &remove).expect("it is removed");
    let us = group.run_until("another one leads", |group| {
        let leads = |slot| group.member(slot).raft_status().role == Role::Leader;
        (0..3).filter(|slot| *slot != old).any(leads)
    });
    assert!(us < 300_000, "it took {us} us");
}

/// The revocation of an expired lease waits for the followers' disks for longer than the request
/// timeout. A second revocation behind it would end a new lease that reuses the ID.
#[test]
fn a_lease_is_revoked_once_however_long_that_takes() {
    const ID: i64 = 7;
    let mut group = Group::serving(3);
    let leader = group.leader().unwrap();
    let mut client = group.connect(leader);
    let grant = Request::LeaseGrant { id: ID, ttl_s: 2 };
    group.call(leader, &mut client, &grant).expect("it is granted");
    let others: Vec<usize> = (0..3).filter(|slot| *slot != leader).collect();
    others.iter().for_each(|slot| group.member(*slot).hold_disk(true));
    group.advance(3_000_000);
    // This grant reuses the ID right after the revocation is applied.
    let again = group.send(leader, &mut client, &Request::LeaseGrant { id: ID, ttl_s: 60 });
    group.advance(8_000_000);
    others.iter().for_each(|slot| group.member(*slot).hold_disk(false));
    group.advance(2_000_000);
    assert!(group.response(leader, &mut client, again).is_some(), "the grant timed out");
    let ask = Request::LeaseTimeToLive { id: ID, keys: false };
    let lease = group.call(leader, &mut client, &ask).expect("it is in the response");
    let (_, Answer::LeaseTimeToLive(lease)) = lease else { panic!("{lease:?}") };
    assert!(0 < lease.ttl_s, "{lease:?}");
}

/// A learner expects the leader's heartbeats as a follower does.
#[test]
fn a_leader_without_another_voter_wakes_for_its_learners() {
    let mut group = Group::serving(1);
    group.advance(6_000_000);
    let idle_us = group.member(0).wakes_after_us().expect("it ticks");
    let mut client = group.connect(0);
    let url = url_of(1);
    let add = ClusterRequest::MemberAdd { is_learner: true, peer_urls: vec![&url] };
    group.call(0, &mut client, &add).expect("it is added");
    group.advance(6_000_000);
    let us = group.member(0).wakes_after_us().expect("it ticks");
    assert!(us <= 10_000 && us < idle_us, "{us} us, {idle_us} us alone");
}
