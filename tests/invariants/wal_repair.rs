//! Tests how a member with a corrupt WAL fetches the lost entries from its peers, in two hard
//! cases:
//! - The membership has changed since the member's last checkpoint, so the peers that have the
//!   entries are not listed in that checkpoint.
//! - The member crashes while it replaces its log with a peer's.

use api::PutRequest;
use api::wire::{Answer, ClusterRequest, Request};
use engine::wal::position::GroupId;
use engine::wal::recovery::recover;
use engine::wal::writer::SegmentSizes;
use shard::config::MemberOrigin;
use sim::clients::binary::SimClient;
use sim::member::SimMember;

use super::group::{Group, id_of, initial_members, url_of};
use super::reseed::{with_a_gap, with_a_gap_after};
use super::scripted::refuse_dials;
use super::snapshots::puts;

const GROUP: GroupId = GroupId(1);

/// A group of `count` slots in which only the initial members are started. The other slots are
/// configured to join later.
fn bootstrapped(founded: usize, count: usize) -> Group {
    let mut group = Group::new(count);
    for slot in 0..count {
        let members = initial_members(founded);
        group.configs[slot].origin = match slot < founded {
            true => MemberOrigin::Initial { members },
            false => MemberOrigin::Joined { members },
        };
    }
    (0..founded).for_each(|slot| group.start(slot));
    group.run_until("all serve", |group| (0..founded).all(|slot| group.member(slot).is_serving));
    group
}

fn add(group: &mut Group, asked: usize, client: &mut SimClient, slot: usize) {
    let url = url_of(slot);
    let add = ClusterRequest::MemberAdd { is_learner: false, peer_urls: vec![&url] };
    let added = group.call(asked, client, &add).expect("it is added");
    let (_, Answer::MemberAdd { id, .. }) = added else { panic!("{added:?}") };
    group.configs[slot].member_id = id;
    group.start(slot);
    group.run_until("the new one serves", |group| group.member(slot).is_serving);
}

/// Corrupts entries in a member's WAL, restarts it and waits for the repair. No checkpoint has the
/// current membership, and without this member there is no quorum to write one.
fn loses_entries(group: &mut Group, slot: usize, other: usize) {
    group.kill(slot);
    let altered = with_a_gap(group.stored(slot));
    group.restore(slot, altered);
    group.start(slot);
    group.run_until("its log is repaired", |group| {
        let applied = [slot, other].map(|slot| group.member(slot).raft_status().applied);
        group.member(slot).is_serving && applied[0] == applied[1]
    });
    let mut client = group.connect(slot);
    puts(group, slot, &mut client, 1);
}

#[test]
fn a_wal_gap_is_filled_by_a_member_added_after_the_checkpoint() {
    let mut group = bootstrapped(3, 4);
    let leader = group.leader().expect("they serve");
    let mut client = group.connect(leader);
    add(&mut group, leader, &mut client, 3);
    for slot in (0..3).filter(|slot| *slot != leader) {
        group
            .call(leader, &mut client, &ClusterRequest::MemberRemove { id: id_of(slot) })
            .expect("it is removed");
        group.kill(slot);
    }
    puts(&mut group, leader, &mut client, 1);
    loses_entries(&mut group, leader, 3);
}

#[test]
fn a_member_that_was_alone_at_its_checkpoint_repairs_from_later_members() {
    let mut group = bootstrapped(1, 2);
    let mut client = group.connect(0);
    add(&mut group, 0, &mut client, 1);
    puts(&mut group, 0, &mut client, 1);
    loses_entries(&mut group, 0, 1);
}

/// If no peer has the lost entries, another member's log replaces everything after the checkpoint.
/// That takes many writes. A process that crashes between two of them must not treat the partial
/// log as complete, because it would vote against entries that it had acknowledged.
#[test]
fn a_partly_replaced_log_is_not_mistaken_for_a_complete_one() {
    let mut group = Group::new(3);
    for config in &mut group.configs {
        config.storage.interval_bytes_max = 64 << 20;
        config.storage.wal_segment_sizes =
            SegmentSizes { first_bytes: 4 << 20, other_bytes: 4 << 20 };
    }
    (0..3).for_each(|slot| group.start(slot));
    group.run_until("all serve", |group| (0..3).all(|slot| group.member(slot).is_serving));
    // Wait for the idle checkpoints, so that the log after them is short.
    group.advance(6_000_000);
    let corrupt = group.leader().expect("they serve");
    let mut client = group.connect(corrupt);
    let small = PutRequest { key: b"small", value: b"v", ..PutRequest::default() };
    group.call(corrupt, &mut client, &Request::Put(small)).expect("put");
    let committed = group.member(corrupt).raft_status().commit.0;
    group.isolate(corrupt, true);
    for _ in 0..3 {
        group.send(corrupt, &mut client, &Request::Put(small));
        group.advance(5_000);
    }
    group.kill(corrupt);
    let altered = with_a_gap_after(group.stored(corrupt), committed);
    group.restore(corrupt, altered);
    let other = group.next_leader(corrupt);
    let mut client = group.connect(other);
    let large = vec![5; 900_000];
    for _ in 0..4 {
        let put = PutRequest { key: b"large", value: &large, ..PutRequest::default() };
        group.call(other, &mut client, &Request::Put(put)).expect("put");
    }
    // Every entry that the member may have acknowledged is at or before its old last index.
    let end = recover(&group.stored(corrupt).wal).unwrap().groups[&GROUP].state.last.index;
    group.start(corrupt);
    group.member(corrupt).hold_disk(true);
    group.isolate(corrupt, false);
    let mut partial = 0;
    while group.member(corrupt).raft_status().last.index.0 < end {
        if !group.member(corrupt).sync_one() {
            group.advance(2_000);
            continue;
        }
        let storage = group.member(corrupt).storage().clone();
        let written = recover(&storage.wal).expect("the log is there");
        let config = group.configs[corrupt].clone();
        let mut restarted = SimMember::start(config, storage, 1).expect("it starts");
        refuse_dials(&mut restarted);
        let is_complete = end <= restarted.raft_status().last.index.0;
        let is_reported = restarted.warnings.iter().any(|line| line.contains("the WAL is corrupt"));
        assert!(is_complete || is_reported, "a part of the log is taken for all of it");
        partial += usize::from(is_reported && written.groups[&GROUP].missing.is_empty());
        group.pump();
    }
    assert!(0 < partial, "it takes more than one write");
    group.member(corrupt).hold_disk(false);
    group.run_until("it serves", |group| group.member(corrupt).is_serving);
}
