//! Tests disaster recovery: data directories that are wiped or restored from old copies, and
//! `--force-new-cluster`.

use api::wire::{Answer, ClusterRequest, Request};
use api::{PutRequest, RangeRequest};
use raft::{ReplicaId, Role};
use shard::config::MemberOrigin;
use sim::member::Storage;

use super::group::{Group, id_of, initial_members, url_of};

const SECOND_US: u64 = 1_000_000;
const DETECTED: &str = "the data directory is older than a peer remembers";

pub fn put(group: &mut Group, slot: usize, key: &[u8]) -> i64 {
    let mut client = group.connect(slot);
    let put = Request::Put(PutRequest { key, value: b"v", ..PutRequest::default() });
    group.call(slot, &mut client, &put).expect("the put succeeds").0.revision
}

fn has_key(group: &mut Group, slot: usize, key: &[u8]) -> bool {
    let mut client = group.connect(slot);
    let range = Request::Range(RangeRequest { key, ..RangeRequest::default() });
    match group.call(slot, &mut client, &range).expect("the read succeeds") {
        (_, Answer::Range(range)) => !range.kvs.is_empty(),
        other => panic!("not a range: {other:?}"),
    }
}

/// Starts a member with a new random seed, as a real process would have.
fn start(group: &mut Group, slot: usize) {
    group.configs[slot].seed += 1_000;
    group.start(slot);
}

fn serve(group: &mut Group, slots: &[usize]) {
    group.run_until("they serve", |group| slots.iter().all(|slot| group.member(*slot).is_serving));
}

/// A copy of a member's directory, taken while it is stopped.
fn cold_copy(group: &mut Group, slot: usize) -> Storage {
    group.kill(slot);
    let copy = group.stored(slot).clone();
    start(group, slot);
    serve(group, &[slot]);
    copy
}

fn roll_back(group: &mut Group, slot: usize, copy: &Storage) {
    group.kill(slot);
    group.restore(slot, copy.clone());
    start(group, slot);
}

fn has_warned(group: &mut Group, slot: usize, text: &str) -> bool {
    group.member(slot).warnings.iter().any(|line| line.contains(text))
}

/// A serving group of three, and the slots of its leader and its two followers.
fn three() -> (Group, [usize; 3]) {
    let mut group = Group::serving(3);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    (group, [leader, follower, 3 - leader - follower])
}

#[test]
fn a_rolled_back_follower_catches_up_under_the_same_leader() {
    for is_cold in [true, false] {
        let (mut group, [leader, follower, _]) = three();
        let copy = match is_cold {
            true => cold_copy(&mut group, follower),
            false => group.member(follower).storage().clone(),
        };
        put(&mut group, follower, b"later");
        group.advance(50_000);
        let term = group.member(leader).raft_status().term;
        roll_back(&mut group, follower, &copy);
        serve(&mut group, &[follower]);
        assert!(has_key(&mut group, follower, b"later"));
        assert!(has_warned(&mut group, follower, DETECTED), "cold: {is_cold}");
        assert_eq!(group.member(leader).raft_status().term, term);
        // The follower votes again, and an ordinary restart is not mistaken for a rollback.
        group.advance(2 * SECOND_US);
        group.kill(leader);
        group.kill(follower);
        start(&mut group, follower);
        serve(&mut group, &[follower]);
        assert!(!has_warned(&mut group, follower, DETECTED));
    }
}

#[test]
fn a_member_that_forgot_a_write_elects_no_leader_without_it_however_often_it_restarts() {
    let (mut group, [leader, follower, other]) = three();
    let copy = cold_copy(&mut group, follower);
    group.advance(2 * SECOND_US);
    group.isolate(other, true);
    put(&mut group, leader, b"acknowledged");
    group.kill(leader);
    group.cut(other);
    group.isolate(other, false);
    roll_back(&mut group, follower, &copy);
    for _ in 0..4 {
        group.advance(6 * SECOND_US);
        assert_eq!(group.leader(), None, "the two members that lack the write formed a quorum");
        assert!(has_warned(&mut group, follower, "recovery waits for every other voter"));
        group.kill(follower);
        start(&mut group, follower);
    }
    start(&mut group, leader);
    serve(&mut group, &[leader, follower, other]);
    assert!(has_key(&mut group, follower, b"acknowledged"));
}

