//! Tests joining members, which are learners that the cluster promotes by itself.

use api::PutRequest;
use api::wire::{ClusterRequest, Request};
use shard::config::MemberOrigin;

use super::group::{Group, initial_members, url_of};

const WRONG_URL: &str = "http://mistyped:2380";
/// Longer than the longest pause between two surveys, and one survey.
const LONG_US: u64 = 7_000_000;

/// Adds a joining member through the member in `slot`. Returns its ID, or the whole response.
pub fn join(group: &mut Group, slot: usize, url: &str) -> Result<u64, String> {
    let body = format!(r#"{{"peer_urls":["{url}"]}}"#);
    let response = group.post_and_wait(slot, "/v3/keyspaces/join", &body)?;
    let (_, member) = response.split_once(r#""member":{"ID":""#).expect("it names the member");
    Ok(member.split('"').next().unwrap().parse().unwrap())
}

/// `count` members that serve, and a joining one in the next slot that has not started.
fn with_joining_member(count: usize) -> Group {
    let mut group = Group::new(count + 1);
    for config in &mut group.configs {
        config.origin = MemberOrigin::Initial { members: initial_members(count) };
    }
    group.configs[count].origin = MemberOrigin::Joined { members: initial_members(count) };
    (0..count).for_each(|slot| group.start(slot));
    group.run_until("all serve", |group| (0..count).all(|slot| group.member(slot).is_serving));
    group.configs[count].member_id = join(&mut group, 0, &url_of(count)).unwrap();
    group
}

fn voters(group: &mut Group, slot: usize) -> usize {
    group.member(slot).raft_status().configuration.voters.len()
}

#[test]
fn a_member_that_never_starts_costs_no_write_and_can_be_removed() {
    let mut group = Group::serving(1);
    let id = join(&mut group, 0, WRONG_URL).unwrap();
    // The addition itself is followed by a checkpoint.
    group.advance(LONG_US);
    let last = group.member(0).raft_status().last;
    group.advance(LONG_US);
    assert_eq!(group.member(0).raft_status().last, last);

    let mut client = group.connect(0);
    let put = Request::Put(PutRequest { key: b"a", value: b"1", ..PutRequest::default() });
    group.call(0, &mut client, &put).expect("the only voter still has a quorum");
    let second = join(&mut group, 0, &url_of(1)).unwrap_err();
    assert!(second.contains(&format!("member {id:x} is still joining")), "{second}");
    let repeated = join(&mut group, 0, WRONG_URL).unwrap_err();
    assert!(repeated.contains("Peer URLs already exists"), "{repeated}");
    group.call(0, &mut client, &ClusterRequest::MemberRemove { id }).unwrap();
    join(&mut group, 0, &url_of(1)).unwrap();
}

#[test]
fn a_plain_learner_neither_keeps_a_joining_member_out_nor_is_promoted() {
    let mut group = with_joining_member(1);
    let mut client = group.connect(0);
    let id = group.configs[1].member_id;
    group.call(0, &mut client, &ClusterRequest::MemberRemove { id }).unwrap();
    let url = url_of(1);
    let add = ClusterRequest::MemberAdd { is_learner: true, peer_urls: vec![&url] };
    let (_, added) = group.call(0, &mut client, &add).unwrap();
    let api::wire::Answer::MemberAdd { id, .. } = added else { panic!("{added:?}") };
    group.configs[1].member_id = id;
    group.start(1);
    group.run_until("the learner serves", |group| group.member(1).is_serving);
    join(&mut group, 0, WRONG_URL).unwrap();
    group.advance(LONG_US);
    assert_eq!(voters(&mut group, 0), 1);
}

#[test]
fn the_promotion_survives_a_restart_of_all_members() {
    let mut group = with_joining_member(3);
    (0..3).for_each(|slot| group.lose_power(slot));
    group.start_all();
    group.run_until("it votes", |group| (0..4).all(|slot| voters(group, slot) == 4));
}

#[test]
fn a_member_that_does_not_reach_every_voter_is_not_promoted() {
    let mut group = with_joining_member(3);
    let leader = group.leader().unwrap();
    let follower = (leader + 1) % 3;
    let hold = |group: &mut Group, is_held| {
        group.hold(3, follower, is_held);
        group.hold(follower, 3, is_held);
    };
    hold(&mut group, true);
    group.start(3);
    group.run_until("it serves", |group| group.member(3).is_serving);
    group.advance(LONG_US);
    assert_eq!(voters(&mut group, leader), 3);
    hold(&mut group, false);
    group.run_until("it votes", |group| voters(group, leader) == 4);
}