#[test]
fn a_recovery_goes_on_after_a_restart_without_its_only_witness() {
    let (mut group, [leader, follower, other]) = three();
    group.kill(other);
    let copy = group.member(follower).storage().clone();
    put(&mut group, leader, b"acknowledged");
    group.advance(2 * SECOND_US);
    roll_back(&mut group, follower, &copy);
    group.advance(SECOND_US);
    assert!(has_warned(&mut group, follower, DETECTED));
    group.kill(leader);
    group.kill(follower);
    start(&mut group, follower);
    start(&mut group, other);
    group.advance(6 * SECOND_US);
    assert_eq!(group.leader(), None, "the two members that lack the write formed a quorum");
    start(&mut group, leader);
    serve(&mut group, &[leader, follower, other]);
    assert!(has_key(&mut group, follower, b"acknowledged"));
}

#[test]
fn a_rolled_back_member_does_not_reuse_proposal_ids() {
    let (mut group, [leader, follower, _]) = three();
    let copy = cold_copy(&mut group, follower);
    put(&mut group, follower, b"earlier");
    let first = proposal_of_last_entry(&mut group, leader);
    roll_back(&mut group, follower, &copy);
    serve(&mut group, &[follower]);
    put(&mut group, follower, b"later");
    let second = proposal_of_last_entry(&mut group, leader);
    assert_eq!((first.member_id, first.incarnation), (second.member_id, second.incarnation));
    // The two processes number their proposals in ranges that are far apart.
    assert!(1 << 32 < first.counter.abs_diff(second.counter));
}

fn proposal_of_last_entry(group: &mut Group, slot: usize) -> api::ProposalId {
    let recovered = engine::wal::recovery::recover(&group.member(slot).storage().wal).unwrap();
    let entry = recovered.groups.values().next().unwrap().entries.back().unwrap();
    engine::command::proposal_id(&entry.data).unwrap()
}

#[test]
fn a_cluster_whose_members_are_all_rolled_back_recovers_in_any_order() {
    for order in [[0, 1, 2], [2, 1, 0], [1, 0, 2]] {
        let mut group = Group::serving(3);
        let copies = [0, 1, 2].map(|slot| {
            put(&mut group, slot, &[b'a' + slot as u8]);
            group.advance(2 * SECOND_US);
            cold_copy(&mut group, slot)
        });
        put(&mut group, 0, b"after all copies");
        for (slot, copy) in copies.into_iter().enumerate() {
            group.kill(slot);
            group.restore(slot, copy);
        }
        for slot in order {
            start(&mut group, slot);
            group.advance(3 * SECOND_US);
        }
        serve(&mut group, &[0, 1, 2]);
        for slot in 0..3 {
            assert!(has_key(&mut group, slot, b"c"), "the newest copy counts: {order:?}");
            assert!(!has_key(&mut group, slot, b"after all copies"));
            put(&mut group, slot, b"new");
        }
    }
}

/// Restores all members from copies taken under load, a few writes apart. The copies are too close
/// together for a watermark to detect the rollback.
fn roll_back_to_close_copies(group: &mut Group, order: [usize; 3]) {
    let copies = order.map(|slot| {
        put(group, slot, &[b'a' + slot as u8]);
        group.advance(30_000);
        (slot, group.member(slot).storage().clone())
    });
    for (slot, copy) in copies {
        group.kill(slot);
        group.restore(slot, copy);
    }
}

#[test]
fn the_newest_of_several_close_copies_leads() {
    for order in [[0, 1, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0], [0, 2, 1], [1, 0, 2]] {
        let mut group = Group::serving(3);
        roll_back_to_close_copies(&mut group, order);
        (0..3).for_each(|slot| start(&mut group, slot));
        serve(&mut group, &[0, 1, 2]);
        for slot in 0..3 {
            assert!(has_key(&mut group, slot, &[b'a' + order[2] as u8]), "{order:?}");
        }
    }
}

#[test]
fn a_newer_copy_that_starts_late_exits_and_names_both_remedies() {
    let mut group = Group::serving(3);
    roll_back_to_close_copies(&mut group, [0, 1, 2]);
    (0..2).for_each(|slot| start(&mut group, slot));
    serve(&mut group, &[0, 1]);
    start(&mut group, 2);
    group.run_until("it ends", |group| group.member(2).has_exited);
    assert!(
        has_warned(&mut group, 2, "--force-new-cluster")
            && has_warned(&mut group, 2, "To keep theirs, do that with one of them")
    );
    group.kill(2);
    put(&mut group, 0, b"the others go on");
}

#[test]
fn a_copy_from_before_a_removal_does_not_wait_for_the_removed_member() {
    let mut group = Group::serving(4);
    let (leader, follower) = (group.leader().unwrap(), group.follower());
    let removed = (0..4).find(|slot| ![leader, follower].contains(slot)).unwrap();
    let copy = cold_copy(&mut group, follower);
    group.kill(removed);
    let mut client = group.connect(leader);
    let remove = ClusterRequest::MemberRemove { id: id_of(removed) };
    group.call(leader, &mut client, &remove).expect("the member is removed");
    group.advance(2 * SECOND_US);
    roll_back(&mut group, follower, &copy);
    serve(&mut group, &[follower]);
    assert!(has_warned(&mut group, follower, DETECTED));
    assert_eq!(group.member(follower).raft_status().configuration.voters.len(), 3);
}

#[test]
fn a_wiped_member_exits_and_names_the_remedy() {
    for is_joiner in [true, false] {
        let (mut group, [leader, follower, _]) = three();
        group.configs[follower].birth_id += 100;
        if is_joiner {
            let mut members = initial_members(3);
            members.remove(follower);
            group.configs[follower].origin = MemberOrigin::Joined { members };
        }
        roll_back(&mut group, follower, &Storage::default());
        group.run_until("it ends", |group| group.member(follower).has_exited);
        let remedy = format!("corestone ctl member remove {:x}", id_of(follower));
        assert!(has_warned(&mut group, follower, &remedy));
        assert!(!group.member(follower).is_serving);
        put(&mut group, leader, b"the others go on");
    }
}

/// Forces a new cluster from a stopped member, then restarts it at once without the flag.
fn force_and_restart(group: &mut Group, slot: usize) {
    group.configs[slot].raft.is_force_new_cluster = true;
    group.configs[slot].epoch += 1;
    start(group, slot);
    serve(group, &[slot]);
    put(group, slot, b"forced");
    group.lose_power(slot);
    group.configs[slot].raft.is_force_new_cluster = false;
    start(group, slot);
    serve(group, &[slot]);
    let status = group.member(slot).raft_status();
    assert_eq!(status.role, Role::Leader);
    assert_eq!(status.configuration.voters, [ReplicaId(group.configs[slot].member_id)]);
    assert_eq!(status.configuration.learners, []);
    assert!(has_key(group, slot, b"forced"));
    group.advance(2 * SECOND_US);
    assert!(!group.member(slot).has_exited);
}

#[test]
fn a_learner_can_be_forced() {
    let mut group = Group::new(2);
    group.configs[0].origin = MemberOrigin::Initial { members: initial_members(1) };
    start(&mut group, 0);
    serve(&mut group, &[0]);
    let (mut client, url) = (group.connect(0), url_of(1));
    let add = ClusterRequest::MemberAdd { is_learner: true, peer_urls: vec![&url] };
    let Ok((_, Answer::MemberAdd { id, .. })) = group.call(0, &mut client, &add) else { panic!() };
    group.configs[1].member_id = id;
    group.configs[1].origin = MemberOrigin::Joined { members: initial_members(1) };
    start(&mut group, 1);
    serve(&mut group, &[1]);
    put(&mut group, 0, b"kept");
    group.advance(100_000);
    group.kill(0);
    group.kill(1);
    force_and_restart(&mut group, 1);
    assert!(has_key(&mut group, 1, b"kept"));
}

#[test]
fn a_removed_member_can_be_forced() {
    let (mut group, [leader, follower, other]) = three();
    put(&mut group, leader, b"kept");
    // The leader is the one member that is sure to apply its own removal.
    let mut client = group.connect(leader);
    let remove = ClusterRequest::MemberRemove { id: id_of(leader) };
    group.call(leader, &mut client, &remove).expect("the member is removed");
    group.run_until("it ends", |group| group.member(leader).has_exited);
    for slot in [leader, follower, other] {
        group.kill(slot);
    }
    force_and_restart(&mut group, leader);
    assert!(has_key(&mut group, leader, b"kept"));
}

#[test]
fn an_initial_member_that_never_met_the_others_can_be_forced() {
    force_and_restart(&mut Group::new(3), 0);
}

#[test]
fn a_member_that_waits_in_recovery_can_be_forced() {
    let (mut group, [leader, follower, other]) = three();
    put(&mut group, follower, b"kept");
    let copy = cold_copy(&mut group, follower);
    group.advance(2 * SECOND_US);
    group.kill(leader);
    roll_back(&mut group, follower, &copy);
    group.run_until("it notices", |group| has_warned(group, follower, DETECTED));
    group.kill(other);
    group.kill(follower);
    force_and_restart(&mut group, follower);
    assert!(has_key(&mut group, follower, b"kept"));
}
